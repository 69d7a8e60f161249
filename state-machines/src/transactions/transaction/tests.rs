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
struct Stage {
    transaction: Transaction,
    now_ms: i64,
    askers: BTreeMap<Asker, String>,
    /// The next unused producer ID.
    fresh: i64,
    /// The last committed record value, and the value being written.
    values: (Option<Vec<u8>>, Option<Vec<u8>>),
    out: String,
}

fn producer(text: &str) -> Producer {
    let (id, epoch) = text.split_once('/').expect("an id and an epoch");
    let producer = id.parse().and_then(|id| Ok(Producer { id, epoch: epoch.parse()? }));
    producer.expect("two numbers")
}

fn place(text: &str) -> Place {
    let (topic, index) = text.split_at(text.len() - 1);
    (Rc::from(topic), index.parse().expect("a partition of one digit"))
}

fn said(answer: &Answer) -> String {
    match answer {
        Ok(Producer { id, epoch }) => format!("{id}/{epoch}"),
        Err(code) => format!("{code:?}"),
    }
}

impl Stage {
    fn new() -> Self {
        Self {
            transaction: Transaction::new(),
            now_ms: 0,
            askers: BTreeMap::new(),
            fresh: 1_000,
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
        mut ask: impl FnMut(&mut Transaction, Now, Option<i64>) -> Result<(), NeedsId>,
    ) {
        let now = self.now();
        if ask(&mut self.transaction, now, None) == Err(NeedsId) {
            let fresh = self.fresh;
            self.fresh += 1;
            self.say(&format!("draws {fresh}"));
            assert_eq!(ask(&mut self.transaction, now, Some(fresh)), Ok(()));
        }
    }

    fn run(&mut self, words: &[&str]) {
        let [verb, rest @ ..] = words else { return };
        let given =
            |key: &str| rest.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='));
        let asker = self.askers.len() as Asker;
        let version = given("v").map_or(2, |text| text.parse().expect("a number"));
        let connected = given("by").map_or(0, |text| text.parse().expect("a number"));
        let connected = Nanos::new(connected);
        let name = rest.first().copied().unwrap_or_default();
        let mut actions = Vec::new();
        let out = &mut actions;
        if matches!(*verb, "init" | "add" | "end") {
            self.askers.insert(asker, format!("{name} {verb}"));
        }
        match *verb {
            "init" => {
                let timeout = given("timeout").map_or(60, |text| text.parse().expect("a number"));
                let request =
                    Init { timeout_ms: timeout * 1_000, known: given("known").map(producer) };
                self.with_id(|it, now, fresh| it.init(now, asker, request, fresh, out));
            }
            "add" => {
                let places: Vec<Place> = rest[2].split(',').map(place).collect();
                let joining = Joining { producer: producer(rest[1]), version, connected };
                self.transaction.add(self.now(), asker, joining, &places, out);
            }
            "verify" => {
                let told = self.transaction.verify(producer(name), &[place(rest[1])]);
                self.say(&format!("{told:?}"));
            }
            "end" => {
                let committed = rest[2] == "commit";
                let request = End { producer: producer(rest[1]), committed, version, connected };
                self.with_id(|it, now, fresh| it.end(now, asker, request, fresh, out));
            }
            "written" => {
                if let Some(value) = self.values.1.take() {
                    self.values.0 = Some(value);
                }
                self.transaction.written(self.now(), Ok(()), out);
            }
            "unwritten" => {
                self.values.1 = None;
                let outcome = Err(ErrorCode::CoordinatorNotAvailable);
                self.transaction.written(self.now(), outcome, out);
            }
            "marked" => self.transaction.marked(self.now(), &[place(name)], out),
            "wait" => {
                let seconds: i64 = name.parse().expect("a number of seconds");
                self.now_ms += seconds * 1_000;
                self.with_id(|it, now, fresh| it.tick(now, fresh, out).map(drop));
            }
            "restart" => {
                let value = self.values.0.as_ref().expect("something was written");
                let value = TransactionLogValue::read(value).expect("our own record");
                let facts = Facts::of(&value).expect("a known state");
                self.transaction = Transaction::restore(facts);
                self.transaction.resume(self.now(), out);
            }
            "stands" => {
                let Producer { id, epoch } = producer(name);
                let (state, timeout_ms) = (State::CompleteCommit, 10_000);
                let facts =
                    Facts { state, producer: id, epoch, timeout_ms, version, ..Facts::default() };
                self.transaction = Transaction::restore(facts);
            }
            other => self.say(&format!("no such command: {other}")),
        }
        self.tell(actions);
        let facts = self.transaction.facts();
        let places: Vec<String> =
            facts.places.iter().map(|(topic, index)| format!("{topic}{index}")).collect();
        let (state, id, epoch) = (facts.state.name(), facts.producer, facts.epoch);
        self.say(&format!("{state} {id}/{epoch} [{}]", places.join(" ")));
    }

    fn tell(&mut self, actions: Vec<Action>) {
        for action in actions {
            let line = match action {
                Action::Tell(asker, answer) => {
                    let who = self.askers.get_mut(&asker).map(std::mem::take);
                    let who = who.filter(|who| !who.is_empty());
                    format!("{}: {}", who.as_deref().unwrap_or("DUPLICATE RESPONSE"), said(&answer))
                }
                Action::Write(value) => {
                    let read = TransactionLogValue::read(&value).expect("our own record");
                    let facts = Facts::of(&read).expect("a known state");
                    let next = if facts.next < 0 {
                        String::new()
                    } else {
                        format!(" then {}", facts.next)
                    };
                    self.values.1 = Some(value);
                    format!("write {} {}/{}{next}", facts.state.name(), facts.producer, facts.epoch)
                }
                Action::Mark(marks) => {
                    let verdict = if marks.committed { "commit" } else { "abort" };
                    let Producer { id, epoch } = marks.producer;
                    format!("mark {verdict} {id}/{epoch} in {} partitions", marks.places.len())
                }
            };
            self.say(&line);
        }
    }

    fn say(&mut self, line: &str) {
        writeln!(self.out, "{line}").expect("writing to a String cannot fail");
    }
}

scenarios! {
    Stage::new();
    an_epoch_for_each_transaction
    one_epoch_for_all_transactions
    an_end_that_comes_by_an_old_connection
    a_second_producer_fences_the_first
    a_transaction_takes_too_long
    a_start_finishes_what_was_decided
    the_disk_refuses
    epochs_run_out
    version_1_recovers_after_an_abort
}

/// Builds a transactional ID in `state`, with producer ID 7 and epoch 5.
fn standing(state: State) -> Transaction {
    let facts = Facts { state, producer: 7, epoch: 5, timeout_ms: 60_000, ..Facts::default() };
    Transaction::restore(facts)
}

/// Sends EndTxn, and returns the response's error code and whether the epoch was bumped.
fn ended(state: State, epoch: i16, committed: bool, version: i16) -> (ErrorCode, bool) {
    let mut transaction = standing(state);
    let (mut out, now) = (Vec::new(), Now { at: Nanos::ZERO, wall_ms: 1 });
    let producer = Producer { id: 7, epoch };
    let request = End { producer, committed, version, connected: Nanos::ZERO };
    assert_eq!(transaction.end(now, 0, request, None, &mut out), Ok(()));
    let begun = matches!(out.first(), Some(Action::Write(_)));
    if begun {
        out.clear();
        transaction.written(now, Ok(()), &mut out);
    }
    let Some(Action::Tell(0, answer)) = out.first() else { panic!("no response: {out:?}") };
    let rises = transaction.facts().epoch == 6;
    assert_eq!(rises, begun && version >= 2, "{state:?} {epoch} {committed}");
    (answer.err().unwrap_or(ErrorCode::None), rises)
}

#[test]
fn transactions_end_as_in_kafkas_table() {
    use ErrorCode::ProducerFenced as Fenced;
    use ErrorCode::{ConcurrentTransactions as Wait, InvalidTxnState as Wrong, None as Fine};
    use State::{CompleteAbort, CompleteCommit, Empty, Ongoing, PrepareAbort, PrepareCommit};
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
        let told = requests.map(|(epoch, committed)| ended(state, epoch, committed, 2));
        assert_eq!(told, expected, "{state:?}");
        assert_eq!(ended(state, 3, true, 2).0, Fenced, "{state:?}, stale epoch");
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
        assert_eq!(ended(state, 5, false, 0).0, abort, "{state:?}");
        assert_eq!(ended(state, 5, true, 0).0, commit, "{state:?}");
        assert_eq!(ended(state, 4, true, 0).0, Fenced, "{state:?}");
    }
}
