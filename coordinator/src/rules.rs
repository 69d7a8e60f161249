//! The controller's logic: turns a command and an image into metadata records or a Kafka error.
//!
//! This module never blocks, reads a clock or draws random numbers. The caller appends the records
//! of a [`Decision`] to the metadata log as one batch, waits for them to commit, applies them, and
//! only then sends the reply. A decision is valid only for the image it was made from, so commands
//! are processed one at a time.

use std::collections::BTreeMap;

use metadata::balancer::BalancerRecord;
use metadata::config::{CONTROLLER_SETTINGS, Layers};
use metadata::control::{Command, CommandError, Mode, Reply};
use metadata::image::{ConfigMap, Image, Partition};
use metadata::record::Record;
use protocol::formats::{BALANCER, FORMATS};
use protocol::{BrokerId, TopicPartition};

mod acls;
mod balancing;
mod brokers;
mod configs;
mod deleted_topics;
mod directories;
mod disks;
mod elect;
mod features;
mod in_sync;
mod leader_and_isr;
mod links;
mod mirrors;
mod partitions;
mod placement;
mod producer_ids;
mod quotas;
mod reachability;
mod reassign;
mod recovery;
mod restore;
mod retention;
mod scram;
mod seed;
mod tiering;
mod tokens;
mod topics;

pub use acls::ACLS_MAX;
pub(crate) use balancing::BalancerAction;
pub(crate) use brokers::check_superseded;
pub use deleted_topics::topics_to_purge;
pub use quotas::QUOTAS_MAX;
pub use reachability::Unreachable;
pub use scram::SCRAM_ITERATIONS;
pub(crate) use tokens::has_tokens_to_purge;

pub use crate::log_ends::LeaderlessLogs;

/// The maximum number of partitions that one request may create, as in Kafka.
pub const PARTITIONS_PER_REQUEST: usize = 10_000;
/// The number of producer ids allocated to a broker at a time, as in Kafka.
pub const PRODUCER_ID_BLOCK: i64 = 1_000;

/// The records to append to the metadata log, and the reply to send once they are committed.
#[derive(Debug, Clone, PartialEq)]
pub struct Decision {
    /// The records in order; empty if nothing changes.
    pub records: Vec<Record>,
    /// The reply. Must not be sent before the records are committed.
    pub reply: Reply,
}

/// The controller's inputs, in addition to the image.
#[derive(Debug, Clone)]
pub struct Controller {
    /// The id of the coordinator that is the active controller.
    pub id: u32,
    /// The Kafka-named settings from its configuration file and command line.
    pub at_start: ConfigMap,
    /// The cluster's partition limit.
    pub partitions_max: usize,
    /// What the brokers have recently reported with [`Command::ReportUnreachable`].
    pub unreachable: Unreachable,
    /// What the brokers have reported with [`Command::ReportLogEnds`], for unclean elections.
    pub leaderless_logs: LeaderlessLogs,
}

impl Controller {
    /// Processes one command. `seed` must differ between calls; topic ids and replica placement are
    /// derived from it. For a command that depends on the time, use
    /// [`Self::step_at`].
    pub fn step(&self, command: Command, image: &Image, seed: u64) -> Decision {
        self.step_at(0, command, image, seed)
    }

    /// Like [`Self::step`], at the Unix time `now_ms` in milliseconds.
    #[expect(clippy::too_many_lines, reason = "one arm for each command")]
    pub fn step_at(&self, now_ms: i64, command: Command, image: &Image, seed: u64) -> Decision {
        let mut draft = Draft { now_ms, ..Draft::new(self, image, seed) };
        let reply = match command {
            Command::CreateTopics(topics, mode) => {
                Reply::CreateTopics(draft.create_topics(topics, mode))
            }
            Command::DeleteTopics(topics) => {
                Reply::DeleteTopics(draft.delete_topics(topics, now_ms))
            }
            Command::RestoreTopic(id, name) => Reply::RestoredTopic(draft.restore_topic(id, name)),
            Command::PurgeTopics(ids) => {
                draft.purge_topics(&ids);
                Reply::Noted
            }
            Command::ReportDiskState { broker, epoch, state } => {
                draft.set_disk_state(broker, epoch, state);
                Reply::Noted
            }
            Command::ReportRetention(broker, defaults) => {
                draft.set_retention_defaults(broker, defaults);
                Reply::Noted
            }
            Command::AddPartitions(topics, mode) => {
                Reply::AddPartitions(draft.add_partitions(topics, mode))
            }
            Command::AlterConfigs(resources, mode) => {
                Reply::AlterConfigs(draft.alter_configs(&resources, mode))
            }
            Command::AllocateProducerIds(broker) => Reply::ProducerIds(draft.allocate_ids(broker)),
            Command::RegisterBroker(broker) => Reply::Registered(draft.register(broker, now_ms)),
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
                draft.handle_log_loss(broker, epoch, &logs);
                Reply::Noted
            }
            Command::UpdateFeatures(updates, mode) => {
                Reply::UpdatedFeatures(draft.update_features(&updates, mode))
            }
            Command::ChangeRemoteLog(change) => Reply::Tiered(draft.change_remote_log(&change)),
            Command::RemoveRemoteLogs(topic) => {
                draft.remove_remote_logs(topic);
                Reply::Tiered(Ok(()))
            }
            Command::RestoreTieredTopic(topic) => {
                Reply::Tiered(draft.restore_tiered_topic(&topic, now_ms))
            }
            Command::Tiering(command) => Reply::Tiered(draft.tiering(command, now_ms)),
            Command::CreateAcls(acls) => Reply::CreatedAcls(draft.create_acls(&acls)),
            Command::DeleteAcls(filters) => Reply::DeletedAcls(draft.delete_acls(&filters)),
            Command::AlterQuotas(entries, mode) => {
                Reply::AlteredQuotas(draft.alter_quotas(&entries, mode))
            }
            Command::SetMemberKey(key) => {
                if draft.image.member_key().is_none() {
                    draft.add_record(Record::MemberKey(key));
                }
                Reply::Noted
            }
            Command::RotateMemberKey(key) => {
                draft.add_record(Record::MemberKey(key));
                Reply::Noted
            }
            Command::AlterScram(alter) => Reply::AlteredScram(draft.alter_scram(&alter)),
            Command::ReportLogEnds { broker, logs } => {
                draft.elect_from_log_ends(&logs, now_ms);
                draft.elect_reported(broker);
                Reply::Noted
            }
            Command::ReportUnreachable { peer, .. } => {
                draft.replace_unreachable_leader(peer);
                Reply::Noted
            }
            Command::DeferMarkers(markers) => {
                draft.defer_markers(markers);
                Reply::Noted
            }
            Command::RecoverMarkers(markers) => {
                draft.recover_markers(markers);
                Reply::Noted
            }
            Command::RecoverTopicName(topic, name, epoch) => {
                draft.recover_topic_name(topic, name, epoch, now_ms);
                Reply::Noted
            }
            Command::SetRenameOffset(boundary, epoch) => {
                draft.set_rename_offset(boundary, epoch);
                Reply::Noted
            }
            Command::RemoveMarkers(partition, leader_epoch) => {
                if image.deferred_markers(partition).any(|it| it.leader_epoch < leader_epoch) {
                    draft.add_record(Record::MarkersWritten { partition, leader_epoch });
                }
                Reply::Noted
            }
            Command::Balancer(command) => Reply::Balancer(draft.alter_balancer(command, now_ms)),
            Command::RecoverReplicas(broker, partitions) => {
                draft.recover_replicas(broker, &partitions);
                Reply::Noted
            }
            Command::Directory(broker, epoch, command) => {
                draft.change_directories(broker, epoch, command);
                Reply::Noted
            }
            Command::Link(name, command) => Reply::Link(draft.change_link(&name, command)),
            Command::Token(command) => draft.change_tokens(command),
            Command::RecoverBroker(broker) => {
                draft.recover_broker(broker);
                Reply::Noted
            }
            // The balancer handles these from its memory.
            Command::ReportLoad(_) | Command::DescribeBalancer(_) => Reply::Noted,
            Command::DescribeSettings => {
                let mut settings = self.at_start.clone();
                settings.retain(|name, _| CONTROLLER_SETTINGS.contains(&name.as_str()));
                Reply::Settings(settings)
            }
        };
        Decision { records: draft.records, reply }
    }

    /// The records that bring every partition's leader and ISR in line with the brokers' states.
    /// Normally there are none. A command's records can span several Raft entries, and a failover
    /// or a timeout between them leaves some partitions unchanged.
    pub(crate) fn complete_partitions(&self, image: &Image) -> Vec<Record> {
        let mut draft = Draft::new(self, image, 0);
        for policy in draft.policies_where(|_| true) {
            draft.update_partition(policy, |_| {});
        }
        draft.records
    }

    pub(crate) fn layers<'a>(&'a self, image: &'a Image) -> Layers<'a> {
        Layers::new(image, None, &self.at_start)
    }

    /// Returns a numeric broker config.
    fn number<T: TryFrom<i64>>(&self, image: &Image, name: &str) -> Option<T> {
        self.layers(image).number(name)
    }

    fn flag(&self, image: &Image, name: &str) -> bool {
        self.layers(image).flag(name)
    }
}

/// A decision under construction: the records so far, and the image with them applied.
struct Draft<'a> {
    controller: &'a Controller,
    image: Image,
    records: Vec<Record>,
    seed: seed::Seed,
    /// The Unix time in milliseconds.
    now_ms: i64,
    /// The number of partitions that each broker leads; computed lazily.
    leaderships: Option<BTreeMap<BrokerId, usize>>,
    /// Computed lazily for each broker with several directories.
    replica_counts: BTreeMap<BrokerId, directories::ReplicaCounts>,
    /// The size that the replicas being added will reach, if it is known.
    replica_bytes: u64,
}

impl<'a> Draft<'a> {
    fn new(controller: &'a Controller, image: &Image, seed: u64) -> Self {
        // Mix in the metadata version so that a repeated seed does not repeat topic ids.
        let seed = seed::Seed::new(seed, image.version());
        Self {
            controller,
            image: image.clone(),
            records: Vec::new(),
            seed,
            now_ms: 0,
            leaderships: None,
            replica_counts: BTreeMap::new(),
            replica_bytes: 0,
        }
    }

    /// Adds a record to the decision and applies it to the draft image.
    fn add_record(&mut self, record: Record) {
        if cfg!(debug_assertions)
            && let Record::Partition(after) = &record
            && let Some(before) = self.image.partition(after.topic, after.index)
        {
            assert!(after.partition_epoch > before.partition_epoch, "{before:?} to {after:?}");
            assert!(after.leader_epoch >= before.leader_epoch, "{before:?} to {after:?}");
            let is_new_epoch = after.leader_epoch > before.leader_epoch;
            assert!(is_new_epoch || after.leader == before.leader, "{before:?} to {after:?}");
        }
        if let Record::Partition(it) = &record {
            self.choose_directories(
                TopicPartition { topic: it.topic, index: it.index },
                &it.replicas,
            );
        }
        self.image.apply(&record).expect("every command is validated against the draft image");
        self.records.push(record);
    }

    fn set_feature(&mut self, name: &str, level: i16) {
        let before = self.level(name);
        if before != level {
            self.add_record(Record::FeatureLevel { name: name.to_owned(), level });
        }
        if name == FORMATS && before < BALANCER && level >= BALANCER {
            self.add_record(Record::Balancer(BalancerRecord::Upgraded));
        }
    }

    /// Returns the current level of a feature.
    fn level(&self, name: &str) -> i16 {
        if name == FORMATS { self.image.formats() } else { self.image.feature(name).unwrap_or(0) }
    }
}

/// Counts the occurrences of each key.
fn count_occurrences<K: Ord>(keys: impl Iterator<Item = K>) -> BTreeMap<K, usize> {
    let mut counts = BTreeMap::new();
    for key in keys {
        *counts.entry(key).or_default() += 1;
    }
    counts
}

#[cfg(test)]
mod tests;
