//! Statistics for paired runs: median ratios, confidence intervals and rejection of noisy pairs.
//!
//! On a shared machine absolute values drift by a factor of two within an hour, but adjacent runs
//! drift together. Each metric is therefore the median of the ratios between adjacent runs.

use serde::{Deserialize, Serialize};

/// Maximum outside CPU pressure for a valid pair, as the percentage of time in which a task waited
/// for a CPU.
const PRESSURE_MAX: f64 = 60.0;

/// Maximum difference in CPU pressure between the two runs of a valid pair.
const PRESSURE_GAP_MAX: f64 = 20.0;

/// Target confidence level for the median's interval.
const COVERAGE_WANTED: f64 = 0.9;

/// A median with its confidence interval.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) pairs: usize,
    pub(crate) median: f64,
    pub(crate) low: f64,
    pub(crate) high: f64,
    /// The confidence level: the probability that such an interval contains the true median.
    pub(crate) coverage: f64,
}

impl Summary {
    /// Summarizes `values`. Returns `None` if there are none or any is not finite.
    ///
    /// The interval is distribution-free and lies between order statistics: for 8 values, between
    /// the second lowest and the second highest.
    pub(crate) fn of(values: &[f64]) -> Option<Self> {
        if values.is_empty() || values.iter().any(|value| !value.is_finite()) {
            return None;
        }
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
        let count = sorted.len();
        let (outer, coverage) = interval(count);
        Some(Self {
            pairs: count,
            median: median(&sorted),
            low: sorted[outer],
            high: sorted[count - 1 - outer],
            coverage,
        })
    }
}

/// The median of a sorted, non-empty slice.
fn median(sorted: &[f64]) -> f64 {
    let middle = sorted.len() / 2;
    if sorted.len().is_multiple_of(2) {
        f64::midpoint(sorted[middle - 1], sorted[middle])
    } else {
        sorted[middle]
    }
}

/// Returns how many values to exclude at each end and the resulting confidence level.
fn interval(count: usize) -> (usize, f64) {
    let mut best = (0, coverage(count, 0));
    for outer in 1..count.div_ceil(2) {
        let held = coverage(count, outer);
        if held < COVERAGE_WANTED {
            break;
        }
        best = (outer, held);
    }
    best
}

/// The probability that the median lies between the order statistics `outer` positions from each
/// end. Each value is below the median with probability 1/2.
fn coverage(count: usize, outer: usize) -> f64 {
    let mut chance = 0.5_f64.powi(i32::try_from(count).unwrap_or(i32::MAX));
    let mut tail = 0.0;
    for below in 0..=outer {
        tail += chance;
        chance *= (count - below) as f64 / (below + 1) as f64;
    }
    (1.0 - 2.0 * tail).max(0.0)
}

/// The reason that a pair is discarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Discard {
    /// Other processes kept the machine busy.
    Busy,
    /// The outside load differed too much between the two runs.
    Uneven,
}

/// Decides whether to discard a pair, given the CPU pressure in percent for each run.
pub(crate) fn discard(pressure: f64, other_pressure: f64) -> Option<Discard> {
    if pressure.max(other_pressure) > PRESSURE_MAX {
        Some(Discard::Busy)
    } else if (pressure - other_pressure).abs() > PRESSURE_GAP_MAX {
        Some(Discard::Uneven)
    } else {
        None
    }
}

/// Whether a result meets its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TargetStatus {
    /// The whole confidence interval meets the target.
    Met,
    /// The median meets the target, but part of the interval does not.
    Barely,
    Missed,
}

impl TargetStatus {
    /// Compares `summary` with `limit`, an upper bound unless `more_is_better` is set.
    pub(crate) fn of(summary: &Summary, limit: f64, more_is_better: bool) -> Self {
        let (worst, median, limit) = if more_is_better {
            (-summary.low, -summary.median, -limit)
        } else {
            (summary.high, summary.median, limit)
        };
        if worst <= limit {
            Self::Met
        } else if median <= limit {
            Self::Barely
        } else {
            Self::Missed
        }
    }

    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Met => "met",
            Self::Barely => "median met",
            Self::Missed => "missed",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn close(left: f64, right: f64) -> bool {
        (left - right).abs() < 1e-9
    }

    #[test]
    fn interval_of_eight_pairs_uses_second_order_statistics() {
        let summary = Summary::of(&[8.0, 1.0, 7.0, 2.0, 6.0, 3.0, 5.0, 4.0]).unwrap();
        assert_eq!((summary.pairs, summary.low, summary.high), (8, 2.0, 7.0));
        assert!(close(summary.median, 4.5), "{summary:?}");
        // 1 - 2 * (1 + 8) / 256
        assert!(close(summary.coverage, 1.0 - 18.0 / 256.0), "{summary:?}");
    }

    #[test]
    fn interval_of_sixteen_pairs_uses_fifth_order_statistics() {
        let values: Vec<f64> = (1..=16).map(f64::from).collect();
        let summary = Summary::of(&values).unwrap();
        // 1 - 2 * (1 + 16 + 120 + 560 + 1820) / 65536 = 0.923
        assert_eq!((summary.low, summary.high), (5.0, 12.0));
        assert!(close(summary.coverage, 1.0 - 2.0 * 2517.0 / 65536.0), "{summary:?}");
    }

    #[test]
    fn few_pairs_use_the_full_range_with_low_confidence() {
        let three = Summary::of(&[0.3, 0.1, 0.2]).unwrap();
        assert_eq!((three.median, three.low, three.high), (0.2, 0.1, 0.3));
        assert!(close(three.coverage, 0.75), "{three:?}");
        let one = Summary::of(&[0.4]).unwrap();
        assert_eq!((one.low, one.high, one.coverage), (0.4, 0.4, 0.0));
    }

    #[test]
    fn empty_or_non_finite_input_has_no_summary() {
        assert_eq!(Summary::of(&[]), None);
        assert_eq!(Summary::of(&[1.0, f64::NAN]), None);
        assert_eq!(Summary::of(&[1.0, f64::INFINITY]), None);
    }

    #[test]
    fn outlier_does_not_move_the_median() {
        let tame = Summary::of(&[0.2, 0.21, 0.19, 0.2, 0.22, 0.18, 0.2, 0.2]).unwrap();
        let wild = Summary::of(&[0.2, 0.21, 0.19, 0.2, 90.0, 0.18, 0.2, 0.2]).unwrap();
        assert!(close(tame.median, wild.median), "{tame:?} {wild:?}");
        assert!(wild.high < 1.0, "{wild:?}");
    }

    #[test]
    fn pairs_are_discarded_by_pressure() {
        assert_eq!(discard(0.0, 0.0), None);
        assert_eq!(discard(60.0, 45.0), None);
        assert_eq!(discard(10.0, 30.1), Some(Discard::Uneven));
        assert_eq!(discard(61.0, 60.0), Some(Discard::Busy));
        assert_eq!(discard(10.0, 94.0), Some(Discard::Busy));
    }

    #[test]
    fn target_is_met_only_if_the_whole_interval_meets_it() {
        let summary = Summary { pairs: 8, median: 0.28, low: 0.25, high: 0.31, coverage: 0.93 };
        assert_eq!(TargetStatus::of(&summary, 0.35, false), TargetStatus::Met);
        assert_eq!(TargetStatus::of(&summary, 0.30, false), TargetStatus::Barely);
        assert_eq!(TargetStatus::of(&summary, 0.27, false), TargetStatus::Missed);
        assert_eq!(TargetStatus::of(&summary, 0.25, true), TargetStatus::Met);
        assert_eq!(TargetStatus::of(&summary, 0.27, true), TargetStatus::Barely);
        assert_eq!(TargetStatus::of(&summary, 0.30, true), TargetStatus::Missed);
    }
}
