//! Reports the event loop's polls and late wake-ups to the flight recorder.
//!
//! The clock is read after every poll. The kernel's counters are read only after a stall, and every
//! 10 ms so that a stall has a recent baseline.
//!
//! A wake-up was late if something was due while the shard still slept: a timer, the end of the
//! sleep's timeout, or data that the kernel had received. It was also late if the thread's
//! run-queue delay rose, which is checked only after something has turned out to be slow.

use std::cell::{Cell, RefCell};

use super::sampler::UsageSampler;
use crate::Nanos;
use crate::recorder::{Recorder, STALL_MIN, Sources, Span, Stall, Usage};

/// The name under which the time between polls is accounted. The recorder compares names by their
/// address, which a constant would not fix.
pub(super) static EVENT_LOOP: &str = "event-loop";
/// The age, in nanoseconds, at which the baseline is read again.
const BASELINE_AGE_MAX: u64 = 10_000_000;
/// The run-queue delay of an ordinary wake-up, in nanoseconds.
const WAKEUP_DELAY_USUAL: u64 = 20_000;

/// The last sleep that was long enough to hide a stall.
#[derive(Clone, Copy, Default)]
struct Sleep {
    span: Span,
    /// The earliest time at which the shard should have woken.
    due: Nanos,
    /// The time from here to the end has been recorded as a stall.
    recorded_from: Nanos,
}

#[derive(Default)]
pub(crate) struct Observer {
    sampler: RefCell<Option<UsageSampler>>,
    sampled_at: Cell<Nanos>,
    /// The time up to which polls and sleeps are accounted.
    accounted_to: Cell<Nanos>,
    /// Nanoseconds awake, and the number of wake-ups, since the last sample.
    awake: Cell<u64>,
    wakeups: Cell<u64>,
    sleep: Cell<Sleep>,
}

impl Observer {
    /// Opens the kernel's counters. Must be called on the shard's thread.
    pub(super) fn start(&self, now: Nanos) -> Sources {
        let sampler = UsageSampler::open();
        let sources = sampler.sources();
        self.sampler.replace(Some(sampler));
        self.sampled_at.set(now);
        self.accounted_to.set(now);
        sources
    }

    /// The time at which the running task's poll began; zero if the observer has not been started.
    #[inline]
    pub(super) fn poll_began(&self) -> Nanos {
        self.accounted_to.get()
    }

    /// Accounts the time since the previous call to the task `name`.
    #[inline]
    pub(super) fn ran(&self, recorder: &Recorder, name: &'static str, now: Nanos, ready: usize) {
        let span = Span::new(self.accounted_to.replace(now), now);
        recorder.polled(name, span, ready);
        if span.nanos() < STALL_MIN {
            self.awake.set(self.awake.get() + span.nanos());
        } else {
            self.ran_long(recorder, name, span);
        }
    }

    #[cold]
    fn ran_long(&self, recorder: &Recorder, name: &'static str, span: Span) {
        // The sample also covers the time before this poll, in which the awake shard used the CPU.
        let earlier_cpu = self.awake.get();
        let mut rest = self.sample(span.end);
        let cpu = rest.cpu.saturating_sub(earlier_cpu).min(span.nanos());
        let off_cpu = span.nanos() - cpu;
        let (run_delay, throttled) = (rest.run_delay.min(off_cpu), rest.throttled.min(off_cpu));
        let share = cpu as f64 / rest.cpu.max(1) as f64;
        let minor_faults = (rest.minor_faults as f64 * share) as u64;
        let system = (rest.system as f64 * share) as u64;
        let usage = Usage { cpu, system, run_delay, throttled, minor_faults, ..rest };
        rest.run_delay -= run_delay;
        rest.throttled -= throttled;
        self.check_sleep(recorder, rest);
        recorder.stalled(Stall { span, task: Some(name), usage });
    }

    /// Called between rounds, when no task is running and the time until `now` is accounted.
    pub(super) fn end_round(&self, recorder: &Recorder, now: Nanos) {
        let (sleep, sampled_at) = (self.sleep.get(), self.sampled_at.get());
        let is_late = Span::new(sleep.due, sleep.recorded_from).nanos() >= STALL_MIN;
        let is_suspect = recorder.take_suspicion() && sleep.span.end > sampled_at;
        if is_late || is_suspect {
            self.check_sleep(recorder, self.sample(now));
        } else if Span::new(sampled_at, now).nanos() >= BASELINE_AGE_MAX {
            self.sample(now);
        }
    }

    /// Accounts the time since the previous call as a sleep that was to end by `deadline`.
    pub(super) fn slept(&self, now: Nanos, deadline: Nanos) {
        let span = Span::new(self.accounted_to.replace(now), now);
        self.wakeups.set(self.wakeups.get() + 1);
        if span.nanos() >= STALL_MIN {
            self.sleep.set(Sleep { span, due: deadline.min(now), recorded_from: now });
        }
    }

    /// Reports that a task has only now read data that arrived at `received_at`, although it had
    /// been waiting for data since `waiting_since`.
    pub(super) fn read_late(&self, recorder: &Recorder, received_at: Nanos, waiting_since: Nanos) {
        let sleep = self.sleep.get();
        let due = received_at.max(waiting_since).max(sleep.span.start);
        self.sleep.set(Sleep { due: sleep.due.min(due), ..sleep });
        recorder.suspect_wakeup();
    }

    /// The usage since the last sample, without the run-queue delay of ordinary wake-ups.
    fn sample(&self, now: Nanos) -> Usage {
        let mut usage =
            self.sampler.borrow_mut().as_mut().map(UsageSampler::since_last).unwrap_or_default();
        usage.run_delay = usage.run_delay.saturating_sub(self.wakeups.take() * WAKEUP_DELAY_USUAL);
        self.awake.set(0);
        self.sampled_at.set(now);
        usage
    }

    /// Records the end of the last long sleep as a stall, if the wake-up was late.
    fn check_sleep(&self, recorder: &Recorder, usage: Usage) {
        let sleep = self.sleep.get();
        let is_first_check = sleep.recorded_from == sleep.span.end;
        let is_recent = Span::new(sleep.span.end, self.sampled_at.get()).nanos() < BASELINE_AGE_MAX;
        let Usage { run_delay, throttled, .. } = usage;
        let has_waited = is_first_check && (is_recent || sleep.due < sleep.span.end);
        let usage = match has_waited {
            true => Usage { run_delay, throttled, ..Usage::default() },
            false => Usage::default(),
        };
        let without_cpu = usage.run_delay.max(usage.throttled).min(sleep.span.nanos());
        let start = sleep.due.min(Nanos::new(sleep.span.end.get() - without_cpu));
        let span = Span::new(start, sleep.recorded_from);
        if span.nanos() >= STALL_MIN {
            self.sleep.set(Sleep { due: start, recorded_from: start, ..sleep });
            recorder.stalled(Stall { span, task: None, usage });
        }
    }
}
