//! The backup object that each broker writes, and how a lost cluster's logs are rebuilt from the
//! object store (`docs/internals/format.md`, section 9).

use std::collections::BTreeMap;
use std::ops::Range;

use protocol::{BrokerId, LeaderEpoch, TopicId, TopicPartition};

use super::RemoteSegment;
use super::objects::{open, seal};
use crate::fields::{DecodeError, Field, Fields};
use crate::image::ConfigMap;

/// The directory of all backups. It has one subdirectory for each cluster id.
pub const CLUSTERS_DIRECTORY: &str = "clusters";
/// The maximum size of a backup object, in bytes.
pub const BACKUP_BYTES_MAX: u64 = 512 << 20;

const BACKUP_MAGIC: [u8; 8] = *b"CORELOGB";

/// The key of a broker's backup.
pub fn backup_key(cluster_id: &str, broker: BrokerId) -> String {
    format!("{CLUSTERS_DIRECTORY}/{cluster_id}/{}.backup", broker.get())
}

/// The directory that holds an object once a restore has given the cluster's topics to another
/// cluster. The replaced cluster must then neither upload nor delete segments.
pub fn replaced_directory(cluster_id: &str) -> String {
    format!("replaced/{cluster_id}")
}

/// What one broker contributes to the recovery of its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// When the backup was taken, in Unix milliseconds.
    pub taken_ms: i64,
    /// The time between two backups, in milliseconds.
    pub interval_ms: i64,
    /// The version of the metadata image that `brokers` and `topics` come from.
    pub metadata_version: i64,
    /// The broker that wrote the backup.
    pub broker: BrokerId,
    /// The registered brokers.
    pub brokers: Vec<BrokerId>,
    /// All topics except the internal ones.
    pub topics: Vec<TopicBackup>,
    /// The high watermarks of the partitions that the broker leads.
    pub high_watermarks: Vec<(TopicPartition, i64)>,
    /// The groups that the broker coordinates.
    pub groups: Vec<GroupBackup>,
}

/// A topic in a [`Backup`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicBackup {
    /// The topic id.
    pub id: TopicId,
    /// The topic name.
    pub name: String,
    /// The number of replicas of the first partition.
    pub replication_factor: i16,
    /// The topic's config overrides, and the retention settings that it inherited from the broker.
    pub configs: ConfigMap,
    /// The partitions, by index.
    pub partitions: Vec<PartitionBackup>,
}

/// A partition in a [`Backup`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionBackup {
    /// The current leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// See [`super::RemoteLog::generation`].
    pub generation: u32,
    /// See [`super::RemoteLog::start`].
    pub start: i64,
    /// See [`super::RemoteLog::next`].
    pub next: i64,
}

/// A consumer group in a [`Backup`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupBackup {
    /// The group id.
    pub id: String,
    /// The committed offsets.
    pub offsets: Vec<OffsetBackup>,
}

/// A committed offset in a [`Backup`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetBackup {
    /// The partition.
    pub partition: TopicPartition,
    /// The next offset to read.
    pub offset: i64,
    /// When the offset was committed, in Unix milliseconds.
    pub commit_ms: i64,
}

encoded! {
    Backup {
        taken_ms, interval_ms, metadata_version, broker, brokers, topics, high_watermarks, groups
    }
    TopicBackup { id, name, replication_factor, configs, partitions }
    PartitionBackup { leader_epoch, generation, start, next }
    GroupBackup { id, offsets }
    OffsetBackup { partition, offset, commit_ms }
}

impl Backup {
    /// Returns the object's bytes.
    pub fn encode(&self) -> Vec<u8> {
        seal(BACKUP_MAGIC, self)
    }

    /// Decodes a backup object.
    ///
    /// # Errors
    /// Fails if the object is corrupt or has a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        open(BACKUP_MAGIC, bytes)
    }
}

/// Chooses, from the complete segments of one generation, those that do not overlap and hold the
/// most offsets from `start` on.
///
/// The store may also hold segments that were never committed. They contain only committed records,
/// so they are as good as the others; of two equal choices, the later leader's is taken.
pub fn choose_segments(mut found: Vec<RemoteSegment>, start: i64) -> Vec<RemoteSegment> {
    found.retain(|it| it.name.end > start && (0..it.name.end).contains(&it.name.base));
    found.sort_by_key(|it| (it.name.end, it.name.leader_epoch, it.name));
    // By end offset: the offsets held by the best choice that ends at or before that offset, and
    // the position of its last segment. The number of offsets never decreases along the map.
    let mut best: BTreeMap<i64, (i64, usize)> = BTreeMap::new();
    let mut previous = Vec::with_capacity(found.len());
    for (at, segment) in found.iter().enumerate() {
        let before = best.range(..=segment.name.base).next_back().map(|(_, it)| *it);
        let held = before.map_or(0, |it| it.0) + (segment.name.end - segment.name.base.max(start));
        previous.push(before.map(|it| it.1));
        if best.last_key_value().is_none_or(|(_, (most, _))| held >= *most) {
            best.insert(segment.name.end, (held, at));
        }
    }
    let last = best.last_key_value().map(|(_, (_, at))| *at);
    let mut chosen: Vec<_> =
        std::iter::successors(last, |at| previous[*at]).map(|at| found[at]).collect();
    chosen.reverse();
    chosen
}

/// The parts of `range` that none of `segments`, which are in offset order, holds.
pub fn missing_offsets(segments: &[RemoteSegment], range: Range<i64>) -> Vec<Range<i64>> {
    let (mut missing, mut at) = (Vec::new(), range.start);
    for segment in segments {
        missing.push(at..segment.name.base.min(range.end));
        at = at.max(segment.name.end);
    }
    missing.push(at..range.end);
    missing.retain(|it| !it.is_empty());
    missing
}
