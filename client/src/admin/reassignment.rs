//! Plans, starts, monitors and cancels partition reassignments (KIP-455).

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use balancer::{Mobility, PlanError, State};
use inspect::balancer::{BalancerQuery, BalancerReport};
use inspect::cluster::BrokerStatus;
use metadata::topic_name::INTERNAL;
use protocol::error_code::ErrorCode;
use serde::Serialize;

use super::{Admin, NamedPartition, PartitionReassignment};
use crate::error::ClientError;
use crate::view::{Broker, PartitionView};

/// What a reassignment should achieve.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReassignmentGoal {
    /// The ids of the brokers that should have no replicas afterwards.
    pub drain: Vec<i32>,
    /// The topics whose replicas may move; empty for all topics.
    pub topics: Vec<String>,
    /// The number of replicas per partition. An internal topic is lowered only if `topics` names it
    /// or too few brokers remain.
    pub replication_factor: Option<usize>,
    /// Whether to also apply the balancer's goals for disks, racks, data and leaders.
    pub balance: bool,
}

/// A partition with its replicas and size.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ReplicaAssignment {
    /// The partition.
    pub partition: NamedPartition,
    /// Broker ids, with the preferred leader first.
    pub replicas: Vec<i32>,
    /// The size of the largest replica in bytes.
    pub bytes: u64,
}

/// A planned change to one partition's replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PlannedMove {
    /// The assignment before the move.
    pub current: ReplicaAssignment,
    /// The broker ids after the move, with the preferred leader first.
    pub to: Vec<i32>,
}

impl PlannedMove {
    /// Returns the total number of bytes that the new replicas must copy.
    pub fn copied_bytes(&self) -> u64 {
        let new = self.to.iter().filter(|broker| !self.current.replicas.contains(broker)).count();
        self.current.bytes.saturating_mul(new as u64)
    }
}

/// The progress of one partition's reassignment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ReassignmentStatus {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The ids of the brokers that are being added as replicas.
    pub adding: Vec<i32>,
    /// The ids of the brokers whose replicas are removed when the reassignment completes.
    pub removing: Vec<i32>,
    /// The bytes that the new replicas have.
    pub copied_bytes: u64,
    /// The bytes that the new replicas need.
    pub total_bytes: u64,
    /// If the reassignment cannot complete by itself, the reason and the remedy.
    pub blocked: Option<String>,
}

impl Admin {
    /// Returns the replicas and size of every partition. A partition that is being reassigned has
    /// the replicas that it will have afterwards.
    ///
    /// # Errors
    /// [`ClientError`] if no broker responds or the principal may not describe the cluster.
    pub async fn replica_assignments(&self) -> Result<Vec<ReplicaAssignment>, ClientError> {
        let sizes = self.partition_bytes().await?;
        let ongoing = self.list_reassignments().await?.into_iter();
        let removing: BTreeMap<_, _> = ongoing.map(|it| (it.partition, it.removing)).collect();
        let mut all = Vec::new();
        for topic in self.describe_all_topics().await? {
            for view in &topic.partitions {
                let partition = (topic.name().to_owned(), view.index);
                let mut replicas = view.replicas.clone();
                replicas.retain(|id| removing.get(&partition).is_none_or(|it| !it.contains(id)));
                let bytes = sizes.get(&partition).copied().unwrap_or_default();
                all.push(ReplicaAssignment { partition, replicas, bytes });
            }
        }
        Ok(all)
    }

    /// Computes the moves that reach `goal`. Changes nothing.
    ///
    /// # Errors
    /// [`ClientError::Config`] if the goal names an unknown broker or too few brokers are
    /// available; [`ClientError::NoSuchTopic`] if it names an unknown topic.
    pub async fn plan_reassignment(
        &self,
        goal: &ReassignmentGoal,
    ) -> Result<Vec<PlannedMove>, ClientError> {
        let super::health::NewestReport { report, responding, .. } = self.newest_report().await?;
        let mut brokers = report.brokers;
        // A broker that has just failed is still in the ISR, and must not get the only replica.
        brokers.iter_mut().for_each(|it| it.is_up &= responding.contains(&it.id));
        if let Some(id) = goal.drain.iter().find(|id| brokers.iter().all(|it| it.id != **id)) {
            return Err(ClientError::Config(format!("broker {id} is not registered")));
        }
        let partitions = self.replica_assignments().await?;
        let is_missing = |name: &&String| partitions.iter().all(|it| it.partition.0 != **name);
        if let Some(name) = goal.topics.iter().find(is_missing) {
            return Err(ClientError::NoSuchTopic(name.clone()));
        }
        let load = self.balancer_status(BalancerQuery { with_traffic: true }).await?;
        plan(&partitions, &brokers, goal, &load.unwrap_or_default()).map_err(ClientError::Config)
    }

    /// Starts the given moves and returns without waiting for them. This pins their partitions;
    /// see [`Self::unpin`].
    ///
    /// # Errors
    /// As [`Self::reassign`].
    pub async fn start_reassignment(&self, moves: &[PlannedMove]) -> Result<(), ClientError> {
        let targets = moves.iter().map(|it| (it.current.partition.clone(), Some(it.to.clone())));
        self.reassign(&targets.collect::<Vec<_>>()).await
    }

    /// Returns the progress of each reassignment, sorted by topic and partition.
    ///
    /// # Errors
    /// [`ClientError`] if no broker responds or the principal may not describe the cluster.
    pub async fn reassignment_status(&self) -> Result<Vec<ReassignmentStatus>, ClientError> {
        let mut ongoing = self.list_reassignments().await?;
        if ongoing.is_empty() {
            return Ok(Vec::new());
        }
        ongoing.sort_by(|one, other| one.partition.cmp(&other.partition));
        let (sizes, topics) = (self.replica_bytes().await?, self.describe_all_topics().await?);
        let live = self.cluster.view().brokers;
        let status = |it: PartitionReassignment| {
            let sizes = sizes.get(&it.partition);
            let largest = sizes.and_then(|sizes| sizes.values().copied().max()).unwrap_or(0);
            let copied = it.adding.iter().filter_map(|id| sizes?.get(id).copied());
            let topic = topics.binary_search_by(|view| view.name().cmp(&it.partition.0)).ok();
            let view = topic.and_then(|position| topics[position].partition(it.partition.1));
            ReassignmentStatus {
                copied_bytes: copied.fold(0, u64::saturating_add),
                total_bytes: largest.saturating_mul(it.adding.len() as u64),
                blocked: view.and_then(|view| blocker(&it, view, &live)),
                topic: it.partition.0,
                partition: it.partition.1,
                adding: it.adding,
                removing: it.removing,
            }
        };
        Ok(ongoing.into_iter().map(status).collect())
    }

    /// Cancels the reassignments of `topics`, or all if it is empty, and returns their partitions.
    /// The partitions keep the replicas that they had before.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if only the new replicas of a partition are in sync. The other
    /// reassignments are still cancelled.
    pub async fn cancel_reassignments(
        &self,
        topics: &[String],
    ) -> Result<Vec<NamedPartition>, ClientError> {
        let ongoing = self.list_reassignments().await?.into_iter().map(|it| it.partition);
        let chosen = ongoing.filter(|(topic, _)| topics.is_empty() || topics.contains(topic));
        let cancellations: Vec<_> = chosen.map(|partition| (partition, None)).collect();
        match self.reassign(&cancellations).await {
            // A reassignment may have completed since it was listed.
            Ok(())
            | Err(ClientError::Rejected { code: ErrorCode::NoReassignmentInProgress, .. }) => {
                Ok(cancellations.into_iter().map(|(partition, _)| partition).collect())
            }
            Err(error) => Err(error),
        }
    }
}

/// Runs the balancer's planner for `goal`. Fails if too few brokers remain to hold the replicas.
fn plan(
    partitions: &[ReplicaAssignment],
    brokers: &[BrokerStatus],
    goal: &ReassignmentGoal,
    load: &BalancerReport,
) -> Result<Vec<PlannedMove>, String> {
    let broker = |it: &BrokerStatus| {
        let load = load.brokers.iter().find(|load| load.id == it.id).cloned().unwrap_or_default();
        let state = match it {
            _ if goal.drain.contains(&it.id) => State::Draining,
            BrokerStatus { is_cordoned: true, is_up: true, .. } => State::Cordoned,
            BrokerStatus { is_up: false, .. } if load.is_in_maintenance => State::Down,
            BrokerStatus { is_up: false, .. } => State::Lost,
            _ if load.is_in_maintenance => State::Unavailable,
            _ => State::Active,
        };
        balancer::Broker {
            replica_bytes_max: None,
            id: it.id,
            rack: it.rack.clone(),
            state,
            capacity_bytes: load.capacity_bytes,
            other_bytes: load.other_bytes,
        }
    };
    let brokers = Vec::from_iter(brokers.iter().map(broker));
    let available =
        Vec::from_iter(brokers.iter().filter(|it| it.state == State::Active).map(|it| it.id));
    if let Some(factor) = goal.replication_factor.filter(|it| !(1..=available.len()).contains(it)) {
        let most = available.len();
        return Err(format!(
            "replication factor {factor} must be between 1 and the number of available brokers ({most})"
        ));
    }
    let mut topics = BTreeMap::new();
    let model =
        |ReplicaAssignment { partition: (topic, index), replicas, bytes }: &ReplicaAssignment| {
            let is_selected = goal.topics.is_empty() || goal.topics.contains(topic);
            let mut factor =
                goal.replication_factor.filter(|_| is_selected).unwrap_or(replicas.len());
            if goal.topics.is_empty() && INTERNAL.contains(&topic.as_str()) {
                let kept = replicas.iter().filter(|id| !goal.drain.contains(id)).count();
                let free = available.iter().filter(|id| !replicas.contains(id)).count();
                factor = factor.max(replicas.len().min(kept + free));
            }
            let next = topics.len();
            let partition = balancer::Partition {
                topic: *topics.entry(topic.clone()).or_insert(next),
                replicas: replicas.clone(),
                bytes: *bytes,
                traffic: load.traffic.get(topic).and_then(|it| it.get(index)).copied().unwrap_or(0),
                mobility: if is_selected { Mobility::Free } else { Mobility::Fixed },
                ..balancer::Partition::default()
            };
            (partition, factor)
        };
    let (models, factors): (_, Vec<_>) = partitions.iter().map(model).unzip();
    let targets =
        balancer::plan(balancer::Cluster { brokers, partitions: models }, &factors, goal.balance);
    let targets = targets.map_err(|error| {
 let (PlanError::TooFewBrokers(at) | PlanError::NoSpace(at, _)) = error;
 let ((topic, index), count) = (&partitions[at].partition, factors[at]);
 let problem = match error {
  PlanError::TooFewBrokers(_) => "too few brokers remain to hold them (any that is down, cordoned or in maintenance takes none)".to_owned(),
  PlanError::NoSpace(_, id) => format!("the disk of broker {id} would be over 90 % full"),
 };
 format!(
            "partition {index} of topic {topic:?} needs {count} replicas, but {problem}; add a \
             broker, or lower the replication factor")
})?;
    let moved = partitions.iter().zip(targets).filter(|(from, to)| from.replicas != *to);
    Ok(moved.map(|(from, to)| PlannedMove { current: from.clone(), to }).collect())
}

/// Returns why a reassignment cannot complete without an operator, if that is the case.
fn blocker(
    ongoing: &PartitionReassignment,
    view: &PartitionView,
    live: &[Broker],
) -> Option<String> {
    let (topic, index) = &ongoing.partition;
    let is_down = |id: &&i32| live.iter().all(|broker| broker.id != **id);
    if view.leader.is_none() {
        let down = view.in_sync.iter().chain(&view.replicas).find(is_down);
        let start = down.map_or_else(|| "its brokers".to_owned(), |id| format!("broker {id}"));
        return Some(format!(
            "the partition has no leader to copy from; start {start}, or accept the loss of its \
             records (their size is unknown) with 'corelog cluster elect --unclean {topic}:{index}'"
        ));
    }
    if let Some(id) = ongoing.adding.iter().find(is_down) {
        return Some(format!(
            "the new replica's broker {id} is down; start it, or cancel the reassignment"
        ));
    }
    let is_copied = ongoing.adding.iter().all(|id| view.in_sync.contains(id));
    let mut staying = view.replicas.iter().filter(|id| is_copied && !ongoing.removing.contains(id));
    let id = staying.find(is_down)?;
    Some(format!("broker {id} keeps its replica but is down; start it, or cancel the reassignment"))
}
