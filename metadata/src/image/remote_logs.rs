//! The remote logs in an image.

use std::rc::Rc;

use protocol::{PartitionIndex, TopicId, TopicPartition};

use super::{ApplyReason, Image, Record, SortedMap};
use crate::remote::RemoteLog;

/// Remote logs by topic id and partition index.
pub(super) type RemoteLogs = SortedMap<(TopicId, i32), Rc<RemoteLog>>;

impl Image {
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
        let mut log = self.remote_log(partition).map(|it| (**it).clone()).unwrap_or_default();
        if !change(&mut log) {
            return Err(ApplyReason::InvalidRemoteLog(partition));
        }
        self.remote_logs.insert((partition.topic, partition.index.get()), Rc::new(log));
        Ok(())
    }

    pub(super) fn remove_remote_logs(&mut self, topic: TopicId) {
        let indexes: Vec<i32> = self.remote_logs_of(topic).map(|(id, _)| id.index.get()).collect();
        for index in indexes {
            self.remote_logs.remove(&(topic, index));
        }
    }
}

impl RemoteLog {
    /// The records that rebuild this log: its generation and start, then the segments that end
    /// after the offset `after`.
    pub fn records(&self, partition: TopicPartition, after: i64) -> impl Iterator<Item = Record> {
        let (generation, start) = (self.generation(), self.start());
        let added = move |&segment| Record::RemoteSegmentAdded { partition, segment };
        std::iter::once(Record::RemoteLogAdvanced { partition, generation, start })
            .chain(self.segments_from(after).map(added))
    }
}
