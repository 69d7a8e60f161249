//! The histograms that every request updates: one for each API and stage.

use super::trace::{ApiId, Stage, Trace};

/// Ten buckets per decade from 1 µs to 100 s, and one for longer times.
pub(crate) const BUCKETS: usize = 82;

/// The upper bound of each bucket, in nanoseconds. Longer times count as the last bound.
pub(crate) const BOUNDS: [u64; BUCKETS] = {
    let steps = [1000, 1250, 1500, 2000, 2500, 3000, 4000, 5000, 6000, 8000];
    let (mut bounds, mut index) = ([0; BUCKETS], 0);
    while index < BUCKETS {
        bounds[index] = steps[index % 10] * 10u64.pow(index as u32 / 10);
        index += 1;
    }
    bounds
};

/// The bounds of the Prometheus histogram, in seconds. Each is also one of [`BOUNDS`].
pub(crate) const METRIC_BOUNDS: [f64; 18] = [
    0.00005, 0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0,
    2.5, 5.0, 10.0, 30.0,
];

/// By a time's binary exponent and its next three bits: the bucket of the lowest such time. These
/// cells are narrower than any bucket, so one comparison completes the search.
const FIRST_BUCKET: [u8; 64 * 8] = {
    let (mut table, mut cell, mut bucket) = ([0; 64 * 8], 3 * 8, 0);
    while cell < table.len() {
        let lowest = (8 + cell as u64 % 8) << (cell / 8 - 3);
        while bucket < BUCKETS - 2 && BOUNDS[bucket] < lowest {
            bucket += 1;
        }
        table[cell] = bucket as u8;
        cell += 1;
    }
    table
};

/// A request is never slow below this many nanoseconds, and always above the second number.
const SLOW_MIN: u64 = 1_000_000;
const SLOW_MAX: u64 = 100_000_000;
/// The median covers the current and the previous period of this many seconds.
const MEDIAN_PERIOD_SECONDS: u64 = 30;

/// The index of the total among an API's histograms. Both trips between shards count as
/// [`Stage::Mesh`], which leaves this index free.
pub(crate) const TOTAL: usize = Stage::MeshReturn as usize;

#[inline]
fn bucket_of(nanos: u64) -> usize {
    let exponent = (nanos | 8).ilog2();
    let cell = exponent << 3 | (nanos >> (exponent - 3)) as u32 & 7;
    let first = usize::from(FIRST_BUCKET[cell as usize]);
    first + usize::from(nanos > BOUNDS[first])
}

/// The times of one stage. Requests that skipped the stage are not counted.
pub(crate) struct Histogram {
    /// The counts since the last flush.
    fresh: [u32; BUCKETS],
    /// The flushed counts, by [`METRIC_BOUNDS`].
    pub(crate) counts: [u64; METRIC_BOUNDS.len() + 1],
    /// The sum of all times, in nanoseconds. It wraps after 584 years of waiting.
    pub(crate) sum: u64,
}

/// The histograms of one API.
pub(crate) struct ApiHistograms {
    /// By stage, and at [`TOTAL`].
    pub(crate) stages: [Option<Box<Histogram>>; Stage::ALL.len()],
    /// The totals of the current and the previous period of the median.
    recent: [[u32; BUCKETS]; 2],
    /// The median total in nanoseconds, or 0 before the first flush.
    pub(crate) median: u64,
    /// A request is slow if its total exceeds this many nanoseconds.
    pub(crate) slow_above: u64,
}

impl ApiHistograms {
    #[inline]
    pub(crate) fn add(&mut self, index: usize, nanos: u64) {
        let histogram = self.stages[index].get_or_insert_with(new_histogram);
        let count = &mut histogram.fresh[bucket_of(nanos)];
        (*count, histogram.sum) = (count.wrapping_add(1), histogram.sum.wrapping_add(nanos));
    }

    /// Counts a request's stages and its total, and returns the total in nanoseconds.
    #[inline]
    pub(crate) fn add_request(&mut self, trace: &Trace) -> u64 {
        let (mut start, mut mesh, mut poll) = (trace.start.get(), 0u64, 0);
        // Most stages are empty, and a loop would spend more on skipping them than on the others.
        macro_rules! add_stages {
            ($($index:literal)*) => {
                const { assert!([$($index),*].len() == Stage::ALL.len()) };
                $(
                    let end = trace.ends[$index].get();
                    if end > start {
                        let nanos = end - std::mem::replace(&mut start, end);
                        if $index == Stage::Mesh as usize || $index == Stage::MeshReturn as usize {
                            mesh = mesh.wrapping_add(nanos);
                        } else {
                            poll = if $index == Stage::Poll as usize { nanos } else { poll };
                            self.add($index, nanos);
                        }
                    }
                )*
            };
        }
        add_stages!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16);
        if mesh > 0 {
            self.add(Stage::Mesh as usize, mesh);
        }
        let total = start - trace.start.get() - poll;
        self.add(TOTAL, total);
        total
    }
}

#[cold]
fn new_histogram() -> Box<Histogram> {
    Box::new(Histogram { fresh: [0; BUCKETS], counts: [0; METRIC_BOUNDS.len() + 1], sum: 0 })
}

/// The histograms of all APIs that have been used.
pub(crate) struct Histograms {
    apis: Box<[Option<Box<ApiHistograms>>; 256]>,
    /// The setting `slow-request-ms`, in nanoseconds.
    fixed_threshold: Option<u64>,
    median_period: u64,
}

impl Histograms {
    pub(crate) fn new(fixed_threshold: Option<u64>) -> Self {
        Self { apis: Box::new([const { None }; 256]), fixed_threshold, median_period: 0 }
    }

    #[inline]
    pub(crate) fn of(&mut self, api: ApiId) -> &mut ApiHistograms {
        let fixed_threshold = self.fixed_threshold;
        self.apis[usize::from(api.0)].get_or_insert_with(|| new_api(api, fixed_threshold))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ApiId, &ApiHistograms)> {
        (0..=u8::MAX).zip(self.apis.iter()).filter_map(|(id, it)| Some((ApiId(id), it.as_deref()?)))
    }

    /// Passes the counts since the last flush to `sink`, as API, histogram index, bucket and count.
    /// Also updates the medians. `second` is the wall clock.
    pub(crate) fn flush(&mut self, second: u64, mut sink: impl FnMut(ApiId, usize, usize, u32)) {
        let period = second / MEDIAN_PERIOD_SECONDS;
        let is_new_period = std::mem::replace(&mut self.median_period, period) != period;
        for (id, api) in (0..=u8::MAX).zip(self.apis.iter_mut()) {
            let Some(api) = api else { continue };
            if is_new_period {
                api.recent = [[0; BUCKETS], api.recent[0]];
            }
            for (index, histogram) in api.stages.iter_mut().enumerate() {
                let Some(histogram) = histogram.as_mut().filter(|it| it.fresh != [0; BUCKETS])
                else {
                    continue;
                };
                let fresh = std::mem::replace(&mut histogram.fresh, [0; BUCKETS]);
                for (bucket, count) in fresh.into_iter().enumerate().filter(|(_, count)| *count > 0)
                {
                    histogram.counts[metric_bucket(BOUNDS[bucket])] += u64::from(count);
                    sink(ApiId(id), index, bucket, count);
                    if index == TOTAL {
                        api.recent[0][bucket] = api.recent[0][bucket].saturating_add(count);
                    }
                }
            }
            // An API that was not used recently keeps its last median.
            if let Some(median) = median(&api.recent) {
                api.median = median;
                api.slow_above = threshold(ApiId(id), self.fixed_threshold, Some(median));
            }
        }
    }
}

/// The index of the Prometheus bucket for a time in nanoseconds.
pub(crate) fn metric_bucket(nanos: u64) -> usize {
    METRIC_BOUNDS.partition_point(|bound| *bound < nanos as f64 / 1e9)
}

#[cold]
fn new_api(api: ApiId, fixed_threshold: Option<u64>) -> Box<ApiHistograms> {
    Box::new(ApiHistograms {
        stages: Default::default(),
        recent: [[0; BUCKETS]; 2],
        median: 0,
        slow_above: threshold(api, fixed_threshold, None),
    })
}

fn threshold(api: ApiId, fixed: Option<u64>, median: Option<u64>) -> u64 {
    match (fixed, median) {
        _ if api.is_internal() => u64::MAX,
        (Some(fixed), _) => fixed,
        (None, Some(median)) => (2 * median).clamp(SLOW_MIN, SLOW_MAX),
        // Other requests, such as the creation of a topic, may well take milliseconds.
        (None, None) if api == ApiId::PRODUCE || api == ApiId::FETCH => SLOW_MIN,
        (None, None) => SLOW_MAX,
    }
}

fn median([current, previous]: &[[u32; BUCKETS]; 2]) -> Option<u64> {
    let counts = || current.iter().zip(previous).map(|(a, b)| u64::from(*a) + u64::from(*b));
    let (half, mut seen) = (counts().sum::<u64>().div_ceil(2).max(1), 0);
    let bucket = counts().position(|count| {
        seen += count;
        seen >= half
    });
    bucket.map(|bucket| BOUNDS[bucket])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_falls_into_the_first_bucket_that_holds_it() {
        let near_bounds = BOUNDS.into_iter().flat_map(|bound| [bound - 1, bound, bound + 1]);
        for nanos in near_bounds.chain([0, 1, 7, 8, u64::MAX]) {
            let expected = BOUNDS.partition_point(|bound| *bound < nanos).min(BUCKETS - 1);
            assert_eq!(bucket_of(nanos), expected, "{nanos}");
        }
        for bound in METRIC_BOUNDS {
            assert!(BOUNDS.iter().any(|nanos| *nanos as f64 / 1e9 == bound), "{bound}");
        }
    }

    #[test]
    fn the_threshold_follows_the_median_of_the_last_minute() {
        let mut histograms = Histograms::new(None);
        let mut threshold_after = |second, micros: u64, count| {
            (0..count).for_each(|_| histograms.of(ApiId::PRODUCE).add(TOTAL, micros * 1000));
            histograms.flush(second, |_, _, _, _| {});
            histograms.of(ApiId::PRODUCE).slow_above / 1000
        };
        assert_eq!(threshold_after(0, 200, 100), 1_000);
        assert_eq!(threshold_after(30, 4_000, 10), 1_000);
        assert_eq!(threshold_after(60, 4_000, 10), 8_000);
        assert_eq!(threshold_after(90, 2_000_000, 100), 100_000);
        assert_eq!(Histograms::new(Some(5)).of(ApiId::FETCH).slow_above, 5);
    }
}
