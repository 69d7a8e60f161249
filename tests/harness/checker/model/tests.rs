//! Each anomaly is detected, and each permitted removal passes.

use super::*;

fn partition() -> Partition {
    ("t".to_owned(), 0)
}

/// A log whose offsets equal the record ids: key 1, key 2, a tombstone of key 1, key 2 again, an
/// aborted record of key 2, and two records of a transaction with an unknown outcome.
fn model() -> Model {
    let mut model = Model::default();
    let records =
        [(1, None), (2, None), (1, None), (2, None), (2, Some(0)), (3, Some(1)), (4, Some(1))];
    for ((key, transaction), id) in records.into_iter().zip(0..) {
        model.writes.push(Write {
            producer: 1,
            is_idempotent: true,
            partition: partition(),
            key,
            is_tombstone: id == 2,
            transaction,
            began: 10 * id,
            ended: 10 * id + 5,
            outcome: WriteOutcome::Acknowledged(id.cast_signed()),
        });
    }
    let ended = |outcome| Transaction { outcome, end_requested: 70 };
    model.transactions = vec![ended(Outcome::Aborted), ended(Outcome::Unknown)];
    model
}

fn compacted() -> Model {
    Model { compacted: ["t".to_owned()].into(), ..model() }
}

fn with_read(mut model: Model, scope: Scope, offsets: &[i64]) -> Model {
    let record = |offset: &i64| ReadRecord { offset: *offset, id: *offset as usize, at: 100 };
    let read = Read { scope, is_committed: true, records: offsets.iter().map(record).collect() };
    model.reads.insert((partition(), model.reads.len().to_string()), read);
    model
}

fn replica(model: Model, start: i64, offsets: &[i64]) -> Vec<Class> {
    with_read(model, Scope::Replica(start..7), offsets).check().classes()
}

#[test]
fn transactions_are_atomic_and_isolated() {
    assert_eq!(replica(model(), 0, &[0, 1, 2, 3]), []);
    assert_eq!(replica(model(), 0, &[0, 1, 2, 3, 5, 6]), []);
    assert_eq!(replica(model(), 0, &[0, 1, 2, 3, 5]), [Class::Missing]);
    assert_eq!(replica(model(), 0, &[0, 1, 2, 3, 4]), [Class::AbortedRead]);
    let seen_elsewhere = with_read(model(), Scope::Consumer, &[0, 1, 2, 3, 5]);
    assert_eq!(replica(seen_elsewhere, 0, &[0, 1, 2, 3]), [Class::Missing]);
    let mut early = model();
    early.transactions[1].end_requested = 200;
    assert_eq!(replica(early, 0, &[0, 1, 2, 3, 5, 6]), [Class::PrematureRead]);
}

#[test]
fn compaction_keeps_the_last_value_and_no_deleted_key() {
    assert_eq!(replica(compacted(), 0, &[3]), []);
    assert_eq!(replica(compacted(), 0, &[0, 2, 3]), []);
    assert_eq!(replica(model(), 0, &[3]), [Class::Missing]);
    assert_eq!(replica(compacted(), 0, &[]), [Class::Missing]);
    assert_eq!(replica(compacted(), 0, &[0, 3]), [Class::StaleKey]);
    assert_eq!(replica(compacted(), 0, &[1]), [Class::Missing, Class::StaleKey]);
}

#[test]
fn log_starts_between_the_acknowledged_and_the_requested_deletion() {
    let deletions = Deletions { acknowledged: 1, requested: 2 };
    let deleted = || Model { deletions: [(partition(), deletions)].into(), ..model() };
    assert_eq!(replica(deleted(), 0, &[0, 1, 2, 3]), [Class::DeletedRecordsBack]);
    assert_eq!(replica(deleted(), 1, &[1, 2, 3]), []);
    assert_eq!(replica(deleted(), 1, &[2, 3]), [Class::Missing]);
    assert_eq!(replica(deleted(), 2, &[2, 3]), []);
    assert_eq!(replica(deleted(), 3, &[3]), [Class::Missing]);
    let expired = || Model { expired: [("t".to_owned(), 15)].into(), ..model() };
    assert_eq!(replica(expired(), 2, &[2, 3]), []);
    assert_eq!(replica(expired(), 3, &[3]), [Class::Missing]);
}

#[test]
fn unclean_election_loses_only_later_records() {
    let elected = || {
        let mut model = model();
        model.elect_unclean(&partition(), 20);
        model
    };
    assert_eq!(replica(elected(), 0, &[0, 1]), []);
    assert_eq!(replica(elected(), 0, &[0]), [Class::Missing]);
}

#[test]
fn consumers_read_in_order_without_gaps() {
    let consumer = |offsets| with_read(model(), Scope::Consumer, offsets).check().classes();
    assert_eq!(consumer(&[0, 1]), []);
    assert_eq!(consumer(&[0, 2]), [Class::Missing]);
    assert_eq!(consumer(&[0, 1, 1]), [Class::NonmonotonicRead]);
    assert_eq!(consumer(&[0, 1, 2, 3, 9]), [Class::Phantom]);
}

#[test]
fn acknowledgements_agree_with_the_log() {
    let changed = |change: fn(&mut [Write])| {
        let mut model = model();
        change(&mut model.writes);
        with_read(model, Scope::Consumer, &[0]).check().classes()
    };
    assert_eq!(changed(|it| it[0].outcome = WriteOutcome::Failed), [Class::Phantom]);
    assert_eq!(changed(|it| it[2].outcome = it[1].outcome), [Class::InconsistentOffset]);
    assert_eq!(changed(|it| it[1].outcome = WriteOutcome::Acknowledged(9)), [Class::Reordered]);
    assert_eq!(changed(|it| it[1].began = 100), [Class::Reordered]);
    let twice = changed(|it| it[0].outcome = WriteOutcome::Acknowledged(9));
    assert_eq!(twice, [Class::Duplicate, Class::Reordered]);
}

#[test]
fn share_group_receives_every_record_and_confirms_it_once() {
    let mut model = with_read(model(), Scope::ShareGroup, &[3, 0, 0]);
    assert_eq!(model.undelivered(&partition()), [1, 2]);
    model.confirm(&partition(), 0);
    assert_eq!(model.check().classes(), []);
    model.confirm(&partition(), 0);
    assert_eq!(model.check().classes(), [Class::Redelivered]);
}

#[test]
fn group_has_the_last_acknowledged_offset_or_one_without_a_response() {
    let observed = |found| {
        let group =
            GroupOffset { acknowledged: Some(5), unknown: [Some(3)].into(), may_be_removed: false };
        let mut model = Model { groups: [("g".to_owned(), group)].into(), ..Model::default() };
        model.observe_group("g", found);
        model.check().classes()
    };
    assert_eq!(observed(Some(5)), []);
    assert_eq!(observed(Some(3)), []);
    assert_eq!(observed(Some(4)), [Class::WrongGroupOffset]);
    assert_eq!(observed(None), [Class::WrongGroupOffset]);
}
