//! Task notification, similar to a condition variable.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

/// Maximum capacity of the waiter queue that is kept for reuse after `notify_all`.
const RETAINED_CAPACITY_MAX: usize = 64;

/// Lets tasks wait for a notification that some state has changed.
///
/// [`Notify::notify_all`] wakes every [`Notified`] created before the call, even if it was never
/// polled, so creating the future, checking the state and then awaiting loses no wake-up.
/// [`Notify::notify_one`] wakes the oldest waiter, or stores a single permit for the next one.
#[derive(Default)]
pub struct Notify {
    /// Incremented by every `notify_all`.
    generation: Cell<u64>,
    /// Set by a `notify_one` that found no waiter.
    permit: Cell<bool>,
    /// The waiters that have not been notified, by ascending ticket. A cancelled waiter leaves
    /// `None`, because removal from the middle takes linear time. The first is never `None`.
    waiters: RefCell<VecDeque<(u64, Option<Waker>)>>,
    /// The number of `None` entries in `waiters`.
    cancelled: Cell<usize>,
    next_ticket: Cell<u64>,
}

impl Notify {
    /// Creates a `Notify` with no waiters and no stored permit.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a future that completes at the next notification after this call.
    #[inline]
    pub fn notified(&self) -> Notified<'_> {
        Notified { notify: self, generation: self.generation.get(), ticket: None }
    }

    /// Wakes the oldest waiter. If there is none, the next wait completes immediately.
    pub fn notify_one(&self) {
        let first = self.waiters.borrow_mut().pop_front();
        self.remove_cancelled();
        match first.and_then(|(_, waker)| waker) {
            Some(waker) => waker.wake(),
            None => self.permit.set(true),
        }
    }

    /// Wakes all current waiters. Does not store a permit.
    #[inline]
    pub fn notify_all(&self) {
        self.generation.set(self.generation.get().wrapping_add(1));
        if !self.waiters.borrow().is_empty() {
            self.wake_all();
        }
    }

    fn wake_all(&self) {
        // Take the queue first: a waker may run arbitrary code that re-enters this `Notify`.
        let mut waiters = self.waiters.take();
        self.cancelled.set(0);
        while let Some((_, waker)) = waiters.pop_front() {
            if let Some(waker) = waker {
                waker.wake();
            }
        }
        // The same tasks usually wait again, so reuse the allocation.
        let mut next = self.waiters.borrow_mut();
        if next.capacity() == 0 && waiters.capacity() <= RETAINED_CAPACITY_MAX {
            std::mem::swap(&mut *next, &mut waiters);
        }
    }

    /// Number of registered waiters.
    #[inline]
    pub fn waiting(&self) -> usize {
        self.waiters.borrow().len() - self.cancelled.get()
    }

    /// Removes the cancelled waiters at the front, or all of them once they are the majority.
    fn remove_cancelled(&self) {
        let mut waiters = self.waiters.borrow_mut();
        while waiters.pop_front_if(|(_, waker)| waker.is_none()).is_some() {
            self.cancelled.set(self.cancelled.get() - 1);
        }
        if self.cancelled.get() > waiters.len() / 2 {
            waiters.retain(|(_, waker)| waker.is_some());
            self.cancelled.set(0);
        }
    }

    /// The index of a waiter in the queue, or `None` if it has been notified.
    fn position(&self, ticket: u64) -> Option<usize> {
        let waiters = self.waiters.borrow();
        if waiters.front()?.0 > ticket {
            return None;
        }
        waiters.binary_search_by_key(&ticket, |(ticket, _)| *ticket).ok()
    }
}

/// A future that waits for a notification. Cancel safe: if it is dropped after receiving a
/// `notify_one`, the notification passes to the next waiter.
#[must_use = "a future does nothing until awaited"]
pub struct Notified<'a> {
    notify: &'a Notify,
    generation: u64,
    /// Identifies the waiter in the queue, from the first poll on.
    ticket: Option<u64>,
}

impl Notified<'_> {
    #[inline]
    fn has_seen_notify_all(&self) -> bool {
        self.generation != self.notify.generation.get()
    }

    /// Polls a future that no `notify_all` has completed.
    fn poll_queue(&mut self, waker: &Waker) -> Poll<()> {
        let notify = self.notify;
        match self.ticket.map(|ticket| notify.position(ticket)) {
            Some(Some(at)) => {
                if let Some(stored) = &mut notify.waiters.borrow_mut()[at].1 {
                    stored.clone_from(waker);
                }
            }
            Some(None) => {
                self.ticket = None;
                return Poll::Ready(());
            }
            None if notify.permit.take() => return Poll::Ready(()),
            None => {
                let ticket = notify.next_ticket.replace(notify.next_ticket.get() + 1);
                notify.waiters.borrow_mut().push_back((ticket, Some(waker.clone())));
                self.ticket = Some(ticket);
            }
        }
        Poll::Pending
    }

    fn cancel(&self, ticket: u64) {
        let notify = self.notify;
        // Without a position, this future received a `notify_one` that it must pass on.
        let Some(at) = notify.position(ticket) else { return notify.notify_one() };
        let _waker = notify.waiters.borrow_mut()[at].1.take();
        notify.cancelled.set(notify.cancelled.get() + 1);
        notify.remove_cancelled();
    }
}

impl Future for Notified<'_> {
    type Output = ();

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.has_seen_notify_all() { Poll::Ready(()) } else { self.poll_queue(context.waker()) }
    }
}

impl Drop for Notified<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.filter(|_| !self.has_seen_notify_all()) {
            self.cancel(ticket);
        }
    }
}
