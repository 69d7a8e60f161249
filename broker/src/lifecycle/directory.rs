//! Validates the log directories, checks that they belong to this broker, and locks them while the
//! broker runs. One that is unreadable or unmounted is offline, and the broker starts without it.

use std::io;
use std::path::Path;
use std::time::Duration;

use metadata::directories::{DIRECTORIES_MAX, DirectoryId};
use protocol::TopicPartition;
use runtime::{FileSystem, ShardId, TaskClass, World};
use storage::{DataDir, Device, DirectoryOwner, Manifest, OpenError, ReshardReport, StoreConfig};

use super::directory_list::DirectoryList;
use crate::cluster::shard_assignment::redistribute;
use crate::config::{BrokerConfig, REPLACEMENT_FILE, StartError};
use crate::shard::DataLoss;

/// The broker's log directories, as they were at the start.
pub(super) struct LogDirectories {
    pub(super) cluster_id: String,
    /// The directory id with which the broker registers.
    pub(super) first: DirectoryId,
    /// Whether no directory records an earlier registration.
    pub(super) is_new: bool,
    pub(super) had_several: bool,
    pub(super) all: Vec<OpenedDirectory>,
}

pub(super) struct OpenedDirectory {
    pub(super) id: DirectoryId,
    pub(super) device: Device,
    /// The data that was found to be lost while resharding, or why the directory is offline.
    pub(super) state: Result<DataLoss, String>,
}

fn unusable(dir: &Path, reason: impl Into<String>) -> StartError {
    StartError::Directory { dir: dir.to_owned(), reason: reason.into() }
}

/// Opens the log directories of a broker of `cluster`, and creates new ones. They stay locked until
/// the second result is dropped.
pub(super) async fn acquire(
    world: &World,
    config: &BrokerConfig,
    cluster: String,
) -> Result<(LogDirectories, Vec<DataDir>), StartError> {
    check_paths(config)?;
    let (paths, owner) = (config.log_dirs(), DirectoryOwner { cluster, broker: config.broker_id });
    let (mut list, found) = identify(world, config).await?;
    let mut opened = Vec::new();
    for (index, path) in paths.iter().enumerate() {
        let known = list.paths.get(path).copied();
        let is_absent = !found[index]
            && known.is_some()
            && !world.disk().exists(path.join(REPLACEMENT_FILE)).await.unwrap_or(false);
        let result = match is_absent {
            true => Err(format!(
                "it has no manifest; mount its disk, or if that is lost, run 'corelog log replace-dir {}' on an empty directory; then restart the broker",
                path.display()
            )),
            false => warn_if_slow(world, path, open(world, config, index, &owner)).await?,
        };
        let id = match &result {
            Ok((it, _)) => it.manifest.directory,
            Err(reason) => known.ok_or_else(|| unusable(path, reason))?,
        };
        if list.version == 0 {
            list.first = id;
        }
        list.insert(path, id);
        opened.push((id, result));
    }
    let (mut all, mut locks) = (Vec::new(), Vec::new());
    for (path, (id, result)) in paths.iter().zip(opened) {
        let mut state = result.map(|(lock, loss)| {
            locks.push(lock);
            loss
        });
        if state.is_ok()
            && list.paths.len() > 1
            && DirectoryList::read(world, path).await.as_ref() != Some(&list)
            && let Err(error) = list.write(world, path).await
        {
            state = Err(format!("cannot write the list of directories: {error}"));
        }
        all.push(OpenedDirectory { id, device: Device::new(config.disk_limits), state });
    }
    if let Err(reason) = &all[0].state
        && all.iter().all(|it| it.state.is_err())
    {
        return Err(unusable(&paths[0], reason));
    }
    let is_new = locks.iter().all(|it| it.manifest.registration == 0);
    Ok((
        LogDirectories {
            cluster_id: owner.cluster,
            first: list.first,
            had_several: list.paths.len() > 1,
            is_new,
            all,
        },
        locks,
    ))
}

/// Runs `work` on the directory at `path`, which it names in the log if that takes long.
pub(super) async fn warn_if_slow<T>(
    world: &World,
    path: &Path,
    work: impl Future<Output = T>,
) -> T {
    let warn = async {
        loop {
            world.sleep(Duration::from_secs(15)).await;
            tracing::warn!(dir = %path.display(), "the start is still waiting for a log directory");
        }
    };
    futures_lite::future::or(work, warn).await
}

fn check_paths(config: &BrokerConfig) -> Result<(), StartError> {
    let (paths, shards) = (config.log_dirs(), config.shards);
    if paths.len() > shards.min(DIRECTORIES_MAX) {
        return Err(StartError::Settings(format!(
            "log-dirs has {} directories, but each needs one of the {shards} shards, and the limit is \
             {DIRECTORIES_MAX}; raise --shards, or combine disks with RAID or LVM",
            paths.len()
        )));
    }
    for (index, path) in config.log_dirs.iter().enumerate() {
        if !path.is_absolute() || path.to_str().is_none_or(|it| it.contains(',')) {
            return Err(unusable(path, "log-dirs needs absolute paths without commas"));
        }
        if let Some(other) =
            paths[..index].iter().find(|it| it.starts_with(path) || path.starts_with(it))
        {
            return Err(unusable(path, format!("it overlaps {} in log-dirs", other.display())));
        }
    }
    Ok(())
}

/// Returns the newest list with the current path of each directory, and which paths may have a
/// manifest. Changes nothing on disk.
async fn identify(
    world: &World,
    config: &BrokerConfig,
) -> Result<(DirectoryList, Vec<bool>), StartError> {
    let (mut list, mut found, mut manifests) =
        (DirectoryList::default(), Vec::new(), Vec::<(&Path, Manifest)>::new());
    for path in config.log_dirs() {
        let manifest = warn_if_slow(world, path, Manifest::read(world, path)).await;
        found.push(!matches!(manifest, Err(OpenError::Manifest("missing"))));
        let Ok(manifest) = manifest else { continue };
        if let Some((other, _)) = manifests.iter().find(|it| it.1.directory == manifest.directory) {
            return Err(unusable(
                path,
                format!("it is the same directory as {}, or a copy of it", other.display()),
            ));
        }
        // A directory of another broker is rejected when it is opened.
        if let Some(copy) = DirectoryList::read(world, path).await
            && manifest.identity.broker == config.broker_id
        {
            if list.version > 0 && copy.first != list.first {
                return Err(unusable(
                    path,
                    "it and the directories before it in log-dirs are from different installations of this broker; check the mounts",
                ));
            }
            list = std::cmp::max_by_key(list, copy, |it| it.version);
        }
        manifests.push((path, manifest));
    }
    if manifests.is_empty() && Manifest::read(world, &config.dir).await.is_ok() {
        return Err(unusable(&config.dir, "it holds this broker's partitions; add it to log-dirs"));
    }
    if list.version == 0
        && let Some((_, used)) = manifests.iter().max_by_key(|it| it.1.registration)
    {
        list.first = used.directory;
    }
    manifests.iter().for_each(|(path, it)| list.insert(path, it.directory));
    Ok((list, found))
}

/// The outer error is one of the configuration, and the inner one is one of the disk.
async fn open(
    world: &World,
    config: &BrokerConfig,
    index: usize,
    owner: &DirectoryOwner,
) -> Result<Result<(DataDir, DataLoss), String>, StartError> {
    let path = &config.log_dirs()[index];
    if let Err(reason) = check_file_system(world, config, path).await {
        return Ok(Err(reason));
    }
    match DataDir::open(world, path, owner, config.shards_of(index).count() as u32).await {
        Ok(directory) => {
            if directory.is_new && config.log_dirs.len() > 1 {
                tracing::info!(dir = %path.display(), "initialized a new log directory");
            }
            Ok(apply_shard_count(world, config, index, directory).await)
        }
        Err(error @ (OpenError::Io { .. } | OpenError::Manifest(_))) => Ok(Err(error.to_string())),
        Err(error) => Err(unusable(path, error.to_string())),
    }
}

/// Redistributes a directory's logs if it had another number of shards or storage shards.
async fn apply_shard_count(
    world: &World,
    config: &BrokerConfig,
    index: usize,
    mut directory: DataDir,
) -> Result<(DataDir, DataLoss), String> {
    let (shards, to) =
        (config.shards_of(index).count() as u32, config.storage_shards_of(index) as u32);
    let storage_shards = if to < shards { to } else { 0 };
    let marker = directory.path().join(DataDir::UNREPORTED_LOSS_FILE);
    let is_unreported = world.disk().exists(marker).await.map_err(|error| error.to_string())?;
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
        change_shards(world, config, index, &mut directory, from).await.map_err(|error| {
            format!("cannot redistribute its logs from {from} to {to} shards: {error}")
        })?
    };
    Ok((directory, DataLoss { is_unreported, ..loss }))
}

/// Redistributes the logs over the configured number of shards.
async fn change_shards(
    world: &World,
    config: &BrokerConfig,
    index: usize,
    directory: &mut DataDir,
    storage_shards_before: u32,
) -> Result<DataLoss, OpenError> {
    let (before, now) = (directory.manifest.shards, config.shards_of(index).count());
    let store = StoreConfig {
        journal_bytes: config.journal_bytes,
        cache_bytes: config.memory_bytes,
        tuning: config.tuning,
        marks_loss: true,
        ..StoreConfig::new(directory.path(), ShardId(0))
    };
    let storage_shards = config.storage_shards_of(index);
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
pub(super) fn remove_old_journals(world: &World, dir: &Path) {
    let (here, dir) = (world.clone(), dir.to_owned());
    world.spawn(TaskClass::Background, async move {
        if let Err(error) = DataDir::remove_old_journals(&here, &dir).await {
            tracing::warn!(%error, "failed to remove old journals; the next start retries");
        }
    });
}

/// Creates the directory and rejects file systems that are not durable.
pub(super) async fn check_file_system(
    world: &World,
    config: &BrokerConfig,
    dir: &Path,
) -> Result<(), String> {
    let disk = world.disk();
    disk.create_dir_all(dir).await.map_err(|error| match error.kind() {
        // Typically a container with a read-only root file system and no volume.
        io::ErrorKind::ReadOnlyFilesystem => format!("{error}; mount a volume there"),
        _ => error.to_string(),
    })?;
    match disk.file_system(dir).await.map_err(|error| error.to_string())? {
        FileSystem::Tmpfs if !config.any_file_system => {
            Err("the directory is on tmpfs, which is not durable: no data survives a power cut (any-file-system = true in the configuration \
             file overrides this check)"
                .to_owned())
        }
        FileSystem::Overlay => {
            tracing::warn!(
                "the data directory is on a container's writable layer (overlayfs): it is deleted with the container, and may not \
                 be durable; mount a volume at {}",
                dir.display()
            );
            Ok(())
        }
        FileSystem::Tmpfs | FileSystem::Other(_) => Ok(()),
    }
}
