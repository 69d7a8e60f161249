//! Requests from a consumer group member to its group coordinator (KIP-848).

use protocol::ids::TopicId;
use protocol::kafka::Api;
use protocol::kafka::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, HeartbeatTopicPartitions,
};
use protocol::kafka::offset_commit::OffsetCommitRequest;

use super::super::ClientError;
use super::groups::commit_topics;
use super::{Reply, Speaker, refuse, version_of};
use crate::admin::groups::GroupOffset;
use crate::group::member::{Beat, Held, Told};

impl Speaker {
    /// Joins a group, stays in it, or leaves it.
    pub(crate) async fn heartbeat(&self, beat: &Beat<'_>) -> Result<Told, ClientError> {
        let held: Vec<(TopicId, i32)> = beat.held.iter().copied().collect();
        let held = held.chunk_by(|one, other| one.0 == other.0);
        let held = held.map(|parts| HeartbeatTopicPartitions {
            topic_id: parts[0].0,
            partitions: parts.iter().map(|part| part.1).collect(),
        });
        // Always send the full state, so that a lost response needs no special handling.
        let request = ConsumerGroupHeartbeatRequest {
            group_id: beat.group,
            member_id: beat.member_id,
            member_epoch: beat.epoch,
            rebalance_timeout_ms: beat.rebalance_timeout_ms,
            subscribed_topic_names: Some(beat.topics.iter().map(String::as_str).collect()),
            topic_partitions: Some(held.collect()),
            ..Default::default()
        };
        let reply = self.shared.ask(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        refuse(body.error_code, body.error_message)?;
        let assigned = body.assignment.map(|assignment| {
            let topics = assignment.topic_partitions.into_iter();
            topics
                .flat_map(|topic| topic.partitions.into_iter().map(move |it| (topic.topic_id, it)))
                .collect::<Held>()
        });
        Ok(Told {
            member_id: body.member_id.map(str::to_owned),
            epoch: body.member_epoch,
            interval_ms: u64::try_from(body.heartbeat_interval_ms).unwrap_or(0),
            assigned,
        })
    }

    /// Commits offsets as a group member.
    pub(crate) async fn commit(
        &self,
        (group, member_id, epoch): (&str, &str, i32),
        offsets: &[GroupOffset],
    ) -> Result<(), ClientError> {
        let request = OffsetCommitRequest {
            group_id: group,
            generation_id_or_member_epoch: epoch,
            member_id,
            topics: commit_topics(offsets),
            ..Default::default()
        };
        // Version 9 is the first with member epochs and the last that identifies topics by name.
        let reply = self.shared.ask_in(&request, version_of(Api::OffsetCommit, 9)).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        for partition in body.topics.iter().flat_map(|topic| &topic.partitions) {
            refuse(partition.error_code, None)?;
        }
        Ok(())
    }
}
