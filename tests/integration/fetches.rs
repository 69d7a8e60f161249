//! Case S21: small fetch requests that demand very large responses.
//!
//! The case ids (S1, S2, ...) are defined in `docs/user/limits.md`.

use std::net::Shutdown;
use std::time::{Duration, Instant};

use tests::batch::{batch, record};
use tests::wire::{Bytes, FETCH, Wire, request};

use crate::fixture::{Fixture, is_apache_kafka, now_ms};

const PARTITIONS: i32 = 40;
const RESPONSE_MAX: usize = 17 << 20;

/// Creates a topic with one megabyte in each of many partitions.
fn full(fixture: &Fixture) -> Wire {
    let mut wire = fixture.connect();
    assert_eq!(wire.create_topic("full", PARTITIONS, &[]).unwrap(), 0);
    let value = vec![0x5A; 1_000_000];
    let filled = batch(&[record(0, b"k", &value)], now_ms());
    for partition in 0..PARTITIONS {
        assert_eq!(wire.produce("full", partition, &filled).unwrap().0, 0);
    }
    wire
}

/// Builds a fetch of all partitions with the largest possible size limits.
fn greedy(wait_ms: i32, least: i32, offset: i64) -> Bytes {
    let body = Bytes::default().i32(-1).i32(wait_ms).i32(least).i32(i32::MAX).i8(0).i32(1);
    let mut body = body.text("full").i32(PARTITIONS);
    for partition in 0..PARTITIONS {
        body = body.i32(partition).i64(offset).i32(i32::MAX);
    }
    body
}

#[test]
fn s21_fetch_response_size_is_capped() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start("s21");
    let mut wire = full(&fixture);
    let response = wire.call(FETCH, 4, &greedy(100, 1, 0)).unwrap();
    let length = response.remaining().len();
    assert!(length > 1 << 20, "only {length} bytes: nothing was read");
    assert!(length <= RESPONSE_MAX, "{length} bytes in one response");
    fixture.finish();
}

#[test]
fn s21_concurrent_large_fetches_respect_fetch_memory_limit() {
    if is_apache_kafka() {
        return;
    }
    let config = "[limits]\nfetch-memory-bytes = 67108864\n";
    let mut fixture = Fixture::start_with("s21-many", config);
    let mut good = full(&fixture);
    let before = fixture.resident();
    let body = greedy(100, 1, 0);
    // The clients never read the responses, so the broker has to hold them in memory.
    let fetchers: Vec<Wire> = (0..100)
        .map(|_| {
            let mut wire = fixture.connect();
            wire.send(&request(FETCH, 4, 1, &body.0)).unwrap();
            wire
        })
        .collect();
    let started_at = Instant::now();
    while started_at.elapsed() < Duration::from_secs(2) {
        good.ping().unwrap();
    }
    // Allow 64 MiB for each of the two shards, and the same again for sockets and read-ahead.
    let grown = fixture.resident().saturating_sub(before);
    assert!(grown < 256 << 20, "grew by {grown} bytes");
    drop(fetchers);
    fixture.finish();
}

#[test]
fn s21_waiting_fetches_are_bounded_and_woken() {
    let fixture = Fixture::start("s21-wait");
    let mut wire = fixture.topic("events", &[]);
    let body =
        Bytes::default().i32(-1).i32(300_000).i32(1).i32(1 << 20).i8(0).i32(1).text("events");
    let body = body.i32(1).i32(0).i64(0).i32(1 << 20);
    let mut waiting: Vec<Wire> = (0..200)
        .map(|_| {
            let mut wire = fixture.connect();
            wire.send(&request(FETCH, 4, 9, &body.0)).unwrap();
            wire
        })
        .collect();
    let (code, _) = wire.produce("events", 0, &batch(&[record(0, b"k", b"v")], now_ms())).unwrap();
    assert_eq!(code, 0);
    let started_at = Instant::now();
    for wire in &mut waiting {
        assert_eq!(wire.read_response().unwrap().i32().unwrap(), 9);
    }
    assert!(
        started_at.elapsed() < Duration::from_secs(60),
        "waking took {:?}",
        started_at.elapsed()
    );
    fixture.finish();
}

#[test]
fn waiting_fetch_is_cancelled_when_client_disconnects() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start_with("fetch-gone", "[limits]\nwaiting-fetches-max = 100\n");
    let mut wire = fixture.connect();
    // Partitions on both shards, so that some fetches wait on both and some only on the other
    // shard.
    assert_eq!(wire.create_topic("quiet", 4, &[]).unwrap(), 0);
    let fetch = |partitions: &[i32]| {
        let body = Bytes::default().i32(-1).i32(300_000).i32(1).i32(1 << 20).i8(0).i32(1);
        let count = i32::try_from(partitions.len()).unwrap();
        let body = body.text("quiet").i32(count);
        partitions.iter().fold(body, |body, one| body.i32(*one).i64(0).i32(1 << 20))
    };
    let waiting = || {
        ["corelog_waiting_fetches", "corelog_waiting_cross_shard_fetches"]
            .map(|name| fixture.plan.metric(name).unwrap() as usize)
    };
    let until = |what: &str, condition: &dyn Fn([usize; 2]) -> bool| {
        let started_at = Instant::now();
        while !condition(waiting()) {
            assert!(started_at.elapsed() < Duration::from_secs(60), "{what}: {:?}", waiting());
        }
    };
    for round in 0..3 {
        let clients: Vec<Wire> = (0..60)
            .map(|number| {
                let mut client = fixture.connect();
                let wanted = if number % 2 == 0 { vec![number % 4] } else { vec![0, 1, 2, 3] };
                client.send(&request(FETCH, 4, 9, &fetch(&wanted).0)).unwrap();
                if round == 1 {
                    // A request queued behind the fetch must not hide the disconnect.
                    client.send(&request(FETCH, 4, 10, &fetch(&[0]).0)).unwrap();
                }
                client
            })
            .collect();
        until("all wait", &|[all, cross_shard]| all == 60 && cross_shard > 0);
        drop(clients);
        until("no fetch waits", &|counts| counts == [0, 0]);
    }
    // A client that only half-closes its connection gets its response immediately.
    let mut half = fixture.connect();
    half.send(&request(FETCH, 4, 11, &fetch(&[0]).0)).unwrap();
    until("it waits", &|[all, _]| all == 1);
    half.stream.shutdown(Shutdown::Write).unwrap();
    assert_eq!(half.read_response().unwrap().i32().unwrap(), 11);
    drop(half);
    fixture.finish();
}
