//! Checkpoints: objects that describe a partition well enough to recover it without the metadata
//! (`docs/internals/format.md`, section 9).
//!
//! A checkpoint is never overwritten, because a delayed write could then replace a newer one. The
//! last key in a partition's directory is the current checkpoint.

use std::collections::BTreeMap;

use protocol::crc::crc32c;
use protocol::{LeaderEpoch, TopicId, TopicPartition};

use super::RemoteLog;
use super::objects::{Namespace, open_versions, parse_partition, seal_with};
use crate::fields::{DecodeError, Field, Fields};
use crate::image::ConfigMap;
use crate::recovery::generation;

const CHECKPOINT_MAGIC: [u8; 8] = *b"CORELOGC";

/// A topic's settings, as a restore needs them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicDescription {
    /// The topic name.
    pub name: String,
    /// The number of partitions.
    pub partitions: u32,
    /// The number of replicas of the first partition.
    pub replication_factor: i16,
    /// The topic's config overrides, and the cleanup settings that it inherited from the broker.
    pub configs: ConfigMap,
}

/// The contents of a checkpoint object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    /// The cluster that wrote the checkpoint.
    pub cluster_id: String,
    /// The version of the metadata that the checkpoint was taken from.
    pub metadata_version: i64,
    /// The partition.
    pub partition: TopicPartition,
    /// The partition's topic.
    pub topic: TopicDescription,
    /// The remote log, which may lack the newest segments; or the segments of a snapshot.
    pub log: RemoteLog,
    /// A snapshot's removal offset: it may lack the tombstones and transaction markers below it,
    /// and has none of the records that those apply to. `None` for a remote log, and below format
    /// level 11.
    pub removal: Option<i64>,
}

encoded! {
    TopicDescription { name, partitions, replication_factor, configs }
}

impl Checkpoint {
    /// A checksum that changes when a new checkpoint is needed. It omits the segments in the tail
    /// of a remote log, which a listing finds. It covers whether there are any, because only then
    /// does the log's start show where the uploaded records begin.
    pub fn digest(&self, namespace: Namespace) -> u32 {
        let mut out = Vec::new();
        self.cluster_id.put(&mut out);
        self.topic.put(&mut out);
        (generation(self.metadata_version), self.log.generation, self.log.start).put(&mut out);
        match namespace {
            Namespace::Tiered => {
                self.log.manifests.put(&mut out);
                self.log.last().is_some().put(&mut out);
            }
            Namespace::Snapshots => self.log.tail.put(&mut out),
        }
        crc32c(&out)
    }

    /// The key of a leader's checkpoint with this `number`.
    pub fn key(
        &self,
        namespace: Namespace,
        leader_epoch: LeaderEpoch,
        number: u64,
    ) -> CheckpointKey {
        CheckpointKey {
            namespace,
            partition: self.partition,
            leader_epoch,
            number,
            cluster: crc32c(self.cluster_id.as_bytes()),
            metadata_version: self.metadata_version,
            digest: self.digest(namespace),
        }
    }

    /// Returns the object's bytes.
    pub fn encode(&self) -> Vec<u8> {
        seal_with(CHECKPOINT_MAGIC, if self.removal.is_some() { 2 } else { 1 }, |out| {
            self.cluster_id.put(out);
            self.metadata_version.put(out);
            self.partition.put(out);
            self.topic.put(out);
            self.log.put(out);
            self.removal.iter().for_each(|it| it.put(out));
        })
    }

    /// Decodes the checkpoint that was read from `key`.
    ///
    /// # Errors
    /// Fails if the object is corrupt, has a newer version, or belongs to another key.
    pub fn decode(key: &CheckpointKey, bytes: &[u8]) -> Result<Self, DecodeError> {
        let (version, mut fields) = open_versions(CHECKPOINT_MAGIC, 2, bytes)?;
        let it = Self {
            cluster_id: fields.take("cluster_id")?,
            metadata_version: fields.take("metadata_version")?,
            partition: fields.take("partition")?,
            topic: fields.take("topic")?,
            log: fields.take("log")?,
            removal: (version >= 2).then(|| fields.take("removal")).transpose()?,
        };
        fields.end()?;
        let is_own = it.key(key.namespace, key.leader_epoch, key.number) == *key;
        if is_own { Ok(it) } else { Err(DecodeError::Invalid("checkpoint name")) }
    }
}

/// The key of a checkpoint. A partition's keys sort from old to new.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CheckpointKey {
    /// What the checkpoint describes.
    pub namespace: Namespace,
    /// The partition.
    pub partition: TopicPartition,
    /// The epoch of the leader that wrote the checkpoint.
    pub leader_epoch: LeaderEpoch,
    /// Counts that leader's checkpoints.
    pub number: u64,
    /// The CRC-32C of [`Checkpoint::cluster_id`].
    pub cluster: u32,
    /// See [`Checkpoint::metadata_version`].
    pub metadata_version: i64,
    /// See [`Checkpoint::digest`].
    pub digest: u32,
}

impl std::fmt::Display for CheckpointKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { namespace, partition, leader_epoch, number, cluster, metadata_version, digest } =
            self;
        let (directory, epoch) = (namespace.checkpoints_of(*partition), leader_epoch.get());
        write!(
            f,
            "{directory}/{epoch:010}-{number:010}-{cluster:08x}-{metadata_version}-{digest:08x}"
        )
    }
}

impl CheckpointKey {
    /// Parses a key. Returns `None` unless `Display` would write exactly this text.
    pub fn parse(key: &str) -> Option<Self> {
        let (namespace, partition, name) = parse_partition(key)?;
        let mut fields = name.split('-');
        let parsed = Self {
            namespace,
            partition,
            leader_epoch: LeaderEpoch::new(fields.next()?.parse().ok()?)?,
            number: fields.next()?.parse().ok()?,
            cluster: u32::from_str_radix(fields.next()?, 16).ok()?,
            metadata_version: fields.next()?.parse().ok()?,
            digest: u32::from_str_radix(fields.next()?, 16).ok()?,
        };
        (parsed.to_string() == key).then_some(parsed)
    }
}

/// For each topic, the checkpoint among `keys` that the cluster wrote from its newest metadata. The
/// versions of two clusters cannot be compared, and a restored topic has checkpoints of both.
pub fn newest_of_cluster<'a>(
    cluster_id: &str,
    keys: impl IntoIterator<Item = &'a CheckpointKey>,
) -> BTreeMap<TopicId, CheckpointKey> {
    let (cluster, mut newest) = (crc32c(cluster_id.as_bytes()), BTreeMap::new());
    for key in keys.into_iter().filter(|it| it.cluster == cluster) {
        let known = newest.entry(key.partition.topic).or_insert(*key);
        *known = std::cmp::max_by_key(*known, *key, |it| it.metadata_version);
    }
    newest
}
