//! Task notification, similar to a condition variable.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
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
    waiters: RefCell<VecDeque<Rc<Waiter>>>,
    /// A finished waiter, kept for reuse to avoid an allocation.
    spare: Cell<Option<Rc<Waiter>>>,
}

struct Waiter {
    waker: RefCell<Waker>,
    notified: Cell<bool>,
}

impl Waiter {
    fn new(waker: &Waker) -> Self {
        Self { waker: RefCell::new(waker.clone()), notified: Cell::new(false) }
    }

    fn notify(&self) {
        self.notified.set(true);
        self.waker.borrow().wake_by_ref();
    }
}

impl Notify {
    /// Creates a `Notify` with no waiters and no stored permit.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a future that completes at the next notification after this call.
    pub fn notified(&self) -> Notified<'_> {
        Notified { notify: self, generation: self.generation.get(), waiter: None }
    }

    /// Wakes the oldest waiter. If there is none, the next wait completes immediately.
    pub fn notify_one(&self) {
        let first = self.waiters.borrow_mut().pop_front();
        match first {
            Some(waiter) => waiter.notify(),
            None => self.permit.set(true),
        }
    }

    /// Wakes all current waiters. Does not store a permit.
    pub fn notify_all(&self) {
        self.generation.set(self.generation.get().wrapping_add(1));
        if self.waiters.borrow().is_empty() {
            return;
        }
        // Take the queue first: a waker may run arbitrary code that re-enters this `Notify`.
        let mut waiters = std::mem::take(&mut *self.waiters.borrow_mut());
        while let Some(waiter) = waiters.pop_front() {
            waiter.notify();
        }
        // The same tasks usually wait again, so reuse the allocation.
        let mut next = self.waiters.borrow_mut();
        if next.capacity() == 0 && waiters.capacity() <= RETAINED_CAPACITY_MAX {
            *next = waiters;
        }
    }

    /// Number of registered waiters.
    pub fn waiting(&self) -> usize {
        self.waiters.borrow().len()
    }
}

/// A future that waits for a notification. Cancel safe: if it is dropped after receiving a
/// `notify_one`, the notification passes to the next waiter.
#[must_use = "a future does nothing until awaited"]
pub struct Notified<'a> {
    notify: &'a Notify,
    generation: u64,
    waiter: Option<Rc<Waiter>>,
}

impl Notified<'_> {
    /// Completes the wait and keeps the waiter for reuse.
    fn end(&mut self) {
        let only_ours = |waiter: &Rc<Waiter>| Rc::strong_count(waiter) == 1;
        if let Some(waiter) = self.waiter.take().filter(only_ours) {
            // Clear the waker so that the spare waiter does not keep a finished task alive.
            waiter.waker.replace(Waker::noop().clone());
            waiter.notified.set(false);
            self.notify.spare.set(Some(waiter));
        }
    }
}

impl Future for Notified<'_> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.generation != self.notify.generation.get() {
            self.end();
            return Poll::Ready(());
        }
        match &self.waiter {
            Some(waiter) if waiter.notified.get() => {
                self.end();
                return Poll::Ready(());
            }
            Some(waiter) => waiter.waker.borrow_mut().clone_from(context.waker()),
            None => {
                if self.notify.permit.take() {
                    return Poll::Ready(());
                }
                let waiter = match self.notify.spare.take() {
                    Some(waiter) => {
                        waiter.waker.borrow_mut().clone_from(context.waker());
                        waiter
                    }
                    None => Rc::new(Waiter::new(context.waker())),
                };
                self.notify.waiters.borrow_mut().push_back(waiter.clone());
                self.waiter = Some(waiter);
            }
        }
        Poll::Pending
    }
}

impl Drop for Notified<'_> {
    fn drop(&mut self) {
        let Some(waiter) = self.waiter.take() else { return };
        if !waiter.notified.get() {
            self.notify.waiters.borrow_mut().retain(|other| !Rc::ptr_eq(other, &waiter));
        } else if self.generation == self.notify.generation.get() {
            // This future received a `notify_one` but was not polled again, so pass it on.
            self.notify.notify_one();
        }
    }
}
