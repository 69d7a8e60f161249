//! A gate for graceful shutdown: it rejects new work and waits for the work in progress.

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;

use super::Notify;

/// Counts operations in progress. Once closed, it rejects new ones.
#[derive(Clone, Default)]
pub struct Gate(Rc<Shared>);

#[derive(Default)]
struct Shared {
    inside: Cell<usize>,
    closing: Cell<bool>,
    closed: Notify,
    left: Notify,
}

/// Guard for one operation in progress. Dropping it leaves the gate.
pub struct GateGuard(Rc<Shared>);

/// Error returned by [`Gate::enter`] once the gate is closing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GateClosed;

impl fmt::Display for GateClosed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("shutting down")
    }
}
impl std::error::Error for GateClosed {}

impl Gate {
    /// Creates an open gate with no operations in progress.
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers an operation, which lasts until the guard is dropped.
    ///
    /// # Errors
    /// Fails if the gate is closing or closed.
    pub fn enter(&self) -> Result<GateGuard, GateClosed> {
        if self.0.closing.get() {
            return Err(GateClosed);
        }
        self.0.inside.set(self.0.inside.get() + 1);
        Ok(GateGuard(self.0.clone()))
    }

    /// Closes the gate and waits until all guards are dropped. May be called more than once.
    pub async fn close(&self) {
        self.begin_close();
        while self.0.inside.get() > 0 {
            self.0.left.notified().await;
        }
    }

    /// Closes the gate without waiting.
    pub fn begin_close(&self) {
        if !self.0.closing.replace(true) {
            self.0.closed.notify_all();
        }
    }

    /// Completes when the gate starts to close. Long-running operations wait on it to exit early.
    pub async fn closing(&self) {
        while !self.0.closing.get() {
            self.0.closed.notified().await;
        }
    }

    /// Whether the gate is closing or closed.
    pub fn is_closing(&self) -> bool {
        self.0.closing.get()
    }
    /// Number of outstanding guards.
    pub fn inside(&self) -> usize {
        self.0.inside.get()
    }
}

impl Drop for GateGuard {
    fn drop(&mut self) {
        self.0.inside.set(self.0.inside.get() - 1);
        if self.0.inside.get() == 0 {
            self.0.left.notify_all();
        }
    }
}
