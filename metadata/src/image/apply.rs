//! Applies metadata records to an image, validating each one.

use std::collections::BTreeSet;
use std::rc::Rc;

use protocol::{BrokerId, Offset, PartitionIndex, TopicId, TopicPartition};

use super::{
    BrokerRecord, ConfigMap, DiskState, Image, Partition, PartitionRecord, Record, Resource, Topic,
};
use crate::balancer::BalancerRecord;
use crate::directories::DirectoryRecord;
use crate::record::BrokerState;
use crate::remote::RemoteLog;

/// A record that is inconsistent with the image.
///
/// The metadata log is corrupt or was written by a faulty release; the error is not recoverable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("metadata record {version} cannot be applied: {reason}")]
pub struct ApplyError {
    /// The record's offset in the metadata log.
    pub version: Offset,
    /// Why the record could not be applied.
    pub reason: ApplyReason,
}

/// Why a record is inconsistent with the image.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyReason {
    /// The topic id already exists or is zero.
    #[error("topic id {0} already exists or is zero")]
    TopicIdTaken(TopicId),
    /// The topic name already exists.
    #[error("topic name {0:?} is taken")]
    TopicNameTaken(String),
    /// The topic does not exist.
    #[error("topic {0} does not exist")]
    UnknownTopic(TopicId),
    /// The partition index would leave a gap.
    #[error("partition {index} of topic {topic} cannot follow {count} partitions")]
    PartitionGap {
        /// The topic.
        topic: TopicId,
        /// The partition in the record.
        index: PartitionIndex,
        /// How many partitions the topic has.
        count: usize,
    },
    /// The record's epochs did not increase, which could let a fenced leader return.
    #[error("partition {index} of topic {topic} has a stale epoch")]
    StaleEpoch {
        /// The topic.
        topic: TopicId,
        /// The partition.
        index: PartitionIndex,
    },
    /// The replica list is empty, has duplicates, or does not include the leader and the ISR.
    #[error("partition {index} of topic {topic} has inconsistent replica lists")]
    InvalidReplicas {
        /// The topic.
        topic: TopicId,
        /// The partition.
        index: PartitionIndex,
    },
    /// The broker is not registered.
    #[error("broker {0} is not registered")]
    UnknownBroker(BrokerId),
    /// The registration's broker epoch is older than the current one.
    #[error("broker {0} has a stale broker epoch")]
    StaleBrokerEpoch(BrokerId),
    /// The user has no credential for the mechanism.
    #[error("user {0:?} has no credential for this mechanism")]
    UnknownCredential(String),
    /// A remote log would get overlapping segments, or its start or generation would decrease.
    #[error("the remote log of partition {0} cannot be changed in this way")]
    InvalidRemoteLog(TopicPartition),
    /// Producer ids would be allocated twice.
    #[error("producer ids would go back from {from} to {to}")]
    ProducerIdsGoBack {
        /// The image's first unallocated id.
        from: i64,
        /// The record's first unallocated id.
        to: i64,
    },
}

impl Image {
    /// Applies the next record of the log.
    ///
    /// # Errors
    /// Fails if the record is inconsistent with the image, which is then unchanged.
    pub fn apply(&mut self, record: &Record) -> Result<(), ApplyError> {
        self.change(record).map_err(|reason| ApplyError { version: self.version, reason })?;
        self.version = self.version.plus(1);
        Ok(())
    }

    /// Applies the next records of the log.
    ///
    /// # Errors
    /// Stops at the first record that is inconsistent with the image.
    pub fn apply_all<'a>(
        &mut self,
        records: impl IntoIterator<Item = &'a Record>,
    ) -> Result<(), ApplyError> {
        records.into_iter().try_for_each(|record| self.apply(record))
    }

    fn change(&mut self, record: &Record) -> Result<(), ApplyReason> {
        match record {
            Record::TopicCreated { topic, name } => self.create_topic(*topic, name),
            Record::Partition(partition) => self.apply_partition(partition),
            Record::TopicDeleted { topic } => self.purge_topic(*topic),
            Record::ReplicaRemoved { broker, topic, index } => {
                self.record_removal(*broker, (*topic, *index));
                Ok(())
            }
            Record::LogBoundary(boundary) => self.set_boundary(boundary),
            Record::MarkerDeferred(marker) => self.defer_marker(marker),
            Record::MarkersWritten { partition, leader_epoch } => {
                self.remove_written_markers(*partition, *leader_epoch);
                Ok(())
            }
            Record::FormerTopicName { topic, name, deleted_ms, leader_epochs } => {
                self.add_former_name(*topic, name, *deleted_ms, leader_epochs)
            }
            Record::TopicSoftDeleted { topic, deleted_ms, expires_ms } => {
                self.soft_delete_topic(*topic, *deleted_ms, *expires_ms)
            }
            Record::TopicRestored { topic, name } => self.restore_topic(*topic, name),
            Record::DiskStateChanged { broker, state } => self.set_disk_state(*broker, *state),
            Record::RetentionDefaults { broker, defaults } => {
                self.broker(*broker).ok_or(ApplyReason::UnknownBroker(*broker))?;
                Rc::make_mut(&mut self.retention_defaults).insert(*broker, defaults.clone());
                Ok(())
            }
            Record::ConfigSet { resource, key, value } => {
                self.change_configs(resource, |configs| {
                    configs.insert(key.clone(), value.clone());
                })
            }
            Record::ConfigCleared { resource, key } => self.change_configs(resource, |configs| {
                configs.remove(key);
            }),
            Record::BrokerRegistered(broker) => self.register(broker),
            Record::BrokerRemoved { broker } => self.unregister(*broker),
            Record::ProducerIdsAllocated { broker, next } => self.allocate_ids(*broker, *next),
            Record::FeatureLevel { name, level } => {
                Rc::make_mut(&mut self.features).insert(name.clone(), *level);
                Ok(())
            }
            Record::ScramSet { user, mechanism, credential } => {
                let key = (user.clone(), *mechanism);
                Rc::make_mut(&mut self.scram).insert(key, credential.clone());
                Ok(())
            }
            Record::ScramRemoved { user, mechanism } => {
                let key = (user.clone(), *mechanism);
                match Rc::make_mut(&mut self.scram).remove(&key) {
                    Some(_) => Ok(()),
                    None => Err(ApplyReason::UnknownCredential(user.clone())),
                }
            }
            Record::DecoyKey { key } => {
                self.decoy_key = Some(Rc::new(key.clone()));
                Ok(())
            }
            Record::RemoteSegmentAdded { partition, segment } => {
                self.change_remote_log(*partition, |log| log.add(*segment))
            }
            Record::RemoteLogAdvanced { partition, generation, start } => {
                self.change_remote_log(*partition, |log| log.advance(*generation, *start))
            }
            Record::RemoteManifestAdded { partition, manifest } => {
                self.change_remote_log(*partition, |log| log.add_manifest(*manifest))
            }
            Record::RemoteLogCleared { partition } => self.change_remote_log(*partition, |log| {
                *log = RemoteLog::empty(log.generation(), log.start());
                true
            }),
            Record::RecoveryPending { partition, source } => {
                self.set_recovery(*partition, *source);
                Ok(())
            }
            Record::Balancer(record) => {
                self.balancer.apply(record);
                Ok(())
            }
            Record::Directory(record) => {
                self.directories.apply(record);
                Ok(())
            }
            Record::Link(record) => {
                self.links.apply(record);
                Ok(())
            }
            Record::Token(record) => {
                self.tokens.apply(record);
                Ok(())
            }
            Record::StoreClaimed(claim) => {
                self.store_claim = Some(*claim);
                Ok(())
            }
            Record::RemoteLogsRemoved { topic } => {
                self.remove_remote_logs(*topic);
                Ok(())
            }
            Record::AclAdded(acl) => {
                Rc::make_mut(&mut self.acls).insert(acl);
                Ok(())
            }
            Record::AclRemoved(acl) => {
                Rc::make_mut(&mut self.acls).remove(acl);
                Ok(())
            }
            Record::QuotaChanged { entity, key, value } => {
                Rc::make_mut(&mut self.quotas).set(entity, *key, *value);
                Ok(())
            }
            Record::MemberKey(key) => {
                self.member_key = Some(*key);
                Ok(())
            }
        }
    }

    fn create_topic(&mut self, id: TopicId, name: &str) -> Result<(), ApplyReason> {
        if id.is_zero() || self.keeps_logs_of(id) {
            return Err(ApplyReason::TopicIdTaken(id));
        }
        if self.names.get(name).is_some() {
            return Err(ApplyReason::TopicNameTaken(name.to_owned()));
        }
        let name: Rc<str> = name.into();
        self.add_name(&name, id);
        let topic = Topic { id, name, partitions: Vec::new(), configs: ConfigMap::new() };
        self.topics.insert(id, Rc::new(topic));
        Ok(())
    }

    fn apply_partition(&mut self, record: &PartitionRecord) -> Result<(), ApplyReason> {
        let (topic, index) = (record.topic, record.index);
        // The ISR of a restorable topic changes when a replica loses its log.
        let deleted = self.deleted.get(&topic).map(|it| &it.topic);
        let existing =
            self.topics.get(&topic).or(deleted).ok_or(ApplyReason::UnknownTopic(topic))?;
        if !replicas_agree(record) {
            return Err(ApplyReason::InvalidReplicas { topic, index });
        }
        let count = existing.partitions.len();
        let gap = ApplyReason::PartitionGap { topic, index, count };
        let Ok(position) = usize::try_from(index.get()) else { return Err(gap) };
        if position > count || position == count && deleted.is_some() {
            return Err(gap);
        }
        if let Some(before) = existing.partitions.get(position)
            && (record.partition_epoch <= before.partition_epoch
                || record.leader_epoch < before.leader_epoch
                || (record.leader_epoch == before.leader_epoch && record.leader != before.leader))
        {
            return Err(ApplyReason::StaleEpoch { topic, index });
        }
        if existing.partitions.get(position).is_some_and(|it| *it.target != *record.target) {
            self.balancer.apply(&BalancerRecord::Move(TopicPartition { topic, index }, None));
        }
        let before = existing.partitions.get(position).into_iter().flat_map(|it| &it.replicas);
        let removed: Vec<BrokerId> =
            before.copied().filter(|it| !record.replicas.contains(it)).collect();
        for broker in removed {
            self.record_removal(broker, (topic, Some(index)));
            self.directories.forget_replica(broker, TopicPartition { topic, index });
        }
        let partition = Partition::from(record);
        if let Some(existing) = self.topics.get_mut(&topic) {
            let partitions = &mut Rc::make_mut(existing).partitions;
            if position == count {
                partitions.push(partition);
                self.partitions += 1;
            } else {
                partitions[position] = partition;
            }
        } else if let Some(deleted) = Rc::make_mut(&mut self.deleted).get_mut(&topic) {
            Rc::make_mut(&mut deleted.topic).partitions[position] = partition;
        }
        Ok(())
    }

    fn purge_topic(&mut self, id: TopicId) -> Result<(), ApplyReason> {
        let topic = self.topics.get(&id).or(self.deleted.get(&id).map(|it| &it.topic));
        let partitions = topic.into_iter().flat_map(|it| &it.partitions);
        let brokers: BTreeSet<BrokerId> = partitions.flat_map(|it| &it.replicas).copied().collect();
        if let Some(topic) = topic.filter(|_| self.formats() >= protocol::formats::LINKS) {
            self.links.purge(topic);
        }
        self.delete_topic(id)?;
        self.forget_markers(id);
        self.forget_boundaries(id);
        self.forget_recoveries(id);
        self.balancer.forget(id);
        self.directories.forget_topic(id);
        for broker in brokers {
            self.record_removal(broker, (id, None));
        }
        Ok(())
    }

    pub(super) fn delete_topic(&mut self, id: TopicId) -> Result<(), ApplyReason> {
        if self.deleted.contains_key(&id) {
            Rc::make_mut(&mut self.deleted).remove(&id);
            return Ok(());
        }
        let topic = self.topics.remove(&id).ok_or(ApplyReason::UnknownTopic(id))?;
        self.remove_name(&topic.name);
        self.partitions -= topic.partitions.len();
        Ok(())
    }

    fn change_configs(
        &mut self,
        resource: &Resource,
        change: impl FnOnce(&mut ConfigMap),
    ) -> Result<(), ApplyReason> {
        if let Resource::Topic(id) = resource {
            let topic = self.topics.get_mut(id).ok_or(ApplyReason::UnknownTopic(*id))?;
            change(&mut Rc::make_mut(topic).configs);
            return Ok(());
        }
        let mut configs = self.configs.remove(resource).unwrap_or_default();
        change(&mut configs);
        if !configs.is_empty() {
            self.configs.insert(resource.clone(), configs);
        }
        Ok(())
    }

    fn register(&mut self, broker: &BrokerRecord) -> Result<(), ApplyReason> {
        let before = self.brokers.get(&broker.broker);
        if before.is_some_and(|before| before.epoch > broker.epoch) {
            return Err(ApplyReason::StaleBrokerEpoch(broker.broker));
        }
        // A starting broker deletes the logs of removed replicas before it asks to be unfenced.
        let was_fenced =
            before.is_some_and(|it| it.epoch == broker.epoch && it.state == BrokerState::Fenced);
        if was_fenced
            && broker.state == BrokerState::Serving
            && !self.has_offline_directory(broker.broker)
        {
            self.clear_removals(broker.broker);
        }
        Rc::make_mut(&mut self.brokers).insert(broker.broker, broker.clone());
        Ok(())
    }

    fn unregister(&mut self, broker: BrokerId) -> Result<(), ApplyReason> {
        Rc::make_mut(&mut self.brokers)
            .remove(&broker)
            .ok_or(ApplyReason::UnknownBroker(broker))?;
        Rc::make_mut(&mut self.disk_states).remove(&broker);
        Rc::make_mut(&mut self.retention_defaults).remove(&broker);
        self.directories.apply(&DirectoryRecord::Listed(broker, Vec::new()));
        self.clear_removals(broker);
        self.balancer.apply(&BalancerRecord::Maintenance(broker, None));
        Ok(())
    }

    fn set_disk_state(&mut self, broker: BrokerId, state: DiskState) -> Result<(), ApplyReason> {
        self.broker(broker).ok_or(ApplyReason::UnknownBroker(broker))?;
        let states = Rc::make_mut(&mut self.disk_states);
        if state == DiskState::Healthy {
            states.remove(&broker);
        } else {
            states.insert(broker, state);
        }
        Ok(())
    }

    fn allocate_ids(&mut self, broker: BrokerId, next: i64) -> Result<(), ApplyReason> {
        let from = self.next_producer_id;
        if next < from {
            return Err(ApplyReason::ProducerIdsGoBack { from, to: next });
        }
        self.next_producer_id = next;
        self.producer_ids_for = Some(broker);
        Ok(())
    }
}

/// Checks that there is at least one replica, no list has duplicates, and the leader and all other
/// lists are subsets of the replicas.
fn replicas_agree(record: &PartitionRecord) -> bool {
    let distinct = |list: &[BrokerId]| {
        list.iter().enumerate().all(|(position, broker)| !list[..position].contains(broker))
    };
    let is_replica = |broker: &BrokerId| record.replicas.contains(broker);
    let lists =
        [&record.replicas, &record.in_sync, &record.eligible, &record.target, &record.adding];
    !record.replicas.is_empty()
        && lists.into_iter().all(|list| distinct(list) && list.iter().all(is_replica))
        && record.eligible.iter().all(|broker| !record.in_sync.contains(broker))
        && record.adding.iter().all(|broker| record.target.contains(broker))
        && record.leader.iter().all(is_replica)
}
