//! Per-second latency histograms in HdrHistogram's interval log format.

use std::io::{self, Write};
use std::time::Duration;

use hdrhistogram::Histogram;
use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};

/// An HdrHistogram interval log (V2, compressed) with one interval per second for each kind of
/// latency, which is used as the tag. Values are in nanoseconds.
pub struct HdrLog {
    out: Box<dyn Write>,
    serializer: V2DeflateSerializer,
}

impl std::fmt::Debug for HdrLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HdrLog")
    }
}

impl HdrLog {
    /// Creates a log that writes to `out`. Nothing is written until the run starts.
    pub fn new(out: Box<dyn Write>) -> Self {
        Self { out, serializer: V2DeflateSerializer::new() }
    }

    /// Writes the header. `started_ms` is the base time of the intervals, in milliseconds since the
    /// Unix epoch.
    pub(crate) fn begin(&mut self, started_ms: i64) -> io::Result<()> {
        let (out, started) = (&mut self.out, started_ms as f64 / 1e3);
        writeln!(out, "#[Logged with corelog bench {}]", env!("CARGO_PKG_VERSION"))?;
        writeln!(out, "#[Histogram log format version 1.3]")?;
        writeln!(out, "#[BaseTime: {started:.3} (seconds since epoch)]")?;
        writeln!(out, "#[StartTime: {started:.3} (seconds since epoch)]")?;
        let columns = ["StartTimestamp", "Interval_Length", "Interval_Max"];
        writeln!(out, "\"{}\",\"Interval_Compressed_Histogram\"", columns.join("\",\""))
    }

    /// Writes the histogram for the interval that starts at `at` and lasts `span`.
    pub(crate) fn write(
        &mut self,
        name: &'static str,
        latency: &Histogram<u64>,
        (at, span): (Duration, Duration),
    ) -> io::Result<()> {
        if latency.is_empty() {
            return Ok(());
        }
        let mut writer =
            IntervalLogWriterBuilder::new().begin_log_with(&mut self.out, &mut self.serializer)?;
        writer
            .write_histogram(latency, at, span, Tag::new(name))
            .map_err(|error| io::Error::other(error.to_string()))?;
        self.out.flush()
    }
}
