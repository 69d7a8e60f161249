//! A share group must reach the log end while the log changes under it: transactions complete, and
//! compaction, retention or DeleteRecords remove records.

use std::collections::BTreeSet;

use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;

use super::extras::await_records;
use super::offsets::{delete_records, progress};
use super::*;
use crate::retention::first_offset;
use crate::transactions::{Producer, TxnVersion, settled};
use crate::wait::until;

/// Fetches and accepts the available records. Returns their offsets.
fn work(member: &mut Member) -> BTreeSet<i64> {
    let got = member.fetch(500);
    let acks: Vec<_> = got.iter().map(|(first, last, _)| (*first, *last, ACCEPT)).collect();
    if !acks.is_empty() {
        assert_eq!(member.acknowledge(&acks), ErrorCode::None);
    }
    got.into_iter().flat_map(|(first, last, _)| first..=last).collect()
}

/// Consumes until no record below `end` is left, and returns the delivered offsets.
fn finish(client: &mut Client, member: &mut Member, end: i64) -> BTreeSet<i64> {
    let deadline = Instant::now() + TIMEOUT;
    let mut all = BTreeSet::new();
    member.wait_ms = 100;
    loop {
        all.extend(work(member));
        let (start, lag) = progress(client).expect("the group is there");
        // The start offset that Apache Kafka reports lags by one write.
        if lag == 0 && (start == end || is_apache_kafka()) {
            return all;
        }
        assert!(Instant::now() < deadline, "stuck at {start} of {end}, {lag} left");
    }
}

#[test]
fn open_transactions_block_only_read_committed_groups() {
    // Offset 1 is committed, 3 is aborted and 6 is open; the first two markers are at 2 and 4.
    let cases =
        [("read_uncommitted", &[0, 1, 3, 5, 6][..], &[][..]), ("read_committed", &[0, 1, 5], &[6])];
    for (isolation, before, after) in cases {
        let (server, mut client) = begin(&[("share.isolation.level", isolation)]);
        let mut member = Member::join(&server, "one");
        let mut producer = Producer::begin(&server, "x", TxnVersion::V2, 60_000);
        produce(&mut client, 1);
        for is_committed in [true, false] {
            assert_eq!(producer.send("done"), ErrorCode::None);
            assert_eq!(producer.end(is_committed), ErrorCode::None);
            settled(&mut client);
        }
        produce(&mut client, 1);
        assert_eq!(producer.send("open"), ErrorCode::None);

        let are_records = |offsets: BTreeSet<i64>| -> Vec<i64> {
            // Acquired ranges may include the offsets of transaction markers.
            offsets.into_iter().filter(|offset| ![2, 4, 7].contains(offset)).collect()
        };
        let mut got = BTreeSet::new();
        let deadline = Instant::now() + TIMEOUT;
        while got.last() < before.last() {
            got.extend(work(&mut member));
            assert!(Instant::now() < deadline, "{isolation}: {got:?}");
        }
        assert_eq!(work(&mut member), BTreeSet::new(), "{isolation}: an open transaction");
        assert_eq!(are_records(got), before, "{isolation}");

        assert_eq!(producer.end(true), ErrorCode::None);
        let got = finish(&mut client, &mut member, 8);
        assert_eq!(are_records(got), after, "{isolation}");
    }
}

#[test]
fn compacted_records_do_not_block_the_group() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start_with(&[], "[defaults]\n\"log.cleaner.backoff.ms\" = 20\n");
    let mut client = server.connect();
    let compacted = [
        ("cleanup.policy", "compact"),
        ("segment.bytes", "1048576"),
        ("min.cleanable.dirty.ratio", "0.01"),
    ];
    assert_eq!(client.create("t", 1, &compacted), ErrorCode::None);
    let allowed = [("errors.deadletterqueue.group.enable", "true")];
    assert_eq!(client.create("dlq.t", 1, &allowed), ErrorCode::None);
    let settings = [
        ("share.auto.offset.reset", "earliest"),
        ("errors.deadletterqueue.topic.name", "dlq.t"),
        ("errors.deadletterqueue.copy.record.enable", "true"),
    ];
    set(&mut client, &settings);
    let batch = |count: i64, key: &str, value: &[u8]| {
        let mut batch = BatchBuilder::new(Compression::None);
        for _ in 0..count {
            batch.append(Some(key.as_bytes()), Some(value), &[], now_ms()).unwrap();
        }
        let mut bytes = Vec::new();
        batch.build(&mut bytes).unwrap();
        bytes
    };
    write(&mut client, &batch(10, "same", b"small"));
    let (mut one, mut two) = (Member::join(&server, "one"), Member::join(&server, "two"));
    one.strict_limit = true;
    assert_eq!(one.fetch(4), [(0, 3, 1)]);
    assert_eq!(two.fetch(10), [(4, 9, 1)]);
    assert_eq!(two.acknowledge(&[(4, 9, RELEASE)]), ErrorCode::None);
    // Fill whole segments, so that the first one can be compacted.
    for key in ["a", "b", "c", "d"] {
        write(&mut client, &batch(1, key, &vec![7; 700_000]));
    }
    let deadline = Instant::now() + TIMEOUT;
    while await_records(&mut client, "t", 1)
        .iter()
        .filter(|it| it.0.as_deref() == Some("same"))
        .count()
        > 1
    {
        assert!(Instant::now() < deadline, "nothing is compacted");
    }
    // Compaction has removed the in-flight records and most of the released ones.
    assert_eq!(one.acknowledge(&[(0, 2, RELEASE), (3, 3, REJECT)]), ErrorCode::None);
    finish(&mut client, &mut two, 14);
    let (_, value, headers) = await_records(&mut client, "dlq.t", 1).remove(0);
    let has = |header: &str| headers.iter().any(|it| it == header);
    let is_marked = has("__dlq.errors.offset=3") && has("__dlq.errors.value.omitted=true");
    assert!(value.is_none() && is_marked, "{headers:?}");
}

#[test]
fn records_deleted_by_retention_do_not_block_the_group() {
    if is_apache_kafka() {
        return;
    }
    let often = "[defaults]\n\"log.retention.check.interval.ms\" = 200\n";
    let server = Server::start_with(&[], often);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[("retention.ms", "3000")]), ErrorCode::None);
    set(&mut client, &[("share.auto.offset.reset", "earliest")]);
    produce(&mut client, 10);
    let mut one = Member::join(&server, "one");
    assert_eq!(one.fetch(10), [(0, 9, 1)]);
    assert_eq!(one.acknowledge(&[(3, 3, ACCEPT), (5, 9, RELEASE)]), ErrorCode::None);
    // Now some records are accepted, some in flight, and some available again.
    until("retention deletes all", || first_offset(&mut client, "t") == 10);
    produce(&mut client, 1);
    assert_eq!(finish(&mut client, &mut one, 11), BTreeSet::from([10]));
}

#[test]
fn group_continues_after_delete_records() {
    let (server, mut client) = begin(&[]);
    produce(&mut client, 10);
    let mut one = Member::join(&server, "one");
    one.strict_limit = true;
    assert_eq!(one.fetch(4), [(0, 3, 1)]);
    // Delete all in-flight and all available records.
    assert_eq!(delete_records(&mut client, 10), 10);
    produce(&mut client, 2);
    assert_eq!(finish(&mut client, &mut one, 12), BTreeSet::from([10, 11]));
}
