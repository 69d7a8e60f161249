//! State shared by all tasks of a run: the measurement window, the stop flag, the first error and
//! record counts.

use std::cell::{Cell, RefCell};

use client::BatchConnection;
use runtime::sync::Notify;

use crate::BenchError;
use crate::recorder::Window;

/// State shared by all tasks of a run.
pub(crate) struct RunState {
    pub(crate) window: Window,
    pub(crate) producing: Tasks,
    pub(crate) consuming: Tasks,
    /// Acknowledged records, including those of the warm-up.
    pub(crate) acknowledged: Count,
    /// Records that were due before the end and never sent.
    pub(crate) unsent: Count,
    /// Records that were sent but not acknowledged in time.
    pub(crate) unacknowledged: Count,
    failure: RefCell<Option<BenchError>>,
    is_stopped: Cell<bool>,
    connections: RefCell<Vec<BatchConnection>>,
}

/// Tracks a set of running tasks.
#[derive(Default)]
pub(crate) struct Tasks {
    running: Cell<usize>,
    ended: Notify,
}

/// A counter shared by tasks.
#[derive(Default)]
pub(crate) struct Count(Cell<u64>);

impl Count {
    pub(crate) fn add(&self, count: u64) {
        self.0.set(self.0.get() + count);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.get()
    }
}

impl Tasks {
    pub(crate) fn begin(&self) {
        self.running.set(self.running.get() + 1);
    }

    pub(crate) fn finish(&self) {
        self.running.set(self.running.get() - 1);
        self.ended.notify_all();
    }

    pub(crate) fn have_ended(&self) -> bool {
        self.running.get() == 0
    }

    /// Waits until all tasks have finished.
    pub(crate) async fn ended(&self) {
        loop {
            let ended = self.ended.notified();
            if self.have_ended() {
                return;
            }
            ended.await;
        }
    }
}

impl RunState {
    pub(crate) fn new(window: Window) -> Self {
        Self {
            window,
            producing: Tasks::default(),
            consuming: Tasks::default(),
            acknowledged: Count::default(),
            unsent: Count::default(),
            unacknowledged: Count::default(),
            failure: RefCell::default(),
            is_stopped: Cell::new(false),
            connections: RefCell::default(),
        }
    }

    /// Registers connections to close when the run ends.
    pub(crate) fn close_at_end(&self, connections: Vec<BatchConnection>) {
        self.connections.borrow_mut().extend(connections);
    }

    /// Stops the run with `error`, unless it is already stopping.
    pub(crate) fn fail(&self, error: BenchError) {
        if !self.is_stopped.get() {
            self.failure.borrow_mut().get_or_insert(error);
            self.stop();
        }
    }

    /// Closes all connections, which ends the tasks.
    pub(crate) fn stop(&self) {
        self.is_stopped.set(true);
        for connection in self.connections.borrow_mut().drain(..) {
            connection.close();
        }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.get()
    }

    pub(crate) fn take_failure(&self) -> Option<BenchError> {
        self.failure.borrow_mut().take()
    }
}
