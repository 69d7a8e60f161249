//! Tests of copied group offsets when the source has an unclean election or no group coordinator.

use protocol::kafka::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use protocol::kafka::offset_fetch::{OffsetFetchRequest, OffsetFetchResponse};

use super::*;

#[test]
fn an_offset_from_before_a_truncation_keeps_its_leader_epoch() {
    play(&[], async |old, new| {
        let epoch = old.admin.describe_topic("t").await.unwrap().partitions[0].leader_epoch;
        old.commit("group", 0).await;
        let partitions = vec![OffsetCommitRequestPartition {
            committed_offset: 20,
            committed_leader_epoch: epoch,
            ..Default::default()
        }];
        let topics = vec![OffsetCommitRequestTopic { name: "t", partitions, ..Default::default() }];
        let commit = OffsetCommitRequest { group_id: "group", topics, ..Default::default() };
        let connection = RawConnection::open_to_coordinator(&old.cluster, "group").await.unwrap();
        connection.call(&commit, 8, SECOND).await.unwrap();
        new.set_paused(true).await;
        old.lose_in_election(old.write(10..20), 30..35).await;
        new.set_paused(false).await;
        new.promote(false).await;

        let fetch = OffsetFetchRequest { group_id: "group", topics: None, ..Default::default() };
        let connection = RawConnection::open_to_coordinator(&new.cluster, "group").await.unwrap();
        let response = connection.call(&fetch, 7, SECOND).await.unwrap();
        let body: OffsetFetchResponse<'_> = response.decode().unwrap();
        let found = &body.topics[0].partitions[0];
        assert_eq!((found.committed_offset, found.committed_leader_epoch), (15, epoch));
    });
}

#[test]
fn offsets_do_not_expire_while_only_the_records_can_be_copied() {
    // The setting makes the mirror store its progress often.
    play(&[("delete.retention.ms", "40000")], async |old, new| {
        old.commit("group", 3).await;
        let moves = [0, 1, 2].map(|it| (("__consumer_offsets".to_owned(), it), Some(vec![1])));
        old.admin.reassign(&moves).await.unwrap();
        old.world.sleep(15 * SECOND).await;
        old.kill(&old.nodes[1..2]);
        old.world.sleep(400 * SECOND).await;
        assert_eq!(new.committed("group").await, 3);
    });
}
