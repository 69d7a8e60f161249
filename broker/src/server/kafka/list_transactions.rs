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
use crate::coordinators::groups;
use crate::coordinators::transactions::{self, TransactionListing, TxnState};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Lists the transactions that match all filters.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<ListTransactionsRequest<'_>>()?;
    let is_state = |name: &&&str| TxnState::ALL.iter().any(|state| state.name() == **name);
    let unknown_state_filters: Vec<&str> =
        body.state_filters.iter().filter(|name| !is_state(name)).copied().collect();
    let now_ms = request.shard.world.wall_ms();
    let states: BTreeSet<_> = TxnState::ALL
        .iter()
        .map(|state| state.name())
        .filter(|name| body.state_filters.contains(name))
        .collect();
    let mut producers = BTreeSet::new();
    for (count, producer) in body.producer_id_filters.iter().enumerate() {
        producers.insert(*producer);
        request.shard.world.yield_after(count).await;
    }
    let is_match = |one: &TransactionListing| {
        let is_old = one.started_ms >= 0 && now_ms - one.started_ms > body.duration_filter;
        (body.state_filters.is_empty() || states.contains(one.state.name()))
            && (producers.is_empty() || producers.contains(&one.producer))
            && (body.duration_filter < 0 || is_old)
            && authorizer.is_allowed(Operation::Describe, ResourceType::TransactionalId, &one.id)
    };
    let listed = transactions::list(&request.shard).await;
    let error_code = listed.as_ref().err().copied().unwrap_or(ErrorCode::None);
    let mut found = Vec::new();
    for one in listed.unwrap_or_default() {
        if is_match(&one) {
            found.push(one);
        }
        request.shard.world.yield_if_needed().await;
    }
    if let Some(pattern) = body.transactional_id_pattern.filter(|pattern| !pattern.is_empty()) {
        let Some(matching) = filter_by_id(request, pattern, found).await else {
            return request.encode_response(&ListTransactionsResponse {
                error_code: ErrorCode::InvalidRegularExpression,
                ..ListTransactionsResponse::default()
            });
        };
        found = matching;
    }
    let states = found.iter().map(|one| TransactionState {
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

/// Keeps the transactions whose id matches `pattern`. Returns `None` if the pattern is rejected.
async fn filter_by_id(
    request: &Request,
    pattern: &str,
    all: Vec<TransactionListing>,
) -> Option<Vec<TransactionListing>> {
    let ids = request.shard.world.collect(all.iter().map(|one| one.id.clone())).await;
    let matched = groups::match_later(&request.shard, pattern, ids).await.ok()?;
    Some(
        all.into_iter()
            .zip(matched)
            .filter_map(|(one, is_match)| is_match.then_some(one))
            .collect(),
    )
}
