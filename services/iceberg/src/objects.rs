//! The files of one table in the object store. Only `version-hint.text` is ever overwritten.

use std::fmt;

use bytes::Bytes;
use client::tiering::{ObjectReader, StoreReader};
use protocol::TopicId;
use protocol::crc::{crc32c, crc32c_append};
use runtime::{LIST_PAGE_OBJECTS, ObjectError, ObjectStore, World};
use uuid::Uuid;

use crate::error::{Error, Result};

const HINT: &str = "metadata/version-hint.text";
const HINT_BYTES_MAX: u64 = 100;
/// How often a file is read before it counts as corrupt. A read can be corrupted in transit.
const READS_MAX: usize = 6;
pub(crate) const LISTED_MAX: usize = 500_000;
const METADATA_BYTES_MAX: u64 = 64 << 20;

/// The kinds of files, in the order in which they refer to each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FileKind {
    /// Its number is the table's version.
    Metadata,
    /// A manifest or a list of them. Its number is its size in bytes.
    Avro,
    /// Its number is its weight; see [`crate::data_file::weight`].
    Parquet,
}

impl FileKind {
    const fn extension(self) -> &'static str {
        match self {
            Self::Metadata => ".metadata.json",
            Self::Avro => ".avro",
            Self::Parquet => ".parquet",
        }
    }
}

/// The name of a file. It displays as `NUMBER-UUID`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileName {
    pub(crate) kind: FileKind,
    pub(crate) number: u64,
    /// 32 bits of the writer's epoch, 64 random bits and the file's CRC-32C.
    uuid: Uuid,
}

impl FileName {
    pub(crate) fn parse(kind: FileKind, stem: &str) -> Option<Self> {
        let (number, uuid) = stem.split_once('-')?;
        let name = Self { kind, number: number.parse().ok()?, uuid: uuid.parse().ok()? };
        (name.number < 1 << 62 && name.to_string() == stem).then_some(name)
    }

    /// Parses the end of a key or URL.
    pub(crate) fn of_path(path: &str) -> Option<Self> {
        [FileKind::Metadata, FileKind::Avro, FileKind::Parquet].into_iter().find_map(|kind| {
            Self::parse(kind, path.strip_suffix(kind.extension())?.rsplit_once('/')?.1)
                .filter(|it| path.ends_with(&it.below("")))
        })
    }

    /// A key that sorts metadata files from old to new: the writer's epoch, then the version.
    pub(crate) const fn order(self) -> (u64, u64) {
        (self.epoch(), self.number)
    }

    pub(crate) const fn epoch(self) -> u64 {
        (self.uuid.as_u128() >> 96) as u64
    }

    /// The random part.
    pub(crate) const fn nonce(self) -> u64 {
        (self.uuid.as_u128() >> 32) as u64
    }

    /// The URL or key of the file, given that of its table.
    pub(crate) fn below(self, table: &str) -> String {
        match (self.kind, self.kind.extension()) {
            // Each page of a listing reads a whole directory of a file system.
            (FileKind::Parquet, extension) => {
                format!("{table}/data/{:02x}/{self}{extension}", self.nonce() >> 56)
            }
            (_, extension) => format!("{table}/metadata/{self}{extension}"),
        }
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:05}-{}", self.number, self.uuid)
    }
}

pub(crate) struct Objects {
    world: World,
    store: ObjectStore,
    directory: String,
    /// The URL of `directory`.
    pub(crate) location: String,
    /// The epoch in the names of new files.
    pub(crate) epoch: u64,
}

impl Objects {
    pub(crate) fn new(world: &World, store: &ObjectStore, id: TopicId) -> Self {
        let directory = client::tables::directory(id);
        let location = format!("{}/{directory}", store.url());
        Self { world: world.clone(), store: store.clone(), directory, location, epoch: 0 }
    }

    const fn reader(&self) -> StoreReader<'_> {
        StoreReader { world: &self.world, store: &self.store }
    }

    async fn put(&self, key: &str, pieces: &[Bytes]) -> Result<()> {
        Ok(self
            .reader()
            .retry(async || self.store.put(&self.world, key, pieces.to_vec()).await)
            .await?)
    }

    pub(crate) async fn write(
        &self,
        kind: FileKind,
        number: u64,
        pieces: &[Bytes],
    ) -> Result<FileName> {
        let checksum = pieces.iter().fold(0, |crc, piece| crc32c_append(crc, piece));
        let bits = u128::from(self.epoch) << 96
            | u128::from(self.world.random()) << 32
            | u128::from(checksum);
        let name = FileName { kind, number, uuid: Uuid::from_u128(bits) };
        self.put(&name.below(&self.directory), pieces).await.map(|()| name)
    }

    pub(crate) async fn write_avro(&self, bytes: Vec<u8>) -> Result<FileName> {
        self.write(FileKind::Avro, bytes.len() as u64, &[bytes.into()]).await
    }

    /// Reads a file until `is_valid` accepts it.
    async fn get(
        &self,
        key: String,
        bytes_max: u64,
        mut is_valid: impl FnMut(&Bytes) -> bool,
    ) -> Result<Bytes> {
        let reader = self.reader();
        for _ in 0..READS_MAX {
            match reader.retry(async || reader.get(&key, 0..bytes_max).await).await {
                Ok(bytes) if is_valid(&bytes) => return Ok(bytes),
                Ok(_) => {}
                Err(ObjectError::NotFound) => {
                    return Err(Error::Missing(format!("{}/{key}", self.store.url())));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err(Error::Corrupt(key))
    }

    /// Reads a whole file and verifies its checksum.
    pub(crate) async fn read(&self, name: FileName) -> Result<Bytes> {
        let bytes_max =
            if name.kind == FileKind::Metadata { METADATA_BYTES_MAX } else { name.number };
        self.get(name.below(&self.directory), bytes_max, |it| {
            crc32c(it) == name.uuid.as_u128() as u32
        })
        .await
    }

    pub(crate) async fn decode<T>(
        &self,
        name: FileName,
        decode: fn(&[u8]) -> Option<T>,
    ) -> Result<T> {
        decode(&self.read(name).await?).ok_or_else(|| Error::Corrupt(name.below(&self.directory)))
    }

    /// Returns a metadata file that was committed, though perhaps not as the latest.
    pub(crate) async fn hint(&self) -> Result<Option<FileName>> {
        // The hint has no checksum, and a wrong one would be stored in `_iceberg`. It is so short
        // that two corrupted reads can agree, so three must.
        let (key, mut reads) = (format!("{}/{HINT}", self.directory), Vec::new());
        let is_confirmed = |read: &Bytes| {
            reads.push(read.clone());
            reads.iter().filter(|it| *it == read).count() == 3
        };
        match self.get(key, HINT_BYTES_MAX, is_confirmed).await {
            Err(Error::Missing(_)) => Ok(None),
            bytes => {
                Ok(FileName::parse(FileKind::Metadata, String::from_utf8_lossy(&bytes?).trim()))
            }
        }
    }

    /// Returns the metadata file that was written last. It may not have been committed, but it
    /// continues from the last commit, and no sweep has deleted a file that it needs.
    pub(crate) async fn newest_metadata(&self) -> Result<Option<FileName>> {
        let mut newest = None;
        self.reader()
            .for_each(&format!("{}/metadata", self.directory), |it| {
                // A directory lists an unfinished object as empty.
                let name = FileName::of_path(&it.key)
                    .filter(|name| name.kind == FileKind::Metadata && it.bytes > 0);
                newest = newest.into_iter().chain(name).max_by_key(|it: &FileName| it.order());
            })
            .await?;
        Ok(newest)
    }

    pub(crate) async fn write_hint(&self, name: FileName) -> Result<()> {
        self.put(&format!("{}/{HINT}", self.directory), &[name.to_string().into()]).await
    }

    pub(crate) async fn delete_hint(&self) -> Result<()> {
        Ok(self.store.delete(&self.world, vec![format!("{}/{HINT}", self.directory)]).await?)
    }

    /// Returns up to [`LISTED_MAX`] files that `is_wanted` accepts, sorted. Objects with other
    /// names are ignored.
    pub(crate) async fn list(
        &self,
        mut is_wanted: impl FnMut(&FileName) -> bool,
    ) -> Result<Vec<FileName>> {
        let mut names = Vec::new();
        self.reader()
            .for_each(&self.directory, |it| {
                names.extend(
                    FileName::of_path(&it.key)
                        .filter(|it| is_wanted(it) && names.len() < LISTED_MAX),
                );
            })
            .await?;
        names.sort_unstable();
        Ok(names)
    }

    /// Deletes sorted files, so that no metadata file outlasts the files that it needs.
    pub(crate) async fn delete(&self, names: &[FileName]) -> Result<()> {
        for page in
            names.chunk_by(|a, b| a.kind == b.kind).flat_map(|it| it.chunks(LIST_PAGE_OBJECTS))
        {
            let keys = || page.iter().map(|it| it.below(&self.directory)).collect();
            self.reader().retry(async || self.store.delete(&self.world, keys()).await).await?;
        }
        Ok(())
    }
}
