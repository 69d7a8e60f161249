//! Randomized tests of a classic group: late, duplicate and stale requests, crashing members, slow
//! or failing writes, and restarts. Invariants are checked after every step.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::*;
use crate::scenario::{Rng, run_count};

const STEPS: usize = 60;
const CLIENTS: usize = 4;

/// A client's view of the group, which may be stale.
#[derive(Clone, Default)]
struct Client {
    id: String,
    generation: i32,
    members: Vec<String>,
    instance_id: Option<String>,
}

#[derive(PartialEq, Clone, Copy)]
enum RequestKind {
    Join(usize),
    Sync(usize),
}

struct Simulation {
    rng: Rng,
    config: Rc<ClassicGroupConfig>,
    group: ClassicGroup,
    at: Duration,
    clients: Vec<Client>,
    pending: BTreeMap<WaiterId, RequestKind>,
    next_waiter: WaiterId,
    next_id: usize,
    /// Records being written, and (in `durable`) the last committed record.
    writing: VecDeque<(u64, Vec<u8>)>,
    durable: Vec<u8>,
    /// The committed assignments, by generation and member ID.
    assignments: BTreeMap<(i32, String), Vec<u8>>,
    leaders: BTreeMap<i32, String>,
    newest: i32,
    seen: BTreeSet<&'static str>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let delay = Duration::from_secs([0, 3][rng.below(2)]);
        let config =
            Rc::new(ClassicGroupConfig { initial_delay: delay, size_max: 3 + rng.below(3) });
        let clients = (0..CLIENTS).map(|number| Client {
            instance_id: (number == 0).then(|| "static".to_owned()),
            ..Client::default()
        });
        Self {
            clients: clients.collect(),
            group: ClassicGroup::new(Rc::clone(&config), Now { at: Nanos::ZERO, wall_ms: 0 }),
            rng,
            config,
            at: Duration::ZERO,
            pending: BTreeMap::new(),
            next_waiter: 0,
            next_id: 0,
            writing: VecDeque::new(),
            durable: Vec::new(),
            assignments: BTreeMap::new(),
            leaders: BTreeMap::new(),
            newest: 0,
            seen: BTreeSet::new(),
        }
    }

    fn now(&self) -> Now {
        Now { at: Nanos::ZERO + self.at, wall_ms: 0 }
    }

    fn register_request(&mut self, request: RequestKind) -> WaiterId {
        self.next_waiter += 1;
        self.pending.insert(self.next_waiter, request);
        self.next_waiter
    }

    fn step(&mut self) {
        let client_index = self.rng.below(CLIENTS);
        let now = self.now();
        let mut out = Vec::new();
        match self.rng.below(13) {
            0..=3 => self.join(client_index, now, &mut out),
            4..=6 => self.sync(client_index, now, &mut out),
            7 => {
                let client = self.clients[client_index].clone();
                let identity = MemberIdentity {
                    member_id: &client.id,
                    instance_id: client.instance_id.as_deref(),
                };
                let code = self.group.heartbeat(now, identity, client.generation);
                if code == ErrorCode::None {
                    assert_eq!(
                        client.generation, self.group.generation,
                        "stale generation accepted"
                    );
                }
            }
            8 => {
                let client = &self.clients[client_index];
                let member_id = Rc::from(client.id.as_str());
                let leaving = LeavingMember { member_id, instance_id: None };
                self.group.leave(now, &[leaving], &mut out);
            }
            9 | 10 => self.complete_write(now, &mut out),
            11 => {
                let time = Duration::from_millis([10, 1_000, 4_000, 11_000][self.rng.below(4)]);
                self.wait(time);
            }
            _ if self.rng.one_in(6) => self.restart(),
            // The client loses all state, as if its process had been killed.
            _ => {
                let instance_id = self.clients[client_index].instance_id.clone();
                self.clients[client_index] = Client { instance_id, ..Client::default() };
            }
        }
        self.handle_actions(out);
        self.check();
    }

    fn join(&mut self, client_index: usize, now: Now, out: &mut Vec<Action>) {
        let waiter = self.register_request(RequestKind::Join(client_index));
        self.next_id += 1;
        let client = &self.clients[client_index];
        let mut protocols = vec![(Rc::from("range"), Bytes::from(vec![self.rng.below(2) as u8]))];
        if self.rng.one_in(3) {
            protocols.insert(0, (Rc::from("sticky"), Bytes::new()));
        }
        let join = JoinParams {
            member_id: Rc::from(client.id.as_str()),
            instance_id: client.instance_id.as_deref().map(Rc::from),
            client_id: Rc::from("c"),
            client_host: Rc::from("/h"),
            session_timeout: Duration::from_secs(10),
            rebalance_timeout: Duration::from_secs(20),
            protocol_type: Rc::from("consumer"),
            protocols,
            new_id: Rc::from(format!("m{}", self.next_id)),
            require_known_member_id: client_index.is_multiple_of(2),
            supports_skip_assignment: client_index < 2,
        };
        self.group.join(now, waiter, join, out);
    }

    fn sync(&mut self, client_index: usize, now: Now, out: &mut Vec<Action>) {
        let waiter = self.register_request(RequestKind::Sync(client_index));
        let client = self.clients[client_index].clone();
        let sync = SyncParams {
            member_id: Rc::from(client.id.as_str()),
            instance_id: client.instance_id.as_deref().map(Rc::from),
            generation: client.generation,
            protocol_type: None,
            protocol: None,
            assignments: client
                .members
                .iter()
                .map(|id| (Rc::from(id.as_str()), Bytes::from(format!("{waiter}:{id}"))))
                .collect(),
        };
        self.group.sync(now, waiter, sync, out);
    }

    /// Completes the oldest pending write, successfully or with an error.
    fn complete_write(&mut self, now: Now, out: &mut Vec<Action>) {
        let Some((write, value)) = self.writing.pop_front() else { return };
        if self.rng.one_in(8) {
            self.seen.insert("a write fails");
            self.group.on_write_complete(now, write, Err(ErrorCode::NotCoordinator), out);
            return;
        }
        let read = GroupMetadataValue::read(&value).expect("our own record");
        for member in &read.members {
            let key = (read.generation, member.member_id.to_owned());
            self.assignments.insert(key, member.assignment.to_vec());
        }
        self.durable = value;
        self.group.on_write_complete(now, write, Ok(()), out);
    }

    /// Simulates a coordinator restart: the group is restored from the last committed record.
    fn restart(&mut self) {
        self.seen.insert("a restart");
        self.pending.clear();
        self.writing.clear();
        let now = self.now();
        self.group = if self.durable.is_empty() {
            ClassicGroup::new(Rc::clone(&self.config), now)
        } else {
            let value = GroupMetadataValue::read(&self.durable).expect("our own record");
            ClassicGroup::restore(Rc::clone(&self.config), &value, now)
        };
        // Generation IDs that were never committed may be reused.
        self.newest = self.group.generation;
        self.leaders.retain(|generation, _| *generation <= self.group.generation);
        let newest = self.newest;
        self.assignments.retain(|(generation, _), _| *generation <= newest);
        for client in &mut self.clients {
            if client.generation > newest {
                *client = Client { instance_id: client.instance_id.clone(), ..Client::default() };
            }
        }
    }

    fn wait(&mut self, time: Duration) {
        let until = self.at + time;
        while Duration::from_nanos(self.group.wake_at().get()) <= until {
            self.at = self.at.max(Duration::from_nanos(self.group.wake_at().get()));
            let mut out = Vec::new();
            let now = self.now();
            self.group.tick(now, &mut out);
            assert!(self.group.wake_at() > now.at, "tick did not advance the deadline");
            self.handle_actions(out);
            self.check();
        }
        self.at = until;
    }

    fn handle_actions(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Write(write, value) => self.writing.push_back((write, value)),
                Action::Joined(waiter, result) => {
                    let request = self.pending.remove(&waiter).expect("one response per request");
                    let RequestKind::Join(client_index) = request else {
                        assert!(
                            matches!(request, RequestKind::Join(_)),
                            "JoinGroup response to a sync"
                        );
                        continue;
                    };
                    let client = &mut self.clients[client_index];
                    if result.code == ErrorCode::MemberIdRequired {
                        client.id = result.member_id;
                    } else if result.code.is_error() {
                        client.id = String::new();
                    } else {
                        assert!(result.generation >= self.newest, "generation decreased");
                        self.newest = result.generation;
                        if !result.members.is_empty() && !result.skip_assignment {
                            let leader = self
                                .leaders
                                .entry(result.generation)
                                .or_insert(result.member_id.clone());
                            assert_eq!(*leader, result.member_id, "two leaders in one generation");
                            self.seen.insert("a leader");
                        }
                        client.generation = result.generation;
                        client.members = result.members.into_iter().map(|(id, ..)| id).collect();
                        client.id = result.member_id;
                    }
                }
                Action::Synced(waiter, result) => {
                    let request = self.pending.remove(&waiter).expect("one response per request");
                    assert!(
                        matches!(request, RequestKind::Sync(_)),
                        "SyncGroup response to a join"
                    );
                    if !result.code.is_error() {
                        self.seen.insert("an assignment");
                        let generation = self.group.generation;
                        let on_disk = self.assignments.iter().any(|((of, _), assignment)| {
                            *of == generation && *assignment == result.assignment[..]
                        });
                        assert!(on_disk, "an assignment was sent before it was committed");
                    }
                }
            }
        }
    }

    fn check(&self) {
        let group = &self.group;
        match group.state {
            ClassicGroupState::Empty => {
                assert!(group.members.is_empty(), "an empty group has members");
            }
            ClassicGroupState::PreparingRebalance => {
                assert!(group.join_deadline.is_some(), "no join deadline");
            }
            ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable => {
                assert!(!group.members.is_empty(), "{:?} without members", group.state);
                let leader = group.leader.as_ref().expect("the group has a leader");
                assert!(group.members.contains_key(leader), "the leader is not a member");
                let protocol = group.protocol.as_ref().expect("a protocol was chosen");
                let known = group.members.values().all(|member| member.supports(protocol));
                assert!(known, "a member does not support the selected protocol");
                let joining = group.members.values().any(|member| member.joining.is_some());
                assert!(!joining, "a JoinGroup is pending after the join phase");
            }
        }
        if group.state == ClassicGroupState::Stable {
            let syncing = group.members.values().any(|member| member.syncing.is_some());
            assert!(!syncing, "a SyncGroup is pending in a stable group");
        }
        let waiting = group.members.values();
        let waiting = waiting.flat_map(|member| member.joining.into_iter().chain(member.syncing));
        let replaced = group.writes.values().filter_map(|writing| match writing {
            PendingWrite::Replaced { waiter, .. } => Some(*waiter),
            PendingWrite::Assignments { .. } | PendingWrite::Nothing => None,
        });
        let mut waiting: Vec<WaiterId> = waiting.chain(replaced).collect();
        waiting.sort_unstable();
        let pending: Vec<WaiterId> = self.pending.keys().copied().collect();
        assert_eq!(pending, waiting, "a pending request was lost");
        // During a rebalance the group may still list departed members, and static members may be
        // absent.
        let is_counted = |member: &&Member| member.instance_id.is_none() || member.has_synced;
        let counted = match group.state {
            ClassicGroupState::CompletingRebalance => {
                group.members.values().filter(is_counted).count()
            }
            ClassicGroupState::Empty
            | ClassicGroupState::PreparingRebalance
            | ClassicGroupState::Stable => group.members.len() / 2,
        };
        assert!(counted <= self.config.size_max, "too many members");
        for (name, id) in &group.static_members {
            let member = group.members.get(id).expect("every instance ID maps to a member");
            assert_eq!(member.instance_id.as_ref(), Some(name));
        }
        assert!(group.wake_at <= group.next_deadline(), "wake_at is later than the next deadline");
    }

    /// Drains all writes and timeouts, then checks that every request got a response.
    fn end(&mut self) {
        while !self.writing.is_empty() {
            let now = self.now();
            let mut out = Vec::new();
            self.complete_write(now, &mut out);
            self.handle_actions(out);
            self.check();
        }
        for _ in 0..4 {
            self.wait(Duration::from_secs(400));
            while !self.writing.is_empty() {
                let now = self.now();
                let mut out = Vec::new();
                self.complete_write(now, &mut out);
                self.handle_actions(out);
            }
        }
        assert!(self.pending.is_empty(), "a request never got a response");
        assert_eq!(self.group.state, ClassicGroupState::Empty, "inactive members did not expire");
    }
}

#[test]
fn invariants_hold_under_random_events() {
    let mut seen = BTreeSet::new();
    for seed in 1..=run_count(2_000, 100_000) {
        let outcome = std::panic::catch_unwind(|| {
            let mut simulation = Simulation::new(seed);
            for _ in 0..STEPS {
                simulation.step();
            }
            simulation.end();
            simulation.seen
        });
        assert!(outcome.is_ok(), "seed {seed} failed; see the panic above");
        seen.extend(outcome.unwrap_or_default());
    }
    // Check that the runs covered all of these events.
    let expected = ["a leader", "a restart", "a write fails", "an assignment"];
    assert_eq!(seen.into_iter().collect::<Vec<_>>(), expected);
}
