//! A model cluster built from the state machines alone: brokers with disks, the real controller
//! logic, and a network that drops, delays, duplicates and reorders messages.

use std::collections::BTreeMap;
use std::time::Duration;

use coordinator::rules::{Controller, Decision};
use metadata::Image;
use metadata::control::{
    AlterInSync, Command, CommandError, InSyncChange, InSyncState, Lost, Registration, Reply,
};
use metadata::image::Partition;
use metadata::record::{BrokerRecord, BrokerState, PartitionRecord, Record, Resource};
use protocol::{BrokerId, ErrorCode, LeaderEpoch, PartitionIndex, TopicId, TopicPartition};
use runtime::Nanos;

use super::disk::{Disk, Item, offset};
use super::{Coverage, Rng};
use crate::partitions::replicate::follower::{Follower, FollowerAction, LeaderResponse};
use crate::partitions::replicate::leader::{CommittedIsr, IsrRequest, Leader, PeerIdentity};
use crate::partitions::replicate::log_bounds::{FollowerPosition, LogBounds, LogMatch};

const TOPIC: TopicId = TopicId::new([1; 16]);
/// Maximum number of records in one fetch response.
const BATCH: usize = 4;
/// Maximum time that a follower may lag.
const LAG_MAX: Duration = Duration::from_secs(3);

pub(super) enum Role {
    Idle,
    Leads {
        leader: Box<Leader>,
        /// The in-flight ISR request, kept for resending, and the connection it was last sent on.
        request: Option<(IsrRequest, u64)>,
        /// End offsets of the records whose producers are waiting for the commit.
        waiting: Vec<i64>,
    },
    Follows(Follower),
}

/// One replica of a partition.
pub(super) struct Replica {
    pub(super) disk: Disk,
    pub(super) role: Role,
}

pub(super) struct Node {
    pub(super) id: BrokerId,
    pub(super) is_up: bool,
    /// The broker epoch, once registered.
    pub(super) epoch: Option<i64>,
    directory: u8,
    /// The data loss that the broker must report when it registers.
    pub(super) lost: Lost,
    /// Number of metadata records that the broker has applied.
    applied: usize,
    /// Ids of the broker's newest connection to the controller and to other brokers.
    link: u64,
    session: u64,
    pub(super) replicas: Vec<Replica>,
}

#[derive(Clone)]
enum Packet {
    Fetch {
        to: usize,
        part: usize,
        peer: PeerIdentity,
        position: FollowerPosition,
    },
    FetchResponse {
        to: usize,
        part: usize,
        session: u64,
        position: FollowerPosition,
        response: LeaderResponse,
        items: Vec<Item>,
    },
    IsrRequest {
        from: usize,
        epoch: i64,
        link: u64,
        part: usize,
        request: IsrRequest,
    },
    IsrResponse {
        to: usize,
        link: u64,
        part: usize,
        request: IsrRequest,
        state: Result<InSyncState, CommandError>,
    },
}

pub(super) struct Cluster {
    pub(super) rng: Rng,
    pub(super) now: Nanos,
    pub(super) nodes: Vec<Node>,
    pub(super) parts: usize,
    rules: Controller,
    pub(super) image: Image,
    log: Vec<Record>,
    links: BTreeMap<usize, u64>,
    network: Vec<Packet>,
    next_value: u32,
    /// Per partition: offset and value of every acknowledged `acks=all` append.
    pub(super) acked: Vec<Vec<(i64, u32)>>,
    pub(super) coverage: Coverage,
    /// Whether fault injection has stopped.
    pub(super) is_calm: bool,
}

pub(super) fn topic_partition(part: usize) -> TopicPartition {
    let index = PartitionIndex::new(part as i32).expect("few partitions");
    TopicPartition { topic: TOPIC, index }
}

impl Cluster {
    pub(super) fn new(mut rng: Rng) -> Self {
        let (count, parts) = (3 + rng.roll(3), if rng.one_in(4) { 2 } else { 1 });
        let min = 1 + rng.roll(count.min(3));
        let rules = Controller {
            id: 1,
            at_start: BTreeMap::new(),
            partitions_max: 100,
            unreachable: Default::default(),
            leaderless_logs: coordinator::rules::LeaderlessLogs::default(),
        };
        let node = |id: usize| Node {
            id: BrokerId::new(id as i32).expect("a small number"),
            is_up: true,
            epoch: None,
            directory: 0,
            lost: Lost::Nothing,
            applied: 0,
            link: 0,
            session: 0,
            replicas: (0..parts)
                .map(|_| Replica { disk: Disk::default(), role: Role::Idle })
                .collect(),
        };
        let mut cluster = Self {
            rng,
            now: Nanos::ZERO + Duration::from_secs(1),
            nodes: (0..count).map(node).collect(),
            parts,
            rules,
            image: Image::new(),
            log: Vec::new(),
            links: BTreeMap::new(),
            network: Vec::new(),
            next_value: 0,
            acked: vec![Vec::new(); parts],
            coverage: Coverage::default(),
            is_calm: false,
        };
        for node in 0..count {
            cluster.register(node);
            cluster.serve(node);
        }
        let all_brokers: Vec<BrokerId> = cluster.nodes.iter().map(|node| node.id).collect();
        let value = min.to_string();
        let resource = Resource::Topic(TOPIC);
        let mut records = vec![
            Record::TopicCreated { topic: TOPIC, name: "t".to_owned() },
            Record::ConfigSet { resource, key: "min.insync.replicas".to_owned(), value },
        ];
        records.extend((0..parts).map(|part| {
            let mut replicas = all_brokers.clone();
            replicas.rotate_left(part);
            Record::Partition(PartitionRecord {
                topic: TOPIC,
                index: topic_partition(part).index,
                in_sync: replicas.clone(),
                leader: replicas.first().copied(),
                replicas,
                leader_epoch: LeaderEpoch::ZERO,
                partition_epoch: 0,
                eligible: Vec::new(),
                target: Vec::new(),
                adding: Vec::new(),
            })
        }));
        cluster.commit(records);
        cluster
    }

    fn commit(&mut self, records: Vec<Record>) {
        for record in &records {
            match record {
                Record::Partition(it) => super::trace(|| {
                    let PartitionRecord { index, in_sync, eligible, leader, .. } = it;
                    let epochs = (it.leader_epoch.get(), it.partition_epoch);
                    format!(
                        "decided {index}: {leader:?} leads in {epochs:?}, in sync {in_sync:?}, eligible {eligible:?}"
                    )
                }),
                other => super::trace(|| format!("decided {other:?}")),
            }
        }
        self.image.apply_all(&records).expect("the controller's records apply to the image");
        self.log.extend(records);
    }

    fn decide(&mut self, command: Command) -> Reply {
        let seed = self.rng.number();
        let Decision { records, reply } = self.rules.step(command, &self.image, seed);
        self.commit(records);
        reply
    }

    /// Registers a started broker and applies the metadata decided so far.
    pub(super) fn register(&mut self, at: usize) {
        let node = &self.nodes[at];
        let mut directory = [node.directory; 16];
        directory[0] = at as u8 + 1;
        let broker = BrokerRecord {
            broker: node.id,
            directory,
            endpoints: Vec::new(),
            rack: None,
            epoch: 0,
            state: BrokerState::Fenced,
            served: 0,
        };
        let lost = node.lost.clone();
        let last = |part| {
            let assignment = self.assignment(part);
            assignment.in_sync[..] == [node.id] && !assignment.eligible.is_empty()
        };
        let is_known = self.image.topic(TOPIC).is_some();
        if is_known && lost != Lost::Nothing && (0..self.parts).any(last) {
            self.coverage.note("the last in-sync replica had lost records");
        }
        let reply = self.decide(Command::RegisterBroker(Registration { broker, lost }));
        let Reply::Registered(registered) = reply else {
            unreachable!("the reply matches the command")
        };
        let Ok(epoch) = registered else {
            self.coverage.note("a new disk had to wait until the old one was fenced");
            return;
        };
        let node = &mut self.nodes[at];
        (node.epoch, node.lost, node.applied) = (Some(epoch), Lost::Nothing, 0);
        self.links.insert(at, node.link);
        self.apply(at, usize::MAX);
    }

    pub(super) fn serve(&mut self, at: usize) {
        self.set_state(at, BrokerState::Serving);
    }

    pub(super) fn fence(&mut self, at: usize) {
        self.set_state(at, BrokerState::Fenced);
    }

    fn set_state(&mut self, at: usize, state: BrokerState) {
        let broker = self.nodes[at].id;
        let known = self.image.broker(broker).filter(|it| it.state != state);
        let Some(epoch) = known.map(|it| it.epoch) else { return };
        let parts = if self.image.topic(TOPIC).is_some() { 0..self.parts } else { 0..0 };
        let before: Vec<_> = parts.map(|part| self.assignment(part).clone()).collect();
        self.decide(Command::SetBrokerState { broker, epoch, state });
        for (part, before) in before.iter().enumerate() {
            let leader = self.assignment(part).leader;
            if leader.is_some_and(|it| before.eligible.contains(&it)) && before.leader != leader {
                self.coverage.note("an eligible replica led");
            }
        }
    }

    /// The partition's state in the controller's metadata.
    pub(super) fn assignment(&self, part: usize) -> &Partition {
        let TopicPartition { topic, index } = topic_partition(part);
        self.image.partition(topic, index).expect("it was created")
    }

    /// Applies up to `max_count` further metadata records on a broker.
    pub(super) fn apply(&mut self, at: usize, max_count: usize) {
        let from = self.nodes[at].applied;
        let to = self.log.len().min(from.saturating_add(max_count));
        self.nodes[at].applied = to;
        // Only the last record of each partition matters.
        let mut newest = BTreeMap::new();
        for record in &self.log[from..to] {
            if let Record::Partition(record) = record {
                newest.insert(record.index.get() as usize, record.clone());
            }
        }
        for (part, record) in newest {
            self.follow_or_lead(at, part, &record);
        }
    }

    fn follow_or_lead(&mut self, at: usize, part: usize, record: &PartitionRecord) {
        let configured = self.configured_min();
        let node = &mut self.nodes[at];
        let Replica { disk, role } = &mut node.replicas[part];
        let epoch = record.leader_epoch;
        let committed_isr = CommittedIsr {
            replicas: record.replicas.clone(),
            in_sync: record.in_sync.clone(),
            eligible: record.eligible.clone(),
            partition_epoch: record.partition_epoch,
            in_sync_min: Partition::from(record).in_sync_min(configured),
        };
        match (record.leader, &mut *role) {
            (Some(leader), Role::Leads { leader: machine, request, .. })
                if leader == node.id && machine.epoch() == epoch =>
            {
                let before = machine.committed_isr().partition_epoch;
                machine.update_isr(committed_isr);
                if machine.committed_isr().partition_epoch > before {
                    *request = None;
                }
            }
            (Some(leader), _) if leader == node.id => {
                disk.begin_epoch(epoch.get());
                let known = offset(disk.high_watermark);
                let leader = Leader::new(self.now, (leader, epoch), committed_isr, disk, known);
                *role =
                    Role::Leads { leader: Box::new(leader), request: None, waiting: Vec::new() };
            }
            (Some(leader), Role::Follows(follower))
                if follower.leader == leader && follower.epoch == epoch => {}
            (Some(leader), _) => {
                *role = Role::Follows(Follower::new(leader, epoch, offset(disk.high_watermark)));
            }
            (None, _) => *role = Role::Idle,
        }
    }

    /// The partition's effective minimum ISR size.
    pub(super) fn in_sync_min(&self, part: usize) -> usize {
        self.assignment(part).in_sync_min(self.configured_min())
    }

    fn configured_min(&self) -> u32 {
        let topic = self.image.topic(TOPIC).expect("it was created");
        topic.configs["min.insync.replicas"].parse().expect("a number")
    }

    /// Appends a record with `acks=all` on a broker that considers itself the leader.
    pub(super) fn append(&mut self, at: usize, part: usize) {
        let Replica { disk, role } = &mut self.nodes[at].replicas[part];
        let Role::Leads { leader, waiting, .. } = role else { return };
        if !leader.has_min_isr() {
            self.coverage.note("an append was rejected for too few in-sync replicas");
            return;
        }
        self.next_value += 1;
        disk.push(Item { epoch: leader.epoch().get(), value: self.next_value });
        waiting.push(disk.end_offset());
    }

    /// Completes the running sync and starts the next one.
    pub(super) fn sync(&mut self, at: usize, part: usize) {
        let disk = &mut self.nodes[at].replicas[part].disk;
        disk.synced = disk.synced.max(disk.syncing);
        disk.syncing = disk.end_offset();
        self.advance(at, part);
    }

    /// Advances a leader's high watermark and acknowledges the committed appends.
    fn advance(&mut self, at: usize, part: usize) {
        let Replica { disk, role } = &mut self.nodes[at].replicas[part];
        let Role::Leads { leader, waiting, .. } = role else { return };
        if !leader.advance(disk.durable()) {
            return;
        }
        let committed = leader.high_watermark().get();
        if self.rng.one_in(4) {
            disk.high_watermark = committed;
        }
        let (done, left) = waiting.drain(..).partition(|end: &i64| *end <= committed);
        *waiting = left;
        let acked = done.into_iter().map(|end| {
            let item = disk.item(end - 1).expect("the leader has every committed record");
            (end - 1, item.value)
        });
        self.acked[part].extend(acked);
    }

    /// Sends a follower's fetch, which also reports its durable offset.
    pub(super) fn send_fetch(&mut self, at: usize, part: usize) {
        let node = &self.nodes[at];
        let (Some(broker_epoch), Replica { disk, role }) = (node.epoch, &node.replicas[part])
        else {
            return;
        };
        let Role::Follows(follower) = role else { return };
        let peer = PeerIdentity { broker: node.id, broker_epoch, session: node.session };
        let to = follower.leader.get() as usize;
        let position = follower.position(disk);
        self.network.push(Packet::Fetch { to, part, peer, position });
    }

    /// Lets a leader check its ISR and send a change request.
    pub(super) fn check_isr(&mut self, at: usize, part: usize) {
        let node = &mut self.nodes[at];
        let (link, Some(epoch)) = (node.link, node.epoch) else { return };
        let Replica { disk, role } = &mut node.replicas[part];
        let Role::Leads { leader, request, .. } = role else { return };
        if request.is_none() {
            // The leader's view of the other brokers may be stale, so treat every replica as
            // eligible.
            let new_request = leader.next_isr_request(self.now, disk.end(), LAG_MAX, |_| true);
            *request = new_request.map(|request| (request, u64::MAX));
        }
        if let Some((request, sent_over)) =
            request.as_mut().filter(|(_, sent_over)| *sent_over != link)
        {
            *sent_over = link;
            let request = request.clone();
            self.network.push(Packet::IsrRequest { from: at, epoch, link, part, request });
        }
    }

    /// Replaces a broker's connections. Messages sent on the old ones may still arrive, but the
    /// controller ignores an old connection once a newer one has been used.
    pub(super) fn reconnect(&mut self, at: usize) {
        super::trace(|| format!("reconnect {at}"));
        let node = &mut self.nodes[at];
        node.link += 1;
        node.session += 1;
        self.links.insert(at, node.link);
    }

    /// Delivers or drops one random packet.
    pub(super) fn deliver(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let packet = self.network.swap_remove(self.rng.roll(self.network.len()));
        if !self.is_calm {
            if self.rng.one_in(12) {
                return;
            }
            // Controller requests are never duplicated on one connection.
            let may_repeat = matches!(packet, Packet::Fetch { .. } | Packet::FetchResponse { .. });
            if may_repeat && self.rng.one_in(12) {
                self.network.push(packet.clone());
            }
        }
        match packet {
            Packet::Fetch { to, part, peer, position } => {
                self.on_fetch(to, part, peer, &position);
            }
            Packet::FetchResponse { to, part, session, position, response, items } => {
                if self.nodes[to].is_up && self.nodes[to].session == session {
                    self.on_fetch_response(to, part, &position, &response, &items);
                }
            }
            Packet::IsrRequest { from, epoch, link, part, request } => {
                self.on_isr_request(from, epoch, link, part, request);
            }
            Packet::IsrResponse { to, link, part, request, state } => {
                if self.nodes[to].is_up && self.nodes[to].link == link {
                    self.on_isr_response(to, part, &request, state);
                }
            }
        }
    }

    pub(super) fn has_packets(&self) -> bool {
        !self.network.is_empty()
    }

    fn on_fetch(
        &mut self,
        at: usize,
        part: usize,
        peer: PeerIdentity,
        position: &FollowerPosition,
    ) {
        let node = &mut self.nodes[at];
        if !node.is_up {
            return;
        }
        let Replica { disk, role } = &mut node.replicas[part];
        let nothing = |error| LeaderResponse {
            error,
            high_watermark: offset(0),
            log_start: disk.start(),
            diverging_epoch: None,
        };
        let (response, items) = match role {
            Role::Leads { leader, .. } => {
                let log_match = leader.on_follower_fetch(self.now, peer, position, disk);
                let response = LeaderResponse {
                    high_watermark: leader.high_watermark(),
                    ..nothing(ErrorCode::None)
                };
                match log_match {
                    Ok(LogMatch::Matches) => (response, disk.from(position.end.get(), BATCH)),
                    Ok(LogMatch::Diverges { epoch, end }) => {
                        self.coverage.note("two logs diverged");
                        (
                            LeaderResponse { diverging_epoch: Some((epoch, end)), ..response },
                            Vec::new(),
                        )
                    }
                    Ok(LogMatch::OutOfRange) => (nothing(ErrorCode::OffsetOutOfRange), Vec::new()),
                    Err(error) => {
                        self.coverage.note(match error {
                            ErrorCode::FencedLeaderEpoch => {
                                "a follower with an older epoch was rejected"
                            }
                            ErrorCode::UnknownLeaderEpoch => {
                                "a replaced leader was still acting as leader"
                            }
                            _ => "a request from a dead process was rejected",
                        });
                        (nothing(error), Vec::new())
                    }
                }
            }
            Role::Idle | Role::Follows(_) => (nothing(ErrorCode::NotLeaderOrFollower), Vec::new()),
        };
        let (to, session) = (peer.broker.get() as usize, peer.session);
        self.network.push(Packet::FetchResponse {
            to,
            part,
            session,
            position: *position,
            response,
            items,
        });
        self.advance(at, part);
    }

    fn on_fetch_response(
        &mut self,
        at: usize,
        part: usize,
        position: &FollowerPosition,
        response: &LeaderResponse,
        items: &[Item],
    ) {
        let Replica { disk, role } = &mut self.nodes[at].replicas[part];
        let Role::Follows(follower) = role else { return };
        match follower.on_response(position, response, disk) {
            FollowerAction::Append => {
                items.iter().for_each(|item| disk.push(*item));
                follower.update_high_watermark(response, disk);
                let start = response.log_start.get().min(disk.synced);
                if start > disk.start {
                    disk.trim(start);
                }
                if self.rng.one_in(4) {
                    disk.high_watermark = follower.high_watermark().get();
                }
            }
            FollowerAction::Truncate(to) => {
                self.coverage.note("a follower truncated");
                if to.get() < disk.synced {
                    self.coverage.note("a follower truncated what it had on disk");
                }
                disk.truncate(to.get());
            }
            FollowerAction::RestartAt(start) => {
                self.coverage.note("a follower restarted at its leader's log start offset");
                disk.begin_at(start.get());
            }
            FollowerAction::BackOff | FollowerAction::Ignore => return,
        }
        // Fetch again, because more records may be available.
        self.send_fetch(at, part);
    }

    fn on_isr_request(
        &mut self,
        from: usize,
        epoch: i64,
        link: u64,
        part: usize,
        request: IsrRequest,
    ) {
        if self.links[&from] != link {
            self.coverage.note("a request arrived on an abandoned connection");
            return;
        }
        let change = InSyncChange {
            partition: topic_partition(part),
            leader_epoch: request.leader_epoch,
            partition_epoch: request.partition_epoch,
            in_sync: request.in_sync.clone(),
        };
        let broker = self.nodes[from].id;
        let requests = AlterInSync { broker, broker_epoch: epoch, changes: vec![change] };
        let Reply::InSync(mut states) = self.decide(Command::AlterInSync(requests)) else {
            unreachable!("the reply matches the command")
        };
        let state = states.pop().expect("one for each change");
        match &state {
            Ok(_) => self.coverage.note("a leader changed an ISR"),
            Err(api_error) => self.coverage.note(match api_error.code {
                ErrorCode::InvalidUpdateVersion | ErrorCode::FencedLeaderEpoch => {
                    "an ISR request was rejected as stale"
                }
                ErrorCode::IneligibleReplica => "a fenced replica was rejected as ineligible",
                _ => "an ISR request was rejected",
            }),
        }
        self.network.push(Packet::IsrResponse { to: from, link, part, request, state });
    }

    fn on_isr_response(
        &mut self,
        at: usize,
        part: usize,
        request: &IsrRequest,
        state: Result<InSyncState, CommandError>,
    ) {
        let now = self.now;
        let Role::Leads { leader, request: pending, .. } = &mut self.nodes[at].replicas[part].role
        else {
            return;
        };
        if pending.as_ref().is_none_or(|(it, _)| it != request) {
            return;
        }
        *pending = None;
        // An accepted change arrives through the metadata.
        if let Err(api_error) = state {
            leader.on_isr_request_rejected(now, api_error.code);
        }
        self.advance(at, part);
    }

    /// Simulates a power loss on a broker.
    pub(super) fn crash(&mut self, at: usize) {
        super::trace(|| format!("crash {at}"));
        let node = &mut self.nodes[at];
        (node.is_up, node.epoch) = (false, None);
        for replica in &mut node.replicas {
            replica.disk.crash();
            replica.role = Role::Idle;
        }
    }

    /// Restarts a broker, which registers later.
    pub(super) fn start(&mut self, at: usize) {
        super::trace(|| format!("start {at}"));
        self.nodes[at].is_up = true;
        self.reconnect(at);
    }

    /// Replaces a stopped broker's disk with an empty one.
    pub(super) fn wipe(&mut self, at: usize) {
        super::trace(|| format!("wipe {at}"));
        let node = &mut self.nodes[at];
        node.directory += 1;
        node.lost = Lost::Everything;
        for replica in &mut node.replicas {
            replica.disk = Disk::default();
        }
        self.coverage.note("a broker came back with an empty disk");
    }

    /// Removes records from the end of one log of a stopped broker.
    pub(super) fn damage(&mut self, at: usize, part: usize) {
        let node = &mut self.nodes[at];
        if node.lost != Lost::Nothing {
            return;
        }
        super::trace(|| format!("damage {at} {part}"));
        let disk = &mut node.replicas[part].disk;
        let left = self.rng.roll(1 + (disk.end_offset() - disk.start) as usize) as i64;
        disk.truncate(disk.start + left);
        node.lost = Lost::Logs(vec![topic_partition(part)]);
        self.coverage.note("a log lost records that were on its disk");
    }

    /// Deletes a random prefix of the committed records.
    pub(super) fn trim(&mut self, at: usize, part: usize) {
        let Replica { disk, role } = &mut self.nodes[at].replicas[part];
        let Role::Leads { leader, .. } = role else { return };
        let max_count = leader.high_watermark().get().min(disk.synced) - disk.start;
        if max_count > 0 {
            disk.trim(disk.start + 1 + self.rng.roll(max_count as usize) as i64);
        }
    }
}
