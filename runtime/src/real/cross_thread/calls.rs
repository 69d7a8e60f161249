//! A queue of wake-ups from other threads to a thread that may be sleeping.
//!
//! No wake-up is lost: the receiver sets `sleeping` and then checks for wake-ups, while a sender
//! posts its wake-up and then checks `sleeping`. A fence on each side keeps the two steps in order.
//! Model-checked with loom in `models.rs`.

use std::sync::PoisonError;

use super::threads::{AtomicBool, Mutex, Ordering, fence};

pub(in crate::real) struct WakeupQueue<T> {
    waiting: Mutex<Vec<T>>,
    /// Whether a wake-up was posted since the last [`WakeupQueue::take`].
    is_pending: AtomicBool,
    /// Modified only with swaps, because loom does not model that a plain store cannot occur in the
    /// middle of a swap.
    sleeping: AtomicBool,
}

impl<T> WakeupQueue<T> {
    pub(in crate::real) fn new() -> Self {
        Self {
            waiting: Mutex::new(Vec::new()),
            is_pending: AtomicBool::new(false),
            sleeping: AtomicBool::new(false),
        }
    }

    /// Queues a wake-up. Returns true if the thread is sleeping and the caller must wake it.
    pub(in crate::real) fn put(&self, call: T) -> bool {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner).push(call);
        self.notify()
    }

    /// Like `put`, for work that the caller has queued elsewhere.
    pub(in crate::real) fn notify(&self) -> bool {
        self.is_pending.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        self.sleeping.load(Ordering::Relaxed) && self.sleeping.swap(false, Ordering::Relaxed)
    }

    /// Whether wake-ups may be pending.
    pub(in crate::real) fn any(&self) -> bool {
        self.is_pending.load(Ordering::Relaxed)
    }

    /// Moves all pending wake-ups into `into`.
    pub(in crate::real) fn take(&self, into: &mut Vec<T>) {
        // Clear the flag first, so that a wake-up posted after this is found by the next check.
        self.is_pending.store(false, Ordering::Relaxed);
        into.append(&mut self.waiting.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Marks the thread as sleeping. Returns false if a wake-up is already pending.
    pub(in crate::real) fn sleep(&self) -> bool {
        let _was_awake = self.sleeping.swap(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        let quiet = !self.any();
        if !quiet {
            self.awake();
        }
        quiet
    }

    pub(in crate::real) fn awake(&self) {
        let _was_sleeping = self.sleeping.swap(false, Ordering::Relaxed);
    }
}
