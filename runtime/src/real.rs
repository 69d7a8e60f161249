//! The real (not simulated) runtime: io_uring or epoll, sockets, files and threads.
//!
//! Start with `engine`, the event loop that drives everything else. `glommio` is an optional
//! replacement for it.

pub(crate) mod blocking;
pub(crate) mod clock;
mod cross_thread;
pub(crate) mod descriptors;
pub(crate) mod disk;
pub(crate) mod engine;
#[cfg(feature = "glommio")]
mod glommio;
pub(crate) mod kernel;
pub(crate) mod machine;
#[cfg_attr(miri, path = "real/memory/interpreted.rs")]
pub(crate) mod memory;
pub(crate) mod mesh;
#[cfg(test)]
mod models;
pub(crate) mod net;
mod observer;
pub(crate) mod port;
pub(crate) mod resource_limits;
pub(crate) mod sampler;
pub(crate) mod shard;
pub(crate) mod signal;
mod source;
pub(crate) mod task;
#[cfg(test)]
mod tests;
mod threads;
mod timer;
pub(crate) mod usage;

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::io;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use crate::chunk::{Paging, Pool};
use crate::lag::LoopLag;
use crate::recorder::{Recorder, Sources, TaskTag};
use crate::sync::{Notify, Semaphore};
use crate::{BlockingPanicked, IoBackend, Nanos, ShardId, ShardsConfig, TaskClass};

/// One shard's handle to the real runtime.
#[derive(Clone)]
pub(crate) struct World(pub(crate) Rc<Inner>);

pub(crate) struct Inner {
    pub(crate) shard: ShardId,
    pub(crate) pool: Rc<Pool>,
    pub(crate) stop: Stop,
    pub(crate) recorder: Recorder,
    observer: observer::Observer,
    wall_offset: clock::WallOffset,
    registration: cross_thread::Registration,
    tasks: Rc<task::Tasks>,
    timers: timer::Timers,
    kernel: Rc<kernel::Kernel>,
    loop_state: engine::LoopState,
    blocking: Rc<blocking::BlockingPool>,
    pub(crate) computations: Semaphore,
    pub(crate) compute_time: Cell<Duration>,
    spin: Duration,
    random: Cell<u64>,
}

/// Whether this shard has been requested to stop.
#[derive(Default)]
pub(crate) struct Stop {
    pub(crate) requested: Cell<bool>,
    pub(crate) changed: Notify,
}

impl Inner {
    fn loop_waker(&self) -> &cross_thread::LoopWaker {
        &self.registration.loop_waker
    }
}

impl World {
    /// Creates the runtime for the calling thread. It must not be used from any other thread.
    /// `cpu` is the CPU that the thread will be pinned to, if any.
    pub(crate) fn new(
        shard: ShardId,
        cpu: Option<usize>,
        config: &ShardsConfig,
    ) -> io::Result<Self> {
        Self::with(kernel::Setup { cpu, ..kernel::Setup::default() }, shard, config)
    }

    fn with(setup: kernel::Setup, shard: ShardId, config: &ShardsConfig) -> io::Result<Self> {
        let registration = cross_thread::Registration::register()?;
        let blocking = Rc::new(blocking::BlockingPool::new(shard::cpus()));
        Ok(Self(Rc::new(Inner {
            shard,
            pool: Pool::new(Paging::Ahead, config.pool_bytes),
            stop: Stop::default(),
            recorder: Recorder::default(),
            observer: observer::Observer::default(),
            wall_offset: clock::WallOffset::default(),
            tasks: task::Tasks::new(registration.engine),
            kernel: kernel::Kernel::new(config, setup, &registration.loop_waker, &blocking)?,
            registration,
            timers: timer::Timers::default(),
            loop_state: engine::LoopState::default(),
            blocking,
            computations: Semaphore::new(1),
            compute_time: Cell::default(),
            spin: config.spin,
            random: Cell::new(clock::entropy()),
        })))
    }

    pub(crate) fn spawn<F: Future<Output = ()> + 'static>(&self, class: TaskClass, task: F) {
        self.spawn_boxed(class, self.0.recorder.tag::<F>(), Box::pin(task));
    }

    fn spawn_boxed(&self, class: TaskClass, tag: TaskTag, task: task::BoxedTask) {
        #[cfg(feature = "glommio")]
        if let Some(engine) = self.0.kernel.glommio() {
            return engine.spawn(class, task);
        }
        self.0.tasks.spawn(class, tag, task);
    }

    /// The wall clock at the last I/O poll, in milliseconds since the Unix epoch.
    pub(crate) fn recent_wall_ms(&self) -> i64 {
        let polled_at = self.0.loop_state.polled_at.get();
        (polled_at.get().wrapping_add(self.0.wall_offset.at(polled_at)) / 1_000_000).cast_signed()
    }

    /// Prepares the event loop for the flight recorder, and returns the available sources.
    pub(crate) fn start_observer(&self) -> Sources {
        match self.io() {
            IoBackend::Glommio => {
                Sources { receive_time: net::supports_receive_time(), ..Sources::default() }
            }
            _ => self.0.observer.start(clock::now()),
        }
    }

    pub(crate) async fn sleep(&self, duration: Duration) {
        self.sleep_until(clock::now() + duration).await;
    }

    pub(crate) async fn sleep_until(&self, deadline: Nanos) {
        self.0.timers.until(deadline).await;
    }

    pub(crate) fn io(&self) -> IoBackend {
        self.0.kernel.io()
    }

    /// Yields until the event loop has polled for I/O and all ready tasks have run.
    pub(crate) async fn yield_now(&self) {
        self.yield_with(Self::wake_after_poll).await;
    }

    pub(crate) async fn yield_until_idle(&self) {
        self.yield_with(Self::wake_when_idle).await;
    }

    /// Yields once. `schedule_wake` must arrange for the task to be woken.
    async fn yield_with(&self, schedule_wake: impl Fn(&Self, &std::task::Waker)) {
        let mut waited = false;
        poll_fn(|context| {
            if std::mem::replace(&mut waited, true) {
                return Poll::Ready(());
            }
            schedule_wake(self, context.waker());
            Poll::Pending
        })
        .await;
    }

    pub(crate) fn polled_at(&self) -> Nanos {
        self.0.loop_state.polled_at.get()
    }

    pub(crate) fn should_yield(&self) -> bool {
        self.0.loop_state.should_yield()
    }

    /// Runs `work` on the blocking thread pool.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> std::thread::Result<T> {
        self.0.blocking.run(work).await
    }

    /// Like `blocking`, but converts a panic into `BlockingPanicked`.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BlockingPanicked> {
        self.blocking(work).await.map_err(BlockingPanicked::new)
    }

    pub(crate) fn loop_lag(&self) -> LoopLag {
        self.0.loop_state.lag.all.summary(clock::now())
    }

    /// SplitMix64, seeded by the kernel.
    pub(crate) fn random(&self) -> u64 {
        let mut state = self.0.random.get();
        let value = crate::random::split_mix(&mut state);
        self.0.random.set(state);
        value
    }
}
