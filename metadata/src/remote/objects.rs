//! The keys of a segment's objects and the contents of its index object
//! (`docs/internals/format.md`, section 9).

use protocol::crc::crc32c;
use protocol::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition};

use super::{RemoteSegment, SegmentName};
use crate::fields::{DecodeError, Field, Fields};

/// The directory of all segment objects.
pub const TOPICS_DIRECTORY: &str = "topics";
/// The maximum size of an index object, in bytes.
pub const INDEX_BYTES_MAX: u64 = 16 << 20;
/// The maximum size of a block, in bytes. A block holds at least one batch of any size.
const BLOCK_BYTES_MAX: u32 = 1 << 30;

const INDEX_MAGIC: [u8; 8] = *b"CORELOGX";
const VERSION: u32 = 1;

/// The directory of a topic's objects.
pub fn topic_directory(topic: TopicId) -> String {
    format!("{TOPICS_DIRECTORY}/{topic}")
}

/// The directory of a partition's objects.
pub fn partition_directory(partition: TopicPartition) -> String {
    format!("{}/{}", topic_directory(partition.topic), partition.index.get())
}

/// The key of one object of a segment. A partition's keys sort by generation and base offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectKey {
    /// The partition.
    pub partition: TopicPartition,
    /// The segment.
    pub segment: SegmentName,
    /// The number of a data object; `None` for the index object.
    pub part: Option<u32>,
}

impl std::fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let SegmentName { generation, base, end, leader_epoch, nonce } = self.segment;
        let (directory, epoch) = (partition_directory(self.partition), leader_epoch.get());
        write!(f, "{directory}/{generation:010}-{base:020}-{end:020}-{epoch}-{nonce:016x}")?;
        match self.part {
            Some(part) => write!(f, ".{part}.data"),
            None => f.write_str(".index"),
        }
    }
}

impl ObjectKey {
    /// Parses a key. Returns `None` unless `Display` would write exactly this text.
    pub fn parse(key: &str) -> Option<Self> {
        let mut path = key.split('/').skip(1);
        let topic = path.next()?.parse().ok()?;
        let index = PartitionIndex::new(path.next()?.parse().ok()?)?;
        let mut fields = path.next()?.split(['-', '.']);
        let segment = SegmentName {
            generation: fields.next()?.parse().ok()?,
            base: fields.next()?.parse().ok()?,
            end: fields.next()?.parse().ok()?,
            leader_epoch: LeaderEpoch::new(fields.next()?.parse().ok()?)?,
            nonce: u64::from_str_radix(fields.next()?, 16).ok()?,
        };
        let part = fields.next()?.parse().ok();
        let parsed = Self { partition: TopicPartition { topic, index }, segment, part };
        (parsed.to_string() == key).then_some(parsed)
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
        seal(INDEX_MAGIC, self)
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
pub(super) fn seal(magic: [u8; 8], value: &impl Field) -> Vec<u8> {
    let mut out = magic.to_vec();
    VERSION.put(&mut out);
    value.put(&mut out);
    crc32c(&out).put(&mut out);
    out
}

/// Decodes the output of [`seal`].
pub(super) fn open<T: Field>(magic: [u8; 8], bytes: &[u8]) -> Result<T, DecodeError> {
    let (covered, crc) = bytes.split_last_chunk().ok_or(DecodeError::Truncated("checksum"))?;
    if crc32c(covered) != u32::from_be_bytes(*crc) {
        return Err(DecodeError::Invalid("checksum"));
    }
    let mut fields = Fields::new(covered);
    if fields.array("magic")? != magic || fields.take::<u32>("version")? != VERSION {
        return Err(DecodeError::Invalid("object type or version"));
    }
    let value = fields.take("object")?;
    fields.end()?;
    Ok(value)
}
