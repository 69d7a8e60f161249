//! Gives glommio's tasks the scheduling that [`crate::World`] documents.
//!
//! A *round* is the time between two polls of glommio's reactor. The reactor neither submits nor
//! reaps I/O while a task is ready, so a task that yields must really wait: it is woken when the
//! next round begins. The same happens to a task that is ready again in a round that has lasted too
//! long, and to a background task that has used its share.
//!
//! The first task that runs in a round begins it. The *driver* is an empty task that the reactor
//! wakes when a round is needed for a yield or a timer.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use glommio::channels::shared_channel;
use glommio::timer::Timer;

use super::tasks::{Cancel, cancellable};
use crate::real::engine::{BACKGROUND_SHARE, CREDIT_MAX, DEBT_MAX, ROUND_MAX};
use crate::real::task::{BoxedTask, poll_task};
use crate::real::{World, clock};
use crate::{Nanos, TaskClass};

/// Delay of an alarm's second timer. If the kernel's timeout expires just as glommio cancels it,
/// glommio takes the completion for a preemption and can sleep although tasks are ready.
const BACKSTOP: Duration = Duration::from_millis(5);

pub(super) struct Rounds {
    world: World,
    number: Cell<u64>,
    /// The last round in which a serving task ran.
    last_served: Cell<u64>,
    /// When the most recent poll of a task ended.
    busy_until: Cell<Nanos>,
    driver: Cell<Option<Cancel>>,
    driver_waker: OnceCell<Waker>,
    /// Whether the next reactor poll wakes the driver.
    is_round_requested: Cell<bool>,
    /// Never completes. Polling it makes the next reactor poll wake the caller.
    reactor_poll: RefCell<BoxedTask>,
    alarm: RefCell<Option<Alarm>>,
}

/// glommio timers for the earliest deadline only: glommio scans all its timers in every reactor
/// poll, and registers a timer again each time it is polled.
struct Alarm {
    deadline: Nanos,
    _timers: [Timer; 2],
}

impl Rounds {
    pub(super) fn start(world: &World) -> Rc<Self> {
        // The reactor wakes a task that waits for a channel's peer in every poll, and does not
        // sleep meanwhile. This channel's sender never connects.
        let (sender, receiver) = shared_channel::new_bounded::<()>(1);
        let reactor_poll = Box::pin(async move {
            let _sender = sender;
            receiver.connect().await;
        });
        let now = clock::now();
        world.0.loop_state.polled_at.set(now);
        let rounds = Rc::new(Self {
            world: world.clone(),
            number: Cell::new(0),
            last_served: Cell::new(0),
            busy_until: Cell::new(now),
            driver: Cell::new(None),
            driver_waker: OnceCell::new(),
            is_round_requested: Cell::new(false),
            reactor_poll: RefCell::new(reactor_poll),
            alarm: RefCell::default(),
        });
        let driven = rounds.clone();
        let (cancel, driver) = cancellable(poll_fn(move |context| {
            driven.driver_waker.get_or_init(|| context.waker().clone());
            driven.drive();
            Poll::Pending
        }));
        rounds.driver.set(Some(cancel));
        // `spawn_local` polls the driver at once, which stores its waker.
        drop(glommio::spawn_local(driver).detach());
        rounds
    }

    /// Ends the driver, and waits for one reactor poll, which submits the last cancellations.
    pub(super) async fn stop(&self) {
        self.alarm.take();
        self.driver.take();
        self.world.yield_with(|_, waker| self.wake_after_reactor_poll(waker)).await;
    }

    pub(super) fn number(&self) -> u64 {
        self.number.get()
    }

    /// Polls `task`, or defers it to the next round. `last_round` is the round of its last poll.
    pub(super) fn poll_task<T>(
        &self,
        class: TaskClass,
        last_round: &mut u64,
        task: Pin<&mut dyn Future<Output = T>>,
        context: &mut Context<'_>,
    ) -> Poll<T> {
        let state = &self.world.0.loop_state;
        let started_at = self.enter(false);
        let round = self.number.get();
        let is_overrun =
            *last_round == round && started_at.since(state.polled_at.get()) > ROUND_MAX;
        // glommio's shares only order the task queues within a round, so they limit nothing here.
        let is_charged = class == TaskClass::Background && round <= self.last_served.get() + 1;
        if is_overrun || (is_charged && state.credit.get() <= 0) {
            self.world.wake_after_poll(context.waker());
            self.leave(started_at);
            return Poll::Pending;
        }
        *last_round = round;
        let outcome = poll_task(task, context);
        let now = clock::now();
        let used = now.since(started_at).as_nanos() as i64;
        if class == TaskClass::Serve {
            self.last_served.set(round);
            state.credit.update(|credit| (credit + used / BACKGROUND_SHARE).min(CREDIT_MAX));
        } else if is_charged {
            state.credit.update(|credit| (credit - used).max(-DEBT_MAX));
        }
        self.leave(now);
        outcome
    }

    /// Polls an I/O operation, which is never deferred.
    pub(super) fn poll_operation(
        &self,
        operation: Pin<&mut dyn Future<Output = ()>>,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        self.enter(false);
        let outcome = operation.poll(context);
        self.leave(clock::now());
        outcome
    }

    fn drive(&self) {
        let now = self.enter(true);
        self.is_round_requested.set(false);
        self.alarm.borrow_mut().take_if(|alarm| alarm.deadline <= now);
        self.leave(now);
    }

    /// Begins a round if the reactor has been polled since the last call. Returns the time.
    fn enter(&self, is_driver: bool) -> Nanos {
        let now = clock::now();
        // The executor adds to this statistic once per reactor poll, and reading it resets it.
        if glommio::executor().executor_stats().total_runtime().is_zero() {
            return now;
        }
        let state = &self.world.0.loop_state;
        self.number.update(|number| number + 1);
        state.lag.record(now, self.busy_until.get().since(state.polled_at.replace(now)));
        let late = self.world.0.timers.expire(now);
        if let Some(late) = late {
            state.lag.record(now, late);
        }
        let yielded = state.yielded.take();
        // Completions are queued ahead of the driver, so there were none if the driver runs first.
        let is_idle = is_driver && late.is_none() && yielded.is_empty();
        yielded.into_iter().for_each(Waker::wake);
        self.world.resume_idle_waiter(now, || is_idle);
        now
    }

    /// Arranges for the driver to be woken for the yields and timers that now exist.
    fn leave(&self, now: Nanos) {
        self.busy_until.set(now);
        let driver = self.driver_waker.get().expect("the driver runs first");
        let is_needed = self.world.0.loop_state.has_yielded() || !self.set_alarm(now, driver);
        if is_needed && !self.is_round_requested.replace(true) {
            self.wake_after_reactor_poll(driver);
        }
    }

    /// Sets the alarm to the earliest deadline, unless it is set earlier. Returns false if that
    /// deadline has passed.
    fn set_alarm(&self, now: Nanos, driver: &Waker) -> bool {
        let Some(deadline) = self.world.0.timers.next() else { return true };
        let mut alarm = self.alarm.borrow_mut();
        if alarm.as_ref().is_some_and(|alarm| alarm.deadline <= deadline) {
            return true;
        }
        let wait = deadline.since(now);
        let mut timers = [wait, wait + BACKSTOP].map(Timer::new);
        let context = &mut Context::from_waker(driver);
        let is_set = timers.iter_mut().all(|timer| Pin::new(timer).poll(context).is_pending());
        *alarm = is_set.then(|| Alarm { deadline, _timers: timers });
        is_set
    }

    fn wake_after_reactor_poll(&self, waker: &Waker) {
        let poll = self.reactor_poll.borrow_mut().as_mut().poll(&mut Context::from_waker(waker));
        debug_assert!(poll.is_pending(), "the channel's sender never connects");
    }
}
