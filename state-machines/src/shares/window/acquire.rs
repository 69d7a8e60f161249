//! Handing records out: what was given back first, then what is new, in the order of the log.

use std::ops::ControlFlow;
use std::sync::Arc;

use runtime::Nanos;

use super::spans::Place;
use super::{Rules, State, Window};

/// What was read of the log: a batch, by its offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Batch {
    pub first: i64,
    pub last: i64,
    /// There is something in it for members: it neither marks the end of a transaction nor belongs to one that failed.
    pub counts: bool,
    /// Nothing of it was free when these were read, so nobody has looked into it.
    pub is_closed: bool,
    /// A hash of the key, if this is one record and the group has those of a key one after the other.
    pub key: Option<u64>,
    /// Where this one record begins and ends among those of its batch.
    pub bytes: (u32, u32),
    /// Nobody gets it before then.
    pub not_before: Option<Nanos>,
}

impl Batch {
    /// A whole batch.
    pub const fn whole(first: i64, last: i64, counts: bool) -> Self {
        Self { first, last, counts, is_closed: false, key: None, bytes: (0, 0), not_before: None }
    }

    /// Nobody has looked into it.
    pub const fn closed(first: i64, last: i64) -> Self {
        Self { is_closed: true, ..Self::whole(first, last, true) }
    }
}

/// Who wants how much.
#[derive(Debug, Clone)]
pub struct Ask {
    pub member: Arc<str>,
    /// How many records.
    pub records: i64,
    /// No more than that; else the last batch is handed out whole.
    pub exactly: bool,
}

/// Records that a member has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acquired {
    pub first: i64,
    pub last: i64,
    /// How often they were handed out, this time included.
    pub count: u16,
}

/// What one request gets.
struct Taking<'a> {
    now: Nanos,
    ask: &'a Ask,
    rules: &'a Rules,
    until: Nanos,
    taken: Vec<Acquired>,
    records: i64,
    /// Nothing is free up to there, as far as is known.
    passed: i64,
    /// What changes before the end, and into what: state and count.
    places: Vec<Place>,
    changes: Vec<(State, u16)>,
}

impl Taking<'_> {
    fn add(&mut self, first: i64, last: i64, count: u16) {
        self.records += last - first + 1;
        match self.taken.last_mut() {
            Some(before) if before.last + 1 == first && before.count == count => before.last = last,
            _ => self.taken.push(Acquired { first, last, count }),
        }
    }

    fn change(&mut self, (first, last): Place, change: (State, u16)) {
        match (self.places.last_mut(), self.changes.last()) {
            (Some(before), Some(same)) if before.1 + 1 == first && *same == change => {
                before.1 = last;
            }
            _ => {
                self.places.push((first, last));
                self.changes.push(change);
            }
        }
    }

    fn is_enough(&self) -> bool {
        self.records >= self.ask.records
    }
}

impl Window {
    /// Hands out records of `batches`, which are the next ones from `from` on, in order. No more of them are looked at than
    /// are needed.
    pub fn acquire(
        &mut self,
        now: Nanos,
        ask: &Ask,
        (from, batches): (i64, impl Iterator<Item = Batch>),
        rules: &Rules,
    ) -> Vec<Acquired> {
        let until = now + rules.lock;
        let mut taking = Taking {
            now,
            ask,
            rules,
            until,
            taken: Vec::new(),
            records: 0,
            passed: -1,
            places: Vec::new(),
            changes: Vec::new(),
        };
        let mut at = from.max(self.start);
        for batch in batches {
            if at > self.end {
                break;
            }
            if batch.last <= taking.passed && batch.first <= at {
                at = at.max(batch.last + 1);
                continue;
            }
            // Compaction has taken what was here.
            self.pass_over(at, batch.first - 1);
            at = at.max(batch.first);
            if batch.is_closed {
                // Whatever has become free meanwhile is looked at the next time.
            } else if !batch.counts {
                self.pass_over(at, batch.last);
            } else if self.take(at, &batch, &mut taking).is_break() {
                break;
            }
            at = at.max(batch.last + 1);
            if taking.is_enough() {
                break;
            }
        }
        let changes = &taking.changes;
        self.spans.edit(&taking.places, |number, span| {
            (span.state, span.count) = changes[number].clone();
        });
        if !taking.taken.is_empty() {
            self.handed_at = now;
            self.wake_at = self.wake_at.min(until);
        }
        taking.taken
    }

    /// There is nothing for anybody between two offsets.
    fn pass_over(&mut self, first: i64, last: i64) {
        if first > last {
            return;
        }
        let before = (self.end, self.start);
        let mut any = false;
        if first < self.end {
            self.spans.edit(&[(first, last.min(self.end - 1))], |_, span| {
                if matches!(span.state, State::Available | State::Resting(_) | State::Parked) {
                    span.state = State::Archived;
                    any = true;
                }
            });
        }
        self.unpark(&[(first, last)]);
        self.extend(last, 0, State::Archived);
        if any || before != (self.end, self.start) {
            self.changed();
        }
    }

    /// Whether a record must wait, for its time or for others of its key. Only single records do.
    fn put_off(&mut self, at: i64, count: u16, batch: &Batch, taking: &mut Taking<'_>) -> bool {
        let state = if batch.key.is_some_and(|key| self.keys.must_wait(key, at, batch.bytes)) {
            State::Parked
        } else if let Some(until) = batch.not_before.filter(|it| *it > taking.now && count == 0) {
            self.wake_at = self.wake_at.min(until);
            State::Resting(until)
        } else {
            return false;
        };
        if at < self.end {
            taking.change((at, at), (state, count));
        } else {
            self.extend(at, 0, state);
        }
        true
    }

    /// Takes what is free of a batch, from `at` on.
    fn take(&mut self, mut at: i64, batch: &Batch, taking: &mut Taking<'_>) -> ControlFlow<()> {
        let batch_records = batch.last - batch.first + 1;
        while at <= batch.last {
            let (part_last, count) = if at < self.end {
                let Some(span) = self.spans.from(at).first() else {
                    return ControlFlow::Break(());
                };
                if span.first > at {
                    // Start has moved on while batches were passed over: what is before it is done.
                    at = span.first;
                    continue;
                }
                let part_last = span.last.min(batch.last);
                if span.state != State::Available {
                    taking.passed = span.last;
                    at = part_last + 1;
                    continue;
                }
                (part_last, span.count)
            } else {
                // However large a batch is, the window is not larger.
                let room = self.room(taking.rules);
                if room <= 0 {
                    return ControlFlow::Break(());
                }
                (batch.last.min(at + room - 1), 0)
            };
            if self.put_off(at, count, batch, taking) {
                at += 1;
                continue;
            }
            let mut records = part_last - at + 1;
            let portion = taking.rules.portion(count, batch_records);
            if let Some(portion) = portion {
                if taking.records > 0 {
                    // It goes alone.
                    return ControlFlow::Break(());
                }
                records = records.min(portion);
            }
            if taking.ask.exactly {
                records = records.min(taking.ask.records - taking.records);
            }
            let last = at + records - 1;
            let state = State::Acquired(Arc::clone(&taking.ask.member), taking.until);
            if at < self.end {
                taking.change((at, last), (state, count + 1));
            } else {
                self.extend(last, 1, state);
            }
            taking.add(at, last, count + 1);
            if portion.is_some() || taking.ask.exactly && taking.is_enough() {
                return ControlFlow::Break(());
            }
            at = last + 1;
        }
        ControlFlow::Continue(())
    }
}
