//! Randomized tests of a consumer group: lost requests and responses, members that crash or revoke
//! slowly, topics that are created and deleted, slow or failing writes, and restarts. Invariants
//! are checked after every step. Once the faults stop, every partition must be assigned.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::*;
use crate::scenario::{Rng, run_count};

const STEPS: usize = 80;
const CLIENTS: usize = 5;
const TOPICS: [&str; 3] = ["a", "b", "c"];

/// A model of a real client. It has one request in flight at a time, and consumes a partition from
/// its assignment until it reports the revocation.
#[derive(Default)]
struct Client {
    id: String,
    epoch: i32,
    instance_id: Option<String>,
    names: Vec<Rc<str>>,
    topic_regex: Option<Rc<str>>,
    consuming: Partitions,
    /// The last assignment that the client received.
    assigned: Partitions,
    /// The ID of the client's in-flight request.
    pending: Option<WaiterId>,
    /// The last request failed or got no response, so the next heartbeat must be a full request.
    send_full: bool,
    /// The in-flight request is a full request.
    is_full: bool,
    /// Set if the client uses the classic protocol.
    classic: Option<ClassicClient>,
}

/// The state of a client that uses the classic protocol.
#[derive(Debug, Default, Clone, Copy)]
struct ClassicClient {
    /// The client keeps its partitions while it rejoins, and revokes only those it loses.
    cooperative: bool,
    joins: bool,
    syncs: bool,
}

impl Client {
    /// Resets the client after it was fenced or removed from the group.
    fn reset(&mut self) {
        self.epoch = 0;
        self.consuming.clear();
        self.assigned.clear();
        self.send_full = true;
        if let Some(classic) = &mut self.classic {
            (classic.joins, classic.syncs) = (true, false);
        }
    }
}

struct Simulation {
    rng: Rng,
    config: Rc<ConsumerGroupConfig>,
    group: ConsumerGroup,
    topics: TestTopics,
    at: Duration,
    clients: Vec<Client>,
    pending: BTreeMap<WaiterId, usize>,
    next_waiter: WaiterId,
    next_id: usize,
    /// Records being written, and (in `disk`) the committed records.
    writing: VecDeque<(u64, Records)>,
    disk: Disk,
    seen: BTreeSet<&'static str>,
    trace: String,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let config =
            Rc::new(ConsumerGroupConfig { size_max: CLIENTS + rng.below(3) * CLIENTS, ..config() });
        let mut topics = TestTopics::default();
        for topic in TOPICS {
            topics.set(topic, topic.as_bytes()[0], 1 + rng.below(5) as u32);
        }
        let now = Now { at: Nanos::ZERO, wall_ms: 0 };
        let mut simulation = Self {
            clients: Vec::new(),
            group: ConsumerGroup::new(Rc::from("g"), Rc::clone(&config), false, now),
            topics,
            rng,
            config,
            at: Duration::ZERO,
            pending: BTreeMap::new(),
            next_waiter: 0,
            next_id: 0,
            writing: VecDeque::new(),
            disk: Disk::default(),
            seen: BTreeSet::new(),
            trace: String::new(),
        };
        for number in 0..CLIENTS {
            let instance_id = (number < 2).then(|| format!("static-{number}"));
            let mut client = Client { instance_id, ..Client::default() };
            client.id = simulation.new_id();
            simulation.clients.push(client);
            simulation.choose_protocol(number);
            simulation.subscribe(number);
        }
        simulation
    }

    fn new_id(&mut self) -> String {
        self.next_id += 1;
        format!("m{}", self.next_id)
    }

    /// Only consumer-protocol heartbeats detect new topics, so client 0 always uses that protocol.
    fn choose_protocol(&mut self, client_index: usize) {
        let is_classic = client_index > 0 && self.rng.one_in(2);
        let cooperative = self.rng.one_in(2);
        self.clients[client_index].classic =
            is_classic.then_some(ClassicClient { cooperative, joins: true, syncs: false });
    }

    fn subscribe(&mut self, client_index: usize) {
        let rng = &mut self.rng;
        let names = TOPICS.iter().filter(|_| rng.below(3) > 0).map(|name| Rc::from(*name));
        let names = names.collect();
        let client = &mut self.clients[client_index];
        client.names = names;
        client.topic_regex =
            if self.rng.one_in(4) { Some(Rc::from("[ab]")) } else { Some(Rc::from("")) };
        client.send_full = true;
        if let Some(classic) = &mut client.classic {
            client.topic_regex = Some(Rc::from(""));
            (classic.joins, classic.syncs) = (true, false);
        }
        // An in-flight request does not include the new subscription.
        client.is_full = false;
    }

    fn now(&self) -> Now {
        Now { at: Nanos::ZERO + self.at, wall_ms: 0 }
    }

    fn step(&mut self) {
        let client_index = self.rng.below(CLIENTS);
        match self.rng.below(20) {
            0..=8 => self.send_heartbeat(client_index, true),
            9..=11 => self.apply_assignment(client_index),
            12..=14 => self.complete_write(true),
            15 => {
                let time = Duration::from_secs([1, 4, 11, 46][self.rng.below(4)]);
                self.wait(time);
            }
            16 => match self.rng.below(3) {
                0 => self.leave(client_index),
                1 => {
                    // The client crashes and a new process replaces it.
                    self.seen.insert("a client dies");
                    self.clients[client_index].id = self.new_id();
                    self.choose_protocol(client_index);
                    self.clients[client_index].reset();
                    self.subscribe(client_index);
                    self.clients[client_index].pending = None;
                }
                _ => self.subscribe(client_index),
            },
            17 => {
                let topic = TOPICS[self.rng.below(3)];
                match self.topics.topics.get(topic).copied() {
                    Some(_) if self.rng.one_in(3) => self.topics.drop(topic),
                    Some((id, count)) => self.topics.set(topic, id.get()[0], count + 1),
                    None => self.topics.set(topic, topic.as_bytes()[0] - 32, 2),
                }
            }
            18 if self.rng.one_in(4) => self.restart(),
            _ => {
                // The client abandons its request and ignores any late response.
                let client = &mut self.clients[client_index];
                if client.pending.take().is_some() {
                    client.send_full = true;
                }
            }
        }
        self.check();
    }

    fn send_heartbeat(&mut self, client_index: usize, may_lose: bool) {
        if self.clients[client_index].pending.is_some() {
            return;
        }
        if let Some(classic) = self.clients[client_index].classic {
            self.send_classic_request(client_index, classic, may_lose);
            return;
        }
        let now = self.now();
        self.next_waiter += 1;
        let waiter = self.next_waiter;
        let client = &mut self.clients[client_index];
        client.pending = Some(waiter);
        let joins = client.epoch == 0;
        let all = joins || client.send_full || self.rng.one_in(4);
        // Like the Java client, report owned partitions only after applying the whole assignment.
        let is_settled = client.consuming == client.assigned;
        let sends_owned = joins || is_settled && (all || self.rng.one_in(2));
        client.is_full = all && sends_owned;
        let heartbeat = ConsumerHeartbeat {
            member_id: Rc::from(client.id.as_str()),
            epoch: client.epoch,
            instance_id: client.instance_id.as_deref().map(Rc::from),
            rack_id: None,
            client_id: Rc::from("c"),
            client_host: Rc::from("/h"),
            rebalance_timeout: all.then_some(Duration::from_secs(30)),
            topic_names: all.then(|| client.names.clone()),
            topic_regex: client.topic_regex.clone().filter(|_| all),
            regex_matches: client
                .topic_regex
                .as_deref()
                .filter(|it| all && !it.is_empty())
                .and_then(|it| self.topics.resolve(it)),
            assignor: None,
            owned: sends_owned.then(|| client.consuming.clone()),
            session_timeout: self.config.session_timeout,
            heartbeat_interval: self.config.heartbeat_interval,
        };
        if may_lose && self.rng.one_in(12) {
            self.seen.insert("a request is lost");
            return;
        }
        self.pending.insert(waiter, client_index);
        let mut out = Vec::new();
        let member_id = Rc::clone(&heartbeat.member_id);
        self.group.heartbeat(now, waiter, heartbeat, &self.topics, &mut out);
        self.topics.refresh(&mut self.group, now, &member_id);
        self.handle_actions(out, may_lose);
    }

    /// Sends a classic client's next request: JoinGroup, SyncGroup or Heartbeat.
    fn send_classic_request(
        &mut self,
        client_index: usize,
        classic: ClassicClient,
        may_lose: bool,
    ) {
        let now = self.now();
        self.next_waiter += 1;
        let waiter = self.next_waiter;
        let new_id = if self.clients[client_index].instance_id.is_some() {
            self.new_id()
        } else {
            String::new()
        };
        let client = &mut self.clients[client_index];
        let instance_id: Option<Rc<str>> = client.instance_id.as_deref().map(Rc::from);
        let mut out = Vec::new();
        if classic.joins && !classic.cooperative {
            client.consuming.clear();
        }
        if may_lose && self.rng.one_in(12) {
            self.seen.insert("a request is lost");
            if classic.joins || classic.syncs {
                client.pending = Some(waiter);
            }
            return;
        }
        if classic.joins {
            let owned = classic.cooperative.then_some(&client.consuming);
            let data = self.topics.subscription(&client.names, owned);
            let is_new = client.epoch == 0 && client.instance_id.is_some();
            let id = if is_new { "" } else { client.id.as_str() };
            let join = JoinParams {
                member_id: Rc::from(id),
                instance_id,
                client_id: Rc::from("c"),
                client_host: Rc::from("/h"),
                session_timeout: Duration::from_secs(45),
                rebalance_timeout: Duration::from_secs(30),
                protocol_type: Rc::from("consumer"),
                protocols: vec![(Rc::from("range"), data)],
                new_id: Rc::from(new_id),
                require_known_member_id: true,
                supports_skip_assignment: false,
            };
            client.pending = Some(waiter);
            self.pending.insert(waiter, client_index);
            self.group.join(now, waiter, join, &self.topics, &mut out);
        } else if classic.syncs {
            let sync = SyncParams {
                member_id: Rc::from(client.id.as_str()),
                instance_id,
                generation: client.epoch,
                protocol_type: None,
                protocol: None,
                assignments: Vec::new(),
            };
            client.pending = Some(waiter);
            self.pending.insert(waiter, client_index);
            self.group.sync(now, waiter, &sync, &self.topics, &mut out);
        } else {
            let identity = MemberIdentity {
                member_id: &client.id,
                instance_id: client.instance_id.as_deref(),
            };
            let result = self.group.classic_heartbeat(now, identity, client.epoch);
            self.seen.insert(result.name());
            match result {
                ErrorCode::None => {}
                ErrorCode::RebalanceInProgress => {
                    let classic = ClassicClient { joins: true, syncs: false, ..classic };
                    self.clients[client_index].classic = Some(classic);
                }
                _ => self.clients[client_index].reset(),
            }
        }
        self.handle_actions(out, may_lose);
    }

    /// Handles a classic client's JoinGroup or SyncGroup response.
    fn handle_classic_response(&mut self, client_index: usize, reply: Reply) {
        let client = &mut self.clients[client_index];
        let Some(classic) = &mut client.classic else { return };
        match reply {
            Reply::Joined(joined) => match joined.code {
                ErrorCode::None => {
                    client.id = joined.member_id;
                    client.epoch = joined.generation;
                    (classic.joins, classic.syncs) = (false, true);
                }
                ErrorCode::MemberIdRequired => client.id = joined.member_id,
                ErrorCode::NotCoordinator => {}
                _ => client.reset(),
            },
            Reply::Synced(synced) => match synced.code {
                ErrorCode::None => {
                    client.assigned = self.topics.decode_assignment(&synced.assignment);
                    let must_revoke = !client.consuming.is_subset(&client.assigned);
                    if must_revoke {
                        self.seen.insert("a classic client gives up");
                    }
                    client.consuming = client.assigned.clone();
                    (classic.joins, classic.syncs) = (must_revoke, false);
                    client.send_full = false;
                }
                ErrorCode::RebalanceInProgress | ErrorCode::NotCoordinator => {
                    (classic.joins, classic.syncs) = (true, false);
                }
                _ => client.reset(),
            },
            Reply::Heartbeat(_) | Reply::Streams(_) => {
                unreachable!("heartbeat response to a classic client")
            }
        }
    }

    /// Makes a client leave the group. A static member may leave temporarily.
    fn leave(&mut self, client_index: usize) {
        let now = self.now();
        let id = self.new_id();
        let client = &mut self.clients[client_index];
        if client.epoch <= 0 {
            return;
        }
        if client.classic.is_some() {
            let left = std::mem::replace(&mut client.id, id);
            client.pending = None;
            self.choose_protocol(client_index);
            self.clients[client_index].reset();
            self.subscribe(client_index);
            self.seen.insert("a classic client leaves");
            let mut out = Vec::new();
            self.group.remove_members(now, std::iter::once((left.as_str(), None)), &mut out);
            self.handle_actions(out, true);
            return;
        }
        let temporarily = client.instance_id.is_some() && self.rng.one_in(2);
        let heartbeat = ConsumerHeartbeat {
            member_id: Rc::from(client.id.as_str()),
            epoch: if temporarily { LEAVE_GROUP_STATIC_EPOCH } else { LEAVE_GROUP_EPOCH },
            instance_id: client.instance_id.as_deref().map(Rc::from),
            rack_id: None,
            client_id: Rc::from("c"),
            client_host: Rc::from("/h"),
            rebalance_timeout: None,
            topic_names: None,
            topic_regex: None,
            regex_matches: None,
            assignor: None,
            owned: None,
            session_timeout: self.config.session_timeout,
            heartbeat_interval: self.config.heartbeat_interval,
        };
        client.id = id;
        client.pending = None;
        self.choose_protocol(client_index);
        self.clients[client_index].reset();
        self.subscribe(client_index);
        self.seen.insert(if temporarily { "a client is restarting" } else { "a client leaves" });
        self.next_waiter += 1;
        let waiter = self.next_waiter;
        self.pending.insert(waiter, client_index);
        let mut out = Vec::new();
        self.group.heartbeat(now, waiter, heartbeat, &self.topics, &mut out);
        self.handle_actions(out, true);
    }

    /// Revokes the partitions that the client lost. If there are none, starts consuming the new
    /// assignment.
    fn apply_assignment(&mut self, client_index: usize) {
        let client = &mut self.clients[client_index];
        if client.classic.is_some() {
            return;
        }
        let retained: Partitions = &client.consuming & &client.assigned;
        if retained.len() < client.consuming.len() {
            client.consuming = retained;
            self.seen.insert("a client gives up");
        } else {
            client.consuming = client.assigned.clone();
        }
    }

    /// Completes the oldest pending write, successfully or with an error.
    fn complete_write(&mut self, may_fail: bool) {
        let Some((write, records)) = self.writing.pop_front() else { return };
        let now = self.now();
        let mut out = Vec::new();
        if may_fail && self.rng.one_in(8) {
            self.seen.insert("write fails");
            self.group.on_write_complete(now, write, Err(ErrorCode::NotCoordinator), &mut out);
        } else {
            self.disk.apply(&records);
            self.group.on_write_complete(now, write, Ok(()), &mut out);
        }
        self.handle_actions(out, may_fail);
    }

    /// Simulates a coordinator restart. A pending write may or may not have been committed.
    fn restart(&mut self) {
        self.seen.insert("a restart");
        for (_, records) in std::mem::take(&mut self.writing) {
            if self.rng.one_in(2) {
                self.disk.apply(&records);
            }
        }
        self.pending.clear();
        for client in &mut self.clients {
            client.send_full |= client.pending.take().is_some();
        }
        let now = self.now();
        self.group = self.disk.restore(&self.config, now);
    }

    fn wait(&mut self, time: Duration) {
        let until = self.at + time;
        while Duration::from_nanos(self.group.wake_at().get()) <= until {
            self.at = self.at.max(Duration::from_nanos(self.group.wake_at().get()));
            let mut out = Vec::new();
            let now = self.now();
            self.group.tick(now, &mut out);
            assert!(self.group.wake_at() > now.at, "tick did not advance the deadline");
            self.handle_actions(out, true);
            self.check();
        }
        self.at = until;
    }

    fn handle_actions(&mut self, actions: Vec<Action>, may_lose: bool) {
        for action in actions {
            match action {
                Action::Write(write, records) => {
                    assert!(self.writing.is_empty(), "two writes at once");
                    self.writing.push_back((write, records));
                }
                Action::Respond(waiter, reply) => {
                    writeln!(self.trace, "{waiter} {reply:?}")
                        .expect("writing to a String cannot fail");
                    let client_index =
                        self.pending.remove(&waiter).expect("one response per request");
                    let client = &mut self.clients[client_index];
                    if client.pending != Some(waiter) {
                        continue;
                    }
                    if may_lose && self.rng.one_in(8) {
                        self.seen.insert("response is lost");
                        continue;
                    }
                    client.pending = None;
                    let result = match reply {
                        Reply::Heartbeat(result) => result,
                        other => {
                            self.handle_classic_response(client_index, other);
                            continue;
                        }
                    };
                    self.seen.insert(result.code.name());
                    match result.code {
                        ErrorCode::None => {
                            assert!(result.epoch >= client.epoch, "member epoch decreased");
                            assert_eq!(result.member_id, client.id);
                            client.epoch = result.epoch;
                            client.send_full &= !client.is_full;
                            if let Some(assignment) = result.assignment {
                                client.assigned = assignment;
                            }
                        }
                        ErrorCode::FencedMemberEpoch
                        | ErrorCode::UnknownMemberId
                        | ErrorCode::UnreleasedInstanceId
                        | ErrorCode::FencedInstanceId
                        | ErrorCode::GroupMaxSizeReached => client.reset(),
                        _ => client.send_full = true,
                    }
                }
            }
        }
    }

    fn check(&self) {
        let group = &self.group;
        let mut owners = BTreeMap::new();
        let mut targets = BTreeSet::new();
        for (id, member) in &group.members {
            for partition in member.assigned.iter().chain(&member.revoking) {
                let other = owners.insert(*partition, Rc::clone(id));
                assert_eq!(other, None, "two members own {partition}");
            }
            for partition in &member.target {
                assert!(targets.insert(*partition), "{partition} is in two target assignments");
            }
            assert!(member.epoch <= group.target_epoch, "a member is ahead of its target");
            assert_eq!(member.state == MemberState::Revoking, !member.revoking.is_empty());
            let watched = member.state == MemberState::Revoking && member.classic.is_none();
            assert_eq!(watched, member.revocation_deadline.is_some());
            if let Some(name) = &member.instance_id {
                assert_eq!(
                    group.static_members.get(name),
                    Some(id),
                    "instance ID maps to another member"
                );
            }
        }
        assert_eq!(owners, group.owners, "owner index does not match the members");
        let names = group.members.values().filter(|member| member.instance_id.is_some()).count();
        assert_eq!(names, group.static_members.len(), "instance ID without a member");
        assert!(group.target_epoch <= group.epoch, "target epoch exceeds group epoch");
        assert!(group.wake_at <= group.next_deadline(), "wake_at is later than the next deadline");
        assert!(group.members.len() <= self.config.size_max, "too many members");
        let waiting = group.waiting.iter().chain(group.writing.iter().flat_map(|one| &one.waiting));
        let mut waiting: Vec<WaiterId> = waiting.map(|(waiter, _)| *waiter).collect();
        waiting.sort_unstable();
        assert_eq!(
            self.pending.keys().copied().collect::<Vec<_>>(),
            waiting,
            "a pending request was lost"
        );
        // The main invariant: no two members of the group consume the same partition.
        let mut readers: BTreeMap<TopicPartition, &str> = BTreeMap::new();
        let members = self
            .clients
            .iter()
            .filter(|client| client.epoch > 0 && group.members.contains_key(client.id.as_str()));
        for client in members {
            for partition in &client.consuming {
                let other = readers.insert(*partition, &client.id);
                assert_eq!(other, None, "{partition} is also consumed by {}", client.id);
            }
        }
    }

    /// Stops injecting faults, then checks that the group becomes stable with every partition
    /// assigned.
    fn end(&mut self) {
        for client in &mut self.clients {
            client.send_full |= client.pending.take().is_some();
        }
        let mut stable_rounds = 0;
        for _ in 0..40 {
            for client_index in 0..CLIENTS {
                self.send_heartbeat(client_index, false);
                while !self.writing.is_empty() {
                    self.complete_write(false);
                }
                self.apply_assignment(client_index);
                self.apply_assignment(client_index);
                self.check();
            }
            self.wait(Duration::from_secs(5));
            while !self.writing.is_empty() {
                self.complete_write(false);
            }
            let is_stable = self.group.state() == ConsumerGroupState::Stable
                && self.group.members.len() == CLIENTS
                && self.clients.iter().all(|client| {
                    client.consuming == client.assigned
                        && !client.send_full
                        && client.classic.is_none_or(|one| !one.joins && !one.syncs)
                        && self.group.members.contains_key(client.id.as_str())
                })
                && self.now().at >= self.group.next_regex_refresh;
            // Stay stable long enough for regular expressions to be resolved against the latest
            // topics.
            stable_rounds = if is_stable { stable_rounds + 1 } else { 0 };
            if stable_rounds == 4 {
                break;
            }
        }
        assert!(self.pending.is_empty(), "a request never got a response");
        assert_eq!(self.group.state(), ConsumerGroupState::Stable, "the group did not stabilize");
        assert_eq!(self.group.members.len(), CLIENTS, "a member is missing or stale");
        let mut wanted = Partitions::new();
        let mut read = Partitions::new();
        for client in &self.clients {
            let has_regex = client.topic_regex.as_deref() == Some("[ab]");
            for (name, (id, count)) in &self.topics.topics {
                if client.names.contains(name) || has_regex && ["a", "b"].contains(&name.as_ref()) {
                    wanted.extend(TestTopics::read(
                        &(0..*count)
                            .map(|index| format!("{}:{index}", char::from(id.get()[0])))
                            .collect::<Vec<_>>()
                            .join(","),
                    ));
                }
            }
            let member = &self.group.members[client.id.as_str()];
            assert_eq!(
                client.consuming, member.target,
                "a client has not reached its target assignment"
            );
            read.extend(&client.consuming);
        }
        assert_eq!(read, wanted, "a subscribed partition has no consumer");
        assert_eq!(self.disk.restore(&self.config, self.now()).owners, self.group.owners);
    }
}

fn run_seed(seed: u64) -> Simulation {
    let mut simulation = Simulation::new(seed);
    for _ in 0..STEPS {
        simulation.step();
    }
    simulation.end();
    simulation
}

#[test]
fn no_partition_has_two_consumers_under_random_events() {
    let mut seen = BTreeSet::new();
    for seed in 1..=run_count(2_000, 100_000) {
        let outcome = std::panic::catch_unwind(|| run_seed(seed).seen);
        assert!(outcome.is_ok(), "seed {seed} failed; see the panic above");
        seen.extend(outcome.unwrap_or_default());
    }
    // Check that the runs covered all of these events.
    let expected = [
        "FENCED_MEMBER_EPOCH",
        "GROUP_MAX_SIZE_REACHED",
        "NONE",
        "NOT_COORDINATOR",
        "REBALANCE_IN_PROGRESS",
        "UNKNOWN_MEMBER_ID",
        "UNRELEASED_INSTANCE_ID",
        "a classic client gives up",
        "a classic client leaves",
        "a client dies",
        "a client gives up",
        "a client is restarting",
        "a client leaves",
        "a request is lost",
        "a restart",
        "response is lost",
        "write fails",
    ];
    assert_eq!(seen.into_iter().collect::<Vec<_>>(), expected);
}

#[test]
fn same_seed_produces_same_trace() {
    for seed in 1..=20 {
        let (one, other) = (run_seed(seed).trace, run_seed(seed).trace);
        assert!(!one.is_empty());
        assert_eq!(one, other, "seed {seed}");
    }
}
