//! Derives a device's budgets from samples of its throughput and queueing. Pure.
//!
//! A device that queues writes for a while is delivering all it can, so its throughput in that time
//! is one of its budgets. Once the stores pace themselves, the queueing ends, and a larger budget
//! would go unnoticed. The estimator therefore *probes*: it raises the pacing rate in steps until
//! the queueing returns, and waits twice as long after each probe that found nothing.

use std::time::Duration;

use super::{DeviceLimits, DeviceStats, JOURNAL_SHARE};

/// Indexes of the two budgets.
const OPERATIONS: usize = 0;
const BYTES: usize = 1;

/// No volume has smaller budgets. A device that delivers less is stalling, and pacing cannot help.
const BUDGETS_MIN: [f64; 2] = [100.0, 10e6];
/// A sample is saturated if journal writes were queued for this share of its time.
const SATURATED_SHARE: f64 = 0.2;
/// A noisy disk rarely reaches this share, so it is required for a bandwidth budget, and a
/// budget that is learned at it is probed later.
const CLEARLY_SATURATED_SHARE: f64 = 0.35;
/// The number of consecutive saturated samples that are evidence of a budget.
const SATURATED_SAMPLES: u32 = 3;
/// A rate of at least this share of a budget confirms the budget.
const CONFIRMING_SHARE: f64 = 0.88;
/// If neither budget explains the queueing, operations of at least this many bytes on average
/// indicate the bandwidth budget. The size is smaller if the operation budget is already paced.
const LARGE_OPERATION_BYTES: f64 = 64.0 * 1024.0;
const LARGE_PACED_OPERATION_BYTES: f64 = 32.0 * 1024.0;
/// A load is too light to be at a bandwidth budget if its operations are smaller than this on
/// average, and it transfers fewer bytes per second than this.
const LIGHT_OPERATION_BYTES: f64 = 16.0 * 1024.0;
const LIGHT_BYTES_PER_SECOND: f64 = 50e6;
/// A device keeps up with the paced journal if it delivers this share of the operation budget.
const KEEPING_UP_SHARE: f64 = JOURNAL_SHARE * 0.9;
/// If the queueing outlasts this many reductions, it has another cause than a budget. The estimator
/// then drops what it learned and ignores queueing for [`SUSPENSION`].
const REDUCTIONS_MAX: u32 = 4;
const SUSPENSION: Duration = Duration::from_secs(30);
/// The bounds of the time between two probes.
const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(4);
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(64);
/// A probe takes small steps while the rate is near the budget, so that it queues little I/O.
const PROBE_STEP_NEAR: f64 = 1.04;
const PROBE_STEP_FAR: f64 = 1.2;
/// A probe ends when the queued share of a sample rises by this much.
const PROBE_QUEUED_RISE: f64 = 0.05;
/// A budget is dropped once the device has delivered this multiple of it.
const DISPROVING_FACTOR: f64 = 1.5;
/// The device is bandwidth bound while producers need this share of the bandwidth.
/// It becomes so only when it is saturated, or when the share exceeds the second value.
const BOUND_SHARE: f64 = 0.9;
const CERTAINLY_BOUND_SHARE: f64 = 1.1;

/// What all shards observed during one interval.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sample {
    pub(super) time: Duration,
    /// Completed operations and bytes per second.
    pub(super) rates: [f64; 2],
    /// The bytes per second that producers need: what their records take now, or would take if all
    /// were written twice. The former is larger while the flusher catches up.
    pub(super) demand: f64,
    /// The share of the time in which a journal write was queued.
    pub(super) queued_share: f64,
    /// The latency of the fastest journal write.
    pub(super) latency_min: Option<Duration>,
    /// Whether a journal group waited for the operation budget.
    pub(super) journal_was_delayed: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct EstimatedBudget {
    /// Units per second.
    rate: Option<f64>,
    is_stated: bool,
    probe: Option<Probe>,
    /// The time between two probes, and the time since the last one.
    probe_interval: Duration,
    since_probe: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Probe {
    /// The rate to pace at.
    rate: f64,
    /// The queued share before the probe began.
    queued_share: f64,
}

#[derive(Debug, Default)]
pub(super) struct Estimator {
    budgets: [EstimatedBudget; 2],
    latency: Option<Duration>,
    previous: Sample,
    /// Saturated samples since the last evaluation, and reductions since the saturation began.
    saturated_samples: u32,
    reductions: u32,
    suspended_for: Duration,
    is_bandwidth_bound: bool,
}

impl Estimator {
    pub(super) fn new(stated: DeviceLimits) -> Self {
        let budgets = [stated.iops, stated.bytes_per_second].map(|rate| {
            let rate = rate.filter(|rate| *rate > 0).map(|rate| rate as f64);
            let probe_interval = PROBE_INTERVAL_MIN;
            EstimatedBudget {
                rate,
                is_stated: rate.is_some(),
                probe_interval,
                ..EstimatedBudget::default()
            }
        });
        Self { budgets, ..Self::default() }
    }

    /// The operations and bytes per second to pace at.
    pub(super) fn pacing_rates(&self) -> [Option<f64>; 2] {
        self.budgets.map(|budget| budget.probe.map(|probe| probe.rate).or(budget.rate))
    }

    pub(super) fn stats(&self) -> DeviceStats {
        let limits = |keep: fn(&EstimatedBudget) -> bool| {
            let [iops, bytes_per_second] =
                self.budgets.map(|it| it.rate.filter(|_| keep(&it)).map(|rate| rate as u64));
            DeviceLimits { iops, bytes_per_second }
        };
        DeviceStats {
            limits: limits(|_| true),
            stated: limits(|budget| budget.is_stated),
            latency: self.latency,
            is_bandwidth_bound: self.is_bandwidth_bound,
            ..DeviceStats::default()
        }
    }

    pub(super) fn add(&mut self, sample: &Sample) {
        self.suspended_for = self.suspended_for.saturating_sub(sample.time);
        let is_saturated = sample.queued_share >= SATURATED_SHARE && self.suspended_for.is_zero();
        // Two samples are averaged, because a device that refills its budget in slices delivers
        // up to a slice more or less in each.
        let times = [sample, &self.previous].map(|it| it.time.as_secs_f64());
        let mean = |at: usize| {
            (sample.rates[at] * times[0] + self.previous.rates[at] * times[1])
                / (times[0] + times[1])
        };
        let rates = [mean(OPERATIONS), mean(BYTES)];
        self.update_latency(sample, is_saturated);
        for (at, budget) in self.budgets.iter_mut().enumerate() {
            let is_journal_paced = at == OPERATIONS && sample.journal_was_delayed;
            budget.probe(sample, (rates[at], self.previous.rates[at]), is_journal_paced);
        }
        if is_saturated {
            self.saturated_samples += 1;
        } else {
            (self.saturated_samples, self.reductions) = (0, 0);
        }
        if self.saturated_samples >= SATURATED_SAMPLES {
            self.saturated_samples = 0;
            self.evaluate_saturation(rates, sample);
        }
        let may_be_bound = self.is_bandwidth_bound || is_saturated;
        let share = if may_be_bound { BOUND_SHARE } else { CERTAINLY_BOUND_SHARE };
        let demand = sample.demand.midpoint(self.previous.demand);
        self.is_bandwidth_bound = self.budgets[BYTES].rate.is_some_and(|it| demand > it * share);
        self.previous = *sample;
    }

    /// Follows the lowest latency down at once and up slowly, so that queueing does not raise it.
    fn update_latency(&mut self, sample: &Sample, is_saturated: bool) {
        let Some(lowest) = sample.latency_min.filter(|it| !it.is_zero()) else { return };
        let rise = if is_saturated { 1.01 } else { 1.1 };
        self.latency = Some(self.latency.map_or(lowest, |it| it.mul_f64(rise).min(lowest)));
    }

    /// Decides which budget the device is at, given the `rates` that it delivers while saturated.
    fn evaluate_saturation(&mut self, rates: [f64; 2], sample: &Sample) {
        let used = [OPERATIONS, BYTES].map(|at| self.budgets[at].rate.map(|it| rates[at] / it));
        let fullest = if used[OPERATIONS] > used[BYTES] { OPERATIONS } else { BYTES };
        if used[fullest].is_some_and(|share| share >= CONFIRMING_SHARE) {
            let budget = &mut self.budgets[fullest];
            if !budget.is_stated {
                budget.rate = budget.rate.map(|rate| rate.max(rates[fullest]));
            }
            self.reductions = 0;
            return;
        }
        let large = match self.budgets.map(|it| it.rate) {
            [Some(operations), Some(bytes)] => bytes / operations,
            [Some(_), None] => LARGE_PACED_OPERATION_BYTES,
            [None, _] => LARGE_OPERATION_BYTES,
        };
        let at = if rates[BYTES] >= rates[OPERATIONS] * large { BYTES } else { OPERATIONS };
        // A device whose budget has dropped delivers less than the paced rate. If it keeps up, the
        // writes are slow for another reason, such as a busy host, and a reduction would only delay
        // them further.
        let is_light =
            rates[BYTES] < LIGHT_BYTES_PER_SECOND.min(rates[OPERATIONS] * LIGHT_OPERATION_BYTES);
        let keeps_up = is_light
            && sample.journal_was_delayed
            && used[OPERATIONS].is_some_and(|share| share >= KEEPING_UP_SHARE);
        let is_clear =
            sample.queued_share.min(self.previous.queued_share) >= CLEARLY_SATURATED_SHARE;
        // A false bandwidth budget costs more than a false operation budget: it makes the current
        // load look bandwidth bound, so journal groups wait much longer.
        let is_doubtful = keeps_up || at == BYTES && !is_clear;
        self.reductions += 1;
        if self.reductions > REDUCTIONS_MAX {
            for budget in self.budgets.iter_mut().filter(|it| !it.is_stated) {
                (budget.rate, budget.probe) = (None, None);
            }
            self.suspended_for = SUSPENSION;
            self.latency = sample.latency_min.or(self.latency);
        } else if !is_doubtful && !self.budgets[at].is_stated && rates[at] >= BUDGETS_MIN[at] {
            let budget = &mut self.budgets[at];
            if budget.rate.is_some() {
                // A budget that has just dropped may soon rise again.
                budget.probe_interval = PROBE_INTERVAL_MIN;
            } else if is_clear {
                budget.probe_interval = budget.probe_interval.max(4 * PROBE_INTERVAL_MIN);
            }
            (budget.rate, budget.probe, budget.since_probe) =
                (Some(rates[at]), None, Duration::ZERO);
        }
    }
}

impl EstimatedBudget {
    /// Starts, continues or ends a probe. `recent` is the rate of the last two samples, and
    /// `before` the rate of the sample before this one.
    fn probe(&mut self, sample: &Sample, (recent, before): (f64, f64), is_journal_paced: bool) {
        let Some(rate) = self.rate.filter(|_| !self.is_stated) else { return };
        self.since_probe += sample.time;
        let mut probe = self.probe.unwrap_or(Probe { rate, queued_share: sample.queued_share });
        let has_failed = sample.queued_share > probe.queued_share + PROBE_QUEUED_RISE;
        if has_failed || self.probe.is_some() && recent >= rate * DISPROVING_FACTOR {
            self.rate = has_failed.then_some(rate.max(before.min(recent)));
            (self.probe, self.since_probe) = (None, Duration::ZERO);
            self.probe_interval = (self.probe_interval * 2).min(PROBE_INTERVAL_MAX);
            return;
        }
        // A higher rate proves nothing unless the load would use it.
        let is_in_use = is_journal_paced || recent >= probe.rate * CONFIRMING_SHARE;
        let is_due = self.since_probe >= self.probe_interval;
        if is_in_use && is_due && sample.queued_share < SATURATED_SHARE {
            let is_near = (0.75..1.25).contains(&(recent / rate));
            probe.rate *= if is_near { PROBE_STEP_NEAR } else { PROBE_STEP_FAR };
            self.probe = Some(probe);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(operations: f64, bytes: f64, queued_share: f64) -> Sample {
        Sample {
            time: Duration::from_millis(500),
            rates: [operations, bytes],
            queued_share,
            latency_min: Some(Duration::from_millis(1)),
            ..Sample::default()
        }
    }

    fn after(samples: &[Sample]) -> DeviceLimits {
        let mut estimator = Estimator::new(DeviceLimits::default());
        for sample in samples {
            estimator.add(sample);
        }
        estimator.stats().limits
    }

    #[test]
    fn operation_size_selects_the_budget() {
        let small = after(&[sample(3000.0, 20e6, 0.5); 3]);
        assert_eq!(small, DeviceLimits { iops: Some(3000), bytes_per_second: None });
        let large = after(&[sample(250.0, 125e6, 0.5); 3]);
        assert_eq!(large, DeviceLimits { iops: None, bytes_per_second: Some(125_000_000) });
    }

    #[test]
    fn mild_queueing_is_not_a_bandwidth_budget() {
        assert_eq!(after(&[sample(250.0, 45e6, 0.25); 6]), DeviceLimits::default());
    }

    #[test]
    fn occasional_stalls_and_a_stalled_device_are_not_budgets() {
        let (stall, calm) = (sample(900.0, 9e6, 0.9), sample(5000.0, 20e6, 0.0));
        assert_eq!(after(&[stall, stall, calm].repeat(20)), DeviceLimits::default());
        assert_eq!(after(&[sample(8.0, 1e5, 1.0); 20]), DeviceLimits::default());
    }

    #[test]
    fn queueing_that_pacing_does_not_end_suspends_the_pacing() {
        let mut estimator = Estimator::new(DeviceLimits::default());
        let mut paced = 0;
        for _ in 0..60 {
            let rate = estimator.pacing_rates()[OPERATIONS].map(|rate| rate * 0.6);
            paced += u32::from(rate.is_some());
            estimator.add(&sample(rate.unwrap_or(8000.0), 20e6, 0.3));
        }
        assert_eq!(paced, SATURATED_SAMPLES * REDUCTIONS_MAX);
    }

    #[test]
    fn budget_is_lowered_only_if_the_device_falls_behind_the_paced_journal() {
        let learned_after = |delivered: f64| {
            let paced = Sample { journal_was_delayed: true, ..sample(delivered, 3e6, 0.3) };
            after(&[[sample(1000.0, 5e6, 0.5); 3], [paced; 3]].concat()).iops
        };
        assert_eq!(learned_after(600.0), Some(1000));
        assert_eq!(learned_after(300.0), Some(300));
    }

    #[test]
    fn stated_budgets_never_change() {
        let stated = DeviceLimits { iops: Some(3000), bytes_per_second: Some(125_000_000) };
        let mut estimator = Estimator::new(stated);
        for sample in [sample(900.0, 9e6, 0.9), sample(9000.0, 5e8, 0.9), sample(9e3, 5e8, 0.0)] {
            for _ in 0..200 {
                estimator.add(&sample);
                assert_eq!(estimator.pacing_rates(), [Some(3000.0), Some(125e6)]);
            }
        }
    }
}
