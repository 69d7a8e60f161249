//! Starting and stopping shards, each with its own thread and event loop.

use std::fmt;
use std::future::Future;
use std::io;
use std::str::FromStr;
use std::time::Duration;

use crate::{ShardId, World, real, sim};

/// The engine and kernel interface that a shard uses for I/O.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoBackend {
    /// io_uring.
    Uring,
    /// epoll, Linux AIO and threads, for hosts where io_uring is unavailable.
    Epoll,
    /// A glommio executor on io_uring, instead of this crate's event loop. Shards fail to start
    /// unless the cargo feature `glommio` is enabled.
    Glommio,
}

impl IoBackend {
    /// Whether the backend uses io_uring.
    pub fn uses_io_uring(self) -> bool {
        self != Self::Epoll
    }
}

/// Error returned when a string is not the name of an [`IoBackend`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown I/O backend {0:?}: use uring, epoll or glommio")]
pub struct UnknownIoBackend(String);

impl fmt::Display for IoBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Uring => "uring",
            Self::Epoll => "epoll",
            Self::Glommio => "glommio",
        })
    }
}

impl FromStr for IoBackend {
    type Err = UnknownIoBackend;

    fn from_str(word: &str) -> Result<Self, UnknownIoBackend> {
        let all = [Self::Uring, Self::Epoll, Self::Glommio];
        let known = all.into_iter().find(|io| io.to_string() == word);
        known.ok_or_else(|| UnknownIoBackend(word.to_owned()))
    }
}

/// Configuration for a set of shards.
#[derive(Clone, Debug)]
pub struct ShardsConfig {
    /// Number of shards.
    pub shards: usize,
    /// Pin each shard to its own CPU (the first `shards` CPUs of the affinity mask). Ignored if
    /// there are fewer CPUs than shards, or if a CPU quota applies, because other containers would
    /// pin to the same CPUs.
    pub pin: bool,
    /// Thread name prefix: threads are named `name-0`, `name-1` and so on.
    pub name: String,
    /// Whether SIGTERM and SIGINT stop the shards.
    pub signals: bool,
    /// Per-shard budget for chunks and frames, in bytes. Freed memory is kept for reuse up to this
    /// total.
    pub pool_bytes: usize,
    /// How long to busy-poll before sleeping. Saves a wake-up for each event that arrives in that
    /// time. Use it only on dedicated cores.
    pub spin: Duration,
    /// The I/O backend. `None` uses io_uring if it is available and epoll otherwise.
    pub io: Option<IoBackend>,
}

impl Default for ShardsConfig {
    fn default() -> Self {
        Self {
            shards: 1,
            pin: false,
            name: "shard".into(),
            signals: true,
            pool_bytes: 64 << 20,
            spin: Duration::ZERO,
            io: None,
        }
    }
}

/// The arguments of a shard's main task.
pub struct ShardContext {
    /// The shard's runtime handle.
    pub world: World,
    /// This shard's id.
    pub shard: ShardId,
    /// Total number of shards.
    pub shards: usize,
    /// Stops all shards.
    pub stop: StopHandle,
}

/// Requests all shards that were started together to stop. Can be cloned and sent to any thread.
#[derive(Clone)]
pub struct StopHandle(StopKind);

#[derive(Clone)]
enum StopKind {
    Real(real::signal::Stopper),
    Sim(std::sync::Arc<sim::Stop>),
}

impl StopHandle {
    pub(crate) fn real(stopper: real::signal::Stopper) -> Self {
        Self(StopKind::Real(stopper))
    }
    pub(crate) fn sim(stop: std::sync::Arc<sim::Stop>) -> Self {
        Self(StopKind::Sim(stop))
    }

    /// Requests the shards to stop. Idempotent.
    pub fn stop(&self) {
        match &self.0 {
            StopKind::Real(stopper) => stopper.stop(),
            StopKind::Sim(stop) => stop.request(),
        }
    }
}

/// Runs the future that `start` creates on each shard, blocks until all have completed, and returns
/// their outputs in shard order.
///
/// # Errors
/// Fails if a shard panics or cannot start. Shards that are already running are then requested to
/// stop, and the process should exit.
pub fn run_shards<F, R, T>(config: &ShardsConfig, start: F) -> io::Result<Vec<T>>
where
    F: Fn(ShardContext) -> R + Send + Sync + 'static,
    R: Future<Output = T> + 'static,
    T: Send + 'static,
{
    real::shard::run(config, start)
}

/// Shards that run in the background. The caller must eventually [`join`](Self::join) them.
pub struct RunningShards<T> {
    stop: StopHandle,
    threads: real::shard::Threads<T>,
}

impl<T> RunningShards<T> {
    /// Requests the shards to stop.
    pub fn stop(&self) {
        self.stop.stop();
    }

    /// Waits for all shards and returns their outputs in shard order.
    ///
    /// # Errors
    /// Fails if a shard panicked or could not start.
    pub fn join(self) -> io::Result<Vec<T>> {
        real::shard::join(self.threads)
    }
}

/// Like [`run_shards`], but returns once the shards are running and does not handle signals.
///
/// # Errors
/// Fails if a shard cannot start.
pub fn start_shards<F, R, T>(config: &ShardsConfig, start: F) -> io::Result<RunningShards<T>>
where
    F: Fn(ShardContext) -> R + Send + Sync + 'static,
    R: Future<Output = T> + 'static,
    T: Send + 'static,
{
    let stop = real::signal::Stopper::new();
    let threads = real::shard::spawn(config, &stop, start)?;
    Ok(RunningShards { stop: StopHandle::real(stop), threads })
}

/// Runs a single shard on the current thread until the future completes, without pinning or signal
/// handling. For tools, clients and tests.
pub fn block_on<R: Future>(start: impl FnOnce(World) -> R) -> io::Result<R::Output> {
    block_on_with(&ShardsConfig::default(), start)
}

/// Like [`block_on`], with the memory budget and I/O backend from `config`.
pub fn block_on_with<R: Future>(
    config: &ShardsConfig,
    start: impl FnOnce(World) -> R,
) -> io::Result<R::Output> {
    real::shard::block_on(config, start)
}
