//! The loop of a shard: run who is ready, visit the kernel, again.
//!
//! ```text
//!   ┌─▶ tasks ready at the round's start run, each once
//!   │   the kernel is visited: at most one system call (two by epoll), which submits what they
//!   │     asked for, takes what has completed, and sleeps if nobody is ready (until the next timer)
//!   └── completions, timers and other threads make tasks ready
//! ```

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::kernel::Wait;
use super::task::{self, Next, TaskId, Tasks, poll_task};
use super::{World, clock};
use crate::lag::LagHistogram;
use crate::{Nanos, TaskClass};

/// A round is cut short after this long, so that events wait no longer for tasks that are many.
const ROUND_MAX: Duration = Duration::from_micros(500);
/// While tasks are ready the kernel is entered no more often than this: one thing leads to another,
/// and what they all ask for is submitted at once.
const ENTER_EVERY: Duration = Duration::from_micros(50);
/// How many tasks run between two looks at the clock.
const LOOK_EVERY: usize = 8;
/// A task that has run this long lets others run if it asks.
const TURN_AFTER: Duration = Duration::from_micros(200);
/// However busy the others are, one of those who give way goes on after this long.
const GIVE_WAY_MAX: Duration = Duration::from_micros(300);
/// While others are busy, background tasks get one part in this many of the time they take.
const BACKGROUND_SHARE: i64 = 9;
/// What background tasks may save up, and owe, in nanoseconds.
const CREDIT_MAX: i64 = 5_000_000;
const DEBT_MAX: i64 = 50_000_000;

/// What the loop keeps between rounds.
#[derive(Default)]
pub(crate) struct Rounds {
    /// Who comes back after the kernel was visited.
    turns: RefCell<Vec<Waker>>,
    /// Who gives way, in line, and when one of them last went on.
    giving_way: RefCell<VecDeque<Waker>>,
    went_on: Cell<Nanos>,
    /// When the kernel was last asked for events: since then they may have waited.
    visited: Cell<Nanos>,
    /// When the round began.
    begun: Cell<Nanos>,
    /// Nanoseconds that background tasks may take from the others; negative if they took too many.
    credit: Cell<i64>,
    /// Tasks that other threads woke.
    called: RefCell<Vec<TaskId>>,
    pub(super) lag: Lag,
}

impl Rounds {
    pub(super) fn should_turn(&self) -> bool {
        clock::now().since(self.visited.get()) > TURN_AFTER
    }
}

/// Runs `main` and the shard's other tasks until `main` ends. The others are then dropped.
pub(super) fn run<F: Future>(world: &World, main: F) -> F::Output {
    let _entered = Entered::new(world);
    let mut main = pin!(main);
    let now = clock::now();
    world.0.rounds.visited.set(now);
    world.0.rounds.begun.set(now);
    loop {
        if let Some(value) = world.round(main.as_mut()) {
            return value;
        }
        world.visit();
    }
}

/// Makes this the engine of its thread; at the end, in whichever way it comes, drops the tasks and
/// waits until neither the kernel nor another thread uses anything of theirs.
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
        inner.kernel.settle();
        task::enter(self.before.take());
    }
}

impl World {
    /// Runs those who are ready now; returns what `main` returns.
    fn round<T>(&self, mut main: Pin<&mut dyn Future<Output = T>>) -> Option<T> {
        let inner = &*self.0;
        let (tasks, rounds) = (&inner.tasks, &inner.rounds);
        let begun = rounds.begun.get();
        let ready = tasks.ready(TaskClass::Serve);
        for count in 1..=ready {
            match tasks.next(TaskClass::Serve) {
                Some(Next::Task(id, task)) => tasks.run(id, task),
                Some(Next::Main(id)) => {
                    let waker = id.waker();
                    let outcome = poll_task(main.as_mut(), &mut Context::from_waker(&waker));
                    if let Poll::Ready(value) = outcome {
                        return Some(value);
                    }
                }
                None => break,
            }
            if count % LOOK_EVERY == 0 && clock::now().since(begun) > ROUND_MAX {
                break;
            }
        }
        if tasks.ready(TaskClass::Background) > 0 {
            self.background_round(ready == 0);
        }
        None
    }

    /// Runs a background task if nobody else wants to run, or if it is their turn.
    fn background_round(&self, quiet: bool) {
        let (tasks, rounds) = (&self.0.tasks, &self.0.rounds);
        let begun = clock::now();
        let nanos = |from: Nanos, to: Nanos| to.since(from).as_nanos() as i64;
        let earned = nanos(rounds.begun.get(), begun) / BACKGROUND_SHARE;
        let credit = (rounds.credit.get() + earned).min(CREDIT_MAX);
        rounds.credit.set(credit);
        if !quiet && credit <= 0 {
            return;
        }
        if let Some(Next::Task(id, task)) = tasks.next(TaskClass::Background) {
            tasks.run(id, task);
        }
        if !quiet {
            rounds.credit.set((credit - nanos(begun, clock::now())).max(-DEBT_MAX));
        }
    }

    /// Visits the kernel, and makes those ready whom it, the clock or another thread tells to be.
    fn visit(&self) {
        let inner = &*self.0;
        let rounds = &inner.rounds;
        self.take_calls();
        let mut now = clock::now();
        let waited = now.since(rounds.visited.get());
        let wait = self.wait(now);
        let turns = rounds.turns.take();
        if wait == Wait::No && turns.is_empty() && waited < ENTER_EVERY {
            inner.kernel.reap();
        } else {
            rounds.lag.note(now, waited);
            let sleeps = wait != Wait::No && !self.spin(wait, now) && inner.remote().sleep();
            if sleeps {
                inner.kernel.poll_calls(inner.remote().event());
            }
            inner.kernel.enter(if sleeps { wait } else { Wait::No });
            if wait != Wait::No {
                inner.remote().awake();
                now = clock::now();
            }
            rounds.visited.set(now);
        }
        inner.kernel.dispatch();
        if let Some(late) = inner.timers.expire(now) {
            rounds.lag.note(now, late);
        }
        turns.into_iter().for_each(Waker::wake);
        self.end_giving_way(now);
        rounds.begun.set(now);
    }

    /// Lets the first of those who give way go on, if nobody else is ready or it is time.
    fn end_giving_way(&self, now: Nanos) {
        let rounds = &self.0.rounds;
        let may = |_: &mut Waker| {
            self.0.tasks.ready(TaskClass::Serve) == 0
                || now.since(rounds.went_on.get()) >= GIVE_WAY_MAX
        };
        let first = rounds.giving_way.borrow_mut().pop_front_if(may);
        if let Some(waker) = first {
            rounds.went_on.set(now);
            waker.wake();
        }
    }

    /// How long there is nothing to do but to wait.
    fn wait(&self, now: Nanos) -> Wait {
        let inner = &*self.0;
        let ready = inner.tasks.ready(TaskClass::Serve) + inner.tasks.ready(TaskClass::Background);
        let in_line = inner.rounds.turns.borrow().len() + inner.rounds.giving_way.borrow().len();
        if ready + in_line > 0 || inner.kernel.has_reaped() {
            return Wait::No;
        }
        match inner.timers.next() {
            None => Wait::Event,
            Some(due) if due <= now => Wait::No,
            Some(due) => Wait::AtMost(due.since(now)),
        }
    }

    /// Looks for events without sleeping, for as long as the configuration says; true if one came.
    fn spin(&self, wait: Wait, begun: Nanos) -> bool {
        let most = match wait {
            Wait::AtMost(time) => time.min(self.0.spin),
            Wait::Event => self.0.spin,
            Wait::No => Duration::ZERO,
        };
        while !most.is_zero() {
            if self.0.kernel.has_events() || self.0.remote().is_called() {
                return true;
            }
            if clock::now().since(begun) >= most {
                break;
            }
            std::hint::spin_loop();
        }
        false
    }

    fn take_calls(&self) {
        if self.0.remote().is_called() {
            let mut called = self.0.rounds.called.borrow_mut();
            self.0.remote().take(&mut called);
            called.drain(..).for_each(|id| self.0.tasks.wake(id));
        }
    }

    /// Comes back as [`crate::World::give_way`] says.
    pub(super) fn wake_in_a_lull(&self, waker: &Waker) {
        self.0.rounds.giving_way.borrow_mut().push_back(waker.clone());
    }

    /// Comes back when the kernel has been visited and everybody who was ready has run.
    pub(super) fn wake_after_visit(&self, waker: &Waker) {
        self.0.rounds.turns.borrow_mut().push(waker.clone());
    }
}

/// How long events have to wait for the shard: the longest wait of every few milliseconds in which
/// it did anything. A shard that sleeps measures nothing.
#[derive(Default)]
pub(crate) struct Lag {
    pub(super) all: LagHistogram,
    since: Cell<Nanos>,
    longest: Cell<Duration>,
}

const WINDOW: Duration = Duration::from_millis(5);

impl Lag {
    fn note(&self, now: Nanos, waited: Duration) {
        self.longest.set(self.longest.get().max(waited));
        if now.since(self.since.get()) >= WINDOW {
            self.all.record(self.longest.take());
            self.since.set(now);
        }
    }
}
