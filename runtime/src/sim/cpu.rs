//! The simulated CPU: by default computation takes no time, but a test can give it a cost.
//!
//! A shard that computes runs ahead of the virtual clock, and its other tasks wait until the clock
//! has caught up. The flight recorder receives the same reports as from the real event loop.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use crate::Nanos;
use crate::lag::LagHistogram;
use crate::recorder::{Recorder, STALL_MIN, Span, Stall, Usage};

/// What computation costs on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuCosts {
    /// The CPU time of every poll of a task.
    pub poll: Duration,
    /// The CPU time per KiB that is passed to [`crate::World::simulate_work`].
    pub work_per_kib: Duration,
    /// The page faults per KiB of that work.
    pub faults_per_kib: u32,
    /// The delay added to each [`crate::World::blocking`] call. It does not occupy the shard.
    pub blocking: Duration,
}

/// Why a paused node did not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseReason {
    /// The process was stopped, as by SIGSTOP.
    Stopped,
    /// Other processes had the CPU.
    Preempted,
    /// The process had used up its CPU quota.
    Throttled,
}

/// The core that runs one shard.
#[derive(Default)]
pub(crate) struct Core {
    pub(crate) recorder: Recorder,
    pub(crate) lag: LagHistogram,
    /// Shared by the cores of a node.
    pub(super) costs: Rc<Cell<CpuCosts>>,
    /// The time at which the computation so far ends.
    pub(super) busy_until: Cell<Nanos>,
    /// The number of tasks that wait for `busy_until`.
    pub(super) queued: Cell<usize>,
    faults: Cell<u64>,
}

impl Core {
    pub(super) fn new(costs: Rc<Cell<CpuCosts>>) -> Self {
        Self { costs, ..Self::default() }
    }

    /// Charges the current poll for processing `bytes`.
    pub(super) fn work(&self, now: Nanos, bytes: usize) {
        let (costs, kib) = (self.costs.get(), u32::try_from(bytes / 1024).unwrap_or(u32::MAX));
        self.busy_until.set(now + costs.work_per_kib * kib);
        self.faults.update(|faults| faults + u64::from(costs.faults_per_kib) * u64::from(kib));
    }

    /// Charges and records a poll of the task `name` that began at `start`.
    pub(super) fn end_poll(&self, name: &'static str, start: Nanos) {
        let span = Span::new(start, self.busy_until.get().max(start) + self.costs.get().poll);
        self.busy_until.set(span.end);
        let minor_faults = self.faults.take();
        if span.nanos() == 0 || !self.recorder.is_enabled() {
            return;
        }
        self.recorder.polled(name, span, self.queued.get() + 1);
        if span.nanos() >= STALL_MIN {
            let usage = Usage { cpu: span.nanos(), minor_faults, ..Usage::default() };
            self.recorder.stalled(Stall { span, task: Some(name), usage });
        }
    }

    /// Records that the node did not run during `span`.
    pub(super) fn end_pause(&self, span: Span, reason: PauseReason) {
        self.lag.record(span.end, span.end - span.start);
        let time_if = |applies: bool| if applies { span.nanos() } else { 0 };
        let usage = Usage {
            run_delay: time_if(reason != PauseReason::Stopped),
            throttled: time_if(reason == PauseReason::Throttled),
            ..Usage::default()
        };
        if self.recorder.is_enabled() && span.nanos() >= STALL_MIN {
            self.recorder.stalled(Stall { span, task: None, usage });
        }
    }
}
