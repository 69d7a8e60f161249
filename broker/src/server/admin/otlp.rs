//! The counters of the OTLP exporter, which runs outside the shards.

use std::sync::atomic::{AtomicU64, Ordering};

use openmetrics::Page;
use runtime::ShardId;

use crate::shard::Shard;

/// What the OTLP exporter of this process has done.
#[derive(Debug)]
pub struct OtlpCounters {
    /// Spans that the collector accepted.
    pub exported: AtomicU64,
    /// Spans that the collector did not accept.
    pub dropped: AtomicU64,
    /// Failed attempts to read the incidents or a batch.
    pub read_failures: AtomicU64,
}

/// The exporter adds to these counters, and `/metrics` shows them.
pub static OTLP_COUNTERS: OtlpCounters = OtlpCounters {
    exported: AtomicU64::new(0),
    dropped: AtomicU64::new(0),
    read_failures: AtomicU64::new(0),
};

pub(super) fn collect(shard: &Shard, page: &mut Page) {
    if shard.id != ShardId(0) {
        return;
    }
    let OtlpCounters { exported, dropped, read_failures } = &OTLP_COUNTERS;
    for (name, help, counter) in [
        ("corelog_otlp_spans_exported_total", "Spans that the OTLP collector accepted.", exported),
        ("corelog_otlp_spans_dropped_total", "Spans that the collector did not accept.", dropped),
        (
            "corelog_otlp_read_failures_total",
            "Times the OTLP exporter could not read the incidents or a batch.",
            read_failures,
        ),
    ] {
        page.counter(name, help, &[], counter.load(Ordering::Relaxed) as f64);
    }
}
