//! The state of the whole cluster according to one broker's copy of the metadata. A broker reports
//! it even while the coordinators have no quorum.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::Query;

/// The maximum number of partitions that a [`PartitionSet`] names.
pub const EXAMPLES_MAX: usize = 20;

/// Requests a [`ClusterReport`]. Needs `DESCRIBE` on the cluster.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct ClusterQuery {}

impl Query for ClusterQuery {
    const NAME: &'static str = "cluster";
    type Report = ClusterReport;
}

/// Requests the partitions that have one of `brokers` in their ISR. Without a controller, those
/// accept no `acks=all` writes while such a broker is down. Needs `DESCRIBE` on the cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct InSyncQuery {
    /// The broker ids.
    pub brokers: BTreeSet<i32>,
}

impl Query for InSyncQuery {
    const NAME: &'static str = "in-sync";
    type Report = PartitionSet;
}

/// Whether `topic` belongs to the brokers or to their services.
pub fn is_internal_topic(topic: &str) -> bool {
    topic.starts_with("__") || topic == "_schemas" || topic == crate::tables::TOPIC
}

/// The coordinators, the registered brokers and the partitions that need attention.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterReport {
    /// The offset of the first metadata record that the reporting broker has not applied.
    pub metadata_offset: i64,
    /// The quorum as the controller reports it. Without a controller, the coordinators that the
    /// reporting broker last knew.
    pub coordinators: Vec<CoordinatorStatus>,
    /// Whether the brokers do not describe their quorum, as with ZooKeeper or a hosted service.
    #[serde(skip)]
    pub is_quorum_hidden: bool,
    /// All registered brokers, sorted by id.
    pub brokers: Vec<BrokerStatus>,
    /// The ids of the brokers that run in the process of a coordinator (`corelog server`) and had
    /// not registered. Only a broker that itself runs beside a coordinator reports them.
    #[serde(default)]
    pub unregistered_brokers: Vec<i32>,
    /// The connections for replication that fail, as pairs of a follower and its leader. A broker
    /// reports only its own.
    #[serde(default)]
    pub failed_connections: Vec<(i32, i32)>,
    /// The controller's `default.replication.factor`; `None` if the controller has not reported it.
    #[serde(default)]
    pub default_replication_factor: Option<usize>,
    /// The retention defaults on which the brokers' configuration files disagree, each with the ids
    /// of the brokers whose value is not the one that applies.
    #[serde(default)]
    pub retention_mismatches: Vec<(String, Vec<i32>)>,
    /// The state of the partitions.
    pub partitions: PartitionSummary,
}

/// One coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorStatus {
    /// The coordinator id; `None` if no controller has reported it.
    pub id: Option<i32>,
    /// The address, as `host:port`.
    pub address: String,
    /// Whether this coordinator is the controller.
    pub is_controller: bool,
    /// False while the coordinator is catching up.
    pub is_voter: bool,
    /// Whether the coordinator responds to the controller or, without one, to the reporting broker.
    pub is_up: bool,
    /// For a coordinator that is down, the milliseconds since its last message to the controller.
    pub down_for_ms: Option<u64>,
    /// The end offset of its copy of the Raft log; `None` without a controller.
    pub log_end_offset: Option<i64>,
}

/// One registered broker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerStatus {
    /// The broker id.
    pub id: i32,
    /// The advertised `host:port` of the listener that the query arrived on, if the broker has one.
    pub address: Option<String>,
    /// The rack, if the broker has one.
    pub rack: Option<String>,
    /// Whether the broker is registered and not fenced.
    pub is_up: bool,
    /// Whether the broker is excluded from new assignments (`cordoned.log.dirs`, KIP-1066).
    pub is_cordoned: bool,
    /// The number of partitions that the broker leads.
    pub leaders: usize,
    /// The number of replicas assigned to the broker.
    pub replicas: usize,
    /// The number of those replicas that are not in the ISR.
    pub out_of_sync: usize,
    /// The partitions whose only in-sync replica is on this broker.
    pub offline_if_stopped: PartitionSet,
    /// The other partitions that have fewer than `min.insync.replicas` without this broker.
    pub under_min_isr_if_stopped: PartitionSet,
}

/// The partitions of the cluster by condition. A partition is in at most one of the first three
/// sets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSummary {
    /// The number of partitions.
    pub total: usize,
    /// Partitions without a leader.
    pub offline: PartitionSet,
    /// Partitions whose ISR is smaller than `min.insync.replicas`.
    pub under_min_isr: PartitionSet,
    /// Partitions whose ISR is smaller than their replication factor.
    pub under_replicated: PartitionSet,
    /// Partitions with several replicas whose ISR has exactly `min.insync.replicas` members.
    pub at_min_isr: PartitionSet,
    /// Partitions with a replication factor of 1.
    pub single_replica: PartitionSet,
    /// Partitions with a reassignment in progress.
    pub reassigning: PartitionSet,
}

/// A number of partitions and the names of the first ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSet {
    /// The number of partitions, including those of topics that the caller may not describe.
    pub count: usize,
    /// At most [`EXAMPLES_MAX`] of them, as `topic:partition`. Internal topics come last.
    pub examples: Vec<String>,
}

impl PartitionSet {
    /// Counts one partition. `topic` is `None` if the caller may not describe the topic.
    pub fn add(&mut self, topic: Option<&str>, partition: i32) {
        self.count += 1;
        let Some(topic) = topic else { return };
        let precedes = |name: &String| {
            is_internal_topic(topic) || !name.split(':').next().is_some_and(is_internal_topic)
        };
        let position = self.examples.partition_point(precedes);
        if position < EXAMPLES_MAX {
            self.examples.insert(position, format!("{topic}:{partition}"));
            self.examples.truncate(EXAMPLES_MAX);
        }
    }
}

/// The state of one partition, as input to [`ClusterReport::add_partition`].
#[derive(Debug, Clone, Copy)]
pub struct PartitionState<'a> {
    /// The topic name; `None` if the caller may not describe the topic.
    pub topic: Option<&'a str>,
    /// The partition index.
    pub index: i32,
    /// The leader's broker id, if there is a leader.
    pub leader: Option<i32>,
    /// The broker ids of all replicas, including those that a reassignment is adding.
    pub replicas: &'a [i32],
    /// The broker ids of the in-sync replicas.
    pub in_sync: &'a [i32],
    /// The number of replicas that a reassignment is adding; `None` without a reassignment.
    pub adding: Option<usize>,
    /// The topic's `min.insync.replicas`, capped at the replication factor.
    pub in_sync_min: usize,
}

impl ClusterReport {
    /// Returns the id of the controller, if one is elected.
    pub fn controller(&self) -> Option<i32> {
        self.coordinators.iter().find(|it| it.is_controller)?.id
    }

    /// Counts a partition in the summary and in the figures of its brokers. A broker that is not in
    /// the report yet is added as down.
    pub fn add_partition(&mut self, partition: &PartitionState<'_>) {
        let PartitionState { topic, index, leader, replicas, in_sync, adding, in_sync_min } =
            *partition;
        let factor = replicas.len().saturating_sub(adding.unwrap_or(0));
        let summary = &mut self.partitions;
        summary.total += 1;
        if leader.is_none() {
            summary.offline.add(topic, index);
        } else if in_sync.len() < in_sync_min {
            summary.under_min_isr.add(topic, index);
        } else if in_sync.len() < factor {
            summary.under_replicated.add(topic, index);
        }
        if leader.is_some() && factor > 1 && in_sync.len() == in_sync_min {
            summary.at_min_isr.add(topic, index);
        }
        if factor == 1 {
            summary.single_replica.add(topic, index);
        }
        if adding.is_some() {
            summary.reassigning.add(topic, index);
        }
        for &id in replicas {
            let found = self.brokers.binary_search_by_key(&id, |it| it.id);
            let position = found.unwrap_or_else(|position| {
                self.brokers.insert(position, BrokerStatus { id, ..BrokerStatus::default() });
                position
            });
            let broker = &mut self.brokers[position];
            broker.replicas += 1;
            broker.leaders += usize::from(leader == Some(id));
            if !in_sync.contains(&id) {
                broker.out_of_sync += 1;
            } else if leader.is_some() && in_sync.len() == 1 {
                broker.offline_if_stopped.add(topic, index);
            } else if leader.is_some() && in_sync.len() <= in_sync_min {
                broker.under_min_isr_if_stopped.add(topic, index);
            }
        }
    }
}
