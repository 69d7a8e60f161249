//! The reserve: a preallocated file without contents in a data directory.
//!
//! Starting a node and deleting a topic both need a few blocks before any are freed. On a full
//! disk they get those blocks by shortening the reserve, whichever process has filled the disk.
//! Records never use the reserve unless a deletion waits for them to be flushed.

use std::io;
use std::path::Path;

use runtime::{Disk, OpenOptions};

use crate::config::Tuning;
use crate::limits::BLOCK_BYTES;

const FILE_NAME: &str = "reserve";
/// The reserve takes at most one part in this many of the file system.
const DISK_SHARE: u64 = 50;
/// The reserve is allocated only while this multiple of its size is free.
const FREE_FACTOR: u64 = 3;
/// The first amount that is released for a write that has failed, in bytes.
pub(crate) const RELEASE_BYTES: u64 = 64 << 10;

/// Allocates the reserve of the data directory `dir`: the size of two journal files, but at most
/// 2 % of the file system. Returns false if too little space is free.
///
/// # Errors
/// Fails on an I/O error.
pub async fn allocate(disk: &Disk, dir: &Path, tuning: &Tuning) -> io::Result<bool> {
    let space = disk.space(dir).await?;
    let bytes = (2 * tuning.ring_file_bytes).min(space.total_bytes / DISK_SHARE);
    let bytes = bytes.next_multiple_of(BLOCK_BYTES.into());
    if space.free_bytes < FREE_FACTOR * bytes {
        return Ok(false);
    }
    let options = OpenOptions { create: true, write: true, synchronous: false };
    let file = disk.open(dir.join(FILE_NAME), options).await?;
    if file.len().await? < bytes {
        file.allocate(bytes).await?;
        file.sync().await?;
        disk.sync_dir(dir).await?;
    }
    file.close().await?;
    Ok(true)
}

/// Frees up to `bytes` of the reserve. Returns false if nothing is left or it cannot be freed.
pub(crate) async fn release(disk: &Disk, dir: &Path, bytes: u64) -> bool {
    let shorten = async {
        let options = OpenOptions { create: false, write: true, synchronous: false };
        let file = disk.open(dir.join(FILE_NAME), options).await?;
        let length = file.len().await?;
        if length > 0 {
            file.truncate(length.saturating_sub(bytes)).await?;
            // ext4 reuses freed blocks only after its own journal has committed.
            file.sync().await?;
        }
        file.close().await?;
        io::Result::Ok(length > 0)
    };
    shorten.await.unwrap_or(false)
}

/// Like [`Disk::replace`], but frees space from the reserve of the data directory `dir` if the
/// disk is full.
///
/// # Errors
/// `StorageFull` if the reserve is used up, or any I/O error.
pub async fn replace_file(disk: &Disk, dir: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    // Another writer may take the freed space first, so each attempt frees more.
    let mut wanted = RELEASE_BYTES + bytes.len() as u64;
    loop {
        match disk.replace(path, bytes.to_vec()).await {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                if !release(disk, dir, wanted).await {
                    return Err(error);
                }
                wanted = wanted.saturating_mul(2);
            }
            outcome => return outcome,
        }
    }
}
