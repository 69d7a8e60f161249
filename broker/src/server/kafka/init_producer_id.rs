//! InitProducerId (key 22), versions 0 to 5: assigns a producer id and epoch to an idempotent
//! producer (KIP-98, KIP-360).
//!
//! Without a transactional id, every request gets a new producer id with epoch 0, even if it
//! carries the previous id; earlier batches stay with the old id. With a transactional id, the
//! transaction coordinator assigns the id and epoch and fences the previous producer. Version 4
//! adds `PRODUCER_FENCED`; version 5 adds abortable errors.

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};

use super::{Request, RequestError};
use crate::coordinators::transactions::{self, InitProducerParams, ProducerIdAndEpoch};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;
use crate::server::caller::Principal;

/// Assigns the producer id and epoch.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<InitProducerIdRequest<'_>>()?;
    let assigned = match body.transactional_id {
        Some(id) if !authorizer.authorize(Operation::Write, ResourceType::TransactionalId, id) => {
            Err(ErrorCode::TransactionalIdAuthorizationFailed)
        }
        None if !authorizer.authorize_idempotent_write() => {
            Err(ErrorCode::ClusterAuthorizationFailed)
        }
        Some(id) => match previous_producer(&body) {
            Ok(expected) => {
                let command =
                    InitProducerParams { timeout_ms: body.transaction_timeout_ms, expected };
                let principal = &request.caller.principal;
                // Anonymous clients do not share one per-user limit.
                let user = (*principal != Principal::anonymous()).then(|| principal.name.clone());
                transactions::init(&request.shard, id, user, command).await
            }
            Err(code) => Err(code),
        },
        None => {
            let allocated = request.shard.producer_ids.next(&request.shard).await;
            allocated
                .map(|id| ProducerIdAndEpoch { id: id.get(), epoch: 0 })
                .map_err(|api_error| api_error.code)
        }
    };
    request.encode_response(&match assigned {
        Ok(ProducerIdAndEpoch { id, epoch }) => InitProducerIdResponse {
            producer_id: id,
            producer_epoch: epoch,
            ..InitProducerIdResponse::default()
        },
        Err(code) => InitProducerIdResponse {
            error_code: match code {
                ErrorCode::ProducerFenced if request.version.number < 4 => {
                    ErrorCode::InvalidProducerEpoch
                }
                code => code,
            },
            producer_epoch: -1,
            ..InitProducerIdResponse::default()
        },
    })
}

/// Returns the producer's previous id and epoch. Both or neither must be set.
fn previous_producer(
    body: &InitProducerIdRequest<'_>,
) -> Result<Option<ProducerIdAndEpoch>, ErrorCode> {
    match (body.producer_id, body.producer_epoch) {
        (-1, -1) => Ok(None),
        (id, epoch) if id >= 0 && epoch >= 0 => Ok(Some(ProducerIdAndEpoch { id, epoch })),
        _ => Err(ErrorCode::InvalidRequest),
    }
}
