//! Synchronous notifications of a log's progress, used by replication.

use std::rc::Rc;

use crate::log::Log;

/// An observer of a log. Its methods are called from within the operation that changes the log, so
/// they must be fast and must not modify it.
pub trait LogObserver {
    /// Called when the log end offset has advanced.
    fn appended(&self);
    /// Called when the durable offset has advanced.
    fn became_durable(&self);
}

impl Log {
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

    pub(crate) fn notify_durable(&self) {
        if self.0.is_watched.get() {
            let watch = self.0.watch.borrow().clone();
            watch.iter().for_each(|watch| watch.became_durable());
        }
    }
}
