//! What clients, leaders and tools ask the coordinator of a transactional id.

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

/// A producer begins: whoever used the id before it is fenced. `user` is whose limit its transactions count for.
///
/// # Errors
/// What Kafka answers.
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

/// The producer ends its transaction; gives the one that it goes on as. The verdict stands when this returns.
///
/// # Errors
/// What Kafka answers.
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

/// Partitions join the producer's transaction; it begins if it is not open.
///
/// While the transaction before still gets its markers, which takes a moment, a producer that `waits` does it here: with an
/// answer it would come back only after its whole backoff. Another broker must not: markers may stand behind its request.
///
/// # Errors
/// What Kafka answers.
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
            // When the time is over, or nobody will tell any more, the machine says how things are.
            let _told = there.world.timeout(left, home.until_settled(&name)).await;
        }
    })
    .await
}

/// Which of these partitions are in the producer's open transaction.
///
/// # Errors
/// What Kafka answers.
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

/// Asks the machine of an id, with another producer id if it needs one, and waits for the answer.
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
                // A new id may be tidied away while it waits for its producer id; then it is asked for again.
                return Err(match fresh {
                    Some(_) => ErrorCode::ConcurrentTransactions,
                    None => ErrorCode::InvalidProducerIdMapping,
                });
            }
        }
    }
    answer.await.map_err(|_closed| ErrorCode::NotCoordinator)?
}

/// A transactional id in a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Listed {
    pub(crate) id: String,
    pub(crate) producer: i64,
    pub(crate) state: State,
    /// When its open transaction began, in milliseconds since 1970, or -1.
    pub(crate) started_ms: i64,
}

/// Every transactional id of this broker.
///
/// # Errors
/// Some are still being loaded.
pub(crate) async fn list(shard: &Rc<Shard>) -> Result<Vec<Listed>, ErrorCode> {
    let lists = at_all_homes::<TransactionsOf, _, _>(shard, |home| {
        let mut listed = Vec::new();
        home.machine.each(|id, it| {
            let facts = it.facts();
            if facts.producer < 0 {
                // Its first record is being written.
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

/// A transactional id from near.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Described {
    pub(crate) state: State,
    pub(crate) producer: Producer,
    pub(crate) timeout_ms: i32,
    /// When its open transaction began, in milliseconds since 1970, or -1.
    pub(crate) started_ms: i64,
    /// What that writes to; once it has ended, what has no marker yet.
    pub(crate) partitions: Vec<(String, i32)>,
}

/// What is known of one transactional id.
///
/// # Errors
/// It is not known, or cannot be asked.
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
