//! Finds the end of the journal, and distinguishes an incomplete last write (torn tail) from
//! corruption. All acknowledged data depends on this decision. The decision is a pure function of
//! the scan of the journal files (`docs/internals/format.md`, section 3.5).

use std::collections::{BTreeMap, BTreeSet};

use protocol::mutation::{self, Bug};

use crate::journal::scan::{RingScan, ScannedGroup};
use crate::journal::superblock::ChainLink;

/// The inputs from the superblock, which are available before the journal files are scanned.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChainStart {
    pub(crate) anchor: ChainLink,
    /// All journal positions below this were synced when the superblock was written.
    pub(crate) durable: u64,
    /// Size of a journal file in bytes.
    pub(crate) file_bytes: u64,
    /// The newest incarnation (number of the broker start) recorded in the superblock.
    pub(crate) incarnation: u32,
}

/// A range of journal groups that were durable but are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gap {
    /// Number of journal groups in the replay chain before the missing groups.
    pub(crate) after: usize,
    pub(crate) from: u64,
    /// The journal position where replay resumes after the missing journal groups, or the durable
    /// position if no valid group follows.
    pub(crate) to: u64,
    /// How many journal groups are missing, if that is known.
    pub(crate) groups: Option<u64>,
    pub(crate) cause: GapCause,
}

/// Why journal groups are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GapCause {
    /// The blocks of the journal groups fail validation (recovery rule R4 in
    /// `docs/internals/format.md`).
    Damaged,
    /// A valid journal group is at the wrong position, or its `prev_hash` does not match the
    /// previous group (recovery rule R5 in `docs/internals/format.md`).
    Discontinuous,
    /// The device returned a read error (recovery rule R6 in `docs/internals/format.md`).
    Unreadable,
}

/// How the journal ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChainEnding {
    /// Nothing follows the last journal group.
    Clean,
    /// Writes that were never durable follow the last journal group and are discarded (recovery
    /// rule R3 in `docs/internals/format.md`).
    Torn,
    /// Durable journal groups at the end are lost.
    Lost,
}

/// The valid sequence of journal groups to replay, in order.
#[derive(Debug, Clone)]
pub(crate) struct Chain {
    pub(crate) groups: Vec<ScannedGroup>,
    pub(crate) gaps: Vec<Gap>,
    pub(crate) ending: ChainEnding,
    /// Position, sequence and previous hash for the next journal group.
    pub(crate) end: ChainLink,
    /// All journal positions below this were synced (*D* in `docs/internals/format.md`, section
    /// 3.5).
    pub(crate) durable: u64,
    /// The newest incarnation (number of the broker start) in any journal group or in the
    /// superblock.
    pub(crate) incarnation: u32,
    /// Number of valid journal groups beyond the end of the chain, which are discarded.
    pub(crate) discarded: u32,
    /// The end of the highest valid journal group. In a damaged journal, writing resumes beyond
    /// this position.
    pub(crate) highest: u64,
}

/// Builds the chain of journal groups to replay from a scan of the journal files. `bad` holds the
/// sequence numbers of groups whose extents (direct segment writes) failed their checksum.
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
        // Resume at the first journal group after the missing groups, and accept its `prev_hash` as
        // is.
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

/// The journal group that continues the chain at `end`. If there are two, the group of the newer
/// incarnation (broker start) wins: that incarnation discarded the older group during recovery and
/// continued in the next journal file.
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
            // journal groups in a reused journal file.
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

/// The journal group at which replay resumes after missing groups.
///
/// Groups that an earlier recovery discarded may also lie beyond the missing groups. The groups of
/// an incarnation (broker start) are therefore accepted only if that incarnation recorded a durable
/// position past the start of the missing range.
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
    // A journal group with the expected sequence exists, but does not link to this chain.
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

/// Whether a block where the next journal group could start has a group header of this journal but
/// is damaged.
fn damaged_at_end(scan: &RingScan, chain: &Chain, file_bytes: u64) -> bool {
    let at_end = (chain.end.position % file_bytes) as u32;
    let slot = chain.groups.last().map(|group| group.slot);
    scan.damaged.iter().any(|&(found_slot, at)| {
        let here = at == at_end && slot.is_none_or(|slot| slot == found_slot);
        // The first journal group of the next journal file generation may be in any journal file.
        here || at == 0 && slot.is_some_and(|slot| slot != found_slot) && at_end != 0
    })
}

#[cfg(test)]
mod tests;
