//! Produce with acks=0: failures close the connection. A slow disk causes backpressure at any acks.

use std::thread;
use std::time::{Duration, Instant};

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use tests::batch::{batch, record};
use tests::wire::{Bytes, PRODUCE, Wire, produce_body, request};

use crate::fixture::{Fixture, is_apache_kafka, now_ms};
use crate::wire::Client;

const TIMEOUT: Duration = Duration::from_secs(120);

fn produce(topic: &str, partition: i32, records: &[u8]) -> Vec<u8> {
    let body = Bytes::default().no_text().i16(0).i32(10_000).i32(1).text(topic);
    request(PRODUCE, 7, 1, &body.i32(1).i32(partition).block(records).0)
}

fn end_offset(client: &mut Client, partition_index: i32) -> i64 {
    let partition = ListOffsetsPartition { partition_index, timestamp: -1, ..Default::default() };
    let topics = vec![ListOffsetsTopic { name: "t", partitions: vec![partition] }];
    let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
    let response = client.call(Api::ListOffsets, 7, &request);
    response.read::<ListOffsetsResponse<'_>>().topics[0].partitions[0].offset
}

#[test]
fn every_failure_closes_the_connection_and_is_counted_and_logged() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start("acks-zero-failures");
    let mut healthy = fixture.connect();
    assert_eq!(healthy.create_topic("t", 2, &[("max.message.bytes", "1000")]).unwrap(), 0);
    let valid = batch(&[record(0, b"k", b"v")], now_ms());
    let too_large = batch(&[record(0, b"k", &[0; 2_000])], now_ms());
    let mut corrupt = valid.clone();
    *corrupt.last_mut().unwrap() ^= 1;
    let mut failing = vec![produce("unknown", 0, &valid), produce("t", 2, &valid)];
    // The partitions are on different shards. Repeats cover both shards for the connection.
    for partition in [0, 1, 0, 1, 0, 1] {
        failing.extend([produce("t", partition, &corrupt), produce("t", partition, &too_large)]);
        healthy.send(&produce("t", partition, &valid)).unwrap();
    }
    for (number, frame) in failing.iter().enumerate() {
        let mut wire = fixture.connect();
        wire.send(frame).unwrap();
        assert!(wire.is_closed_within(Duration::from_secs(20)).unwrap(), "request {number}");
    }
    healthy.ping().unwrap();
    for name in ["corelog_produce_acks_zero_failed_total", "corelog_produce_errors_total"] {
        assert_eq!(fixture.plan.metric(name).unwrap(), failing.len() as f64, "{name}");
    }
    fixture.await_log("produce with acks=0 failed");
    assert!(fixture.log().matches("produce with acks=0 failed").count() <= 3, "one per error");
    fixture.finish();
}

#[test]
fn producers_that_outrun_the_disk_of_another_shard_lose_nothing() {
    const CONNECTIONS: i32 = 8;
    const BATCHES: i32 = 60;
    if is_apache_kafka() {
        return;
    }
    // The journal interval stands in for a slow volume. The small request limit leaves the store
    // little slack beyond its limit of unflushed bytes.
    let config = "journal-interval-ms = 100\n[limits]\nrequest-max-bytes = 1048576\n";
    let fixture = Fixture::start_with("acks-zero-backpressure", config);
    let mut client = Client::connect(fixture.plan.kafka);
    assert_eq!(client.create("t", 2, &[]), ErrorCode::None);
    let records = batch(&[record(0, b"k", &vec![7; 500_000])], now_ms());
    // All write to one partition, so the connections on the other shard have an idle local store.
    let frame = produce("t", 0, &records);
    thread::scope(|scope| {
        for _ in 0..CONNECTIONS {
            scope.spawn(|| {
                let mut wire = Wire::connect(fixture.plan.kafka).unwrap();
                wire.stream.set_write_timeout(Some(TIMEOUT)).unwrap();
                wire.stream.set_read_timeout(Some(TIMEOUT)).unwrap();
                (0..BATCHES).for_each(|_| wire.send(&frame).unwrap());
                wire.ping().unwrap();
            });
        }
    });
    let deadline = Instant::now() + TIMEOUT;
    while end_offset(&mut client, 0) < i64::from(CONNECTIONS * BATCHES) && Instant::now() < deadline
    {
        thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(end_offset(&mut client, 0), i64::from(CONNECTIONS * BATCHES));
    fixture.finish();
}

#[test]
fn pipelined_producers_wait_for_the_disk_of_another_shard_and_keep_their_order() {
    const CONNECTIONS: usize = 8;
    const BATCHES: usize = 60;
    if is_apache_kafka() {
        return;
    }
    let config = "journal-interval-ms = 100\n[limits]\nrequest-max-bytes = 1048576\n";
    let fixture = Fixture::start_with("cross-shard-backpressure", config);
    assert_eq!(Client::connect(fixture.plan.kafka).create("t", 2, &[]), ErrorCode::None);
    let records = batch(&[record(0, b"k", &vec![7; 500_000])], now_ms());
    let frame = request(PRODUCE, 3, 1, &produce_body("t", 0, &records).0);
    thread::scope(|scope| {
        for _ in 0..CONNECTIONS {
            scope.spawn(|| {
                let mut wire = Wire::connect(fixture.plan.kafka).unwrap();
                wire.stream.set_write_timeout(Some(TIMEOUT)).unwrap();
                wire.stream.set_read_timeout(Some(TIMEOUT)).unwrap();
                (0..BATCHES).for_each(|_| wire.send(&frame).unwrap());
                let mut previous = -1;
                for _ in 0..BATCHES {
                    let mut response = wire.read_response().unwrap();
                    // The correlation id, one topic, and the index of one partition.
                    let _head = (
                        response.i64().unwrap(),
                        response.text().unwrap(),
                        response.i64().unwrap(),
                    );
                    assert_eq!(response.i16().unwrap(), 0);
                    let offset = response.i64().unwrap();
                    assert!(offset > previous, "{offset} after {previous}");
                    previous = offset;
                }
            });
        }
    });
    fixture.finish();
}
