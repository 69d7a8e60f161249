//! Message channels between the shards of one process.
//!
//! Each pair of shards has a bounded single-producer single-consumer ring. Sending never waits:
//! messages that do not fit go to a local overflow queue that a separate task drains, so two shards
//! cannot deadlock on each other's full rings. The receiver takes all pending messages at once.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

use crate::sync::Notify;
use crate::world::WorldKind;
use crate::{ShardId, World, real, sim};

/// Capacity, in messages, of the ring between two shards.
pub(crate) const RING_COUNT: usize = 1024;

/// Builds the channels between shards. Give each shard a clone and call [`MeshBuilder::join`]
/// there.
pub struct MeshBuilder<M: Send> {
    real: real::mesh::Builder<M>,
    sim: sim::mesh::Builder<M>,
    overflow_max: usize,
}

/// One shard's endpoint for sending and receiving cross-shard messages. Cheap to clone.
pub struct Mesh<M: Send>(Rc<MeshKind<M>>);

enum MeshKind<M: Send> {
    Real(real::mesh::Mesh<M>),
    Sim(sim::mesh::Mesh<M>),
}

/// The queue to the target shard is full. Contains the unsent message; callers should respond with
/// a retriable error.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct MeshFull<M>(pub M);

impl<M> fmt::Debug for MeshFull<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MeshFull")
    }
}
impl<M> fmt::Display for MeshFull<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the message queue to the target shard is full")
    }
}
impl<M> std::error::Error for MeshFull<M> {}

impl<M: Send> Clone for MeshBuilder<M> {
    fn clone(&self) -> Self {
        let (real, sim) = (self.real.clone(), self.sim.clone());
        Self { real, sim, overflow_max: self.overflow_max }
    }
}

impl<M: Send> Clone for Mesh<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<M: Send + 'static> MeshBuilder<M> {
    /// Creates a mesh of `shards` shards. Beyond the 1,024 messages in its ring, at most
    /// `overflow_max` messages are queued per receiver.
    pub fn new(shards: usize, overflow_max: usize) -> Self {
        let (real, sim) = (real::mesh::Builder::new(shards), sim::mesh::Builder::new(shards));
        Self { real, sim, overflow_max }
    }

    /// Creates this shard's endpoint. Returns once all shards have called `join`, in any order.
    pub async fn join(&self, world: &World) -> Mesh<M> {
        Mesh(Rc::new(match &world.0 {
            WorldKind::Real(world) => {
                MeshKind::Real(self.real.join(world, self.overflow_max).await)
            }
            WorldKind::Sim(world) => MeshKind::Sim(self.sim.join(world, self.overflow_max)),
        }))
    }
}

impl<M: Send + 'static> Mesh<M> {
    /// Sends a message without waiting. Messages to the same shard arrive in order. A shard may
    /// send to itself.
    ///
    /// # Errors
    /// Returns the message if the overflow queue for `to` is full.
    pub fn send(&self, to: ShardId, message: M) -> Result<(), MeshFull<M>> {
        match &*self.0 {
            MeshKind::Real(mesh) => mesh.send(to, message),
            MeshKind::Sim(mesh) => mesh.send(to, message),
        }
    }

    /// Waits until this shard's overflow queues are empty. Call it before the shard exits.
    pub async fn flushed(&self) {
        match &*self.0 {
            MeshKind::Real(mesh) => mesh.flushed().await,
            // The simulation has no overflow queue to drain.
            MeshKind::Sim(_) => {}
        }
    }

    /// Waits for at least one message, then appends all pending messages and their senders to
    /// `into`.
    pub async fn recv(&self, into: &mut Vec<(ShardId, M)>) {
        match &*self.0 {
            MeshKind::Real(mesh) => mesh.recv(into).await,
            MeshKind::Sim(mesh) => sim::apart::uncounted(mesh.recv(into)).await,
        }
    }

    /// Passes every message and its sender to `handle`, until the future is dropped. On a real
    /// shard, the task that reads the rings calls `handle`, which saves one wake-up per message
    /// compared with [`Self::recv`]. No other task may receive meanwhile.
    pub async fn for_each(&self, mut handle: impl FnMut(ShardId, M) + 'static) {
        if let MeshKind::Real(mesh) = &*self.0 {
            return mesh.for_each(Box::new(handle)).await;
        }
        let mut messages = Vec::new();
        loop {
            self.recv(&mut messages).await;
            messages.drain(..).for_each(|(from, message)| handle(from, message));
        }
    }
}

/// Messages that have arrived at a shard.
pub(crate) struct Inbox<M> {
    messages: RefCell<Vec<(ShardId, M)>>,
    arrived: Notify,
}

impl<M> Inbox<M> {
    pub(crate) fn new() -> Rc<Self> {
        Rc::new(Self { messages: RefCell::default(), arrived: Notify::new() })
    }
    pub(crate) fn push(&self, from: ShardId, message: M) {
        self.messages.borrow_mut().push((from, message));
    }
    pub(crate) fn notify(&self) {
        self.arrived.notify_one();
    }
    /// Exchanges the messages for `empty`.
    pub(crate) fn swap(&self, empty: &mut Vec<(ShardId, M)>) {
        std::mem::swap(&mut *self.messages.borrow_mut(), empty);
    }
    pub(crate) async fn take(&self, into: &mut Vec<(ShardId, M)>) {
        while self.messages.borrow().is_empty() {
            self.arrived.notified().await;
        }
        into.append(&mut self.messages.borrow_mut());
    }
}
