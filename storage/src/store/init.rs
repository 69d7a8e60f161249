//! Creates a new journal.

use std::io;
use std::ops::Range;

use runtime::{Disk, File, OpenOptions, World};

use crate::config::StoreConfig;
use crate::error::OpenError;
use crate::journal::superblock::{ChainLink, RingState, Superblock};
use crate::limits::{BLOCK_BYTES, RING_FILE_BYTES_MAX, RING_FILE_BYTES_MIN, SUPERBLOCK_COPIES};
use crate::store::files::Paths;

/// Initial number of journal files. Two may be full while a third is written, and one is reserved
/// for the journal groups that a checkpoint needs before any file can be freed.
pub(crate) const SLOTS_AT_START: u32 = 4;

/// Validates the store's tuning parameters.
pub(crate) fn check(config: &StoreConfig) -> Result<(), OpenError> {
    let tuning = &config.tuning;
    let size = tuning.ring_file_bytes;
    if !size.is_power_of_two() || !(RING_FILE_BYTES_MIN..=RING_FILE_BYTES_MAX).contains(&size) {
        return Err(OpenError::Config(
            "the journal file size must be a power of two from 16 KiB to 1 GiB",
        ));
    }
    let group = 2 * tuning.group_bytes as u64 + u64::from(tuning.direct_bytes) + 4096;
    if group > size {
        return Err(OpenError::Config(
            "a journal file must be large enough for two journal groups",
        ));
    }
    if tuning.groups_in_flight == 0 || tuning.chunk_bytes < runtime::BLOCK_BYTES {
        return Err(OpenError::Config(
            "groups_in_flight must be at least 1, and chunk_bytes at least one block",
        ));
    }
    Ok(())
}

/// Creates a new journal: first the journal files, then the superblock, which makes the journal
/// valid.
pub(crate) async fn create_journal(
    world: &World,
    config: &StoreConfig,
    paths: &Paths,
    directory: [u8; 16],
) -> Result<Superblock, OpenError> {
    let made = make_files(world, config, paths, directory).await;
    made.map_err(|error| OpenError::Io {
        what: "create the journal in",
        path: paths.shard.clone(),
        error,
    })
}

async fn make_files(
    world: &World,
    config: &StoreConfig,
    paths: &Paths,
    directory: [u8; 16],
) -> io::Result<Superblock> {
    let disk = world.disk();
    disk.create_dir_all(&paths.shard).await?;
    disk.create_dir_all(&paths.topics).await?;
    disk.sync_dir(&paths.root).await?;
    disk.sync_dir(paths.journals()).await?;
    let file_bytes = config.tuning.ring_file_bytes;
    for slot in 0..SLOTS_AT_START {
        make_ring_file(world, paths, slot, file_bytes).await?;
    }
    disk.sync_dir(&paths.shard).await?;
    let mut superblock = first_superblock(world, config, directory);
    write_first_superblock(&disk, paths, &mut superblock).await?;
    Ok(superblock)
}

/// The marker at the start of an unused journal file. A file that starts with zeros has lost its
/// contents (`docs/internals/format.md`, section 3.1).
const UNUSED: &[u8] = b"CORELOGR";

/// Writes the unused-file marker to the start of a journal file. The marker is durable once the
/// file is synced.
pub(crate) async fn mark_unused(world: &World, file: &File) -> io::Result<()> {
    let chunk = world.chunk(BLOCK_BYTES as usize);
    chunk.push(UNUSED).map_err(io::Error::other)?;
    chunk.pad_to_block();
    file.write_chunk(&chunk, 0..chunk.len(), 0).await
}

/// Creates an unused journal file. Its contents are durable on return, but its directory entry is
/// not.
pub(crate) async fn make_ring_file(
    world: &World,
    paths: &Paths,
    slot: u32,
    file_bytes: u64,
) -> io::Result<()> {
    let file = begin_ring_file(&world.disk(), paths, slot, file_bytes).await?;
    mark_unused(world, &file).await?;
    finish_ring_file(file, u64::from(BLOCK_BYTES)..file_bytes).await
}

/// Creates and preallocates a journal file.
pub(crate) async fn begin_ring_file(
    disk: &Disk,
    paths: &Paths,
    slot: u32,
    file_bytes: u64,
) -> io::Result<File> {
    let options = OpenOptions { create: true, write: true, synchronous: false };
    let file = disk.open(paths.ring(slot), options).await?;
    file.allocate(file_bytes).await?;
    Ok(file)
}

/// Zeroes the rest of a new journal file, syncs it and closes it.
pub(crate) async fn finish_ring_file(file: File, rest: Range<u64>) -> io::Result<()> {
    file.zero(rest).await?;
    file.sync().await?;
    file.close().await
}

/// The superblock of an empty journal.
pub(crate) fn first_superblock(
    world: &World,
    config: &StoreConfig,
    directory: [u8; 16],
) -> Superblock {
    let mut journal = [0; 16];
    journal[..8].copy_from_slice(&world.random().to_le_bytes());
    journal[8..].copy_from_slice(&world.random().to_le_bytes());
    Superblock {
        journal,
        sequence: 1,
        shard: u32::from(config.shard.0),
        parent_crc: 0,
        file_bytes: config.tuning.ring_file_bytes,
        checkpoint: 0,
        replay: ChainLink { position: 0, sequence: 1, prev_hash: 0 },
        durable: 0,
        incarnation: 0,
        directory,
        ring_files: SLOTS_AT_START,
        ring_state: RingState::Marked,
        crc: 0,
    }
}

/// Writes the first superblock, which makes the journal valid.
pub(crate) async fn write_first_superblock(
    disk: &Disk,
    paths: &Paths,
    superblock: &mut Superblock,
) -> io::Result<()> {
    let page = superblock.encode();
    disk.replace(paths.superblock(), page.repeat(SUPERBLOCK_COPIES)).await
}
