//! Simulated cross-shard channels. Messages from one sender arrive in order; different senders
//! interleave randomly.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use super::World;
use crate::mesh::{MeshFull, RING_COUNT};
use crate::{Nanos, ShardId};

pub(crate) struct Builder<M>(Arc<Vec<Mutex<Inbox<M>>>>);

impl<M> Clone for Builder<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// Messages in flight to one shard. Locked only because the builder must be `Send`.
struct Inbox<M> {
    /// One queue per sender, with arrival times.
    in_flight: Vec<VecDeque<(Nanos, M)>>,
    waker: Option<Waker>,
}

pub(crate) struct Mesh<M> {
    world: World,
    inboxes: Arc<Vec<Mutex<Inbox<M>>>>,
    count_max: usize,
}

impl<M> Builder<M> {
    pub(crate) fn new(shards: usize) -> Self {
        let inbox = |_| {
            let in_flight = (0..shards).map(|_| VecDeque::new()).collect();
            Mutex::new(Inbox { in_flight, waker: None })
        };
        Self(Arc::new((0..shards).map(inbox).collect()))
    }

    pub(crate) fn join(&self, world: &World, overflow_max: usize) -> Mesh<M> {
        let count_max = RING_COUNT.saturating_add(overflow_max);
        Mesh { world: world.clone(), inboxes: self.0.clone(), count_max }
    }
}

impl<M> Mesh<M> {
    pub(crate) fn send(&self, to: ShardId, message: M) -> Result<(), MeshFull<M>> {
        let micros = 1 + self.world.executor().draw(40);
        let mut inbox = self.inboxes[to.index()].lock().unwrap_or_else(PoisonError::into_inner);
        let in_flight = &mut inbox.in_flight[self.world.shard().index()];
        if in_flight.len() >= self.count_max {
            return Err(MeshFull(message));
        }
        let last = in_flight.back().map_or(Nanos::ZERO, |(at, _)| *at);
        let at = (self.world.now() + Duration::from_micros(micros)).max(last);
        in_flight.push_back((at, message));
        self.world.0.sim.0.mesh_messages.update(|count| count + 1);
        if let Some(waker) = inbox.waker.take() {
            waker.wake();
        }
        Ok(())
    }

    pub(crate) async fn recv(&self, into: &mut Vec<(ShardId, M)>) {
        let inbox = &self.inboxes[self.world.shard().index()];
        let before = into.len();
        loop {
            let next = {
                let mut inbox = inbox.lock().unwrap_or_else(PoisonError::into_inner);
                self.take(&mut inbox, into)
            };
            if into.len() > before {
                return;
            }
            let mut registered = false;
            let woken = poll_fn(|context| {
                if std::mem::replace(&mut registered, true) {
                    return Poll::Ready(());
                }
                let mut inbox = inbox.lock().unwrap_or_else(PoisonError::into_inner);
                inbox.waker = Some(context.waker().clone());
                Poll::Pending
            });
            match next {
                Some(at) => {
                    let arrives = self.world.executor().sleep_until(at);
                    futures_lite::future::or(arrives, woken).await;
                }
                None => woken.await,
            }
        }
    }

    /// Takes all messages that have arrived, starting with a random sender. Returns the next
    /// arrival time.
    fn take(&self, inbox: &mut Inbox<M>, into: &mut Vec<(ShardId, M)>) -> Option<Nanos> {
        let now = self.world.now();
        let senders = inbox.in_flight.len();
        let first = self.world.executor().draw(senders as u64) as usize;
        for turn in 0..senders {
            let from = (first + turn) % senders;
            let in_flight = &mut inbox.in_flight[from];
            let shard = ShardId(u16::try_from(from).unwrap_or(u16::MAX));
            while in_flight.front().is_some_and(|(at, _)| *at <= now) {
                into.extend(in_flight.pop_front().map(|(_, message)| (shard, message)));
            }
        }
        inbox.in_flight.iter().filter_map(|in_flight| in_flight.front()).map(|(at, _)| *at).min()
    }
}
