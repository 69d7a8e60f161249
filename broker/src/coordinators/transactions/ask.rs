//! Routes requests from producers, partition leaders and admin clients to the transaction
//! coordinator's shard.

use std::rc::Rc;
use std::time::Duration;

use protocol::ErrorCode;

use super::home::{Home, TransactionsOf};
use super::transaction::{
    Action, Answer, Asker, End, Init, Joining, NeedsId, Place, Producer, State, Transaction,
};
use crate::coordinators::engine::{Now, at_all_homes, at_home};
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
    request: Init,
) -> Answer {
    let name = check_id(id)?;
    if !(1..=shard.transactions.settings.timeout_ms_max).contains(&request.timeout_ms) {
        if request.timeout_ms > 0 {
            limits::reached(shard, Limit::TransactionTimeout);
        }
        return Err(ErrorCode::InvalidTransactionTimeout);
    }
    at_home(shard, id, move |there, home: Rc<Home>| async move {
        home.know(&there, &name)?;
        let ask = |it: &mut Transaction, now, asker, fresh, out: &mut Vec<Action>| {
            it.init(now, asker, request, fresh, out)
        };
        let answer = answered(&there, &home, &name, ask).await;
        match answer {
            Ok(_) => home.set_user(&there, &name, user),
            Err(_) => home.forget_if_unwritten(&there, &name),
        }
        answer
    })
    .await
}

/// Handles EndTxn, and returns the producer ID and epoch for the next transaction. The commit or
/// abort decision is durable when this returns.
///
/// # Errors
/// The producer is unknown or fenced, the request conflicts with the transaction's state, or the
/// transaction coordinator is not available on this broker.
pub(crate) async fn end(shard: &Rc<Shard>, id: &str, request: End) -> Answer {
    let name = check_id(id)?;
    at_home(shard, id, move |there, home: Rc<Home>| async move {
        let ask = |it: &mut Transaction, now, asker, fresh, out: &mut Vec<Action>| {
            it.end(now, asker, request, fresh, out)
        };
        answered(&there, &home, &name, ask).await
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
    joining: Joining,
    partitions: Vec<(String, i32)>,
    waits: bool,
) -> Answer {
    let name = check_id(id)?;
    at_home(shard, id, move |there, home: Rc<Home>| async move {
        let places = places(partitions);
        let patience = if waits { home.machine.settings.join_again } else { Duration::ZERO };
        let deadline = there.world.now() + patience;
        loop {
            if let Some(limit) = home.exceeded_limit(&there, &name, joining.producer) {
                limits::reached(&there, limit);
                there.metrics.add(Count::TransactionsThrottled, 1);
                return Err(ErrorCode::ThrottlingQuotaExceeded);
            }
            let ask = |it: &mut Transaction, now, asker, _fresh, out: &mut Vec<Action>| {
                it.add(now, asker, joining, &places, out);
                Ok(())
            };
            let answer = answered(&there, &home, &name, ask).await;
            let left = deadline.since(there.world.now());
            if answer != Err(ErrorCode::ConcurrentTransactions) || left.is_zero() {
                return answer;
            }
            // On a timeout or after the partition has closed, the next attempt returns the current
            // state.
            let _told = there.world.timeout(left, home.until_settled(&name)).await;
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
    producer: Producer,
    partitions: Vec<(String, i32)>,
) -> Result<Vec<bool>, ErrorCode> {
    let name = check_id(id)?;
    at_home(shard, id, move |_there, home: Rc<Home>| async move {
        let found = home.machine.look(&name, |it| it.verify(producer, &places(partitions)));
        found.unwrap_or(Err(ErrorCode::InvalidProducerIdMapping))
    })
    .await
}

fn check_id(id: &str) -> Result<String, ErrorCode> {
    if id.is_empty() { Err(ErrorCode::InvalidRequest) } else { Ok(id.to_owned()) }
}

fn places(partitions: Vec<(String, i32)>) -> Vec<Place> {
    partitions.into_iter().map(|(topic, index)| (Rc::from(topic), index)).collect()
}

/// Runs `operation` on the ID's state machine, allocating a producer ID if it needs one, and waits
/// for the response.
async fn answered(
    shard: &Rc<Shard>,
    home: &Home,
    id: &str,
    mut ask: impl FnMut(
        &mut Transaction,
        Now,
        Asker,
        Option<i64>,
        &mut Vec<Action>,
    ) -> Result<(), NeedsId>,
) -> Answer {
    let (asker, answer) = home.await_answer();
    let mut fresh = None;
    loop {
        let now = shard.now();
        let asked = home.with(shard, id, |it, out| ask(it, now, asker, fresh, out));
        match asked {
            Some(Ok(())) => break,
            Some(Err(NeedsId)) => {
                let drawn = shard.producer_ids.next(shard).await;
                let drawn = drawn.inspect_err(|_refusal| home.forget_asker(asker));
                fresh = Some(drawn.map_err(|refusal| refusal.code)?.get());
            }
            None => {
                home.forget_asker(asker);
                // A new ID may be cleaned up while its producer ID is being allocated; the client
                // then retries.
                return Err(match fresh {
                    Some(_) => ErrorCode::ConcurrentTransactions,
                    None => ErrorCode::InvalidProducerIdMapping,
                });
            }
        }
    }
    answer.await.map_err(|_closed| ErrorCode::NotCoordinator)?
}

/// One entry of a ListTransactions response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Listed {
    pub(crate) id: String,
    pub(crate) producer: i64,
    pub(crate) state: State,
    /// When the open transaction started, in milliseconds since the Unix epoch, or -1.
    pub(crate) started_ms: i64,
}

/// Lists all transactional IDs that this broker coordinates.
///
/// # Errors
/// A partition of `__transaction_state` is still loading or was closed.
pub(crate) async fn list(shard: &Rc<Shard>) -> Result<Vec<Listed>, ErrorCode> {
    let lists = at_all_homes::<TransactionsOf, _, _>(shard, |home| {
        let mut listed = Vec::new();
        home.machine.each(|id, it| {
            let facts = it.facts();
            if facts.producer < 0 {
                // The ID's first record is still being written.
                return;
            }
            let (producer, state) = (facts.producer, facts.state);
            let started_ms = facts.open_since_ms();
            listed.push(Listed { id: id.as_ref().to_owned(), producer, state, started_ms });
        });
        listed
    });
    Ok(lists.await?.into_iter().flatten().collect())
}

/// A transactional ID as reported by DescribeTransactions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Described {
    pub(crate) state: State,
    pub(crate) producer: Producer,
    pub(crate) timeout_ms: i32,
    /// When the open transaction started, in milliseconds since the Unix epoch, or -1.
    pub(crate) started_ms: i64,
    /// The transaction's partitions. After it has ended, only those that have no marker yet.
    pub(crate) partitions: Vec<(String, i32)>,
}

/// Describes one transactional ID.
///
/// # Errors
/// The ID is empty or unknown, or its transaction coordinator is not available on this broker.
pub(crate) async fn describe(shard: &Rc<Shard>, id: &str) -> Result<Described, ErrorCode> {
    let name = check_id(id)?;
    at_home(shard, id, move |_there, home: Rc<Home>| async move {
        let seen = home.machine.look(&name, |it| {
            let facts = it.facts();
            let open = if facts.state.verdict().is_some() { it.unmarked() } else { &facts.places };
            let open = open.iter().map(|(topic, index)| (topic.as_ref().to_owned(), *index));
            Described {
                state: facts.state,
                producer: Producer { id: facts.producer, epoch: facts.epoch },
                timeout_ms: facts.timeout_ms,
                started_ms: facts.open_since_ms(),
                partitions: open.collect(),
            }
        });
        let seen = seen.filter(|it| it.producer.id >= 0);
        seen.ok_or(ErrorCode::TransactionalIdNotFound)
    })
    .await
}
