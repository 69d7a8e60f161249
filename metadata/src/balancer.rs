//! The balancer's part of the metadata, and the commands that concern it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;

use protocol::{BrokerId, LeaderEpoch, PartitionIndex, TopicId, TopicPartition};

use crate::config::{Layers, broker_key};
use crate::image::{Image, SortedMap};

/// The effective value of `balancer.mode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BalancerMode {
    /// Nothing moves by itself.
    Off,
    /// Only moves that protect records.
    Repair,
    /// Also moves that even out the load.
    Full,
}

impl BalancerMode {
    /// The mode under the settings in `layers`.
    pub fn of(layers: &Layers<'_>, image: &Image) -> Self {
        match broker_key("balancer.mode").and_then(|it| layers.broker_value(it).0) {
            _ if image.formats() < protocol::formats::BALANCER => Self::Off,
            None if !image.balancer().is_upgraded => Self::Full,
            Some("full") => Self::Full,
            None | Some("repair") => Self::Repair,
            Some(_) => Self::Off,
        }
    }
}

/// A change of [`BalancerState`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BalancerRecord {
    /// The cluster was upgraded from a release without the balancer.
    Upgraded,
    /// The balancer was paused or resumed.
    Paused(bool),
    /// A broker is in maintenance until this Unix time in milliseconds, or no longer.
    Maintenance(BrokerId, Option<i64>),
    /// An operator has chosen a partition's replicas, or has left them to the balancer again.
    Pinned(TopicPartition, bool),
    /// The partition's current reassignment is the balancer's, or an operator has taken it over.
    Move(TopicPartition, Option<BalancerMove>),
    /// A quorum recovery went ahead without this broker, or the broker has since rejoined.
    Lost(BrokerId, bool),
    /// See [`BalancerState::awaits_survivor`].
    AwaitsSurvivor(bool),
    /// See [`BalancerState::awaited_since`].
    AwaitedSince(u32),
}

/// Why and when the balancer started a reassignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BalancerMove {
    /// The name of the goal, such as `rebuild`.
    pub goal: String,
    /// The figures that caused it, in words.
    pub reason: String,
    /// The size of the partition at the start.
    pub bytes: u64,
    /// The start, in Unix milliseconds.
    pub started_ms: i64,
}

/// What the balancer keeps across a change of the controller.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BalancerState {
    /// Whether the default of `balancer.mode` is `repair` instead of `full`.
    pub is_upgraded: bool,
    /// Whether the balancer starts nothing.
    pub is_paused: bool,
    /// When each broker's maintenance ends or has ended, in Unix milliseconds.
    pub maintenance: Rc<BTreeMap<BrokerId, i64>>,
    /// The brokers that no recovery waits for, and whose unassigned logs are not adopted.
    pub lost: Rc<BTreeSet<BrokerId>>,
    /// Whether only brokers with empty directories have joined since a quorum recovery. They
    /// cannot name the brokers that are newer than the recovered metadata.
    pub awaits_survivor: bool,
    /// The recovery generation in which that wait began, if the recovery was repeated during it.
    /// A broker that first joined in that generation or later has no data from before.
    pub awaited_since: Option<u32>,
    pinned: SortedMap<TopicPartition, ()>,
    moves: SortedMap<TopicPartition, BalancerMove>,
}

impl BalancerState {
    /// Whether an operator has chosen the replicas of the partition.
    pub fn is_pinned(&self, partition: TopicPartition) -> bool {
        self.pinned.get(&partition).is_some()
    }

    /// The pinned partitions, including those of restorable topics.
    pub fn pinned(&self) -> impl Iterator<Item = TopicPartition> {
        self.pinned.iter().map(|(id, ())| *id)
    }

    /// The partition's reassignment, if the balancer has started it.
    pub fn move_of(&self, partition: TopicPartition) -> Option<&BalancerMove> {
        self.moves.get(&partition)
    }

    /// The balancer's reassignments in progress, including those of restorable topics.
    pub fn moves(&self) -> impl Iterator<Item = (TopicPartition, &BalancerMove)> {
        self.moves.iter().map(|(id, it)| (*id, it))
    }

    pub(crate) fn apply(&mut self, record: &BalancerRecord) {
        match record {
            BalancerRecord::Upgraded => self.is_upgraded = true,
            BalancerRecord::Paused(is_paused) => self.is_paused = *is_paused,
            BalancerRecord::Maintenance(id, Some(ms)) => {
                _ = Rc::make_mut(&mut self.maintenance).insert(*id, *ms);
            }
            BalancerRecord::Maintenance(id, None) => {
                _ = Rc::make_mut(&mut self.maintenance).remove(id);
            }
            BalancerRecord::Lost(id, true) => _ = Rc::make_mut(&mut self.lost).insert(*id),
            BalancerRecord::Lost(id, false) => _ = Rc::make_mut(&mut self.lost).remove(id),
            BalancerRecord::AwaitsSurvivor(awaits) => {
                (self.awaits_survivor, self.awaited_since) = (*awaits, None);
            }
            BalancerRecord::AwaitedSince(generation) => self.awaited_since = Some(*generation),
            BalancerRecord::Pinned(id, true) => _ = self.pinned.insert(*id, ()),
            BalancerRecord::Pinned(id, false) => _ = self.pinned.remove(id),
            BalancerRecord::Move(id, Some(it)) => _ = self.moves.insert(*id, it.clone()),
            BalancerRecord::Move(id, None) => _ = self.moves.remove(id),
        }
    }

    pub(crate) fn forget(&mut self, topic: TopicId) {
        remove_topic(&mut self.pinned, topic);
        remove_topic(&mut self.moves, topic);
    }

    /// The records that rebuild this state.
    pub(crate) fn records(&self) -> impl Iterator<Item = BalancerRecord> {
        let flags = [
            self.is_upgraded.then_some(BalancerRecord::Upgraded),
            self.is_paused.then_some(BalancerRecord::Paused(true)),
            self.awaits_survivor.then_some(BalancerRecord::AwaitsSurvivor(true)),
            self.awaited_since.map(BalancerRecord::AwaitedSince),
        ];
        flags
            .into_iter()
            .flatten()
            .chain(
                self.maintenance.iter().map(|(id, ms)| BalancerRecord::Maintenance(*id, Some(*ms))),
            )
            .chain(self.lost.iter().map(|id| BalancerRecord::Lost(*id, true)))
            .chain(self.pinned().map(|id| BalancerRecord::Pinned(id, true)))
            .chain(self.moves().map(|(id, it)| BalancerRecord::Move(id, Some(it.clone()))))
    }
}

pub(crate) fn remove_topic<V: Clone>(map: &mut SortedMap<TopicPartition, V>, topic: TopicId) {
    let first = TopicPartition { topic, index: PartitionIndex::default() };
    let keys = map.iter_from(Bound::Included(&first)).map(|(id, _)| *id);
    for id in Vec::from_iter(keys.take_while(|it| it.topic == topic)) {
        map.remove(&id);
    }
}

/// An operator's instruction to the balancer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BalancerCommand {
    /// Start no more moves.
    Pause {
        /// Whether to also cancel the balancer's moves in progress, where that is safe.
        cancel: bool,
    },
    /// End a pause.
    Resume,
    /// Keep a broker's replicas for this many milliseconds, even if it is down; 0 ends that.
    Maintenance(BrokerId, u64),
    /// Leave these partitions to the balancer.
    Unpin(Vec<TopicPartition>),
}

/// One part of a broker's periodic report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadReport {
    /// The reporting broker.
    pub broker: BrokerId,
    /// The size of its disk; 0 if unknown.
    pub capacity_bytes: u64,
    /// The used space that belongs to no replica of an existing topic.
    pub other_bytes: u64,
    /// Replicas that the broker leads, or that it is copying for a reassignment.
    pub replicas: Vec<ReplicaLoad>,
}

/// The size and the traffic of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaLoad {
    /// The partition.
    pub partition: TopicPartition,
    /// Its leader epoch at the time of the measurement.
    pub leader_epoch: LeaderEpoch,
    /// The size of the local log.
    pub bytes: u64,
    /// A counter of the bytes that clients have written to and read from the leader.
    pub traffic_bytes: u64,
}
