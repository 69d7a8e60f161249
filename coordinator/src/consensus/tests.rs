//! Runs Raft nodes in one process with delayed, lost, duplicated and reordered effects, and checks
//! that they never commit conflicting entries.

use std::collections::{BTreeMap, BTreeSet};

use protocol::Offset;
use protocol::native::{Encoder, Frame};

use super::*;
use crate::members::Members;
use crate::snapshot::Snapshot;

fn founded(members: &[u64]) -> Recovered {
    let members = Members { voters: members.to_vec(), ..Members::default() };
    let snapshot = Snapshot { index: 1, term: 1, members, version: Offset::ZERO, records: vec![] };
    Recovered { snapshot, entries: vec![], commit: 1 }
}

fn member(disk: u64, all: &[u64], seed: u64) -> Consensus {
    Consensus::new(disk, (1, 0), Some(&founded(all)), seed).unwrap()
}

/// V8: a vote response may be sent only after the matching ballot is durable.
#[test]
fn a_vote_waits_for_the_ballot() {
    let (mut candidate, mut voter) = (member(1, &[1, 2, 3], 1), member(2, &[1, 2, 3], 2));
    let mut votes = BTreeSet::new();
    for _ in 0..100 {
        candidate.tick();
        let mut letters = Vec::new();
        while let Some(effects) = candidate.effects() {
            candidate.persisted(effects.number);
            letters.extend(effects.to_send.into_iter().chain(effects.to_send_after));
        }
        for letter in letters.into_iter().filter(|it| it.to() == 2) {
            assert!(voter.step(letter));
        }
        while let Some(effects) = voter.effects() {
            assert!(effects.to_send.is_empty(), "a non-leader must persist before sending");
            if let Some((term, vote)) = effects.ballot
                && vote == 1
            {
                votes.insert(term);
                assert_eq!(term, voter.term());
                assert!(!effects.to_send_after.is_empty(), "the vote must wait for its ballot");
            }
            voter.persisted(effects.number);
            for letter in effects.to_send_after {
                candidate.step(letter);
            }
        }
    }
    assert!(!votes.is_empty() && candidate.leads(), "{votes:?}");
}

#[test]
fn messages_survive_their_frames() {
    let mut one = member(1, &[1], 1);
    let mut two = member(2, &[1, 2], 2);
    let mut seen = 0;
    for round in 0..60_u64 {
        one.tick();
        two.tick();
        one.propose(round.to_be_bytes().to_vec());
        for consensus in [&mut one, &mut two] {
            while let Some(effects) = consensus.effects() {
                consensus.persisted(effects.number);
                for message in effects.to_send.into_iter().chain(effects.to_send_after) {
                    let mut encoder = Encoder::new();
                    let head = message.encode(&mut encoder).unwrap().to_vec();
                    let bytes = [&head[..], &message.payload().concat()].concat();
                    let read = Message::read(&Frame::parse(&bytes).unwrap()).unwrap();
                    assert_eq!(read, Some(message));
                    seen += 1;
                }
            }
        }
    }
    assert!(seen > 3, "{seen}");
}

/// A pending disk write or an undelivered message.
enum Flying {
    Written { member: usize, number: u64, after: Vec<Message> },
    Message(Message),
}

struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % sides as u64) as usize
    }
}

/// Runs three or five nodes for `steps` random steps and returns the number of committed entries.
fn disorder(seed: u64, steps: usize) -> usize {
    let mut dice = Dice(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let disks: Vec<u64> = (1..=if dice.roll(2) == 0 { 3 } else { 5 }).collect();
    let mut members: Vec<Consensus> =
        disks.iter().map(|disk| member(*disk, &disks, seed ^ disk)).collect();
    let mut flying: Vec<Flying> = Vec::new();
    let mut committed: BTreeMap<u64, Entry> = BTreeMap::new();
    let mut leaders: BTreeMap<u64, u64> = BTreeMap::new();
    let mut written_of: Vec<u64> = vec![0; disks.len()];
    for step in 0..steps {
        let at = dice.roll(members.len());
        match dice.roll(80) {
            0 => members[at].tick(),
            1..4 => drop(members[at].propose(step.to_be_bytes().to_vec())),
            _ if !flying.is_empty() => {
                let chosen = dice.roll(flying.len());
                match flying.swap_remove(chosen) {
                    // A node's writes complete in order.
                    Flying::Written { member, number, after }
                        if number == written_of[member] + 1 =>
                    {
                        written_of[member] = number;
                        members[member].persisted(number);
                        flying.extend(after.into_iter().map(Flying::Message));
                    }
                    early @ Flying::Written { .. } => flying.push(early),
                    Flying::Message(message) => {
                        let to = usize::try_from(message.to() - 1).unwrap();
                        match dice.roll(12) {
                            0 => {}
                            1 => {
                                assert!(members[to].step(message.clone()));
                                flying.push(Flying::Message(message));
                            }
                            _ => assert!(members[to].step(message)),
                        }
                    }
                }
            }
            _ => {}
        }
        for (place, member) in members.iter_mut().enumerate() {
            while let Some(effects) = member.effects() {
                flying.extend(effects.to_send.into_iter().map(Flying::Message));
                let (number, after) = (effects.number, effects.to_send_after);
                flying.push(Flying::Written { member: place, number, after });
                for entry in effects.committed {
                    member.applied(entry.index);
                    let known = committed.entry(entry.index).or_insert_with(|| entry.clone());
                    assert_eq!(*known, entry, "seed {seed}, step {step}");
                }
            }
            if member.leads() {
                let first = *leaders.entry(member.term()).or_insert(member.disk());
                assert_eq!(first, member.disk(), "seed {seed}: two leaders of {}", member.term());
            }
        }
    }
    committed.len()
}

#[test]
fn nothing_is_committed_twice_differently() {
    let committed: usize = (0..200).map(|seed| disorder(seed, 10_000)).sum();
    assert!(committed > 5_000, "{committed}");
    assert_eq!(disorder(7, 10_000), disorder(7, 10_000), "a seed must be deterministic");
}
