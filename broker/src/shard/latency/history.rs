//! A shard's latency over time, by the second and by the minute, in fixed memory.
//!
//! The heatmap always covers 15 minutes and 24 hours. The detailed samples, from which a summary is
//! computed, share a fixed ring, so they reach back less far on a broker that serves many APIs.

use std::collections::BTreeMap;
use std::ops::Range;

use runtime::recorder::Ring;

use super::histograms::{BOUNDS, BUCKETS, TOTAL};
use super::trace::ApiId;

/// The upper bounds of the heatmap's rows, in microseconds. Longer times count in the last row.
pub(crate) const ROW_BOUNDS_US: [u64; 20] = [
    20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000,
    1_000_000, 2_000_000, 5_000_000, 10_000_000, 20_000_000, 50_000_000,
];
/// The groups of APIs for which the heatmap is kept.
pub(crate) const HEATMAP_APIS: [&str; 3] = ["produce", "fetch", "other"];
/// How many seconds are kept.
pub(crate) const SECONDS: usize = 15 * 60;
const MINUTES: usize = 24 * 60;
const SAMPLES: usize = 40_000;

/// What a sample counts. Each series has [`BUCKETS`] values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Series {
    /// Requests by bucket, for an API and a histogram index.
    Stage(ApiId, u8),
    /// Slow requests by their first cause.
    CauseRequests,
    /// Milliseconds by cause.
    CauseMillis,
    /// Slow requests that were only counted, at index 0.
    Unexplained,
    /// Busy milliseconds by task number, for one page of [`BUCKETS`] tasks.
    TaskMillis(u8),
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    series: Series,
    index: u8,
    value: f32,
}

/// The sums of all series over some time.
pub(crate) type Sums = BTreeMap<Series, [f64; BUCKETS]>;

/// One second or minute.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Interval {
    /// The start, in seconds since the Unix epoch.
    pub(crate) start: u64,
    /// The position of the interval's first sample.
    first_sample: u64,
    /// The heatmap's column for each of [`HEATMAP_APIS`].
    pub(crate) rows: [[u32; ROW_BOUNDS_US.len()]; HEATMAP_APIS.len()],
}

/// The last `N` intervals of one length.
#[derive(Default)]
struct Log<const N: usize> {
    intervals: Ring<Interval, N>,
    samples: Ring<Sample, SAMPLES>,
}

impl<const N: usize> Log<N> {
    const BYTES: usize = Ring::<Interval, N>::BYTES + Ring::<Sample, SAMPLES>::BYTES;

    /// The interval that starts at `start`, which becomes the newest one.
    fn open(&mut self, start: u64) -> &mut Interval {
        if self.intervals.iter().next_back().is_none_or(|newest| newest.start != start) {
            let first_sample = self.samples.next_position();
            self.intervals.push(Interval { start, first_sample, rows: Default::default() });
        }
        self.intervals.get_mut(self.intervals.next_position() - 1).expect("one was just added")
    }

    /// The start of the oldest interval that has all its samples, if any interval was lost.
    fn complete_from(&self) -> Option<u64> {
        let has_lost = self.intervals.missed(0) > 0 || self.samples.missed(0) > 0;
        let oldest = self.intervals.iter().find(|it| self.samples.missed(it.first_sample) == 0);
        has_lost.then(|| oldest.map_or(u64::MAX, |interval| interval.start))
    }

    /// Adds the samples of the intervals that start within `seconds`.
    fn sum(&self, seconds: &Range<u64>, sums: &mut Sums) {
        for (position, interval) in self.intervals.since(0) {
            if !seconds.contains(&interval.start) {
                continue;
            }
            let end = self.intervals.get(position + 1).map_or(u64::MAX, |next| next.first_sample);
            let samples = self.samples.since(interval.first_sample).take_while(|(at, _)| *at < end);
            let mut samples = samples.map(|(_, sample)| sample).peekable();
            while let Some(series) = samples.peek().map(|sample| sample.series) {
                let values = sums.entry(series).or_insert([0.0; BUCKETS]);
                while let Some(sample) = samples.next_if(|sample| sample.series == series) {
                    values[usize::from(sample.index)] += f64::from(sample.value);
                }
            }
        }
    }
}

/// A shard's history. All times are seconds since the Unix epoch.
#[derive(Default)]
pub(crate) struct History {
    seconds: Log<SECONDS>,
    minutes: Log<MINUTES>,
    /// The second to which samples are added.
    second: u64,
}

impl History {
    /// The heap memory of a full history, in bytes.
    pub(crate) const BYTES: usize = Log::<SECONDS>::BYTES + Log::<MINUTES>::BYTES;

    /// Adds `value` to the current second. `index` must be below [`BUCKETS`].
    pub(crate) fn add(&mut self, series: Series, index: usize, value: f32) {
        self.seconds.open(self.second);
        self.seconds.samples.push(Sample { series, index: index as u8, value });
    }

    /// Adds the requests of one bucket of a histogram to the current second.
    pub(crate) fn add_requests(&mut self, api: ApiId, histogram: usize, bucket: usize, count: u32) {
        self.add(Series::Stage(api, histogram as u8), bucket, count as f32);
        if histogram == TOTAL && !api.is_internal() {
            let row = ROW_BOUNDS_US.partition_point(|bound| bound * 1000 < BOUNDS[bucket]);
            let (group, row) = (usize::from(api.0).min(2), row.min(ROW_BOUNDS_US.len() - 1));
            let minute = self.second - self.second % 60;
            for interval in [self.seconds.open(self.second), self.minutes.open(minute)] {
                interval.rows[group][row] = interval.rows[group][row].saturating_add(count);
            }
        }
    }

    /// Makes `second` the current one. A minute that has ended gets the sums of its seconds.
    pub(crate) fn advance(&mut self, second: u64) {
        let minute = self.current_minute();
        self.second = second;
        if minute.contains(&second) {
            return;
        }
        let mut sums = Sums::new();
        self.seconds.sum(&minute, &mut sums);
        for (series, values) in sums {
            self.minutes.open(minute.start);
            for (index, value) in (0..).zip(values).filter(|(_, value)| *value > 0.0) {
                self.minutes.samples.push(Sample { series, index, value: value as f32 });
            }
        }
    }

    fn current_minute(&self) -> Range<u64> {
        let start = self.second - self.second % 60;
        start..start + 60
    }

    /// The smallest window of whole intervals around `wanted`, as far as it has been kept.
    pub(crate) fn window(&self, wanted: &Range<u64>) -> Range<u64> {
        if self.has_seconds(wanted.start) {
            return wanted.clone();
        }
        let kept = self.minutes.complete_from().unwrap_or(0).min(self.current_minute().start);
        let start = (wanted.start - wanted.start % 60).max(kept);
        start..wanted.end.next_multiple_of(60).max(start)
    }

    fn has_seconds(&self, start: u64) -> bool {
        self.seconds.complete_from().is_none_or(|kept| kept <= start)
    }

    /// The sums over `window`, which must come from [`Self::window`] or consist of whole minutes.
    pub(crate) fn sums(&self, window: &Range<u64>) -> Sums {
        let mut sums = Sums::new();
        if self.has_seconds(window.start) {
            self.seconds.sum(window, &mut sums);
        } else {
            self.minutes.sum(window, &mut sums);
            if window.contains(&self.current_minute().start) {
                self.seconds.sum(&self.current_minute(), &mut sums);
            }
        }
        sums
    }

    /// The seconds, or the minutes, that start within `window`.
    pub(crate) fn intervals(&self, window: &Range<u64>, by_minute: bool) -> Vec<Interval> {
        let is_wanted = |interval: &&Interval| window.contains(&interval.start);
        match by_minute {
            true => self.minutes.intervals.iter().filter(is_wanted).copied().collect(),
            false => self.seconds.intervals.iter().filter(is_wanted).copied().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_windows_are_widened_to_minutes_and_nothing_is_counted_twice() {
        const START: u64 = 1_700_000_040;
        let (mut history, series) = (History::default(), Series::Stage(ApiId::FETCH, TOTAL as u8));
        for second in START..START + 3630 {
            history.advance(second);
            history.add_requests(ApiId::FETCH, TOTAL, 30, 2);
        }
        let count = |wanted: Range<u64>| {
            let window = history.window(&(START + wanted.start..START + wanted.end));
            (window.start - START..window.end - START, history.sums(&window)[&series][30])
        };
        assert_eq!(count(3590..3610), (3590..3610, 40.0));
        assert_eq!(count(70..130), (60..180, 240.0));
        assert_eq!(count(0..3630), (0..3660, 7260.0));
        let columns = [false, true].map(|by_minute| history.intervals(&(0..u64::MAX), by_minute));
        assert_eq!(columns.each_ref().map(Vec::len), [SECONDS, 61]);
        // Bucket 30 ends at 1 ms.
        assert_eq!(columns.map(|columns| columns[0].rows[1][5]), [2, 120]);
    }
}
