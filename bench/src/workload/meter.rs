//! Counts and latency histograms, divided into slices of time.
//!
//! Slice 0 is the warm-up. The measurement follows in slices of [`INTERVAL`], of which the last
//! may be shorter. A final slice holds whatever completes after the end of the measurement.

use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Deserializer, Serializer, V2Serializer};
use serde::{Deserialize, Serialize};

use super::{Micros, SECOND};

/// The length of OMB's reporting interval.
pub(super) const INTERVAL: Micros = 10 * SECOND;

/// Latencies are capped at about 12 days, which bounds the size of a histogram.
const LATENCY_MAX: Micros = 1 << 40;

/// The latencies that are measured for each record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Latency {
    /// From the send to the acknowledgement.
    Publish,
    /// From the scheduled time to the send.
    Delay,
    /// From the scheduled time to the acknowledgement.
    Scheduled,
    /// From the scheduled time to the receipt by a consumer.
    EndToEnd,
}

/// Numbers of records and requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Counts {
    /// Records that a broker acknowledged.
    pub(super) published: u64,
    pub(super) consumed: u64,
    /// Records that were sent and never acknowledged.
    pub(super) failed: u64,
    /// Records that were scheduled, but did not fit in the producer's buffer before the end.
    pub(super) unsent: u64,
    pub(super) failed_commits: u64,
    /// Records that were received before their scheduled time, because clocks differ.
    pub(super) early: u64,
}

impl Counts {
    pub(super) fn add(&mut self, other: &Self) {
        self.published = self.published.saturating_add(other.published);
        self.consumed = self.consumed.saturating_add(other.consumed);
        self.failed = self.failed.saturating_add(other.failed);
        self.unsent = self.unsent.saturating_add(other.unsent);
        self.failed_commits = self.failed_commits.saturating_add(other.failed_commits);
        self.early = self.early.saturating_add(other.early);
    }

    /// The acknowledged records that are not consumed yet, summed over all `subscriptions`.
    pub(super) fn backlog(&self, subscriptions: u32) -> u64 {
        self.published.saturating_mul(subscriptions.into()).saturating_sub(self.consumed)
    }
}

/// What completed in one slice of time.
#[derive(Debug, Clone)]
pub(super) struct Slice {
    pub(super) counts: Counts,
    /// The CPU time of the busiest worker thread.
    pub(super) busiest_thread: Micros,
    latencies: [Histogram<u64>; 4],
}

/// A [`Slice`] with its histograms in HdrHistogram's V2 encoding and base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct EncodedSlice {
    pub(super) counts: Counts,
    busiest_thread: Micros,
    histograms: [String; 4],
}

impl Default for Slice {
    fn default() -> Self {
        let histogram = |_| Histogram::new(3).expect("three digits are supported");
        let latencies = std::array::from_fn(histogram);
        Self { counts: Counts::default(), busiest_thread: 0, latencies }
    }
}

impl Slice {
    /// Records that `records` records had a latency of `span`.
    pub(super) fn record(&mut self, latency: Latency, span: Micros, records: u64) {
        let histogram = &mut self.latencies[latency as usize];
        histogram.record_n(span.min(LATENCY_MAX), records).expect("the histogram grows");
    }

    pub(super) fn histogram(&self, latency: Latency) -> &Histogram<u64> {
        &self.latencies[latency as usize]
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.counts.add(&other.counts);
        self.busiest_thread = self.busiest_thread.max(other.busiest_thread);
        for (own, other) in self.latencies.iter_mut().zip(&other.latencies) {
            own.add(other).expect("the histogram grows");
        }
    }

    pub(super) fn encode(&self) -> EncodedSlice {
        let histograms = self.latencies.each_ref().map(|histogram| {
            let mut bytes = Vec::new();
            V2Serializer::new().serialize(histogram, &mut bytes).expect("counts fit in 63 bits");
            security::base64::encode(&bytes)
        });
        EncodedSlice { counts: self.counts, busiest_thread: self.busiest_thread, histograms }
    }
}

impl EncodedSlice {
    pub(super) fn decode(&self) -> Result<Slice, String> {
        let (counts, busiest_thread) = (self.counts, self.busiest_thread);
        let mut slice = Slice { counts, busiest_thread, ..Slice::default() };
        for (own, text) in slice.latencies.iter_mut().zip(&self.histograms) {
            let decoded = decode_histogram(text).ok_or("the result has an invalid histogram")?;
            own.add(decoded).map_err(|error| error.to_string())?;
        }
        Ok(slice)
    }
}

fn decode_histogram(text: &str) -> Option<Histogram<u64>> {
    /// The first bytes of the uncompressed V2 encoding. The length of its payload follows.
    const COOKIE: [u8; 4] = [0x1c, 0x84, 0x93, 0x13];
    let bytes = security::base64::decode(text)?;
    // The deserializer allocates the declared length.
    let length = u32::from_be_bytes(*bytes.strip_prefix(&COOKIE)?.first_chunk()?);
    if length as usize > bytes.len() {
        return None;
    }
    let histogram: Histogram<u64> = Deserializer::new().deserialize(&mut &bytes[..]).ok()?;
    (histogram.len() < 1 << 48 && histogram.max() < 2 * LATENCY_MAX).then_some(histogram)
}
