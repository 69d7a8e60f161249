//! Idempotent producers that a partition has no state for can continue producing, however the state
//! was lost.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use protocol::kafka::Api;
use protocol::kafka::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use protocol::kafka::delete_topics::{DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse};
use protocol::kafka::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, TopicRequest,
};
use protocol::kafka::produce::ProduceResponse;
use protocol::{ErrorCode, ProducerEpoch, ProducerId};
use tests::cluster::{Cluster, ClusterSpec};
use tests::layout::Partition;
use tests::paths;
use tests::seeded::SeededRng;

use crate::configs::{SET, change};
use crate::fixture::{Fixture, is_apache_kafka, now_ms};
use crate::requests::produce_request;
use crate::wire::{Client, Server, idempotent};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Metric that counts batches from unknown producers.
const UNKNOWN_PRODUCER_BATCHES: &str = "corelog_unknown_producer_batches_total";

/// A producer's id and epoch.
type Producer = (i64, i16);

/// Sends `count` records starting at `sequence`. Returns the error code and base offset.
fn send(
    client: &mut Client,
    (id, epoch): Producer,
    sequence: i32,
    count: usize,
) -> (ErrorCode, i64) {
    let stamp = (ProducerId::new(id).unwrap(), ProducerEpoch::new(epoch).unwrap());
    let records = idempotent(stamp, sequence, &vec![now_ms(); count]);
    let request = produce_request("t", 0, &records);
    let response = client.call(Api::Produce, 11, &request);
    let body = response.read::<ProduceResponse<'_>>();
    let outcome = &body.responses[0].partition_responses[0];
    (outcome.error_code, outcome.base_offset)
}

/// Returns the ids of the producers that the partition has state for.
fn known(client: &mut Client) -> Vec<i64> {
    let topics = vec![TopicRequest { name: "t", partition_indexes: vec![0] }];
    let response = client.call(Api::DescribeProducers, 0, &DescribeProducersRequest { topics });
    let body = response.read::<DescribeProducersResponse<'_>>();
    body.topics[0].partitions[0].active_producers.iter().map(|it| it.producer_id).collect()
}

/// Deletes all records of the partition.
fn delete_all(client: &mut Client) {
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: -1 }];
    let topics = vec![DeleteRecordsTopic { name: "t", partitions }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 30_000 };
    let response = client.call(Api::DeleteRecords, 2, &request);
    let body = response.read::<DeleteRecordsResponse<'_>>();
    assert_eq!(body.topics[0].partitions[0].error_code, ErrorCode::None);
}

/// Creates topic `t` and returns the connection.
fn topic(server: &Server) -> Client {
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    client
}

#[test]
fn unknown_producer_may_start_at_any_sequence() {
    let server = Server::start(&["--shards", "1"]);
    let mut client = topic(&server);
    assert_eq!(resume(&mut client, (7, 3), 10, 2), (ErrorCode::None, 0));
    assert_eq!(resume(&mut client, (8, 0), i32::MAX - 1, 2), (ErrorCode::None, 2));
    let mut send = |producer, sequence, count| send(&mut client, producer, sequence, count);
    assert_eq!(
        send((7, 3), 10, 2),
        (ErrorCode::None, 0),
        "a duplicate returns the original offset"
    );
    assert_eq!(send((7, 3), 13, 1).0, ErrorCode::OutOfOrderSequenceNumber);
    assert_eq!(send((7, 3), 12, 1), (ErrorCode::None, 4));
    assert_eq!(send((7, 2), 0, 1).0, ErrorCode::InvalidProducerEpoch);
    // A new epoch starts at sequence 0.
    assert_eq!(send((7, 4), 13, 1).0, ErrorCode::OutOfOrderSequenceNumber);
    assert_eq!(send((7, 4), 0, 1), (ErrorCode::None, 5));
    // The sequence also wraps around to 0 after `i32::MAX`.
    assert_eq!(send((8, 0), 1, 1).0, ErrorCode::OutOfOrderSequenceNumber);
    assert_eq!(send((8, 0), 0, 1), (ErrorCode::None, 6));
    if !server.is_kafka() {
        assert_eq!(server.plan.metric(UNKNOWN_PRODUCER_BATCHES).unwrap(), 2.0);
    }
}

/// Apache Kafka 4.4 accepts the second batch here and then rejects the first (KAFKA-15591).
#[test]
fn batch_does_not_overtake_one_that_arrived_before_the_topic() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "2"]);
    let mut client = server.connect();
    assert_eq!(send(&mut client, (1, 0), 0, 2).0, ErrorCode::UnknownTopicOrPartition);
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    assert_eq!(send(&mut client, (1, 0), 2, 1).0, ErrorCode::NotLeaderOrFollower);
    assert_eq!(send(&mut client, (1, 0), 0, 2), (ErrorCode::None, 0));
    assert_eq!(send(&mut client, (1, 0), 2, 1), (ErrorCode::None, 2));
}

/// A partition waits for the retries of at most 1,000 producers at a time.
#[test]
fn producers_that_have_retried_leave_capacity_for_other_unknown_producers() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "1"]);
    let mut client = topic(&server);
    for id in 0..1_000 {
        assert_eq!(send(&mut client, (id, 0), 1, 1).0, ErrorCode::NotLeaderOrFollower);
    }
    assert_eq!(send(&mut client, (0, 0), 0, 1), (ErrorCode::None, 0));
    assert_eq!(resume(&mut client, (1_000, 0), 7, 1), (ErrorCode::None, 1));
}

/// Like [`send`], for the first batch of a producer that the partition has no state for. Corelog
/// accepts it only as a retry.
fn resume(
    client: &mut Client,
    producer: Producer,
    sequence: i32,
    count: usize,
) -> (ErrorCode, i64) {
    if !is_apache_kafka() {
        assert_eq!(send(client, producer, sequence, count).0, ErrorCode::NotLeaderOrFollower);
    }
    send(client, producer, sequence, count)
}

#[test]
fn expired_producer_can_continue() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "1"]);
    let mut client = topic(&server);
    assert_eq!(send(&mut client, (7, 0), 0, 5), (ErrorCode::None, 0));
    assert_eq!(known(&mut client), [7]);
    let expiry = [(SET, "producer.id.expiration.ms", Some("1"))];
    assert_eq!(change(&mut client, 1, (4, ""), &expiry), ErrorCode::None);
    let deadline = Instant::now() + TIMEOUT;
    while !known(&mut client).is_empty() {
        assert!(Instant::now() < deadline, "the producer never expires");
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(resume(&mut client, (7, 0), 5, 1), (ErrorCode::None, 5));
    assert_eq!(server.plan.metric(UNKNOWN_PRODUCER_BATCHES).unwrap(), 1.0);
}

#[test]
fn s17_least_recently_active_producer_is_evicted_and_can_continue() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start_with(&["--shards", "1"], "[limits]\nproducers-max = 10\n");
    let mut client = topic(&server);
    for id in 0..11 {
        assert_eq!(send(&mut client, (id, 0), 0, 1), (ErrorCode::None, id));
    }
    let left = known(&mut client);
    assert!(left.len() <= 10 && left.contains(&10) && !left.contains(&0), "{left:?}");
    assert_eq!(server.limit("reached_total", "producers-max"), 1);
    assert_eq!(resume(&mut client, (0, 0), 1, 1), (ErrorCode::None, 11));
    assert_eq!(
        send(&mut client, (10, 0), 0, 1),
        (ErrorCode::None, 10),
        "a duplicate returns the original offset"
    );
}

#[test]
fn producer_continues_in_recreated_topic() {
    let server = Server::start(&["--shards", "1"]);
    let mut client = topic(&server);
    assert_eq!(send(&mut client, (7, 0), 0, 5), (ErrorCode::None, 0));
    let state = DeleteTopicState { name: Some("t"), ..DeleteTopicState::default() };
    let request =
        DeleteTopicsRequest { topics: vec![state], timeout_ms: 30_000, ..Default::default() };
    let response = client.call(Api::DeleteTopics, 6, &request);
    assert_eq!(
        response.read::<DeleteTopicsResponse<'_>>().responses[0].error_code,
        ErrorCode::None
    );
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    let deadline = Instant::now() + TIMEOUT;
    let mut first = resume(&mut client, (7, 0), 5, 5);
    // Apache Kafka makes the topic available slightly later.
    while server.is_kafka() && first.0.retriable() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(20));
        first = send(&mut client, (7, 0), 5, 5);
    }
    assert_eq!(first, (ErrorCode::None, 0));
    assert_eq!(send(&mut client, (7, 0), 10, 1), (ErrorCode::None, 5));
}

#[test]
fn producer_continues_after_restore_of_older_backup() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::start("restored");
    drop(fixture.topic("t", &[]));
    let connect = |fixture: &Fixture| Client::connect(fixture.plan.kafka);
    assert_eq!(send(&mut connect(&fixture), (7, 0), 0, 5), (ErrorCode::None, 0));
    fixture.kill();
    let backup = fixture.dir.join("backup");
    let copied = Command::new("cp").arg("-a").args([&fixture.plan.dir, &backup]).status().unwrap();
    assert!(copied.success());
    fixture.launch();
    assert_eq!(send(&mut connect(&fixture), (8, 0), 0, 5), (ErrorCode::None, 5));
    fixture.kill();
    fs::remove_dir_all(&fixture.plan.dir).unwrap();
    fs::rename(&backup, &fixture.plan.dir).unwrap();
    fixture.launch();
    let mut client = connect(&fixture);
    assert_eq!(resume(&mut client, (8, 0), 5, 5), (ErrorCode::None, 5));
    assert_eq!(
        send(&mut client, (7, 0), 0, 5),
        (ErrorCode::None, 0),
        "a duplicate returns the original offset"
    );
    assert_eq!(send(&mut client, (7, 0), 5, 1), (ErrorCode::None, 10));
    fixture.finish();
}

/// All the producer's records are deleted, and then the partition moves to a broker that never had
/// them. The producer state must be transferred to that broker.
#[test]
fn producer_state_moves_with_partition_after_records_are_deleted() {
    if is_apache_kafka() {
        return;
    }
    let dir = paths::scratch("producer-moved").unwrap();
    let mut seeded = SeededRng::new(u64::from(std::process::id()) << 32 | 17);
    let arguments = ["--shards", "1", "--memory", "64MiB"].map(str::to_owned).to_vec();
    let shape = ClusterSpec { coordinators: 1, brokers: 2, arguments, ..ClusterSpec::default() };
    let mut cluster = Cluster::start(&dir, shape, &mut seeded).unwrap();
    cluster.corelog(&["topic", "create", "t", "--partitions", "1"]).unwrap();
    cluster.await_layout(TIMEOUT, Partition::is_healthy).unwrap();
    let leader = cluster.layout().unwrap()[0].leader;
    let port = |id: i64| {
        let broker = cluster.brokers.iter().find(|it| i64::from(it.id) == id).unwrap();
        broker.plan.kafka
    };
    let other = 3 - leader;
    let mut client = Client::connect(port(leader));
    for sequence in 0..7 {
        assert_eq!(send(&mut client, (7, 0), sequence, 1), (ErrorCode::None, sequence.into()));
    }
    delete_all(&mut client);
    cluster.prefer(TIMEOUT, |_| vec![other]).unwrap();
    cluster.await_layout(TIMEOUT, |it| it.replicas == [other] && it.is_healthy()).unwrap();

    let mut client = Client::connect(port(other));
    assert_eq!(known(&mut client), [7]);
    // Duplicates of the last five batches are detected although the batches have been deleted.
    for sequence in 2..7 {
        assert_eq!(send(&mut client, (7, 0), sequence, 1), (ErrorCode::None, sequence.into()));
    }
    assert_eq!(send(&mut client, (7, 0), 7, 1), (ErrorCode::None, 7));
    let moved = &cluster.brokers[usize::try_from(other - 1).unwrap()].plan;
    assert_eq!(moved.metric(UNKNOWN_PRODUCER_BATCHES).unwrap(), 0.0);

    for broker in &mut cluster.brokers {
        broker.stop().unwrap();
    }
    cluster.coordinators[0].stop().unwrap();
    // The transferred state is stored in the journal in a format that the independent verifier
    // accepts.
    let moved = &cluster.brokers[usize::try_from(other - 1).unwrap()].plan;
    let mut verify = Command::new(paths::corelog().unwrap());
    let verified = verify.args(["log", "verify"]).arg(&moved.dir).output().unwrap();
    assert!(verified.status.success(), "{}", String::from_utf8_lossy(&verified.stdout));
    fs::remove_dir_all(&cluster.dir).unwrap();
}
