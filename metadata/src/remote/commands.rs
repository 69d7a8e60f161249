//! The controller commands of tiered storage.

use protocol::{LeaderEpoch, TopicId, TopicPartition};

use super::manifest::Manifest;
use super::ownership::StoreClaim;
use super::{RemoteLog, RemoteSegment};
use crate::fields::{DecodeError, Field, Fields};
use crate::image::ConfigMap;

/// A leader's request to change a partition's remote log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoteLogChange {
    /// The partition.
    pub partition: TopicPartition,
    /// The sender's leader epoch. The request is rejected if it is not the current one.
    pub leader_epoch: LeaderEpoch,
    /// The records below this offset are deleted. A value below the current one has no effect.
    pub start: i64,
    /// A segment whose objects are all in the store.
    pub segment: Option<RemoteSegment>,
}

/// The commands that need [`protocol::formats::REMOTE_MANIFESTS`]. All can be repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TieringCommand {
    /// Replace entries of a remote log by a manifest, for the leader in this epoch.
    AddManifest(TopicPartition, LeaderEpoch, Manifest),
    /// Let the leader in this epoch serve a partition that it has recovered from the object store.
    /// A remote log replaces the one in the metadata.
    FinishRecovery(TopicPartition, LeaderEpoch, Option<RemoteLog>),
    /// Replace the cluster's claim by the second value, if it equals the first.
    Claim(Option<StoreClaim>, StoreClaim),
    /// Set configs, raise epochs and add partitions that a quorum recovery has lost. Ignored once
    /// all partitions of the topic have had a leader again.
    RollForward(RestoredTopic),
    /// Check whether a topic can be restored, without changing anything.
    ValidateRestore(RestoredTopic),
    /// After a quorum recovery, let empty brokers become leaders, because the store has no backup
    /// of a broker that the metadata lacks.
    RecoverWithoutDisks,
}

/// A topic of a lost cluster, to be created with its old id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredTopic {
    /// The topic id, which the keys of the topic's objects contain.
    pub id: TopicId,
    /// The topic name.
    pub name: String,
    /// The number of replicas of each partition.
    pub replication_factor: i16,
    /// The topic's config overrides.
    pub configs: ConfigMap,
    /// The partitions, by index.
    pub partitions: Vec<RestoredPartition>,
}

/// One partition of a [`RestoredTopic`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoredPartition {
    /// The highest leader epoch that the lost cluster is known to have used.
    pub leader_epoch: LeaderEpoch,
    /// See [`RemoteLog::generation`].
    pub generation: u32,
    /// See [`RemoteLog::start`].
    pub start: i64,
    /// The segments, in offset order. If there are none, the first leader finds them in the store.
    pub segments: Vec<RemoteSegment>,
}

encoded! {
    RemoteLogChange { partition, leader_epoch, start, segment }
    RestoredTopic { id, name, replication_factor, configs, partitions }
    RestoredPartition { leader_epoch, generation, start, segments }
}
