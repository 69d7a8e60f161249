//! Cross-shard channels built on single-producer single-consumer rings.
//!
//! Sending costs one ring push and one flag check. The first message after the receiver last
//! drained its rings sets the flag and wakes the receiving task; later messages find the flag
//! already set.

mod notifier;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Poll, Waker};

use rtrb::{Consumer, Producer, PushError, RingBuffer};

use self::notifier::Notifier;
use super::{World, threads};
use crate::mesh::{Inbox, MeshFull, RING_COUNT};
use crate::sync::Notify;
use crate::{ShardId, TaskClass};

/// Maximum messages taken from one ring before yielding to other tasks.
const BATCH_MAX: usize = 512;

pub(crate) struct Builder<M: Send>(Arc<Shared<M>>);

impl<M: Send> Clone for Builder<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// State shared by all shards.
struct Shared<M: Send> {
    endpoints: Mutex<Vec<Option<Endpoint<M>>>>,
    /// One notifier per shard.
    notifiers: Vec<Notifier>,
    /// One flag per ring, set by the sender when the ring is full. Indexed by sender, then
    /// receiver.
    ring_full: Vec<AtomicBool>,
    barrier: Mutex<JoinBarrier>,
}

#[derive(Default)]
struct JoinBarrier {
    count: usize,
    waiting: Vec<Waker>,
}

/// One shard's ends of all rings. The entries for the shard itself are `None`.
struct Endpoint<M: Send> {
    senders: Vec<Option<Producer<M>>>,
    receivers: Vec<Option<Consumer<M>>>,
}

impl<M: Send + 'static> Builder<M> {
    pub(crate) fn new(shards: usize) -> Self {
        let mut endpoints: Vec<Endpoint<M>> = Vec::new();
        for _ in 0..shards {
            endpoints.push(Endpoint {
                senders: (0..shards).map(|_| None).collect(),
                receivers: (0..shards).map(|_| None).collect(),
            });
        }
        for from in 0..shards {
            for to in (0..shards).filter(|to| *to != from) {
                let (sender, receiver) = RingBuffer::new(RING_COUNT);
                endpoints[from].senders[to] = Some(sender);
                endpoints[to].receivers[from] = Some(receiver);
            }
        }
        Self(Arc::new(Shared {
            endpoints: Mutex::new(endpoints.into_iter().map(Some).collect()),
            notifiers: (0..shards).map(|_| Notifier::default()).collect(),
            ring_full: (0..shards * shards).map(|_| AtomicBool::new(false)).collect(),
            barrier: Mutex::default(),
        }))
    }

    pub(crate) async fn join(&self, world: &World, overflow_max: usize) -> Mesh<M> {
        let shard = world.0.shard;
        let endpoint =
            lock(&self.0.endpoints)[shard.index()].take().expect("each shard joins once");
        let peers = endpoint.senders.into_iter().map(|sender| Some(Peer::new(sender?))).collect();
        let channels = Rc::new(Channels {
            shard,
            shared: self.0.clone(),
            peers,
            inbox: Inbox::new(),
            overflow_max,
            drained: Notify::new(),
        });
        let receivers = Receivers { rings: endpoint.receivers, shared: self.0.clone() };
        world.spawn(TaskClass::Serve, channels.clone().run(receivers));
        self.0.wait_for_all_shards().await;
        Mesh(channels)
    }
}

impl<M: Send> Shared<M> {
    fn ring_full(&self, from: ShardId, to: ShardId) -> &AtomicBool {
        &self.ring_full[from.index() * self.notifiers.len() + to.index()]
    }

    /// Waits until every shard has registered the waker of its channel task.
    async fn wait_for_all_shards(&self) {
        poll_fn(|context| {
            let mut barrier = lock(&self.barrier);
            if barrier.count == self.notifiers.len() {
                return Poll::Ready(());
            }
            barrier.waiting.push(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    fn register(&self, shard: ShardId, task: &Waker) {
        if self.notifiers[shard.index()].task.set(task.clone()).is_ok() {
            let mut barrier = lock(&self.barrier);
            barrier.count += 1;
            let all = barrier.count == self.notifiers.len();
            let waiting = if all { std::mem::take(&mut barrier.waiting) } else { Vec::new() };
            drop(barrier);
            waiting.into_iter().for_each(Waker::wake);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) struct Mesh<M: Send>(Rc<Channels<M>>);

struct Channels<M: Send> {
    shard: ShardId,
    shared: Arc<Shared<M>>,
    peers: Vec<Option<Peer<M>>>,
    inbox: Rc<Inbox<M>>,
    overflow_max: usize,
    drained: Notify,
}

/// The sending side of the channel to one other shard.
struct Peer<M: Send> {
    ring: RefCell<Producer<M>>,
    /// Messages that did not fit into the ring. Later messages queue behind them to preserve order.
    overflow: RefCell<VecDeque<M>>,
}

impl<M: Send> Peer<M> {
    fn new(ring: Producer<M>) -> Self {
        Self { ring: RefCell::new(ring), overflow: RefCell::default() }
    }

    /// Moves overflow messages into the ring while they fit, and returns whether any moved. If some
    /// remain, sets `is_full` so that the receiver wakes this shard after draining the ring.
    fn refill(&self, is_full: &AtomicBool) -> bool {
        let (mut ring, mut overflow) = (self.ring.borrow_mut(), self.overflow.borrow_mut());
        let before = overflow.len();
        let mut announced = false;
        while let Some(message) = overflow.pop_front() {
            let Err(PushError::Full(message)) = ring.push(message) else { continue };
            if ring.is_abandoned() {
                // The receiving shard has exited, so drop its messages.
                overflow.clear();
                break;
            }
            overflow.push_front(message);
            if announced {
                break;
            }
            // Set the flag and retry once: the receiver may have drained the ring before it could
            // see the flag.
            is_full.store(true, Ordering::Relaxed);
            fence(Ordering::SeqCst);
            announced = true;
        }
        overflow.len() < before
    }
}

/// The receiving ends of a shard's rings. Dropping them wakes senders that wait for ring capacity.
struct Receivers<M: Send> {
    rings: Vec<Option<Consumer<M>>>,
    shared: Arc<Shared<M>>,
}

impl<M: Send> Drop for Receivers<M> {
    fn drop(&mut self) {
        self.rings.clear();
        self.shared.notifiers.iter().for_each(Notifier::notify);
    }
}

impl<M: Send + 'static> Channels<M> {
    /// The channel task: receives messages for this shard and flushes its overflow queues.
    async fn run(self: Rc<Self>, mut receivers: Receivers<M>) {
        poll_fn(|context| {
            self.shared.register(self.shard, context.waker());
            self.shared.notifiers[self.shard.index()].reset();
            if self.take(&mut receivers.rings) {
                context.waker().wake_by_ref();
            }
            self.refill();
            Poll::<()>::Pending
        })
        .await;
    }

    /// Moves received messages to the inbox. Returns true if more may be pending.
    fn take(&self, receivers: &mut [Option<Consumer<M>>]) -> bool {
        let (mut any, mut more) = (false, false);
        for (from, ring) in ShardId::all(receivers.len()).zip(receivers) {
            let Some(ring) = ring else { continue };
            let mut taken = 0;
            while taken < BATCH_MAX
                && let Ok(message) = ring.pop()
            {
                self.inbox.push(from, message);
                taken += 1;
            }
            any |= taken > 0;
            more |= taken == BATCH_MAX;
            fence(Ordering::SeqCst);
            let is_full = self.shared.ring_full(from, self.shard);
            if taken > 0 && is_full.load(Ordering::Relaxed) {
                is_full.store(false, Ordering::Relaxed);
                self.shared.notifiers[from.index()].notify();
            }
        }
        if any {
            self.inbox.notify();
        }
        more
    }

    fn refill(&self) {
        let mut has_overflow = false;
        for (to, peer) in ShardId::all(self.peers.len()).zip(&self.peers) {
            let Some(peer) = peer else { continue };
            let is_full = self.shared.ring_full(self.shard, to);
            if !peer.overflow.borrow().is_empty() && peer.refill(is_full) {
                self.shared.notifiers[to.index()].notify();
            }
            has_overflow |= !peer.overflow.borrow().is_empty();
        }
        if !has_overflow {
            self.drained.notify_all();
        }
    }
}

impl<M: Send + 'static> Mesh<M> {
    pub(crate) fn send(&self, to: ShardId, message: M) -> Result<(), MeshFull<M>> {
        let Some(peer) = &self.0.peers[to.index()] else {
            self.0.inbox.push(self.0.shard, message);
            self.0.inbox.notify();
            return Ok(());
        };
        let mut overflow = peer.overflow.borrow_mut();
        let message = if overflow.is_empty() {
            match peer.ring.borrow_mut().push(message) {
                Ok(()) => {
                    self.0.shared.notifiers[to.index()].notify();
                    return Ok(());
                }
                Err(PushError::Full(message)) => message,
            }
        } else {
            message
        };
        if overflow.len() >= self.0.overflow_max {
            return Err(MeshFull(message));
        }
        overflow.push_back(message);
        // Wake this shard's channel task: the receiver may have just drained the ring, and would
        // then send no wake-up.
        self.0.shared.notifiers[self.0.shard.index()].notify();
        Ok(())
    }

    pub(crate) async fn flushed(&self) {
        while self.0.peers.iter().flatten().any(|peer| !peer.overflow.borrow().is_empty()) {
            self.0.drained.notified().await;
        }
    }

    pub(crate) async fn recv(&self, into: &mut Vec<(ShardId, M)>) {
        self.0.inbox.take(into).await;
    }
}
