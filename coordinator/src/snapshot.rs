//! Raft snapshot files: the cluster's metadata and the quorum's membership as of one entry.
//!
//! `<dir>/snapshots/<index>` contains, in little-endian, a header, the membership, the batches of a
//! metadata snapshot (`docs/internals/format.md` 6), and a CRC-32C over all of these. The two
//! newest snapshots are kept, along with the log from the older one onward, so damage to the newest
//! loses no data. The file is sent to other coordinators unchanged.

use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, Bytes};
use metadata::snapshot::{self, SnapshotReader};
use metadata::{Image, Record};
use protocol::Offset;
use protocol::batch::RawBatch;
use protocol::crc::crc32c;
use runtime::World;
use storage::{OpenError, make_durable_dir};

use crate::members::{ADDRESS_BYTES_MAX, Member, Members};

const MAGIC: &[u8; 8] = b"CORELOGQ";
const VERSION: u32 = 1;
/// The maximum file size, for reading and for writing.
pub(crate) const FILE_BYTES_MAX: usize = 1 << 30;
/// The size from which the controller rejects commands that add to the metadata. It is a few
/// hundred bytes for each of a million partitions.
pub(crate) const METADATA_BYTES_MAX: usize = 256 << 20;
/// A snapshot is taken after this many bytes of entries, which also measures the metadata.
pub(crate) const ENTRY_BYTES_PER_SNAPSHOT: usize = 64 << 20;
const _: () = assert!(METADATA_BYTES_MAX + 2 * ENTRY_BYTES_PER_SNAPSHOT < FILE_BYTES_MAX);
/// Decoding limit, far above any real quorum size.
const MEMBERS_MAX: usize = 64;

/// The state after applying the log up to one entry.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Snapshot {
    /// The index of the last included entry.
    pub(crate) index: u64,
    /// The term of that entry.
    pub(crate) term: u64,
    pub(crate) members: Members,
    /// The metadata image's version; `records` rebuild the image.
    pub(crate) version: Offset,
    pub(crate) records: Vec<Record>,
}

/// An error from decoding a snapshot file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the metadata snapshot is damaged: {0}")]
pub(crate) struct Damaged(&'static str);

/// Encodes the state after entry `index` as a snapshot file.
///
/// # Errors
/// Fails if a record does not fit in a batch, or the file would be too large to read.
pub(crate) fn encode(
    (index, term): (u64, u64),
    members: &Members,
    image: &Image,
    now_ms: i64,
) -> io::Result<Vec<u8>> {
    let mut out = Vec::new();
    out.put_slice(MAGIC);
    out.put_u32_le(VERSION);
    out.put_u64_le(index);
    out.put_u64_le(term);
    for ids in [&members.voters, &members.learners] {
        out.put_u32_le(ids.len() as u32);
        ids.iter().for_each(|id| out.put_u64_le(*id));
    }
    out.put_u32_le(members.known.len() as u32);
    for (disk, member) in &members.known {
        out.put_u64_le(*disk);
        out.put_u32_le(member.id);
        out.put_u32_le(member.address.len() as u32);
        out.put_slice(member.address.as_bytes());
    }
    for batch in snapshot::write(image, now_ms).map_err(io::Error::other)? {
        out.put_slice(&batch);
    }
    let crc = crc32c(&out);
    out.put_u32_le(crc);
    if out.len() > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("{} bytes exceed the size limit", out.len())));
    }
    Ok(out)
}

/// Decodes a snapshot file.
///
/// # Errors
/// Fails if the file is truncated, corrupt or of an unknown version.
pub(crate) fn decode(bytes: &[u8]) -> Result<Snapshot, Damaged> {
    let short = |_| Damaged("the data is truncated");
    let mut rest =
        checked_body(bytes)?.strip_prefix(MAGIC).ok_or(Damaged("the magic number is wrong"))?;
    if rest.try_get_u32_le().map_err(short)? != VERSION {
        return Err(Damaged("another release wrote it"));
    }
    let (index, term) =
        (rest.try_get_u64_le().map_err(short)?, rest.try_get_u64_le().map_err(short)?);
    let mut members = Members::default();
    for ids in [&mut members.voters, &mut members.learners] {
        for _ in 0..count(&mut rest, MEMBERS_MAX)? {
            ids.push(rest.try_get_u64_le().map_err(short)?);
        }
    }
    for _ in 0..count(&mut rest, MEMBERS_MAX)? {
        let disk = rest.try_get_u64_le().map_err(short)?;
        let id = rest.try_get_u32_le().map_err(short)?;
        let length = count(&mut rest, ADDRESS_BYTES_MAX)?;
        let (address, after) =
            rest.split_at_checked(length).ok_or(Damaged("the data is truncated"))?;
        let address = String::from_utf8(address.to_vec());
        rest = after;
        let address = address.map_err(|_not_utf8| Damaged("an address is not UTF-8"))?;
        members.known.insert(disk, Member { id, address });
    }
    let wrong = Damaged("the metadata cannot be decoded");
    let mut reader = SnapshotReader::default();
    while !rest.is_empty() {
        let (batch, after) = RawBatch::split_first(rest).map_err(|_cut| wrong)?;
        let batch = batch.check().map_err(|_damaged| wrong)?;
        reader.take(&batch).map_err(|_foreign| wrong)?;
        rest = after;
    }
    let snapshot::Snapshot { version, records, .. } = reader.newest().ok_or(wrong)?;
    Ok(Snapshot { index, term, members, version, records })
}

/// A snapshot file without its checksum, if that matches.
pub(crate) fn checked_body(bytes: &[u8]) -> Result<&[u8], Damaged> {
    let (body, crc) = bytes.split_last_chunk::<4>().ok_or(Damaged("the data is truncated"))?;
    let is_intact = crc32c(body) == u32::from_le_bytes(*crc);
    is_intact.then_some(body).ok_or(Damaged("the checksum does not match"))
}

fn count(rest: &mut &[u8], most: usize) -> Result<usize, Damaged> {
    let count = rest.try_get_u32_le().map_err(|_short| Damaged("the data is truncated"))? as usize;
    if count <= most { Ok(count) } else { Err(Damaged("a list is too long")) }
}

/// The snapshot directory.
#[derive(Clone)]
pub(crate) struct Snapshots {
    world: World,
    dir: PathBuf,
    /// The directory whose reserve is used on a full disk.
    log_dir: PathBuf,
}

impl Snapshots {
    /// Opens the directory, creating it if it is missing.
    pub(crate) async fn open(world: &World, dir: &Path) -> Result<Self, OpenError> {
        let (dir, log_dir) = (dir.join("snapshots"), dir.join("log"));
        make_durable_dir(world, &dir).await?;
        Ok(Self { world: world.clone(), dir, log_dir })
    }

    fn path(&self, index: u64) -> PathBuf {
        self.dir.join(index.to_string())
    }

    /// Durably stores a snapshot.
    pub(crate) async fn write(&self, index: u64, bytes: Vec<u8>) -> io::Result<()> {
        let disk = self.world.disk();
        storage::reserve::replace_file(&disk, &self.log_dir, &self.path(index), &bytes).await
    }

    /// Reads a snapshot file, or returns `None` if it does not exist.
    pub(crate) async fn read(&self, index: u64) -> io::Result<Option<Bytes>> {
        if !self.world.disk().exists(self.path(index)).await? {
            return Ok(None);
        }
        let bytes = self.world.disk().read_to_end(self.path(index), FILE_BYTES_MAX).await?;
        Ok(Some(Bytes::from(bytes)))
    }

    /// Removes all files except the snapshots listed in `kept`.
    pub(crate) async fn keep(&self, kept: &[u64]) -> io::Result<()> {
        for name in self.world.disk().list(&self.dir).await? {
            if !name.parse::<u64>().is_ok_and(|index| kept.contains(&index)) {
                self.world.disk().remove_file(self.dir.join(name)).await?;
            }
        }
        Ok(())
    }
}
