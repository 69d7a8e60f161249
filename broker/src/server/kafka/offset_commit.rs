//! OffsetCommit (key 8), versions 1 to 10: stores a group's committed offsets.
//!
//! Version 5 drops the retention time and version 10 names topics by id. The response is sent once
//! the offsets are durable.

use std::time::Duration;

use metadata::Topic;
use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::PartitionIndex;
use protocol::kafka::offset_commit::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
};

use super::{Request, close};
use crate::coordinators::groups::{self, CommitOffsets, TopicOffsets};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;
use crate::server::client_quotas::ClientQuotas;
use crate::server::connection::RequestOutcome;
use crate::server::pending::{DeferredResponse, PendingResponse};
use crate::shard::metrics::Count;

/// Estimated memory of a pending commit, in addition to its request bytes.
const WAITING_BYTES: usize = 1024;

/// Commits the valid offsets and rejects the others individually. The next request may start before
/// the commit is durable.
pub(super) fn handle(request: Request, authorizer: Authorizer) -> RequestOutcome {
    request.shard.metrics.add(Count::OffsetCommits, 1);
    // Decode now, because a malformed request must close the connection immediately.
    if let Err(error) = request.decode::<OffsetCommitRequest<'_>>() {
        return close(&error.into());
    }
    let bytes = request.frame.len() + WAITING_BYTES;
    RequestOutcome::Respond(PendingResponse::Deferred(DeferredResponse::begin(
        commit(request, authorizer),
        bytes,
    )))
}

async fn commit(request: Request, authorizer: Authorizer) -> EncodedResponse {
    let body =
        request.decode::<OffsetCommitRequest<'_>>().expect("the request was already decoded once");
    let shard = &request.shard;
    let may_group = authorizer.authorize(Operation::Read, ResourceType::Group, body.group_id);
    let image = shard.view.image();
    let by_id = request.version.number >= 10;
    let metadata_max = shard.groups.settings.metadata_bytes_max;
    // Each partition's validation error, in request order. If the commit itself fails, its error
    // applies to all valid partitions.
    let mut codes = Vec::new();
    let mut topics = Vec::new();
    for topic in &body.topics {
        let known =
            if by_id { image.topic(topic.topic_id) } else { image.topic_by_name(topic.name) };
        let unknown =
            if by_id { ErrorCode::UnknownTopicId } else { ErrorCode::UnknownTopicOrPartition };
        let allowed =
            !may_group || authorizer.authorize_topic_name(Operation::Read, topic.name, known);
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let code = match known {
                _ if !may_group => ErrorCode::GroupAuthorizationFailed,
                _ if !allowed => ErrorCode::TopicAuthorizationFailed,
                None => unknown,
                Some(known) => {
                    let text = partition.committed_metadata;
                    check(known, partition.partition_index, text, metadata_max)
                }
            };
            codes.push(code);
            if code == ErrorCode::None {
                partitions.push((
                    partition.partition_index,
                    partition.committed_offset,
                    partition.committed_leader_epoch,
                    partition.committed_metadata.unwrap_or_default().to_owned(),
                ));
            }
        }
        if let Some(known) = known
            && !partitions.is_empty()
        {
            topics.push(TopicOffsets {
                topic: known.name.as_ref().to_owned(),
                topic_id: known.id,
                partitions,
            });
        }
    }
    let commit = CommitOffsets {
        group: body.group_id.to_owned(),
        member_id: body.member_id.to_owned(),
        instance_id: body.group_instance_id.map(str::to_owned),
        generation: body.generation_id_or_member_epoch,
        supports_member_epochs: request.version.number >= 9,
        retention_ms: (body.retention_time_ms >= 0).then_some(body.retention_time_ms),
        transaction: None,
        topics,
    };
    // Read the throttle time now: by the time the response is built, the connection may have
    // applied and reset it.
    let for_request_ms = request.throttle_time_ms(ClientQuotas::throttle_time);
    let committed =
        if may_group { groups::commit(shard, commit).await } else { Ok(Duration::ZERO) };
    let (failed, throttle_time) = match committed {
        Ok(throttle_time) => (None, throttle_time),
        Err(code) => (Some(code), Duration::ZERO),
    };
    let mut codes = codes.into_iter();
    let topic_responses = body.topics.iter().map(|topic| OffsetCommitResponseTopic {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: topic
            .partitions
            .iter()
            .zip(codes.by_ref())
            .map(|(partition, code)| OffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code: if code == ErrorCode::None { failed.unwrap_or(code) } else { code },
            })
            .collect(),
    });
    let response = OffsetCommitResponse {
        topics: topic_responses.collect(),
        throttle_time_ms: for_request_ms
            .max(i32::try_from(throttle_time.as_millis()).unwrap_or(i32::MAX)),
    };
    request.encode_response(&response).expect("names came from a request and fit in a response")
}

/// Validates the partition and the metadata size of an offset to commit.
pub(super) fn check(
    topic: &Topic,
    partition: i32,
    metadata: Option<&str>,
    metadata_max: usize,
) -> ErrorCode {
    let index = PartitionIndex::new(partition);
    if index.and_then(|index| topic.partition(index)).is_none() {
        ErrorCode::UnknownTopicOrPartition
    } else if metadata.is_some_and(|text| text.len() > metadata_max) {
        ErrorCode::OffsetMetadataTooLarge
    } else {
        ErrorCode::None
    }
}
