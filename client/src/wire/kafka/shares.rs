//! Kafka requests for share groups (KIP-932), from members and from the admin client.

use std::time::Duration;

use protocol::ids::TopicId;
use protocol::kafka::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterSharePartition, AlterShareTopic,
};
use protocol::kafka::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, ShareOffsetsGroup, ShareOffsetsPartition,
};
use protocol::kafka::share_acknowledge::{
    AcknowledgePartition, AcknowledgeTopic, ShareAcknowledgeRequest,
};
use protocol::kafka::share_fetch::{
    AcknowledgementBatch, ShareFetchPartition, ShareFetchRequest, ShareFetchTopic,
    ShareForgottenTopic,
};
use protocol::kafka::share_group_describe::{ShareGroupDescribeRequest, ShareGroupMember};
use protocol::kafka::share_group_heartbeat::ShareGroupHeartbeatRequest;

use super::super::{ClientError, Expect};
use super::groups::assigned_partitions;
use super::{KafkaConnection, Reply, check_error_code};
use crate::admin::groups::{GroupKind, GroupMember, GroupOffset, GroupView};
use crate::admin::shares::ShareOffset;
use crate::group::member::{HeartbeatRequest, HeartbeatResponse, PartitionSet};
use crate::share::session::{
    AcquiredRange, ShareAcknowledgement, ShareFetchParams, SharePart, ShareSessionRef,
};

/// The protocol type of share groups.
const SHARE: &str = "share";
/// The acknowledge type that renews an acquisition lock.
const RENEW: i8 = 4;
/// Default `max_records` of a ShareFetch. Brokers may exceed it to return whole batches.
const DEFAULT_MAX_RECORDS: i32 = 500;

impl KafkaConnection {
    /// Describes a share group that this broker coordinates.
    pub(super) async fn describe_share_group(&self, group: &str) -> Result<GroupView, ClientError> {
        let request = ShareGroupDescribeRequest { group_ids: vec![group], ..Default::default() };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        let found = body.groups.first();
        let found =
            found.ok_or_else(|| self.channel().malformed("the response contains no group"))?;
        check_error_code(found.error_code, found.error_message)?;
        let member = |member: &ShareGroupMember<'_>| GroupMember {
            id: member.member_id.to_owned(),
            instance_id: None,
            client_id: member.client_id.to_owned(),
            host: member.client_host.trim_start_matches('/').to_owned(),
            partitions: assigned_partitions(&member.assignment),
        };
        Ok(GroupView {
            id: group.to_owned(),
            kind: GroupKind::Share,
            state: found.group_state.to_owned(),
            protocol_type: SHARE.to_owned(),
            protocol: found.assignor_name.to_owned(),
            members: found.members.iter().map(member).collect(),
        })
    }

    /// Fetches the start offsets and lag of a share group that this broker coordinates.
    pub(crate) async fn share_offsets(&self, group: &str) -> Result<Vec<ShareOffset>, ClientError> {
        let groups = vec![ShareOffsetsGroup { group_id: group, topics: None }];
        // `with_work` is a Corelog extension that other brokers ignore.
        let request =
            DescribeShareGroupOffsetsRequest { groups, with_work: true, verify_state: false };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        let found = body.groups.first();
        let found =
            found.ok_or_else(|| self.channel().malformed("the response contains no group"))?;
        check_error_code(found.error_code, found.error_message)?;
        let mut offsets = Vec::new();
        for topic in &found.topics {
            for partition in &topic.partitions {
                check_error_code(partition.error_code, partition.error_message)?;
                offsets.push(offset(topic.topic_name, partition));
            }
        }
        Ok(offsets)
    }

    /// Sets the start offsets of a share group without members. Entries of the same topic must be
    /// adjacent.
    pub(crate) async fn set_share_offsets(
        &self,
        group: &str,
        offsets: &[GroupOffset],
    ) -> Result<(), ClientError> {
        let partition = |offset: &GroupOffset| AlterSharePartition {
            partition_index: offset.partition,
            start_offset: offset.offset,
        };
        let topics = offsets.chunk_by(|one, other| one.topic == other.topic);
        let topics = topics.map(|offsets| AlterShareTopic {
            topic_name: &offsets[0].topic,
            partitions: offsets.iter().map(partition).collect(),
        });
        let request = AlterShareGroupOffsetsRequest { group_id: group, topics: topics.collect() };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)?;
        for partition in body.responses.iter().flat_map(|topic| &topic.partitions) {
            check_error_code(partition.error_code, partition.error_message)?;
        }
        Ok(())
    }

    /// Joins a share group, stays in it, or leaves it.
    pub(crate) async fn share_heartbeat(
        &self,
        heartbeat: &HeartbeatRequest<'_>,
    ) -> Result<HeartbeatResponse, ClientError> {
        let request = ShareGroupHeartbeatRequest {
            group_id: heartbeat.group,
            member_id: heartbeat.member_id,
            member_epoch: heartbeat.epoch,
            rack_id: None,
            subscribed_topic_names: Some(heartbeat.topics.iter().map(String::as_str).collect()),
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
            member_id: None,
            epoch: body.member_epoch,
            interval_ms: u64::try_from(body.heartbeat_interval_ms).unwrap_or(0),
            assigned,
        })
    }

    /// Acquires records for a member. Also returns the acquisition lock duration.
    pub(crate) async fn share_fetch(
        &self,
        fetch: &ShareFetchParams<'_>,
    ) -> Result<(Duration, Vec<SharePart>), ClientError> {
        let ShareFetchParams { session, limits, added, forgotten } = fetch;
        let partition =
            |partition_index| ShareFetchPartition { partition_index, ..Default::default() };
        let topics = by_topic(added).map(|(topic_id, indexes)| ShareFetchTopic {
            topic_id,
            partitions: indexes.into_iter().map(partition).collect(),
        });
        let forgotten = by_topic(forgotten)
            .map(|(topic_id, partitions)| ShareForgottenTopic { topic_id, partitions });
        let records = limits.records_max.unwrap_or(DEFAULT_MAX_RECORDS);
        let request = ShareFetchRequest {
            group_id: Some(session.group),
            member_id: Some(session.member_id),
            share_session_epoch: session.epoch,
            max_wait_ms: i32::try_from(limits.wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: 1,
            max_bytes: limits.bytes_max,
            max_records: records,
            batch_size: records,
            share_acquire_mode: i8::from(limits.records_max.is_some()),
            topics: topics.collect(),
            forgotten_topics_data: forgotten.collect(),
            ..Default::default()
        };
        let version = self.shared.version(protocol::kafka::Api::ShareFetch)?;
        let admission = self.channel().admit().await;
        let pending = self.shared.submit(admission, Expect::Response, &request, version)?;
        let timeout = self.shared.timeout + limits.wait;
        let reply: Reply<ShareFetchRequest<'_>> =
            self.shared.reply(pending, version, timeout).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)?;
        let lock_ms = u64::try_from(body.acquisition_lock_timeout_ms).unwrap_or(0);
        let parts = body.responses.iter().flat_map(|topic| {
            topic.partitions.iter().map(|it| SharePart {
                partition_id: (topic.topic_id, it.partition_index),
                error: it.error_code,
                records: reply.frame.slice_ref(it.records.unwrap_or_default()),
                acquired: it
                    .acquired_records
                    .iter()
                    .map(|it| AcquiredRange {
                        first: it.first_offset,
                        last: it.last_offset,
                        deliveries: it.delivery_count,
                    })
                    .collect(),
            })
        });
        Ok((Duration::from_millis(lock_ms), parts.collect()))
    }

    /// Acknowledges records or, without an acknowledgement, closes the share session.
    pub(crate) async fn share_acknowledge(
        &self,
        session: &ShareSessionRef<'_>,
        acknowledgement: Option<&ShareAcknowledgement>,
    ) -> Result<(), ClientError> {
        let topic = |acknowledgement: &ShareAcknowledgement| {
            let batch = |&(first_offset, last_offset): &(i64, i64)| AcknowledgementBatch {
                first_offset,
                last_offset,
                acknowledge_types: vec![acknowledgement.kind],
            };
            let acknowledgement_batches = acknowledgement.ranges.iter().map(batch).collect();
            let (topic_id, partition_index) = acknowledgement.partition_id;
            let partition = AcknowledgePartition { partition_index, acknowledgement_batches };
            AcknowledgeTopic { topic_id, partitions: vec![partition] }
        };
        let request = ShareAcknowledgeRequest {
            group_id: Some(session.group),
            member_id: Some(session.member_id),
            share_session_epoch: session.epoch,
            is_renew_ack: acknowledgement
                .is_some_and(|acknowledgement| acknowledgement.kind == RENEW),
            topics: acknowledgement.map(topic).into_iter().collect(),
        };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)?;
        for partition in body.responses.iter().flat_map(|topic| &topic.partitions) {
            check_error_code(partition.error_code, partition.error_message)?;
        }
        Ok(())
    }
}

/// Groups partition indexes by topic id.
fn by_topic(parts: &PartitionSet) -> impl Iterator<Item = (TopicId, Vec<i32>)> {
    let parts: Vec<(TopicId, i32)> = parts.iter().copied().collect();
    let topics = parts.chunk_by(|one, other| one.0 == other.0);
    let topics: Vec<_> =
        topics.map(|parts| (parts[0].0, parts.iter().map(|part| part.1).collect())).collect();
    topics.into_iter()
}

fn offset(topic: &str, partition: &ShareOffsetsPartition<'_>) -> ShareOffset {
    let known = |number: i64| Some(number).filter(|number| *number >= 0);
    ShareOffset {
        topic: topic.to_owned(),
        partition: partition.partition_index,
        start: known(partition.start_offset),
        lag: known(partition.lag),
        acquired: known(partition.acquired),
        acquired_for_ms: known(partition.acquired_for_ms),
        archiving: known(partition.archiving),
    }
}
