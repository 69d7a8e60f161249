//! Timers. Only the earliest deadline is passed to the kernel, as the event loop's sleep timeout.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use super::clock;
use crate::Nanos;

/// Pending timers, ordered by deadline and then by creation.
#[derive(Default)]
pub(crate) struct Timers {
    waiting: RefCell<BTreeMap<(Nanos, u64), Waker>>,
    /// The first deadline in `waiting`, which the event loop reads twice per round.
    earliest: Cell<Option<Nanos>>,
    count: Cell<u64>,
}

impl Timers {
    /// Completes at `deadline`. Always yields at least once, so that a loop over it cannot starve
    /// other tasks.
    pub(super) fn until(&self, deadline: Nanos) -> Sleep<'_> {
        Sleep { timers: self, deadline, key: None }
    }

    /// The earliest deadline.
    pub(super) fn next(&self) -> Option<Nanos> {
        self.earliest.get()
    }

    fn update_earliest(&self, waiting: &BTreeMap<(Nanos, u64), Waker>) {
        self.earliest.set(waiting.first_key_value().map(|((deadline, _), _)| *deadline));
    }

    /// Wakes all expired timers and returns how late the earliest one was.
    pub(super) fn expire(&self, now: Nanos) -> Option<std::time::Duration> {
        let first = self.next().filter(|first| *first <= now)?;
        self.wake_expired(now);
        Some(now.since(first))
    }

    #[inline(never)]
    fn wake_expired(&self, now: Nanos) {
        loop {
            let mut waiting = self.waiting.borrow_mut();
            let Some(entry) = waiting.first_entry().filter(|entry| entry.key().0 <= now) else {
                return self.update_earliest(&waiting);
            };
            let waker = entry.remove();
            drop(waiting);
            waker.wake();
        }
    }
}

/// A future that completes at a deadline. Dropping it cancels the timer.
pub(crate) struct Sleep<'a> {
    timers: &'a Timers,
    deadline: Nanos,
    key: Option<(Nanos, u64)>,
}

impl Future for Sleep<'_> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut waiting = self.timers.waiting.borrow_mut();
        let Some(key) = self.key else {
            let key = (self.deadline, self.timers.count.get());
            self.timers.count.set(key.1 + 1);
            waiting.insert(key, context.waker().clone());
            self.timers.update_earliest(&waiting);
            drop(waiting);
            self.key = Some(key);
            return Poll::Pending;
        };
        match waiting.get_mut(&key) {
            Some(waker) => {
                waker.clone_from(context.waker());
                Poll::Pending
            }
            None => {
                debug_assert!(clock::now() >= self.deadline, "a timer never fires early");
                Poll::Ready(())
            }
        }
    }
}

impl Drop for Sleep<'_> {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            let mut waiting = self.timers.waiting.borrow_mut();
            waiting.remove(&key);
            self.timers.update_earliest(&waiting);
        }
    }
}
