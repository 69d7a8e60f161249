//! Copies compacted partitions to the object store, so that a restore can bring them back.
//!
//! A snapshot is a list of segments: a full copy of the committed log, followed by increments.
//! Compaction goes on while it is written, which is safe under two conditions. The snapshot must
//! reach every record for which compaction has removed an older one, and that record's commit
//! marker. And no tombstone or transaction marker may be removed between the upload of the records
//! that it applies to and its own.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use client::tiering::{ObjectReader, ReadError, complete_segments};
use metadata::remote::checkpoint::Checkpoint;
use metadata::remote::objects::{Namespace, ObjectKey};
use metadata::remote::{RemoteLog, SegmentName};
use protocol::mutation::{self, Bug};
use protocol::{LeaderEpoch, Offset, TopicPartition, formats};
use runtime::{Nanos, TaskClass};
use storage::Log;

use super::error::TieringError;
use super::upload::Upload;
use super::{
    Limits, catch_up, checkpoint, has_manifests, note, ownership, progress, sweep, task_interval,
    topic_state,
};
use crate::partitions::partition::Partition;
use crate::shard::tiering::Activity;
use crate::shard::tiering::progress::SnapshotProgress;
use crate::shard::{Shard, settings};

const NAMESPACE: Namespace = Namespace::Snapshots;
/// A segment of a snapshot ends with the local segment that takes it to this size.
const SEGMENT_BYTES: u64 = 256 << 20;
/// A snapshot with this many increments is replaced by a full copy.
const INCREMENTS_MAX: u64 = 1_000;
/// If compaction passes the end of an upload, another round must follow. After this many, a
/// snapshot fails unless each round is shorter than the last, so that it does not pause the
/// removal of tombstones for ever.
const ROUNDS_MIN: u32 = 3;
/// A snapshot that may hold records which compaction has removed is replaced after one day for each
/// of these amounts in the log, and after a week at most.
const BYTES_PER_DAY: u64 = 4 << 30;

/// The shortest and the longest interval between two snapshots of a partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct Schedule {
    shortest: Duration,
    longest: Duration,
}

impl Schedule {
    /// Returns `None` if the cluster takes no snapshots.
    pub(super) fn of(shard: &Shard) -> Option<Self> {
        let image = shard.view.image();
        let millis = settings::layers(shard, &image).number("remote.log.snapshot.interval.ms");
        let longest = Duration::from_millis(millis.filter(|_| has_manifests(shard))?);
        Some(Self { shortest: task_interval(shard).min(longest), longest })
    }

    /// The interval for a partition that has been changing for `busy`. A topic that changes rarely,
    /// such as that of the schemas, is copied promptly, and a busy one costs few requests.
    fn interval(self, busy: Duration) -> Duration {
        (busy / 4).clamp(self.shortest, self.longest)
    }
}

pub(super) fn applies_to(partition: &Partition) -> bool {
    let config = partition.config();
    config.cleanup.compact && config.tiering.is_none() && !partition.is_internal
}

/// The newest snapshot that the leader knows.
pub(super) fn latest(shard: &Shard, partition: &Partition) -> Option<Rc<RemoteLog>> {
    let progress = shard.tiering.progress.borrow();
    let state = progress.get(&(partition.id, partition.epoch().get()))?.snapshots.borrow();
    state.as_ref()?.latest.borrow().clone()
}

fn progress_of(shard: &Shard, partition: &Partition) -> Rc<SnapshotProgress> {
    let new = || {
        let inherited_removal = removable_below(&partition.log);
        Rc::new(SnapshotProgress { inherited_removal, ..SnapshotProgress::default() })
    };
    Rc::clone(progress(shard, partition).snapshots.borrow_mut().get_or_insert_with(new))
}

/// Makes sure that the store has no snapshot of the partition with records below the log start.
/// Does not wait for a running upload. It is needed while snapshots are disabled too, because an
/// earlier one can still be restored.
pub(super) async fn publish_start(
    shard: &Rc<Shard>,
    partition: &Partition,
) -> Result<(), TieringError> {
    let start = partition.log.log_start_offset().get();
    if !applies_to(partition) || shard.config.object_storage.is_none() || start == 0 {
        return Ok(());
    }
    let state = progress_of(shard, partition);
    let _turn = state.checkpoints.lock.acquire(1).await;
    let found = find_latest(shard, partition, &state).await?;
    if Schedule::of(shard).is_none()
        && (found.is_none() || mutation::on(Bug::SnapshotStartOutdated))
    {
        return Ok(());
    }
    let Latest { snapshot, removal, .. } = found.unwrap_or_default();
    if snapshot.start() >= start {
        return Ok(());
    }
    let published = publish(shard, partition, &state, snapshot, removal).await?;
    // No snapshot lists the objects of a running upload yet.
    if !state.is_running.get() {
        delete_unused(shard, partition, &state, &published).await?;
    }
    Ok(())
}

fn committed(partition: &Partition) -> i64 {
    partition.high_watermark().min(partition.log.durable_offset().get())
}

/// Whether a snapshot should be replaced by a full copy of the log.
fn is_outgrown(snapshot: &RemoteLog, log: &Log, state: &SnapshotProgress, now_ms: i64) -> bool {
    // The sizes do not show a small removal: the log also has padding and newer records.
    let is_compacted = match state.cleaned_at_copy.get() {
        Some(cleaned) => log.cleaned_offset() > cleaned,
        None => superseding_offset(log) > Offset::ZERO,
    };
    let local_bytes = log.size_bytes();
    let age_ms = snapshot.tail().first().map_or(0, |it| now_ms.saturating_sub(it.uploaded_ms));
    let days = local_bytes.div_ceil(BYTES_PER_DAY).clamp(1, 7).cast_signed();
    snapshot.bytes() > local_bytes.saturating_mul(2).saturating_add(1 << 20)
        || snapshot.segment_count() > INCREMENTS_MAX + snapshot.bytes() / SEGMENT_BYTES
        || age_ms >= days * 86_400_000 && (is_compacted || snapshot.bytes() > local_bytes)
}

pub(super) fn start_if_due(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    schedule: Schedule,
    limits: &Rc<Limits>,
) {
    if !applies_to(partition) || !partition.is_current() {
        return;
    }
    // An empty log, as on a replaced disk, must not replace a snapshot.
    if committed(partition) == 0 && truncation_epoch(shard, partition.id).is_none() {
        // No snapshot is attempted, so clear any error left from an earlier leader epoch here.
        return shard.tiering.note(partition.id, Activity::Snapshot, None);
    }
    let state = progress_of(shard, partition);
    let (log, now, topic) = (&partition.log, shard.world.now(), topic_state(shard, partition));
    let (latest, has_succeeded) = (state.latest.borrow().clone(), state.topic.borrow().is_some());
    let is_trimmed = latest.as_ref().is_some_and(|it| it.start() < log.log_start_offset().get());
    if state.check_at.get().is_none_or(|at| at <= now) {
        state.check_at.set(Some(sweep::next_full_check(shard, state.check_at.get().is_none())));
        state.is_check_due.set(true);
    }
    let is_changed = is_trimmed
        || state.is_check_due.get()
        || state.topic.borrow().as_ref() != Some(&topic)
        || !state.checkpoints.obsolete.borrow().is_empty() && ownership::may_delete(shard)
        || latest.is_none_or(|it| {
            it.next() < committed(partition) || is_outgrown(&it, log, &state, shard.world.wall_ms())
        });
    let (busy_since, last): (Nanos, Option<Nanos>) =
        state.attempts.get().map_or((now, None), |it| (it.0, Some(it.1)));
    let interval = schedule.interval(last.map_or(Duration::ZERO, |last| last.since(busy_since)));
    let waited = last.map_or(Duration::MAX, |last| now.since(last));
    // Deleted records leave the store without delay.
    let is_due = waited >= interval || is_trimmed && has_succeeded;
    if !is_changed || !is_due || state.is_running.replace(true) {
        return;
    }
    state.attempts.set(Some((if waited / 2 > interval { now } else { busy_since }, now)));
    let (shard, partition, limits) = (Rc::clone(shard), Rc::clone(partition), Rc::clone(limits));
    shard.world.clone().spawn(TaskClass::Background, async move {
        let is_large = partition.log.size_bytes() > SEGMENT_BYTES;
        let turn =
            if is_large { &limits.large_snapshots } else { &limits.snapshots }.acquire(1).await;
        if state.is_check_due.take() {
            state.checkpoints.needs_listing.set(true);
        }
        let outcome = write(&shard, &partition, &state, &limits).await;
        drop(turn);
        state.topic.replace(outcome.is_ok().then_some(topic));
        state.is_swept.set(state.is_swept.get() && outcome.is_ok());
        if !partition.has_resigned() && !shard.is_stopping() {
            note(&shard, partition.id, Activity::Snapshot, &outcome);
        }
        state.is_running.set(false);
    });
}

fn truncation_epoch(shard: &Shard, id: TopicPartition) -> Option<LeaderEpoch> {
    Some(shard.view.image().links().partition(id)?.truncation?.epoch)
}

/// Whether a snapshot is from before a mirror was copied again. The new copy has the same leader
/// epochs, but may lack records of the snapshot, and the tombstones for them. A snapshot without
/// segments is judged by `published`, the leader epoch of its checkpoint.
pub(super) fn is_discarded(
    shard: &Shard,
    id: TopicPartition,
    snapshot: &RemoteLog,
    published: LeaderEpoch,
) -> bool {
    let truncated = truncation_epoch(shard, id).filter(|_| !mutation::on(Bug::StandbySnapshotKept));
    Some(snapshot.tail().first().map_or(published, |it| it.name.leader_epoch)) < truncated
}

/// Whether the snapshot's records are a prefix of the log's.
fn is_prefix(snapshot: &RemoteLog, log: &Log) -> bool {
    snapshot.last().is_some_and(|last| {
        log.epoch_at(last.name().end - 1).is_some_and(|epoch| epoch.get() == last.last_epoch())
    })
}

/// No replica has removed a tombstone or a transaction marker from this offset on.
fn removable_below(log: &Log) -> i64 {
    log.cleaned_offset().max(log.compaction_bounds().removal).get()
}

/// The records from this offset on have not caused the removal of an older one.
fn superseding_offset(log: &Log) -> Offset {
    log.cleaned_offset().max(log.compaction_bounds().superseding)
}

/// Whether the log may lack a tombstone or a transaction marker that an increment of `snapshot`
/// would need. The snapshot's age cannot show that: `delete.retention.ms` may have been lower
/// before, and a mirror copies the delete horizons of its source.
fn is_overtaken(snapshot: &RemoteLog, partition: &Partition, state: &SnapshotProgress) -> bool {
    let removed = state.inherited_removal.max(partition.log.removed_below().get());
    // A truncation lowers the other two offsets.
    snapshot.next() < removed.min(removable_below(&partition.log)).min(committed(partition))
}

/// The current snapshot in the store. Some of its objects may be missing.
#[derive(Default)]
struct Latest {
    snapshot: Rc<RemoteLog>,
    /// The digest in its checkpoint's key. `None` if this leader wrote the checkpoint.
    digest: Option<u32>,
    removal: Option<i64>,
}

/// Returns `None` if the partition has no checkpoint, or a corrupt one.
async fn find_latest(
    shard: &Rc<Shard>,
    partition: &Partition,
    state: &SnapshotProgress,
) -> Result<Option<Latest>, TieringError> {
    if partition.has_resigned() {
        return Err(TieringError::NotLeader);
    }
    ownership::check(shard).await?;
    let own = state.latest.borrow().clone().filter(|_| state.is_own.get());
    if let Some(snapshot) = own {
        return Ok(Some(Latest { snapshot, digest: None, removal: state.removal.get() }));
    }
    match shard.tiering.current_checkpoint(NAMESPACE, partition.id).await {
        Ok(stored) => Ok(stored.map(|(key, it)| Latest {
            snapshot: Rc::new(it.log),
            digest: Some(key.digest),
            removal: it.removal.filter(|_| has_removal_offsets(shard)),
        })),
        Err(ReadError::Corrupt(..)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn has_removal_offsets(shard: &Shard) -> bool {
    shard.view.image().formats() >= formats::SNAPSHOT_REMOVAL_OFFSET
}

/// The part of a snapshot that a restore could use.
async fn usable_part(
    shard: &Shard,
    partition: &Partition,
    snapshot: &RemoteLog,
) -> Result<Rc<RemoteLog>, TieringError> {
    let mut usable = RemoteLog::empty(0, snapshot.start());
    let complete = complete_segments(&*shard.tiering, partition.id, snapshot).await?;
    if !complete.iter().all(|it| usable.add(*it)) || usable != *snapshot {
        shard.tiering.count(|it| it.damaged_objects += 1);
        tracing::warn!(partition = %partition.id, from = usable.next(), "a snapshot lacks objects; uploading their records again");
    }
    Ok(Rc::new(usable))
}

async fn write(
    shard: &Rc<Shard>,
    partition: &Partition,
    state: &SnapshotProgress,
    limits: &Limits,
) -> Result<(), TieringError> {
    let (id, log) = (partition.id, &partition.log);
    let turn = state.checkpoints.lock.acquire(1).await;
    let Latest { snapshot: stored, digest, mut removal } =
        find_latest(shard, partition, state).await?.unwrap_or_default();
    let mut latest = usable_part(shard, partition, &stored).await?;
    let digest = digest.filter(|_| latest == stored);
    let start = log.log_start_offset().get();
    let is_complete = latest.next() >= committed(partition) && latest.start() >= start;
    let is_discarded = is_discarded(shard, id, &latest, partition.epoch());
    if committed(partition) == 0 && !is_discarded {
        state.latest.replace(Some(latest));
        return Ok(());
    }
    let has_removal = has_removal_offsets(shard);
    let is_replaced = is_discarded
        || has_removal && removal.is_none()
        || !is_prefix(&latest, log)
        || is_outgrown(&latest, log, state, shard.world.wall_ms());
    if is_complete
        && !is_replaced
        && digest == Some(checkpoint::current(shard, id, &latest)?.digest(NAMESPACE))
    {
        state.latest.replace(Some(latest));
        return Ok(());
    }
    if latest.start() < start || !state.is_swept.get() {
        // The upload may take long. The checkpoint also identifies the cluster that must delete the
        // objects if the topic is deleted.
        latest = publish(shard, partition, state, latest, removal).await?;
        delete_unused(shard, partition, state, &latest).await?;
    }
    drop(turn);
    let (start, mut cleaned_at_copy) = (log.log_start_offset().get(), state.cleaned_at_copy.get());
    let paused = log.pause_removals();
    let mut lacks_tombstones = is_overtaken(&latest, partition, state);
    if mutation::on(Bug::SnapshotTrustsRetention)
        && let Some(last) = latest.tail().last()
    {
        let age_ms = shard.world.wall_ms().abs_diff(last.uploaded_ms);
        lacks_tombstones &= age_ms >= partition.config().delete_retention_ms;
    }
    let mut next = if is_replaced || lacks_tombstones {
        removal = has_removal.then(|| log.compaction_bounds().removal.get());
        cleaned_at_copy = Some(log.cleaned_offset());
        RemoteLog::default()
    } else {
        // If objects are missing, their offsets are uploaded from a log that may be less compacted.
        removal = removal.map(|it| it.min(latest.next()));
        (*latest).clone()
    };
    next.advance(0, start.max(next.start()));
    let mut previous = 0;
    for round in 0.. {
        let offsets = next.next().max(start)..committed(partition);
        if offsets.is_empty() {
            break;
        }
        let count = offsets.end - offsets.start;
        if round >= ROUNDS_MIN && count >= previous {
            return Err(TieringError::TooSlow);
        }
        previous = count;
        let end = Offset::new(offsets.end).unwrap_or_default();
        let undecided = log.first_undecided(end);
        upload(shard, partition, limits, offsets, &mut next).await?;
        // If a transaction that was open at the end has been decided, its records may have
        // superseded others. While it stays open, compaction cannot pass it.
        let superseding = superseding_offset(log);
        let settled = Offset::new(committed(partition)).unwrap_or_default();
        let lacks_marker = undecided.is_some_and(|it| it < superseding)
            && log.first_undecided(settled) != undecided
            && !mutation::on(Bug::SnapshotLacksMarker);
        if superseding <= end && !lacks_marker {
            break;
        }
    }
    drop(paused);
    let _turn = state.checkpoints.lock.acquire(1).await;
    state.is_swept.set(state.is_swept.get() && log.log_start_offset().get() == start);
    let published = publish(shard, partition, state, Rc::new(next), removal).await?;
    state.cleaned_at_copy.set(cleaned_at_copy);
    delete_unused(shard, partition, state, &published).await
}

/// Uploads `offsets` and adds the segments to `snapshot`. Skips the offsets that are deleted
/// during the upload.
async fn upload(
    shard: &Rc<Shard>,
    partition: &Partition,
    limits: &Limits,
    mut offsets: Range<i64>,
    snapshot: &mut RemoteLog,
) -> Result<(), TieringError> {
    let began_ms = shard.world.wall_ms();
    while !offsets.is_empty() {
        let (mut end, mut bytes) = (offsets.end, 0);
        for local in partition.log.segments().iter().filter(|it| it.end > offsets.start) {
            bytes += local.bytes;
            if bytes >= SEGMENT_BYTES {
                end = end.min(local.end);
                break;
            }
        }
        let (leader_epoch, nonce) = (partition.epoch(), shard.world.random());
        let name = SegmentName { generation: 0, base: offsets.start, end, leader_epoch, nonce };
        let _turn = limits.uploads.acquire(1).await;
        let mut upload = Upload::new(shard, partition, NAMESPACE, name);
        let outcome = upload.put_data(limits, bytes).await;
        let start = partition.log.log_start_offset().get();
        if matches!(outcome, Err(TieringError::LocalRead { offset, .. }) if offset < start) {
            snapshot.advance(0, start);
            offsets.start = start;
            continue;
        }
        outcome?;
        let is_added = snapshot.add(upload.put_index(began_ms).await?);
        debug_assert!(is_added, "the segments of a snapshot follow each other");
        offsets.start = end;
    }
    Ok(())
}

/// Trims `snapshot` to the log start offset, writes its checkpoint, and returns the trimmed
/// snapshot. The caller holds `state.checkpoints.lock`.
async fn publish(
    shard: &Rc<Shard>,
    partition: &Partition,
    state: &SnapshotProgress,
    mut snapshot: Rc<RemoteLog>,
    removal: Option<i64>,
) -> Result<Rc<RemoteLog>, TieringError> {
    let (start, known) = (partition.log.log_start_offset().get(), state.latest.borrow().clone());
    if snapshot.start() < start {
        Rc::make_mut(&mut snapshot).advance(0, start);
        state.is_swept.set(false);
    } else if snapshot.tail().is_empty() {
        // A higher start offset may be from a diverged log, and a new leader would trim to it.
        snapshot = Rc::new(RemoteLog::empty(0, start));
    }
    if known.is_some_and(|known| known.tail().iter().any(|it| !snapshot.lists(&it.name))) {
        state.is_swept.set(false);
    }
    let checkpoint = Checkpoint { removal, ..checkpoint::current(shard, partition.id, &snapshot)? };
    checkpoint::publish(shard, partition, &state.checkpoints, NAMESPACE, &checkpoint).await?;
    state.latest.replace(Some(Rc::clone(&snapshot)));
    state.removal.set(removal);
    state.is_own.set(true);
    Ok(snapshot)
}

/// Deletes the objects that the current `snapshot` does not need. The caller holds
/// `state.checkpoints.lock`.
async fn delete_unused(
    shard: &Rc<Shard>,
    partition: &Partition,
    state: &SnapshotProgress,
    snapshot: &RemoteLog,
) -> Result<(), TieringError> {
    if !ownership::may_delete(shard) {
        return Ok(());
    }
    let mut keys = state.checkpoints.deletable();
    if !state.is_swept.get() {
        let note = |object: runtime::ObjectInfo| {
            keys.extend(
                ObjectKey::parse(&object.key)
                    .filter(|it| !snapshot.lists(&it.segment))
                    .map(|_| object.key),
            );
        };
        shard.tiering.for_each(&NAMESPACE.segments_of(partition.id), note).await?;
        // A later leader may be extending one of the earlier snapshots.
        catch_up(shard).await?;
        if partition.has_resigned() {
            return Err(TieringError::NotLeader);
        }
    }
    sweep::delete(shard, &keys).await?;
    state.checkpoints.forget(&keys);
    state.is_swept.set(true);
    Ok(())
}
