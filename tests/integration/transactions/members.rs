//! Transactional offset commits require a current group member (KIP-447), with either group
//! protocol.

use protocol::kafka::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use protocol::kafka::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};

use super::*;
use crate::consumer_groups::find;

/// The error code, member id, and generation or epoch.
type Joined = (ErrorCode, String, i32);

fn join_classic(client: &mut Client) -> Joined {
    let request = JoinGroupRequest {
        group_id: "g",
        session_timeout_ms: 60_000,
        rebalance_timeout_ms: 60_000,
        protocol_type: "test",
        protocols: vec![JoinGroupRequestProtocol { name: "any", metadata: b"" }],
        ..JoinGroupRequest::default()
    };
    let response = client.call(Api::JoinGroup, 3, &request);
    let decoded = response.read::<JoinGroupResponse<'_>>();
    (decoded.error_code, decoded.member_id.to_owned(), decoded.generation_id)
}

fn join_consumer(client: &mut Client) -> Joined {
    let request = ConsumerGroupHeartbeatRequest {
        group_id: "g",
        member_id: "one",
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec!["t"]),
        topic_partitions: Some(Vec::new()),
        ..ConsumerGroupHeartbeatRequest::default()
    };
    let response = client.call(Api::ConsumerGroupHeartbeat, 1, &request);
    let decoded = response.read::<ConsumerGroupHeartbeatResponse<'_>>();
    (decoded.error_code, "one".to_owned(), decoded.member_epoch)
}

#[test]
fn txn_offset_commit_from_unknown_member_or_generation_is_rejected() {
    for join in [join_classic, join_consumer] {
        let server = server();
        let mut client = server.connect();
        find(&mut client, "g");
        let mut joined = (ErrorCode::None, String::new(), 0);
        let code = with_retries(|| {
            joined = join(&mut client);
            joined.0
        });
        assert_eq!(code, ErrorCode::None);
        let (_, member, epoch) = joined;
        for txn_version in TXN_VERSIONS {
            let mut producer = Producer::begin(&server, "a", txn_version, 60_000);
            assert_eq!(producer.commit_offset_as((&member, epoch), 1), ErrorCode::None);
            assert_eq!(producer.commit_offset_as(("other", epoch), 2), ErrorCode::UnknownMemberId);
            assert_eq!(
                producer.commit_offset_as((&member, epoch + 1), 3),
                ErrorCode::IllegalGeneration
            );
            assert_eq!(producer.end(true), ErrorCode::None);
            retry_until_stable(|| offset_of(&mut client, true).1);
            assert_eq!(offset_of(&mut client, true), (1, ErrorCode::None));
        }
    }
}
