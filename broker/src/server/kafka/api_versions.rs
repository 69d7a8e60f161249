//! ApiVersions (key 18), versions 0 to 5: the APIs and versions that this broker supports.
//!
//! The response header is always version 0, and an unknown request version gets a version 0
//! response with UNSUPPORTED_VERSION, so that every client can negotiate a version (KIP-511). From
//! version 5 a client may name the cluster and broker that it expects. If the address now belongs
//! to another broker, the client is instructed to rebootstrap (KIP-1242).

use metadata::control::FEATURES;
use protocol::ErrorCode;
use protocol::formats::FORMATS;
use protocol::kafka::Api;
use protocol::kafka::api_versions::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use protocol::wire::{Version, Wire};

use super::{Request, RequestError, with_length};
use crate::partitions::response::EncodedResponse;
use crate::server::client_quotas::ClientQuotas;
use crate::server::client_telemetry;
use crate::shard::Shard;

/// Lists every supported API and its version range.
pub(super) async fn handle(request: &Request) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<ApiVersionsRequest<'_>>()?;
    let named = request.version.number < 3
        || (is_software_name(body.client_software_name)
            && is_software_name(body.client_software_version));
    let checked =
        if named { check_target(&body, &request.shard) } else { Err(ErrorCode::InvalidRequest) };
    let throttle_time_ms = request.throttle_time_ms(ClientQuotas::throttle_time);
    if let Err(error_code) = checked {
        return request.encode_response(&ApiVersionsResponse {
            error_code,
            throttle_time_ms,
            ..ApiVersionsResponse::default()
        });
    }
    let (name, version) = (body.client_software_name, body.client_software_version);
    if !name.is_empty() {
        request.caller.stats.set_software(name, version);
    }
    let has_telemetry = client_telemetry::is_offered(&request.shard, name, version);
    let offered = super::SERVED.iter().filter(|api| {
        has_telemetry || !matches!(api, Api::GetTelemetrySubscriptions | Api::PushTelemetry)
    });
    let api_keys = offered.map(|api| advertised(*api)).collect();
    let image = request.shard.view.image();
    let supported = FEATURES.iter().map(|(name, levels)| SupportedFeatureKey {
        name,
        min_version: *levels.start(),
        max_version: *levels.end(),
    });
    // The initial format level has no feature record, so it is added explicitly.
    let formats = (FORMATS, image.formats());
    let others = image.features().filter(|(name, level)| *level > 0 && *name != FORMATS);
    let finalized = std::iter::once(formats).chain(others).map(|(name, level)| {
        FinalizedFeatureKey { name, max_version_level: level, min_version_level: level }
    });
    // Clients before version 4 fail on a minimum feature version of 0 (KAFKA-17011).
    let accepts_zero = request.version.number >= 4;
    request.encode_response(&ApiVersionsResponse {
        api_keys,
        throttle_time_ms,
        supported_features: if accepts_zero { supported.collect() } else { Vec::new() },
        finalized_features_epoch: image.version().get(),
        finalized_features: finalized.collect(),
        ..ApiVersionsResponse::default()
    })
}

/// Checks the cluster id and broker id that the client expects. Both or neither must be given.
fn check_target(body: &ApiVersionsRequest<'_>, shard: &Shard) -> Result<(), ErrorCode> {
    let (node, image) = (&shard.node, shard.view.image());
    match (body.cluster_id, body.node_id) {
        (None, -1) => Ok(()),
        (None, _) | (Some(_), -1) => Err(ErrorCode::InvalidRequest),
        (Some(cluster), broker) if cluster == node.cluster_id && broker == node.broker_id.get() => {
            Ok(())
        }
        // This cluster has taken over the address of a link's source.
        (Some(cluster), _) if image.links().all().values().any(|it| it.cluster_id == cluster) => {
            Ok(())
        }
        (Some(_), _) => Err(ErrorCode::RebootstrapRequired),
    }
}

/// Responds to an unsupported request version with the supported range.
pub(super) fn unknown_version(correlation_id: i32) -> Result<EncodedResponse, RequestError> {
    let body = ApiVersionsResponse {
        error_code: ErrorCode::UnsupportedVersion,
        api_keys: vec![advertised(Api::ApiVersions)],
        ..ApiVersionsResponse::default()
    };
    let mut bytes = vec![0; 4];
    bytes.extend_from_slice(&correlation_id.to_be_bytes());
    body.encode(&mut bytes, Version { number: 0, flexible: false })?;
    Ok(EncodedResponse::new(with_length(bytes, 0)))
}

fn advertised(api: Api) -> ApiVersion {
    let versions = api.served();
    ApiVersion { api_key: api.key(), min_version: *versions.start(), max_version: *versions.end() }
}

/// Checks the KIP-511 format: alphanumerics, dots and dashes, starting and ending with an
/// alphanumeric.
fn is_software_name(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric();
    let inner = |byte: u8| plain(byte) || byte == b'.' || byte == b'-';
    match text.as_bytes() {
        [] => false,
        [only] => plain(*only),
        [first, middle @ .., last] => {
            plain(*first) && plain(*last) && middle.iter().all(|byte| inner(*byte))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::is_software_name;

    #[test]
    fn client_names_follow_kip_511() {
        for good in ["a", "librdkafka", "apache-kafka-java", "4.1.0", "x.y-z1"] {
            assert!(is_software_name(good), "{good}");
        }
        for bad in ["", "-a", "a-", ".a", "a b", "a/b", "ü"] {
            assert!(!is_software_name(bad), "{bad:?}");
        }
    }
}
