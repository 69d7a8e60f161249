//! The rules of the cluster: a request and an image become records, or a refusal in Kafka's words.
//!
//! Nothing here waits, reads a clock or draws a random number. The caller appends the records of a [`Decision`] to the
//! metadata log as one batch, waits until they are committed, applies them and only then gives the reply. A decision
//! holds for the image it was made from: decisions are made one at a time.

use std::collections::BTreeMap;

use crate::formats::FORMATS;
use crate::{BrokerId, ErrorCode, TopicId, TopicPartition};

use super::acl::{Acl, AclFilter};
use super::config::Layers;
use super::image::{ConfigMap, Image, Partition};
use super::record::{BrokerState, MemberKey, Record};

mod acls;
mod brokers;
mod codec;
mod configs;
mod elect;
mod features;
mod in_sync;
mod partitions;
mod place;
mod quotas;
mod reassign;
mod scram;
mod seats;
mod seed;
mod topics;

pub use acls::{ACLS_MAX, ACLS_PER_REQUEST};
pub use brokers::{Lost, Registration};
pub use codec::COMMAND_BYTES_MAX;
pub use configs::{AlterConfigs, ConfigOperation, ConfigTarget, OperationKind};
pub use elect::Election;
pub use features::{
    FEATURES, FeatureUpdate, GROUP_VERSION, SHARE_VERSION, STREAMS_VERSION, TRANSACTION_VERSION,
    UpgradeType,
};
pub use in_sync::{AlterInSync, InSyncChange, InSyncState};
pub use partitions::AddPartitions;
pub use quotas::{AlterQuotas, QUOTAS_MAX};
pub use reassign::Reassignment;
pub use scram::{AlterScram, SCRAM_ITERATIONS};
pub use topics::{CreatedTopic, DeleteTopic, NewTopic};

/// How many partitions one shard of one broker may hold.
pub const PARTITIONS_PER_SHARD: u32 = 20_000;
/// How many partitions one request may create, as in Kafka.
pub const PARTITIONS_PER_REQUEST: usize = 10_000;
/// How many producer ids a broker receives at a time, as in Kafka.
pub const PRODUCER_ID_BLOCK: i64 = 1_000;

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

/// What is to be appended to the metadata log, and what to answer once it is committed.
#[derive(Debug, Clone, PartialEq)]
pub struct Decision {
    /// In order; nothing is to be appended if there are none.
    pub records: Vec<Record>,
    /// To be given only after the records are committed.
    pub reply: Reply,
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
    fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

/// What the rules need to know beside the image.
#[derive(Debug, Clone)]
pub struct Controller {
    /// The number of the coordinator that decides.
    pub id: u32,
    /// What its configuration file and command line say, by Kafka's names.
    pub at_start: ConfigMap,
    /// How many partitions the cluster may have; see [`PARTITIONS_PER_SHARD`].
    pub partitions_max: usize,
}

impl Controller {
    /// Decides one request. `seed` must differ from call to call; topic ids and placement are drawn from it.
    pub fn step(&self, command: Command, image: &Image, seed: u64) -> Decision {
        let mut draft = Draft::new(self, image, seed);
        let reply = match command {
            Command::CreateTopics(topics, mode) => {
                Reply::CreateTopics(draft.create_topics(topics, mode))
            }
            Command::DeleteTopics(topics) => Reply::DeleteTopics(draft.delete_topics(topics)),
            Command::AddPartitions(topics, mode) => {
                Reply::AddPartitions(draft.add_partitions(topics, mode))
            }
            Command::AlterConfigs(resources, mode) => {
                Reply::AlterConfigs(draft.alter_configs(&resources, mode))
            }
            Command::AllocateProducerIds(broker) => Reply::ProducerIds(draft.allocate_ids(broker)),
            Command::RegisterBroker(broker) => Reply::Registered(draft.register(broker)),
            Command::SetFeature(name, level) => {
                draft.set_feature(&name, level);
                Reply::Noted
            }
            Command::SetBrokerState { broker, epoch, state } => {
                draft.set_state(broker, epoch, state);
                Reply::Noted
            }
            Command::AlterInSync(request) => Reply::InSync(draft.alter_in_sync(&request)),
            Command::Elect { partitions, kind } => Reply::Elected(draft.elect(partitions, kind)),
            Command::Reassign(requests) => Reply::Reassigned(draft.reassign(requests)),
            Command::RemoveBroker(broker) => Reply::Removed(draft.remove_broker(broker)),
            Command::ReportLoss { broker, epoch, logs } => {
                draft.give_up(broker, epoch, &logs);
                Reply::Noted
            }
            Command::UpdateFeatures(updates, mode) => {
                Reply::UpdatedFeatures(draft.update_features(&updates, mode))
            }
            Command::CreateAcls(acls) => Reply::CreatedAcls(draft.create_acls(&acls)),
            Command::DeleteAcls(filters) => Reply::DeletedAcls(draft.delete_acls(&filters)),
            Command::AlterQuotas(entries, mode) => {
                Reply::AlteredQuotas(draft.alter_quotas(&entries, mode))
            }
            Command::SetMemberKey(key) => {
                if draft.image.member_key().is_none() {
                    draft.decide(Record::MemberKey(key));
                }
                Reply::Noted
            }
            Command::AlterScram(alter) => Reply::AlteredScram(draft.alter_scram(&alter)),
        };
        Decision { records: draft.records, reply }
    }

    fn layers<'a>(&'a self, image: &'a Image) -> Layers<'a> {
        Layers::new(image, None, &self.at_start)
    }

    /// A number of the broker's configuration.
    fn number<T: TryFrom<i64>>(&self, image: &Image, name: &str) -> Option<T> {
        self.layers(image).number(name)
    }

    fn flag(&self, image: &Image, name: &str) -> bool {
        self.layers(image).flag(name)
    }
}

/// A decision in the making: the image with what was decided so far.
struct Draft<'a> {
    rules: &'a Controller,
    image: Image,
    records: Vec<Record>,
    seed: seed::Seed,
    /// How many partitions each broker leads, once somebody has asked.
    leaderships: Option<BTreeMap<BrokerId, usize>>,
}

impl<'a> Draft<'a> {
    fn new(rules: &'a Controller, image: &Image, seed: u64) -> Self {
        // The log's length goes in, so that a seed that comes again does not bring the same ids again.
        let seed = seed::Seed::new(seed, image.version());
        Self { rules, image: image.clone(), records: Vec::new(), seed, leaderships: None }
    }

    /// Adds a record and looks at the image with it from now on.
    fn decide(&mut self, record: Record) {
        self.image.apply(&record).expect("every rule has looked at the image it decides on");
        self.records.push(record);
    }

    fn allocate_ids(&mut self, broker: BrokerId) -> Result<std::ops::Range<i64>, Refusal> {
        let first = self.image.next_producer_id();
        let Some(next) = first.checked_add(PRODUCER_ID_BLOCK) else {
            return Err(Refusal::new(
                ErrorCode::UnknownServerError,
                "Every producer id has been handed out.",
            ));
        };
        self.decide(Record::ProducerIdsAllocated { broker, next });
        Ok(first..next)
    }

    fn set_feature(&mut self, name: &str, level: i16) {
        if self.level(name) != level {
            self.decide(Record::FeatureLevel { name: name.to_owned(), level });
        }
    }

    /// The level that a feature has now.
    fn level(&self, name: &str) -> i16 {
        if name == FORMATS { self.image.formats() } else { self.image.feature(name).unwrap_or(0) }
    }
}

/// How often each item of a request is named in it.
fn counted<K: Ord>(keys: impl Iterator<Item = K>) -> BTreeMap<K, usize> {
    let mut counts = BTreeMap::new();
    for key in keys {
        *counts.entry(key).or_default() += 1;
    }
    counts
}

#[cfg(test)]
mod tests;
