//! Checks one shard's journal (superblock, checkpoint and journal files) and derives its
//! partitions.

use std::collections::BTreeMap;
use std::path::Path;

use super::checkpoint::Partition;
use super::manifest::Manifest;
use super::overlay::{Overlay, SegmentBytes};
use super::replay::{Replica, replay};
use super::ring::Chain;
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
    let mut chain = ring::chain(&ring, &superblock, (&dir, shard), report);
    // The journal groups cannot be replayed without the checkpoint.
    let Some(recorded) = recorded else { return Ok(Vec::new()) };
    if let Some(torn) = first_torn_group(directory, (shard, &recorded), &chain)? {
        report.note(format!(
            "shard {shard}: the journal ends in a torn tail at position {}, whose write to a segment is incomplete; recovery discards it. A crash causes that only for unacknowledged records; after a clean stop, it is damage",
            chain.groups[torn].position
        ));
        chain.groups.truncate(torn);
    }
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

/// Finds the first journal group of `chain` that is not known to be durable and has an extent that
/// its segment file lacks. Recovery ends the journal before that group.
fn first_torn_group(
    directory: &Directory,
    (shard, recorded): (u32, &[Partition]),
    chain: &Chain<'_>,
) -> Result<Option<usize>, VerifyError> {
    // Log ids are resolved to partitions only by a replay.
    let replicas = replay(directory, (shard, recorded.to_vec()), chain, &mut Report::default())?;
    for (nth, group) in chain.groups.iter().enumerate().filter(|it| it.1.end > chain.durable) {
        for replica in replicas.by_log.values() {
            let extents =
                replica.extents.iter().filter(|it| (&it.0, it.1) == (&group.file, group.at));
            for (_, _, extent) in extents {
                let path = replica.dir().join(format!("{:020}.log", extent.segment));
                let (file, none) = (directory.open_if_exists(&path)?, Overlay::default());
                let mut bytes = SegmentBytes::new(file.as_ref(), extent.end.into(), &none);
                if !bytes.has_extent(extent).map_err(|error| directory.unreadable(&path, error))? {
                    return Ok(Some(nth));
                }
            }
        }
    }
    Ok(None)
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
