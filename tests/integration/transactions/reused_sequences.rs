//! librdkafka reuses the sequence numbers of batches that awaited a retry when it aborted. Kafka
//! acknowledges the new batches as duplicates, so the next transaction commits without them.

use super::*;

/// A producer that has aborted a transaction with `batches` batches. `None` for Apache Kafka.
fn after_abort(batches: usize) -> Option<(Server, Producer)> {
    let server = (!is_apache_kafka()).then(server)?;
    let mut producer = Producer::begin(&server, "a", TxnVersion::V1, 60_000);
    for _ in 0..batches {
        assert_eq!(producer.send("aborted"), ErrorCode::None);
    }
    assert_eq!(producer.end(false), ErrorCode::None);
    Some((server, producer))
}

fn send_at(producer: &mut Producer, sequence: i32, value: &str) -> ErrorCode {
    producer.sequence = sequence;
    producer.send(value)
}

#[test]
fn sequence_of_an_aborted_batch_is_rejected_in_the_next_transaction() {
    let Some((server, mut producer)) = after_abort(6) else { return };
    let mut send = |sequence, value| send_at(&mut producer, sequence, value);
    assert_eq!(send(5, "reused"), ErrorCode::UnknownProducerId);
    assert_eq!(send(0, "reused"), ErrorCode::UnknownProducerId, "matches no remembered batch");
    assert_eq!([send(6, "6"), send(7, "7")], [ErrorCode::None; 2]);
    assert_eq!(send(5, "reused"), ErrorCode::UnknownProducerId, "also in an open transaction");
    assert_eq!(send(7, "7"), ErrorCode::None, "a retry within the transaction");
    assert_eq!(server.plan.metric("corelog_transactions_reused_sequences_total").unwrap(), 3.0);
}

#[test]
fn new_leader_has_the_producer_retry_its_earliest_batch() {
    let Some((mut server, mut producer)) = after_abort(1) else { return };
    assert_eq!(with_retries(|| producer.add()), ErrorCode::None);
    server.kill_and_restart();
    producer.client = server.connect();
    assert_eq!(with_retries(|| producer.add()), ErrorCode::None);
    // A batch with sequence number 0 may have been rejected before the broker led the partition.
    assert_eq!(producer.produce("new"), ErrorCode::NotEnoughReplicas);
    assert_eq!(producer.send("new"), ErrorCode::None);
}

#[test]
fn delayed_batch_of_an_aborted_transaction_does_not_replace_a_new_one() {
    let Some((_server, mut producer)) = after_abort(1) else { return };
    assert_eq!(send_at(&mut producer, 1, "delayed"), ErrorCode::None);
    assert_eq!(send_at(&mut producer, 1, "delayed"), ErrorCode::None, "a retry");
    assert_eq!(send_at(&mut producer, 1, "new"), ErrorCode::UnknownProducerId);
}
