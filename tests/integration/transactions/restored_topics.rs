//! Transactions that are open when one of their topics is deleted.

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};

use super::limits::await_states;
use super::{Producer, TXN_VERSIONS, TxnVersion, server, settled};
use crate::cli;
use crate::fixture::is_apache_kafka;
use crate::wire::{Client, Server};

fn corelog(server: &Server, line: &str) -> String {
    cli::run(&server.plan, &line.split(' ').collect::<Vec<_>>())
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
        if version == TxnVersion::V1 {
            // The new topic lacks the producer's first batch, and accepts a later one as a retry.
            assert_eq!(producer.send("second"), ErrorCode::NotLeaderOrFollower);
        }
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

#[test]
fn sequence_numbers_start_again_under_a_new_name() {
    if is_apache_kafka() {
        return;
    }
    let mut server = server();
    let mut producer = Producer::begin(&server, "a", TXN_VERSIONS[0], 60_000);
    assert_eq!(producer.produce_as(None, false, "old"), ErrorCode::None);
    for line in ["delete t", "restore t --as other", "delete other", "restore other --as t"] {
        topic(&server, line);
    }
    // The second attempt is a retry, which the next leader must still detect.
    for _ in 0..2 {
        (producer.client, producer.sequence) = (server.connect(), 0);
        assert_eq!(
            super::with_retries(|| producer.produce_as(None, false, "new")),
            ErrorCode::None
        );
        server.kill_and_restart();
    }
    assert_eq!(corelog(&server, "consume t --exit"), "old\nnew\n");
}
