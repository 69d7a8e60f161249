//! Runs the text scenarios in `scenarios/`.
//!
//! A line that starts with `> ` is a command, and the lines after it are its expected output. Times
//! are in milliseconds. The request is served by shard 0. Options have the form `name=value`.
//!
//! | Command | Meaning |
//! |---|---|
//! | `request API [OPTION...] STAGE=TIME...` | Starts a case; the request arrives at 0. |
//! | `blocker API ...` | An earlier slow request on the same connection. |
//! | `previous ID UNTIL` | The previous response was in the way until then. |
//! | `wait FROM TO REASON` | A wait of the connection's reader. |
//! | `stall SHARD FROM TO [OPTION...]` | A long poll or a late wake-up. |
//! | `busy SHARD FROM TO QUEUE_TIME` | A busy period. |
//! | `disk SHARD FROM TO PURPOSE KIND KIB` | Disk I/O other than the journal's. |
//! | `store SHARD FROM TO KIND` | A wait of the store. |
//! | `append SHARD FROM TO CLIENT` | A long append. |
//! | `without SOURCE` | The machine lacks a source of evidence. |
//! | `explain` | Prints the causes. |

use std::fmt::Debug;

use protocol::BrokerId;
use runtime::recorder::Usage;

use super::super::finding::millis;
use super::super::trace::LastFollower;
use super::*;

fn nanos(millis: &str) -> u64 {
    (millis.parse::<f64>().unwrap() * 1e6) as u64
}

fn span(from: &str, to: &str) -> Span {
    Span::new(Nanos::new(nanos(from)), Nanos::new(nanos(to)))
}

/// The item whose Rust name is `word` in snake case.
fn named<T: Debug>(all: impl IntoIterator<Item = T>, word: &str) -> Option<T> {
    all.into_iter().find(|item| openmetrics::snake_case(&format!("{item:?}")) == word)
}

fn option<'a>(words: &[&'a str], name: &str) -> Option<&'a str> {
    words.iter().find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
}

fn number(words: &[&str], name: &str) -> u32 {
    option(words, name).map_or(0, |value| value.parse().unwrap())
}

fn request(api: &str, words: &[&str]) -> ObservedRequest {
    let mut trace = Trace::new(ShardId(number(words, "owner") as u16), 0, Nanos::ZERO);
    trace.api = (0..=u8::MAX).map(ApiId).find(|id| id.name() == api).unwrap();
    (trace.correlation_id, trace.bytes) = (number(words, "id") as i32, number(words, "bytes"));
    for (name, time) in words.iter().filter_map(|word| word.split_once('=')) {
        if let Some(stage) = named(Stage::ALL, name) {
            trace.end(stage, Nanos::new(trace.span().end.get() + nanos(time)));
        }
    }
    trace.write.group = trace.stage(Stage::JournalWrite).nanos().min(1);
    trace.write.waited_for_validation = words.contains(&"waited_for_validation");
    trace.write.follower = option(words, "follower").map(|broker| {
        let delay = option(words, "reports").map(|cause| FollowerDelay {
            cause: named(Cause::ALL, cause).unwrap(),
            nanos: option(words, "for").map_or(0, nanos),
            purpose: Purpose::Compaction,
        });
        let broker = BrokerId::new(broker.parse().unwrap()).unwrap();
        LastFollower { broker, delay: delay.map_or(0, FollowerDelay::encode) }
    });
    let round_trip_us = (option(words, "rtt").map_or(0, nanos) / 1000) as u32;
    let path = PathStats { round_trip_us, losses: number(words, "losses"), window_limited_us: 0 };
    ObservedRequest { trace, path, sent_bytes: trace.bytes }
}

struct Case {
    slow: SlowRequest,
    shards: [ShardEvidence; 2],
    sources: Sources,
}

impl Case {
    fn new(request: ObservedRequest) -> Self {
        let (client_id, waits, previous) = ("app".into(), Rc::default(), (0, Nanos::ZERO));
        Self {
            slow: SlowRequest {
                request,
                id: 0,
                client_id,
                usual: 0,
                waits,
                previous,
                blocker: None,
            },
            shards: [0, 1].map(|id| ShardEvidence { shard: ShardId(id), ..Default::default() }),
            sources: Sources::ALL,
        }
    }

    fn run(&mut self, words: &[&'static str]) -> String {
        match *words {
            ["request", api, ref rest @ ..] => *self = Self::new(request(api, rest)),
            ["blocker", api, ref rest @ ..] => self.slow.blocker = Some(request(api, rest).into()),
            ["previous", id, until] => {
                self.slow.previous = (id.parse().unwrap(), span("0", until).end);
            }
            ["wait", from, to, ref reason @ ..] => {
                let reason = match *reason {
                    ["quota", name, limit] => WaitReason::Quota(name, limit.parse().unwrap()),
                    ["store_memory"] => WaitReason::StoreMemory,
                    ["request_memory"] => WaitReason::RequestMemory,
                    ["validation"] => WaitReason::Validation,
                    ["transaction", id] => {
                        WaitReason::Transaction(BrokerId::new(id.parse().unwrap()))
                    }
                    ["request", id] => WaitReason::EarlierRequest(id.parse().unwrap()),
                    ["pending_responses"] => WaitReason::PendingResponses,
                    _ => panic!("unknown wait: {words:?}"),
                };
                let wait = ConnectionWait { span: span(from, to), reason };
                self.slow.waits = self.slow.waits.iter().copied().chain([wait]).collect();
            }
            ["without", "event_loop"] => self.sources.event_loop = false,
            ["without", "run_delay"] => self.sources.run_delay = false,
            ["explain"] => return self.explain(),
            [command, shard, from, to, ref rest @ ..] => {
                record(
                    &mut self.shards[shard.parse::<usize>().unwrap()],
                    command,
                    span(from, to),
                    rest,
                );
            }
            _ => panic!("unknown command: {words:?}"),
        }
        String::new()
    }

    fn explain(&self) -> String {
        let findings = explain(&self.slow, ShardId(0), &self.shards, self.sources);
        let sum: u64 = findings.iter().map(|finding| finding.nanos).sum();
        assert!(sum.abs_diff(self.slow.request.trace.total()) < 10, "{findings:?}");
        let line = |it: &Finding| {
            format!("{} {} ms {}\n", it.cause.name(), millis(it.nanos), it.evidence("app").text)
        };
        findings.iter().map(line).collect()
    }
}

fn record(evidence: &mut ShardEvidence, command: &str, span: Span, words: &[&'static str]) {
    match (command, words) {
        ("stall", _) => {
            let time = |name| option(words, name).map_or(0, nanos);
            let usage = Usage {
                cpu: time("cpu"),
                system: time("system"),
                run_delay: time("delay"),
                throttled: time("throttled"),
                minor_faults: number(words, "faults").into(),
                major_faults: number(words, "major").into(),
            };
            evidence.stalls.push(Stall { span, task: option(words, "task"), usage });
        }
        ("busy", [queue_time]) => {
            let tasks = [("reader", 2), ("writer", 1), ("", 0)];
            evidence.busy.push(BusyPeriod { span, queue_time: nanos(queue_time), tasks });
        }
        ("disk", [purpose, kind, kib]) => evidence.disk.push(DiskIo {
            span,
            bytes: kib.parse::<u64>().unwrap() << 10,
            kind: named([IoKind::Read, IoKind::Write, IoKind::Sync], kind).unwrap(),
            purpose: named(Purpose::ALL, purpose).unwrap(),
        }),
        ("store", [kind]) => {
            use StoreWaitKind::{Device, Interval, JournalFull, Memory, Validation};
            let kind = named([Device, Interval, JournalFull, Memory, Validation], kind).unwrap();
            evidence.waits.push(StoreWait { span, kind });
        }
        ("append", [client]) => {
            let (shard, client_id) = (evidence.shard, (*client).into());
            evidence.appends.push(LongAppend { shard, span, client_id, partition: None });
        }
        _ => panic!("unknown command: {command} {words:?}"),
    }
}

fn check(scenario: &'static str) {
    let (mut case, mut actual) = (Case::new(request("produce", &[])), String::new());
    for line in scenario.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            actual.extend([line, "\n", &case.run(&Vec::from_iter(command.split_whitespace()))]);
        } else if line.starts_with('#') || line.is_empty() {
            actual.extend([line, "\n"]);
        }
    }
    let line = 1 + actual.lines().zip(scenario.lines()).take_while(|(a, b)| a == b).count();
    assert!(actual == scenario, "the scenario differs at line {line}; actual:\n----\n{actual}----");
}

#[test]
fn disk() {
    check(include_str!("scenarios/disk.txt"));
}

#[test]
fn core() {
    check(include_str!("scenarios/core.txt"));
}

#[test]
fn connection() {
    check(include_str!("scenarios/connection.txt"));
}
