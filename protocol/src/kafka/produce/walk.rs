//! A Produce request decoder for the hot path that neither allocates nor copies.
//!
//! [`ProduceWalk::new`] validates the whole request first, so iteration cannot fail and no batch is
//! appended from a malformed request. It accepts the same inputs as
//! [`ProduceRequest`](super::ProduceRequest), within the same limits.

use crate::ids::TopicId;
use crate::reader::{Cap, DecodeError, Reader};
use crate::wire::{Version, Wire, array_count};

/// A validated, zero-copy view of a Produce request.
#[derive(Debug, Clone)]
pub struct ProduceWalk<'a> {
    /// The transactional id; null if the producer is not transactional.
    pub transactional_id: Option<&'a str>,
    /// The required acknowledgements: 0 (no response), 1 (the leader), or -1 (all in-sync
    /// replicas).
    pub acks: i16,
    /// The request timeout, in milliseconds.
    pub timeout_ms: i32,
    /// The number of topics.
    pub topic_count: usize,
    /// The total number of partitions across all topics.
    pub partition_count: usize,
    version: Version,
    /// A reader positioned at the first topic.
    topics: Reader<'a>,
}

/// A view of one topic in a Produce request.
#[derive(Debug, Clone)]
pub struct TopicWalk<'a> {
    /// The topic by name; empty from version 13 on.
    pub name: &'a str,
    /// The topic by id; zero before version 13.
    pub topic_id: TopicId,
    /// The number of partitions of this topic.
    pub partition_count: usize,
    version: Version,
    /// A reader positioned at the first partition.
    partitions: Reader<'a>,
}

/// A view of one partition in a Produce request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionWalk<'a> {
    /// The partition index.
    pub index: i32,
    /// The record data, not yet validated. Must be exactly one batch of magic 2.
    pub records: Option<&'a [u8]>,
}

impl<'a> ProduceWalk<'a> {
    /// Validates a request body and leaves the reader after it.
    ///
    /// # Errors
    /// Fails if the body is truncated or malformed, or has too many topics or partitions.
    pub fn new(from: &mut Reader<'a>, version: Version) -> Result<Self, DecodeError> {
        let transactional_id =
            if version.number >= 3 { Wire::decode(from, version)? } else { None };
        let acks = Wire::decode(from, version)?;
        let timeout_ms = Wire::decode(from, version)?;
        let topic_count = count(from, version, Cap::Topics, TopicWalk::min_bytes(version))?;
        let topics = from.clone();
        let mut partition_count = 0;
        for _ in 0..topic_count {
            let topic = TopicWalk::head(from, version)?;
            partition_count += topic.partition_count;
            for _ in 0..topic.partition_count {
                PartitionWalk::read(from, version)?;
            }
            end(from, version)?;
        }
        end(from, version)?;
        Ok(Self {
            transactional_id,
            acks,
            timeout_ms,
            topic_count,
            partition_count,
            version,
            topics,
        })
    }

    /// Returns the offset of the first partition's records relative to the position of `from`, if
    /// this prefix of the request is long enough. Lets the receiver align the rest of the request
    /// in memory. Does not validate the request.
    pub fn first_records_at(mut from: Reader<'_>, version: Version) -> Option<usize> {
        let all_bytes = from.left_bytes();
        if version.number >= 3 {
            let _transactional_id: Option<&str> = Wire::decode(&mut from, version).ok()?;
        }
        let _acks_and_timeout: [u8; 6] = from.array().ok()?;
        let topic_count = array_count(&mut from, version).ok()??;
        let partition_count = TopicWalk::head(&mut from, version).ok()?.partition_count;
        let _index: [u8; 4] = from.array().ok()?;
        if version.flexible {
            from.uvarint().ok()?;
        } else {
            let _bytes: [u8; 4] = from.array().ok()?;
        }
        (topic_count > 0 && partition_count > 0).then(|| all_bytes - from.left_bytes())
    }

    /// Every topic, in the order of the request.
    pub fn topics(&self) -> impl Iterator<Item = TopicWalk<'a>> + use<'a> {
        let version = self.version;
        let mut from = self.topics.clone();
        let last = self.topic_count.wrapping_sub(1);
        // `new` has validated the bytes, so the iteration never ends early.
        (0..self.topic_count).map_while(move |index| {
            let topic = TopicWalk::head(&mut from, version).ok()?;
            // Skip to the next topic, if any.
            if index < last {
                for _ in 0..topic.partition_count {
                    PartitionWalk::read(&mut from, version).ok()?;
                }
                end(&mut from, version).ok()?;
            }
            Some(topic)
        })
    }
}

impl<'a> TopicWalk<'a> {
    /// Every partition, in the order of the request.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionWalk<'a>> + use<'a> {
        let version = self.version;
        let mut from = self.partitions.clone();
        (0..self.partition_count).map_while(move |_| PartitionWalk::read(&mut from, version).ok())
    }

    #[inline]
    fn head(from: &mut Reader<'a>, version: Version) -> Result<Self, DecodeError> {
        let (name, topic_id) = if version.number < 13 {
            (Wire::decode(from, version)?, TopicId::ZERO)
        } else {
            ("", Wire::decode(from, version)?)
        };
        let min_partition_bytes = PartitionWalk::min_bytes(version);
        let partition_count = count(from, version, Cap::RecordPartitions, min_partition_bytes)?;
        Ok(Self { name, topic_id, partition_count, version, partitions: from.clone() })
    }

    fn min_bytes(version: Version) -> usize {
        <super::TopicProduceData<'_> as Wire<'_>>::min_bytes(version)
    }
}

impl<'a> PartitionWalk<'a> {
    #[inline]
    fn read(from: &mut Reader<'a>, version: Version) -> Result<Self, DecodeError> {
        let index = Wire::decode(from, version)?;
        let records = Wire::decode(from, version)?;
        end(from, version)?;
        Ok(Self { index, records })
    }

    fn min_bytes(version: Version) -> usize {
        <super::PartitionProduceData<'_> as Wire<'_>>::min_bytes(version)
    }
}

/// Reads an array length and checks it against `cap`, without allocating.
#[inline]
fn count(
    from: &mut Reader<'_>,
    version: Version,
    cap: Cap,
    item_wire_bytes: usize,
) -> Result<usize, DecodeError> {
    let count = array_count(from, version)?.ok_or(DecodeError::UnexpectedNull)?;
    from.cap_next(cap);
    from.claim(count, item_wire_bytes, 0)?;
    Ok(count)
}

/// Skips the tag section at the end of a structure. Produce requests have no tagged fields.
#[inline]
fn end(from: &mut Reader<'_>, version: Version) -> Result<(), DecodeError> {
    if version.flexible { from.tags(|_, _| Ok(false)) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
