//! A shard's event loop: run the ready tasks, poll for I/O, repeat.
//!
//! ```text
//!   ┌─▶ each task that was ready at the start of the round runs once; so do the tasks that they
//!   │     wake, until the next system call is due
//!   │   I/O is polled: at most one system call (two with epoll) submits new operations, reaps
//!   │     completions, and sleeps until the next timer if no task is ready
//!   └── completions, timers and other threads wake tasks
//! ```

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::kernel::Wait;
use super::observer::EVENT_LOOP;
use super::task::{self, BoxedTask, MAIN_TAG, NextTask, TaskId, Tasks, poll_task};
use super::{World, clock};
use crate::lag::LagHistogram;
use crate::recorder::{DISK_SUBMIT, Span, TaskTag};
use crate::{Nanos, TaskClass};

/// Maximum duration of a round. Bounds the I/O latency when many tasks are ready.
pub(super) const ROUND_MAX: Duration = Duration::from_micros(500);
/// Minimum interval between system calls while tasks are ready. Tasks often wake other tasks, so
/// this batches their submissions.
const SYSCALL_INTERVAL_MIN: Duration = Duration::from_micros(50);
/// Number of tasks run between two clock reads while the flight recorder is off.
const CLOCK_CHECK_INTERVAL: usize = 8;
/// `should_yield` returns true once this much time has passed since the last I/O poll.
const YIELD_AFTER: Duration = Duration::from_micros(200);
/// Even on a busy shard, one task waiting in `yield_until_idle` resumes after this long.
const IDLE_YIELD_MAX: Duration = Duration::from_micros(300);
/// The longest sleep while the flight recorder is on and disk I/O is in flight. A completion has no
/// timestamp, so only a missed timeout distinguishes a stopped process from a slow disk.
const SLEEP_WITH_IO_MAX: Duration = Duration::from_millis(5);
/// On a busy shard, background tasks get 1/`BACKGROUND_SHARE` of the time that serving tasks use.
pub(super) const BACKGROUND_SHARE: i64 = 9;
/// Bounds on the time credit and debt of background tasks, in nanoseconds.
pub(super) const CREDIT_MAX: i64 = 5_000_000;
pub(super) const DEBT_MAX: i64 = 50_000_000;

/// Event loop state that persists between rounds.
#[derive(Default)]
pub(crate) struct LoopState {
    /// Tasks to wake after the next I/O poll.
    pub(super) yielded: RefCell<Vec<Waker>>,
    /// Queue of tasks that yielded until the shard is idle, and when one was last resumed.
    idle_waiters: RefCell<VecDeque<Waker>>,
    idle_waiter_resumed_at: Cell<Nanos>,
    /// Time of the last I/O poll. Events may have been waiting since then.
    pub(super) polled_at: Cell<Nanos>,
    /// Start time of the current round.
    started_at: Cell<Nanos>,
    /// Nanoseconds that background tasks may run while the shard is busy; negative after an
    /// overrun.
    pub(super) credit: Cell<i64>,
    /// Tasks woken by other threads.
    cross_thread_wakeups: RefCell<Vec<TaskId>>,
    pub(super) lag: Lag,
}

impl LoopState {
    pub(super) fn should_yield(&self) -> bool {
        clock::now().since(self.polled_at.get()) > YIELD_AFTER
    }

    /// Whether any task is waiting to resume after a yield.
    pub(super) fn has_yielded(&self) -> bool {
        !self.yielded.borrow().is_empty() || !self.idle_waiters.borrow().is_empty()
    }
}

/// Runs the event loop until `main` completes, then drops all other tasks.
pub(super) fn run<F: Future>(world: &World, main: F) -> F::Output {
    #[cfg(feature = "glommio")]
    if let Some(engine) = world.0.kernel.glommio() {
        return engine.run(world, main);
    }
    let _entered = Entered::new(world);
    let mut main = pin!(main);
    let now = clock::now();
    world.0.loop_state.polled_at.set(now);
    world.0.loop_state.started_at.set(now);
    loop {
        match world.round(main.as_mut()) {
            ControlFlow::Break(value) => return value,
            ControlFlow::Continue(now) => world.poll_io(now),
        }
    }
}

/// Guard that makes this runtime the thread's current one. On drop, including by a panic, it drops
/// all tasks and waits until neither the kernel nor another thread uses their resources.
struct Entered<'a> {
    world: &'a World,
    before: Option<Rc<Tasks>>,
}

impl<'a> Entered<'a> {
    fn new(world: &'a World) -> Self {
        Self { world, before: task::enter(Some(world.0.tasks.clone())) }
    }
}

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        let inner = &self.world.0;
        inner.tasks.clear();
        inner.blocking.close();
        inner.kernel.drain();
        task::enter(self.before.take());
    }
}

/// Whether more than `limit` passed between `start` and `end`.
#[inline]
fn exceeds(start: Nanos, end: Nanos, limit: Duration) -> bool {
    Span::new(start, end).nanos() > limit.as_nanos() as u64
}

impl World {
    /// Runs the ready tasks. Returns the output of `main` if it completes, and otherwise the time,
    /// up to which everything has been reported to the flight recorder.
    fn round<T>(&self, mut main: Pin<&mut dyn Future<Output = T>>) -> ControlFlow<T, Nanos> {
        let inner = &*self.0;
        let (tasks, rounds) = (&inner.tasks, &inner.loop_state);
        let started_at = rounds.started_at.get();
        let mut now = started_at;
        let mut ready = tasks.ready(TaskClass::Serve);
        let is_quiet = ready == 0;
        // Waking a few tasks takes less time than measuring it, so that time counts as theirs.
        if is_quiet || ready > CLOCK_CHECK_INTERVAL {
            now = self.account(EVENT_LOOP, 0);
        }
        'round: while ready > 0 {
            inner.recorder.begin_round(now);
            for left in (0..ready).rev() {
                let name = match tasks.next(TaskClass::Serve) {
                    Some(NextTask::Task(id, tag, task)) => self.run_task(id, tag, task),
                    Some(NextTask::Main(id)) => {
                        inner.recorder.set_purpose(MAIN_TAG.purpose);
                        let waker = id.waker();
                        match poll_task(main.as_mut(), &mut Context::from_waker(&waker)) {
                            Poll::Ready(value) => return ControlFlow::Break(value),
                            Poll::Pending => MAIN_TAG.name,
                        }
                    }
                    None => {
                        now = self.account(EVENT_LOOP, 0);
                        break 'round;
                    }
                };
                if inner.recorder.is_enabled() || left % CLOCK_CHECK_INTERVAL == 0 {
                    now = self.account(name, ready);
                    if exceeds(started_at, now, ROUND_MAX) {
                        break 'round;
                    }
                }
            }
            ready = tasks.ready(TaskClass::Serve);
            if ready > 0 && self.is_poll_due(now) {
                break;
            }
        }
        if tasks.ready(TaskClass::Background) > 0 {
            now = self.background_round(is_quiet, now);
        }
        ControlFlow::Continue(now)
    }

    /// Whether I/O must be polled although tasks are ready.
    #[inline]
    fn is_poll_due(&self, now: Nanos) -> bool {
        let rounds = &self.0.loop_state;
        exceeds(rounds.polled_at.get(), now, SYSCALL_INTERVAL_MIN)
            || !rounds.yielded.borrow().is_empty()
    }

    /// Polls a spawned task and returns its name.
    #[inline]
    fn run_task(&self, id: TaskId, tag: TaskTag, task: BoxedTask) -> &'static str {
        self.0.recorder.set_purpose(tag.purpose);
        self.0.tasks.run(id, task, &self.0.recorder);
        tag.name
    }

    /// Reports to the flight recorder that `name` has run since the previous report, while `ready`
    /// tasks were queued. Returns the time.
    #[inline]
    fn account(&self, name: &'static str, ready: usize) -> Nanos {
        let now = clock::now();
        if self.0.recorder.is_enabled() {
            self.0.observer.ran(&self.0.recorder, name, now, ready);
        }
        now
    }

    /// Runs one background task if no serving task was ready or background tasks have credit.
    /// Returns the time afterwards.
    fn background_round(&self, quiet: bool, started_at: Nanos) -> Nanos {
        let (tasks, rounds) = (&self.0.tasks, &self.0.loop_state);
        let nanos = |from: Nanos, to: Nanos| to.since(from).as_nanos() as i64;
        let earned = nanos(rounds.started_at.get(), started_at) / BACKGROUND_SHARE;
        let credit = (rounds.credit.get() + earned).min(CREDIT_MAX);
        rounds.credit.set(credit);
        if !quiet && credit <= 0 {
            return started_at;
        }
        let Some(NextTask::Task(id, tag, task)) = tasks.next(TaskClass::Background) else {
            return started_at;
        };
        self.0.recorder.begin_round(started_at);
        let now = self.account(self.run_task(id, tag, task), 1);
        if !quiet {
            rounds.credit.set((credit - nanos(started_at, now)).max(-DEBT_MAX));
        }
        now
    }

    /// Polls for I/O and wakes tasks for completions, expired timers and cross-thread wake-ups.
    fn poll_io(&self, mut now: Nanos) {
        let inner = &*self.0;
        let rounds = &inner.loop_state;
        self.drain_cross_thread_wakeups();
        let mut wait = self.wait(now);
        if inner.recorder.is_enabled() {
            inner.observer.end_round(&inner.recorder, now);
            wait = match wait {
                _ if !inner.recorder.has_io_in_flight() => wait,
                Wait::No => Wait::No,
                Wait::Event => Wait::AtMost(SLEEP_WITH_IO_MAX),
                Wait::AtMost(time) => Wait::AtMost(time.min(SLEEP_WITH_IO_MAX)),
            };
        }
        let may_sleep = !matches!(wait, Wait::No);
        if !may_sleep && !self.is_poll_due(now) {
            inner.kernel.reap();
        } else {
            rounds.lag.record(now, now.since(rounds.polled_at.get()));
            let sleeps = may_sleep && !self.spin(wait, now) && inner.loop_waker().sleep();
            if sleeps {
                inner.kernel.poll_wakeups(inner.loop_waker().event());
            }
            inner.kernel.enter(if sleeps { wait } else { Wait::No });
            let mut sleep_start = now;
            if let Some(blocked) = inner.kernel.take_blocked()
                && inner.recorder.is_enabled()
            {
                inner.observer.ran(&inner.recorder, DISK_SUBMIT, blocked.end, 0);
                sleep_start = blocked.end;
            }
            if may_sleep {
                inner.loop_waker().awake();
                let deadline =
                    if let Wait::AtMost(time) = wait { sleep_start + time } else { Nanos::MAX };
                now = clock::now();
                if inner.recorder.is_enabled() {
                    inner.observer.slept(now, deadline);
                }
            } else {
                now = self.account(EVENT_LOOP, 0);
            }
            rounds.polled_at.set(now);
            self.drain_cross_thread_wakeups();
        }
        inner.kernel.dispatch();
        if let Some(late) = inner.timers.expire(now) {
            rounds.lag.record(now, late);
        }
        if rounds.has_yielded() {
            rounds.yielded.take().into_iter().for_each(Waker::wake);
            self.resume_idle_waiter(now, || inner.tasks.ready(TaskClass::Serve) == 0);
        }
        rounds.started_at.set(now);
    }

    /// Resumes the first task that yielded until idle, if the shard is idle or `IDLE_YIELD_MAX` has
    /// passed.
    pub(super) fn resume_idle_waiter(&self, now: Nanos, is_idle: impl Fn() -> bool) {
        let rounds = &self.0.loop_state;
        let may_resume = |_: &mut Waker| {
            is_idle() || now.since(rounds.idle_waiter_resumed_at.get()) >= IDLE_YIELD_MAX
        };
        let first = rounds.idle_waiters.borrow_mut().pop_front_if(may_resume);
        if let Some(waker) = first {
            rounds.idle_waiter_resumed_at.set(now);
            waker.wake();
        }
    }

    /// How long the loop may sleep.
    fn wait(&self, now: Nanos) -> Wait {
        let inner = &*self.0;
        let ready = inner.tasks.ready(TaskClass::Serve) + inner.tasks.ready(TaskClass::Background);
        if ready > 0 || inner.loop_state.has_yielded() || inner.kernel.has_reaped() {
            return Wait::No;
        }
        match inner.timers.next() {
            None => Wait::Event,
            Some(due) if due <= now => Wait::No,
            Some(due) => Wait::AtMost(due.since(now)),
        }
    }

    /// Busy-polls for events for up to the configured spin time. Returns true if an event arrived.
    fn spin(&self, wait: Wait, started_at: Nanos) -> bool {
        let most = match wait {
            Wait::AtMost(time) => time.min(self.0.spin),
            Wait::Event => self.0.spin,
            Wait::No => Duration::ZERO,
        };
        while !most.is_zero() {
            if self.0.kernel.has_events() || self.0.loop_waker().is_notified() {
                return true;
            }
            if clock::now().since(started_at) >= most {
                break;
            }
            std::hint::spin_loop();
        }
        false
    }

    #[inline]
    fn drain_cross_thread_wakeups(&self) {
        if self.0.loop_waker().is_notified() {
            self.take_cross_thread_wakeups();
        }
    }

    #[inline(never)]
    fn take_cross_thread_wakeups(&self) {
        let mut called = self.0.loop_state.cross_thread_wakeups.borrow_mut();
        self.0.loop_waker().take(&mut called);
        called.drain(..).for_each(|id| self.0.tasks.wake(id));
    }

    /// Wakes the task as described for [`crate::World::yield_until_idle`].
    pub(super) fn wake_when_idle(&self, waker: &Waker) {
        self.0.loop_state.idle_waiters.borrow_mut().push_back(waker.clone());
    }

    /// Wakes the task after the ready tasks have run and I/O has been polled.
    pub(super) fn wake_after_poll(&self, waker: &Waker) {
        self.0.loop_state.yielded.borrow_mut().push(waker.clone());
    }
}

/// Tracks event loop lag as the longest wait in each window of a few milliseconds. Nothing is
/// recorded while the shard sleeps.
#[derive(Default)]
pub(crate) struct Lag {
    pub(super) all: LagHistogram,
    since: Cell<Nanos>,
    longest: Cell<Duration>,
}

const WINDOW: Duration = Duration::from_millis(5);

impl Lag {
    pub(super) fn record(&self, now: Nanos, waited: Duration) {
        self.longest.set(self.longest.get().max(waited));
        if exceeds(self.since.get(), now, WINDOW) {
            self.all.record(now, self.longest.take());
            self.since.set(now);
        }
    }
}
