//! Actions on a topic's records, settings and existence.

use std::time::Duration;

use client::{
    ClientError, ConfigChange, ConsumeError, Consumer, ConsumerConfig, ErrorCode, OffsetQuery,
    OutOfRange, Seek,
};

use super::Operator;
use crate::coverage::Feature;
use crate::health::eventually;
use crate::load::{Role, connect, create_topic};
use crate::machines::{ClusterNode, coordinators};
use crate::mix::pick;

/// Settings that every kind of topic accepts, with the values to choose from.
const SETTINGS: &[(&str, &[&str])] = &[
    ("segment.ms", &["300", "2000", "6000"]),
    ("delete.retention.ms", &["500", "2000", "60000"]),
    ("min.compaction.lag.ms", &["0", "2000"]),
    ("min.cleanable.dirty.ratio", &["0", "0.5"]),
    ("compression.type", &["producer", "lz4", "snappy"]),
    ("message.timestamp.type", &["CreateTime", "LogAppendTime"]),
];

impl Operator<'_> {
    pub(super) async fn delete_records(&mut self) {
        let load = self.injector.load.clone();
        for topic in self.topics.clone() {
            for index in 0..topic.partitions.get() {
                let partition = topic.partition(index);
                let end = load.model().acknowledged_end(&partition);
                // A fifth of the requests delete everything.
                let before =
                    end.min(1 + self.injector.seeded.below(end.unsigned_abs() * 5 / 4) as i64);
                let earlier = *load.model().deletions.entry(partition.clone()).or_default();
                let note = |change: &dyn Fn(&mut tests::checker::model::Deletions)| {
                    load.model().deletions.entry(partition.clone()).and_modify(change);
                };
                note(&|it| it.requested = before.max(it.requested));
                let delete = async |admin: client::Admin| {
                    admin.delete_records(&topic.name, index, Some(before)).await.ok()
                };
                let start = self.attempt(delete).await;
                tracing::info!(?partition, before, start, "DeleteRecords ended");
                // Below format level 5, the response does not wait for the followers.
                let is_replicated = !self.injector.machines.is_before_disk_states;
                if start.is_some() && is_replicated && before > earlier.acknowledged {
                    note(&|it| it.acknowledged = before);
                    self.reach(&topic.name);
                }
            }
        }
    }

    /// Shortens `retention.ms` for a while. The cluster is healthy, so every broker has applied the
    /// reset when this returns.
    pub(super) async fn expire(&mut self) {
        self.injector.recover_fully().await;
        let (admin, load, world) =
            (self.admin().await, self.injector.load.clone(), self.world.clone());
        let alter = async |name: &str, change: ConfigChange| {
            let changes = [change];
            eventually(&world, "retention changes", async || {
                admin.alter_configs(name, &changes).await
            })
            .await;
        };
        let start = async |name: &str| {
            let list = async || admin.list_offset(name, 0, OffsetQuery::Earliest).await;
            eventually(&world, "the start offset is listed", list).await.offset
        };
        let mut starts = Vec::new();
        for topic in &self.topics {
            starts.push(start(&topic.name).await);
            load.model().expired.insert(topic.label(), u64::MAX);
            alter(&topic.name, ConfigChange::Set("retention.ms".into(), "1000".into())).await;
        }
        self.sleep(2_000..4_000).await;
        for (topic, before) in self.topics.clone().into_iter().zip(starts) {
            alter(&topic.name, ConfigChange::Reset("retention.ms".into())).await;
            load.model().expired.insert(topic.label(), world.now().get());
            if start(&topic.name).await > before {
                self.reach(&topic.name);
            }
        }
    }

    pub(super) async fn change_settings(&mut self) {
        for topic in self.topics.clone() {
            let seeded = &mut self.injector.seeded;
            let (mut name, mut values) = pick(seeded, SETTINGS);
            if !topic.is_internal() && !topic.has(Feature::Tiered) && seeded.chance(30) {
                (name, values) = ("cleanup.policy", &["compact,delete", "delete"]);
                self.injector.load.model().compacted.insert(topic.label());
            }
            let changes = [ConfigChange::Set(name.into(), pick(seeded, values).into())];
            tracing::info!(topic.name, ?changes, "a setting changes");
            let alter =
                async |admin: client::Admin| admin.alter_configs(&topic.name, &changes).await.ok();
            if self.attempt(alter).await.is_some() {
                self.reach(&topic.name);
            }
        }
    }

    pub(super) async fn add_partitions(&mut self) {
        if self.injector.load.mix().has_stale_metadata {
            self.injector.mark("", "a broker's metadata lacks the newest partitions");
            self.injector.note_fault();
            coordinators().for_each(|it| self.injector.cut(it, ClusterNode::broker(self.broker)));
        }
        for topic in self.topics.clone() {
            let count = topic.partitions.get() + 1;
            let add =
                async |admin: client::Admin| admin.create_partitions(&topic.name, count).await.ok();
            if self.attempt(add).await.is_some() {
                topic.partitions.set(count);
                self.reach(&topic.name);
            }
        }
    }

    /// Deletes the action's topics, while a majority of the brokers is healthy.
    async fn delete(&self) {
        for topic in &self.topics {
            let delete = async || match self.admin().await.delete_topic(&topic.name).await {
                // An earlier attempt succeeded, but its response was lost.
                Err(ClientError::NoSuchTopic(_)) => Ok(()),
                other => other,
            };
            eventually(&self.world, "the topic is deleted", delete).await;
        }
    }

    /// Notes what the deletion of the topics removed, after all brokers have applied it.
    fn note_deletion(&self) {
        let (mix, mut model) = (self.injector.load.mix(), self.injector.load.model());
        self.topics.iter().for_each(|it| model.forget_confirmed(&it.label()));
        if self.topics.iter().any(|it| it.name == mix.topics[0].name) {
            model.groups.values_mut().for_each(|it| it.may_be_removed = true);
        }
    }

    /// Deletes and restores topics while the producers keep running. In between, a broker is
    /// paused, loses power or loses its disk, or the quorum is recovered. The topics must keep all
    /// their records.
    pub(super) async fn delete_and_restore(&mut self) {
        if self.injector.machines.is_before_disk_states {
            return;
        }
        let (load, broker) = (self.injector.load.clone(), ClusterNode::broker(self.broker));
        let (sim, disturbance) =
            (self.injector.machines.sim.clone(), self.injector.seeded.below(6));
        match disturbance {
            0 => self.injector.prepare_damage().await,
            _ => self.injector.recover_fully().await,
        }
        load.stop(&[Role::Consumers, Role::ShareGroup]).await;
        self.injector.note_fault();
        sim.set_paused(broker.machine(), disturbance == 1);
        self.delete().await;
        if disturbance == 0 {
            sim.replace_disk(broker.machine(), self.injector.seeded.bits());
            self.injector.machines.start(broker);
        } else if disturbance == 2 {
            self.injector.cut_power(broker);
            self.injector.restart(broker);
        } else if disturbance >= 4 {
            self.replace_quorum().await;
        }
        self.sleep(0..7_000).await;
        for topic in self.topics.clone() {
            let restore =
                async || match self.admin().await.restore_topic(&topic.name, None, None).await {
                    Ok(_)
                    | Err(ClientError::Rejected { code: ErrorCode::TopicAlreadyExists, .. }) => {
                        Ok(())
                    }
                    Err(error) => Err(error),
                };
            eventually(&self.world, "the topic is restored", restore).await;
            self.reach(&topic.name);
        }
        self.injector.recover_fully().await;
        self.note_deletion();
        load.start(Role::ALL);
    }

    /// Deletes topics and creates them again while a broker is paused. No record of an old topic
    /// may be read from the new one.
    pub(super) async fn recreate(&mut self) {
        self.injector.recover_fully().await;
        let (load, broker) = (self.injector.load.clone(), ClusterNode::broker(self.broker));
        load.stop(Role::ALL).await;
        let consumer = self.consumer_of_old_topic().await;
        self.injector.note_fault();
        self.injector.machines.sim.set_paused(broker.machine(), true);
        self.delete().await;
        for topic in self.topics.clone() {
            let cluster = connect(&self.world, false).await;
            create_topic(&cluster, &topic.name, topic.partitions.get(), &topic.configs).await;
            topic.incarnation.update(|it| it + 1);
            if topic.is_compacted() {
                load.model().compacted.insert(topic.label());
            }
            self.reach(&topic.name);
        }
        // With replication factor 1, the paused broker can resume with stale metadata and
        // acknowledge writes to the deleted topic (docs/user/status.md).
        if !self.injector.has_sole_replicas {
            load.start(&[Role::Producers]);
        }
        self.sleep(0..2_000).await;
        // Until it has caught up, the paused broker may serve the records of the old topic.
        self.injector.recover_fully().await;
        self.note_deletion();
        load.start(Role::ALL);
        let Some(consumer) = consumer else { return };
        let notices = async || match consumer.poll(Duration::ZERO).await {
            Err(ConsumeError::TopicRecreated { .. } | ConsumeError::OutOfRange { .. }) => Ok(()),
            other => Err(other.map(drop)),
        };
        eventually(&self.world, "a consumer notices that its topic is new", notices).await;
    }

    /// In some schedules, starts a consumer at the end of one of the action's topics.
    async fn consumer_of_old_topic(&self) -> Option<Consumer> {
        let load = &self.injector.load;
        let topic = self.topics.first().filter(|_| load.mix().has_stale_metadata)?;
        let config = ConsumerConfig { out_of_range: OutOfRange::Fail, ..ConsumerConfig::default() };
        let consumer = Consumer::new(&connect(&self.world, false).await, config);
        let end = load.model().acknowledged_end(&topic.partition(0));
        consumer.assign(&topic.name, 0, Seek::Offset(end)).await.ok()?;
        // The position belongs to a topic id once a fetch has succeeded.
        self.world.sleep(Duration::from_secs(1)).await;
        consumer.high_watermark(&topic.name, 0).map(|_| consumer)
    }
}
