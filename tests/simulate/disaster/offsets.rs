//! Schedules that restore the offsets of consumer groups through a series of lost clusters.
//!
//! Each cluster reuses the offsets of the records that it could not restore. A restore may be
//! interrupted, may be of an older cluster, or may miss objects that are back for the next one. No
//! group may get an offset outside the log, or skip a record that it has not read. A restored
//! compacted topic must have the state that it had at its restored end.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use client::tiering::restore::{ItemKind, RestoreOptions};
use client::{GroupOffset, Producer, ProducerConfig, Record};
use futures_lite::future::poll_once;
use runtime::World;
use runtime::sim::Sim;

use super::model::{self, Failure, Read, Records};
use super::site::BROKERS;
use super::{COMPACTED, QUIET, Schedule, TIERED, changes};
use crate::Totals;
use crate::health::eventually;
use crate::mix::pick;

/// The value of `--only` that selects these schedules.
pub(crate) const NAME: &str = "restored-offsets";
const TOPICS: [&str; 2] = [TIERED, COMPACTED];
/// Long enough for the brokers to back up the groups' offsets.
const BACKUP_DELAY: Duration = Duration::from_secs(3);

/// By offset, the number in a record's value.
type History = BTreeMap<i64, u64>;

/// A group that has committed one offset in one topic, and never commits again.
struct Group {
    topic: &'static str,
    /// The offset that it has committed, or the log start to which a restore has raised it.
    offset: i64,
    /// The records that its cluster had when it committed.
    history: History,
    /// Its cluster has deleted the records below this offset. They return only if checkpoints are
    /// missing, and the group need not read them.
    deleted_below: i64,
}

struct Offsets {
    schedule: Schedule,
    groups: Vec<Group>,
    /// The records that the running cluster has served or acknowledged, by topic.
    histories: BTreeMap<&'static str, History>,
    /// What was written to the compacted topic, without the records that were deleted or lost.
    compacted: Records,
    /// By topic, where the records end that the running cluster has restored.
    restored_ends: BTreeMap<&'static str, i64>,
    /// The offsets in the running cluster at the last check, by index into `groups`.
    committed: BTreeMap<usize, i64>,
    /// The ids of the lost clusters, oldest first.
    lost: Vec<String>,
    /// The keys in the store after each step.
    listings: Vec<BTreeSet<String>>,
    /// Returns the objects that are missing to the store.
    put_back: Option<Box<dyn FnOnce()>>,
    /// Whether any restore has missed objects or was of an older cluster. Later ones may then lower
    /// an offset although its records are restored.
    may_have_diverged: bool,
    totals: Totals,
}

pub(crate) async fn simulate(sim: Sim, world: World) -> Totals {
    let mut this = Offsets {
        schedule: Schedule::start(&sim, world, None, false).await,
        groups: Vec::new(),
        histories: BTreeMap::new(),
        compacted: Records::new(),
        restored_ends: BTreeMap::new(),
        committed: BTreeMap::new(),
        lost: Vec::new(),
        listings: Vec::new(),
        put_back: None,
        may_have_diverged: false,
        totals: Totals::default(),
    };
    this.schedule.configure(false).await;
    for _ in 0..2 + this.draw(3) {
        for _ in 0..1 + this.draw(4) {
            this.write().await;
            this.commit().await;
            this.operate().await;
            this.check().await;
            let keys = this.schedule.objects.with_objects(|all| all.keys().cloned().collect());
            this.listings.push(keys);
        }
        this.replace_cluster().await;
    }
    this.write().await;
    this.check().await;
    this.totals
}

impl Offsets {
    fn draw(&mut self, limit: usize) -> usize {
        self.schedule.seeded.below(limit as u64) as usize
    }

    fn mark(&mut self, name: &'static str) {
        tracing::info!(name, "the next step");
        *self.totals.marks.entry((name, "")).or_default() += 1;
    }

    async fn read(&self, topic: &str) -> Read {
        let site = &self.schedule.site;
        eventually(&site.world, "a topic is read", async || {
            let admin = site.admin().await;
            model::read(&admin, &*admin.describe_topic(topic).await?, 0).await
        })
        .await
    }

    async fn write(&mut self) {
        let Schedule { site, seeded, world, .. } = &mut self.schedule;
        let producer = Producer::new(&site.connect().await, ProducerConfig::default())
            .expect("a valid config");
        for _ in 0..1 + seeded.below(12) {
            for topic in TOPICS {
                let (number, key) = (seeded.bits(), [seeded.below(20) as u8]);
                let value = model::value(number);
                let number = (topic == TIERED || seeded.chance(70)).then_some(number);
                let record = Record::to(topic).partition(0).key(&key);
                let record = if number.is_some() { record.value(&value) } else { record };
                let receipt = producer.send(record).await.expect("it is queued").await;
                let offset = receipt.expect("it is acknowledged").offset.expect("it has an offset");
                self.histories.entry(topic).or_default().extend(number.map(|it| (offset, it)));
                self.compacted.extend((topic == COMPACTED).then_some((offset, (key[0], number))));
                self.totals.acknowledged += 1;
            }
            world.sleep(Duration::from_millis(seeded.below(400))).await;
        }
    }

    /// Adds a group for each topic, which has read all of its records or some.
    async fn commit(&mut self) {
        for topic in TOPICS {
            let offsets = self.read(topic).await.offsets;
            let unread = self.draw((offsets.end - offsets.start) as usize + 1) * self.draw(2);
            let (index, offset) = (self.groups.len(), offsets.end - unread as i64);
            let admin = self.schedule.site.admin().await;
            let commit = [GroupOffset { topic: topic.into(), partition: 0, offset }];
            eventually(&self.schedule.world, "a group commits", async || {
                admin.set_group_offsets(&index.to_string(), &commit).await
            })
            .await;
            tracing::info!(group = index, topic, offset, "a group has committed");
            let history = self.histories[topic].clone();
            self.groups.push(Group { topic, offset, history, deleted_below: 0 });
            self.committed.insert(index, offset);
        }
    }

    /// Does one thing at random to the running cluster.
    async fn operate(&mut self) {
        let (admin, world) = (self.schedule.site.admin().await, self.schedule.world.clone());
        match self.draw(10) {
            0 | 1 => {
                self.mark("restored offsets: records are deleted");
                let topic = pick(&mut self.schedule.seeded, &TOPICS);
                let offsets = self.read(topic).await.offsets;
                let to = offsets.end - self.draw((offsets.end - offsets.start) as usize) as i64;
                if topic == COMPACTED {
                    let policy = changes(&[("cleanup.policy", "compact,delete")]);
                    let alter = async || admin.alter_configs(topic, &policy).await;
                    eventually(&world, "the settings change", alter).await;
                    self.compacted.retain(|offset, _| *offset >= to);
                }
                let delete = async || admin.delete_records(topic, 0, Some(to)).await;
                eventually(&world, "records are deleted", delete).await;
                for index in self.committed.keys() {
                    let group = &mut self.groups[*index];
                    if group.topic == topic {
                        group.deleted_below = group.deleted_below.max(to);
                    }
                }
            }
            2 | 3 => {
                self.mark("restored offsets: uploads and snapshots stop or resume");
                let (is_disabled, interval) =
                    pick(&mut self.schedule.seeded, &[("true", "-1"), ("false", "2000")]);
                let tiering = changes(&[
                    ("remote.log.copy.disable", is_disabled),
                    ("local.retention.ms", "-2"),
                ]);
                let snapshots = changes(&[("remote.log.snapshot.interval.ms", interval)]);
                eventually(&world, "the settings change", async || {
                    admin.alter_configs(TIERED, &tiering).await?;
                    admin.alter_cluster_configs(None, &snapshots).await
                })
                .await;
            }
            4 => {
                self.mark("restored offsets: a broker restarts");
                self.schedule.site.until_replicas_are_in_sync().await;
                self.schedule.site.fail(pick(&mut self.schedule.seeded, &BROKERS), false);
                world.sleep(Duration::from_secs(8)).await;
                self.schedule.site.heal();
                world.sleep(QUIET).await;
            }
            5 | 6 => {
                self.mark("restored offsets: delete.retention.ms changes");
                let millis = pick(&mut self.schedule.seeded, &["100", "86400000"]);
                let changes = changes(&[("delete.retention.ms", millis)]);
                let alter = async || admin.alter_configs(COMPACTED, &changes).await;
                eventually(&world, "the settings change", alter).await;
            }
            _ => world.sleep(QUIET).await,
        }
    }

    /// Loses the running cluster, and restores a new one.
    async fn replace_cluster(&mut self) {
        self.mark("restored offsets: a cluster is lost");
        self.schedule.world.sleep(BACKUP_DELAY).await;
        let admin = self.schedule.site.admin().await;
        let describe = async || admin.describe_cluster().await;
        let lost = eventually(&self.schedule.world, "the cluster id", describe).await;
        self.lost.extend(lost.cluster_id);
        self.schedule.start_empty_cluster().await;
        self.histories.clear();
        let before = std::mem::take(&mut self.committed);
        let is_any_back = self.put_back.take().map(|put_back| put_back()).is_some();
        if is_any_back && self.schedule.seeded.chance(50) {
            self.hide_one_step();
        } else if self.schedule.seeded.chance(30) {
            self.hide_objects();
        }

        let last = self.lost.len() - 1;
        let source = if self.schedule.seeded.chance(25) { self.draw(last + 1) } else { last };
        self.may_have_diverged |= source != last;
        if self.schedule.seeded.chance(30) {
            self.interrupt(source).await;
        }
        self.restore(source).await;
        if !self.may_have_diverged {
            for (index, offset) in before {
                let topic = self.groups[index].topic;
                let start = self.read(topic).await.offsets.start;
                let expected = offset.min(self.restored_ends[topic]).max(start);
                assert_eq!(self.committed.get(&index), Some(&expected), "group {index} in {topic}");
            }
        }
        if self.schedule.seeded.chance(30) {
            self.mark("restored offsets: a running cluster restores any lost one");
            self.write().await;
            self.operate().await;
            let other = self.draw(last + 1);
            self.may_have_diverged |= other != last;
            self.restore(other).await;
        }
    }

    /// Removes some kinds of objects that are newer than an earlier step, as a copy of the store
    /// lacks them while its replication is behind.
    fn hide_objects(&mut self) {
        self.mark("restored offsets: objects are missing until the next loss");
        let step = self.draw(self.listings.len() + 1);
        let older = self.listings.get(step).cloned().unwrap_or_default();
        let kinds: [&[&str]; 4] = [
            &["topics/"],
            &["snapshots/"],
            &["topics/", "snapshots/"],
            &["topics/", "snapshots/", "checkpoints/", "snapshot-checkpoints/"],
        ];
        let kinds = pick(&mut self.schedule.seeded, &kinds);
        let is_hidden =
            |key: &str| !older.contains(key) && kinds.iter().any(|it| key.starts_with(it));
        self.put_back = Some(self.schedule.hide_if(is_hidden));
        self.may_have_diverged = true;
    }

    /// Removes the segments of one of the last steps, which may leave a hole.
    fn hide_one_step(&mut self) {
        self.mark("restored offsets: one step's segments are missing until the next loss");
        let step = (self.listings.len() - 1).saturating_sub(self.draw(3)).max(1);
        let lacks_checkpoints = self.schedule.seeded.chance(30);
        let (older, newer) = (&self.listings[step - 1], &self.listings[step]);
        let is_hidden = |key: &str| {
            key.starts_with("topics/") && newer.contains(key) && !older.contains(key)
                || lacks_checkpoints && key.starts_with("checkpoints/")
        };
        self.put_back = Some(self.schedule.hide_if(is_hidden));
    }

    fn options(&self, source: usize) -> RestoreOptions {
        RestoreOptions {
            from_cluster: Some(self.lost[source].clone()),
            allow_outdated: true,
            restore_in_doubt: ItemKind::ALL.to_vec(),
            ..RestoreOptions::default()
        }
    }

    /// Cancels a restore soon after it has created the topics, and then writes to them.
    async fn interrupt(&mut self, source: usize) {
        self.mark("restored offsets: a restore is interrupted");
        let (options, mut polls) = (self.options(source), self.draw(30));
        {
            let Schedule { site, world, .. } = &self.schedule;
            let admin = site.admin().await;
            let mut restore = pin!(self.schedule.restore_with(&options));
            while poll_once(&mut restore).await.is_none() {
                world.sleep(Duration::from_millis(100)).await;
                let listed = eventually(world, "a listing", async || admin.list_topics().await);
                let names = BTreeSet::from_iter(listed.await.into_iter().map(|it| it.name));
                if TOPICS.iter().all(|it| names.contains(*it)) {
                    let Some(left) = polls.checked_sub(1) else { break };
                    polls = left;
                }
            }
        }
        self.schedule.world.sleep(BACKUP_DELAY).await;
        self.check().await;
        self.write().await;
        self.operate().await;
    }

    async fn restore(&mut self, source: usize) {
        let report = self.schedule.restore_with(&self.options(source)).await;
        tracing::info!(source, ?report, "a restore has ended");
        report.expect("the restore succeeds");
        self.check().await;
    }

    /// Reads the topics and the groups' offsets, and panics on any violation.
    async fn check(&mut self) {
        let (admin, world) = (self.schedule.site.admin().await, self.schedule.world.clone());
        for topic in TOPICS {
            let Read { offsets, records, .. } = self.read(topic).await;
            if !self.histories.contains_key(topic) {
                self.restored_ends.insert(topic, offsets.end);
                self.compacted.retain(|offset, _| topic != COMPACTED || *offset < offsets.end);
            }
            if topic == COMPACTED && !self.may_have_diverged {
                let expected = model::state(self.compacted.iter());
                assert_eq!(model::state(records.iter()), expected, "in {offsets:?} of {topic}");
            }
            let served = records.iter().filter_map(|(offset, it)| Some((*offset, it.1?)));
            let served = History::from_iter(served);
            self.histories.entry(topic).or_default().extend(&served);
            for (index, group) in self.groups.iter_mut().enumerate() {
                if group.topic != topic {
                    continue;
                }
                let fetch =
                    async || Ok::<_, Failure>(admin.group_offsets(&index.to_string()).await?);
                let found = eventually(&world, "a group's offset", fetch).await;
                let found = found.first().map(|it| it.offset);
                let known = self.committed.get(&index).copied();
                assert!(known.is_none() || known == found, "group {index}: {known:?}, {found:?}");
                let Some(offset) = found else { continue };
                if self.committed.insert(index, offset).is_none() {
                    assert!(
                        (offsets.start..=offsets.end).contains(&offset),
                        "group {index} is restored at {offset}, outside {offsets:?} of {topic}"
                    );
                    group.offset = group.offset.max(offsets.start);
                }
                // An offset that is not in the history had no record that the group could read.
                let is_unread = |(at, number): &(&i64, &u64)| {
                    **at >= group.offset || group.history.get(at).is_some_and(|it| it != *number)
                };
                let passed = group.deleted_below.min(offset)..offset;
                let skipped = served.range(passed).find(is_unread).map(|it| it.0);
                assert_eq!(skipped, None, "group {index} at {offset} skips a record of {topic}");
            }
        }
    }
}
