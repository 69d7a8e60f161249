//! A producer's requests to the transaction coordinator, and to the group coordinator for
//! transactional offset commits. Both wire protocols use Kafka's messages for these.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use protocol::epoch::ProducerEpoch;
use protocol::error_code::ErrorCode;
use protocol::ids::ProducerId;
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

use super::kafka::refuse;
use super::login::{Carrier, read};
use super::{ClientError, GroupOffset, Identity, Rules, Writer};
use crate::transaction::Membership;

/// The `key_type` of a FindCoordinator request.
#[derive(Debug, Clone, Copy)]
pub(super) enum KeyType {
    Group = 0,
    Transaction = 1,
}

/// The last FindCoordinator version with a single key.
const FIND_ONE: i16 = 3;
/// The last AddPartitionsToTxn version for clients; later ones are for inter-broker batching.
const ANNOUNCE_ONE: i16 = 3;
/// The last TxnOffsetCommit version that identifies topics by name.
const COMMIT_BY_NAME: i16 = 5;

/// Returns the EndTxn version to use. The coordinator infers the transaction version from it.
fn end_version(rules: Rules) -> i16 {
    match rules {
        Rules::Announced => 4,
        Rules::EpochEach => 5,
    }
}

/// Returns the broker id of the coordinator of a group or transactional id.
pub(super) async fn find(
    carrier: &impl Carrier,
    key: &str,
    key_type: KeyType,
) -> Result<i32, ClientError> {
    let request =
        FindCoordinatorRequest { key, key_type: key_type as i8, coordinator_keys: Vec::new() };
    let (reply, version) = carrier.carry(&request, FIND_ONE).await?;
    let body: FindCoordinatorResponse<'_> = read(carrier, &reply, version)?;
    refuse(body.error_code, body.error_message)?;
    Ok(body.node_id)
}

/// Sends InitProducerId, which fences the previous producer and aborts its open transaction. A
/// producer that already had the id passes its `current` epoch, so that it cannot fence a newer
/// producer (KIP-360).
pub(super) async fn take(
    carrier: &impl Carrier,
    (id, timeout_ms): (&str, i32),
    known: Option<Identity>,
) -> Result<Identity, ClientError> {
    let request = InitProducerIdRequest {
        transactional_id: Some(id),
        transaction_timeout_ms: timeout_ms,
        producer_id: known.map_or(-1, |known| known.id.get()),
        producer_epoch: known.map_or(-1, |known| known.epoch.get()),
    };
    let (reply, version) = carrier.carry(&request, i16::MAX).await?;
    let body: InitProducerIdResponse = read(carrier, &reply, version)?;
    refuse(body.error_code, None)?;
    identity(carrier, body.producer_id, body.producer_epoch)
}

/// Commits or aborts the open transaction. Returns the producer id and epoch for the next one.
pub(super) async fn end(
    carrier: &impl Carrier,
    (writer, identity): (&Writer, Identity),
    committed: bool,
) -> Result<Identity, ClientError> {
    let request = EndTxnRequest {
        transactional_id: &writer.id,
        producer_id: identity.id.get(),
        producer_epoch: identity.epoch.get(),
        committed,
    };
    let (reply, version) = carrier.carry(&request, end_version(writer.rules)).await?;
    let body: EndTxnResponse = read(carrier, &reply, version)?;
    refuse(body.error_code, None)?;
    match writer.rules {
        Rules::Announced => Ok(identity),
        Rules::EpochEach => self::identity(carrier, body.producer_id, body.producer_epoch),
    }
}

/// Adds partitions to the transaction (AddPartitionsToTxn).
pub(super) async fn announce(
    carrier: &impl Carrier,
    (writer, identity): (&Writer, Identity),
    places: &BTreeSet<(Rc<str>, i32)>,
) -> Result<(), ClientError> {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (topic, partition) in places {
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
    let (reply, version) = carrier.carry(&request, ANNOUNCE_ONE).await?;
    let body: AddPartitionsToTxnResponse<'_> = read(carrier, &reply, version)?;
    let partitions = body.results_by_topic_v3_and_below.iter();
    let mut codes = partitions
        .flat_map(|topic| &topic.results_by_partition)
        .map(|partition| partition.partition_error_code)
        // If one partition fails, the others report `OPERATION_NOT_ATTEMPTED`; skip those to find
        // the cause.
        .filter(|code| *code != ErrorCode::OperationNotAttempted);
    codes.try_for_each(|code| refuse(code, None))
}

/// Adds a group's offsets to the transaction (AddOffsetsToTxn).
pub(super) async fn announce_group(
    carrier: &impl Carrier,
    (writer, identity): (&Writer, Identity),
    group: &str,
) -> Result<(), ClientError> {
    let request = AddOffsetsToTxnRequest {
        transactional_id: &writer.id,
        producer_id: identity.id.get(),
        producer_epoch: identity.epoch.get(),
        group_id: group,
    };
    let (reply, version) = carrier.carry(&request, i16::MAX).await?;
    let body: AddOffsetsToTxnResponse = read(carrier, &reply, version)?;
    refuse(body.error_code, None)
}

/// Sends offsets to the group coordinator (TxnOffsetCommit). They take effect if the transaction
/// commits.
pub(super) async fn commit_offsets(
    carrier: &impl Carrier,
    (writer, identity): (&Writer, Identity),
    (member, offsets): (&Membership, &[GroupOffset]),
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
                partitions,
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    };
    let newest = match writer.rules {
        Rules::Announced => COMMIT_BY_NAME - 1,
        Rules::EpochEach => COMMIT_BY_NAME,
    };
    let (reply, version) = carrier.carry(&request, newest).await?;
    let body: TxnOffsetCommitResponse<'_> = read(carrier, &reply, version)?;
    let mut partitions = body.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.try_for_each(|partition| refuse(partition.error_code, None))
}

fn identity(carrier: &impl Carrier, id: i64, epoch: i16) -> Result<Identity, ClientError> {
    match (ProducerId::new(id), ProducerEpoch::new(epoch)) {
        (Some(id), Some(epoch)) => Ok(Identity { id, epoch }),
        _ => Err(carrier.channel().malformed("negative producer id or epoch").into()),
    }
}
