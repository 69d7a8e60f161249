//! Tests replica fetch requests from a broker that is not a replica of any partition.

use std::time::{Duration, Instant};

use protocol::native::replica::{
    ReplicaFetchEntry, ReplicaFetchOutcome, ReplicaFetchRequest, ReplicaFetchResponseView,
};
use protocol::native::{Kind, metadata};
use protocol::{ErrorCode, LeaderEpoch, Offset, TopicId};

use super::peer::{Peer, error_code_of, frame, part};

/// Longer than any test may take.
const LONG_MS: u32 = 60_000;

fn request(wait_ms: Option<u32>, entries: &[ReplicaFetchEntry]) -> ReplicaFetchRequest<'_> {
    ReplicaFetchRequest {
        broker: 7,
        broker_epoch: 3,
        wait_ms,
        bytes_max: 1 << 20,
        entries,
        forgotten: &[],
        catch_up_pause_us: 0,
    }
}

fn entry(topic: TopicId, index: i32) -> ReplicaFetchEntry {
    ReplicaFetchEntry {
        partition: part(topic, index),
        leader_epoch: LeaderEpoch::ZERO,
        end: Offset::ZERO,
        last_epoch: None,
        durable: Offset::ZERO,
        log_start: Offset::ZERO,
        cleaned: Offset::ZERO,
        uncommitted: Offset::ZERO,
        delay: 0,
    }
}

fn outcomes(response: &[u8]) -> Vec<ReplicaFetchOutcome> {
    ReplicaFetchResponseView::read(&frame(response))
        .unwrap()
        .outcomes()
        .map(|(outcome, _)| outcome)
        .collect()
}

#[test]
fn fetch_by_non_replica_is_rejected_per_partition() {
    let mut peer = Peer::with_handshake();
    let topic = peer.create("kept-by-one", 2);
    let entries = [entry(topic, 0), entry(topic, 1), entry(TopicId::new([9; 16]), 0)];
    let mut rejected = Vec::new();
    let mut left = entries.as_slice();
    while rejected.len() < entries.len() {
        let response =
            peer.round_trip(&[], |id, encoder| request(Some(LONG_MS), left).encode(id, encoder));
        rejected.extend(outcomes(&response).into_iter().map(|it| (it.partition, it.error)));
        left = &[];
    }
    rejected.sort_by_key(|(partition, _)| *partition);
    let mut expected = entries.map(|it| (it.partition, ErrorCode::NotLeaderOrFollower));
    expected.sort_by_key(|(partition, _)| *partition);
    assert_eq!(rejected, expected);
}

#[test]
fn newer_fetch_completes_waiting_one_and_progress_report_gets_no_response() {
    let mut peer = Peer::with_handshake();
    let started_at = Instant::now();
    let waits = peer.send(&[], |id, encoder| request(Some(LONG_MS), &[]).encode(id, encoder));
    // A progress-only request gets no response and does not complete the waiting fetch.
    peer.send(&[], |id, encoder| request(None, &[]).encode(id, encoder));
    let newer = peer.send(&[], |id, encoder| request(Some(0), &[]).encode(id, encoder));
    for expected in [waits, newer] {
        let response = peer.receive();
        assert_eq!(frame(&response).correlation(), expected);
        assert_eq!(outcomes(&response), []);
    }
    assert!(started_at.elapsed() < Duration::from_millis(LONG_MS.into()) / 2);
    let cluster = metadata::MetadataRequest::cluster();
    let response = peer.round_trip(&[], |id, encoder| cluster.encode(id, encoder));
    assert_eq!(frame(&response).kind(), Kind::Metadata);
}

#[test]
fn invalid_follower_requests_are_rejected() {
    let mut peer = Peer::with_handshake();
    let beyond =
        [ReplicaFetchEntry { durable: Offset::new(1).unwrap(), ..entry(TopicId::new([9; 16]), 0) }];
    let impossible =
        [ReplicaFetchRequest { broker: -1, ..request(Some(0), &[]) }, request(Some(0), &beyond)];
    for request in impossible {
        let response = peer.round_trip(&[], |id, encoder| request.encode(id, encoder));
        assert_eq!(error_code_of(&response), ErrorCode::InvalidRequest);
    }
}
