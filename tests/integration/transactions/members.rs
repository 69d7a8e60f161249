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
    let answer = client.ask(Api::JoinGroup, 3, &request);
    let told = answer.read::<JoinGroupResponse<'_>>();
    (told.error_code, told.member_id.to_owned(), told.generation_id)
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
    let answer = client.ask(Api::ConsumerGroupHeartbeat, 1, &request);
    let told = answer.read::<ConsumerGroupHeartbeatResponse<'_>>();
    (told.error_code, "one".to_owned(), told.member_epoch)
}

#[test]
fn offsets_of_a_stranger_or_of_another_generation_are_refused() {
    for join in [join_classic, join_consumer] {
        let server = server();
        let mut client = server.connect();
        find(&mut client, "g");
        let mut joined = (ErrorCode::None, String::new(), 0);
        let code = patiently(|| {
            joined = join(&mut client);
            joined.0
        });
        assert_eq!(code, ErrorCode::None);
        let (_, member, epoch) = joined;
        for dialect in DIALECTS {
            let mut producer = Producer::begin(&server, "a", dialect, 60_000);
            assert_eq!(producer.commit_offset_as((&member, epoch), 1), ErrorCode::None);
            assert_eq!(producer.commit_offset_as(("other", epoch), 2), ErrorCode::UnknownMemberId);
            assert_eq!(
                producer.commit_offset_as((&member, epoch + 1), 3),
                ErrorCode::IllegalGeneration
            );
            assert_eq!(producer.end(true), ErrorCode::None);
            patiently_stable(|| offset_of(&mut client, true).1);
            assert_eq!(offset_of(&mut client, true), (1, ErrorCode::None));
        }
    }
}
