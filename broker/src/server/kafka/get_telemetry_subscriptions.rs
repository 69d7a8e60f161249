//! GetTelemetrySubscriptions (key 71), version 0: the metrics that a client should push (KIP-714).
//!
//! The first response assigns an instance id and requests no metrics; the second one subscribes. A
//! subscribed client pushes once more when it closes, and waits for the response, possibly behind a
//! long poll. The delay spares short-lived clients that wait.

use protocol::ErrorCode;
use protocol::kafka::get_telemetry_subscriptions::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
};

use super::{Request, RequestError};
use crate::partitions::response::EncodedResponse;
use crate::server::client_telemetry::{METRICS, PUSH_BYTES_MAX, SUBSCRIPTION_ID};

const SUBSCRIBE_AFTER_MS: i32 = 10_000;
const PUSH_INTERVAL_MS: i32 = 30_000;

/// Open to every client, as in Kafka.
pub(super) async fn handle(request: &Request) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<GetTelemetrySubscriptionsRequest>()?;
    let shard = &request.shard;
    let is_first = body.client_instance_id == [0; 16];
    let random_id = || {
        let bits = u128::from(shard.world.random()) << 64 | u128::from(shard.world.random());
        uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid().into_bytes()
    };
    let is_subscribed = !is_first && shard.config.client_metrics_decoder.is_some();
    request.encode_response(&GetTelemetrySubscriptionsResponse {
        throttle_time_ms: 0,
        error_code: ErrorCode::None,
        client_instance_id: if is_first { random_id() } else { body.client_instance_id },
        subscription_id: if is_subscribed { SUBSCRIPTION_ID } else { 0 },
        // A push is about 1 KB, so compression would add risk and save nothing.
        accepted_compression_types: Vec::new(),
        push_interval_ms: if is_first { SUBSCRIBE_AFTER_MS } else { PUSH_INTERVAL_MS },
        telemetry_max_bytes: PUSH_BYTES_MAX,
        delta_temporality: true,
        requested_metrics: if is_subscribed { METRICS.to_vec() } else { Vec::new() },
    })
}
