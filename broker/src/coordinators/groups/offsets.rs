//! The committed offsets of one group.
//!
//! An offset is stored here only after its record is committed, so clients never see an offset that
//! a crash could lose.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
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
    /// Whether a cluster link has copied it, rather than a client committed it.
    pub(crate) is_mirrored: bool,
    /// The highest sequence number among the commits that may replace this offset; see
    /// [`Offsets::may_be_replaced`].
    pub(crate) last_commit: u64,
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
            is_mirrored: false,
            last_commit: 0,
        }
    }

    /// Whether its topic was deleted. `current` is the id of the topic that has the name now.
    pub(crate) fn is_stale(&self, current: Option<TopicId>) -> bool {
        current.is_none_or(|current| self.topic_id.is_some_and(|id| id != current))
    }

    /// Whether a client of this cluster has committed it since its topic became `mirror`.
    pub(super) fn is_local(&self, mirror: &metadata::links::Mirror) -> bool {
        !self.is_mirrored && self.commit_ms >= mirror.since_ms
    }

    fn bytes(&self) -> usize {
        offset_bytes(&self.metadata)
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

/// An estimate of the memory of an offset with this metadata, in bytes.
pub(super) const fn offset_bytes(metadata: &str) -> usize {
    128 + metadata.len()
}

/// An estimate of the memory that a group needs for a topic besides its offsets, in bytes.
pub(super) const fn topic_bytes(name: &str) -> usize {
    256 + name.len()
}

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
    /// The sequence number of each commit outside a transaction that is still being written, and
    /// the bytes that it adds. The oldest is first.
    commits: VecDeque<(u64, usize)>,
    /// The sequence number of the newest commit outside a transaction.
    last_commit: u64,
    /// The sum of the bytes in `commits`.
    reserved_bytes: usize,
    /// The partitions whose first commit has failed. The record may still have reached the log,
    /// where the next coordinator would find it, so a deletion must write tombstones for these.
    unconfirmed: BTreeSet<NamedPartition>,
    /// Whether some offsets may have no topic id.
    lacks_topic_ids: bool,
    /// The number of offset records applied so far, used as a sequence number.
    written: u64,
    /// An estimate of the memory of `topics` and `unconfirmed`.
    committed_bytes: usize,
    /// An estimate of the memory of `pending`.
    pending_bytes: usize,
}

impl Offsets {
    /// Whether a commit outside a transaction is being written.
    pub(super) fn is_committing(&self) -> bool {
        !self.commits.is_empty()
    }

    /// Whether the group has no committed, pending or in-flight offsets.
    pub(crate) fn is_empty(&self) -> bool {
        // A transaction stays in `pending` after all its offsets have been deleted.
        let has_pending = self.pending.values().any(|it| !it.is_empty());
        self.topics.is_empty()
            && !has_pending
            && self.in_flight.is_empty()
            && self.commits.is_empty()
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
                let removed = self.pending.values_mut().filter_map(|it| it.remove(&partition));
                self.pending_bytes -= removed.map(|it| it.committed.bytes()).sum::<usize>();
            }
            self.orders.insert(partition, self.written);
        }
        self.put(topic, partition, committed);
    }

    /// The sequence number that [`Self::begin_commit`] returns next.
    pub(super) const fn next_commit(&self) -> u64 {
        self.last_commit + 1
    }

    /// Records that a commit outside a transaction is being written, and returns its sequence
    /// number for [`Self::end_commit`]. The caller has stored that number in the offsets that the
    /// commit replaces.
    pub(super) fn begin_commit(&mut self, added_bytes: usize) -> u64 {
        self.last_commit += 1;
        self.reserved_bytes += added_bytes;
        self.commits.push_back((self.last_commit, added_bytes));
        self.last_commit
    }

    /// Records that the write of a commit has completed or failed.
    pub(super) fn end_commit(&mut self, sequence: u64) {
        // The commit is either the oldest, because writes complete in the order of submission, or
        // the newest, whose write was rejected on submission.
        let is_oldest = self.commits.front().is_some_and(|it| it.0 == sequence);
        let ended = if is_oldest { self.commits.pop_front() } else { self.commits.pop_back() };
        debug_assert_eq!(ended.map(|it| it.0), Some(sequence), "a commit ended out of order");
        self.reserved_bytes -= ended.map_or(0, |it| it.1);
    }

    /// Records that the write of a commit for `partition` has failed.
    pub(super) fn add_unconfirmed(&mut self, partition: NamedPartition) {
        let bytes = offset_bytes(&partition.0);
        if self.get(&partition.0, partition.1).is_none() && self.unconfirmed.insert(partition) {
            self.committed_bytes += bytes;
        }
    }

    /// Whether the log may have a committed offset for `partition`.
    pub(super) fn is_in_log(&self, partition: &NamedPartition) -> bool {
        self.get(&partition.0, partition.1).is_some() || self.unconfirmed.contains(partition)
    }

    /// Iterates over the partitions for which the log may have a committed offset.
    pub(super) fn partitions_in_log(&self) -> impl Iterator<Item = NamedPartition> {
        self.partitions().map(|(partition, _)| partition).chain(self.unconfirmed.iter().cloned())
    }

    /// Whether a commit that is still being written may replace `committed`. A tombstone would
    /// follow that commit in the log, and erase it.
    pub(super) fn may_be_replaced(&self, committed: &OffsetAndMetadata) -> bool {
        self.commits.front().is_some_and(|(oldest, _)| *oldest <= committed.last_commit)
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
        self.lacks_topic_ids |= committed.topic_id.is_none();
        let written = PendingOffset { order: self.written, committed };
        self.pending_bytes += written.committed.bytes();
        let replaced = self.pending.entry(producer).or_default().insert(partition, written);
        self.pending_bytes -= replaced.map_or(0, |it| it.committed.bytes());
    }

    /// Applies or discards a producer's pending offsets when its transaction ends.
    pub(crate) fn end_transaction(&mut self, producer: i64, is_committed: bool) {
        let pending = self.pending.remove(&producer).unwrap_or_default();
        for (partition, PendingOffset { order, committed }) in pending {
            self.pending_bytes -= committed.bytes();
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

    /// Forgets the order of the writes that precede all offsets of the open transactions. Without
    /// this, a group whose transactions always overlap would remember every partition for ever.
    pub(super) fn forget_old_orders(&mut self) {
        let pending = self.pending.values().flat_map(BTreeMap::values);
        let oldest = pending.map(|it| it.order).min().unwrap_or(u64::MAX);
        self.orders.retain(|_, order| *order > oldest);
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

    /// Makes the offsets without a topic id stale if their topic `is_deleted`. They would otherwise
    /// apply to a new topic with the same name.
    pub(super) fn mark_deleted(&mut self, is_deleted: impl Fn(&str) -> bool) {
        if !self.lacks_topic_ids {
            return;
        }
        for (_, partitions) in self.topics.iter_mut().filter(|(name, _)| is_deleted(name)) {
            for committed in partitions.values_mut() {
                committed.topic_id.get_or_insert(TopicId::ZERO);
            }
        }
        let pending = self.pending.values_mut().flatten();
        for (_, written) in pending.filter(|((name, _), _)| is_deleted(name)) {
            written.committed.topic_id.get_or_insert(TopicId::ZERO);
        }
    }

    /// Returns up to `max` partitions whose committed and pending offsets all belong to a deleted
    /// topic, and for which no commit is being written. `current` returns a topic's present id.
    pub(super) fn stale(
        &self,
        current: impl Fn(&str) -> Option<TopicId>,
        max: usize,
    ) -> Vec<NamedPartition> {
        let (mut stale, mut in_use) = (BTreeSet::new(), BTreeSet::from_iter(self.in_flight.keys()));
        for (partition, written) in self.pending.values().flatten() {
            let id = current(&partition.0);
            if !written.committed.is_stale(id) {
                in_use.insert(partition);
            } else if self.commits.is_empty() && self.get(&partition.0, partition.1).is_none() {
                stale.insert(partition.clone());
            }
        }
        let committed = self.topics.iter().flat_map(|(topic, partitions)| {
            let id = current(topic);
            let is_due = move |it: &OffsetAndMetadata| it.is_stale(id) && !self.may_be_replaced(it);
            let due = partitions.iter().filter(move |(_, it)| is_due(it));
            due.map(|(index, _)| (Rc::clone(topic), *index))
        });
        committed.chain(stale).filter(|it| !in_use.contains(it)).take(max).collect()
    }

    fn put(&mut self, topic: &str, partition: i32, committed: Option<OffsetAndMetadata>) {
        if !self.unconfirmed.is_empty() && self.unconfirmed.remove(&(Rc::from(topic), partition)) {
            self.committed_bytes -= offset_bytes(topic);
        }
        let replaced = match committed {
            Some(mut committed) => {
                // Any of the commits that are still being written may be for this partition.
                committed.last_commit = self.last_commit;
                self.lacks_topic_ids |= committed.topic_id.is_none();
                self.committed_bytes += committed.bytes();
                if let Some(partitions) = self.topics.get_mut(topic) {
                    partitions.insert(partition, committed)
                } else {
                    self.committed_bytes += topic_bytes(topic);
                    self.topics.insert(Rc::from(topic), BTreeMap::from([(partition, committed)]));
                    None
                }
            }
            None => {
                let Some(partitions) = self.topics.get_mut(topic) else { return };
                let removed = partitions.remove(&partition);
                if partitions.is_empty() {
                    self.committed_bytes -= topic_bytes(topic);
                    self.topics.remove(topic);
                }
                removed
            }
        };
        self.committed_bytes -= replaced.map_or(0, |it| it.bytes());
    }

    /// An estimate of the memory of the committed offsets, in bytes.
    pub(super) const fn committed_bytes(&self) -> usize {
        self.committed_bytes
    }

    /// An estimate of the memory of the offsets in open transactions, in bytes.
    pub(super) const fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    /// An estimate of the memory that the commits being written will add, in bytes.
    pub(super) const fn reserved_bytes(&self) -> usize {
        self.reserved_bytes
    }

    /// Returns the committed offsets of a topic, by partition index. Their size must not change.
    pub(super) fn of_topic(
        &mut self,
        topic: &str,
    ) -> Option<&mut BTreeMap<i32, OffsetAndMetadata>> {
        self.topics.get_mut(topic)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_follows_commits_transactions_and_deletions() {
        let offset = |metadata| {
            OffsetAndMetadata::of(&OffsetCommitValue { metadata, ..Default::default() }, None)
        };
        let sizes = |offsets: &Offsets| [offsets.committed_bytes(), offsets.pending_bytes()];
        let mut offsets = Offsets::default();
        offsets.set("t", 0, Some(offset("first")));
        offsets.set("t", 0, Some(offset("ab")));
        assert_eq!(sizes(&offsets), [257 + 130, 0]);
        for (producer, index) in [(1, 0), (1, 0), (1, 1), (2, 1)] {
            offsets.set_pending(producer, (Rc::from("t"), index), offset(""));
        }
        assert_eq!(sizes(&offsets), [387, 3 * 128]);
        offsets.end_transaction(1, true);
        assert_eq!(sizes(&offsets), [257 + 2 * 128, 128]);
        offsets.set("t", 0, None);
        offsets.set("t", 1, None);
        assert_eq!(sizes(&offsets), [0, 0]);
    }

    fn of_topic(id: Option<u8>) -> OffsetAndMetadata {
        OffsetAndMetadata::of(&OffsetCommitValue::default(), id.map(|it| TopicId::new([it; 16])))
    }

    #[test]
    fn a_partition_is_stale_only_if_no_offset_of_the_new_topic_would_be_erased() {
        let (old, new) = (|| of_topic(Some(1)), || of_topic(Some(2)));
        let stale = |offsets: &Offsets| {
            offsets.stale(|_| new().topic_id, 9).iter().map(|it| it.1).collect::<Vec<_>>()
        };
        let mut offsets = Offsets::default();
        for (index, committed) in (0..).zip([old(), old(), old(), new(), of_topic(None)]) {
            offsets.set("t", index, Some(committed));
        }
        for (index, pending) in [(1, new()), (3, old()), (5, old()), (6, of_topic(None))] {
            offsets.set_pending(1, (Rc::from("t"), index), pending);
        }
        offsets.begin_write(&(Rc::from("t"), 2));
        assert_eq!(stale(&offsets), [0, 5]);
        offsets.mark_deleted(|name| name == "t");
        assert_eq!(stale(&offsets), [0, 4, 5, 6]);

        let sequence = offsets.begin_commit(0);
        offsets.of_topic("t").unwrap().get_mut(&0).unwrap().last_commit = sequence;
        assert_eq!(stale(&offsets), [4]);
    }

    #[test]
    fn a_failed_commit_is_remembered_until_the_next_write_of_its_partition() {
        let mut offsets = Offsets::default();
        let in_log =
            |offsets: &Offsets| offsets.partitions_in_log().map(|it| it.1).collect::<Vec<_>>();
        offsets.set("t", 0, Some(of_topic(Some(1))));
        [0, 1, 1, 2].into_iter().for_each(|index| offsets.add_unconfirmed((Rc::from("t"), index)));
        offsets.set("t", 1, Some(of_topic(Some(1))));
        assert_eq!(in_log(&offsets), [0, 1, 2]);
        assert_eq!(offsets.get("t", 2), None);
        (0..3).for_each(|index| offsets.set("t", index, None));
        assert_eq!((in_log(&offsets), offsets.committed_bytes()), (vec![], 0));
    }

    #[test]
    fn overlapping_transactions_do_not_accumulate_orders() {
        let mut offsets = Offsets::default();
        for producer in 1..100 {
            offsets.set_pending(producer, (Rc::from("t"), producer as i32), of_topic(Some(1)));
            offsets.end_transaction(producer - 1, true);
        }
        let newer = OffsetAndMetadata { offset: 7, ..of_topic(Some(1)) };
        offsets.set("t", 99, Some(newer));
        offsets.forget_old_orders();
        assert_eq!(offsets.orders.len(), 1);
        offsets.end_transaction(99, true);
        assert_eq!(offsets.get("t", 99).unwrap().offset, 7);
    }
}
