//! Scenario tests for streams groups. In a scenario file, a line starting with `>` is a command,
//! and the following lines are its expected output.
//!
//! A member is shown as `name@epoch{active tasks}`, followed by `+{standby tasks}`,
//! `-{tasks pending revocation}`, and `?` while it has not reached its target. `soon` marks a
//! shortened heartbeat interval. Task `1:0` is partition 0 of subtopology 1.

use std::collections::VecDeque;
use std::fmt::Write as _;

use protocol::TopicId;
use protocol::kafka::group_log::{GroupKey, StreamsKey};
use protocol::kafka::streams_group_heartbeat::{
    CopartitionGroup, StreamsTopic, StreamsTopology, Subtopology,
};

use super::tasks::{Task, TaskSet};
use super::topology::ConfiguredSubtopology;
use super::*;
use crate::Records;
use crate::scenario::scenarios;

mod assignment;
mod layout;
mod random;

/// The topics of a test, with their partition counts.
#[derive(Debug, Default, Clone)]
struct TestTopics {
    version: i64,
    topics: BTreeMap<String, u32>,
}

impl TestTopics {
    fn set(&mut self, name: &str, count: u32) {
        self.version += 1;
        self.topics.insert(name.to_owned(), count);
    }

    /// Creates the internal topics that a heartbeat reported as missing.
    fn create(&mut self, missing: &[NewTopic]) {
        for topic in missing {
            self.set(&topic.name, topic.partitions.unsigned_abs());
        }
    }
}

impl TopicCatalog for TestTopics {
    fn version(&self) -> i64 {
        self.version
    }

    fn find(&self, name: &str) -> Option<(TopicId, u32)> {
        self.topics.get(name).map(|count| (TopicId::new([1; 16]), *count))
    }

    fn name(&self, _id: TopicId) -> Option<Rc<str>> {
        None
    }
}

fn topic(name: &str) -> StreamsTopic<'_> {
    StreamsTopic { name, ..StreamsTopic::default() }
}

/// A word count topology: subtopology 0 repartitions the words, and subtopology 1 stores the
/// counts.
fn word_count() -> StreamsTopology<'static> {
    let words = Subtopology {
        subtopology_id: "0",
        source_topics: vec!["words"],
        repartition_sink_topics: vec!["by-word"],
        ..Subtopology::default()
    };
    let counts = Subtopology {
        subtopology_id: "1",
        repartition_source_topics: vec![topic("by-word")],
        state_changelog_topics: vec![topic("counts")],
        ..Subtopology::default()
    };
    StreamsTopology { epoch: 0, subtopologies: vec![words, counts] }
}

/// A stateless topology with one subtopology.
fn copy() -> StreamsTopology<'static> {
    let part =
        Subtopology { subtopology_id: "0", source_topics: vec!["words"], ..Subtopology::default() };
    StreamsTopology { epoch: 0, subtopologies: vec![part] }
}

fn config() -> StreamsGroupConfig {
    StreamsGroupConfig {
        session_timeout: Duration::from_secs(45),
        heartbeat_interval: Duration::from_secs(5),
        initial_delay: Duration::ZERO,
        standby_replicas: 0,
        size_max: 1000,
    }
}

/// Builds a heartbeat of a member that is the only thread of its process.
fn heartbeat(id: &str, epoch: i32) -> StreamsHeartbeat {
    let joins = epoch == 0;
    StreamsHeartbeat {
        member_id: Arc::from(id),
        epoch,
        instance_id: None,
        rack_id: None,
        client_id: id.to_owned(),
        client_host: "/h".to_owned(),
        rebalance_timeout: joins.then_some(Duration::from_secs(60)),
        topology: joins.then(|| Topology::new(word_count()).expect("a valid topology")),
        owned: joins.then(Tasks::default),
        process_id: joins.then(|| id.to_owned()),
        endpoint: None,
        tags: None,
        endpoints_epoch: 0,
        shutdown_application: false,
    }
}

fn show(tasks: &TaskSet) -> String {
    tasks.iter().map(|(part, at)| format!("{part}:{at}")).collect::<Vec<_>>().join(" ")
}

fn read(text: &str) -> TaskSet {
    let one = |one: &str| {
        let (part, at) = one.split_once(':')?;
        Some((Arc::from(part), at.parse().ok()?))
    };
    text.split(',').filter_map(one).collect()
}

/// A group's records as a compacted log would retain them.
#[derive(Debug, Default, Clone)]
struct Disk(BTreeMap<Vec<u8>, Vec<u8>>);

impl Disk {
    fn apply(&mut self, records: &Records) {
        for (key, value) in records.each() {
            match value {
                Some(value) => self.0.insert(key.to_vec(), value.to_vec()),
                None => self.0.remove(key),
            };
        }
    }

    fn restore(&self, now: Now) -> StreamsGroup {
        let mut group = StreamsGroup::new(Rc::from("g"), now);
        for (key, value) in &self.0 {
            let Ok(GroupKey::Streams { about, .. }) = GroupKey::decode(key) else {
                panic!("not our own key");
            };
            group.replay(about, Some(value)).expect("our own value");
        }
        group.finish_replay(now, config().session_timeout);
        group
    }
}

/// Formats the type and member ID of each record.
fn show_records(records: &Records) -> String {
    let one = |(key, value): (&[u8], Option<&[u8]>)| {
        let name = match GroupKey::decode(key).expect("our own key") {
            GroupKey::Streams { about: StreamsKey::Member(id), .. } => format!("member {id}"),
            GroupKey::Streams { about: StreamsKey::TargetMember(id), .. } => format!("target {id}"),
            GroupKey::Streams { about: StreamsKey::CurrentMember(id), .. } => {
                format!("current {id}")
            }
            GroupKey::Streams { about, .. } => format!("{about:?}").to_lowercase(),
            other => format!("{other:?}"),
        };
        if value.is_some() { name } else { format!("no {name}") }
    };
    records.each().map(one).collect::<Vec<_>>().join(", ")
}

/// The group under test, with its clock, topic metadata and log.
struct ScenarioRunner {
    config: StreamsGroupConfig,
    group: StreamsGroup,
    world: TestTopics,
    at: Duration,
    waiters: BTreeMap<WaiterId, String>,
    /// The last endpoint information epoch that each member received.
    endpoints: BTreeMap<String, i32>,
    disk: Disk,
    fails: bool,
    missing: Vec<NewTopic>,
    out: String,
}

impl ScenarioRunner {
    fn new() -> Self {
        let now = Now { at: Nanos::ZERO, wall_ms: 0 };
        Self {
            config: config(),
            group: StreamsGroup::new(Rc::from("g"), now),
            world: TestTopics::default(),
            at: Duration::ZERO,
            waiters: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            disk: Disk::default(),
            fails: false,
            missing: Vec::new(),
            out: String::new(),
        }
    }

    fn now(&self) -> Now {
        Now { at: Nanos::ZERO + self.at, wall_ms: 0 }
    }

    fn run(&mut self, words: &[&str]) {
        let [verb, rest @ ..] = words else { return };
        let arg =
            |key: &str| rest.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='));
        let number = |key: &str| arg(key).map(|text| text.parse::<i32>().expect("a number"));
        let name = rest.first().copied().unwrap_or_default();
        let now = self.now();
        let mut actions = Vec::new();
        match *verb {
            "rules" => {
                if let Some(copies) = number("copies") {
                    self.config.standby_replicas = copies.unsigned_abs() as usize;
                }
                if let Some(delay) = number("delay") {
                    self.config.initial_delay =
                        Duration::from_secs(u64::from(delay.unsigned_abs()));
                }
            }
            "topic" => self.world.set(name, number("partitions").unwrap_or(0).unsigned_abs()),
            "make" => self.world.create(&std::mem::take(&mut self.missing)),
            "beat" => {
                let epoch = number("epoch").unwrap_or(0);
                let mut heartbeat = heartbeat(name, epoch);
                let active = arg("owns").map(read);
                let standby = arg("copies").map(read).unwrap_or_default();
                if let Some(active) = active {
                    heartbeat.owned = Some(Tasks { active, standby, warmup: TaskSet::new() });
                }
                heartbeat.instance_id = arg("static").map(str::to_owned);
                if let Some(thread) = arg("as") {
                    (heartbeat.client_id, heartbeat.process_id) =
                        (thread.to_owned(), Some(thread.to_owned()));
                }
                if let Some(process) = arg("process") {
                    heartbeat.process_id = Some(process.to_owned());
                }
                if arg("app") == Some("copy") {
                    heartbeat.topology = Some(Topology::new(copy()).expect("a valid topology"));
                }
                heartbeat.endpoint = arg("at").map(|host| (host.to_owned(), 80));
                heartbeat.shutdown_application = rest.contains(&"stop");
                heartbeat.endpoints_epoch = self.endpoints.get(name).copied().unwrap_or(0);
                let waiter = WaiterId::try_from(self.waiters.len()).expect("few waiters");
                self.waiters.insert(waiter, name.to_owned());
                let with = (self.config, &self.world as &dyn TopicCatalog);
                self.group.heartbeat(now, waiter, heartbeat, with, &mut actions);
            }
            "commit" => {
                let of = arg("of").unwrap_or_default().split(',').filter_map(|one| {
                    let (topic, at) = one.split_once('/')?;
                    Some((topic, at.parse().ok()?))
                });
                let epoch = number("epoch").unwrap_or(-1);
                let result = self.group.check_commit(name, epoch, of);
                self.emit(&format!("{:?}", result.err().unwrap_or(ErrorCode::None)));
            }
            "wait" => self.wait(Duration::from_secs(name.parse().expect("a number"))),
            "disk" => self.fails = name == "fails",
            "restart" => self.group = self.disk.restore(now),
            "forget" => {
                let mut records = Records::default();
                self.group.add_tombstones(&mut records).expect("short names");
                self.disk.apply(&records);
            }
            other => self.emit(&format!("no such command: {other}")),
        }
        self.report(actions);
        let members = self.group.members.iter().map(|(id, member)| {
            let some = |sign: &str, tasks: &TaskSet| match tasks.len() {
                0 => String::new(),
                _ => format!("{sign}{{{}}}", show(tasks)),
            };
            let revoking = member.revoking.roles().into_iter().flatten().cloned().collect();
            let waits = if member.assigned == member.target { "" } else { "?" };
            let active = show(&member.assigned.active);
            let (copies, revoking) = (some("+", &member.assigned.standby), some("-", &revoking));
            format!("{id}@{}{{{active}}}{copies}{revoking}{waits}", member.epoch)
        });
        let members = members.collect::<Vec<_>>().join(", ");
        let (epoch, target) = (self.group.epoch, self.group.target_epoch);
        self.emit(&format!("{} {epoch}/{target} [{members}]", self.group.state()));
    }

    /// Advances the clock, calling `tick` at each deadline.
    fn wait(&mut self, time: Duration) {
        let until = self.at + time;
        loop {
            let wake = Duration::from_nanos(self.group.wake_at().get());
            if wake > until {
                break;
            }
            self.at = self.at.max(wake);
            let mut actions = Vec::new();
            let now = self.now();
            self.group.tick(now, &mut actions);
            self.report(actions);
        }
        self.at = until;
    }

    fn report(&mut self, actions: Vec<Action>) {
        let mut actions = VecDeque::from(actions);
        while let Some(action) = actions.pop_front() {
            match action {
                Action::Respond(waiter, Reply::Streams(result)) => {
                    let client = self.waiters.get(&waiter).cloned().unwrap_or_default();
                    self.endpoints.insert(client.clone(), result.endpoints_epoch);
                    let result = self.show(*result);
                    self.emit(&format!("{client}: {result}"));
                }
                Action::Respond(_, other) => self.emit(&format!("{other:?}")),
                Action::Write(write, records) => {
                    self.emit(&format!("write {}", show_records(&records)));
                    let outcome = match self.fails {
                        true => Err(ErrorCode::CoordinatorNotAvailable),
                        false => {
                            self.disk.apply(&records);
                            Ok(())
                        }
                    };
                    let mut more = Vec::new();
                    let now = self.now();
                    self.group.on_write_complete(now, write, outcome, &mut more);
                    actions.extend(more);
                }
            }
        }
    }

    fn show(&mut self, result: StreamsHeartbeatResult) -> String {
        if result.code != ErrorCode::None {
            return format!("{:?}", result.code);
        }
        let mut text = format!("epoch {}", result.epoch);
        if !result.interval.is_zero() && result.interval < self.config.heartbeat_interval {
            text += " soon";
        }
        if let Some(tasks) = &result.tasks {
            text += &format!(" {{{}}}", show(&tasks.active));
            if !tasks.standby.is_empty() {
                text += &format!("+{{{}}}", show(&tasks.standby));
            }
        }
        for status in &result.statuses {
            text += &format!(" {:?}", status.code);
        }
        for topic in &result.missing {
            text += &format!(" make {}/{}", topic.name, topic.partitions);
        }
        for endpoint in result.endpoints.iter().flatten() {
            let partitions = |partitions: &PartitionsByTopic| {
                let one = |(topic, at): &(Arc<str>, Vec<i32>)| format!("{topic}{at:?}");
                partitions.iter().map(one).collect::<Vec<_>>().join(" ")
            };
            text += &format!(" {} has {}", endpoint.address.0, partitions(&endpoint.active));
        }
        self.missing = result.missing;
        text
    }

    fn emit(&mut self, line: &str) {
        writeln!(self.out, "{line}").expect("writing to a String cannot fail");
    }
}

scenarios! {
    ScenarioRunner::new();
    application_starts_and_scales_out
    members_leave_and_rejoin
    restart_keeps_members
    standby_tasks
    rejected_heartbeats_and_shutdown
    application_shutdown_and_restart
}
