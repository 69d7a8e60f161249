//! The remote logs in an image.

use std::rc::Rc;

use protocol::{PartitionIndex, TopicId, TopicPartition};

use super::{ApplyReason, Image, Record, SortedMap};
use crate::remote::objects::Namespace;
use crate::remote::ownership::StoreClaim;
use crate::remote::{Entry, RemoteLog};

/// Remote logs by topic id and partition index.
pub(super) type RemoteLogs = SortedMap<(TopicId, i32), Rc<RemoteLog>>;

/// The partitions that wait for a recovery from the object store, by topic id and partition index.
pub(super) type Recoveries = SortedMap<(TopicId, i32), Namespace>;

impl Image {
    /// The cluster's latest claim on its object store.
    pub fn store_claim(&self) -> Option<StoreClaim> {
        self.store_claim
    }

    /// From which objects a partition must be recovered before its leader may serve it.
    pub fn pending_recovery(&self, partition: TopicPartition) -> Option<Namespace> {
        self.recoveries.get(&(partition.topic, partition.index.get())).copied()
    }

    /// All partitions for which [`Self::pending_recovery`] has a value.
    pub fn pending_recoveries(&self) -> impl Iterator<Item = (TopicPartition, Namespace)> {
        self.recoveries.iter().filter_map(|(&(topic, index), source)| {
            Some((TopicPartition { topic, index: PartitionIndex::new(index)? }, *source))
        })
    }

    pub(super) fn set_recovery(&mut self, partition: TopicPartition, source: Option<Namespace>) {
        let key = (partition.topic, partition.index.get());
        match source {
            Some(source) => self.recoveries.insert(key, source),
            None => self.recoveries.remove(&key),
        };
    }

    pub(super) fn forget_recoveries(&mut self, topic: TopicId) {
        let keys = self.recoveries.iter_after((topic, -1)).map(|(key, _)| *key);
        for key in keys.take_while(|key| key.0 == topic).collect::<Vec<_>>() {
            self.recoveries.remove(&key);
        }
    }

    /// A partition's remote log; `None` if the partition was never tiered.
    pub fn remote_log(&self, partition: TopicPartition) -> Option<&Rc<RemoteLog>> {
        self.remote_logs.get(&(partition.topic, partition.index.get()))
    }

    /// All remote logs in partition order, including those of deleted topics whose objects may
    /// still exist.
    pub fn remote_logs(&self) -> impl Iterator<Item = (TopicPartition, &Rc<RemoteLog>)> {
        self.remote_logs_from(TopicId::ZERO, 0)
    }

    /// Like [`Self::remote_logs`], from the partition `index` of `topic` on.
    pub fn remote_logs_from(
        &self,
        topic: TopicId,
        index: i32,
    ) -> impl Iterator<Item = (TopicPartition, &Rc<RemoteLog>)> {
        let logs = self.remote_logs.iter_after((topic, index.saturating_sub(1)));
        logs.filter_map(|(&(topic, index), log)| {
            Some((TopicPartition { topic, index: PartitionIndex::new(index)? }, log))
        })
    }

    /// The remote logs of one topic.
    pub fn remote_logs_of(
        &self,
        topic: TopicId,
    ) -> impl Iterator<Item = (TopicPartition, &Rc<RemoteLog>)> {
        self.remote_logs_from(topic, 0).take_while(move |(partition, _)| partition.topic == topic)
    }

    pub(super) fn change_remote_log(
        &mut self,
        partition: TopicPartition,
        change: impl FnOnce(&mut RemoteLog) -> bool,
    ) -> Result<(), ApplyReason> {
        let key = (partition.topic, partition.index.get());
        let is_changed = match self.remote_logs.get_mut(&key) {
            Some(log) => change(Rc::make_mut(log)),
            None => {
                let mut log = RemoteLog::default();
                change(&mut log) && self.remote_logs.insert(key, Rc::new(log)).is_none()
            }
        };
        if is_changed { Ok(()) } else { Err(ApplyReason::InvalidRemoteLog(partition)) }
    }

    pub(super) fn remove_remote_logs(&mut self, topic: TopicId) {
        let indexes: Vec<i32> = self.remote_logs_of(topic).map(|(id, _)| id.index.get()).collect();
        for index in indexes {
            self.remote_logs.remove(&(topic, index));
        }
    }
}

impl RemoteLog {
    /// The records that rebuild this log: its generation and start, then the entries that end
    /// after the offset `after`.
    pub fn records(&self, partition: TopicPartition, after: i64) -> impl Iterator<Item = Record> {
        let (generation, start) = (self.generation(), self.start());
        let added = move |entry| match entry {
            Entry::Manifest(&manifest) => Record::RemoteManifestAdded { partition, manifest },
            Entry::Segment(&segment) => Record::RemoteSegmentAdded { partition, segment },
        };
        std::iter::once(Record::RemoteLogAdvanced { partition, generation, start })
            .chain(self.entries_from(after).map(added))
    }
}
