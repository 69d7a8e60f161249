//! Applies metadata changes from the controller to this broker.
//!
//! Startup, incremental records and snapshots all take the same path: first the logs of newly
//! assigned replicas are created on their owning shards ([`create_replica_logs`]), then every shard
//! switches to the next metadata image and updates its partitions to match ([`reconcile`]). As a
//! result, a partition is never visible before its log exists.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use metadata::config::TopicConfig;
use metadata::directories::DirectoryRecord;
use metadata::image::{ApplyError, ConfigMap};
use metadata::{Changes, Image, Record, Topic, topic_name};
use protocol::{LeaderEpoch, TopicPartition};
use runtime::ShardId;
use storage::LogConfig;

use super::shard_assignment::{Role, ShardLoads};
use crate::controller_client::decide::ChangeError;
use crate::coordinators::internal_topics;
use crate::coordinators::transactions::marker_file;
use crate::partitions::partition::Partition;
use crate::partitions::partition::boundaries::repeat_deletions;
use crate::partitions::partition::mirror::mirror_config;
use crate::shard::limits::{self, Limit};
use crate::shard::settings;
use crate::shard::view::MetadataChange;
use crate::shard::{Shard, ShardGone};

/// How long a metadata change waits for new logs to become durable.
const CREATION_TIMEOUT: Duration = Duration::from_secs(1);

/// A partition and the shard that owns it.
pub(crate) type PartitionOwner = (TopicPartition, ShardId);

/// Advances every shard to the next metadata image. `owners` gives the owning shard of each
/// partition whose log is new.
///
/// # Errors
/// Fails if a shard has stopped or cannot apply the change. No later change can be applied after
/// that, so the broker shuts down.
pub(crate) async fn reconcile(
    shard: &Rc<Shard>,
    next: MetadataChange,
    owners: Vec<PartitionOwner>,
) -> Result<(), ChangeError> {
    for id in ShardId::all(shard.count()) {
        let (next, owners) = (next.clone(), owners.clone());
        let done = shard.on(id, move |target_shard: Rc<Shard>| async move {
            target_shard.reconcile(&next, &owners).await
        });
        if let Err(error) = done.await? {
            shard.fail(&error);
            return Err(error.into());
        }
    }
    Ok(())
}

/// Splits an update of `image` into parts of `per_step` records if it only changes the leaders,
/// ISRs or replica order of existing partitions. Such records are independent of each other. Any
/// other update stays whole, because its records may be consistent only together.
pub(crate) fn split_leader_changes(
    image: &Image,
    next: MetadataChange,
    per_step: usize,
) -> Vec<MetadataChange> {
    let keeps_replicas = |record: &Record| {
        let Record::Partition(new) = record else { return false };
        image.partition(new.topic, new.index).is_some_and(|old| {
            old.replicas.len() == new.replicas.len()
                && old.replicas.iter().all(|it| new.replicas.contains(it))
        })
    };
    match &next {
        MetadataChange::Records(records)
            if records.len() > per_step && records.iter().all(keeps_replicas) =>
        {
            let steps = records.chunks(per_step);
            steps.map(|step| MetadataChange::Records(step.into())).collect()
        }
        _ => vec![next],
    }
}

/// Returns the replicas that `records` assign to this broker or to one of its directories.
pub(crate) fn mentioned_replicas(shard: &Shard, records: &[Record]) -> BTreeSet<TopicPartition> {
    let own_id = shard.node.broker_id;
    let assigned = records.iter().filter_map(|record| match record {
        Record::Partition(partition) if partition.replicas.contains(&own_id) => {
            Some(TopicPartition { topic: partition.topic, index: partition.index })
        }
        Record::Directory(DirectoryRecord::Assigned(broker, id, ..)) if *broker == own_id => {
            Some(*id)
        }
        _ => None,
    });
    assigned.collect()
}

/// The result of [`create_replica_logs`].
#[derive(Debug, Default)]
pub(crate) struct CreatedLogs {
    pub(crate) owners: Vec<PartitionOwner>,
    /// Partitions whose log could not be created yet, each with the reason.
    pub(crate) failed: Vec<(TopicPartition, String)>,
}

/// Creates empty logs for the given replicas of `image`.
///
/// # Errors
/// Fails if a shard has stopped.
pub(crate) async fn create_replica_logs(
    shard: &Rc<Shard>,
    image: &Image,
    mut missing: BTreeSet<TopicPartition>,
) -> Result<CreatedLogs, ShardGone> {
    let mut created = CreatedLogs::default();
    if missing.is_empty() {
        return Ok(created);
    }
    // An earlier replica of the partition may have existed on any shard. While its files are still
    // being deleted, the deletion would also remove the new log's files.
    for id in ShardId::all(shard.count()) {
        let candidates =
            Vec::from_iter(missing.iter().copied().filter(|it| shard.may_own(image, *it, id)));
        let taken = shard.on(id, move |target_shard: Rc<Shard>| async move {
            candidates
                .into_iter()
                .filter(|id| target_shard.store.has_files_of(*id))
                .collect::<Vec<_>>()
        });
        for partition in taken.await? {
            missing.remove(&partition);
            created.failed.push((
                partition,
                "the files of a previous replica are still being deleted".into(),
            ));
        }
    }
    let placed =
        missing.into_iter().filter_map(|id| Some((id, shard.assigned_directory(image, id)?)));
    created.owners = assign_to_shards(shard, image, placed.collect()).await;
    for (owner, ids) in by_shard(shard, &created.owners) {
        let create = shard.on(owner, move |target_shard: Rc<Shard>| async move {
            target_shard.create_logs(ids).await
        });
        created.failed.extend(create.await?);
    }
    let failed: BTreeSet<TopicPartition> = created.failed.iter().map(|(id, _)| *id).collect();
    created.owners.retain(|(id, _)| !failed.contains(id));
    Ok(created)
}

/// Caches the effective topic configurations during one metadata change, keyed by a topic's
/// overrides.
type Configs = BTreeMap<ConfigMap, Rc<TopicConfig>>;

/// Chooses a shard for each partition, among those of the directory at the given position.
pub(super) async fn assign_to_shards(
    shard: &Shard,
    image: &Image,
    partitions: Vec<(TopicPartition, usize)>,
) -> Vec<PartitionOwner> {
    let role = |id: TopicPartition| {
        let assignment = image.partition(id.topic, id.index);
        assignment.map_or(Role::Follower, |it| Role::of(shard.node.broker_id, &it.replicas))
    };
    let topics = partitions.iter().map(|it| it.0.topic).collect();
    let mut loads = ShardLoads::new(shard.config.storage_shards(), topics);
    for (count, (id, owner)) in shard.view.owners().into_iter().enumerate() {
        loads.add(owner.index(), id.topic, role(id));
        shard.world.yield_after(count).await;
    }
    let assign = |(id, directory): (TopicPartition, usize)| {
        let owner = loads.assign(
            id.topic,
            role(id),
            shard.config.limits.partitions_max,
            shard.config.shards_of(directory).map(ShardId::index),
        );
        (id, ShardId(u16::try_from(owner).unwrap_or(0)))
    };
    shard.world.collect(partitions.into_iter().map(assign)).await
}

fn by_shard(shard: &Shard, owners: &[PartitionOwner]) -> Vec<(ShardId, Vec<TopicPartition>)> {
    ShardId::all(shard.count())
        .map(|id| {
            let ids =
                owners.iter().filter(|(_, owner)| *owner == id).map(|(partition, _)| *partition);
            (id, ids.collect::<Vec<_>>())
        })
        .filter(|(_, ids)| !ids.is_empty())
        .collect()
}

impl Shard {
    /// Whether `owner` uses the directory to which `image` assigns the replica.
    pub(crate) fn may_own(&self, image: &Image, id: TopicPartition, owner: ShardId) -> bool {
        self.assigned_directory(image, id) == Some(self.config.directory_of(owner))
    }

    /// Creates empty logs and waits until they are durable. Returns the partitions that failed,
    /// each with the reason.
    async fn create_logs(&self, ids: Vec<TopicPartition>) -> Vec<(TopicPartition, String)> {
        let partitions_max = self.config.limits.partitions_max;
        let capacity = partitions_max.saturating_sub(self.partition_count());
        let mut failed = Vec::new();
        for (position, id) in ids.iter().enumerate() {
            let created = if position < capacity {
                let created = self.store.begin_create(*id, LogConfig::default(), LeaderEpoch::ZERO);
                created.map(drop).map_err(|error| error.to_string())
            } else {
                limits::reached(self, Limit::Partitions);
                Err(format!("this shard would own more than {partitions_max} partitions"))
            };
            failed.extend(created.err().map(|reason| (*id, reason)));
            self.world.yield_after(position).await;
        }
        if failed.len() == ids.len() {
            return failed;
        }
        // A single wait is enough: the newest ticket covers all earlier ones.
        let durable = self.store.durable(self.store.newest_ticket());
        // A stalled or full disk must not block later metadata, such as a change of leaders. The
        // logs can be used already, because their records become durable after their creation.
        match self.world.timeout(CREATION_TIMEOUT, durable).await {
            Ok(Ok(())) | Err(_) => failed,
            Ok(Err(fenced)) => ids.into_iter().map(|id| (id, fenced.to_string())).collect(),
        }
    }

    /// Removes the log from the store immediately and deletes its files in the background.
    pub(crate) fn delete_log(&self, id: TopicPartition) {
        debug_assert!(self.partition(id).is_none(), "{id}: deleting the log of a leader");
        if let Err(error) = self.store.begin_delete(id) {
            tracing::error!(partition = %id, %error, "failed to delete a log; its files remain on disk");
        }
    }

    /// Switches to the next metadata image and updates the partitions of this shard that changed.
    /// `owners` gives the owning shard of each partition whose log is new.
    ///
    /// The replicas that have records change their roles together with the image. The other steps
    /// yield, and look to other tasks as if this broker had received the change slightly later.
    async fn reconcile(
        self: &Rc<Self>,
        next: &MetadataChange,
        owners: &[PartitionOwner],
    ) -> Result<(), ApplyError> {
        let mut changes = self.view.advance(&self.world, next).await?;
        let image = self.view.image();
        for &id in changes
            .partitions
            .iter()
            .filter(|it| self.has_several_directories() && !self.view.moves.is_handing_over(**it))
        {
            if self.view.owner(id).is_some_and(|it| !self.may_own(&image, id, it))
                && let Some(topic) = image.live_or_deleted_topic(id.topic)
            {
                self.remove_replica(topic, id);
            }
        }
        self.view.set_owners(owners);
        // A log may be created some time after its partition first appeared in the image.
        changes.partitions.extend(owners.iter().map(|(id, _)| *id));
        let deleted = changes.deleted.iter().chain(&changes.purged);
        let (restorable, purged): (Vec<_>, Vec<_>) =
            deleted.partition(|topic| image.keeps_logs_of(topic.id));
        for (topic, id) in partitions_of(restorable) {
            self.resign(topic, id);
            self.suspend_replica(id);
        }
        if !changes.deleted.is_empty() {
            for handler in internal_topics::all(self) {
                handler.topics_deleted(self, &changes.deleted);
            }
        }
        // With a snapshot, `owners` includes the logs that were found on disk.
        let is_incremental = matches!(next, MetadataChange::Records(_));
        let empty: BTreeSet<_> = owners.iter().filter(|_| is_incremental).map(|it| it.0).collect();
        self.update_replica_roles(changes.partitions.difference(&empty).copied());

        for (count, (topic, id)) in partitions_of(purged).enumerate() {
            self.remove_replica(topic, id);
            self.world.yield_after(count).await;
        }
        let mut configs = Configs::new();
        for id in empty {
            self.update_replica_role(&image, id, &mut configs);
            self.world.yield_if_needed().await;
        }
        self.reconfigure(&changes, &mut configs).await;
        Ok(())
    }

    /// Makes this shard lead, follow or remove each of the given partitions, according to the
    /// current image.
    pub(crate) fn update_replica_roles(
        self: &Rc<Self>,
        partitions: impl Iterator<Item = TopicPartition>,
    ) {
        let (image, mut configs) = (self.view.image(), Configs::new());
        partitions.for_each(|id| self.update_replica_role(&image, id, &mut configs));
    }

    fn update_replica_role(
        self: &Rc<Self>,
        image: &Image,
        id: TopicPartition,
        configs: &mut Configs,
    ) {
        let Some(topic) = image.topic(id.topic) else { return self.suspend_replica(id) };
        match topic.partition(id.index) {
            Some(assignment) if !assignment.replicas.contains(&self.node.broker_id) => {
                self.remove_replica(topic, id);
            }
            Some(_) if self.view.owner(id) == Some(self.id) => {
                self.apply_replica_role(image, id, configs);
            }
            Some(_) | None => {}
        }
    }

    /// Becomes leader or follower of a partition, according to `image`.
    fn apply_replica_role(
        self: &Rc<Self>,
        image: &Image,
        id: TopicPartition,
        configs: &mut Configs,
    ) {
        let (Some(topic), Some(assignment)) =
            (image.topic(id.topic), image.partition(id.topic, id.index))
        else {
            return;
        };
        let own_id = self.node.broker_id;
        if self.defer_if_truncating(id) || self.tiering.restarting.borrow().contains(&id) {
            return;
        }
        let is_moving = self
            .view
            .moves
            .handover
            .get()
            .is_some_and(|it| it.0 == id && it.1 < assignment.leader_epoch);
        if is_moving || self.is_offline() {
            self.resign(topic, id);
            return self.unfollow(id);
        }
        let Some(log) = self.store.log(id) else {
            return tracing::error!(partition = %id, "a partition owned by this shard has no log");
        };
        let config = self.config_of(image, topic, configs);
        if self.partition(id).is_none() {
            // A log that is neither led nor followed must not keep the default retention.
            log.configure(unled_config(&config, Some(assignment)));
            if assignment.replicas.len() > 1 {
                // Nor may it compact or delete records that the next leader can still truncate.
                log.update_high_watermark(log.high_watermark());
            }
        }
        if self.begin_mirror_truncation(&log, assignment, marker_file::save) {
            self.resign(topic, id);
            return self.unfollow(id);
        }
        match assignment.leader {
            Some(leader) if leader == own_id => {
                self.unfollow(id);
                let leads = |it: &Rc<Partition>| it.epoch() == assignment.leader_epoch;
                if let Some(partition) = self.partition(id).filter(leads) {
                    // The same change may have raised `min.insync.replicas` before the ISR shrank.
                    partition.configure(config);
                    return partition.update_assignment(self, assignment);
                }
                // This broker may have been the leader in an older epoch.
                self.partition(id).iter().for_each(|before| before.resign());
                if self.awaits_object_store(&log, assignment.leader_epoch) {
                    return self.resign(topic, id);
                }
                // The new leader epoch must reach the disk before any record appended in it.
                let started = log.start_epoch(assignment.leader_epoch);
                if let Err(error) = started.and_then(|_| repeat_deletions(&self.view.image(), &log))
                {
                    tracing::error!(partition = %id, %error, "failed to start a leader epoch; not leading the partition");
                    return self.resign(topic, id);
                }
                let is_internal = topic_name::is_internal(&topic.name);
                let epoch = assignment.leader_epoch;
                let partition = Partition::new(id, log, epoch, Rc::clone(&config), is_internal);
                partition.configure(config);
                partition.update_assignment(self, assignment);
                partition.resume_producers(self);
                self.insert_partition(Rc::clone(&partition));
                if let Some(handler) = internal_topics::find(self, &topic.name) {
                    handler.lead(self, partition);
                }
            }
            Some(leader) => {
                self.resign(topic, id);
                let is_in_sync = assignment.in_sync.contains(&own_id);
                let is_eligible = assignment.eligible.contains(&own_id);
                let leader = (leader, assignment.leader_epoch);
                self.follow(log, leader, &config, is_in_sync, is_eligible);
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
        if self.remove_partition(id).is_none() {
            return;
        }
        if let Some(handler) = internal_topics::find(self, &topic.name) {
            handler.resign(id.index);
        }
    }

    /// Stops replication, retention and compaction for a replica of a restorable topic.
    fn suspend_replica(&self, id: TopicPartition) {
        let Some(log) = self.store.log(id) else { return };
        log.configure(LogConfig { retention_ms: -1, ..LogConfig::default() });
        if !self.defer_if_truncating(id) {
            self.unfollow(id);
        }
    }

    /// Handles a replica that is no longer assigned to this broker: every shard removes the
    /// ownership entry, and the owning shard deletes the log.
    fn remove_replica(self: &Rc<Self>, topic: &Topic, id: TopicPartition) {
        if self.view.remove_owner(id) == Some(self.id) {
            self.resign(topic, id);
            self.unfollow(id);
            self.shares.remove_partition(id);
            if !self.is_offline() && !self.view.moves.is_handing_over(id) {
                self.delete_log(id);
            }
        }
    }

    /// Applies changed topic and broker configurations to the affected partitions.
    async fn reconfigure(self: &Rc<Self>, changes: &Changes, configs: &mut Configs) {
        let image = self.view.image();
        let topics = if changes.broker_configs {
            self.store.limit_compaction(settings::compaction_limits(self));
            image.topics().collect()
        } else {
            changes.configs.iter().filter_map(|id| image.topic(*id)).collect()
        };
        for (count, (topic, id)) in partitions_of(topics).enumerate() {
            if let Some(partition) = self.partition(id) {
                partition.configure(self.config_of(&image, topic, configs));
                // `min.insync.replicas` may have changed as well.
                if let Some(assignment) = topic.partition(id.index) {
                    partition.update_assignment(self, assignment);
                }
            } else if let Some(log) = self.store.log(id) {
                log.configure(unled_config(
                    &self.config_of(&image, topic, configs),
                    topic.partition(id.index),
                ));
            }
            self.world.yield_after(count).await;
        }
    }

    /// Returns the topic's configuration. Topics with equal configs of their own share it.
    fn config_of(&self, image: &Image, topic: &Topic, configs: &mut Configs) -> Rc<TopicConfig> {
        if let Some(mirror) = image.links().read_only(topic.id) {
            return Rc::new(mirror_config(
                settings::topic_config(self, image, topic),
                mirror,
                image.links().is_paused(topic.id),
            ));
        }
        if let Some(config) = configs.get(&topic.configs) {
            return Rc::clone(config);
        }
        let config = Rc::new(settings::topic_config(self, image, topic));
        configs.insert(topic.configs.clone(), Rc::clone(&config));
        config
    }
}

/// The config of a log that this shard does not lead. Until its first election after a quorum
/// recovery, nothing expires: the object store may yet show that retention was extended.
fn unled_config(config: &TopicConfig, assignment: Option<&metadata::Partition>) -> LogConfig {
    match assignment.is_some_and(metadata::recovery::awaits_log_ends) {
        true => LogConfig { retention_ms: -1, ..LogConfig::default() },
        false => settings::log_config(config),
    }
}

fn partitions_of(topics: Vec<&Rc<Topic>>) -> impl Iterator<Item = (&Topic, TopicPartition)> {
    topics.into_iter().flat_map(|topic| {
        topic.indexed().map(move |(index, _)| (&**topic, TopicPartition { topic: topic.id, index }))
    })
}

#[cfg(test)]
mod tests {
    use metadata::record::PartitionRecord;
    use protocol::{BrokerId, PartitionIndex, TopicId};

    use super::*;

    const TOPIC: TopicId = TopicId::new([1; 16]);

    fn partition(index: i32, replicas: [i32; 2]) -> Record {
        let replicas = replicas.map(|it| BrokerId::new(it).expect("not negative")).to_vec();
        Record::Partition(PartitionRecord {
            topic: TOPIC,
            index: PartitionIndex::new(index).expect("not negative"),
            leader: Some(replicas[0]),
            in_sync: replicas.clone(),
            replicas,
            leader_epoch: LeaderEpoch::ZERO,
            partition_epoch: 0,
            eligible: vec![],
            target: vec![],
            adding: vec![],
        })
    }

    #[test]
    fn only_an_update_of_nothing_but_leaders_is_split() {
        let all = |replicas| (0..2_500).map(move |index| partition(index, replicas));
        let topic = |topic, name: &str| Record::TopicCreated { topic, name: name.to_owned() };
        let mut image = Image::default();
        for record in [topic(TOPIC, "t")].into_iter().chain(all([1, 2])) {
            image.apply(&record).expect("a valid record");
        }
        let lengths = |last: Option<Record>| {
            let records: Vec<Record> = all([2, 1]).chain(last).collect();
            let steps =
                split_leader_changes(&image, MetadataChange::Records(records[..].into()), 1_000);
            assert!(steps.iter().flat_map(MetadataChange::records).eq(&records));
            steps.iter().map(|it| it.records().len()).collect::<Vec<_>>()
        };
        assert_eq!(lengths(None), [1_000, 1_000, 500]);
        assert_eq!(lengths(Some(partition(0, [1, 3]))), [2_501], "a replica moves");
        assert_eq!(lengths(Some(partition(2_500, [1, 2]))), [2_501], "a partition is added");
        assert_eq!(lengths(Some(topic(TopicId::new([2; 16]), "u"))), [2_501]);
    }
}
