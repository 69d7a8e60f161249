//! Cancellable waits for records on another shard.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::future::pending;
use std::marker::PhantomData;
use std::rc::Rc;

use runtime::sync::{OneReceiver, OneSender, oneshot};
use runtime::{Map, Nanos, ShardId};

use super::{end_of_patience, first_of};
use crate::shard::{Gone, LocalFuture, Shard};

/// Waits running on this shard for other shards, keyed by the requesting shard and its wait id.
#[derive(Default)]
pub(crate) struct Waits {
    /// Dropping a sender cancels its wait.
    begun: RefCell<Map<(ShardId, u64), OneSender<()>>>,
    /// The id of the next wait that this shard starts on another shard.
    next: Cell<u64>,
}

impl Waits {
    /// The number of waits running on this shard.
    pub(crate) fn len(&self) -> usize {
        self.begun.borrow().len()
    }
}

/// A task on another shard that may wait there. Dropping it before its result arrives cancels the
/// wait.
pub(crate) struct Away<T> {
    shard: Rc<Shard>,
    home: ShardId,
    number: u64,
    asked: OneReceiver<Box<dyn Any + Send>>,
    /// Whether the task has finished or been cancelled.
    is_settled: bool,
    gives: PhantomData<T>,
}

/// Completes when the requesting shard cancels the wait.
pub(crate) type CalledOff = OneReceiver<()>;

impl<T: Send + 'static> Away<T> {
    /// Starts `work` on the shard `owner`.
    pub(crate) fn begin<F, W>(shard: &Rc<Shard>, home: ShardId, work: W) -> Self
    where
        F: Future<Output = T> + 'static,
        W: FnOnce(Rc<Shard>, CalledOff) -> F + Send + 'static,
    {
        let number = shard.reads.away_waits.next.get();
        shard.reads.away_waits.next.set(number + 1);
        let key = (shard.id, number);
        let asked = shard.send(home, move |there: Rc<Shard>| {
            // Register before the future first runs, so that a cancellation always finds the entry.
            let (sender, called_off) = oneshot();
            there.reads.away_waits.begun.borrow_mut().insert(key, sender);
            async move {
                let given = work(Rc::clone(&there), called_off).await;
                there.reads.away_waits.begun.borrow_mut().remove(&key);
                given
            }
        });
        Self { shard: Rc::clone(shard), home, number, asked, is_settled: false, gives: PhantomData }
    }

    /// Waits for the task's result. The future can be dropped and the method called again.
    ///
    /// # Errors
    /// Fails if the shard has stopped.
    pub(crate) async fn answer(&mut self) -> Result<T, Gone> {
        let answer = (&mut self.asked).await;
        self.is_settled = true;
        let answer = answer.map_err(|_closed| Gone)?;
        answer.downcast::<T>().map(|given| *given).map_err(|_other| Gone)
    }
}

impl<T> Away<T> {
    /// Makes the task stop waiting. It still returns a result.
    pub(crate) fn call_off(&mut self) {
        if std::mem::replace(&mut self.is_settled, true) {
            return;
        }
        let key = (self.shard.id, self.number);
        // The cancellation uses the same channel as the request, so it arrives after it. No reply
        // is awaited; if the channel is full, the wait ends at its deadline.
        drop(self.shard.send(self.home, move |there| {
            there.reads.away_waits.begun.borrow_mut().remove(&key);
            async {}
        }));
    }
}

impl<T> Drop for Away<T> {
    fn drop(&mut self) {
        self.call_off();
    }
}

/// Waits until one of the futures that `wakeups` creates on the shard `owner` completes, or until
/// the deadline.
pub(crate) async fn wait<N>(shard: Rc<Shard>, home: ShardId, deadline: Nanos, news: N)
where
    N: FnOnce(&Rc<Shard>) -> Vec<LocalFuture<()>> + Send + 'static,
{
    let mut away = Away::begin(&shard, home, move |there, called_off| async move {
        let mut news = news(&there);
        news.extend(end_of_patience(&there, deadline));
        news.push(Box::pin(async move {
            let _called_off = called_off.await;
        }));
        first_of(news).await;
    });
    if away.answer().await.is_err() {
        // A stopped shard produces no wake-ups; the deadline or shutdown ends the wait.
        pending::<()>().await;
    }
}
