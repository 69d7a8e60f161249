//! The arguments and results of the controller's commands.

use protocol::{BrokerId, LeaderEpoch, TopicId, TopicPartition};

use crate::image::ConfigMap;
use crate::quota::Amount;
use crate::record::BrokerRecord;
use crate::scram::{ScramCredential, SecretBytes};

/// A topic to create (CreateTopics).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewTopic {
    /// The topic name.
    pub name: String,
    /// The partition count, or -1 for the broker's default.
    pub partitions: i32,
    /// The replication factor, or -1 for the broker's default.
    pub replication_factor: i16,
    /// A manual assignment as (partition, brokers) pairs. If set, `partitions` and
    /// `replication_factor` must be -1.
    pub assignments: Vec<(i32, Vec<i32>)>,
    /// The topic's config overrides. Null values are rejected.
    pub configs: Vec<(String, Option<String>)>,
}

/// A topic that was created, or validated for creation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreatedTopic {
    /// The topic id. In validate-only mode, an id that no topic will get.
    pub id: TopicId,
    /// The partition count.
    pub partitions: i32,
    /// The replication factor.
    pub replication_factor: i16,
    /// The topic's config overrides in canonical form.
    pub configs: ConfigMap,
}

/// A topic to delete (DeleteTopics). Exactly one of `name` and `id` must be set.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeleteTopic {
    /// The topic name.
    pub name: Option<String>,
    /// The topic id; all zeros if not set.
    pub id: TopicId,
}

/// Partitions to add to a topic (CreatePartitions).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AddPartitions {
    /// The topic's name.
    pub topic: String,
    /// The new total partition count.
    pub count: i32,
    /// The replicas of each new partition, for a manual assignment.
    pub assignments: Option<Vec<Vec<i32>>>,
}

/// The config changes for one resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterConfigs {
    /// The resource to change.
    pub target: ConfigTarget,
    /// The operations, applied in order.
    pub operations: Vec<ConfigOperation>,
    /// Whether configs that are not listed are reset, as in AlterConfigs.
    pub replace: bool,
}

/// A config resource as named in a request. An empty broker name means the cluster-wide default.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConfigTarget {
    /// A topic (resource type 2).
    Topic(String),
    /// A broker (resource type 4).
    Broker(String),
    /// A group (resource type 32).
    Group(String),
    /// Any other type, by its number and name.
    Other(i8, String),
}

/// One change of one config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigOperation {
    /// The config name.
    pub key: String,
    /// The subcommand to run.
    pub kind: OperationKind,
    /// The operand; ignored by [`OperationKind::Delete`].
    pub value: Option<String>,
}

/// An IncrementalAlterConfigs operation type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperationKind {
    /// Set the value.
    Set,
    /// Remove the override.
    Delete,
    /// Add items to a list value.
    Append,
    /// Remove items from a list value.
    Subtract,
}

impl OperationKind {
    /// Returns the operation for an IncrementalAlterConfigs code, or `None` if the code is unknown.
    pub const fn new(code: i8) -> Option<Self> {
        match code {
            0 => Some(Self::Set),
            1 => Some(Self::Delete),
            2 => Some(Self::Append),
            3 => Some(Self::Subtract),
            _ => None,
        }
    }

    /// The operation's name in Kafka's error messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Set => "SET",
            Self::Delete => "DELETE",
            Self::Append => "APPEND",
            Self::Subtract => "SUBTRACT",
        }
    }
}

/// A starting broker's registration request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// The broker's details. `epoch` is the last broker epoch stored in its log directory, or 0.
    /// The controller assigns the new epoch and state.
    pub broker: BrokerRecord,
    /// The data that the broker has lost since it last ran.
    pub lost: Lost,
}

/// Which of a broker's logs have lost records that were on its disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lost {
    /// No records were lost.
    Nothing,
    /// All logs are affected, or it is unknown which ones are. A replaced directory sends this to
    /// take its broker id back.
    Everything,
    /// The logs of these partitions are affected.
    Logs(Vec<TopicPartition>),
}

/// A leader's request to change the ISRs of its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterInSync {
    /// The leader's broker id.
    pub broker: BrokerId,
    /// The leader's broker epoch.
    pub broker_epoch: i64,
    /// The change for each partition.
    pub changes: Vec<InSyncChange>,
}

/// The proposed ISR for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InSyncChange {
    /// The partition.
    pub partition: TopicPartition,
    /// The leader's current leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch on which the change is based.
    pub partition_epoch: i32,
    /// The proposed ISR members with their broker epochs; -1 if the leader does not have the epoch.
    pub in_sync: Vec<(BrokerId, i64)>,
}

/// A partition's leader and ISR after a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InSyncState {
    /// The leader, if any.
    pub leader: Option<BrokerId>,
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The ISR.
    pub in_sync: Vec<BrokerId>,
    /// The partition epoch on which the next change must be based.
    pub partition_epoch: i32,
}

/// The type of a leader election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Election {
    /// Elects the first replica, if it is in sync.
    Preferred,
    /// Elects any live replica of a leaderless partition. Committed records that it lacks are lost.
    Unclean,
}

/// The reassignment of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reassignment {
    /// The partition.
    pub partition: TopicPartition,
    /// The target replicas, preferred leader first; `None` cancels the ongoing reassignment.
    pub target: Option<Vec<BrokerId>>,
}

/// The quota changes for one entity.
#[derive(Debug, Clone, PartialEq)]
pub struct AlterQuotas {
    /// The entity's components as (type, name) pairs, with types such as `user`. A `None` name is
    /// the default entity.
    pub entity: Vec<(String, Option<String>)>,
    /// The (quota key, value) pairs. A `None` value removes the quota.
    pub changes: Vec<(String, Option<Amount>)>,
}

/// SCRAM credentials to delete, create or update.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterScram {
    /// The (user, mechanism code) pairs to delete.
    pub deletions: Vec<(String, i8)>,
    /// The (user, mechanism code, credential) triples to create or update.
    pub upsertions: Vec<(String, i8, ScramCredential)>,
    /// Random bytes from which fake salts for unknown users are derived. Used only if the cluster
    /// has no such key yet.
    pub decoy_key: SecretBytes,
}

/// Where the log of one replica ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogEnd {
    /// The partition.
    pub partition: TopicPartition,
    /// The broker that stores the replica.
    pub broker: BrokerId,
    /// The broker epoch of that broker.
    pub broker_epoch: i64,
    /// The newest leader epoch whose start is still in the log, even if it has no records.
    pub leader_epoch: LeaderEpoch,
    /// The highest epoch that the log has ever begun; 0 below the format level of cluster links.
    /// It also shows whether the log has applied a [`crate::links::Truncation`].
    pub begun_epoch: LeaderEpoch,
    /// The leader epoch of the last record; 0 if there is none, or if `begun_epoch` is 0.
    pub last_epoch: LeaderEpoch,
    /// The start offset of `last_epoch`, or the high watermark if that is lower; 0 if `begun_epoch`
    /// is 0.
    pub tail_start: i64,
    /// The log start offset; 0 below format level 5.
    pub start: i64,
    /// The log end offset.
    pub end: i64,
    /// Whether the log has lost no records.
    pub is_intact: bool,
}
