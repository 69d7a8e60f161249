//! Tiered storage (KIP-405): which segments of a partition are in the object store.
//!
//! The metadata log is the only authority. An object counts only once a committed record lists its
//! segment, and an object is deleted only once the metadata shows that no record can list it again.
//! Section 9 of `docs/internals/format.md` specifies the objects.

use std::ops::Range;

use protocol::mutation::{self, Bug};
use protocol::{LeaderEpoch, TopicId, TopicPartition};

use crate::fields::{DecodeError, Field, Fields};
use crate::image::{ConfigMap, SortedMap};

/// Implements `Field` for structs by encoding the listed fields in order.
macro_rules! encoded {
    ($($type:ident { $($field:ident),* })*) => {$(
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                let Self { $($field),* } = self;
                $($field.put(out);)*
            }

            fn take(fields: &mut Fields<'_>, _name: &'static str) -> Result<Self, DecodeError> {
                Ok(Self { $($field: fields.take(stringify!($field))?),* })
            }
        }
    )*};
}

pub mod backup;
pub mod objects;
#[cfg(test)]
mod tests;

/// A range of a partition's offsets that was uploaded in one piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoteSegment {
    /// What the keys of the segment's objects are made of.
    pub name: SegmentName,
    /// The leader epoch of the last batch, or -1 if the segment has no batch.
    pub last_epoch: i32,
    /// The largest record timestamp in Unix milliseconds, or -1.
    pub max_timestamp: i64,
    /// When the upload finished, in Unix milliseconds.
    pub uploaded_ms: i64,
    /// The total size of the batches in bytes.
    pub bytes: u64,
    /// The number of data objects.
    pub parts: u32,
}

/// Identifies one attempt to upload a segment. No two attempts share a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// See [`RemoteLog::generation`].
    pub generation: u32,
    /// The first offset. The first batch may begin below it.
    pub base: i64,
    /// The offset after the last record.
    pub end: i64,
    /// The epoch of the leader that uploaded the segment.
    pub leader_epoch: LeaderEpoch,
    /// A random number.
    pub nonce: u64,
}

impl RemoteSegment {
    /// The time from which retention counts, in Unix milliseconds. A record timestamp in the future
    /// does not postpone it beyond the upload.
    pub fn newest_ms(&self) -> i64 {
        if self.max_timestamp < 0 {
            self.uploaded_ms
        } else {
            self.max_timestamp.min(self.uploaded_ms)
        }
    }
}

/// The remote tier of one partition. Its segments do not overlap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoteLog {
    generation: u32,
    start: i64,
    end: Option<i64>,
    bytes: u64,
    /// The segments by end offset.
    segments: SortedMap<i64, RemoteSegment>,
}

impl RemoteLog {
    /// How often tiering was disabled for the partition, which discards all remote segments.
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// The records below this offset are deleted from both tiers.
    pub fn start(&self) -> i64 {
        self.start
    }

    /// The offset after the last uploaded record; `None` if there is no segment.
    pub fn end(&self) -> Option<i64> {
        self.end
    }

    /// The first offset that is neither uploaded nor deleted.
    pub fn next(&self) -> i64 {
        self.end.unwrap_or(self.start)
    }

    /// The partition's log start offset across both tiers, given the first local offset.
    pub fn log_start(&self, local_start: i64) -> i64 {
        if self.end.is_some() { self.start } else { self.start.max(local_start) }
    }

    /// The total size of the segments in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The number of segments.
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// The segments that end after `offset`, in offset order.
    pub fn segments_from(&self, offset: i64) -> impl Iterator<Item = &RemoteSegment> + use<'_> {
        self.segments.iter_after(offset).map(|(_, segment)| segment)
    }

    /// The segment that holds `offset`.
    pub fn segment_at(&self, offset: i64) -> Option<&RemoteSegment> {
        self.segments_from(offset).next().filter(|it| it.name.base <= offset)
    }

    /// Whether the segment of this name is listed.
    pub fn lists(&self, name: &SegmentName) -> bool {
        self.segments.get(&name.end).is_some_and(|it| it.name == *name)
    }

    /// Whether `segment` may be added now.
    pub fn accepts(&self, segment: &RemoteSegment) -> bool {
        let name = &segment.name;
        name.generation == self.generation
            && (0..name.end).contains(&name.base)
            && name.end > self.start
            && self.end.is_none_or(|end| name.base >= end)
            && self.bytes.checked_add(segment.bytes).is_some()
    }

    /// Whether the objects of this name may be deleted: the segment is not listed, and each of its
    /// offsets is deleted or is in a listed segment. Such a segment is never accepted later, so the
    /// result is also safe to use if this state is outdated.
    pub fn is_garbage(&self, name: &SegmentName) -> bool {
        if name.generation != self.generation {
            return name.generation < self.generation;
        }
        !self.lists(name)
            && (self.covers(name.base.max(self.start)..name.end)
                || mutation::on(Bug::PendingUploadSwept))
    }

    /// Whether listed segments hold every offset of `range`.
    pub fn covers(&self, range: Range<i64>) -> bool {
        let mut at = range.start;
        for segment in self.segments_from(at) {
            if at >= range.end || segment.name.base > at {
                break;
            }
            at = segment.name.end;
        }
        at >= range.end
    }

    /// Adds a segment. Returns false, and changes nothing, unless [`Self::accepts`] is true.
    pub fn add(&mut self, segment: RemoteSegment) -> bool {
        if !self.accepts(&segment) {
            return false;
        }
        if self.end.is_none() {
            self.start = self.start.max(segment.name.base);
        }
        self.end = Some(segment.name.end);
        self.bytes += segment.bytes;
        self.segments.insert(segment.name.end, segment);
        true
    }

    /// Removes the segments below `start`, or all of them if `generation` is newer. Returns false,
    /// and changes nothing, if either value would decrease.
    pub fn advance(&mut self, generation: u32, start: i64) -> bool {
        if generation < self.generation || start < self.start {
            return false;
        }
        if generation > self.generation {
            *self = Self { generation, ..Self::default() };
        }
        self.start = start;
        loop {
            let first = self.segments.iter().next().map(|(_, segment)| *segment);
            match first {
                Some(first) if first.name.end <= start => {
                    self.bytes -= first.bytes;
                    self.segments.remove(&first.name.end);
                }
                Some(first) => break self.start = start.max(first.name.base),
                None => break self.end = None,
            }
        }
        true
    }
}

/// A leader's request to change a partition's remote log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoteLogChange {
    /// The partition.
    pub partition: TopicPartition,
    /// The sender's leader epoch. The request is rejected if it is not the current one.
    pub leader_epoch: LeaderEpoch,
    /// The records below this offset are deleted. A value below the current one has no effect.
    pub start: i64,
    /// A segment whose objects are all in the store.
    pub segment: Option<RemoteSegment>,
}

/// A topic of a lost cluster, to be created with its old id and its remote segments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredTopic {
    /// The topic id, which the keys of the topic's objects contain.
    pub id: TopicId,
    /// The topic name.
    pub name: String,
    /// The number of replicas of each partition.
    pub replication_factor: i16,
    /// The topic's config overrides.
    pub configs: ConfigMap,
    /// The partitions, by index.
    pub partitions: Vec<RestoredPartition>,
}

/// One partition of a [`RestoredTopic`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredPartition {
    /// The first leader epoch. It must exceed the epoch of every restored batch.
    pub leader_epoch: LeaderEpoch,
    /// See [`RemoteLog::generation`].
    pub generation: u32,
    /// See [`RemoteLog::start`].
    pub start: i64,
    /// The segments, in offset order.
    pub segments: Vec<RemoteSegment>,
}

encoded! {
    SegmentName { generation, base, end, leader_epoch, nonce }
    RemoteSegment { name, last_epoch, max_timestamp, uploaded_ms, bytes, parts }
    RemoteLogChange { partition, leader_epoch, start, segment }
    RestoredTopic { id, name, replication_factor, configs, partitions }
    RestoredPartition { leader_epoch, generation, start, segments }
}
