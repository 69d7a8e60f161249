//! [`World`], a shard's interface to time, tasks, disk, network and memory, real or simulated.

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
use crate::recorder::{Recorder, Sources};
use crate::{Disk, IoBackend, Nanos, real, sim};

/// A shard's handle to the runtime. Cheap to clone, tied to one shard, and not `Send`.
#[derive(Clone)]
pub struct World(pub(crate) WorldKind);

#[derive(Clone)]
pub(crate) enum WorldKind {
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

    /// The shard number as an index into per-shard lists.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The scheduling priority of a task on a busy shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TaskClass {
    /// Latency-sensitive work, such as serving requests.
    Serve,
    /// Work such as retention, compaction and scrubbing. Gets a tenth of the time of a busy shard.
    Background,
}

/// Error returned when a timeout expires.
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

/// A closure on the blocking pool panicked. Contains the panic message if it was a string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockingPanicked(pub String);

impl fmt::Display for BlockingPanicked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "blocking work panicked: {}", self.0)
    }
}
impl std::error::Error for BlockingPanicked {}
impl BlockingPanicked {
    #[expect(clippy::needless_pass_by_value, reason = "map_err passes it by value")]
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
    #[inline]
    pub fn now(&self) -> Nanos {
        match &self.0 {
            WorldKind::Real(_) => real::clock::now(),
            WorldKind::Sim(world) => world.now(),
        }
    }

    /// Milliseconds since the Unix epoch. The wall clock may jump, so use it for timestamps but
    /// never for ordering.
    pub fn wall_ms(&self) -> i64 {
        match &self.0 {
            WorldKind::Real(_) => real::clock::wall_ms(),
            WorldKind::Sim(world) => world.wall_ms(),
        }
    }

    /// Like [`Self::wall_ms`], but without reading the clock: the time of the shard's last I/O
    /// poll, which is usually less than a millisecond ago.
    pub fn recent_wall_ms(&self) -> i64 {
        match &self.0 {
            WorldKind::Real(world) => world.recent_wall_ms(),
            WorldKind::Sim(world) => world.wall_ms(),
        }
    }

    /// Like [`Self::wall_ms`], in microseconds.
    pub fn wall_us(&self) -> u64 {
        match &self.0 {
            WorldKind::Real(_) => real::clock::wall_us(),
            WorldKind::Sim(world) => world.wall_us(),
        }
    }

    /// Waits for at least `duration`. Cancel safe.
    pub async fn sleep(&self, duration: Duration) {
        match &self.0 {
            WorldKind::Real(world) => world.sleep(duration).await,
            WorldKind::Sim(world) => world.sleep(duration).await,
        }
    }

    /// Waits until `deadline`. Cancel safe.
    pub async fn sleep_until(&self, deadline: Nanos) {
        match &self.0 {
            WorldKind::Real(world) => world.sleep_until(deadline).await,
            WorldKind::Sim(world) => world.sleep(deadline.since(world.now())).await,
        }
    }

    /// Runs `future` for at most `duration`.
    ///
    /// # Errors
    /// Fails, dropping the future, if the time expires first.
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

    /// Spawns a detached task on this shard. It does not run during this call. Tasks cannot be
    /// cancelled, so give it a way to exit, such as a closed queue or a gate.
    #[track_caller]
    pub fn spawn<F: Future<Output = ()> + 'static>(&self, class: TaskClass, task: F) {
        match &self.0 {
            WorldKind::Real(world) => world.spawn(class, task),
            WorldKind::Sim(world) => world.executor().spawn(world, task),
        }
    }

    /// Yields to other tasks; pending I/O is submitted and reaped before this returns. Any loop
    /// that may run longer than 50 µs must yield.
    pub async fn yield_now(&self) {
        match &self.0 {
            WorldKind::Real(world) => world.yield_now().await,
            WorldKind::Sim(world) => world.yield_now().await,
        }
    }

    /// Yields at low priority between steps of long work for a client. Such tasks resume one at a
    /// time, when no other task is ready or after 300 µs. With [`Self::yield_now`], a small request
    /// would wait for one step of every long task in each of the several rounds it needs.
    pub async fn yield_until_idle(&self) {
        match &self.0 {
            WorldKind::Real(world) => world.yield_until_idle().await,
            WorldKind::Sim(_) => self.yield_if_needed().await,
        }
    }

    /// Yields if the shard has not polled for I/O recently. Very cheap otherwise.
    pub async fn yield_if_needed(&self) {
        let needed = match &self.0 {
            WorldKind::Real(world) => world.should_yield(),
            WorldKind::Sim(world) => world.executor().draw(8) == 0,
        };
        if needed {
            self.yield_now().await;
        }
    }

    /// Collects `items`, which may be many or slow to produce, and yields between them as needed.
    /// A short list is collected without reading the clock.
    pub async fn collect<T>(&self, items: impl IntoIterator<Item = T>) -> Vec<T> {
        let items = items.into_iter();
        let mut all = Vec::with_capacity(items.size_hint().0);
        for item in items {
            all.push(item);
            self.yield_after(all.len()).await;
        }
        all
    }

    /// For a loop that has processed `count` items: like [`Self::yield_if_needed`], but reads the
    /// clock only after every 32nd.
    #[inline]
    pub async fn yield_after(&self, count: usize) {
        if count % 32 == 31 {
            self.yield_if_needed().await;
        }
    }

    /// Runs blocking or CPU-heavy `work` on the blocking pool. It runs to completion even if the
    /// future is dropped.
    ///
    /// # Errors
    /// Fails if `work` panics.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BlockingPanicked> {
        let outcome = match &self.0 {
            WorldKind::Real(world) => world.blocking(work).await,
            WorldKind::Sim(world) => world.blocking(work).await,
        };
        outcome.map_err(BlockingPanicked::new)
    }

    /// Like [`Self::blocking`], for work whose cost a client controls. Only one such closure runs
    /// per shard, in the order of the calls, which leaves the other threads to the disk and bounds
    /// the memory in use.
    ///
    /// # Errors
    /// Fails if `work` panics.
    pub async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BlockingPanicked> {
        Ok(self.compute_timed(work).await?.0)
    }

    /// Like [`Self::compute`], and also returns how long `work` ran after it had its turn.
    ///
    /// # Errors
    /// Fails if `work` panics.
    pub async fn compute_timed<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<(T, Duration), BlockingPanicked> {
        let _permit = match &self.0 {
            WorldKind::Real(world) => Some(world.0.computations.acquire(1).await),
            WorldKind::Sim(_) => None,
        };
        self.blocking_timed(work).await
    }

    /// Like [`Self::compute_timed`], for a caller that has its own limit on concurrent calls.
    ///
    /// # Errors
    /// Fails if `work` panics.
    pub async fn blocking_timed<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<(T, Duration), BlockingPanicked> {
        let began = self.now();
        let (output, time) = (self.blocking(work).await?, self.now().since(began));
        if let WorldKind::Real(world) = &self.0 {
            world.0.compute_time.update(|total| total + time);
        }
        Ok((output, time))
    }

    /// The total time of this shard's calls of [`Self::compute`] and its variants. It increases in
    /// the poll in which a call returns. Always zero in a simulation.
    pub fn compute_time(&self) -> Duration {
        match &self.0 {
            WorldKind::Real(world) => world.0.compute_time.get(),
            WorldKind::Sim(_) => Duration::ZERO,
        }
    }

    /// When the shard last polled for I/O. Does not read the clock.
    #[inline]
    pub fn polled_at(&self) -> Nanos {
        match &self.0 {
            WorldKind::Real(world) => world.polled_at(),
            WorldKind::Sim(world) => world.now(),
        }
    }

    /// A random number, seeded by the kernel or by the simulation. Not cryptographically secure.
    pub fn random(&self) -> u64 {
        match &self.0 {
            WorldKind::Real(world) => world.random(),
            WorldKind::Sim(world) => world.random(),
        }
    }

    /// Returns 32 cryptographically secure random bytes. In a simulation they are derived from its
    /// seed.
    ///
    /// # Errors
    /// Fails if the `getrandom` system call fails.
    pub fn secret(&self) -> io::Result<[u8; 32]> {
        match &self.0 {
            WorldKind::Real(_) => real::clock::secret(),
            WorldKind::Sim(world) => {
                let words: [[u8; 8]; 4] = std::array::from_fn(|_| world.random().to_ne_bytes());
                Ok(std::array::from_fn(|at| words[at / 8][at % 8]))
            }
        }
    }

    /// Returns a handle to the file system.
    pub fn disk(&self) -> Disk {
        match &self.0 {
            WorldKind::Real(world) => Disk::real(world.clone()),
            WorldKind::Sim(world) => Disk::sim(world.clone()),
        }
    }

    /// Listens on `addr`.
    pub async fn listen(&self, addr: SocketAddr, options: ListenOptions) -> io::Result<Listener> {
        match &self.0 {
            WorldKind::Real(world) => {
                real::net::Listener::bind(world, addr, options).map(Listener::real)
            }
            WorldKind::Sim(world) => {
                sim::net::Listener::bind(world, addr, options).map(Listener::sim)
            }
        }
    }

    /// Connects to `addr` with TCP_NODELAY set. There is no built-in timeout; use
    /// [`World::timeout`].
    pub async fn connect(&self, addr: SocketAddr) -> io::Result<Stream> {
        match &self.0 {
            WorldKind::Real(world) => {
                real::net::Stream::connect(world, addr).await.map(Stream::real)
            }
            WorldKind::Sim(world) => sim::net::Stream::connect(world, addr).await.map(Stream::sim),
        }
    }

    /// Allocates a chunk of at least `capacity` bytes from the shard's pool. The size is rounded up
    /// to 4, 8, 16 or 32 KiB, or to a multiple of 64 KiB.
    pub fn chunk(&self, capacity: usize) -> Chunk {
        Chunk::new(self.pool(), capacity)
    }

    /// Like [`World::chunk`], for a chunk that is filled gradually. New memory is pre-faulted in
    /// steps, because faulting in 1 MiB at once stalls the shard for half a millisecond or more.
    pub fn lazy_chunk(&self, capacity: usize) -> Chunk {
        Chunk::lazy(self.pool(), capacity)
    }

    /// Allocates a receive buffer for a large frame of `bytes`, with its byte at offset `aligned`
    /// on a block boundary. Any shard can then keep the data without copying; see
    /// [`Chunk::shared`].
    pub fn frame(&self, bytes: usize, aligned: usize) -> Frame {
        self.pool().frame(bytes, aligned)
    }

    /// Returns the free memory of the shard's pool to the OS. Later allocations incur page faults
    /// again.
    pub fn release_memory(&self) {
        self.pool().release();
    }

    /// Usage and counters of the shard's memory pool.
    pub fn pool_stats(&self) -> PoolStats {
        self.pool().stats()
    }

    fn pool(&self) -> &std::rc::Rc<crate::chunk::Pool> {
        match &self.0 {
            WorldKind::Real(world) => &world.0.pool,
            WorldKind::Sim(world) => world.pool(),
        }
    }

    /// This shard's id.
    pub fn shard(&self) -> ShardId {
        match &self.0 {
            WorldKind::Real(world) => world.0.shard,
            WorldKind::Sim(world) => world.shard(),
        }
    }

    /// Completes when the shard is requested to stop (SIGTERM, SIGINT or a [`crate::StopHandle`]).
    pub async fn stopping(&self) {
        match &self.0 {
            WorldKind::Real(world) => {
                while !world.0.stop.requested.get() {
                    world.0.stop.changed.notified().await;
                }
            }
            WorldKind::Sim(world) => world.stopping().await,
        }
    }

    /// Whether the shard has been requested to stop.
    pub fn is_stopping(&self) -> bool {
        match &self.0 {
            WorldKind::Real(world) => world.0.stop.requested.get(),
            WorldKind::Sim(world) => world.is_stopping(),
        }
    }

    /// The I/O backend in use, for diagnostics. `None` in a simulation.
    pub fn io(&self) -> Option<IoBackend> {
        match &self.0 {
            WorldKind::Real(world) => Some(world.io()),
            WorldKind::Sim(_) => None,
        }
    }

    /// The distribution of the shard's event loop lag.
    pub fn loop_lag(&self) -> LoopLag {
        match &self.0 {
            WorldKind::Real(world) => world.loop_lag(),
            WorldKind::Sim(world) => world.core().lag.summary(world.now()),
        }
    }

    /// The shard's flight recorder.
    #[inline]
    pub fn recorder(&self) -> &Recorder {
        match &self.0 {
            WorldKind::Real(world) => &world.0.recorder,
            WorldKind::Sim(world) => &world.core().recorder,
        }
    }

    /// Starts the flight recorder. Only sockets that are opened afterwards have receive times.
    pub fn start_recorder(&self) {
        self.recorder().start(match &self.0 {
            WorldKind::Real(world) => world.start_observer(),
            WorldKind::Sim(_) => Sources::ALL,
        });
    }

    /// Declares that the current poll has done CPU-heavy work on `bytes`. A simulation can charge
    /// time for it ([`sim::CpuCosts`]); on a real machine this does nothing.
    pub fn simulate_work(&self, bytes: usize) {
        if let WorldKind::Sim(world) = &self.0 {
            world.work(bytes);
        }
    }
}
