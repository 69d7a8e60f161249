use super::*;
use crate::history::transactions::{RecordLocation, SentRecord, Transaction};

const SOURCE: &str = "source/0";
const OTHER: &str = "source/1";
const COPIES: &str = "copies/0";
const GROUP: &str = "copiers";

/// Indices of the entries in [`healthy`].
const FIRST: usize = 0;
const ABORTED: usize = 1;
const SECOND: usize = 2;
const COPIED: usize = 3;
const COPIED_MORE: usize = 4;
const POLL: usize = 5;
const DRAIN_ALL: usize = 6;
const DRAIN: usize = 7;
const OTHER_DRAIN: usize = 9;
const COPIES_ALL: usize = 10;
const COPIES_DRAIN: usize = 11;
const OFFSET: usize = 12;

fn sent(p: &str, v: u64, offset: u64) -> SentRecord {
    SentRecord { p: p.into(), v, offset: Some(offset), from: None }
}

fn copy(v: u64, offset: u64, from: u64) -> SentRecord {
    let from = Some(RecordLocation { p: SOURCE.into(), offset: from });
    SentRecord { from, ..sent(COPIES, v, offset) }
}

/// Builds a transaction that starts at `start` and requests its commit or abort 5 ns later.
fn transaction(w: &str, start: u64, outcome: Outcome, r: Vec<SentRecord>) -> Entry {
    let group = r.iter().any(|sent| sent.from.is_some()).then(|| GROUP.into());
    let (requested, ended, error) = (start + 5, start + 8, String::new());
    Entry::Transaction(Transaction {
        w: w.into(),
        group,
        began: start,
        end_requested: requested,
        ended,
        outcome,
        error,
        r,
    })
}

fn poll(committed: bool, ended: u64, r: &[(u64, u64)]) -> Entry {
    Entry::Poll {
        w: format!("reader-{committed}"),
        committed,
        p: SOURCE.into(),
        ended,
        r: r.into(),
    }
}

fn drain(p: &str, committed: bool, r: &[(u64, u64)]) -> Entry {
    Entry::Drain { committed, p: p.into(), end: 100, r: r.into() }
}

fn at(offset: u64) -> Entry {
    Entry::Group { group: GROUP.into(), p: SOURCE.into(), offset }
}

/// Two committed transactions over two partitions with an aborted one between them, and two
/// transactions that copy one partition. Transaction markers also occupy offsets.
fn healthy() -> Vec<Entry> {
    let first = vec![sent(SOURCE, 1, 0), sent(OTHER, 2, 0), sent(SOURCE, 3, 1)];
    let aborted = vec![sent(SOURCE, 4, 3)];
    let second = vec![sent(SOURCE, 5, 5), sent(OTHER, 6, 2)];
    vec![
        transaction("writer", 10, Outcome::Committed, first),
        transaction("writer", 20, Outcome::Aborted, aborted),
        transaction("writer", 30, Outcome::Committed, second),
        transaction("copier", 40, Outcome::Committed, vec![copy(100, 0, 0), copy(101, 1, 1)]),
        transaction("copier", 50, Outcome::Committed, vec![copy(102, 3, 5)]),
        poll(true, 60, &[(0, 1), (1, 3), (5, 5)]),
        drain(SOURCE, false, &[(0, 1), (1, 3), (3, 4), (5, 5)]),
        drain(SOURCE, true, &[(0, 1), (1, 3), (5, 5)]),
        drain(OTHER, false, &[(0, 2), (2, 6)]),
        drain(OTHER, true, &[(0, 2), (2, 6)]),
        drain(COPIES, false, &[(0, 100), (1, 101), (3, 102)]),
        drain(COPIES, true, &[(0, 100), (1, 101), (3, 102)]),
        at(6),
    ]
}

fn check_history(history: &[Entry]) -> Report {
    check(history, Rules { committed_min: 2 })
}

/// Returns the anomaly classes found in a healthy history with some entries replaced.
fn with(changes: impl IntoIterator<Item = (usize, Entry)>) -> Vec<Class> {
    let mut history = healthy();
    for (position, entry) in changes {
        history[position] = entry;
    }
    check_history(&history).classes()
}

/// Returns a modified copy of a transaction from the healthy history.
fn changed(position: usize, change: impl FnOnce(&mut Transaction)) -> (usize, Entry) {
    let mut entry = healthy().swap_remove(position);
    if let Entry::Transaction(transaction) = &mut entry {
        change(transaction);
    }
    (position, entry)
}

#[test]
fn healthy_history_passes() {
    let report = check_history(&healthy());
    assert_eq!(report.classes(), []);
    assert!(report.passed());
    assert_eq!((report.committed, report.aborted, report.unknown), (4, 1, 0));
    assert_eq!((report.visible, report.polled), (8, 3));
}

#[test]
fn parses_client_history_line() {
    let line = r#"{"f":"transaction","w":"copier","group":"copiers","began":50,"asked":55,"ended":58,"outcome":"committed",
        "r":[{"p":"copies/0","v":102,"offset":3,"from":{"p":"source/0","offset":5}}]}"#;
    assert_eq!(serde_json::from_str::<Entry>(line).unwrap(), healthy()[COPIED_MORE]);
}

#[test]
fn detects_lost_committed_transaction() {
    // The transaction's offsets are committed, but its records and markers are missing.
    let gone = drain(COPIES, true, &[(0, 100), (1, 101)]);
    assert_eq!(with([(COPIES_DRAIN, gone)]), [Class::Lost, Class::OffsetsWithoutRecords]);
    let (all, gone) = (drain(OTHER, false, &[(0, 2)]), drain(OTHER, true, &[(0, 2)]));
    assert_eq!(with([(OTHER_DRAIN - 1, all), (OTHER_DRAIN, gone)]), [Class::Torn, Class::Unseen]);
}

#[test]
fn detects_partly_aborted_committed_transaction() {
    assert_eq!(with([(OTHER_DRAIN, drain(OTHER, true, &[(0, 2)]))]), [Class::Torn]);
}

#[test]
fn transaction_with_unknown_outcome_must_be_atomic() {
    let unknown = || changed(SECOND, |it| it.outcome = Outcome::Unknown);
    assert_eq!(with([unknown()]), [Class::TooFew]);
    let torn = with([unknown(), (OTHER_DRAIN, drain(OTHER, true, &[(0, 2)]))]);
    assert_eq!(torn, [Class::TornUnknown, Class::TooFew]);
    let neither = [
        unknown(),
        changed(COPIED_MORE, |it| it.outcome = Outcome::Aborted),
        (POLL, poll(true, 60, &[(0, 1), (1, 3)])),
        (DRAIN, drain(SOURCE, true, &[(0, 1), (1, 3)])),
        (OTHER_DRAIN, drain(OTHER, true, &[(0, 2)])),
        (COPIES_DRAIN, drain(COPIES, true, &[(0, 100), (1, 101)])),
        (OFFSET, at(2)),
    ];
    assert_eq!(with(neither), [Class::TooFew]);
}

#[test]
fn detects_read_of_aborted_record() {
    // Read by a consumer during the run.
    let read = poll(true, 60, &[(0, 1), (1, 3), (3, 4), (5, 5)]);
    assert_eq!(with([(POLL, read)]), [Class::AbortedRead]);
    // Read by the final consumer.
    let group = (OFFSET, at(2));
    let short = changed(COPIED_MORE, |it| it.outcome = Outcome::Unknown);
    let visible = drain(SOURCE, true, &[(0, 1), (1, 3), (3, 4), (5, 5)]);
    let classes = with([group, short, (DRAIN, visible)]);
    assert!(classes.contains(&Class::AbortedRead), "{classes:?}");
    // Read by a copying group.
    let copied =
        changed(COPIED, |it| it.r[1].from = Some(RecordLocation { p: SOURCE.into(), offset: 3 }));
    assert_eq!(with([copied]), [Class::AbortedRead, Class::OffsetsWithoutRecords]);
}

#[test]
fn detects_read_before_commit() {
    assert_eq!(with([(POLL, poll(true, 34, &[(0, 1), (1, 3), (5, 5)]))]), [Class::PrematureRead]);
    // A `read_uncommitted` consumer may read a record before its commit.
    let all = [(0, 1), (1, 3), (3, 4), (5, 5)];
    assert_eq!(with([(POLL, poll(false, 34, &all))]), []);
    // No consumer may read a record before it was sent.
    assert_eq!(with([(POLL, poll(false, 29, &all))]), [Class::PrematureRead]);
    let early = changed(COPIED_MORE, |it| it.began = 34);
    assert_eq!(with([early]), [Class::PrematureRead]);
}

#[test]
fn detects_value_never_sent_to_partition() {
    let all = drain(OTHER, false, &[(0, 2), (2, 6), (7, crate::history::DAMAGED)]);
    assert_eq!(with([(OTHER_DRAIN - 1, all)]), [Class::Phantom]);
    let all = drain(OTHER, false, &[(0, 2), (2, 6), (7, 101)]);
    assert_eq!(with([(OTHER_DRAIN - 1, all)]), [Class::Phantom]);
}

#[test]
fn detects_two_values_at_one_offset() {
    let acknowledged = changed(ABORTED, |it| it.r[0].offset = Some(5));
    assert_eq!(with([acknowledged]), [Class::InconsistentOffset, Class::Duplicate]);
}

#[test]
fn detects_duplicate_record() {
    let twice = [(0, 2), (2, 6), (3, 6)];
    let changes =
        [(OTHER_DRAIN - 1, drain(OTHER, false, &twice)), (OTHER_DRAIN, drain(OTHER, true, &twice))];
    assert_eq!(with(changes), [Class::Duplicate]);
}

#[test]
fn detects_lost_acknowledged_record_of_aborted_transaction() {
    let all = drain(SOURCE, false, &[(0, 1), (1, 3), (5, 5)]);
    assert_eq!(with([(DRAIN_ALL, all)]), [Class::Unseen]);
}

#[test]
fn detects_consumed_record_missing_from_final_log() {
    let unknown = changed(SECOND, |it| {
        it.outcome = Outcome::Unknown;
        it.r.iter_mut().for_each(|sent| sent.offset = None);
    });
    let gone = [
        unknown,
        changed(COPIED_MORE, |it| it.outcome = Outcome::Aborted),
        (DRAIN_ALL, drain(SOURCE, false, &[(0, 1), (1, 3), (3, 4)])),
        (DRAIN, drain(SOURCE, true, &[(0, 1), (1, 3)])),
        (OTHER_DRAIN - 1, drain(OTHER, false, &[(0, 2)])),
        (OTHER_DRAIN, drain(OTHER, true, &[(0, 2)])),
        (COPIES_DRAIN, drain(COPIES, true, &[(0, 100), (1, 101)])),
        (OFFSET, at(2)),
    ];
    assert_eq!(with(gone), [Class::Vanished, Class::TooFew]);
}

#[test]
fn detects_reordered_records_and_transactions() {
    // Swap two records of one transaction.
    let records = changed(FIRST, |it| (it.r[0].v, it.r[2].v) = (3, 1));
    let swapped = [(0, 3), (1, 1), (5, 5)];
    let changes = [
        records,
        (POLL, poll(true, 60, &swapped)),
        (DRAIN_ALL, drain(SOURCE, false, &[(0, 3), (1, 1), (3, 4), (5, 5)])),
        (DRAIN, drain(SOURCE, true, &swapped)),
    ];
    assert_eq!(with(changes), [Class::Reordered]);
    // Swap the records of two transactions.
    let swapped = [(0, 6), (2, 2)];
    let changes = [
        changed(FIRST, |it| it.r[1].offset = Some(2)),
        changed(SECOND, |it| it.r[1].offset = Some(0)),
        (OTHER_DRAIN - 1, drain(OTHER, false, &swapped)),
        (OTHER_DRAIN, drain(OTHER, true, &swapped)),
    ];
    assert_eq!(with(changes), [Class::Reordered]);
}

#[test]
fn detects_consumer_moving_backwards_or_skipping() {
    let back = poll(true, 60, &[(0, 1), (1, 3), (1, 3), (5, 5)]);
    assert_eq!(with([(POLL, back)]), [Class::NonmonotonicPoll]);
    assert_eq!(with([(POLL, poll(true, 60, &[(0, 1), (5, 5)]))]), [Class::PollSkip]);
    assert_eq!(with([(POLL, poll(true, 60, &[(1, 3), (5, 5)]))]), [Class::PollSkip]);
}

#[test]
fn detects_record_copied_twice() {
    let twice = changed(COPIED_MORE, |it| it.r.insert(0, copy(103, 4, 1)));
    let log = [(0, 100), (1, 101), (3, 102), (4, 103)];
    let (all, visible) = (drain(COPIES, false, &log), drain(COPIES, true, &log));
    assert_eq!(with([twice, (COPIES_ALL, all), (COPIES_DRAIN, visible)]), [Class::CopiedTwice]);
}

#[test]
fn detects_records_and_offsets_committed_separately() {
    assert_eq!(with([(OFFSET, at(2))]), [Class::RecordsWithoutOffsets]);
    // A group that the broker no longer reports counts as having no committed offsets.
    let mut history = healthy();
    history.truncate(OFFSET);
    assert_eq!(check_history(&history).count(Class::RecordsWithoutOffsets), 3);
    let aborted = changed(COPIED_MORE, |it| it.outcome = Outcome::Aborted);
    let visible = drain(COPIES, true, &[(0, 100), (1, 101)]);
    let classes = with([aborted, (COPIES_DRAIN, visible)]);
    assert_eq!(classes, [Class::OffsetsWithoutRecords, Class::TooFew]);
}

#[test]
fn detects_stuck_last_stable_offset() {
    let mut history = healthy();
    if let Entry::Drain { end, .. } = &mut history[DRAIN] {
        *end = 99;
    }
    assert_eq!(check_history(&history).classes(), [Class::Stuck]);
}

#[test]
fn incomplete_run_fails() {
    let mut history = healthy();
    history.remove(OTHER_DRAIN);
    let report = check_history(&history);
    assert_eq!(report.count(Class::Undrained), 1);
    assert_eq!(check(&healthy(), Rules { committed_min: 3 }).count(Class::TooFew), 2);
    assert_eq!(check(&[], Rules { committed_min: 0 }).classes(), [Class::TooFew]);
}
