//! Schedules time and size retention: at the configured interval, or immediately if the disk would
//! fill up before then.

use std::cell::Cell;
use std::time::Duration;

use runtime::Nanos;

/// Minimum interval between free space samples. Shorter intervals give an unreliable fill rate.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The time of the last retention check, and the last free space sample.
#[derive(Debug)]
pub(crate) struct RetentionSchedule {
    last_check: Cell<Nanos>,
    last_sample: Cell<Option<FreeSpaceSample>>,
}

#[derive(Debug, Clone, Copy)]
struct FreeSpaceSample {
    at: Nanos,
    free_bytes: u64,
}

impl FreeSpaceSample {
    /// Whether the disk would be full within `time` if it kept filling at the rate between this
    /// sample and `next`.
    fn runs_out(self, next: Self, time: Duration) -> bool {
        let lost = u128::from(self.free_bytes.saturating_sub(next.free_bytes));
        let took = next.at.since(self.at).as_nanos();
        lost * time.as_nanos() > u128::from(next.free_bytes) * took
    }
}

impl RetentionSchedule {
    /// The first check is due after a full interval, so that a restart does not make retention run
    /// early.
    pub(crate) fn new(now: Nanos) -> Self {
        Self { last_check: Cell::new(now), last_sample: Cell::new(None) }
    }

    /// Whether the free space should be sampled now.
    pub(crate) fn needs_sample(&self, now: Nanos) -> bool {
        self.last_sample.get().is_none_or(|sample| now.since(sample.at) >= SAMPLE_INTERVAL)
    }

    /// Whether a retention check is due. `free_bytes` is the free disk space, if it was sampled. A
    /// full disk always makes the check due.
    pub(crate) fn is_due(&self, now: Nanos, interval: Duration, free_bytes: Option<u64>) -> bool {
        let left = interval.saturating_sub(now.since(self.last_check.get()));
        let sample = free_bytes.map(|free_bytes| FreeSpaceSample { at: now, free_bytes });
        let before = self.last_sample.get();
        self.last_sample.set(sample.or(before));
        let runs_out = sample.is_some_and(|sample| {
            sample.free_bytes == 0 || before.is_some_and(|before| before.runs_out(sample, left))
        });
        let due = left.is_zero() || runs_out;
        if due {
            self.last_check.set(now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(300);
    const GIB: u64 = 1 << 30;

    fn at(seconds: u64) -> Nanos {
        Nanos::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn checks_follow_interval_while_disk_has_space() {
        let schedule = RetentionSchedule::new(at(10));
        let due = |seconds| schedule.is_due(at(seconds), INTERVAL, Some(100 * GIB));
        assert!((15..310).step_by(5).all(|seconds| !due(seconds)));
        assert!(due(310));
        assert!((315..610).step_by(5).all(|seconds| !due(seconds)));
        assert!(due(610));
    }

    #[test]
    fn check_runs_early_if_disk_would_fill_up() {
        let schedule = RetentionSchedule::new(at(0));
        assert!(!schedule.is_due(at(5), INTERVAL, Some(100 * GIB)));
        // 1 GiB in 5 s is 58 GiB until the next check, and 99 GiB are free.
        assert!(!schedule.is_due(at(10), INTERVAL, Some(99 * GIB)));
        // The disk fills by 5 GiB in 5 s.
        assert!(schedule.is_due(at(15), INTERVAL, Some(94 * GIB)));
        // Retention has freed some space.
        assert!(!schedule.is_due(at(20), INTERVAL, Some(95 * GIB)));
        assert!(schedule.is_due(at(21), INTERVAL, Some(0)), "the disk is full");
        assert!(schedule.is_due(at(22), INTERVAL, Some(0)), "the disk is still full");
    }

    #[test]
    fn zero_interval_is_always_due() {
        let schedule = RetentionSchedule::new(at(0));
        assert!(schedule.is_due(at(0), Duration::ZERO, None));
        assert!(schedule.is_due(at(0), Duration::ZERO, None));
    }
}
