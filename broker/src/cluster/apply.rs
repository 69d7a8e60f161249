//! Applies metadata changes from the controller to this broker.
//!
//! Startup, incremental records and snapshots all take the same path: first the logs of newly
//! assigned replicas are created on their owning shards ([`create_replica_logs`]), then every shard
//! switches to the next metadata image and updates its partitions to match ([`reconcile`]). As a
//! result, a partition is never visible before its log exists.

use std::collections::BTreeSet;
use std::rc::Rc;

use metadata::config::TopicConfig;
use metadata::image::ApplyError;
use metadata::{Changes, Image, Record, Topic, topic_name};
use protocol::{LeaderEpoch, TopicId, TopicPartition};
use runtime::{Map, ShardId};
use storage::LogConfig;

use crate::controller::decide::ChangeError;
use crate::coordinators::internal_topics;
use crate::partitions::partition::Partition;
use crate::shard::limits::{self, Limit};
use crate::shard::settings;
use crate::shard::view::Next;
use crate::shard::{Gone, Shard};

/// A partition and the shard that owns it.
pub(crate) type Home = (TopicPartition, ShardId);

/// Advances every shard to the next metadata image. `owners` gives the owning shard of each
/// partition whose log is new.
///
/// # Errors
/// Fails if a shard has stopped or cannot apply the change. No later change can be applied after
/// that, so the broker shuts down.
pub(crate) async fn reconcile(
    shard: &Rc<Shard>,
    next: Next,
    homes: Vec<Home>,
) -> Result<(), ChangeError> {
    for id in ShardId::all(shard.count()) {
        let (next, homes) = (next.clone(), homes.clone());
        let done =
            shard.on(id, move |there: Rc<Shard>| async move { there.reconcile(&next, &homes) });
        if let Err(error) = done.await? {
            shard.fail(&error);
            return Err(error.into());
        }
    }
    Ok(())
}

/// Returns the replicas that `records` newly assign to this broker.
pub(crate) fn arriving(shard: &Shard, records: &[Record]) -> BTreeSet<TopicPartition> {
    let ours = shard.node.broker_id;
    let brought = records.iter().filter_map(|record| match record {
        Record::Partition(partition) if partition.replicas.contains(&ours) => {
            Some(TopicPartition { topic: partition.topic, index: partition.index })
        }
        _ => None,
    });
    brought.filter(|id| shard.view.home(*id).is_none()).collect()
}

/// The result of [`create_replica_logs`].
#[derive(Debug, Default)]
pub(crate) struct Made {
    pub(crate) homes: Vec<Home>,
    /// Partitions whose log could not be created yet, each with the reason.
    pub(crate) failed: Vec<(TopicPartition, String)>,
}

/// Creates empty logs for the given replicas, each on the shard that owns the fewest partitions.
///
/// # Errors
/// Fails if a shard has stopped.
pub(crate) async fn make_logs(
    shard: &Rc<Shard>,
    mut wanted: BTreeSet<TopicPartition>,
) -> Result<Made, Gone> {
    let mut made = Made::default();
    if wanted.is_empty() {
        return Ok(made);
    }
    // An earlier replica of the partition may have existed on any shard. While its files are still
    // being deleted, the deletion would also remove the new log's files.
    for id in ShardId::all(shard.count()) {
        let asked = wanted.clone();
        let taken = shard.on(id, move |there: Rc<Shard>| async move {
            asked.into_iter().filter(|id| there.store.has_files_of(*id)).collect::<Vec<_>>()
        });
        for partition in taken.await? {
            wanted.remove(&partition);
            made.failed.push((partition, "the files of a previous replica are still being deleted".into()));
        }
    }
    made.homes = place(shard, wanted);
    for (home, ids) in by_shard(shard, &made.homes) {
        let create =
            shard.on(home, move |there: Rc<Shard>| async move { there.create_logs(ids).await });
        made.failed.extend(create.await?);
    }
    let failed: BTreeSet<TopicPartition> = made.failed.iter().map(|(id, _)| *id).collect();
    made.homes.retain(|(id, _)| !failed.contains(id));
    Ok(made)
}

/// Cache of the topic configurations resolved while applying one metadata change.
type Configs = Map<TopicId, Rc<TopicConfig>>;

/// Assigns each new partition to the shard that owns the fewest partitions.
fn place(shard: &Shard, partitions: BTreeSet<TopicPartition>) -> Vec<Home> {
    let mut load = shard.view.load(shard.count());
    partitions
        .into_iter()
        .filter_map(|partition| {
            Some((partition, ShardId(u16::try_from(least_loaded(&mut load)?).ok()?)))
        })
        .collect()
}

/// Returns the index of the shard with the lowest partition count in `load`, and increments that
/// count.
pub(crate) fn least_loaded(load: &mut [usize]) -> Option<usize> {
    let (least, count) = load.iter_mut().enumerate().min_by_key(|(_, count)| **count)?;
    *count += 1;
    Some(least)
}

fn by_shard(shard: &Shard, homes: &[Home]) -> Vec<(ShardId, Vec<TopicPartition>)> {
    ShardId::all(shard.count())
        .map(|id| {
            let ids = homes.iter().filter(|(_, home)| *home == id).map(|(partition, _)| *partition);
            (id, ids.collect::<Vec<_>>())
        })
        .filter(|(_, ids)| !ids.is_empty())
        .collect()
}

impl Shard {
    /// Creates empty logs and waits until they are durable. Returns the partitions that failed,
    /// each with the reason.
    async fn create_logs(&self, ids: Vec<TopicPartition>) -> Vec<(TopicPartition, String)> {
        let most = self.config.limits.partitions_max;
        let room = most.saturating_sub(self.partition_count());
        let mut failed = Vec::new();
        for (place, id) in ids.iter().enumerate() {
            let made = if place < room {
                let made = self.store.create_soon(*id, LogConfig::default(), LeaderEpoch::ZERO);
                made.map(drop).map_err(|error| error.to_string())
            } else {
                limits::reached(self, Limit::Partitions);
                Err(format!("this shard would own more than {most} partitions"))
            };
            failed.extend(made.err().map(|reason| (*id, reason)));
        }
        // A single wait is enough: the newest ticket covers all earlier ones.
        match self.store.durable(self.store.newest_ticket()).await {
            Ok(()) => failed,
            Err(fenced) => ids.into_iter().map(|id| (id, fenced.to_string())).collect(),
        }
    }

    /// Removes the log from the store immediately and deletes its files in the background.
    pub(crate) fn delete_log(&self, id: TopicPartition) {
        if let Err(error) = self.store.delete_soon(id) {
            tracing::error!(partition = %id, %error, "failed to delete a log");
        }
    }

    /// Switches to the next metadata image and updates the partitions of this shard that changed.
    /// `owners` gives the owning shard of each partition whose log is new.
    fn reconcile(self: &Rc<Self>, next: &Next, homes: &[Home]) -> Result<(), ApplyError> {
        let mut changes = self.view.advance(self.world.now(), next)?;
        self.view.settle(homes);
        // A log may be created some time after its partition first appeared in the image.
        changes.partitions.extend(homes.iter().map(|(id, _)| *id));
        for topic in &changes.deleted {
            for (index, _) in topic.indexed() {
                self.let_go(topic, TopicPartition { topic: topic.id, index });
            }
            for handler in internal_topics::all(self) {
                handler.topic_deleted(self, topic);
            }
        }
        self.take_part(changes.partitions.iter().copied());
        self.reconfigure(&changes);
        Ok(())
    }

    /// Makes this shard lead, follow or remove each of the given partitions, according to the
    /// current image.
    pub(crate) fn take_part(self: &Rc<Self>, partitions: impl Iterator<Item = TopicPartition>) {
        let image = self.view.image();
        let ours = self.node.broker_id;
        // The partitions of a topic share one resolved configuration.
        let mut configs = Map::default();
        for id in partitions {
            let Some(topic) = image.topic(id.topic) else { continue };
            match topic.partition(id.index) {
                Some(placed) if !placed.replicas.contains(&ours) => self.let_go(topic, id),
                Some(_) if self.view.home(id) == Some(self.id) => {
                    self.play(&image, id, &mut configs);
                }
                Some(_) | None => {}
            }
        }
    }

    /// Becomes leader or follower of a partition, according to `image`.
    fn play(self: &Rc<Self>, image: &Image, id: TopicPartition, configs: &mut Configs) {
        let (Some(topic), Some(placed)) =
            (image.topic(id.topic), image.partition(id.topic, id.index))
        else {
            return;
        };
        let ours = self.node.broker_id;
        if self.postpones(id) {
            return;
        }
        let Some(log) = self.store.log(id) else {
            return tracing::error!(partition = %id, "a partition owned by this shard has no log");
        };
        let config = self.config_of(image, topic, configs);
        match placed.leader {
            Some(leader) if leader == ours => {
                self.unfollow(id);
                let leads = |it: &Rc<Partition>| it.epoch() == placed.leader_epoch;
                if let Some(partition) = self.partition(id).filter(leads) {
                    return partition.seat(self, placed);
                }
                // This broker may have been the leader in an older epoch.
                self.partition(id).iter().for_each(|before| before.resign());
                // The new leader epoch must reach the disk before any record appended in it.
                if let Err(error) = log.start_epoch(placed.leader_epoch) {
                    tracing::error!(partition = %id, %error, "failed to start a leader epoch; not leading the partition");
                    return self.resign(topic, id);
                }
                let is_internal = topic_name::is_internal(&topic.name);
                let epoch = placed.leader_epoch;
                let partition = Partition::new(id, log, epoch, Rc::clone(&config), is_internal);
                partition.configure(config);
                partition.seat(self, placed);
                self.adopt(Rc::clone(&partition));
                if let Some(handler) = internal_topics::find(self, &topic.name) {
                    handler.lead(self, partition);
                }
            }
            Some(leader) => {
                self.resign(topic, id);
                let counts = placed.in_sync.contains(&ours);
                self.follow(log, (leader, placed.leader_epoch), &config, counts);
            }
            None => {
                self.resign(topic, id);
                self.unfollow(id);
            }
        }
    }

    /// Stops leading a partition and unloads the group, transaction or share coordinator stored in
    /// it, if any.
    fn resign(self: &Rc<Self>, topic: &Topic, id: TopicPartition) {
        if self.disown(id).is_none() {
            return;
        }
        if let Some(handler) = internal_topics::find(self, &topic.name) {
            handler.resign(id.index);
        }
    }

    /// Handles a replica that is no longer assigned to this broker: every shard removes the
    /// ownership entry, and the owning shard deletes the log.
    fn let_go(self: &Rc<Self>, topic: &Topic, id: TopicPartition) {
        if self.view.forget(id) == Some(self.id) {
            self.resign(topic, id);
            self.unfollow(id);
            self.delete_log(id);
        }
    }

    /// Applies changed topic and broker configurations to the affected partitions.
    fn reconfigure(self: &Rc<Self>, changes: &Changes) {
        let image = self.view.image();
        if changes.broker_configs {
            self.store.limit_compaction(settings::compaction_limits(self));
            image.topics().for_each(|topic| self.reconfigure_topic(&image, topic));
        } else {
            let changed = changes.configs.iter().filter_map(|id| image.topic(*id));
            changed.for_each(|topic| self.reconfigure_topic(&image, topic));
        }
    }

    fn reconfigure_topic(self: &Rc<Self>, image: &Image, topic: &Topic) {
        let mut configs = Map::default();
        for (index, placed) in topic.indexed() {
            let id = TopicPartition { topic: topic.id, index };
            if let Some(partition) = self.partition(id) {
                partition.configure(self.config_of(image, topic, &mut configs));
                // `min.insync.replicas` may have changed as well.
                partition.seat(self, placed);
            } else if let Some(copy) = self.copy(id) {
                let config = self.config_of(image, topic, &mut configs);
                copy.log.configure(settings::log_config(&config));
            }
        }
    }

    /// Returns the topic's configuration, cached in `configs` so that its partitions share it.
    fn config_of(&self, image: &Image, topic: &Topic, configs: &mut Configs) -> Rc<TopicConfig> {
        let resolve = || Rc::new(settings::topic_config(self, image, topic));
        Rc::clone(configs.entry(topic.id).or_insert_with(resolve))
    }
}
