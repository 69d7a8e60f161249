//! Randomized tests of the window against a model of each record's owner and acknowledgements.
//! After every step:
//!
//! * a record is never delivered while it is acquired, or after it was accepted or archived;
//! * its delivery count stays within the limit and increases by one per delivery, except across a
//!   restart;
//! * a delivered record is the first unfinished one of its key, and no other record of that key is
//!   acquired;
//! * the window is small, and its spans cover it without gaps.
//!
//! Finally, once a member accepts all remaining records, the start offset reaches the end of the
//! log.

use std::collections::BTreeMap;

use super::*;
use crate::scenario::run_count;

/// A pseudo-random generator, so that each run is reproducible from its seed.
struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }

    fn offset(&mut self, below: i64) -> i64 {
        i64::try_from(self.below(u64::try_from(below.max(1)).expect("positive"))).expect("small")
    }
}

#[derive(Debug, Clone, Default)]
struct Record {
    owner: Option<(String, Nanos)>,
    deliveries: u16,
    /// Deliveries that were unacknowledged at a restart, and so were not counted.
    forgotten: u16,
    is_done: bool,
}

struct Simulation {
    rng: Rng,
    config: WindowConfig,
    window: Window,
    now: Nanos,
    log: Vec<Batch>,
    records: BTreeMap<i64, Record>,
    log_start: i64,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut rng = Rng(seed);
        let mut config = config();
        config.delivery_count_limit = 2 + u16::try_from(rng.below(5)).expect("small");
        let width = 5 + rng.offset(60);
        config.width_max = (rng.below(2) == 0).then_some(width);
        config.open_max = 1 + rng.offset(width);
        config.has_dead_letters = rng.below(2) == 0;
        let (mut log, mut next) = (Vec::new(), 0);
        let keys = rng.below(2) * 12;
        while next < 200 {
            if rng.below(8) == 0 {
                next += 1 + rng.offset(5);
            }
            let last = if keys > 0 { next } else { next + rng.offset(12) };
            let is_deliverable = rng.below(10) > 0;
            let key = (keys > 0 && is_deliverable).then(|| rng.below(keys));
            log.push(Batch { key, ..Batch::whole(next, last, is_deliverable) });
            next = last + 1;
        }
        let window = Window::restore(&ShareSnapshot::default());
        let (records, now) = (BTreeMap::new(), Nanos::ZERO);
        Self { rng, config, window, now, log, records, log_start: 0 }
    }

    fn fetch(&mut self, member: &str) -> usize {
        let request = AcquireRequest {
            member: Arc::from(member),
            records: 1 + self.rng.offset(30),
            strict_limit: self.rng.below(2) == 0,
        };
        let Some(from) = self.window.next_fetch_offset(&self.config) else { return 0 };
        let start = self.log_start;
        let batches = self.log.iter().filter(|it| it.last >= from.max(start));
        let decodes = self.rng.below(2) == 0;
        let closed =
            |it: &Batch| !decodes && self.window.available_ranges(it.first, it.last).is_empty();
        let batches: Vec<Batch> =
            batches.map(|it| Batch { is_skipped: closed(it), ..*it }).collect();
        let got =
            self.window.acquire(self.now, &request, (from, batches.into_iter()), &self.config);
        let until = self.now + self.config.lock_duration;
        for one in &got {
            for offset in one.first..=one.last {
                let batch = self.log.iter().find(|it| (it.first..=it.last).contains(&offset));
                assert!(
                    batch.is_some_and(|it| it.is_deliverable),
                    "{offset} is not a deliverable record"
                );
                let record = self.records.entry(offset).or_default();
                assert!(!record.is_done, "{offset} was delivered after it finished");
                assert!(record.owner.is_none(), "{offset} was delivered while acquired");
                record.deliveries += 1;
                assert_eq!(one.count, record.deliveries - record.forgotten, "{offset}");
                assert!(
                    one.count <= self.config.delivery_count_limit,
                    "{offset} exceeds the delivery limit"
                );
                record.owner = Some((member.to_owned(), until));
            }
        }
        got.iter().flat_map(|one| one.first..=one.last).for_each(|offset| self.check_key(offset));
        if request.strict_limit {
            let records: i64 = got.iter().map(|one| one.last - one.first + 1).sum();
            assert!(records <= request.records, "the record limit was exceeded");
        }
        got.len()
    }

    /// Checks that no other record with this record's key is acquired, and that all earlier ones
    /// are finished.
    fn check_key(&self, offset: i64) {
        let key = |it: &Batch| it.key.filter(|_| it.first >= self.log_start);
        let Some(its) = self.log.iter().find(|it| it.first == offset).and_then(key) else { return };
        for other in self.log.iter().filter(|it| key(it) == Some(its) && it.first != offset) {
            let record = self.records.get(&other.first);
            assert!(record.is_none_or(|it| it.owner.is_none()), "{offset} and {}", other.first);
            let is_done = record.is_some_and(|it| it.is_done);
            assert!(is_done || other.first > offset, "{offset} goes before {}", other.first);
        }
    }

    fn mark_released(&mut self, offset: i64) {
        let limit = self.config.delivery_count_limit;
        let record = self.records.entry(offset).or_default();
        record.owner = None;
        record.is_done |= record.deliveries - record.forgotten >= limit;
    }

    fn acknowledge(&mut self, member: &str) {
        let start = self.window.start.max(self.log_start);
        let first = start + self.rng.offset(self.window.end - start);
        let last = first + self.rng.offset(6);
        let kinds: Vec<i8> =
            (first..=last).map(|_| i8::try_from(self.rng.below(5)).expect("small")).collect();
        let types = if self.rng.below(2) == 0 { vec![kinds[0]] } else { kinds };
        let batch = AcknowledgementBatch {
            first_offset: first,
            last_offset: last,
            acknowledge_types: types.clone(),
        };
        let is_owned = |offset: i64| {
            let record = self.records.get(&offset);
            record.and_then(|it| it.owner.as_ref()).is_some_and(|(owner, _)| owner == member)
        };
        let all_owned = (first..=last).all(is_owned);
        let done = self.window.acknowledge(self.now, member, &[batch], &self.config);
        assert_eq!(
            done.is_ok(),
            all_owned,
            "{member} acknowledges {types:?} for {first} to {last}: {done:?}"
        );
        if !all_owned {
            return;
        }
        for (offset, at) in (first..=last).zip(0..) {
            match types.get(at).unwrap_or(&types[0]) {
                2 => self.mark_released(offset),
                4 => {
                    let until = self.now + self.config.lock_duration;
                    let record = self.records.get_mut(&offset).expect("the member owns the record");
                    record.owner = Some((member.to_owned(), until));
                }
                _ => {
                    let record = self.records.get_mut(&offset).expect("the member owns the record");
                    (record.owner, record.is_done) = (None, true);
                }
            }
        }
    }

    fn release(&mut self, which: impl Fn(&str, Nanos) -> bool) {
        let records = self.records.iter();
        let over = records.filter(|(_, it)| it.owner.as_ref().is_some_and(|it| which(&it.0, it.1)));
        let over: Vec<i64> = over.map(|(offset, _)| *offset).collect();
        over.into_iter().for_each(|offset| self.mark_released(offset));
    }

    fn step(&mut self) {
        let before = self.window.snapshot();
        let member = ["a", "b", "c"][usize::try_from(self.rng.below(3)).expect("small")];
        match self.rng.below(20) {
            0..8 => drop(self.fetch(member)),
            8..14 => self.acknowledge(member),
            14 => {
                self.window.leave(self.now, member, &self.config);
                self.release(|owner, _| owner == member);
            }
            15 | 16 => {
                self.now = self.now + Duration::from_secs(self.rng.below(25));
                self.window.tick(self.now, &self.config);
                let now = self.now;
                self.release(|_, until| until <= now);
            }
            17 => {
                self.window = Window::restore(&self.window.snapshot());
                for record in self.records.values_mut().filter(|it| it.owner.is_some()) {
                    record.owner = None;
                    record.forgotten += 1;
                }
            }
            18 if self.rng.below(5) == 0 => {
                self.log_start = self.log_start.max(self.window.start + self.rng.offset(9));
                let archiving = self.window.archiving_ranges();
                self.window.clamp_to_log(self.log_start, i64::MAX);
                assert_eq!(self.window.archiving_ranges(), archiving);
                let start = self.log_start;
                self.records.retain(|offset, _| *offset >= start);
            }
            _ => {
                let dead = self.window.archiving_ranges();
                dead.chunks(2).for_each(|some| self.window.mark_archived(some));
            }
        }
        assert!(!self.window.snapshot().is_behind(&before));
        self.check();
    }

    fn check(&self) {
        let mut at = self.window.start;
        let mut open = 0;
        for span in self.window.spans.iter() {
            assert_eq!(span.first, at, "a hole before {}", span.first);
            open += if span.state.is_open() { span.records() } else { 0 };
            at = span.last + 1;
        }
        assert_eq!((at, open), (self.window.end, self.window.spans.open()));
        assert!(!self.window.spans.iter().next().is_some_and(|it| it.state.is_finished()));
        assert_eq!(Window::restore(&self.window.snapshot()).snapshot(), self.window.snapshot());
    }

    /// Lets one member accept all remaining records, and checks that the window reaches the end of
    /// the log.
    fn finish(&mut self) {
        let end = self.log.last().expect("there are batches").last + 1;
        for _ in 0..10_000 {
            self.window.leave(self.now, "a", &self.config);
            self.window.leave(self.now, "b", &self.config);
            self.window.leave(self.now, "c", &self.config);
            self.release(|_, _| true);
            self.window
                .archiving_ranges()
                .chunks(3)
                .for_each(|some| self.window.mark_archived(some));
            self.fetch("a");
            let owned: Vec<i64> = self
                .records
                .iter()
                .filter(|(_, it)| it.owner.is_some())
                .map(|(offset, _)| *offset)
                .collect();
            for offset in owned {
                let batch = AcknowledgementBatch {
                    first_offset: offset,
                    last_offset: offset,
                    acknowledge_types: vec![1],
                };
                let done = self.window.acknowledge(self.now, "a", &[batch], &self.config);
                done.expect("the member owns the record");
                let record = self.records.get_mut(&offset).expect("the record is in the model");
                (record.owner, record.is_done) = (None, true);
            }
            if self.window.start >= end {
                return;
            }
        }
        panic!("start offset is stuck at {} of {end}: {:?}", self.window.start, self.window);
    }
}

#[test]
fn delivery_guarantees_hold_under_random_events() {
    for seed in 0..run_count(500, 200_000) {
        let outcome = std::panic::catch_unwind(|| {
            let mut simulation = Simulation::new(seed);
            for _ in 0..150 {
                simulation.step();
            }
            simulation.finish();
        });
        assert!(outcome.is_ok(), "seed {seed}");
    }
}
