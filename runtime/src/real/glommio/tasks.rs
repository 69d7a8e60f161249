//! Runs a shard's tasks and I/O operations as glommio tasks, and ends them at shutdown.
//!
//! glommio does not drop the tasks that are still waiting when its executor ends, which would leave
//! their files, locks and ports open. The scheduler therefore keeps a [`Cancel`] for every
//! task. It never uses glommio's own cancellation, which leaks the task's allocation.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};

use glommio::{Latency, Shares, TaskQueueHandle};

use super::rounds::Rounds;
use crate::TaskClass;
use crate::real::World;
use crate::real::engine::BACKGROUND_SHARE;
use crate::real::task::BoxedTask;
use crate::sync::{Notify, OneshotSender, oneshot};

/// The shares of glommio's default task queue, in which serving tasks run.
const SERVE_SHARES: usize = 1000;

type Panic = Box<dyn Any + Send>;

/// Ends a future from [`cancellable`] when it is dropped.
pub(super) struct Cancel {
    _sender: OneshotSender<()>,
}

/// Wraps `future` so that it also ends when the returned [`Cancel`] is dropped.
pub(super) fn cancellable(future: impl Future<Output = ()>) -> (Cancel, impl Future<Output = ()>) {
    let (sender, receiver) = oneshot();
    let cancelled = async {
        let _closed = receiver.await;
    };
    (Cancel { _sender: sender }, futures_lite::future::or(cancelled, future))
}

/// The state of a running executor.
pub(super) struct Scheduler {
    pub(super) world: World,
    rounds: Rc<Rounds>,
    background: TaskQueueHandle,
    tasks: RefCell<BTreeMap<u64, Cancel>>,
    spawned_count: Cell<u64>,
    /// The socket polls, by slot.
    pub(super) polls: RefCell<BTreeMap<u32, Cancel>>,
    /// Number of tasks and operations whose futures have not been dropped.
    live_count: Cell<usize>,
    all_ended: Notify,
    is_shutting_down: Cell<bool>,
    main: Waker,
    /// The first panic of a spawned task.
    panic: Cell<Option<Panic>>,
}

/// Counts a future as live until it is dropped.
struct Live(Rc<Scheduler>);

impl Live {
    fn new(scheduler: &Rc<Scheduler>) -> Self {
        scheduler.live_count.update(|count| count + 1);
        Self(scheduler.clone())
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        self.0.live_count.update(|count| count - 1);
        if self.0.live_count.get() == 0 {
            self.0.all_ended.notify_all();
        }
    }
}

impl Scheduler {
    /// Must be awaited by the executor's main task.
    pub(super) async fn start(world: &World) -> Rc<Self> {
        let shares = Shares::Static(SERVE_SHARES / BACKGROUND_SHARE as usize);
        let background =
            glommio::executor().create_task_queue(shares, Latency::NotImportant, "background");
        Rc::new(Self {
            world: world.clone(),
            rounds: Rounds::start(world),
            background,
            tasks: RefCell::default(),
            spawned_count: Cell::new(0),
            polls: RefCell::default(),
            live_count: Cell::new(0),
            all_ended: Notify::default(),
            is_shutting_down: Cell::new(false),
            main: poll_fn(|context| Poll::Ready(context.waker().clone())).await,
            panic: Cell::new(None),
        })
    }

    /// Runs `main` until it completes or any task panics.
    pub(super) async fn run_main<F: Future>(&self, main: F) -> Result<F::Output, Panic> {
        let mut main = pin!(self.supervise(TaskClass::Serve, main));
        poll_fn(|context| match self.panic.take() {
            Some(panic) => Poll::Ready(Err(panic)),
            None => main.as_mut().poll(context),
        })
        .await
    }

    /// Polls `task` whenever the round permits it. Catches a panic, which would otherwise unwind
    /// through the executor and free buffers that the kernel still uses.
    async fn supervise<F: Future>(&self, class: TaskClass, task: F) -> Result<F::Output, Panic> {
        let mut task = pin!(task);
        let mut last_round = self.rounds.number();
        poll_fn(|context| {
            let poll = || self.rounds.poll_task(class, &mut last_round, task.as_mut(), context);
            match catch_unwind(AssertUnwindSafe(poll)) {
                Ok(poll) => poll.map(Ok),
                Err(panic) => Poll::Ready(Err(panic)),
            }
        })
        .await
    }

    pub(super) fn spawn(self: &Rc<Self>, class: TaskClass, task: BoxedTask) {
        let id = self.spawned_count.replace(self.spawned_count.get() + 1);
        let live = Live::new(self);
        let queue = match class {
            TaskClass::Serve => TaskQueueHandle::default(),
            TaskClass::Background => self.background,
        };
        let (cancel, task) = cancellable(async move {
            let scheduler = &live.0;
            if let Err(panic) = scheduler.supervise(class, task).await {
                scheduler.panic.set(scheduler.panic.take().or(Some(panic)));
                scheduler.main.wake_by_ref();
            }
            scheduler.tasks.borrow_mut().remove(&id);
        });
        spawn_into(queue, task);
        if !self.is_shutting_down.get() {
            self.tasks.borrow_mut().insert(id, cancel);
        }
    }

    /// Starts an I/O operation. Shutdown waits for it.
    pub(super) fn start_operation(self: &Rc<Self>, operation: impl Future<Output = ()> + 'static) {
        let live = Live::new(self);
        spawn_into(TaskQueueHandle::default(), async move {
            let mut operation = pin!(operation);
            poll_fn(|context| live.0.rounds.poll_operation(operation.as_mut(), context)).await;
        });
    }

    /// Cancels all tasks and socket polls, and waits for the remaining operations.
    pub(super) async fn shut_down(&self) {
        self.is_shutting_down.set(true);
        drop(self.tasks.take());
        self.world.0.kernel.cancel_polls();
        while self.live_count.get() > 0 {
            self.all_ended.notified().await;
        }
        self.rounds.stop().await;
    }
}

/// Spawns a detached glommio task, which does not run during this call.
fn spawn_into(queue: TaskQueueHandle, task: impl Future<Output = ()> + 'static) {
    drop(glommio::spawn_local_into(task, queue).expect("task queues are never removed").detach());
}
