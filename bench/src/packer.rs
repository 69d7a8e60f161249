//! Schedules records and assigns them to batches. A pure state machine: the caller supplies the
//! time.
//!
//! At a fixed rate, the n-th record is due at `start + n / rate`, regardless of what happened to
//! earlier records. The schedule does not slip when the client cannot send, so a broker stall
//! affects the latency of every record due during it (no coordinated omission). At full speed, a
//! record is due as soon as there is capacity for it.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use runtime::Nanos;

use crate::payload::Keys;
use crate::template::{Draft, DueRecords};

/// The schedule on which records are due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// As soon as there is capacity.
    Full,
    /// A total of `rate` records per second, shared by `of` producers; this one is producer
    /// `number`.
    Fixed { rate: u64, number: u32, of: u32 },
}

impl Pace {
    /// The due time of this producer's `count`-th record in a run that begins at `start`, or `None`
    /// at full speed.
    pub(crate) fn due(self, start: Nanos, count: u64) -> Option<Nanos> {
        let Self::Fixed { rate, number, of } = self else { return None };
        let index = u128::from(count) * u128::from(of) + u128::from(number);
        let after = index * 1_000_000_000 / u128::from(rate);
        Some(start + Duration::from_nanos(u64::try_from(after).unwrap_or(u64::MAX)))
    }
}

/// One producer's share of the load.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProducerShare {
    pub(crate) pace: Pace,
    pub(crate) start: Nanos,
    pub(crate) end: Nanos,
    pub(crate) partitions: u32,
    /// The first partition used for records without keys.
    pub(crate) first_partition: u32,
    /// Number of records in a full batch.
    pub(crate) batch_records: u32,
    pub(crate) linger: Duration,
}

/// Schedules one producer's records and groups them into batches.
pub(crate) struct Packer {
    share: ProducerShare,
    keys: Option<Rc<Keys>>,
    drafts: Vec<Draft>,
    /// A generation counter per partition's draft, used to detect stale linger deadlines.
    generations: Vec<u32>,
    /// Linger deadlines in expiry order: time, partition and generation.
    deadlines: VecDeque<(Nanos, u32, u32)>,
    /// The partition for records without keys, until its current batch is closed.
    sticky: u32,
    /// Number of records added to batches so far.
    taken: u64,
}

impl Packer {
    pub(crate) fn new(share: ProducerShare, keys: Option<Rc<Keys>>) -> Self {
        let count = share.partitions as usize;
        Self {
            drafts: (0..count).map(|_| Draft::default()).collect(),
            generations: vec![0; count],
            deadlines: VecDeque::new(),
            sticky: share.first_partition % share.partitions,
            taken: 0,
            keys,
            share,
        }
    }

    /// Adds the records due at `now` to batches, closing at most `capacity` batches. Returns the
    /// next time to call, or `None` if progress depends only on capacity.
    pub(crate) fn fill(
        &mut self,
        now: Nanos,
        capacity: usize,
        closed: &mut Vec<(u32, Draft)>,
    ) -> Option<Nanos> {
        let full_at = closed.len() + capacity;
        while closed.len() < full_at {
            let due = self.next_due(now);
            if due > now || due >= self.share.end {
                break;
            }
            self.take(due, closed);
        }
        let waits = self.share.linger > Duration::ZERO || self.share.pace != Pace::Full;
        while waits && closed.len() < full_at {
            match self.deadlines.front() {
                Some(&(at, partition, generation)) if at <= now => {
                    self.deadlines.pop_front();
                    if self.generations[partition as usize] == generation {
                        self.close(partition, closed);
                    }
                }
                Some(_) | None => break,
            }
        }
        if closed.len() >= full_at {
            return None;
        }
        let due = Some(self.next_due(now)).filter(|due| *due < self.share.end && *due > now);
        let linger = self.deadlines.front().map(|&(at, ..)| at).filter(|_| waits);
        due.into_iter().chain(linger).min()
    }

    /// Closes all non-empty batches.
    pub(crate) fn flush(&mut self, closed: &mut Vec<(u32, Draft)>) {
        for partition in 0..self.share.partitions {
            if self.drafts[partition as usize].records > 0 {
                self.close(partition, closed);
            }
        }
    }

    /// The due times of the records that were scheduled before the end but never added to a batch.
    pub(crate) fn missed(&self) -> impl Iterator<Item = Nanos> {
        let is_paced = self.share.pace != Pace::Full;
        let dues = (self.taken..).map(|number| self.due(number));
        dues.take_while(move |due| is_paced && *due < self.share.end)
    }

    /// Whether any record scheduled before the end has not been added to a batch yet.
    pub(crate) fn is_behind(&self) -> bool {
        self.missed().next().is_some()
    }

    fn next_due(&self, now: Nanos) -> Nanos {
        if self.share.pace == Pace::Full { now } else { self.due(self.taken) }
    }

    fn due(&self, number: u64) -> Nanos {
        self.share.pace.due(self.share.start, number).unwrap_or(Nanos::MAX)
    }

    fn take(&mut self, due: Nanos, closed: &mut Vec<(u32, Draft)>) {
        let (partition, key) = match &self.keys {
            Some(keys) => {
                let (key, partition) = keys.draw(self.taken);
                (partition, Some(key))
            }
            None => (self.sticky, None),
        };
        // At full speed, a batch without keys is filled in one step.
        let records = match (self.share.pace, key) {
            (Pace::Full, None) => self.share.batch_records,
            (Pace::Full, Some(_)) | (Pace::Fixed { .. }, _) => 1,
        };
        let draft = &mut self.drafts[partition as usize];
        if draft.records == 0 {
            let generation = self.generations[partition as usize];
            self.deadlines.push_back((due + self.share.linger, partition, generation));
        }
        match draft.due_times.last_mut() {
            Some(wait) if wait.due == due => wait.records += records,
            Some(_) | None => draft.due_times.push(DueRecords { due, records }),
        }
        draft.keys.extend(key);
        draft.records += records;
        self.taken += u64::from(records);
        if draft.records >= self.share.batch_records {
            self.close(partition, closed);
        }
    }

    fn close(&mut self, partition: u32, closed: &mut Vec<(u32, Draft)>) {
        let index = partition as usize;
        closed.push((partition, std::mem::take(&mut self.drafts[index])));
        self.generations[index] = self.generations[index].wrapping_add(1);
        if partition == self.sticky {
            self.sticky = (self.sticky + 1) % self.share.partitions;
        }
        // Drop stale deadlines so that they do not accumulate.
        while let Some(&(_, partition, generation)) = self.deadlines.front()
            && self.generations[partition as usize] != generation
        {
            self.deadlines.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::KeyDistribution;

    const MS: u64 = 1_000_000;

    fn share(pace: Pace, linger_ms: u64) -> ProducerShare {
        ProducerShare {
            pace,
            start: Nanos::ZERO,
            end: Nanos::new(1_000 * MS),
            partitions: 3,
            first_partition: 0,
            batch_records: 4,
            linger: Duration::from_millis(linger_ms),
        }
    }

    fn at(ms: u64) -> Nanos {
        Nanos::new(ms * MS)
    }

    fn dues(closed: &[(u32, Draft)]) -> Vec<(u32, Vec<u64>)> {
        let of = |draft: &Draft| {
            let waits = draft.due_times.iter();
            waits.flat_map(|it| vec![it.due.get() / MS; it.records as usize]).collect()
        };
        closed.iter().map(|(partition, draft)| (*partition, of(draft))).collect()
    }

    #[test]
    fn records_keep_their_due_times_when_the_client_is_late() {
        // One record per millisecond; `fill` is not called for seven milliseconds.
        let mut packer = Packer::new(share(Pace::Fixed { rate: 1_000, number: 0, of: 1 }, 0), None);
        let mut closed = Vec::new();
        assert_eq!(packer.fill(at(0), 9, &mut closed), Some(at(1)));
        assert_eq!(packer.fill(at(7), 9, &mut closed), Some(at(8)));
        let expected = [(0, vec![0]), (1, vec![1, 2, 3, 4]), (2, vec![5, 6, 7])];
        assert_eq!(dues(&closed), expected);
    }

    #[test]
    fn records_are_deferred_not_dropped_without_capacity() {
        let mut packer = Packer::new(share(Pace::Fixed { rate: 1_000, number: 0, of: 1 }, 0), None);
        let mut closed = Vec::new();
        assert_eq!(packer.fill(at(5), 0, &mut closed), None);
        assert_eq!(packer.fill(at(5), 1, &mut closed), None);
        assert_eq!(dues(&closed), [(0, vec![0, 1, 2, 3])]);
        assert_eq!(packer.missed().count(), 996, "four of the thousand were batched");
        assert_eq!(packer.missed().next(), Some(at(4)));
    }

    #[test]
    fn batch_closes_on_linger_expiry_or_when_full() {
        let mut packer = Packer::new(share(Pace::Fixed { rate: 1_000, number: 0, of: 1 }, 2), None);
        let mut closed = Vec::new();
        assert_eq!(packer.fill(at(0), 9, &mut closed), Some(at(1)));
        assert_eq!(packer.fill(at(1), 9, &mut closed), Some(at(2)));
        assert_eq!(closed, []);
        assert_eq!(packer.fill(at(2), 9, &mut closed), Some(at(3)));
        assert_eq!(dues(&closed), [(0, vec![0, 1, 2])]);
        closed.clear();
        packer.fill(at(6), 9, &mut closed);
        assert_eq!(dues(&closed), [(1, vec![3, 4, 5, 6])], "full before the linger expired");
    }

    #[test]
    fn producers_share_the_rate_evenly() {
        let of_one = |number| {
            let pace = Pace::Fixed { rate: 1_000, number, of: 4 };
            let mut packer = Packer::new(share(pace, 0), None);
            let mut closed = Vec::new();
            packer.fill(at(11), 9, &mut closed);
            dues(&closed).into_iter().flat_map(|(_, dues)| dues).collect::<Vec<_>>()
        };
        assert_eq!(of_one(0), [0, 4, 8]);
        assert_eq!(of_one(3), [3, 7, 11]);
    }

    #[test]
    fn full_speed_batches_are_full_and_round_robin() {
        let mut packer = Packer::new(share(Pace::Full, 0), None);
        let mut closed = Vec::new();
        assert_eq!(packer.fill(at(3), 4, &mut closed), None);
        let partitions: Vec<u32> = closed.iter().map(|(partition, _)| *partition).collect();
        assert_eq!(partitions, [0, 1, 2, 0]);
        assert!(closed.iter().all(|(_, draft)| draft.records == 4));
        closed.clear();
        packer.fill(at(1_000), 4, &mut closed);
        assert_eq!(closed, [], "the run has ended");
    }

    #[test]
    fn keyed_records_go_to_their_keys_partition_and_are_all_flushed() {
        let keys = Rc::new(Keys::new((10, KeyDistribution::Uniform), 3, 1));
        for pace in [Pace::Full, Pace::Fixed { rate: 1_000, number: 0, of: 1 }] {
            let mut packer = Packer::new(share(pace, 5), Some(Rc::clone(&keys)));
            let mut closed = Vec::new();
            for ms in 0..20 {
                packer.fill(at(ms), 5, &mut closed);
            }
            packer.flush(&mut closed);
            let records: u64 = closed.iter().map(|(_, draft)| u64::from(draft.records)).sum();
            assert_eq!(records, packer.taken);
            let mut order = vec![Vec::new(); 3];
            for count in 0..packer.taken {
                let (key, partition) = keys.draw(count);
                order[partition as usize].push(key);
            }
            for partition in 0..3 {
                let mine = closed.iter().filter(|(it, _)| *it == partition);
                let found: Vec<u32> = mine.flat_map(|(_, draft)| draft.keys.clone()).collect();
                assert_eq!(found, order[partition as usize], "in the order of the draws");
            }
        }
    }
}
