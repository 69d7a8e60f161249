//! A log directory's manifest (`docs/internals/format.md`, section 1) and its lock.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use runtime::{DirectoryLock, Disk, World};

use crate::bytes::{DecodeError, Decoder, Encode};
use crate::config::DirectoryOwner;
use crate::error::OpenError;
use crate::journal::superblock::{PageError, verify, write_checksum};
use crate::limits::{CLUSTER_ID_BYTES_MAX, FORMAT_VERSION, PAGE_BYTES};
use crate::store::background::move_into;
use crate::store::files::{Paths, parse_set, parse_topic, set_name};
use protocol::formats;
use protocol::ids::{BrokerId, PartitionIndex, TopicPartition};

const MAGIC: [u8; 8] = *b"CORELOGM";
const VERSION: u32 = FORMAT_VERSION;
/// Manifest version after the shard count has changed (a journal set other than 0). Older releases
/// must reject this version, or they would find no journals and create new ones.
const VERSION_WITH_SETS: u32 = 3;
/// Manifest version for a format level above 1. Releases that predate format levels must reject
/// this version.
const VERSION_WITH_LEVEL: u32 = 4;
/// The position of [`Manifest::storage_shards`] in every version. Older releases ignore the field,
/// and write it as 0.
const STORAGE_SHARDS_AT: usize = 508;

/// The contents of a log directory's manifest file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// The cluster and broker that own the directory.
    pub identity: DirectoryOwner,
    /// The directory's UUID, generated when it was first used.
    pub directory: [u8; 16],
    /// Number of shard journals in the directory.
    pub shards: u32,
    /// The logs were last distributed over this many of the first shards; 0 for all of them. Any
    /// shard may hold logs all the same.
    pub storage_shards: u32,
    /// The number of the current journal set (the journals of all shards). Each change of the shard
    /// count creates a new set (`docs/internals/format.md`, section 1.1).
    pub journal_set: u32,
    /// The cluster's format level, as last recorded in this directory (`docs/internals/format.md`,
    /// section 1.2).
    pub formats: i16,
    /// The epoch of the broker's last registration. 0 below format level 2.
    pub registration: i64,
}

/// A log directory, locked against other processes until dropped. Open it once per process, before
/// any shard opens its store.
///
/// Its shard count may differ from the caller's; see [`DataDir::set_shards`].
pub struct DataDir {
    /// The directory's manifest.
    pub manifest: Manifest,
    /// Whether the directory was initialized just now.
    pub is_new: bool,
    pub(crate) dir: PathBuf,
    _lock: DirectoryLock,
}

/// Counts of the entries that [`DataDir::sweep`] moved.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SweepReport {
    /// Partition directories moved to `.stray`.
    pub strays: u32,
    /// Other entries moved to `.lost`.
    pub lost: u32,
}

pub(crate) fn manifest_path(dir: &Path) -> PathBuf {
    dir.join("manifest")
}

fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    let path = path.to_owned();
    move |error| OpenError::Io { what, path, error }
}

/// Creates a directory and its missing parents, and syncs their directory entries.
///
/// # Errors
/// Returns [`OpenError::Io`] if a directory cannot be checked, created or synced.
pub async fn make_durable_dir(world: &World, dir: &Path) -> Result<(), OpenError> {
    let disk = world.disk();
    let mut missing = Vec::new();
    for ancestor in dir.ancestors().filter(|it| !it.as_os_str().is_empty()) {
        if disk.exists(ancestor).await.map_err(io_error("check for", ancestor))? {
            break;
        }
        missing.push(ancestor);
    }
    disk.create_dir_all(dir).await.map_err(io_error("create", dir))?;
    // Always sync `dir`'s own entry: an interrupted start may have created it without syncing.
    missing.retain(|it| *it != dir);
    for made in missing.into_iter().rev().chain([dir]) {
        let parent = made.parent().filter(|it| !it.as_os_str().is_empty());
        let parent = parent.unwrap_or(Path::new("."));
        disk.sync_dir(parent).await.map_err(io_error("sync", parent))?;
    }
    Ok(())
}

impl DataDir {
    /// An empty file that recovery creates in a broker's directory when a journal has lost groups.
    /// The journal shows that only once, so the broker removes the file after it has reported it.
    pub const UNREPORTED_LOSS_FILE: &str = "unreported-loss";

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// Locks and opens the directory for `identity`. A missing or empty directory is initialized
    /// for `shards` shards.
    ///
    /// # Errors
    /// Fails if another process has locked the directory, the directory belongs to another cluster
    /// or broker, its format is unsupported, its manifest is missing or corrupt, or an I/O
    /// operation fails.
    pub async fn open(
        world: &World,
        dir: &Path,
        identity: &DirectoryOwner,
        shards: u32,
    ) -> Result<Self, OpenError> {
        let disk = world.disk();
        if identity.cluster.len() > CLUSTER_ID_BYTES_MAX {
            return Err(OpenError::Config("the cluster id is longer than 256 bytes"));
        }
        make_durable_dir(world, dir).await?;
        let lock_path = dir.join("lock");
        let lock = disk.lock(&lock_path).await.map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => OpenError::Locked(dir.to_owned()),
            _ => OpenError::Io { what: "lock", path: lock_path, error },
        })?;
        let names = disk.list(dir).await.map_err(io_error("list", dir))?;
        let found = if names.iter().any(|name| name == "manifest") {
            let manifest = Manifest::read(world, dir).await?;
            manifest.check(identity)?;
            // A killed process may have left unsynced directory entries.
            disk.sync_dir(dir).await.map_err(io_error("sync", dir))?;
            remove_other_sets(&disk, dir, &names, manifest.journal_set).await?;
            Some(manifest)
        } else if names.iter().any(|name| parse_set(name).is_some() || name == "topics") {
            return Err(OpenError::Manifest("missing beside data"));
        } else {
            None
        };
        let mut directory = [0; 16];
        directory[..8].copy_from_slice(&world.random().to_le_bytes());
        directory[8..].copy_from_slice(&world.random().to_le_bytes());
        let is_new = found.is_none();
        let manifest = match found {
            Some(manifest) => manifest,
            None => {
                let identity = identity.clone();
                let (formats, registration) = (formats::FIRST, 0);
                let fresh = Manifest {
                    identity,
                    directory,
                    shards,
                    storage_shards: 0,
                    journal_set: 0,
                    formats,
                    registration,
                };
                fresh.write(&disk, dir).await?;
                fresh
            }
        };
        Ok(Self { manifest, is_new, dir: dir.to_owned(), _lock: lock })
    }

    /// Durably writes [`Self::manifest`] after a change.
    ///
    /// # Errors
    /// Fails if the manifest cannot be written.
    pub async fn write_manifest(&self, world: &World) -> Result<(), OpenError> {
        self.manifest.write(&world.disk(), &self.dir).await
    }

    /// Deletes the journals that [`DataDir::set_shards`] replaced, if any. This takes about half a
    /// second per gigabyte, and may run while stores are open.
    ///
    /// # Errors
    /// Fails on an I/O error. The next start retries.
    pub async fn remove_old_journals(world: &World, dir: &Path) -> Result<(), OpenError> {
        let (disk, manifest) = (world.disk(), Manifest::read(world, dir).await?);
        let names = disk.list(dir).await.map_err(io_error("list", dir))?;
        remove_other_sets(&disk, dir, &names, manifest.journal_set).await
    }

    /// Moves partition directories that are in no journal to `.stray`, and other unexpected entries
    /// to `.lost` (recovery rules R14 and R15 in `docs/internals/format.md`). Deletes nothing.
    ///
    /// `known` must contain the partitions of all shards. Call this once, after all stores have
    /// opened.
    ///
    /// # Errors
    /// Fails if a directory cannot be listed, moved or synced.
    pub async fn sweep(
        world: &World,
        dir: &Path,
        known: &BTreeSet<TopicPartition>,
    ) -> io::Result<SweepReport> {
        let (disk, paths) = (world.disk(), Paths::new(dir, 0, 0));
        let mut swept = SweepReport::default();
        let topics = match disk.list(&paths.topics).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(swept),
            listed => listed?,
        };
        for topic_name in topics {
            let topic_dir = paths.topics.join(&topic_name);
            let Some(topic) = parse_topic(&topic_name) else {
                move_into(&disk, &topic_dir, &paths.lost(), &topic_name).await?;
                swept.lost += 1;
                continue;
            };
            for name in disk.list(&topic_dir).await? {
                let index = name.parse().ok().and_then(PartitionIndex::new);
                let id = index.map(|index| TopicPartition { topic, index });
                if id.is_some_and(|id| known.contains(&id)) {
                    continue;
                }
                let kept = format!("{topic_name}.{name}");
                let into = if id.is_some() { paths.stray() } else { paths.lost() };
                tracing::warn!(kept, "directory is in no journal; moving it to .stray or .lost");
                move_into(&disk, &topic_dir.join(&name), &into, &kept).await?;
                disk.sync_dir(&topic_dir).await?;
                swept.strays += u32::from(id.is_some());
                swept.lost += u32::from(id.is_none());
            }
        }
        Ok(swept)
    }
}

/// Deletes the journals of all journal sets but the current one, which a change of the shard count
/// left behind.
async fn remove_other_sets(
    disk: &Disk,
    dir: &Path,
    names: &[String],
    set: u32,
) -> Result<(), OpenError> {
    let sets: Vec<u32> = names.iter().filter_map(|name| parse_set(name)).collect();
    if !sets.is_empty() && !sets.contains(&set) {
        return Err(OpenError::Manifest("older than the journals beside it"));
    }
    for other in sets.into_iter().filter(|other| *other != set) {
        let path = dir.join(set_name(other));
        disk.remove_dir_all(&path).await.map_err(io_error("remove", &path))?;
    }
    Ok(())
}

impl Manifest {
    /// Reads a directory's manifest.
    ///
    /// # Errors
    /// Fails if the manifest is missing, unreadable or corrupt, or has an unsupported version or
    /// format level.
    pub async fn read(world: &World, dir: &Path) -> Result<Self, OpenError> {
        let path = manifest_path(dir);
        let page =
            world.disk().read_to_end(&path, PAGE_BYTES).await.map_err(|error| {
                match error.kind() {
                    io::ErrorKind::NotFound => OpenError::Manifest("missing"),
                    io::ErrorKind::InvalidData => OpenError::Manifest("damaged"),
                    _ => OpenError::Io { what: "read", path, error },
                }
            })?;
        Self::decode(&page)
    }

    /// Durably updates the format level and registration epoch in the manifest. The caller must
    /// hold the directory's lock.
    ///
    /// # Errors
    /// Fails if the manifest cannot be read or written.
    pub async fn update(
        world: &World,
        dir: &Path,
        formats: i16,
        registration: i64,
    ) -> Result<(), OpenError> {
        let found = Self::read(world, dir).await?;
        let noted = Self { formats, registration, ..found.clone() };
        if noted == found { Ok(()) } else { noted.write(&world.disk(), dir).await }
    }

    /// Atomically and durably replaces the manifest file.
    pub(crate) async fn write(&self, disk: &Disk, dir: &Path) -> Result<(), OpenError> {
        let path = manifest_path(dir);
        let written = crate::reserve::replace_file(disk, dir, &path, &self.encode()).await;
        written.map_err(io_error("write", &path))
    }

    fn decode(page: &[u8]) -> Result<Self, OpenError> {
        let version = match verify(page, MAGIC, VERSION) {
            Ok(_) => VERSION,
            Err(PageError::Version(version @ (VERSION_WITH_SETS | VERSION_WITH_LEVEL))) => version,
            Err(PageError::Damaged) => return Err(OpenError::Manifest("damaged")),
            Err(PageError::Version(version)) => return Err(OpenError::Version(version)),
        };
        let manifest = Self::fields(&page[16..], version)
            .map_err(|_short| OpenError::Manifest("damaged"))?
            .filter(|it| it.version() == version && it.formats >= formats::FIRST)
            .ok_or(OpenError::Manifest("damaged"))?;
        match formats::too_new(manifest.formats, formats::NEWEST) {
            None => Ok(manifest),
            Some(why) => Err(OpenError::Formats(why)),
        }
    }

    /// The lowest format version that can represent this manifest.
    fn version(&self) -> u32 {
        match (self.formats, self.journal_set) {
            (formats::FIRST, 0) => VERSION,
            (formats::FIRST, _) => VERSION_WITH_SETS,
            _ => VERSION_WITH_LEVEL,
        }
    }

    fn fields(bytes: &[u8], version: u32) -> Result<Option<Self>, DecodeError> {
        let mut fields = Decoder(bytes);
        let directory = fields.array()?;
        let (broker, shards) = (fields.i32()?, fields.u32()?);
        let size = usize::from(fields.u16()?);
        let cluster = String::from_utf8(fields.take(size)?.to_vec()).ok();
        let journal_set = fields.u32()?;
        let (formats, registration) = if version == VERSION_WITH_LEVEL {
            (i16::try_from(fields.u32()?).unwrap_or(i16::MAX), fields.i64()?)
        } else {
            (formats::FIRST, 0)
        };
        let storage_shards =
            Decoder(bytes.get(STORAGE_SHARDS_AT - 16..).unwrap_or_default()).u32()?;
        Ok(cluster.zip(BrokerId::new(broker)).map(|(cluster, broker)| Self {
            identity: DirectoryOwner { cluster, broker },
            directory,
            shards,
            storage_shards,
            journal_set,
            formats,
            registration,
        }))
    }

    fn encode(&self) -> Vec<u8> {
        let mut page = Vec::with_capacity(PAGE_BYTES);
        page.put(&MAGIC);
        page.put_u32(self.version());
        page.put_u32(0);
        page.put(&self.directory);
        page.put_i32(self.identity.broker.get());
        page.put_u32(self.shards);
        page.put_u16(self.identity.cluster.len() as u16);
        page.put(self.identity.cluster.as_bytes());
        page.put_u32(self.journal_set);
        if self.version() == VERSION_WITH_LEVEL {
            page.put_u32(self.formats.unsigned_abs().into());
            page.put_i64(self.registration);
        }
        page.resize(STORAGE_SHARDS_AT, 0);
        page.put_u32(self.storage_shards);
        page.resize(PAGE_BYTES, 0);
        write_checksum(&mut page);
        page
    }

    fn check(&self, wanted: &DirectoryOwner) -> Result<(), OpenError> {
        let differs = |what, found: String, expected: String| {
            Err(OpenError::WrongOwner { what, found, expected })
        };
        if self.identity.cluster != wanted.cluster {
            return differs("cluster", self.identity.cluster.clone(), wanted.cluster.clone());
        }
        if self.identity.broker != wanted.broker {
            let (found, expected) = (self.identity.broker, wanted.broker);
            return differs("broker", found.get().to_string(), expected.get().to_string());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
