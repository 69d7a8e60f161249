//! What members ask of their sessions, and what they say of their records.

use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use protocol::kafka::share_fetch::AcknowledgementBatch;
use protocol::{ErrorCode, TopicPartition};

use super::home_of;
use super::sessions::{Changes, Turn, Who};
use super::states::Key;
use super::window::Wrong;
use crate::shard::limits::{self, Limit};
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
        if turn == Err(ErrorCode::ShareSessionLimitReached) {
            limits::reached(&there, Limit::ShareSessions);
        }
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
        // In the future, not before it: the member's last acknowledgements are in a task that may not have begun yet.
        let left = shard.on(home, move |there: Rc<Shard>| async move {
            let known = there.shares.known(&Key { group: who.group, partition: id });
            if let Some(share) = known {
                share.leave(&there, &who.member);
                there.shares.tidy(&share);
            }
        });
        // A shard that is gone holds nothing back.
        let _gone = left.await;
    }
}

/// A partition, and what became of acknowledgements for it.
pub(crate) type Outcome = (TopicPartition, Result<(), Wrong>);

/// Takes acknowledgements in: those of this shard count when this returns. All are written when the future ends.
pub(crate) fn acknowledge(
    shard: &Rc<Shard>,
    who: &Who,
    acks: Vec<Acks>,
) -> impl Future<Output = Vec<Outcome>> + use<> {
    let begin = |Acks { partition, batches }| {
        let (shard, who) = (Rc::clone(shard), who.clone());
        let mut taken = Box::pin(async move {
            let home = shard.view.home(partition);
            let home = home.ok_or_else(|| Wrong::from(shard.view.absent(partition)))?;
            let taken = shard.on(home, move |there: Rc<Shard>| async move {
                take_in(&there, &who, partition, &batches).await
            });
            taken.await.map_err(Gone::code)?
        });
        // All of them are begun before any is waited for. Who awaits one polls again with a waker of its own.
        let at_once = taken.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        (partition, at_once, taken)
    };
    let begun: Vec<_> = acks.into_iter().map(begin).collect();
    async move {
        let mut outcomes = Vec::with_capacity(begun.len());
        for (partition, at_once, taken) in begun {
            let outcome = match at_once {
                Poll::Ready(outcome) => outcome,
                Poll::Pending => taken.await,
            };
            outcomes.push((partition, outcome));
        }
        outcomes
    }
}

async fn take_in(
    shard: &Rc<Shard>,
    who: &Who,
    partition: TopicPartition,
    batches: &[AcknowledgementBatch],
) -> Result<(), Wrong> {
    let key = Key { group: Arc::clone(&who.group), partition };
    let share = shard.shares.find(shard, &key)?;
    let taken = async {
        share.until_served().await?;
        share.acknowledge(shard, &who.member, batches)?;
        Ok(share.until_written().await?)
    };
    let taken = taken.await;
    // It may have been opened for this request alone.
    shard.shares.tidy(&share);
    taken
}
