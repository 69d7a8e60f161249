//! The glommio engine: runs a shard on a glommio `LocalExecutor` instead of `engine`'s event loop.
//!
//! ```text
//!   tasks.rs    each task is a glommio task, in one task queue per class
//!   rounds.rs   yields, timers and the share of background tasks, between two reactor polls
//!   io.rs       socket readiness from glommio's reactor; reads and writes through `DmaFile`
//! ```
//!
//! The rest of `real` is shared with the default engine: socket calls, operation slots, short-write
//! checks, syncs, directory operations, the blocking pool and the mesh.
//! `docs/decisions/0003-custom-io-engine.md` lists the glommio behaviour that is worked around.

mod io;
mod rounds;
mod tasks;

pub(super) use glommio::io::DmaFile;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use glommio::{LocalExecutor, LocalExecutorBuilder, Placement, PoolPlacement};

use self::tasks::Scheduler;
use super::World;
use super::task::BoxedTask;
use crate::TaskClass;

/// Submission queue size of each of glommio's three rings. It also sizes the kernel's hash table of
/// polls, which is searched whenever glommio cancels a timer: twice per reactor poll.
const RING_DEPTH: usize = 1024;
/// Disables glommio's preemption timer. If that timer expires before the first task of a round has
/// run, the executor sleeps although tasks are ready. `rounds.rs` limits a round instead.
const PREEMPT_NEVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// One shard's glommio executor.
pub(super) struct Engine {
    /// Taken by `run`.
    executor: Cell<Option<LocalExecutor>>,
    /// Present while the executor runs.
    scheduler: RefCell<Option<Rc<Scheduler>>>,
    /// Tasks that were spawned before the executor started.
    unstarted: RefCell<Vec<(TaskClass, BoxedTask)>>,
}

impl Engine {
    /// Creates an executor for this thread, pinned to `cpu` if one is given. glommio busy-polls for
    /// `spin` only if it is pinned.
    pub(super) fn new(cpu: Option<usize>, spin: Duration) -> std::io::Result<Self> {
        let executor = LocalExecutorBuilder::new(cpu.map_or(Placement::Unbound, Placement::Fixed))
            .ring_depth(RING_DEPTH)
            .preempt_timer(PREEMPT_NEVER)
            .spin_before_park(spin)
            // The smallest pool that glommio allows. Blocking work uses the shared pool.
            .blocking_thread_pool_placement(PoolPlacement::Unbound(1))
            .make()
            .map_err(|error| std::io::Error::other(format!("cannot start glommio: {error}")))?;
        Ok(Self {
            executor: Cell::new(Some(executor)),
            scheduler: RefCell::default(),
            unstarted: RefCell::default(),
        })
    }

    /// Runs the executor until `main` completes, then drops all other tasks and waits for the file
    /// operations in flight. A panic in a task resumes after that.
    pub(super) fn run<F: Future>(&self, world: &World, main: F) -> F::Output {
        let mut output = None;
        self.run_boxed(world, Box::pin(async { output = Some(main.await) }));
        output.expect("the main task has completed")
    }

    /// Not generic, so that the binary has one copy of glommio's executor instead of one for each
    /// caller.
    fn run_boxed(&self, world: &World, main: Pin<Box<dyn Future<Output = ()> + '_>>) {
        let executor = self.executor.take().expect("an engine runs once");
        let outcome = executor.run(async {
            let scheduler = Scheduler::start(world).await;
            self.scheduler.replace(Some(scheduler.clone()));
            for (class, task) in self.unstarted.take() {
                scheduler.spawn(class, task);
            }
            let outcome = scheduler.run_main(main).await;
            scheduler.shut_down().await;
            self.scheduler.take();
            outcome
        });
        world.0.blocking.close();
        outcome.unwrap_or_else(|panic| resume_unwind(panic));
    }

    pub(super) fn spawn(&self, class: TaskClass, task: BoxedTask) {
        match self.scheduler() {
            Some(scheduler) => scheduler.spawn(class, task),
            None => self.unstarted.borrow_mut().push((class, task)),
        }
    }

    fn scheduler(&self) -> Option<Rc<Scheduler>> {
        self.scheduler.borrow().clone()
    }
}
