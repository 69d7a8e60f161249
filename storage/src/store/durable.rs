//! From written to durable: groups come back in any order and count in theirs.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use runtime::{Nanos, TaskClass};

use crate::error::Fenced;
use crate::log::Log;
use crate::store::Inner;
use crate::store::stats::add;

/// A disk that keeps up has written a group by then.
const GROUP_TIME_USUAL: Duration = Duration::from_millis(10);

/// A group on its way to the disk.
pub(crate) struct Flying {
    pub(crate) sequence: u64,
    pub(crate) since: Nanos,
    /// Where it ends in the journal.
    pub(crate) end: u64,
    /// Of records and entries, whichever way they go.
    pub(crate) bytes: usize,
    pub(crate) done: bool,
    pub(crate) runs: Vec<FlyingRun>,
}

/// What becomes durable with a group.
pub(crate) struct FlyingRun {
    pub(crate) log: Log,
    pub(crate) segment: i64,
    pub(crate) to: u32,
    pub(crate) next: i64,
}

impl Inner {
    /// Whether the disk has more to do than it can, so that those who write wait for it.
    pub(crate) fn disk_is_slow(&self) -> bool {
        let flight = self.journal.flight.borrow();
        let waits = flight.front().map(|it| self.world.now().since(it.since));
        waits.is_some_and(|waits| waits.max(self.durability.group_took.get()) > GROUP_TIME_USUAL)
    }

    /// A group and all extents it names are on disk.
    pub(crate) fn group_done(self: &Rc<Self>, sequence: u64) {
        let now = self.world.now();
        if let Some(flying) =
            self.journal.flight.borrow_mut().iter_mut().find(|it| it.sequence == sequence)
        {
            flying.done = true;
            let took = now.since(flying.since);
            self.catch_up.group_landed(now, flying.bytes);
            self.durability.group_took.set(took);
            add(&self.counters.group_nanos, took.as_nanos() as u64);
        }
        let mut landed = Vec::new();
        while let Some(flying) = self.journal.flight.borrow_mut().pop_front_if(|it| it.done) {
            landed.push(flying);
        }
        let Some(last) = landed.last() else { return };
        let follows = last.sequence == self.durability.durable_sequence.get() + landed.len() as u64;
        debug_assert!(follows, "group {} is durable before one that precedes it", last.sequence);
        self.durability.durable_sequence.set(last.sequence);
        self.durability.durable_position.set(last.end);
        for run in landed.iter().flat_map(|it| &it.runs) {
            run.log.became_durable(run.segment, run.to, run.next);
        }
        self.wake_waiting(self.durability.durable_sequence.get());
        self.memory.landed.notify_all();
        if self.journal.gathers.borrow().front().is_some() {
            self.journal.wake_writer.notify_one();
        }
        self.mark_idle();
    }

    fn wake_waiting(&self, upto: u64) {
        loop {
            let wakers = {
                let mut waiting = self.durability.waiting.borrow_mut();
                match waiting.front() {
                    Some((sequence, _)) if *sequence <= upto => waiting.pop_front(),
                    _ => None,
                }
            };
            let Some((_, wakers)) = wakers else { return };
            wakers.into_iter().for_each(std::task::Waker::wake);
        }
    }

    /// Waits until the journal says of everything that is durable that it is. Files whose removal
    /// was decided in a group go only then: replay takes an extent that is not there for one that
    /// was never written, unless a later group says that it was, and ends the chain at its group.
    pub(crate) async fn settled(&self) -> Result<(), Fenced> {
        let sequence = self.journal.gathers.borrow_mut().add_marker(self.config.tuning.group_bytes);
        self.journal.wake_writer.notify_one();
        self.durable(sequence).await
    }

    /// Waits for a group.
    pub(crate) async fn durable(&self, sequence: u64) -> Result<(), Fenced> {
        poll_fn(|context| {
            if self.durability.durable_sequence.get() >= sequence {
                return Poll::Ready(Ok(()));
            }
            if self.ends() {
                return Poll::Ready(Err(Fenced));
            }
            let mut waiting = self.durability.waiting.borrow_mut();
            let at = waiting.partition_point(|(it, _)| *it < sequence);
            let waker = context.waker().clone();
            match waiting.get_mut(at) {
                Some((it, wakers)) if *it == sequence => wakers.push(waker),
                _ => waiting.insert(at, (sequence, vec![waker])),
            }
            Poll::Pending
        })
        .await
    }

    /// If the journal has fallen idle and its last group said something, an empty group follows
    /// soon: it says that everything before it is durable, so that a crash leaves no doubt.
    fn mark_idle(self: &Rc<Self>) {
        let idle = self.journal.flight.borrow().is_empty()
            && self.journal.gathers.borrow().front().is_none();
        if !idle
            || !self.journal.last_group_said_something.get()
            || self.journal.marker_due.replace(true)
        {
            return;
        }
        let (weak, world) = (Rc::downgrade(self), self.world.clone());
        let wait = Duration::from_millis(self.config.tuning.marker_ms);
        self.world.spawn(TaskClass::Serve, async move {
            world.sleep(wait).await;
            let Some(inner) = weak.upgrade() else { return };
            inner.journal.marker_due.set(false);
            let idle = inner.journal.flight.borrow().is_empty()
                && inner.journal.gathers.borrow().front().is_none();
            if inner.refuses() || inner.ends() || !inner.journal.last_group_said_something.get() {
                return;
            }
            if idle {
                inner.journal.gathers.borrow_mut().add_marker(inner.config.tuning.group_bytes);
                inner.journal.wake_writer.notify_one();
            }
        });
    }
}
