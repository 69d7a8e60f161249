//! Scenario tests for consumer groups. In a scenario file, a line starting with `>` is a command,
//! and the following lines are its expected output.
//!
//! A member is shown as `name@epoch{assigned partitions}`, followed by
//! `-{partitions pending revocation}`, and by `?` while it waits for unreleased partitions. A
//! classic member has `~` after its name.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use protocol::kafka::consumer_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolPartitions, ConsumerProtocolSubscription,
};
use protocol::kafka::group_log::GroupKey;
use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};
use runtime::Nanos;

use super::super::classic::{JoinParams, MemberIdentity, SyncParams};
use super::member::MemberState;
use super::*;
use crate::pattern::match_names;
use crate::scenario::{scenarios, seconds};

mod random;
mod subscriptions;

/// The topic metadata of a test, by topic name.
#[derive(Debug, Default)]
struct TestTopics {
    version: i64,
    topics: BTreeMap<Rc<str>, (TopicId, u32)>,
}

impl TestTopics {
    fn set(&mut self, name: &str, id: u8, count: u32) {
        self.version += 1;
        self.topics.insert(Rc::from(name), (TopicId::new([id; 16]), count));
    }

    fn drop(&mut self, name: &str) {
        self.version += 1;
        self.topics.remove(name);
    }

    /// Formats partitions. `a:0` is partition 0 of the topic whose ID consists of `a` bytes.
    fn show(partitions: &Partitions) -> String {
        let one =
            |one: &TopicPartition| format!("{}:{}", char::from(one.topic.get()[0]), one.index);
        partitions.iter().map(one).collect::<Vec<_>>().join(" ")
    }

    /// Encodes a classic member's subscription. Without `owned`, the member uses eager rebalancing.
    fn subscription(&self, names: &[Rc<str>], owned: Option<&Partitions>) -> Bytes {
        let held = owned.into_iter().flat_map(by_topic).filter_map(|(id, partitions)| {
            let (name, _) = self.topics.iter().find(|(_, (known, _))| *known == id)?;
            Some(ConsumerProtocolPartitions { topic: name, partitions })
        });
        let subscription = ConsumerProtocolSubscription {
            topics: names.iter().map(AsRef::as_ref).collect(),
            owned_partitions: held.collect(),
            ..ConsumerProtocolSubscription::default()
        };
        let mut bytes = Vec::new();
        subscription.write(if owned.is_some() { 1 } else { 0 }, &mut bytes).expect("short names");
        Bytes::from(bytes)
    }

    /// Decodes a classic member's assignment.
    fn decode_assignment(&self, bytes: &[u8]) -> Partitions {
        let assignment = ConsumerProtocolAssignment::read(bytes).expect("a valid assignment");
        classic_members::resolve_partitions(&assignment.assigned_partitions, self)
    }

    fn read(text: &str) -> Partitions {
        let one = |one: &str| {
            let (topic, index) = one.split_once(':')?;
            let topic = TopicId::new([*topic.as_bytes().first()?; 16]);
            Some(TopicPartition { topic, index: PartitionIndex::new(index.parse().ok()?)? })
        };
        text.split(',').filter_map(one).collect()
    }
}

impl TopicCatalog for TestTopics {
    fn version(&self) -> i64 {
        self.version
    }

    fn find(&self, name: &str) -> Option<(TopicId, u32)> {
        self.topics.get(name).copied()
    }

    fn name(&self, id: TopicId) -> Option<Rc<str>> {
        self.topics.iter().find(|(_, (known, _))| *known == id).map(|(name, _)| Rc::clone(name))
    }
}

impl TestTopics {
    fn resolve(&self, regex: &str) -> Option<RegexMatches> {
        let matched = match_names(regex, self.topics.keys().map(AsRef::as_ref)).ok()?;
        let names = self.topics.keys().zip(matched).filter(|(_, is_match)| *is_match);
        let names = names.map(|(name, _)| Rc::clone(name)).collect();
        Some(RegexMatches { version: self.version, names })
    }

    /// Refreshes the group's regular expressions if that is due.
    fn refresh(&self, group: &mut ConsumerGroup, now: Now, member: &str) -> Option<RegexRefresh> {
        let due = group.begin_regex_refresh(now, member, self);
        let resolved: Vec<_> = due.iter().map(|it| (Rc::clone(it), self.resolve(it))).collect();
        (!resolved.is_empty()).then(|| group.end_regex_refresh(now, resolved, self, &|_| true))
    }
}

/// A group's records as a compacted log would retain them.
#[derive(Debug, Default, Clone)]
struct Disk {
    records: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Disk {
    fn apply(&mut self, records: &Records) {
        for (key, value) in records.each() {
            match value {
                Some(value) => self.records.insert(key.to_vec(), value.to_vec()),
                None => self.records.remove(key),
            };
        }
    }

    fn restore(&self, config: &Rc<ConsumerGroupConfig>, now: Now) -> ConsumerGroup {
        let mut group = ConsumerGroup::new(Rc::from("g"), Rc::clone(config), false, now);
        for (key, value) in &self.records {
            let decoded = GroupKey::decode(key).expect("our own key");
            group.replay(decoded, Some(value)).expect("our own value");
        }
        group.finish_replay(now);
        group
    }
}

/// Formats the type and member ID of each record.
fn show_records(records: &Records) -> String {
    let one = |(key, value): (&[u8], Option<&[u8]>)| {
        let decoded = GroupKey::decode(key).expect("our own key");
        let name = match decoded {
            GroupKey::ConsumerGroup { .. } => "group".to_owned(),
            GroupKey::Target { .. } => "target".to_owned(),
            GroupKey::Member { member, .. } => format!("member {member}"),
            GroupKey::TargetMember { member, .. } => format!("target {member}"),
            GroupKey::CurrentMember { member, .. } => format!("current {member}"),
            other => format!("{other:?}"),
        };
        if value.is_some() { name } else { format!("no {name}") }
    };
    records.each().map(one).collect::<Vec<_>>().join(", ")
}

fn config() -> ConsumerGroupConfig {
    ConsumerGroupConfig {
        session_timeout: Duration::from_secs(45),
        heartbeat_interval: Duration::from_secs(5),
        size_max: 1000,
        cost_max: 100_000,
        assignors: vec![Assignor::Uniform, Assignor::Range],
    }
}

/// The group under test, with its clock, topic metadata and log.
struct ScenarioRunner {
    config: Rc<ConsumerGroupConfig>,
    group: ConsumerGroup,
    topics: TestTopics,
    at: Duration,
    waiters: BTreeMap<WaiterId, String>,
    next_waiter: WaiterId,
    writes: VecDeque<(u64, Records)>,
    slow: bool,
    disk: Disk,
    out: String,
}

impl ScenarioRunner {
    fn new() -> Self {
        let config = Rc::new(config());
        let now = Now { at: Nanos::ZERO, wall_ms: 0 };
        Self {
            group: ConsumerGroup::new(Rc::from("g"), Rc::clone(&config), false, now),
            config,
            topics: TestTopics::default(),
            at: Duration::ZERO,
            waiters: BTreeMap::new(),
            next_waiter: 0,
            writes: VecDeque::new(),
            slow: false,
            disk: Disk::default(),
            out: String::new(),
        }
    }

    fn now(&self) -> Now {
        let wall_ms = i64::try_from(self.at.as_millis()).expect("scenario time fits in an i64");
        Now { at: Nanos::ZERO + self.at, wall_ms }
    }

    fn run(&mut self, words: &[&str]) {
        let [verb, rest @ ..] = words else { return };
        let arg =
            |key: &str| rest.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='));
        let name = rest.first().copied().unwrap_or_default();
        let now = self.now();
        let mut actions = Vec::new();
        match *verb {
            "rules" => {
                let size_max = arg("max").map_or(1000, |max| max.parse().expect("a number"));
                self.config = Rc::new(ConsumerGroupConfig { size_max, ..config() });
                self.group = ConsumerGroup::new(Rc::from("g"), Rc::clone(&self.config), false, now);
            }
            "topic" => {
                let count = arg("partitions").map_or(0, |text| text.parse().expect("a number"));
                let id = arg("id").unwrap_or(name).as_bytes()[0];
                self.topics.set(name, id, count);
            }
            "drop" => self.topics.drop(name),
            "beat" => {
                let epoch = arg("epoch").map_or(0, |text| text.parse().expect("a number"));
                let joins = epoch == 0;
                let text = |key: &str| arg(key).map(Rc::from);
                let topic_names = arg("reads").map(|all| {
                    all.split(',').filter(|one| !one.is_empty()).map(Rc::from).collect()
                });
                let timeout = arg("timeout").map(seconds);
                let regex = arg("regex").filter(|regex| !regex.is_empty());
                let heartbeat = ConsumerHeartbeat {
                    member_id: Rc::from(name),
                    epoch,
                    instance_id: text("static"),
                    rack_id: None,
                    client_id: Rc::from(name),
                    client_host: Rc::from("/h"),
                    rebalance_timeout: timeout.or(joins.then_some(Duration::from_secs(60))),
                    topic_names,
                    topic_regex: text("regex"),
                    regex_matches: regex.and_then(|regex| self.topics.resolve(regex)),
                    assignor: text("assignor"),
                    owned: arg("owns").or(joins.then_some("")).map(TestTopics::read),
                    session_timeout: self.config.session_timeout,
                    heartbeat_interval: self.config.heartbeat_interval,
                };
                self.next_waiter += 1;
                let waiter = self.next_waiter;
                self.waiters.insert(waiter, name.to_owned());
                self.topics.refresh(&mut self.group, now, name);
                if regex.is_some() && heartbeat.regex_matches.is_none() {
                    self.emit(&format!("{name}: InvalidRegularExpression"));
                } else {
                    self.group.heartbeat(now, waiter, heartbeat, &self.topics, &mut actions);
                }
            }
            "join" => {
                let names: Vec<Rc<str>> =
                    arg("reads").unwrap_or_default().split(',').map(Rc::from).collect();
                let owned = arg("owns").map(TestTopics::read);
                let data = match arg("data") {
                    Some(data) => Bytes::copy_from_slice(data.as_bytes()),
                    None => self.topics.subscription(&names, owned.as_ref()),
                };
                let protocols = arg("knows").unwrap_or("range").split(',');
                self.next_waiter += 1;
                let waiter = self.next_waiter;
                self.waiters.insert(waiter, name.to_owned());
                let join = JoinParams {
                    member_id: Rc::from(arg("id").unwrap_or_default()),
                    instance_id: arg("static").map(Rc::from),
                    client_id: Rc::from(name),
                    client_host: Rc::from("/h"),
                    session_timeout: Duration::from_secs(10),
                    rebalance_timeout: Duration::from_secs(60),
                    protocol_type: Rc::from(arg("type").unwrap_or("consumer")),
                    protocols: protocols.map(|one| (Rc::from(one), data.clone())).collect(),
                    new_id: Rc::from(arg("new").unwrap_or(name)),
                    require_known_member_id: arg("v") != Some("3"),
                    supports_skip_assignment: false,
                };
                self.group.join(now, waiter, join, &self.topics, &mut actions);
            }
            "sync" => {
                self.next_waiter += 1;
                let waiter = self.next_waiter;
                self.waiters.insert(waiter, name.to_owned());
                let sync = SyncParams {
                    member_id: Rc::from(name),
                    instance_id: arg("static").map(Rc::from),
                    generation: arg("gen").map_or(0, |text| text.parse().expect("a number")),
                    protocol_type: None,
                    protocol: arg("protocol").map(Rc::from),
                    assignments: Vec::new(),
                };
                self.group.sync(now, waiter, &sync, &self.topics, &mut actions);
            }
            "heartbeat" => {
                let identity = MemberIdentity { member_id: name, instance_id: arg("static") };
                let generation = arg("gen").map_or(0, |text| text.parse().expect("a number"));
                let result = self.group.classic_heartbeat(now, identity, generation);
                self.emit(&format!("{result:?}"));
            }
            "commit" => {
                let epoch = arg("epoch").map_or(-1, |text| text.parse().expect("a number"));
                let id = if name == "-" { "" } else { name };
                let partitions = arg("of").map(TestTopics::read).unwrap_or_default();
                let result = self.group.check_commit(id, epoch, partitions.into_iter().map(Some));
                self.emit(&format!("{:?}", result.err().unwrap_or(ErrorCode::None)));
            }
            "fetch" => {
                let epoch = arg("epoch").map_or(-1, |text| text.parse().expect("a number"));
                let id = (name != "-").then_some(name);
                let result = self.group.check_fetch(id, epoch);
                self.emit(&format!("{:?}", result.err().unwrap_or(ErrorCode::None)));
            }
            "send-away" => {
                let leaving: Vec<(&str, Option<&str>)> = rest
                    .iter()
                    .map(|one| match one.split_once('/') {
                        Some((id, name)) => (id, Some(name)),
                        None => (*one, None),
                    })
                    .collect();
                let result = self.group.remove_members(now, leaving.into_iter(), &mut actions);
                self.emit(&format!("{result:?}"));
            }
            "wait" => self.wait(seconds(name)),
            "disk" => self.slow = name == "slow",
            "written" | "unwritten" => {
                let (write, records) = self.writes.pop_front().expect("something is being written");
                let outcome = if *verb == "written" {
                    self.disk.apply(&records);
                    Ok(())
                } else {
                    Err(ErrorCode::CoordinatorNotAvailable)
                };
                self.group.on_write_complete(now, write, outcome, &mut actions);
            }
            "restart" => {
                self.writes.clear();
                self.waiters.clear();
                self.group = self.disk.restore(&self.config, now);
            }
            other => self.emit(&format!("no such command: {other}")),
        }
        self.report(actions);
        let members: Vec<String> = self
            .group
            .members
            .iter()
            .map(|(id, member)| {
                let revoking = match member.revoking.len() {
                    0 => String::new(),
                    _ => format!("-{{{}}}", TestTopics::show(&member.revoking)),
                };
                let waits = if member.state == MemberState::Waiting { "?" } else { "" };
                let assigned = TestTopics::show(&member.assigned);
                let classic = if member.classic.is_some() { "~" } else { "" };
                format!("{id}{classic}@{}{{{assigned}}}{revoking}{waits}", member.epoch)
            })
            .collect();
        let (state, epoch, target) =
            (self.group.state().name(), self.group.epoch, self.group.target_epoch);
        self.emit(&format!("{state} {epoch}/{target} [{}]", members.join(", ")));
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
            if !actions.is_empty() {
                let at = self.at.as_secs_f64();
                self.emit(&format!("at {at}s:"));
            }
            self.report(actions);
        }
        self.at = until;
    }

    fn report(&mut self, actions: Vec<Action>) {
        let mut actions = VecDeque::from(actions);
        while let Some(action) = actions.pop_front() {
            match action {
                Action::Respond(waiter, reply) => {
                    let client = self.waiters.remove(&waiter);
                    let client = client.unwrap_or_else(|| "DUPLICATE RESPONSE".to_owned());
                    let result = self.show(&reply);
                    self.emit(&format!("{client}{result}"));
                }
                Action::Write(write, records) => {
                    self.emit(&format!("write {}", show_records(&records)));
                    if self.slow {
                        self.writes.push_back((write, records));
                        continue;
                    }
                    self.disk.apply(&records);
                    let mut more = Vec::new();
                    let now = self.now();
                    self.group.on_write_complete(now, write, Ok(()), &mut more);
                    actions.extend(more);
                }
            }
        }
    }

    fn show(&self, reply: &Reply) -> String {
        match reply {
            Reply::Heartbeat(ConsumerHeartbeatResult { code, .. }) if code.is_error() => {
                format!(": {code:?}")
            }
            Reply::Heartbeat(ConsumerHeartbeatResult {
                epoch,
                assignment: Some(assignment),
                ..
            }) => {
                format!(": epoch {epoch} {{{}}}", TestTopics::show(assignment))
            }
            Reply::Heartbeat(ConsumerHeartbeatResult { epoch, assignment: None, .. }) => {
                format!(": epoch {epoch}")
            }
            Reply::Joined(JoinResult { code, member_id, .. }) if code.is_error() => {
                format!(" joined: {code:?} id={member_id}")
            }
            Reply::Joined(joined) => format!(
                " joined: generation {} as {}, {}",
                joined.generation,
                joined.member_id,
                joined.protocol.as_deref().unwrap_or_default()
            ),
            Reply::Synced(SyncResult { code, .. }) if code.is_error() => {
                format!(" synced: {code:?}")
            }
            Reply::Synced(SyncResult { assignment, .. }) => {
                format!(
                    " synced: {{{}}}",
                    TestTopics::show(&self.topics.decode_assignment(assignment))
                )
            }
            Reply::Streams(other) => format!(": {other:?}"),
        }
    }

    fn emit(&mut self, line: &str) {
        writeln!(self.out, "{line}").expect("writing to a String cannot fail");
    }
}

scenarios! {
    ScenarioRunner::new();
    incremental_rebalance
    members_leave
    lost_responses
    static_members_rejoin
    revocation_timeout
    topic_metadata_changes
    regex_subscriptions
    assignor_selection
    offset_requests_validate_member_epoch
    write_failures
    restart_keeps_members
    group_max_size
    mixed_protocol_members
    classic_member_timeouts
    classic_member_errors
    classic_members_need_a_common_protocol
    static_members_change_protocol
}
