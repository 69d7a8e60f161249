//! Reports to a fetch session, from any shard, which of its partitions have changed.
//!
//! The flags are shared memory and not messages. A change is therefore visible to the session
//! before the producer is acknowledged, and it interrupts the session's shard only if a fetch
//! waits.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;

use futures_util::task::AtomicWaker;
use storage::ReadWatcher;

/// One flag for each partition of a session.
pub(crate) struct ChangeSignal {
    words: Box<[AtomicU64]>,
    /// Set after a flag is set, and cleared before the flags are taken.
    has_changes: AtomicBool,
    is_closed: AtomicBool,
    waiter: AtomicWaker,
}

impl ChangeSignal {
    /// Creates a signal for at least the keys below `keys`.
    pub(crate) fn new(keys: usize) -> Self {
        Self {
            words: (0..keys.div_ceil(64)).map(|_| AtomicU64::new(0)).collect(),
            has_changes: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            waiter: AtomicWaker::new(),
        }
    }

    /// The number of keys.
    pub(crate) fn capacity(&self) -> usize {
        self.words.len() * 64
    }

    /// Clears the flags, and calls `changed` with the key of each that was set.
    pub(crate) fn take(&self, mut changed: impl FnMut(u32)) {
        if !self.has_changes.swap(false, Ordering::AcqRel) {
            return;
        }
        for (number, word) in self.words.iter().enumerate() {
            if word.load(Ordering::Relaxed) == 0 {
                continue;
            }
            let mut flags = word.swap(0, Ordering::AcqRel);
            while flags != 0 {
                changed(number as u32 * 64 + flags.trailing_zeros());
                flags &= flags - 1;
            }
        }
    }

    /// Waits until a flag is set. Only one task may wait at a time.
    pub(crate) async fn until_changed(&self) {
        /// Unregisters the task, so that a change between two fetches wakes nothing.
        struct Waiting<'a>(&'a AtomicWaker);
        impl Drop for Waiting<'_> {
            fn drop(&mut self) {
                drop(self.0.take());
            }
        }
        let waiting = Waiting(&self.waiter);
        let has_changes = || self.has_changes.load(Ordering::Acquire);
        poll_fn(|context| {
            if !has_changes() {
                waiting.0.register(context.waker());
            }
            if has_changes() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Lets the logs drop their references to this signal.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }
}

impl ReadWatcher for ChangeSignal {
    fn changed(&self, key: u32) {
        self.words[key as usize / 64].fetch_or(1 << (key % 64), Ordering::AcqRel);
        if !self.has_changes.swap(true, Ordering::AcqRel) {
            self.waiter.wake();
        }
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }
}
