//! Checks one shard's journal (superblock, checkpoint and journal files) and derives its
//! partitions.

use std::collections::BTreeMap;
use std::path::Path;

use super::manifest::Manifest;
use super::replay::{Replica, replay};
use super::tree::{ExpectedFiles, entries_of};
use super::{Directory, Report, VerifyError, checkpoint, ring, superblock};

/// How many older checkpoints at most a crash may leave behind.
const CHECKPOINTS_LEFT: u64 = 16;

/// Reads a shard's journal and returns the state of its partitions after replay.
pub(super) fn read(
    directory: &Directory,
    (manifest, shard): (&Manifest, u32),
    expected_files: &mut ExpectedFiles,
    report: &mut Report,
) -> Result<Vec<Replica>, VerifyError> {
    let dir = manifest.journals().join(shard.to_string());
    let path = dir.join("superblock");
    expected_files.path(&path);
    let Some(superblock) = superblock::read(directory, &path, shard, report)? else {
        return Ok(Vec::new());
    };
    if superblock.directory != manifest.uuid {
        report.add_finding(
            &path,
            100,
            "the journal belongs to a different data directory than the manifest",
        );
    }
    let recorded = if superblock.checkpoint == 0 {
        Some(Vec::new())
    } else {
        checkpoint::read(directory, (&dir, superblock.checkpoint, superblock.uuid), report)?
    };
    // A crash may leave the next checkpoint, not yet referenced by the superblock, or older
    // checkpoints that were not yet deleted.
    for number in superblock.checkpoint.saturating_sub(CHECKPOINTS_LEFT)..=superblock.checkpoint + 1
    {
        for copy in ["a", "b"] {
            let path = checkpoint::path_of(&dir, number, copy);
            expected_files.path(&path.with_added_extension("tmp"));
            expected_files.path(&path);
        }
    }
    let slots = slots(directory, &dir, expected_files)?;
    let ring = ring::read(directory, (&dir, &superblock), &slots, report)?;
    let chain = ring::chain(&ring, &superblock, (&dir, shard), report);
    // The journal groups cannot be replayed without the checkpoint.
    let Some(recorded) = recorded else { return Ok(Vec::new()) };
    let replicas = replay(directory, (shard, recorded), &chain, report)?;
    if !replicas.was_clean {
        report.note(format!("shard {shard}: not shut down cleanly"));
    }
    for row in &chain.lost {
        if let Some(replica) = replicas.by_log.get(&row.log) {
            let what = format!("records of {} were in a damaged journal group", replica.name());
            report.add_offsets_finding((&dir, 0), (row.first, row.next), what);
        }
    }
    Ok(replicas.by_log.into_values().collect())
}

/// Lists the slot numbers of the shard's journal files, which are named `ring-<slot>`.
fn slots(
    directory: &Directory,
    dir: &Path,
    expected_files: &mut ExpectedFiles,
) -> Result<Vec<u32>, VerifyError> {
    let mut slots = Vec::new();
    for name in entries_of(directory, dir)? {
        let slot = name.strip_prefix("ring-").and_then(|number| number.parse::<u32>().ok());
        if let Some(slot) = slot.filter(|slot| name == format!("ring-{slot}")) {
            expected_files.path(&dir.join(&name));
            slots.push(slot);
        }
    }
    slots.sort_unstable();
    Ok(slots)
}

/// Reports partitions that are live in the journals of two shards.
pub(super) fn find_duplicates(partitions: &[Replica], report: &mut Report) {
    let mut seen: BTreeMap<([u8; 16], i32), &Replica> = BTreeMap::new();
    for replica in partitions.iter().filter(|replica| replica.recorded.state == 1) {
        let key = (replica.recorded.topic, replica.recorded.index);
        if let Some(other) = seen.insert(key, replica) {
            let what = format!(
                "{} is in the journals of shards {} and {}",
                replica.name(),
                other.shard,
                replica.shard
            );
            if other.recorded.log_end == replica.recorded.log_end {
                report.note(format!("{what} after an interrupted move; the next start keeps one"));
            } else {
                report.add_finding(Path::new("shards"), None, what);
            }
        }
    }
}
