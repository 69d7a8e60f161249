//! Tests of the window. In a scenario file, a line starting with `>` is a command, and the
//! following lines are its expected output. The `random` module checks the delivery guarantees
//! after every step of randomized runs.

use std::fmt::Write as _;

use protocol::ErrorCode;
use protocol::kafka::share_fetch::AcknowledgementBatch;

use super::*;
use crate::scenario::scenarios;

mod random;

fn rules() -> Rules {
    Rules {
        lock: Duration::from_secs(30),
        deliveries_max: 5,
        width_max: Some(100),
        open_max: 100,
        renews: true,
        has_dead_letters: false,
        rest: Duration::ZERO,
        rest_max: Duration::from_secs(60),
    }
}

/// The window under test, with its clock and the batches of its log.
struct Stage {
    window: Window,
    rules: Rules,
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

impl Stage {
    fn new() -> Self {
        let window = Window::restore(&Kept::default());
        Self { window, rules: rules(), now: Nanos::ZERO, log: Vec::new(), out: String::new() }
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
                let records = self.window.leave(self.now, rest[0], &self.rules);
                self.say(&format!("{records} given back"));
            }
            "wait" => {
                let seconds = rest[0].parse().expect("a number of seconds");
                self.now = self.now + Duration::from_secs(seconds);
                let records = self.window.tick(self.now, &self.rules);
                self.say(&format!("{records} given back"));
            }
            "trim" => {
                let start = rest[0].parse().expect("an offset");
                self.window.fit(start, i64::MAX);
            }
            "archived" => {
                let (first, last) = range(rest[0]);
                self.window.archived(&[Dead { first, last, count: 0, reason: Reason::Unknown }]);
            }
            "restart" => self.window = Window::restore(&self.window.keep()),
            other => self.say(&format!("no such command: {other}")),
        }
        self.tell();
    }

    fn set(&mut self, word: &str) {
        let (name, value) = word.split_once('=').expect("a rule");
        match name {
            "limit" => self.rules.deliveries_max = value.parse().expect("a number"),
            "width" => self.rules.width_max = Some(value.parse().expect("a number")),
            "open" => self.rules.open_max = value.parse().expect("a number"),
            "dead_letters" => self.rules.has_dead_letters = value == "yes",
            "rest" => {
                self.rules.rest = Duration::from_secs(value.parse().expect("a number"));
            }
            other => self.say(&format!("no such rule: {other}")),
        }
    }

    fn fetch(&mut self, rest: &[&str]) {
        let ask = Ask {
            member: Arc::from(rest[0]),
            records: rest[1].parse().expect("a number"),
            exactly: rest.get(2) == Some(&"exactly"),
        };
        let Some(from) = self.window.next(&self.rules) else {
            return self.say("window is full");
        };
        let batches = self.log.iter().copied().filter(|batch| batch.last >= from);
        let got = self.window.acquire(self.now, &ask, (from, batches), &self.rules);
        let got: Vec<String> =
            got.iter().map(|it| format!("{}-{} x{}", it.first, it.last, it.count)).collect();
        let got = if got.is_empty() { "nothing".to_owned() } else { got.join(", ") };
        self.say(&format!("{} gets {got}", rest[0]));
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
        let done = self.window.acknowledge(self.now, rest[0], &[batch], &self.rules);
        if let Err(wrong) = done {
            self.say(&format!("{:?}", wrong.code));
        }
    }

    fn tell(&mut self) {
        let mut line = format!("{}..{}", self.window.start, self.window.end);
        for span in self.window.spans.iter() {
            let state = match &span.state {
                State::Available => "free".to_owned(),
                State::Resting(_) => "rests".to_owned(),
                State::Parked => "parked".to_owned(),
                State::Acquired(owner, _) => format!("{owner}'s"),
                State::Accepted => "accepted".to_owned(),
                State::Archiving(reason) => format!("{reason:?}").to_lowercase(),
                State::Archived => "archived".to_owned(),
            };
            write!(line, " {}-{} {state} x{}", span.first, span.last, span.count).expect("memory");
        }
        self.say(&line);
    }

    fn say(&mut self, line: &str) {
        writeln!(self.out, "{line}").expect("writing to a String cannot fail");
    }
}

scenarios! {
    Stage::new();
    records_are_handed_out_and_acknowledged
    a_bad_record_costs_only_itself
    locks_end_and_are_renewed
    compaction_brings_nothing_back
    gaps_and_markers_are_passed_over
    a_full_window_waits
    a_restart_forgets_who_has_what
    given_up_records_are_dead_letters
    records_rest_before_they_come_again
    keys_are_kept_in_order
    records_that_wait_hold_no_others_up
    the_log_is_cut_beneath_dead_letters
}

#[test]
fn what_makes_no_sense_changes_nothing() {
    let ask = |window: &mut Window, member: &str| {
        let ask = Ask { member: Arc::from(member), records: 10, exactly: false };
        let log = [Batch::whole(0, 9, true)];
        window.acquire(Nanos::ZERO, &ask, (0, log.into_iter()), &rules())
    };
    let mut window = Window::restore(&Kept::default());
    assert_eq!(ask(&mut window, "a").len(), 1);
    let before = window.keep();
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
        let told = window.acknowledge(Nanos::ZERO, "a", std::slice::from_ref(&batch), &rules());
        assert_eq!(told.map_err(|wrong| wrong.code), Err(code), "{batch:?}");
    }
    let one = |first_offset, last_offset| AcknowledgementBatch {
        first_offset,
        last_offset,
        acknowledge_types: vec![1],
    };
    // Acknowledgements are atomic: the first batch is valid, but the second overlaps it.
    let twice = [one(0, 4), one(4, 5)];
    assert!(window.acknowledge(Nanos::ZERO, "a", &twice, &rules()).is_err());
    let others = window.acknowledge(Nanos::ZERO, "b", &[one(0, 0)], &rules());
    assert_eq!(others.map_err(|wrong| wrong.code), Err(ErrorCode::InvalidRecordState));
    assert_eq!(window.keep(), before);
}

#[test]
fn a_little_room_in_a_busy_window_gathers_for_a_moment() {
    let (rules, now) = (rules(), Nanos::ZERO + Duration::from_secs(1));
    let gathers = |in_flight: i64, wanted, log_end, later| {
        let mut window = Window::restore(&Kept::default());
        let ask = Ask { member: Arc::from("a"), records: in_flight, exactly: true };
        window.acquire(now, &ask, (0, [Batch::whole(0, 99, true)].into_iter()), &rules);
        window.gathers_until(now + later, wanted, log_end, &rules)
    };
    assert_eq!(gathers(90, 50, 1_000, Duration::ZERO), Some(now + GATHER_MAX));
    assert_eq!(gathers(90, 50, 1_000, GATHER_MAX), None, "the delay has elapsed");
    assert_eq!(gathers(90, 10, 1_000, Duration::ZERO), None, "the request can be filled");
    assert_eq!(gathers(90, 50, 100, Duration::ZERO), None, "the log has no more records");
    assert_eq!(gathers(70, 50, 1_000, Duration::ZERO), None, "enough capacity is free");
}

#[test]
fn what_is_finished_behind_a_record_that_waits_takes_no_room() {
    let mut stage = Stage::new();
    (stage.rules.width_max, stage.rules.rest) = (None, Duration::from_secs(60));
    let run = |stage: &mut Stage, commands: &str| {
        stage.out.clear();
        stage.log.truncate(2);
        commands.split("; ").for_each(|it| stage.run(&it.split(' ').collect::<Vec<_>>()));
    };
    run(&mut stage, "log 0=a 1=a; fetch m 9; ack m 0 release");
    for (at, verdict) in (2..1_000).zip(["accept", "reject"].iter().cycle()) {
        run(&mut stage, &format!("log {at}=b; fetch m 9; ack m {at} {verdict}"));
        assert!(stage.out.contains(&format!("m gets {at}-{at} x1")), "{}", stage.out);
        assert!(stage.window.keep().batches.len() < 70 && stage.window.keys.len() < 10);
    }
    run(&mut stage, "restart; fetch m 9; ack m 0 accept; fetch m 9; ack m 1 accept");
    let got: Vec<_> = stage.out.lines().filter(|line| line.contains("gets")).collect();
    assert_eq!((got, stage.window.start), (vec!["m gets 0-0 x2", "m gets 1-1 x1"], 1_000));
}

#[test]
fn what_an_earlier_leader_may_have_handed_out_is_late_not_invalid() {
    let mut window = Window::restore(&Kept { start: 3, batches: Vec::new() }).inherited(10);
    let mut accept = |last_offset| {
        let batch =
            AcknowledgementBatch { first_offset: 3, last_offset, acknowledge_types: vec![1] };
        window.acknowledge(Nanos::ZERO, "a", &[batch], &rules()).map_err(|wrong| wrong.code)
    };
    assert_eq!(accept(9), Err(ErrorCode::InvalidRecordState));
    assert_eq!(accept(10), Err(ErrorCode::InvalidRequest));
}
