//! PushTelemetry (key 72), version 0: stores a client's own metrics (KIP-714).

use std::time::Duration;

use protocol::ErrorCode;
use protocol::kafka::push_telemetry::{PushTelemetryRequest, PushTelemetryResponse};

use super::{Request, RequestError};
use crate::partitions::response::EncodedResponse;
use crate::server::client_telemetry::{PUSH_BYTES_MAX, SUBSCRIPTION_ID};
use crate::shard::metrics::Count;

/// The least time between two pushes on a connection, except for the last one of a closing client.
const PUSH_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// How often a rejected push is logged for one address and error.
const LOG_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Open to every client, as in Kafka.
pub(super) async fn handle(request: &Request) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<PushTelemetryRequest<'_>>()?;
    // Boxed, so that it does not enlarge the future of every connection.
    let error_code = Box::pin(store(request, &body)).await.err().unwrap_or(ErrorCode::None);
    let (shard, peer) = (&request.shard, request.caller.peer);
    shard.metrics.add(Count::TelemetryPushes, 1);
    if error_code.is_error() {
        shard.metrics.add(Count::TelemetryRejected, 1);
        request.caller.stats.on_result(error_code);
        let key = ("telemetry", peer.ip(), error_code.code());
        if shard.network.connections.may_log(key, shard.world.now(), LOG_INTERVAL) {
            let identity = request.caller.stats.identity.borrow();
            let client_id = identity.client_id.as_str();
            tracing::info!(%peer, client_id, error = %error_code, "client metrics rejected");
        }
    }
    request.encode_response(&PushTelemetryResponse { throttle_time_ms: 0, error_code })
}

async fn store(request: &Request, body: &PushTelemetryRequest<'_>) -> Result<(), ErrorCode> {
    let (shard, stats) = (&request.shard, &request.caller.stats);
    if body.client_instance_id == [0; 16] {
        return Err(ErrorCode::InvalidRequest);
    }
    let decoder = shard.config.client_metrics_decoder;
    let decoder = decoder.filter(|_| body.subscription_id == SUBSCRIPTION_ID);
    let decode = decoder.ok_or(ErrorCode::UnknownSubscriptionId)?;
    if body.compression_type != 0 {
        return Err(ErrorCode::UnsupportedCompressionType);
    }
    if body.metrics.len() > PUSH_BYTES_MAX as usize {
        return Err(ErrorCode::TelemetryTooLarge);
    }
    let now = shard.world.now();
    if let Some((at, was_terminating)) = stats.last_push.get()
        && now.since(at) < PUSH_INTERVAL_MIN
        && (was_terminating || !body.terminating)
    {
        return Err(ErrorCode::ThrottlingQuotaExceeded);
    }
    stats.last_push.set(Some((now, body.terminating)));
    let telemetry = &shard.network.connections.telemetry;
    let _permit = telemetry.decoding.acquire(1).await;
    let payload = body.metrics.to_vec();
    let decoded = shard.world.blocking(move || decode(&payload)).await;
    let metrics = decoded.ok().flatten().ok_or(ErrorCode::InvalidRecord)?;
    telemetry.insert(shard, stats.identity.borrow().clone(), body.client_instance_id, &metrics);
    Ok(())
}
