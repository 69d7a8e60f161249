//! Recovers partitions from the object store before they are led: after a restore, and after a
//! quorum recovery, whose metadata may be older than the store.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use client::tiering::{ObjectReader, Reconciled, complete_segments, reconcile};
use inspect::tiering::StoreProblem;
use metadata::control::Command;
use metadata::remote::manifest::{Hole, MANIFEST_SEGMENTS_MAX, TAIL_SEGMENTS};
use metadata::remote::objects::{Namespace, ObjectKey};
use metadata::remote::{RemoteLog, RemoteLogChange, RemoteSegment, TieringCommand};
use protocol::batch::RawBatch;
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, LeaderEpoch, Offset, TopicPartition};
use runtime::TaskClass;
use runtime::sync::Semaphore;
use storage::{AppendContext, AppendError, AppendOrigin, CompactionBounds, Log};

use super::error::TieringError;
use super::housekeeping::write_manifest;
use super::{note, ownership, snapshot};
use crate::partitions::partition::Partition;
use crate::partitions::tiered::{self, load};
use crate::shard::Shard;
use crate::shard::tiering::Activity;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// How many partitions one shard recovers at a time.
const CONCURRENT_RECOVERIES: u64 = 8;

/// The epoch in which this shard is to lead a partition.
fn leader_epoch(shard: &Shard, id: TopicPartition) -> Option<LeaderEpoch> {
    let image = shard.view.image();
    let assignment = image.partition(id.topic, id.index)?;
    let is_own =
        assignment.leader == Some(shard.node.broker_id) && shard.view.owner(id) == Some(shard.id);
    is_own.then_some(assignment.leader_epoch)
}

/// Whether this shard must recover the partition before it leads it.
pub(super) fn is_pending_here(shard: &Shard, id: TopicPartition) -> bool {
    let is_pending = shard.view.image().pending_recovery(id).is_some()
        || shard.tiering.searches.borrow().get(&id) == Some(&false);
    is_pending && leader_epoch(shard, id).is_some()
}

pub(super) async fn run(shard: Rc<Shard>) {
    let shared = Rc::new((RefCell::new(BTreeSet::new()), Semaphore::new(CONCURRENT_RECOVERIES)));
    let mut interval = POLL_INTERVAL;
    while !shard.is_stopping() {
        shard.world.sleep(interval).await;
        let image = shard.view.image();
        shard
            .tiering
            .searches
            .borrow_mut()
            .retain(|id, is_done| *is_done || leader_epoch(&shard, *id).is_some());
        let searches: Vec<_> = shard.tiering.searches.borrow().keys().copied().collect();
        interval = RETRY_BACKOFF;
        for id in image.pending_recoveries().map(|(id, _)| id).chain(searches) {
            shard.world.yield_if_needed().await;
            if !is_pending_here(&shard, id) || !shared.0.borrow_mut().insert(id) {
                continue;
            }
            interval = POLL_INTERVAL;
            let (shard, shared) = (Rc::clone(&shard), Rc::clone(&shared));
            shard.world.clone().spawn(TaskClass::Background, async move {
                let turn = shared.1.acquire(1).await;
                let outcome = recover(&shard, id).await;
                drop(turn);
                note(&shard, id, Activity::Recovery, &outcome);
                if outcome.is_err() {
                    shard.world.sleep(RETRY_BACKOFF).await;
                }
                shared.0.borrow_mut().remove(&id);
            });
        }
    }
}

async fn recover(shard: &Rc<Shard>, id: TopicPartition) -> Result<(), TieringError> {
    let found =
        leader_epoch(shard, id).zip(shard.store.log(id)).filter(|_| is_pending_here(shard, id));
    let (epoch, log) = found.ok_or(TieringError::NotLeader)?;
    let source = shard.view.image().pending_recovery(id);
    let is_owner = match ownership::check(shard).await {
        Ok(()) => true,
        // The store holds the history of another cluster.
        Err(StoreProblem::Copy | StoreProblem::Replaced(_)) => false,
        Err(StoreProblem::NotConfigured) if source == Some(Namespace::Snapshots) => false,
        Err(problem) => return Err(problem.into()),
    };
    let recovered = match source {
        None => {
            if is_owner {
                append_unlisted(shard, (id, epoch), |_| true).await?;
            }
            shard.tiering.searches.borrow_mut().insert(id, true);
            shard.update_replica_roles(std::iter::once(id));
            return Ok(());
        }
        Some(_) if !is_owner => None,
        Some(Namespace::Tiered) => rebuild_remote_log(shard, &log, epoch).await?,
        Some(Namespace::Snapshots) => load_snapshot(shard, &log, epoch).await?,
    };
    // Starting again would empty a log that the partition may already be served from.
    let command = Command::Tiering(TieringCommand::FinishRecovery(id, epoch, recovered));
    loop {
        match tiered::decide(shard, command.clone()).await {
            Err(error) if error.code == ErrorCode::RequestTimedOut && !shard.is_stopping() => {
                shard.world.sleep(RETRY_BACKOFF).await;
            }
            decided => return Ok(decided?),
        }
    }
}

async fn find_segments(
    shard: &Shard,
    id: TopicPartition,
    known: &RemoteLog,
) -> Result<Reconciled, TieringError> {
    let found = reconcile(&*shard.tiering, id, known).await?;
    for error in &found.damaged {
        shard.tiering.count(|it| it.damaged_objects += 1);
        tracing::error!(partition = %id, error, "ignoring a corrupt object");
    }
    Ok(found)
}

/// Returns the remote log that the store holds, unless the metadata has it already.
async fn rebuild_remote_log(
    shard: &Rc<Shard>,
    log: &Log,
    epoch: LeaderEpoch,
) -> Result<Option<RemoteLog>, TieringError> {
    let id = log.partition();
    let known = tiered::remote_log(shard, id).unwrap_or_default();
    let Reconciled { generation, start, mut segments, committed_end, is_unchanged, .. } =
        find_segments(shard, id, &known).await?;
    if is_unchanged {
        return Ok(None);
    }
    // A later leader that built on a segment shows that the segment was committed.
    let newest = segments.iter().map(|it| it.name.leader_epoch).max().unwrap_or_default();
    let is_dropped =
        |it: &RemoteSegment| it.name.end > committed_end && is_superseded(it, log, newest);
    segments.truncate(segments.iter().position(is_dropped).unwrap_or(usize::MAX));
    let has_hole = segments.windows(2).any(|it| it[0].name.end < it[1].name.base);
    let mut rebuilt = RemoteLog::empty(generation, start);
    let is_consistent = if segments.len() < TAIL_SEGMENTS && !has_hole {
        segments.iter().all(|it| rebuilt.add(*it))
    } else {
        let (found_ms, mut is_consistent) = (shard.world.wall_ms(), true);
        for segments in segments.chunks(MANIFEST_SEGMENTS_MAX) {
            let manifest =
                write_manifest(shard, (id, epoch), segments.to_vec(), |it| Hole { found_ms, ..it })
                    .await?;
            is_consistent &= rebuilt.add_manifest(manifest);
        }
        is_consistent
    };
    if !is_consistent {
        return Err(TieringError::TooLarge("remote log"));
    }
    let lacks_oldest = start < rebuilt.start().min(committed_end);
    if lacks_oldest || has_hole || rebuilt.next() < committed_end {
        tracing::error!(partition = %id, start = rebuilt.start(), end = rebuilt.next(), committed_end, "the object store lacks segments that were uploaded; consumers skip their offsets");
    }
    tracing::info!(partition = %id, start, end = rebuilt.next(), segments = segments.len(), "recovered a remote log from the object store");
    Ok(Some(rebuilt))
}

/// Whether the local log has the start of a segment that may never have been committed, and among
/// its offsets a record from after the epoch `newest`. That record has replaced the segment's.
fn is_superseded(segment: &RemoteSegment, log: &Log, newest: LeaderEpoch) -> bool {
    let last = segment.name.end.min(log.log_end_offset().get()) - 1;
    (log.log_start_offset().get()..=last).contains(&segment.name.base)
        && log.epoch_at(last).is_some_and(|it| it > newest)
}

/// Commits the complete segments in the store that lie between the remote log and the local one.
/// They exist if the metadata is older than the store and no recovery has noticed that.
pub(super) async fn close_gap(
    shard: &Rc<Shard>,
    partition: &Partition,
) -> Result<(), TieringError> {
    let next = tiered::remote_log(shard, partition.id).map_or(0, |it| it.next());
    let local_start = partition.log.log_start_offset().get();
    if next < local_start && partition.config().tiering.is_some() {
        // A former leader may have uploaded records that an unclean election has replaced.
        let precedes_log = |it: &RemoteSegment| {
            let (log, last) = (&partition.log, it.name.end - 1);
            let epoch = log.epoch_at(last.max(local_start)).map(LeaderEpoch::get);
            match last < local_start {
                true => epoch.is_none_or(|epoch| epoch >= it.last_epoch),
                false => it.name.base < local_start && epoch == Some(it.last_epoch),
            }
        };
        append_unlisted(shard, (partition.id, partition.epoch()), precedes_log).await?;
    }
    Ok(())
}

/// Commits the store's segments that follow the remote log, as long as `is_wanted` accepts them.
async fn append_unlisted(
    shard: &Rc<Shard>,
    (partition, leader_epoch): (TopicPartition, LeaderEpoch),
    is_wanted: impl Fn(&RemoteSegment) -> bool,
) -> Result<(), TieringError> {
    let known = tiered::remote_log(shard, partition).unwrap_or_default();
    let Reconciled { start, segments, .. } = find_segments(shard, partition, &known).await?;
    for segment in segments.into_iter().filter(|it| known.accepts(it)).take_while(is_wanted) {
        let change = RemoteLogChange { partition, leader_epoch, start, segment: Some(segment) };
        tiered::decide(shard, Command::ChangeRemoteLog(change)).await?;
        let (base, end) = (segment.name.base, segment.name.end);
        tracing::warn!(%partition, base, end, "added a segment that is in the object store but was not in the metadata");
    }
    Ok(())
}

/// Replaces the log by the partition's snapshot, if that has more records of the same or a later
/// history. Returns an empty value if there may be a snapshot, which an earlier attempt may have
/// loaded.
async fn load_snapshot(
    shard: &Rc<Shard>,
    log: &Log,
    epoch: LeaderEpoch,
) -> Result<Option<RemoteLog>, TieringError> {
    let id = log.partition();
    // A load first sets the superseding offset beyond the snapshot's end, so a log that ends below
    // that offset is incomplete.
    let is_whole = log.log_end_offset() > Offset::ZERO
        && log.log_end_offset() >= log.compaction_bounds().superseding;
    if is_whole && snapshot::Schedule::of(shard).is_none() {
        // The snapshot is not updated, and may have diverged from the log, as after a failback.
        return Ok(Some(RemoteLog::default()));
    }
    let Some((key, checkpoint)) =
        shard.tiering.current_checkpoint(Namespace::Snapshots, id).await?
    else {
        return Ok(None);
    };
    if snapshot::is_discarded(shard, id, &checkpoint.log, key.leader_epoch) {
        return Ok(None);
    }
    let segments = complete_segments(&*shard.tiering, id, &checkpoint.log).await?;
    if segments.len() < checkpoint.log.tail().len() {
        shard.tiering.count(|it| it.damaged_objects += 1);
        tracing::error!(partition = %id, "a snapshot lacks objects; loading only the records before them");
    }
    let (start, local_end) = (checkpoint.log.start(), log.log_end_offset().get());
    let (end, last_epoch) =
        segments.last().map_or((start, key.leader_epoch.get()), |it| (it.name.end, it.last_epoch));
    let is_newer = log.epoch_at(local_end - 1).is_some_and(|it| it.get() > last_epoch);
    if end <= local_end || is_newer {
        // Apply the snapshot's start offset, unless a later leader wrote records below it.
        if log.epoch_at(start.min(local_end) - 1).is_some_and(|it| it.get() <= last_epoch) {
            trim(shard, log, start).await?;
        }
        return Ok(Some(RemoteLog::default()));
    }
    let mut loading = Loading { shard, log, epoch, is_trial: true };
    if local_end > 0 {
        // A corrupt snapshot must not cost the records that the log has.
        loading.copy(segments).await?;
    }
    loading.is_trial = false;
    // The replica must not become a follower while this task appends.
    if leader_epoch(shard, id) != Some(epoch) || !shard.tiering.restarting.borrow_mut().insert(id) {
        return Err(TieringError::NotLeader);
    }
    // Checkpoints below format level 11 have no removal offset. If this replica had older records,
    // its followers may have some too, and an offset at the end makes them copy the log again.
    let removal = checkpoint.removal.filter(|_| !mutation::on(Bug::SnapshotRemovalIgnored));
    let removal = removal.unwrap_or(if local_end > 0 { end } else { 0 });
    let loaded = loading.load(start.max(log.log_start_offset().get()), removal, segments).await;
    if loaded.is_err() {
        // The next attempt, or the next leader, starts again.
        let _failed = log.start_at(Offset::ZERO).await;
    }
    shard.tiering.restarting.borrow_mut().remove(&id);
    shard.update_replica_roles(std::iter::once(id));
    loaded.map(|()| Some(RemoteLog::default()))
}

/// One attempt to load a snapshot into a log that is to be led in `epoch`.
struct Loading<'a> {
    shard: &'a Rc<Shard>,
    log: &'a Log,
    epoch: LeaderEpoch,
    /// Whether the objects are only read and verified.
    is_trial: bool,
}

fn failed(error: impl std::fmt::Display) -> TieringError {
    TieringError::Load(error.to_string())
}

/// Advances the log start offset, and waits until that and all records are durable.
async fn trim(shard: &Shard, log: &Log, start: i64) -> Result<(), TieringError> {
    let end = log.log_end_offset();
    if let Some(last) = Offset::new(end.get() - 1) {
        log.on_durable(last).await;
    }
    log.trim(Offset::new(start).unwrap_or_default().min(end)).map_err(failed)?;
    shard.store.durable(shard.store.newest_ticket()).await.map_err(failed)
}

#[cfg(feature = "mutation")]
fn abort_transactions(log: &Log) {
    let (epoch, origin) = (log.last_epoch().unwrap_or_default(), AppendOrigin::Coordinator);
    let context = AppendContext { epoch, now_ms: 0, origin, max_timestamp: None };
    for it in log.producers().into_iter().filter(|it| it.transaction_start_offset >= 0) {
        let ids = protocol::ProducerId::new(it.id).zip(protocol::ProducerEpoch::new(it.epoch));
        let Some((producer, epoch)) = ids else { continue };
        let (committed, coordinator_epoch, bumps_epoch) = (false, 0, false);
        let end =
            storage::TransactionEnd { producer, epoch, committed, coordinator_epoch, bumps_epoch };
        let _failed = log.end_transaction(&end, context);
    }
}

impl Loading<'_> {
    /// Open transactions stay open, because their transaction coordinator may still commit them.
    /// `corelog tier restore` aborts those of a lost cluster.
    async fn load(
        &self,
        start: i64,
        removal: i64,
        segments: &[RemoteSegment],
    ) -> Result<(), TieringError> {
        let (shard, log, id) = (self.shard, self.log, self.log.partition());
        let start = Offset::new(start).unwrap_or_default();
        // The first batch may begin before the start.
        log.start_at(if segments.is_empty() { start } else { Offset::ZERO })
            .await
            .map_err(failed)?;
        // The log is a copy of another replica's, and needs its bounds even if this is interrupted.
        let set_bounds = |end: i64| {
            let [removal, superseding] =
                [removal.min(end), end].map(|it| Offset::new(it).unwrap_or_default());
            log.set_compaction_bounds(CompactionBounds { removal, superseding }).map_err(failed)
        };
        // The log stays incomplete until it has its start offset too.
        set_bounds(segments.last().map_or(start.get(), |it| it.name.end) + 1)?;
        self.copy(segments).await?;
        #[cfg(feature = "mutation")]
        if mutation::on(Bug::LoadedTransactionsAborted) {
            abort_transactions(log);
        }
        let end = log.log_end_offset();
        trim(shard, log, start.get()).await?;
        set_bounds(end.get())?;
        tracing::info!(partition = %id, %end, "loaded a snapshot from the object store");
        Ok(())
    }

    async fn copy(&self, segments: &[RemoteSegment]) -> Result<(), TieringError> {
        let (shard, id) = (self.shard, self.log.partition());
        for segment in segments {
            let key = ObjectKey::index(Namespace::Snapshots, id, segment.name);
            let index = shard.tiering.index(&key).await?;
            let mut blocks = &index.blocks[..];
            while let Some(first) = blocks.first() {
                let wanted = &blocks[..load::adjacent(blocks, load::REQUEST_BYTES_MAX)];
                let (object, position) =
                    (key.data(first.part).to_string(), u64::from(first.position));
                let get = async || {
                    shard.tiering.get(&object, position..position + load::size(wanted)).await
                };
                let bytes = shard.tiering.retry(get).await?;
                let (loaded, intact) = load::verify(&shard.world, bytes, wanted).await;
                if intact == 0 {
                    shard.tiering.count(|it| it.damaged_objects += 1);
                    return Err(failed(format!(
                        "the object {object} is corrupt; repair or delete it"
                    )));
                }
                if !self.is_trial {
                    self.append_all(&loaded.bytes).await?;
                }
                blocks = &blocks[intact..];
            }
        }
        Ok(())
    }

    /// Repeats `append` while the store has no space for it.
    async fn retry<T>(
        &self,
        append: impl Fn() -> Result<T, AppendError>,
    ) -> Result<(), TieringError> {
        loop {
            if leader_epoch(self.shard, self.log.partition()) != Some(self.epoch)
                || self.shard.is_stopping()
            {
                return Err(TieringError::NotLeader);
            }
            match append() {
                Err(AppendError::Full | AppendError::Busy) => {
                    self.shard.world.sleep(Duration::from_millis(10)).await;
                }
                appended => return appended.map(drop).map_err(failed),
            }
        }
    }

    async fn append_all(&self, bytes: &[u8]) -> Result<(), TieringError> {
        let (now_ms, origin) = (self.shard.world.wall_ms(), AppendOrigin::Replica);
        let context = AppendContext { epoch: self.epoch, now_ms, origin, max_timestamp: None };
        for batch in load::batches(bytes, 0).filter(|it| it.base >= self.log.log_end_offset().get())
        {
            let batch = RawBatch(&bytes[batch.bytes]).check().map_err(failed)?;
            self.shard.world.yield_if_needed().await;
            self.retry(|| self.log.append(&batch, context)).await?;
        }
        Ok(())
    }
}
