//! The state of a shard's work on the object store, for Inspect and the metrics.

use std::rc::Rc;

use inspect::tiering::{
    CompactedPartition, MissingOffsets, PartitionError, StoreProblem, TieredPartition,
    TieringQuery, TieringReport,
};
use metadata::Image;
use metadata::remote::manifest::Hole;
use protocol::TopicPartition;

use super::plan::Tiers;
use super::snapshot;
use crate::partitions::partition::Partition;
use crate::shard::Shard;
use crate::shard::tiering::Activity;

/// Describes the partitions that this shard leads or recovers.
pub(crate) async fn describe(shard: &Shard, query: &TieringQuery) -> TieringReport {
    let image = shard.view.image();
    let is_selected = |id: &TopicPartition| {
        let topic = image.topic(id.topic);
        topic.is_some_and(|it| query.topic.as_ref().is_none_or(|name| **name == *it.name))
    };
    let (mut partitions, mut compacted) = (Vec::new(), Vec::new());
    if image.remote_logs().next().is_some()
        || shard.config.object_storage.is_some()
        || !query.problems_only
    {
        for partition in shard.partitions().iter().filter(|it| is_selected(&it.id)) {
            let has_problem =
                |it: &TieredPartition| it.last_error.is_some() || it.missing_offsets.is_some();
            let described = describe_partition(shard, &image, partition);
            partitions.extend(described.filter(|it| !query.problems_only || has_problem(it)));
            if !query.problems_only && snapshot::applies_to(partition) {
                compacted.extend(describe_compacted(shard, &image, partition));
            }
            shard.world.yield_if_needed().await;
        }
    }
    let errors = shard.tiering.errors.borrow();
    let with_error = |id: TopicPartition, activity| {
        let topic = image.topic(id.topic).filter(|_| is_selected(&id))?.name.to_string();
        let error = errors.get(&(id, activity)).cloned();
        Some(PartitionError { topic, partition: id.index.get(), error })
    };
    // Shard 0 also reports the partitions of other brokers.
    let is_own =
        |id: &TopicPartition| shard.view.owner(*id).unwrap_or(runtime::ShardId(0)) == shard.id;
    let searches = shard.tiering.searches.borrow();
    let searched = searches.iter().filter(|(_, is_done)| !**is_done).map(|(id, _)| *id);
    let recovering = image.pending_recoveries().map(|(id, _)| id).filter(is_own).chain(searched);
    let snapshots = errors.keys().filter(|(_, activity)| *activity == Activity::Snapshot);
    let needs_store = image
        .remote_logs()
        .any(|(id, log)| log.last().is_some() && image.topic(id.topic).is_some())
        || !partitions.is_empty();
    TieringReport {
        object_storage: shard.config.object_storage.as_ref().map(|it| it.url().to_owned()),
        partitions,
        compacted,
        has_backup: shard.tiering.has_backup.get(),
        store_problem: match shard.config.object_storage {
            Some(_) => shard.tiering.access.problem(),
            None => needs_store.then_some(StoreProblem::NotConfigured),
        },
        recovering: recovering.filter_map(|id| with_error(id, Activity::Recovery)).collect(),
        failed_snapshots: snapshots
            .filter_map(|(id, activity)| with_error(*id, *activity))
            .collect(),
        backup_error: shard.tiering.backup_error.borrow().clone(),
    }
}

fn describe_compacted(
    shard: &Shard,
    image: &Image,
    partition: &Partition,
) -> Option<CompactedPartition> {
    Some(CompactedPartition {
        topic: image.topic(partition.id.topic)?.name.to_string(),
        partition: partition.id.index.get(),
        log_end_offset: partition.log.log_end_offset().get(),
        snapshot_end_offset: snapshot::latest(shard, partition).and_then(|it| it.end()),
    })
}

/// Returns `None` if the partition is not tiered.
pub(super) fn describe_partition(
    shard: &Shard,
    image: &Image,
    partition: &Rc<Partition>,
) -> Option<TieredPartition> {
    let tiers = Tiers::of(shard, partition)?;
    let key = (partition.id, partition.epoch().get());
    let progress = shard.tiering.progress.borrow().get(&key).cloned().unwrap_or_default();
    let upload_lag_bytes = tiers.lag_bytes();
    let since = progress.lagging_since.get().filter(|_| upload_lag_bytes > 0);
    let lag = since.map(|since| shard.world.now().since(since).as_millis());
    let gap =
        tiers.remote.end().filter(|end| *end < tiers.local_start && progress.is_gap_searched.get());
    let gap = gap.map(|start| Hole { start, end: tiers.local_start, found_ms: tiers.now_ms });
    let (deleted_segments, deleted_bytes) = tiers.deleted_in_manifest();
    Some(TieredPartition {
        topic: image.topic(partition.id.topic)?.name.to_string(),
        partition: partition.id.index.get(),
        start_offset: tiers.remote.log_start(tiers.local_start),
        local_start_offset: tiers.local_start,
        remote_end_offset: tiers.remote.end(),
        local_bytes: partition.log.size_bytes(),
        remote_bytes: tiers.remote.bytes().saturating_sub(deleted_bytes),
        remote_segments: tiers.remote.segment_count().saturating_sub(deleted_segments),
        upload_lag_bytes,
        upload_lag_ms: lag.map_or(0, |millis| u64::try_from(millis).unwrap_or(u64::MAX)),
        last_error: shard.tiering.last_error(partition.id),
        missing_offsets: gap.or_else(|| tiers.remote.last_hole()).map(|hole| MissingOffsets {
            start: hole.start.max(tiers.remote.start()),
            end: hole.end,
            age_ms: tiers.now_ms.saturating_sub(hole.found_ms),
        }),
    })
}
