//! A single-threaded executor in virtual time; a seed picks the next ready task.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::panic::Location;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use super::cpu::{Core, PauseReason};
use super::{NodeId, SimStall, World, apart, salt};
use crate::random::Rng;
use crate::recorder::{Purpose, Span, TaskTag};
use crate::{Map, Nanos};

/// Number of polls without virtual time advancing after which a livelock is reported.
const POLLS_AT_ONCE_MAX: u64 = 2_000_000;
/// Id of the main task, which is passed to `run`. Spawned tasks start at 1.
const FIRST: u64 = 0;

pub(crate) struct Executor {
    /// Spawning is part of the instruction counts. In a B-tree, its cost would depend on the number
    /// of other tasks.
    tasks: RefCell<Map<u64, Task>>,
    ready: Arc<Ready>,
    timers: RefCell<BTreeMap<(Nanos, u64), Waker>>,
    now: Cell<Nanos>,
    /// Counter for task and timer ids.
    next: Cell<u64>,
    schedule: RefCell<Rng>,
    trace: Cell<u64>,
    /// Paused nodes, with the start of the pause and the tasks that were woken since.
    paused: RefCell<BTreeMap<NodeId, (Nanos, Vec<u64>)>>,
    /// The node whose instructions are counted.
    measured: Cell<Option<NodeId>>,
}

struct Task {
    /// `None` while the task is being polled.
    future: Option<Pin<Box<dyn Future<Output = ()>>>>,
    waker: Waker,
    node: NodeId,
    core: Rc<Core>,
    tag: TaskTag,
    /// The time at which the task tries again, if it waits for its busy core.
    queued_until: Option<Nanos>,
    spawned: &'static Location<'static>,
}

/// Tasks that were woken. Behind a lock because a waker must be `Send`; never contended.
#[derive(Default)]
struct Ready(Mutex<Vec<u64>>);

struct TaskWaker {
    task: u64,
    ready: Arc<Ready>,
}

impl Ready {
    fn push(&self, task: u64) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(task);
    }
    fn take_into(&self, into: &mut Vec<u64>) {
        into.append(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.ready.push(self.task);
    }
    fn wake_by_ref(self: &Arc<Self>) {
        self.ready.push(self.task);
    }
}

impl Executor {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            tasks: RefCell::default(),
            ready: Arc::default(),
            timers: RefCell::default(),
            now: Cell::new(Nanos::ZERO),
            next: Cell::new(FIRST + 1),
            schedule: RefCell::new(Rng::new(seed, salt::SCHEDULE)),
            trace: Cell::new(seed),
            paused: RefCell::default(),
            measured: Cell::new(None),
        }
    }

    pub(crate) fn now(&self) -> Nanos {
        self.now.get()
    }
    pub(crate) fn trace_hash(&self) -> u64 {
        self.trace.get()
    }
    /// Draws a number below `bound` from the scheduler's random stream.
    pub(crate) fn draw(&self, bound: u64) -> u64 {
        self.schedule.borrow_mut().below(bound)
    }

    fn number(&self) -> u64 {
        let number = self.next.get();
        self.next.set(number + 1);
        number
    }

    #[track_caller]
    pub(crate) fn spawn<F: Future<Output = ()> + 'static>(&self, world: &World, future: F) {
        let task = self.number();
        let waker = Waker::from(Arc::new(TaskWaker { task, ready: self.ready.clone() }));
        let future: Pin<Box<dyn Future<Output = ()>>> = Box::pin(future);
        let entry = Task {
            future: Some(future),
            waker,
            node: world.node(),
            core: Rc::clone(world.core()),
            tag: world.core().recorder.tag::<F>(),
            queued_until: None,
            spawned: Location::caller(),
        };
        self.tasks.borrow_mut().insert(task, entry);
        self.ready.push(task);
    }

    /// Pauses a node's tasks.
    pub(crate) fn pause(&self, node: NodeId) {
        self.paused.borrow_mut().entry(node).or_insert((self.now(), Vec::new()));
    }

    /// See [`super::Sim::measure`].
    pub(crate) fn measure(&self, node: Option<NodeId>) {
        self.measured.set(node);
    }

    /// Resumes a node's tasks.
    pub(crate) fn resume(&self, node: NodeId, reason: PauseReason) {
        let Some((since, woken)) = self.paused.borrow_mut().remove(&node) else { return };
        let tasks = self.tasks.borrow();
        let mut cores: Vec<&Rc<Core>> = Vec::new();
        for task in tasks.values().filter(|task| task.node == node) {
            if !cores.iter().any(|core| Rc::ptr_eq(core, &task.core)) {
                task.core.end_pause(Span::new(since, self.now()), reason);
                cores.push(&task.core);
            }
        }
        woken.into_iter().for_each(|task| self.ready.push(task));
    }

    /// Drops all tasks of a node.
    pub(crate) fn drop_tasks(&self, node: NodeId) {
        self.paused.borrow_mut().remove(&node);
        let dropped: Vec<Task> = {
            let mut tasks = self.tasks.borrow_mut();
            let mut doomed: Vec<u64> =
                tasks.iter().filter(|(_, task)| task.node == node).map(|(&id, _)| id).collect();
            doomed.sort_unstable();
            doomed.iter().filter_map(|id| tasks.remove(id)).collect()
        };
        // Drop outside the borrow, because destructors may spawn or wake tasks.
        drop(dropped);
    }

    pub(crate) fn sleep_until(&self, at: Nanos) -> impl Future<Output = ()> + '_ {
        let mut timer = Timer { executor: self, at, number: None };
        poll_fn(move |context| timer.poll(context))
    }

    /// Runs all tasks until `first` completes.
    pub(crate) fn run<R: Future>(&self, first: R) -> Result<R::Output, SimStall> {
        let mut first = pin!(first);
        let first_waker =
            Waker::from(Arc::new(TaskWaker { task: FIRST, ready: self.ready.clone() }));
        self.ready.push(FIRST);
        let mut ready = Vec::new();
        let mut polls_at_once = 0u64;
        let outcome = loop {
            self.ready.take_into(&mut ready);
            if ready.is_empty() {
                polls_at_once = 0;
                if self.advance() {
                    continue;
                }
                break Err(SimStall::Deadlock(self.names(|_| true)));
            }
            polls_at_once += 1;
            if polls_at_once > POLLS_AT_ONCE_MAX {
                break Err(SimStall::Livelock(self.names(|task| ready.contains(&task))));
            }
            let choice = self.draw(ready.len() as u64) as usize;
            let task = ready.swap_remove(choice);
            self.record_in_trace(task);
            if task == FIRST {
                let mut context = Context::from_waker(&first_waker);
                if let Poll::Ready(value) = first.as_mut().poll(&mut context) {
                    break Ok(value);
                }
            } else {
                self.poll(task);
            }
        };
        let left = std::mem::take(&mut *self.tasks.borrow_mut());
        // Destructors run in the order in which the tasks were spawned.
        drop(BTreeMap::from_iter(left));
        self.ready.take_into(&mut ready);
        outcome
    }

    fn poll(&self, id: u64) {
        let taken = self.tasks.borrow_mut().get_mut(&id).and_then(|task| {
            if let Some((_, woken)) = self.paused.borrow_mut().get_mut(&task.node) {
                woken.push(id);
                return None;
            }
            if self.must_queue(task) {
                return None;
            }
            let future = task.future.take()?;
            Some((future, task.waker.clone(), task.node, Rc::clone(&task.core), task.tag))
        });
        // A task may have been woken twice, or have ended since.
        let Some((mut future, waker, node, core, tag)) = taken else { return };
        core.recorder.begin_round(self.now());
        core.recorder.set_purpose(tag.purpose);
        let mut has_ended = false;
        let mut poll = || {
            has_ended = future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready();
        };
        if self.measured.get() == Some(node) {
            apart::counted(&mut poll);
        } else {
            poll();
        }
        let purpose = core.recorder.set_purpose(Purpose::Other);
        core.end_poll(tag.name, self.now());
        if has_ended {
            let ended = self.tasks.borrow_mut().remove(&id);
            drop(ended);
            drop(future);
        } else if let Some(task) = self.tasks.borrow_mut().get_mut(&id) {
            (task.future, task.tag.purpose) = (Some(future), purpose);
        }
    }

    /// Whether the task's core is still computing. If so, the task is woken when that ends.
    fn must_queue(&self, task: &mut Task) -> bool {
        let (core, busy_until) = (&task.core, task.core.busy_until.get());
        let until = (busy_until > self.now()).then_some(busy_until);
        let earlier = std::mem::replace(&mut task.queued_until, until);
        core.queued.update(|it| it + usize::from(until.is_some()) - usize::from(earlier.is_some()));
        if until.is_some() && until != earlier {
            self.timers.borrow_mut().insert((busy_until, self.number()), task.waker.clone());
        }
        until.is_some()
    }

    /// Moves time to the next timer; false if there is none.
    fn advance(&self) -> bool {
        let Some(((at, _), waker)) = self.timers.borrow_mut().pop_first() else { return false };
        self.now.set(at.max(self.now.get()));
        waker.wake();
        true
    }

    fn record_in_trace(&self, task: u64) {
        let mixed =
            self.trace.get() ^ task.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ self.now.get().get();
        self.trace.set(mixed.rotate_left(23).wrapping_mul(0xBF58_476D_1CE4_E5B9));
    }

    fn names(&self, wanted: impl Fn(u64) -> bool) -> Vec<String> {
        let tasks = self.tasks.borrow();
        let named = BTreeMap::from_iter(&*tasks).into_iter().filter(|(id, _)| wanted(**id)).map(
            |(_, task)| {
                let (file, line) = (task.spawned.file(), task.spawned.line());
                format!("node {} {file}:{line}", task.node.0)
            },
        );
        let first = wanted(FIRST).then(|| "the first task".to_owned());
        first.into_iter().chain(named).collect()
    }
}

struct Timer<'a> {
    executor: &'a Executor,
    at: Nanos,
    number: Option<u64>,
}

impl Timer<'_> {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.executor.now() >= self.at {
            return Poll::Ready(());
        }
        let number = *self.number.get_or_insert_with(|| self.executor.number());
        let mut timers = self.executor.timers.borrow_mut();
        timers.insert((self.at, number), context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            let timer = self.executor.timers.borrow_mut().remove(&(self.at, number));
            drop(timer);
        }
    }
}
