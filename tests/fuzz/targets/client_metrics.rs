//! Fuzzes the payload of PushTelemetry (KIP-714). The decoded values must be bounded and finite.
#![no_main]

// Included by path, because the rest of its crate needs the client, the runtime and TLS.
#[path = "../../../services/telemetry/src/client_metrics.rs"]
mod client_metrics;

use client_metrics::{NAME_BYTES_MAX, VALUES_MAX, decode};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|payload: &[u8]| {
    let metrics = decode(payload).unwrap_or_default();
    assert!(metrics.len() <= VALUES_MAX);
    for metric in metrics {
        assert!(metric.name.len() <= NAME_BYTES_MAX);
        assert!(metric.value.is_finite() && metric.value > 0.0);
        assert!(metric.broker.is_none_or(|id| id >= 0));
    }
});
