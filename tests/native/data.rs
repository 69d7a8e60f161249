//! Tests produce, fetch and offset requests over the native protocol.

use std::time::{Duration, Instant};

use protocol::batch::RawBatch;
use protocol::kafka::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use protocol::native::{FRAME_BYTES_MAX, fetch, offsets, produce, producer};
use protocol::{ErrorCode, ProducerId, TopicId, TopicPartition};

use super::peer::{Peer, batch, frame, part, stamped};

/// Sends batches to partitions without waiting.
fn send(peer: &mut Peer, acks: i16, batches: &[(TopicPartition, Vec<u8>)]) -> u64 {
    let entries: Vec<_> = batches
        .iter()
        .map(|(partition, batch)| produce::ProduceEntry {
            partition: *partition,
            batch_bytes: u32::try_from(batch.len()).unwrap(),
        })
        .collect();
    let payload: Vec<u8> = batches.iter().flat_map(|(_, batch)| batch.clone()).collect();
    let request = produce::ProduceRequest {
        acks,
        timeout_ms: 30_000,
        transactional_id: None,
        entries: &entries,
    };
    peer.send(&payload, |id, encoder| request.encode(id, encoder))
}

/// Produces batches and returns the error code and base offset of each.
fn produce(
    peer: &mut Peer,
    acks: i16,
    batches: &[(TopicPartition, Vec<u8>)],
) -> Vec<(ErrorCode, i64)> {
    let correlation = send(peer, acks, batches);
    let response = peer.receive();
    assert_eq!(frame(&response).correlation(), correlation);
    produced(&response)
}

fn produced(response: &[u8]) -> Vec<(ErrorCode, i64)> {
    let frame = frame(response);
    let view = produce::ProduceResponseView::read(&frame).unwrap();
    view.outcomes().map(|it| (it.error, it.base_offset)).collect()
}

fn entry(partition: TopicPartition, offset: i64) -> fetch::FetchEntry {
    fetch::FetchEntry { partition, leader_epoch: -1, offset, bytes_max: 1 << 20 }
}

fn reading(entries: &[fetch::FetchEntry], wait_ms_max: i32) -> fetch::FetchRequest<'_> {
    fetch::FetchRequest {
        wait_ms_max,
        bytes_min: 1,
        bytes_max: 1 << 20,
        read_committed: false,
        rack: "",
        entries,
    }
}

/// A fetched partition: error code, high watermark, and values with their offsets.
type Read = (ErrorCode, i64, Vec<(i64, String)>);

fn fetched(response: &[u8]) -> Vec<Read> {
    let frame = frame(response);
    let view = fetch::FetchResponseView::read(&frame).unwrap();
    view.outcomes()
        .map(|(outcome, mut batches)| {
            let mut values = Vec::new();
            while !batches.is_empty() {
                let (first, rest) = RawBatch::split_first(batches).unwrap();
                for record in first.check().unwrap().records() {
                    let record = record.unwrap();
                    let value = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
                    values.push((record.offset, value));
                }
                batches = rest;
            }
            (outcome.error, outcome.high_watermark, values)
        })
        .collect()
}

fn list(
    peer: &mut Peer,
    partition: TopicPartition,
    epoch: i32,
    timestamp: i64,
) -> offsets::ListOffsetsOutcome {
    let entries = [offsets::ListOffsetsEntry { partition, leader_epoch: epoch, timestamp }];
    let request = offsets::ListOffsetsRequest { read_committed: false, entries: &entries };
    let response = peer.round_trip(&[], |id, encoder| request.encode(id, encoder));
    let frame = frame(&response);
    offsets::ListOffsetsResponseView::read(&frame).unwrap().outcomes().next().unwrap()
}

fn numbered(from: i64, values: &[&str]) -> Vec<(i64, String)> {
    (from..).zip(values.iter().map(|value| (*value).to_owned())).collect()
}

#[test]
fn produced_records_are_fetched_from_both_shards() {
    let mut peer = Peer::with_handshake();
    let topic = peer.create("data-both", 2);
    let (left, right) = (part(topic, 0), part(topic, 1));
    // Order must be preserved across pipelined requests and across batches within one request.
    let mut sent = Vec::new();
    for acks in [1, -1, 1] {
        let batches = [
            (left, batch(&["a", "b"], 1_000)),
            (right, batch(&["c"], 2_000)),
            (left, batch(&["d"], 3_000)),
        ];
        sent.push(send(&mut peer, acks, &batches));
    }
    for (round, correlation) in (0..).zip(sent) {
        let response = peer.receive();
        assert_eq!(frame(&response).correlation(), correlation);
        let expected = [3 * round, round, 3 * round + 2];
        assert_eq!(produced(&response), expected.map(|offset| (ErrorCode::None, offset)));
    }
    let entries = [entry(left, 0), entry(right, 1), entry(left, 8), entry(right, 3)];
    let request = reading(&entries, 0);
    let response = peer.round_trip(&[], |id, encoder| request.encode(id, encoder));
    let read = fetched(&response);
    assert_eq!(read[0].2, numbered(0, &["a", "b", "d", "a", "b", "d", "a", "b", "d"]));
    assert_eq!(read[1].2, numbered(1, &["c", "c"]));
    assert_eq!(read[2].2, numbered(8, &["d"]));
    assert_eq!(read[3], (ErrorCode::None, 3, Vec::new()));
    assert!(read.iter().all(|it| it.0 == ErrorCode::None));
}

#[test]
fn invalid_batches_are_rejected_individually() {
    let mut peer = Peer::with_handshake();
    let topic = peer.create("data-refused", 1);
    let good = batch(&["good"], 1_000);
    let mut flipped = good.clone();
    *flipped.last_mut().unwrap() ^= 1;
    let batches = [
        (part(topic, 0), good.clone()),
        (part(topic, 0), flipped),
        (part(topic, 0), Vec::new()),
        (part(topic, 0), [good.clone(), good.clone()].concat()),
        (part(topic, 7), good.clone()),
        (part(TopicId::new([8; 16]), 0), good.clone()),
        (part(topic, 0), good.clone()),
    ];
    let correlation = send(&mut peer, -1, &batches);
    let response = peer.receive();
    let expected = [
        (ErrorCode::None, 0),
        (ErrorCode::CorruptMessage, -1),
        (ErrorCode::InvalidRecord, -1),
        (ErrorCode::InvalidRecord, -1),
        (ErrorCode::UnknownTopicOrPartition, -1),
        (ErrorCode::UnknownTopicId, -1),
        (ErrorCode::None, 1),
    ];
    assert_eq!(produced(&response), expected);
    let response_frame = frame(&response);
    assert_eq!(response_frame.correlation(), correlation);
    let view = produce::ProduceResponseView::read(&response_frame).unwrap();
    let explained: Vec<u32> = view.problems().map(|problem| problem.entry).collect();
    assert_eq!(explained, [1, 2, 3]);
    let result = produce(&mut peer, 5, &[(part(topic, 0), good)]);
    assert_eq!(result, [(ErrorCode::InvalidRequiredAcks, -1)]);
}

#[test]
fn duplicate_batch_returns_original_offset() {
    let mut peer = Peer::with_handshake();
    let topic = peer.create("data-twice", 1);
    let wanted = producer::InitProducerRequest {
        transactional_id: None,
        transaction_timeout_ms: 60_000,
        producer_id: -1,
        producer_epoch: -1,
    };
    let response = peer.round_trip(&[], |id, encoder| wanted.encode(id, encoder));
    let result = producer::InitProducerResponse::read(&frame(&response)).unwrap();
    let id = ProducerId::new(result.producer_id).unwrap();
    let batches = [
        (part(topic, 0), stamped(&["a", "b"], id, 0)),
        (part(topic, 0), stamped(&["c"], id, 2)),
        (part(topic, 0), stamped(&["a", "b"], id, 0)),
        (part(topic, 0), stamped(&["gap"], id, 9)),
    ];
    let expected = [
        (ErrorCode::None, 0),
        (ErrorCode::None, 2),
        (ErrorCode::None, 0),
        (ErrorCode::OutOfOrderSequenceNumber, -1),
    ];
    assert_eq!(produce(&mut peer, -1, &batches), expected);
}

#[test]
fn acks_0_gets_no_response() {
    let mut peer = Peer::with_handshake();
    let topic = peer.create("data-silent", 1);
    for _ in 0..3 {
        send(&mut peer, 0, &[(part(topic, 0), batch(&["x"], 1_000))]);
    }
    // The next response must belong to this request.
    assert_eq!(
        produce(&mut peer, 1, &[(part(topic, 0), batch(&["y"], 1_000))]),
        [(ErrorCode::None, 3)]
    );
}

#[test]
fn a_failed_produce_with_acks_0_closes_the_connection() {
    let topic = Peer::with_handshake().create("data-acks-zero", 2);
    let mut corrupt = batch(&["x"], 1_000);
    *corrupt.last_mut().unwrap() ^= 1;
    // One partition on each shard, and one that does not exist.
    for (index, records) in [(0, corrupt.clone()), (1, corrupt), (2, batch(&["x"], 1_000))] {
        let mut peer = Peer::with_handshake();
        send(&mut peer, 0, &[(part(topic, index), records)]);
        assert!(peer.is_closed(), "partition {index}");
    }
}

#[test]
fn fetch_waits_for_records() {
    let mut reader = Peer::with_handshake();
    let topic = reader.create("data-wait", 2);
    let entries = [entry(part(topic, 0), 0), entry(part(topic, 1), 0)];
    // Without new records, the fetch waits for its full timeout.
    let started_at = Instant::now();
    let request = reading(&entries, 300);
    let response = reader.round_trip(&[], |id, encoder| request.encode(id, encoder));
    assert!(started_at.elapsed() >= Duration::from_millis(300));
    assert!(fetched(&response).iter().all(|it| it.2.is_empty()));
    // A record on either shard completes the fetch long before its timeout.
    let mut writer = Peer::with_handshake();
    for (index, value) in [(0_i32, "zero"), (1, "one")] {
        let at = [entry(part(topic, 0), i64::from(index > 0)), entry(part(topic, 1), 0)];
        let request = reading(&at, 600_000);
        let correlation = reader.send(&[], |id, encoder| request.encode(id, encoder));
        produce(&mut writer, -1, &[(part(topic, index), batch(&[value], 1_000))]);
        let response = reader.receive();
        assert_eq!(frame(&response).correlation(), correlation);
        let read = fetched(&response);
        assert_eq!(read[usize::try_from(index).unwrap()].2, numbered(0, &[value]));
    }
}

#[test]
fn invalid_fetch_entries_return_error_codes() {
    let mut peer = Peer::with_handshake();
    let topic = peer.create("data-why", 1);
    produce(&mut peer, -1, &[(part(topic, 0), batch(&["only"], 1_000))]);
    let wrong = |leader_epoch| fetch::FetchEntry { leader_epoch, ..entry(part(topic, 0), 0) };
    let entries = [
        entry(part(topic, 0), 0),
        entry(part(topic, 0), 99),
        entry(part(topic, 0), -5),
        entry(part(topic, 4), 0),
        entry(part(TopicId::new([8; 16]), 0), 0),
        wrong(77),
    ];
    let request = reading(&entries, 20_000);
    let response = peer.round_trip(&[], |id, encoder| request.encode(id, encoder));
    let errors: Vec<_> = fetched(&response).into_iter().map(|it| it.0).collect();
    let expected = [
        ErrorCode::None,
        ErrorCode::OffsetOutOfRange,
        ErrorCode::OffsetOutOfRange,
        ErrorCode::UnknownTopicOrPartition,
        ErrorCode::UnknownTopicId,
        ErrorCode::UnknownLeaderEpoch,
    ];
    assert_eq!(errors, expected);
    let response_frame = frame(&response);
    let view = fetch::FetchResponseView::read(&response_frame).unwrap();
    let leaders: Vec<_> = view.outcomes().map(|(it, _)| it.leader).collect();
    assert_eq!(leaders, [-1, -1, -1, -1, -1, 1]);
}

#[test]
fn list_offsets_and_delete_records() {
    let mut peer = Peer::with_handshake();
    let topic = peer.create("data-offsets", 1);
    let here = part(topic, 0);
    let batches = [(here, batch(&["a", "b"], 1_000)), (here, batch(&["c", "d"], 2_000))];
    produce(&mut peer, -1, &batches);
    let at = |it: offsets::ListOffsetsOutcome| (it.error, it.offset, it.timestamp);
    assert_eq!(at(list(&mut peer, here, -1, offsets::LATEST)), (ErrorCode::None, 4, -1));
    assert_eq!(at(list(&mut peer, here, -1, offsets::EARLIEST)), (ErrorCode::None, 0, -1));
    assert_eq!(at(list(&mut peer, here, -1, offsets::MAX_TIMESTAMP)), (ErrorCode::None, 3, 2_001));
    assert_eq!(at(list(&mut peer, here, -1, 1_001)), (ErrorCode::None, 1, 1_001));
    assert_eq!(at(list(&mut peer, here, -1, 9_000)), (ErrorCode::None, -1, -1));
    assert_eq!(list(&mut peer, here, -1, -9).error, ErrorCode::UnsupportedVersion);
    assert_eq!(list(&mut peer, here, 50, -1).error, ErrorCode::UnknownLeaderEpoch);
    let unknown = part(TopicId::new([8; 16]), 0);
    assert_eq!(list(&mut peer, unknown, -1, -1).error, ErrorCode::UnknownTopicId);

    for (offset, expected) in [
        (3, (ErrorCode::None, 3)),
        (99, (ErrorCode::OffsetOutOfRange, -1)),
        (-1, (ErrorCode::None, 4)),
    ] {
        let partitions = vec![DeleteRecordsPartition { partition_index: here.index.get(), offset }];
        let topics = vec![DeleteRecordsTopic { name: "data-offsets", partitions }];
        let response = peer.call(&DeleteRecordsRequest { topics, timeout_ms: 30_000 });
        let result = &response.topics[0].partitions[0];
        assert_eq!((result.error_code, result.low_watermark), expected);
    }
    assert_eq!(list(&mut peer, here, -1, offsets::EARLIEST).offset, 4);
}

#[test]
fn batch_too_large_for_fetch_response_returns_message_too_large() {
    let mut peer = Peer::with_handshake();
    let configs = [("max.message.bytes", "20000000")];
    let here = part(peer.create_with("data-large", 1, &configs), 0);
    // The largest batch that fits in a produce frame; a fetch response has a larger header.
    let entries = [produce::ProduceEntry { partition: here, batch_bytes: 1 }];
    let request = produce::ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        transactional_id: None,
        entries: &entries,
    };
    let capacity = FRAME_BYTES_MAX - peer.encode(|id, encoder| request.encode(id, encoder)).len();
    let small = batch(&["small"], 1_000);
    let value = "v".repeat(capacity - small.len() - 2);
    let large = batch(&[&value], 1_000);
    assert!((capacity - 8..=capacity).contains(&large.len()), "{} of {capacity}", large.len());
    let result = produce(&mut peer, -1, &[(here, large)]);
    assert_eq!(result, [(ErrorCode::None, 0)]);
    let result = produce(&mut peer, -1, &[(here, small)]);
    assert_eq!(result, [(ErrorCode::None, 1)]);
    let read = |peer: &mut Peer, offset| {
        let entries = [entry(here, offset)];
        let request = reading(&entries, 0);
        fetched(&peer.round_trip(&[], |id, encoder| request.encode(id, encoder))).remove(0)
    };
    assert_eq!(read(&mut peer, 0).0, ErrorCode::MessageTooLarge);
    assert_eq!(read(&mut peer, 1).2, numbered(1, &["small"]));
}
