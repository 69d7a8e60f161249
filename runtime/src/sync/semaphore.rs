//! A semaphore for limiting resources such as bytes or writes in flight.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// A fair counting semaphore: units are granted in request order.
#[derive(Clone)]
pub struct Semaphore(Rc<Shared>);

struct Shared {
    total: u64,
    free: Cell<u64>,
    waiters: RefCell<VecDeque<Rc<Waiter>>>,
}

struct Waiter {
    wanted: u64,
    granted: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

/// Units acquired from a [`Semaphore`]. They are released on drop.
pub struct Permit {
    shared: Rc<Shared>,
    units: u64,
}

impl Semaphore {
    /// Creates a semaphore with `total` available units.
    pub fn new(total: u64) -> Self {
        Self(Rc::new(Shared { total, free: Cell::new(total), waiters: RefCell::default() }))
    }

    /// Acquires `units` without waiting. Returns `None` if too few are available or other tasks are
    /// waiting. Requests are capped at the total, so that an oversized request runs alone instead
    /// of never.
    pub fn try_acquire(&self, units: u64) -> Option<Permit> {
        let units = units.min(self.0.total);
        if !self.0.waiters.borrow().is_empty() || self.0.free.get() < units {
            return None;
        }
        self.0.free.set(self.0.free.get() - units);
        Some(Permit { shared: self.0.clone(), units })
    }

    /// Acquires `units`, waiting in FIFO order. Requests are capped at the total.
    pub async fn acquire(&self, units: u64) -> Permit {
        if let Some(permit) = self.try_acquire(units) {
            return permit;
        }
        let units = units.min(self.0.total);
        let waiter =
            Rc::new(Waiter { wanted: units, granted: Cell::new(false), waker: RefCell::new(None) });
        self.0.waiters.borrow_mut().push_back(waiter.clone());
        let mut guard = WaitGuard { shared: &self.0, waiter: Some(waiter) };
        poll_fn(|context| {
            let waiter = guard.waiter.as_ref().expect("the waiter is only cleared below");
            if waiter.granted.get() {
                return Poll::Ready(());
            }
            *waiter.waker.borrow_mut() = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
        guard.waiter = None;
        Permit { shared: self.0.clone(), units }
    }

    /// Number of available units.
    pub fn free(&self) -> u64 {
        self.0.free.get()
    }
    /// Total number of units.
    pub fn total(&self) -> u64 {
        self.0.total
    }
}

impl Shared {
    fn release(&self, units: u64) {
        self.free.set(self.free.get() + units);
        self.grant_waiters();
    }

    /// Grants units to waiters from the front of the queue while enough are available.
    fn grant_waiters(&self) {
        loop {
            let first = {
                let mut waiters = self.waiters.borrow_mut();
                match waiters.front() {
                    Some(first) if first.wanted <= self.free.get() => waiters.pop_front(),
                    _ => None,
                }
            };
            let Some(first) = first else { return };
            self.free.set(self.free.get() - first.wanted);
            first.granted.set(true);
            let waker = first.waker.borrow_mut().take();
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }
}

/// Guard for a queued `acquire`. On cancellation it leaves the queue, or releases the units if they
/// were already granted.
struct WaitGuard<'a> {
    shared: &'a Rc<Shared>,
    waiter: Option<Rc<Waiter>>,
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let Some(waiter) = self.waiter.take() else { return };
        if waiter.granted.get() {
            self.shared.release(waiter.wanted);
        } else {
            self.shared.waiters.borrow_mut().retain(|other| !Rc::ptr_eq(other, &waiter));
            self.shared.grant_waiters();
        }
    }
}

impl Permit {
    /// Number of units held.
    pub fn units(&self) -> u64 {
        self.units
    }

    /// Releases up to `units` units early.
    pub fn release(&mut self, units: u64) {
        let units = units.min(self.units);
        self.units -= units;
        self.shared.release(units);
    }

    /// Moves up to `units` units into a separate permit.
    pub fn split(&mut self, units: u64) -> Self {
        let units = units.min(self.units);
        self.units -= units;
        Self { shared: self.shared.clone(), units }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shared.release(self.units);
    }
}
