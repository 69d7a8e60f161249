//! The arguments and results of the controller's commands.

use protocol::{BrokerId, LeaderEpoch, TopicId, TopicPartition};

use crate::image::ConfigMap;
use crate::quota::Amount;
use crate::record::BrokerRecord;
use crate::scram::{ScramCredential, SecretBytes};

/// A topic to create (CreateTopics).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewTopic {
    /// Its name.
    pub name: String,
    /// How many partitions, or -1 for the broker's default.
    pub partitions: i32,
    /// How many replicas of each, or -1 for the broker's default.
    pub replication_factor: i16,
    /// Partition and brokers, if the client chooses them itself; both numbers above are -1 then.
    pub assignments: Vec<(i32, Vec<i32>)>,
    /// Its own configs; a null value is refused.
    pub configs: Vec<(String, Option<String>)>,
}

/// A topic that was created, or would be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreatedTopic {
    /// Its id. If it was only validated, an id that no topic will have.
    pub id: TopicId,
    /// How many partitions it has.
    pub partitions: i32,
    /// How many replicas each of them has.
    pub replication_factor: i16,
    /// What was set on it, as it is kept.
    pub configs: ConfigMap,
}

/// A topic to delete (DeleteTopics): exactly one of the two is given.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeleteTopic {
    /// By name.
    pub name: Option<String>,
    /// By id; all zeros means that none is given.
    pub id: TopicId,
}

/// Partitions to add to a topic (CreatePartitions).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AddPartitions {
    /// The topic's name.
    pub topic: String,
    /// How many partitions it shall have then.
    pub count: i32,
    /// The brokers of each new partition, if the client chooses them itself.
    pub assignments: Option<Vec<Vec<i32>>>,
}

/// What to change on one resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterConfigs {
    /// Which resource.
    pub target: ConfigTarget,
    /// What to do, in order.
    pub operations: Vec<ConfigOperation>,
    /// Whether everything that is not named loses its value, as in AlterConfigs.
    pub replace: bool,
}

/// A resource as the client names it. An empty broker name means all brokers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConfigTarget {
    /// Resource type 2.
    Topic(String),
    /// Resource type 4.
    Broker(String),
    /// Resource type 32.
    Group(String),
    /// Any other type, by its number and name.
    Other(i8, String),
}

/// One change of one config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigOperation {
    /// The config.
    pub key: String,
    /// What to do.
    pub kind: OperationKind,
    /// With what; ignored by [`OperationKind::Delete`].
    pub value: Option<String>,
}

/// What to do with a config.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperationKind {
    /// Give it this value.
    Set,
    /// Take its value away.
    Delete,
    /// Add items to its list.
    Append,
    /// Take items from its list.
    Subtract,
}

impl OperationKind {
    /// The operation of this number in IncrementalAlterConfigs.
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

/// What a broker says when it starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// The broker. Its epoch is that of its last registration, as its directory remembers it, or 0; what it has from now on
    /// is the controller's to say, as is its state.
    pub broker: BrokerRecord,
    /// What it no longer has of what it had when it last ran.
    pub lost: Lost,
}

/// Which logs of a broker miss records that were on its disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lost {
    /// None.
    Nothing,
    /// All of them, or nobody can say which.
    Everything,
    /// These.
    Logs(Vec<TopicPartition>),
}

/// What a leader asks for its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterInSync {
    /// The leader.
    pub broker: BrokerId,
    /// Its registration.
    pub broker_epoch: i64,
    /// The partitions.
    pub changes: Vec<InSyncChange>,
}

/// An in-sync set that a leader asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InSyncChange {
    /// Of which partition.
    pub partition: TopicPartition,
    /// The epoch in which the leader leads.
    pub leader_epoch: LeaderEpoch,
    /// The partition's epoch that the leader knows.
    pub partition_epoch: i32,
    /// The members with their registrations; -1 where the leader does not know it.
    pub in_sync: Vec<(BrokerId, i64)>,
}

/// What counts for a partition now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InSyncState {
    /// Who leads, if anybody.
    pub leader: Option<BrokerId>,
    /// Since which epoch.
    pub leader_epoch: LeaderEpoch,
    /// The in-sync set.
    pub in_sync: Vec<BrokerId>,
    /// The epoch with which the next change must come.
    pub partition_epoch: i32,
}

/// Who may win an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Election {
    /// The first replica, if it is in sync.
    Preferred,
    /// Any replica that lives, if nobody leads: committed records that it lacks are lost.
    Unclean,
}

/// Who is to hold a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reassignment {
    /// Which partition.
    pub partition: TopicPartition,
    /// Its new replicas, the preferred leader first; `None` cancels the reassignment under way.
    pub target: Option<Vec<BrokerId>>,
}

/// What changes for one of those whom quotas are for.
#[derive(Debug, Clone, PartialEq)]
pub struct AlterQuotas {
    /// What they are known by: pairs of a kind, such as `user`, and a name; no name is the default.
    pub entity: Vec<(String, Option<String>)>,
    /// Names of quotas, and their values; none takes a quota away.
    pub changes: Vec<(String, Option<Amount>)>,
}

/// Credentials that go, and those that come or change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterScram {
    /// Users who lose a credential; the number is the mechanism's.
    pub deletions: Vec<(String, i8)>,
    /// Users who get one.
    pub upsertions: Vec<(String, i8, ScramCredential)>,
    /// Random bytes, from which salts of users that do not exist are made from now on if the cluster has none yet.
    pub decoy_key: SecretBytes,
}
