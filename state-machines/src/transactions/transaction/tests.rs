//! Tests of the transaction state machine. In a scenario file, a line starting with `>` is a
//! command, and the following lines are its expected output. A further test checks each row of
//! Kafka's EndTxn state table.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::rc::Rc;

use protocol::ErrorCode;
use protocol::kafka::group_log::GroupValue;
use protocol::kafka::transaction_log::TransactionLogValue;
use runtime::Nanos;

use super::*;
use crate::scenario::scenarios;

/// The transactional ID under test, its clock, and the name of each pending request.
struct ScenarioRunner {
    transaction: Transaction,
    now_ms: i64,
    waiters: BTreeMap<WaiterId, String>,
    /// The next unused producer ID.
    new_producer_id: i64,
    /// The last committed record value, and the value being written.
    values: (Option<Vec<u8>>, Option<Vec<u8>>),
    out: String,
}

fn producer(text: &str) -> ProducerIdAndEpoch {
    let (id, epoch) = text.split_once('/').expect("an id and an epoch");
    let producer = id.parse().and_then(|id| Ok(ProducerIdAndEpoch { id, epoch: epoch.parse()? }));
    producer.expect("two numbers")
}

fn parse_partition(text: &str) -> NamedPartition {
    let (topic, index) = text.split_at(text.len() - 1);
    (Rc::from(topic), index.parse().expect("a partition of one digit"))
}

fn format_response(response: &TransactionResponse) -> String {
    match response {
        Ok(ProducerIdAndEpoch { id, epoch }) => format!("{id}/{epoch}"),
        Err(code) => format!("{code:?}"),
    }
}

impl ScenarioRunner {
    fn new() -> Self {
        Self {
            transaction: Transaction::new(),
            now_ms: 0,
            waiters: BTreeMap::new(),
            new_producer_id: 1_000,
            values: (None, None),
            out: String::new(),
        }
    }

    fn now(&self) -> Now {
        Now { at: Nanos::ZERO, wall_ms: self.now_ms }
    }

    /// Runs `operation`, allocating a producer ID and retrying if it needs one.
    fn with_id(
        &mut self,
        mut operation: impl FnMut(&mut Transaction, Now, Option<i64>) -> Result<(), NeedsProducerId>,
    ) {
        let now = self.now();
        if operation(&mut self.transaction, now, None) == Err(NeedsProducerId) {
            let new_producer_id = self.new_producer_id;
            self.new_producer_id += 1;
            self.emit(&format!("draws {new_producer_id}"));
            assert_eq!(operation(&mut self.transaction, now, Some(new_producer_id)), Ok(()));
        }
    }

    fn run(&mut self, words: &[&str]) {
        let [verb, rest @ ..] = words else { return };
        let arg =
            |key: &str| rest.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='));
        let waiter = self.waiters.len() as WaiterId;
        let version = arg("v").map_or(2, |text| text.parse().expect("a number"));
        let connected = arg("by").map_or(0, |text| text.parse().expect("a number"));
        let connected = Nanos::new(connected);
        let name = rest.first().copied().unwrap_or_default();
        let mut actions = Vec::new();
        let out = &mut actions;
        if matches!(*verb, "init" | "add" | "end") {
            self.waiters.insert(waiter, format!("{name} {verb}"));
        }
        match *verb {
            "init" => {
                let timeout = arg("timeout").map_or(60, |text| text.parse().expect("a number"));
                let request = InitProducerParams {
                    timeout_ms: timeout * 1_000,
                    expected: arg("known").map(producer),
                };
                self.with_id(|it, now, new_producer_id| {
                    it.init(now, waiter, request, new_producer_id, out)
                });
            }
            "add" => {
                let partitions: Vec<NamedPartition> =
                    rest[2].split(',').map(parse_partition).collect();
                let params =
                    AddPartitionsParams { producer: producer(rest[1]), version, connected };
                self.transaction.add(self.now(), waiter, params, &partitions, out);
            }
            "verify" => {
                let result = self.transaction.verify(producer(name), &[parse_partition(rest[1])]);
                self.emit(&format!("{result:?}"));
            }
            "end" => {
                let committed = rest[2] == "commit";
                let request =
                    EndTxnParams { producer: producer(rest[1]), committed, version, connected };
                self.with_id(|it, now, new_producer_id| {
                    it.end(now, waiter, request, new_producer_id, out)
                });
            }
            "written" => {
                if let Some(value) = self.values.1.take() {
                    self.values.0 = Some(value);
                }
                self.transaction.on_write_complete(self.now(), Ok(()), out);
            }
            "unwritten" => {
                self.values.1 = None;
                let outcome = Err(ErrorCode::CoordinatorNotAvailable);
                self.transaction.on_write_complete(self.now(), outcome, out);
            }
            "marked" => {
                self.transaction.on_markers_written(self.now(), &[parse_partition(name)], out);
            }
            "wait" => {
                let seconds: i64 = name.parse().expect("a number of seconds");
                self.now_ms += seconds * 1_000;
                self.with_id(|it, now, new_producer_id| {
                    it.tick(now, new_producer_id, out).map(drop)
                });
            }
            "restart" => {
                let value = self.values.0.as_ref().expect("something was written");
                let value = TransactionLogValue::read(value).expect("our own record");
                let metadata = TransactionMetadata::of(&value).expect("a known state");
                self.transaction = Transaction::restore(metadata);
                self.transaction.resume(self.now(), out);
            }
            "stands" => {
                let ProducerIdAndEpoch { id, epoch } = producer(name);
                let (state, timeout_ms) = (TxnState::CompleteCommit, 10_000);
                let metadata = TransactionMetadata {
                    state,
                    producer: id,
                    epoch,
                    timeout_ms,
                    version,
                    ..TransactionMetadata::default()
                };
                self.transaction = Transaction::restore(metadata);
            }
            other => self.emit(&format!("no such command: {other}")),
        }
        self.report(actions);
        let metadata = self.transaction.metadata();
        let partitions: Vec<String> =
            metadata.partitions.iter().map(|(topic, index)| format!("{topic}{index}")).collect();
        let (state, id, epoch) = (metadata.state.name(), metadata.producer, metadata.epoch);
        self.emit(&format!("{state} {id}/{epoch} [{}]", partitions.join(" ")));
    }

    fn report(&mut self, actions: Vec<Action>) {
        for action in actions {
            let line = match action {
                Action::Respond(waiter, response) => {
                    let client = self.waiters.get_mut(&waiter).map(std::mem::take);
                    let client = client.filter(|client| !client.is_empty());
                    format!(
                        "{}: {}",
                        client.as_deref().unwrap_or("DUPLICATE RESPONSE"),
                        format_response(&response)
                    )
                }
                Action::Write(value) => {
                    let read = TransactionLogValue::read(&value).expect("our own record");
                    let metadata = TransactionMetadata::of(&read).expect("a known state");
                    let next = if metadata.next_producer_id < 0 {
                        String::new()
                    } else {
                        format!(" then {}", metadata.next_producer_id)
                    };
                    self.values.1 = Some(value);
                    format!(
                        "write {} {}/{}{next}",
                        metadata.state.name(),
                        metadata.producer,
                        metadata.epoch
                    )
                }
                Action::WriteMarkers(txn_markers) => {
                    let outcome = if txn_markers.committed { "commit" } else { "abort" };
                    let ProducerIdAndEpoch { id, epoch } = txn_markers.producer;
                    format!(
                        "mark {outcome} {id}/{epoch} in {} partitions",
                        txn_markers.partitions.len()
                    )
                }
            };
            self.emit(&line);
        }
    }

    fn emit(&mut self, line: &str) {
        writeln!(self.out, "{line}").expect("writing to a String cannot fail");
    }
}

scenarios! {
    ScenarioRunner::new();
    v2_bumps_epoch_per_transaction
    v1_keeps_epoch_across_transactions
    end_txn_on_stale_connection
    new_producer_fences_previous
    transaction_timeout
    restart_completes_prepared_transaction
    write_failures
    epoch_exhaustion
    version_1_recovers_after_an_abort
}

/// Builds a transactional ID in `state`, with producer ID 7 and epoch 5.
fn transaction_in(state: TxnState) -> Transaction {
    let metadata = TransactionMetadata {
        state,
        producer: 7,
        epoch: 5,
        timeout_ms: 60_000,
        ..TransactionMetadata::default()
    };
    Transaction::restore(metadata)
}

/// Sends EndTxn, and returns the response's error code and whether the epoch was bumped.
fn end_txn(state: TxnState, epoch: i16, committed: bool, version: i16) -> (ErrorCode, bool) {
    let mut transaction = transaction_in(state);
    let (mut out, now) = (Vec::new(), Now { at: Nanos::ZERO, wall_ms: 1 });
    let producer = ProducerIdAndEpoch { id: 7, epoch };
    let request = EndTxnParams { producer, committed, version, connected: Nanos::ZERO };
    assert_eq!(transaction.end(now, 0, request, None, &mut out), Ok(()));
    let begun = matches!(out.first(), Some(Action::Write(_)));
    if begun {
        out.clear();
        transaction.on_write_complete(now, Ok(()), &mut out);
    }
    let Some(Action::Respond(0, response)) = out.first() else { panic!("no response: {out:?}") };
    let epoch_bumped = transaction.metadata().epoch == 6;
    assert_eq!(epoch_bumped, begun && version >= 2, "{state:?} {epoch} {committed}");
    (response.err().unwrap_or(ErrorCode::None), epoch_bumped)
}

#[test]
fn end_txn_matches_kafkas_state_table() {
    use ErrorCode::ProducerFenced as Fenced;
    use ErrorCode::{ConcurrentTransactions as Wait, InvalidTxnState as Wrong, None as Fine};
    use TxnState::{CompleteAbort, CompleteCommit, Empty, Ongoing, PrepareAbort, PrepareCommit};
    // KIP-890. Columns: abort with the previous and the current epoch, then commit with the
    // previous and the current epoch.
    for (state, expected) in [
        (Empty, [(Fenced, false), (Fine, true), (Fenced, false), (Wrong, false)]),
        (CompleteAbort, [(Fine, false), (Fine, true), (Wrong, false), (Wrong, false)]),
        (CompleteCommit, [(Wrong, false), (Fine, true), (Fine, false), (Wrong, false)]),
        (Ongoing, [(Fenced, false), (Fine, true), (Fenced, false), (Fine, true)]),
        (PrepareCommit, [(Wrong, false), (Wait, false), (Wait, false), (Wait, false)]),
        (PrepareAbort, [(Wait, false), (Wait, false), (Wrong, false), (Wait, false)]),
    ] {
        let requests = [(4, false), (5, false), (4, true), (5, true)];
        let result = requests.map(|(epoch, committed)| end_txn(state, epoch, committed, 2));
        assert_eq!(result, expected, "{state:?}");
        assert_eq!(end_txn(state, 3, true, 2).0, Fenced, "{state:?}, stale epoch");
    }
    // Before KIP-890: the results of abort and commit. Any other epoch is fenced.
    for (state, abort, commit) in [
        (Empty, Wrong, Wrong),
        (Ongoing, Fine, Fine),
        (PrepareCommit, Wrong, Wait),
        (PrepareAbort, Wait, Wrong),
        (CompleteCommit, Wrong, Fine),
        (CompleteAbort, Fine, Wrong),
    ] {
        assert_eq!(end_txn(state, 5, false, 0).0, abort, "{state:?}");
        assert_eq!(end_txn(state, 5, true, 0).0, commit, "{state:?}");
        assert_eq!(end_txn(state, 4, true, 0).0, Fenced, "{state:?}");
    }
}

#[test]
fn transaction_has_a_limited_number_of_topics() {
    for (count, is_accepted) in [(TOPICS_MAX, true), (TOPICS_MAX + 1, false)] {
        let (mut out, now) = (Vec::new(), Now { at: Nanos::ZERO, wall_ms: 1 });
        let producer = ProducerIdAndEpoch { id: 7, epoch: 5 };
        let params = AddPartitionsParams { producer, version: 2, connected: Nanos::ZERO };
        let of_topic = |topic: usize| [0, 1].map(|index| (Rc::from(topic.to_string()), index));
        let partitions = Vec::from_iter((0..count).flat_map(of_topic));
        transaction_in(TxnState::Ongoing).add(now, 0, params, &partitions, &mut out);
        match is_accepted {
            true => assert!(matches!(out[..], [Action::Write(_)])),
            false => {
                assert!(matches!(out[..], [Action::Respond(0, Err(ErrorCode::InvalidRequest))]));
            }
        }
    }
}
