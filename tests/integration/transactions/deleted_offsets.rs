//! Offsets do not outlive their topic or an OffsetDelete, whether committed or pending.

use protocol::TopicId;
use protocol::kafka::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
};

use super::*;
use crate::fixture::{end_cluster, start_cluster};
use crate::groups::member::{self, commit, delete_topic};

/// The offset of `g` in `t` once no transaction is open.
fn stable_offset(client: &mut Client) -> i64 {
    let mut offset = 0;
    let code = retry_until_stable(|| {
        let code;
        (offset, code) = offset_of(client, true);
        code
    });
    assert_eq!(code, ErrorCode::None);
    offset
}

/// Runs `delete` while a transaction holds an offset, which must not appear with the commit.
fn check_pending_offset_is_deleted(delete: impl Fn(&mut Client)) {
    let mut server = server();
    let mut producer = Producer::begin(&server, "a", TxnVersion::V2, 60_000);
    let mut client = server.connect();
    find_group_coordinator(&mut client, "g");
    assert_eq!(producer.commit_offset(5), ErrorCode::None);
    delete(&mut client);
    assert_eq!(producer.end(true), ErrorCode::None);
    assert_eq!(stable_offset(&mut client), -1);
    server.kill_and_restart();
    assert_eq!(stable_offset(&mut server.connect()), -1);
}

#[test]
fn a_pending_offset_is_deleted_with_its_topic() {
    check_pending_offset_is_deleted(|client| {
        assert_eq!(delete_topic(client, "t"), ErrorCode::None);
        assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    });
}

#[test]
fn a_group_with_a_pending_offset_is_deleted_completely() {
    check_pending_offset_is_deleted(|client| {
        assert_eq!(member::delete(client, "g"), ErrorCode::None);
        assert_eq!(member::delete(client, "g"), ErrorCode::GroupIdNotFound);
    });
}

#[test]
fn offset_delete_deletes_a_pending_offset() {
    check_pending_offset_is_deleted(|client| {
        let partitions = vec![OffsetDeleteRequestPartition { partition_index: 0 }];
        let topics = vec![OffsetDeleteRequestTopic { name: "t", partitions }];
        let request = OffsetDeleteRequest { group_id: "g", topics };
        let response = client.call(Api::OffsetDelete, 0, &request);
        assert_eq!(response.read::<OffsetDeleteResponse<'_>>().error_code, ErrorCode::None);
    });
}

#[test]
fn an_offset_does_not_apply_to_a_topic_that_was_recreated_while_its_coordinator_was_down() {
    let settings = "[defaults]\n\"offsets.topic.num.partitions\" = 1\n\
                    \"offsets.topic.replication.factor\" = 1\n";
    let Some(mut cluster) = start_cluster("recreated-topic", 2, settings) else { return };
    let ports = [0, 1].map(|at| cluster.brokers[at].plan.kafka);
    let mut admin = Client::connect(ports[0]);
    assert_eq!(admin.create("t", 1, &[]), ErrorCode::None);
    find_group_coordinator(&mut admin, "g");
    cluster.prefer(TIMEOUT, |it| vec![if it.topic == "t" { 1 } else { 2 }]).unwrap();
    let mut client = Client::connect(ports[1]);
    let committed = with_retries(|| commit(&mut client, 8, "g", TopicId::ZERO, (0, 5, "")));
    assert_eq!(committed, ErrorCode::None);

    cluster.brokers[1].kill().unwrap();
    assert_eq!(delete_topic(&mut admin, "t"), ErrorCode::None);
    assert_eq!(admin.create("t", 1, &[]), ErrorCode::None);
    cluster.brokers[1].start().unwrap();
    assert_eq!(stable_offset(&mut Client::connect(ports[1])), -1);
    end_cluster(cluster);
}
