//! The full table of responses to EndTxn and to adding partitions, checked against Apache Kafka's.

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

use super::{Producer, TxnVersion, server, with_retries};
use crate::wire::Server;

/// The transaction's state when the request arrives.
#[derive(Debug, Clone, Copy)]
enum TxnState {
    Empty,
    Ongoing,
    CompleteCommit,
    CompleteAbort,
}

/// The producer epoch in the request.
#[derive(Debug, Clone, Copy)]
enum Epoch {
    Current,
    /// The previous epoch, as in a retry after a lost response.
    Last,
    Next,
}

impl Epoch {
    fn of(self, current: i16) -> i16 {
        match self {
            Self::Current => current,
            Self::Last => current - 1,
            Self::Next => current + 1,
        }
    }
}

fn producer_in_state(
    server: &Server,
    id: &str,
    txn_version: TxnVersion,
    state: TxnState,
) -> Producer {
    let mut producer = Producer::begin(server, id, txn_version, 60_000);
    // Bump the epoch so that a previous epoch exists.
    assert_eq!(with_retries(|| producer.init(60_000)), ErrorCode::None);
    let is_committed = match state {
        TxnState::Empty => return producer,
        TxnState::Ongoing => None,
        TxnState::CompleteCommit => Some(true),
        TxnState::CompleteAbort => Some(false),
    };
    assert_eq!(producer.send("a record"), ErrorCode::None);
    if let Some(is_committed) = is_committed {
        assert_eq!(producer.end(is_committed), ErrorCode::None);
    }
    producer
}

/// Commits and aborts with each epoch. Returns each error code and how much the response raised the
/// epoch.
fn ends(server: &Server, txn_version: TxnVersion, state: TxnState) -> Vec<(ErrorCode, i16)> {
    let mut results = Vec::new();
    for epoch in [Epoch::Current, Epoch::Last, Epoch::Next] {
        for committed in [true, false] {
            let id = format!("{txn_version:?}-{state:?}-{epoch:?}-{committed}");
            let mut producer = producer_in_state(server, &id, txn_version, state);
            let (who, current) = (producer.producer, producer.epoch);
            let code = with_retries(|| producer.end_as(who, epoch.of(current), committed));
            results.push((code, producer.epoch - current));
        }
    }
    results
}

#[test]
fn end_txn_responses_match_apache_kafka() {
    let server = server();
    let (done, raised) = ((ErrorCode::None, 0), (ErrorCode::None, 1));
    let wrong = (ErrorCode::InvalidTxnState, 0);
    let (fenced, old) = ((ErrorCode::ProducerFenced, 0), (ErrorCode::InvalidProducerEpoch, 0));
    // Commit and abort with the current epoch, with the last one, and with the next one.
    let table = [
        (TxnVersion::V2, TxnState::Empty, [wrong, raised, fenced, fenced, fenced, fenced]),
        (TxnVersion::V2, TxnState::Ongoing, [raised, raised, fenced, fenced, fenced, fenced]),
        (TxnVersion::V2, TxnState::CompleteCommit, [wrong, raised, done, wrong, fenced, fenced]),
        (TxnVersion::V2, TxnState::CompleteAbort, [wrong, raised, wrong, done, fenced, fenced]),
        (TxnVersion::V1, TxnState::Empty, [wrong, wrong, old, old, old, old]),
        (TxnVersion::V1, TxnState::Ongoing, [done, done, old, old, old, old]),
        (TxnVersion::V1, TxnState::CompleteCommit, [done, wrong, old, old, old, old]),
        (TxnVersion::V1, TxnState::CompleteAbort, [wrong, done, old, old, old, old]),
    ];
    for (txn_version, state, expected) in table {
        assert_eq!(ends(&server, txn_version, state), expected, "{txn_version:?} {state:?}");
    }
}

fn add_offsets(producer: &mut Producer) -> ErrorCode {
    let request = AddOffsetsToTxnRequest {
        transactional_id: &producer.id,
        producer_id: producer.producer,
        producer_epoch: producer.epoch,
        group_id: "g",
    };
    let response = producer.client.call(Api::AddOffsetsToTxn, 0, &request);
    response.read::<AddOffsetsToTxnResponse>().error_code
}

#[test]
fn wrong_producer_identity_errors_match_apache_kafka() {
    let server = server();
    type Change = fn(&mut Producer);
    let rows: [(&str, Change, ErrorCode); 5] = [
        (
            "an unknown id",
            |it| "unheard-of".clone_into(&mut it.id),
            ErrorCode::InvalidProducerIdMapping,
        ),
        ("no id", |it| it.id.clear(), ErrorCode::InvalidRequest),
        ("another producer", |it| it.producer += 1_000, ErrorCode::InvalidProducerIdMapping),
        ("an old epoch", |it| it.epoch -= 1, ErrorCode::InvalidProducerEpoch),
        ("a future epoch", |it| it.epoch += 1, ErrorCode::InvalidProducerEpoch),
    ];
    for (number, (who, change, expected)) in rows.into_iter().enumerate() {
        let mut producer =
            producer_in_state(&server, &format!("id-{number}"), TxnVersion::V1, TxnState::Ongoing);
        change(&mut producer);
        let (id, epoch) = (producer.producer, producer.epoch);
        let results = [
            with_retries(|| producer.add()),
            with_retries(|| add_offsets(&mut producer)),
            with_retries(|| producer.end_as(id, epoch, true)),
        ];
        assert_eq!(results, [expected; 3], "{who}");
    }
}
