//! One partition's seats: what follows for leader, in-sync set and eligible replicas when a broker or a list changes.
//!
//! Every rule that touches a partition changes its lists as it likes and has them settled here, so the sets always
//! agree: whoever does not serve leaves the in-sync set, unless it is the last member; a reassignment whose replicas are
//! all in sync is completed; the first replica that may lead does; eligible replicas are kept only while nothing can
//! be committed (KIP-966); and where `unclean.leader.election.enable` says so, any replica that lives leads before none does.

use metadata::config::topic_key;
use metadata::image::{Topic, in_sync_min};
use metadata::record::{BrokerState, PartitionRecord, Record};
use protocol::{BrokerId, TopicPartition};

use super::Draft;

/// The config that says how many members an in-sync set must have for anything to be committed.
pub(super) const MIN_IN_SYNC: &str = "min.insync.replicas";
/// The config that prefers a leader that has lost records to none.
pub(super) const UNCLEAN: &str = "unclean.leader.election.enable";

/// A partition to look at, and what its topic's configs say of it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Seat {
    pub(super) id: TopicPartition,
    /// `min.insync.replicas`.
    pub(super) in_sync_min: u32,
    /// `unclean.leader.election.enable`.
    pub(super) unclean: bool,
}

impl Draft<'_> {
    /// What a broker may do; one that is not registered may do nothing.
    pub(super) fn state(&self, broker: BrokerId) -> BrokerState {
        self.image.broker(broker).map_or(BrokerState::Fenced, |broker| broker.state)
    }

    /// Whether a broker leads and follows.
    pub(super) fn serves(&self, broker: BrokerId) -> bool {
        self.state(broker) == BrokerState::Serving
    }

    /// The `min.insync.replicas` of a topic.
    pub(super) fn configured_min(&self, topic: &Topic) -> u32 {
        let key = topic_key(MIN_IN_SYNC).expect("the table of topic configs has it");
        let layers = self.rules.layers(&self.image);
        let (value, _) = layers.topic_value(Some(&topic.configs), key);
        value.trim().parse().unwrap_or(1)
    }

    /// A partition of a topic with what the topic's configs say.
    pub(super) fn seat(&self, id: TopicPartition, topic: &Topic) -> Seat {
        let key = topic_key(UNCLEAN).expect("the table of topic configs has it");
        let layers = self.rules.layers(&self.image);
        let (unclean, _) = layers.topic_value(Some(&topic.configs), key);
        let unclean = unclean.trim().eq_ignore_ascii_case("true");
        Seat { id, in_sync_min: self.configured_min(topic), unclean }
    }

    /// The partitions that `wanted` picks.
    pub(super) fn seats(&self, wanted: impl Fn(&super::Partition) -> bool) -> Vec<Seat> {
        let mut seats = Vec::new();
        for topic in self.image.topics() {
            let picked = topic.indexed().filter(|(_, partition)| wanted(partition));
            let mut picked = picked.map(|(index, _)| TopicPartition { topic: topic.id, index });
            if let Some(first) = picked.next() {
                // Configs are looked up once for all partitions of a topic.
                let first = self.seat(first, topic);
                seats.push(first);
                seats.extend(picked.map(|id| Seat { id, ..first }));
            }
        }
        seats
    }

    /// Changes a partition's lists, settles what follows, and decides the record if anything is different then.
    pub(super) fn reseat(&mut self, seat: Seat, change: impl FnOnce(&mut PartitionRecord)) {
        let id = seat.id;
        let Some(partition) = self.image.partition(id.topic, id.index) else { return };
        let before = partition.to_record(id.topic, id.index);
        let mut after = before.clone();
        change(&mut after);
        settle(&mut after, |broker| self.state(broker), seat);
        if after == before {
            return;
        }
        // A replica that goes ends the epoch too: what it said of its disk must not count if it comes back.
        let goes = before.replicas.iter().any(|broker| !after.replicas.contains(broker));
        if after.leader != before.leader || goes {
            after.leader_epoch =
                before.leader_epoch.next().expect("leaders change less than 2^31 times");
        }
        let epoch = before.partition_epoch.checked_add(1);
        after.partition_epoch = epoch.expect("a partition changes less than 2^31 times");
        self.decide(Record::Partition(after));
    }
}

/// Makes a partition's lists agree. Who was taken out of `in_sync` and misses nothing committed is to stand in
/// `eligible`; whether it stays there is decided here.
fn settle(record: &mut PartitionRecord, state: impl Fn(BrokerId) -> BrokerState, seat: Seat) {
    let configured_min = seat.in_sync_min;
    let serves = |broker: &BrokerId| state(*broker) == BrokerState::Serving;
    if record.in_sync.iter().any(serves) {
        let (staying, leaving) = record.in_sync.drain(..).partition(serves);
        record.in_sync = staying;
        record.eligible.extend::<Vec<BrokerId>>(leaving);
    }
    complete_reassignment(record, configured_min);
    elect(record, &state);
    if record.leader.is_none() && seat.unclean {
        elect_unclean(record, serves);
    }

    let min = in_sync_min(record.replicas.len(), record.adding.len(), configured_min);
    let mut eligible = std::mem::take(&mut record.eligible);
    if record.in_sync.len() < min {
        eligible
            .retain(|broker| record.replicas.contains(broker) && !record.in_sync.contains(broker));
        eligible.sort_unstable();
        eligible.dedup();
        record.eligible = eligible;
    }
}

/// The replicas that are to go do so once all that came are in sync, and the set stays large enough without them.
fn complete_reassignment(record: &mut PartitionRecord, configured_min: u32) {
    if record.target.is_empty() {
        return;
    }
    let stays = |broker: &BrokerId| record.target.contains(broker);
    let kept = record.in_sync.iter().filter(|broker| stays(broker)).count();
    let joined = record.adding.iter().all(|broker| record.in_sync.contains(broker));
    if joined && kept >= in_sync_min(record.target.len(), 0, configured_min) {
        record.replicas = std::mem::take(&mut record.target);
        record.adding.clear();
        let replicas = &record.replicas;
        record.in_sync.retain(|broker| replicas.contains(broker));
    }
}

/// Leaves the leader where it is if it may lead; otherwise the first replica that may.
fn elect(record: &mut PartitionRecord, state: &impl Fn(BrokerId) -> BrokerState) {
    let in_sync = |wanted: BrokerState| {
        let held = record.leader.filter(|leader| record.replicas.contains(leader));
        let candidates = held.iter().chain(&record.replicas);
        let mut may = candidates.filter(|it| record.in_sync.contains(it) && state(**it) == wanted);
        may.next().copied()
    };
    // Who is leaving goes on while nobody else can.
    record.leader = in_sync(BrokerState::Serving).or_else(|| in_sync(BrokerState::Leaving));
    if record.leader.is_some() {
        return;
    }
    let eligible = |broker: &&BrokerId| {
        record.eligible.contains(broker) && state(**broker) == BrokerState::Serving
    };
    if let Some(leader) = record.replicas.iter().find(eligible).copied() {
        record.leader = Some(leader);
        record.eligible.append(&mut record.in_sync);
        record.in_sync = vec![leader];
    }
}

/// Has the first replica that serves lead, whatever it lacks: from here on its log is what was committed, and the others
/// follow it.
fn elect_unclean(record: &mut PartitionRecord, serves: impl Fn(&BrokerId) -> bool) {
    if let Some(winner) = record.replicas.iter().copied().find(|it| serves(it)) {
        record.leader = Some(winner);
        record.in_sync = vec![winner];
        record.eligible.clear();
    }
}
