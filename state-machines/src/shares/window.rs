//! What a share group knows of one partition: which records are whose, and which are done. A value that does nothing by
//! itself: it is told the time and what arrived.
//!
//! ```text
//!   finished │ accepted  a's   available  a's   archived  b's │ nobody has seen these
//!            ▲ start                                          ▲ end
//! ```
//! Records that lie one after the other and are in the same state are one [`Span`]; between start and end there is no hole.
//! Start moves over what is finished, end with what is handed out, and both only upwards.
//!
//! What changes counts at once: a record that was accepted is never handed out again, even before that is written. Should
//! writing fail, the whole value is thrown away and read again, and who waits for an answer is told so.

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

/// What a group has settled for its records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rules {
    /// For how long a record is its member's own.
    pub lock: Duration,
    /// How often a record is handed out at most.
    pub deliveries_max: u16,
    /// How many offsets may lie between the first record that is not finished and the end, as in Kafka. Any number where records
    /// are meant to wait: one of them would stop all others.
    pub width_max: Option<i64>,
    /// How many records may be unfinished.
    pub open_max: i64,
    /// Whether locks may be renewed.
    pub renews: bool,
    /// Whether records that are given up are copied before they count as archived.
    pub has_dead_letters: bool,
    /// How long a record that came back rests before its second delivery, and at most before a later one: each rest is twice as
    /// long as the one before.
    pub rest: Duration,
    pub rest_max: Duration,
}

/// What may become of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Available,
    /// Nobody gets it before then.
    Resting(Nanos),
    /// An earlier record of its key is not finished.
    Parked,
    /// It is a member's own until then.
    Acquired(Arc<str>, Nanos),
    Accepted,
    /// Nobody gets it any more; it is to be copied to the dead letters.
    Archiving(Reason),
    Archived,
}

impl State {
    const fn is_finished(&self) -> bool {
        matches!(self, Self::Accepted | Self::Archived)
    }

    /// Whether somebody may still get it, or has it.
    const fn is_open(&self) -> bool {
        !matches!(self, Self::Accepted | Self::Archived | Self::Archiving(_))
    }
}

/// Why a record is given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// A member did not want it.
    Rejected,
    /// It was handed out too often.
    Exceeded,
    /// An earlier leader knew; it is not written down.
    Unknown,
}

/// Records that are given up and to be copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dead {
    pub first: i64,
    pub last: i64,
    pub count: u16,
    pub reason: Reason,
}

impl Dead {
    /// Whether a member did not want them, where records are handed out `deliveries_max` times at most.
    pub const fn is_rejected(&self, deliveries_max: u16) -> bool {
        match self.reason {
            Reason::Rejected => true,
            Reason::Exceeded => false,
            Reason::Unknown => self.count < deliveries_max,
        }
    }
}

/// What must survive, in the words of its record.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Kept {
    pub start: i64,
    pub batches: Vec<StateBatch>,
}

impl Kept {
    /// How many records between start and end are finished.
    pub fn finished(&self) -> i64 {
        self.count(|state| matches!(state, ACCEPTED | ARCHIVED))
    }

    /// How many are given up and not yet copied to the dead letters.
    pub fn archiving(&self) -> i64 {
        self.count(|state| state == ARCHIVING)
    }

    fn count(&self, which: impl Fn(i8) -> bool) -> i64 {
        let those = self.batches.iter().filter(|batch| which(batch.delivery_state));
        those.map(|batch| batch.last_offset - batch.first_offset + 1).sum()
    }
}

/// The states of records, as they are written.
const AVAILABLE: i8 = 0;
const ACCEPTED: i8 = 2;
const ARCHIVING: i8 = 3;
const ARCHIVED: i8 = 4;

/// However records are given up and finished in turn, what must be written stays small.
const SPANS_MAX: usize = 10_000;

/// For so long after one answer the next one may wait to be larger,
const GATHER_MAX: Duration = Duration::from_millis(5);
/// while it has less than one part in so many of what members have in flight.
const GATHER_PART: i64 = 3;

/// The offset of a record, and where it lies: see [`Batch::bytes`].
pub type Seen = (i64, (u32, u32));

/// See the module.
#[derive(Debug, Clone)]
pub struct Window {
    start: i64,
    end: i64,
    /// Offsets before this may have been handed out by an earlier leader, though they are not before `end`.
    inherited_end: i64,
    /// Where the log begins, as far as is known. Before that, only dead letters are left to be written.
    log_start: i64,
    spans: Spans,
    /// No lock ends before.
    wake_at: Nanos,
    /// When somebody last got records.
    handed_at: Nanos,
    /// Rises with everything that must be written.
    changes: u64,
    /// Rises when there may be more to hand out than before.
    openings: u64,
    /// Which records are not finished, by their keys, where these are kept in order.
    keys: Keys,
}

impl Window {
    /// As it was written.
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
            // What is not mentioned was never handed out.
            window.extend(first - 1, 0, State::Available);
            let count = u16::try_from(batch.delivery_count).unwrap_or(0);
            window.extend(batch.last_offset, count, state);
        }
        window.advance();
        window.changes = 0;
        window
    }

    /// The same behind another window, of a log that ends at `log_end`: members may have records of which nothing is written.
    pub fn inherited(self, log_end: i64) -> Self {
        Self { inherited_end: log_end, ..self }
    }

    /// What must survive. Who has a record now is not written: after a crash it is available again.
    pub fn keep(&self) -> Kept {
        let mut batches: Vec<StateBatch> = Vec::new();
        for span in self.spans.iter() {
            let (delivery_state, count) = match &span.state {
                State::Available | State::Resting(_) | State::Parked => (AVAILABLE, span.count),
                // This time counts when it has an end.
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

    /// Rises with everything that must be written.
    pub const fn changes(&self) -> u64 {
        self.changes
    }

    /// Rises when there may be more to hand out than before.
    pub const fn openings(&self) -> u64 {
        self.openings
    }

    /// When [`Self::tick`] may have something to do.
    pub const fn wake_at(&self) -> Nanos {
        self.wake_at
    }

    /// How many records members have now.
    pub fn acquired(&self) -> i64 {
        let held = self.spans.iter().filter(|span| matches!(span.state, State::Acquired(..)));
        held.map(Span::records).sum()
    }

    /// When the next lock ends, if any record is a member's now.
    pub fn first_lock(&self) -> Option<Nanos> {
        let until = |span: &Span| match span.state {
            State::Acquired(_, until) => Some(until),
            _ => None,
        };
        self.spans.iter().filter_map(until).min()
    }

    /// Whether a record that came back rests before its next delivery.
    pub fn has_rests(&self) -> bool {
        self.spans.iter().any(|span| span.count > 0 && matches!(span.state, State::Resting(_)))
    }

    /// Whether so many dead letters are to be remembered that soon no new records are handed out.
    pub fn is_crowded(&self) -> bool {
        let letters = self.spans.iter().filter(|span| matches!(span.state, State::Archiving(_)));
        self.spans.len() >= SPANS_MAX / 2 && letters.count() >= SPANS_MAX / 4
    }

    /// Records that are to be copied to the dead letters.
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

    /// These are copied, or there is nothing to copy: they are done.
    pub fn archived(&mut self, dead: &[Dead]) {
        let places: Vec<Place> = dead.iter().map(|it| (it.first, it.last)).collect();
        self.spans.edit(&places, |_, span| {
            if matches!(span.state, State::Archiving(_)) {
                span.state = State::Archived;
            }
        });
        self.changed();
    }

    /// Where there is something to hand out: what was given back first, then what is new, as far as there is room.
    pub fn next(&self, rules: &Rules) -> Option<i64> {
        let free = self.spans.iter().find(|span| span.state == State::Available);
        free.map(|span| span.first).or_else(|| (self.room(rules) > 0).then_some(self.end))
    }

    /// Until when a member that wants so many records had better wait for more room, in a log that ends at `log_end`.
    ///
    /// In key order each acknowledgement frees an odd part of a full window. Handed out at once, parts are split and never joined,
    /// until answers have a few records each: TCP's silly window syndrome (RFC 813), and the same cure.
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

    /// How many offsets are worth reading at `from`, for so many records. Those that have waited lie scattered among the known ones.
    pub fn reach(&self, from: i64, wanted: i64, rules: &Rules) -> i64 {
        let near = from + 2 * rules.open_max;
        if self.end <= near {
            return (self.end - from).max(0) + wanted;
        }
        self.free(from, near).last().map_or(1, |(_, last)| last - from + 1)
    }

    /// The group's settings have changed: records that rest are looked at again.
    pub fn end_rests(&mut self) {
        self.wake(Nanos::MAX);
    }

    fn wake(&mut self, now: Nanos) {
        let is_rested = |span: &Span| matches!(span.state, State::Resting(until) if until <= now);
        let rested = self.places(is_rested);
        self.spans.edit(&rested, |_, span| span.state = State::Available);
        self.openings += u64::from(!rested.is_empty());
    }

    /// What may be handed out between two offsets.
    pub fn free(&self, first: i64, last: i64) -> Vec<Place> {
        let spans = self.spans.from(first).iter().take_while(|span| span.first <= last);
        let known = spans.filter(|span| span.state == State::Available);
        let new = (last >= self.end).then_some((self.end.max(first), last));
        known.map(|span| (span.first.max(first), span.last.min(last))).chain(new).collect()
    }

    /// Where the bytes of free records are among those of their batch, if all of them were seen before.
    pub fn seen(&self, free: &[Place]) -> Option<Vec<Seen>> {
        let mut offsets = free.iter().flat_map(|(first, last)| *first..=*last);
        offsets.try_fold(Vec::new(), |mut seen, offset| {
            seen.push((offset, self.keys.bytes(offset)?));
            Some(seen)
        })
    }

    /// How many new records may be handed out. What waits to be copied to the dead letters takes no room, or a queue that cannot
    /// be written to would hold the group up.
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

    /// The log now begins and ends there: what it has lost is nobody's any more. What was given up still gets its letter.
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
            // Only a log whose newest records were lost is shorter than what was read of it.
            self.spans.clip(log_end);
            self.end = log_end;
            self.start = self.start.min(log_end);
            self.changed();
        }
    }

    /// The time has come for locks to end. Says for how many records.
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

    /// A member is gone: what it has is given back. Says how many records.
    pub fn leave(&mut self, now: Nanos, member: &str, rules: &Rules) -> i64 {
        let is_its =
            |span: &Span| matches!(&span.state, State::Acquired(owner, _) if **owner == *member);
        self.give_back(now, is_its, rules)
    }

    /// The spans that are meant, by their first and last offsets.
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

    /// Records were given back, finished or given up.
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

    /// Keys whose records in some places nobody gets any more go on with their next ones.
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

    /// Has it written down though nothing has changed.
    pub const fn write_again(&mut self) {
        self.changes += 1;
    }

    /// Something must be written, and somebody may get more than before.
    fn changed(&mut self) {
        self.advance();
        self.spans.join_finished();
        self.changes += 1;
        self.openings += 1;
    }

    /// Start moves over what is finished.
    fn advance(&mut self) {
        self.start = self.spans.pass_finished().unwrap_or(self.start);
    }

    /// Adds what lies between the end and `last`.
    fn extend(&mut self, last: i64, count: u16, state: State) {
        if last < self.end {
            return;
        }
        self.spans.push(Span { first: self.end, last, count, state });
        self.end = last + 1;
    }
}

impl Rules {
    /// What becomes of a record that was handed out `count` times and comes back.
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

    /// What becomes of a record that nobody gets any more.
    fn given_up(&self, reason: Reason) -> State {
        if self.has_dead_letters { State::Archiving(reason) } else { State::Archived }
    }

    /// How many records of a batch are handed out together that were handed out `count` times before; `None`: as many as
    /// there are. So one bad record does not take its neighbours along.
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
