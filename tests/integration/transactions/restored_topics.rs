//! Transactions that are open when one of their topics is deleted.

use std::process::Command;

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use tests::paths;

use super::limits::await_states;
use super::{Producer, TXN_VERSIONS, server, settled};
use crate::fixture::is_apache_kafka;
use crate::wire::{Client, Server};

fn corelog(server: &Server, line: &str) -> String {
    let mut command = Command::new(paths::corelog().unwrap());
    command.args(line.split(' ')).args(["--bootstrap", &server.plan.bootstrap()]);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn topic(server: &Server, line: &str) {
    corelog(server, &format!("topic {line}"));
}

fn trim(client: &mut Client, offset: i64) {
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset }];
    let topics = vec![DeleteRecordsTopic { name: "t", partitions }];
    let response =
        client.call(Api::DeleteRecords, 1, &DeleteRecordsRequest { topics, timeout_ms: 0 });
    let body = response.read::<DeleteRecordsResponse<'_>>();
    assert_eq!(body.topics[0].partitions[0].low_watermark, offset);
}

/// Ends the producer's transaction, and waits until its markers are written or deferred.
fn complete(producer: &mut Producer, committed: bool) {
    assert_eq!(producer.end(committed), ErrorCode::None);
    let state = if committed { "a CompleteCommit" } else { "a CompleteAbort" };
    await_states(&mut producer.client, &[state]);
}

#[test]
fn transaction_that_ends_while_its_topic_is_deleted_keeps_its_outcome() {
    if is_apache_kafka() {
        return;
    }
    let cases = |it| [(it, true, false), (it, false, false), (it, true, true), (it, false, true)];
    for (version, committed, is_trimmed) in TXN_VERSIONS.into_iter().flat_map(cases) {
        let mut server = server();
        let mut producer = Producer::begin(&server, "a", version, 60_000);
        assert_eq!(producer.send("first"), ErrorCode::None);
        topic(&server, "delete t");
        complete(&mut producer, committed);
        topic(&server, "restore t");
        assert_eq!(producer.send("second"), ErrorCode::None);
        // The next leader must not apply the first marker to the second transaction, although its
        // log no longer shows when that began.
        assert_eq!(producer.send("third"), ErrorCode::None);
        if is_trimmed {
            trim(&mut producer.client, 3);
        }
        server.kill_and_restart();
        producer.client = server.connect();
        complete(&mut producer, !committed);
        let expected = match (committed, is_trimmed) {
            (true, false) => "first\n",
            (true, true) => "",
            (false, false) => "second\nthird\n",
            (false, true) => "third\n",
        };
        let seen = corelog(&server, "consume t --exit --isolation-level read_committed");
        assert_eq!(seen, expected, "{version:?}");
    }
}

#[test]
fn transaction_ends_in_a_topic_whose_name_has_passed_to_another() {
    if is_apache_kafka() {
        return;
    }
    for (version, is_deleted) in TXN_VERSIONS.into_iter().flat_map(|it| [(it, true), (it, false)]) {
        let server = server();
        let mut producer = Producer::begin(&server, "a", version, 60_000);
        assert_eq!(producer.send("first"), ErrorCode::None);
        topic(&server, "delete t");
        topic(&server, "create t --partitions 1");
        if !is_deleted {
            topic(&server, "restore t --as old");
        }
        complete(&mut producer, true);
        assert_eq!(producer.send("second"), ErrorCode::None);
        complete(&mut producer, false);
        if is_deleted {
            topic(&server, "restore t --as old");
        }
        ["delete t", "delete old", "restore old --as t"].iter().for_each(|it| topic(&server, it));
        let seen = settled(&mut server.connect());
        assert_eq!(seen.values, ["first"], "{version:?}, deleted: {is_deleted}");
        assert_eq!(seen.ends.0, seen.ends.1);
    }
}
