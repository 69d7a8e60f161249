//! Manifests: immutable objects that list a partition's older segments, so that the metadata does
//! not have to (`docs/internals/format.md`, section 9).

use protocol::{LeaderEpoch, TopicPartition};

use super::objects::{Namespace, ObjectKey, Part, open, seal};
use super::{RemoteLog, RemoteSegment, SegmentName};
use crate::fields::{DecodeError, Field, Fields};

/// A tail of this many segments is moved into a manifest.
pub const TAIL_SEGMENTS: usize = 8;
/// The most segments in one manifest, which then has 1 MiB.
pub const MANIFEST_SEGMENTS_MAX: usize = 16_384;

const MANIFEST_MAGIC: [u8; 8] = *b"CORELOGM";

/// What the metadata holds about a manifest object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Manifest {
    /// What the object's key is made of. The offsets span all segments.
    pub name: SegmentName,
    /// The number of segments.
    pub count: u32,
    /// The total size of the segments' batches in bytes.
    pub bytes: u64,
    /// The leader epoch of the last batch, or -1.
    pub last_epoch: i32,
    /// The largest record timestamp in Unix milliseconds, or -1.
    pub max_timestamp: i64,
    /// The largest [`RemoteSegment::newest_ms`].
    pub newest_ms: i64,
    /// The highest range of offsets between two of the segments.
    pub hole: Option<Hole>,
}

/// Offsets that no segment holds, although there are segments before and after them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hole {
    /// The first missing offset.
    pub start: i64,
    /// The offset after the last missing one.
    pub end: i64,
    /// When the hole entered the metadata, in Unix milliseconds.
    pub found_ms: i64,
}

encoded! {
    Manifest { name, count, bytes, last_epoch, max_timestamp, newest_ms, hole }
    Hole { start, end, found_ms }
}

impl Manifest {
    /// Describes a new manifest of `segments`, which are in offset order; `None` if there are none
    /// or too many. `nonce` must be random.
    pub fn of(segments: &[RemoteSegment], leader_epoch: LeaderEpoch, nonce: u64) -> Option<Self> {
        let (first, last) = (segments.first()?.name, segments.last()?.name);
        let hole = segments.windows(2).rfind(|it| it[0].name.end < it[1].name.base).map(|it| {
            Hole { start: it[0].name.end, end: it[1].name.base, found_ms: it[1].uploaded_ms }
        });
        (segments.len() <= MANIFEST_SEGMENTS_MAX).then_some(Self {
            name: SegmentName { end: last.end, leader_epoch, nonce, ..first },
            count: u32::try_from(segments.len()).ok()?,
            bytes: segments.iter().try_fold(0, |sum: u64, it| sum.checked_add(it.bytes))?,
            last_epoch: segments.iter().map(|it| it.last_epoch).max()?,
            max_timestamp: segments.iter().map(|it| it.max_timestamp).max()?,
            newest_ms: segments.iter().map(RemoteSegment::newest_ms).max()?,
            hole,
        })
    }

    /// The key of the manifest object.
    pub const fn key(&self, partition: TopicPartition) -> ObjectKey {
        let (namespace, part) = (Namespace::Tiered, Part::Manifest);
        ObjectKey { namespace, partition, segment: self.name, part }
    }
}

/// Returns the bytes of the manifest object at `key`.
pub fn encode(key: &ObjectKey, segments: Vec<RemoteSegment>) -> Vec<u8> {
    seal(MANIFEST_MAGIC, 1, &(key.partition, key.segment, segments))
}

/// Decodes the manifest object that was read from `key`, and returns its segments in offset order.
///
/// # Errors
/// Fails if the object is corrupt, has a newer version, or belongs to another key.
pub fn decode(key: &ObjectKey, bytes: &[u8]) -> Result<Vec<RemoteSegment>, DecodeError> {
    let (partition, name, segments): (TopicPartition, SegmentName, Vec<RemoteSegment>) =
        open(MANIFEST_MAGIC, bytes)?;
    let mut log = RemoteLog::empty(name.generation, 0);
    let is_valid = (partition, name) == (key.partition, key.segment)
        && segments.len() <= MANIFEST_SEGMENTS_MAX
        && segments.into_iter().all(|it| log.add(it))
        && (log.start(), log.end()) == (name.base, Some(name.end));
    if is_valid { Ok(log.tail) } else { Err(DecodeError::Invalid("segment list")) }
}

impl RemoteLog {
    /// The manifests and the segments of the tail that the next manifest replaces, if one is due.
    ///
    /// A manifest is merged into the new one unless it is at least twice as large, so a log has a
    /// logarithmic number of manifests besides those that are at least half full.
    pub fn next_manifest(&self) -> Option<(&[Manifest], &[RemoteSegment])> {
        let tail = &self.tail[..self.tail.len().min(MANIFEST_SEGMENTS_MAX)];
        let (mut kept, mut count) = (self.manifests.len(), tail.len());
        while let Some(size) = self.manifests[..kept].last().map(|it| it.count as usize)
            && size < 2 * count
            && size + count <= MANIFEST_SEGMENTS_MAX
        {
            (kept, count) = (kept - 1, count + size);
        }
        (tail.len() >= TAIL_SEGMENTS).then_some((&self.manifests[kept..], tail))
    }
}
