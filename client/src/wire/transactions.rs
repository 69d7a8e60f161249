//! A producer's requests to the transaction coordinator, and to the group coordinator for
//! transactional offset commits. Both wire protocols use Kafka's messages for these.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use protocol::epoch::ProducerEpoch;
use protocol::error_code::ErrorCode;
use protocol::ids::{ProducerId, TopicId};
use protocol::kafka::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use protocol::kafka::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
};
use protocol::kafka::end_txn::{EndTxnRequest, EndTxnResponse};
use protocol::kafka::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use protocol::kafka::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use protocol::kafka::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponse,
};

use super::kafka::check_error_code;
use super::sasl::{KafkaTransport, read};
use super::{
    ClientError, GroupOffset, ProducerIdAndEpoch, TransactionVersion, TransactionalWriter,
};
use crate::transaction::GroupMetadata;

/// The `key_type` of a FindCoordinator request.
#[derive(Debug, Clone, Copy)]
pub(super) enum KeyType {
    Group = 0,
    Transaction = 1,
}

/// The last FindCoordinator version with a single key.
const FIND_COORDINATOR_MAX_VERSION: i16 = 3;
/// The last AddPartitionsToTxn version for clients; later ones are for inter-broker batching.
const ADD_PARTITIONS_MAX_VERSION: i16 = 3;
/// The last TxnOffsetCommit version that identifies topics by name.
const COMMIT_BY_NAME: i16 = 5;

/// Returns the EndTxn version to use. The coordinator infers the transaction version from it.
fn end_version(transaction_version: TransactionVersion) -> i16 {
    match transaction_version {
        TransactionVersion::V1 => 4,
        TransactionVersion::V2 => 5,
    }
}

/// Returns the broker id of the coordinator of a group or transactional id.
pub(super) async fn find_coordinator(
    transport: &impl KafkaTransport,
    key: &str,
    key_type: KeyType,
) -> Result<i32, ClientError> {
    let request =
        FindCoordinatorRequest { key, key_type: key_type as i8, coordinator_keys: Vec::new() };
    let (reply, version) = transport.send_kafka(&request, FIND_COORDINATOR_MAX_VERSION).await?;
    let body: FindCoordinatorResponse<'_> = read(transport, &reply, version)?;
    check_error_code(body.error_code, body.error_message)?;
    Ok(body.node_id)
}

/// Sends InitProducerId, which fences the previous producer and aborts its open transaction. A
/// producer that already had the id passes its `current` epoch, so that it cannot fence a newer
/// producer (KIP-360).
pub(super) async fn init_producer_id(
    transport: &impl KafkaTransport,
    (id, timeout_ms): (&str, i32),
    current: Option<ProducerIdAndEpoch>,
) -> Result<ProducerIdAndEpoch, ClientError> {
    let request = InitProducerIdRequest {
        transactional_id: Some(id),
        transaction_timeout_ms: timeout_ms,
        producer_id: current.map_or(-1, |current| current.id.get()),
        producer_epoch: current.map_or(-1, |current| current.epoch.get()),
    };
    let (reply, version) = transport.send_kafka(&request, i16::MAX).await?;
    let body: InitProducerIdResponse = read(transport, &reply, version)?;
    check_error_code(body.error_code, None)?;
    identity(transport, body.producer_id, body.producer_epoch)
}

/// Commits or aborts the open transaction. Returns the producer id and epoch for the next one.
pub(super) async fn end(
    transport: &impl KafkaTransport,
    (writer, identity): (&TransactionalWriter, ProducerIdAndEpoch),
    committed: bool,
) -> Result<ProducerIdAndEpoch, ClientError> {
    let request = EndTxnRequest {
        transactional_id: &writer.id,
        producer_id: identity.id.get(),
        producer_epoch: identity.epoch.get(),
        committed,
    };
    let (reply, version) = transport.send_kafka(&request, end_version(writer.version)).await?;
    let body: EndTxnResponse = read(transport, &reply, version)?;
    check_error_code(body.error_code, None)?;
    match writer.version {
        TransactionVersion::V1 => Ok(identity),
        TransactionVersion::V2 => self::identity(transport, body.producer_id, body.producer_epoch),
    }
}

/// Adds partitions to the transaction (AddPartitionsToTxn).
pub(super) async fn add_partitions(
    transport: &impl KafkaTransport,
    (writer, identity): (&TransactionalWriter, ProducerIdAndEpoch),
    targets: &BTreeSet<(Rc<str>, i32)>,
) -> Result<(), ClientError> {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (topic, partition) in targets {
        topics.entry(topic).or_default().push(*partition);
    }
    let topics = topics.into_iter();
    let request = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: &writer.id,
        v3_and_below_producer_id: identity.id.get(),
        v3_and_below_producer_epoch: identity.epoch.get(),
        v3_and_below_topics: topics
            .map(|(name, partitions)| AddPartitionsToTxnTopic { name, partitions })
            .collect(),
        ..Default::default()
    };
    let (reply, version) = transport.send_kafka(&request, ADD_PARTITIONS_MAX_VERSION).await?;
    let body: AddPartitionsToTxnResponse<'_> = read(transport, &reply, version)?;
    let partitions = body.results_by_topic_v3_and_below.iter();
    let mut codes = partitions
        .flat_map(|topic| &topic.results_by_partition)
        .map(|partition| partition.partition_error_code)
        // If one partition fails, the others report `OPERATION_NOT_ATTEMPTED`; skip those to find
        // the cause.
        .filter(|code| *code != ErrorCode::OperationNotAttempted);
    codes.try_for_each(|code| check_error_code(code, None))
}

/// Adds a group's offsets to the transaction (AddOffsetsToTxn).
pub(super) async fn add_offsets(
    transport: &impl KafkaTransport,
    (writer, identity): (&TransactionalWriter, ProducerIdAndEpoch),
    group: &str,
) -> Result<(), ClientError> {
    let request = AddOffsetsToTxnRequest {
        transactional_id: &writer.id,
        producer_id: identity.id.get(),
        producer_epoch: identity.epoch.get(),
        group_id: group,
    };
    let (reply, version) = transport.send_kafka(&request, i16::MAX).await?;
    let body: AddOffsetsToTxnResponse = read(transport, &reply, version)?;
    check_error_code(body.error_code, None)
}

/// Sends offsets to the group coordinator (TxnOffsetCommit). They take effect if the transaction
/// commits.
pub(super) async fn commit_offsets(
    transport: &impl KafkaTransport,
    (writer, identity): (&TransactionalWriter, ProducerIdAndEpoch),
    (member, offsets): (&GroupMetadata, &[GroupOffset]),
) -> Result<(), ClientError> {
    let mut topics: BTreeMap<&str, Vec<TxnOffsetCommitRequestPartition<'_>>> = BTreeMap::new();
    for one in offsets {
        let partition = TxnOffsetCommitRequestPartition {
            partition_index: one.partition,
            committed_offset: one.offset,
            ..Default::default()
        };
        topics.entry(&one.topic).or_default().push(partition);
    }
    let has_ids = topics.keys().all(|name| member.topic_ids.contains_key(*name));
    let topics = topics.into_iter();
    let request = TxnOffsetCommitRequest {
        transactional_id: &writer.id,
        group_id: &member.group,
        producer_id: identity.id.get(),
        producer_epoch: identity.epoch.get(),
        generation_id_or_member_epoch: member.epoch,
        member_id: &member.member_id,
        topics: topics
            .map(|(name, partitions)| TxnOffsetCommitRequestTopic {
                name,
                topic_id: member.topic_ids.get(name).copied().unwrap_or(TopicId::ZERO),
                partitions,
            })
            .collect(),
        ..Default::default()
    };
    let newest = match writer.version {
        TransactionVersion::V1 => COMMIT_BY_NAME - 1,
        TransactionVersion::V2 if has_ids => COMMIT_BY_NAME + 1,
        TransactionVersion::V2 => COMMIT_BY_NAME,
    };
    let (reply, version) = transport.send_kafka(&request, newest).await?;
    let body: TxnOffsetCommitResponse<'_> = read(transport, &reply, version)?;
    let mut partitions = body.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.try_for_each(|partition| check_error_code(partition.error_code, None))
}

fn identity(
    transport: &impl KafkaTransport,
    id: i64,
    epoch: i16,
) -> Result<ProducerIdAndEpoch, ClientError> {
    match (ProducerId::new(id), ProducerEpoch::new(epoch)) {
        (Some(id), Some(epoch)) => Ok(ProducerIdAndEpoch { id, epoch }),
        _ => Err(transport.channel().malformed("negative producer id or epoch").into()),
    }
}
