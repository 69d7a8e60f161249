//! The commands that brokers send to the controller, their replies, and the encoding of both.
//!
//! The rules that turn a command into records are in `coordinator::rules`.

use protocol::{BrokerId, ErrorCode, LeaderEpoch, TopicId, TopicPartition};

use super::acl::{Acl, AclFilter};
use super::balancer::{BalancerCommand, LoadReport};
use super::image::ConfigMap;
use super::record::{BrokerState, DiskState, MemberKey};
use super::remote::{RemoteLogChange, RestoredTopic, TieringCommand};

mod codec;
mod features;
mod types;

pub use codec::COMMAND_BYTES_MAX;
pub use features::{
    FEATURES, FeatureUpdate, GROUP_VERSION, SHARE_VERSION, STREAMS_VERSION, TRANSACTION_VERSION,
    UpgradeType,
};
pub use types::{
    AddPartitions, AlterConfigs, AlterInSync, AlterQuotas, AlterScram, ConfigOperation,
    ConfigTarget, CreatedTopic, DeleteTopic, Election, InSyncChange, InSyncState, LogEnd, Lost,
    NewTopic, OperationKind, Reassignment, Registration,
};

/// A request to the controller. List items are processed independently and in order; a rejected
/// item does not affect the others.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    /// Create topics. With [`Mode::Validate`], only validate them.
    CreateTopics(Vec<NewTopic>, Mode),
    /// Delete topics, each by name or by id.
    DeleteTopics(Vec<DeleteTopic>),
    /// Add partitions to topics.
    AddPartitions(Vec<AddPartitions>, Mode),
    /// Change configs of resources.
    AlterConfigs(Vec<AlterConfigs>, Mode),
    /// Allocate the next block of producer ids to a broker.
    AllocateProducerIds(BrokerId),
    /// Register a starting broker. It stays fenced until [`Command::SetBrokerState`] unfences it,
    /// unless it is the only broker.
    RegisterBroker(Registration),
    /// Finalize a feature at a level.
    SetFeature(String, i16),
    /// Change a broker's state and move leadership accordingly.
    SetBrokerState {
        /// The broker id.
        broker: BrokerId,
        /// The broker epoch. The command is ignored if this is not the current one.
        epoch: i64,
        /// The new state.
        state: BrokerState,
    },
    /// Change ISRs at their leader's request (AlterPartition, KIP-497).
    AlterInSync(AlterInSync),
    /// Elect leaders (ElectLeaders).
    Elect {
        /// The partitions; `None` for all.
        partitions: Option<Vec<TopicPartition>>,
        /// The election type.
        kind: Election,
    },
    /// Reassign partitions to other brokers (AlterPartitionReassignments, KIP-455).
    Reassign(Vec<Reassignment>),
    /// Remove the registration of a decommissioned broker (UnregisterBroker).
    RemoveBroker(BrokerId),
    /// Remove replicas that lost records from the ISR, if another replica is in sync.
    ReportLoss {
        /// The broker that lost records.
        broker: BrokerId,
        /// The broker epoch. The command is ignored if this is not the current one.
        epoch: i64,
        /// The change for each partition.
        logs: Vec<TopicPartition>,
    },
    /// Record the state of a broker's disk, and move leadership accordingly.
    ReportDiskState {
        /// The broker id.
        broker: BrokerId,
        /// The broker epoch. The command is ignored if this is not the current one.
        epoch: i64,
        /// The new state.
        state: DiskState,
    },
    /// Restore a deleted topic under the given name.
    RestoreTopic(TopicId, String),
    /// Remove the logs of deleted topics. Ids of other topics are ignored.
    PurgeTopics(Vec<TopicId>),
    /// Change feature levels atomically (UpdateFeatures, KIP-584).
    UpdateFeatures(Vec<FeatureUpdate>, Mode),
    /// Add a segment to a remote log or advance its start, at the leader's request.
    ChangeRemoteLog(RemoteLogChange),
    /// Forget the remote logs of a deleted topic, whose objects are now deleted.
    RemoveRemoteLogs(TopicId),
    /// Create a topic of a lost cluster, or up to 10,000 of the partitions that it still lacks.
    RestoreTieredTopic(RestoredTopic),
    /// Another change of tiered storage.
    Tiering(TieringCommand),
    /// Create ACLs (CreateAcls).
    CreateAcls(Vec<Acl>),
    /// Delete the ACLs that match these filters (DeleteAcls).
    DeleteAcls(Vec<AclFilter>),
    /// Change client quotas (AlterClientQuotas, KIP-546).
    AlterQuotas(Vec<AlterQuotas>, Mode),
    /// Set the shared secret with which brokers authenticate each other, unless the cluster already
    /// has one.
    SetMemberKey(MemberKey),
    /// Replace that secret.
    RotateMemberKey(MemberKey),
    /// Change users' SCRAM credentials (AlterUserScramCredentials, KIP-554).
    AlterScram(AlterScram),
    /// Report where replicas' logs end, so that their partitions get leaders after a quorum
    /// recovery.
    ReportLogEnds {
        /// The reporting broker.
        broker: BrokerId,
        /// One entry for each replica whose partition has no leader yet.
        logs: Vec<LogEnd>,
    },
    /// Report that a broker cannot connect to another, so that leadership moves to replicas that
    /// their followers can reach. The broker repeats the report for as long as it holds.
    ReportUnreachable {
        /// The reporting broker.
        broker: BrokerId,
        /// The broker whose native listener accepts no connection from `broker`.
        peer: BrokerId,
    },
    /// Store transaction markers for the partitions of deleted topics. A marker is ignored unless
    /// its topic is restorable and its leader epoch is the partition's.
    DeferMarkers(Vec<super::record::DeferredMarker>),
    /// Store the deferred markers that a broker had before a quorum recovery.
    RecoverMarkers(Vec<super::record::DeferredMarker>),
    /// Note a name that a topic had before a quorum recovery, at most until this leader epoch.
    RecoverTopicName(TopicId, String, LeaderEpoch),
    /// Store the offset at which a topic was renamed, if the partition is still in this epoch.
    SetRenameOffset(super::record::LogBoundary, LeaderEpoch),
    /// Remove the deferred markers that the partition's leader in this epoch has committed.
    RemoveMarkers(TopicPartition, LeaderEpoch),
    /// Return the settings from the controller's configuration file that only the controller reads.
    DescribeSettings,
    /// Report a broker's load to the balancer. The controller keeps it in memory only.
    ReportLoad(LoadReport),
    /// Return the balancer's status, and with `true` also the load that it has measured.
    DescribeBalancer(bool),
    /// Change the balancer's state.
    Balancer(BalancerCommand),
    /// A broker's command about its log directories, with its id and its broker epoch.
    Directory(BrokerId, i64, crate::directories::DirectoryCommand),
    /// After a quorum recovery, report the logs that a broker has although the metadata does not
    /// assign them to it, so that they take part in the first election.
    RecoverReplicas(BrokerId, Vec<TopicPartition>),
    /// After a quorum recovery, register a broker that the recovered metadata lacks as fenced, so
    /// that the first elections wait for it.
    RecoverBroker(super::record::BrokerRecord),
    /// Change the cluster link with this name, or its mirrors.
    Link(String, crate::links::LinkCommand),
    /// Change delegation tokens.
    Token(crate::tokens::TokenCommand),
    /// Store the [`crate::config::RETENTION_DEFAULTS`] of a broker's configuration file.
    ReportRetention(BrokerId, ConfigMap),
}

impl Command {
    /// Returns the only broker that may send this command, or `None` if any broker may forward it
    /// for a client.
    pub fn sender(&self) -> Option<BrokerId> {
        match self {
            Self::RegisterBroker(registration) => Some(registration.broker.broker),
            Self::AlterInSync(AlterInSync { broker, .. })
            | Self::ReportLoad(LoadReport { broker, .. })
            | Self::RecoverReplicas(broker, _)
            | Self::ReportRetention(broker, _)
            | Self::Directory(broker, ..)
            | Self::AllocateProducerIds(broker)
            | Self::SetBrokerState { broker, .. }
            | Self::ReportDiskState { broker, .. }
            | Self::ReportLogEnds { broker, .. }
            | Self::ReportUnreachable { broker, .. }
            | Self::ReportLoss { broker, .. } => Some(*broker),
            _ => None,
        }
    }

    /// Whether the command is idempotent, and so can be retried when its outcome is unknown.
    pub fn is_repeatable(&self) -> bool {
        match self {
            Self::Reassign(all) => all.iter().all(|it| it.target.is_some()),
            Self::AlterConfigs(all, _) => {
                let mut operations = all.iter().flat_map(|it| &it.operations);
                operations.all(|it| matches!(it.kind, OperationKind::Set | OperationKind::Delete))
            }
            Self::SetFeature(..)
            | Self::PurgeTopics(_)
            | Self::UpdateFeatures(..)
            | Self::ChangeRemoteLog(_)
            | Self::RemoveRemoteLogs(_)
            | Self::Tiering(_)
            | Self::CreateAcls(_)
            | Self::AlterQuotas(..)
            | Self::DescribeSettings
            | Self::ReportRetention(..)
            | Self::DescribeBalancer(_)
            | Self::Balancer(_)
            | Self::SetMemberKey(_) => true,
            _ => false,
        }
    }
}

/// Whether a command is applied or only validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Apply the command.
    Apply,
    /// Validate the command without changing anything.
    Validate,
}

/// The reply to a [`Command`], with one result per item in request order.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// To [`Command::Link`]: the topics or ACLs that cannot be copied, each with the reason.
    Link(Result<Vec<(String, String)>, CommandError>),
    /// The reply to [`Command::CreateTopics`].
    CreateTopics(Vec<Result<CreatedTopic, CommandError>>),
    /// The reply to [`Command::DeleteTopics`]: the id and name of each deleted topic.
    DeleteTopics(Vec<Result<(TopicId, String), CommandError>>),
    /// The reply to [`Command::AddPartitions`].
    AddPartitions(Vec<Result<(), CommandError>>),
    /// The reply to [`Command::AlterConfigs`].
    AlterConfigs(Vec<Result<(), CommandError>>),
    /// The reply to [`Command::AllocateProducerIds`]: the allocated id range.
    ProducerIds(Result<std::ops::Range<i64>, CommandError>),
    /// Acknowledges [`Command::SetFeature`], [`Command::SetBrokerState`], [`Command::ReportLoss`],
    /// [`Command::ReportDiskState`], [`Command::PurgeTopics`] or [`Command::SetMemberKey`].
    Noted,
    /// The reply to [`Command::RestoreTopic`].
    RestoredTopic(Result<(), CommandError>),
    /// The reply to [`Command::RegisterBroker`]: the new broker epoch.
    Registered(Result<i64, CommandError>),
    /// The reply to [`Command::AlterInSync`]: each partition's resulting leader and ISR.
    InSync(Vec<Result<InSyncState, CommandError>>),
    /// The reply to [`Command::Elect`]. A request for all partitions omits those that needed no
    /// election.
    Elected(Vec<(TopicPartition, Result<(), CommandError>)>),
    /// The reply to [`Command::Reassign`].
    Reassigned(Vec<Result<(), CommandError>>),
    /// The reply to [`Command::RemoveBroker`].
    Removed(Result<(), CommandError>),
    /// The reply to [`Command::UpdateFeatures`].
    UpdatedFeatures(Result<(), CommandError>),
    /// The reply to [`Command::CreateAcls`].
    CreatedAcls(Vec<Result<(), CommandError>>),
    /// The reply to [`Command::ChangeRemoteLog`], [`Command::RemoveRemoteLogs`],
    /// [`Command::RestoreTieredTopic`] or [`Command::Tiering`].
    Tiered(Result<(), CommandError>),
    /// The reply to [`Command::DeleteAcls`]: the ACLs that each filter deleted.
    DeletedAcls(Vec<Result<Vec<Acl>, CommandError>>),
    /// The reply to [`Command::AlterQuotas`].
    AlteredQuotas(Vec<Result<(), CommandError>>),
    /// The reply to [`Command::AlterScram`]: one result per user.
    AlteredScram(Vec<(String, Result<(), CommandError>)>),
    /// The reply to [`Command::DescribeSettings`].
    Settings(ConfigMap),
    /// The reply to [`Command::DescribeBalancer`]: an `inspect::balancer::BalancerReport` in JSON.
    BalancerStatus(String),
    /// The reply to [`Command::Balancer`].
    Balancer(Result<(), CommandError>),
    /// The reply to [`Command::Token`]: the token with its new expiry.
    Token(Result<Box<crate::tokens::DelegationToken>, CommandError>),
}

/// The error code and message with which the controller rejects a command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct CommandError {
    /// The Kafka error code.
    pub code: ErrorCode,
    /// The error message for the client.
    pub message: String,
}

impl CommandError {
    /// Returns the error of a request that exceeds [`crate::acl::ACLS_PER_REQUEST`].
    pub fn too_many_acls() -> Self {
        let message = "Unable to perform excessively large batch operation.";
        Self::new(ErrorCode::PolicyViolation, message)
    }

    /// An error with a Kafka error code and a message for the client.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}
