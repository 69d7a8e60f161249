//! Tests offset lookup by timestamp and position, leader epochs, record deletion and producer ids.

use std::collections::BTreeSet;

use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use protocol::kafka::Api;
use protocol::kafka::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use protocol::kafka::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, TopicRequest,
};
use protocol::kafka::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use protocol::kafka::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use protocol::kafka::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition,
    OffsetForLeaderTopic,
};
use protocol::kafka::produce::ProduceResponse;
use protocol::{ErrorCode, ProducerEpoch, ProducerId};

use crate::cli;
use crate::fixture::{is_apache_kafka, now_ms};
use crate::requests::produce_request;
use crate::wait::eventually;
use crate::wire::{Client, Server, batch, idempotent};

fn produce(client: &mut Client, topic: &str, timestamps: &[i64]) {
    send(client, topic, &batch(timestamps));
}

fn send(client: &mut Client, topic: &str, records: &[u8]) {
    let request = produce_request(topic, 0, records);
    let response = client.call(Api::Produce, 11, &request);
    let body = response.read::<ProduceResponse<'_>>();
    assert_eq!(body.responses[0].partition_responses[0].error_code, ErrorCode::None);
}

/// Sends ListOffsets for one timestamp. Returns the error code, offset, timestamp and leader epoch.
fn offset(
    client: &mut Client,
    version: i16,
    timestamp: i64,
    epoch: i32,
) -> (ErrorCode, i64, i64, i32) {
    let partition = ListOffsetsPartition {
        partition_index: 0,
        current_leader_epoch: epoch,
        timestamp,
        ..Default::default()
    };
    let topics = vec![ListOffsetsTopic { name: "t", partitions: vec![partition] }];
    let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
    let response = client.call(Api::ListOffsets, version, &request);
    let body = response.read::<ListOffsetsResponse<'_>>();
    let found = &body.topics[0].partitions[0];
    (found.error_code, found.offset, found.timestamp, found.leader_epoch)
}

/// Sends OffsetForLeaderEpoch. Returns the error code, leader epoch and end offset.
fn epoch_end(
    client: &mut Client,
    version: i16,
    partition: i32,
    (current_leader_epoch, leader_epoch): (i32, i32),
) -> (ErrorCode, i32, i64) {
    let partition = OffsetForLeaderPartition { partition, current_leader_epoch, leader_epoch };
    let topics = vec![OffsetForLeaderTopic { topic: "t", partitions: vec![partition] }];
    let request = OffsetForLeaderEpochRequest { topics, replica_id: -1 };
    let response = client.call(Api::OffsetForLeaderEpoch, version, &request);
    let body = response.read::<OffsetForLeaderEpochResponse<'_>>();
    let end = &body.topics[0].partitions[0];
    (end.error_code, end.leader_epoch, end.end_offset)
}

const NOW: i64 = 1_795_000_000_000;

#[test]
fn list_offsets_by_time_and_position_in_every_version() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    assert_eq!(offset(&mut client, 7, -3, -1), (ErrorCode::None, -1, -1, -1), "an empty log");
    produce(&mut client, "t", &[NOW, NOW + 10, NOW + 30]);
    produce(&mut client, "t", &[NOW + 20, NOW + 50, NOW + 40]);
    for version in Api::ListOffsets.current() {
        let epoch = if version >= 4 { 0 } else { -1 };
        let mut at = |timestamp| offset(&mut client, version, timestamp, -1);
        assert_eq!(at(-1), (ErrorCode::None, 6, -1, epoch), "version {version}");
        assert_eq!(at(-2), (ErrorCode::None, 0, -1, epoch));
        assert_eq!(at(NOW + 5), (ErrorCode::None, 1, NOW + 10, epoch));
        assert_eq!(at(NOW + 31), (ErrorCode::None, 4, NOW + 50, epoch));
        assert_eq!(at(NOW + 51), (ErrorCode::None, -1, -1, -1));
    }
    let rejected = (ErrorCode::UnsupportedVersion, -1, -1, -1);
    for (timestamp, since, found) in [
        (-3, 7, (ErrorCode::None, 4, NOW + 50, 0)),
        (-4, 8, (ErrorCode::None, 0, -1, 0)),
        (-5, 9, (ErrorCode::None, -1, -1, -1)),
        (-6, 11, (ErrorCode::None, -1, -1, -1)),
    ] {
        assert_eq!(offset(&mut client, since, timestamp, -1), found, "{timestamp}");
        assert_eq!(offset(&mut client, since - 1, timestamp, -1), rejected, "{timestamp}");
    }
    assert_eq!(offset(&mut client, 11, -1, 5).0, ErrorCode::UnknownLeaderEpoch);
    assert_eq!(offset(&mut client, 11, -1, 0).0, ErrorCode::None);
}

/// A compressed batch whose header has `stated_max` as its max timestamp.
fn misstated(codec: Compression, stated_max: i64, timestamps: &[i64], value: &[u8]) -> Vec<u8> {
    let (mut builder, mut bytes) = (BatchBuilder::new(codec), Vec::new());
    for timestamp in timestamps {
        builder.append(None, Some(value), &[], *timestamp).unwrap();
    }
    builder.build(&mut bytes).unwrap();
    tests::batch::put(&mut bytes, tests::batch::MAX_TIMESTAMP, &stated_max.to_be_bytes());
    tests::batch::update_crc(&mut bytes);
    bytes
}

#[test]
fn compressed_batches_that_understate_their_max_timestamp_are_found_by_time() {
    let mut server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    let starts = (0..4).map(|number| (3 * number, NOW + 100 * number));
    for (codec, (first, time)) in Compression::ALL[1..].iter().zip(starts.clone()) {
        let stated_max = if *codec == Compression::Lz4 { time - 1 } else { -1 };
        send(&mut client, "t", &misstated(*codec, stated_max, &[time, time + 40, time + 20], b"v"));
        assert_eq!(offset(&mut client, 7, -3, -1), (ErrorCode::None, first + 1, time + 40, 0));
    }
    // No compression ratio is too high.
    send(&mut client, "t", &misstated(Compression::Zstd, -1, &[NOW + 900], &vec![0; 900_000]));
    send(&mut client, "t", &misstated(Compression::Zstd, -1, &[NOW + 950], &vec![0; 4 << 20]));
    server.kill_and_restart();
    let mut client = server.connect();
    for (first, time) in starts {
        assert_eq!(offset(&mut client, 7, time + 10, -1).1, first + 1);
    }
    assert_eq!(offset(&mut client, 7, NOW + 901, -1).1, 13);
}

#[test]
fn decompression_is_bounded_per_request_and_the_rest_can_be_retried() {
    const BATCHES: i32 = 1_000;
    let server = Server::start(&[]);
    if server.is_kafka() {
        return;
    }
    // On a busy machine, recompressing 100 MB takes longer than the usual timeout.
    let stream = std::net::TcpStream::connect(("127.0.0.1", server.plan.kafka)).unwrap();
    stream.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
    let mut wire = tests::wire::Wire::over(stream);
    let batch = misstated(Compression::Zstd, -1, &[NOW], &vec![0; 1_000_000]);
    for (topic, config) in [("plain", "producer"), ("recompressed", "lz4")] {
        assert_eq!(wire.create_topic(topic, 1, &[("compression.type", config)]).unwrap(), 0);
        let head = tests::wire::Bytes::default().no_text().i16(1).i32(10_000).i32(1).text(topic);
        let body = (0..BATCHES).fold(head.i32(BATCHES), |body, _| body.i32(0).block(&batch));
        let response = wire.call(tests::wire::PRODUCE, 3, &body).unwrap();
        // After the topic: index, error code, base offset and append time of each partition.
        let partitions = response.remaining()[10 + topic.len()..].as_chunks::<22>().0.iter();
        let codes: Vec<_> = partitions.map(|it| i16::from_be_bytes([it[4], it[5]])).collect();
        let appended = codes.iter().take_while(|code| **code == 0).count();
        assert!((50..150).contains(&appended), "{topic}: {appended}");
        assert!(codes[appended..].iter().all(|code| *code == ErrorCode::RequestTimedOut.code()));
        assert_eq!(wire.produce(topic, 0, &batch).unwrap(), (0, appended as i64));
    }
}

#[test]
fn recompression_corrects_the_max_timestamp() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[("compression.type", "zstd")]), ErrorCode::None);
    send(&mut client, "t", &misstated(Compression::Gzip, NOW + 5, &[NOW, NOW + 20, NOW + 5], b"v"));
    assert_eq!(offset(&mut client, 7, NOW + 10, -1), (ErrorCode::None, 1, NOW + 20, 0));
}

#[test]
fn size_limit_applies_before_recompression() {
    let server = Server::start(&[]);
    let mut wire = tests::wire::Wire::connect(server.plan.kafka).unwrap();
    let configs = [("compression.type", "zstd"), ("max.message.bytes", "1000")];
    assert_eq!(wire.create_topic("t", 1, &configs).unwrap(), 0);
    let batch = misstated(Compression::None, NOW, &[NOW], &[b'v'; 2_000]);
    let (error, _) = wire.produce("t", 0, &batch).unwrap();
    assert_eq!(error, i64::from(ErrorCode::MessageTooLarge.code()));
}

#[test]
fn an_unset_max_timestamp_does_not_bypass_timestamp_validation() {
    let server = Server::start(&[]);
    let mut wire = tests::wire::Wire::connect(server.plan.kafka).unwrap();
    assert_eq!(wire.create_topic("t", 1, &[]).unwrap(), 0);
    let (error, _) =
        wire.produce("t", 0, &misstated(Compression::Gzip, -1, &[NOW, 1 << 50], b"v")).unwrap();
    assert_eq!(error, i64::from(ErrorCode::InvalidTimestamp.code()));
}

/// Settings with which a broker uploads and deletes the segments of a tiered topic within seconds.
pub(crate) const FAST_TIERING: &str = "\"remote.log.manager.task.interval.ms\" = 200\n\
    \"log.retention.check.interval.ms\" = 200\n";

/// The settings that move every record of a topic to the remote tier.
pub(crate) const REMOTE_ONLY: [&str; 3] =
    ["-sremote.storage.enable=true", "-slocal.retention.ms=1", "-ssegment.ms=1000"];

/// Waits until the local log of `t` starts at `start`.
pub(crate) fn await_local_start(client: &mut Client, start: i64) {
    const EARLIEST_LOCAL: i64 = -4;
    eventually("the records are only remote", || offset(client, 8, EARLIEST_LOCAL, -1).1 == start);
}

#[test]
fn offset_for_leader_epoch_finds_epochs_in_the_remote_tier() {
    if is_apache_kafka() {
        return;
    }
    let store = tempfile::TempDir::new_in(tests::paths::target()).unwrap();
    let url = format!("file://{}", store.path().display());
    let mut server =
        Server::start_with(&["--object-storage", &url], &format!("[defaults]\n{FAST_TIERING}"));
    assert_eq!(server.connect().create("t", 1, &[]), ErrorCode::None);
    // One segment of several blocks. Each restart begins a leader epoch, and one has no records.
    let (large, mut ends, mut end) = (batch(&vec![now_ms(); 40_000]), Vec::<(i32, _)>::new(), 0);
    for batches in [1, 12, 0, 25, 3] {
        let mut client = server.connect();
        (0..batches).for_each(|_| send(&mut client, "t", &large));
        end += batches * 40_000;
        let epoch = offset(&mut client, 7, -1, -1).3;
        let with_records = if batches == 0 { ends[1].1 } else { (ErrorCode::None, epoch, end) };
        ends.push((epoch, with_records));
        server.kill_and_restart();
    }
    cli::run(&server.plan, &[&["topic", "alter", "t"][..], &REMOTE_ONLY].concat());
    let mut client = server.connect();
    await_local_start(&mut client, end);
    for (epoch, expected) in ends {
        assert_eq!(epoch_end(&mut client, 4, 0, (-1, epoch)), expected, "epoch {epoch}");
    }
}

#[test]
fn offset_for_leader_epoch_returns_end_of_epoch() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    produce(&mut client, "t", &[NOW, NOW]);
    for version in Api::OffsetForLeaderEpoch.served() {
        let mut end_of =
            |index, current, epoch| epoch_end(&mut client, version, index, (current, epoch));
        assert_eq!(end_of(0, -1, 0), (ErrorCode::None, 0, 2));
        assert_eq!(end_of(0, 0, 0), (ErrorCode::None, 0, 2));
        assert_eq!(end_of(0, -1, 7), (ErrorCode::None, -1, -1));
        assert_eq!(end_of(0, 3, 0), (ErrorCode::UnknownLeaderEpoch, -1, -1));
        assert_eq!(end_of(9, -1, 0), (ErrorCode::UnknownTopicOrPartition, -1, -1));
    }
}

#[test]
fn records_are_deleted_from_the_front_in_every_version() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    produce(&mut client, "t", &[NOW; 10]);
    let mut delete = |version, partition_index, offset| {
        let partitions = vec![DeleteRecordsPartition { partition_index, offset }];
        let topics = vec![DeleteRecordsTopic { name: "t", partitions }];
        let request = DeleteRecordsRequest { topics, timeout_ms: 30_000 };
        let response = client.call(Api::DeleteRecords, version, &request);
        let body = response.read::<DeleteRecordsResponse<'_>>();
        let done = &body.topics[0].partitions[0];
        (done.error_code, done.low_watermark)
    };
    for version in Api::DeleteRecords.served() {
        let to = i64::from(version) + 2;
        assert_eq!(delete(version, 0, to), (ErrorCode::None, to));
    }
    assert_eq!(delete(2, 0, 1), (ErrorCode::None, 4), "the log start only rises");
    assert_eq!(delete(2, 0, 11), (ErrorCode::OffsetOutOfRange, -1));
    assert_eq!(delete(2, 0, -2), (ErrorCode::OffsetOutOfRange, -1));
    assert_eq!(delete(2, 3, 1), (ErrorCode::UnknownTopicOrPartition, -1));
    assert_eq!(delete(2, 0, -1), (ErrorCode::None, 10));
    assert_eq!(offset(&mut client, 11, -2, -1).1, 10);
}

#[test]
fn largest_timestamp_is_that_of_a_record_that_was_not_deleted() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    produce(&mut client, "t", &[NOW + 90, NOW + 10]);
    produce(&mut client, "t", &[NOW + 30, NOW + 30, NOW + 29]);
    for (start, expected) in [(1, (2, NOW + 30)), (4, (4, NOW + 29)), (5, (-1, -1))] {
        let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: start }];
        let topics = vec![DeleteRecordsTopic { name: "t", partitions }];
        client.call(Api::DeleteRecords, 2, &DeleteRecordsRequest { topics, timeout_ms: 30_000 });
        let (_, found, timestamp, _) = offset(&mut client, 7, -3, -1);
        // Kafka returns the deleted record.
        assert!((found, timestamp) == expected || server.is_kafka(), "{found} from {start}");
    }
}

#[test]
fn list_offsets_returns_the_leader_epoch_of_the_offset() {
    let server = Server::start(&[]);
    if server.is_kafka() {
        return;
    }
    let mut client = server.connect();
    assert_eq!(offset(&mut client, 6, -3, -1).0, ErrorCode::UnsupportedVersion, "for any topic");
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    produce(&mut client, "t", &[NOW]);
    // A restore begins a leader epoch.
    for action in [&["delete", "t", "--yes"][..], &["restore", "t"]] {
        cli::run(&server.plan, &[&["topic"], action].concat());
    }
    produce(&mut client, "t", &[NOW + 1]);
    let epochs = [-2, NOW, NOW + 1, -1].map(|it| offset(&mut client, 7, it, -1).3);
    assert_eq!(epochs, [0, 0, 1, 1]);
}

#[test]
fn describe_producers_lists_active_producers() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    let (_, id, epoch) = producer_id(&mut client, 5, None);
    let producer = (ProducerId::new(id).unwrap(), ProducerEpoch::new(epoch).unwrap());
    send(&mut client, "t", &idempotent(producer, 0, &[NOW, NOW + 1]));
    send(&mut client, "t", &idempotent(producer, 2, &[NOW + 2]));
    let mut list = |index: &[i32]| {
        let topics = vec![TopicRequest { name: "t", partition_indexes: index.to_vec() }];
        let response = client.call(Api::DescribeProducers, 0, &DescribeProducersRequest { topics });
        let body = response.read::<DescribeProducersResponse<'_>>();
        let reported = body.topics[0].partitions.iter().map(|partition| {
            let known = partition.active_producers.iter().map(|one| {
                (one.producer_id, one.producer_epoch, one.last_sequence, one.last_timestamp)
            });
            (partition.error_code, known.collect::<Vec<_>>())
        });
        reported.collect::<Vec<_>>()
    };
    assert_eq!(list(&[0]), [(ErrorCode::None, vec![(id, 0, 2, NOW + 2)])]);
    assert_eq!(list(&[7]), [(ErrorCode::UnknownTopicOrPartition, vec![])]);
}

fn producer_id(
    client: &mut Client,
    version: i16,
    transactional_id: Option<&str>,
) -> (ErrorCode, i64, i16) {
    let request = InitProducerIdRequest {
        transactional_id,
        transaction_timeout_ms: 1_000,
        ..InitProducerIdRequest::default()
    };
    let response = client.call(Api::InitProducerId, version, &request);
    let body = response.read::<InitProducerIdResponse>();
    (body.error_code, body.producer_id, body.producer_epoch)
}

#[test]
fn producer_ids_are_unique_across_crashes() {
    let mut server = Server::start(&[]);
    let mut seen = BTreeSet::new();
    for _ in 0..3 {
        for _connection in 0..4 {
            let mut client = server.connect();
            for version in Api::InitProducerId.served() {
                let (code, id, epoch) = producer_id(&mut client, version, None);
                assert_eq!((code, epoch), (ErrorCode::None, 0));
                assert!(id >= 0 && seen.insert(id), "{id} was given twice");
            }
        }
        server.kill_and_restart();
    }
    let mut client = server.connect();
    assert_eq!(producer_id(&mut client, 4, Some("")).0, ErrorCode::InvalidRequest);
}
