//! Cases S1 to S4, S8, S9 and S22: malformed or abusive frames, headers and bodies.
//!
//! The case ids (S1, S2, ...) are defined in `docs/user/limits.md`.

use std::io::{ErrorKind, Write};
use std::thread;
use std::time::{Duration, Instant};

use tests::wire::{
    API_VERSIONS, Bytes, CREATE_TOPICS, FETCH, LIST_OFFSETS, METADATA, PRODUCE, RawResponse, Wire,
    request,
};

use crate::fixture::{Fixture, GROWTH_MAX, is_apache_kafka};

const TIMEOUT: Duration = Duration::from_secs(10);

#[test]
fn s1_invalid_frame_length_closes_connection_without_allocating() {
    let mut fixture = Fixture::start("s1");
    fixture.connect().ping().unwrap();
    let before = fixture.resident();
    let rows: [(&str, [u8; 4]); 5] = [
        ("largest", [0x7F, 0xFF, 0xFF, 0xFF]),
        ("negative", [0xFF, 0xFF, 0xFF, 0xFF]),
        ("most negative", [0x80, 0, 0, 0]),
        ("zero", [0, 0, 0, 0]),
        ("shorter than a header", [0, 0, 0, 3]),
    ];
    for (name, length) in rows {
        for _ in 0..100 {
            let mut wire = fixture.connect();
            // Include a body, so that the frame with length 3 is complete.
            wire.send(&[&length[..], &[0; 3]].concat()).unwrap();
            assert!(wire.is_closed_within(TIMEOUT).unwrap(), "{name} was not closed");
        }
    }
    let grown = fixture.resident().saturating_sub(before);
    assert!(grown < GROWTH_MAX, "grew by {grown} bytes");
    fixture.finish();
}

#[test]
fn s1_valid_frame_length_allocates_nothing_until_data_arrives() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::start("s1-reserve");
    fixture.connect().ping().unwrap();
    let before = fixture.resident();
    let mut waiting = Vec::new();
    for _ in 0..200 {
        let mut wire = fixture.connect();
        wire.send(&(90_i32 << 20).to_be_bytes()).unwrap();
        wire.send(&[0, 0, 0, 7, 0, 0, 0, 1]).unwrap();
        waiting.push(wire);
    }
    // Once a later request has completed, the broker has also processed the earlier connections.
    fixture.connect().ping().unwrap();
    let grown = fixture.resident().saturating_sub(before);
    assert!(grown < GROWTH_MAX, "grew by {grown} bytes");
    drop(waiting);
    fixture.finish();
}

#[test]
fn s2_other_protocols_are_closed_with_a_hint_in_the_log() {
    let fixture = Fixture::start("s2");
    let rows: [(&str, &[u8], &str); 3] = [
        ("TLS", &[0x16, 0x03, 0x01, 0x02, 0x00, 0x01, 0x00, 0x01, 0xFC, 0x03, 0x03], "tls"),
        ("HTTP GET", b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n", "http"),
        ("HTTP POST", b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\n", "http"),
    ];
    for (name, bytes, hint) in rows {
        let mut wire = fixture.connect();
        wire.send(bytes).unwrap();
        assert!(wire.is_closed_within(TIMEOUT).unwrap(), "{name} was not closed");
        if !is_apache_kafka() {
            fixture.await_log(hint);
        }
    }
    fixture.finish();
}

#[test]
fn s3_slow_sender_is_disconnected() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start_with("s3", "[limits]\nframe-ms = 2000\n");
    let mut senders = slow_senders(&fixture);
    let deadline = Instant::now() + TIMEOUT * 6;
    // A byte now and then does not extend the time limit of the frame.
    while !senders.is_empty() {
        assert!(Instant::now() < deadline, "{} slow connections were not closed", senders.len());
        senders.retain_mut(|wire| wire.stream.write(&[0]).is_ok());
        thread::sleep(Duration::from_millis(100));
    }
    fixture.finish();
}

#[test]
fn s3_others_are_served_while_slow_senders_are_connected() {
    if is_apache_kafka() {
        return;
    }
    // A broker that waited for the slow senders would not respond before this limit.
    let fixture = Fixture::start_with("s3-others", "[limits]\nframe-ms = 3600000\n");
    let mut senders = slow_senders(&fixture);
    let mut good = fixture.topic("good", &[]);
    for _ in 0..30 {
        for wire in &mut senders {
            wire.send(&[0]).unwrap();
        }
        good.ping().unwrap();
    }
    fixture.finish();
}

/// Opens 100 connections that have each sent only the size of a frame.
fn slow_senders(fixture: &Fixture) -> Vec<Wire> {
    let mut senders: Vec<Wire> = (0..100).map(|_| fixture.connect()).collect();
    for wire in &mut senders {
        wire.send(&(1_i32 << 20).to_be_bytes()).unwrap();
    }
    senders
}

#[test]
fn s4_idle_connections_are_closed_and_busy_ones_are_not() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start_with("s4", "[limits]\nidle-ms = 3000\n");
    let mut silent = fixture.connect();
    let mut once = fixture.connect();
    let mut busy = fixture.connect();
    once.ping().unwrap();
    let started_at = Instant::now();
    while started_at.elapsed() < Duration::from_secs(7) {
        busy.ping().unwrap();
        thread::sleep(Duration::from_millis(200));
    }
    assert!(silent.is_closed_within(TIMEOUT).unwrap(), "a silent connection was kept");
    assert!(once.is_closed_within(TIMEOUT).unwrap(), "a connection that fell silent was kept");
    busy.ping().unwrap();
    fixture.finish();
}

#[test]
fn s8_unknown_api_versions_version_gets_error_and_keeps_connection() {
    let fixture = Fixture::start("s8-versions");
    let mut wire = fixture.connect();
    for version in [6, 99, i16::MAX] {
        wire.send(&request(API_VERSIONS, version, 40, &[])).unwrap();
        let mut response = wire.read_response().unwrap();
        assert_eq!(response.i32().unwrap(), 40);
        assert_eq!(response.i16().unwrap(), 35, "version {version}");
        // The body uses version 0: a count, then (key, min, max) triples, including one for
        // ApiVersions.
        let count = response.i32().unwrap();
        let found = (0..count).any(|_| {
            response.i16().unwrap() == 18 && response.i16().is_ok() | response.i16().is_ok()
        });
        assert!(found, "version {version}: ApiVersions is not in the list");
        wire.ping().unwrap();
    }
    fixture.finish();
}

#[test]
fn s8_unknown_api_or_version_closes_only_that_connection() {
    let fixture = Fixture::start("s8");
    let rows = [
        ("unknown key", 9_999, 0),
        ("negative key", -5, 0),
        ("a key between brokers", 56, 0),
        ("a broker's registration", 62, 0),
        ("a broker's heartbeat", 63, 0),
        ("a version too high", METADATA, 99),
        ("a negative version", METADATA, -1),
        ("a version too low", FETCH, 0),
    ];
    for (name, api, version) in rows {
        let mut wire = fixture.connect();
        wire.send(&request(api, version, 1, &[0; 64])).unwrap();
        assert!(wire.is_closed_within(TIMEOUT).unwrap(), "{name} was not closed");
    }
    fixture.finish();
}

#[test]
fn s8_every_advertised_version_gets_a_response() {
    let fixture = Fixture::start("s8-all");
    let mut wire = fixture.topic("here", &[]);
    let mut versions = wire.call(API_VERSIONS, 0, &Bytes::default()).unwrap();
    versions.i16().unwrap();
    let served: Vec<(i64, i64, i64)> = (0..versions.i32().unwrap())
        .map(|_| {
            let api = versions.i16().unwrap();
            (api, versions.i16().unwrap(), versions.i16().unwrap())
        })
        .collect();
    let mut requested = 0;
    for (api, least, most) in served {
        for version in least..=most {
            let (api, version) = (i16::try_from(api).unwrap(), i16::try_from(version).unwrap());
            let Some(body) = body_of(api, version) else { continue };
            let response = wire.call(api, version, &body);
            assert!(response.is_ok(), "api {api} version {version}: {response:?}");
            requested += 1;
        }
    }
    assert!(requested > 20, "only {requested} versions were tested");
    fixture.finish();
}

/// Builds a valid request body for a non-flexible version of an API.
fn body_of(api: i16, version: i16) -> Option<Bytes> {
    let body = Bytes::default();
    match (api, version) {
        (METADATA, 0..=3) => Some(body.i32(1).text("here")),
        (METADATA, 4..=7) => Some(body.i32(1).text("here").i8(0)),
        (METADATA, 8) => Some(body.i32(1).text("here").i8(0).i8(0).i8(0)),
        (LIST_OFFSETS, 1..=5) => {
            let mut body = body.i32(-1);
            if version >= 2 {
                body = body.i8(0);
            }
            body = body.i32(1).text("here").i32(1).i32(0);
            if version >= 4 {
                body = body.i32(-1);
            }
            Some(body.i64(-1))
        }
        (FETCH, 4..=11) => Some(fetch_body(version)),
        (PRODUCE, 3..=8) => Some(tests::wire::produce_body("here", 0, &valid_batch())),
        (CREATE_TOPICS, 2..=4) => {
            let name = format!("made-{version}");
            Some(body.i32(1).text(&name).i32(1).i16(1).i32(0).i32(0).i32(5_000).i8(0))
        }
        _ => None,
    }
}

fn fetch_body(version: i16) -> Bytes {
    let mut body = Bytes::default().i32(-1).i32(10).i32(1).i32(1 << 20).i8(0);
    if version >= 7 {
        body = body.i32(0).i32(-1);
    }
    body = body.i32(1).text("here").i32(1).i32(0);
    if version >= 9 {
        body = body.i32(-1);
    }
    body = body.i64(0);
    if version >= 5 {
        body = body.i64(-1);
    }
    body = body.i32(1 << 20);
    if version >= 7 {
        body = body.i32(0);
    }
    if version >= 11 {
        body = body.text("");
    }
    body
}

fn valid_batch() -> Vec<u8> {
    tests::batch::batch(&[tests::batch::record(0, b"k", b"v")], crate::fixture::now_ms())
}

#[test]
fn s9_oversized_counts_are_rejected_before_allocating() {
    let mut fixture = Fixture::start("s9");
    fixture.connect().ping().unwrap();
    let before = fixture.resident();
    let huge = 0x7FFF_FFFF;
    let plain = Bytes::default;
    let rows: Vec<(&str, i16, i16, Bytes)> = vec![
        ("metadata topics", METADATA, 4, plain().i32(huge)),
        ("metadata topics, compact", METADATA, 9, plain().raw(&[0xFF, 0xFF, 0xFF, 0xFF, 0x07])),
        ("a string longer than the frame", METADATA, 4, plain().i32(1).i16(0x7FFF)),
        ("a negative string", METADATA, 4, plain().i32(1).i16(-7).i8(0)),
        ("produce topics", PRODUCE, 7, plain().no_text().i16(-1).i32(0).i32(huge)),
        (
            "produce partitions",
            PRODUCE,
            7,
            plain().no_text().i16(-1).i32(0).i32(1).text("t").i32(huge),
        ),
        (
            "produce records",
            PRODUCE,
            7,
            plain().no_text().i16(-1).i32(0).i32(1).text("t").i32(1).i32(0).i32(huge),
        ),
        ("fetch topics", FETCH, 4, plain().i32(-1).i32(0).i32(0).i32(0).i8(0).i32(huge)),
        ("list offsets topics", LIST_OFFSETS, 1, plain().i32(-1).i32(huge)),
        ("create topics", CREATE_TOPICS, 4, plain().i32(huge)),
        (
            "create topics assignments",
            CREATE_TOPICS,
            4,
            plain().i32(1).text("t").i32(1).i16(1).i32(huge),
        ),
        (
            "tagged fields",
            METADATA,
            9,
            plain().raw(&[0x00, 0x01, 0x00, 0x00, 0xFF, 0xFF, 0xFF, 0xFF, 0x07]),
        ),
        ("a number that never ends", METADATA, 9, plain().raw(&[0xFF; 16])),
    ];
    for (name, api, version, body) in rows {
        for _ in 0..20 {
            let mut wire = fixture.connect();
            wire.send(&request(api, version, 1, &body.0)).unwrap();
            // The broker must close the connection or respond with an error; it must never hang.
            let response: std::io::Result<RawResponse> = wire.read_response();
            if let Err(error) = response {
                let ended = matches!(
                    error.kind(),
                    ErrorKind::UnexpectedEof
                        | ErrorKind::ConnectionReset
                        | ErrorKind::ConnectionAborted
                );
                assert!(ended, "{name}: {error}");
            }
        }
    }
    let grown = fixture.resident().saturating_sub(before);
    assert!(grown < GROWTH_MAX, "grew by {grown} bytes");
    fixture.finish();
}

#[test]
fn s22_client_that_does_not_read_gets_backpressure() {
    let mut fixture = Fixture::start("s22");
    let mut good = fixture.topic("wide", &[]);
    good.ping().unwrap();
    let before = fixture.resident();
    let mut greedy = fixture.connect();
    greedy.stream.set_write_timeout(Some(Duration::from_secs(3))).unwrap();
    let every_topic = request(METADATA, 4, 1, &Bytes::default().i32(-1).i8(0).0);
    let burst = every_topic.repeat(1_000);
    // Socket buffers absorb a few megabytes; after that the broker must stop reading.
    let mut stopped = false;
    for _ in 0..20_000 {
        if greedy.stream.write(&burst).is_err() {
            stopped = true;
            break;
        }
    }
    assert!(stopped, "the broker kept reading requests without backpressure");
    let grown = fixture.resident().saturating_sub(before);
    assert!(grown < GROWTH_MAX, "grew by {grown} bytes");
    good.ping().unwrap();
    drop(greedy);
    fixture.finish();
}
