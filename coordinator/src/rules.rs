//! The rules of the cluster: a request and an image become records, or a refusal in Kafka's words.
//!
//! Nothing here waits, reads a clock or draws a random number. The caller appends the records of a [`Decision`] to the
//! metadata log as one batch, waits until they are committed, applies them and only then gives the reply. A decision
//! holds for the image it was made from: decisions are made one at a time.

use std::collections::BTreeMap;

use metadata::config::Layers;
use metadata::control::{Command, Mode, Refusal, Reply};
use metadata::image::{ConfigMap, Image, Partition};
use metadata::record::Record;
use protocol::formats::FORMATS;
use protocol::{BrokerId, ErrorCode};

mod acls;
mod brokers;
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
pub use quotas::QUOTAS_MAX;
pub use scram::SCRAM_ITERATIONS;

/// How many partitions one shard of one broker may hold.
pub const PARTITIONS_PER_SHARD: u32 = 20_000;
/// How many partitions one request may create, as in Kafka.
pub const PARTITIONS_PER_REQUEST: usize = 10_000;
/// How many producer ids a broker receives at a time, as in Kafka.
pub const PRODUCER_ID_BLOCK: i64 = 1_000;

/// What is to be appended to the metadata log, and what to answer once it is committed.
#[derive(Debug, Clone, PartialEq)]
pub struct Decision {
    /// In order; nothing is to be appended if there are none.
    pub records: Vec<Record>,
    /// To be given only after the records are committed.
    pub reply: Reply,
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
