//! Validates the data directory, checks that it belongs to this broker, and locks it while the
//! broker runs.

use std::io;

use protocol::TopicPartition;
use runtime::{FileSystem, ShardId, TaskClass, World};
use storage::{DataDir, DirectoryOwner, OpenError, ReshardReport, StoreConfig};

use crate::cluster::shard_assignment::redistribute;
use crate::config::{BrokerConfig, StartError};
use crate::shard::DataLoss;

/// Opens and locks the data directory of a broker of `cluster`, creating it if needed. If it was
/// last used with a different number of shards or storage shards, its logs are redistributed.
pub(crate) async fn acquire(
    world: &World,
    config: &BrokerConfig,
    cluster: String,
) -> Result<(DataDir, DataLoss), StartError> {
    open(world, config, DirectoryOwner { cluster, broker: config.broker_id })
        .await
        .map_err(|reason| StartError::Directory { dir: config.dir.clone(), reason })
}

async fn open(
    world: &World,
    config: &BrokerConfig,
    identity: DirectoryOwner,
) -> Result<(DataDir, DataLoss), String> {
    check_file_system(world, config).await?;
    let shards = u32::try_from(config.shards).unwrap_or(u32::MAX);
    let mut directory = DataDir::open(world, &config.dir, &identity, shards)
        .await
        .map_err(|error| error.to_string())?;
    let storage_shards =
        u32::try_from(config.storage_shards()).ok().filter(|it| *it < shards).unwrap_or(0);
    let before = directory.manifest.shards;
    // Both numbers reach the disk with the same write of the manifest.
    let storage_before = std::mem::replace(&mut directory.manifest.storage_shards, storage_shards);
    let loss = if (before, storage_before) == (shards, storage_shards) {
        DataLoss::default()
    } else if directory.is_new {
        directory.write_manifest(world).await.map_err(|error| error.to_string())?;
        DataLoss::default()
    } else {
        let from = if storage_before == 0 { before } else { storage_before };
        let to = config.storage_shards();
        change_shards(world, config, &mut directory, from).await.map_err(|error| {
            format!("cannot redistribute its logs from {from} to {to} shards: {error}")
        })?
    };
    Ok((directory, loss))
}

/// Redistributes the logs over the configured number of shards.
async fn change_shards(
    world: &World,
    config: &BrokerConfig,
    directory: &mut DataDir,
    storage_shards_before: u32,
) -> Result<DataLoss, OpenError> {
    let (before, now) = (directory.manifest.shards, config.shards);
    let store = StoreConfig {
        journal_bytes: config.journal_bytes,
        cache_bytes: config.memory_bytes,
        tuning: config.tuning,
        ..StoreConfig::new(&config.dir, ShardId(0))
    };
    let storage_shards = config.storage_shards();
    let assign = |all: &[TopicPartition]| redistribute(all, storage_shards as u32);
    let changed = directory.set_shards(world, &store, now as u32, assign).await?;
    let ReshardReport { reports, possibly_incomplete, logs, took_ms } = changed;
    tracing::info!(
        before,
        now,
        storage_shards_before,
        storage_shards,
        logs,
        took_ms,
        "the number of shards has changed"
    );
    let mut loss = DataLoss::default();
    reports.iter().for_each(|report| loss.add(report, []));
    loss.doubtful.extend(possibly_incomplete);
    Ok(loss)
}

/// Starts a background task that removes the journals left over from resharding.
pub(super) fn remove_old_journals(world: &World, config: &BrokerConfig) {
    let (here, dir) = (world.clone(), config.dir.clone());
    world.spawn(TaskClass::Background, async move {
        if let Err(error) = DataDir::remove_old_journals(&here, &dir).await {
            tracing::warn!(%error, "failed to remove old journals; the next start retries");
        }
    });
}

/// Creates the directory and rejects file systems that are not durable.
pub(super) async fn check_file_system(world: &World, config: &BrokerConfig) -> Result<(), String> {
    let disk = world.disk();
    disk.create_dir_all(&config.dir).await.map_err(|error| match error.kind() {
        // Typically a container with a read-only root file system and no volume.
        io::ErrorKind::ReadOnlyFilesystem => format!("{error}; mount a volume there"),
        _ => error.to_string(),
    })?;
    match disk.file_system(&config.dir).await.map_err(|error| error.to_string())? {
        FileSystem::Tmpfs if !config.any_file_system => {
            Err("the directory is on tmpfs, which is not durable: no data survives a power cut (any-file-system = true in the configuration \
             file overrides this check)"
                .to_owned())
        }
        FileSystem::Overlay => {
            tracing::warn!(
                "the data directory is on a container's writable layer (overlayfs): it is deleted with the container, and may not \
                 be durable; mount a volume at {}",
                config.dir.display()
            );
            Ok(())
        }
        FileSystem::Tmpfs | FileSystem::Other(_) => Ok(()),
    }
}
