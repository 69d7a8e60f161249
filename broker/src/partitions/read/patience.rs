//! Whether a client still waits for its answers. Who reads its connection finds out that it has left, and whoever waits for
//! records on its behalf is told.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use runtime::sync::Notify;

/// One client's.
#[derive(Default)]
pub(crate) struct Patience {
    /// A fetch waits for records.
    waits: Cell<bool>,
    left: Cell<bool>,
    /// Its share group had nothing more to hand out when it was last answered: its next request is likely to wait.
    pub(crate) has_caught_up: Cell<bool>,
    /// Its last share fetch skipped a partition whose state was not loaded: the next one loads it.
    pub(crate) needs_share_state: Cell<bool>,
    /// What is done when it leaves, by what it is about.
    farewells: RefCell<BTreeMap<String, Box<dyn FnOnce()>>>,
    changed: Notify,
}

impl Patience {
    /// Whether somebody wants to know that the client leaves.
    pub(crate) fn waits(&self) -> bool {
        self.waits.get()
    }

    /// The client has left.
    pub(crate) fn leave(&self) {
        self.left.set(true);
        self.changed.notify_all();
        let farewells = std::mem::take(&mut *self.farewells.borrow_mut());
        farewells.into_values().for_each(|farewell| farewell());
    }

    /// Has something done when the client leaves, instead of what was to be done about this before.
    pub(crate) fn when_left(&self, about: String, farewell: impl FnOnce() + 'static) {
        self.farewells.borrow_mut().insert(about, Box::new(farewell));
    }

    /// Has nothing done about this.
    pub(crate) fn forget(&self, about: &str) {
        self.farewells.borrow_mut().remove(about);
    }

    /// Whether [`Self::leave`] was called.
    pub(crate) fn has_left(&self) -> bool {
        self.left.get()
    }

    /// Waits until the client leaves.
    pub(crate) async fn until_left(&self) {
        let _waiting = Waiting::new(&self.waits);
        while !self.has_left() {
            self.changed.notified().await;
        }
    }
}

/// Lowers the flag when it is dropped. A connection handles one request at a time.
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
