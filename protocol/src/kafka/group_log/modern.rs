//! The records of KIP-848 groups.

use super::GroupValue;
use crate::ids::TopicId;

crate::message! {
    /// A KIP-848 group.
    struct ConsumerGroupMetadataValue {
        /// The group epoch.
        epoch: i32, in 0..;
    } tagged {
        /// A hash of the subscribed topics' metadata; 0 if unknown.
        0 => metadata_hash: i64, in 0..;
    }

    /// The topics that a group subscribes to. Kafka 4.1 and later only delete these records.
    struct ConsumerGroupPartitionMetadataValue<'a> {
        /// One entry for each topic.
        topics: Vec<TopicMetadata<'a>>, in 0.., capped Topics;
    }

    /// A topic's metadata as of the group's last refresh.
    struct TopicMetadata<'a> {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// The topic name.
        topic_name: &'a str, in 0..;
        /// The partition count.
        num_partitions: i32, in 0..;
        /// The racks of each partition's replicas.
        partition_metadata: Vec<PartitionRacks<'a>>, in 0.., capped Partitions;
    }

    /// The racks of one partition.
    struct PartitionRacks<'a> {
        /// The partition index.
        partition: i32, in 0..;
        /// The racks.
        racks: Vec<&'a str>, in 0..;
    }

    /// A member's metadata and subscription.
    struct ConsumerGroupMemberMetadataValue<'a> {
        /// The group instance id of a static member (KIP-345).
        instance_id: Option<&'a str>, in 0..;
        /// The rack id.
        rack_id: Option<&'a str>, in 0..;
        /// The client id.
        client_id: &'a str, in 0..;
        /// The client's host.
        client_host: &'a str, in 0..;
        /// The topics that the member subscribes to.
        subscribed_topic_names: Vec<&'a str>, in 0.., capped Topics;
        /// The member's topic subscription regex.
        subscribed_topic_regex: Option<&'a str>, in 0..;
        /// The time allowed for revoking partitions, in milliseconds.
        rebalance_timeout_ms: i32 = -1, in 0..;
        /// The member's preferred server-side assignor.
        server_assignor: Option<&'a str>, in 0..;
    } tagged {
        /// The metadata of a classic-protocol member; null for other members. An absent tag means
        /// empty metadata, so null must be written explicitly.
        0 => classic_member_metadata: Option<ClassicMemberMetadata<'a>> = Some(ClassicMemberMetadata::default()), in 0..;
    }

    /// A classic-protocol member of a KIP-848 group.
    struct ClassicMemberMetadata<'a> {
        /// The session timeout, in milliseconds.
        session_timeout_ms: i32, in 0..;
        /// The protocols that the member supports.
        supported_protocols: Vec<ClassicProtocol<'a>>, in 0..;
    }

    /// One protocol of a classic member.
    struct ClassicProtocol<'a> {
        /// The name.
        name: &'a str, in 0..;
        /// The member's metadata for this protocol.
        metadata: &'a [u8], in 0..;
    }

    /// The epoch of a group's target assignment.
    struct ConsumerGroupTargetAssignmentMetadataValue {
        /// The epoch.
        assignment_epoch: i32, in 0..;
    } tagged {
        /// When the assignment was computed, in milliseconds since the Unix epoch.
        0 => assignment_timestamp: i64, in 0.., else ignored;
    }

    /// A member's target assignment.
    struct ConsumerGroupTargetAssignmentMemberValue {
        /// One entry for each topic.
        topic_partitions: Vec<TargetPartitions>, in 0.., capped Topics;
    }

    /// One topic's partitions in a member's target assignment.
    struct TargetPartitions {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// The partition indexes.
        partitions: Vec<i32>, in 0.., capped Partitions;
    }

    /// A member's current assignment.
    struct ConsumerGroupCurrentMemberAssignmentValue {
        /// The member epoch.
        member_epoch: i32, in 0..;
        /// The previous member epoch, in case the last response was lost.
        previous_member_epoch: i32, in 0..;
        /// 0 stable, 1 must revoke partitions, 2 waiting for other members to release partitions,
        /// 127 unknown.
        state: i8, in 0..;
        /// The member's assigned partitions.
        assigned_partitions: Vec<CurrentPartitions>, in 0.., capped Topics;
        /// The partitions that the member must revoke.
        partitions_pending_revocation: Vec<CurrentPartitions>, in 0.., capped Topics;
    }

    /// One topic's partitions in a member's current assignment.
    struct CurrentPartitions {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// The partition indexes.
        partitions: Vec<i32>, in 0.., capped Partitions;
    } tagged {
        /// The epoch at which each partition was assigned (KIP-1251); absent if unknown.
        0 => assignment_epochs: Option<Vec<i32>> = Some(Vec::new()), in 0.., capped Partitions;
    }

    /// The topics that a subscription regex resolved to.
    struct ConsumerGroupRegularExpressionValue<'a> {
        /// The topics.
        topics: Vec<&'a str>, in 0.., capped Topics;
        /// The metadata version at which the regex was resolved.
        version: i64, in 0..;
        /// When the regex was resolved, in milliseconds since the Unix epoch.
        timestamp: i64, in 0..;
    }
}

macro_rules! values {
    ($($name:ident $(<$life:lifetime>)?;)*) => {$(
        impl<'a> GroupValue<'a> for $name $(<$life>)? {
            const NEWEST: i16 = 0;
            const WRITTEN: i16 = 0;
            const FLEXIBLE_FROM: i16 = 0;
        }
    )*};
}

values! {
    ConsumerGroupMetadataValue;
    ConsumerGroupPartitionMetadataValue<'a>;
    ConsumerGroupMemberMetadataValue<'a>;
    ConsumerGroupTargetAssignmentMetadataValue;
    ConsumerGroupTargetAssignmentMemberValue;
    ConsumerGroupCurrentMemberAssignmentValue;
    ConsumerGroupRegularExpressionValue<'a>;
}
