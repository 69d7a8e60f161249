//! How far one group has read.
//!
//! An offset is here once its record is on disk, so nobody is ever told of one that a crash could take back.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use protocol::TopicId;
use protocol::kafka::group_log::OffsetCommitValue;

/// A committed offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Committed {
    pub(crate) offset: i64,
    pub(crate) leader_epoch: i32,
    pub(crate) metadata: Box<str>,
    pub(crate) commit_ms: i64,
    /// When to forget it, if an old client said so.
    pub(crate) expire_ms: Option<i64>,
    /// The topic that had the name at the time of the commit. Older releases did not store it.
    pub(crate) topic_id: Option<TopicId>,
}

/// A committed offset and its place among all that were written for the group: of two for a partition the later one counts,
/// as it does once the log is compacted.
#[derive(Debug)]
struct Written {
    order: u64,
    committed: Committed,
}

impl Committed {
    /// What a record says.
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

    /// What is written of it.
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

/// A partition by its topic's name.
pub(crate) type Place = (Rc<str>, i32);

/// The offsets of one group.
#[derive(Debug, Default)]
pub(crate) struct Offsets {
    topics: BTreeMap<Rc<str>, BTreeMap<i32, Committed>>,
    /// When each of them was written. Empty while there was no transaction.
    orders: BTreeMap<Place, u64>,
    /// What producers have written in transactions that are open.
    pending: BTreeMap<i64, BTreeMap<Place, Written>>,
    /// The same of what is on its way to the disk: from the moment in which a member was believed nobody else may be told that
    /// its offsets are stable.
    expected: BTreeMap<Place, u32>,
    /// How much was written in all.
    written: u64,
}

impl Offsets {
    /// Whether nothing was ever committed, or all of it is forgotten.
    pub(crate) fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.pending.is_empty() && self.expected.is_empty()
    }

    /// Notes an offset, or forgets it.
    pub(crate) fn set(&mut self, topic: &str, partition: i32, committed: Option<Committed>) {
        self.written += 1;
        if !self.pending.is_empty() {
            let place = (Rc::from(topic), partition);
            if committed.is_none() {
                self.pending.values_mut().for_each(|it| drop(it.remove(&place)));
            }
            self.orders.insert(place, self.written);
        }
        self.put(topic, partition, committed);
    }

    /// An offset of an open transaction is being written: [`Self::arrived`] follows.
    pub(crate) fn expect(&mut self, place: &Place) {
        *self.expected.entry(place.clone()).or_default() += 1;
    }

    /// It is on disk, or could not be written.
    pub(crate) fn arrived(&mut self, place: &Place) {
        let Some(count) = self.expected.get_mut(place) else { return };
        *count -= 1;
        if *count == 0 {
            self.expected.remove(place);
        }
    }

    /// Notes an offset that counts once the producer's transaction is committed.
    pub(crate) fn set_pending(&mut self, producer: i64, place: Place, committed: Committed) {
        self.written += 1;
        let written = Written { order: self.written, committed };
        self.pending.entry(producer).or_default().insert(place, written);
    }

    /// A producer's transaction has ended.
    pub(crate) fn end(&mut self, producer: i64, is_committed: bool) {
        let pending = self.pending.remove(&producer).unwrap_or_default();
        for (place, Written { order, committed }) in pending {
            let newest = self.orders.get(&place).copied().unwrap_or(0);
            if is_committed && newest < order {
                self.put(&place.0, place.1, Some(committed));
                self.orders.insert(place, order);
            }
        }
        if self.pending.is_empty() {
            self.orders.clear();
        }
    }

    /// Whether an open transaction may still change how far a partition was read.
    pub(crate) fn is_pending(&self, topic: &str, partition: i32) -> bool {
        self.pending_places().any(|(its_topic, index)| **its_topic == *topic && *index == partition)
    }

    /// Every partition for which an open transaction has an offset, written or not.
    pub(crate) fn pending_places(&self) -> impl Iterator<Item = &Place> {
        self.pending.values().flat_map(BTreeMap::keys).chain(self.expected.keys())
    }

    /// The partitions with a committed or pending offset that `matches`, given the topic's name.
    pub(crate) fn matching(&self, matches: impl Fn(&str, &Committed) -> bool) -> BTreeSet<Place> {
        let pending = self.pending.values().flatten();
        let pending = pending.map(|(place, written)| (place.clone(), &written.committed));
        let found = self.places().chain(pending).filter(|(place, it)| matches(&place.0, it));
        found.map(|(place, _)| place).collect()
    }

    fn put(&mut self, topic: &str, partition: i32, committed: Option<Committed>) {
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

    /// How far a partition was read.
    pub(crate) fn get(&self, topic: &str, partition: i32) -> Option<&Committed> {
        self.topics.get(topic)?.get(&partition)
    }

    /// Every topic and its offsets.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&Rc<str>, &BTreeMap<i32, Committed>)> {
        self.topics.iter()
    }

    /// Every partition that has an offset.
    pub(crate) fn places(&self) -> impl Iterator<Item = (Place, &Committed)> {
        self.topics.iter().flat_map(|(topic, partitions)| {
            partitions.iter().map(move |(index, committed)| ((Rc::clone(topic), *index), committed))
        })
    }
}
