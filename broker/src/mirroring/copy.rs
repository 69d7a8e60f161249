//! Applies the source's responses to one partition, as `state_machines::mirror` decides.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::SourceFetch;
use metadata::image::ConfigMap;
use metadata::links::{MirrorEvent, SOURCE_OFFSET_MAX, Stop};
use protocol::batch::{
    BatchHeader, HEADER_BYTES, LEADER_EPOCH_AT, LENGTH_AT, LENGTH_COVERS_FROM, MAGIC_AT, legacy,
};
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, LeaderEpoch, Offset, RawBatch};
use state_machines::mirror::{BatchAction, LocalLog, SourceLog};
use storage::{AppendContext, AppendError, AppendOrigin, ReadError, ReadLimit};

use crate::partitions::partition::Partition;
use crate::partitions::partition::mirror::MirrorLeader;
use crate::partitions::tiered;
use crate::shard::metrics::Count;
use crate::shard::{Shard, settings};

pub(super) const COMPACTION_CONFIGS: [&str; 3] =
    ["cleanup.policy", "min.compaction.lag.ms", "delete.retention.ms"];
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// The longest backoff, and how often a stopped mirror is compared with its source again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The same for the stops that rarely end by themselves, and whose check fetches a full response.
const SLOW_RECHECK_INTERVAL: Duration = Duration::from_secs(30);
const REMOTE_READ_WAIT: Duration = Duration::from_secs(1);
/// An election on the source causes this many failures in a row, which are not logged.
const QUIET_FAILURES: u32 = 2;
/// The limit on the decompressed size of a message in an old format.
const CONVERSION_BYTES_MAX: usize = 64 << 20;
/// One conversion ends once it has produced or decompressed this much.
const CONVERSION_STEP_BYTES: usize = 1 << 20;

/// Why a partition is not being copied.
#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error("the source responded with {}: {}", .0.name(), .0.about())]
    Source(ErrorCode),
    #[error(transparent)]
    Request(#[from] client::ClientError),
    #[error("the source reported invalid offsets, leader epochs or configs")]
    InvalidResponse,
    #[error("the source sent an invalid batch after offset {0}: {1}")]
    InvalidBatch(i64, String),
    #[error("the source now keeps more records, and its {0} is not copied yet")]
    OutdatedConfig(&'static str),
    #[error("copying waits until every in-sync or eligible replica has fetched from this leader")]
    UnmatchedReplica,
    #[error("cannot append to the mirror: {0}")]
    Append(#[from] AppendError),
    #[error("cannot read the mirror's last batch: {0}")]
    Read(#[from] ReadError),
    #[error("cannot read the mirror's last batch from the object store")]
    RemoteRead,
}

impl From<ErrorCode> for CopyError {
    fn from(code: ErrorCode) -> Self {
        Self::Source(code)
    }
}

/// A read-only partition that this shard leads, for the duration of one assignment.
#[derive(Clone)]
pub(super) struct LedMirror {
    shard: Rc<Shard>,
    pub(super) partition: Rc<Partition>,
    pub(super) state: Rc<MirrorLeader>,
    generation: u64,
}

/// The first batch or message of `records`, if it is complete.
fn first_entry(records: &[u8]) -> Option<&[u8]> {
    let length = u32::from_be_bytes(*records.get(LENGTH_AT..)?.first_chunk()?);
    records.get(..LENGTH_COVERS_FROM + length as usize)
}

fn needs_conversion(entry: &[u8]) -> bool {
    legacy::is_message_set(entry)
        || BatchHeader::peek(entry).is_some_and(|it| it.leader_epoch() == -1)
}

/// Converts the first entries of `records` that have an old format or no leader epoch. Returns the
/// batches and the number of bytes that they replace.
fn convert(records: &[u8], epoch: LeaderEpoch) -> Result<(Bytes, usize), String> {
    let (mut out, mut at, mut decompressed) = (Vec::new(), 0, 0);
    while let Some(entry) = first_entry(&records[at..]).filter(|it| needs_conversion(it))
        && out.len().max(decompressed) < CONVERSION_STEP_BYTES
    {
        let mut budget = CONVERSION_BYTES_MAX;
        if legacy::is_message_set(entry) {
            legacy::convert_stored(entry, epoch, &mut budget, &mut out)
                .map_err(|it| it.to_string())?;
        } else {
            out.extend(
                [&entry[..LEADER_EPOCH_AT], &epoch.get().to_be_bytes(), &entry[MAGIC_AT..]]
                    .concat(),
            );
        }
        (at, decompressed) = (at + entry.len(), decompressed + CONVERSION_BYTES_MAX - budget);
    }
    Ok((out.into(), at))
}

impl LedMirror {
    pub(super) fn all(shard: &Rc<Shard>, link: &str) -> impl Iterator<Item = Self> {
        shard.partitions().into_iter().filter_map(move |partition| {
            let state =
                Rc::clone(partition.mirror().filter(|it| it.link == link && !it.is_draining)?);
            Some(Self {
                shard: Rc::clone(shard),
                partition,
                generation: state.generation.get(),
                state,
            })
        })
    }

    pub(super) fn is_current(&self) -> bool {
        self.generation == self.state.generation.get() && !self.partition.has_resigned()
    }

    /// Ends the assignment. The next one compares the logs again.
    pub(super) fn release(&self, backoff: Option<Duration>) {
        let state = &self.state;
        state.generation.update(|it| it + 1);
        state.assigned.set(None);
        state.source_log_end.set(None);
        state.copier.borrow_mut().reset();
        state.retry_at.set(backoff.map(|it| self.shard.world.now() + it));
    }

    pub(super) fn fail(&self, error: &Rc<str>) {
        if !self.is_current() {
            return;
        }
        let failures = self.state.error.take().map_or(0, |it| it.1);
        self.shard.metrics.add(Count::LinkErrors, 1);
        if failures == QUIET_FAILURES {
            let topic = self
                .shard
                .view
                .image()
                .topic(self.partition.id.topic)
                .map(|it| it.name.to_string());
            tracing::warn!(link = self.state.link, topic, partition = %self.partition.id.index, error = &**error, "a mirror cannot be copied; retrying");
        }
        self.state.error.replace(Some((Rc::clone(error), failures.saturating_add(1))));
        self.release(Some((RETRY_BACKOFF * (1 << failures.min(6))).min(RECHECK_INTERVAL)));
    }

    /// Acts on the result of [`Self::verify`] or [`Self::append`].
    pub(super) fn conclude(&self, result: Result<Option<MirrorEvent>, CopyError>) {
        match result {
            Err(error) => self.fail(&error.to_string().into()),
            Ok(Some(event)) if self.is_current() => {
                self.state.error.take();
                self.release(Some(match event {
                    MirrorEvent::Stop(Some(Stop::Stale | Stop::Overtaken)) => SLOW_RECHECK_INTERVAL,
                    MirrorEvent::Stop(Some(_)) => RECHECK_INTERVAL,
                    _ => RETRY_BACKOFF,
                }));
                if event != MirrorEvent::Stop(self.local().stop) {
                    self.state.event.replace(Some(event));
                    self.shard.replication.links.has_events.notify_one();
                }
            }
            Ok(_) => {}
        }
    }

    pub(super) fn local(&self) -> LocalLog {
        let (image, id, log) = (self.shard.view.image(), self.partition.id, &self.partition.log);
        let (stored, end) = (image.links().partition(id), log.log_end_offset().get());
        let (mirror, is_adopted) =
            (image.links().mirror(id.topic), stored.is_some_and(|it| it.is_adopted));
        LocalLog {
            end,
            is_empty: log.is_empty() && tiered::log_start(&self.shard, log) >= end,
            last_epoch: log
                .last_epoch()
                .or_else(|| LeaderEpoch::new(image.remote_log(id)?.last()?.last_epoch())),
            epoch: self.partition.epoch(),
            stop: stored.and_then(|it| it.stop),
            is_adopted,
            has_own_retention: mirror
                .is_some_and(|it| it.has_own_retention(self.partition.config().cleanup.delete)),
            expired_below: is_adopted.then(|| tiered::log_start(&self.shard, log)),
            raised_delete_retention: mirror
                .filter(|it| !it.is_overridden("delete.retention.ms"))
                .and_then(|it| it.raised_delete_retention),
            has_stored_progress: stored.is_some_and(|it| it.progress.source_end.is_some()),
            has_unmatched_replica: !self.partition.do_successors_match(),
            now_ms: self.shard.world.wall_ms(),
        }
    }

    async fn last_batch(&self) -> Result<Option<BatchHeader>, CopyError> {
        let (shard, log) = (&self.shard, &self.partition.log);
        let Some(last) = Offset::new(log.log_end_offset().get() - 1)
            .filter(|it| it.get() >= tiered::log_start(shard, log))
        else {
            return Ok(None);
        };
        if let Some(known) = self.state.last_batch.get() {
            return Ok(Some(known));
        }
        let limit = ReadLimit { max_bytes: 1, end: Offset::MAX, at_least_one: true };
        if last < log.log_start_offset() {
            // Waiting longer would delay the fetcher's other partitions. The download continues in
            // the background, so a later attempt finds the batch in the cache.
            let loaded = tiered::until_loaded(shard, self.partition.id, last.get());
            shard.world.timeout(REMOTE_READ_WAIT, loaded).await.or(Err(CopyError::RemoteRead))?;
            return match tiered::read(shard, log, last.get(), limit) {
                Ok(tiered::RemoteRead::Records(batches, _)) => {
                    Ok(BatchHeader::peek(&batches).copied())
                }
                Ok(tiered::RemoteRead::Skip(_)) => Ok(None),
                Err(_) => Err(CopyError::RemoteRead),
            };
        }
        let read = log.read(last, limit).await?;
        let header =
            Vec::from_iter(read.slices.iter().flat_map(|it| it.iter().copied()).take(HEADER_BYTES));
        Ok(BatchHeader::peek(&header).copied())
    }

    /// Whether the mirror is compacted because its source was.
    pub(super) fn follows_compaction(&self) -> bool {
        let image = self.shard.view.image();
        self.partition.config().cleanup.compact
            && image
                .links()
                .mirror(self.partition.id.topic)
                .is_some_and(|it| !it.is_overridden("cleanup.policy"))
    }

    /// Fails if the mirror's cleanup would remove new records that the source keeps. `source`
    /// has its [`COMPACTION_CONFIGS`].
    pub(super) fn check_compaction(&self, source: &ConfigMap) -> Result<(), CopyError> {
        let ([policy, lag, _], image) = (COMPACTION_CONFIGS, self.shard.view.image());
        let follows_lag =
            image.links().mirror(self.partition.id.topic).is_some_and(|it| !it.is_overridden(lag));
        let lag_ms = source.get(lag).and_then(|it| it.parse().ok()).filter(|_| follows_lag);
        let deletes = self.partition.config().cleanup.delete;
        if !self.follows_compaction() {
            Ok(())
        } else if source
            .get(policy)
            .is_none_or(|it| !it.contains("compact") || deletes && !it.contains("delete"))
        {
            Err(CopyError::OutdatedConfig(policy))
        } else if lag_ms > Some(self.partition.config().min_compaction_lag_ms) {
            Err(CopyError::OutdatedConfig(lag))
        } else {
            Ok(())
        }
    }

    /// The timestamp from which an adopted partition must have all of its source's records. Older
    /// ones may have expired here first. `None` if they may have been deleted regardless of age.
    pub(super) fn complete_since_ms(&self) -> Option<i64> {
        let (image, id) = (self.shard.view.image(), self.partition.id.topic);
        if image.links().mirror(id)?.had_shorter_retention {
            return Some(0);
        }
        if mutation::on(Bug::MirrorAdoptedIncomplete) {
            return None;
        }
        let config = settings::topic_config(&self.shard, &image, image.topic(id)?);
        let age_ms = config.retention_ms.and_then(|it| i64::try_from(it).ok()).unwrap_or(i64::MAX);
        (!config.cleanup.compact && config.retention_bytes.is_none())
            .then(|| self.shard.world.wall_ms().saturating_sub(age_ms).max(0))
    }

    /// Compares the logs. `epoch_end` is the source's response for the mirror's last epoch, and
    /// `required` its first offset since [`Self::complete_since_ms`].
    pub(super) async fn verify(
        &self,
        mut source: SourceLog,
        epoch_end: (i32, i64),
        required: i64,
        is_compacted: bool,
    ) -> Result<Option<MirrorEvent>, CopyError> {
        if source.start < 0 || source.start > source.end || source.end > SOURCE_OFFSET_MAX {
            return Err(CopyError::InvalidResponse);
        }
        let last = self.last_batch().await?;
        self.state.last_batch.update(|it| it.or(last));
        let (mut local, log, config) = (self.local(), &self.partition.log, self.partition.config());
        local.expired_below = local.expired_below.filter(|it| *it > required);
        // A log in an old format has no epochs.
        let (epoch, end) = LeaderEpoch::new(epoch_end.0)
            .zip(Offset::new(epoch_end.1))
            .unwrap_or((source.epoch, Offset::MAX));
        let shared = match local.last_epoch {
            Some(last) if epoch >= last => end,
            Some(_) => log
                .epoch_end(epoch)
                .map(|it| it.1)
                .filter(|it| *it > log.log_start_offset())
                .unwrap_or_default()
                .min(end),
            None => Offset::MAX,
        };
        let (image, id) = (self.shard.view.image(), self.partition.id);
        // The source's compaction may have dropped records in favor of those that it has lost.
        let has_all_keys = !config.cleanup.compact && !is_compacted || local.is_adopted;
        let can_truncate = has_all_keys
            && shared > log.log_start_offset()
            && log.can_truncate_committed(shared)
            && image.remote_log(id).is_none_or(|it| it.next() <= shared.get());
        // If this log lacks the source's epoch, the logs may differ earlier (KIP-279). Only the
        // comparison after a truncation would show that.
        let is_exact =
            local.last_epoch <= Some(epoch) || log.epoch_end(epoch).is_some_and(|it| it.0 == epoch);
        let shared = if is_exact || can_truncate { shared } else { Offset::ZERO };
        let own_ms = i64::try_from(config.delete_retention_ms).unwrap_or(i64::MAX);
        let is_overridden = image
            .links()
            .mirror(id.topic)
            .is_some_and(|it| it.is_overridden("delete.retention.ms"));
        source.delete_retention_ms = if is_overridden {
            own_ms.max(source.delete_retention_ms)
        } else {
            own_ms.min(source.delete_retention_ms)
        };
        let verified = self.is_current().then(|| {
            self.state.copier.borrow_mut().verify(&local, source, shared.get(), can_truncate, last)
        });
        Ok(verified.and_then(Result::err).map(|stop| MirrorEvent::Stop(Some(stop))))
    }

    /// Appends the batches of the response to a fetch that was sent at `sent_ms`.
    pub(super) async fn append(
        &self,
        fetched: SourceFetch,
        sent_ms: i64,
    ) -> Result<Option<MirrorEvent>, CopyError> {
        let (SourceFetch { start, end, mut records }, copier) = (fetched, &self.state.copier);
        if !(0..=SOURCE_OFFSET_MAX).contains(&end) || start > end {
            return Err(CopyError::InvalidResponse);
        }
        let (mut local, mut converted) = (self.local(), Bytes::new());
        copier.borrow_mut().progress(self.partition.high_watermark());
        copier.borrow_mut().on_response(&local, start, end, sent_ms);
        while self.is_current() {
            let (position, is_converted) = (local.end, !converted.is_empty());
            let invalid = |reason: String| CopyError::InvalidBatch(position, reason);
            let rest = if is_converted { &mut converted } else { &mut records };
            let Some(entry) = first_entry(rest) else {
                self.state.error.take();
                return Ok(copier.borrow_mut().after_response(&local));
            };
            // A message in an old format has its last offset, so skipping it needs no
            // decompression.
            let offset = entry.first_chunk().copied().map(i64::from_be_bytes);
            if legacy::is_message_set(entry) && offset < Some(local.end - 1) {
                *rest = rest.slice(entry.len()..);
                self.shard.world.yield_if_needed().await;
                continue;
            }
            if needs_conversion(entry) {
                let (input, epoch) = (records.clone(), local.last_epoch.unwrap_or_default());
                let result = self.shard.world.blocking(move || convert(&input, epoch)).await;
                let (batches, used) =
                    result.unwrap_or_else(|it| Err(it.to_string())).map_err(invalid)?;
                (converted, records) = (batches, records.slice(used..));
                continue;
            }
            let (bytes, batch) =
                (entry.len(), RawBatch(entry).check().map_err(|it| invalid(it.to_string()))?);
            let action = copier.borrow_mut().on_batch(&local, batch.header(), is_converted);
            match action {
                BatchAction::Append => {
                    let context = AppendContext {
                        epoch: local.epoch,
                        now_ms: local.now_ms,
                        origin: AppendOrigin::Replica,
                        max_timestamp: None,
                    };
                    local.end = self.partition.log.append(&batch, context)?.next_offset.get();
                    self.state.last_batch.set(Some(*batch.header()));
                    if local.is_empty {
                        self.state
                            .first_start
                            .set(copier.borrow().verified().map_or(0, |it| it.start));
                    }
                    (local.is_empty, local.last_epoch) =
                        (false, LeaderEpoch::new(batch.header().leader_epoch()));
                    self.shard.metrics.add(Count::LinkBytes, bytes as u64);
                    self.partition.traffic.appended(bytes, batch.record_count());
                }
                BatchAction::Skip => {}
                BatchAction::Wait => return Err(CopyError::UnmatchedReplica),
                BatchAction::Report(event) => return Ok(Some(event)),
                BatchAction::Invalid(reason) => return Err(invalid(reason.to_owned())),
            }
            bytes::Buf::advance(rest, bytes);
            self.shard.wait_for_capacity().await;
            self.shard.world.yield_if_needed().await;
        }
        Ok(None)
    }
}
