//! Scenario tests for classic groups. In a scenario file, a line starting with `>` is a command,
//! and the following lines are its expected output.
//!
//! On a mismatch the whole actual output is printed, so that it can be copied into the file if it
//! is correct.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use protocol::ErrorCode;
use protocol::kafka::group_log::{GroupMetadataValue, GroupValue};
use runtime::Nanos;

use super::*;
use crate::scenario::{scenarios, seconds};

mod random;

/// The group under test, its clock, and the client name of each pending request.
struct ScenarioRunner {
    group: ClassicGroup,
    at: Duration,
    waiters: BTreeMap<WaiterId, String>,
    next_waiter: WaiterId,
    values: BTreeMap<u64, Vec<u8>>,
    newest_value: Option<u64>,
    out: String,
}

impl ScenarioRunner {
    fn new(config: &Rc<ClassicGroupConfig>) -> Self {
        let now = Now { at: Nanos::ZERO, wall_ms: 0 };
        Self {
            group: ClassicGroup::new(Rc::clone(config), now),
            at: Duration::ZERO,
            waiters: BTreeMap::new(),
            next_waiter: 0,
            values: BTreeMap::new(),
            newest_value: None,
            out: String::new(),
        }
    }

    fn now(&self) -> Now {
        let millis = i64::try_from(self.at.as_millis()).expect("scenario time fits in an i64");
        Now { at: Nanos::ZERO + self.at, wall_ms: millis }
    }

    fn new_waiter(&mut self, name: &str) -> WaiterId {
        self.next_waiter += 1;
        self.waiters.insert(self.next_waiter, name.to_owned());
        self.next_waiter
    }

    fn run(&mut self, words: &[&str]) {
        let [verb, rest @ ..] = words else { return };
        let arg =
            |key: &str| rest.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='));
        let name = rest.first().copied().unwrap_or_default();
        let text =
            |key: &str, default: &'static str| -> Rc<str> { Rc::from(arg(key).unwrap_or(default)) };
        let generation: i32 = arg("gen").map_or(0, |text| text.parse().expect("a number"));
        let now = self.now();
        let mut actions = Vec::new();
        match *verb {
            "rules" => {
                let initial_delay = arg("delay").map_or(Duration::from_secs(3), seconds);
                let size_max = arg("max").map_or(1000, |max| max.parse().expect("a number"));
                self.group =
                    ClassicGroup::new(Rc::new(ClassicGroupConfig { initial_delay, size_max }), now);
            }
            "join" => {
                let waiter = self.new_waiter(name);
                let protocols = arg("knows").unwrap_or("range").split(',').map(|one| {
                    let (protocol, data) = one.split_once(':').unwrap_or((one, "-"));
                    (Rc::from(protocol), Bytes::copy_from_slice(data.as_bytes()))
                });
                let version: i16 = arg("v").map_or(9, |text| text.parse().expect("a number"));
                let join = JoinParams {
                    member_id: text("id", ""),
                    instance_id: arg("static").map(Rc::from),
                    client_id: Rc::from(name),
                    client_host: Rc::from("/h"),
                    session_timeout: arg("session").map_or(Duration::from_secs(10), seconds),
                    rebalance_timeout: arg("rebalance").map_or(Duration::from_secs(60), seconds),
                    protocol_type: text("type", "consumer"),
                    protocols: protocols.collect(),
                    new_id: arg("new").map_or_else(|| Rc::from(format!("{name}-1")), Rc::from),
                    require_known_member_id: version >= 4,
                    supports_skip_assignment: version >= 9,
                };
                self.group.join(now, waiter, join, &mut actions);
            }
            "sync" => {
                let waiter = self.new_waiter(name);
                let assignments = arg("shares").into_iter().flat_map(|all| all.split(','));
                let assignments =
                    assignments.filter_map(|one| one.split_once(':')).map(|(id, assignment)| {
                        (Rc::from(id), Bytes::copy_from_slice(assignment.as_bytes()))
                    });
                let sync = SyncParams {
                    member_id: text("id", ""),
                    instance_id: arg("static").map(Rc::from),
                    generation,
                    protocol_type: arg("type").map(Rc::from),
                    protocol: arg("protocol").map(Rc::from),
                    assignments: assignments.collect(),
                };
                self.group.sync(now, waiter, sync, &mut actions);
            }
            "heartbeat" => {
                let identity = MemberIdentity { member_id: name, instance_id: arg("static") };
                let code = self.group.heartbeat(now, identity, generation);
                self.emit(&format!("{code:?}"));
            }
            "commit" => {
                let member_id = if name == "-" { "" } else { name };
                let identity = MemberIdentity { member_id, instance_id: arg("static") };
                let result = self.group.check_commit(now, identity, generation);
                self.emit(&format!("{:?}", result.err().unwrap_or(ErrorCode::None)));
            }
            "leave" => {
                let leaving: Vec<LeavingMember> = rest
                    .iter()
                    .map(|one| {
                        let (id, name) = one.split_once('/').unwrap_or((one, ""));
                        let instance_id = (!name.is_empty()).then(|| Rc::from(name));
                        LeavingMember { member_id: Rc::from(id), instance_id }
                    })
                    .collect();
                let codes = self.group.leave(now, &leaving, &mut actions);
                self.emit(&format!("{codes:?}"));
            }
            "wait" => self.wait(seconds(name)),
            "written" => {
                let write = name.parse().expect("a number");
                self.group.on_write_complete(now, write, Ok(()), &mut actions);
            }
            "unwritten" => {
                let write = name.parse().expect("a number");
                let outcome = Err(ErrorCode::NotCoordinator);
                self.group.on_write_complete(now, write, outcome, &mut actions);
            }
            "restart" => {
                let newest = self.newest_value.and_then(|write| self.values.get(&write));
                let value = newest.expect("something was written");
                let value = GroupMetadataValue::read(value).expect("our own record");
                self.group = ClassicGroup::restore(Rc::clone(&self.group.config), &value, now);
            }
            other => self.emit(&format!("no such command: {other}")),
        }
        self.report(actions);
        let (state, generation) = (self.group.state().name(), self.group.generation);
        let members: Vec<String> = self
            .group
            .members
            .iter()
            .map(|(id, member)| {
                let leads = if self.group.is_leader(id) { "*" } else { "" };
                let waits = match (member.joining, member.syncing) {
                    (Some(_), _) => " joins",
                    (None, Some(_)) => " syncs",
                    (None, None) => "",
                };
                let assignment = String::from_utf8_lossy(&member.assignment);
                let holds = self.group.state == ClassicGroupState::Stable && !assignment.is_empty();
                let assignment = if holds { format!("={assignment}") } else { String::new() };
                format!("{id}{leads}{assignment}{waits}")
            })
            .collect();
        let pending = match self.group.pending.len() {
            0 => String::new(),
            count => format!(" + {count} expected"),
        };
        self.emit(&format!("{state} {generation} [{}]{pending}", members.join(", ")));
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
        for action in actions {
            let line = match action {
                Action::Joined(waiter, result) => {
                    let members: Vec<String> = result
                        .members
                        .iter()
                        .map(|(id, _, data)| format!("{id}:{}", String::from_utf8_lossy(data)))
                        .collect();
                    let client = self.waiters.remove(&waiter);
                    let client = client.unwrap_or_else(|| "DUPLICATE RESPONSE".to_owned());
                    if result.code.is_error() {
                        format!("{client} joined: {:?} id={}", result.code, result.member_id)
                    } else {
                        format!(
                            "{client} joined: generation {} as {}, leader {}, {} [{}]{}",
                            result.generation,
                            result.member_id,
                            result.leader,
                            result.protocol.unwrap_or_default(),
                            members.join(", "),
                            if result.skip_assignment { " skip assignment" } else { "" }
                        )
                    }
                }
                Action::Synced(waiter, result) => {
                    let client = self.waiters.remove(&waiter);
                    let client = client.unwrap_or_else(|| "DUPLICATE RESPONSE".to_owned());
                    if result.code.is_error() {
                        format!("{client} synced: {:?}", result.code)
                    } else {
                        format!("{client} synced: {}", String::from_utf8_lossy(&result.assignment))
                    }
                }
                Action::Write(write, value) => {
                    let read = GroupMetadataValue::read(&value).expect("our own record");
                    let members: Vec<String> = read
                        .members
                        .iter()
                        .map(|one| {
                            let assignment = String::from_utf8_lossy(one.assignment);
                            format!("{}={assignment}", one.member_id)
                        })
                        .collect();
                    let line =
                        format!("write {write}: {} [{}]", read.generation, members.join(", "));
                    self.values.insert(write, value);
                    self.newest_value = Some(write);
                    line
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
    ScenarioRunner::new(&Rc::new(ClassicGroupConfig { initial_delay: Duration::from_secs(3), size_max: 1000 }));
    group_forms_and_distributes_assignment
    members_join_and_leave
    member_session_expires
    static_members_rejoin
    protocols_must_agree
    group_max_size
    write_failures
    sync_timeout
    restart_keeps_members
    offset_commit_validation
    stale_member_ids
    lost_responses
}
