//! The backup object that each broker writes, and how a lost cluster's logs are rebuilt from the
//! object store (`docs/internals/format.md`, section 9).

use std::cmp::Reverse;
use std::ops::Range;

use protocol::{BrokerId, LeaderEpoch, PartitionIndex, TopicId, TopicPartition};

use super::objects::{open_versions, seal_with};
use super::{RemoteSegment, segments_from};
use crate::Record;
use crate::fields::{DecodeError, Field, Fields, put_bytes};
use crate::image::ConfigMap;

/// The directory of all backups. It has one subdirectory for each cluster id.
pub const CLUSTERS_DIRECTORY: &str = "clusters";
/// The maximum size of a backup object, in bytes.
pub const BACKUP_BYTES_MAX: u64 = 512 << 20;

/// The maximum number of groups in a backup.
pub const BACKUP_GROUPS_MAX: usize = crate::fields::ITEMS_MAX;

/// [`Backup::shrink`] truncates the list of share group ids to this length.
const SHARE_GROUPS_KEPT: usize = 1_000;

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
    /// `None` below [`protocol::formats::REMOTE_MANIFESTS`].
    pub settings: Option<SettingsBackup>,
}

/// The part of a [`Backup`] that is not about topics and offsets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SettingsBackup {
    /// The ACLs, the quotas and the configs that are not secret, from [`encode_records`].
    pub records: Vec<u8>,
    /// The SCRAM credentials and the secret configs, from [`encode_records`], encrypted with the
    /// operator's key. The encryption also authenticates `records`. Empty without a key.
    pub encrypted: Vec<u8>,
    /// What is secret, in words for an operator who lacks the key.
    pub secret_names: Vec<String>,
    /// The share groups that the broker coordinates. Their state is not backed up.
    pub share_groups: Vec<String>,
}

impl Field for SettingsBackup {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.records);
        put_bytes(out, &self.encrypted);
        self.secret_names.put(out);
        self.share_groups.put(out);
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        Ok(Self {
            records: fields.bytes(name)?.to_vec(),
            encrypted: fields.bytes(name)?.to_vec(),
            secret_names: fields.take(name)?,
            share_groups: fields.take(name)?,
        })
    }
}

/// Encodes each record as `length: u32 | record`.
pub fn encode_records(records: &[Record]) -> Vec<u8> {
    let mut out = Vec::new();
    records.iter().for_each(|record| put_bytes(&mut out, &record.to_bytes()));
    out
}

/// Decodes the result of [`encode_records`].
///
/// # Errors
/// Fails if a record is truncated, malformed or from a newer release.
pub fn decode_records(bytes: &[u8]) -> Result<Vec<Record>, DecodeError> {
    let (mut fields, mut records) = (Fields::new(bytes), Vec::new());
    while !fields.is_empty() {
        records.push(Record::decode(fields.bytes("record")?)?);
    }
    Ok(records)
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
    /// The topic's config overrides, and the cleanup settings that it inherited from the broker.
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
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetBackup {
    /// The partition.
    pub partition: TopicPartition,
    /// The next offset to read.
    pub offset: i64,
    /// When the offset was committed, in Unix milliseconds.
    pub commit_ms: i64,
    /// The text that the consumer committed with the offset. Stored only together with
    /// [`Backup::settings`].
    pub metadata: String,
}

impl Field for OffsetBackup {
    fn put(&self, out: &mut Vec<u8>) {
        (self.partition, self.offset, self.commit_ms).put(out);
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        let (partition, offset, commit_ms) = fields.take(name)?;
        Ok(Self { partition, offset, commit_ms, metadata: String::new() })
    }
}

encoded! {
    TopicBackup { id, name, replication_factor, configs, partitions }
    PartitionBackup { leader_epoch, generation, start, next }
    GroupBackup { id, offsets }
}

impl GroupBackup {
    /// If this is not a group but the entry that [`Backup::shrink`] adds, returns the number of
    /// groups that it has removed.
    pub fn omitted(&self) -> Option<i64> {
        self.offsets.first().filter(|it| it.partition.topic == TopicId::ZERO).map(|it| it.offset)
    }

    fn encoded_bytes(&self) -> usize {
        let mut out = Vec::new();
        self.put(&mut out);
        self.offsets.iter().for_each(|it| it.metadata.put(&mut out));
        out.len()
    }
}

impl Backup {
    /// Removes the largest groups until the object has at most `bytes_max` bytes and `groups_max`
    /// groups, and returns their number. Any consumer can add offsets, and must not be able to keep
    /// a revoked ACL or user in the store that way. The object stays too large if its topics and
    /// settings are.
    pub fn shrink(&mut self, bytes_max: usize, groups_max: usize) -> usize {
        let mut groups = std::mem::take(&mut self.groups);
        self.settings.iter_mut().for_each(|it| it.share_groups.truncate(SHARE_GROUPS_KEPT));
        // The number of removed groups is stored as an offset with the zero topic id. Older
        // releases ignore it, so the format needs no new version.
        let partition = TopicPartition { topic: TopicId::ZERO, index: PartitionIndex::ZERO };
        let count = OffsetBackup { partition, offset: 0, commit_ms: 0, metadata: String::new() };
        let mut entry = GroupBackup { id: String::new(), offsets: vec![count] };
        let (mut bytes, all) = (self.encode().len() + entry.encoded_bytes(), groups.len());
        groups.sort_by_cached_key(GroupBackup::encoded_bytes);
        groups.truncate(groups_max.saturating_sub(1));
        groups.retain(|it| {
            bytes += it.encoded_bytes();
            bytes <= bytes_max
        });
        let omitted = all - groups.len();
        entry.offsets[0].offset = omitted as i64;
        groups.extend((omitted > 0).then_some(entry));
        self.groups = groups;
        omitted
    }

    /// Returns the object's bytes.
    pub fn encode(&self) -> Vec<u8> {
        seal_with(BACKUP_MAGIC, 1 + u32::from(self.settings.is_some()), |out| {
            (self.taken_ms, self.interval_ms, self.metadata_version).put(out);
            self.broker.put(out);
            self.brokers.put(out);
            self.topics.put(out);
            self.high_watermarks.put(out);
            self.groups.put(out);
            if let Some(settings) = &self.settings {
                settings.put(out);
                self.groups.iter().flat_map(|it| &it.offsets).for_each(|it| it.metadata.put(out));
            }
        })
    }

    /// Decodes a backup object.
    ///
    /// # Errors
    /// Fails if the object is corrupt or has a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (version, mut fields) = open_versions(BACKUP_MAGIC, 2, bytes)?;
        let mut backup = Self {
            taken_ms: fields.take("time")?,
            interval_ms: fields.take("interval")?,
            metadata_version: fields.take("metadata version")?,
            broker: fields.take("broker")?,
            brokers: fields.take("brokers")?,
            topics: fields.take("topics")?,
            high_watermarks: fields.take("high watermarks")?,
            groups: fields.take("groups")?,
            settings: (version > 1).then(|| fields.take("settings")).transpose()?,
        };
        for offset in
            backup.groups.iter_mut().flat_map(|it| &mut it.offsets).filter(|_| version > 1)
        {
            offset.metadata = fields.take("offset metadata")?;
        }
        fields.end()?;
        Ok(backup)
    }
}

/// Whether one of `segments`, which are in offset order, holds an offset of `range`.
pub fn overlaps(segments: &[RemoteSegment], range: Range<i64>) -> bool {
    segments_from(segments, range.start).first().is_some_and(|it| it.name.base < range.end)
}

/// Chooses, from complete segments of one generation, those that form one history, in offset order.
///
/// A leader starts to upload where the committed segments end. Whatever an earlier leader uploaded
/// beyond that offset was therefore never committed, and may hold records that an unclean election
/// or a restore has replaced since.
pub fn choose_segments(mut found: Vec<RemoteSegment>) -> Vec<RemoteSegment> {
    found.retain(|it| (0..it.name.end).contains(&it.name.base));
    found.sort_by_key(|it| (Reverse((it.name.leader_epoch, it.name.end)), it.name));
    let mut below = i64::MAX;
    found.retain(|it| {
        let fits = it.name.end <= below;
        if fits {
            below = it.name.base;
        }
        fits
    });
    found.reverse();
    found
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_is_too_large_keeps_its_settings_and_its_smallest_groups() {
        let partition = TopicPartition {
            topic: "AQAAAAAAAAAAAAAAAAAAAA".parse().unwrap(),
            index: PartitionIndex::ZERO,
        };
        let group = |bytes: usize| {
            let metadata = "x".repeat(bytes);
            let offset = OffsetBackup { partition, offset: 1, commit_ms: 1, metadata };
            GroupBackup { id: bytes.to_string(), offsets: vec![offset] }
        };
        let whole = Backup {
            taken_ms: 1,
            interval_ms: 1,
            metadata_version: 1,
            broker: BrokerId::new(1).unwrap(),
            brokers: Vec::new(),
            topics: Vec::new(),
            high_watermarks: Vec::new(),
            groups: [300, 100, 400, 200].map(group).into(),
            settings: Some(SettingsBackup { records: vec![1; 50], ..SettingsBackup::default() }),
        };
        let bytes = whole.encode().len();
        for (bytes_max, groups_max, kept) in
            [(bytes - 1, 9, 3), (bytes - 500, 9, 2), (bytes, 2, 1), (200, 9, 0)]
        {
            let mut backup = whole.clone();
            assert_eq!(backup.shrink(bytes_max, groups_max), 4 - kept);
            assert!(backup.encode().len() <= bytes_max);
            let read = Backup::decode(&backup.encode()).unwrap();
            assert_eq!(read.settings, whole.settings);
            assert_eq!(read.groups[..kept], [100, 200, 300].map(group)[..kept]);
            let omitted = read.groups.iter().filter_map(GroupBackup::omitted);
            assert_eq!(Vec::from_iter(omitted), [4 - kept as i64]);
        }
    }
}
