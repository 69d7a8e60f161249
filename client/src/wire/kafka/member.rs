//! Requests from a consumer group member to its group coordinator (KIP-848).

use std::collections::BTreeMap;

use protocol::ids::TopicId;
use protocol::kafka::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, HeartbeatTopicPartitions,
};
use protocol::kafka::offset_commit::OffsetCommitRequest;

use super::super::ClientError;
use super::groups::commit_topics;
use super::{KafkaConnection, Reply, check_error_code};
use crate::admin::groups::GroupOffset;
use crate::group::member::{HeartbeatRequest, HeartbeatResponse, PartitionSet};

impl KafkaConnection {
    /// Joins a group, stays in it, or leaves it.
    pub(crate) async fn heartbeat(
        &self,
        heartbeat: &HeartbeatRequest<'_>,
    ) -> Result<HeartbeatResponse, ClientError> {
        let owned: Vec<(TopicId, i32)> = heartbeat.owned.iter().copied().collect();
        let owned = owned.chunk_by(|one, other| one.0 == other.0);
        let owned = owned.map(|parts| HeartbeatTopicPartitions {
            topic_id: parts[0].0,
            partitions: parts.iter().map(|part| part.1).collect(),
        });
        // Always send the full state, so that a lost response needs no special handling.
        let request = ConsumerGroupHeartbeatRequest {
            group_id: heartbeat.group,
            member_id: heartbeat.member_id,
            member_epoch: heartbeat.epoch,
            rebalance_timeout_ms: heartbeat.rebalance_timeout_ms,
            subscribed_topic_names: Some(heartbeat.topics.iter().map(String::as_str).collect()),
            topic_partitions: Some(owned.collect()),
            ..Default::default()
        };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)?;
        let assigned = body.assignment.map(|assignment| {
            let topics = assignment.topic_partitions.into_iter();
            topics
                .flat_map(|topic| topic.partitions.into_iter().map(move |it| (topic.topic_id, it)))
                .collect::<PartitionSet>()
        });
        Ok(HeartbeatResponse {
            member_id: body.member_id.map(str::to_owned),
            epoch: body.member_epoch,
            interval_ms: u64::try_from(body.heartbeat_interval_ms).unwrap_or(0),
            assigned,
        })
    }

    /// Commits offsets as a group member. From version 10, the topic ids keep the offsets of a
    /// deleted topic from applying to its successor.
    pub(crate) async fn commit(
        &self,
        (group, member_id, epoch): (&str, &str, i32),
        offsets: &[GroupOffset],
        topic_ids: &BTreeMap<String, TopicId>,
    ) -> Result<(), ClientError> {
        let mut topics = commit_topics(offsets);
        for topic in &mut topics {
            topic.topic_id = topic_ids.get(topic.name).copied().unwrap_or(TopicId::ZERO);
        }
        let request = OffsetCommitRequest {
            group_id: group,
            generation_id_or_member_epoch: epoch,
            member_id,
            topics,
            ..Default::default()
        };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        for partition in body.topics.iter().flat_map(|topic| &topic.partitions) {
            check_error_code(partition.error_code, None)?;
        }
        Ok(())
    }
}
