//! The records of share groups (KIP-932).

use super::GroupValue;
use crate::ids::TopicId;

crate::message! {
    /// A share group.
    struct ShareGroupMetadataValue {
        /// The group epoch.
        epoch: i32, in 0..;
        /// A hash of the subscribed topics' metadata; 0 if unknown.
        metadata_hash: i64, in 0..;
    } tagged {
        /// The number of members. A Corelog extension: Kafka writes a record for each member.
        10_000 => member_count: i32, in 0..;
    }

    /// The partitions for which a share group has state.
    struct ShareGroupStatePartitionMetadataValue<'a> {
        /// Partitions whose state is being initialized.
        initializing_topics: Vec<ShareTopicPartitions<'a>>, in 0.., capped Topics;
        /// Partitions whose state is initialized.
        initialized_topics: Vec<ShareTopicPartitions<'a>>, in 0.., capped Topics;
        /// Topics whose state is being deleted.
        deleting_topics: Vec<ShareTopic<'a>>, in 0.., capped Topics;
    }

    /// Partitions of one topic.
    struct ShareTopicPartitions<'a> {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// The topic name.
        topic_name: &'a str, in 0..;
        /// The partition indexes.
        partitions: Vec<i32>, in 0.., capped Partitions;
    }

    /// One topic.
    struct ShareTopic<'a> {
        /// The topic id.
        topic_id: TopicId, in 0..;
        /// The topic name.
        topic_name: &'a str, in 0..;
    }
}

impl GroupValue<'_> for ShareGroupMetadataValue {
    const NEWEST: i16 = 0;
    const WRITTEN: i16 = 0;
    const FLEXIBLE_FROM: i16 = 0;
}

impl<'a> GroupValue<'a> for ShareGroupStatePartitionMetadataValue<'a> {
    const NEWEST: i16 = 0;
    const WRITTEN: i16 = 0;
    const FLEXIBLE_FROM: i16 = 0;
}
