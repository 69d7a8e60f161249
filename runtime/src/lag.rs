//! Event loop lag: how long events wait before their shard handles them. Used to detect starvation
//! and hangs.

use std::cell::Cell;
use std::time::Duration;

use crate::Nanos;

/// Steps per doubling: a bucket is at most 12.5 % wide.
const STEPS: usize = 8;
const BUCKETS: usize = 64 * STEPS / 2;
/// The recent maximum covers this many periods of `PERIOD_NANOS`, including the current one.
const PERIODS: usize = 7;
const PERIOD_NANOS: u64 = 10_000_000_000;

/// A log-linear histogram of durations, with eight buckets per power of two.
pub(crate) struct LagHistogram {
    counts: Box<[Cell<u64>; BUCKETS]>,
    max: Cell<u64>,
    sum: Cell<Duration>,
    /// The number of each recent period, and its maximum.
    recent: [Cell<(u64, Duration)>; PERIODS],
}

impl Default for LagHistogram {
    fn default() -> Self {
        let counts = Box::new([const { Cell::new(0) }; BUCKETS]);
        Self { counts, max: Cell::new(0), sum: Cell::default(), recent: Default::default() }
    }
}

/// Distribution of a shard's event loop lag since it started. Each sample is the longest wait
/// within a window of a few milliseconds in which the shard was active.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoopLag {
    /// Number of samples.
    pub count: u64,
    /// The median. This and the other quantiles are rounded up by at most 12.5 %.
    pub p50: Duration,
    /// The 99th percentile.
    pub p99: Duration,
    /// The 99.9th percentile.
    pub p999: Duration,
    /// The exact maximum.
    pub max: Duration,
    /// The exact maximum of the last 60 to 70 seconds.
    pub recent_max: Duration,
    /// The sum of all samples.
    pub sum: Duration,
    /// The buckets that are not empty, ascending: upper bound and number of samples. The last one
    /// also holds the samples above 17 s.
    pub buckets: Vec<(Duration, u64)>,
}

impl LagHistogram {
    pub(crate) fn record(&self, now: Nanos, lag: Duration) {
        let period = now.get() / PERIOD_NANOS;
        self.recent[period as usize % PERIODS]
            .update(|(number, max)| (period, if number == period { max.max(lag) } else { lag }));
        self.sum.update(|sum| sum.saturating_add(lag));
        let nanos = u64::try_from(lag.as_nanos()).unwrap_or(u64::MAX);
        let count = &self.counts[bucket_of(nanos)];
        count.set(count.get().saturating_add(1));
        self.max.set(self.max.get().max(nanos));
    }

    pub(crate) fn summary(&self, now: Nanos) -> LoopLag {
        let count = self.counts.iter().map(Cell::get).sum();
        let at = |share: f64| Duration::from_nanos(self.quantile(count, share).min(self.max.get()));
        let max = Duration::from_nanos(self.max.get());
        let is_recent = |number: u64| number + PERIODS as u64 > now.get() / PERIOD_NANOS;
        let recent = self.recent.iter().map(Cell::get).filter(|(number, _)| is_recent(*number));
        let buckets = self.counts.iter().enumerate().filter(|(_, count)| count.get() > 0);
        LoopLag {
            count,
            p50: at(0.5),
            p99: at(0.99),
            p999: at(0.999),
            max,
            recent_max: recent.map(|(_, max)| max).max().unwrap_or_default(),
            sum: self.sum.get(),
            buckets: buckets
                .map(|(bucket, count)| (Duration::from_nanos(upper_end(bucket)), count.get()))
                .collect(),
        }
    }

    fn quantile(&self, count: u64, share: f64) -> u64 {
        let rank = (count as f64 * share).ceil() as u64;
        let mut seen = 0;
        for (bucket, count) in self.counts.iter().enumerate() {
            seen += count.get();
            if seen >= rank {
                return upper_end(bucket);
            }
        }
        self.max.get()
    }
}

fn bucket_of(nanos: u64) -> usize {
    let nanos = nanos.max(STEPS as u64);
    let power = nanos.ilog2() as usize;
    let step = (nanos >> (power - STEPS.ilog2() as usize)) as usize - STEPS;
    ((power - STEPS.ilog2() as usize) * STEPS + step).min(BUCKETS - 1)
}

fn upper_end(bucket: usize) -> u64 {
    let (shift, step) = (bucket / STEPS, bucket % STEPS);
    ((STEPS + step + 1) as u64) << shift
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recent_maximum_recovers_after_a_minute() {
        let (lag, at) = (LagHistogram::default(), |it| Nanos::ZERO + Duration::from_secs(it));
        lag.record(at(19), Duration::from_secs(2));
        lag.record(at(50), Duration::from_millis(1));
        let recent = [19, 79, 80, 200].map(|now| lag.summary(at(now)).recent_max.as_millis());
        assert_eq!(recent, [2000, 2000, 1, 0]);
        assert_eq!(lag.summary(at(200)).max, Duration::from_secs(2));
    }

    #[test]
    fn quantile_error_is_at_most_one_eighth() {
        let lag = LagHistogram::default();
        for micros in 1..=1000u64 {
            lag.record(Nanos::ZERO, Duration::from_micros(micros));
        }
        let summary = lag.summary(Nanos::ZERO);
        assert_eq!((summary.count, summary.max), (1000, Duration::from_millis(1)));
        for (got, true_value) in [(summary.p50, 500), (summary.p99, 990), (summary.p999, 999)] {
            let (got, true_value) = (got.as_nanos() as f64, f64::from(true_value) * 1000.0);
            assert!(got >= true_value && got <= true_value * 1.126, "{got} for {true_value}");
        }
    }
}
