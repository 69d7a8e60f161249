//! The balancer. Unlike other queries, these are forwarded to the controller, and need one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Query, is_default};

/// Requests a [`BalancerReport`]. Needs `DESCRIBE` on the cluster.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BalancerQuery {
    /// Whether to fill [`BalancerReport::traffic`].
    pub with_traffic: bool,
}

impl Query for BalancerQuery {
    const NAME: &'static str = "balancer";
    type Report = BalancerReport;
}

/// Changes the balancer's state durably. Needs `ALTER` on the cluster, and can be repeated.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlterBalancer {
    /// Start no more moves.
    Pause {
        /// Whether to also cancel the balancer's moves in progress, where that is safe.
        cancel: bool,
    },
    /// End a pause.
    Resume,
    /// Keep a broker's replicas for a time, even if it is down.
    Maintenance {
        /// The broker id.
        broker: i32,
        /// For how long, in milliseconds; 0 ends the maintenance.
        duration_ms: u64,
    },
    /// Leave these partitions, given by topic name and index, to the balancer.
    Unpin(Vec<(String, i32)>),
}

impl Query for AlterBalancer {
    const NAME: &'static str = "alter-balancer";
    type Report = ();
}

/// What the balancer is doing, and why.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BalancerReport {
    /// `off`, `repair` or `full`.
    pub mode: String,
    /// `off`, `paused`, `starting`, `moving`, `stalled`, `waiting` or `idle`.
    pub state: String,
    /// The number of the balancer's moves in progress.
    pub moving: usize,
    /// At most 1,000 of them, of the topics that the caller may describe.
    pub moves: Vec<MoveStatus>,
    /// The number of moves that are planned and have not started.
    pub queued_moves: usize,
    /// The bytes that those will copy.
    pub queued_bytes: u64,
    /// The goals that cannot be reached.
    pub stalls: Vec<StallStatus>,
    /// The registered brokers, by id.
    pub brokers: Vec<BrokerLoad>,
    /// The number of partitions whose replicas an operator has chosen.
    pub pinned_partitions: usize,
    /// The bytes per second of the 10,000 busiest partitions, by topic and index.
    #[serde(skip_serializing_if = "is_default")]
    pub traffic: BTreeMap<String, BTreeMap<i32, u64>>,
}

/// One of the balancer's reassignments.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MoveStatus {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The brokers that will lose their replica.
    pub from: Vec<i32>,
    /// The brokers that are copying it.
    pub to: Vec<i32>,
    /// `rebuild`, `disk`, `racks`, `data` or `leaders`.
    pub goal: String,
    /// The figures that started the move, in words.
    pub reason: String,
    /// The size of the partition.
    pub total_bytes: u64,
    /// The size of the smallest new replica.
    pub copied_bytes: u64,
    /// The remaining time at the rate so far; `None` unless the copy is gaining on the leader.
    pub seconds_left: Option<u64>,
    /// What stops or slows the copy, if that is known.
    pub obstacle: Option<String>,
}

/// Why a goal cannot be reached.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StallStatus {
    /// As in [`MoveStatus::goal`].
    pub goal: String,
    /// The obstacle and its remedy.
    pub reason: String,
}

/// A broker's load in the balancer's last round. Replicas that it is still copying do not count.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BrokerLoad {
    /// The broker id.
    pub id: i32,
    /// Why it does not take part in all goals, such as `down; rebuild in 12 min`.
    pub note: Option<String>,
    /// Whether it is in maintenance.
    pub is_in_maintenance: bool,
    /// False until a round has computed the next three fields.
    pub is_measured: bool,
    /// The number of its replicas.
    pub replicas: usize,
    /// Their size, as their leaders last reported it.
    pub bytes: u64,
    /// The traffic of the partitions that it leads, in bytes per second.
    pub leader_traffic: u64,
    /// The size of its disk; 0 if unknown.
    pub capacity_bytes: u64,
    /// The used space that belongs to no replica.
    pub other_bytes: u64,
}
