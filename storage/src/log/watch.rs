//! Synchronous notifications of a log's progress, used by replication and fetch sessions.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use crate::log::Log;

/// An observer of a log. Its methods are called from within the operation that changes the log, so
/// they must be fast and must not modify it.
pub trait LogObserver {
    /// Called when the log end offset has advanced.
    fn appended(&self);
    /// Called when the durable offset has advanced.
    fn became_durable(&self);
    /// Called when a compaction pass has advanced [`Log::cleaned_offset`].
    fn compacted(&self);
}

/// A reader, possibly on another shard, that is notified when a log has something new for it.
pub trait ReadWatcher {
    /// Called with the key of [`Log::watch`]. It must be fast and must not use the log.
    fn changed(&self, key: u32);
    /// Whether the reader no longer needs its notifications.
    fn is_closed(&self) -> bool;
}

/// The offset up to which consumers may read a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VisibleEnd {
    /// The durable offset: the partition has one replica.
    Durable,
    /// The offset that is passed to [`Log::update_high_watermark`].
    HighWatermark,
}

/// The readers that wait for a log's next change.
#[derive(Default)]
pub(super) struct ReadWatchers {
    waiting: RefCell<Vec<(Arc<dyn ReadWatcher>, u32)>>,
    /// Whether one of them reads up to the durable offset.
    wants_durable: Cell<bool>,
}

impl Log {
    /// Notifies `watcher` once: when `end` or the log start offset advances, the log is truncated
    /// or deleted, or [`Self::notify_watchers`] is called. Until then the watcher counts as a
    /// reader; see [`Self::note_reader`].
    pub fn watch(&self, watcher: Arc<dyn ReadWatcher>, key: u32, end: VisibleEnd) {
        let mut waiting = self.0.watchers.waiting.borrow_mut();
        if waiting.len() == waiting.capacity() {
            // Keep the list of an idle log in proportion to its open watchers.
            waiting.retain(|(watcher, _)| !watcher.is_closed());
            let open = waiting.len();
            waiting.reserve(open);
        }
        waiting.push((watcher, key));
        if end == VisibleEnd::Durable {
            self.0.watchers.wants_durable.set(true);
        }
    }

    /// Notifies and removes all watchers, for a change that the log cannot detect, such as a new
    /// leader.
    pub fn notify_watchers(&self) {
        self.0.watchers.wants_durable.set(false);
        for (watcher, key) in self.0.watchers.waiting.borrow_mut().drain(..) {
            watcher.changed(key);
        }
    }

    /// Removes the closed watchers, and returns whether any others remain.
    pub(super) fn prune_watchers(&self) -> bool {
        let mut waiting = self.0.watchers.waiting.borrow_mut();
        waiting.retain(|(watcher, _)| !watcher.is_closed());
        let open = waiting.len();
        waiting.shrink_to(2 * open);
        open > 0
    }

    /// Replaces the log's observer. `None` removes it.
    pub fn set_observer(&self, set_observer: Option<Rc<dyn LogObserver>>) {
        self.0.is_watched.set(set_observer.is_some());
        *self.0.watch.borrow_mut() = set_observer;
    }

    pub(crate) fn notify_appended(&self) {
        if self.0.is_watched.get() {
            // Release the borrow first, because the observer may replace itself.
            let watch = self.0.watch.borrow().clone();
            watch.iter().for_each(|watch| watch.appended());
        }
    }

    pub(crate) fn notify_compacted(&self) {
        let watch = self.0.watch.borrow().clone();
        watch.iter().for_each(|watch| watch.compacted());
    }

    pub(crate) fn notify_durable(&self) {
        if self.0.watchers.wants_durable.get() {
            self.notify_watchers();
        }
        if self.0.is_watched.get() {
            let watch = self.0.watch.borrow().clone();
            watch.iter().for_each(|watch| watch.became_durable());
        }
    }
}
