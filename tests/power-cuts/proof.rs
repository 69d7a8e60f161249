//! Self-test of the power-cut harness: unsynced data must be lost, and synced data must survive.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use tests::device::Device;
use tests::seeded::SeededRng;

use crate::print_line;

const BLOCK: usize = 4096;
const BLOCKS: u64 = 200;
const TRIES: u64 = 4;
const DISK_MIB: u64 = 64;

/// Writes blocks with and without syncing, cuts the power, and counts the lost blocks.
///
/// # Errors
/// Fails if a synced block is lost, or if no unsynced block is lost.
pub(crate) fn verify_harness(dir: &Path, seeded: &mut SeededRng) -> io::Result<()> {
    let synced = count_lost_blocks(dir, true, seeded)?;
    if synced > 0 {
        return Err(io::Error::other(format!("the harness lost {synced} synced blocks")));
    }
    let mut unsynced = 0;
    for _ in 0..TRIES {
        unsynced += count_lost_blocks(dir, false, seeded)?;
        if unsynced > 0 {
            print_line(&format!(
                "proof: 0 of {BLOCKS} synced blocks lost, {unsynced} without sync"
            ));
            return Ok(());
        }
    }
    Err(io::Error::other("the harness did not lose any unsynced block"))
}

fn count_lost_blocks(dir: &Path, sync: bool, seeded: &mut SeededRng) -> io::Result<u64> {
    let dir = dir.join("proof");
    fs::create_dir_all(&dir)?;
    let image = dir.join("image");
    Device::format(&image, DISK_MIB)?;
    let device = Device::mount(&image, &dir)?;
    let path = device.mount.join("blocks");
    let file = File::create(&path)?;
    file.sync_all()?;
    File::open(&device.mount)?.sync_all()?;
    for number in 0..BLOCKS {
        file.write_all_at(&block(number), number * BLOCK as u64)?;
        if sync {
            file.sync_data()?;
        }
    }
    device.cut(seeded)?;
    drop(file);
    drop(device);

    let device = Device::mount(&image, &dir)?;
    let file = File::open(&path)?;
    let mut lost = 0;
    for number in 0..BLOCKS {
        let mut read = [0; BLOCK];
        let exists = file.read_exact_at(&mut read, number * BLOCK as u64).is_ok();
        lost += u64::from(!exists || read != block(number));
    }
    drop(file);
    drop(device);
    fs::remove_dir_all(dir)?;
    Ok(lost)
}

fn block(number: u64) -> [u8; BLOCK] {
    let mut block = [0xA5; BLOCK];
    block[..8].copy_from_slice(&number.to_le_bytes());
    block
}
