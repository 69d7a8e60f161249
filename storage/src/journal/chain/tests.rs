//! Tests that distinguish torn tails from corruption.

use super::*;
use crate::journal::group::GroupHeader;

const FILE: u64 = 16 * 4096;

/// Builds a ring scan with one block per group.
struct Ring {
    scan: RingScan,
    next: ChainLink,
    incarnation: u32,
}

impl Ring {
    fn new() -> Self {
        let next = ChainLink { position: 0, sequence: 1, prev_hash: 0 };
        Self { scan: RingScan::default(), next, incarnation: 1 }
    }

    /// Appends a group whose `durable_upto` is `durable`.
    fn push(&mut self, durable: u64) -> ScannedGroup {
        let position = self.next.position;
        let header = GroupHeader {
            position,
            sequence: self.next.sequence,
            incarnation: self.incarnation,
            slot: (position / FILE % 4) as u32,
            payload_bytes: 100,
            prev_hash: self.next.prev_hash,
            durable_upto: durable,
            previous_count: 0,
            entry_count: 0,
            wall_ms: 0,
            hash: (position + 1) * 1000 + u64::from(self.incarnation),
        };
        let group = ScannedGroup { header, slot: header.slot, at: (position % FILE) as u32 };
        self.scan.groups.push(group);
        self.next = ChainLink {
            position: header.end(),
            sequence: header.sequence + 1,
            prev_hash: header.hash,
        };
        group
    }

    fn lose(&mut self, sequence: u64) {
        self.scan.groups.retain(|group| group.header.sequence != sequence);
    }

    fn decide(&self) -> Chain {
        let start = ChainStart {
            anchor: ChainLink { position: 0, sequence: 1, prev_hash: 0 },
            durable: 0,
            file_bytes: FILE,
            incarnation: 0,
        };
        build_chain(&start, &self.scan, &BTreeSet::new())
    }

    fn sequences(&self) -> Vec<u64> {
        self.decide().groups.iter().map(|group| group.header.sequence).collect()
    }
}

#[test]
fn empty_ring_ends_at_its_start() {
    let chain = Ring::new().decide();
    assert_eq!((chain.groups.len(), chain.ending), (0, ChainEnding::Clean));
    assert_eq!(chain.end, ChainLink { position: 0, sequence: 1, prev_hash: 0 });
}

#[test]
fn consecutive_groups_are_chained_across_generations() {
    let mut ring = Ring::new();
    for n in 0..40 {
        ring.push(n * 4096);
    }
    let chain = ring.decide();
    assert_eq!((chain.groups.len(), chain.ending), (40, ChainEnding::Clean));
    assert_eq!(chain.end, ring.next);
    assert_eq!(chain.durable, 39 * 4096);
}

#[test]
fn group_may_skip_rest_of_generation() {
    let mut ring = Ring::new();
    ring.push(0);
    ring.next.position = FILE;
    ring.push(4096);
    assert_eq!(ring.sequences(), [1, 2]);
    // Skipping a whole generation is not allowed.
    ring.next.position = 3 * FILE;
    ring.push(4096);
    assert_eq!(ring.sequences(), [1, 2]);
}

#[test]
fn hole_above_durable_position_is_torn_tail() {
    // Three groups were in flight. The first was lost and the other two were written.
    let mut ring = Ring::new();
    for durable in [0, 4096, 4096 * 2, 4096 * 2, 4096 * 2] {
        ring.push(durable);
    }
    ring.lose(3);
    let chain = ring.decide();
    assert_eq!(chain.groups.len(), 2);
    assert_eq!((chain.ending, chain.discarded), (ChainEnding::Torn, 2));
    assert!(chain.gaps.is_empty());
}

#[test]
fn hole_below_durable_position_is_corruption_and_later_groups_are_kept() {
    let mut ring = Ring::new();
    for n in 0..6 {
        ring.push(n * 4096);
    }
    ring.lose(3);
    let chain = ring.decide();
    assert_eq!(ring.sequences(), [1, 2, 4, 5, 6]);
    assert_eq!(chain.ending, ChainEnding::Clean);
    let gap =
        Gap { after: 2, from: 2 * 4096, to: 3 * 4096, groups: Some(1), cause: GapCause::Damaged };
    assert_eq!(chain.gaps, [gap]);
}

#[test]
fn lost_groups_below_superblock_durable_position_are_reported() {
    let mut ring = Ring::new();
    ring.push(0);
    ring.push(4096);
    ring.lose(2);
    let start = ChainStart {
        anchor: ChainLink { position: 0, sequence: 1, prev_hash: 0 },
        durable: 2 * 4096,
        file_bytes: FILE,
        incarnation: 1,
    };
    let chain = build_chain(&start, &ring.scan, &BTreeSet::new());
    assert_eq!(chain.ending, ChainEnding::Lost);
    assert_eq!((chain.gaps[0].from, chain.gaps[0].to), (4096, 2 * 4096));
}

#[test]
fn abandoned_tail_is_discarded_after_next_incarnation() {
    let mut ring = Ring::new();
    ring.push(0);
    let fork = ring.next;
    ring.push(4096);
    ring.push(4096);
    ring.push(4096);
    // Group 2 is torn; 3 and 4 are intact. The broker restarts and writes at the fork.
    ring.scan.groups.retain(|group| group.header.sequence != 2);
    (ring.next, ring.incarnation) = (fork, 2);
    ring.push(4096);
    let chain = ring.decide();
    assert_eq!(chain.groups.len(), 2);
    assert_eq!(chain.groups[1].header.incarnation, 2);
    assert_eq!(chain.incarnation, 2);
    assert_eq!(chain.end, ring.next);
    // This also holds once the new groups reach the sequence numbers of the abandoned ones.
    ring.push(2 * 4096);
    assert_eq!(ring.decide().groups.len(), 3);
    assert!(ring.decide().groups[1..].iter().all(|it| it.header.incarnation == 2));
}

#[test]
fn abandoned_tail_stays_discarded_when_opening_group_is_lost() {
    let mut ring = Ring::new();
    ring.push(0);
    let fork = ring.next;
    ring.push(4096);
    let abandoned = ring.push(4096);
    ring.scan.groups.retain(|group| group.header.sequence != 2);
    (ring.next, ring.incarnation) = (fork, 2);
    let opened = ring.push(4096);
    ring.push(2 * 4096);
    ring.push(3 * 4096);
    ring.scan.groups.retain(|group| group.header != opened.header);
    let chain = ring.decide();
    assert!(!chain.groups.contains(&abandoned));
    assert_eq!(ring.sequences(), [1, 3, 4]);
    assert_eq!(chain.gaps.len(), 1);
}

#[test]
fn corrupt_extent_above_durable_position_ends_chain() {
    let mut ring = Ring::new();
    ring.push(0);
    ring.push(4096);
    ring.push(4096);
    let start = ChainStart {
        anchor: ChainLink { position: 0, sequence: 1, prev_hash: 0 },
        durable: 0,
        file_bytes: FILE,
        incarnation: 0,
    };
    let chain = build_chain(&start, &ring.scan, &BTreeSet::from([2]));
    assert_eq!((chain.groups.len(), chain.ending), (1, ChainEnding::Torn));
}

#[test]
fn broken_link_below_durable_position_is_discontinuity() {
    let mut ring = Ring::new();
    ring.push(0);
    ring.next.prev_hash ^= 1;
    ring.push(4096);
    ring.push(2 * 4096);
    let chain = ring.decide();
    assert_eq!(chain.gaps.len(), 1);
    assert_eq!(chain.gaps[0].cause, GapCause::Discontinuous);
    assert_eq!(chain.groups.len(), 3);
}

#[test]
fn newer_incarnation_wins_when_two_groups_continue_chain() {
    // The extents of group 3 were corrupt, so the next incarnation continued in the next
    // generation.
    let mut ring = Ring::new();
    for durable in [0, 4096, 4096 * 2] {
        ring.push(durable);
    }
    let discarded = ring.scan.groups[2];
    ring.next = ChainLink {
        position: FILE,
        sequence: discarded.header.sequence,
        prev_hash: discarded.header.prev_hash,
    };
    ring.incarnation = 2;
    for durable in [4096 * 2, FILE + 4096] {
        ring.push(durable);
    }
    let chain = ring.decide();
    let incarnations: Vec<_> = chain.groups.iter().map(|it| it.header.incarnation).collect();
    assert_eq!(incarnations, [1, 1, 2, 2]);
    assert!(chain.gaps.is_empty());
}
