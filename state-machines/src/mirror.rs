//! Decides what the leader of a mirror does with the responses of its source.
//!
//! After each connection and each election on the source, [`Copier::verify`] compares the leader
//! epochs of the two logs, and the first fetch repeats the mirror's last batch. Nothing is appended
//! unless both agree.
//!
//! Two leaders can copy the same offsets before and after the source has compacted them. The copies
//! then differ although their epochs are equal, so replication cannot tell them apart. A leader
//! therefore copies only when every replica that can be elected has a prefix of its log, and it
//! makes the other replicas discard their uncommitted records.

use metadata::links::{Divergence, MirrorEvent, Progress, SOURCE_OFFSET_MAX, Stop};
use protocol::LeaderEpoch;
use protocol::batch::{Attributes, BatchHeader};
use protocol::mutation::{self, Bug};
use protocol::native::PAYLOAD_BYTES_MAX;

/// A first copy may take this long whatever `delete.retention.ms` is, or it could never succeed.
const FIRST_COPY_MS: i64 = 60_000;

/// The mirror's log and settings at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub struct LocalLog {
    /// The log end offset.
    pub end: i64,
    /// Whether it has no records in any tier.
    pub is_empty: bool,
    /// The leader epoch of its last batch.
    pub last_epoch: Option<LeaderEpoch>,
    /// The partition's own leader epoch.
    pub epoch: LeaderEpoch,
    /// The stored reason not to copy.
    pub stop: Option<Stop>,
    /// Whether it was an ordinary partition, and has not caught up since. Its last records may be
    /// the only copy.
    pub is_adopted: bool,
    /// Whether it keeps records that the source has deleted.
    pub has_own_retention: bool,
    /// The log start offset of an adopted partition. If it is above the source's, the partition
    /// stops as incomplete. `None` skips that check.
    pub expired_below: Option<i64>,
    /// See [`metadata::links::Mirror::raised_delete_retention`].
    pub raised_delete_retention: Option<(i64, i64)>,
    /// Whether the controller has stored any high watermark of the source.
    pub has_stored_progress: bool,
    /// Whether a replica that can be elected may have records beyond the log end offset.
    pub has_unmatched_replica: bool,
    /// The current time in milliseconds since the Unix epoch.
    pub now_ms: i64,
}

/// What the source has reported about its log.
#[derive(Debug, Clone, Copy, Default)]
pub struct SourceLog {
    /// The log start offset.
    pub start: i64,
    /// The high watermark.
    pub end: i64,
    /// The current leader epoch.
    pub epoch: LeaderEpoch,
    /// For how many milliseconds tombstones and markers are kept.
    pub delete_retention_ms: i64,
    /// Whether the topic has an id, which proves that it was not created again.
    pub has_id: bool,
}

/// What to do with a fetched batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchAction {
    /// The batch continues the log.
    Append,
    /// The log already has the batch.
    Skip,
    /// Ignore the rest of the response, and fetch it again later.
    Wait,
    /// Ignore the rest of the response, report the event, and verify again.
    Report(MirrorEvent),
    /// No correct source sends such a batch, for this reason.
    Invalid(&'static str),
}

/// The state of one partition's copy, in one of the mirror's leader epochs.
#[derive(Debug, Default)]
pub struct Copier {
    /// `None` until the epochs have been compared.
    source: Option<SourceLog>,
    /// The mirror's last batch, until it has been compared.
    expected: Option<BatchHeader>,
    /// Whether the logs were seen to agree, rather than not seen to differ.
    is_proven: bool,
    /// A high watermark of the source, and when it was read. A mirror of a busy source never
    /// reaches the newest one, so its lag in time is measured with this one.
    target: Option<(i64, i64)>,
    /// Whether progress was stored before this leader was elected. An earlier leader may then have
    /// copied records from the source.
    has_copied_before: bool,
    progress: Progress,
}

fn next_offset(batch: &BatchHeader) -> i64 {
    batch.base_offset().saturating_add(i64::from(batch.last_offset_delta()) + 1)
}

fn has_all_records(batch: &BatchHeader) -> bool {
    batch.record_count().checked_sub(1) == Some(batch.last_offset_delta())
}

/// Whether two batches are the same but for compaction. That can move the first offset of a batch
/// in an old format, and another release may compress its conversion differently.
fn is_same(ours: &BatchHeader, theirs: &BatchHeader, is_converted: bool) -> bool {
    let is_whole =
        |it: &BatchHeader| has_all_records(it) && !it.attributes().has(Attributes::DELETE_HORIZON);
    let identity = |it: &BatchHeader| {
        (it.base_offset(), it.leader_epoch(), it.producer_id(), it.base_sequence())
    };
    let are_whole = is_whole(ours) && is_whole(theirs);
    next_offset(ours) == next_offset(theirs)
        && match is_converted {
            true => {
                !are_whole
                    || ours.base_offset() != theirs.base_offset()
                    || ours.max_timestamp() == theirs.max_timestamp()
            }
            false => {
                identity(ours) == identity(theirs) && (!are_whole || ours.crc() == theirs.crc())
            }
        }
}

impl Copier {
    /// Continues from the stored `progress` with a log that ends at `end`.
    pub fn new(mut progress: Progress, end: i64) -> Self {
        if progress.caught_up_end > Some(end) {
            // An unclean election has lost records.
            (progress.caught_up_ms, progress.caught_up_end) = (0, None);
        }
        Self { progress, has_copied_before: progress.source_end.is_some(), ..Self::default() }
    }

    /// Whether any replica may have records, even if this leader has none. A returning follower
    /// keeps its records if the leader has meanwhile copied the same offsets and leader epochs.
    ///
    /// For an adopted partition, this is assumed even if all its replicas are in sync. A broker
    /// that was removed from the replicas while it was down still has its old log, and keeps it if
    /// it is added again before it restarts.
    fn may_have_records(&self, local: &LocalLog) -> bool {
        !local.is_empty || self.has_copied_before || local.is_adopted
    }

    /// Requires a new [`Self::verify`].
    pub fn reset(&mut self) {
        (self.source, self.expected, self.target) = (None, None, None);
    }

    /// The source's log, if the mirror is known to be a prefix of it.
    pub fn verified(&self) -> Option<SourceLog> {
        self.source.filter(|_| self.expected.is_none())
    }

    /// Starts copying. By their leader epochs, the logs can be equal only below `shared_end`;
    /// `can_truncate` is whether the mirror can be truncated there. `last` is its last batch.
    ///
    /// # Errors
    /// The logs differ.
    pub fn verify(
        &mut self,
        local: &LocalLog,
        source: SourceLog,
        shared_end: i64,
        can_truncate: bool,
        last: Option<BatchHeader>,
    ) -> Result<(), Stop> {
        self.reset();
        self.progress.source_epoch = self.progress.source_epoch.max(source.epoch);
        (self.progress.source_end, self.progress.contact_ms) = (Some(source.end), local.now_ms);
        let is_incomplete = local.expired_below > Some(source.start);
        let can_truncate = can_truncate && !is_incomplete;
        if shared_end < local.end && !mutation::on(Bug::MirrorEpochsNotCompared) {
            // Epochs whose records are deleted seem to end at the log start offset.
            return Err(Stop::Diverged(
                (shared_end > source.start)
                    .then_some(Divergence { offset: shared_end, can_truncate }),
            ));
        }
        // The offsets of records that were deleted here may hold other records on the source.
        let may_differ = local.is_adopted
            || !local.has_own_retention
            || matches!(local.stop, Some(Stop::Diverged(_)));
        let hides_records = may_differ && local.is_empty && source.start < local.end;
        if source.end < local.end || hides_records {
            return Err(Stop::Diverged(None));
        }
        if is_incomplete {
            return Err(Stop::Incomplete);
        }
        // Following this log start offset would delete records that were never compared.
        if local.is_adopted
            && !local.is_empty
            && !local.has_own_retention
            && source.start >= local.end
        {
            return Err(Stop::Overtaken);
        }
        self.expected =
            last.filter(|_| local.end > source.start && !mutation::on(Bug::MirrorBatchNotCompared));
        (self.source, self.is_proven) = (Some(source), local.is_empty);
        Ok(())
    }

    /// The offset to fetch for a log that ends at `end`; `None` before [`Self::verify`].
    pub fn fetch_offset(&self, end: i64) -> Option<i64> {
        Some((end - i64::from(self.expected.is_some())).max(self.source?.start))
    }

    /// Notes the offsets in the response to a fetch that was sent at `sent_ms`.
    pub fn on_response(&mut self, local: &LocalLog, start: i64, end: i64, sent_ms: i64) {
        let Some(source) = &mut self.source else { return };
        (source.start, source.end) = (source.start.max(start), source.end.max(end));
        (self.progress.source_end, self.progress.contact_ms) = (Some(source.end), sent_ms);
        // `FIRST_COPY_MS` is for copying a backlog. A mirror that recently caught up with an empty
        // source has none, so `delete.retention.ms` alone limits its lag.
        let is_current = self.progress.caught_up_end.is_some()
            && sent_ms.saturating_sub(self.progress.caught_up_ms)
                < source.delete_retention_ms.min(FIRST_COPY_MS);
        if source.end > local.end && !is_current && !self.may_have_records(local) {
            (self.progress.caught_up_ms, self.progress.caught_up_end) = (sent_ms, None);
        }
    }

    /// Decides on the next batch of the response. Its checksum is valid.
    pub fn on_batch(
        &mut self,
        local: &LocalLog,
        batch: &BatchHeader,
        is_converted: bool,
    ) -> BatchAction {
        let Some(source) = self.source else { return BatchAction::Skip };
        let (base, next) = (batch.base_offset(), next_offset(batch));
        // The checksum covers neither the offset nor the epoch.
        if next > SOURCE_OFFSET_MAX || base > local.end && base >= source.end {
            return BatchAction::Invalid("its offset is beyond the source's high watermark");
        }
        let Some(epoch) = LeaderEpoch::new(batch.leader_epoch()).filter(|it| *it <= source.epoch)
        else {
            return BatchAction::Invalid("its leader epoch is above the source's");
        };
        let stop = |reason| BatchAction::Report(MirrorEvent::Stop(Some(reason)));
        if next < local.end {
            return BatchAction::Skip;
        }
        let expected = self.expected.take();
        if base < local.end {
            self.is_proven = expected.is_some_and(|it| is_same(&it, batch, is_converted));
            return if self.is_proven { BatchAction::Skip } else { stop(Stop::Diverged(None)) };
        }
        if self.lacks_proof(local) {
            return stop(Stop::Diverged(None));
        }
        if base.min(source.start) > local.end {
            return BatchAction::Report(self.overtaken(local, base.min(source.start)));
        }
        let earlier = local.raised_delete_retention.filter(|it| self.progress.caught_up_ms < it.0);
        let kept_ms = earlier.map_or(i64::MAX, |it| it.1).min(source.delete_retention_ms);
        let limit_ms =
            kept_ms.max(if self.progress.caught_up_end.is_none() { FIRST_COPY_MS } else { 0 });
        let is_compacted = base > local.end || !has_all_records(batch);
        let is_late = self.may_have_records(local)
            && local.now_ms.saturating_sub(self.progress.caught_up_ms) > limit_ms;
        let is_stale = is_compacted && is_late && !mutation::on(Bug::MirrorStalenessIgnored);
        // An unclean election can choose an empty replica. It knows that others may have records
        // only from the stored progress, so store that before the first append or a stale stop.
        let store_progress = BatchAction::Report(MirrorEvent::Progress(self.progress));
        if is_stale && !local.is_empty && !local.has_stored_progress {
            store_progress
        } else if is_stale {
            stop(Stop::Stale)
        } else if local.stop.is_some() {
            BatchAction::Report(MirrorEvent::Stop(None))
        } else if Some(epoch) < local.last_epoch {
            BatchAction::Invalid("its leader epoch is below that of the batch before it")
        } else if batch.length() as usize + protocol::batch::LENGTH_COVERS_FROM > PAYLOAD_BYTES_MAX
        {
            BatchAction::Invalid("it is too large to be replicated")
        } else if epoch >= local.epoch && !mutation::on(Bug::MirrorEpochNotRaised) {
            BatchAction::Report(MirrorEvent::RaiseEpoch(source.epoch))
        } else if local.is_empty && !local.has_stored_progress {
            store_progress
        } else if local.has_unmatched_replica && !mutation::on(Bug::MirrorSuccessorsNotAwaited) {
            BatchAction::Wait
        } else {
            BatchAction::Append
        }
    }

    /// Returns what to report after a response whose batches were all appended or skipped.
    pub fn after_response(&mut self, local: &LocalLog) -> Option<MirrorEvent> {
        let source = self.verified()?;
        // Kafka reads its high watermark before the records.
        self.progress.source_end = Some(source.end.max(local.end));
        if source.end > source.start.max(local.end) {
            None
        } else if self.lacks_proof(local) {
            Some(MirrorEvent::Stop(Some(Stop::Diverged(None))))
        } else if source.start > local.end {
            Some(self.overtaken(local, source.start))
        } else {
            local.stop.map(|_| MirrorEvent::Stop(None))
        }
    }

    /// A difference does not go away when the source deletes the records that showed it.
    fn lacks_proof(&self, local: &LocalLog) -> bool {
        !self.is_proven
            && match local.stop {
                Some(Stop::Diverged(_)) => true,
                Some(Stop::Replaced) => self.source.is_none_or(|it| !it.has_id),
                _ => false,
            }
    }

    fn overtaken(&self, local: &LocalLog, start: i64) -> MirrorEvent {
        match local.is_empty || !local.is_adopted && !local.has_own_retention {
            true => MirrorEvent::Restart {
                start,
                skipped: if local.end == 0 { 0 } else { start - local.end },
            },
            false => MirrorEvent::Stop(Some(Stop::Overtaken)),
        }
    }

    /// Returns the progress of a mirror with this high watermark.
    pub fn progress(&mut self, high_watermark: i64) -> Progress {
        if let Some(end) = self.verified().and(self.progress.source_end) {
            let newest = (end, self.progress.contact_ms);
            for (end, at_ms) in
                self.target.into_iter().chain([newest]).filter(|it| it.0 <= high_watermark)
            {
                (self.progress.caught_up_end, self.progress.caught_up_ms, self.target) =
                    (Some(end), at_ms, None);
            }
            self.target.get_or_insert(newest);
        }
        self.progress
    }
}

#[cfg(test)]
mod tests {
    use protocol::Offset;
    use protocol::batch::Compression;
    use protocol::batch::builder::BatchBuilder;

    use super::*;

    fn epoch(number: i32) -> LeaderEpoch {
        LeaderEpoch::new(number).unwrap()
    }

    fn batch(offset: i64, leader_epoch: i32, value: u8) -> BatchHeader {
        let (mut builder, mut bytes) = (BatchBuilder::new(Compression::None), Vec::new());
        builder.append(None, Some(&[value]), &[], 0).unwrap();
        builder
            .set_offset_and_epoch(Offset::new(offset).unwrap(), epoch(leader_epoch))
            .build(&mut bytes)
            .unwrap();
        *BatchHeader::peek(&bytes).unwrap()
    }

    /// The action for the last of `batches`, if the mirror caught up at offset 10 and time 0.
    fn decide(start: i64, batches: &[BatchHeader], change: fn(&mut LocalLog)) -> BatchAction {
        let mut local = LocalLog {
            end: 10,
            last_epoch: Some(epoch(2)),
            epoch: epoch(5),
            has_stored_progress: true,
            ..LocalLog::default()
        };
        change(&mut local);
        let source =
            SourceLog { start, end: 30, epoch: epoch(7), delete_retention_ms: 100, has_id: true };
        let mut copier =
            Copier::new(Progress { caught_up_end: Some(10), ..Progress::default() }, 10);
        copier.verify(&local, source, 10, true, Some(batch(9, 2, 0))).unwrap();
        Vec::from_iter(batches.iter().map(|it| copier.on_batch(&local, it, false))).pop().unwrap()
    }

    #[test]
    fn a_batch_is_appended_only_if_it_continues_the_mirror() {
        let (last, next, later) = (batch(9, 2, 0), batch(10, 2, 0), batch(20, 2, 0));
        let stop = |it| BatchAction::Report(MirrorEvent::Stop(it));
        assert_eq!(decide(0, &[last, next], |it| it.now_ms = 101), BatchAction::Append);
        assert_eq!(decide(0, &[last, later], |it| it.now_ms = 100), BatchAction::Append);
        assert_eq!(decide(0, &[last, later], |it| it.now_ms = 101), stop(Some(Stop::Stale)));
        assert_eq!(
            decide(0, &[last, next], |it| it.has_unmatched_replica = true),
            BatchAction::Wait
        );
        let first = decide(0, &[last, next], |it| {
            (it.is_empty, it.has_own_retention, it.has_stored_progress) = (true, true, false);
        });
        let late =
            decide(0, &[last, later], |it| (it.now_ms, it.has_stored_progress) = (101, false));
        for action in [first, late] {
            assert!(matches!(action, BatchAction::Report(MirrorEvent::Progress(_))));
        }
        let raised =
            |it: &mut LocalLog| (it.now_ms, it.raised_delete_retention) = (99, Some((90, 50)));
        assert_eq!(decide(0, &[last, later], raised), stop(Some(Stop::Stale)));
        assert_eq!(decide(0, &[batch(9, 2, 1)], |_| {}), stop(Some(Stop::Diverged(None))));
        assert_eq!(
            decide(15, &[later], |it| it.has_own_retention = true),
            stop(Some(Stop::Overtaken))
        );
        let restart = MirrorEvent::Restart { start: 15, skipped: 5 };
        assert_eq!(decide(15, &[later], |_| {}), BatchAction::Report(restart));
        assert_eq!(
            decide(0, &[last, batch(10, 5, 0)], |_| {}),
            BatchAction::Report(MirrorEvent::RaiseEpoch(epoch(7)))
        );
        for invalid in [batch(30, 2, 0), batch(10, 1, 0), batch(10, 8, 0)] {
            assert!(matches!(decide(0, &[last, invalid], |_| {}), BatchAction::Invalid(_)));
        }
        let diverged: fn(&mut LocalLog) = |it| it.stop = Some(Stop::Diverged(None));
        assert_eq!(decide(0, &[last, next], diverged), stop(None));
        assert_eq!(decide(15, &[later], diverged), stop(Some(Stop::Diverged(None))));
    }

    #[test]
    fn an_empty_log_begins_after_a_gap_unless_it_was_adopted() {
        for is_adopted in [false, true] {
            let local = LocalLog {
                is_empty: true,
                is_adopted,
                epoch: epoch(5),
                has_stored_progress: true,
                now_ms: 2 * FIRST_COPY_MS,
                ..LocalLog::default()
            };
            let source = SourceLog { end: 30, epoch: epoch(2), ..SourceLog::default() };
            let mut copier = Copier::default();
            copier.verify(&local, source, 0, false, None).unwrap();
            copier.on_response(&local, 0, 30, local.now_ms);
            let stale = BatchAction::Report(MirrorEvent::Stop(Some(Stop::Stale)));
            let expected = if is_adopted { stale } else { BatchAction::Append };
            assert_eq!(copier.on_batch(&local, &batch(20, 2, 0), false), expected);
        }
    }

    #[test]
    fn a_mirror_that_had_caught_up_while_empty_gets_no_time_for_a_first_copy() {
        let empty = LocalLog { is_empty: true, epoch: epoch(5), ..LocalLog::default() };
        let source = SourceLog { epoch: epoch(2), delete_retention_ms: 100, ..Default::default() };
        let mut copier = Copier::default();
        copier.verify(&empty, source, 0, false, None).unwrap();
        assert_eq!(copier.progress(0).caught_up_end, Some(0));
        copier.on_response(&empty, 0, 1, 10);
        let later =
            LocalLog { end: 1, is_empty: false, has_stored_progress: true, now_ms: 200, ..empty };
        copier.on_response(&later, 0, 30, 200);
        let stale = BatchAction::Report(MirrorEvent::Stop(Some(Stop::Stale)));
        assert_eq!(copier.on_batch(&later, &batch(20, 2, 0), false), stale);
    }

    #[test]
    fn a_log_that_lacks_older_records_of_its_source_does_not_continue() {
        let verify = |local: LocalLog| {
            let source = SourceLog { start: 5, end: 20, ..SourceLog::default() };
            Copier::default().verify(&LocalLog { end: 10, ..local }, source, 10, true, None)
        };
        let empty = LocalLog { is_empty: true, ..LocalLog::default() };
        assert_eq!(verify(empty), Err(Stop::Diverged(None)));
        assert_eq!(verify(LocalLog { has_own_retention: true, ..empty }), Ok(()));
        let expired = |start| LocalLog { expired_below: Some(start), ..LocalLog::default() };
        assert_eq!((verify(expired(5)), verify(expired(6))), (Ok(()), Err(Stop::Incomplete)));
    }

    #[test]
    fn a_mirror_that_is_always_behind_still_catches_up_with_earlier_times() {
        let (mut copier, local) = (Copier::default(), LocalLog::default());
        copier.verify(&local, SourceLog::default(), 0, false, None).unwrap();
        for time in 1..100 {
            copier.on_response(&local, 0, time * 10, time);
            let behind = time - copier.progress(time * 10 - 25).caught_up_ms;
            assert!((time.min(3)..=6).contains(&behind), "{behind} at {time}");
        }
    }
}
