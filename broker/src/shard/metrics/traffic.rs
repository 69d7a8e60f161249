//! The traffic of partitions and topics.
//!
//! An append updates only its partition's cells. They are moved to the topic's totals when the
//! totals are read and when leadership ends, so a topic's counters never decrease.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use inspect::topics::Rates;
use protocol::TopicId;
use runtime::Map;

/// Cumulative traffic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) bytes_in: u64,
    pub(crate) records_in: u64,
    pub(crate) bytes_out: u64,
}

impl std::ops::AddAssign for Totals {
    fn add_assign(&mut self, other: Self) {
        self.bytes_in += other.bytes_in;
        self.records_in += other.records_in;
        self.bytes_out += other.bytes_out;
    }
}

impl Totals {
    fn since(self, earlier: Self) -> Self {
        Self {
            bytes_in: self.bytes_in - earlier.bytes_in,
            records_in: self.records_in - earlier.records_in,
            bytes_out: self.bytes_out - earlier.bytes_out,
        }
    }

    /// The rates of the traffic since `earlier`, which was `elapsed` ago.
    pub(crate) fn rates(self, earlier: Self, elapsed: Duration) -> Rates {
        let (more, seconds) = (self.since(earlier), elapsed.as_secs_f64().max(1e-3));
        Rates {
            bytes_in: more.bytes_in as f64 / seconds,
            records_in: more.records_in as f64 / seconds,
            bytes_out: more.bytes_out as f64 / seconds,
        }
    }
}

/// The traffic of a partition during one leadership.
#[derive(Debug, Default)]
pub(crate) struct PartitionTraffic {
    totals: Cell<Totals>,
    /// The part of `totals` that the topic's totals include.
    transferred: Cell<Totals>,
    sampled: Cell<Totals>,
    pub(crate) rates: Cell<Rates>,
    /// The ISR size of the last assignment; zero before the first.
    pub(crate) isr_size: Cell<usize>,
}

impl PartitionTraffic {
    /// Counts an appended batch.
    #[inline]
    pub(crate) fn appended(&self, bytes: usize, records: u32) {
        self.totals.update(|it| Totals {
            bytes_in: it.bytes_in.wrapping_add(bytes as u64),
            records_in: it.records_in.wrapping_add(records.into()),
            ..it
        });
    }

    /// Counts a read. A fetch that waits for its minimum size reads the same bytes again.
    #[inline]
    pub(crate) fn read(&self, bytes: usize) {
        self.totals.update(|it| Totals { bytes_out: it.bytes_out + bytes as u64, ..it });
    }

    /// The bytes that were appended and read.
    pub(crate) fn bytes(&self) -> u64 {
        let totals = self.totals.get();
        totals.bytes_in.wrapping_add(totals.bytes_out)
    }

    /// Updates the rates. `elapsed` is the time since the previous sample.
    pub(crate) fn sample(&self, elapsed: Duration) {
        let totals = self.totals.get();
        self.rates.set(totals.rates(self.sampled.replace(totals), elapsed));
    }
}

/// One shard's traffic of a topic.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TopicTraffic {
    pub(crate) totals: Totals,
    pub(crate) rates: Rates,
    sampled: Totals,
}

/// One shard's traffic of all topics that had any.
#[derive(Default)]
pub(crate) struct TopicTraffics(RefCell<Map<TopicId, TopicTraffic>>);

impl TopicTraffics {
    /// Counts bytes that a consumer receives.
    pub(crate) fn sent(&self, topic: TopicId, bytes: usize) {
        if bytes > 0 {
            self.0.borrow_mut().entry(topic).or_default().totals.bytes_out += bytes as u64;
        }
    }

    /// Adds what was appended to one of the topic's partitions since the last call.
    pub(crate) fn transfer(&self, topic: TopicId, partition: &PartitionTraffic) {
        let totals = partition.totals.get();
        let more = Totals { bytes_out: 0, ..totals.since(partition.transferred.replace(totals)) };
        if more != Totals::default() {
            self.0.borrow_mut().entry(topic).or_default().totals += more;
        }
    }

    /// Returns a copy of all entries.
    pub(crate) fn all(&self) -> Vec<(TopicId, TopicTraffic)> {
        self.0.borrow().iter().map(|(id, traffic)| (*id, *traffic)).collect()
    }

    /// Updates a topic's rates, and returns them unless they are zero. `elapsed` is the time since
    /// the previous sample.
    pub(crate) fn sample(&self, topic: TopicId, elapsed: Duration) -> Option<Rates> {
        let mut topics = self.0.borrow_mut();
        let it = topics.get_mut(&topic)?;
        it.rates = it.totals.rates(std::mem::replace(&mut it.sampled, it.totals), elapsed);
        Some(it.rates).filter(|rates| *rates != Rates::default())
    }

    /// Removes a deleted topic.
    pub(crate) fn remove(&self, topic: TopicId) {
        self.0.borrow_mut().remove(&topic);
    }
}
