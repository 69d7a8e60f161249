//! The committed offsets of one group.
//!
//! An offset is stored here only after its record is committed, so clients never see an offset that
//! a crash could lose.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use protocol::TopicId;
use protocol::kafka::group_log::OffsetCommitValue;

/// A committed offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OffsetAndMetadata {
    pub(crate) offset: i64,
    pub(crate) leader_epoch: i32,
    pub(crate) metadata: Box<str>,
    pub(crate) commit_ms: i64,
    /// The expiry time that an old client requested, in milliseconds since the Unix epoch.
    pub(crate) expire_ms: Option<i64>,
    /// The topic that had the name at the time of the commit. Older releases did not store it.
    pub(crate) topic_id: Option<TopicId>,
}

/// A transactional offset and its position among the group's offset records. Of two offsets for a
/// partition, the later in the log wins, as it does under compaction.
#[derive(Debug)]
struct PendingOffset {
    order: u64,
    committed: OffsetAndMetadata,
}

impl OffsetAndMetadata {
    /// Converts from the record value.
    pub(crate) fn of(value: &OffsetCommitValue<'_>, topic_id: Option<TopicId>) -> Self {
        Self {
            offset: value.offset,
            leader_epoch: value.leader_epoch,
            metadata: Box::from(value.metadata),
            commit_ms: value.commit_timestamp,
            expire_ms: (value.expire_timestamp >= 0).then_some(value.expire_timestamp),
            topic_id,
        }
    }

    /// Whether its topic was deleted. `current` is the id of the topic that has the name now.
    pub(crate) fn is_stale(&self, current: Option<TopicId>) -> bool {
        current.is_none_or(|current| self.topic_id.is_some_and(|id| id != current))
    }

    /// Converts to the record value.
    pub(crate) fn record(&self) -> OffsetCommitValue<'_> {
        OffsetCommitValue {
            offset: self.offset,
            leader_epoch: self.leader_epoch,
            metadata: &self.metadata,
            commit_timestamp: self.commit_ms,
            expire_timestamp: self.expire_ms.unwrap_or(-1),
            ..OffsetCommitValue::default()
        }
    }
}

/// A topic name and a partition index.
pub(crate) type NamedPartition = (Rc<str>, i32);

/// The committed and pending offsets of one group.
#[derive(Debug, Default)]
pub(crate) struct Offsets {
    topics: BTreeMap<Rc<str>, BTreeMap<i32, OffsetAndMetadata>>,
    /// The sequence number of each offset's last write. Tracked only while a transaction is open.
    orders: BTreeMap<NamedPartition, u64>,
    /// The offsets written by open transactions, by producer ID.
    pending: BTreeMap<i64, BTreeMap<NamedPartition, PendingOffset>>,
    /// Counts of transactional offsets that are still being written. Once such a commit has been
    /// validated, the partition's offset must not be reported as stable.
    in_flight: BTreeMap<NamedPartition, u32>,
    /// The number of offset records applied so far, used as a sequence number.
    written: u64,
}

impl Offsets {
    /// Whether the group has no committed, pending or in-flight offsets.
    pub(crate) fn is_empty(&self) -> bool {
        // A transaction stays in `pending` after all its offsets have been deleted.
        let has_pending = self.pending.values().any(|it| !it.is_empty());
        self.topics.is_empty() && !has_pending && self.in_flight.is_empty()
    }

    /// Sets a committed offset, or deletes it if `committed` is `None`.
    pub(crate) fn set(
        &mut self,
        topic: &str,
        partition: i32,
        committed: Option<OffsetAndMetadata>,
    ) {
        self.written += 1;
        if !self.pending.is_empty() {
            let partition = (Rc::from(topic), partition);
            if committed.is_none() {
                self.pending.values_mut().for_each(|it| drop(it.remove(&partition)));
            }
            self.orders.insert(partition, self.written);
        }
        self.put(topic, partition, committed);
    }

    /// Records that a transactional offset is being written. [`Self::end_write`] must follow.
    pub(crate) fn begin_write(&mut self, partition: &NamedPartition) {
        *self.in_flight.entry(partition.clone()).or_default() += 1;
    }

    /// Records that the write of a transactional offset has completed or failed.
    pub(crate) fn end_write(&mut self, partition: &NamedPartition) {
        let Some(count) = self.in_flight.get_mut(partition) else { return };
        *count -= 1;
        if *count == 0 {
            self.in_flight.remove(partition);
        }
    }

    /// Stores an offset that takes effect when the producer's transaction commits.
    pub(crate) fn set_pending(
        &mut self,
        producer: i64,
        partition: NamedPartition,
        committed: OffsetAndMetadata,
    ) {
        self.written += 1;
        let written = PendingOffset { order: self.written, committed };
        self.pending.entry(producer).or_default().insert(partition, written);
    }

    /// Applies or discards a producer's pending offsets when its transaction ends.
    pub(crate) fn end_transaction(&mut self, producer: i64, is_committed: bool) {
        let pending = self.pending.remove(&producer).unwrap_or_default();
        for (partition, PendingOffset { order, committed }) in pending {
            let newest = self.orders.get(&partition).copied().unwrap_or(0);
            if is_committed && newest < order {
                self.put(&partition.0, partition.1, Some(committed));
                self.orders.insert(partition, order);
            }
        }
        if self.pending.is_empty() {
            self.orders.clear();
        }
    }

    /// Whether an open transaction may still change the partition's offset.
    pub(crate) fn is_pending(&self, partition: &NamedPartition) -> bool {
        self.in_flight.contains_key(partition)
            || self.pending.values().any(|it| it.contains_key(partition))
    }

    /// Iterates over the partitions with an offset in an open transaction, including offsets whose
    /// write is still pending.
    pub(crate) fn pending_partitions(&self) -> impl Iterator<Item = &NamedPartition> {
        self.pending.values().flat_map(BTreeMap::keys).chain(self.in_flight.keys())
    }

    /// The partitions with a committed or pending offset that `matches`, given the topic's name.
    pub(crate) fn matching(
        &self,
        matches: impl Fn(&str, &OffsetAndMetadata) -> bool,
    ) -> BTreeSet<NamedPartition> {
        let pending = self.pending.values().flatten();
        let pending = pending.map(|(partition, written)| (partition.clone(), &written.committed));
        let found =
            self.partitions().chain(pending).filter(|(partition, it)| matches(&partition.0, it));
        found.map(|(partition, _)| partition).collect()
    }

    fn put(&mut self, topic: &str, partition: i32, committed: Option<OffsetAndMetadata>) {
        match committed {
            Some(committed) => match self.topics.get_mut(topic) {
                Some(partitions) => {
                    partitions.insert(partition, committed);
                }
                None => {
                    self.topics.insert(Rc::from(topic), BTreeMap::from([(partition, committed)]));
                }
            },
            None => {
                let Some(partitions) = self.topics.get_mut(topic) else { return };
                partitions.remove(&partition);
                if partitions.is_empty() {
                    self.topics.remove(topic);
                }
            }
        }
    }

    /// Returns the committed offset of a partition.
    pub(crate) fn get(&self, topic: &str, partition: i32) -> Option<&OffsetAndMetadata> {
        self.topics.get(topic)?.get(&partition)
    }

    /// Iterates over the committed offsets, grouped by topic.
    pub(crate) fn all(
        &self,
    ) -> impl Iterator<Item = (&Rc<str>, &BTreeMap<i32, OffsetAndMetadata>)> {
        self.topics.iter()
    }

    /// Iterates over all partitions that have a committed offset.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = (NamedPartition, &OffsetAndMetadata)> {
        self.topics.iter().flat_map(|(topic, partitions)| {
            partitions.iter().map(move |(index, committed)| ((Rc::clone(topic), *index), committed))
        })
    }
}
