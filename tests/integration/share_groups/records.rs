//! Tests which member acquires which record, and when.

use std::thread;

use super::*;

#[test]
fn records_are_distributed_and_redelivered_after_release() {
    let (server, mut client) = begin(&[]);
    produce(&mut client, 6);
    produce(&mut client, 4);
    let (mut one, mut two) = (Member::join(&server, "one"), Member::join(&server, "two"));
    // Acquisition extends to the end of the batch.
    assert_eq!(one.fetch(3), [(0, 5, 1)]);
    two.strict_limit = true;
    assert_eq!(two.fetch(3), [(6, 8, 1)]);
    assert_eq!(
        one.acknowledge(&[(0, 3, ACCEPT), (4, 4, RELEASE), (5, 5, REJECT)]),
        ErrorCode::None
    );
    // Released records are delivered first.
    assert_eq!(two.fetch_and(5, &[(6, 7, ACCEPT)]), Ok(vec![(4, 4, 2), (9, 9, 1)]));
    assert_eq!(one.fetch(5), []);
    // Closing a session releases all its records immediately.
    assert_eq!(two.acknowledge_as(-1, &[(4, 4, ACCEPT)]), ErrorCode::None);
    assert_eq!(one.wait_for_some(5), [(8, 9, 2)]);
    assert_eq!(one.acknowledge(&[(8, 9, ACCEPT)]), ErrorCode::None);
    assert_eq!(one.fetch(5), []);
}

#[test]
fn waiting_fetch_is_woken_by_new_and_released_records() {
    let (server, mut client) = begin(&[]);
    produce(&mut client, 2);
    let (mut one, mut two) = (Member::join(&server, "one"), Member::join(&server, "two"));
    assert_eq!(one.fetch(5), [(0, 1, 1)]);
    // Far longer than the test may take, so the fetch must be woken.
    two.wait_ms = 60_000;
    let started_at = Instant::now();
    let two = thread::spawn(move || {
        let got = two.fetch(5);
        (two, got)
    });
    thread::sleep(Duration::from_millis(50));
    assert_eq!(one.acknowledge(&[(0, 0, ACCEPT), (1, 1, RELEASE)]), ErrorCode::None);
    let (mut two, got) = two.join().unwrap();
    assert_eq!(got, [(1, 1, 2)]);
    let two = thread::spawn(move || {
        let got = two.fetch(5);
        (two, got)
    });
    thread::sleep(Duration::from_millis(50));
    produce(&mut client, 1);
    let (mut two, got) = two.join().unwrap();
    assert_eq!(got, [(2, 2, 1)]);
    // Closing the connection releases the member's records.
    one.wait_ms = 60_000;
    let one = thread::spawn(move || one.fetch(5));
    thread::sleep(Duration::from_millis(50));
    two.wait_ms = 0;
    drop(two);
    assert_eq!(one.join().unwrap(), [(1, 1, 3), (2, 2, 2)]);
    assert!(started_at.elapsed() < TIMEOUT);
}

#[test]
fn accepted_records_are_not_redelivered_after_kill() {
    let (mut server, mut client) = begin(&[]);
    produce(&mut client, 10);
    let mut one = Member::join(&server, "one");
    assert_eq!(one.fetch(10), [(0, 9, 1)]);
    let acks = [(0, 1, ACCEPT), (2, 2, RELEASE), (5, 5, ACCEPT), (7, 7, REJECT)];
    assert_eq!(one.acknowledge(&acks), ErrorCode::None);
    server.kill_and_restart();
    let mut two = Member::join(&server, "two");
    // Unacknowledged acquisitions are not persisted, so their delivery count restarts.
    let expected = [(2, 2, 2), (3, 4, 1), (6, 6, 1), (8, 9, 1)];
    assert_eq!(two.wait_for_some(100), expected);
    let rest = [(2, 4, ACCEPT), (6, 6, ACCEPT), (8, 9, ACCEPT)];
    assert_eq!(two.acknowledge(&rest), ErrorCode::None);
    server.kill_and_restart();
    let mut client = server.connect();
    produce(&mut client, 1);
    let mut three = Member::join(&server, "three");
    assert_eq!(three.wait_for_some(100), [(10, 10, 1)]);
}

#[test]
fn record_is_archived_at_delivery_count_limit() {
    let (server, mut client) = begin(&[("share.delivery.count.limit", "2")]);
    produce(&mut client, 1);
    let mut one = Member::join(&server, "one");
    for count in 1..=2 {
        assert_eq!(one.fetch(5), [(0, 0, count)]);
        assert_eq!(one.acknowledge(&[(0, 0, RELEASE)]), ErrorCode::None);
    }
    assert_eq!(one.fetch(5), []);
    produce(&mut client, 1);
    assert_eq!(one.fetch(5), [(1, 1, 1)]);
}

#[test]
fn group_starts_at_log_end_by_default() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    produce(&mut client, 3);
    let mut one = Member::join(&server, "one");
    assert_eq!(one.fetch(5), []);
    produce(&mut client, 1);
    assert_eq!(one.wait_for_some(5), [(3, 3, 1)]);
}
