//! Recent traffic and lag, in memory. Does no I/O; the caller passes in the time.
//!
//! Memory is allocated as points arrive. With every series full it is about 11 MiB.

use std::collections::{BTreeMap, VecDeque};

use inspect::history::{HistoryPoint, HistorySeries, HistorySubject};

/// The step of the series of topics and groups, in seconds.
pub(crate) const STEP_SECONDS: i64 = 10;
/// The number of topics, and of groups, that have a series.
pub(crate) const SUBJECTS_MAX: usize = 1_000;
/// Longer group ids get no series, in the history or in `/metrics`.
pub(crate) const NAME_BYTES_MAX: usize = 255;
const SUBJECT_POINTS: usize = 360;
const SECOND_POINTS: usize = 15 * 60;
const MINUTE_POINTS: usize = 24 * 60;
/// A series grows by this many points at a time; doubling would exceed the memory bound.
const GROWTH_POINTS: usize = 30;

/// Bytes in, records in, bytes out, requests and errors, each per second.
pub(crate) type BrokerValues = [f32; 5];

/// Points of `N` values, each with its time in seconds since the Unix epoch.
#[derive(Debug, Default)]
struct Series<const N: usize>(VecDeque<(u32, [f32; N])>);

impl<const N: usize> Series<N> {
    fn push(&mut self, second: i64, values: [f32; N], points_max: usize) {
        let second = u32::try_from(second).unwrap_or(0);
        // The wall clock may have been set back.
        while self.0.back().is_some_and(|(last, _)| *last >= second) {
            self.0.pop_back();
        }
        if self.0.len() >= points_max {
            self.0.pop_front();
        } else if self.0.len() == self.0.capacity() {
            self.0.reserve_exact(GROWTH_POINTS);
        }
        self.0.push_back((second, values));
    }

    fn last_second(&self) -> i64 {
        self.0.back().map_or(0, |(second, _)| i64::from(*second))
    }

    fn points(&self, after_ms: i64, point: fn([f32; N]) -> HistoryPoint) -> Vec<HistoryPoint> {
        let all = self.0.iter().map(|(second, values)| (i64::from(*second) * 1_000, *values));
        let newer = all.filter(|(at_ms, _)| *at_ms > after_ms);
        newer.map(|(at_ms, values)| HistoryPoint { at_ms, ..point(values) }).collect()
    }
}

/// The series of up to [`SUBJECTS_MAX`] topics or groups.
#[derive(Debug, Default)]
pub(crate) struct Subjects<const N: usize>(BTreeMap<String, Series<N>>);

impl<const N: usize> Subjects<N> {
    /// Adds a point to each subject's series. The series that were idle longest are dropped if
    /// there are too many, and so are those without a point in the last hour.
    pub(crate) fn record(&mut self, second: i64, points: Vec<(String, [f32; N])>) {
        let points = points.into_iter().filter(|(name, _)| name.len() <= NAME_BYTES_MAX);
        for (name, values) in points.take(SUBJECTS_MAX) {
            self.0.entry(name).or_default().push(second, values, SUBJECT_POINTS);
        }
        let mut last: Vec<i64> = self.0.values().map(Series::last_second).collect();
        let mut expired = second - SUBJECT_POINTS as i64 * STEP_SECONDS;
        if last.len() > SUBJECTS_MAX {
            expired = expired.max(*last.select_nth_unstable_by(SUBJECTS_MAX, |a, b| b.cmp(a)).1);
        }
        self.0.retain(|_, series| series.last_second() > expired);
    }

    fn points(
        &self,
        name: &str,
        after_ms: i64,
        point: fn([f32; N]) -> HistoryPoint,
    ) -> Vec<HistoryPoint> {
        self.0.get(name).map(|series| series.points(after_ms, point)).unwrap_or_default()
    }
}

/// A broker's history. Shard 0 holds it.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// When recording began, in milliseconds since the Unix epoch.
    pub(crate) since_ms: i64,
    seconds: Series<5>,
    minutes: Series<5>,
    /// Bytes in, records in and bytes out, each per second.
    pub(crate) topics: Subjects<3>,
    /// The lag in offsets and in seconds.
    pub(crate) groups: Subjects<2>,
}

impl History {
    /// Adds the broker's point for the second that ends at `second`.
    pub(crate) fn record_broker(&mut self, second: i64, values: BrokerValues) {
        let minute = second - second.rem_euclid(60);
        let is_minute_over = self.seconds.last_second() < minute;
        self.seconds.push(second, values, SECOND_POINTS);
        if !is_minute_over {
            return;
        }
        let (mut sums, mut count) = ([0.0; 5], 0.0);
        let within = |at: &u32| (minute - 59..=minute).contains(&i64::from(*at));
        for (_, values) in self.seconds.0.iter().filter(|(at, _)| within(at)) {
            sums.iter_mut().zip(values).for_each(|(sum, value)| *sum += value);
            count += 1.0;
        }
        if count > 0.0 {
            self.minutes.push(minute, sums.map(|sum| sum / count), MINUTE_POINTS);
        }
    }

    /// Returns a subject's points after `after_ms`.
    pub(crate) fn series(&self, subject: &HistorySubject, after_ms: i64) -> HistorySeries {
        fn topic([bytes_in, records_in, bytes_out]: [f32; 3]) -> HistoryPoint {
            HistoryPoint { bytes_in, records_in, bytes_out, ..HistoryPoint::default() }
        }
        fn broker(
            [bytes_in, records_in, bytes_out, requests, errors]: BrokerValues,
        ) -> HistoryPoint {
            HistoryPoint { requests, errors, ..topic([bytes_in, records_in, bytes_out]) }
        }
        fn group([lag, lag_seconds]: [f32; 2]) -> HistoryPoint {
            HistoryPoint { lag, lag_seconds, ..HistoryPoint::default() }
        }
        let (step, points) = match subject {
            HistorySubject::BrokerSeconds => (1, self.seconds.points(after_ms, broker)),
            HistorySubject::BrokerMinutes => (60, self.minutes.points(after_ms, broker)),
            HistorySubject::Topic(name) => {
                (STEP_SECONDS, self.topics.points(name, after_ms, topic))
            }
            HistorySubject::Group(id) => (STEP_SECONDS, self.groups.points(id, after_ms, group)),
        };
        HistorySeries { step_ms: step * 1_000, points }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minute_is_the_mean_of_its_seconds_and_old_seconds_are_dropped() {
        let mut history = History::default();
        for second in (1..=1_200).filter(|second| *second != 120) {
            history.record_broker(second, [if second <= 60 { 2.0 } else { 6.0 }; 5]);
        }
        let minutes = history.series(&HistorySubject::BrokerMinutes, 0).points;
        let first: Vec<_> = minutes.iter().take(2).map(|it| (it.at_ms, it.requests)).collect();
        assert_eq!((first, minutes.len()), (vec![(60_000, 2.0), (120_000, 6.0)], 20));
        assert_eq!(history.series(&HistorySubject::BrokerSeconds, 0).points.len(), 900);
        assert_eq!(history.series(&HistorySubject::BrokerSeconds, 1_198_000).points.len(), 2);
        history.record_broker(1_100, [0.0; 5]);
        assert_eq!(history.seconds.last_second(), 1_100, "the clock was set back");
    }

    #[test]
    fn memory_is_bounded() {
        let mut topics = Subjects::<3>::default();
        (1..1_000).for_each(|step| topics.record(step * 10, vec![("old".into(), [1.0; 3])]));
        let series_bytes = topics.0["old"].0.capacity() * size_of::<(u32, [f32; 3])>();
        assert!(2 * SUBJECTS_MAX * (series_bytes + NAME_BYTES_MAX + 128) < 15 << 20);
        topics.record(10_000, (0..5_000).map(|name| (name.to_string(), [1.0; 3])).collect());
        assert!(topics.0.len() == SUBJECTS_MAX && !topics.0.contains_key("old"));
        topics.record(13_600, Vec::new());
        assert!(topics.0.is_empty());
    }
}
