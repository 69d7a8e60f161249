//! Tests of the window. In a scenario file, a line starting with `>` is a command, and the
//! following lines are its expected output. The `random` module checks the delivery guarantees
//! after every step of randomized runs.

use std::fmt::Write as _;

use protocol::ErrorCode;
use protocol::kafka::share_fetch::AcknowledgementBatch;

use super::*;
use crate::scenario::scenarios;

mod random;

fn config() -> WindowConfig {
    WindowConfig {
        lock_duration: Duration::from_secs(30),
        delivery_count_limit: 5,
        width_max: Some(100),
        open_max: 100,
        allow_renew: true,
        has_dead_letters: false,
        redelivery_backoff: Duration::ZERO,
        redelivery_backoff_max: Duration::from_secs(60),
    }
}

/// The window under test, with its clock and the batches of its log.
struct ScenarioRunner {
    window: Window,
    config: WindowConfig,
    now: Nanos,
    log: Vec<Batch>,
    out: String,
}

fn range(text: &str) -> (i64, i64) {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    (first.parse().expect("an offset"), last.parse().expect("an offset"))
}

fn batch(text: &str) -> Batch {
    // Parentheses mark a transaction marker or a batch of an aborted transaction.
    let plain = text.trim_matches(['(', ')']);
    if let Some((offset, key)) = plain.split_once('=') {
        // A single record and its key.
        let offset = offset.parse().expect("an offset");
        let key = key.bytes().next().map(u64::from);
        return Batch { key, ..Batch::whole(offset, offset, true) };
    }
    let (first, last) = range(plain);
    Batch::whole(first, last, plain.len() == text.len())
}

impl ScenarioRunner {
    fn new() -> Self {
        let window = Window::restore(&ShareSnapshot::default());
        Self { window, config: config(), now: Nanos::ZERO, log: Vec::new(), out: String::new() }
    }

    fn run(&mut self, words: &[&str]) {
        let [verb, rest @ ..] = words else { return };
        match *verb {
            "rules" => rest.iter().for_each(|word| self.set(word)),
            "log" => self.log.extend(rest.iter().map(|text| batch(text))),
            "compact" => {
                let gone: Vec<Batch> = rest.iter().map(|text| batch(text)).collect();
                self.log.retain(|batch| !gone.contains(batch));
            }
            "fetch" => self.fetch(rest),
            "ack" => self.acknowledge(rest),
            "leave" => {
                let records = self.window.leave(self.now, rest[0], &self.config);
                self.emit(&format!("{records} given back"));
            }
            "wait" => {
                let seconds = rest[0].parse().expect("a number of seconds");
                self.now = self.now + Duration::from_secs(seconds);
                let records = self.window.tick(self.now, &self.config);
                self.emit(&format!("{records} given back"));
            }
            "trim" => {
                let start = rest[0].parse().expect("an offset");
                self.window.clamp_to_log(start, i64::MAX);
            }
            "archived" => {
                let (first, last) = range(rest[0]);
                self.window.mark_archived(&[ArchivingRange {
                    first,
                    last,
                    count: 0,
                    reason: ArchiveReason::Unknown,
                }]);
            }
            "restart" => self.window = Window::restore(&self.window.snapshot()),
            other => self.emit(&format!("no such command: {other}")),
        }
        self.report();
    }

    fn set(&mut self, word: &str) {
        let (name, value) = word.split_once('=').expect("a rule");
        match name {
            "limit" => self.config.delivery_count_limit = value.parse().expect("a number"),
            "width" => self.config.width_max = Some(value.parse().expect("a number")),
            "open" => self.config.open_max = value.parse().expect("a number"),
            "dead_letters" => self.config.has_dead_letters = value == "yes",
            "rest" => {
                self.config.redelivery_backoff =
                    Duration::from_secs(value.parse().expect("a number"));
            }
            other => self.emit(&format!("no such rule: {other}")),
        }
    }

    fn fetch(&mut self, rest: &[&str]) {
        let request = AcquireRequest {
            member: Arc::from(rest[0]),
            records: rest[1].parse().expect("a number"),
            strict_limit: rest.get(2) == Some(&"exactly"),
        };
        let Some(from) = self.window.next_fetch_offset(&self.config) else {
            return self.emit("window is full");
        };
        let batches = self.log.iter().copied().filter(|batch| batch.last >= from);
        let got = self.window.acquire(self.now, &request, (from, batches), &self.config);
        let got: Vec<String> =
            got.iter().map(|it| format!("{}-{} x{}", it.first, it.last, it.count)).collect();
        let got = if got.is_empty() { "nothing".to_owned() } else { got.join(", ") };
        self.emit(&format!("{} gets {got}", rest[0]));
    }

    fn acknowledge(&mut self, rest: &[&str]) {
        let kind = |word: &str| match word {
            "gap" => 0,
            "accept" => 1,
            "release" => 2,
            "reject" => 3,
            "renew" => 4,
            other => other.parse::<i8>().expect("a type"),
        };
        let (first_offset, last_offset) = range(rest[1]);
        let acknowledge_types = rest[2].split(',').map(kind).collect();
        let batch = AcknowledgementBatch { first_offset, last_offset, acknowledge_types };
        let done = self.window.acknowledge(self.now, rest[0], &[batch], &self.config);
        if let Err(error) = done {
            self.emit(&format!("{:?}", error.code));
        }
    }

    fn report(&mut self) {
        let mut line = format!("{}..{}", self.window.start, self.window.end);
        for span in self.window.spans.iter() {
            let state = match &span.state {
                RecordState::Available => "free".to_owned(),
                RecordState::Delayed(_) => "rests".to_owned(),
                RecordState::Parked => "parked".to_owned(),
                RecordState::Acquired(owner, _) => format!("{owner}'s"),
                RecordState::Accepted => "accepted".to_owned(),
                RecordState::Archiving(reason) => format!("{reason:?}").to_lowercase(),
                RecordState::Archived => "archived".to_owned(),
            };
            write!(line, " {}-{} {state} x{}", span.first, span.last, span.count).expect("memory");
        }
        self.emit(&line);
    }

    fn emit(&mut self, line: &str) {
        writeln!(self.out, "{line}").expect("writing to a String cannot fail");
    }
}

scenarios! {
    ScenarioRunner::new();
    acquire_and_acknowledge
    poison_record_is_isolated
    locks_expire_and_are_renewed
    compaction_does_not_redeliver_finished_records
    gaps_and_markers_are_skipped
    full_window_blocks_acquisition
    restart_releases_acquired_records
    undeliverable_records_are_dead_lettered
    redelivery_backoff
    key_ordering
    parked_records_do_not_block_others
    retention_keeps_pending_dead_letters
}

#[test]
fn invalid_acknowledgements_change_nothing() {
    let acquire = |window: &mut Window, member: &str| {
        let request =
            AcquireRequest { member: Arc::from(member), records: 10, strict_limit: false };
        let log = [Batch::whole(0, 9, true)];
        window.acquire(Nanos::ZERO, &request, (0, log.into_iter()), &config())
    };
    let mut window = Window::restore(&ShareSnapshot::default());
    assert_eq!(acquire(&mut window, "a").len(), 1);
    let before = window.snapshot();
    for (first_offset, last_offset, types, code) in [
        (0, 0, vec![], ErrorCode::InvalidRequest),
        (3, 2, vec![1], ErrorCode::InvalidRequest),
        (-1, 2, vec![1], ErrorCode::InvalidRequest),
        (0, 3, vec![1, 1], ErrorCode::InvalidRequest),
        (0, i64::MAX, vec![1], ErrorCode::InvalidRequest),
        (i64::MIN, i64::MAX, vec![1, 1], ErrorCode::InvalidRequest),
        (0, 0, vec![5], ErrorCode::InvalidRequest),
        (0, 10, vec![1], ErrorCode::InvalidRequest),
    ] {
        let batch = AcknowledgementBatch { first_offset, last_offset, acknowledge_types: types };
        let result = window.acknowledge(Nanos::ZERO, "a", std::slice::from_ref(&batch), &config());
        assert_eq!(result.map_err(|error| error.code), Err(code), "{batch:?}");
    }
    let one = |first_offset, last_offset| AcknowledgementBatch {
        first_offset,
        last_offset,
        acknowledge_types: vec![1],
    };
    // Acknowledgements are atomic: the first batch is valid, but the second overlaps it.
    let twice = [one(0, 4), one(4, 5)];
    assert!(window.acknowledge(Nanos::ZERO, "a", &twice, &config()).is_err());
    let others = window.acknowledge(Nanos::ZERO, "b", &[one(0, 0)], &config());
    assert_eq!(others.map_err(|error| error.code), Err(ErrorCode::InvalidRecordState));
    assert_eq!(window.snapshot(), before);
}

#[test]
fn fetch_waits_briefly_when_busy_window_has_little_capacity() {
    let (config, now) = (config(), Nanos::ZERO + Duration::from_secs(1));
    let gathers = |in_flight: i64, wanted, log_end, later| {
        let mut window = Window::restore(&ShareSnapshot::default());
        let request =
            AcquireRequest { member: Arc::from("a"), records: in_flight, strict_limit: true };
        window.acquire(now, &request, (0, [Batch::whole(0, 99, true)].into_iter()), &config);
        window.gathers_until(now + later, wanted, log_end, &config)
    };
    assert_eq!(gathers(90, 50, 1_000, Duration::ZERO), Some(now + GATHER_MAX));
    assert_eq!(gathers(90, 50, 1_000, GATHER_MAX), None, "the delay has elapsed");
    assert_eq!(gathers(90, 10, 1_000, Duration::ZERO), None, "the request can be filled");
    assert_eq!(gathers(90, 50, 100, Duration::ZERO), None, "the log has no more records");
    assert_eq!(gathers(70, 50, 1_000, Duration::ZERO), None, "enough capacity is free");
}

#[test]
fn finished_records_behind_a_delayed_record_use_no_capacity() {
    let mut runner = ScenarioRunner::new();
    (runner.config.width_max, runner.config.redelivery_backoff) = (None, Duration::from_secs(60));
    let run = |runner: &mut ScenarioRunner, commands: &str| {
        runner.out.clear();
        runner.log.truncate(2);
        commands.split("; ").for_each(|it| runner.run(&it.split(' ').collect::<Vec<_>>()));
    };
    run(&mut runner, "log 0=a 1=a; fetch m 9; ack m 0 release");
    for (at, ack_type) in (2..1_000).zip(["accept", "reject"].iter().cycle()) {
        run(&mut runner, &format!("log {at}=b; fetch m 9; ack m {at} {ack_type}"));
        assert!(runner.out.contains(&format!("m gets {at}-{at} x1")), "{}", runner.out);
        assert!(runner.window.snapshot().batches.len() < 70 && runner.window.keys.len() < 10);
    }
    run(&mut runner, "restart; fetch m 9; ack m 0 accept; fetch m 9; ack m 1 accept");
    let got: Vec<_> = runner.out.lines().filter(|line| line.contains("gets")).collect();
    assert_eq!((got, runner.window.start), (vec!["m gets 0-0 x2", "m gets 1-1 x1"], 1_000));
}

#[test]
fn ack_of_previous_leaders_delivery_gets_invalid_record_state() {
    let mut window =
        Window::restore(&ShareSnapshot { start: 3, batches: Vec::new() }).inherited(10);
    let mut accept = |last_offset| {
        let batch =
            AcknowledgementBatch { first_offset: 3, last_offset, acknowledge_types: vec![1] };
        window.acknowledge(Nanos::ZERO, "a", &[batch], &config()).map_err(|error| error.code)
    };
    assert_eq!(accept(9), Err(ErrorCode::InvalidRecordState));
    assert_eq!(accept(10), Err(ErrorCode::InvalidRequest));
}
