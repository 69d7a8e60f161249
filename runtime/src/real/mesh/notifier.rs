//! Wakes a shard when one of its incoming rings has messages or one of its outgoing rings has free
//! capacity.
//!
//! Model-checked with loom in `models.rs`.

use std::sync::OnceLock;
use std::task::Waker;

use super::threads::{AtomicBool, Ordering, fence};

#[derive(Default)]
pub(in crate::real) struct Notifier {
    /// Set by `notify` and cleared by `reset`.
    notified: AtomicBool,
    /// The task to wake.
    pub(in crate::real) task: OnceLock<Waker>,
}

impl Notifier {
    /// Call after publishing a message. The fences on both sides order the message against the
    /// flag: if the sender finds the flag already set, the receiver's next check sees the message.
    pub(in crate::real) fn notify(&self) {
        fence(Ordering::SeqCst);
        if !self.notified.load(Ordering::Relaxed)
            && !self.notified.swap(true, Ordering::Relaxed)
            && let Some(task) = self.task.get()
        {
            task.wake_by_ref();
        }
    }

    /// Clears the flag. Call before checking the rings.
    pub(in crate::real) fn reset(&self) {
        self.notified.store(false, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }
}
