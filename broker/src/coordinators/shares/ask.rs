//! What members ask of their sessions, and what they say of their records.

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use protocol::kafka::share_fetch::AcknowledgementBatch;
use protocol::{ErrorCode, TopicPartition};

use super::home_of;
use super::sessions::{Changes, Turn, Who};
use super::states::Key;
use super::window::Wrong;
use crate::shard::{Gone, Shard};

/// What a member says of records of one partition.
#[derive(Debug, Clone)]
pub(crate) struct Acks {
    pub(crate) partition: TopicPartition,
    pub(crate) batches: Vec<AcknowledgementBatch>,
}

/// Takes the next request of a session.
///
/// # Errors
/// See [`super::sessions::Sessions::turn`].
pub(crate) async fn turn(
    shard: &Rc<Shard>,
    who: &Who,
    epoch: i32,
    changes: Option<Changes>,
) -> Result<Turn, ErrorCode> {
    let (home, who) = (home_of(shard, &who.member), who.clone());
    let turn = shard.on(home, move |there: Rc<Shard>| {
        let most = there.shares.settings.sessions_max;
        let turn = there.shares.sessions.borrow_mut().turn(&who, epoch, changes, most);
        async move { turn }
    });
    turn.await.map_err(Gone::code)?
}

/// The connection is gone over which a session was begun: the member's records are given back.
pub(crate) async fn lose(shard: &Rc<Shard>, who: Who, number: u64) {
    let (home, lost) = (home_of(shard, &who.member), who.clone());
    let left = shard.on(home, move |there: Rc<Shard>| {
        let left = there.shares.sessions.borrow_mut().lose(&lost, number);
        async move { left }
    });
    // A shard that is gone holds nothing back.
    leave(shard, &who, left.await.unwrap_or_default()).await;
}

/// A session is over: what the member has in these partitions is given back. That need not be written when this returns.
pub(crate) async fn leave(shard: &Rc<Shard>, who: &Who, partitions: Vec<TopicPartition>) {
    for id in partitions {
        let Some(home) = shard.view.home(id) else { continue };
        let who = who.clone();
        let left = shard.on(home, move |there: Rc<Shard>| {
            let known = there.shares.known(&Key { group: who.group, partition: id });
            if let Some(share) = known {
                share.leave(&there, &who.member);
                there.shares.tidy(&share);
            }
            async {}
        });
        // A shard that is gone holds nothing back.
        let _gone = left.await;
    }
}

/// The outcomes of acknowledgements, in their order.
pub(crate) type Outcomes = Pin<Box<dyn Future<Output = Vec<Result<(), Wrong>>>>>;

/// Begins to take acknowledgements in: those of this shard count when this returns. They are written when the future ends.
pub(crate) fn begin(shard: &Rc<Shard>, who: &Who, acks: Vec<Acks>) -> Outcomes {
    let (shard, who) = (Rc::clone(shard), who.clone());
    let mut outcomes: Outcomes = Box::pin(async move { acknowledge(&shard, &who, acks).await });
    // Who awaits it polls again with a waker of its own.
    let mut nobody = Context::from_waker(Waker::noop());
    match outcomes.as_mut().poll(&mut nobody) {
        Poll::Ready(all) => Box::pin(async move { all }),
        Poll::Pending => outcomes,
    }
}

/// Takes acknowledgements in; they are written when this returns.
pub(crate) async fn acknowledge(
    shard: &Rc<Shard>,
    who: &Who,
    acks: Vec<Acks>,
) -> Vec<Result<(), Wrong>> {
    let failed = |code| Err(Wrong { code, message: "" });
    let mut waiting = Vec::with_capacity(acks.len());
    for Acks { partition, batches } in acks {
        let Some(home) = shard.view.home(partition) else {
            waiting.push(Err(shard.view.absent(partition)));
            continue;
        };
        let who = who.clone();
        let mut taken = Box::pin({
            let shard = Rc::clone(shard);
            async move {
                let taken = shard.on(home, move |there: Rc<Shard>| async move {
                    take_in(&there, &who, partition, &batches).await
                });
                taken.await
            }
        });
        // All of them are begun before any is waited for.
        let mut nobody = Context::from_waker(Waker::noop());
        waiting.push(Ok(match taken.as_mut().poll(&mut nobody) {
            Poll::Ready(outcome) => Begun::Done(outcome),
            Poll::Pending => Begun::Waits(taken),
        }));
    }
    let mut outcomes = Vec::with_capacity(waiting.len());
    for one in waiting {
        let outcome = match one {
            Err(code) => {
                outcomes.push(failed(code));
                continue;
            }
            Ok(Begun::Done(outcome)) => outcome,
            Ok(Begun::Waits(taken)) => taken.await,
        };
        outcomes.push(outcome.unwrap_or_else(|gone| failed(gone.code())));
    }
    outcomes
}

enum Begun<T, F> {
    Done(T),
    Waits(F),
}

async fn take_in(
    shard: &Rc<Shard>,
    who: &Who,
    partition: TopicPartition,
    batches: &[AcknowledgementBatch],
) -> Result<(), Wrong> {
    let failed = |code| Wrong { code, message: "" };
    let key = Key { group: Arc::clone(&who.group), partition };
    let share = shard.shares.find(shard, &key).map_err(failed)?;
    let taken = async {
        share.until_served().await.map_err(failed)?;
        share.acknowledge(shard, &who.member, batches)?;
        share.until_written().await.map_err(failed)
    };
    let taken = taken.await;
    // It may have been opened for this request alone.
    shard.shares.tidy(&share);
    taken
}
