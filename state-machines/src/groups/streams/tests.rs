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
use super::topology::Part;
use super::*;
use crate::Records;
use crate::scenario::scenarios;

mod layout;
mod random;
mod sharing;

/// The topics of a test, with their partition counts.
#[derive(Debug, Default, Clone)]
struct World {
    version: i64,
    topics: BTreeMap<String, u32>,
}

impl World {
    fn set(&mut self, name: &str, count: u32) {
        self.version += 1;
        self.topics.insert(name.to_owned(), count);
    }

    /// Creates the internal topics that a heartbeat reported as missing.
    fn make(&mut self, missing: &[NewTopic]) {
        for topic in missing {
            self.set(&topic.name, topic.partitions.unsigned_abs());
        }
    }
}

impl Topics for World {
    fn version(&self) -> i64 {
        self.version
    }

    fn find(&self, name: &str) -> Option<(TopicId, u32)> {
        self.topics.get(name).map(|count| (TopicId::new([1; 16]), *count))
    }

    fn name(&self, _id: TopicId) -> Option<Rc<str>> {
        None
    }

    fn each(&self, _visit: &mut dyn FnMut(&Rc<str>)) {}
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

fn rules() -> Rules {
    Rules {
        session: Duration::from_secs(45),
        interval: Duration::from_secs(5),
        delay: Duration::ZERO,
        copies: 0,
        size_max: 1000,
    }
}

/// Builds a heartbeat of a member that is the only thread of its process.
fn beat(id: &str, epoch: i32) -> Beat {
    let joins = epoch == 0;
    Beat {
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
        stops_all: false,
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
    fn take(&mut self, lines: &Records) {
        for (key, value) in lines.each() {
            match value {
                Some(value) => self.0.insert(key.to_vec(), value.to_vec()),
                None => self.0.remove(key),
            };
        }
    }

    fn restore(&self, now: Now) -> Streams {
        let mut group = Streams::new(Rc::from("g"), now);
        for (key, value) in &self.0 {
            let Ok(GroupKey::Streams { about, .. }) = GroupKey::decode(key) else {
                panic!("not our own key");
            };
            group.replay(about, Some(value)).expect("our own value");
        }
        group.restored(now, rules().session);
        group
    }
}

/// Formats the type and member ID of each record.
fn show_lines(lines: &Records) -> String {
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
    lines.each().map(one).collect::<Vec<_>>().join(", ")
}

/// The group under test, with its clock, topic metadata and log.
struct Stage {
    rules: Rules,
    group: Streams,
    world: World,
    at: Duration,
    askers: BTreeMap<Asker, String>,
    /// The last endpoint information epoch that each member received.
    endpoints: BTreeMap<String, i32>,
    disk: Disk,
    fails: bool,
    missing: Vec<NewTopic>,
    out: String,
}

impl Stage {
    fn new() -> Self {
        let now = Now { at: Nanos::ZERO, wall_ms: 0 };
        Self {
            rules: rules(),
            group: Streams::new(Rc::from("g"), now),
            world: World::default(),
            at: Duration::ZERO,
            askers: BTreeMap::new(),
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
        let given =
            |key: &str| rest.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='));
        let number = |key: &str| given(key).map(|text| text.parse::<i32>().expect("a number"));
        let name = rest.first().copied().unwrap_or_default();
        let now = self.now();
        let mut actions = Vec::new();
        match *verb {
            "rules" => {
                if let Some(copies) = number("copies") {
                    self.rules.copies = copies.unsigned_abs() as usize;
                }
                if let Some(delay) = number("delay") {
                    self.rules.delay = Duration::from_secs(u64::from(delay.unsigned_abs()));
                }
            }
            "topic" => self.world.set(name, number("partitions").unwrap_or(0).unsigned_abs()),
            "make" => self.world.make(&std::mem::take(&mut self.missing)),
            "beat" => {
                let epoch = number("epoch").unwrap_or(0);
                let mut beat = beat(name, epoch);
                let active = given("owns").map(read);
                let standby = given("copies").map(read).unwrap_or_default();
                if let Some(active) = active {
                    beat.owned = Some(Tasks { active, standby, warmup: TaskSet::new() });
                }
                beat.instance_id = given("static").map(str::to_owned);
                if let Some(thread) = given("as") {
                    (beat.client_id, beat.process_id) =
                        (thread.to_owned(), Some(thread.to_owned()));
                }
                if let Some(process) = given("process") {
                    beat.process_id = Some(process.to_owned());
                }
                if given("app") == Some("copy") {
                    beat.topology = Some(Topology::new(copy()).expect("a valid topology"));
                }
                beat.endpoint = given("at").map(|host| (host.to_owned(), 80));
                beat.stops_all = rest.contains(&"stop");
                beat.endpoints_epoch = self.endpoints.get(name).copied().unwrap_or(0);
                let asker = Asker::try_from(self.askers.len()).expect("few waiters");
                self.askers.insert(asker, name.to_owned());
                let with = (self.rules, &self.world as &dyn Topics);
                self.group.heartbeat(now, asker, beat, with, &mut actions);
            }
            "commit" => {
                let of = given("of").unwrap_or_default().split(',').filter_map(|one| {
                    let (topic, at) = one.split_once('/')?;
                    Some((topic, at.parse().ok()?))
                });
                let epoch = number("epoch").unwrap_or(-1);
                let told = self.group.check_commit(name, epoch, of);
                self.say(&format!("{:?}", told.err().unwrap_or(ErrorCode::None)));
            }
            "wait" => self.wait(Duration::from_secs(name.parse().expect("a number"))),
            "disk" => self.fails = name == "fails",
            "restart" => self.group = self.disk.restore(now),
            "forget" => {
                let mut lines = Records::default();
                self.group.take_back(&mut lines).expect("short names");
                self.disk.take(&lines);
            }
            other => self.say(&format!("no such command: {other}")),
        }
        self.tell(actions);
        let members = self.group.members.iter().map(|(id, member)| {
            let some = |sign: &str, tasks: &TaskSet| match tasks.len() {
                0 => String::new(),
                _ => format!("{sign}{{{}}}", show(tasks)),
            };
            let revoking = member.revoking.roles().into_iter().flatten().cloned().collect();
            let waits = if member.held == member.target { "" } else { "?" };
            let active = show(&member.held.active);
            let (copies, revoking) = (some("+", &member.held.standby), some("-", &revoking));
            format!("{id}@{}{{{active}}}{copies}{revoking}{waits}", member.epoch)
        });
        let members = members.collect::<Vec<_>>().join(", ");
        let (epoch, target) = (self.group.epoch, self.group.target_epoch);
        self.say(&format!("{} {epoch}/{target} [{members}]", self.group.state()));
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
            self.tell(actions);
        }
        self.at = until;
    }

    fn tell(&mut self, actions: Vec<Action>) {
        let mut actions = VecDeque::from(actions);
        while let Some(action) = actions.pop_front() {
            match action {
                Action::Tell(asker, Reply::Streams(told)) => {
                    let who = self.askers.get(&asker).cloned().unwrap_or_default();
                    self.endpoints.insert(who.clone(), told.endpoints_epoch);
                    let told = self.show(*told);
                    self.say(&format!("{who}: {told}"));
                }
                Action::Tell(_, other) => self.say(&format!("{other:?}")),
                Action::Write(write, lines) => {
                    self.say(&format!("write {}", show_lines(&lines)));
                    let outcome = match self.fails {
                        true => Err(ErrorCode::CoordinatorNotAvailable),
                        false => {
                            self.disk.take(&lines);
                            Ok(())
                        }
                    };
                    let mut more = Vec::new();
                    let now = self.now();
                    self.group.written(now, write, outcome, &mut more);
                    actions.extend(more);
                }
            }
        }
    }

    fn show(&mut self, told: Told) -> String {
        if told.code != ErrorCode::None {
            return format!("{:?}", told.code);
        }
        let mut text = format!("epoch {}", told.epoch);
        if !told.interval.is_zero() && told.interval < self.rules.interval {
            text += " soon";
        }
        if let Some(tasks) = &told.tasks {
            text += &format!(" {{{}}}", show(&tasks.active));
            if !tasks.standby.is_empty() {
                text += &format!("+{{{}}}", show(&tasks.standby));
            }
        }
        for status in &told.statuses {
            text += &format!(" {:?}", status.code);
        }
        for topic in &told.missing {
            text += &format!(" make {}/{}", topic.name, topic.partitions);
        }
        for endpoint in told.endpoints.iter().flatten() {
            let places = |places: &Places| {
                let one = |(topic, at): &(Arc<str>, Vec<i32>)| format!("{topic}{at:?}");
                places.iter().map(one).collect::<Vec<_>>().join(" ")
            };
            text += &format!(" {} has {}", endpoint.address.0, places(&endpoint.active));
        }
        self.missing = told.missing;
        text
    }

    fn say(&mut self, line: &str) {
        writeln!(self.out, "{line}").expect("writing to a String cannot fail");
    }
}

scenarios! {
    Stage::new();
    an_application_starts_and_grows
    members_go_and_come_back
    a_restart_keeps_the_members
    states_have_copies
    who_is_in_the_way
    an_application_is_stopped_and_started_again
}
