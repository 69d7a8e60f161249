//! Searches for the highest rate at which the producers and consumers keep up. It does no I/O.
//!
//! The rate doubles until records accumulate. From then on it drops below the observed throughput
//! whenever records accumulate, and rises in steps while they do not.

use super::{Micros, SECOND, seconds};

/// The first rate in records per second, as in OMB.
pub(super) const INITIAL_RATE: f64 = 10_000.0;
const RATE_MIN: f64 = 10.0;
const RATE_MAX: f64 = 1e9;

/// This many incomplete records are tolerated at any rate, as in OMB.
const INCOMPLETE_MIN: f64 = 1_000.0;

/// How long each rate is tried.
const PERIOD: Micros = SECOND;
/// The smallest relative increase.
const STEP_MIN: f64 = 0.02;
/// The relative distance from the last limit within which the rate rises in the smallest steps.
const MARGIN: f64 = 0.1;

#[derive(Debug)]
pub(super) struct RateSearch {
    rate: f64,
    step: f64,
    is_behind: bool,
    /// The throughput when records last began to accumulate.
    limit: f64,
    /// How many seconds of traffic may accumulate at a sustainable rate.
    tolerance: f64,
    /// The fewest seconds of traffic that were ever incomplete: the latency without queueing.
    baseline: f64,
    /// The start of the current period, and the number of completed records at that time.
    since: (Micros, u64),
    /// The throughput of each period since records first accumulated.
    at_limit: Vec<f64>,
}

impl RateSearch {
    /// Starts at `start`. `delay` is how long the clients' settings let a record wait.
    pub(super) fn new(start: Micros, delay: Micros) -> Self {
        Self {
            rate: INITIAL_RATE,
            step: 1.0,
            is_behind: false,
            limit: 0.0,
            tolerance: 0.25 + seconds(delay),
            baseline: f64::INFINITY,
            since: (start, 0),
            at_limit: Vec::new(),
        }
    }

    /// Returns the rate from `now` on. `completed` records are acknowledged and consumed, and
    /// `incomplete` records are due but not completed.
    pub(super) fn update(&mut self, now: Micros, completed: u64, incomplete: u64) -> f64 {
        let (since, completed_before) = self.since;
        if now < since + PERIOD {
            return self.rate;
        }
        self.since = (now, completed);
        let throughput = completed.saturating_sub(completed_before) as f64 / seconds(now - since);
        self.baseline = self.baseline.min(incomplete as f64 / self.rate);
        let tolerated = (self.rate * (self.baseline + self.tolerance)).max(INCOMPLETE_MIN);
        let is_behind = incomplete as f64 > tolerated;
        if is_behind || !self.at_limit.is_empty() {
            self.at_limit.push(throughput);
        }
        let was_behind = std::mem::replace(&mut self.is_behind, is_behind);
        let next = if is_behind {
            if !was_behind {
                (self.limit, self.step) = (throughput, STEP_MIN);
            }
            // Leave capacity for the accumulated records, but do not overreact to one stall.
            let accumulated = incomplete as f64 - self.rate * self.baseline;
            let lowered = (throughput - accumulated / 2.0).max(throughput / 2.0);
            lowered.clamp(self.rate / 4.0, self.rate)
        } else if was_behind {
            self.rate.max(self.limit * (1.0 - MARGIN))
        } else {
            if throughput > self.limit * (1.0 + MARGIN) {
                // The last limit no longer holds, for example because the broker has warmed up.
                self.step = (self.step * 1.5).min(1.0);
            }
            self.rate * (1.0 + self.step)
        };
        self.rate = next.clamp(RATE_MIN, RATE_MAX);
        self.rate
    }

    /// The median throughput since records first accumulated, or `None` if they never did.
    pub(super) fn sustainable_rate(&self) -> Option<f64> {
        let mut sorted = self.at_limit.clone();
        sorted.sort_by(f64::total_cmp);
        sorted.get(sorted.len() / 2).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the search against a queue that serves `capacity` records per second, each of which
    /// then takes `latency` seconds. Returns the result and the final length of the queue.
    fn search(capacity: f64, latency: f64, periods: u64) -> (Option<f64>, f64) {
        let mut search = RateSearch::new(0, 0);
        let (mut rate, mut queued, mut completed) = (INITIAL_RATE, 0.0, 0.0);
        for period in 1..=periods {
            let served = capacity.min(queued + rate);
            (queued, completed) = (queued + rate - served, completed + served);
            let in_transit = served * latency;
            let (done, incomplete) = (completed - in_transit, queued + in_transit);
            rate = search.update(period * SECOND, done as u64, incomplete as u64);
        }
        (search.sustainable_rate(), queued)
    }

    #[test]
    fn the_capacity_is_found_and_the_queue_stays_short() {
        for capacity in [3_000.0, 47_000.0, 650_000.0, 9_000_000.0] {
            let (found, queued) = search(capacity, 0.0, 120);
            let ratio = found.unwrap() / capacity;
            assert!((0.9..1.01).contains(&ratio), "{capacity}: {ratio}");
            assert!(queued < capacity, "{capacity}: {queued}");
        }
    }

    #[test]
    fn a_high_latency_is_not_mistaken_for_accumulation() {
        let ratio = search(650_000.0, 0.8, 120).0.unwrap() / 650_000.0;
        assert!((0.9..1.01).contains(&ratio), "{ratio}");
    }

    #[test]
    fn no_rate_is_reported_below_the_limit() {
        assert_eq!(search(1e6, 0.0, 4).0, None);
    }
}
