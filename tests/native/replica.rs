//! Tests replica fetch requests from a broker that is not a replica of any partition.

use std::time::{Duration, Instant};

use protocol::native::replica::{AnswerView, Entry, Outcome, Request};
use protocol::native::{Kind, metadata};
use protocol::{ErrorCode, LeaderEpoch, Offset, TopicId};

use super::peer::{Peer, frame, part, refusal};

/// Longer than any test may take.
const LONG_MS: u32 = 60_000;

fn request(wait_ms: Option<u32>, entries: &[Entry]) -> Request<'_> {
    Request { broker: 7, broker_epoch: 3, wait_ms, bytes_max: 1 << 20, entries, forgotten: &[] }
}

fn entry(topic: TopicId, index: i32) -> Entry {
    Entry {
        partition: part(topic, index),
        leader_epoch: LeaderEpoch::ZERO,
        end: Offset::ZERO,
        last_epoch: None,
        durable: Offset::ZERO,
        log_start: Offset::ZERO,
    }
}

fn outcomes(answer: &[u8]) -> Vec<Outcome> {
    AnswerView::read(&frame(answer)).unwrap().outcomes().map(|(outcome, _)| outcome).collect()
}

#[test]
fn partitions_that_the_speaker_does_not_keep_are_refused_one_by_one() {
    let mut peer = Peer::greeted();
    let topic = peer.create("kept-by-one", 2);
    let entries = [entry(topic, 0), entry(topic, 1), entry(TopicId::new([9; 16]), 0)];
    let mut refused = Vec::new();
    let mut left = entries.as_slice();
    while refused.len() < entries.len() {
        let answer = peer.ask(&[], |id, encoder| request(Some(LONG_MS), left).encode(id, encoder));
        refused.extend(outcomes(&answer).into_iter().map(|it| (it.partition, it.error)));
        left = &[];
    }
    refused.sort_by_key(|(partition, _)| *partition);
    let mut expected = entries.map(|it| (it.partition, ErrorCode::NotLeaderOrFollower));
    expected.sort_by_key(|(partition, _)| *partition);
    assert_eq!(refused, expected);
}

#[test]
fn a_newer_request_ends_the_wait_and_who_only_tells_gets_no_answer() {
    let mut peer = Peer::greeted();
    let began = Instant::now();
    let waits = peer.send(&[], |id, encoder| request(Some(LONG_MS), &[]).encode(id, encoder));
    // A progress-only request gets no response and does not complete the waiting fetch.
    peer.send(&[], |id, encoder| request(None, &[]).encode(id, encoder));
    let newer = peer.send(&[], |id, encoder| request(Some(0), &[]).encode(id, encoder));
    for expected in [waits, newer] {
        let answer = peer.receive();
        assert_eq!(frame(&answer).correlation(), expected);
        assert_eq!(outcomes(&answer), []);
    }
    assert!(began.elapsed() < Duration::from_millis(LONG_MS.into()) / 2);
    let cluster = metadata::Request::cluster();
    let answer = peer.ask(&[], |id, encoder| cluster.encode(id, encoder));
    assert_eq!(frame(&answer).kind(), Kind::Metadata);
}

#[test]
fn followers_that_cannot_be_are_refused() {
    let mut peer = Peer::greeted();
    let beyond = [Entry { durable: Offset::new(1).unwrap(), ..entry(TopicId::new([9; 16]), 0) }];
    let impossible = [Request { broker: -1, ..request(Some(0), &[]) }, request(Some(0), &beyond)];
    for request in impossible {
        let answer = peer.ask(&[], |id, encoder| request.encode(id, encoder));
        assert_eq!(refusal(&answer), ErrorCode::InvalidRequest);
    }
}
