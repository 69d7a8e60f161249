//! The keys of segment objects, and the contents of a segment's index object
//! (`docs/internals/format.md`, section 9).

use protocol::crc::crc32c;
use protocol::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition};

use super::{OFFSET_MAX, RemoteSegment, SegmentName};
use crate::fields::{DecodeError, Field, Fields};

/// The maximum size of an index object, a manifest or a checkpoint, in bytes.
pub const INDEX_BYTES_MAX: u64 = 16 << 20;
/// The maximum size of a block, in bytes. A block holds at least one batch of any size.
const BLOCK_BYTES_MAX: u32 = 1 << 30;

const INDEX_MAGIC: [u8; 8] = *b"CORELOGX";

/// One of the two sets of segments and checkpoints in a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Namespace {
    /// The remote logs of tiered topics.
    Tiered,
    /// The snapshots of compacted topics.
    Snapshots,
}

impl Namespace {
    /// Both namespaces.
    pub const ALL: [Self; 2] = [Self::Tiered, Self::Snapshots];

    /// The directory of all segment objects.
    pub const fn segments(self) -> &'static str {
        match self {
            Self::Tiered => "topics",
            Self::Snapshots => "snapshots",
        }
    }

    /// The directory of all checkpoints.
    pub const fn checkpoints(self) -> &'static str {
        match self {
            Self::Tiered => "checkpoints",
            Self::Snapshots => "snapshot-checkpoints",
        }
    }

    /// The directory of a partition's segment objects.
    pub fn segments_of(self, partition: TopicPartition) -> String {
        format!("{}/{}/{}", self.segments(), partition.topic, partition.index.get())
    }

    /// The directory of a partition's checkpoints.
    pub fn checkpoints_of(self, partition: TopicPartition) -> String {
        format!("{}/{}/{}", self.checkpoints(), partition.topic, partition.index.get())
    }

    /// The directories of a topic's objects, in the order in which they are deleted. Without
    /// segments, a checkpoint still identifies the cluster that must delete it.
    pub fn directories_of(self, topic: TopicId) -> [String; 2] {
        [self.segments(), self.checkpoints()].map(|it| format!("{it}/{topic}"))
    }

    /// A key that sorts directly before the objects of a partition's segments from `base` on.
    pub fn key_before(self, partition: TopicPartition, generation: u32, base: i64) -> String {
        format!("{}/{generation:010}-{base:020}", self.segments_of(partition))
    }
}

impl Field for Namespace {
    fn put(&self, out: &mut Vec<u8>) {
        (*self == Self::Snapshots).put(out);
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        Ok(if fields.take(name)? { Self::Snapshots } else { Self::Tiered })
    }
}

/// Splits the key of a segment object or a checkpoint. The last value is its file name.
pub(super) fn parse_partition(key: &str) -> Option<(Namespace, TopicPartition, &str)> {
    let mut path = key.split('/');
    let top = path.next()?;
    let namespace =
        Namespace::ALL.into_iter().find(|it| top == it.segments() || top == it.checkpoints())?;
    let topic = path.next()?.parse().ok()?;
    let index = PartitionIndex::new(path.next()?.parse().ok()?)?;
    Some((namespace, TopicPartition { topic, index }, path.next()?))
}

/// The kind of an object in a partition's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// A segment's index object.
    Index,
    /// A segment's data object with this number.
    Data(u32),
    /// A manifest.
    Manifest,
}

/// The key of a manifest or of one object of a segment. A partition's keys sort by generation and
/// base offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectKey {
    /// The set of segments.
    pub namespace: Namespace,
    /// The partition.
    pub partition: TopicPartition,
    /// The segment or the manifest.
    pub segment: SegmentName,
    /// Which of its objects.
    pub part: Part,
}

impl std::fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let SegmentName { generation, base, end, leader_epoch, nonce } = self.segment;
        let prefix = self.namespace.key_before(self.partition, generation, base);
        write!(f, "{prefix}-{end:020}-{}-{nonce:016x}", leader_epoch.get())?;
        match self.part {
            Part::Index => f.write_str(".index"),
            Part::Data(part) => write!(f, ".{part}.data"),
            Part::Manifest => f.write_str(".manifest"),
        }
    }
}

impl ObjectKey {
    /// The key of a segment's index object.
    pub const fn index(
        namespace: Namespace,
        partition: TopicPartition,
        segment: SegmentName,
    ) -> Self {
        Self { namespace, partition, segment, part: Part::Index }
    }

    /// The key of a data object of the same segment.
    pub const fn data(self, part: u32) -> Self {
        Self { part: Part::Data(part), ..self }
    }

    /// Parses a key. Returns `None` unless `Display` would write exactly this text.
    pub fn parse(key: &str) -> Option<Self> {
        let (namespace, partition, name) = parse_partition(key)?;
        let mut fields = name.split(['-', '.']);
        let segment = SegmentName {
            generation: fields.next()?.parse().ok()?,
            base: fields.next()?.parse().ok()?,
            end: fields.next()?.parse().ok()?,
            leader_epoch: LeaderEpoch::new(fields.next()?.parse().ok()?)?,
            nonce: u64::from_str_radix(fields.next()?, 16).ok()?,
        };
        let part = match fields.next()? {
            "index" => Part::Index,
            "manifest" => Part::Manifest,
            number => Part::Data(number.parse().ok()?),
        };
        let parsed = Self { namespace, partition, segment, part };
        (segment.end <= OFFSET_MAX && parsed.to_string() == key).then_some(parsed)
    }
}

/// A run of whole batches in a data object: the unit of reading and of checksums.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Block {
    /// The offset after the block's last record.
    pub end: i64,
    /// The largest record timestamp in Unix milliseconds, or -1.
    pub max_timestamp: i64,
    /// The number of the data object.
    pub part: u32,
    /// The block's position in that object, in bytes.
    pub position: u32,
    /// The block's size in bytes.
    pub bytes: u32,
    /// The CRC-32C of the block.
    pub crc: u32,
}

/// An aborted transaction that overlaps a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Aborted {
    /// The producer id.
    pub producer: i64,
    /// The offset of the transaction's first record.
    pub first: i64,
    /// The offset of the abort marker.
    pub marker: i64,
}

/// The contents of an index object. It is written after the segment's data objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentIndex {
    /// The partition.
    pub partition: TopicPartition,
    /// The segment as the metadata lists it.
    pub segment: RemoteSegment,
    /// The blocks, in offset order.
    pub blocks: Vec<Block>,
    /// The aborted transactions, ordered by first offset.
    pub aborted: Vec<Aborted>,
}

encoded! {
    Block { end, max_timestamp, part, position, bytes, crc }
    Aborted { producer, first, marker }
    SegmentIndex { partition, segment, blocks, aborted }
}

impl SegmentIndex {
    /// Returns the object's bytes.
    pub fn encode(&self) -> Vec<u8> {
        seal(INDEX_MAGIC, 1, self)
    }

    /// Decodes the index object that was read from `key`.
    ///
    /// # Errors
    /// Fails if the object is corrupt, has a newer version, or belongs to another segment.
    pub fn decode(key: &ObjectKey, bytes: &[u8]) -> Result<Self, DecodeError> {
        let index: Self = open(INDEX_MAGIC, bytes)?;
        if (index.partition, index.segment.name) != (key.partition, key.segment) {
            return Err(DecodeError::Invalid("segment name"));
        }
        let fits = |block: &Block| {
            (1..=BLOCK_BYTES_MAX).contains(&block.bytes)
                && block.part < index.segment.parts
                && block.end <= key.segment.end
        };
        let in_order = index.blocks.is_sorted_by(|before, next| before.end < next.end);
        if in_order && index.blocks.iter().all(fits) {
            Ok(index)
        } else {
            Err(DecodeError::Invalid("block list"))
        }
    }

    /// The size of a data object, in bytes.
    pub fn part_bytes(&self, part: u32) -> u64 {
        self.blocks.iter().filter(|it| it.part == part).map(|it| u64::from(it.bytes)).sum()
    }
}

/// Encodes `magic | version | value | CRC-32C of all that`.
pub(super) fn seal(magic: [u8; 8], version: u32, value: &impl Field) -> Vec<u8> {
    seal_with(magic, version, |out| value.put(out))
}

/// Like [`seal`], with a function that appends the value.
pub(super) fn seal_with(magic: [u8; 8], version: u32, put: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = magic.to_vec();
    version.put(&mut out);
    put(&mut out);
    crc32c(&out).put(&mut out);
    out
}

/// Decodes the output of [`seal`] in version 1.
pub(super) fn open<T: Field>(magic: [u8; 8], bytes: &[u8]) -> Result<T, DecodeError> {
    let (_, mut fields) = open_versions(magic, 1, bytes)?;
    let value = fields.take("object")?;
    fields.end()?;
    Ok(value)
}

/// Checks the output of [`seal`], and returns its version and its value's fields.
pub(super) fn open_versions(
    magic: [u8; 8],
    newest: u32,
    bytes: &[u8],
) -> Result<(u32, Fields<'_>), DecodeError> {
    let (covered, crc) = bytes.split_last_chunk().ok_or(DecodeError::Truncated("checksum"))?;
    if crc32c(covered) != u32::from_be_bytes(*crc) {
        return Err(DecodeError::Invalid("checksum"));
    }
    let mut fields = Fields::new(covered);
    let (found, version) = (fields.array("magic")?, fields.take("version")?);
    if found != magic || !(1..=newest).contains(&version) {
        return Err(DecodeError::Invalid("object type or version"));
    }
    Ok((version, fields))
}
