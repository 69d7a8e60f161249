//! The record formats of `__share_group_state`, byte-compatible with Kafka.
//!
//! Kafka writes snapshots with incremental updates in between. Corelog writes only snapshots: the
//! state is small, and compaction then leaves one record per share-partition.

use super::group_log::GroupValue;
use crate::ids::TopicId;
use crate::reader::{DecodeError, Limits, Reader};
use crate::wire::{EncodeError, Version, Wire};

/// The record type of a snapshot key, and the non-compact encoding of keys.
const SNAPSHOT: Version = Version { number: 0, flexible: false };

/// The key of a share-partition: a group, a topic and a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareKey<'a> {
    /// The group id.
    pub group: &'a str,
    /// The topic id.
    pub topic: TopicId,
    /// The partition index.
    pub partition: i32,
}

impl<'a> ShareKey<'a> {
    /// Decodes a snapshot key. Returns `None` for an unknown record type.
    ///
    /// # Errors
    /// Fails if the key is truncated or has trailing bytes.
    pub fn decode(bytes: &'a [u8]) -> Result<Option<Self>, DecodeError> {
        let mut from = Reader::new(bytes, Limits::REQUEST);
        if i16::decode(&mut from, SNAPSHOT)? != SNAPSHOT.number {
            return Ok(None);
        }
        let group = Wire::decode(&mut from, SNAPSHOT)?;
        let topic = Wire::decode(&mut from, SNAPSHOT)?;
        let partition = Wire::decode(&mut from, SNAPSHOT)?;
        from.finish()?;
        Ok(Some(Self { group, topic, partition }))
    }

    /// Appends the encoded snapshot key.
    ///
    /// # Errors
    /// Fails if the group id exceeds the format's length limit.
    pub fn encode(&self, into: &mut Vec<u8>) -> Result<(), EncodeError> {
        SNAPSHOT.number.encode(into, SNAPSHOT)?;
        self.group.encode(into, SNAPSHOT)?;
        self.topic.encode(into, SNAPSHOT)?;
        self.partition.encode(into, SNAPSHOT)
    }

    /// Returns the string that is hashed to select the `__share_group_state` partition.
    pub fn coordinator_key(&self) -> String {
        format!("{}:{}:{}", self.group, self.topic, self.partition)
    }
}

crate::message! {
    /// A snapshot of one share-partition's state.
    struct ShareSnapshotValue {
        /// The number of earlier snapshots.
        snapshot_epoch: i32, in 0..;
        /// The state epoch, which a partition leader's next write must name.
        state_epoch: i32, in 0..;
        /// The epoch of the partition's leader when this was written.
        leader_epoch: i32, in 0..;
        /// The share-partition start offset. Delivery of all earlier records is complete.
        start_offset: i64, in 0..;
        /// When the first snapshot was written, in milliseconds since the Unix epoch.
        create_timestamp: i64, in 0..;
        /// When this snapshot was written, in milliseconds since the Unix epoch.
        write_timestamp: i64, in 0..;
        /// The delivery state of records at or after the start offset. Unlisted records were never
        /// delivered.
        state_batches: Vec<StateBatch>, in 0..;
    } tagged {
        /// The number of records at or after the start offset whose delivery is complete, or -1.
        0 => delivery_complete_count: i32 = -1, in 0..;
        /// The latest leader epochs of the log that the state describes, oldest first. A Corelog
        /// extension.
        10_000 => epoch_history: Vec<EpochStart>, in 0..;
    }

    /// A leader epoch of a partition's log.
    struct EpochStart {
        /// The leader epoch.
        leader_epoch: i32, in 0..;
        /// The offset at which the epoch begins.
        start_offset: i64, in 0..;
    }

    /// A contiguous range of records with the same delivery state.
    struct StateBatch {
        /// The first offset of the range.
        first_offset: i64, in 0..;
        /// The last offset of the range, inclusive.
        last_offset: i64, in 0..;
        /// 0 available, 2 acknowledged, 3 archiving, 4 archived.
        delivery_state: i8, in 0..;
        /// The delivery count.
        delivery_count: i16, in 0..;
    }
}

impl GroupValue<'_> for ShareSnapshotValue {
    const NEWEST: i16 = 0;
    const WRITTEN: i16 = 0;
    const FLEXIBLE_FROM: i16 = 0;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_encoding_matches_kafka() {
        let key = ShareKey { group: "g", topic: TopicId::new([5; 16]), partition: 3 };
        let mut bytes = Vec::new();
        key.encode(&mut bytes).expect("a short name");
        assert_eq!(bytes, [&[0, 0, 0, 1, b'g'][..], &[5; 16], &[0, 0, 0, 3]].concat());
        assert_eq!(ShareKey::decode(&bytes), Ok(Some(key)));
        assert_eq!(ShareKey::decode(b"\0\x01update"), Ok(None), "a kind that is not known");
        assert!(ShareKey::decode(&bytes[..9]).is_err());
        assert_eq!(key.coordinator_key(), "g:BQUFBQUFBQUFBQUFBQUFBQ:3");

        let value = ShareSnapshotValue {
            leader_epoch: 2,
            start_offset: 7,
            delivery_complete_count: 1,
            state_batches: vec![StateBatch {
                first_offset: 8,
                last_offset: 8,
                delivery_state: 2,
                delivery_count: 1,
            }],
            ..ShareSnapshotValue::default()
        };
        let mut bytes = Vec::new();
        value.write(&mut bytes).expect("a small value");
        // Version; three epochs, the start, two times; one batch; tag 0.
        let expected = [
            &[0, 0][..],
            &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 7],
            &[0; 16],
            &[2, 0, 0, 0, 0, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 8, 2, 0, 1, 0],
            &[1, 0, 4, 0, 0, 0, 1],
        ];
        assert_eq!(bytes, expected.concat());
        assert_eq!(ShareSnapshotValue::read(&bytes), Ok(value));
    }
}
