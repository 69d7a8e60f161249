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
fn vote_is_sent_only_after_the_ballot_is_persisted() {
    let (mut candidate, mut voter) = (member(1, &[1, 2, 3], 1), member(2, &[1, 2, 3], 2));
    let mut votes = BTreeSet::new();
    for _ in 0..100 {
        candidate.tick();
        let mut messages = Vec::new();
        while let Some(effects) = candidate.effects() {
            candidate.persisted(effects.number);
            messages.extend(effects.to_send.into_iter().chain(effects.to_send_after));
        }
        for message in messages.into_iter().filter(|it| it.to() == 2) {
            assert!(voter.step(message));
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
            for message in effects.to_send_after {
                candidate.step(message);
            }
        }
    }
    assert!(!votes.is_empty() && candidate.is_leader(), "{votes:?}");
}

#[test]
fn messages_round_trip_through_frames() {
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
enum InFlight {
    Written { member: usize, number: u64, after: Vec<Message> },
    Message(Message),
}

struct Rng(u64);

impl Rng {
    fn roll(&mut self, sides: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % sides as u64) as usize
    }
}

/// Runs three or five nodes for `steps` random steps and returns the number of committed entries.
fn run_random_schedule(seed: u64, steps: usize) -> usize {
    let mut rng = Rng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let disks: Vec<u64> = (1..=if rng.roll(2) == 0 { 3 } else { 5 }).collect();
    let mut members: Vec<Consensus> =
        disks.iter().map(|disk| member(*disk, &disks, seed ^ disk)).collect();
    let mut in_flight: Vec<InFlight> = Vec::new();
    let mut committed: BTreeMap<u64, Entry> = BTreeMap::new();
    let mut leaders: BTreeMap<u64, u64> = BTreeMap::new();
    let mut written_of: Vec<u64> = vec![0; disks.len()];
    for step in 0..steps {
        let at = rng.roll(members.len());
        match rng.roll(80) {
            0 => members[at].tick(),
            1..4 => drop(members[at].propose(step.to_be_bytes().to_vec())),
            _ if !in_flight.is_empty() => {
                let chosen = rng.roll(in_flight.len());
                match in_flight.swap_remove(chosen) {
                    // A node's writes complete in order.
                    InFlight::Written { member, number, after }
                        if number == written_of[member] + 1 =>
                    {
                        written_of[member] = number;
                        members[member].persisted(number);
                        in_flight.extend(after.into_iter().map(InFlight::Message));
                    }
                    early @ InFlight::Written { .. } => in_flight.push(early),
                    InFlight::Message(message) => {
                        let to = usize::try_from(message.to() - 1).unwrap();
                        match rng.roll(12) {
                            0 => {}
                            1 => {
                                assert!(members[to].step(message.clone()));
                                in_flight.push(InFlight::Message(message));
                            }
                            _ => assert!(members[to].step(message)),
                        }
                    }
                }
            }
            _ => {}
        }
        for (index, member) in members.iter_mut().enumerate() {
            while let Some(effects) = member.effects() {
                in_flight.extend(effects.to_send.into_iter().map(InFlight::Message));
                let (number, after) = (effects.number, effects.to_send_after);
                in_flight.push(InFlight::Written { member: index, number, after });
                for entry in effects.committed {
                    member.applied(entry.index);
                    let known = committed.entry(entry.index).or_insert_with(|| entry.clone());
                    assert_eq!(*known, entry, "seed {seed}, step {step}");
                }
            }
            if member.is_leader() {
                let first = *leaders.entry(member.term()).or_insert(member.disk());
                assert_eq!(first, member.disk(), "seed {seed}: two leaders of {}", member.term());
            }
        }
    }
    committed.len()
}

#[test]
fn committed_entries_never_conflict() {
    let committed: usize = (0..200).map(|seed| run_random_schedule(seed, 10_000)).sum();
    assert!(committed > 5_000, "{committed}");
    assert_eq!(
        run_random_schedule(7, 10_000),
        run_random_schedule(7, 10_000),
        "a seed must be deterministic"
    );
}
