//! The in-flight records of a share-partition: which member has acquired each record, and which
//! records are finished. The window is pure; the caller supplies the time and the requests.
//!
//! ```text
//!   finished │ accepted  acquired  available  archived  acquired │ not yet delivered
//!            ▲ start                                             ▲ end
//! ```
//!
//! Consecutive records in the same state form one [`Span`], and the spans cover `start..end`
//! without gaps. `start` advances past finished records, and `end` advances as records are
//! acquired.
//!
//! Changes take effect immediately: an accepted record is never delivered again, even before the
//! change is persisted. If a write fails, the whole window is discarded and reloaded, and the
//! pending requests fail.

use std::sync::Arc;
use std::time::Duration;

use protocol::kafka::share_state_log::StateBatch;
use runtime::Nanos;

use keys::Keys;
use snapshot::{ACCEPTED, ARCHIVED, ARCHIVING, AVAILABLE};
use spans::{Span, Spans};

mod acknowledge;
mod acquire;
mod keys;
mod snapshot;
mod spans;

pub use acknowledge::{AcknowledgeError, Acknowledged};
pub use acquire::{AcquireRequest, AcquiredRecords, Batch};
pub use snapshot::ShareSnapshot;
pub use spans::OffsetRange;

/// A share group's settings for delivering records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WindowConfig {
    /// The duration of an acquisition lock.
    pub lock_duration: Duration,
    /// The maximum number of delivery attempts for a record.
    pub delivery_count_limit: u16,
    /// The maximum distance in offsets from the first unfinished record to `end`, as in Kafka.
    /// `None` if records may be delayed on purpose, because one delayed record would then block all
    /// others.
    pub width_max: Option<i64>,
    /// The maximum number of unfinished records.
    pub open_max: i64,
    /// Whether acquisition locks may be renewed.
    pub allow_renew: bool,
    /// Whether rejected and undeliverable records are copied to a dead-letter queue before they are
    /// archived.
    pub has_dead_letters: bool,
    /// The initial and the maximum delay before a released record is redelivered. The delay doubles
    /// with each delivery.
    pub redelivery_backoff: Duration,
    pub redelivery_backoff_max: Duration,
}

/// The delivery state of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
enum RecordState {
    Available,
    /// Not deliverable until this time: in redelivery backoff, or scheduled for later delivery.
    Delayed(Nanos),
    /// Waiting for an earlier record with the same key to finish.
    Parked,
    /// Locked by this member until this time.
    Acquired(Arc<str>, Nanos),
    Accepted,
    /// No longer deliverable, and waiting to be copied to the dead-letter queue.
    Archiving(ArchiveReason),
    Archived,
}

impl RecordState {
    const fn is_finished(&self) -> bool {
        matches!(self, Self::Accepted | Self::Archived)
    }

    /// Whether the record is acquired or may still be delivered.
    const fn is_open(&self) -> bool {
        !matches!(self, Self::Accepted | Self::Archived | Self::Archiving(_))
    }
}

/// Why a record is sent to the dead-letter queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArchiveReason {
    /// A member rejected the record.
    Rejected,
    /// The record reached the delivery count limit.
    Exceeded,
    /// The record was restored from a snapshot, which does not store the reason.
    Unknown,
}

/// A range of records that are waiting to be copied to the dead-letter queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArchivingRange {
    pub first: i64,
    pub last: i64,
    pub count: u16,
    pub reason: ArchiveReason,
}

impl ArchivingRange {
    /// Whether a member rejected the records. If the reason is unknown, it is inferred from the
    /// delivery count limit.
    pub const fn is_rejected(&self, deliveries_max: u16) -> bool {
        match self.reason {
            ArchiveReason::Rejected => true,
            ArchiveReason::Exceeded => false,
            ArchiveReason::Unknown => self.count < deliveries_max,
        }
    }
}

/// Limits the number of spans, so that a snapshot stays small however record states alternate.
const SPANS_MAX: usize = 10_000;

/// How long after one acquisition the next response may be delayed to accumulate records.
const GATHER_MAX: Duration = Duration::from_millis(5);
/// A response is delayed while it would hold less than 1/`GATHER_PART` of the acquired records.
const GATHER_PART: i64 = 3;

/// A record's offset and its byte range within its batch; see [`Batch::bytes`].
pub type RecordLocation = (i64, (u32, u32));

/// The in-flight records of one share-partition. See the module documentation.
#[derive(Debug, Clone)]
pub struct Window {
    start: i64,
    end: i64,
    /// A previous leader may have delivered offsets below this one, even at or beyond `end`.
    inherited_end: i64,
    /// The last observed log start offset. Below it, only dead-letter copies remain to be written.
    log_start: i64,
    spans: Spans,
    /// A lower bound on the next lock or backoff expiry.
    wake_at: Nanos,
    /// When a member last acquired records.
    last_acquired_at: Nanos,
    /// Incremented by every change that must be persisted.
    changes: u64,
    /// Incremented whenever more records may have become available.
    availability_version: u64,
    /// The unfinished records by key, used if the group orders by key.
    keys: Keys,
}

impl Window {
    /// Restores a window from a snapshot.
    pub fn restore(snapshot: &ShareSnapshot) -> Self {
        let start = snapshot.start;
        let mut window = Self {
            start,
            end: start,
            inherited_end: start,
            log_start: 0,
            spans: Spans::default(),
            wake_at: Nanos::MAX,
            last_acquired_at: Nanos::ZERO,
            changes: 0,
            availability_version: 0,
            keys: Keys::default(),
        };
        for batch in &snapshot.batches {
            let state = match batch.delivery_state {
                ACCEPTED => RecordState::Accepted,
                ARCHIVING => RecordState::Archiving(ArchiveReason::Unknown),
                ARCHIVED => RecordState::Archived,
                _ => RecordState::Available,
            };
            let first = batch.first_offset.max(window.end);
            if batch.last_offset < first {
                continue;
            }
            // Offsets that the snapshot omits were never delivered.
            window.extend(first - 1, 0, RecordState::Available);
            let count = u16::try_from(batch.delivery_count).unwrap_or(0);
            window.extend(batch.last_offset, count, state);
        }
        window.advance();
        window.changes = 0;
        window
    }

    /// Marks the window as taken over from a previous one, whose members may hold unpersisted
    /// acquisitions below `log_end`.
    pub fn inherited(self, log_end: i64) -> Self {
        Self { inherited_end: log_end, ..self }
    }

    /// Returns the state to persist. Acquisitions are not included, so acquired records become
    /// available again after a crash.
    pub fn snapshot(&self) -> ShareSnapshot {
        let mut batches: Vec<StateBatch> = Vec::new();
        for span in self.spans.iter() {
            let (delivery_state, count) = match &span.state {
                RecordState::Available | RecordState::Delayed(_) | RecordState::Parked => {
                    (AVAILABLE, span.count)
                }
                // The current delivery is not counted until it is acknowledged or its lock expires.
                RecordState::Acquired(..) => (AVAILABLE, span.count.saturating_sub(1)),
                RecordState::Accepted => (ACCEPTED, span.count),
                RecordState::Archiving(_) => (ARCHIVING, span.count),
                RecordState::Archived => (ARCHIVED, span.count),
            };
            if delivery_state == AVAILABLE && count == 0 {
                continue;
            }
            let delivery_count = i16::try_from(count).unwrap_or(i16::MAX);
            match batches.last_mut() {
                Some(last)
                    if last.last_offset + 1 == span.first
                        && last.delivery_state == delivery_state
                        && last.delivery_count == delivery_count =>
                {
                    last.last_offset = span.last;
                }
                _ => batches.push(StateBatch {
                    first_offset: span.first,
                    last_offset: span.last,
                    delivery_state,
                    delivery_count,
                }),
            }
        }
        ShareSnapshot { start: self.start, batches }
    }

    /// Returns a counter of the changes that must be persisted.
    pub const fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns a counter that is incremented whenever more records may have become available.
    pub const fn availability_version(&self) -> u64 {
        self.availability_version
    }

    /// Returns when [`Self::tick`] must next be called.
    pub const fn wake_at(&self) -> Nanos {
        self.wake_at
    }

    /// Returns the number of currently acquired records.
    pub fn acquired(&self) -> i64 {
        let held = self.spans.iter().filter(|span| matches!(span.state, RecordState::Acquired(..)));
        held.map(Span::records).sum()
    }

    /// Returns when the next acquisition lock expires, if any record is acquired.
    pub fn next_lock_expiry(&self) -> Option<Nanos> {
        let until = |span: &Span| match span.state {
            RecordState::Acquired(_, until) => Some(until),
            _ => None,
        };
        self.spans.iter().filter_map(until).min()
    }

    /// Whether any record is in redelivery backoff.
    pub fn has_redelivery_backoff(&self) -> bool {
        self.spans
            .iter()
            .any(|span| span.count > 0 && matches!(span.state, RecordState::Delayed(_)))
    }

    /// Whether so many records are waiting for the dead-letter queue that acquisition will soon
    /// stop.
    pub fn is_dlq_backlog_full(&self) -> bool {
        let archiving =
            self.spans.iter().filter(|span| matches!(span.state, RecordState::Archiving(_)));
        self.spans.len() >= SPANS_MAX / 2 && archiving.count() >= SPANS_MAX / 4
    }

    /// Returns the records that are waiting to be copied to the dead-letter queue.
    pub fn archiving_ranges(&self) -> Vec<ArchivingRange> {
        let dead = |span: &Span| match span.state {
            RecordState::Archiving(reason) => {
                let Span { first, last, count, .. } = *span;
                Some(ArchivingRange { first, last, count, reason })
            }
            _ => None,
        };
        self.spans.iter().filter_map(dead).collect()
    }

    /// Marks the given `Archiving` records as archived, after they were copied or dropped.
    pub fn mark_archived(&mut self, dead: &[ArchivingRange]) {
        let ranges: Vec<OffsetRange> = dead.iter().map(|it| (it.first, it.last)).collect();
        self.spans.edit(&ranges, |_, span| {
            if matches!(span.state, RecordState::Archiving(_)) {
                span.state = RecordState::Archived;
            }
        });
        self.changed();
    }

    /// Returns the next offset to fetch: the first available record, or else `end` if the window
    /// has capacity.
    pub fn next_fetch_offset(&self, config: &WindowConfig) -> Option<i64> {
        let free = self.spans.iter().find(|span| span.state == RecordState::Available);
        free.map(|span| span.first).or_else(|| (self.capacity(config) > 0).then_some(self.end))
    }

    /// Returns until when a fetch for `wanted` records should wait for more capacity, given the
    /// log's end offset `log_end`.
    ///
    /// With key ordering, each acknowledgement frees an arbitrary part of a full window. If those
    /// parts were acquired immediately they would keep splitting, until each response held only a
    /// few records. This is TCP's silly window syndrome (RFC 813), with the same remedy.
    pub fn gathers_until(
        &self,
        now: Nanos,
        wanted: i64,
        log_end: i64,
        config: &WindowConfig,
    ) -> Option<Nanos> {
        let (until, capacity) = (self.last_acquired_at + GATHER_MAX, self.capacity(config).max(0));
        if now >= until || log_end - self.end <= capacity {
            return None;
        }
        let available = self.spans.iter().filter(|span| span.state == RecordState::Available);
        let free = capacity + available.map(Span::records).sum::<i64>();
        (free < wanted.min(self.acquired() / GATHER_PART)).then_some(until)
    }

    /// Returns how many offsets to read at `from` to find `wanted` records. Previously delayed
    /// records are scattered across the window.
    pub fn read_span(&self, from: i64, wanted: i64, config: &WindowConfig) -> i64 {
        let near = from + 2 * config.open_max;
        if self.end <= near {
            return (self.end - from).max(0) + wanted;
        }
        self.available_ranges(from, near).last().map_or(1, |(_, last)| last - from + 1)
    }

    /// Makes all delayed records available, so that they are evaluated again after a change of the
    /// group's settings.
    pub fn clear_delays(&mut self) {
        self.expire_delays(Nanos::MAX);
    }

    fn expire_delays(&mut self, now: Nanos) {
        let is_due =
            |span: &Span| matches!(span.state, RecordState::Delayed(until) if until <= now);
        let due = self.ranges(is_due);
        self.spans.edit(&due, |_, span| span.state = RecordState::Available);
        self.availability_version += u64::from(!due.is_empty());
    }

    /// Returns the available offset ranges between `first` and `last`, inclusive.
    pub fn available_ranges(&self, first: i64, last: i64) -> Vec<OffsetRange> {
        let spans = self.spans.from(first).iter().take_while(|span| span.first <= last);
        let known = spans.filter(|span| span.state == RecordState::Available);
        let new = (last >= self.end).then_some((self.end.max(first), last));
        known.map(|span| (span.first.max(first), span.last.min(last))).chain(new).collect()
    }

    /// Returns the byte ranges of the records in `free` within their batch, if all were noted
    /// earlier.
    pub fn record_locations(&self, free: &[OffsetRange]) -> Option<Vec<RecordLocation>> {
        let mut offsets = free.iter().flat_map(|(first, last)| *first..=*last);
        offsets.try_fold(Vec::new(), |mut seen, offset| {
            seen.push((offset, self.keys.bytes(offset)?));
            Some(seen)
        })
    }

    /// Returns how many new records may be acquired. Records waiting for the dead-letter queue are
    /// not counted, so that an unavailable queue does not block the group.
    fn capacity(&self, config: &WindowConfig) -> i64 {
        if self.spans.len() >= SPANS_MAX {
            return 0;
        }
        let capacity = config.open_max - self.spans.open();
        let Some(width_max) = config.width_max else { return capacity };
        let oldest = self.spans.iter().find(|span| span.state.is_open());
        let oldest = oldest.map_or(self.end, |span| span.first);
        capacity.min(width_max - (self.end - oldest))
    }

    /// Adjusts the window to the log's start and end offsets. Deleted records are archived, but
    /// `Archiving` records still get their dead-letter entry.
    pub fn clamp_to_log(&mut self, log_start: i64, log_end: i64) {
        if self.start.max(self.log_start) < log_start {
            self.log_start = log_start;
            self.spans.edit(&[(self.start, log_start - 1)], |_, span| {
                if span.state.is_open() {
                    span.state = RecordState::Archived;
                }
            });
            self.extend(log_start - 1, 0, RecordState::Archived);
            self.unpark(&[(0, log_start - 1)]);
            self.changed();
        }
        if self.end > log_end.max(log_start) {
            // The log can be shorter than the window only if its newest records were lost.
            self.spans.truncate(log_end);
            self.end = log_end;
            self.start = self.start.min(log_end);
            self.changed();
        }
    }

    /// Expires acquisition locks and delays. Returns the number of records whose lock expired.
    pub fn tick(&mut self, now: Nanos, config: &WindowConfig) -> i64 {
        if now < self.wake_at {
            return 0;
        }
        let is_expired =
            |span: &Span| matches!(&span.state, RecordState::Acquired(_, until) if *until <= now);
        let released = self.release_where(now, is_expired, config);
        self.expire_delays(now);
        let ends = self.spans.iter().filter_map(|span| match &span.state {
            RecordState::Acquired(_, until) | RecordState::Delayed(until) => Some(*until),
            RecordState::Available
            | RecordState::Parked
            | RecordState::Accepted
            | RecordState::Archiving(_)
            | RecordState::Archived => None,
        });
        self.wake_at = ends.min().unwrap_or(Nanos::MAX);
        released
    }

    /// Releases all records acquired by `member`. Returns their number.
    pub fn leave(&mut self, now: Nanos, member: &str, config: &WindowConfig) -> i64 {
        let is_owned = |span: &Span| matches!(&span.state, RecordState::Acquired(owner, _) if **owner == *member);
        self.release_where(now, is_owned, config)
    }

    /// Returns the offset ranges of the spans that match `predicate`.
    fn ranges(&self, predicate: impl Fn(&Span) -> bool) -> Vec<OffsetRange> {
        let spans = self.spans.iter().filter(|span| predicate(span));
        spans.map(|span| (span.first, span.last)).collect()
    }

    fn release_where(
        &mut self,
        now: Nanos,
        predicate: impl Fn(&Span) -> bool,
        config: &WindowConfig,
    ) -> i64 {
        let ranges = self.ranges(predicate);
        self.spans
            .edit(&ranges, |_, span| span.state = config.state_after_release(now, span.count));
        self.on_records_returned(&ranges);
        if !ranges.is_empty() {
            self.changed();
        }
        ranges.iter().map(|(first, last)| last - first + 1).sum()
    }

    /// Updates the timer and key ordering after records were released, accepted or archived.
    fn on_records_returned(&mut self, ranges: &[OffsetRange]) {
        for (first, last) in ranges {
            for span in self.spans.from(*first).iter().take_while(|span| span.first <= *last) {
                if let RecordState::Delayed(until) = span.state {
                    self.wake_at = self.wake_at.min(until);
                }
            }
        }
        self.unpark(ranges);
    }

    /// For each keyed record in `ranges` that is no longer deliverable, makes the next record with
    /// the same key available.
    fn unpark(&mut self, ranges: &[OffsetRange]) {
        let mut successors: Vec<OffsetRange> = Vec::new();
        for (first, last) in ranges {
            let mut spans = self.spans.from(*first).iter().peekable();
            for at in self.keys.between(*first, *last) {
                while spans.next_if(|span| span.last < at).is_some() {}
                let is_open = spans.peek().is_some_and(|it| it.first <= at && it.state.is_open());
                let next = (!is_open).then(|| self.keys.finish(at)).flatten();
                successors.extend(next.map(|next| (next, next)));
            }
        }
        successors.sort_unstable();
        successors.dedup();
        self.spans.edit(&successors, |_, span| {
            if span.state == RecordState::Parked {
                span.state = RecordState::Available;
            }
        });
    }

    /// Forces a write even though nothing has changed.
    pub const fn force_write(&mut self) {
        self.changes += 1;
    }

    /// Records a change that must be persisted and may make more records available.
    fn changed(&mut self) {
        self.advance();
        self.spans.merge_finished();
        self.changes += 1;
        self.availability_version += 1;
    }

    /// Advances `start` past finished records.
    fn advance(&mut self) {
        let start = self.spans.pop_finished().unwrap_or(self.start);
        debug_assert!(
            (self.start..=self.end).contains(&start),
            "the start offset must advance within the window"
        );
        self.start = start;
        debug_assert_eq!(
            self.spans.iter().next_back().map_or(start, |span| span.last + 1),
            self.end,
            "the spans must end at the end offset"
        );
    }

    /// Appends a span from `end` through `last`.
    fn extend(&mut self, last: i64, count: u16, state: RecordState) {
        if last < self.end {
            return;
        }
        self.spans.push(Span { first: self.end, last, count, state });
        self.end = last + 1;
    }
}

impl WindowConfig {
    /// Returns the state of a record that is released after `count` deliveries.
    fn state_after_release(&self, now: Nanos, count: u16) -> RecordState {
        if count >= self.delivery_count_limit {
            return self.archive_state(ArchiveReason::Exceeded);
        }
        if self.redelivery_backoff.is_zero() {
            return RecordState::Available;
        }
        let times = 1_u32.checked_shl(u32::from(count.saturating_sub(1))).unwrap_or(u32::MAX);
        RecordState::Delayed(
            now + self.redelivery_backoff.saturating_mul(times).min(self.redelivery_backoff_max),
        )
    }

    /// Returns the state of a record that will not be delivered again.
    fn archive_state(&self, reason: ArchiveReason) -> RecordState {
        if self.has_dead_letters { RecordState::Archiving(reason) } else { RecordState::Archived }
    }

    /// Returns how many records of a batch may be delivered together after `count` earlier
    /// deliveries; `None` means no limit. Smaller portions keep one bad record from exhausting its
    /// neighbors' delivery attempts.
    fn portion(&self, count: u16, batch_records: i64) -> Option<i64> {
        let whole = self.delivery_count_limit.div_ceil(2).max(2);
        if count < whole || count >= self.delivery_count_limit {
            return None;
        }
        if count + 1 == self.delivery_count_limit {
            return Some(1);
        }
        let halvings = u32::from(count - whole + 1).min(62);
        Some((batch_records >> halvings).max(1))
    }
}

#[cfg(test)]
mod tests;
