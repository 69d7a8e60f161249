//! Records latencies and counts, in total and per second.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use hdrhistogram::Histogram;
use runtime::Nanos;

/// The highest latency that the histograms can represent.
const LATENCY_MAX: Duration = Duration::from_secs(600);

/// The measurement window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Window {
    pub(crate) from: Nanos,
    pub(crate) end: Nanos,
}

impl Window {
    pub(crate) fn holds(&self, moment: Nanos) -> bool {
        (self.from..self.end).contains(&moment)
    }
}

/// The latencies and counts of one kind of operation. A latency is included if its due time is in
/// the window, so late responses are not omitted. A count is included if its completion time is in
/// the window, so late responses do not inflate the rate.
#[derive(Debug, Clone)]
pub struct Stream {
    /// The name of the operation, such as `produce` or `commit`.
    pub name: &'static str,
    /// Latencies in nanoseconds.
    pub latency: Histogram<u64>,
    /// Number of records completed in the window.
    pub records: u64,
    /// Bytes of keys and values (produce) or of whole batches (consume) completed in the window.
    pub bytes: u64,
    /// Number of requests completed in the window.
    pub requests: u64,
    /// Per-second statistics.
    pub points: Vec<Point>,
    window: Window,
    /// Latencies since the last point.
    interval: Histogram<u64>,
    counted: (u64, u64),
}

/// Statistics for one interval.
#[derive(Debug, Clone, Copy)]
pub struct Point {
    /// End of the interval, in seconds since the start of the measurement.
    pub at: f64,
    /// Records per second.
    pub records: f64,
    /// Bytes per second.
    pub bytes: f64,
    /// Median latency in nanoseconds, or 0 if there were no samples. `p99` and `max` are likewise.
    pub p50: u64,
    pub p99: u64,
    pub max: u64,
}

/// A histogram of latencies.
pub(crate) fn histogram() -> Histogram<u64> {
    let max = u64::try_from(LATENCY_MAX.as_nanos()).unwrap_or(u64::MAX);
    Histogram::new_with_bounds(1_000, max, 3).expect("the bounds are ordered")
}

impl Stream {
    pub(crate) fn new(name: &'static str, window: Window) -> Self {
        Self {
            name,
            latency: histogram(),
            records: 0,
            bytes: 0,
            requests: 0,
            points: Vec::new(),
            window,
            interval: histogram(),
            counted: (0, 0),
        }
    }

    /// Records the latency of `records` records that were due at `due` and completed at `now`.
    pub(crate) fn record_latency(&mut self, due: Nanos, now: Nanos, records: u32) {
        if self.window.holds(due) {
            let nanos = u64::try_from(now.since(due).as_nanos()).unwrap_or(u64::MAX);
            self.interval.saturating_record_n(nanos, u64::from(records));
        }
    }

    /// Counts a request that completed at `now`.
    pub(crate) fn record_response(&mut self, now: Nanos, records: u64, bytes: u64) {
        if self.window.holds(now) {
            self.records += records;
            self.bytes += bytes;
            self.requests += 1;
        }
    }

    /// The latencies since the last point.
    pub(crate) fn interval(&self) -> &Histogram<u64> {
        &self.interval
    }

    /// Closes the current interval, which lasted `span` and ends `at` seconds into the measurement.
    pub(crate) fn roll(&mut self, at: f64, span: Duration) {
        let seconds = span.as_secs_f64().max(1e-9);
        self.points.push(Point {
            at,
            records: (self.records - self.counted.0) as f64 / seconds,
            bytes: (self.bytes - self.counted.1) as f64 / seconds,
            p50: self.interval.value_at_quantile(0.5),
            p99: self.interval.value_at_quantile(0.99),
            max: self.interval.max(),
        });
        self.merge_interval();
    }

    /// Merges the current interval into the totals without adding a point.
    pub(crate) fn merge_interval(&mut self) {
        self.counted = (self.records, self.bytes);
        self.latency.add(&self.interval).expect("both have the same bounds");
        self.interval.reset();
    }
}

/// A `Stream` shared by the tasks of a run.
pub(crate) type Shared = Rc<RefCell<Stream>>;

/// Creates a shared stream.
pub(crate) fn shared(name: &'static str, window: Window) -> Shared {
    Rc::new(RefCell::new(Stream::new(name, window)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_are_windowed_by_due_time_and_counts_by_completion_time() {
        let at = |ms: u64| Nanos::new(ms * 1_000_000);
        let mut stream = Stream::new("test", Window { from: at(100), end: at(200) });
        let cases = [(90, 110), (110, 120), (190, 250), (200, 201)];
        for (due, now) in cases {
            stream.record_latency(at(due), at(now), 2);
            stream.record_response(at(now), 2, 20);
        }
        stream.roll(0.1, Duration::from_millis(100));
        assert_eq!((stream.records, stream.bytes, stream.requests), (4, 40, 2));
        assert_eq!(stream.latency.len(), 4, "two records due at 110 and two at 190");
        let near = |nanos: u64, ms: u64| nanos.abs_diff(ms * 1_000_000) < ms * 1_000;
        assert!(near(stream.latency.max(), 60), "{}", stream.latency.max());
        assert!(near(stream.latency.min(), 10), "{}", stream.latency.min());
        assert!((stream.points[0].records - 40.0).abs() < 1e-9);
    }
}
