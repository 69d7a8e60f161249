//! The latency histograms of the stages of request processing.

use std::cell::Cell;
use std::time::Duration;

use exposition::{Histogram, Page};

use super::ShardMetrics;
use crate::shard::Shard;

/// A stage of request processing. Each has its own latency histogram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Produce: from receiving the complete frame until its batches have offsets.
    ProduceOrdered,
    /// Produce: from assigning offsets until the batches are durable.
    ProduceDurable,
    /// Produce: from receiving the complete frame until the response is passed to the kernel.
    ProduceTotal,
    /// Fetch: reading records from memory or disk, excluding the wait for new records.
    FetchRead,
    /// Fetch: from receiving the complete frame until the response is passed to the kernel,
    /// including waits.
    FetchTotal,
    /// Any other request: from receiving the complete frame until the response is sent.
    OtherTotal,
}

impl Stage {
    const ALL: [Self; 6] = [
        Self::ProduceOrdered,
        Self::ProduceDurable,
        Self::ProduceTotal,
        Self::FetchRead,
        Self::FetchTotal,
        Self::OtherTotal,
    ];

    const fn labels(self) -> (&'static str, &'static str) {
        match self {
            Self::ProduceOrdered => ("produce", "ordered"),
            Self::ProduceDurable => ("produce", "durable"),
            Self::ProduceTotal => ("produce", "total"),
            Self::FetchRead => ("fetch", "read"),
            Self::FetchTotal => ("fetch", "total"),
            Self::OtherTotal => ("other", "total"),
        }
    }
}

/// Bucket bounds in seconds, from a write to a fast device's cache up to a client timeout.
const BOUNDS: [f64; 18] = [
    0.00005, 0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0,
    2.5, 5.0, 10.0, 30.0,
];

/// The bucket counts and the sum of each stage.
#[derive(Default)]
pub(super) struct Stages([([Cell<u64>; BOUNDS.len() + 1], Cell<f64>); Stage::ALL.len()]);

impl ShardMetrics {
    /// Records how long a stage took.
    pub(crate) fn time(&self, stage: Stage, took: Duration) {
        let ((counts, sum), seconds) = (&self.stages.0[stage as usize], took.as_secs_f64());
        counts[BOUNDS.partition_point(|bound| *bound < seconds)].update(|count| count + 1);
        sum.set(sum.get() + seconds);
    }
}

/// Adds the shard's histograms.
pub(crate) fn collect(shard: &Shard, page: &mut Page) {
    for (stage, (counts, sum)) in Stage::ALL.iter().zip(&shard.metrics.stages.0) {
        let (api, stage) = stage.labels();
        let counts = counts.iter().map(Cell::get).collect();
        page.histogram(
            "corelog_request_stage_seconds",
            "Time per request and stage, over all shards.",
            &[("api", &api), ("stage", &stage)],
            Histogram { bounds: &BOUNDS, counts, sum: sum.get(), exemplars: Vec::new() },
        );
    }
}
