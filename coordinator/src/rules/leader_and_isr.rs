//! Recomputes a partition's leader, ISR and eligible replicas after a change to a broker or to the
//! partition.
//!
//! Every command that modifies a partition passes through here, which keeps the sets consistent: an
//! inactive broker leaves the ISR unless it is the last member; a reassignment completes once its
//! replicas are in sync; the first qualified replica becomes the leader; eligible replicas are kept
//! only while nothing can be committed (KIP-966); and with `unclean.leader.election.enable`, any
//! live replica is elected if no other can be. A broker whose disk accepts no writes keeps only the
//! roles that no broker with a writable disk can take.

use std::rc::Rc;

use metadata::config::topic_key;
use metadata::image::{Topic, in_sync_min};
use metadata::record::{BrokerState, DiskState, PartitionRecord, Record, Resource};
use protocol::{BrokerId, TopicPartition};

use super::Draft;

/// The config for the minimum ISR size needed to commit records.
pub(super) const MIN_IN_SYNC: &str = "min.insync.replicas";
/// The config that allows electing an out-of-sync leader, at the risk of data loss.
pub(super) const UNCLEAN: &str = "unclean.leader.election.enable";

/// A partition and the topic configs that govern its leader and ISR.
#[derive(Debug, Clone, Copy)]
pub(super) struct PartitionPolicy {
    pub(super) id: TopicPartition,
    /// `min.insync.replicas`.
    pub(super) in_sync_min: u32,
    /// `unclean.leader.election.enable`.
    pub(super) unclean: bool,
}

impl Draft<'_> {
    /// Returns a broker's state. An unregistered broker counts as fenced.
    pub(super) fn state(&self, broker: BrokerId) -> BrokerState {
        self.image.broker(broker).map_or(BrokerState::Fenced, |broker| broker.state)
    }

    /// The state of a replica's broker. A replica in an offline directory counts as fenced.
    pub(super) fn replica_state(&self, broker: BrokerId, id: TopicPartition) -> BrokerState {
        if self.image.is_offline(broker, id) { BrokerState::Fenced } else { self.state(broker) }
    }

    /// Whether a broker is active: neither fenced nor shutting down.
    pub(super) fn is_active(&self, broker: BrokerId) -> bool {
        self.state(broker) == BrokerState::Serving
    }

    /// The `min.insync.replicas` of a topic.
    pub(super) fn configured_min(&self, topic: &Topic) -> u32 {
        let key = topic_key(MIN_IN_SYNC).expect("the table of topic configs has it");
        let layers = self.controller.layers(&self.image);
        let (value, _) = layers.topic_value(Some(&topic.configs), key);
        value.trim().parse().unwrap_or(1)
    }

    /// Returns the policy of partition `id`, from its topic's configs.
    pub(super) fn policy_for(&self, id: TopicPartition, topic: &Topic) -> PartitionPolicy {
        let key = topic_key(UNCLEAN).expect("the table of topic configs has it");
        let layers = self.controller.layers(&self.image);
        let (unclean, _) = layers.topic_value(Some(&topic.configs), key);
        let unclean = unclean.trim().eq_ignore_ascii_case("true");
        PartitionPolicy { id, in_sync_min: self.configured_min(topic), unclean }
    }

    /// Returns the policies of all partitions that match `predicate`.
    pub(super) fn policies_where(
        &self,
        predicate: impl Fn(&super::Partition) -> bool,
    ) -> Vec<PartitionPolicy> {
        self.policies_in(self.image.topics(), predicate)
    }

    /// Like [`Self::policies_where`], for the partitions to which the configs of `resource` apply.
    pub(super) fn policies_of(
        &self,
        resource: &Resource,
        predicate: impl Fn(&super::Partition) -> bool,
    ) -> Vec<PartitionPolicy> {
        match resource {
            Resource::Topic(id) => self.policies_in(self.image.topic(*id).into_iter(), predicate),
            _ => self.policies_where(predicate),
        }
    }

    fn policies_in<'a>(
        &self,
        topics: impl Iterator<Item = &'a Rc<Topic>>,
        predicate: impl Fn(&super::Partition) -> bool,
    ) -> Vec<PartitionPolicy> {
        let mut policies = Vec::new();
        for topic in topics {
            let picked = topic.indexed().filter(|(_, partition)| predicate(partition));
            let mut picked = picked.map(|(index, _)| TopicPartition { topic: topic.id, index });
            if let Some(first) = picked.next() {
                // Configs are looked up once for all partitions of a topic.
                let first = self.policy_for(first, topic);
                policies.push(first);
                policies.extend(picked.map(|id| PartitionPolicy { id, ..first }));
            }
        }
        policies
    }

    /// The active replica with the most complete log. One that the balancer is adding does not
    /// count: it may be empty, and its election would complete the move and delete the log that it
    /// was copying. The error is a replica that has yet to report its log.
    pub(super) fn unclean_candidate(
        &self,
        partition: &PartitionRecord,
    ) -> Result<Option<BrokerId>, BrokerId> {
        let id = TopicPartition { topic: partition.topic, index: partition.index };
        let is_partial = |it: &BrokerId| {
            partition.adding.contains(it) && self.image.balancer().move_of(id).is_some()
        };
        let is_active = |it: &BrokerId| self.replica_state(*it, id) == BrokerState::Serving;
        let candidates = partition.replicas.iter().filter(|it| is_active(it) && !is_partial(it));
        let candidates = Vec::from_iter(candidates.copied());
        let logs = &self.controller.leaderless_logs;
        match logs.awaited(&self.image, id, &candidates) {
            Some(broker) => Err(broker),
            None => Ok(logs.most_complete(&self.image, id, &candidates)),
        }
    }

    /// Applies `change` to a partition, recomputes its leader and ISR, and adds a record if
    /// anything changed.
    pub(super) fn update_partition(
        &mut self,
        policy: PartitionPolicy,
        change: impl FnOnce(&mut PartitionRecord),
    ) {
        let id = policy.id;
        let Some(partition) = self.image.partition(id.topic, id.index) else { return };
        // After a quorum recovery, wait for the most complete log instead of electing any replica.
        let is_unclean = policy.unclean && !metadata::recovery::awaits_log_ends(partition);
        let before = partition.to_record(id.topic, id.index);
        let mut after = before.clone();
        // If only the first part of a change of `min.insync.replicas` was committed, the ISR may
        // have committed records without the eligible replicas.
        if before.in_sync.len()
            >= in_sync_min(before.replicas.len(), before.adding.len(), policy.in_sync_min)
        {
            after.eligible.clear();
        }
        change(&mut after);
        // A leader adds only replicas that have all committed records to the ISR. If that completes
        // a reassignment, such a replica can be elected in the same record.
        let in_sync = if before.leader.is_some() { after.in_sync.clone() } else { Vec::new() };
        let disk = |broker| self.image.replica_disk_state(broker, id);
        let unclean =
            |it: &PartitionRecord| is_unclean.then(|| self.unclean_candidate(it).ok()?)?;
        let state = |broker| self.replica_state(broker, id);
        reconcile(&mut after, state, disk, unclean, policy.in_sync_min);
        if after == before {
            return;
        }
        // Removing a replica also bumps the leader epoch, so that its old progress reports are
        // ignored if it returns.
        let replica_removed = before.replicas.iter().any(|broker| !after.replicas.contains(broker));
        if after.leader != before.leader || replica_removed {
            let next = before.leader_epoch.next().expect("leaders change less than 2^31 times");
            after.leader_epoch = after.leader_epoch.max(next);
        }
        let epoch = before.partition_epoch.checked_add(1);
        after.partition_epoch = epoch.expect("a partition changes less than 2^31 times");
        debug_assert!(
            after.leader.is_none_or(|leader| after.in_sync.contains(&leader)),
            "the leader must be in the ISR: {after:?}"
        );
        debug_assert!(
            after.leader.is_none_or(|leader| self.state(leader) != BrokerState::Fenced),
            "a fenced broker must not lead: {after:?}"
        );
        debug_assert!(
            after.in_sync.iter().all(|broker| after.replicas.contains(broker)),
            "the ISR must be a subset of the replicas: {after:?}"
        );
        debug_assert!(
            after.eligible.iter().all(|broker| !after.in_sync.contains(broker)),
            "eligible leader replicas must be outside the ISR (KIP-966): {after:?}"
        );
        let is_clean =
            |it| [&before.in_sync, &before.eligible, &in_sync].iter().any(|all| all.contains(&it));
        if !after.leader.is_none_or(is_clean) {
            self.require_snapshot(id);
        }
        self.add_record(Record::Partition(after));
    }
}

/// Makes a partition's leader and replica sets consistent. The caller must put replicas that left
/// `in_sync` with all committed records into `eligible`; this function decides whether they stay
/// there. `unclean` chooses a leader among the replicas if none is in sync, if that is allowed.
fn reconcile(
    record: &mut PartitionRecord,
    state: impl Fn(BrokerId) -> BrokerState,
    disk: impl Fn(BrokerId) -> DiskState,
    unclean: impl Fn(&PartitionRecord) -> Option<BrokerId>,
    configured_min: u32,
) {
    let is_active = |broker: &BrokerId| state(*broker) == BrokerState::Serving;
    if record.in_sync.iter().any(is_active) {
        let (staying, leaving) = record.in_sync.drain(..).partition(is_active);
        record.in_sync = staying;
        record.eligible.extend::<Vec<BrokerId>>(leaving);
    }
    remove_unwritable(record, &disk, is_active, configured_min);
    complete_reassignment(record, configured_min);
    elect(record, &state, |broker| disk(*broker).is_writable());
    if record.leader.is_none()
        && let Some(winner) = unclean(record)
    {
        // The winner's log becomes authoritative, even if it lacks committed records.
        record.leader = Some(winner);
        record.in_sync = vec![winner];
        record.eligible.clear();
    }
    // The election of a replica from outside the ISR may have met the conditions (KAFKA-4214).
    complete_reassignment(record, configured_min);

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

/// Removes the replicas whose disks accept no writes from the ISR, if a writable replica remains.
///
/// A stall often ends within seconds and can affect all disks of a storage system at once. A
/// stalled replica therefore leaves only if the remaining ones suffice to commit records.
fn remove_unwritable(
    record: &mut PartitionRecord,
    disk: &impl Fn(BrokerId) -> DiskState,
    is_active: impl Fn(&BrokerId) -> bool,
    configured_min: u32,
) {
    let writable = record.in_sync.iter().filter(|it| is_active(it) && disk(**it).is_writable());
    let writable = writable.count();
    if writable == 0 || writable == record.in_sync.len() {
        return;
    }
    let min = in_sync_min(record.replicas.len(), record.adding.len(), configured_min);
    let stays = |broker: &BrokerId| {
        disk(*broker).is_writable() || disk(*broker) == DiskState::Stalled && writable < min
    };
    let (staying, leaving) = record.in_sync.drain(..).partition(stays);
    record.in_sync = staying;
    record.eligible.extend::<Vec<BrokerId>>(leaving);
}

/// Completes the reassignment once all added replicas are in sync and the ISR meets its minimum
/// without the removed ones. A lower replication factor does not give up an in-sync replica while
/// one that stays is out of sync (KAFKA-15665).
fn complete_reassignment(record: &mut PartitionRecord, configured_min: u32) {
    if record.target.is_empty() {
        return;
    }
    let stays = |broker: &BrokerId| record.target.contains(broker);
    let kept = record.in_sync.iter().filter(|broker| stays(broker)).count();
    let joined = record.adding.iter().all(|broker| record.in_sync.contains(broker));
    let shrinks = record.target.len() + record.adding.len() < record.replicas.len();
    let is_premature = shrinks && kept < record.in_sync.len().min(record.target.len());
    if joined && !is_premature && kept >= in_sync_min(record.target.len(), 0, configured_min) {
        record.replicas = std::mem::take(&mut record.target);
        record.adding.clear();
        let replicas = &record.replicas;
        record.in_sync.retain(|broker| replicas.contains(broker));
    }
}

/// Keeps the current leader if it qualifies; otherwise elects the first replica that does. Replicas
/// with a writable disk come first.
fn elect(
    record: &mut PartitionRecord,
    state: &impl Fn(BrokerId) -> BrokerState,
    is_writable: impl Fn(&BrokerId) -> bool,
) {
    let in_sync = |wanted: BrokerState| {
        let current_leader = record.leader.filter(|leader| record.replicas.contains(leader));
        let candidates = current_leader.iter().chain(&record.replicas);
        let qualified =
            candidates.filter(|it| record.in_sync.contains(it) && state(**it) == wanted);
        qualified.min_by_key(|it| !is_writable(it)).copied()
    };
    // A broker in controlled shutdown keeps leading while no other replica can.
    record.leader = in_sync(BrokerState::Serving).or_else(|| in_sync(BrokerState::Leaving));
    if record.leader.is_some() {
        return;
    }
    let eligible = |broker: &&BrokerId| {
        record.eligible.contains(broker) && state(**broker) == BrokerState::Serving
    };
    let best = record.replicas.iter().filter(eligible).min_by_key(|it| !is_writable(it));
    if let Some(leader) = best.copied() {
        record.leader = Some(leader);
        record.eligible.append(&mut record.in_sync);
        record.in_sync = vec![leader];
    }
}
