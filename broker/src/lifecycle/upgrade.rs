//! Migrates the data directory of a standalone broker that stored the cluster metadata itself, as
//! `corelog dev` once did (`docs/internals/format.md` 6). The metadata is read once and seeds the
//! embedded coordinator.
//!
//! The metadata was a log of records on shard 0, plus a log of snapshots. Applying the record at
//! offset N yields image version N + 1; a snapshot holds the image of one version.

use std::ops::Range;

use metadata::snapshot::{Snapshot, SnapshotReader};
use metadata::{Image, Record, log as records};
use protocol::batch::{CheckedBatch, RawBatch};
use protocol::{Offset, PartitionIndex, TopicPartition};
use runtime::{ShardId, World, block_on};
use storage::{
    DataDir, Log, Manifest, OpenError, ReadError, ReadLimit, RecoveryReport, Store, StoreConfig,
};

use crate::cluster::inventory::METADATA_TOPIC;
use crate::config::{BrokerConfig, StartError};
use crate::lifecycle::directory;

const RECORDS: TopicPartition =
    TopicPartition { topic: METADATA_TOPIC, index: PartitionIndex::ZERO };
const SNAPSHOTS: TopicPartition = TopicPartition {
    topic: METADATA_TOPIC,
    index: PartitionIndex::new(1).expect("1 is a valid partition index"),
};
const READ_BYTES: usize = 1 << 20;

/// Cluster metadata read from a standalone broker's data directory.
#[derive(Debug, Default)]
pub struct LegacyMetadata {
    /// The cluster's id.
    pub cluster_id: Option<String>,
    /// The image version that `records` produce.
    pub version: Offset,
    /// The records that rebuild the metadata image.
    pub records: Vec<Record>,
}

/// Reads the metadata from the data directory of a cluster that has no coordinator yet. The result
/// is empty if the directory has never been used.
///
/// # Errors
/// Fails if the directory cannot be opened, its metadata is damaged, or it has logs but no
/// metadata.
pub fn read_legacy_metadata(config: &BrokerConfig) -> Result<LegacyMetadata, StartError> {
    let unusable = |reason| StartError::Directory { dir: config.dir.clone(), reason };
    let owned_config = config.clone();
    let read = block_on(|world| async move { read(&world, &owned_config).await });
    read.map_err(|error| StartError::Machine(error.to_string()))?.map_err(unusable)
}

async fn read(world: &World, config: &BrokerConfig) -> Result<LegacyMetadata, String> {
    let dir = &config.dir;
    directory::check_file_system(world, config, dir).await?;
    let manifest = match Manifest::read(world, dir).await {
        Ok(manifest) => manifest,
        Err(OpenError::Manifest("missing")) => return Ok(LegacyMetadata::default()),
        Err(error) => return Err(error.to_string()),
    };
    let cluster_id = Some(manifest.identity.cluster.clone());
    // Keep the directory locked while reading it.
    let lock = DataDir::open(world, dir, &manifest.identity, manifest.shards).await;
    let _lock = lock.map_err(|error| error.to_string())?;
    let mut is_used = false;
    for shard in ShardId::all(manifest.shards as usize) {
        let store = StoreConfig {
            journal_bytes: config.journal_bytes,
            tuning: config.tuning,
            ..StoreConfig::new(dir, shard)
        };
        let opened = Store::open(world.clone(), store).await;
        let (store, report) = opened.map_err(|error| error.to_string())?;
        let image = match store.log(RECORDS) {
            Some(log) if shard == ShardId(0) => Some(load(&store, &log, &report).await?),
            _ => None,
        };
        is_used |= !store.logs().is_empty();
        store.close().await.map_err(|error| error.to_string())?;
        if let Some(image) = image {
            tracing::info!(version = %image.version(), "migrating the broker's metadata to a coordinator");
            let (version, records) = (image.version(), image.snapshot());
            return Ok(LegacyMetadata { cluster_id, version, records });
        }
    }
    if is_used {
        return Err(
            "the broker's metadata is missing. If this is a broker of a cluster, start it with \
                    'corelog broker'; if not, restore the whole directory"
                .to_owned(),
        );
    }
    Ok(LegacyMetadata { cluster_id, ..LegacyMetadata::default() })
}

/// Rebuilds the image at the log's end from the newest snapshot and the records after it.
async fn load(store: &Store, log: &Log, report: &RecoveryReport) -> Result<Image, String> {
    if !report.lost.is_empty() || report.lost_groups.is_some() {
        tracing::error!("the journal of the first shard is damaged: records may be lost");
    }
    let mut image = match store.log(SNAPSHOTS) {
        Some(snapshots) => newest_snapshot(&snapshots).await?,
        None => Image::new(),
    };
    if image.version() < log.log_start_offset() {
        return Err("the broker's metadata is damaged: no snapshot is complete".to_owned());
    }
    read_all(log, image.version(), |read| {
        let batch = match read {
            Read::Batch(batch) => batch,
            Read::Lost(lost) => {
                return Err(format!("offsets {}..{} are lost", lost.start, lost.end));
            }
        };
        let records = records::read_batch(&batch).map_err(|error| error.to_string())?;
        // The snapshot may end within a batch.
        let known = image.version().since(batch.base_offset()) as usize;
        let new_records = records.get(known..).unwrap_or_default();
        image.apply_all(new_records).map_err(|error| error.to_string())
    })
    .await?;
    Ok(image)
}

async fn newest_snapshot(log: &Log) -> Result<Image, String> {
    let mut reader = SnapshotReader::default();
    let take = |read: Read<'_>| match read {
        Read::Batch(batch) => reader.take(&batch).map_err(|error| error.to_string()),
        Read::Lost(_) => {
            reader.skip();
            Ok(())
        }
    };
    read_all(log, log.log_start_offset(), take).await?;
    let Some(Snapshot { version, records, .. }) = reader.newest() else { return Ok(Image::new()) };
    Image::restore(version, &records).map_err(|error| error.to_string())
}

/// The next item read from a log: a batch or a range of lost offsets.
enum Read<'a> {
    Batch(CheckedBatch<'a>),
    Lost(Range<i64>),
}

/// Calls `take` with every durable batch at or after `from`, in order.
async fn read_all(
    log: &Log,
    mut from: Offset,
    mut take: impl FnMut(Read<'_>) -> Result<(), String>,
) -> Result<(), String> {
    let end = log.durable_offset();
    while from < end {
        let read_error = |reason: String| {
            format!("the broker's metadata cannot be read at offset {from}: {reason}")
        };
        let limit = ReadLimit { max_bytes: READ_BYTES, end, at_least_one: true };
        let read = match log.read(from, limit).await {
            Ok(read) => read,
            Err(ReadError::Lost(lost)) => {
                let next = Offset::new(lost.end).filter(|next| *next > from);
                let next = next.ok_or_else(|| read_error("no data at this offset".to_owned()))?;
                take(Read::Lost(lost)).map_err(read_error)?;
                from = next;
                continue;
            }
            Err(error) => return Err(read_error(error.to_string())),
        };
        let bytes: Vec<u8> = read.slices.iter().flat_map(|slice| slice.iter().copied()).collect();
        let (mut rest, mut next) = (&bytes[..], from);
        while !rest.is_empty() {
            let (batch, after) =
                RawBatch::split_first(rest).map_err(|error| read_error(error.to_string()))?;
            let batch = batch.check().map_err(|error| read_error(error.to_string()))?;
            next = batch.base_offset().plus(batch.offset_count());
            take(Read::Batch(batch)).map_err(read_error)?;
            rest = after;
        }
        if next <= from {
            return Err(read_error("no batch at this offset".to_owned()));
        }
        from = next;
    }
    Ok(())
}
