//! The record formats of `__consumer_offsets`, byte-compatible with Kafka because lag monitoring
//! tools read the topic directly.
//!
//! A key starts with a two-byte record type and a value with a two-byte version. A record with a
//! null value is a tombstone for its key.

use crate::ids::TopicId;
use crate::reader::{DecodeError, Limits, Reader};
use crate::wire::{EncodeError, Version, Wire};

mod modern;
mod share;
mod streams;

pub use modern::{
    ClassicMemberMetadata, ClassicProtocol, ConsumerGroupCurrentMemberAssignmentValue,
    ConsumerGroupMemberMetadataValue, ConsumerGroupMetadataValue,
    ConsumerGroupPartitionMetadataValue, ConsumerGroupRegularExpressionValue,
    ConsumerGroupTargetAssignmentMemberValue, ConsumerGroupTargetAssignmentMetadataValue,
    CurrentPartitions, PartitionRacks, TargetPartitions, TopicMetadata,
};
pub use share::{
    ShareGroupMetadataValue, ShareGroupStatePartitionMetadataValue, ShareTopic,
    ShareTopicPartitions,
};
pub use streams::{
    CurrentTasks, StreamsGroupCurrentMemberAssignmentValue, StreamsGroupMemberMetadataValue,
    StreamsGroupMetadataValue, StreamsGroupTargetAssignmentMemberValue,
    StreamsGroupTargetAssignmentMetadataValue, StreamsKey,
};

/// The key of a `__consumer_offsets` record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum GroupKey<'a> {
    /// A committed offset: [`OffsetCommitValue`].
    Offset {
        /// The group id.
        group: &'a str,
        /// The topic name.
        topic: &'a str,
        /// The partition index.
        partition: i32,
    },
    /// A classic group and its members: [`GroupMetadataValue`].
    Group {
        /// The group id.
        group: &'a str,
    },
    /// A KIP-848 group: [`ConsumerGroupMetadataValue`].
    ConsumerGroup {
        /// The group id.
        group: &'a str,
    },
    /// The topics that a KIP-848 group subscribes to: [`ConsumerGroupPartitionMetadataValue`].
    /// Kafka 4.1 and later only delete these records.
    PartitionMetadata {
        /// The group id.
        group: &'a str,
    },
    /// A member of a KIP-848 group: [`ConsumerGroupMemberMetadataValue`].
    Member {
        /// The group id.
        group: &'a str,
        /// The member id.
        member: &'a str,
    },
    /// The epoch of a KIP-848 group's target assignment:
    /// [`ConsumerGroupTargetAssignmentMetadataValue`].
    Target {
        /// The group id.
        group: &'a str,
    },
    /// A member's target assignment: [`ConsumerGroupTargetAssignmentMemberValue`].
    TargetMember {
        /// The group id.
        group: &'a str,
        /// The member id.
        member: &'a str,
    },
    /// A member's current assignment: [`ConsumerGroupCurrentMemberAssignmentValue`].
    CurrentMember {
        /// The group id.
        group: &'a str,
        /// The member id.
        member: &'a str,
    },
    /// A share group: [`ShareGroupMetadataValue`].
    ShareGroup {
        /// The group id.
        group: &'a str,
    },
    /// The partitions for which a share group has state: [`ShareGroupStatePartitionMetadataValue`].
    SharePartitions {
        /// The group id.
        group: &'a str,
    },
    /// A Kafka Streams group.
    Streams {
        /// The group id.
        group: &'a str,
        /// The type of Streams record.
        about: StreamsKey<'a>,
    },
    /// The topics that a subscription regex resolved to: [`ConsumerGroupRegularExpressionValue`].
    RegularExpression {
        /// The group id.
        group: &'a str,
        /// The regular expression.
        expression: &'a str,
    },
    /// A record type that this release does not support; such records are retained but ignored.
    Unknown(i16),
}

/// Keys and pre-flexible values use non-compact lengths.
const PLAIN: Version = Version { number: 0, flexible: false };

impl<'a> GroupKey<'a> {
    /// Returns the record type that prefixes the key.
    pub const fn kind(&self) -> i16 {
        match self {
            Self::Offset { .. } => 1,
            Self::Group { .. } => 2,
            Self::ConsumerGroup { .. } => 3,
            Self::PartitionMetadata { .. } => 4,
            Self::Member { .. } => 5,
            Self::Target { .. } => 6,
            Self::TargetMember { .. } => 7,
            Self::CurrentMember { .. } => 8,
            Self::ShareGroup { .. } => 11,
            Self::SharePartitions { .. } => 15,
            Self::RegularExpression { .. } => 16,
            Self::Streams { about, .. } => about.kind(),
            Self::Unknown(kind) => *kind,
        }
    }

    /// Decodes a key.
    ///
    /// # Errors
    /// Fails if the key is truncated or has trailing bytes.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut from = Reader::new(bytes, Limits::REQUEST);
        let kind = i16::decode(&mut from, PLAIN)?;
        if !matches!(kind, 0..=8 | 11 | 15..=17 | 19..=23) {
            return Ok(Self::Unknown(kind));
        }
        let group = Wire::decode(&mut from, PLAIN)?;
        let mut text = || -> Result<&'a str, DecodeError> { Wire::decode(&mut from, PLAIN) };
        let key = match kind {
            // Type 0 is the pre-2013 number of type 1.
            0 | 1 => {
                let topic = text()?;
                Self::Offset { group, topic, partition: Wire::decode(&mut from, PLAIN)? }
            }
            2 => Self::Group { group },
            3 => Self::ConsumerGroup { group },
            4 => Self::PartitionMetadata { group },
            5 => Self::Member { group, member: text()? },
            6 => Self::Target { group },
            7 => Self::TargetMember { group, member: text()? },
            8 => Self::CurrentMember { group, member: text()? },
            11 => Self::ShareGroup { group },
            15 => Self::SharePartitions { group },
            16 => Self::RegularExpression { group, expression: text()? },
            _ => match StreamsKey::decode(kind, &mut from)? {
                Some(about) => Self::Streams { group, about },
                None => return Ok(Self::Unknown(kind)),
            },
        };
        from.finish()?;
        Ok(key)
    }

    /// Appends the encoded key.
    ///
    /// # Errors
    /// Fails if a string exceeds the format's length limit.
    pub fn encode(&self, into: &mut Vec<u8>) -> Result<(), EncodeError> {
        self.kind().encode(into, PLAIN)?;
        match self {
            Self::Offset { group, topic, partition } => {
                group.encode(into, PLAIN)?;
                topic.encode(into, PLAIN)?;
                partition.encode(into, PLAIN)
            }
            Self::Group { group }
            | Self::ConsumerGroup { group }
            | Self::PartitionMetadata { group }
            | Self::Target { group }
            | Self::ShareGroup { group }
            | Self::SharePartitions { group } => group.encode(into, PLAIN),
            Self::Member { group, member }
            | Self::TargetMember { group, member }
            | Self::CurrentMember { group, member } => {
                group.encode(into, PLAIN)?;
                member.encode(into, PLAIN)
            }
            Self::RegularExpression { group, expression } => {
                group.encode(into, PLAIN)?;
                expression.encode(into, PLAIN)
            }
            Self::Streams { group, about } => {
                group.encode(into, PLAIN)?;
                about.encode(into)
            }
            Self::Unknown(_) => Ok(()),
        }
    }

    /// Returns the record's group id, or `None` for an unknown record type.
    pub const fn group(&self) -> Option<&'a str> {
        match self {
            Self::Offset { group, .. }
            | Self::Group { group }
            | Self::ConsumerGroup { group }
            | Self::PartitionMetadata { group }
            | Self::Member { group, .. }
            | Self::Target { group }
            | Self::TargetMember { group, .. }
            | Self::CurrentMember { group, .. }
            | Self::ShareGroup { group }
            | Self::SharePartitions { group }
            | Self::Streams { group, .. }
            | Self::RegularExpression { group, .. } => Some(group),
            Self::Unknown(_) => None,
        }
    }
}

/// The value of a record in an internal topic, prefixed with its version.
pub trait GroupValue<'a>: Wire<'a> {
    /// The newest version that can be read.
    const NEWEST: i16;
    /// The version that is written: the newest one that all deployed readers support.
    const WRITTEN: i16;
    /// The first version with compact lengths and tags.
    const FLEXIBLE_FROM: i16;

    /// Decodes a value.
    ///
    /// # Errors
    /// Fails if the value is truncated, has an unknown version, or has trailing bytes.
    fn read(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        // Relax the memory budget: any value that was written must be readable.
        let mut from = Reader::new(bytes, Limits::RESPONSE).with_relaxed_budget();
        let number = i16::decode(&mut from, PLAIN)?;
        if !(0..=Self::NEWEST).contains(&number) {
            return Err(DecodeError::BadLength(i64::from(number)));
        }
        let version = Version { number, flexible: number >= Self::FLEXIBLE_FROM };
        let value = Self::decode(&mut from, version)?;
        from.finish()?;
        Ok(value)
    }

    /// Appends the value in version [`Self::WRITTEN`].
    ///
    /// # Errors
    /// Fails if a string or array exceeds the format's length limit.
    fn write(&self, into: &mut Vec<u8>) -> Result<(), EncodeError> {
        self.write_in(Self::WRITTEN, into)
    }

    /// Appends the value in version `number`.
    ///
    /// # Errors
    /// As for [`Self::write`].
    fn write_in(&self, number: i16, into: &mut Vec<u8>) -> Result<(), EncodeError> {
        number.encode(into, PLAIN)?;
        self.encode(into, Version { number, flexible: number >= Self::FLEXIBLE_FROM })
    }
}

crate::message! {
    /// A group's committed offset for one partition.
    struct OffsetCommitValue<'a> {
        /// The next offset to read.
        offset: i64, in 0..;
        /// The leader epoch of the last record read, or -1.
        leader_epoch: i32 = -1, in 3.., else ignored;
        /// Client-defined metadata stored with the offset.
        metadata: &'a str, in 0..;
        /// The commit time, in milliseconds since the Unix epoch.
        commit_timestamp: i64, in 0..;
        /// The expiration time, if the client requested a retention time.
        expire_timestamp: i64 = -1, in 1..=1, else ignored;
    } tagged {
        /// The topic id.
        0 => topic_id: TopicId, in 4.., else ignored;
    }

    /// A classic group and its members.
    struct GroupMetadataValue<'a> {
        /// The group's protocol type.
        protocol_type: &'a str, in 0..;
        /// The group's generation id.
        generation: i32, in 0..;
        /// The selected protocol; null if there is none.
        protocol: Option<&'a str>, in 0..;
        /// The group leader's member id; null if there is none.
        leader: Option<&'a str>, in 0..;
        /// When the group entered its current state, in milliseconds since the Unix epoch.
        current_state_timestamp: i64 = -1, in 2.., else ignored;
        /// The group's members.
        members: Vec<MemberMetadata<'a>>, in 0..;
    }

    /// One member of a classic group.
    struct MemberMetadata<'a> {
        /// The member id.
        member_id: &'a str, in 0..;
        /// The group instance id of a static member (KIP-345).
        group_instance_id: Option<&'a str>, in 3.., else ignored;
        /// The client id.
        client_id: &'a str, in 0..;
        /// The client's host.
        client_host: &'a str, in 0..;
        /// The rebalance timeout, in milliseconds.
        rebalance_timeout: i32 = -1, in 1.., else ignored;
        /// The session timeout, in milliseconds.
        session_timeout: i32, in 0..;
        /// The member's metadata for the selected protocol.
        subscription: &'a [u8], in 0..;
        /// The member's assignment.
        assignment: &'a [u8], in 0..;
    }
}

impl OffsetCommitValue<'_> {
    /// Returns the version to write. Only version 1 can store an expiration time.
    pub const fn version(&self) -> i16 {
        if self.expire_timestamp >= 0 { 1 } else { 3 }
    }
}

impl<'a> GroupValue<'a> for OffsetCommitValue<'a> {
    const NEWEST: i16 = 4;
    const WRITTEN: i16 = 3;
    const FLEXIBLE_FROM: i16 = 4;
}

impl<'a> GroupValue<'a> for GroupMetadataValue<'a> {
    const NEWEST: i16 = 4;
    const WRITTEN: i16 = 3;
    const FLEXIBLE_FROM: i16 = 4;
}

/// Returns the `__consumer_offsets` partition for `group`, using Java's `String.hashCode` as Kafka
/// does.
pub fn coordinator_partition_for(group: &str, partitions: u32) -> u32 {
    let hash = group
        .encode_utf16()
        .fold(0i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)));
    // Kafka's `abs` maps `i32::MIN` to zero.
    let positive = if hash == i32::MIN { 0 } else { hash.unsigned_abs() };
    positive % partitions.max(1)
}

#[cfg(test)]
mod tests;
