//! Tests supported and finalized features in ApiVersions, and changing them with UpdateFeatures.

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use protocol::kafka::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use protocol::kafka::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use protocol::kafka::metadata::{MetadataRequest, MetadataResponse};
use protocol::kafka::update_features::{
    FeatureUpdateKey, UpdateFeaturesRequest, UpdateFeaturesResponse,
};

use crate::wire::{Client, Server};

const GROUPS: &str = "group.version";

/// A valid ApiVersions request.
fn api_versions_request() -> ApiVersionsRequest<'static> {
    ApiVersionsRequest {
        client_software_name: "test",
        client_software_version: "1",
        ..ApiVersionsRequest::default()
    }
}

/// Returns the finalized level of `group.version` (KIP-848). Responses omit a feature at level 0.
fn level(client: &mut Client) -> i16 {
    let response = client.call(Api::ApiVersions, 4, &api_versions_request());
    let decoded = response.read::<ApiVersionsResponse<'_>>();
    let finalized = decoded.finalized_features.iter().find(|one| one.name == GROUPS);
    finalized.map_or(0, |one| one.max_version_level)
}

#[test]
fn consumer_group_protocol_is_finalized_by_default() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    for version in 3..=5 {
        let response = client.call(Api::ApiVersions, version, &api_versions_request());
        let decoded = response.read::<ApiVersionsResponse<'_>>();
        let finalized = decoded.finalized_features.iter().find(|one| one.name == GROUPS);
        assert_eq!(finalized.map(|one| one.max_version_level), Some(1));
        assert!(decoded.finalized_features_epoch >= 0);
        let supported = decoded.supported_features.iter().find(|one| one.name == GROUPS);
        // The feature's minimum version is 0, which a version 3 response cannot represent.
        assert_eq!(supported.is_some(), version >= 4);
    }
}

#[test]
fn wrong_cluster_or_node_id_requires_rebootstrap() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    let response = client.call(Api::Metadata, 12, &MetadataRequest::default());
    let decoded = response.read::<MetadataResponse<'_>>();
    let (cluster, broker) = (decoded.cluster_id.unwrap().to_owned(), decoded.brokers[0].node_id);
    let here = Some(cluster.as_str());
    for (cluster_id, node_id, code) in [
        (None, -1, ErrorCode::None),
        (here, broker, ErrorCode::None),
        (here, broker + 1, ErrorCode::RebootstrapRequired),
        (here, -2, ErrorCode::RebootstrapRequired),
        (Some("another"), broker, ErrorCode::RebootstrapRequired),
        (Some(""), broker, ErrorCode::RebootstrapRequired),
        // The cluster id and the node id must be given together, even if the one given is correct.
        (here, -1, ErrorCode::InvalidRequest),
        (Some(""), -1, ErrorCode::InvalidRequest),
        (None, broker, ErrorCode::InvalidRequest),
    ] {
        // All cases share one connection, which must stay open.
        let request = ApiVersionsRequest { cluster_id, node_id, ..api_versions_request() };
        let response = client.call(Api::ApiVersions, 5, &request);
        let decoded = response.read::<ApiVersionsResponse<'_>>();
        assert_eq!(decoded.error_code, code, "{cluster_id:?} {node_id}");
        assert_eq!(decoded.api_keys.is_empty(), code.is_error(), "{cluster_id:?} {node_id}");
        assert_eq!(
            decoded.finalized_features.is_empty(),
            code.is_error(),
            "{cluster_id:?} {node_id}"
        );
    }
}

/// Sends UpdateFeatures in the newest version and returns the error code and message.
fn update(
    client: &mut Client,
    validate_only: bool,
    updates: &[(&str, i16, i8)],
) -> (ErrorCode, String) {
    let updates = updates.iter().map(|&(feature, max_version_level, upgrade_type)| {
        FeatureUpdateKey { feature, max_version_level, upgrade_type, ..Default::default() }
    });
    let feature_updates = updates.collect();
    let request = UpdateFeaturesRequest { feature_updates, validate_only, ..Default::default() };
    let response = client.call(Api::UpdateFeatures, 2, &request);
    let decoded = response.read::<UpdateFeaturesResponse<'_>>();
    (decoded.error_code, decoded.error_message.unwrap_or_default().to_owned())
}

const UP: i8 = 1;
const SAFELY_DOWN: i8 = 2;
const DOWN: i8 = 3;

#[test]
fn feature_updates_respect_upgrade_type_and_supported_range() {
    let mut server = Server::start(&[]);
    let mut client = server.connect();
    let rejected = [
        (GROUPS, 2, UP, "only supports versions 0-1"),
        (GROUPS, -1, SAFELY_DOWN, "A feature version cannot be less than 0."),
        (GROUPS, 0, UP, "Can't downgrade the version of this feature without"),
        (GROUPS, 1, 0, "does not support the given upgrade type."),
        (GROUPS, 0, 4, "does not support the given upgrade type."),
        ("no.such.version", 1, UP, "does not support this feature."),
        ("no.such.version", 0, SAFELY_DOWN, "Feature no.such.version not found."),
    ];
    for (feature, to, kind, reason) in rejected {
        let (code, message) = update(&mut client, false, &[(feature, to, kind)]);
        assert_eq!(code, ErrorCode::InvalidUpdateVersion, "{feature} {to} {kind}");
        let begins = format!("Invalid update version {to} for feature {feature}. ");
        assert!(message.contains(&begins) && message.contains(reason), "{message}");
        // One invalid update fails the whole request. If a feature is listed twice, the last entry
        // wins.
        let both = [(GROUPS, 0, DOWN), (feature, to, kind)];
        assert_eq!(update(&mut client, false, &both).0, ErrorCode::InvalidUpdateVersion);
        assert_eq!(level(&mut client), 1);
    }
    let fine = (ErrorCode::None, String::new());
    // Setting the current level is a no-op, regardless of the upgrade type.
    for unchanged in
        [&[][..], &[(GROUPS, 1, UP)], &[(GROUPS, 1, SAFELY_DOWN)], &[(GROUPS, 1, DOWN)]]
    {
        assert_eq!(update(&mut client, false, unchanged), fine, "{unchanged:?}");
    }
    assert_eq!(update(&mut client, true, &[(GROUPS, 0, SAFELY_DOWN)]), fine);
    assert_eq!(level(&mut client), 1, "validate_only must not change the level");
    assert_eq!(join(&mut client), ErrorCode::None);

    assert_eq!(update(&mut client, false, &[(GROUPS, 0, SAFELY_DOWN)]), fine);
    if !server.is_kafka() {
        // A restart must not restore the old level.
        server.kill_and_restart();
        client = server.connect();
    }
    assert_eq!(level(&mut client), 0);
    assert_eq!(join(&mut client), ErrorCode::UnsupportedVersion);
    let (code, message) = update(&mut client, false, &[(GROUPS, 1, DOWN)]);
    assert_eq!(code, ErrorCode::InvalidUpdateVersion);
    assert!(message.ends_with("Can't downgrade to a newer version."), "{message}");
    assert_eq!(update(&mut client, false, &[(GROUPS, 1, UP)]), fine);
    assert_eq!(level(&mut client), 1);
    assert_eq!(join(&mut client), ErrorCode::None);
}

/// Joins a KIP-848 group, waiting for its group coordinator to become available.
fn join(client: &mut Client) -> ErrorCode {
    let request = FindCoordinatorRequest { coordinator_keys: vec!["g"], ..Default::default() };
    loop {
        let response = client.call(Api::FindCoordinator, 6, &request);
        match response.read::<FindCoordinatorResponse<'_>>().coordinators[0].error_code {
            ErrorCode::None => break,
            code => assert_eq!(code, ErrorCode::CoordinatorNotAvailable),
        }
    }
    let request = ConsumerGroupHeartbeatRequest {
        group_id: "g",
        member_id: "m",
        rebalance_timeout_ms: 10_000,
        subscribed_topic_names: Some(vec!["t"]),
        topic_partitions: Some(vec![]),
        ..ConsumerGroupHeartbeatRequest::default()
    };
    loop {
        let response = client.call(Api::ConsumerGroupHeartbeat, 1, &request);
        let code = response.read::<ConsumerGroupHeartbeatResponse<'_>>().error_code;
        // Apache Kafka may return a group coordinator that has not yet loaded the group's
        // partition.
        if !matches!(code, ErrorCode::CoordinatorLoadInProgress | ErrorCode::NotCoordinator) {
            return code;
        }
    }
}

#[test]
fn older_versions_return_per_feature_results() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    for version in 0..=1 {
        let mut update = |to, allow_downgrade| {
            let key = FeatureUpdateKey {
                feature: GROUPS,
                max_version_level: to,
                allow_downgrade: version == 0 && allow_downgrade,
                upgrade_type: if version > 0 && allow_downgrade { SAFELY_DOWN } else { UP },
            };
            let request =
                UpdateFeaturesRequest { feature_updates: vec![key], ..Default::default() };
            let response = client.call(Api::UpdateFeatures, version, &request);
            let decoded = response.read::<UpdateFeaturesResponse<'_>>();
            let each = decoded.results.iter().map(|one| (one.feature.to_owned(), one.error_code));
            (decoded.error_code, each.collect::<Vec<_>>())
        };
        let done = (ErrorCode::None, vec![(GROUPS.to_owned(), ErrorCode::None)]);
        assert_eq!(update(0, false), (ErrorCode::InvalidUpdateVersion, vec![]));
        // Apache Kafka drops the `allow_downgrade` flag of version 0 when it forwards the request
        // to its controller.
        if version > 0 || !server.is_kafka() {
            assert_eq!(update(0, true), done, "version {version}");
        }
        assert_eq!(update(1, false), done, "version {version}");
    }
}
