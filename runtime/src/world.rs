//! What a shard may ask of the machine, in the real world or a simulated one.

use std::fmt;
use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use crate::chunk::{Chunk, Frame, PoolStats};
use crate::lag::LoopLag;
use crate::net::{ListenOptions, Listener, Stream};
use crate::{Disk, Io, Nanos, real, sim};

/// A shard's handle to its machine. Cheap to clone, belongs to one shard, not `Send`.
#[derive(Clone)]
pub struct World(pub(crate) Kind);

#[derive(Clone)]
pub(crate) enum Kind {
    Real(real::World),
    Sim(sim::World),
}

/// A shard's number, from 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct ShardId(pub u16);

impl ShardId {
    /// The first `count` shards, in order.
    pub fn all(count: usize) -> impl Iterator<Item = Self> {
        (0..u16::try_from(count).unwrap_or(u16::MAX)).map(Self)
    }

    /// As an index into per-shard lists.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Who goes first when a shard is busy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TaskClass {
    /// Someone waits for it.
    Serve,
    /// Retention, compaction, scrubbing: a tenth of the shard when it is busy.
    Background,
}

/// The time ran out first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed;

impl fmt::Display for Elapsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("timed out")
    }
}
impl std::error::Error for Elapsed {}
impl From<Elapsed> for io::Error {
    fn from(_: Elapsed) -> Self {
        io::ErrorKind::TimedOut.into()
    }
}

/// Work on a blocking thread panicked; the message, if it was text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockingPanicked(pub String);

impl fmt::Display for BlockingPanicked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "blocking work panicked: {}", self.0)
    }
}
impl std::error::Error for BlockingPanicked {}
impl BlockingPanicked {
    #[expect(clippy::needless_pass_by_value, reason = "it is what map_err hands over")]
    pub(crate) fn new(panic: Box<dyn std::any::Any + Send>) -> Self {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|&text| text.into()));
        Self(text.unwrap_or_default())
    }
}
impl From<BlockingPanicked> for io::Error {
    fn from(panic: BlockingPanicked) -> Self {
        Self::other(panic)
    }
}

impl World {
    /// Monotonic time.
    pub fn now(&self) -> Nanos {
        match &self.0 {
            Kind::Real(_) => real::clock::now(),
            Kind::Sim(world) => world.now(),
        }
    }

    /// Milliseconds since 1970. For timestamps only, never for order: it may jump.
    pub fn wall_ms(&self) -> i64 {
        match &self.0 {
            Kind::Real(_) => real::clock::wall_ms(),
            Kind::Sim(world) => world.wall_ms(),
        }
    }

    /// Waits at least `duration`. Safe to drop.
    pub async fn sleep(&self, duration: Duration) {
        match &self.0 {
            Kind::Real(world) => world.sleep(duration).await,
            Kind::Sim(world) => world.sleep(duration).await,
        }
    }

    /// Waits until `deadline` is reached. Safe to drop.
    pub async fn sleep_until(&self, deadline: Nanos) {
        match &self.0 {
            Kind::Real(world) => world.sleep_until(deadline).await,
            Kind::Sim(world) => world.sleep(deadline.since(world.now())).await,
        }
    }

    /// Waits for `future` at most `duration`; when the time is up the future is dropped.
    pub async fn timeout<T>(
        &self,
        duration: Duration,
        future: impl Future<Output = T>,
    ) -> Result<T, Elapsed> {
        let mut future = pin!(future);
        let mut sleep = pin!(self.sleep(duration));
        poll_fn(|context| {
            if let Poll::Ready(value) = future.as_mut().poll(context) {
                return Poll::Ready(Ok(value));
            }
            sleep.as_mut().poll(context).map(|()| Err(Elapsed))
        })
        .await
    }

    /// Starts a task that lives by itself. It first runs later, never within this call, and ends
    /// by finishing: tell it to (a closed queue, a gate), for nothing can cancel it.
    #[track_caller]
    pub fn spawn(&self, class: TaskClass, task: impl Future<Output = ()> + 'static) {
        match &self.0 {
            Kind::Real(world) => world.spawn(class, task),
            Kind::Sim(world) => world.executor().spawn(world.node(), task),
        }
    }

    /// Hands over to the other tasks and to the machine: I/O is submitted and reaped before this
    /// returns. What every loop does that may run longer than 50 µs.
    pub async fn turn(&self) {
        match &self.0 {
            Kind::Real(world) => world.turn().await,
            Kind::Sim(world) => world.turn().await,
        }
    }

    /// Between the pieces of long work for a client. Those who give way go on one at a time: when nobody else is ready, or after
    /// 300 µs. A small request takes several rounds, and with [`Self::turn`] it would meet a piece of everybody's in each.
    pub async fn give_way(&self) {
        match &self.0 {
            Kind::Real(world) => world.give_way().await,
            Kind::Sim(_) => self.turn_if_needed().await,
        }
    }

    /// Takes a turn if this task has run long enough that others wait. Nearly free otherwise.
    pub async fn turn_if_needed(&self) {
        let needed = match &self.0 {
            Kind::Real(world) => world.should_turn(),
            Kind::Sim(world) => world.executor().draw(8) == 0,
        };
        if needed {
            self.turn().await;
        }
    }

    /// Runs `work` on a thread where it may block or compute for long. It runs to its end even if
    /// this future is dropped.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BlockingPanicked> {
        let outcome = match &self.0 {
            Kind::Real(world) => world.blocking(work).await,
            Kind::Sim(world) => world.blocking(work).await,
        };
        outcome.map_err(BlockingPanicked::new)
    }

    /// A number that nobody can guess from outside, but not a secret: seeded by the kernel or by
    /// the simulation.
    pub fn random(&self) -> u64 {
        match &self.0 {
            Kind::Real(world) => world.random(),
            Kind::Sim(world) => world.random(),
        }
    }

    /// Bytes that may keep a secret. Only in a simulation they come from its seed.
    ///
    /// # Errors
    /// The kernel has none to give.
    pub fn secret(&self) -> io::Result<[u8; 32]> {
        match &self.0 {
            Kind::Real(_) => real::clock::secret(),
            Kind::Sim(world) => {
                let words: [[u8; 8]; 4] = std::array::from_fn(|_| world.random().to_ne_bytes());
                Ok(std::array::from_fn(|at| words[at / 8][at % 8]))
            }
        }
    }

    /// Files.
    pub fn disk(&self) -> Disk {
        match &self.0 {
            Kind::Real(world) => Disk::real(world.clone()),
            Kind::Sim(world) => Disk::sim(world.clone()),
        }
    }

    /// Listens on `addr`.
    pub async fn listen(&self, addr: SocketAddr, options: ListenOptions) -> io::Result<Listener> {
        match &self.0 {
            Kind::Real(world) => {
                real::net::Listener::bind(world, addr, options).map(Listener::real)
            }
            Kind::Sim(world) => sim::net::Listener::bind(world, addr, options).map(Listener::sim),
        }
    }

    /// Connects to `addr`; the connection sends without delay (TCP_NODELAY). Bound it in time with
    /// [`World::timeout`].
    pub async fn connect(&self, addr: SocketAddr) -> io::Result<Stream> {
        match &self.0 {
            Kind::Real(world) => real::net::Stream::connect(world, addr).await.map(Stream::real),
            Kind::Sim(world) => sim::net::Stream::connect(world, addr).await.map(Stream::sim),
        }
    }

    /// Aligned memory for at least `capacity` bytes from the shard's recycled pool: 4, 8, 16 or 32 KiB, or a
    /// multiple of 64 KiB.
    pub fn chunk(&self, capacity: usize) -> Chunk {
        Chunk::new(self.pool(), capacity)
    }

    /// The same for a chunk that is filled bit by bit. Fresh memory gets its pages as that goes on: a mebibyte of them at once stops
    /// the shard for half a millisecond and more.
    pub fn lazy_chunk(&self, capacity: usize) -> Chunk {
        Chunk::lazy(self.pool(), capacity)
    }

    /// Memory for a large frame of `bytes`, whose byte at `aligned` will lie at a block boundary. Its
    /// bytes may be kept where they were received, on any shard: see [`Chunk::shared`].
    pub fn frame(&self, bytes: usize, aligned: usize) -> Frame {
        self.pool().frame(bytes, aligned)
    }

    /// Returns memory that the shard's pool keeps for reuse to the machine. What is taken next costs its
    /// page faults again.
    pub fn release_memory(&self) {
        self.pool().release();
    }

    /// What the shard's memory pool holds and did.
    pub fn pool_stats(&self) -> PoolStats {
        self.pool().stats()
    }

    fn pool(&self) -> &std::rc::Rc<crate::chunk::Pool> {
        match &self.0 {
            Kind::Real(world) => &world.0.pool,
            Kind::Sim(world) => world.pool(),
        }
    }

    /// Which shard this is.
    pub fn shard(&self) -> ShardId {
        match &self.0 {
            Kind::Real(world) => world.0.shard,
            Kind::Sim(world) => world.shard(),
        }
    }

    /// Ends when the shard is told to stop (SIGTERM, SIGINT, or a [`crate::StopHandle`]).
    pub async fn stopping(&self) {
        match &self.0 {
            Kind::Real(world) => {
                while !world.0.stop.told.get() {
                    world.0.stop.changed.notified().await;
                }
            }
            Kind::Sim(world) => world.stopping().await,
        }
    }

    /// Whether the shard was told to stop.
    pub fn is_stopping(&self) -> bool {
        match &self.0 {
            Kind::Real(world) => world.0.stop.told.get(),
            Kind::Sim(world) => world.is_stopping(),
        }
    }

    /// How the shard asks the kernel for I/O, to be shown to people; nothing if the machine is simulated.
    pub fn io(&self) -> Option<Io> {
        match &self.0 {
            Kind::Real(world) => Some(world.io()),
            Kind::Sim(_) => None,
        }
    }

    /// How long events had to wait for the shard so far.
    pub fn loop_lag(&self) -> LoopLag {
        match &self.0 {
            Kind::Real(world) => world.loop_lag(),
            Kind::Sim(world) => world.lag().summary(),
        }
    }
}
