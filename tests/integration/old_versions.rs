//! Request versions that Kafka 4 removed (KIP-896), encoded by hand and compared byte for byte.

use std::time::Duration;

use protocol::batch::compress::{compress, decompress};
use protocol::batch::records::Records;
use protocol::batch::{Compression, RawBatch};
use tests::wire::{Bytes, CREATE_TOPICS, FETCH, FIND_COORDINATOR, LIST_OFFSETS, PRODUCE, Wire};

use crate::fixture::{Fixture, is_apache_kafka, now_ms};
use crate::wait::until;

const OFFSET_COMMIT: i16 = 8;
const OFFSET_FETCH: i16 = 9;
const DELETE_TOPICS: i16 = 20;
const DESCRIBE_CONFIGS: i16 = 32;

fn bytes() -> Bytes {
    Bytes::default()
}

/// An array with the topic `t`, which has an array with one partition.
fn partition(index: i32) -> Bytes {
    bytes().i32(1).text("t").i32(1).i32(index)
}

fn call(wire: &mut Wire, api: i16, version: i16, body: &Bytes) -> Vec<u8> {
    wire.call(api, version, body).unwrap().remaining().to_vec()
}

pub(crate) fn message(magic: i8, codec: Compression, timestamp: i64, value: &[u8]) -> Vec<u8> {
    let mut body = bytes().i8(magic).i8(codec.id().try_into().unwrap());
    if magic == 1 {
        body = body.i64(timestamp);
    }
    let body = body.i32(-1).block(value).0;
    let bit = |crc: u32, _| (crc >> 1) ^ (0xEDB8_8320 * (crc & 1));
    let crc = !body.iter().fold(u32::MAX, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), bit));
    bytes().i64(0).block(&[&crc.to_be_bytes()[..], &body].concat()).0
}

pub(crate) fn wrapped(magic: i8, codec: Compression, messages: Vec<u8>) -> Vec<u8> {
    if codec == Compression::None {
        return messages;
    }
    let mut value = Vec::new();
    compress(codec, &messages, None, &mut value).unwrap();
    message(magic, codec, 0, &value)
}

pub(crate) fn produce(wire: &mut Wire, version: i16, index: i32, messages: &[u8]) -> Vec<u8> {
    let body = bytes().i16(1).i32(10_000).raw(&partition(index).0).block(messages);
    call(wire, PRODUCE, version, &body)
}

#[test]
fn message_sets_are_converted_in_every_version_format_and_codec() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start("old-produce");
    let (mut wire, now) = (fixture.connect(), now_ms());
    assert_eq!(wire.create_topic("t", 2, &[]).unwrap(), 0);
    let mut end = 0;
    for (version, magic) in [(0, 0), (0, 1), (1, 0), (2, 0), (2, 1)] {
        for &codec in &Compression::ALL[..4] {
            let messages = [(now, b"a"), (now + 1, b"b")];
            let messages = messages.map(|it| message(magic, Compression::None, it.0, it.1));
            // One partition on each shard.
            for index in 0..2 {
                let mut expected = partition(index).i16(0).i64(end);
                expected = if version == 2 { expected.i64(-1) } else { expected };
                expected = if version >= 1 { expected.i32(0) } else { expected };
                let set = wrapped(magic, codec, messages.concat());
                assert_eq!(produce(&mut wire, version, index, &set), expected.0);

                let fetched = wire.fetch("t", index, end).unwrap().2;
                let batch = RawBatch(&fetched).check().unwrap();
                let section = decompress(codec, batch.record_bytes(), 1 << 20).unwrap();
                let records = Records::new(batch.header(), &section).map(Result::unwrap);
                let records: Vec<_> = records.map(|it| (it.timestamp, it.value.unwrap())).collect();
                let times = if magic == 0 { [-1, -1] } else { [now, now + 1] };
                assert_eq!(records, [(times[0], &b"a"[..]), (times[1], b"b")], "{codec:?}");
            }
            end += 2;
        }
    }
    let valid = message(1, Compression::None, now, b"a");
    let bomb = wrapped(1, Compression::Gzip, message(1, Compression::None, now, &vec![0; 4 << 20]));
    for (set, error) in [([&valid[..], &valid[..20]].concat(), 2), (bomb, 10)] {
        assert_eq!(produce(&mut wire, 0, 0, &set), partition(0).i16(error).i64(-1).0);
    }
    assert_eq!(wire.produce("t", 0, &valid).unwrap().0, 87, "version 3 and later need a batch");
    assert_eq!(wire.fetch("t", 0, 0).unwrap().1, end);
    fixture.finish();
}

#[test]
fn offsets_are_listed_in_version_0_and_committed_in_version_1() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start("old-offsets");
    let (mut wire, now) = (fixture.topic("t", &[]), now_ms());
    for time in [now, now + 10, now + 20] {
        produce(&mut wire, 2, 0, &message(1, Compression::None, time, b"v"));
    }
    let mut list = |index, time, count| {
        let request = bytes().i32(-1).raw(&partition(index).0).i64(time).i32(count);
        call(&mut wire, LIST_OFFSETS, 0, &request)
    };
    for (time, offset) in [(-2, 0), (-1, 3), (now + 5, 1), (now + 21, 3)] {
        assert_eq!(list(0, time, 10), partition(0).i16(0).i32(1).i64(offset).0, "{time}");
    }
    assert_eq!(list(0, -1, 0), partition(0).i16(0).i32(0).0);
    assert_eq!(list(1, -1, 1), partition(1).i16(3).i32(0).0);

    let commit = bytes().text("g").i32(-1).text("").raw(&partition(0).0).i64(2).i64(1).text("m");
    until("the offset is committed", || {
        call(&mut wire, FIND_COORDINATOR, 0, &bytes().text("g"));
        call(&mut wire, OFFSET_COMMIT, 1, &commit) == partition(0).i16(0).0
    });
    let fetched = call(&mut wire, OFFSET_FETCH, 1, &bytes().text("g").raw(&partition(0).0));
    assert_eq!(fetched, partition(0).i64(2).text("m").i16(0).0);
    fixture.finish();
}

#[test]
fn topics_are_administered_in_the_oldest_versions() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start("old-admin");
    let mut wire = fixture.connect();
    let topic = || bytes().i32(1).text("t");
    let create = topic().i32(1).i16(1).i32(0).i32(1).text("retention.ms").text("5000").i32(10_000);
    let validated = call(&mut wire, CREATE_TOPICS, 1, &create.clone().i8(1));
    assert_eq!(validated, topic().i16(0).no_text().0);
    for error in [0, 36] {
        assert_eq!(call(&mut wire, CREATE_TOPICS, 0, &create), topic().i16(error).0);
    }
    for (name, value, is_default) in [("retention.ms", "5000", 0), ("cleanup.policy", "delete", 1)]
    {
        let request = bytes().i32(1).i8(2).text("t").i32(1).text(name);
        let config = bytes().i32(1).text(name).text(value).i8(0).i8(is_default).i8(0);
        assert!(call(&mut wire, DESCRIBE_CONFIGS, 0, &request).ends_with(&config.0), "{name}");
    }
    for error in [0, 3] {
        assert_eq!(call(&mut wire, DELETE_TOPICS, 0, &topic().i32(10_000)), topic().i16(error).0);
    }
    fixture.finish();
}

#[test]
fn an_unsupported_version_is_logged_once_per_client_id() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start("old-unsupported");
    for _ in 0..10 {
        let mut wire = fixture.connect();
        let header = bytes().i16(FETCH).i16(3).i32(1).text("old\nclient");
        wire.send(&bytes().block(&header.0).0).unwrap();
        assert!(wire.is_closed_within(Duration::from_secs(20)).unwrap());
    }
    fixture.await_log("version 3 of Fetch");
    let log = fixture.log();
    assert_eq!(log.matches(r#"client_id="old\nclient""#).count(), 1, "{log}");
    assert!(!log.contains("connection closed"), "{log}");
    assert_eq!(fixture.plan.metric("corelog_requests_unsupported_total").unwrap(), 10.0);
    fixture.finish();
}
