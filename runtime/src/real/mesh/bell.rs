//! Wakes a shard when one of its incoming rings has messages or one of its outgoing rings has free
//! capacity.
//!
//! Model-checked with loom in `models.rs`.

use std::sync::OnceLock;
use std::task::Waker;

use super::threads::{AtomicBool, Ordering, fence};

#[derive(Default)]
pub(in crate::real) struct Bell {
    /// Set by `notify` and cleared by `reset`.
    rung: AtomicBool,
    /// The task to wake.
    pub(in crate::real) task: OnceLock<Waker>,
}

impl Bell {
    /// Call after publishing a message. The fences on both sides order the message against the
    /// flag: if the sender finds the flag already set, the receiver's next check sees the message.
    pub(in crate::real) fn ring(&self) {
        fence(Ordering::SeqCst);
        if !self.rung.load(Ordering::Relaxed)
            && !self.rung.swap(true, Ordering::Relaxed)
            && let Some(task) = self.task.get()
        {
            task.wake_by_ref();
        }
    }

    /// Clears the flag. Call before checking the rings.
    pub(in crate::real) fn answer(&self) {
        self.rung.store(false, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }
}
