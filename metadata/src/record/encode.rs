//! Encodes metadata records.

use protocol::BrokerId;

use super::{BrokerRecord, BrokerState, Endpoint, MemberKey, PartitionRecord, Record, Resource};
use crate::fields::{DecodeError, Field, Fields};
use crate::scram::{ScramCredential, ScramMechanism, SecretBytes};

pub(super) const TOPIC_CREATED: u8 = 1;
pub(super) const PARTITION: u8 = 2;
pub(super) const TOPIC_DELETED: u8 = 3;
pub(super) const CONFIG_SET: u8 = 4;
pub(super) const CONFIG_CLEARED: u8 = 5;
pub(super) const BROKER_REGISTERED: u8 = 6;
pub(super) const PRODUCER_IDS_ALLOCATED: u8 = 7;
pub(super) const FEATURE_LEVEL: u8 = 8;
pub(super) const BROKER_REMOVED: u8 = 9;
pub(super) const SCRAM_SET: u8 = 10;
pub(super) const SCRAM_REMOVED: u8 = 11;
pub(super) const DECOY_KEY: u8 = 12;
pub(super) const ACL_ADDED: u8 = 13;
pub(super) const ACL_REMOVED: u8 = 14;
pub(super) const QUOTA_CHANGED: u8 = 15;
pub(super) const MEMBER_KEY: u8 = 16;
pub(super) const DISK_STATE_CHANGED: u8 = 17;
pub(super) const TOPIC_SOFT_DELETED: u8 = 18;
pub(super) const TOPIC_RESTORED: u8 = 19;
pub(super) const REPLICA_REMOVED: u8 = 20;
pub(super) const MARKER_DEFERRED: u8 = 21;
pub(super) const REMOTE_SEGMENT_ADDED: u8 = 22;
pub(super) const REMOTE_LOG_ADVANCED: u8 = 23;
pub(super) const REMOTE_LOGS_REMOVED: u8 = 24;
pub(super) const FORMER_TOPIC_NAME: u8 = 25;
pub(super) const MARKERS_WRITTEN: u8 = 26;
pub(super) const LOG_BOUNDARY: u8 = 27;
pub(super) const REMOTE_MANIFEST_ADDED: u8 = 28;
pub(super) const REMOTE_LOG_CLEARED: u8 = 29;
pub(super) const RECOVERY_PENDING: u8 = 30;
pub(super) const STORE_CLAIMED: u8 = 31;
pub(super) const BALANCER: u8 = 32;
pub(super) const DIRECTORY: u8 = 33;
pub(super) const LINK: u8 = 34;
pub(super) const TOKEN: u8 = 35;
pub(super) const RETENTION_DEFAULTS: u8 = 36;

pub(super) const RESOURCE_TOPIC: u8 = 1;
pub(super) const RESOURCE_BROKER: u8 = 2;
pub(super) const RESOURCE_BROKER_DEFAULT: u8 = 3;
pub(super) const RESOURCE_GROUP: u8 = 4;
pub(super) const RESOURCE_CLIENT_METRICS: u8 = 5;

/// The base version, used unless a record needs a field from a later one.
pub(super) const FIRST: u8 = 0;
/// Adds eligible replicas and reassignments to partitions, and epochs and states to brokers.
pub(super) const CLUSTERED: u8 = 1;
/// Adds the leader epochs to the former name of a topic.
pub(super) const WITH_LEADER_EPOCHS: u8 = 1;
/// Adds the last unfenced epoch (`served`) to brokers.
pub(super) const WITH_SERVED_EPOCH: u8 = 2;
/// The encoded value for "no leader".
pub(super) const NO_BROKER: i32 = -1;

impl Record {
    /// Appends the record's bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::TopicCreated { topic, name } => {
                out.extend([TOPIC_CREATED, FIRST]);
                topic.put(out);
                name.put(out);
            }
            Self::Partition(partition) => encode_partition(out, partition),
            Self::TopicDeleted { topic } => {
                out.extend([TOPIC_DELETED, FIRST]);
                topic.put(out);
            }
            Self::TopicSoftDeleted { topic, deleted_ms, expires_ms } => {
                out.extend([TOPIC_SOFT_DELETED, FIRST]);
                topic.put(out);
                deleted_ms.put(out);
                expires_ms.put(out);
            }
            Self::TopicRestored { topic, name } => {
                out.extend([TOPIC_RESTORED, FIRST]);
                topic.put(out);
                name.put(out);
            }
            Self::ReplicaRemoved { broker, topic, index } => {
                out.extend([REPLICA_REMOVED, FIRST]);
                broker.put(out);
                topic.put(out);
                index.put(out);
            }
            Self::MarkerDeferred(marker) => {
                out.extend([MARKER_DEFERRED, FIRST]);
                marker.put(out);
            }
            Self::LogBoundary(boundary) => {
                out.extend([LOG_BOUNDARY, FIRST]);
                boundary.put(out);
            }
            Self::MarkersWritten { partition, leader_epoch } => {
                out.extend([MARKERS_WRITTEN, FIRST]);
                partition.put(out);
                leader_epoch.put(out);
            }
            Self::FormerTopicName { topic, name, deleted_ms, leader_epochs } => {
                out.extend([FORMER_TOPIC_NAME, WITH_LEADER_EPOCHS]);
                topic.put(out);
                name.put(out);
                deleted_ms.put(out);
                leader_epochs.put(out);
            }
            Self::DiskStateChanged { broker, state } => {
                out.extend([DISK_STATE_CHANGED, FIRST]);
                broker.put(out);
                state.put(out);
            }
            Self::RetentionDefaults { broker, defaults } => {
                out.extend([RETENTION_DEFAULTS, FIRST]);
                broker.put(out);
                defaults.put(out);
            }
            Self::ConfigSet { resource, key, value } => {
                out.extend([CONFIG_SET, FIRST]);
                encode_resource(out, resource);
                key.put(out);
                value.put(out);
            }
            Self::ConfigCleared { resource, key } => {
                out.extend([CONFIG_CLEARED, FIRST]);
                encode_resource(out, resource);
                key.put(out);
            }
            Self::BrokerRegistered(broker) => encode_broker(out, broker),
            Self::ProducerIdsAllocated { broker, next } => {
                out.extend([PRODUCER_IDS_ALLOCATED, FIRST]);
                broker.put(out);
                next.put(out);
            }
            Self::FeatureLevel { name, level } => {
                out.extend([FEATURE_LEVEL, FIRST]);
                name.put(out);
                level.put(out);
            }
            Self::BrokerRemoved { broker } => {
                out.extend([BROKER_REMOVED, FIRST]);
                broker.put(out);
            }
            Self::ScramSet { user, mechanism, credential } => {
                out.extend([SCRAM_SET, FIRST]);
                user.put(out);
                mechanism.put(out);
                credential.put(out);
            }
            Self::ScramRemoved { user, mechanism } => {
                out.extend([SCRAM_REMOVED, FIRST]);
                user.put(out);
                mechanism.put(out);
            }
            Self::DecoyKey { key } => {
                out.extend([DECOY_KEY, FIRST]);
                key.put(out);
            }
            Self::RemoteSegmentAdded { partition, segment } => {
                out.extend([REMOTE_SEGMENT_ADDED, FIRST]);
                (*partition, *segment).put(out);
            }
            Self::RemoteLogAdvanced { partition, generation, start } => {
                out.extend([REMOTE_LOG_ADVANCED, FIRST]);
                (*partition, *generation, *start).put(out);
            }
            Self::RemoteManifestAdded { partition, manifest } => {
                (REMOTE_MANIFEST_ADDED, FIRST, (*partition, *manifest)).put(out);
            }
            Self::RemoteLogCleared { partition } => {
                (REMOTE_LOG_CLEARED, FIRST, *partition).put(out);
            }
            Self::RecoveryPending { partition, source } => {
                (RECOVERY_PENDING, FIRST, (*partition, *source)).put(out);
            }
            Self::Link(record) => (LINK, FIRST, record.clone()).put(out),
            Self::Token(record) => (TOKEN, FIRST, record.clone()).put(out),
            Self::Directory(record) => (DIRECTORY, FIRST, record.clone()).put(out),
            Self::Balancer(record) => (BALANCER, FIRST, record.clone()).put(out),
            Self::StoreClaimed(claim) => (STORE_CLAIMED, FIRST, *claim).put(out),
            Self::RemoteLogsRemoved { topic } => {
                out.extend([REMOTE_LOGS_REMOVED, FIRST]);
                topic.put(out);
            }
            Self::AclAdded(acl) => {
                out.extend([ACL_ADDED, FIRST]);
                acl.put(out);
            }
            Self::AclRemoved(acl) => {
                out.extend([ACL_REMOVED, FIRST]);
                acl.put(out);
            }
            Self::QuotaChanged { entity, key, value } => {
                out.extend([QUOTA_CHANGED, FIRST]);
                entity.put(out);
                key.put(out);
                value.put(out);
            }
            Self::MemberKey(MemberKey(key)) => {
                out.extend([MEMBER_KEY, FIRST]);
                out.extend(key);
            }
        }
    }

    /// Returns the encoded record as a new vector.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64);
        self.encode(&mut out);
        out
    }
}

impl PartitionRecord {
    /// Returns the lowest version that can represent this record.
    pub(super) fn version(&self) -> u8 {
        let plain = self.eligible.is_empty() && self.target.is_empty() && self.adding.is_empty();
        if plain { FIRST } else { CLUSTERED }
    }
}

impl BrokerRecord {
    /// Returns the lowest version that can represent this record.
    pub(super) fn version(&self) -> u8 {
        let alone = self.epoch == 0 && self.state == BrokerState::default();
        match (self.served, alone) {
            (0, true) => FIRST,
            (0, false) => CLUSTERED,
            _ => WITH_SERVED_EPOCH,
        }
    }
}

fn encode_partition(out: &mut Vec<u8>, partition: &PartitionRecord) {
    let version = partition.version();
    out.extend([PARTITION, version]);
    partition.topic.put(out);
    partition.index.put(out);
    partition.replicas.put(out);
    partition.in_sync.put(out);
    partition.leader.map_or(NO_BROKER, BrokerId::get).put(out);
    partition.leader_epoch.put(out);
    partition.partition_epoch.put(out);
    if version >= CLUSTERED {
        partition.eligible.put(out);
        partition.target.put(out);
        partition.adding.put(out);
    }
}

fn encode_broker(out: &mut Vec<u8>, broker: &BrokerRecord) {
    let version = broker.version();
    out.extend([BROKER_REGISTERED, version]);
    broker.broker.put(out);
    broker.directory.put(out);
    broker.endpoints.put(out);
    broker.rack.put(out);
    if version >= CLUSTERED {
        broker.epoch.put(out);
        broker.state.put(out);
    }
    if version >= WITH_SERVED_EPOCH {
        broker.served.put(out);
    }
}

impl Field for Endpoint {
    fn put(&self, out: &mut Vec<u8>) {
        self.listener.put(out);
        self.host.put(out);
        self.port.put(out);
    }

    fn take(fields: &mut Fields<'_>, _name: &'static str) -> Result<Self, DecodeError> {
        Ok(Self {
            listener: fields.take("listener name")?,
            host: fields.take("host")?,
            port: fields.take("port")?,
        })
    }
}

impl Field for ScramMechanism {
    fn put(&self, out: &mut Vec<u8>) {
        self.code().put(out);
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        Self::new(fields.take(name)?).ok_or(DecodeError::Invalid(name))
    }
}

impl Field for ScramCredential {
    fn put(&self, out: &mut Vec<u8>) {
        self.iterations.put(out);
        self.salt.put(out);
        self.stored_key.put(out);
        self.server_key.put(out);
    }

    fn take(fields: &mut Fields<'_>, _name: &'static str) -> Result<Self, DecodeError> {
        Ok(Self {
            iterations: fields.take("iterations")?,
            salt: fields.take("salt")?,
            stored_key: fields.take("stored key")?,
            server_key: fields.take("server key")?,
        })
    }
}

impl Field for SecretBytes {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        fields.take(name).map(Self)
    }
}

impl Field for BrokerState {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(match self {
            Self::Fenced => 0,
            Self::Serving => 1,
            Self::Leaving => 2,
        });
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        match fields.array(name)? {
            [0] => Ok(Self::Fenced),
            [1] => Ok(Self::Serving),
            [2] => Ok(Self::Leaving),
            _ => Err(DecodeError::Invalid(name)),
        }
    }
}

fn encode_resource(out: &mut Vec<u8>, resource: &Resource) {
    match resource {
        Resource::Topic(topic) => {
            out.push(RESOURCE_TOPIC);
            topic.put(out);
        }
        Resource::Broker(broker) => {
            out.push(RESOURCE_BROKER);
            broker.put(out);
        }
        Resource::BrokerDefault => out.push(RESOURCE_BROKER_DEFAULT),
        Resource::Group(name) => {
            out.push(RESOURCE_GROUP);
            name.put(out);
        }
        Resource::ClientMetrics(name) => {
            out.push(RESOURCE_CLIENT_METRICS);
            name.put(out);
        }
    }
}
