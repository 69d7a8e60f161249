//! Signals a client's disconnect: the connection's reader detects it, and fetches waiting for
//! records on the client's behalf are woken.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use runtime::sync::Notify;

/// Cancelled when one client disconnects.
#[derive(Default)]
pub(crate) struct CancellationToken {
    /// Whether a fetch is currently waiting for records.
    waits: Cell<bool>,
    cancelled: Cell<bool>,
    /// The client's last share fetch found no more records to acquire, so its next one is likely to
    /// wait.
    pub(crate) has_caught_up: Cell<bool>,
    /// Its last share fetch skipped a partition whose state was not loaded: the next one loads it.
    pub(crate) needs_share_state: Cell<bool>,
    /// Callbacks to run when the client disconnects, by key.
    callbacks: RefCell<BTreeMap<String, Box<dyn FnOnce()>>>,
    changed: Notify,
}

impl CancellationToken {
    /// Returns true if a fetch is waiting and should be woken by a disconnect.
    pub(crate) fn has_waiter(&self) -> bool {
        self.waits.get()
    }

    /// Signals that the client has disconnected and runs the callbacks.
    pub(crate) fn cancel(&self) {
        self.cancelled.set(true);
        self.changed.notify_all();
        let callbacks = std::mem::take(&mut *self.callbacks.borrow_mut());
        callbacks.into_values().for_each(|callback| callback());
    }

    /// Registers a callback for the client's disconnect, replacing any previous one with the same
    /// key.
    pub(crate) fn on_cancel(&self, key: String, callback: impl FnOnce() + 'static) {
        self.callbacks.borrow_mut().insert(key, Box::new(callback));
    }

    /// Returns true if [`Self::cancel`] was called.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancelled.get()
    }

    /// Waits until the client disconnects.
    pub(crate) async fn until_cancelled(&self) {
        let _waiting = Waiting::new(&self.waits);
        while !self.is_cancelled() {
            self.changed.notified().await;
        }
    }
}

/// Clears the waiter flag when dropped. A flag is enough because a connection handles one request
/// at a time.
struct Waiting<'a>(&'a Cell<bool>);

impl<'a> Waiting<'a> {
    fn new(waits: &'a Cell<bool>) -> Self {
        waits.set(true);
        Self(waits)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}
