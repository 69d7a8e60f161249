//! AddOffsetsToTxn (key 25), versions 0 to 4: prepares a transaction to commit a group's offsets.
//!
//! Version 2 adds `PRODUCER_FENCED`; version 4 adds abortable errors. The group's partition of the
//! offsets topic is added to the transaction. KIP-890 clients leave this to the group coordinator.

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

use super::{Request, RequestError};
use crate::coordinators::groups;
use crate::coordinators::transactions::{self, AddPartitionsParams, ProducerIdAndEpoch};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Adds the group's partition of the offsets topic to the transaction.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<AddOffsetsToTxnRequest<'_>>()?;
    let outcome = if !authorizer.authorize(
        Operation::Write,
        ResourceType::TransactionalId,
        body.transactional_id,
    ) {
        Err(ErrorCode::TransactionalIdAuthorizationFailed)
    } else if !authorizer.authorize(Operation::Read, ResourceType::Group, body.group_id) {
        Err(ErrorCode::GroupAuthorizationFailed)
    } else {
        add(request, &body).await
    };
    let error_code = match outcome {
        Err(ErrorCode::ProducerFenced) if request.version.number < 2 => {
            ErrorCode::InvalidProducerEpoch
        }
        outcome => outcome.err().unwrap_or(ErrorCode::None),
    };
    request.encode_response(&AddOffsetsToTxnResponse {
        error_code,
        ..AddOffsetsToTxnResponse::default()
    })
}

async fn add(request: &Request, body: &AddOffsetsToTxnRequest<'_>) -> Result<(), ErrorCode> {
    let shard = &request.shard;
    groups::create_topic(shard).await?;
    let group_partition = groups::partition_of(shard, body.group_id);
    let group_partition = group_partition.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let producer = ProducerIdAndEpoch { id: body.producer_id, epoch: body.producer_epoch };
    let partitions = vec![(groups::TOPIC.to_owned(), group_partition.index.get())];
    let joining = AddPartitionsParams { producer, version: 0, connected: request.caller.connected };
    transactions::add(shard, body.transactional_id, joining, partitions, true).await?;
    Ok(())
}
