//! DescribeTransactions (key 65), version 0: the state of transactions (KIP-664).

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, TopicData, TransactionState,
};

use super::list_response::ListResponse;
use super::{Request, RequestError, dedup_names};
use crate::coordinators::transactions;
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Describes each transactional id.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DescribeTransactionsRequest<'_>>()?;
    let ids = dedup_names(&body.transactional_ids);
    let mut response = ListResponse::new::<DescribeTransactionsResponse<'_>>(request, ids.len())?;
    for id in ids {
        let found =
            match authorizer.authorize(Operation::Describe, ResourceType::TransactionalId, id) {
                true => transactions::describe(&request.shard, id).await,
                false => Err(ErrorCode::TransactionalIdAuthorizationFailed),
            };
        let state = match &found {
            Err(code) => TransactionState {
                error_code: *code,
                transactional_id: id,
                transaction_start_time_ms: -1,
                producer_id: -1,
                producer_epoch: -1,
                ..TransactionState::default()
            },
            Ok(one) => {
                let mut topics = Vec::new();
                for (count, (topic, partitions)) in one.topics.iter().enumerate() {
                    if authorizer.is_allowed(Operation::Describe, ResourceType::Topic, topic) {
                        topics.push(TopicData { topic, partitions: partitions.clone() });
                    }
                    request.shard.world.yield_after(count).await;
                }
                TransactionState {
                    error_code: ErrorCode::None,
                    transactional_id: id,
                    transaction_state: one.state.name(),
                    transaction_timeout_ms: one.timeout_ms,
                    transaction_start_time_ms: one.started_ms,
                    producer_id: one.producer.id,
                    producer_epoch: one.producer.epoch,
                    topics,
                }
            }
        };
        response.push(&state).await?;
    }
    Ok(response.finish())
}
