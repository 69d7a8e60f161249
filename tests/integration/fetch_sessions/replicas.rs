//! Fetch sessions on replicated partitions: leader changes, and fetching from a follower (KIP-392).

use std::time::Duration;

use protocol::ErrorCode;
use tests::cluster::{Cluster, ClusterSpec};
use tests::layout::Partition;
use tests::paths;
use tests::seeded::SeededRng;
use tests::wire::Wire;

use super::{BY_ID, LONG_WAIT_MS, Session, from_start, produce};
use crate::fixture::{end_cluster, is_apache_kafka};
use crate::wait::until;
use crate::wire::Client;

pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
pub(super) const RACKS: [&str; 3] = ["a", "b", "c"];

/// Starts brokers with two shards each, in one rack each. `config` is their configuration file.
pub(super) fn start_cluster(name: &str, brokers: usize, config: &str) -> Cluster {
    let dir = paths::scratch(name).unwrap();
    let file = dir.join("broker.toml");
    std::fs::write(&file, config).unwrap();
    let mut seeded = SeededRng::new(u64::from(std::process::id()) << 32 ^ (227 * brokers as u64));
    let arguments = ["--shards", "2", "--memory", "64MiB", "--config", &file.to_string_lossy()];
    let shape = ClusterSpec {
        coordinators: 1,
        arguments: arguments.map(str::to_owned).to_vec(),
        ..ClusterSpec::default()
    };
    let mut cluster = Cluster::start(&dir, shape, &mut seeded).unwrap();
    for rack in &RACKS[..brokers] {
        let broker = cluster.add_broker(&mut seeded).unwrap();
        broker.plan.arguments.extend(["--rack".to_owned(), (*rack).to_owned()]);
        broker.launch().unwrap();
    }
    cluster.await_all().unwrap();
    cluster
}

/// Creates the topic `t` with a replica on every broker.
pub(super) fn create_topic(cluster: &Cluster, partitions: i32) {
    let (partitions, replicas) = (partitions.to_string(), cluster.brokers.len().to_string());
    let create = ["topic", "create", "t", "--partitions", &partitions, "-r", &replicas];
    cluster.corelog(&create).unwrap();
    cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();
}

/// Moves the leadership of every partition of `t` to its next replica.
pub(super) fn move_leaders(cluster: &Cluster) {
    let rotate = |it: &Partition| {
        let mut replicas = it.replicas.clone();
        replicas.rotate_left(usize::from(it.topic == "t"));
        replicas
    };
    cluster.prefer(TIMEOUT, rotate).unwrap();
}

/// Both the election and the session are too large for one step on a shard.
#[test]
fn a_large_session_sees_every_partition_of_a_large_election() {
    if is_apache_kafka() {
        return;
    }
    const PARTITIONS: i32 = 2_100;
    let cluster = start_cluster("large-election", 2, "");
    create_topic(&cluster, PARTITIONS);
    let mut session = Session::new(Client::connect(cluster.brokers[0].plan.kafka), BY_ID);
    let mut errors = session.fetch(&from_start(PARTITIONS), &[]).partitions;
    for leader in [2, 1] {
        let order = |it: &Partition| match it.topic.as_str() {
            "t" => vec![leader, 3 - leader],
            _ => it.replicas.clone(),
        };
        cluster.prefer(TIMEOUT, order).unwrap();
        let expected = if leader == 1 { ErrorCode::None } else { ErrorCode::NotLeaderOrFollower };
        until("every partition of the session has changed its leader", || {
            errors.extend(session.fetch(&[], &[]).partitions);
            errors.len() == PARTITIONS as usize && errors.values().all(|it| it.error == expected)
        });
    }
    let mut wire = Wire::connect(cluster.brokers[0].plan.kafka).unwrap();
    produce(&mut wire, ("t", PARTITIONS - 1), 10);
    until("the record is returned", || {
        session.fetch(&[], &[]).with_records() == [("t", PARTITIONS - 1)]
    });
    end_cluster(cluster);
}

#[test]
fn sessions_follow_redirects_a_silent_leader_and_a_new_leader() {
    if is_apache_kafka() {
        return;
    }
    let mut cluster = start_cluster("session-replicas", 2, "");
    create_topic(&cluster, 1);
    let layout = cluster.layout().unwrap();
    let leader = layout.iter().find(|it| it.topic == "t").unwrap().leader as usize - 1;
    let follower = 1 - leader;
    let ports = [0, 1].map(|at| cluster.brokers[at].plan.kafka);
    let open = |broker: usize, rack| {
        let mut session = Session::new(Client::connect(ports[broker]), BY_ID);
        session.request.rack_id = rack;
        session.fetch(&from_start(1), &[]);
        session
    };
    let settle = |session: &mut Session, offset| {
        session.request.max_wait_ms = 0;
        let listed = [(("t", 0), offset)];
        until("the session is idle", || session.fetch(&listed, &[]).partitions.is_empty());
    };

    // Every response repeats a redirect.
    let mut redirected = open(leader, RACKS[follower]);
    for _ in 0..2 {
        assert_eq!(redirected.fetch(&[], &[]).partitions[&("t", 0)].preferred, follower as i32 + 1);
    }
    let mut sessions = [open(leader, ""), open(follower, RACKS[follower])];
    let mut wire = Wire::connect(ports[leader]).unwrap();
    for offset in 0..3 {
        let pending = sessions.each_mut().map(|session| {
            settle(session, offset);
            session.request.max_wait_ms = LONG_WAIT_MS;
            session.send(&[], &[])
        });
        produce(&mut wire, ("t", 0), 10);
        for (session, pending) in sessions.iter_mut().zip(pending) {
            assert_eq!(session.receive(pending).with_records(), [("t", 0)]);
        }
    }

    let [mut on_leader, mut on_follower] = sessions;
    settle(&mut on_leader, 3);
    on_leader.request.max_wait_ms = LONG_WAIT_MS;
    let pending = on_leader.send(&[], &[]);
    move_leaders(&cluster);
    let response = on_leader.receive(pending);
    assert_eq!(response.partitions[&("t", 0)].error, ErrorCode::NotLeaderOrFollower);
    // The same sessions continue with exchanged roles.
    (on_follower.request.rack_id, on_leader.request.rack_id) = ("", RACKS[leader]);
    settle(&mut on_follower, 3);
    settle(&mut on_leader, 3);

    // Without the coordinator, no metadata change reports that the leader is silent.
    cluster.coordinators[0].pause().unwrap();
    cluster.brokers[follower].pause().unwrap();
    on_leader.request.max_wait_ms = 100;
    until("the follower rejects the consumer", || {
        let partitions = on_leader.fetch(&[], &[]).partitions;
        partitions.values().any(|it| it.error == ErrorCode::NotLeaderOrFollower)
    });
    cluster.brokers[follower].resume().unwrap();
    cluster.coordinators[0].resume().unwrap();
    end_cluster(cluster);
}
