//! Cross-shard channels built on single-producer single-consumer rings.
//!
//! A sender pushes to the ring, sets its bit in the receiver's bitmap, and checks a flag. The first
//! message after the receiver last drained its rings sets the flag and wakes the receiving task;
//! later messages find the flag already set. The receiver reads only the rings whose bits are set,
//! so the cost of a message does not grow with the number of shards.

mod notifier;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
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
    notifiers: Vec<Padded<Notifier>>,
    /// For each receiver, a bitmap of the senders whose rings may hold messages.
    pending: Vec<Vec<Padded<AtomicU64>>>,
    /// One flag per ring, set by the sender when the ring is full. Indexed by sender, then
    /// receiver.
    ring_full: Vec<AtomicBool>,
    barrier: Mutex<JoinBarrier>,
}

/// Keeps a value that other cores write out of the cache lines of its neighbors.
#[derive(Default)]
#[repr(align(128))]
struct Padded<T>(T);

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
            notifiers: (0..shards).map(|_| Padded::default()).collect(),
            pending: (0..shards)
                .map(|_| (0..shards.div_ceil(64)).map(|_| Padded::default()).collect())
                .collect(),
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
            handler: RefCell::new(None),
            overflow_max,
            may_have_overflow: Cell::new(false),
            drained: Notify::new(),
        });
        let receivers = Receivers { rings: endpoint.receivers, shared: self.0.clone() };
        world.spawn(TaskClass::Serve, channels.clone().run(receivers));
        self.0.wait_for_all_shards().await;
        Mesh(channels)
    }
}

impl<M: Send> Shared<M> {
    fn notifier(&self, shard: ShardId) -> &Notifier {
        &self.notifiers[shard.index()].0
    }

    /// Makes `to` read the ring from `from`. The notifier's fences order the bit against its flag.
    fn announce(&self, from: ShardId, to: ShardId) {
        let word = &self.pending[to.index()][from.index() / 64].0;
        word.fetch_or(1 << (from.index() % 64), Ordering::Release);
        self.notifier(to).notify();
    }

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
        if self.notifier(shard).task.set(task.clone()).is_ok() {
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

type Handler<M> = Box<dyn FnMut(ShardId, M)>;

struct Channels<M: Send> {
    shard: ShardId,
    shared: Arc<Shared<M>>,
    peers: Vec<Option<Peer<M>>>,
    inbox: Rc<Inbox<M>>,
    /// Takes the messages from the inbox while [`Mesh::for_each`] runs.
    handler: RefCell<Option<Handler<M>>>,
    overflow_max: usize,
    /// False if every overflow queue is empty.
    may_have_overflow: Cell<bool>,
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
        self.shared.notifiers.iter().for_each(|notifier| notifier.0.notify());
    }
}

impl<M: Send + 'static> Channels<M> {
    /// The channel task: receives messages for this shard and flushes its overflow queues.
    async fn run(self: Rc<Self>, mut receivers: Receivers<M>) {
        poll_fn(|context| {
            self.shared.register(self.shard, context.waker());
            Poll::Ready(())
        })
        .await;
        let mut messages = Vec::new();
        poll_fn(|_context| {
            self.shared.notifier(self.shard).reset();
            self.take(&mut receivers.rings);
            if let Some(handle) = &mut *self.handler.borrow_mut() {
                self.inbox.swap(&mut messages);
                messages.drain(..).for_each(|(from, message)| handle(from, message));
            }
            if self.may_have_overflow.get() {
                self.refill();
            }
            Poll::<()>::Pending
        })
        .await;
    }

    /// Moves received messages to the inbox.
    fn take(&self, rings: &mut [Option<Consumer<M>>]) {
        for (index, word) in self.shared.pending[self.shard.index()].iter().enumerate() {
            let mut senders = word.0.swap(0, Ordering::Acquire);
            while senders != 0 {
                let from = ShardId((index * 64) as u16 + senders.trailing_zeros() as u16);
                senders &= senders - 1;
                if let Some(ring) = &mut rings[from.index()] {
                    self.take_from(from, ring);
                }
            }
        }
    }

    fn take_from(&self, from: ShardId, ring: &mut Consumer<M>) {
        let mut taken = 0;
        while taken < BATCH_MAX
            && let Ok(message) = ring.pop()
        {
            self.inbox.push(from, message);
            taken += 1;
        }
        if taken == 0 {
            return;
        }
        self.inbox.notify();
        if taken == BATCH_MAX {
            self.shared.announce(from, self.shard);
        }
        fence(Ordering::SeqCst);
        let is_full = self.shared.ring_full(from, self.shard);
        if is_full.load(Ordering::Relaxed) {
            is_full.store(false, Ordering::Relaxed);
            self.shared.notifier(from).notify();
        }
    }

    fn refill(&self) {
        let mut has_overflow = false;
        for (to, peer) in ShardId::all(self.peers.len()).zip(&self.peers) {
            let Some(peer) = peer else { continue };
            let is_full = self.shared.ring_full(self.shard, to);
            if !peer.overflow.borrow().is_empty() && peer.refill(is_full) {
                self.shared.announce(self.shard, to);
            }
            has_overflow |= !peer.overflow.borrow().is_empty();
        }
        self.may_have_overflow.set(has_overflow);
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
            self.0.shared.notifier(to).notify();
            return Ok(());
        };
        let mut overflow = peer.overflow.borrow_mut();
        let message = if overflow.is_empty() {
            match peer.ring.borrow_mut().push(message) {
                Ok(()) => {
                    self.0.shared.announce(self.0.shard, to);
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
        self.0.may_have_overflow.set(true);
        // Wake this shard's channel task: the receiver may have just drained the ring, and would
        // then send no wake-up.
        self.0.shared.notifier(self.0.shard).notify();
        Ok(())
    }

    pub(crate) async fn flushed(&self) {
        while self.0.peers.iter().flatten().any(|peer| !peer.overflow.borrow().is_empty()) {
            self.0.drained.notified().await;
        }
    }

    pub(crate) async fn for_each(&self, handle: Handler<M>) {
        /// Removes the handler, which may own this mesh.
        struct Installed<'a, M>(&'a RefCell<Option<Handler<M>>>);
        impl<M> Drop for Installed<'_, M> {
            fn drop(&mut self) {
                drop(self.0.take());
            }
        }
        self.0.handler.replace(Some(handle));
        let _installed = Installed(&self.0.handler);
        // Messages may have arrived already.
        self.0.shared.notifier(self.0.shard).notify();
        pending::<()>().await;
    }

    pub(crate) async fn recv(&self, into: &mut Vec<(ShardId, M)>) {
        self.0.inbox.take(into).await;
    }
}
