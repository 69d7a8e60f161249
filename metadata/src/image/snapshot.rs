//! Converts an image to and from a minimal list of records.

use std::rc::Rc;

use super::{ApplyError, Image, Offset, Record, Resource, Topic};
use crate::tokens::TokenRecord;

impl Image {
    /// Returns the records that rebuild this image, in a deterministic order.
    ///
    /// The records do not include the [`version`](Self::version); the caller must store it
    /// separately.
    pub fn snapshot(&self) -> Vec<Record> {
        let mut records = Vec::with_capacity(self.topics.len() + self.partitions);
        for (name, level) in self.features() {
            records.push(Record::FeatureLevel { name: name.to_owned(), level });
        }
        records.extend(self.member_key.map(Record::MemberKey));
        records.extend(self.brokers().cloned().map(Record::BrokerRegistered));
        for (&broker, &state) in self.disk_states.iter() {
            records.push(Record::DiskStateChanged { broker, state });
        }
        for (&broker, defaults) in self.retention_defaults.iter() {
            records.push(Record::RetentionDefaults { broker, defaults: defaults.clone() });
        }
        records.extend(self.directories.records().map(Record::Directory));
        records.extend(self.removal_records());
        if let Some(broker) = self.producer_ids_for {
            records.push(Record::ProducerIdsAllocated { broker, next: self.next_producer_id });
        }
        if let Some(key) = self.decoy_key() {
            records.push(Record::DecoyKey { key: key.clone() });
        }
        records.extend(self.settings());
        for (partition, log) in self.remote_logs() {
            records.extend(log.records(partition, i64::MIN));
        }
        for (partition, source) in self.pending_recoveries() {
            records.push(Record::RecoveryPending { partition, source: Some(source) });
        }
        records.extend(self.store_claim.map(Record::StoreClaimed));
        // Deleted topics come first, because an existing topic may have the same name.
        for deleted in self.deleted_topics() {
            push_topic(&mut records, &deleted.topic);
            records.push(Record::TopicSoftDeleted {
                topic: deleted.topic.id,
                deleted_ms: deleted.deleted_ms,
                expires_ms: deleted.expires_ms,
            });
        }
        for (_, topic) in self.topics.iter() {
            push_topic(&mut records, topic);
        }
        records.extend(self.marker_records());
        records.extend(self.all_log_boundaries().copied().map(Record::LogBoundary));
        records.extend(self.balancer.records().map(Record::Balancer));
        records.extend(self.links.records().map(Record::Link));
        let tokens = self.tokens.iter().map(|it| TokenRecord::Set(Box::new(it.clone())));
        records.extend(tokens.map(Record::Token));
        records
    }

    /// The records of [`Self::snapshot`] for ACLs, quotas, SCRAM credentials and the configs of all
    /// resources except topics.
    pub fn settings(&self) -> Vec<Record> {
        let mut records = Vec::new();
        records.extend(self.acls.iter().map(Record::AclAdded));
        for (entity, values) in self.quotas.iter() {
            records.extend(values.iter().map(|(key, value)| Record::QuotaChanged {
                entity: entity.clone(),
                key: *key,
                value: Some(*value),
            }));
        }
        records.extend(self.scram.iter().map(|((user, mechanism), credential)| Record::ScramSet {
            user: user.clone(),
            mechanism: *mechanism,
            credential: credential.clone(),
        }));
        for (resource, configs) in self.configs.iter() {
            push_configs(&mut records, resource, configs);
        }
        records
    }

    /// Whether [`Self::settings`] is known to be the same in both images, without comparing them.
    pub fn shares_settings_with(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.acls, &other.acls)
            && Rc::ptr_eq(&self.quotas, &other.quotas)
            && Rc::ptr_eq(&self.scram, &other.scram)
            && self.configs.is_shared_with(&other.configs)
    }

    /// Rebuilds an image at `version` from the records of [`snapshot`](Self::snapshot).
    ///
    /// # Errors
    /// Fails if the records are inconsistent.
    pub fn restore<'a>(
        version: Offset,
        records: impl IntoIterator<Item = &'a Record>,
    ) -> Result<Self, ApplyError> {
        let mut image = Self::new();
        image.apply_all(records)?;
        image.version = version;
        Ok(image)
    }
}

fn push_topic(records: &mut Vec<Record>, topic: &Topic) {
    records.push(Record::TopicCreated { topic: topic.id, name: topic.name.as_ref().to_owned() });
    for (index, partition) in topic.indexed() {
        records.push(Record::Partition(partition.to_record(topic.id, index)));
    }
    push_configs(records, &Resource::Topic(topic.id), &topic.configs);
}

fn push_configs(records: &mut Vec<Record>, resource: &Resource, configs: &super::ConfigMap) {
    records.extend(configs.iter().map(|(key, value)| Record::ConfigSet {
        resource: resource.clone(),
        key: key.clone(),
        value: value.clone(),
    }));
}
