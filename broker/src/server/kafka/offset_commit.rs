//! OffsetCommit (key 8), versions 1 to 10: stores a group's committed offsets.
//!
//! Version 5 drops the retention time and version 10 names topics by id. The response is sent once
//! the offsets are durable.

use std::rc::Rc;
use std::time::Duration;

use metadata::Topic;
use metadata::acl::{Operation, ResourceType};
use protocol::kafka::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestTopic, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use protocol::{ErrorCode, PartitionIndex, TopicId};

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
/// The number of topics of a large request that are validated without yielding.
const TOPICS_PER_STEP: usize = 32;

/// Commits the valid offsets and rejects the others individually. The next request may start before
/// the commit is durable.
#[expect(
    clippy::needless_pass_by_value,
    reason = "queued handlers all take their arguments by value"
)]
pub(super) fn handle(request: Request, authorizer: Authorizer) -> RequestOutcome {
    request.shard.metrics.add(Count::OffsetCommits, 1);
    let (commit, topics) = match request.decode::<OffsetCommitRequest<'_>>() {
        Ok(body) => {
            let mut validation = Validation::begin(&authorizer, &body);
            validation.add(&request, &authorizer, &body.topics);
            validation.finish(&request, &body)
        }
        Err(error) => return close(&error.into()),
    };
    begin_commit(request, commit, topics)
}

/// Like [`handle`], but yields during validation. The connection starts its next request only after
/// this returns, so its commits stay in order.
pub(super) async fn handle_large(request: Request, authorizer: Authorizer) -> RequestOutcome {
    request.shard.metrics.add(Count::OffsetCommits, 1);
    let (commit, topics) = match request.decode::<OffsetCommitRequest<'_>>() {
        Ok(body) => {
            let mut validation = Validation::begin(&authorizer, &body);
            for topics in body.topics.chunks(TOPICS_PER_STEP) {
                request.shard.world.yield_if_needed().await;
                validation.add(&request, &authorizer, topics);
            }
            request.shard.world.yield_if_needed().await;
            validation.finish(&request, &body)
        }
        Err(error) => return close(&error.into()),
    };
    begin_commit(request, commit, topics)
}

#[inline]
fn begin_commit(
    request: Request,
    commit: Option<Box<CommitOffsets>>,
    topics: Vec<TopicReply>,
) -> RequestOutcome {
    let bytes = request.frame.len() + WAITING_BYTES;
    let response = commit_and_respond(request.without_body(), commit, topics);
    RequestOutcome::Respond(PendingResponse::Deferred(DeferredResponse::begin(response, bytes)))
}

/// A topic of the response, with the validation error of each partition in request order.
struct TopicReply {
    name: Rc<str>,
    id: TopicId,
    partitions: Vec<OffsetCommitResponsePartition>,
}

/// The response and the valid offsets of the topics that have been validated so far.
struct Validation {
    may_group: bool,
    replies: Vec<TopicReply>,
    topics: Vec<TopicOffsets>,
}

impl Validation {
    #[inline]
    fn begin(authorizer: &Authorizer, body: &OffsetCommitRequest<'_>) -> Self {
        Self {
            may_group: authorizer.authorize(Operation::Read, ResourceType::Group, body.group_id),
            replies: Vec::with_capacity(body.topics.len()),
            topics: Vec::with_capacity(body.topics.len()),
        }
    }

    #[inline]
    fn add(
        &mut self,
        request: &Request,
        authorizer: &Authorizer,
        requested: &[OffsetCommitRequestTopic<'_>],
    ) {
        let (shard, may_group) = (&request.shard, self.may_group);
        let image = shard.view.image();
        let by_id = request.version.number >= 10;
        let metadata_max = shard.groups.settings.metadata_bytes_max;
        for topic in requested {
            let known =
                if by_id { image.topic(topic.topic_id) } else { image.topic_by_name(topic.name) };
            let unknown =
                if by_id { ErrorCode::UnknownTopicId } else { ErrorCode::UnknownTopicOrPartition };
            let allowed =
                !may_group || authorizer.authorize_topic_name(Operation::Read, topic.name, known);
            let mut results = Vec::with_capacity(topic.partitions.len());
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in &topic.partitions {
                let partition_index = partition.partition_index;
                let error_code = match known {
                    _ if !may_group => ErrorCode::GroupAuthorizationFailed,
                    _ if !allowed => ErrorCode::TopicAuthorizationFailed,
                    None => unknown,
                    Some(known) => {
                        check(known, partition_index, partition.committed_metadata, metadata_max)
                    }
                };
                results.push(OffsetCommitResponsePartition { partition_index, error_code });
                if error_code == ErrorCode::None {
                    partitions.push((
                        partition_index,
                        partition.committed_offset,
                        partition.committed_leader_epoch,
                        partition.committed_metadata.unwrap_or_default().to_owned(),
                    ));
                }
            }
            // Versions that identify topics by id do not encode the name.
            let name = known.map_or_else(|| Rc::from(topic.name), |known| Rc::clone(&known.name));
            self.replies.push(TopicReply { name, id: topic.topic_id, partitions: results });
            if let Some(known) = known
                && !partitions.is_empty()
            {
                self.topics.push(TopicOffsets {
                    topic: known.name.as_ref().to_owned(),
                    topic_id: known.id,
                    partitions,
                });
            }
        }
    }

    /// Returns the valid offsets, or `None` if every partition is unknown or unauthorized, and the
    /// response.
    #[inline]
    fn finish(
        self,
        request: &Request,
        body: &OffsetCommitRequest<'_>,
    ) -> (Option<Box<CommitOffsets>>, Vec<TopicReply>) {
        let Self { replies, topics, .. } = self;
        let commit = || CommitOffsets {
            group: body.group_id.to_owned(),
            member_id: body.member_id.to_owned(),
            instance_id: body.group_instance_id.map(str::to_owned),
            generation: body.generation_id_or_member_epoch,
            supports_member_epochs: request.version.number >= 9,
            retention_ms: (body.retention_time_ms >= 0).then_some(body.retention_time_ms),
            transaction: None,
            topics,
        };
        // As in Kafka, a request that names no usable partition does not create the group.
        let mut results = replies.iter().flat_map(|topic| &topic.partitions);
        let is_needed = results.any(|it| yields_to_group_error(it.error_code));
        (is_needed.then(commit).map(Box::new), replies)
    }
}

async fn commit_and_respond(
    request: Request,
    commit: Option<Box<CommitOffsets>>,
    mut topics: Vec<TopicReply>,
) -> EncodedResponse {
    // Read the throttle time now: by the time the response is built, the connection may have
    // applied and reset it.
    let for_request_ms = request.throttle_time_ms(ClientQuotas::throttle_time);
    let committed = match commit {
        Some(commit) => groups::commit(&request.shard, commit).await,
        None => Ok(Duration::ZERO),
    };
    if let Err(code) = committed {
        let all = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        all.filter(|it| yields_to_group_error(it.error_code)).for_each(|it| it.error_code = code);
    }
    let topic_responses = topics.iter_mut().map(|topic| OffsetCommitResponseTopic {
        partitions: std::mem::take(&mut topic.partitions),
        name: &topic.name,
        topic_id: topic.id,
    });
    let for_group_ms = i32::try_from(committed.unwrap_or_default().as_millis()).unwrap_or(i32::MAX);
    let response = OffsetCommitResponse {
        topics: topic_responses.collect(),
        throttle_time_ms: for_request_ms.max(for_group_ms),
    };
    request.encode_response(&response).expect("names came from a request and fit in a response")
}

/// Whether a partition with the validation result `code` reports an error of the whole commit
/// instead. As in Kafka, a member learns that it must rejoin even if its metadata is too large.
pub(super) const fn yields_to_group_error(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::None | ErrorCode::OffsetMetadataTooLarge)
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
