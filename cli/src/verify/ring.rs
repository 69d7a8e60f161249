//! Scans the journal files block by block and follows the chain of journal groups
//! (`docs/internals/format.md`, section 3).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::bytes::{BLOCK, FieldReader, u32_at, u64_at};
use super::entry::{Row, rows};
use super::superblock::Superblock;
use super::{Directory, Report, VerifyError};

const HEADER_BYTES: usize = 128;
const HEADER_CRC_AT: usize = 8;
/// Upper bound on the number of journal files per shard.
const SLOTS_MAX: u32 = 1024;

/// A journal group with valid checksums.
#[derive(Debug, Clone)]
pub(super) struct Group {
    pub(super) file: PathBuf,
    /// Byte position in `file`.
    pub(super) at: u64,
    pub(super) position: u64,
    pub(super) sequence: u64,
    pub(super) incarnation: u32,
    pub(super) prev_hash: u64,
    pub(super) hash: u64,
    pub(super) durable_upto: u64,
    pub(super) end: u64,
    pub(super) payload_bytes: usize,
    pub(super) entry_count: u32,
    /// The offset range of each log that had records in the previous journal group. If that journal
    /// group is damaged, this table identifies the lost offsets.
    pub(super) table: Vec<Row>,
}

/// The result of scanning a shard's journal files.
#[derive(Debug, Default)]
pub(super) struct Ring {
    /// Valid journal groups by sequence number. For duplicates, the newer incarnation is kept.
    pub(super) groups: BTreeMap<u64, Group>,
    /// Journal groups with valid checksums whose location does not match their header.
    misplaced: Vec<(PathBuf, u64, u64)>,
    /// Blocks that start with this journal's group header but fail validation.
    damaged: Vec<(PathBuf, u64)>,
}

/// Scans every block of every journal file of a shard.
pub(super) fn read(
    directory: &Directory,
    (shard_dir, superblock): (&Path, &Superblock),
    slots: &[u32],
    report: &mut Report,
) -> Result<Ring, VerifyError> {
    let mut ring = Ring::default();
    for slot in (0..superblock.ring_files.min(SLOTS_MAX)).filter(|slot| !slots.contains(slot)) {
        report.add_finding(
            &shard_dir.join(format!("ring-{slot}")),
            None,
            "the journal file is missing",
        );
    }
    for &slot in slots {
        let path = shard_dir.join(format!("ring-{slot}"));
        let bytes = directory.read(&path)?;
        if bytes.len() as u64 != superblock.ring_file_bytes {
            let (has, size) = (bytes.len(), superblock.ring_file_bytes);
            report.add_finding(&path, None, format!("the file has {has} bytes instead of {size}"));
        }
        let is_blank = bytes.iter().take(BLOCK).all(|byte| *byte == 0);
        if is_blank && superblock.ring_state != 0 && slot < superblock.ring_files {
            report.add_finding(
                &path,
                0,
                "the journal file begins with zeros: its contents are lost",
            );
        }
        for at in (0..bytes.len() / BLOCK).map(|block| block * BLOCK) {
            ring.scan_block(&bytes, at, (&path, slot), superblock);
        }
    }
    Ok(ring)
}

impl Ring {
    fn scan_block(
        &mut self,
        file: &[u8],
        at: usize,
        (path, slot): (&Path, u32),
        known: &Superblock,
    ) {
        let block = &file[at..];
        if !block.starts_with(b"CLG1") || block[16..32] != known.uuid {
            return;
        }
        let Some(group) = parse(block, (path, at as u64), known.uuid) else {
            self.damaged.push((path.to_owned(), at as u64));
            return;
        };
        let expected_position = group.position % known.ring_file_bytes;
        if expected_position != at as u64 || u32_at(block, 52) != slot {
            self.misplaced.push((path.to_owned(), at as u64, group.sequence));
            return;
        }
        let newer = |existing: &Group| {
            (existing.incarnation, existing.position) < (group.incarnation, group.position)
        };
        if self.groups.get(&group.sequence).is_none_or(newer) {
            self.groups.insert(group.sequence, group);
        }
    }
}

/// Parses a journal group. Returns `None` if its header or payload is invalid.
pub(super) fn parse(block: &[u8], (path, at): (&Path, u64), uuid: [u8; 16]) -> Option<Group> {
    let header = block.get(..HEADER_BYTES)?;
    let position = u64_at(header, 32);
    let payload_bytes = usize::try_from(u32_at(header, 56)).ok()?;
    let blocks = usize::try_from(u32_at(header, 60)).ok()?;
    let version = FieldReader(&header[4..]).u16()?;
    let header_size = FieldReader(&header[6..]).u16()?;
    let sizes_valid = version == 1
        && usize::from(header_size) == HEADER_BYTES
        && blocks == HEADER_BYTES.checked_add(payload_bytes)?.div_ceil(BLOCK);
    if !sizes_valid {
        return None;
    }
    let seed = crc32c::crc32c_append(crc32c::crc32c(&uuid), &position.to_le_bytes());
    let mut plain = [0; HEADER_BYTES];
    plain.copy_from_slice(header);
    plain[HEADER_CRC_AT..HEADER_CRC_AT + 4].fill(0);
    let header_crc = u32_at(header, HEADER_CRC_AT);
    if crc32c::crc32c_append(seed, &plain) != header_crc {
        return None;
    }
    let payload = block.get(HEADER_BYTES..HEADER_BYTES + payload_bytes)?;
    let payload_crc = u32_at(header, 12);
    if crc32c::crc32c_append(seed, payload) != payload_crc {
        return None;
    }
    let table = rows(&mut FieldReader(payload), u32_at(header, 80))?;
    Some(Group {
        file: path.to_owned(),
        at,
        position,
        sequence: u64_at(header, 40),
        incarnation: u32_at(header, 48),
        prev_hash: u64_at(header, 64),
        hash: u64::from(header_crc) << 32 | u64::from(payload_crc),
        durable_upto: u64_at(header, 72),
        end: position + (blocks * BLOCK) as u64,
        payload_bytes,
        entry_count: u32_at(header, 84),
        table,
    })
}

impl Group {
    /// Returns the byte offset of the entries from the start of the journal group.
    pub(super) fn entries_at(&self) -> usize {
        HEADER_BYTES + self.table.len() * 24
    }

    /// Returns the byte offset of the end of the journal group's entries.
    pub(super) fn payload_end(&self) -> usize {
        HEADER_BYTES + self.payload_bytes
    }

    /// Reads the journal group's encoded entries, which follow the table of the previous group's
    /// offset ranges.
    pub(super) fn entries(&self, directory: &Directory) -> Result<Vec<u8>, VerifyError> {
        use std::os::unix::fs::FileExt;
        let skipped = self.entries_at();
        let mut bytes = vec![0; self.payload_end() - skipped];
        let read = std::fs::File::open(directory.root.join(&self.file))
            .and_then(|file| file.read_exact_at(&mut bytes, self.at + skipped as u64));
        read.map_err(|error| directory.unreadable(&self.file, error))?;
        Ok(bytes)
    }
}

/// The journal groups that recovery replays, in order.
#[derive(Debug)]
pub(super) struct Chain<'a> {
    pub(super) groups: Vec<&'a Group>,
    /// Offset ranges that were in damaged journal groups, taken from the table in the journal group
    /// that follows each damaged group.
    pub(super) lost: Vec<Row>,
    /// The position up to which the journal is known to have been synced.
    pub(super) durable: u64,
}

/// Follows the chain of journal groups and distinguishes an incomplete last write (torn tail) from
/// corruption.
pub(super) fn chain<'a>(
    ring: &'a Ring,
    superblock: &Superblock,
    (shard_dir, shard): (&Path, u32),
    report: &mut Report,
) -> Chain<'a> {
    let mut groups: Vec<&Group> = Vec::new();
    let mut lost = Vec::new();
    // The expected position and sequence number of the next journal group, and the hash and
    // incarnation of the previous one.
    let mut position = superblock.replay_position;
    let mut sequence = superblock.replay_sequence;
    let mut link = Some(superblock.replay_prev_hash);
    let mut incarnation = 0;
    let durable = ring.groups.values().map(|group| group.durable_upto);
    let durable = durable.max().unwrap_or(0).max(superblock.durable_position);
    loop {
        let generation_end = position.next_multiple_of(superblock.ring_file_bytes);
        let fits = |group: &Group| {
            (group.position == position || group.position == generation_end)
                && link.is_none_or(|hash| hash == group.prev_hash)
                && group.incarnation >= incarnation
        };
        if let Some(group) = ring.groups.get(&sequence).filter(|group| fits(group)) {
            position = group.end;
            (sequence, link, incarnation) = (sequence + 1, Some(group.hash), group.incarnation);
            groups.push(group);
            continue;
        }
        if position >= durable {
            break;
        }
        let beyond =
            |group: &&Group| group.incarnation >= incarnation && group.position >= position;
        let Some(next) = ring.groups.range(sequence..).map(|(_, group)| group).find(beyond) else {
            let what = format!(
                "journal groups from {sequence} on, below the durable position {durable}, are damaged or missing"
            );
            report.add_finding(&ring_file_of(ring, shard_dir, position, superblock), None, what);
            break;
        };
        let what = format!(
            "journal groups {sequence} to {} are damaged, below the durable position {durable}",
            next.sequence - 1
        );
        report.add_finding(
            &ring_file_of(ring, shard_dir, position, superblock),
            position % superblock.ring_file_bytes,
            what,
        );
        lost.extend(next.table.iter().copied());
        (position, sequence, link) = (next.position, next.sequence, None);
    }
    for (file, at, sequence) in &ring.misplaced {
        report.add_finding(file, *at, format!("journal group {sequence} is at the wrong position"));
    }
    let dropped = ring.groups.values().filter(|group| group.position >= position).count();
    let torn = ring.damaged.iter().any(|(file, at)| {
        *at == position % superblock.ring_file_bytes
            && groups.last().is_some_and(|last| last.file == *file)
    });
    if dropped > 0 || torn {
        report.note(format!(
            "shard {shard}: the journal ends in a torn tail at position {position} ({dropped} groups dropped); recovery discards it. A crash causes that only for unacknowledged records; after a clean stop, it is damage"
        ));
    }
    Chain { groups, lost, durable }
}

/// Returns the journal file that contains `position`, inferred from nearby journal groups, or else
/// the shard directory.
fn ring_file_of(ring: &Ring, shard_dir: &Path, position: u64, superblock: &Superblock) -> PathBuf {
    let generation = |position: u64| position / superblock.ring_file_bytes;
    let same = |group: &&Group| generation(group.position) == generation(position);
    ring.groups.values().find(same).map_or_else(|| shard_dir.to_owned(), |group| group.file.clone())
}
