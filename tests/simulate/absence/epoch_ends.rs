//! Tests for OffsetForLeaderEpoch on a leader that cannot reach the controller.

use std::time::Duration;

use client::{ConfigChange, RawConnection};
use protocol::kafka::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition,
    OffsetForLeaderTopic,
};
use protocol::{ErrorCode, PartitionIndex, TopicPartition};

use super::{
    ABSENT_BROKER, Fixture, SLOW, TIMEOUT, TOPIC, fetch_error, lead_and_connect, run_scenario,
};
use crate::load::connect;
use crate::machines::{ClusterNode, NATIVE, coordinators};

/// Sends one OffsetForLeaderEpoch request for `epochs` of partition 0, and returns the error codes.
pub(crate) async fn epoch_errors(
    connection: &RawConnection,
    topic: &str,
    epochs: &[i32],
) -> Vec<ErrorCode> {
    let query = |&leader_epoch: &i32| OffsetForLeaderPartition {
        partition: 0,
        current_leader_epoch: -1,
        leader_epoch,
    };
    let partitions = epochs.iter().map(query).collect();
    let topics = vec![OffsetForLeaderTopic { topic, partitions }];
    let request = OffsetForLeaderEpochRequest { topics, replica_id: -1 };
    let response = connection.call(&request, 4, TIMEOUT).await.expect("the broker responds");
    let body = response.decode::<OffsetForLeaderEpochResponse<'_>>().expect("a response");
    body.topics[0].partitions.iter().map(|it| it.error_code).collect()
}

#[test]
fn leader_that_an_unclean_election_may_have_replaced_resets_no_consumer() {
    run_scenario(1, async |fixture| {
        let changes = [("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")]
            .map(|(name, value)| ConfigChange::Set(name.into(), value.into()));
        fixture.admin().alter_configs(TOPIC, &changes).await.expect("the settings are valid");
        drop(lead_and_connect(fixture).await);
        let topic = fixture.admin().describe_topic(TOPIC).await.expect("it is there").id();
        let partition = TopicPartition { topic, index: PartitionIndex::new(0).expect("the first") };
        let peer = fixture.peer(ABSENT_BROKER, NATIVE).await.expect("it serves");
        let cluster = connect(&fixture.world, false).await;
        let kafka = RawConnection::open(&cluster, 3).await.expect("it serves");
        let errors = async || {
            [fetch_error(&peer, partition, 2).await, epoch_errors(&kafka, TOPIC, &[1_000]).await[0]]
        };
        for id in [1, 2, 4] {
            fixture.sim.end_process(ClusterNode::broker(id).machine());
        }
        fixture.world.sleep(SLOW).await;
        assert_eq!(errors().await, [ErrorCode::OffsetOutOfRange, ErrorCode::None]);
        for coordinator in coordinators() {
            fixture.sim.net().set_cut(ABSENT_BROKER.machine(), coordinator.machine(), true);
        }
        // The controller can elect another replica by now, but the leader still serves clients.
        fixture.world.sleep(Duration::from_secs(2)).await;
        assert_eq!(errors().await, [ErrorCode::NotLeaderOrFollower; 2]);
    });
}

/// Makes broker 3 the leader of partition 0 by killing broker 1. Returns a connection to broker 3,
/// and the leader epoch of broker 1.
async fn fail_over(fixture: &Fixture) -> (RawConnection, i32) {
    fixture.reassign(0, &[1, 3]).await;
    fixture.reassign(0, &[1, 3, 2]).await;
    fixture.write(0, 1).await;
    let cluster = connect(&fixture.world, false).await;
    let connection = RawConnection::open(&cluster, 3).await.expect("it serves");
    let topic = fixture.admin().describe_topic(TOPIC).await.expect("it is there");
    fixture.sim.end_process(ClusterNode::broker(1).machine());
    (connection, topic.partition(0).expect("the first").leader_epoch)
}

#[test]
fn replaced_leader_does_not_report_an_epoch_end_that_its_successor_has_not_confirmed() {
    run_scenario(1, async |fixture| {
        let (connection, previous) = fail_over(fixture).await;
        // Broker 2 never truncates its log for broker 3, so it may have more of that epoch.
        let (net, absent) = (fixture.sim.net(), ABSENT_BROKER.machine());
        net.set_cut(ClusterNode::broker(2).machine(), absent, true);
        fixture.until(0, |it| it.leader == Some(3)).await;
        assert_eq!(epoch_errors(&connection, TOPIC, &[previous]).await, [ErrorCode::None]);
        for coordinator in coordinators() {
            net.set_cut(absent, coordinator.machine(), true);
            net.set_cut(coordinator.machine(), absent, true);
        }
        fixture.until(0, |it| it.leader == Some(2)).await;
        assert_eq!(
            epoch_errors(&connection, TOPIC, &[previous]).await,
            [ErrorCode::NotLeaderOrFollower]
        );
    });
}

#[test]
fn leader_reports_a_confirmed_epoch_end_while_the_coordinators_are_down() {
    run_scenario(1, async |fixture| {
        let (connection, previous) = fail_over(fixture).await;
        fixture.until(0, |it| it.leader == Some(3)).await;
        fixture.until(0, |it| it.in_sync.len() == 2).await;
        fixture.world.sleep(SLOW).await;
        coordinators().for_each(|it| fixture.sim.end_process(it.machine()));
        fixture.world.sleep(SLOW).await;
        assert_eq!(epoch_errors(&connection, TOPIC, &[previous]).await, [ErrorCode::None]);
    });
}

#[test]
fn one_heartbeat_confirms_the_epoch_ends_of_all_partitions_of_a_request() {
    run_scenario(1, async |fixture| {
        let changes = [ConfigChange::Set("min.insync.replicas".into(), "2".into())];
        fixture.admin().alter_configs(TOPIC, &changes).await.expect("the setting is valid");
        fixture.reassign(0, &[1, 3]).await;
        fixture.write(0, 1).await;
        let cluster = connect(&fixture.world, false).await;
        let connection = RawConnection::open(&cluster, 3).await.expect("it serves");
        // Broker 1 stays eligible, and never fetches from the new leader.
        fixture.sim.end_process(ClusterNode::broker(1).machine());
        fixture.until(0, |it| it.leader == Some(3)).await;
        fixture.world.sleep(SLOW).await;
        let topic = fixture.admin().describe_topic(TOPIC).await.expect("it is there");
        let previous = topic.partition(0).expect("the first").leader_epoch - 1;
        let since = fixture.world.now();
        assert_eq!(epoch_errors(&connection, TOPIC, &[previous; 50]).await, [ErrorCode::None; 50]);
        let took = fixture.world.now().since(since);
        assert!(took < Duration::from_secs(2), "{took:?}");
    });
}

#[test]
fn isolated_leader_reports_no_epoch_end() {
    run_scenario(1, async |fixture| {
        let (connection, previous) = fail_over(fixture).await;
        fixture.until(0, |it| it.leader == Some(3) && it.in_sync.len() == 2).await;
        fixture.world.sleep(SLOW).await;
        let errors = async || epoch_errors(&connection, TOPIC, &[previous]).await;
        assert_eq!(errors().await, [ErrorCode::None]);
        let (net, absent) = (fixture.sim.net(), ABSENT_BROKER.machine());
        for other in coordinators().chain([2, 4].map(ClusterNode::broker)) {
            net.set_cut(absent, other.machine(), true);
            net.set_cut(other.machine(), absent, true);
        }
        fixture.world.sleep(SLOW).await;
        assert_eq!(errors().await, [ErrorCode::NotLeaderOrFollower]);
    });
}

/// Begins to move partition 0 from broker 3 to broker 1, which cannot catch up until the network is
/// healed. Returns a function that fetches from broker 3, beyond the end of its log.
async fn begin_move_off_only_replica(fixture: &Fixture) -> impl AsyncFn() -> ErrorCode {
    fixture.reassign(0, &[3]).await;
    fixture.write(0, 1).await;
    let topic = fixture.admin().describe_topic(TOPIC).await.expect("it is there").id();
    let partition = TopicPartition { topic, index: PartitionIndex::new(0).expect("the first") };
    let peer = fixture.peer(ABSENT_BROKER, NATIVE).await.expect("it serves");
    fixture.sim.net().set_cut(ABSENT_BROKER.machine(), ClusterNode::broker(1).machine(), true);
    fixture.request_reassignment(0, &[1]).await;
    fixture.world.sleep(Duration::from_millis(200)).await;
    assert_eq!(fetch_error(&peer, partition, 2).await, ErrorCode::OffsetOutOfRange);
    async move || fetch_error(&peer, partition, 2).await
}

#[test]
fn only_replica_that_its_own_isr_expansion_has_replaced_resets_no_consumer() {
    run_scenario(1, async |fixture| {
        let fetch_beyond_end = begin_move_off_only_replica(fixture).await;
        let net = fixture.sim.net();
        net.heal();
        // The request to expand the ISR reaches the controller, but its result does not return.
        coordinators().for_each(|it| net.set_cut(it.machine(), ABSENT_BROKER.machine(), true));
        fixture.until(0, |it| it.leader == Some(1)).await;
        assert_eq!(fetch_beyond_end().await, ErrorCode::NotLeaderOrFollower);
    });
}

#[test]
fn leader_with_a_pending_isr_expansion_responds_while_the_coordinators_are_down() {
    run_scenario(1, async |fixture| {
        let fetch_beyond_end = begin_move_off_only_replica(fixture).await;
        coordinators().for_each(|it| fixture.sim.end_process(it.machine()));
        fixture.sim.net().heal();
        fixture.world.sleep(SLOW).await;
        assert_eq!(fetch_beyond_end().await, ErrorCode::NotLeaderOrFollower);
    });
}
