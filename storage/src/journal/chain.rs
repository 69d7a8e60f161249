//! Finds the end of the journal, and distinguishes a torn tail from corruption. All acknowledged
//! data depends on this decision. It is a pure function of the ring scan
//! (`docs/internals/format.md` 3.5).

use std::collections::{BTreeMap, BTreeSet};

use protocol::mutation::{self, Bug};

use crate::journal::scan::{RingScan, ScannedGroup};
use crate::journal::superblock::ChainLink;

/// The inputs from the superblock, which are available before the ring is scanned.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChainStart {
    pub(crate) anchor: ChainLink,
    /// All positions below this were synced when the superblock was written.
    pub(crate) durable: u64,
    /// Size of a ring file in bytes.
    pub(crate) file_bytes: u64,
    /// The newest incarnation recorded in the superblock.
    pub(crate) incarnation: u32,
}

/// A range of journal groups that were durable but are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gap {
    /// Number of groups in the chain before the gap.
    pub(crate) after: usize,
    pub(crate) from: u64,
    /// The position where the chain resumes, or the durable position if it does not.
    pub(crate) to: u64,
    /// How many groups are missing, if that is known.
    pub(crate) groups: Option<u64>,
    pub(crate) cause: GapCause,
}

/// Why groups are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GapCause {
    /// Their blocks fail validation (R4).
    Damaged,
    /// A valid group is at the wrong position, or a hash link does not match (R5).
    Discontinuous,
    /// The device returned a read error (R6).
    Unreadable,
}

/// How the journal ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChainEnding {
    /// Nothing follows the last group.
    Clean,
    /// Writes that were never durable follow the last group and are discarded (R3).
    Torn,
    /// Durable groups at the end are lost.
    Lost,
}

/// The valid sequence of journal groups to replay, in order.
#[derive(Debug, Clone)]
pub(crate) struct Chain {
    pub(crate) groups: Vec<ScannedGroup>,
    pub(crate) gaps: Vec<Gap>,
    pub(crate) ending: ChainEnding,
    /// Position, sequence and previous hash for the next group.
    pub(crate) end: ChainLink,
    /// All positions below this were synced (*D* in `docs/internals/format.md` 3.5).
    pub(crate) durable: u64,
    /// The newest incarnation in any group or in the superblock.
    pub(crate) incarnation: u32,
    /// Number of valid groups beyond the end of the chain, which are discarded.
    pub(crate) discarded: u32,
    /// The end of the highest valid group. A damaged journal resumes writing beyond it.
    pub(crate) highest: u64,
}

/// Builds the chain from a ring scan. `bad` holds the sequence numbers of groups whose extents
/// failed their checksum.
pub(crate) fn build_chain(start: &ChainStart, scan: &RingScan, bad: &BTreeSet<u64>) -> Chain {
    let file_bytes = start.file_bytes;
    let mut by_sequence: BTreeMap<u64, Vec<ScannedGroup>> = BTreeMap::new();
    let mut durable = start.durable;
    let mut incarnation = start.incarnation;
    let mut highest = start.anchor.position;
    for group in &scan.groups {
        durable = durable.max(group.header.durable_upto);
        incarnation = incarnation.max(group.header.incarnation);
        highest = highest.max(group.header.end());
        let end = group.header.end();
        if !(bad.contains(&group.header.sequence) && end > start.durable) {
            by_sequence.entry(group.header.sequence).or_default().push(*group);
        }
    }
    let mut chain = Chain {
        groups: Vec::new(),
        gaps: Vec::new(),
        ending: ChainEnding::Clean,
        end: start.anchor,
        durable,
        incarnation,
        discarded: 0,
        highest,
    };
    let mut newest = 0;
    loop {
        while let Some(next) = find_successor(&by_sequence, &chain.end, newest, file_bytes) {
            newest = next.header.incarnation;
            chain.end = ChainLink {
                position: next.header.end(),
                sequence: next.header.sequence + 1,
                prev_hash: next.header.hash,
            };
            chain.groups.push(next);
        }
        if chain.end.position >= durable {
            break;
        }
        let next = find_group_after_gap(&by_sequence, &chain.end, newest);
        chain.gaps.push(gap(scan, &chain, next.as_ref(), file_bytes));
        let Some(next) = next else {
            chain.ending = ChainEnding::Lost;
            break;
        };
        // Resume at the first group after the gap, and accept its `prev_hash` as is.
        chain.end = ChainLink {
            position: next.header.position,
            sequence: next.header.sequence,
            prev_hash: next.header.prev_hash,
        };
    }
    let follows = |group: &&ScannedGroup| group.header.sequence >= chain.end.sequence;
    chain.discarded = scan.groups.iter().filter(follows).count() as u32;
    if chain.ending == ChainEnding::Clean
        && (chain.discarded > 0 || damaged_at_end(scan, &chain, file_bytes))
    {
        chain.ending = ChainEnding::Torn;
    }
    chain
}

/// The group that continues the chain at `end`. If there are two, the newer incarnation wins: it
/// discarded the older group during recovery and continued in the next ring file.
fn find_successor(
    by_sequence: &BTreeMap<u64, Vec<ScannedGroup>>,
    end: &ChainLink,
    newest: u32,
    file_bytes: u64,
) -> Option<ScannedGroup> {
    let next_generation = end.position.next_multiple_of(file_bytes);
    let fits = |group: &&ScannedGroup| {
        let header = &group.header;
        if mutation::on(Bug::RecycledGroupsAccepted) {
            // Seeded bug: compare one byte of the hash and ignore incarnations, which accepts stale
            // groups of a reused ring.
            return header.prev_hash as u8 == end.prev_hash as u8 || header.position < end.position;
        }
        header.prev_hash == end.prev_hash
            && header.incarnation >= newest
            && (header.position == end.position || header.position == next_generation)
    };
    by_sequence
        .get(&end.sequence)?
        .iter()
        .filter(fits)
        .max_by_key(|group| group.header.incarnation)
        .copied()
}

/// The group at which the chain resumes after a gap.
///
/// An abandoned tail may also lie beyond the gap. An incarnation's groups are therefore accepted
/// only if that incarnation recorded a durable position past the start of the gap.
fn find_group_after_gap(
    by_sequence: &BTreeMap<u64, Vec<ScannedGroup>>,
    end: &ChainLink,
    newest: u32,
) -> Option<ScannedGroup> {
    if mutation::on(Bug::CorruptionTruncated) {
        return None;
    }
    let later = || {
        by_sequence
            .range(end.sequence..)
            .flat_map(|(_, groups)| groups)
            .filter(|group| group.header.incarnation >= newest)
            .filter(|group| group.header.position >= end.position)
    };
    let mut durable_of: BTreeMap<u32, u64> = BTreeMap::new();
    for group in later() {
        let durable = durable_of.entry(group.header.incarnation).or_default();
        *durable = (*durable).max(group.header.durable_upto);
    }
    let lowest_of_newer = |incarnation: u32| {
        let newer = later().filter(|group| group.header.incarnation > incarnation);
        newer.map(|group| group.header.position).min()
    };
    later()
        .filter(|group| {
            let incarnation = group.header.incarnation;
            let proven = durable_of.get(&incarnation).is_some_and(|it| *it > end.position);
            let overtaken =
                lowest_of_newer(incarnation).is_some_and(|it| it <= group.header.position);
            proven && !overtaken
        })
        .min_by_key(|group| (group.header.sequence, u32::MAX - group.header.incarnation))
        .copied()
}

fn gap(scan: &RingScan, chain: &Chain, next: Option<&ScannedGroup>, file_bytes: u64) -> Gap {
    let from = chain.end.position;
    let misplaced = scan.misplaced.iter().any(|group| group.header.sequence == chain.end.sequence);
    // A group with the expected sequence exists, but does not link to this chain.
    let broken = next.is_some_and(|next| next.header.sequence == chain.end.sequence);
    let cause = if misplaced || broken {
        GapCause::Discontinuous
    } else if scan.unreadable > 0 && !damaged_at_end(scan, chain, file_bytes) {
        GapCause::Unreadable
    } else {
        GapCause::Damaged
    };
    Gap {
        after: chain.groups.len(),
        from,
        to: next.map_or(chain.durable, |next| next.header.position),
        groups: next.map(|next| next.header.sequence - chain.end.sequence),
        cause,
    }
}

/// Whether a block where the next group could start has a group header of this journal but is
/// damaged.
fn damaged_at_end(scan: &RingScan, chain: &Chain, file_bytes: u64) -> bool {
    let at_end = (chain.end.position % file_bytes) as u32;
    let slot = chain.groups.last().map(|group| group.slot);
    scan.damaged.iter().any(|&(found_slot, at)| {
        let here = at == at_end && slot.is_none_or(|slot| slot == found_slot);
        // The first group of the next generation may lie in any file.
        here || at == 0 && slot.is_some_and(|slot| slot != found_slot) && at_end != 0
    })
}

#[cfg(test)]
mod tests;
