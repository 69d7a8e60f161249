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
use spans::{Span, Spans};

mod acknowledge;
mod acquire;
mod keys;
mod spans;

pub use acknowledge::{Acknowledged, Wrong};
pub use acquire::{Acquired, Ask, Batch};
pub use spans::Place;

/// A share group's settings for delivering records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rules {
    /// The duration of an acquisition lock.
    pub lock: Duration,
    /// The maximum number of delivery attempts for a record.
    pub deliveries_max: u16,
    /// The maximum distance in offsets from the first unfinished record to `end`, as in Kafka.
    /// `None` if records may be delayed on purpose, because one delayed record would then block all
    /// others.
    pub width_max: Option<i64>,
    /// The maximum number of unfinished records.
    pub open_max: i64,
    /// Whether acquisition locks may be renewed.
    pub renews: bool,
    /// Whether rejected and undeliverable records are copied to a dead-letter queue before they are
    /// archived.
    pub has_dead_letters: bool,
    /// The initial and the maximum delay before a released record is redelivered. The delay doubles
    /// with each delivery.
    pub rest: Duration,
    pub rest_max: Duration,
}

/// The delivery state of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Available,
    /// Not deliverable until this time: in redelivery backoff, or scheduled for later delivery.
    Resting(Nanos),
    /// Waiting for an earlier record with the same key to finish.
    Parked,
    /// Locked by this member until this time.
    Acquired(Arc<str>, Nanos),
    Accepted,
    /// No longer deliverable, and waiting to be copied to the dead-letter queue.
    Archiving(Reason),
    Archived,
}

impl State {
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
pub enum Reason {
    /// A member rejected the record.
    Rejected,
    /// The record reached the delivery count limit.
    Exceeded,
    /// The record was restored from a snapshot, which does not store the reason.
    Unknown,
}

/// A range of records that are waiting to be copied to the dead-letter queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dead {
    pub first: i64,
    pub last: i64,
    pub count: u16,
    pub reason: Reason,
}

impl Dead {
    /// Whether a member rejected the records. If the reason is unknown, it is inferred from the
    /// delivery count limit.
    pub const fn is_rejected(&self, deliveries_max: u16) -> bool {
        match self.reason {
            Reason::Rejected => true,
            Reason::Exceeded => false,
            Reason::Unknown => self.count < deliveries_max,
        }
    }
}

/// The persistent state of a share-partition: its start offset and state batches.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Kept {
    pub start: i64,
    pub batches: Vec<StateBatch>,
}

impl Kept {
    /// Returns the number of accepted or archived records at or after the start offset.
    pub fn finished(&self) -> i64 {
        self.count(|state| matches!(state, ACCEPTED | ARCHIVED))
    }

    /// Returns the number of records waiting to be copied to the dead-letter queue.
    pub fn archiving(&self) -> i64 {
        self.count(|state| state == ARCHIVING)
    }

    fn count(&self, which: impl Fn(i8) -> bool) -> i64 {
        let those = self.batches.iter().filter(|batch| which(batch.delivery_state));
        those.map(|batch| batch.last_offset - batch.first_offset + 1).sum()
    }
}

/// The delivery state codes of a persisted state batch.
const AVAILABLE: i8 = 0;
const ACCEPTED: i8 = 2;
const ARCHIVING: i8 = 3;
const ARCHIVED: i8 = 4;

/// Limits the number of spans, so that a snapshot stays small however record states alternate.
const SPANS_MAX: usize = 10_000;

/// How long after one acquisition the next response may be delayed to accumulate records.
const GATHER_MAX: Duration = Duration::from_millis(5);
/// A response is delayed while it would hold less than 1/`GATHER_PART` of the acquired records.
const GATHER_PART: i64 = 3;

/// A record's offset and its byte range within its batch; see [`Batch::bytes`].
pub type Seen = (i64, (u32, u32));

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
    handed_at: Nanos,
    /// Incremented by every change that must be persisted.
    changes: u64,
    /// Incremented whenever more records may have become available.
    openings: u64,
    /// The unfinished records by key, used if the group orders by key.
    keys: Keys,
}

impl Window {
    /// Restores a window from a snapshot.
    pub fn restore(kept: &Kept) -> Self {
        let start = kept.start;
        let mut window = Self {
            start,
            end: start,
            inherited_end: start,
            log_start: 0,
            spans: Spans::default(),
            wake_at: Nanos::MAX,
            handed_at: Nanos::ZERO,
            changes: 0,
            openings: 0,
            keys: Keys::default(),
        };
        for batch in &kept.batches {
            let state = match batch.delivery_state {
                ACCEPTED => State::Accepted,
                ARCHIVING => State::Archiving(Reason::Unknown),
                ARCHIVED => State::Archived,
                _ => State::Available,
            };
            let first = batch.first_offset.max(window.end);
            if batch.last_offset < first {
                continue;
            }
            // Offsets that the snapshot omits were never delivered.
            window.extend(first - 1, 0, State::Available);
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
    pub fn keep(&self) -> Kept {
        let mut batches: Vec<StateBatch> = Vec::new();
        for span in self.spans.iter() {
            let (delivery_state, count) = match &span.state {
                State::Available | State::Resting(_) | State::Parked => (AVAILABLE, span.count),
                // The current delivery is not counted until it is acknowledged or its lock expires.
                State::Acquired(..) => (AVAILABLE, span.count.saturating_sub(1)),
                State::Accepted => (ACCEPTED, span.count),
                State::Archiving(_) => (ARCHIVING, span.count),
                State::Archived => (ARCHIVED, span.count),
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
        Kept { start: self.start, batches }
    }

    /// Returns a counter of the changes that must be persisted.
    pub const fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns a counter that is incremented whenever more records may have become available.
    pub const fn openings(&self) -> u64 {
        self.openings
    }

    /// Returns when [`Self::tick`] must next be called.
    pub const fn wake_at(&self) -> Nanos {
        self.wake_at
    }

    /// Returns the number of currently acquired records.
    pub fn acquired(&self) -> i64 {
        let held = self.spans.iter().filter(|span| matches!(span.state, State::Acquired(..)));
        held.map(Span::records).sum()
    }

    /// Returns when the next acquisition lock expires, if any record is acquired.
    pub fn first_lock(&self) -> Option<Nanos> {
        let until = |span: &Span| match span.state {
            State::Acquired(_, until) => Some(until),
            _ => None,
        };
        self.spans.iter().filter_map(until).min()
    }

    /// Whether any record is in redelivery backoff.
    pub fn has_rests(&self) -> bool {
        self.spans.iter().any(|span| span.count > 0 && matches!(span.state, State::Resting(_)))
    }

    /// Whether so many records are waiting for the dead-letter queue that acquisition will soon
    /// stop.
    pub fn is_crowded(&self) -> bool {
        let letters = self.spans.iter().filter(|span| matches!(span.state, State::Archiving(_)));
        self.spans.len() >= SPANS_MAX / 2 && letters.count() >= SPANS_MAX / 4
    }

    /// Returns the records that are waiting to be copied to the dead-letter queue.
    pub fn dead(&self) -> Vec<Dead> {
        let dead = |span: &Span| match span.state {
            State::Archiving(reason) => {
                let Span { first, last, count, .. } = *span;
                Some(Dead { first, last, count, reason })
            }
            _ => None,
        };
        self.spans.iter().filter_map(dead).collect()
    }

    /// Marks the given `Archiving` records as archived, after they were copied or dropped.
    pub fn archived(&mut self, dead: &[Dead]) {
        let places: Vec<Place> = dead.iter().map(|it| (it.first, it.last)).collect();
        self.spans.edit(&places, |_, span| {
            if matches!(span.state, State::Archiving(_)) {
                span.state = State::Archived;
            }
        });
        self.changed();
    }

    /// Returns the next offset to fetch: the first available record, or else `end` if the window
    /// has capacity.
    pub fn next(&self, rules: &Rules) -> Option<i64> {
        let free = self.spans.iter().find(|span| span.state == State::Available);
        free.map(|span| span.first).or_else(|| (self.room(rules) > 0).then_some(self.end))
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
        rules: &Rules,
    ) -> Option<Nanos> {
        let (until, room) = (self.handed_at + GATHER_MAX, self.room(rules).max(0));
        if now >= until || log_end - self.end <= room {
            return None;
        }
        let available = self.spans.iter().filter(|span| span.state == State::Available);
        let free = room + available.map(Span::records).sum::<i64>();
        (free < wanted.min(self.acquired() / GATHER_PART)).then_some(until)
    }

    /// Returns how many offsets to read at `from` to find `wanted` records. Previously delayed
    /// records are scattered across the window.
    pub fn reach(&self, from: i64, wanted: i64, rules: &Rules) -> i64 {
        let near = from + 2 * rules.open_max;
        if self.end <= near {
            return (self.end - from).max(0) + wanted;
        }
        self.free(from, near).last().map_or(1, |(_, last)| last - from + 1)
    }

    /// Makes all delayed records available, so that they are evaluated again after a change of the
    /// group's settings.
    pub fn end_rests(&mut self) {
        self.wake(Nanos::MAX);
    }

    fn wake(&mut self, now: Nanos) {
        let is_rested = |span: &Span| matches!(span.state, State::Resting(until) if until <= now);
        let rested = self.places(is_rested);
        self.spans.edit(&rested, |_, span| span.state = State::Available);
        self.openings += u64::from(!rested.is_empty());
    }

    /// Returns the available offset ranges between `first` and `last`, inclusive.
    pub fn free(&self, first: i64, last: i64) -> Vec<Place> {
        let spans = self.spans.from(first).iter().take_while(|span| span.first <= last);
        let known = spans.filter(|span| span.state == State::Available);
        let new = (last >= self.end).then_some((self.end.max(first), last));
        known.map(|span| (span.first.max(first), span.last.min(last))).chain(new).collect()
    }

    /// Returns the byte ranges of the records in `free` within their batch, if all were noted
    /// earlier.
    pub fn seen(&self, free: &[Place]) -> Option<Vec<Seen>> {
        let mut offsets = free.iter().flat_map(|(first, last)| *first..=*last);
        offsets.try_fold(Vec::new(), |mut seen, offset| {
            seen.push((offset, self.keys.bytes(offset)?));
            Some(seen)
        })
    }

    /// Returns how many new records may be acquired. Records waiting for the dead-letter queue are
    /// not counted, so that an unavailable queue does not block the group.
    fn room(&self, rules: &Rules) -> i64 {
        if self.spans.len() >= SPANS_MAX {
            return 0;
        }
        let room = rules.open_max - self.spans.open();
        let Some(width_max) = rules.width_max else { return room };
        let oldest = self.spans.iter().find(|span| span.state.is_open());
        let oldest = oldest.map_or(self.end, |span| span.first);
        room.min(width_max - (self.end - oldest))
    }

    /// Adjusts the window to the log's start and end offsets. Deleted records are archived, but
    /// `Archiving` records still get their dead-letter entry.
    pub fn fit(&mut self, log_start: i64, log_end: i64) {
        if self.start.max(self.log_start) < log_start {
            self.log_start = log_start;
            self.spans.edit(&[(self.start, log_start - 1)], |_, span| {
                if span.state.is_open() {
                    span.state = State::Archived;
                }
            });
            self.extend(log_start - 1, 0, State::Archived);
            self.unpark(&[(0, log_start - 1)]);
            self.changed();
        }
        if self.end > log_end.max(log_start) {
            // The log can be shorter than the window only if its newest records were lost.
            self.spans.clip(log_end);
            self.end = log_end;
            self.start = self.start.min(log_end);
            self.changed();
        }
    }

    /// Expires acquisition locks and delays. Returns the number of records whose lock expired.
    pub fn tick(&mut self, now: Nanos, rules: &Rules) -> i64 {
        if now < self.wake_at {
            return 0;
        }
        let is_over =
            |span: &Span| matches!(&span.state, State::Acquired(_, until) if *until <= now);
        let given_back = self.give_back(now, is_over, rules);
        self.wake(now);
        let ends = self.spans.iter().filter_map(|span| match &span.state {
            State::Acquired(_, until) | State::Resting(until) => Some(*until),
            State::Available
            | State::Parked
            | State::Accepted
            | State::Archiving(_)
            | State::Archived => None,
        });
        self.wake_at = ends.min().unwrap_or(Nanos::MAX);
        given_back
    }

    /// Releases all records acquired by `member`. Returns their number.
    pub fn leave(&mut self, now: Nanos, member: &str, rules: &Rules) -> i64 {
        let is_its =
            |span: &Span| matches!(&span.state, State::Acquired(owner, _) if **owner == *member);
        self.give_back(now, is_its, rules)
    }

    /// Returns the offset ranges of the spans that match `predicate`.
    fn places(&self, which: impl Fn(&Span) -> bool) -> Vec<Place> {
        let spans = self.spans.iter().filter(|span| which(span));
        spans.map(|span| (span.first, span.last)).collect()
    }

    fn give_back(&mut self, now: Nanos, which: impl Fn(&Span) -> bool, rules: &Rules) -> i64 {
        let places = self.places(which);
        self.spans.edit(&places, |_, span| span.state = rules.after(now, span.count));
        self.came_back(&places);
        if !places.is_empty() {
            self.changed();
        }
        places.iter().map(|(first, last)| last - first + 1).sum()
    }

    /// Updates the timer and key ordering after records were released, accepted or archived.
    fn came_back(&mut self, places: &[Place]) {
        for (first, last) in places {
            for span in self.spans.from(*first).iter().take_while(|span| span.first <= *last) {
                if let State::Resting(until) = span.state {
                    self.wake_at = self.wake_at.min(until);
                }
            }
        }
        self.unpark(places);
    }

    /// For each keyed record in `ranges` that is no longer deliverable, makes the next record with
    /// the same key available.
    fn unpark(&mut self, places: &[Place]) {
        let mut next_ones: Vec<Place> = Vec::new();
        for (first, last) in places {
            let mut spans = self.spans.from(*first).iter().peekable();
            for at in self.keys.between(*first, *last) {
                while spans.next_if(|span| span.last < at).is_some() {}
                let is_open = spans.peek().is_some_and(|it| it.first <= at && it.state.is_open());
                let next = (!is_open).then(|| self.keys.finish(at)).flatten();
                next_ones.extend(next.map(|next| (next, next)));
            }
        }
        next_ones.sort_unstable();
        next_ones.dedup();
        self.spans.edit(&next_ones, |_, span| {
            if span.state == State::Parked {
                span.state = State::Available;
            }
        });
    }

    /// Forces a write even though nothing has changed.
    pub const fn write_again(&mut self) {
        self.changes += 1;
    }

    /// Records a change that must be persisted and may make more records available.
    fn changed(&mut self) {
        self.advance();
        self.spans.join_finished();
        self.changes += 1;
        self.openings += 1;
    }

    /// Advances `start` past finished records.
    fn advance(&mut self) {
        self.start = self.spans.pass_finished().unwrap_or(self.start);
    }

    /// Appends a span from `end` through `last`.
    fn extend(&mut self, last: i64, count: u16, state: State) {
        if last < self.end {
            return;
        }
        self.spans.push(Span { first: self.end, last, count, state });
        self.end = last + 1;
    }
}

impl Rules {
    /// Returns the state of a record that is released after `count` deliveries.
    fn after(&self, now: Nanos, count: u16) -> State {
        if count >= self.deliveries_max {
            return self.given_up(Reason::Exceeded);
        }
        if self.rest.is_zero() {
            return State::Available;
        }
        let times = 1_u32.checked_shl(u32::from(count.saturating_sub(1))).unwrap_or(u32::MAX);
        State::Resting(now + self.rest.saturating_mul(times).min(self.rest_max))
    }

    /// Returns the state of a record that will not be delivered again.
    fn given_up(&self, reason: Reason) -> State {
        if self.has_dead_letters { State::Archiving(reason) } else { State::Archived }
    }

    /// Returns how many records of a batch may be delivered together after `count` earlier
    /// deliveries; `None` means no limit. Smaller portions keep one bad record from exhausting its
    /// neighbors' delivery attempts.
    fn portion(&self, count: u16, batch_records: i64) -> Option<i64> {
        let whole = self.deliveries_max.div_ceil(2).max(2);
        if count < whole || count >= self.deliveries_max {
            return None;
        }
        if count + 1 == self.deliveries_max {
            return Some(1);
        }
        let halvings = u32::from(count - whole + 1).min(62);
        Some((batch_records >> halvings).max(1))
    }
}

#[cfg(test)]
mod tests;
