//! AddOffsetsToTxn (key 25), versions 0 to 4: prepares a transaction to commit a group's offsets.
//!
//! Version 2 adds `PRODUCER_FENCED`; version 4 adds abortable errors. The group's partition of the
//! offsets topic is added to the transaction. KIP-890 clients leave this to the group coordinator.

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

use super::{Broken, Request};
use crate::coordinators::groups;
use crate::coordinators::transactions::{self, Joining, Producer};
use crate::partitions::answer::Answer;
use crate::server::rights::Rights;

/// Adds the group's partition of the offsets topic to the transaction.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<AddOffsetsToTxnRequest<'_>>()?;
    let outcome =
        if !rights.may(Operation::Write, ResourceType::TransactionalId, body.transactional_id) {
            Err(ErrorCode::TransactionalIdAuthorizationFailed)
        } else if !rights.may(Operation::Read, ResourceType::Group, body.group_id) {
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
    request.answer(&AddOffsetsToTxnResponse { error_code, ..AddOffsetsToTxnResponse::default() })
}

async fn add(request: &Request, body: &AddOffsetsToTxnRequest<'_>) -> Result<(), ErrorCode> {
    let shard = &request.shard;
    groups::create_topic(shard).await?;
    let home = groups::partition_of(shard, body.group_id);
    let home = home.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let producer = Producer { id: body.producer_id, epoch: body.producer_epoch };
    let partitions = vec![(groups::TOPIC.to_owned(), home.index.get())];
    let joining = Joining { producer, version: 0, connected: request.caller.connected };
    transactions::add(shard, body.transactional_id, joining, partitions, true).await?;
    Ok(())
}
