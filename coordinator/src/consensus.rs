//! Agreement on one log: Raft, as the `raft` crate has it, behind a face of our own.
//!
//! Pure: messages, ticks and requests go in, [`Effects`] come out, and nothing here waits, reads a clock or touches a disk.
//! The caller carries the effects out in the order that they state: what is `to_send` may go at once, what is
//! `to_send_after` only when ballot and entries are on disk. Nobody outside this module names the library.

mod message;
mod raft_storage;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use raft::eraftpb::{ConfChange, ConfChangeType, HardState};
use raft::{Config, ProgressState, RawNode, Ready, SnapshotStatus, StateRole};

pub(crate) use self::message::{Message, Offer};
use self::raft_storage::RaftStorage;
use crate::members::Change;
use crate::raft_log::{Entry, Recovered};

/// Ticks without a word from the leader after which a member stands for election, at the least; twice as many at most.
const ELECTION_TICKS: usize = 10;
/// Ticks between two words of the leader.
const HEARTBEAT_TICKS: usize = 2;
/// Entries of one message, in bytes; a single larger one goes alone.
const MESSAGE_BYTES: u64 = 1 << 20;
const IN_FLIGHT_MAX: usize = 64;
/// Ticks after which a snapshot that nobody has confirmed is offered again.
const SNAPSHOT_TICKS: u32 = 100;

/// A member's part in the agreement.
pub(crate) struct Consensus {
    node: RawNode<RaftStorage>,
    storage: RaftStorage,
    /// Draws election timeouts, so that a seed repeats them.
    dice: u64,
    /// A snapshot that is not on disk yet. Until it is, the library must not be asked anything: it would look for the
    /// entries that the snapshot has replaced.
    held: Option<Ready>,
    /// For how many ticks a member was waited for that is being sent a snapshot.
    snapshots: BTreeMap<u64, u32>,
}

/// What must happen next.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// To be handed to [`Consensus::persisted`].
    pub(crate) number: u64,
    /// May leave at once.
    pub(crate) to_send: Vec<Message>,
    /// A snapshot that takes the place of everything before, by its last entry's index and term.
    pub(crate) installed: Option<(u64, u64)>,
    /// Term and vote, if they have changed.
    pub(crate) ballot: Option<(u64, u64)>,
    /// To be written, in order.
    pub(crate) entries: Vec<Entry>,
    /// Up to where the log is committed.
    pub(crate) commit: u64,
    /// May leave only when everything above is on disk.
    pub(crate) to_send_after: Vec<Message>,
    /// To be applied, in order.
    pub(crate) committed: Vec<Entry>,
}

/// How far a member is, as the leader knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) disk: u64,
    pub(crate) voter: bool,
    /// Up to where its disk has the log.
    pub(crate) matched: u64,
}

impl Consensus {
    /// Goes on from what a disk says; `None` for a disk that has no log yet, and waits to be given one.
    pub(crate) fn new(
        disk: u64,
        (term, vote): (u64, u64),
        recovered: Option<&Recovered>,
        seed: u64,
    ) -> Result<Self, raft::Error> {
        let storage = RaftStorage::new(recovered);
        let commit = recovered.map_or(0, |it| it.commit);
        storage.set_hard_state(HardState { term, vote, commit, ..HardState::default() });
        let config = Config {
            id: disk,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied: recovered.map_or(0, |it| it.snapshot.index),
            max_size_per_msg: MESSAGE_BYTES,
            max_inflight_msgs: IN_FLIGHT_MAX,
            check_quorum: true,
            pre_vote: true,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, storage.clone(), &logger)?;
        let mut consensus =
            Self { node, storage, dice: seed, held: None, snapshots: BTreeMap::new() };
        consensus.draw_timeout();
        Ok(consensus)
    }

    /// The library draws election timeouts by itself, and not from our seed: overwritten whenever one begins.
    fn draw_timeout(&mut self) {
        if self.node.raft.election_elapsed == 0 {
            self.dice = self.dice.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mixed = (self.dice ^ (self.dice >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            let ticks = ELECTION_TICKS + ((mixed ^ (mixed >> 31)) % ELECTION_TICKS as u64) as usize;
            self.node.raft.set_randomized_election_timeout(ticks);
        }
    }

    /// Takes in a message from another member. False if its sender knows of entries that were on this disk and are not
    /// there: then it must not go on.
    pub(crate) fn step(&mut self, message: Message) -> bool {
        if message.to() != self.disk() || self.held.is_some() {
            tracing::debug!(?message, "a message for another disk, or too early");
            return true;
        }
        if message.is_beyond(self.node.raft.raft_log.last_index()) {
            return false;
        }
        // What the library refuses is from a member that is none any more, or older than what is known.
        if let Err(error) = self.node.step(message.into_inner()) {
            tracing::debug!(%error, "a message is ignored");
        }
        self.draw_timeout();
        true
    }

    /// Time passes.
    pub(crate) fn tick(&mut self) {
        if self.held.is_some() {
            return;
        }
        self.node.tick();
        self.draw_timeout();
        self.repeat_snapshots();
    }

    /// A snapshot that never arrived is offered again: nothing else would be sent to that member.
    fn repeat_snapshots(&mut self) {
        let waiting: Vec<u64> = match self.node.raft.state {
            StateRole::Leader => {
                let all = self.node.raft.prs().iter();
                all.filter(|(_, it)| it.state == ProgressState::Snapshot)
                    .map(|(id, _)| *id)
                    .collect()
            }
            StateRole::Follower | StateRole::Candidate | StateRole::PreCandidate => Vec::new(),
        };
        self.snapshots.retain(|disk, _| waiting.contains(disk));
        for disk in waiting {
            let ticks = self.snapshots.entry(disk).or_default();
            *ticks += 1;
            if *ticks >= SNAPSHOT_TICKS {
                self.snapshots.remove(&disk);
                self.node.report_snapshot(disk, SnapshotStatus::Failure);
            }
        }
    }

    /// Stands for election without waiting for anybody's silence: for a member that is the only one.
    pub(crate) fn campaign(&mut self) {
        // Where that is not possible yet, the clock will have it.
        if let Err(error) = self.node.campaign() {
            tracing::debug!(%error, "no election yet");
        }
        self.draw_timeout();
    }

    /// Appends a decision; its index and term, or `None` if this member does not lead.
    pub(crate) fn propose(&mut self, data: Vec<u8>) -> Option<(u64, u64)> {
        // The library would hand it on to the leader.
        if !self.leads() {
            return None;
        }
        self.node.propose(Vec::new(), data).ok()?;
        self.draw_timeout();
        let raft = &self.node.raft;
        Some((raft.raft_log.last_index(), raft.term))
    }

    /// Proposes a change of members, if this member leads and no other change is under way.
    pub(crate) fn propose_change(&mut self, change: &Change) -> bool {
        if !self.leads() || self.node.raft.has_pending_conf() {
            return false;
        }
        self.node.propose_conf_change(change.encode(), library_change(change)).is_ok()
    }

    /// Puts a committed change of members into effect; who votes and who listens from now on.
    pub(crate) fn apply_change(&mut self, change: &Change) -> Option<(Vec<u64>, Vec<u64>)> {
        let state = self.node.apply_conf_change(&library_change(change)).ok()?;
        self.draw_timeout();
        Some((state.voters, state.learners))
    }

    /// Hands leadership to another voter, as far as it is ready.
    pub(crate) fn transfer(&mut self, disk: u64) {
        self.node.transfer_leader(disk);
        self.draw_timeout();
    }

    /// What must happen next, if anything; to be asked again until nothing must.
    pub(crate) fn effects(&mut self) -> Option<Effects> {
        if self.held.is_some() || !self.node.has_ready() {
            return None;
        }
        let mut ready = self.node.ready();
        let snapshot = ready.snapshot().get_metadata();
        let installed = (snapshot.index > 0).then_some((snapshot.index, snapshot.term));
        if installed.is_some() {
            self.storage.install(snapshot);
        }
        let entries = ready.take_entries();
        self.storage.append(&entries);
        let effects = Effects {
            number: ready.number(),
            to_send: ready.take_messages().into_iter().map(Message::new).collect(),
            installed,
            ballot: ready.hs().map(|it| (it.term, it.vote)),
            entries: entries.into_iter().map(from_library).collect(),
            commit: self.node.raft.raft_log.committed,
            to_send_after: ready.take_persisted_messages().into_iter().map(Message::new).collect(),
            committed: ready.take_committed_entries().into_iter().map(from_library).collect(),
        };
        if installed.is_some() {
            self.held = Some(ready);
        } else {
            self.node.advance_append_async(ready);
        }
        Some(effects)
    }

    /// The effects of this number, and all before it, are on disk.
    pub(crate) fn persisted(&mut self, number: u64) {
        let Some(ready) = self.held.take() else {
            self.node.on_persist_ready(number);
            return self.draw_timeout();
        };
        if ready.number() != number {
            // An earlier one: the snapshot's will speak for it.
            self.held = Some(ready);
            return;
        }
        let index = ready.snapshot().get_metadata().index;
        self.node.advance_append_async(ready);
        self.node.on_persist_ready(number);
        self.node.advance_apply_to(index);
        self.draw_timeout();
    }

    /// Everything up to `index` has been applied.
    pub(crate) fn applied(&mut self, index: u64) {
        self.node.advance_apply_to(index);
    }

    /// Offers this snapshot from now on to members that are far behind, and forgets entries up to `forget`.
    pub(crate) fn offer_snapshot(
        &mut self,
        (index, term): (u64, u64),
        (voters, learners): (&[u64], &[u64]),
        forget: u64,
    ) {
        self.storage.offer((index, term), voters, learners);
        self.storage.forget(forget);
    }

    /// Whether a member needs a newer snapshot than is there. Told once.
    pub(crate) fn take_snapshot_wanted(&mut self) -> bool {
        self.storage.take_wanted()
    }

    /// The id under which this member is known.
    pub(crate) fn disk(&self) -> u64 {
        self.node.raft.id
    }

    /// Whether this member leads.
    pub(crate) fn leads(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Who leads, as far as this member knows.
    pub(crate) fn leader(&self) -> Option<u64> {
        Some(self.node.raft.leader_id).filter(|id| *id != 0)
    }

    /// The newest term it has seen.
    pub(crate) fn term(&self) -> u64 {
        self.node.raft.term
    }

    /// Up to where the log is committed.
    pub(crate) fn commit(&self) -> u64 {
        self.node.raft.raft_log.committed
    }

    /// The last entry there is, committed or not.
    pub(crate) fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// How far each member is; only the leader knows.
    pub(crate) fn progress(&self) -> Vec<Progress> {
        let voters = self.node.raft.prs().conf().voters();
        let progress = |(disk, it): (&u64, &raft::Progress)| Progress {
            disk: *disk,
            voter: voters.contains(*disk),
            matched: it.matched,
        };
        let mut all: Vec<Progress> = self.node.raft.prs().iter().map(progress).collect();
        all.sort_unstable_by_key(|it| it.disk);
        all
    }
}

fn library_change(change: &Change) -> ConfChange {
    let (kind, disk) = match change {
        Change::Listen { disk, .. } => (ConfChangeType::AddLearnerNode, disk),
        // Who votes already goes on: what is new stands beside it.
        Change::Vote { disk } | Change::Move { disk, .. } => (ConfChangeType::AddNode, disk),
        Change::Remove { disk } => (ConfChangeType::RemoveNode, disk),
    };
    let mut library = ConfChange::default();
    library.set_change_type(kind);
    library.node_id = *disk;
    library
}

fn from_library(entry: raft::eraftpb::Entry) -> Entry {
    Entry {
        index: entry.index,
        term: entry.term,
        kind: entry.get_entry_type() as u8,
        data: entry.data,
        context: entry.context,
    }
}
