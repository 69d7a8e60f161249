//! EndTxn (key 26), versions 0 to 5: commits or aborts a transaction.
//!
//! Version 2 adds `PRODUCER_FENCED`; version 4 adds abortable errors; version 5 returns the
//! producer's next epoch (KIP-890). The response is sent once the result is on every in-sync
//! replica of the transaction log. Markers are written afterwards, and the next transaction waits
//! for them.

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::end_txn::{EndTxnRequest, EndTxnResponse};

use super::{Request, RequestError};
use crate::coordinators::transactions::{
    self, EndTxnParams, ProducerIdAndEpoch, STALE_CONNECTION, TRANSACTION_V2,
};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;
use crate::shard::metrics::Count;

/// Commits or aborts the transaction.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<EndTxnRequest<'_>>()?;
    let version = request.version.number;
    let command = EndTxnParams {
        producer: ProducerIdAndEpoch { id: body.producer_id, epoch: body.producer_epoch },
        committed: body.committed,
        version: if version >= 5 { TRANSACTION_V2 } else { 0 },
        connected: request.caller.connected,
    };
    let id = body.transactional_id;
    let ended = match authorizer.authorize(Operation::Write, ResourceType::TransactionalId, id) {
        true => transactions::end(&request.shard, id, command).await,
        false => Err(ErrorCode::TransactionalIdAuthorizationFailed),
    };
    if ended == Err(STALE_CONNECTION) {
        request.shard.metrics.add(Count::StaleEndTxn, 1);
        return Err(RequestError::StaleConnection);
    }
    let count =
        if body.committed { Count::TransactionsCommitted } else { Count::TransactionsAborted };
    request.shard.metrics.add(count, u64::from(ended.is_ok()));
    request.encode_response(&match ended {
        Ok(next) => EndTxnResponse {
            producer_id: next.id,
            producer_epoch: next.epoch,
            ..EndTxnResponse::default()
        },
        Err(code) => EndTxnResponse {
            error_code: match code {
                ErrorCode::ProducerFenced if version < 2 => ErrorCode::InvalidProducerEpoch,
                code => code,
            },
            ..EndTxnResponse::default()
        },
    })
}
