//! Checks what clients see while a broker is briefly unavailable, so that they do not treat the
//! outage as fatal.

use std::fs;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use protocol::kafka::Api;
use protocol::kafka::describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};
use protocol::{ProducerEpoch, ProducerId};
use tests::cluster::{Cluster, ClusterSpec};
use tests::layout::{self, Partition};
use tests::paths;
use tests::wire::{Bytes, METADATA, Wire};

use crate::cli;
use crate::fixture::{Fixture, is_apache_kafka, now_ms, port_rng};
use crate::wait::eventually;
use crate::wire::{Client, batch, idempotent};

const NOT_LEADER_OR_FOLLOWER: i64 = 6;
const NOT_ENOUGH_REPLICAS: i64 = 19;
const OUT_OF_ORDER_SEQUENCE_NUMBER: i64 = 45;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts two brokers, each in a rack named after its id, and a topic with two replicas and
/// `min.insync.replicas=2`.
fn two_brokers(name: &str) -> Option<Cluster> {
    if is_apache_kafka() {
        return None;
    }
    let dir = paths::scratch(name).unwrap();
    let mut seeded = port_rng(name);
    let arguments = ["--shards", "1", "--memory", "64MiB"].map(str::to_owned).to_vec();
    let shape = ClusterSpec { coordinators: 1, arguments, ..ClusterSpec::default() };
    let mut cluster = Cluster::start(&dir, shape, &mut seeded).unwrap();
    for _ in 0..2 {
        let broker = cluster.add_broker(&mut seeded).unwrap();
        broker.plan.arguments.extend(["--rack".into(), broker.id.to_string()]);
        broker.launch().unwrap();
    }
    cluster.await_all().unwrap();
    let both = ["--replication-factor", "2", "--partitions", "1"];
    let create = [&["topic", "create", "t", "--set", "min.insync.replicas=2"], &both[..]].concat();
    cluster.corelog(&create).unwrap();
    cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();
    Some(cluster)
}

/// Returns the indices of the leader and the follower in `cluster.brokers`.
fn leader_and_follower(cluster: &Cluster) -> (usize, usize) {
    let leader = cluster.layout().unwrap()[0].leader;
    if leader == i64::from(cluster.brokers[0].id) { (0, 1) } else { (1, 0) }
}

/// Kills the follower and waits until it is fenced. Returns the leader's index.
fn lose_the_follower(cluster: &mut Cluster) -> usize {
    let (lead, follow) = leader_and_follower(cluster);
    let leader = i64::from(cluster.brokers[lead].id);
    cluster.brokers[follow].kill().unwrap();
    cluster.await_layout(TIMEOUT, |it| it.in_sync == [leader]).unwrap();
    lead
}

fn finish(mut cluster: Cluster, lead: usize) {
    cluster.brokers[lead].stop().unwrap();
    cluster.coordinators[0].stop().unwrap();
    fs::remove_dir_all(&cluster.dir).unwrap();
}

/// franz-go fails its records if a connection is closed gracefully before the first response, but
/// not if it is reset.
#[test]
fn isolated_or_stopping_broker_resets_new_connections() {
    let Some(mut cluster) = two_brokers("resets") else { return };
    let (lead, follow) = leader_and_follower(&cluster);
    let port = cluster.brokers[lead].plan.kafka;
    let handshaken = || {
        let mut wire = Wire::connect(port).unwrap();
        wire.ping().unwrap();
        wire
    };
    let request_metadata = |wire: &mut Wire| {
        wire.call(METADATA, 1, &Bytes::default().i32(0)).err().map(|it| it.kind())
    };
    let (mut used, mut unused) = (handshaken(), handshaken());
    assert_eq!(request_metadata(&mut used), None);
    // Kill the coordinator first; otherwise it would remove the follower from the ISR.
    cluster.coordinators[0].kill().unwrap();
    cluster.brokers[follow].kill().unwrap();
    let mut ended = None;
    crate::wait::until("the broker detects that it is isolated", || {
        ended = request_metadata(&mut handshaken());
        ended.is_some()
    });
    assert_eq!(ended, Some(ErrorKind::ConnectionReset));
    cluster.coordinators[0].start().unwrap();
    crate::wait::until("the broker serves again", || request_metadata(&mut handshaken()).is_none());
    finish(cluster, lead);
    let end = |wire: &mut Wire| wire.read_response().err().map(|it| it.kind());
    assert_eq!(end(&mut unused), Some(ErrorKind::ConnectionReset));
    assert_eq!(end(&mut used), Some(ErrorKind::UnexpectedEof));
}

/// Metadata lists the same brokers as Apache Kafka would: a stopped broker is omitted until it is
/// ready again, and a killed broker stays listed for a few more seconds.
#[test]
fn metadata_omits_stopped_broker_at_once_and_killed_broker_later() {
    let Some(mut cluster) = two_brokers("listed") else { return };
    let (lead, follow) = leader_and_follower(&cluster);
    let leader = i64::from(cluster.brokers[lead].id);
    let address = ([127, 0, 0, 1], cluster.brokers[lead].plan.kafka).into();
    let listed = || layout::brokers(address).unwrap();
    let mut client = Client::connect_to(address);
    cluster.brokers[follow].stop().unwrap();
    // DescribeCluster omits every fenced broker, without a grace period.
    eventually("the stopped broker is fenced", || {
        let response = client.call(Api::DescribeCluster, 1, &DescribeClusterRequest::default());
        response.read::<DescribeClusterResponse<'_>>().brokers.len() == 1
    });
    assert_eq!(listed(), [leader]);
    cluster.brokers[follow].start().unwrap();
    eventually("the restarted broker is listed", || listed() == [1, 2]);
    cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();

    let killed_at = Instant::now();
    lose_the_follower(&mut cluster);
    eventually("the killed broker is omitted", || listed() == [leader]);
    assert!(killed_at.elapsed() >= Duration::from_secs(7), "{:?}", killed_at.elapsed());
    finish(cluster, lead);
}

/// sarama keeps fetching from its preferred read replica for as long as Metadata lists that broker.
#[test]
fn consumer_returns_to_leader_when_preferred_replica_stops() {
    let program = paths::tools().join("go/clients");
    if !program.is_file() {
        assert_ne!(std::env::var("CI").as_deref(), Ok("true"), "no Go clients: see ci/tools");
        println!("not run: no Go clients; see ci/tools");
        return;
    }
    let Some(mut cluster) = two_brokers("nearest") else { return };
    let (lead, follow) = leader_and_follower(&cluster);
    let rack = cluster.brokers[follow].id.to_string();
    let mut command = Command::new(program);
    command.args(["reader", &cluster.bootstrap(), "t", &rack]).stdout(Stdio::piped());
    let mut reader = cli::KillOnDrop(command.spawn().unwrap());
    let mut read = BufReader::new(reader.0.stdout.take().unwrap()).lines();
    let mut wire = Wire::connect(cluster.brokers[lead].plan.kafka).unwrap();
    let mut pass_on = || {
        while wire.produce("t", 0, &batch(&[now_ms()])).unwrap().0 != 0 {}
        read.next().unwrap().unwrap()
    };
    // Replication uses the native protocol, so only the consumer sends Kafka fetch requests.
    while cluster.brokers[follow].plan.metric("corelog_fetch_requests_total").unwrap() < 1.0 {
        pass_on();
    }
    cluster.corelog(&["topic", "alter", "t", "--set", "min.insync.replicas=1"]).unwrap();
    cluster.brokers[follow].stop().unwrap();
    pass_on();
    finish(cluster, lead);
}

/// librdkafka reacts to OUT_OF_ORDER_SEQUENCE_NUMBER by bumping its producer epoch for all
/// partitions, which duplicates records on some of them. The broker must therefore not return that
/// error for a gap caused by its own retriable rejection.
#[test]
fn batch_after_retriable_rejection_gets_the_same_error() {
    let Some(mut cluster) = two_brokers("retriable-rejection") else { return };
    let (lead, _) = leader_and_follower(&cluster);
    let mut wire = Wire::connect(cluster.brokers[lead].plan.kafka).unwrap();
    let producer = (ProducerId::new(4_000).unwrap(), ProducerEpoch::new(0).unwrap());
    let mut send =
        |sequence| wire.produce("t", 0, &idempotent(producer, sequence, &[now_ms()])).unwrap().0;
    eventually("the first batch is accepted", || send(0) == 0);

    assert_eq!(lose_the_follower(&mut cluster), lead);
    assert_eq!(send(1), NOT_ENOUGH_REPLICAS);
    cluster.corelog(&["topic", "alter", "t", "--set", "min.insync.replicas=1"]).unwrap();
    let mut other = Wire::connect(cluster.brokers[lead].plan.kafka).unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while other.produce("t", 0, &batch(&[now_ms()])).unwrap().0 != 0 {
        assert!(Instant::now() < deadline, "the setting is not in force");
    }
    // One replica is now enough, but a batch sent after the rejected one must wait until that one
    // is retried.
    assert_eq!(send(2), NOT_ENOUGH_REPLICAS);
    assert_eq!([send(1), send(2)], [0, 0]);

    // For an unknown producer the broker cannot detect a gap, so it takes the retried batch as the
    // first.
    let unknown_producer = (ProducerId::new(4_001).unwrap(), ProducerEpoch::new(0).unwrap());
    let mut send_other = |sequence| {
        other.produce("t", 0, &idempotent(unknown_producer, sequence, &[now_ms()])).unwrap().0
    };
    assert_eq!([send_other(7), send_other(8)], [NOT_LEADER_OR_FOLLOWER; 2]);
    assert_eq!([send_other(7), send_other(8)], [0, 0]);

    // A real gap in the sequence is eventually reported.
    let mut code = 0;
    while code != OUT_OF_ORDER_SEQUENCE_NUMBER {
        assert!(Instant::now() < deadline, "a sequence gap keeps returning error {code}");
        code = send(4);
    }

    finish(cluster, lead);
}

/// A producer retries for two minutes, but must report the cause after a few seconds.
#[test]
fn produce_command_reports_unreachable_leader() {
    if is_apache_kafka() {
        return;
    }
    // Advertise an address on which nothing listens.
    let fixture = Fixture::start_with("unreachable", "advertise = \"127.0.0.1:1\"\n");
    let mut command = Command::new(paths::corelog().unwrap());
    command.args(["produce", "t", "--bootstrap", &fixture.plan.bootstrap()]);
    let mut producer = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    producer.stdin.take().unwrap().write_all(b"hello\n").unwrap();
    let since = Instant::now();
    let printed = BufReader::new(producer.stderr.take().unwrap()).lines().next().unwrap().unwrap();
    assert!(printed.contains("cannot be reached") && printed.contains("127.0.0.1:1"), "{printed}");
    assert!(since.elapsed() < TIMEOUT, "{:?}", since.elapsed());
    producer.kill().unwrap();
    producer.wait().unwrap();
    fixture.finish();
}
