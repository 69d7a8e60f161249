//! The records of the metadata log and their encoding.
//!
//! Each metadata record is the value of a keyless record in an ordinary batch (magic 2). The layout
//! is `kind: u8 | version: u8 | fields`; integers are big-endian, a string is
//! `length: u32 | UTF-8`, a list is `count: u32 | items`, and an optional string is
//! `present: u8 (0 or 1) | string`. Every record has exactly one encoding: it is written in the
//! lowest version that can represent it, and any higher version is rejected.
//!
//! An unknown kind or version is an error and is never skipped, because an image that missed a
//! record would diverge from the cluster's.

use protocol::{BrokerId, LeaderEpoch, PartitionIndex, TopicId, TopicPartition, formats};

use crate::config::{KEY_SCHEMA_VALIDATION, REMOTE_STORAGE_ENABLE, VALUE_SCHEMA_VALIDATION};

use super::acl::Acl;
use super::quota::{Amount, QuotaEntity, QuotaKey};
use super::remote::RemoteSegment;
use super::remote::manifest::Manifest;
use super::remote::objects::Namespace;
use super::remote::ownership::StoreClaim;

mod decode;
mod disk_state;
mod encode;

pub use disk_state::DiskState;
pub use protocol::BrokerState;

pub use super::fields::DecodeError;
use super::scram::{ScramCredential, ScramMechanism, SecretBytes};

/// The maximum size of an encoded record, in bytes.
///
/// The largest valid record holds a config value of 32,767 UTF-16 code units, at up to three bytes
/// each.
pub const RECORD_BYTES_MAX: usize = 256 * 1024;

/// One change to the cluster's metadata. [`Record::formats`] returns the format level it requires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// A topic was created. Its partitions follow as [`Record::Partition`] records, starting at
    /// index 0.
    TopicCreated {
        /// The topic id; never zero and never reused.
        topic: TopicId,
        /// The topic name.
        name: String,
    },
    /// A partition was added, or its replicas, leader or ISR changed.
    Partition(PartitionRecord),
    /// A topic was deleted for good with its partitions and configs. It may have been restorable
    /// until now.
    TopicDeleted {
        /// The topic id.
        topic: TopicId,
    },
    /// A topic was deleted, but its replicas keep their logs so that it can be restored.
    TopicSoftDeleted {
        /// The topic id.
        topic: TopicId,
        /// The time of the deletion, in Unix milliseconds.
        deleted_ms: i64,
        /// When the topic is to be purged, in Unix milliseconds.
        expires_ms: i64,
    },
    /// A soft-deleted topic was restored with its partitions and configs.
    TopicRestored {
        /// The topic id.
        topic: TopicId,
        /// The topic's name from now on.
        name: String,
    },
    /// A replica was removed from a broker that may still have its log. Only in snapshots: in the
    /// log, [`Record::Partition`] and [`Record::TopicDeleted`] imply it.
    ReplicaRemoved {
        /// The broker id.
        broker: BrokerId,
        /// The topic id.
        topic: TopicId,
        /// The partition, or `None` for all partitions of a purged topic.
        index: Option<PartitionIndex>,
    },
    /// A transaction ended while one of its topics was deleted.
    MarkerDeferred(DeferredMarker),
    /// A partition's log has committed the markers that were deferred before a leader epoch.
    MarkersWritten {
        /// The partition.
        partition: TopicPartition,
        /// The epoch of the leader that wrote them.
        leader_epoch: LeaderEpoch,
    },
    /// A topic was restored under another name than it had when it was deleted.
    FormerTopicName {
        /// The topic id.
        topic: TopicId,
        /// The name before the deletion.
        name: String,
        /// The time of the deletion, in Unix milliseconds.
        deleted_ms: i64,
        /// Each partition's last leader epoch under that name; empty after a later renaming.
        leader_epochs: Vec<LeaderEpoch>,
    },
    /// The offset below which a partition's records were deleted, or had another topic name.
    LogBoundary(LogBoundary),
    /// The state of a broker's disk changed.
    DiskStateChanged {
        /// The broker id.
        broker: BrokerId,
        /// The new state.
        state: DiskState,
    },
    /// A broker reported the defaults in its configuration file that decide when data is deleted.
    RetentionDefaults {
        /// The broker id.
        broker: BrokerId,
        /// The value of each of [`crate::config::RETENTION_DEFAULTS`].
        defaults: crate::image::ConfigMap,
    },
    /// A config override was set.
    ConfigSet {
        /// The resource that the config belongs to.
        resource: Resource,
        /// The config's Kafka name.
        key: String,
        /// The value as it was set, before resolving any fallbacks.
        value: String,
    },
    /// A config override was removed, so the next layer applies again.
    ConfigCleared {
        /// The resource that the config belongs to.
        resource: Resource,
        /// The config's Kafka name.
        key: String,
    },
    /// A broker registered or changed its state.
    BrokerRegistered(BrokerRecord),
    /// A broker was unregistered.
    BrokerRemoved {
        /// The broker id.
        broker: BrokerId,
    },
    /// A block of producer ids was allocated. All ids below `next` are now allocated.
    ProducerIdsAllocated {
        /// The broker that received the block.
        broker: BrokerId,
        /// The first unallocated id.
        next: i64,
    },
    /// A feature is finalized at a level (KIP-584). Level 0 means that it is off.
    FeatureLevel {
        /// The feature name, such as `metadata.version`.
        name: String,
        /// The cluster-wide level.
        level: i16,
    },
    /// A user's SCRAM credential was created or updated.
    ScramSet {
        /// The user's name.
        user: String,
        /// The SCRAM mechanism.
        mechanism: ScramMechanism,
        /// The salted credential.
        credential: ScramCredential,
    },
    /// A user's SCRAM credential was deleted.
    ScramRemoved {
        /// The user's name.
        user: String,
        /// The SCRAM mechanism.
        mechanism: ScramMechanism,
    },
    /// The key from which fake salts for unknown users are derived, to prevent user enumeration.
    DecoyKey {
        /// Random bytes, generated with the cluster's first credential.
        key: SecretBytes,
    },
    /// An ACL was created.
    AclAdded(Acl),
    /// An ACL was deleted.
    AclRemoved(Acl),
    /// A client quota was set or removed.
    QuotaChanged {
        /// The entity that the quota applies to.
        entity: QuotaEntity,
        /// The quota type.
        key: QuotaKey,
        /// The new value; `None` removes the quota.
        value: Option<Amount>,
    },
    /// The shared secret with which brokers authenticate each other was set.
    MemberKey(MemberKey),
    /// A segment was uploaded to the object store.
    RemoteSegmentAdded {
        /// The partition.
        partition: TopicPartition,
        /// The segment.
        segment: RemoteSegment,
    },
    /// A partition's remote log was created, or some or all of its segments were deleted.
    RemoteLogAdvanced {
        /// The partition.
        partition: TopicPartition,
        /// A higher generation than before deletes all segments.
        generation: u32,
        /// The records below this offset are deleted.
        start: i64,
    },
    /// A manifest was written. It replaces the entries of the remote log that it overlaps.
    RemoteManifestAdded {
        /// The partition.
        partition: TopicPartition,
        /// The manifest.
        manifest: Manifest,
    },
    /// A remote log's entries were removed, to be replaced by those of the next records.
    RemoteLogCleared {
        /// The partition.
        partition: TopicPartition,
    },
    /// A partition must be recovered from the object store before it is served, or has been.
    RecoveryPending {
        /// The partition.
        partition: TopicPartition,
        /// The objects to recover from; `None` once that is done.
        source: Option<Namespace>,
    },
    /// The cluster made a new claim on its object store.
    StoreClaimed(StoreClaim),
    /// The balancer's state changed.
    Balancer(crate::balancer::BalancerRecord),
    /// A change of a broker's log directories, or of a replica's directory.
    Directory(crate::directories::DirectoryRecord),
    /// A cluster link or a mirror has changed.
    Link(crate::links::LinkRecord),
    /// A delegation token has changed.
    Token(crate::tokens::TokenRecord),
    /// The objects of a deleted topic were deleted.
    RemoteLogsRemoved {
        /// The topic id.
        topic: TopicId,
    },
}

/// An offset in a partition's log that applies to the records of `leader_epoch` and earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogBoundary {
    /// The partition.
    pub partition: TopicPartition,
    /// What holds for the records below `offset`.
    pub kind: BoundaryKind,
    /// The last leader epoch whose records are affected.
    pub leader_epoch: LeaderEpoch,
    /// The first offset that is not affected.
    pub offset: i64,
}

/// What holds for the records below a [`LogBoundary`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BoundaryKind {
    /// A replica had deleted them before a quorum recovery (decision 0012).
    Deleted,
    /// They were written under a former name of the topic (decision 0037). Replaces the partition's
    /// previous boundary of this kind.
    Renamed,
}

/// A transaction marker for a partition of a deleted topic, to be written after a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeferredMarker {
    /// The partition.
    pub partition: TopicPartition,
    /// The partition's leader epoch while it was deleted. The marker ends only a transaction that
    /// began in this epoch or earlier.
    pub leader_epoch: LeaderEpoch,
    /// The transaction's producer id.
    pub producer_id: i64,
    /// The producer epoch of the marker.
    pub producer_epoch: i16,
    /// The epoch of the transaction coordinator that ended the transaction.
    pub coordinator_epoch: i32,
    /// True for a commit, false for an abort.
    pub committed: bool,
    /// Whether the producer's epoch is bumped for each transaction (KIP-890).
    pub bumps_epoch: bool,
}

impl Record {
    /// Returns the lowest format level that can read this record.
    pub fn formats(&self) -> i16 {
        match self {
            Self::BrokerRegistered(broker) if broker.served > 0 => formats::REGISTRATIONS,
            Self::TopicSoftDeleted { .. }
            | Self::TopicRestored { .. }
            | Self::DiskStateChanged { .. } => formats::DISK_STATES,
            Self::Balancer(_) | Self::Directory(_) => formats::BALANCER,
            Self::Link(_) => formats::LINKS,
            Self::Token(_) => formats::DELEGATION_TOKENS,
            Self::RetentionDefaults { .. } => formats::RETENTION_DEFAULTS,
            Self::ReplicaRemoved { .. } => formats::REMOVED_REPLICAS,
            Self::MarkerDeferred(_)
            | Self::LogBoundary(_)
            | Self::MarkersWritten { .. }
            | Self::FormerTopicName { .. } => formats::DEFERRED_MARKERS,
            Self::ConfigSet { resource: Resource::Topic(_), key, value }
                if [KEY_SCHEMA_VALIDATION, VALUE_SCHEMA_VALIDATION].contains(&key.as_str())
                    && value == "true" =>
            {
                formats::SCHEMA_VALIDATION
            }
            Self::ConfigSet { resource: Resource::Topic(_), key, value }
                if key == REMOTE_STORAGE_ENABLE && value == "true" =>
            {
                formats::TIERED_STORAGE
            }
            Self::ConfigSet { resource: Resource::Topic(_), key, .. }
                if key.starts_with("iceberg.") =>
            {
                formats::ICEBERG
            }
            Self::RemoteSegmentAdded { .. }
            | Self::RemoteLogAdvanced { .. }
            | Self::RemoteLogsRemoved { .. } => formats::TIERED_STORAGE,
            Self::RemoteManifestAdded { .. }
            | Self::RemoteLogCleared { .. }
            | Self::RecoveryPending { .. }
            | Self::StoreClaimed(_) => formats::REMOTE_MANIFESTS,
            Self::TopicCreated { .. }
            | Self::Partition(_)
            | Self::TopicDeleted { .. }
            | Self::ConfigSet { .. }
            | Self::ConfigCleared { .. }
            | Self::BrokerRegistered(_)
            | Self::BrokerRemoved { .. }
            | Self::ProducerIdsAllocated { .. }
            | Self::FeatureLevel { .. }
            | Self::ScramSet { .. }
            | Self::ScramRemoved { .. }
            | Self::DecoyKey { .. }
            | Self::AclAdded(_)
            | Self::AclRemoved(_)
            | Self::QuotaChanged { .. }
            | Self::MemberKey(_) => formats::FIRST,
        }
    }
}

/// A secret shared by the cluster's nodes. A peer that proves possession of it is authenticated as
/// a broker.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct MemberKey(pub [u8; 32]);

impl std::fmt::Debug for MemberKey {
    /// Never shows the key.
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("MemberKey(secret)")
    }
}

/// The replica assignment, leader and ISR of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionRecord {
    /// The topic id.
    pub topic: TopicId,
    /// The partition index.
    pub index: PartitionIndex,
    /// The assigned replicas, preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// The in-sync replicas, which have all committed records and must acknowledge new ones.
    pub in_sync: Vec<BrokerId>,
    /// The leader, or `None` if the partition is offline.
    pub leader: Option<BrokerId>,
    /// Incremented on every leader change.
    pub leader_epoch: LeaderEpoch,
    /// Incremented on every change to the partition (KIP-497).
    pub partition_epoch: i32,
    /// The eligible leader replicas (KIP-966). They left the ISR after it fell below
    /// `min.insync.replicas`; nothing has been committed since, so they have all committed records.
    pub eligible: Vec<BrokerId>,
    /// The target replicas of the ongoing reassignment, preferred leader first; empty if there is
    /// none.
    pub target: Vec<BrokerId>,
    /// The members of `replicas` that the ongoing reassignment added. Cancelling it removes them.
    pub adding: Vec<BrokerId>,
}

/// A broker's registration, with the epoch and state that the controller assigned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerRecord {
    /// The broker id.
    pub broker: BrokerId,
    /// The log directory's id, used to detect a broker that returns with a different disk.
    pub directory: [u8; 16],
    /// The advertised client endpoints.
    pub endpoints: Vec<Endpoint>,
    /// The rack, used for replica placement and for fetching from the closest replica (KIP-392).
    pub rack: Option<String>,
    /// The broker epoch: the first image version that contained this registration, or 0 for a
    /// standalone broker. Messages with an older epoch come from a previous process.
    pub epoch: i64,
    /// The broker's state.
    pub state: BrokerState,
    /// The latest broker epoch with which the broker was unfenced; 0 if none was recorded. The log
    /// directory also stores it, so a directory with an older epoch is an outdated copy. Used from
    /// [`formats::REGISTRATIONS`] on.
    pub served: i64,
}

/// One of a broker's advertised addresses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    /// The listener's name, such as `PLAINTEXT`.
    pub listener: String,
    /// A host name or address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

/// The resource that a config belongs to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// A topic.
    Topic(TopicId),
    /// One broker.
    Broker(BrokerId),
    /// The cluster-wide default for brokers.
    BrokerDefault,
    /// A consumer or share group, by name (KIP-848, KIP-932).
    Group(String),
    /// A subscription to clients' metrics, by name (KIP-714).
    ClientMetrics(String),
}

#[cfg(test)]
pub(crate) mod tests;
