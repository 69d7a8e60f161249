//! Tests `corelog consume --group` in a group with another client, and with a blocked stdout.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use tests::batch::{batch, record};
use tests::paths;
use tests::wire::Wire;

use crate::cli;
use crate::fixture::{Fixture, is_apache_kafka, now_ms};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Short heartbeat intervals and session timeouts, so that rebalances and expiries happen quickly.
const SETTINGS: &str = "[defaults]\n\
    \"group.initial.rebalance.delay.ms\" = 0\n\
    \"group.min.session.timeout.ms\" = 1500\n\
    \"group.consumer.min.session.timeout.ms\" = 1500\n\
    \"group.consumer.session.timeout.ms\" = 3000\n\
    \"group.consumer.min.heartbeat.interval.ms\" = 200\n\
    \"group.consumer.heartbeat.interval.ms\" = 200\n";

/// A partition and an offset in it.
type PartitionOffset = (i32, i64);

/// The member processes of one group, and the records they have printed.
struct Readers {
    members: Vec<Child>,
    sender: Sender<(usize, PartitionOffset)>,
    receiver: Receiver<(usize, PartitionOffset)>,
    seen: BTreeSet<PartitionOffset>,
}

impl Readers {
    fn new() -> Self {
        let (sender, receiver) = channel();
        Self { members: Vec::new(), sender, receiver, seen: BTreeSet::new() }
    }

    /// Starts another member, which must print one line per record.
    fn join(&mut self, command: &mut Command) {
        let mut child = command.stdout(Stdio::piped()).spawn().expect("the program is there");
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        let (number, sender) = (self.members.len(), self.sender.clone());
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                if sender.send((number, parse_position(&line))).is_err() {
                    break;
                }
            }
        });
        self.members.push(child);
    }

    /// Produces to four partitions until each of `members` has consumed a record, then waits until
    /// all records are consumed.
    fn all_read(&mut self, wire: &mut Wire, members: &[usize], sent: &mut usize) {
        let started_at = Instant::now();
        let mut silent: BTreeSet<usize> = members.iter().copied().collect();
        while !silent.is_empty() || self.seen.len() < 4 * *sent {
            let count = self.seen.len();
            assert!(
                started_at.elapsed() < TIMEOUT,
                "{silent:?} read nothing; {count} of 4 * {sent}"
            );
            if !silent.is_empty() {
                produce(wire, 4, 1, b"v");
                *sent += 1;
            }
            while let Ok((member, position)) = self.receiver.recv_timeout(Duration::from_millis(20))
            {
                self.seen.insert(position);
                silent.remove(&member);
            }
        }
    }
}

impl Drop for Readers {
    fn drop(&mut self) {
        for member in &mut self.members {
            // The process may already have exited.
            drop(member.kill());
            drop(member.wait());
        }
    }
}

fn parse_position(line: &str) -> PartitionOffset {
    let mut words = line.split(' ');
    let mut number = || words.next().expect("a word").parse::<i64>().expect("a number");
    (i32::try_from(number()).expect("a partition"), number())
}

/// Sends SIGINT and asserts that the process exits successfully.
pub(crate) fn interrupt(child: &mut Child) {
    let pid = child.id().to_string();
    assert!(Command::new("kill").args(["-INT", &pid]).status().unwrap().success());
    let started_at = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break status;
        }
        assert!(started_at.elapsed() < TIMEOUT, "the process did not exit after SIGINT");
        std::thread::sleep(Duration::from_millis(10));
    };
    assert!(status.success(), "{status}");
}

fn consume(fixture: &Fixture, more: &[&str]) -> Command {
    let shape = ["consume", "events", "--group", "readers", "--quiet", "--format", "%p %o %v\\n"];
    cli::command(&fixture.plan, &[&shape[..], more].concat())
}

/// Runs `corelog consume` until it exits and returns the positions it printed.
fn consumed(fixture: &Fixture, more: &[&str]) -> Vec<PartitionOffset> {
    let output = consume(fixture, more).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.is_empty(), "{errors}");
    String::from_utf8(output.stdout).unwrap().lines().map(parse_position).collect()
}

fn produce(wire: &mut Wire, partitions: i32, records: i32, value: &[u8]) {
    for partition in 0..partitions {
        for _ in 0..records {
            let one = batch(&[record(0, b"k", value)], now_ms());
            assert_eq!(wire.produce("events", partition, &one).unwrap().0, 0);
        }
    }
}

/// Returns the group's member count and lag.
fn described(fixture: &Fixture) -> (usize, i64) {
    let output =
        cli::command(&fixture.plan, &["group", "describe", "readers", "--json"]).output().unwrap();
    if !output.status.success() {
        // The group does not exist until its first member joins.
        return (0, 0);
    }
    let description: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    (description["members"].as_array().map_or(0, Vec::len), description["lag"].as_i64().unwrap())
}

#[test]
fn consume_shares_a_group_with_another_client() {
    if is_apache_kafka() {
        return;
    }
    let Some(kcat) = paths::program("kcat") else {
        assert!(std::env::var_os("CI").is_none(), "there is no kcat; see ci/tools");
        return;
    };
    let fixture = Fixture::start_with("consume-group", SETTINGS);
    let mut wire = fixture.connect();
    assert_eq!(wire.create_topic("events", 4, &[]).unwrap(), 0);
    // kcat uses the classic group protocol.
    let mut stock = Command::new(kcat);
    stock.args(["-b", &fixture.plan.bootstrap(), "-q", "-u", "-f", "%p %o %s\\n"]);
    stock.args(["-X", "auto.offset.reset=earliest", "-X", "heartbeat.interval.ms=200"]);
    stock.args(["-X", "session.timeout.ms=1500"]);
    stock.args(["-X", "auto.commit.interval.ms=200", "-G", "readers", "events"]);
    let (mut readers, mut sent) = (Readers::new(), 0);
    readers.join(&mut stock);
    readers.all_read(&mut wire, &[0], &mut sent);
    readers.join(&mut consume(&fixture, &[]));
    readers.all_read(&mut wire, &[0, 1], &mut sent);
    readers.join(&mut consume(&fixture, &[]));
    readers.all_read(&mut wire, &[0, 1, 2], &mut sent);
    assert_eq!(described(&fixture).0, 3);
    interrupt(&mut readers.members[1]);
    assert_eq!(described(&fixture).0, 2, "an interrupted member must leave the group");
    // Kill one member, so that it does not leave cleanly.
    readers.members[0].kill().unwrap();
    readers.all_read(&mut wire, &[2], &mut sent);
    interrupt(&mut readers.members[2]);
    assert_eq!(described(&fixture), (0, 0), "what was printed is committed");
    drop(readers);
    fixture.finish();
}

#[test]
fn consume_resumes_from_committed_offsets() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start_with("consume-group-exit", SETTINGS);
    let mut wire = fixture.connect();
    assert_eq!(wire.create_topic("events", 3, &[]).unwrap(), 0);
    assert_eq!(consumed(&fixture, &["--exit"]), []);
    produce(&mut wire, 2, 10, b"v");
    let mut all = consumed(&fixture, &["--count", "7"]);
    assert_eq!((all.len(), described(&fixture).0), (7, 0));
    all.extend(consumed(&fixture, &["--exit"]));
    assert_eq!((all.len(), described(&fixture)), (20, (0, 0)));
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 20, "each record once");
    assert_eq!(consumed(&fixture, &["--exit"]), []);
    // A group without committed offsets starts at `--offset`.
    let late = ["consume", "events", "--group", "late", "--offset", "latest", "--exit"];
    assert!(cli::command(&fixture.plan, &late).output().unwrap().stdout.is_empty());
    let rejected = consume(&fixture, &["--offset", "5"]).output().unwrap();
    let errors = String::from_utf8_lossy(&rejected.stderr);
    assert!(errors.contains("earliest or latest") && errors.lines().count() == 1, "{errors}");
    fixture.finish();
}

#[test]
fn member_with_blocked_stdout_stays_in_its_group() {
    if is_apache_kafka() {
        return;
    }
    let fixture = Fixture::start_with("consume-group-blocked", SETTINGS);
    let mut wire = fixture.connect();
    assert_eq!(wire.create_topic("events", 1, &[]).unwrap(), 0);
    // More data than fits in a pipe buffer.
    produce(&mut wire, 1, 30, &[b'v'; 10_000]);
    let start = || {
        let mut child = consume(&fixture, &[]).stdout(Stdio::piped()).spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap()).lines();
        let first = parse_position(&output.next().unwrap().unwrap());
        (child, first, output)
    };
    let (mut child, first, output) = start();
    let started_at = Instant::now();
    while started_at.elapsed() < Duration::from_secs(5) {
        assert_eq!(
            described(&fixture).0,
            1,
            "the member was removed after {:?}",
            started_at.elapsed()
        );
    }
    let mut seen = vec![first.1];
    seen.extend(output.take(29).map(|line| parse_position(&line.unwrap()).1));
    assert!(seen.iter().copied().eq(0..30), "each once, in order: {seen:?}");
    interrupt(&mut child);
    assert_eq!(described(&fixture), (0, 0));

    // A blocked member can be interrupted, and must not commit records that it has not printed.
    produce(&mut wire, 1, 30, &[b'v'; 10_000]);
    let (mut child, first, output) = start();
    interrupt(&mut child);
    let mut seen = BTreeSet::from([first]);
    // The last line may be truncated.
    let whole = output.map_while(Result::ok).filter(|line| line.ends_with(&"v".repeat(10_000)));
    seen.extend(whole.map(|line| parse_position(&line)));
    assert!(seen.len() < 30, "stdout never blocked");
    seen.extend(consumed(&fixture, &["--exit"]));
    assert!(seen.into_iter().eq((30..60).map(|offset| (0, offset))), "records were skipped");
    fixture.finish();
}
