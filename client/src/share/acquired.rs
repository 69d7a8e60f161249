//! Records that a share group member has acquired and must acknowledge before their lock expires.

use std::cell::Cell;
use std::rc::Rc;

use runtime::Nanos;

use super::TopicIdPartition;
use super::session::AcquiredRange;
use crate::consumer::{Fetched, RecordView};

/// Records of one partition that are locked to this member until they are acknowledged or the lock
/// expires.
#[derive(Debug, Clone)]
pub struct AcquiredRecords {
    pub(super) fetched: Fetched,
    /// Id of the broker from which the records were acquired.
    pub(super) broker: i32,
    pub(super) partition_id: TopicIdPartition,
    pub(super) acquired: Vec<AcquiredRange>,
    /// When the request that acquired or last renewed the locks was sent.
    pub(super) locked_at: Rc<Cell<Nanos>>,
}

impl AcquiredRecords {
    /// The topic's name.
    pub fn topic(&self) -> &str {
        self.fetched.topic()
    }

    /// Returns the partition index.
    pub fn partition(&self) -> i32 {
        self.fetched.partition()
    }

    /// Returns the records in offset order, each with its delivery count (1 for the first
    /// delivery).
    pub fn records(&self) -> impl Iterator<Item = (RecordView<'_>, i16)> {
        let mut acquired = self.acquired.iter().peekable();
        self.fetched.records().filter_map(move |record| {
            while acquired.next_if(|it| it.last < record.offset).is_some() {}
            let range = acquired.peek().filter(|it| it.first <= record.offset)?;
            Some((record, range.deliveries))
        })
    }

    /// Returns the acquired ranges below the offset `before`, as inclusive (first, last) pairs.
    pub(super) fn ranges(&self, before: i64) -> Vec<(i64, i64)> {
        let ranges = self.acquired.iter().map(|it| (it.first, it.last.min(before - 1)));
        ranges.filter(|(first, last)| first <= last).collect()
    }
}
