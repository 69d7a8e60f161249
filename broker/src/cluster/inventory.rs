//! Reconciles the logs found on disk at startup with the cluster metadata.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use metadata::Image;
use metadata::directories::DirectoryId;
use metadata::recovery::{awaits_log_ends, epoch_before_recovery};
use protocol::{BrokerId, LeaderEpoch, Offset, TopicId, TopicPartition, formats};
use runtime::ShardId;
use storage::{DataDir, SweepReport};

use crate::cluster::apply::PartitionOwner;
use crate::cluster::link::disk::{fence_directory, take_offline};
use crate::shard::{Shard, ShardGone};

/// Kafka's id for the internal topic `__cluster_metadata`. Standalone brokers of older releases
/// stored this topic: see `broker/src/lifecycle/upgrade.rs`.
pub(crate) const METADATA_TOPIC: TopicId =
    TopicId::new([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);

/// The logs that a shard found in its store at startup.
pub(crate) struct ShardInventory {
    /// The position of the shard's directory.
    directory: usize,
    logs: Vec<LogInfo>,
    /// The partitions whose deletion was interrupted, and now continues.
    deleting: Vec<TopicPartition>,
    /// Durable data was lost, so the store's contents must not be used to decide what to clean up.
    damaged: bool,
}

#[derive(Debug, Clone, Copy)]
struct LogInfo {
    owner: ShardId,
    directory: usize,
    /// The epoch of the last record, or else `own_epoch`.
    epoch: Option<LeaderEpoch>,
    /// The log's leader epoch; `None` if the log has never had a record.
    own_epoch: Option<LeaderEpoch>,
    /// The log has had records, and all were deleted.
    is_emptied: bool,
    partition: TopicPartition,
    end: Offset,
    /// The log has lost no records.
    is_intact: bool,
}

/// Collects the list of logs from every shard whose directory is online.
///
/// # Errors
/// Fails if a shard has stopped.
pub(crate) async fn collect(shard: &Rc<Shard>) -> Result<Vec<ShardInventory>, ShardGone> {
    let (mut held, mut offline) = (Vec::new(), BTreeSet::new());
    for id in ShardId::all(shard.count()) {
        let found = shard.on(id, |it: Rc<Shard>| async move {
            if it.is_offline() {
                take_offline(&it).await;
                return None;
            }
            Some(it.inventory())
        });
        match found.await? {
            Some(found) => held.push(found),
            None => _ = offline.insert(shard.config.directory_of(id)),
        }
    }
    held.retain(|it| !offline.contains(&it.directory));
    Ok(held)
}

/// The logs of each partition, from the most to the least recent. An interrupted move and a disk
/// that returns can leave more than one.
fn by_partition(held: &[ShardInventory]) -> BTreeMap<TopicPartition, Vec<LogInfo>> {
    let mut all = BTreeMap::<_, Vec<LogInfo>>::new();
    held.iter()
        .flat_map(|it| &it.logs)
        .for_each(|it| all.entry(it.partition).or_default().push(*it));
    for logs in all.values_mut() {
        // A log whose records were all deleted has only its own epoch. That of a mirror is not
        // comparable with the epochs of its batches.
        let has_emptied = logs.iter().any(|it| it.is_emptied);
        logs.sort_by_key(|it| {
            Reverse((if has_emptied { it.own_epoch } else { it.epoch }, it.end, it.is_intact))
        });
    }
    all
}

fn is_damaged(held: &[ShardInventory], directory: usize) -> bool {
    held.iter().any(|it| it.directory == directory && it.damaged)
}

/// Returns the directory of each log that should replace the one that `image` assigns: there is no
/// log in that directory, or it is more recent and the partition has no leader to copy from.
pub(crate) fn misplaced_logs(
    shard: &Shard,
    image: &Image,
    held: &[ShardInventory],
) -> Vec<(TopicPartition, DirectoryId)> {
    let (own_id, found) = (shard.node.broker_id, by_partition(held));
    let misplaced = image.replicas_of(own_id).filter_map(|(id, partition)| {
        let (logs, assigned) = (found.get(&id)?, shard.assigned_directory(image, id));
        let is_missing =
            !image.is_offline(own_id, id) && logs.iter().all(|it| Some(it.directory) != assigned);
        let is_misplaced = Some(logs[0].directory) != assigned
            && (is_missing
                || partition.leader.is_none()
                    && !partition.in_sync.contains(&own_id)
                    && !partition.eligible.contains(&own_id));
        is_misplaced.then(|| (id, shard.node.directories[logs[0].directory]))
    });
    misplaced.collect()
}

/// Returns the replicas that `image` assigns to this broker but that may lack committed records:
/// the log lost data, or is missing from a disk that lost data.
///
/// On an undamaged disk a missing log that has not moved was never created, so it held no committed
/// records. A damaged log that is the partition's only replica is not reported, because there is no
/// other copy: it stays in use and reports its own gaps.
pub(crate) fn lost_replicas(
    shard: &Shard,
    image: &Image,
    held: &[ShardInventory],
) -> Vec<TopicPartition> {
    let (own_id, found) = (shard.node.broker_id, by_partition(held));
    let is_listed = !image.directories(own_id).is_empty();
    let lost = image.replicas_of(own_id).filter(|(id, partition)| {
        let is_assigned =
            |directory| !is_listed || shard.assigned_directory(image, *id) == Some(directory);
        match found.get(id).into_iter().flatten().find(|it| is_assigned(it.directory)) {
            Some(log) => !log.is_intact && *partition.replicas != [own_id],
            None => held.iter().any(|it| {
                (it.damaged || image.has_moved(own_id, *id)) && is_assigned(it.directory)
            }),
        }
    });
    lost.map(|it| it.0).collect()
}

/// Returns the logs that `image` does not assign to `broker`, of the partitions that
/// wait for their first election after a quorum recovery. An empty log matters only if no other
/// replica can be elected.
pub(crate) fn unassigned_logs(
    image: &Image,
    broker: BrokerId,
    held: &[ShardInventory],
) -> Vec<TopicPartition> {
    let is_wanted = |LogInfo { partition: id, end, .. }: &&LogInfo| {
        let partition = image.live_or_deleted_topic(id.topic).and_then(|it| it.partition(id.index));
        image.formats() >= formats::BALANCER
            && partition.is_some_and(|it| {
                awaits_log_ends(it)
                    && !it.replicas.contains(&broker)
                    && (*end > Offset::ZERO
                        || it.replicas.iter().all(|it| image.broker(*it).is_none()))
            })
    };
    held.iter().flat_map(|it| &it.logs).filter(is_wanted).map(|it| it.partition).collect()
}

/// Returns the owning shard of every log on disk that the metadata assigns to this broker, and
/// cleans up the other logs.
///
/// # Errors
/// Fails if a shard has stopped.
pub(crate) async fn adopt(
    shard: &Rc<Shard>,
    image: &Image,
    held: Vec<ShardInventory>,
) -> Result<Vec<PartitionOwner>, ShardGone> {
    let own_id = shard.node.broker_id;
    let assigned: BTreeMap<_, _> = image.replicas_of(own_id).collect();
    let removed: BTreeSet<_> = image.removed_replicas(own_id).collect();
    let mut owners: Vec<PartitionOwner> = Vec::new();
    for directory in BTreeSet::from_iter(held.iter().map(|it| it.directory)) {
        if !is_damaged(&held, directory) {
            sweep(shard, &held, directory).await;
        }
    }
    for (partition, logs) in by_partition(&held) {
        let (logs, assignment) = (disown_duplicates(shard, logs).await?, assigned.get(&partition));
        let valid =
            assignment.and(logs.iter().find(|it| shard.may_own(image, partition, it.owner)));
        for &LogInfo { owner, directory, epoch, end, .. } in &logs {
            // A leader that was elected after a quorum recovery may lack this log's records.
            let has_leader = assignment.is_some_and(|it| {
                it.leader.is_some_and(|leader| leader != own_id)
                    && epoch > epoch_before_recovery(image, it.leader_epoch)
            });
            if valid.is_some_and(|it| it.owner == owner) {
                owners.push((partition, owner));
            } else if has_leader || covers(shard, valid, epoch, end).await? {
                tracing::info!(%partition, %end, "the replica is in another directory; deleting its old copy");
                delete(shard, owner, partition).await?;
            } else if assignment.is_none()
                && [None, Some(partition.index)]
                    .iter()
                    .any(|it| removed.contains(&(partition.topic, *it)))
            {
                tracing::info!(%partition, %end, "the replica was removed while this broker was down; deleting its log");
                delete(shard, owner, partition).await?;
            } else {
                discard(shard, owner, partition, end, is_damaged(&held, directory)).await?;
            }
        }
    }
    Ok(owners)
}

/// Whether `log` is intact and continues one whose last record is from `epoch` and ends at `end`.
async fn covers(
    shard: &Rc<Shard>,
    log: Option<&LogInfo>,
    epoch: Option<LeaderEpoch>,
    end: Offset,
) -> Result<bool, ShardGone> {
    let Some((log, epoch)) = log.copied().filter(|it| it.is_intact).zip(epoch) else {
        return Ok(false);
    };
    let found = shard.on(log.owner, move |it: Rc<Shard>| async move {
        it.store.log(log.partition)?.epoch_end(epoch)
    });
    Ok(found.await?.is_some_and(|it| it.0 == epoch && it.1 >= end))
}

/// Leaves one of a partition's logs in each directory, because they share their files.
async fn disown_duplicates(
    shard: &Rc<Shard>,
    logs: Vec<LogInfo>,
) -> Result<Vec<LogInfo>, ShardGone> {
    let mut kept = Vec::<LogInfo>::new();
    for log in logs {
        if kept.iter().all(|it| it.directory != log.directory) {
            kept.push(log);
            continue;
        }
        tracing::info!(partition = %log.partition, "completing an interrupted move between shards");
        if let Err(error) = shard
            .on(log.owner, move |it: Rc<Shard>| async move { it.store.disown(log.partition).await })
            .await?
        {
            fence_directory(shard, log.directory, error.to_string()).await;
        }
    }
    Ok(kept)
}

/// Disposes of a log that the metadata does not list. An empty log is deleted, as is the old
/// metadata log that a coordinator has taken over. Any other log is moved aside for an operator to
/// inspect (R15). So is every log of a damaged directory, where the files may hold more than the
/// journal shows. A log must not stay, because it would block a later replica of its partition.
async fn discard(
    shard: &Rc<Shard>,
    owner: ShardId,
    partition: TopicPartition,
    end: Offset,
    is_damaged: bool,
) -> Result<(), ShardGone> {
    if !is_damaged && (partition.topic == METADATA_TOPIC || end == Offset::ZERO) {
        delete(shard, owner, partition).await
    } else {
        tracing::error!(%partition, %end, "log is not listed in the metadata; moving it to .stray");
        shard
            .on(owner, move |target_shard: Rc<Shard>| async move {
                target_shard.set_aside(partition).await;
            })
            .await
    }
}

async fn delete(shard: &Rc<Shard>, owner: ShardId, id: TopicPartition) -> Result<(), ShardGone> {
    shard.on(owner, move |target_shard: Rc<Shard>| async move { target_shard.delete_log(id) }).await
}

/// Moves aside files that belong to no known log (recovery rules R14 and R15 in
/// `docs/internals/format.md`).
async fn sweep(shard: &Rc<Shard>, held: &[ShardInventory], directory: usize) {
    let held = Vec::from_iter(held.iter().filter(|it| it.directory == directory));
    let live = held.iter().flat_map(|held| held.logs.iter().map(|log| log.partition));
    let known = live.chain(held.iter().flat_map(|held| held.deleting.iter().copied())).collect();
    match DataDir::sweep(&shard.world, &shard.config.log_dirs()[directory], &known).await {
        Ok(SweepReport { strays: 0, lost: 0 }) => {}
        Ok(SweepReport { strays, lost }) => {
            tracing::warn!(strays, lost, "unknown files were moved to .stray and .lost");
        }
        Err(error) => tracing::warn!(%error, "failed to scan the data directory"),
    }
}

impl Shard {
    /// Lists every log that this shard's store holds.
    fn inventory(&self) -> ShardInventory {
        let directory = self.config.directory_of(self.id);
        let logs = self.store.logs().into_iter().map(|log| {
            let own_epoch = log.leader_epoch().filter(|_| log.log_end_offset() > Offset::ZERO);
            LogInfo {
                owner: self.id,
                directory,
                epoch: log.last_epoch().or(own_epoch),
                own_epoch,
                is_emptied: own_epoch.is_some() && log.last_epoch().is_none(),
                partition: log.partition(),
                end: log.log_end_offset(),
                is_intact: !self.loss.doubtful.contains(&log.partition())
                    && log.lost_ranges().is_empty()
                    && !log.is_offline(),
            }
        });
        ShardInventory {
            directory,
            logs: logs.collect(),
            deleting: self.store.deleting(),
            damaged: self.loss.is_any,
        }
    }

    async fn set_aside(&self, id: TopicPartition) {
        if let Err(error) = self.store.move_to_stray(id).await {
            tracing::error!(partition = %id, %error, "failed to move a log to .stray");
        }
    }
}
