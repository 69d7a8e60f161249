//! A delayed EndTxn request must not end the next transaction (KAFKA-17754).

use super::*;
use crate::wait::until;

/// Without a new epoch per transaction, a delayed EndTxn could end the next transaction
/// (KAFKA-17754).
#[test]
fn delayed_end_txn_does_not_end_the_next_transaction() {
    let server = server();
    let mut producer = Producer::begin(&server, "a", TxnVersion::V2, 60_000);
    assert_eq!(producer.send("1"), ErrorCode::None);
    let (id, epoch) = (producer.producer, producer.epoch);
    assert_eq!(producer.end(true), ErrorCode::None);
    assert_eq!(producer.send("2"), ErrorCode::None);
    let mut late = Producer { client: server.connect(), id: "a".to_owned(), ..producer };
    let (producer, newest) = (late.producer, late.epoch);
    for committed in [true, false] {
        let code = with_retries(|| late.end_as(id, epoch, committed));
        assert_eq!(code, ErrorCode::ProducerFenced);
    }
    assert_eq!(settled_values(&server), ["1"], "2 is open");
    assert_eq!(with_retries(|| late.end_as(producer, newest, true)), ErrorCode::None);
    assert_eq!(settled(&mut server.connect()).values, ["1", "2"]);
}

/// For clients that keep one epoch, the broker detects a delayed EndTxn by its connection instead.
#[test]
fn end_txn_on_old_connection_does_not_end_the_next_transaction() {
    let server = server();
    if server.is_kafka() {
        return;
    }
    let mut producer = Producer::begin(&server, "a", TxnVersion::V1, 60_000);
    assert_eq!(producer.send("1"), ErrorCode::None);
    let (id, epoch) = (producer.producer, producer.epoch);
    // The client abandons its connection, retries EndTxn on a new one, and continues.
    let mut pooled = server.connect();
    find_coordinator(&mut pooled, "a");
    let old = std::mem::replace(&mut producer.client, server.connect());
    assert_eq!(producer.end(true), ErrorCode::None);
    assert_eq!(producer.send("2"), ErrorCode::None);
    for (mut client, committed) in [(old, true), (pooled, false)] {
        let request = EndTxnRequest {
            transactional_id: "a",
            producer_id: id,
            producer_epoch: epoch,
            committed,
        };
        client.send(Api::EndTxn, 1, &request);
        assert!(client.is_closed(), "the connection is closed instead of fencing the producer");
    }
    assert_eq!(settled_values(&server), ["1"], "2 is open");
    assert_eq!(server.plan.metric("corelog_transactions_stale_end_total").unwrap(), 2.0);
    // A live client retries on a new connection.
    producer.client = server.connect();
    assert_eq!(producer.end(true), ErrorCode::None);
    assert_eq!(settled(&mut server.connect()).values, ["1", "2"]);
}

#[test]
fn native_end_txn_on_old_connection_closes_it_and_succeeds_on_a_new_one() {
    use protocol::wire::Wire as _;

    use crate::acls::members::{Peer, error_code_of};

    let server = server();
    if server.is_kafka() {
        return;
    }
    let mut old = Peer::connect(server.plan.native);
    let mut producer = Producer::begin(&server, "a", TxnVersion::V1, 60_000);
    assert_eq!(producer.send("1"), ErrorCode::None);
    let request = EndTxnRequest {
        transactional_id: "a",
        producer_id: producer.producer,
        producer_epoch: producer.epoch,
        committed: true,
    };
    let mut body = Vec::new();
    request.encode(&mut body, Api::EndTxn.version(1).unwrap()).unwrap();
    let response = old.call(Api::EndTxn.key(), 1, &body);
    assert_eq!(error_code_of(&response), ErrorCode::NetworkException);
    assert!(old.is_closed());
    assert!(settled_values(&server).is_empty(), "the transaction is still open");
    Peer::connect(server.plan.native).call(Api::EndTxn.key(), 1, &body);
    assert_eq!(settled(&mut server.connect()).values, ["1"]);
}

/// KAFKA-15591, for a producer of which the partition has only a marker.
#[test]
fn batch_does_not_overtake_a_delayed_one_after_an_empty_transaction() {
    if is_apache_kafka() {
        return;
    }
    let server = server();
    let mut producer = Producer::begin(&server, "a", TxnVersion::V1, 60_000);
    assert_eq!(with_retries(|| producer.add()), ErrorCode::None);
    assert_eq!(producer.end(false), ErrorCode::None);
    producer.sequence = 1;
    assert_eq!(producer.send("second"), ErrorCode::NotLeaderOrFollower);
    producer.sequence = 0;
    assert_eq!(["first", "second"].map(|it| producer.send(it)), [ErrorCode::None; 2]);
}

/// An abort that overtook a deferred batch would let the next transaction commit that batch.
#[test]
fn marker_waits_for_the_deferred_batches_of_its_partition() {
    let server = server();
    if server.is_kafka() {
        return;
    }
    let mut producer = Producer::begin(&server, "a", TxnVersion::V1, 60_000);
    assert_eq!(producer.send("1"), ErrorCode::None);
    let records = crate::costly_requests::costly_batch(None, now_ms());
    let mut request = produce_request("t", 0, &records);
    let partitions = &mut request.topic_data[0].partition_data;
    partitions.resize(20, partitions[0].clone());
    let mut other = server.connect();
    let pending = other.send(Api::Produce, 12, &request);
    until("the batches are deferred", || {
        server.plan.metric("corelog_produce_deferred_batches_total").unwrap() >= 20.0
    });
    assert_eq!(producer.end(false), ErrorCode::None);
    other.receive(pending);
    until("the marker is written", || latest(&mut other, 1) == 42);
    let partitions = vec![FetchPartition {
        fetch_offset: 41,
        partition_max_bytes: 1 << 20,
        ..FetchPartition::default()
    }];
    let topics = vec![FetchTopic { topic: "t", partitions, ..FetchTopic::default() }];
    let request = FetchRequest { replica_id: -1, topics, ..FetchRequest::default() };
    let response = other.call(Api::Fetch, 11, &request);
    let last = response.read::<FetchResponse<'_>>().responses[0].partitions[0].records.unwrap();
    assert!(RawBatch(last).check().unwrap().is_control(), "the marker is the last batch");
}

/// In version 1, only its arrival time shows that the batch is not part of the next transaction.
#[test]
fn batch_that_waited_in_the_broker_during_an_abort_is_not_committed_later() {
    if is_apache_kafka() {
        return;
    }
    let server =
        Server::start_with(&["--shards", "1"], "[limits]\nrequest-memory-bytes = 300000\n");
    for topic in ["t", "busy"] {
        assert_eq!(server.connect().create(topic, 1, &[]), ErrorCode::None);
    }
    let mut producer = Producer::begin(&server, "a", TxnVersion::V1, 600_000);
    assert_eq!(producer.send("1"), ErrorCode::None);
    // Deferred batches fill their memory, so that large requests have to wait.
    let (costly, padding) = (crate::costly_requests::costly_batch(None, now_ms()), [0; 50_000]);
    let mut request = produce_request("busy", 0, &costly);
    let partitions = &mut request.topic_data[0].partition_data;
    partitions.resize(30, partitions[0].clone());
    partitions[29].records = Some(&padding);
    let mut others: Vec<_> = (0..9).map(|_| server.connect()).collect();
    for other in &mut others {
        other.send(Api::Produce, 12, &request);
    }
    until("the batches are deferred", || {
        server.plan.metric("corelog_produce_deferred_batches_total").unwrap() >= 260.0
    });
    let requests = || server.plan.metric("corelog_api_requests_total").unwrap();
    let before = requests();
    let client = server.connect().with_long_timeout();
    let mut late = Producer { client, id: "a".to_owned(), ..producer };
    std::thread::scope(|scope| {
        scope.spawn(|| late.produce(&"x".repeat(100_000)));
        until("the broker has read the request", || requests() > before);
        assert_eq!(producer.end(false), ErrorCode::None);
        assert_eq!(with_retries(|| producer.add()), ErrorCode::None);
    });
    assert_eq!(producer.end(true), ErrorCode::None);
    assert_eq!(settled(&mut server.connect()).values.len(), 0, "both records were aborted");
}

#[test]
fn batch_that_waited_behind_another_request_during_an_abort_is_rejected() {
    if is_apache_kafka() {
        return;
    }
    // The broker reads only the beginning of the larger batch before the abort.
    for (bytes, commits_meanwhile) in [(10, false), (20_000, false), (10, true)] {
        assert_late_batch_is_rejected(bytes, commits_meanwhile);
    }
}

fn assert_late_batch_is_rejected(bytes: usize, commits_meanwhile: bool) {
    let server = Server::start(&["--shards", "1"]);
    for topic in ["t", "empty"] {
        assert_eq!(server.connect().create(topic, 1, &[]), ErrorCode::None);
    }
    let mut producer = Producer::begin(&server, "a", TxnVersion::V1, 60_000);
    assert_eq!(producer.send("1"), ErrorCode::None);
    let mut builder = BatchBuilder::new(Compression::None);
    let (id, epoch) = (ProducerId::new(producer.producer), ProducerEpoch::new(producer.epoch));
    builder.set_producer(id.unwrap(), epoch.unwrap(), producer.sequence).set_transactional();
    builder.append(None, Some(&vec![b'x'; bytes]), &[], now_ms()).unwrap();
    let records = builder.take(Vec::new()).unwrap();

    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: "empty", partitions, ..FetchTopic::default() }];
    let wait = FetchRequest {
        replica_id: -1,
        min_bytes: 1,
        max_wait_ms: 60_000,
        topics,
        ..Default::default()
    };
    let mut late = server.connect();
    let fetch = late.send(Api::Fetch, 11, &wait);
    let request =
        ProduceRequest { transactional_id: Some("a"), ..produce_request("t", 0, &records) };
    let produce = late.send(Api::Produce, 10, &request);
    until("the fetch waits", || server.plan.metric("corelog_fetch_waits_total").unwrap() > 0.0);
    assert_eq!(producer.end(false), ErrorCode::None);
    assert_eq!(with_retries(|| producer.add()), ErrorCode::None);
    if commits_meanwhile {
        assert_eq!(producer.end(true), ErrorCode::None);
        assert_eq!(with_retries(|| producer.add()), ErrorCode::None);
    }
    // A later read from the connection must not make the batch look recent.
    let _pending = late.send(Api::Fetch, 11, &wait);
    server.connect().create("other", 1, &[]);

    let record = crate::wire::batch(&[now_ms()]);
    server.connect().call(Api::Produce, 12, &produce_request("empty", 0, &record));
    late.receive(fetch);
    let response = late.receive(produce);
    let code =
        response.read::<ProduceResponse<'_>>().responses[0].partition_responses[0].error_code;
    assert_eq!(code, ErrorCode::NotEnoughReplicas);
}
