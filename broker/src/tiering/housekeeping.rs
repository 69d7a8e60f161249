//! What follows a change of a remote log: manifests, the checkpoint and the deletion of objects.

use std::rc::Rc;
use std::time::Duration;

use client::tiering::{ObjectReader, ReadError, reconcile};
use metadata::control::Command;
use metadata::remote::manifest::{self, Hole, Manifest};
use metadata::remote::{RemoteLog, RemoteSegment, TieringCommand, segments_from};
use protocol::{LeaderEpoch, TopicPartition};
use runtime::TaskClass;

use super::error::TieringError;
use super::plan::Tiers;
use super::{
    Limits, apply_retention, checkpoint, has_manifests, note, ownership, progress, sweep,
    topic_state,
};
use crate::partitions::partition::Partition;
use crate::partitions::tiered;
use crate::shard::Shard;
use crate::shard::tiering::Activity;
use crate::shard::tiering::progress::{LeaderProgress, OldestSegments};

const RETRY_BACKOFF: Duration = Duration::from_secs(2);
/// How many segments [`OldestSegments`] keeps.
const OLDEST_SEGMENTS: usize = 8;

pub(super) fn start_if_due(shard: &Rc<Shard>, partition: &Rc<Partition>, limits: &Rc<Limits>) {
    let Some(remote) = tiered::remote_log(shard, partition.id) else { return };
    let (progress, topic) = (progress(shard, partition), topic_state(shard, partition));
    let is_kept = progress
        .kept
        .borrow()
        .as_ref()
        .is_some_and(|it| Rc::ptr_eq(&it.0, &remote) && it.1 == topic);
    let lacks_checkpoint = has_manifests(shard) && progress.checkpoints.current.borrow().is_none();
    let is_due = !is_kept || lacks_checkpoint || sweep::is_due(shard, &remote, &progress);
    if !is_due || progress.is_housekeeping.replace(true) {
        return;
    }
    let (shard, partition, limits) = (Rc::clone(shard), Rc::clone(partition), Rc::clone(limits));
    shard.world.clone().spawn(TaskClass::Background, async move {
        let turn = limits.housekeeping.acquire(1).await;
        let outcome = keep(&shard, &partition, &progress).await;
        drop(turn);
        if !partition.has_resigned() && !shard.is_stopping() {
            note(&shard, partition.id, Activity::Housekeeping, &outcome);
        }
        match outcome {
            Ok(()) => drop(progress.kept.replace(Some((remote, topic)))),
            Err(_) => {
                progress.kept.take();
                shard.world.sleep(RETRY_BACKOFF).await;
            }
        }
        progress.is_housekeeping.set(false);
    });
}

async fn keep(
    shard: &Rc<Shard>,
    partition: &Partition,
    progress: &LeaderProgress,
) -> Result<(), TieringError> {
    if partition.has_resigned() {
        return Err(TieringError::NotLeader);
    }
    if !shard.tiering.access.is_verified.get() {
        ownership::check(shard).await?;
    }
    // A manifest that cannot be written or read must not keep expired objects in the store.
    let manifests = async {
        while has_manifests(shard) && write_next_manifest(shard, partition, progress).await? {}
        expire_in_manifest(shard, partition, progress).await
    };
    let manifests = manifests.await;
    if progress.full_check_at.get().is_some_and(|at| at <= shard.world.now()) {
        progress.checkpoints.needs_listing.set(true);
    }
    let log = checkpoint::publish_remote_log(shard, partition).await?;
    sweep::run(shard, partition.id, &log, progress).await?;
    manifests
}

/// Reads a manifest. If it is missing or corrupt, finds its segments by their indexes.
async fn read_manifest(
    shard: &Shard,
    id: TopicPartition,
    remote: &RemoteLog,
    manifest: &Manifest,
) -> Result<Vec<RemoteSegment>, TieringError> {
    match shard.tiering.manifest(id, manifest).await {
        Err(error @ (ReadError::Missing(_) | ReadError::Corrupt(..))) => {
            shard.tiering.count(|it| it.damaged_objects += 1);
            let mut segments = reconcile(&*shard.tiering, id, remote).await?.segments;
            segments.retain(|it| {
                it.name.base >= manifest.name.base && it.name.end <= manifest.name.end
            });
            let first = segments.first().map(|it| it.name.base.max(remote.start()));
            let rebuilt = Manifest::of(&segments, manifest.name.leader_epoch, 0);
            let hole =
                |it: &Manifest| it.hole.map(|hole| hole.end).filter(|end| *end > remote.start());
            if first != Some(manifest.name.base.max(remote.start()))
                || rebuilt.is_none_or(|it| {
                    it.name.end != manifest.name.end || hole(&it) != hole(manifest)
                })
            {
                return Err(error.into());
            }
            tracing::warn!(partition = %id, %error, "rebuilt a manifest from its segments' indexes");
            Ok(segments)
        }
        read => Ok(read?),
    }
}

/// Writes a manifest object of `segments`. `hole` corrects the time of its hole, if it has one.
pub(super) async fn write_manifest(
    shard: &Shard,
    (id, epoch): (TopicPartition, LeaderEpoch),
    segments: Vec<RemoteSegment>,
    hole: impl FnOnce(Hole) -> Hole,
) -> Result<Manifest, TieringError> {
    let mut manifest = Manifest::of(&segments, epoch, shard.world.random())
        .ok_or(TieringError::TooLarge("manifest"))?;
    manifest.hole = manifest.hole.map(hole);
    let key = manifest.key(id);
    shard.tiering.put_now(&key.to_string(), vec![manifest::encode(&key, segments).into()]).await?;
    Ok(manifest)
}

/// Moves the tail into a manifest, if that is due. Returns whether it was.
async fn write_next_manifest(
    shard: &Rc<Shard>,
    partition: &Partition,
    progress: &LeaderProgress,
) -> Result<bool, TieringError> {
    let (id, remote) = (partition.id, tiered::remote_log(shard, partition.id).unwrap_or_default());
    let Some((merged, tail)) = remote.next_manifest() else { return Ok(false) };
    ownership::check(shard).await?;
    let mut segments = Vec::new();
    for manifest in merged {
        segments.extend(read_manifest(shard, id, &remote, manifest).await?);
    }
    segments.extend(tail);
    // The manifest must not begin after the start, which may be in a hole.
    segments
        .drain(..segments.partition_point(|it| it.name.base <= remote.start()).saturating_sub(1));
    let known = |hole: Hole| {
        merged.iter().filter_map(|it| it.hole).find(|it| it.end == hole.end).unwrap_or(hole)
    };
    let committed = async {
        let manifest = write_manifest(shard, (id, partition.epoch()), segments, known).await?;
        let command =
            Command::Tiering(TieringCommand::AddManifest(id, partition.epoch(), manifest));
        Ok(tiered::decide(shard, command).await?)
    };
    let committed: Result<(), TieringError> = committed.await;
    match committed {
        Ok(()) => {
            progress.replaced_manifests.borrow_mut().extend(merged.iter().map(|it| it.key(id)));
        }
        Err(_) => sweep::note_failure(shard, progress),
    }
    committed.map(|()| true)
}

/// Applies retention to the segments of the first manifest, and remembers the next few.
async fn expire_in_manifest(
    shard: &Rc<Shard>,
    partition: &Partition,
    progress: &LeaderProgress,
) -> Result<(), TieringError> {
    let Some(tiers) = Tiers::of(shard, partition) else { return Ok(()) };
    let Some(manifest) = tiers.manifest_to_read() else { return Ok(()) };
    let segments = read_manifest(shard, partition.id, &tiers.remote, manifest).await?;
    let bytes: u64 = segments.iter().map(|it| it.bytes).sum();
    let skipped = (
        u64::from(manifest.count).saturating_sub(segments.len() as u64),
        manifest.bytes.saturating_sub(bytes),
    );
    let all = Rc::new(OldestSegments { manifest: manifest.name, skipped, segments });
    progress.oldest.replace(Some(Rc::clone(&all)));
    apply_retention(shard, partition).await;
    let start = tiered::remote_log(shard, partition.id).map_or(0, |it| it.start());
    let segments =
        segments_from(&all.segments, start).iter().take(OLDEST_SEGMENTS).copied().collect();
    progress.oldest.replace(Some(Rc::new(OldestSegments {
        manifest: manifest.name,
        skipped: all.deleted(start),
        segments,
    })));
    Ok(())
}
