//! Invalid share group requests and their error codes.

use protocol::kafka::heartbeat::HeartbeatRequest;
use protocol::kafka::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};

use super::*;
use crate::client_quotas;

#[test]
fn session_epoch_is_validated() {
    let (server, _client) = begin(&[]);
    let mut one = Member::join(&server, "one");
    one.epoch = 1;
    assert_eq!(one.fetch_and(5, &[]), Err(ErrorCode::ShareSessionNotFound));
    one.epoch = 0;
    // The first request of a session must not contain acknowledgements.
    assert_eq!(one.fetch_and(5, &[(0, 0, ACCEPT)]), Err(ErrorCode::InvalidRequest));
    one.epoch = 0;
    assert_eq!(one.fetch(5), []);
    one.epoch = 5;
    assert_eq!(one.fetch_and(5, &[]), Err(ErrorCode::InvalidShareSessionEpoch));
    assert_eq!(one.acknowledge_as(0, &[(0, 0, ACCEPT)]), ErrorCode::InvalidShareSessionEpoch);
    assert_eq!(one.acknowledge_as(-1, &[]), ErrorCode::None);
    assert_eq!(one.acknowledge_as(-1, &[]), ErrorCode::ShareSessionNotFound);
}

#[test]
fn member_cannot_acknowledge_records_of_another_member() {
    let (server, mut client) = begin(&[]);
    produce(&mut client, 3);
    let (mut one, mut two) = (Member::join(&server, "one"), Member::join(&server, "two"));
    assert_eq!(one.fetch(5), [(0, 2, 1)]);
    assert_eq!(two.fetch(5), []);
    assert_eq!(two.acknowledge(&[(0, 0, ACCEPT)]), ErrorCode::InvalidRecordState);
    assert_eq!(two.acknowledge(&[(7, 7, ACCEPT)]), ErrorCode::InvalidRequest);
    assert_eq!(one.acknowledge(&[(0, 0, 9)]), ErrorCode::InvalidRequest);
    assert_eq!(one.acknowledge(&[(0, 2, ACCEPT)]), ErrorCode::None);
    // Acknowledging finished records is not an error, for any member.
    assert_eq!(two.acknowledge(&[(0, 2, RELEASE)]), ErrorCode::None);
    assert_eq!(two.fetch(5), []);
}

#[test]
fn group_type_cannot_change() {
    let (server, mut client) = begin(&[]);
    let _one = Member::join(&server, "one");
    let request = JoinGroupRequest {
        group_id: "g",
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        protocol_type: "consumer",
        protocols: vec![JoinGroupRequestProtocol { name: "range", metadata: b"" }],
        ..JoinGroupRequest::default()
    };
    let response = client.call(Api::JoinGroup, 3, &request);
    let decoded = response.read::<JoinGroupResponse<'_>>();
    assert_eq!(decoded.error_code, ErrorCode::InconsistentGroupProtocol);
    // Likewise, a share member cannot join a classic group.
    let request = JoinGroupRequest { group_id: "other", ..request };
    find_group_coordinator(&mut client, "other");
    let response = client.call(Api::JoinGroup, 3, &request);
    let member = response.read::<JoinGroupResponse<'_>>().member_id.to_owned();
    let request = ShareGroupHeartbeatRequest {
        group_id: "other",
        member_id: "one",
        subscribed_topic_names: Some(vec!["t"]),
        ..ShareGroupHeartbeatRequest::default()
    };
    let response = client.call(Api::ShareGroupHeartbeat, 1, &request);
    let decoded = response.read::<ShareGroupHeartbeatResponse<'_>>();
    assert_eq!(decoded.error_code, ErrorCode::GroupIdNotFound);
    let request = HeartbeatRequest {
        group_id: "other",
        generation_id: 1,
        member_id: &member,
        ..HeartbeatRequest::default()
    };
    let response = client.call(Api::Heartbeat, 3, &request);
    let decoded = response.read::<protocol::kafka::heartbeat::HeartbeatResponse>();
    assert_ne!(decoded.error_code, ErrorCode::UnknownMemberId, "the classic group is still there");
}

#[test]
fn share_fetch_over_quota_is_throttled() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut client) = begin(&[]);
    let record = tests::batch::record(0, b"k", &[7; 100_000]);
    write(&mut client, &tests::batch::batch(&[record], now_ms()));
    let set = client_quotas::alter(&mut client, "user", "consumer_byte_rate", Some(1_000.0));
    assert_eq!(set, ErrorCode::None);
    let mut one = Member::join(&server, "one");
    assert_eq!(one.wait_for_some(1), [(0, 0, 1)]);
    // At 1,000 bytes/s the throttle would be 90 s, but it is capped so that the locks do not
    // expire.
    assert_eq!(one.throttle_ms, 10_000);
}

#[test]
fn a_forbidden_renew_is_an_invalid_record_state() {
    let (server, mut client) = begin(&[("share.renew.acknowledge.enable", "false")]);
    produce(&mut client, 1);
    let mut one = Member::join(&server, "one");
    assert_eq!(one.wait_for_some(1), [(0, 0, 1)]);
    assert_eq!(one.acknowledge(&[(0, 0, RENEW)]), ErrorCode::InvalidRecordState);
    assert_eq!(one.acknowledge(&[(0, 0, ACCEPT)]), ErrorCode::None);
}
