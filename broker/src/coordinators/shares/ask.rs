//! Routes share session updates and acknowledgements to the shards that handle them.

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

/// A member's acknowledgements for one partition.
#[derive(Debug, Clone)]
pub(crate) struct Acks {
    pub(crate) partition: TopicPartition,
    pub(crate) batches: Vec<AcknowledgementBatch>,
}

/// Applies the next request of a share session, on the shard that stores the session.
///
/// # Errors
/// See [`super::sessions::Sessions::advance`].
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

/// Closes a session whose connection was lost, and releases the member's acquired records.
pub(crate) async fn lose(shard: &Rc<Shard>, who: Who, number: u64) {
    let (home, lost) = (home_of(shard, &who.member), who.clone());
    let left = shard.on(home, move |there: Rc<Shard>| {
        let left = there.shares.sessions.borrow_mut().lose(&lost, number);
        async move { left }
    });
    // A shard that has stopped holds no records to release.
    leave(shard, &who, left.await.unwrap_or_default()).await;
}

/// Releases the member's acquired records in `partitions` after its session has ended. Does not
/// wait for the state to be written.
pub(crate) async fn leave(shard: &Rc<Shard>, who: &Who, partitions: Vec<TopicPartition>) {
    for id in partitions {
        let Some(home) = shard.view.home(id) else { continue };
        let who = who.clone();
        // Run inside the future: the member's last acknowledgements are in a task that may not have
        // started yet.
        let left = shard.on(home, move |there: Rc<Shard>| async move {
            let known = there.shares.known(&Key { group: who.group, partition: id });
            if let Some(share) = known {
                share.leave(&there, &who.member);
                there.shares.tidy(&share);
            }
        });
        // A shard that has stopped holds no records to release.
        let _gone = left.await;
    }
}

/// A partition and the result of its acknowledgements.
pub(crate) type Outcome = (TopicPartition, Result<(), Wrong>);

/// Applies acknowledgements. Those for partitions on this shard take effect before this function
/// returns; the future completes once all are persisted.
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
        // Start all partitions before awaiting any. A later await polls again with a real waker.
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
    // The share-partition may have been opened only for this request.
    shard.shares.tidy(&share);
    taken
}
