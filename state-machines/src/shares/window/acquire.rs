//! Acquires records for a member in offset order, so released records come before new ones.

use std::ops::ControlFlow;
use std::sync::Arc;

use runtime::Nanos;

use super::spans::OffsetRange;
use super::{RecordState, Window, WindowConfig};

/// The offset range of a batch, or of a single record, that was read from the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Batch {
    pub first: i64,
    pub last: i64,
    /// The batch holds records for members: it is neither a transaction marker nor part of an
    /// aborted transaction.
    pub is_deliverable: bool,
    /// The range had no available records when it was read, so it was not decoded.
    pub is_skipped: bool,
    /// The hash of the key, if this is a single record and the group orders by key.
    pub key: Option<u64>,
    /// The byte range of this single record among the records of its batch.
    pub bytes: (u32, u32),
    /// The earliest time at which the record may be delivered.
    pub not_before: Option<Nanos>,
}

impl Batch {
    /// Describes a whole batch.
    pub const fn whole(first: i64, last: i64, is_deliverable: bool) -> Self {
        Self {
            first,
            last,
            is_deliverable,
            is_skipped: false,
            key: None,
            bytes: (0, 0),
            not_before: None,
        }
    }

    /// Describes a range that was not decoded.
    pub const fn skipped(first: i64, last: i64) -> Self {
        Self { is_skipped: true, ..Self::whole(first, last, true) }
    }
}

/// A member's request to acquire records.
#[derive(Debug, Clone)]
pub struct AcquireRequest {
    pub member: Arc<str>,
    /// The number of records requested.
    pub records: i64,
    /// Treat `records` as a strict limit. Otherwise the last batch is acquired whole.
    pub strict_limit: bool,
}

/// A range of records acquired by a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcquiredRecords {
    pub first: i64,
    pub last: i64,
    /// The delivery count, including this delivery.
    pub count: u16,
}

/// The state of one acquisition in progress.
struct Acquisition<'a> {
    now: Nanos,
    request: &'a AcquireRequest,
    config: &'a WindowConfig,
    until: Nanos,
    taken: Vec<AcquiredRecords>,
    records: i64,
    /// No record is available up to this offset.
    passed: i64,
    /// The ranges below `end` to update, and (in `changes`) their new state and delivery count.
    ranges: Vec<OffsetRange>,
    changes: Vec<(RecordState, u16)>,
}

impl Acquisition<'_> {
    fn add(&mut self, first: i64, last: i64, count: u16) {
        self.records += last - first + 1;
        match self.taken.last_mut() {
            Some(before) if before.last + 1 == first && before.count == count => before.last = last,
            _ => self.taken.push(AcquiredRecords { first, last, count }),
        }
    }

    fn change(&mut self, (first, last): OffsetRange, change: (RecordState, u16)) {
        match (self.ranges.last_mut(), self.changes.last()) {
            (Some(before), Some(same)) if before.1 + 1 == first && *same == change => {
                before.1 = last;
            }
            _ => {
                self.ranges.push((first, last));
                self.changes.push(change);
            }
        }
    }

    fn is_enough(&self) -> bool {
        self.records >= self.request.records
    }
}

impl Window {
    /// Acquires records from `batches`, which are the consecutive batches starting at `from`. The
    /// iterator is consumed only as far as needed.
    pub fn acquire(
        &mut self,
        now: Nanos,
        request: &AcquireRequest,
        (from, batches): (i64, impl Iterator<Item = Batch>),
        config: &WindowConfig,
    ) -> Vec<AcquiredRecords> {
        let until = now + config.lock_duration;
        let mut acquisition = Acquisition {
            now,
            request,
            config,
            until,
            taken: Vec::new(),
            records: 0,
            passed: -1,
            ranges: Vec::new(),
            changes: Vec::new(),
        };
        let mut at = from.max(self.start);
        for batch in batches {
            if at > self.end {
                break;
            }
            if batch.last <= acquisition.passed && batch.first <= at {
                at = at.max(batch.last + 1);
                continue;
            }
            // Compaction has removed the offsets before this batch.
            self.archive_gap(at, batch.first - 1);
            at = at.max(batch.first);
            if batch.is_skipped {
                // Records that became available after the read are left for the next fetch.
            } else if !batch.is_deliverable {
                self.archive_gap(at, batch.last);
            } else if self.acquire_batch(at, &batch, &mut acquisition).is_break() {
                break;
            }
            at = at.max(batch.last + 1);
            if acquisition.is_enough() {
                break;
            }
        }
        let changes = &acquisition.changes;
        self.spans.edit(&acquisition.ranges, |number, span| {
            (span.state, span.count) = changes[number].clone();
        });
        if !acquisition.taken.is_empty() {
            self.last_acquired_at = now;
            self.wake_at = self.wake_at.min(until);
        }
        acquisition.taken
    }

    /// Archives the offsets `first..=last`, which hold no deliverable records.
    fn archive_gap(&mut self, first: i64, last: i64) {
        if first > last {
            return;
        }
        let before = (self.end, self.start);
        let mut any = false;
        if first < self.end {
            self.spans.edit(&[(first, last.min(self.end - 1))], |_, span| {
                if matches!(
                    span.state,
                    RecordState::Available | RecordState::Delayed(_) | RecordState::Parked
                ) {
                    span.state = RecordState::Archived;
                    any = true;
                }
            });
        }
        self.unpark(&[(first, last)]);
        self.extend(last, 0, RecordState::Archived);
        if any || before != (self.end, self.start) {
            self.changed();
        }
    }

    /// Defers a single record whose delivery time is in the future or whose key has an earlier
    /// unfinished record. Returns whether it did.
    fn defer(
        &mut self,
        at: i64,
        count: u16,
        batch: &Batch,
        acquisition: &mut Acquisition<'_>,
    ) -> bool {
        let state = if batch.key.is_some_and(|key| self.keys.must_wait(key, at, batch.bytes)) {
            RecordState::Parked
        } else if let Some(until) =
            batch.not_before.filter(|it| *it > acquisition.now && count == 0)
        {
            self.wake_at = self.wake_at.min(until);
            RecordState::Delayed(until)
        } else {
            return false;
        };
        if at < self.end {
            acquisition.change((at, at), (state, count));
        } else {
            self.extend(at, 0, state);
        }
        true
    }

    /// Acquires the available records of `batch`, starting at offset `at`.
    fn acquire_batch(
        &mut self,
        mut at: i64,
        batch: &Batch,
        acquisition: &mut Acquisition<'_>,
    ) -> ControlFlow<()> {
        let batch_records = batch.last - batch.first + 1;
        while at <= batch.last {
            let (part_last, count) = if at < self.end {
                let Some(span) = self.spans.from(at).first() else {
                    return ControlFlow::Break(());
                };
                if span.first > at {
                    // `start` advanced while batches were skipped, and the records before it are
                    // finished.
                    at = span.first;
                    continue;
                }
                let part_last = span.last.min(batch.last);
                if span.state != RecordState::Available {
                    acquisition.passed = span.last;
                    at = part_last + 1;
                    continue;
                }
                (part_last, span.count)
            } else {
                // Even a large batch must not exceed the window's capacity.
                let capacity = self.capacity(acquisition.config);
                if capacity <= 0 {
                    return ControlFlow::Break(());
                }
                (batch.last.min(at + capacity - 1), 0)
            };
            if self.defer(at, count, batch, acquisition) {
                at += 1;
                continue;
            }
            let mut records = part_last - at + 1;
            let portion = acquisition.config.portion(count, batch_records);
            if let Some(portion) = portion {
                if acquisition.records > 0 {
                    // A limited portion is delivered in a response of its own.
                    return ControlFlow::Break(());
                }
                records = records.min(portion);
            }
            if acquisition.request.strict_limit {
                records = records.min(acquisition.request.records - acquisition.records);
            }
            let last = at + records - 1;
            let state =
                RecordState::Acquired(Arc::clone(&acquisition.request.member), acquisition.until);
            if at < self.end {
                acquisition.change((at, last), (state, count + 1));
            } else {
                self.extend(last, 1, state);
            }
            acquisition.add(at, last, count + 1);
            if portion.is_some() || acquisition.request.strict_limit && acquisition.is_enough() {
                return ControlFlow::Break(());
            }
            at = last + 1;
        }
        ControlFlow::Continue(())
    }
}
