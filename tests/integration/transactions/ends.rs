//! The full table of responses to EndTxn and to adding partitions, checked against Apache Kafka's.

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

use super::{Dialect, Producer, patiently, server};
use crate::wire::Server;

/// The transaction's state when the request arrives.
#[derive(Debug, Clone, Copy)]
enum Stand {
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

fn bring(server: &Server, id: &str, dialect: Dialect, stand: Stand) -> Producer {
    let mut producer = Producer::begin(server, id, dialect, 60_000);
    // Bump the epoch so that a previous epoch exists.
    assert_eq!(patiently(|| producer.init(60_000)), ErrorCode::None);
    let is_committed = match stand {
        Stand::Empty => return producer,
        Stand::Ongoing => None,
        Stand::CompleteCommit => Some(true),
        Stand::CompleteAbort => Some(false),
    };
    assert_eq!(producer.send("a record"), ErrorCode::None);
    if let Some(is_committed) = is_committed {
        assert_eq!(producer.end(is_committed), ErrorCode::None);
    }
    producer
}

/// Commits and aborts with each epoch. Returns each error code and how much the response raised the
/// epoch.
fn ends(server: &Server, dialect: Dialect, stand: Stand) -> Vec<(ErrorCode, i16)> {
    let mut told = Vec::new();
    for epoch in [Epoch::Current, Epoch::Last, Epoch::Next] {
        for committed in [true, false] {
            let id = format!("{dialect:?}-{stand:?}-{epoch:?}-{committed}");
            let mut producer = bring(server, &id, dialect, stand);
            let (who, current) = (producer.producer, producer.epoch);
            let code = patiently(|| producer.end_as(who, epoch.of(current), committed));
            told.push((code, producer.epoch - current));
        }
    }
    told
}

#[test]
fn every_end_is_answered_as_by_apache_kafka() {
    let server = server();
    let (done, raised) = ((ErrorCode::None, 0), (ErrorCode::None, 1));
    let wrong = (ErrorCode::InvalidTxnState, 0);
    let (fenced, old) = ((ErrorCode::ProducerFenced, 0), (ErrorCode::InvalidProducerEpoch, 0));
    // Commit and abort with the current epoch, with the last one, and with the next one.
    let table = [
        (Dialect::EpochEach, Stand::Empty, [wrong, raised, fenced, fenced, fenced, fenced]),
        (Dialect::EpochEach, Stand::Ongoing, [raised, raised, fenced, fenced, fenced, fenced]),
        (Dialect::EpochEach, Stand::CompleteCommit, [wrong, raised, done, wrong, fenced, fenced]),
        (Dialect::EpochEach, Stand::CompleteAbort, [wrong, raised, wrong, done, fenced, fenced]),
        (Dialect::Classic, Stand::Empty, [wrong, wrong, old, old, old, old]),
        (Dialect::Classic, Stand::Ongoing, [done, done, old, old, old, old]),
        (Dialect::Classic, Stand::CompleteCommit, [done, wrong, old, old, old, old]),
        (Dialect::Classic, Stand::CompleteAbort, [wrong, done, old, old, old, old]),
    ];
    for (dialect, stand, expected) in table {
        assert_eq!(ends(&server, dialect, stand), expected, "{dialect:?} {stand:?}");
    }
}

fn add_offsets(producer: &mut Producer) -> ErrorCode {
    let request = AddOffsetsToTxnRequest {
        transactional_id: &producer.id,
        producer_id: producer.producer,
        producer_epoch: producer.epoch,
        group_id: "g",
    };
    let answer = producer.client.ask(Api::AddOffsetsToTxn, 0, &request);
    answer.read::<AddOffsetsToTxnResponse>().error_code
}

#[test]
fn who_is_not_the_producer_of_an_id_is_told_so_as_by_apache_kafka() {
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
            bring(&server, &format!("id-{number}"), Dialect::Classic, Stand::Ongoing);
        change(&mut producer);
        let (id, epoch) = (producer.producer, producer.epoch);
        let told = [
            patiently(|| producer.add()),
            patiently(|| add_offsets(&mut producer)),
            patiently(|| producer.end_as(id, epoch, true)),
        ];
        assert_eq!(told, [expected; 3], "{who}");
    }
}
