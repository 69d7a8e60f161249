//! Waiting for records of another shard, and calling that off when nobody wants them any more.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::future::pending;
use std::marker::PhantomData;
use std::rc::Rc;

use runtime::sync::{OneReceiver, OneSender, oneshot};
use runtime::{Map, Nanos, ShardId};

use super::{end_of_patience, first_of};
use crate::shard::{Gone, LocalFuture, Shard};

/// Waits that other shards asked for, by who asked and the number it gave.
#[derive(Default)]
pub(crate) struct Waits {
    /// Dropping one ends the wait.
    begun: RefCell<Map<(ShardId, u64), OneSender<()>>>,
    /// The number of the next one that this shard asks for.
    next: Cell<u64>,
}

impl Waits {
    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.begun.borrow().len()
    }
}

/// Work on another shard that may wait there; dropped before its answer has come, it is called off.
pub(crate) struct Away<T> {
    shard: Rc<Shard>,
    home: ShardId,
    number: u64,
    asked: OneReceiver<Box<dyn Any + Send>>,
    /// It is over, or called off.
    is_settled: bool,
    gives: PhantomData<T>,
}

/// Ends when the shard that asked does not want to wait any longer.
pub(crate) type CalledOff = OneReceiver<()>;

impl<T: Send + 'static> Away<T> {
    /// Sends `work` to the shard `home`.
    pub(crate) fn begin<F, W>(shard: &Rc<Shard>, home: ShardId, work: W) -> Self
    where
        F: Future<Output = T> + 'static,
        W: FnOnce(Rc<Shard>, CalledOff) -> F + Send + 'static,
    {
        let number = shard.reads.away_waits.next.get();
        shard.reads.away_waits.next.set(number + 1);
        let key = (shard.id, number);
        let asked = shard.send(home, move |there: Rc<Shard>| {
            // At once, so that calling it off finds it.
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

    /// What the work gives. Safe to drop, and to ask again.
    ///
    /// # Errors
    /// The shard has stopped.
    pub(crate) async fn answer(&mut self) -> Result<T, Gone> {
        let answer = (&mut self.asked).await;
        self.is_settled = true;
        let answer = answer.map_err(|_closed| Gone)?;
        answer.downcast::<T>().map(|given| *given).map_err(|_other| Gone)
    }
}

impl<T> Away<T> {
    /// Has the work wait no longer. It still answers.
    pub(crate) fn call_off(&mut self) {
        if std::mem::replace(&mut self.is_settled, true) {
            return;
        }
        let key = (self.shard.id, self.number);
        // It goes the way the question went, and arrives behind it. Nobody awaits an answer, and a shard that has no room
        // for it ends the wait by its deadline.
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

/// Waits until one of the things happens that `news` names on the shard `home`, or until the deadline.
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
        // A shard that is gone has no news; the deadline or the stop ends the wait.
        pending::<()>().await;
    }
}
