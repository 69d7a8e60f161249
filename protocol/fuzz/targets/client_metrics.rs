//! Fuzzes the payload of PushTelemetry (KIP-714). The decoded values must be bounded and finite.
#![no_main]

use libfuzzer_sys::fuzz_target;
use service_telemetry::client_metrics::{NAME_BYTES_MAX, VALUES_MAX, decode};

fuzz_target!(|payload: &[u8]| {
    let metrics = decode(payload).unwrap_or_default();
    assert!(metrics.len() <= VALUES_MAX);
    for metric in metrics {
        assert!(metric.name.len() <= NAME_BYTES_MAX);
        assert!(metric.value.is_finite() && metric.value > 0.0);
        assert!(metric.broker.is_none_or(|id| id >= 0));
    }
});
