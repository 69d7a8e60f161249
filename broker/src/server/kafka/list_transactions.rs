//! ListTransactions (key 66), versions 0 to 2: lists the transactional ids that this broker
//! coordinates (KIP-664).
//!
//! Version 1 adds a duration filter (KIP-994); version 2 adds a regular expression that must match
//! the whole id (KIP-1152).

use std::collections::BTreeSet;

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::list_transactions::{
    ListTransactionsRequest, ListTransactionsResponse, TransactionState,
};

use super::{Request, RequestError};
use crate::coordinators::groups::compile_topic_regex;
use crate::coordinators::transactions::{self, TransactionListing, TxnState};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Lists the transactions that match all filters.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<ListTransactionsRequest<'_>>()?;
    let pattern = body.transactional_id_pattern.filter(|pattern| !pattern.is_empty());
    let pattern = match pattern.map(compile_topic_regex) {
        Some(Err(_)) => {
            return request.encode_response(&ListTransactionsResponse {
                error_code: ErrorCode::InvalidRegularExpression,
                ..ListTransactionsResponse::default()
            });
        }
        pattern => pattern.and_then(Result::ok),
    };
    let is_state = |name: &&&str| TxnState::ALL.iter().any(|state| state.name() == **name);
    let unknown_state_filters: Vec<&str> =
        body.state_filters.iter().filter(|name| !is_state(name)).copied().collect();
    let now_ms = request.shard.world.wall_ms();
    let states: BTreeSet<_> = body.state_filters.iter().copied().collect();
    let producers: BTreeSet<_> = body.producer_id_filters.iter().copied().collect();
    let is_match = |one: &TransactionListing| {
        let is_old = one.started_ms >= 0 && now_ms - one.started_ms > body.duration_filter;
        (states.is_empty() || states.contains(one.state.name()))
            && (producers.is_empty() || producers.contains(&one.producer))
            && (body.duration_filter < 0 || is_old)
            && authorizer.is_allowed(Operation::Describe, ResourceType::TransactionalId, &one.id)
            && pattern.as_ref().is_none_or(|pattern| pattern.is_match(&one.id))
    };
    let listed = transactions::list(&request.shard).await;
    let error_code = listed.as_ref().err().copied().unwrap_or(ErrorCode::None);
    let listed = listed.unwrap_or_default();
    let states = listed.iter().filter(|one| is_match(one)).map(|one| TransactionState {
        transactional_id: &one.id,
        producer_id: one.producer,
        transaction_state: one.state.name(),
    });
    request.encode_response(&ListTransactionsResponse {
        error_code,
        unknown_state_filters,
        transaction_states: states.collect(),
        ..ListTransactionsResponse::default()
    })
}
