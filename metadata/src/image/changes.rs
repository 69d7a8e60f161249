//! The differences between two images that a broker must act on.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use protocol::{BrokerId, TopicId, TopicPartition};

use super::{ApplyError, Broker, Image, Record, Resource, Topic};
use crate::directories::DirectoryRecord;
use crate::links::LinkRecord;
use crate::record::BrokerState;

/// A conservative summary of changes: it may include items that did not change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    /// The deleted topics, in their last state. [`Image::keeps_logs_of`] is true for those that
    /// can be restored or already have been.
    pub deleted: Vec<Rc<Topic>>,
    /// The topics that were restorable and no longer are.
    pub purged: Vec<Rc<Topic>>,
    /// Partitions that are new, or whose replicas, leader, ISR or pending recovery changed.
    pub partitions: BTreeSet<TopicPartition>,
    /// Topics whose own configs or whose state as a mirror have changed.
    pub configs: BTreeSet<TopicId>,
    /// Whether broker configs, which topics inherit, have changed.
    pub broker_configs: bool,
    /// Newly fenced brokers with their previous state: `Leaving` after a controlled shutdown,
    /// otherwise they missed heartbeats.
    pub fenced: BTreeMap<BrokerId, BrokerState>,
}

impl Changes {
    /// Compares two images, which may be any number of records apart.
    pub fn between(before: &Image, after: &Image) -> Self {
        let mut changes = Self::default();
        let is_gone = |topic: &&Rc<Topic>| after.topic(topic.id).is_none();
        changes.deleted.extend(before.topics().filter(is_gone).cloned());
        let restorable = before.deleted_topics().map(|it| &it.topic);
        changes.purged.extend(restorable.filter(|it| !after.keeps_logs_of(it.id)).cloned());
        for topic in after.topics() {
            if before.links.mirror(topic.id) != after.links.mirror(topic.id)
                || before.links.is_paused(topic.id) != after.links.is_paused(topic.id)
            {
                changes.configs.insert(topic.id);
            }
            let known = before.topic(topic.id);
            if known.is_some_and(|known| Rc::ptr_eq(known, topic)) {
                continue;
            }
            let was = |index| known.and_then(|known| known.partition(index));
            let changed = topic.indexed().filter(|(index, now)| was(*index) != Some(*now));
            let changed = changed.map(|(index, _)| TopicPartition { topic: topic.id, index });
            changes.partitions.extend(changed);
            if known.map_or(!topic.configs.is_empty(), |known| known.configs != topic.configs) {
                changes.configs.insert(topic.id);
            }
        }
        let recovering = before.pending_recoveries().chain(after.pending_recoveries());
        changes.partitions.extend(recovering.map(|(id, _)| id));
        changes.broker_configs = inherited(before) != inherited(after)
            || before.retention_defaults != after.retention_defaults;
        after.brokers().for_each(|broker| changes.note_broker(before, broker));
        changes
    }

    /// Records the changes that `record` will make to `image`.
    fn note(&mut self, image: &Image, record: &Record) {
        match record {
            Record::Partition(it) => {
                self.partitions.insert(TopicPartition { topic: it.topic, index: it.index });
            }
            Record::RecoveryPending { partition, .. }
            | Record::Directory(DirectoryRecord::Assigned(_, partition, ..)) => {
                self.partitions.insert(*partition);
            }
            Record::TopicDeleted { topic } | Record::TopicSoftDeleted { topic, .. } => {
                self.deleted.extend(image.topic(*topic).cloned());
                self.purged.extend(image.deleted_topic(*topic).map(|it| Rc::clone(&it.topic)));
            }
            Record::TopicRestored { topic, .. } => {
                self.configs.insert(*topic);
                let restored = image.deleted_topic(*topic).into_iter();
                let indexes = restored.flat_map(|it| it.topic.indexed()).map(|(index, _)| index);
                self.partitions
                    .extend(indexes.map(|index| TopicPartition { topic: *topic, index }));
            }
            Record::ConfigSet { resource, .. } | Record::ConfigCleared { resource, .. } => {
                match resource {
                    Resource::Topic(topic) => {
                        self.configs.insert(*topic);
                    }
                    Resource::Broker(_) | Resource::BrokerDefault => self.broker_configs = true,
                    Resource::Group(_) | Resource::ClientMetrics(_) => {}
                }
            }
            Record::Link(LinkRecord::Mirror(topic, _)) => _ = self.configs.insert(*topic),
            Record::Link(LinkRecord::Link(name, Some(link))) => {
                let mirrors = image.links().mirrors_of(name).map(|it| it.0);
                self.configs
                    .extend(mirrors.filter(|it| image.links().is_paused(*it) != link.is_paused));
            }
            Record::BrokerRegistered(broker) => self.note_broker(image, broker),
            Record::RetentionDefaults { .. } | Record::BrokerRemoved { .. } => {
                self.broker_configs = true;
            }
            Record::TopicCreated { .. }
            | Record::DiskStateChanged { .. }
            | Record::ReplicaRemoved { .. }
            | Record::LogBoundary(_)
            | Record::MarkerDeferred(_)
            | Record::MarkersWritten { .. }
            | Record::FormerTopicName { .. }
            | Record::ProducerIdsAllocated { .. }
            | Record::ScramSet { .. }
            | Record::ScramRemoved { .. }
            | Record::DecoyKey { .. }
            | Record::FeatureLevel { .. }
            | Record::RemoteSegmentAdded { .. }
            | Record::RemoteManifestAdded { .. }
            | Record::RemoteLogCleared { .. }
            | Record::StoreClaimed(_)
            | Record::Link(_)
            | Record::Token(_)
            | Record::Balancer(_)
            | Record::Directory(_)
            | Record::RemoteLogAdvanced { .. }
            | Record::RemoteLogsRemoved { .. }
            | Record::AclAdded(_)
            | Record::AclRemoved(_)
            | Record::QuotaChanged { .. }
            | Record::MemberKey(_) => {}
        }
    }

    fn note_broker(&mut self, before: &Image, now: &Broker) {
        let before = before.broker(now.broker).map_or(BrokerState::Fenced, |it| it.state);
        if now.state == BrokerState::Fenced && before != BrokerState::Fenced {
            self.fenced.insert(now.broker, before);
        }
    }
}

impl Image {
    /// Applies the next records and returns their changes, without comparing whole images.
    ///
    /// # Errors
    /// Fails at the first inconsistent record; the earlier records remain applied.
    pub fn advance(&mut self, records: &[Record]) -> Result<Changes, ApplyError> {
        let mut changes = Changes::default();
        records.iter().try_for_each(|record| self.advance_by(record, &mut changes))?;
        Ok(changes)
    }

    /// Applies the next record and adds its changes to those of the records before it.
    ///
    /// # Errors
    /// Fails if the record is inconsistent with the image.
    pub fn advance_by(&mut self, record: &Record, changes: &mut Changes) -> Result<(), ApplyError> {
        changes.note(self, record);
        self.apply(record)
    }
}

/// The configs that topics inherit.
fn inherited(image: &Image) -> BTreeMap<&Resource, &super::ConfigMap> {
    let counts =
        |resource: &&Resource| matches!(resource, Resource::Broker(_) | Resource::BrokerDefault);
    image.configs.iter().filter(|(resource, _)| counts(resource)).collect()
}
