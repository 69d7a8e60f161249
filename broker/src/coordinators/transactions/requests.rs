//! Routes requests from producers, partition leaders and admin clients to the transaction
//! coordinator's shard.

use std::rc::Rc;
use std::time::Duration;

use protocol::ErrorCode;

use super::state::{TransactionPartition, TransactionStateManager};
use super::transaction::{
    Action, AddPartitionsParams, EndTxnParams, InitProducerParams, NamedPartition, NeedsProducerId,
    ProducerIdAndEpoch, Transaction, TransactionResponse, TxnState, WaiterId,
};
use crate::coordinators::engine::{Now, with_all_coordinators, with_coordinator};
use crate::shard::Shard;
use crate::shard::limits::{self, Limit};
use crate::shard::metrics::Count;

/// Handles InitProducerId, which fences any previous producer with this transactional ID. The ID's
/// open transactions count against the limit of `user`.
///
/// # Errors
/// The ID or timeout is invalid, the ID limit is reached, the producer is fenced, a previous
/// transaction is still completing, or the transaction coordinator is not available on this broker.
pub(crate) async fn init(
    shard: &Rc<Shard>,
    id: &str,
    user: Option<String>,
    request: InitProducerParams,
) -> TransactionResponse {
    let name = check_id(id)?;
    if !(1..=shard.transactions.settings.timeout_ms_max).contains(&request.timeout_ms) {
        if request.timeout_ms > 0 {
            limits::reached(shard, Limit::TransactionTimeout);
        }
        return Err(ErrorCode::InvalidTransactionTimeout);
    }
    with_coordinator(shard, id, move |owner_shard, context: Rc<TransactionPartition>| async move {
        context.ensure_id(&owner_shard, &name)?;
        let operation =
            |it: &mut Transaction, now, waiter, new_producer_id, out: &mut Vec<Action>| {
                it.init(now, waiter, request, new_producer_id, out)
            };
        let response = submit(&owner_shard, &context, &name, operation).await;
        match response {
            Ok(_) => context.set_user(&owner_shard, &name, user),
            Err(_) => context.forget_if_unwritten(&owner_shard, &name),
        }
        response
    })
    .await
}

/// Handles EndTxn, and returns the producer ID and epoch for the next transaction. The commit or
/// abort decision is durable when this returns.
///
/// # Errors
/// The producer is unknown or fenced, the request conflicts with the transaction's state, or the
/// transaction coordinator is not available on this broker.
pub(crate) async fn end(shard: &Rc<Shard>, id: &str, request: EndTxnParams) -> TransactionResponse {
    let name = check_id(id)?;
    with_coordinator(shard, id, move |owner_shard, context: Rc<TransactionPartition>| async move {
        let operation =
            |it: &mut Transaction, now, waiter, new_producer_id, out: &mut Vec<Action>| {
                it.end(now, waiter, request, new_producer_id, out)
            };
        submit(&owner_shard, &context, &name, operation).await
    })
    .await
}

/// Adds partitions to the producer's transaction, starting one if none is open.
///
/// If `waits` is set and the previous transaction's markers are still being written, this waits
/// briefly, because a client would retry only after its full backoff. Requests from other brokers
/// must not wait: the markers may be queued behind them.
///
/// # Errors
/// The producer is unknown or fenced, the previous transaction is still completing, the limit of
/// open transactions is reached, or the transaction coordinator is not available on this broker.
pub(crate) async fn add(
    shard: &Rc<Shard>,
    id: &str,
    params: AddPartitionsParams,
    partitions: Vec<(String, i32)>,
    waits: bool,
) -> TransactionResponse {
    let name = check_id(id)?;
    with_coordinator(shard, id, move |owner_shard, context: Rc<TransactionPartition>| async move {
        let named_partitions = to_named_partitions(&owner_shard, partitions);
        let timeout =
            if waits { context.machine.settings.add_partitions_backoff } else { Duration::ZERO };
        let deadline = owner_shard.world.now() + timeout;
        loop {
            let exceeded = context.exceeded_limit(&owner_shard, &name, params.producer);
            let is_large = context.has_too_many_partitions(
                &owner_shard,
                (&name, params.producer),
                &named_partitions,
            );
            if let Some(limit) = exceeded.or(is_large.then_some(Limit::OpenTransactions)) {
                limits::reached(&owner_shard, limit);
                owner_shard.metrics.add(Count::TransactionsThrottled, 1);
                return Err(ErrorCode::ThrottlingQuotaExceeded);
            }
            let operation =
                |it: &mut Transaction, now, waiter, _new_producer_id, out: &mut Vec<Action>| {
                    it.add(now, waiter, params, &named_partitions, out);
                    Ok(())
                };
            let response = submit(&owner_shard, &context, &name, operation).await;
            let left = deadline.since(owner_shard.world.now());
            if response != Err(ErrorCode::ConcurrentTransactions) || left.is_zero() {
                return response;
            }
            // On a timeout or after the partition has closed, the next attempt returns the current
            // state.
            let _settled = owner_shard.world.timeout(left, context.until_settled(&name)).await;
        }
    })
    .await
}

/// Returns, for each of `partitions`, whether it is part of the producer's open transaction.
///
/// # Errors
/// The producer is unknown or fenced, a state change is in progress, or the transaction coordinator
/// is not available on this broker.
pub(crate) async fn verify(
    shard: &Rc<Shard>,
    id: &str,
    producer: ProducerIdAndEpoch,
    partitions: Vec<(String, i32)>,
) -> Result<Vec<bool>, ErrorCode> {
    let name = check_id(id)?;
    with_coordinator(shard, id, move |owner_shard, context: Rc<TransactionPartition>| async move {
        let found = context.machine.inspect(&name, |it| {
            it.verify(producer, &to_named_partitions(&owner_shard, partitions))
        });
        found.unwrap_or(Err(ErrorCode::InvalidProducerIdMapping))
    })
    .await
}

fn check_id(id: &str) -> Result<String, ErrorCode> {
    if id.is_empty() { Err(ErrorCode::InvalidRequest) } else { Ok(id.to_owned()) }
}

/// The result shares the topic names of the metadata, so that a transaction stores no copies.
fn to_named_partitions(shard: &Shard, partitions: Vec<(String, i32)>) -> Vec<NamedPartition> {
    let image = shard.view.image();
    let mut previous: Option<Rc<str>> = None;
    let share = |(name, index): (String, i32)| {
        let known = previous.take().filter(|it| **it == *name);
        let known = known.or_else(|| Some(Rc::clone(&image.topic_by_name(&name)?.name)));
        (Rc::clone(previous.insert(known.unwrap_or_else(|| Rc::from(name)))), index)
    };
    partitions.into_iter().map(share).collect()
}

/// Runs `operation` on the ID's state machine, allocating a producer ID if it needs one, and waits
/// for the response.
async fn submit(
    shard: &Rc<Shard>,
    context: &TransactionPartition,
    id: &str,
    mut operation: impl FnMut(
        &mut Transaction,
        Now,
        WaiterId,
        Option<i64>,
        &mut Vec<Action>,
    ) -> Result<(), NeedsProducerId>,
) -> TransactionResponse {
    let (waiter, response) = context.register_waiter();
    let mut new_producer_id = None;
    loop {
        let now = shard.now();
        let submitted =
            context.with(shard, id, |it, out| operation(it, now, waiter, new_producer_id, out));
        match submitted {
            Some(Ok(())) => break,
            Some(Err(NeedsProducerId)) => {
                let allocated = shard.producer_ids.next(shard).await;
                let allocated = allocated.inspect_err(|_error| context.remove_waiter(waiter));
                new_producer_id = Some(allocated.map_err(|error| error.code)?.get());
            }
            None => {
                context.remove_waiter(waiter);
                // A new ID may be cleaned up while its producer ID is being allocated; the client
                // then retries.
                return Err(match new_producer_id {
                    Some(_) => ErrorCode::ConcurrentTransactions,
                    None => ErrorCode::InvalidProducerIdMapping,
                });
            }
        }
    }
    response.await.map_err(|_closed| ErrorCode::NotCoordinator)?
}

/// One entry of a ListTransactions response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TransactionListing {
    pub(crate) id: String,
    pub(crate) producer: i64,
    pub(crate) state: TxnState,
    /// When the open transaction started, in milliseconds since the Unix epoch, or -1.
    pub(crate) started_ms: i64,
}

/// Lists all transactional IDs that this broker coordinates.
///
/// # Errors
/// A partition of `__transaction_state` is still loading or was closed.
pub(crate) async fn list(shard: &Rc<Shard>) -> Result<Vec<TransactionListing>, ErrorCode> {
    let lists = with_all_coordinators::<TransactionStateManager, _, _>(shard, |context| {
        let mut listed = Vec::new();
        context.machine.for_each(|id, it| {
            let metadata = it.metadata();
            if metadata.producer < 0 {
                // The ID's first record is still being written.
                return;
            }
            let (producer, state) = (metadata.producer, metadata.state);
            let started_ms = metadata.open_since_ms();
            listed.push(TransactionListing {
                id: id.as_ref().to_owned(),
                producer,
                state,
                started_ms,
            });
        });
        listed
    });
    Ok(lists.await?.into_iter().flatten().collect())
}

/// A transactional ID as reported by DescribeTransactions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TransactionDescription {
    pub(crate) state: TxnState,
    pub(crate) producer: ProducerIdAndEpoch,
    pub(crate) timeout_ms: i32,
    /// When the open transaction started, in milliseconds since the Unix epoch, or -1.
    pub(crate) started_ms: i64,
    /// The transaction's partitions by topic name. After it has ended, only those that have no
    /// marker yet.
    pub(crate) topics: Vec<(String, Vec<i32>)>,
}

/// Describes one transactional ID.
///
/// # Errors
/// The ID is empty or unknown, or its transaction coordinator is not available on this broker.
pub(crate) async fn describe(
    shard: &Rc<Shard>,
    id: &str,
) -> Result<TransactionDescription, ErrorCode> {
    let name = check_id(id)?;
    with_coordinator(shard, id, move |_owner_shard, context: Rc<TransactionPartition>| async move {
        let description = context.machine.inspect(&name, |it| {
            let metadata = it.metadata();
            let open = if metadata.state.prepared_result().is_some() {
                it.unmarked()
            } else {
                &metadata.partitions
            };
            let mut topics: Vec<(String, Vec<i32>)> = Vec::new();
            for (topic, index) in open {
                match topics.last_mut().filter(|(name, _)| name == &**topic) {
                    Some((_, indexes)) => indexes.push(*index),
                    None => topics.push((topic.as_ref().to_owned(), vec![*index])),
                }
            }
            TransactionDescription {
                state: metadata.state,
                producer: ProducerIdAndEpoch { id: metadata.producer, epoch: metadata.epoch },
                timeout_ms: metadata.timeout_ms,
                started_ms: metadata.open_since_ms(),
                topics,
            }
        });
        let description = description.filter(|it| it.producer.id >= 0);
        description.ok_or(ErrorCode::TransactionalIdNotFound)
    })
    .await
}
