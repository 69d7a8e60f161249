//! The commands that brokers send to the controller, their replies, and the encoding of both.
//!
//! The rules that turn a command into records are in `coordinator::rules`.

use protocol::{BrokerId, ErrorCode, TopicId, TopicPartition};

use super::acl::{Acl, AclFilter};
use super::record::{BrokerState, MemberKey};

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
    ConfigTarget, CreatedTopic, DeleteTopic, Election, InSyncChange, InSyncState, Lost, NewTopic,
    OperationKind, Reassignment, Registration,
};

/// A request. Every item of a list is decided for itself, in order; one that is refused does not hinder the others.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    /// Create topics. With [`Mode::Validate`], only say what would happen.
    CreateTopics(Vec<NewTopic>, Mode),
    /// Delete topics, each by name or by id.
    DeleteTopics(Vec<DeleteTopic>),
    /// Add partitions to topics.
    AddPartitions(Vec<AddPartitions>, Mode),
    /// Change configs of resources.
    AlterConfigs(Vec<AlterConfigs>, Mode),
    /// Hand the next block of producer ids to a broker.
    AllocateProducerIds(BrokerId),
    /// Make a broker known that starts. It is fenced until [`Command::SetBrokerState`] says otherwise, unless it
    /// decides for itself, alone.
    RegisterBroker(Registration),
    /// Finalize a feature at a level.
    SetFeature(String, i16),
    /// Note what a broker may do from now on, and move leaderships accordingly.
    SetBrokerState {
        /// Which one.
        broker: BrokerId,
        /// The registration that is meant; for any other nothing happens.
        epoch: i64,
        /// What it may do.
        state: BrokerState,
    },
    /// Change in-sync sets, as their leaders ask (AlterPartition, KIP-497).
    AlterInSync(AlterInSync),
    /// Elect leaders (ElectLeaders).
    Elect {
        /// Of which partitions; `None` means all of them.
        partitions: Option<Vec<TopicPartition>>,
        /// Who may win.
        kind: Election,
    },
    /// Give partitions to other brokers (AlterPartitionReassignments, KIP-455).
    Reassign(Vec<Reassignment>),
    /// Forget a broker that will not come back (UnregisterBroker).
    RemoveBroker(BrokerId),
    /// Count no more on replicas that lost records, where another one is in sync.
    ReportLoss {
        /// Whose they are.
        broker: BrokerId,
        /// The registration that is meant; for any other nothing happens.
        epoch: i64,
        /// The partitions.
        logs: Vec<TopicPartition>,
    },
    /// Change the levels of features, all of them or none (UpdateFeatures, KIP-584).
    UpdateFeatures(Vec<FeatureUpdate>, Mode),
    /// Add rules that say who may do what (CreateAcls).
    CreateAcls(Vec<Acl>),
    /// Remove the rules that fit these filters (DeleteAcls).
    DeleteAcls(Vec<AclFilter>),
    /// Change how much users, clients and addresses may take (AlterClientQuotas, KIP-546).
    AlterQuotas(Vec<AlterQuotas>, Mode),
    /// Have brokers know each other by this key, if the cluster has none yet.
    SetMemberKey(MemberKey),
    /// Change credentials of users (AlterUserScramCredentials, KIP-554).
    AlterScram(AlterScram),
}

impl Command {
    /// The broker that says this of itself. `None`: any broker may ask it, for a client.
    pub fn speaker(&self) -> Option<BrokerId> {
        match self {
            Self::RegisterBroker(registration) => Some(registration.broker.broker),
            Self::AlterInSync(AlterInSync { broker, .. })
            | Self::AllocateProducerIds(broker)
            | Self::SetBrokerState { broker, .. }
            | Self::ReportLoss { broker, .. } => Some(*broker),
            _ => None,
        }
    }

    /// Whether it comes to the same when it is carried out twice. Such a request can be repeated when nobody knows what became of
    /// it.
    pub fn is_repeatable(&self) -> bool {
        match self {
            Self::Reassign(all) => all.iter().all(|it| it.target.is_some()),
            Self::AlterConfigs(all, _) => {
                let mut operations = all.iter().flat_map(|it| &it.operations);
                operations.all(|it| matches!(it.kind, OperationKind::Set | OperationKind::Delete))
            }
            Self::SetFeature(..)
            | Self::UpdateFeatures(..)
            | Self::CreateAcls(_)
            | Self::AlterQuotas(..)
            | Self::SetMemberKey(_) => true,
            _ => false,
        }
    }
}

/// Whether a request is meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Do it.
    Apply,
    /// Only say what would happen.
    Validate,
}

/// The answer to a [`Command`]: one result for each item, in the items' order.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// To [`Command::CreateTopics`].
    CreateTopics(Vec<Result<CreatedTopic, Refusal>>),
    /// To [`Command::DeleteTopics`]: what was deleted.
    DeleteTopics(Vec<Result<(TopicId, String), Refusal>>),
    /// To [`Command::AddPartitions`].
    AddPartitions(Vec<Result<(), Refusal>>),
    /// To [`Command::AlterConfigs`].
    AlterConfigs(Vec<Result<(), Refusal>>),
    /// To [`Command::AllocateProducerIds`]: the ids of the block.
    ProducerIds(Result<std::ops::Range<i64>, Refusal>),
    /// To [`Command::SetFeature`], [`Command::SetBrokerState`], [`Command::ReportLoss`] and [`Command::SetMemberKey`].
    Noted,
    /// To [`Command::RegisterBroker`]: the epoch of this registration.
    Registered(Result<i64, Refusal>),
    /// To [`Command::AlterInSync`]: what counts now.
    InSync(Vec<Result<InSyncState, Refusal>>),
    /// To [`Command::Elect`]. If all partitions were meant, those that have the right leader are not in it.
    Elected(Vec<(TopicPartition, Result<(), Refusal>)>),
    /// To [`Command::Reassign`].
    Reassigned(Vec<Result<(), Refusal>>),
    /// To [`Command::RemoveBroker`].
    Removed(Result<(), Refusal>),
    /// To [`Command::UpdateFeatures`].
    UpdatedFeatures(Result<(), Refusal>),
    /// To [`Command::CreateAcls`].
    CreatedAcls(Vec<Result<(), Refusal>>),
    /// To [`Command::DeleteAcls`]: the rules that each filter has removed.
    DeletedAcls(Vec<Result<Vec<Acl>, Refusal>>),
    /// To [`Command::AlterQuotas`].
    AlteredQuotas(Vec<Result<(), Refusal>>),
    /// To [`Command::AlterScram`]: by user.
    AlteredScram(Vec<(String, Result<(), Refusal>)>),
}

/// Why a request is not fulfilled, for the client to read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct Refusal {
    /// The code Kafka answers with.
    pub code: ErrorCode,
    /// What exactly is wrong.
    pub message: String,
}

impl Refusal {
    /// An error with a Kafka error code and a message for the client.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}
