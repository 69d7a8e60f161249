//! Decodes metadata records. Each length is checked against the remaining input before allocating.

use protocol::{BrokerId, TopicId};

use super::encode::{
    ACL_ADDED, ACL_REMOVED, BROKER_REGISTERED, BROKER_REMOVED, CLUSTERED, CONFIG_CLEARED,
    CONFIG_SET, DECOY_KEY, DISK_STATE_CHANGED, FEATURE_LEVEL, FIRST, MEMBER_KEY, NO_BROKER,
    PARTITION, PRODUCER_IDS_ALLOCATED, QUOTA_CHANGED, RESOURCE_BROKER, RESOURCE_BROKER_DEFAULT,
    RESOURCE_CLIENT_METRICS, RESOURCE_GROUP, RESOURCE_TOPIC, SCRAM_REMOVED, SCRAM_SET,
    TOPIC_CREATED, TOPIC_DELETED, TOPIC_RESTORED, TOPIC_SOFT_DELETED, WITH_SERVED_EPOCH,
};
use super::encode::{
    BALANCER, DIRECTORY, FORMER_TOPIC_NAME, LINK, LOG_BOUNDARY, MARKER_DEFERRED, MARKERS_WRITTEN,
    RECOVERY_PENDING, REMOTE_LOG_ADVANCED, REMOTE_LOG_CLEARED, REMOTE_LOGS_REMOVED,
    REMOTE_MANIFEST_ADDED, REMOTE_SEGMENT_ADDED, REPLICA_REMOVED, RETENTION_DEFAULTS,
    STORE_CLAIMED, TOKEN, WITH_LEADER_EPOCHS,
};
use super::{
    BrokerRecord, BrokerState, DecodeError, MemberKey, PartitionRecord, RECORD_BYTES_MAX, Record,
    Resource,
};
use crate::fields::Fields;

impl Record {
    /// Decodes one record that occupies all of `bytes`.
    ///
    /// # Errors
    /// Fails if the input is too long, truncated, malformed, has trailing bytes, or has an unknown
    /// kind or version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if bytes.len() > RECORD_BYTES_MAX {
            return Err(DecodeError::TooLong(bytes.len()));
        }
        let mut fields = Fields::new(bytes);
        let [kind, version] = fields.array("head")?;
        let known = match kind {
            BROKER_REGISTERED => WITH_SERVED_EPOCH,
            PARTITION => CLUSTERED,
            FORMER_TOPIC_NAME => WITH_LEADER_EPOCHS,
            TOPIC_CREATED..=RETENTION_DEFAULTS => FIRST,
            unknown => return Err(DecodeError::UnknownKind(unknown)),
        };
        if version > known {
            return Err(DecodeError::NewerVersion { kind, version, known });
        }
        let record = match kind {
            TOPIC_CREATED => {
                Self::TopicCreated { topic: topic(&mut fields)?, name: fields.take("topic name")? }
            }
            PARTITION => Self::Partition(partition(&mut fields, version)?),
            TOPIC_DELETED => Self::TopicDeleted { topic: topic(&mut fields)? },
            TOPIC_SOFT_DELETED => Self::TopicSoftDeleted {
                topic: topic(&mut fields)?,
                deleted_ms: fields.take("deletion time")?,
                expires_ms: fields.take("expiration time")?,
            },
            TOPIC_RESTORED => {
                Self::TopicRestored { topic: topic(&mut fields)?, name: fields.take("topic name")? }
            }
            REPLICA_REMOVED => Self::ReplicaRemoved {
                broker: fields.take("broker id")?,
                topic: topic(&mut fields)?,
                index: fields.take("partition index")?,
            },
            MARKER_DEFERRED => Self::MarkerDeferred(fields.take("marker")?),
            LOG_BOUNDARY => Self::LogBoundary(fields.take("boundary")?),
            MARKERS_WRITTEN => Self::MarkersWritten {
                partition: fields.take("partition")?,
                leader_epoch: fields.take("leader epoch")?,
            },
            FORMER_TOPIC_NAME => Self::FormerTopicName {
                topic: topic(&mut fields)?,
                name: fields.take("topic name")?,
                deleted_ms: fields.take("deletion time")?,
                leader_epochs: if version == FIRST {
                    Vec::new()
                } else {
                    fields.take("leader epochs")?
                },
            },
            DISK_STATE_CHANGED => Self::DiskStateChanged {
                broker: fields.take("broker id")?,
                state: fields.take("disk state")?,
            },
            CONFIG_SET => Self::ConfigSet {
                resource: resource(&mut fields)?,
                key: fields.take("config name")?,
                value: fields.take("config value")?,
            },
            CONFIG_CLEARED => Self::ConfigCleared {
                resource: resource(&mut fields)?,
                key: fields.take("config name")?,
            },
            BROKER_REGISTERED => Self::BrokerRegistered(broker(&mut fields, version)?),
            PRODUCER_IDS_ALLOCATED => Self::ProducerIdsAllocated {
                broker: fields.take("broker id")?,
                next: fields.take("producer id")?,
            },
            FEATURE_LEVEL => Self::FeatureLevel {
                name: fields.take("feature name")?,
                level: fields.take("feature level")?,
            },
            BROKER_REMOVED => Self::BrokerRemoved { broker: fields.take("broker id")? },
            SCRAM_SET => Self::ScramSet {
                user: fields.take("user")?,
                mechanism: fields.take("mechanism")?,
                credential: fields.take("credential")?,
            },
            SCRAM_REMOVED => Self::ScramRemoved {
                user: fields.take("user")?,
                mechanism: fields.take("mechanism")?,
            },
            DECOY_KEY => Self::DecoyKey { key: fields.take("decoy key")? },
            ACL_ADDED => Self::AclAdded(fields.take("rule")?),
            ACL_REMOVED => Self::AclRemoved(fields.take("rule")?),
            QUOTA_CHANGED => Self::QuotaChanged {
                entity: fields.take("entity")?,
                key: fields.take("quota")?,
                value: fields.take("amount")?,
            },
            MEMBER_KEY => Self::MemberKey(MemberKey(fields.array("key")?)),
            other => tiering(&mut fields, other)?,
        };
        fields.end()?;
        Ok(record)
    }
}

fn tiering(fields: &mut Fields<'_>, kind: u8) -> Result<Record, DecodeError> {
    Ok(match kind {
        REMOTE_SEGMENT_ADDED => Record::RemoteSegmentAdded {
            partition: fields.take("partition")?,
            segment: fields.take("segment")?,
        },
        REMOTE_LOG_ADVANCED => Record::RemoteLogAdvanced {
            partition: fields.take("partition")?,
            generation: fields.take("generation")?,
            start: fields.take("start offset")?,
        },
        REMOTE_LOGS_REMOVED => Record::RemoteLogsRemoved { topic: topic(fields)? },
        REMOTE_MANIFEST_ADDED => Record::RemoteManifestAdded {
            partition: fields.take("partition")?,
            manifest: fields.take("manifest")?,
        },
        REMOTE_LOG_CLEARED => Record::RemoteLogCleared { partition: fields.take("partition")? },
        RECOVERY_PENDING => Record::RecoveryPending {
            partition: fields.take("partition")?,
            source: fields.take("source")?,
        },
        LINK => Record::Link(fields.take("link record")?),
        TOKEN => Record::Token(fields.take("token record")?),
        RETENTION_DEFAULTS => Record::RetentionDefaults {
            broker: fields.take("broker id")?,
            defaults: fields.take("retention defaults")?,
        },
        DIRECTORY => Record::Directory(fields.take("directory record")?),
        BALANCER => Record::Balancer(fields.take("balancer record")?),
        STORE_CLAIMED => Record::StoreClaimed(fields.take("claim")?),
        unknown => return Err(DecodeError::UnknownKind(unknown)),
    })
}

fn topic(fields: &mut Fields<'_>) -> Result<TopicId, DecodeError> {
    let topic: TopicId = fields.take("topic id")?;
    if topic.is_zero() { Err(DecodeError::Invalid("topic id")) } else { Ok(topic) }
}

fn partition(fields: &mut Fields<'_>, version: u8) -> Result<PartitionRecord, DecodeError> {
    let mut record = PartitionRecord {
        topic: topic(fields)?,
        index: fields.take("partition index")?,
        replicas: fields.take("replicas")?,
        in_sync: fields.take("in-sync replicas")?,
        leader: match fields.take("leader")? {
            NO_BROKER => None,
            broker => Some(BrokerId::new(broker).ok_or(DecodeError::Invalid("leader"))?),
        },
        leader_epoch: fields.take("leader epoch")?,
        partition_epoch: fields.take("partition epoch")?,
        eligible: Vec::new(),
        target: Vec::new(),
        adding: Vec::new(),
    };
    if record.partition_epoch < 0 {
        return Err(DecodeError::Invalid("partition epoch"));
    }
    if version >= CLUSTERED {
        record.eligible = fields.take("eligible replicas")?;
        record.target = fields.take("target replicas")?;
        record.adding = fields.take("added replicas")?;
    }
    check_version(version, record.version())?;
    Ok(record)
}

fn broker(fields: &mut Fields<'_>, version: u8) -> Result<BrokerRecord, DecodeError> {
    let mut record = BrokerRecord {
        broker: fields.take("broker id")?,
        directory: fields.take("directory id")?,
        endpoints: fields.take("endpoints")?,
        rack: fields.take("rack")?,
        epoch: 0,
        state: BrokerState::default(),
        served: 0,
    };
    if version >= CLUSTERED {
        record.epoch = fields.take("broker epoch")?;
        record.state = fields.take("broker state")?;
        if record.epoch < 0 {
            return Err(DecodeError::Invalid("broker epoch"));
        }
    }
    if version >= WITH_SERVED_EPOCH {
        record.served = fields.take("registration")?;
        if record.served < 0 {
            return Err(DecodeError::Invalid("registration"));
        }
    }
    check_version(version, record.version())?;
    Ok(record)
}

/// Rejects a version higher than needed, so that each record has one encoding.
fn check_version(version: u8, needed: u8) -> Result<(), DecodeError> {
    if version == needed { Ok(()) } else { Err(DecodeError::Invalid("version")) }
}

fn resource(fields: &mut Fields<'_>) -> Result<Resource, DecodeError> {
    let [kind] = fields.array("resource type")?;
    match kind {
        RESOURCE_TOPIC => topic(fields).map(Resource::Topic),
        RESOURCE_BROKER => fields.take("broker id").map(Resource::Broker),
        RESOURCE_BROKER_DEFAULT => Ok(Resource::BrokerDefault),
        RESOURCE_GROUP => fields.take("group name").map(Resource::Group),
        RESOURCE_CLIENT_METRICS => fields.take("subscription name").map(Resource::ClientMetrics),
        _ => Err(DecodeError::Invalid("resource type")),
    }
}
