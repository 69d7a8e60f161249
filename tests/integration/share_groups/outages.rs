//! Share groups in a cluster where another broker is temporarily down: either the leader of the
//! dead-letter topic or the share coordinator.

use std::collections::BTreeSet;

use tests::cluster::Cluster;
use tests::layout::Partition;
use tests::wire::Wire;

use super::extras::await_records;
use super::offsets::{self, progress};
use super::*;
use crate::fixture::{end_cluster, start_cluster};
use crate::wait::eventually;

/// One partition and one replica per internal topic, so that tests can place each on a chosen
/// broker.
pub(super) const SETTINGS: &str = "[defaults]\n\
    \"offsets.topic.num.partitions\" = 1\n\
    \"offsets.topic.replication.factor\" = 1\n\
    \"share.coordinator.state.topic.num.partitions\" = 1\n\
    \"share.coordinator.state.topic.replication.factor\" = 1\n\
    \"share.coordinator.state.topic.min.isr\" = 1\n";

/// The topic that stores share group state.
const STATES: &str = "__share_group_state";

/// Starts two brokers, with topic `remote_topic` on the second and everything else on the first.
/// Also returns a client for each.
fn two_brokers(name: &str, remote_topic: &str) -> Option<(Cluster, [Client; 2])> {
    with_brokers(2, name, remote_topic)
}

/// Like `two_brokers`, with the given number of brokers.
fn with_brokers(brokers: u8, name: &str, remote_topic: &str) -> Option<(Cluster, [Client; 2])> {
    configured(brokers, name, remote_topic, SETTINGS)
}

/// Like `with_brokers`, with the given configuration file.
pub(super) fn configured(
    brokers: u8,
    name: &str,
    remote_topic: &str,
    config: &str,
) -> Option<(Cluster, [Client; 2])> {
    let cluster = start_cluster(name, brokers, config)?;
    let mut clients = [0, 1].map(|at| Client::connect(cluster.brokers[at].plan.kafka));
    let allowed = [("errors.deadletterqueue.group.enable", "true")];
    assert_eq!(clients[0].create("t", 1, &[]), ErrorCode::None);
    assert_eq!(clients[0].create("dlq.t", 1, &allowed), ErrorCode::None);
    // The group and share state topics are created by the first FindCoordinator request.
    for key_type in [0, 2] {
        let request = FindCoordinatorRequest {
            key_type,
            coordinator_keys: vec!["g"],
            ..FindCoordinatorRequest::default()
        };
        let deadline = Instant::now() + TIMEOUT;
        while clients[0]
            .call(Api::FindCoordinator, 4, &request)
            .read::<FindCoordinatorResponse<'_>>()
            .coordinators[0]
            .error_code
            .is_error()
        {
            assert!(Instant::now() < deadline, "no coordinator of type {key_type}");
        }
    }
    let order = |it: &Partition| vec![if it.topic == remote_topic { 2 } else { 1 }];
    cluster.prefer(TIMEOUT, order).unwrap();
    Some((cluster, clients))
}

/// Returns a member on the first broker that has acquired records 0 to 2. Its group has these
/// settings and uses `dlq.t` as its dead-letter topic.
fn with_three_records(cluster: &Cluster, client: &mut Client, settings: &[(&str, &str)]) -> Member {
    let earliest = ("share.auto.offset.reset", "earliest");
    set(client, &[&[earliest, ("errors.deadletterqueue.topic.name", "dlq.t")], settings].concat());
    produce(client, 3);
    let mut one = Member::with(Client::connect(cluster.brokers[0].plan.kafka), "one");
    assert_eq!(one.wait_for_some(3), [(0, 2, 1)]);
    one
}

#[test]
fn unavailable_dlq_does_not_block_the_group_and_catches_up_later() {
    let Some((mut cluster, [mut client, mut other])) = two_brokers("dlq-down", "dlq.t") else {
        return;
    };
    set(
        &mut client,
        &[
            ("share.auto.offset.reset", "earliest"),
            ("errors.deadletterqueue.topic.name", "dlq.t"),
            // A low lock limit, to show that pending dead letters do not count against it.
            ("share.partition.max.record.locks", "100"),
        ],
    );
    let port = cluster.brokers[0].plan.kafka;
    let mut one = Member::with(Client::connect(port), "one");
    let mut reject_first_of = |client: &mut Client, records: i64| {
        produce(client, usize::try_from(records).unwrap());
        let got = one.wait_for_some(500);
        let (first, last, _) = got[0];
        assert_eq!(last - first + 1, records, "{got:?}");
        let acks = [(first, first, REJECT), (first + 1, last, ACCEPT)];
        assert_eq!(one.acknowledge(&acks), ErrorCode::None);
    };
    reject_first_of(&mut client, 5);
    assert_eq!(await_records(&mut other, "dlq.t", 1).len(), 1);

    cluster.brokers[1].kill().unwrap();
    for _ in 0..10 {
        reject_first_of(&mut client, 50);
    }
    cluster.brokers[1].start().unwrap();
    let mut other = Client::connect(cluster.brokers[1].plan.kafka);
    assert_eq!(await_records(&mut other, "dlq.t", 11).len(), 11);
    let deadline = Instant::now() + TIMEOUT;
    while progress(&mut client) != Ok((505, 0)) {
        assert!(Instant::now() < deadline, "{:?}", progress(&mut client));
    }
    end_cluster(cluster);
}

#[test]
fn long_dlq_outage_does_not_stall_the_share_partition() {
    // Slow: waits out the 30 s for which the first dead letter is retried.
    if std::env::var_os("CORELOG_QUICK").is_some() {
        return;
    }
    let Some((mut cluster, [mut client, _])) = two_brokers("dlq-pile", "dlq.t") else { return };
    let earliest = ("share.auto.offset.reset", "earliest");
    set(&mut client, &[earliest, ("errors.deadletterqueue.topic.name", "dlq.t")]);
    // Rejecting every other record creates more ranges than a share-partition can track.
    const RECORDS: i64 = 12_000;
    (0..RECORDS / 500).for_each(|_| produce(&mut client, 500));
    let mut one = Member::with(Client::connect(cluster.brokers[0].plan.kafka), "one");
    cluster.brokers[1].kill().unwrap();
    let (deadline, mut next) = (Instant::now() + 3 * TIMEOUT, 0);
    one.wait_ms = 500;
    while next < RECORDS {
        assert!(Instant::now() < deadline, "the group is stuck at {next}");
        for (first, last, _) in one.fetch(500) {
            let ack = |at: i64| (at, at, if at % 2 == 0 { REJECT } else { ACCEPT });
            assert_eq!(one.acknowledge(&Vec::from_iter((first..=last).map(ack))), ErrorCode::None);
            next = last + 1;
        }
    }
    // Only as many dead letters as necessary were dropped, and the metrics count them.
    cluster.brokers[1].start().unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while progress(&mut client) != Ok((RECORDS, 0)) {
        assert!(Instant::now() < deadline, "{:?}", progress(&mut client));
    }
    let metric = |name| cluster.brokers[0].plan.metric(name).unwrap();
    let copied = metric("corelog_share_dead_letters_total");
    let lost = metric("corelog_share_dead_letters_failed_total");
    assert!(copied >= 1_500.0 && copied + lost == 6_000.0, "{copied} copied, {lost} lost");
    end_cluster(cluster);
}

#[test]
fn few_pending_dead_letters_survive_a_long_dlq_outage() {
    // Slow: also waits out the 30 s.
    if std::env::var_os("CORELOG_QUICK").is_some() {
        return;
    }
    let Some((mut cluster, [mut client, _])) = two_brokers("dlq-wait", "dlq.t") else { return };
    let mut one = with_three_records(&cluster, &mut client, &[]);
    cluster.brokers[1].kill().unwrap();
    assert_eq!(one.acknowledge(&[(0, 2, REJECT)]), ErrorCode::None);
    let deadline = Instant::now() + 3 * TIMEOUT;
    one.wait_ms = 500;
    while !std::fs::read_to_string(&cluster.brokers[0].plan.log)
        .unwrap()
        .contains("records stay pending")
    {
        assert!(
            one.fetch(3).is_empty() && Instant::now() < deadline,
            "pending dead letters were not logged"
        );
    }
    cluster.brokers[1].start().unwrap();
    let mut other = Client::connect(cluster.brokers[1].plan.kafka);
    assert_eq!(await_records(&mut other, "dlq.t", 3).len(), 3);
    end_cluster(cluster);
}

#[test]
fn pending_dead_letters_follow_a_changed_dlq_topic() {
    let Some((mut cluster, [mut client, _])) = two_brokers("dlq-changed", "dlq.t") else { return };
    let allowed = [("errors.deadletterqueue.group.enable", "true")];
    assert_eq!(client.create("dlq.other", 1, &allowed), ErrorCode::None);
    cluster.prefer(TIMEOUT, |it| vec![if it.topic == "dlq.t" { 2 } else { 1 }]).unwrap();
    let mut one = with_three_records(&cluster, &mut client, &[]);
    cluster.brokers[1].kill().unwrap();
    assert_eq!(one.acknowledge(&[(0, 2, REJECT)]), ErrorCode::None);
    set(&mut client, &[("errors.deadletterqueue.topic.name", "dlq.other")]);
    assert_eq!(await_records(&mut client, "dlq.other", 3).len(), 3);
    cluster.brokers[1].start().unwrap();
    end_cluster(cluster);
}

#[test]
fn pending_dead_letters_survive_deletion_of_their_records() {
    let Some((mut cluster, [mut client, _])) = two_brokers("dlq-deleted", "dlq.t") else { return };
    let mut one = with_three_records(&cluster, &mut client, &[]);
    cluster.brokers[1].kill().unwrap();
    // The first dead letter is already being written when the other records are rejected.
    assert_eq!(one.acknowledge(&[(0, 0, REJECT)]), ErrorCode::None);
    assert_eq!(one.acknowledge(&[(1, 2, REJECT)]), ErrorCode::None);
    assert_eq!(offsets::delete_records(&mut client, 3), 3);
    assert_eq!(one.fetch(3), []);
    cluster.brokers[1].start().unwrap();
    assert_eq!(
        await_records(&mut Client::connect(cluster.brokers[1].plan.kafka), "dlq.t", 3).len(),
        3
    );
    end_cluster(cluster);
}

#[test]
fn pending_dead_letters_are_taken_over_by_the_new_leader() {
    let Some((mut cluster, [mut client, _])) = with_brokers(3, "dlq-handover", "") else { return };
    let assignment = |leaders: [i64; 2]| {
        move |it: &Partition| match it.topic.as_str() {
            "t" => leaders.into(),
            "dlq.t" => vec![3],
            _ => vec![1],
        }
    };
    cluster.prefer(TIMEOUT, assignment([2, 1])).unwrap();
    cluster.await_layout(TIMEOUT, |it| it.in_sync.len() == it.replicas.len()).unwrap();
    cluster.prefer(TIMEOUT, assignment([1, 2])).unwrap();
    let copies = ("errors.deadletterqueue.copy.record.enable", "true");
    let mut one = with_three_records(&cluster, &mut client, &[copies]);
    cluster.brokers[2].kill().unwrap();
    assert_eq!(one.acknowledge_as(-1, &[(0, 2, REJECT)]), ErrorCode::None);

    let plan = cluster.dir.join("hand-over.json");
    let moved = r#"{"version":1,"partitions":[{"topic":"t","partition":0,"replicas":[2]}]}"#;
    std::fs::write(&plan, moved).unwrap();
    cluster.command(&["reassign", "--plan", &plan.to_string_lossy()]).unwrap();
    let metric = |name| cluster.brokers[0].plan.metric(name).unwrap();
    let deadline = Instant::now() + 3 * TIMEOUT;
    while metric("corelog_share_partitions") > 0.0 {
        assert!(Instant::now() < deadline, "the old leader goes on trying");
    }
    assert_eq!(metric("corelog_share_dead_letters_failed_total"), 0.0);

    cluster.brokers[2].start().unwrap();
    (one.client, one.epoch) = (Client::connect(cluster.brokers[1].plan.kafka), 0);
    assert_eq!(one.fetch(3), []);
    let got = await_records(&mut Client::connect(cluster.brokers[2].plan.kafka), "dlq.t", 3);
    assert!(got.len() == 3 && got.iter().all(|(_, value, _)| value.is_some()), "{got:?}");
    end_cluster(cluster);
}

#[test]
fn share_partition_with_a_member_is_dropped_when_its_replica_moves_away() {
    let Some((cluster, [mut client, _])) = two_brokers("share-moved", "dlq.t") else { return };
    let _member = with_three_records(&cluster, &mut client, &[]);
    let open = || cluster.brokers[0].plan.metric("corelog_share_partitions").unwrap();
    assert_eq!(open(), 1.0);
    let plan = cluster.dir.join("move.json");
    let moved = r#"{"version":1,"partitions":[{"topic":"t","partition":0,"replicas":[2]}]}"#;
    std::fs::write(&plan, moved).unwrap();
    cluster.command(&["reassign", "--plan", &plan.to_string_lossy()]).unwrap();
    crate::wait::until("the former leader drops the share-partition", || open() == 0.0);
    end_cluster(cluster);
}

#[test]
fn queued_fetch_reports_failure_to_persist_its_acknowledgement() {
    let Some((mut cluster, [mut client, _])) = two_brokers("line-unwritten", STATES) else {
        return;
    };
    set(&mut client, &[("share.auto.offset.reset", "earliest")]);
    produce(&mut client, 1);
    let plan = cluster.brokers[0].plan.clone();
    let [mut one, mut first] =
        ["one", "first"].map(|id| Member::with(Client::connect(plan.kafka), id));
    assert_eq!((one.wait_for_some(1), first.fetch(1)), (vec![(0, 0, 1)], vec![]));
    let _waits = waiting::start_waiting_fetch(&plan, &mut first, 1, &[]);
    cluster.brokers[1].kill().unwrap();
    assert_eq!(one.fetch_and(1, &[(0, 0, ACCEPT)]), Err(ErrorCode::CoordinatorNotAvailable));
    cluster.brokers[1].start().unwrap();
    end_cluster(cluster);
}

#[test]
fn group_can_be_deleted_after_its_topic_was_deleted() {
    let Some((cluster, [mut client, _])) = two_brokers("topic-first", STATES) else { return };
    let mut one = Member::with(Client::connect(cluster.brokers[0].plan.kafka), "one");
    assert_eq!(one.fetch(5), []);
    offsets::leave(&mut one);
    cluster.corelog(&["topic", "delete", "t"]).unwrap();
    crate::wait::until("the share state is deleted", || {
        cluster.brokers[1].plan.metric("corelog_share_states").unwrap() == 0.0
    });
    assert_eq!(offsets::delete(&mut client), ErrorCode::None);
    end_cluster(cluster);
}

#[test]
fn acknowledgement_succeeds_while_share_coordinator_is_paused() {
    let Some((mut cluster, [mut client, _])) = two_brokers("share-coordinator-paused", "") else {
        return;
    };
    set(&mut client, &[("share.auto.offset.reset", "earliest")]);
    produce(&mut client, 10);
    cluster.prefer(TIMEOUT, |it| if it.topic == STATES { vec![2, 1] } else { vec![1] }).unwrap();
    cluster.await_layout(TIMEOUT, |it| it.in_sync.len() == it.replicas.len()).unwrap();
    let mut one = Member::with(Client::connect(cluster.brokers[0].plan.kafka), "one");
    assert_eq!(one.wait_for_some(10), [(0, 9, 1)]);
    cluster.brokers[1].pause().unwrap();
    let code = one.acknowledge(&[(0, 9, ACCEPT)]);
    cluster.brokers[1].resume().unwrap();
    assert_eq!(code, ErrorCode::None);
    end_cluster(cluster);
}

#[test]
fn state_of_deleted_topic_is_removed_after_share_coordinator_restart() {
    let Some((mut cluster, [mut client, _])) = two_brokers("share-coordinator-down", STATES) else {
        return;
    };
    produce(&mut client, 1);
    let mut one = Member::with(Client::connect(cluster.brokers[0].plan.kafka), "one");
    assert_eq!(one.fetch(5), []);
    let states =
        |cluster: &Cluster| cluster.brokers[1].plan.metric("corelog_share_states").unwrap();
    assert_eq!(states(&cluster), 1.0);
    assert_eq!(one.acknowledge_as(-1, &[]), ErrorCode::None);
    cluster.brokers[1].kill().unwrap();
    cluster.corelog(&["topic", "delete", "t"]).unwrap();
    for _ in 0..2 {
        // On the second start, the state is no longer even loaded.
        cluster.brokers[1].start().unwrap();
        let deadline = Instant::now() + TIMEOUT;
        while states(&cluster) > 0.0 {
            assert!(Instant::now() < deadline, "a state is left");
        }
        cluster.brokers[1].stop().unwrap();
    }
    cluster.brokers[1].start().unwrap();
    end_cluster(cluster);
}

/// Records that are acquired but unused are released with a higher delivery count, and are archived
/// after five deliveries.
#[test]
fn consumers_that_take_one_record_each_get_all_records() {
    let Some((cluster, _)) = two_brokers("one-each", "") else { return };
    const EACH: usize = 5;
    cluster.corelog(&["topic", "create", "jobs", "--partitions", "2"]).unwrap();
    let order = |it: &Partition| vec![if it.topic == "jobs" && it.index == 1 { 2 } else { 1 }];
    cluster.prefer(TIMEOUT, order).unwrap();
    for (partition, broker) in (0..).zip(&cluster.brokers) {
        let mut wire = Wire::connect(broker.plan.kafka).unwrap();
        for _ in 0..EACH {
            let deadline = Instant::now() + TIMEOUT;
            let mut produce = || wire.produce("jobs", partition, &batch(&[now_ms()])).unwrap().0;
            // The broker may learn that it is the leader slightly later than the others.
            while produce() != 0 {
                assert!(Instant::now() < deadline, "{} does not lead", broker.plan.kafka);
            }
        }
    }
    let take = ["consume", "jobs", "--share", "g", "--offset", "earliest", "--count", "1"];
    let take = [&take[..], &["--quiet", "--format", "%p %o\n"]].concat();
    let taken: BTreeSet<String> = (0..2 * EACH).map(|_| cluster.corelog(&take).unwrap()).collect();
    assert_eq!(taken.len(), 2 * EACH, "{taken:?}");
    end_cluster(cluster);
}

#[test]
fn new_leader_redelivers_only_unfinished_records() {
    let Some((mut cluster, [mut client, _])) = two_brokers("leader-dies", "") else { return };
    set(&mut client, &[("share.auto.offset.reset", "earliest")]);
    let mut one = Member::with(Client::connect(cluster.brokers[0].plan.kafka), "one");
    produce(&mut client, 10);
    // Both the partition and its share state lose their leader.
    let moves = |it: &Partition| it.topic == "t" || it.topic == STATES;
    cluster.prefer(TIMEOUT, |it| if moves(it) { vec![2, 1] } else { vec![1] }).unwrap();
    let fetch_at = |one: &mut Member, port| {
        let deadline = Instant::now() + TIMEOUT;
        (one.client, one.epoch, one.wait_ms) = (Client::connect(port), 0, 500);
        loop {
            match one.fetch_and(10, &[]) {
                Ok(got) if !got.is_empty() => return got,
                other => assert!(Instant::now() < deadline, "{other:?}"),
            }
        }
    };
    assert_eq!(fetch_at(&mut one, cluster.brokers[1].plan.kafka), [(0, 9, 1)]);
    let acks = [(0, 1, ACCEPT), (3, 3, RELEASE), (4, 4, REJECT), (5, 8, ACCEPT)];
    assert_eq!(one.acknowledge(&acks), ErrorCode::None);
    cluster.brokers[1].kill().unwrap();
    let got = fetch_at(&mut one, cluster.brokers[0].plan.kafka);
    let again: Vec<_> = got
        .iter()
        .flat_map(|&(first, last, count)| (first..=last).map(move |at| (at, count)))
        .collect();
    assert!(matches!(again[..], [(2, 1 | 2), (3, 2), (9, 1 | 2)]), "{again:?}");
    cluster.brokers[1].start().unwrap();
    end_cluster(cluster);
}

#[test]
fn an_outage_of_the_share_coordinator_does_not_stall_other_consumers() {
    // Every fetch needs all fetch memory, and share fetches outwait the consumer's timeout.
    let more = "\"share.coordinator.write.timeout.ms\" = 60000\n\
                [limits]\nfetch-memory-bytes = 65536\n";
    let config = format!("{SETTINGS}{more}");
    let Some((mut cluster, [mut client, _])) = configured(2, "state-outage", STATES, &config)
    else {
        return;
    };
    let plan = cluster.brokers[0].plan.clone();
    let mut old = with_three_records(&cluster, &mut client, &[]);
    let mut new = Member::with(Client::connect(plan.kafka), "new");
    produce(&mut client, 3);
    cluster.brokers[1].kill().unwrap();
    let requests = || plan.metric("corelog_fetch_requests_total").unwrap();
    // One member has records and waits for its acknowledgements, the other waits for the state.
    for (member, acks) in [(&mut old, [(0, 2, ACCEPT)].as_slice()), (&mut new, &[])] {
        let before = requests();
        member.send_fetch(3, acks);
        crate::wait::until("the share fetch arrives", || requests() > before);
        let (code, high_watermark, _) =
            Wire::connect(plan.kafka).unwrap().fetch("t", 0, 0).unwrap();
        assert_eq!((code, high_watermark), (0, 6));
    }
    cluster.brokers[1].start().unwrap();
    end_cluster(cluster);
}

pub(super) fn connect(cluster: &Cluster, at: usize) -> Client {
    Client::connect(cluster.brokers[at].plan.kafka)
}

/// Joins the group on the first broker, and fetches from the broker at index `at`.
pub(super) fn member(cluster: &Cluster, at: usize, id: &str) -> Member {
    Member { client: connect(cluster, at), ..Member::with(connect(cluster, 0), id) }
}

#[test]
fn member_cannot_join_while_the_offsets_are_deleted_or_reset() {
    let operations: [fn(&mut Client) -> ErrorCode; 3] =
        [offsets::delete, offsets::delete_offsets, |it| offsets::alter_start_offset(it, 0)];
    let config = format!("{SETTINGS}\"share.coordinator.write.timeout.ms\" = 60000\n");
    let Some((mut cluster, [mut client, _])) = configured(2, "share-lock", STATES, &config) else {
        return;
    };
    set(&mut client, &[("share.auto.offset.reset", "earliest")]);
    produce(&mut client, 10);
    for operation in operations {
        let mut one = member(&cluster, 0, "one");
        assert_eq!(one.wait_for_some(10), [(0, 9, 1)]);
        assert_eq!(one.acknowledge(&[(0, 9, ACCEPT)]), ErrorCode::None);
        offsets::leave(&mut one);
        // The request waits for the share coordinator. It is repeated if a join came first.
        cluster.brokers[1].pause().unwrap();
        let mut admin = connect(&cluster, 0);
        let request = std::thread::spawn(move || {
            eventually("the operation succeeds", || operation(&mut admin) == ErrorCode::None);
        });
        let join = ShareGroupHeartbeatRequest {
            group_id: "g",
            member_id: "one",
            subscribed_topic_names: Some(vec!["t"]),
            ..ShareGroupHeartbeatRequest::default()
        };
        eventually("a join is refused", || {
            let response = client.call(Api::ShareGroupHeartbeat, 1, &join);
            let code = response.read::<ShareGroupHeartbeatResponse<'_>>().error_code;
            if code == ErrorCode::None {
                offsets::leave_group(&mut one);
            }
            code == ErrorCode::CoordinatorLoadInProgress
        });
        cluster.brokers[1].resume().unwrap();
        request.join().unwrap();
    }
    assert_eq!(member(&cluster, 0, "two").wait_for_some(10), [(0, 9, 1)]);
    end_cluster(cluster);
}

#[test]
fn fetch_without_a_share_coordinator_gets_an_error_that_consumers_retry() {
    let Some((mut cluster, _)) = two_brokers("state-unread", STATES) else { return };
    let mut one = member(&cluster, 0, "one");
    cluster.brokers[1].kill().unwrap();
    assert_eq!(one.fetch_and(1, &[]), Err(ErrorCode::NotLeaderOrFollower));
    cluster.brokers[1].start().unwrap();
    end_cluster(cluster);
}

#[test]
fn member_that_kept_its_partition_sees_a_reset_and_a_deletion() {
    // The group coordinator is on the partition leader's broker, and then on another one.
    for (name, remote_topic) in [("kept-partition", STATES), ("kept-partition-remote", "t")] {
        let Some((cluster, [mut client, _])) = two_brokers(name, remote_topic) else { return };
        let leader = usize::from(remote_topic == "t");
        set(&mut connect(&cluster, leader), &[("share.auto.offset.reset", "earliest")]);
        produce(&mut connect(&cluster, leader), 10);
        let mut one = member(&cluster, leader, "one");
        let mut read_and_leave = |start| {
            let mut heartbeats = member(&cluster, 0, "one");
            assert_eq!(one.wait_for_some(10), [(start, 9, 1)], "{name}");
            assert_eq!(one.acknowledge(&[(start, 9, ACCEPT)]), ErrorCode::None);
            offsets::leave_group(&mut heartbeats);
        };
        read_and_leave(0);
        assert_eq!(offsets::alter_start_offset(&mut client, 2), ErrorCode::None);
        read_and_leave(2);
        assert_eq!(offsets::delete(&mut client), ErrorCode::None);
        read_and_leave(0);
        end_cluster(cluster);
    }
}

#[test]
fn former_member_does_not_choose_the_start_offset_of_a_later_group() {
    // The group coordinator is on the partition leader's broker, and then on another one.
    for (name, remote_topic) in [("former-member", STATES), ("former-member-remote", "t")] {
        let Some((cluster, [mut client, _])) = two_brokers(name, remote_topic) else { return };
        let connect = |at| connect(&cluster, at);
        let leader = usize::from(remote_topic == "t");
        let member = |id| member(&cluster, leader, id);
        produce(&mut connect(leader), 10);
        let mut former = member("one");
        let mut leaving = Member::with(connect(0), "one");
        offsets::leave_group(&mut leaving);
        assert_eq!(former.fetch_and(10, &[]), Err(ErrorCode::NotLeaderOrFollower));
        assert_eq!(offsets::delete(&mut client), ErrorCode::None);
        assert_eq!(former.fetch_and(10, &[]), Err(ErrorCode::NotLeaderOrFollower));
        // A member that consumes only another topic does not count.
        assert_eq!(offsets::heartbeat(&mut leaving, 0, Some("other")), ErrorCode::None);
        assert_eq!(former.fetch_and(10, &[]), Err(ErrorCode::NotLeaderOrFollower));

        set(&mut connect(leader), &[("share.auto.offset.reset", "earliest")]);
        assert_eq!(member("two").wait_for_some(10), [(0, 9, 1)]);
        end_cluster(cluster);
    }
}

#[test]
fn offset_reset_counts_the_pending_dead_letters_that_it_discards() {
    let Some((mut cluster, [mut client, _])) = two_brokers("dlq-reset", "dlq.t") else { return };
    let mut one = with_three_records(&cluster, &mut client, &[]);
    cluster.brokers[1].kill().unwrap();
    assert_eq!(one.acknowledge(&[(0, 1, REJECT)]), ErrorCode::None);
    offsets::leave(&mut one);
    assert_eq!(offsets::alter_start_offset(&mut client, 3), ErrorCode::None);
    let failed = cluster.brokers[0].plan.metric("corelog_share_dead_letters_failed_total");
    assert_eq!(failed.unwrap(), 2.0);
    cluster.brokers[1].start().unwrap();
    end_cluster(cluster);
}
