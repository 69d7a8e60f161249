//! `fetch.min.bytes` is compared with the backlog, with and without a session.

use std::time::{Duration, Instant};

use protocol::ErrorCode;
use tests::wire::Wire;

use super::{BY_ID, Key, LONG_WAIT_MS, Session, from_start, produce, start};
use crate::wire::Server;

const SHORT_WAIT_MS: i32 = 200;

/// The size limits of a fetch, in bytes: the minimum, for each partition, and for the response.
type Limits = (i32, i32, i32);

/// Asserts that a fetch returns records, and whether it waits, in every kind of fetch.
fn check(server: &Server, listed: &[(Key, i64)], limits: Limits, must_wait: bool) {
    for isolation_level in [0, 1] {
        let mut session = Session::new(server.connect(), BY_ID);
        let request = &mut session.request;
        (request.min_bytes, session.partition_max_bytes, request.max_bytes) = limits;
        request.max_wait_ms = if must_wait { SHORT_WAIT_MS } else { LONG_WAIT_MS };
        request.isolation_level = isolation_level;
        for kind in ["sessionless", "full", "incremental"] {
            let started_at = Instant::now();
            let response = match kind {
                "sessionless" => session.sessionless(listed),
                "full" => session.fetch(listed, &[]),
                _ => session.fetch(&[], &[]),
            };
            assert!(!response.with_records().is_empty(), "{kind} {limits:?}");
            let has_waited =
                started_at.elapsed() >= Duration::from_millis(SHORT_WAIT_MS as u64 - 5);
            assert!(has_waited || !must_wait, "the {kind} fetch with {limits:?} did not wait");
        }
    }
}

#[test]
fn each_partition_counts_with_its_backlog_up_to_its_size_limit() {
    let (server, mut wire) = start("2", 4, "");
    for index in (0..4).cycle().take(16) {
        produce(&mut wire, ("t", index), 10_000);
    }
    let (one, all) = (from_start(1), from_start(4));
    check(&server, &one, (25_000, 25_000, i32::MAX), false);
    check(&server, &one, (25_001, 25_000, i32::MAX), true);
    check(&server, &one, (50_000, 50_000, i32::MAX), true);
    check(&server, &all, (100_000, 25_000, i32::MAX), false);
    check(&server, &all, (100_001, 25_000, i32::MAX), true);
    // Only the first partition returns a batch.
    check(&server, &all, (22_000, 5_000, i32::MAX), false);
    // The response limit ends the read, and caps the minimum.
    check(&server, &all, (55_000, 1 << 20, 55_000), false);
    check(&server, &all, (i32::MAX, 1 << 20, 55_000), false);
    check(&server, &all, (i32::MAX, 1 << 20, 200_000), true);
}

#[test]
fn fetch_from_an_older_segment_does_not_wait() {
    let (server, _) = start("2", 1, "");
    let configs = [("segment.bytes", "1048576")];
    assert_eq!(server.connect().create("small", 1, &configs), ErrorCode::None);
    let mut wire = Wire::connect(server.plan.kafka).unwrap();
    for _ in 0..4 {
        produce(&mut wire, ("small", 0), 300_000);
    }
    let limits = (4 << 20, 1 << 20, i32::MAX);
    check(&server, &[(("small", 0), 2)], limits, false);
    check(&server, &[(("small", 0), 3)], limits, true);
}
