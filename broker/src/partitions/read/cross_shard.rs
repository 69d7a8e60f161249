//! Cancellable waits for records on another shard.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::rc::Rc;

use runtime::sync::{OneshotReceiver, OneshotSender, oneshot};
use runtime::{Map, Nanos, ShardId};

use super::{deadline_or_shutdown, first_of};
use crate::shard::reply::CrossShardReply;
use crate::shard::{LocalFuture, Shard, ShardGone};

/// Waits running on this shard for other shards, keyed by the requesting shard and its wait id.
#[derive(Default)]
pub(crate) struct CrossShardWaits {
    /// Dropping a sender cancels its wait.
    active: RefCell<Map<(ShardId, u64), OneshotSender<()>>>,
    /// The id of the next wait that this shard starts on another shard.
    next: Cell<u64>,
}

impl CrossShardWaits {
    /// The number of waits running on this shard.
    pub(crate) fn len(&self) -> usize {
        self.active.borrow().len()
    }
}

/// A task on another shard that may wait there. Dropping it before its result arrives cancels the
/// wait.
pub(crate) struct CrossShardTask<T> {
    shard: Rc<Shard>,
    owner: ShardId,
    wait_id: u64,
    receiver: CrossShardReply<T>,
    /// Whether the task has finished or been cancelled.
    is_settled: bool,
}

/// Completes when the requesting shard cancels the wait.
pub(crate) type Cancelled = OneshotReceiver<()>;

impl<T: Send + 'static> CrossShardTask<T> {
    /// Starts `work` on the shard `owner`.
    pub(crate) fn begin<F, W>(shard: &Rc<Shard>, owner: ShardId, work: W) -> Self
    where
        F: Future<Output = T> + 'static,
        W: FnOnce(Rc<Shard>, Cancelled) -> F + Send + 'static,
    {
        let wait_id = shard.reads.cross_shard_waits.next.get();
        shard.reads.cross_shard_waits.next.set(wait_id + 1);
        let key = (shard.id, wait_id);
        let receiver = shard.send(owner, move |target_shard: Rc<Shard>| {
            // Register before the future first runs, so that a cancellation always finds the entry.
            let (sender, cancelled) = oneshot();
            target_shard.reads.cross_shard_waits.active.borrow_mut().insert(key, sender);
            async move {
                let output = work(Rc::clone(&target_shard), cancelled).await;
                target_shard.reads.cross_shard_waits.active.borrow_mut().remove(&key);
                output
            }
        });
        Self { shard: Rc::clone(shard), owner, wait_id, receiver, is_settled: false }
    }

    /// Waits for the task's result. The future can be dropped and the method called again.
    ///
    /// # Errors
    /// Fails if the shard has stopped.
    pub(crate) async fn result(&mut self) -> Result<T, ShardGone> {
        let response = (&mut self.receiver).await;
        self.is_settled = true;
        response
    }
}

impl<T> CrossShardTask<T> {
    /// Makes the task stop waiting. It still returns a result.
    pub(crate) fn cancel(&mut self) {
        if std::mem::replace(&mut self.is_settled, true) {
            return;
        }
        let key = (self.shard.id, self.wait_id);
        // The cancellation uses the same channel as the request, so it arrives after it. No reply
        // is awaited; if the channel is full, the wait ends at its deadline.
        drop(self.shard.send(self.owner, move |target_shard| {
            target_shard.reads.cross_shard_waits.active.borrow_mut().remove(&key);
            async {}
        }));
    }
}

impl<T> Drop for CrossShardTask<T> {
    fn drop(&mut self) {
        self.cancel();
    }
}

/// Waits until one of the futures that `wakeups` creates on the shard `owner` completes, or until
/// the deadline.
pub(crate) async fn wait<N>(shard: Rc<Shard>, owner: ShardId, deadline: Nanos, wakeups: N)
where
    N: FnOnce(&Rc<Shard>) -> Vec<LocalFuture<()>> + Send + 'static,
{
    let mut task =
        CrossShardTask::begin(&shard, owner, move |target_shard, cancelled| async move {
            let mut wakeups = wakeups(&target_shard);
            wakeups.extend(deadline_or_shutdown(&target_shard, deadline));
            wakeups.push(Box::pin(async move {
                let _cancelled = cancelled.await;
            }));
            first_of(wakeups).await;
        });
    if task.result().await.is_err() {
        // A stopped shard produces no wake-ups; the deadline or shutdown ends the wait.
        pending::<()>().await;
    }
}
