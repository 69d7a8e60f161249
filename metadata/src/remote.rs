//! Tiered storage (KIP-405): which segments of a partition are in the object store.
//!
//! The metadata log is the authority while it exists. An object counts only once a committed record
//! lists its segment, directly or through a manifest, and an object is deleted only once the
//! metadata shows that no record can list it again. After a loss of metadata, the lists are rebuilt
//! from the store. Section 9 of `docs/internals/format.md` specifies the objects.

use std::ops::Range;

use protocol::LeaderEpoch;
use protocol::mutation::{self, Bug};

use crate::fields::{DecodeError, Field, Fields};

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
pub mod checkpoint;
mod commands;
pub mod manifest;
pub mod objects;
pub mod ownership;
#[cfg(test)]
mod tests;

pub use commands::{RemoteLogChange, RestoredPartition, RestoredTopic, TieringCommand};
use manifest::{Hole, Manifest};
use objects::{ObjectKey, Part};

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

/// Identifies one attempt to upload a segment or a manifest. No two attempts share a name.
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

/// A part of a [`RemoteLog`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entry<'a> {
    /// Segments that are listed in a manifest object.
    Manifest(&'a Manifest),
    /// A segment that is listed in the metadata.
    Segment(&'a RemoteSegment),
}

impl Entry<'_> {
    /// The name, which includes the offsets.
    pub const fn name(self) -> SegmentName {
        match self {
            Self::Manifest(it) => it.name,
            Self::Segment(it) => it.name,
        }
    }

    /// The total size of the batches in bytes.
    pub const fn bytes(self) -> u64 {
        match self {
            Self::Manifest(it) => it.bytes,
            Self::Segment(it) => it.bytes,
        }
    }

    /// The leader epoch of the last batch, or -1.
    pub const fn last_epoch(self) -> i32 {
        match self {
            Self::Manifest(it) => it.last_epoch,
            Self::Segment(it) => it.last_epoch,
        }
    }

    /// The largest record timestamp in Unix milliseconds, or -1.
    pub const fn max_timestamp(self) -> i64 {
        match self {
            Self::Manifest(it) => it.max_timestamp,
            Self::Segment(it) => it.max_timestamp,
        }
    }

    /// See [`RemoteSegment::newest_ms`].
    pub fn newest_ms(self) -> i64 {
        match self {
            Self::Manifest(it) => it.newest_ms,
            Self::Segment(it) => it.newest_ms(),
        }
    }
}

/// The remote tier of one partition: manifests, followed by the newest segments. They do not
/// overlap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoteLog {
    generation: u32,
    start: i64,
    bytes: u64,
    manifests: Vec<Manifest>,
    tail: Vec<RemoteSegment>,
}

impl RemoteLog {
    /// A log without segments.
    pub fn empty(generation: u32, start: i64) -> Self {
        Self { generation, start, ..Self::default() }
    }

    /// How often tiering was disabled for the partition, which discards all remote segments.
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// The records below this offset are deleted from both tiers.
    pub fn start(&self) -> i64 {
        self.start
    }

    /// The entry with the highest offsets.
    pub fn last(&self) -> Option<Entry<'_>> {
        self.tail.last().map(Entry::Segment).or_else(|| self.manifests.last().map(Entry::Manifest))
    }

    /// The offset after the last uploaded record; `None` if there is no segment.
    pub fn end(&self) -> Option<i64> {
        self.last().map(|it| it.name().end)
    }

    /// The first offset that is neither uploaded nor deleted.
    pub fn next(&self) -> i64 {
        self.end().unwrap_or(self.start)
    }

    /// The partition's log start offset across both tiers, given the first local offset.
    pub fn log_start(&self, local_start: i64) -> i64 {
        if self.last().is_some() { self.start } else { self.start.max(local_start) }
    }

    /// The total size of the entries in bytes, including deleted segments of the first manifest.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The number of segments, including deleted segments of the first manifest.
    pub fn segment_count(&self) -> u64 {
        self.manifests.iter().map(|it| u64::from(it.count)).sum::<u64>() + self.tail.len() as u64
    }

    /// The manifests, in offset order.
    pub fn manifests(&self) -> &[Manifest] {
        &self.manifests
    }

    /// The segments that are in no manifest, in offset order.
    pub fn tail(&self) -> &[RemoteSegment] {
        &self.tail
    }

    /// The entries that end after `offset`, in offset order.
    pub fn entries_from(&self, offset: i64) -> impl Iterator<Item = Entry<'_>> {
        let manifests =
            &self.manifests[self.manifests.partition_point(|it| it.name.end <= offset)..];
        let tail = segments_from(&self.tail, offset);
        manifests.iter().map(Entry::Manifest).chain(tail.iter().map(Entry::Segment))
    }

    /// The entry whose offsets include `offset`.
    pub fn entry_at(&self, offset: i64) -> Option<Entry<'_>> {
        self.entries_from(offset).next().filter(|it| it.name().base <= offset)
    }

    /// Whether the log has an entry of this name. Does not search inside manifests.
    pub fn lists(&self, name: &SegmentName) -> bool {
        self.entry_at(name.end.saturating_sub(1)).is_some_and(|it| it.name() == *name)
    }

    /// Whether `segment` may be added now.
    pub fn accepts(&self, segment: &RemoteSegment) -> bool {
        self.can_append(&segment.name) && self.bytes.checked_add(segment.bytes).is_some()
    }

    fn can_append(&self, name: &SegmentName) -> bool {
        name.generation == self.generation
            && (0..name.end).contains(&name.base)
            && name.end > self.start
            && self.end().is_none_or(|end| name.base >= end)
    }

    /// Whether the object may be deleted: it is not listed and can never be listed later, so the
    /// result is also safe to use if this state is outdated. `in_manifest` is the contents of the
    /// manifest at the object's last offset; if that is needed and not given, the result is false.
    pub fn is_garbage(&self, key: &ObjectKey, in_manifest: Option<&[RemoteSegment]>) -> bool {
        let name = &key.segment;
        if name.generation != self.generation {
            return name.generation < self.generation;
        }
        if name.end <= self.start {
            return true;
        }
        if key.part == Part::Manifest {
            // A new manifest must end with a segment of the tail.
            return !self.lists(name)
                && self.manifests.last().is_some_and(|it| it.name.end >= name.end);
        }
        let may_be_listed = match self.entry_at(name.end - 1) {
            Some(Entry::Manifest(_)) => in_manifest.is_none_or(|all| {
                segments_from(all, name.end - 1).first().is_some_and(|it| it.name == *name)
            }),
            Some(Entry::Segment(segment)) => segment.name == *name,
            None => false,
        };
        !may_be_listed
            && (self.covers(name.base.max(self.start)..name.end)
                || mutation::on(Bug::PendingUploadSwept))
    }

    /// Whether listed segments hold every offset of `range`. The offsets before the last hole of a
    /// manifest do not count.
    fn covers(&self, range: Range<i64>) -> bool {
        let mut at = range.start;
        for entry in self.entries_from(at) {
            let base = match entry {
                Entry::Manifest(Manifest { hole: Some(hole), .. }) => hole.end,
                _ => entry.name().base,
            };
            if at >= range.end || base > at {
                break;
            }
            at = entry.name().end;
        }
        at >= range.end
    }

    /// The highest range of offsets between two segments, unless it is deleted.
    pub fn last_hole(&self) -> Option<Hole> {
        let (mut last, mut previous_end) = (None, None);
        for entry in self.entries_from(self.start) {
            let (name, found_ms, inner) = match entry {
                Entry::Manifest(it) => (it.name, it.newest_ms, it.hole),
                Entry::Segment(it) => (it.name, it.uploaded_ms, None),
            };
            let start = previous_end.replace(name.end).filter(|end| *end < name.base);
            last = inner.or(start.map(|start| Hole { start, end: name.base, found_ms })).or(last);
        }
        last.filter(|it| it.end > self.start)
    }

    /// Adds a segment. Returns false, and changes nothing, unless [`Self::accepts`] is true.
    pub fn add(&mut self, segment: RemoteSegment) -> bool {
        if !self.accepts(&segment) {
            return false;
        }
        if self.last().is_none() {
            self.start = self.start.max(segment.name.base);
        }
        self.bytes += segment.bytes;
        self.tail.push(segment);
        true
    }

    /// Adds a manifest, which either follows the other manifests of a log without a tail, or
    /// replaces whole entries up to a segment of the tail. Otherwise returns false and changes
    /// nothing.
    pub fn add_manifest(&mut self, manifest: Manifest) -> bool {
        let name = manifest.name;
        let kept = self.manifests.partition_point(|it| it.name.end <= name.base);
        let replaced = self.tail.partition_point(|it| it.name.end <= name.end);
        let first = self.manifests.get(kept).map(|it| it.name);
        let first = first.or_else(|| self.tail.first().map(|it| it.name));
        let replaces = name.generation == self.generation
            && name.base >= 0
            && self.tail[..replaced].last().is_some_and(|it| it.name.end == name.end)
            && first.is_some_and(|it| name.base <= it.base.max(self.start));
        let follows = self.tail.is_empty() && self.can_append(&name);
        if !(replaces || follows) || self.bytes.checked_add(manifest.bytes).is_none() {
            return false;
        }
        if self.last().is_none() {
            self.start = self.start.max(name.base);
        }
        self.bytes -= self.manifests.drain(kept..).map(|it| it.bytes).sum::<u64>();
        self.bytes -= self.tail.drain(..replaced).map(|it| it.bytes).sum::<u64>();
        self.bytes += manifest.bytes;
        self.manifests.push(manifest);
        // Every shard holds every partition's log.
        self.manifests.shrink_to_fit();
        self.tail.shrink_to_fit();
        true
    }

    /// Removes the entries below `start`, or all of them if `generation` is newer. Returns false,
    /// and changes nothing, if the generation would decrease, or the start within one. A mirror
    /// that is copied again starts a new generation at a lower offset.
    pub fn advance(&mut self, generation: u32, start: i64) -> bool {
        if (generation, start) < (self.generation, self.start) {
            return false;
        }
        if generation > self.generation {
            *self = Self::empty(generation, start);
        }
        let manifests = self.manifests.partition_point(|it| it.name.end <= start);
        let segments = self.tail.partition_point(|it| it.name.end <= start);
        self.bytes -= self.manifests.drain(..manifests).map(|it| it.bytes).sum::<u64>();
        self.bytes -= self.tail.drain(..segments).map(|it| it.bytes).sum::<u64>();
        let base = self.entries_from(start).next().map(|it| it.name().base);
        self.start = start.max(base.unwrap_or(start));
        true
    }
}

/// The highest offset that is accepted from an object store, so that later sums cannot overflow.
pub const OFFSET_MAX: i64 = 1 << 62;

/// Those of `segments`, which are in offset order, that end after `offset`.
pub fn segments_from(segments: &[RemoteSegment], offset: i64) -> &[RemoteSegment] {
    &segments[segments.partition_point(|it| it.name.end <= offset)..]
}

impl Field for RemoteLog {
    fn put(&self, out: &mut Vec<u8>) {
        (self.generation, self.start).put(out);
        self.manifests.put(out);
        self.tail.put(out);
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        let (generation, start): (u32, i64) = fields.take(name)?;
        let (manifests, tail): (Vec<Manifest>, Vec<RemoteSegment>) = fields.take(name)?;
        let mut log = Self::empty(generation, start);
        let is_valid = manifests.into_iter().all(|it| log.add_manifest(it))
            && tail.into_iter().all(|it| log.add(it))
            && start >= 0
            && log.next() <= OFFSET_MAX
            && log.start == start;
        if is_valid { Ok(log) } else { Err(DecodeError::Invalid(name)) }
    }
}

encoded! {
    SegmentName { generation, base, end, leader_epoch, nonce }
    RemoteSegment { name, last_epoch, max_timestamp, uploaded_ms, bytes, parts }
}
