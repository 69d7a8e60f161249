//! Decides the phases of a run from the status of all clients. It does no I/O.

use serde::{Deserialize, Serialize};

use super::meter::{Counts, INTERVAL};
use super::rate::{INITIAL_RATE, RateSearch};
use super::{MILLISECOND, Micros, Plan, SECOND, Workload, seconds};

/// How often workers report their status and receive the timeline.
pub(super) const TICK: Micros = 100 * MILLISECOND;
/// How far in the future a start or an end is set, so that it reaches every worker in time.
const NOTICE: Micros = 5 * TICK;
/// How long the clients of all machines may take to become ready.
pub(super) const START_TIMEOUT: Micros = 600 * SECOND;
/// Unread records count as lost if the consumers receive nothing for this long after the end.
const LOSS_TIMEOUT: Micros = 30 * SECOND;
/// How long an aborted run waits for outstanding acknowledgements.
const ABORT_TIMEOUT: Micros = 2 * SECOND;

/// The state of the clients of a thread, a machine or the whole run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Status {
    /// The number of clients that are not ready.
    pub(super) starting: u64,
    /// The number of producers that have not ended.
    pub(super) producing: u64,
    /// The number of consumers that have not left their group.
    pub(super) consuming: u64,
    /// Records that are due but not acknowledged.
    pub(super) waiting: u64,
    /// The totals since the start of the warm-up.
    pub(super) counts: Counts,
    /// Why the run cannot continue.
    pub(super) error: Option<String>,
}

impl Status {
    /// The status of a thread or machine that has not reported yet.
    pub(super) fn unknown() -> Self {
        Self { starting: 1, producing: 1, consuming: 1, ..Self::default() }
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.starting = self.starting.saturating_add(other.starting);
        self.producing = self.producing.saturating_add(other.producing);
        self.consuming = self.consuming.saturating_add(other.consuming);
        self.waiting = self.waiting.saturating_add(other.waiting);
        self.counts.add(&other.counts);
        self.error = self.error.take().or_else(|| other.error.clone());
    }
}

/// What all clients do, and when. A time is `None` until it is decided.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Timeline {
    /// The start of the warm-up.
    pub(super) start: Option<Micros>,
    /// The start of the measurement.
    pub(super) measure: Option<Micros>,
    /// The end of the measurement, after which no record is scheduled.
    pub(super) end: Option<Micros>,
    /// Records per second of all producers together.
    pub(super) rate: f64,
    /// Whether the consumers stop fetching to build a backlog.
    pub(super) is_paused: bool,
    /// Whether all clients must stop.
    pub(super) is_finished: bool,
    pub(super) outcome: Outcome,
}

/// The results that only the supervisor can determine.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Outcome {
    pub(super) error: Option<String>,
    pub(super) lost_records: u64,
    pub(super) duplicate_records: u64,
    pub(super) sustainable_rate: Option<f64>,
    pub(super) backlog_build_seconds: Option<f64>,
    pub(super) backlog_drain_seconds: Option<f64>,
}

impl Timeline {
    /// The end of the slice `index`. `None` if it is undecided, or for the final slice.
    pub(super) fn slice_end(&self, index: usize) -> Option<Micros> {
        let full = self.measure?.saturating_add(index as u64 * INTERVAL);
        match self.end {
            Some(end) if index > 0 && full - INTERVAL >= end => None,
            end => Some(full.min(end.unwrap_or(full))),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Starting,
    WarmingUp,
    BuildingBacklog,
    DrainingBacklog,
    Measuring,
    /// The producers wait for acknowledgements and the consumers read the last records.
    Ending,
    Aborting,
}

#[derive(Debug)]
pub(super) struct Supervisor {
    pub(super) timeline: Timeline,
    workload: Workload,
    /// How long the clients' settings let a record wait.
    client_delay: Micros,
    phase: Phase,
    /// When the phase began. While ending, when a record was last completed.
    since: Micros,
    consumed: u64,
    search: Option<RateSearch>,
}

impl Supervisor {
    pub(super) fn new(plan: &Plan, now: Micros) -> Self {
        let consumer = &plan.driver.consumer;
        let fetch_delay = if consumer.fetch_bytes_min > 1 { consumer.fetch_wait } else { 0 };
        Self {
            timeline: Timeline::default(),
            workload: plan.workload.clone(),
            client_delay: plan.driver.producer.linger + fetch_delay,
            phase: Phase::Starting,
            since: now,
            consumed: 0,
            search: None,
        }
    }

    /// Updates the timeline. `status` is the sum over all machines.
    pub(super) fn step(&mut self, now: Micros, status: &Status) {
        if self.timeline.is_finished {
            return;
        }
        if let Some(error) = &status.error {
            self.abort(now, error);
        }
        let has_passed = |time: Option<Micros>| time.is_some_and(|time| now >= time);
        let (has_begun, has_ended) =
            (has_passed(self.timeline.measure), has_passed(self.timeline.end));
        let backlog = status.counts.backlog(self.workload.subscriptions_per_topic);
        let elapsed = now.saturating_sub(self.since);
        match self.phase {
            Phase::Starting if status.starting == 0 => self.start(now),
            Phase::Starting if elapsed > START_TIMEOUT => {
                self.abort(now, "not all producers and consumers became ready within 10 minutes");
            }
            Phase::WarmingUp if has_begun => {
                self.timeline.is_paused = self.workload.backlog_records() > 0;
                let is_paused = self.timeline.is_paused;
                self.enter(if is_paused { Phase::BuildingBacklog } else { Phase::Measuring }, now);
            }
            Phase::BuildingBacklog if backlog >= self.workload.backlog_records() => {
                self.timeline.is_paused = false;
                self.timeline.outcome.backlog_build_seconds = Some(seconds(elapsed));
                self.enter(Phase::DrainingBacklog, now);
            }
            Phase::DrainingBacklog if backlog <= self.drained_backlog() => {
                self.timeline.outcome.backlog_drain_seconds = Some(seconds(elapsed));
                self.timeline.end = Some(now + self.workload.test_duration().max(NOTICE));
                self.enter(Phase::Measuring, now);
            }
            Phase::Measuring if has_ended => self.enter(Phase::Ending, now),
            Phase::Ending => self.await_last_records(now, status),
            Phase::Aborting if has_ended && (status.producing == 0 || elapsed > ABORT_TIMEOUT) => {
                self.finish();
            }
            _ => {}
        }
        if matches!(self.phase, Phase::WarmingUp | Phase::Measuring)
            && let Some(search) = &mut self.search
        {
            let unread = backlog / u64::from(self.workload.subscriptions_per_topic.max(1));
            let completed = status.counts.published.saturating_sub(unread);
            self.timeline.rate =
                search.update(now, completed, status.waiting.saturating_add(unread));
        }
    }

    pub(super) fn is_aborting(&self) -> bool {
        self.phase == Phase::Aborting
    }

    fn enter(&mut self, phase: Phase, now: Micros) {
        (self.phase, self.since) = (phase, now);
    }

    fn start(&mut self, now: Micros) {
        let (start, duration) = (now + NOTICE, self.workload.test_duration());
        let measure = start + self.workload.warm_up();
        let has_fixed_end = duration > 0 && self.workload.backlog_records() == 0;
        self.timeline.start = Some(start);
        self.timeline.measure = Some(measure);
        self.timeline.end = has_fixed_end.then_some(measure + duration);
        self.timeline.rate = self.workload.producer_rate as f64;
        if self.workload.producer_rate == 0 {
            self.timeline.rate = INITIAL_RATE;
            self.search = Some(RateSearch::new(start, self.client_delay));
        }
        self.enter(Phase::WarmingUp, now);
    }

    /// The backlog, in records, at which draining is complete.
    fn drained_backlog(&self) -> u64 {
        let workload = &self.workload;
        let kept = (1.0 - workload.backlog_drain_ratio) * workload.backlog_records() as f64;
        // This many records are in transit even if the consumers keep up.
        let consume_rate = self.timeline.rate * f64::from(workload.subscriptions_per_topic);
        kept.max(consume_rate * seconds(TICK)).max(1_000.0) as u64
    }

    fn await_last_records(&mut self, now: Micros, status: &Status) {
        let Counts { published, consumed, .. } = status.counts;
        if status.producing > 0 || consumed != self.consumed {
            (self.since, self.consumed) = (now, consumed);
        }
        let expected = published.saturating_mul(self.workload.subscriptions_per_topic.into());
        let is_stuck = now.saturating_sub(self.since) > LOSS_TIMEOUT + self.client_delay;
        if status.producing > 0 || (consumed < expected && !is_stuck) {
            return;
        }
        let (outcome, lost) = (&mut self.timeline.outcome, expected.saturating_sub(consumed));
        outcome.lost_records = lost;
        outcome.duplicate_records = consumed.saturating_sub(expected);
        outcome.error = (lost > 0)
            .then(|| format!("{lost} acknowledged records did not reach their consumers"));
        self.finish();
    }

    fn abort(&mut self, now: Micros, reason: &str) {
        if self.is_aborting() {
            return;
        }
        let timeline = &mut self.timeline;
        let end = timeline.end.unwrap_or(Micros::MAX).min(now + NOTICE);
        timeline.end = Some(end);
        timeline.measure = Some(timeline.measure.unwrap_or(end).min(end));
        timeline.outcome.error = Some(reason.to_owned());
        self.enter(Phase::Aborting, now);
    }

    fn finish(&mut self) {
        self.timeline.outcome.sustainable_rate =
            self.search.as_ref().and_then(RateSearch::sustainable_rate);
        self.timeline.is_finished = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Driver;
    use crate::workload::plan::tests::plan;

    /// A supervisor whose measurement starts at 60.5 s.
    fn started(changes: &[&str]) -> Supervisor {
        let mut supervisor = Supervisor::new(&plan(changes, Driver::default(), "1/1"), 0);
        supervisor.step(0, &Status::unknown());
        assert_eq!(supervisor.timeline.start, None);
        supervisor.step(0, &Status::default());
        supervisor.step(61 * SECOND, &Status::default());
        supervisor
    }

    fn status(published: u64, consumed: u64) -> Status {
        Status { counts: Counts { published, consumed, ..Counts::default() }, ..Status::default() }
    }

    #[test]
    fn slices_end_at_every_interval_and_at_the_end() {
        let ends = |end| {
            let timeline = Timeline { measure: Some(5), end: Some(end), ..Timeline::default() };
            (0..).map_while(|index| timeline.slice_end(index)).collect::<Vec<_>>()
        };
        assert_eq!(ends(5), [5]);
        assert_eq!(ends(5 + INTERVAL), [5, 5 + INTERVAL]);
        assert_eq!(ends(6 + INTERVAL), [5, 5 + INTERVAL, 6 + INTERVAL]);
    }

    #[test]
    fn records_that_a_subscription_never_receives_are_lost() {
        let mut supervisor = started(&["subscriptionsPerTopic: 2"]);
        for (second, consumed) in [(121, 150), (122, 150), (150, 190), (179, 190)] {
            supervisor.step(second * SECOND, &status(100, consumed));
            assert!(!supervisor.timeline.is_finished, "at {second} s");
        }
        supervisor.step(181 * SECOND, &status(100, 190));
        let Timeline { is_finished, outcome, .. } = supervisor.timeline;
        assert!(is_finished && outcome.error.is_some());
        assert_eq!(outcome.lost_records, 10);
    }

    #[test]
    fn the_test_duration_starts_when_the_backlog_is_drained() {
        let mut supervisor = started(&["consumerBacklogSizeGB: 1", "backlogDrainRatio: 0.75"]);
        let mut step = |second, consumed, published| {
            supervisor.step(second * SECOND, &status(published, consumed));
            (supervisor.timeline.is_paused, supervisor.timeline.end)
        };
        assert_eq!(step(70, 1, 1 << 20), (true, None));
        assert_eq!(step(71, 0, 1 << 20), (false, None));
        assert_eq!(step(72, (3 << 18) - 1, 1 << 20), (false, None));
        assert_eq!(step(73, 3 << 18, 1 << 20), (false, Some(133 * SECOND)));
        let outcome = supervisor.timeline.outcome;
        assert_eq!(
            outcome.backlog_build_seconds.zip(outcome.backlog_drain_seconds),
            Some((10., 2.))
        );
    }

    #[test]
    fn an_error_ends_the_run_even_if_producers_hang() {
        let mut supervisor = started(&[]);
        let failed = Status { error: Some("interrupted".to_owned()), ..Status::unknown() };
        supervisor.step(62 * SECOND, &failed);
        assert_eq!(supervisor.timeline.end, Some(62 * SECOND + NOTICE));
        supervisor.step(65 * SECOND, &failed);
        assert!(supervisor.timeline.is_finished);
        assert_eq!(supervisor.timeline.outcome.error, failed.error);
    }
}
