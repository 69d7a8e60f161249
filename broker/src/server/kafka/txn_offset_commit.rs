//! TxnOffsetCommit (key 28), versions 0 to 6: commits a group's offsets as part of a transaction.
//!
//! Version 3 validates the member (KIP-447); version 4 adds abortable errors; version 5 adds the
//! group to the transaction implicitly (KIP-890); version 6 identifies topics by id. The response
//! is sent once the offsets are durable. They take effect when the transaction's commit marker is
//! written.

use std::rc::Rc;

use metadata::acl::{Operation, ResourceType};
use protocol::kafka::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};
use protocol::{ErrorCode, ProducerEpoch, ProducerId};

use super::offset_commit::{check, yields_to_group_error};
use super::{Request, RequestError};
use crate::coordinators::groups::{self, CommitOffsets, TopicOffsets};
use crate::coordinators::transactions::{self, TRANSACTION_V2, TransactionalBatch};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;
use crate::shard::metrics::Count;

/// Stores the valid offsets and rejects the others individually.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    request.shard.metrics.add(Count::OffsetCommits, 1);
    let body = request.decode::<TxnOffsetCommitRequest<'_>>()?;
    let rejected = if !authorizer.authorize(
        Operation::Write,
        ResourceType::TransactionalId,
        body.transactional_id,
    ) {
        Some(ErrorCode::TransactionalIdAuthorizationFailed)
    } else if !authorizer.authorize(Operation::Read, ResourceType::Group, body.group_id) {
        Some(ErrorCode::GroupAuthorizationFailed)
    } else {
        None
    };
    let (codes, topics) = validate(request, authorizer, rejected, &body).await;
    let committed = match rejected {
        Some(code) => Err(code),
        None if !codes.iter().copied().any(yields_to_group_error) => Ok(()),
        None => commit(request, &body, topics).await,
    };
    request.yield_if_large().await;
    let failed = committed.err().map(|code| error_for_version(code, request.version.number));
    let mut codes = codes.into_iter();
    let topic_responses = body.topics.iter().map(|topic| TxnOffsetCommitResponseTopic {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: topic
            .partitions
            .iter()
            .zip(codes.by_ref())
            .map(|(partition, code)| TxnOffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code: failed.filter(|_| yields_to_group_error(code)).unwrap_or(code),
            })
            .collect(),
    });
    let response = TxnOffsetCommitResponse {
        topics: topic_responses.collect(),
        ..TxnOffsetCommitResponse::default()
    };
    request.encode_response(&response)
}

/// Returns each partition's error code, in request order, and the offsets that are valid.
async fn validate(
    request: &Request,
    authorizer: &Authorizer,
    rejected: Option<ErrorCode>,
    body: &TxnOffsetCommitRequest<'_>,
) -> (Vec<ErrorCode>, Vec<TopicOffsets>) {
    let image = request.shard.view.image();
    let by_id = request.version.number >= 6;
    let metadata_max = request.shard.groups.settings.metadata_bytes_max;
    let unknown =
        if by_id { ErrorCode::UnknownTopicId } else { ErrorCode::UnknownTopicOrPartition };
    let (mut codes, mut topics) = (Vec::new(), Vec::new());
    for (count, topic) in body.topics.iter().enumerate() {
        request.shard.world.yield_after(count).await;
        let known =
            if by_id { image.topic(topic.topic_id) } else { image.topic_by_name(topic.name) };
        let rejected = rejected.or_else(|| {
            let allowed = authorizer.authorize_topic_name(Operation::Read, topic.name, known);
            (!allowed).then_some(ErrorCode::TopicAuthorizationFailed)
        });
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let (index, text) = (partition.partition_index, partition.committed_metadata);
            let code = rejected.unwrap_or_else(|| {
                known.map_or(unknown, |known| check(known, index, text, metadata_max))
            });
            codes.push(code);
            request.shard.world.yield_after(codes.len()).await;
            if code == ErrorCode::None {
                let (offset, epoch) =
                    (partition.committed_offset, partition.committed_leader_epoch);
                partitions.push((index, offset, epoch, text.unwrap_or_default().to_owned()));
            }
        }
        if let Some(known) = known.filter(|_| !partitions.is_empty()) {
            topics.push(TopicOffsets {
                topic: known.name.as_ref().to_owned(),
                topic_id: known.id,
                partitions,
            });
        }
    }
    (codes, topics)
}

async fn commit(
    request: &Request,
    body: &TxnOffsetCommitRequest<'_>,
    topics: Vec<TopicOffsets>,
) -> Result<(), ErrorCode> {
    let shard = &request.shard;
    let version = request.version.number;
    let producer = ProducerId::new(body.producer_id).zip(ProducerEpoch::new(body.producer_epoch));
    let producer = producer.ok_or(ErrorCode::InvalidProducerIdMapping)?;
    let group_partition =
        groups::partition_of(shard, body.group_id).ok_or(ErrorCode::NotCoordinator)?;
    if shard.view.owner(group_partition).is_none() {
        return Err(ErrorCode::NotCoordinator);
    }
    let batch = TransactionalBatch {
        partition: group_partition,
        topic: Rc::from(groups::TOPIC),
        sequence: -1,
    };
    let rules = if version >= 5 { TRANSACTION_V2 } else { 0 };
    let id = body.transactional_id;
    let joined = transactions::verify_or_add_partitions(shard, id, producer, rules, &[batch]).await;
    joined.into_iter().collect::<Result<(), ErrorCode>>()?;
    let commit = CommitOffsets {
        group: body.group_id.to_owned(),
        member_id: body.member_id.to_owned(),
        instance_id: body.group_instance_id.map(str::to_owned),
        generation: body.generation_id_or_member_epoch,
        supports_member_epochs: version >= 6,
        retention_ms: None,
        transaction: Some(producer),
        topics,
    };
    groups::commit(shard, Box::new(commit)).await?;
    Ok(())
}

/// Maps an error to a code that clients of this version handle correctly.
fn error_for_version(code: ErrorCode, version: i16) -> ErrorCode {
    match code {
        // The group coordinator is on this broker; the transaction coordinator is the one that is
        // unreachable.
        ErrorCode::NetworkException | ErrorCode::NotEnoughReplicas => {
            ErrorCode::CoordinatorNotAvailable
        }
        ErrorCode::NotLeaderOrFollower => ErrorCode::NotCoordinator,
        ErrorCode::CoordinatorLoadInProgress if version < 2 => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::ConcurrentTransactions if version < 5 => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::TransactionAbortable if version < 4 => ErrorCode::InvalidTxnState,
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        code => code,
    }
}
