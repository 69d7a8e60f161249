//! Raft consensus: a wrapper around the `raft` crate.
//!
//! This is a pure state machine. Messages, ticks and proposals go in and [`Effects`] come out; it
//! never blocks, reads a clock or does I/O. The caller must respect their order: `to_send` may be
//! sent immediately, but `to_send_after` only once the ballot and the entries are durable. No other
//! module refers to the `raft` crate.

mod message;
mod raft_storage;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use raft::eraftpb::{ConfChange, ConfChangeType, HardState};
use raft::{Config, ProgressState, RawNode, Ready, SnapshotStatus, StateRole};

pub(crate) use self::message::{Message, SnapshotOffer};
use self::raft_storage::RaftStorage;
use crate::members::MembershipChange;
use crate::raft_log::{Entry, Recovered};

/// Minimum election timeout in ticks. The actual timeout is randomized up to twice this value.
const ELECTION_TICKS: usize = 10;
/// The leader's heartbeat interval in ticks.
const HEARTBEAT_TICKS: usize = 2;
/// Maximum bytes of entries per message. A larger entry is sent in a message of its own.
const MESSAGE_BYTES: u64 = 128 << 10;
// Entries that hold records have a batch header, and a frame holds a limited number of entries.
const _: () =
    assert!(MESSAGE_BYTES as usize / protocol::batch::HEADER_BYTES < protocol::native::ENTRIES_MAX);
const IN_FLIGHT_MAX: usize = 64;
/// Ticks after which an unacknowledged snapshot is sent again.
const SNAPSHOT_TICKS: u32 = 100;

/// One node's Raft state machine.
pub(crate) struct Consensus {
    node: RawNode<RaftStorage>,
    storage: RaftStorage,
    /// Random state for election timeouts, so that a seed reproduces them.
    rng_state: u64,
    /// A `Ready` whose snapshot is not durable yet. Until it is, the `raft` crate must not be
    /// driven: it would read entries that the snapshot has replaced.
    pending_snapshot: Option<Ready>,
    /// For each follower that is being sent a snapshot, the ticks spent waiting so far.
    snapshots: BTreeMap<u64, u32>,
}

/// The actions that Raft requires of the caller; corresponds to a `Ready`.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// The number to pass to [`Consensus::persisted`] once these effects are durable.
    pub(crate) number: u64,
    /// Messages that may be sent immediately.
    pub(crate) to_send: Vec<Message>,
    /// The last index and term of a snapshot that replaces the whole log.
    pub(crate) installed: Option<(u64, u64)>,
    /// Term and vote, if they have changed.
    pub(crate) ballot: Option<(u64, u64)>,
    /// Entries to append, in order.
    pub(crate) entries: Vec<Entry>,
    /// The commit index.
    pub(crate) commit: u64,
    /// Messages that may be sent only after the snapshot, ballot and entries are durable.
    pub(crate) to_send_after: Vec<Message>,
    /// Committed entries to apply, in order.
    pub(crate) committed: Vec<Entry>,
}

/// A node's replication progress, as tracked by the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) disk: u64,
    pub(crate) voter: bool,
    /// The match index: the last entry known to be durable on that node.
    pub(crate) matched: u64,
}

impl Consensus {
    /// Restores Raft from durable state. `recovered` is `None` for a disk without a log, which
    /// waits for the leader's snapshot.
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
        let mut consensus = Self {
            node,
            storage,
            rng_state: seed,
            pending_snapshot: None,
            snapshots: BTreeMap::new(),
        };
        consensus.randomize_timeout();
        Ok(consensus)
    }

    /// Overrides each new election timeout with a seeded one, because the `raft` crate uses its own
    /// random source.
    fn randomize_timeout(&mut self) {
        if self.node.raft.election_elapsed == 0 {
            self.rng_state = self.rng_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mixed =
                (self.rng_state ^ (self.rng_state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            let ticks = ELECTION_TICKS + ((mixed ^ (mixed >> 31)) % ELECTION_TICKS as u64) as usize;
            self.node.raft.set_randomized_election_timeout(ticks);
        }
    }

    /// Processes a message from another node. Returns false if the message shows that this disk has
    /// lost entries that it had acknowledged; the node must then stop.
    pub(crate) fn step(&mut self, message: Message) -> bool {
        if message.to() != self.disk() || self.pending_snapshot.is_some() {
            tracing::debug!(
                ?message,
                "dropped a Raft message: wrong disk ID or snapshot install pending"
            );
            return true;
        }
        if message.is_beyond(self.node.raft.raft_log.last_index()) {
            return false;
        }
        // The `raft` crate only rejects stale messages and messages from removed nodes.
        let (term, commit) = (self.term(), self.commit());
        if let Err(error) = self.node.step(message.into_inner()) {
            tracing::debug!(%error, "ignored a Raft message");
        }
        debug_assert!(self.term() >= term, "the term must not decrease");
        debug_assert!(self.commit() >= commit, "the commit index must not decrease");
        debug_assert!(self.commit() <= self.last_index(), "the commit index is beyond the log");
        self.randomize_timeout();
        true
    }

    /// Advances the Raft clock by one tick.
    pub(crate) fn tick(&mut self) {
        if self.pending_snapshot.is_some() {
            return;
        }
        self.node.tick();
        self.randomize_timeout();
        self.repeat_snapshots();
    }

    /// Resends snapshots that were never acknowledged. Otherwise replication to that follower would
    /// stay paused.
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

    /// Starts an election without waiting for the election timeout. Used by a sole voter.
    pub(crate) fn campaign(&mut self) {
        // If campaigning is not possible yet, the election timeout will trigger it later.
        if let Err(error) = self.node.campaign() {
            tracing::debug!(%error, "cannot start an election yet");
        }
        self.randomize_timeout();
    }

    /// Proposes an entry. Returns its index and term, or `None` if this node is not the leader.
    pub(crate) fn propose(&mut self, data: Vec<u8>) -> Option<(u64, u64)> {
        // The `raft` crate would forward the proposal to the leader.
        if !self.is_leader() {
            return None;
        }
        self.node.propose(Vec::new(), data).ok()?;
        self.randomize_timeout();
        let raft = &self.node.raft;
        Some((raft.raft_log.last_index(), raft.term))
    }

    /// Proposes a membership change. Returns false if this node is not the leader or another change
    /// is pending.
    pub(crate) fn propose_change(&mut self, change: &MembershipChange) -> bool {
        if !self.is_leader() || self.node.raft.has_pending_conf() {
            return false;
        }
        self.node.propose_conf_change(change.encode(), library_change(change)).is_ok()
    }

    /// Applies a committed membership change and returns the new voters and learners.
    pub(crate) fn apply_change(
        &mut self,
        change: &MembershipChange,
    ) -> Option<(Vec<u64>, Vec<u64>)> {
        let state = self.node.apply_conf_change(&library_change(change)).ok()?;
        self.randomize_timeout();
        Some((state.voters, state.learners))
    }

    /// Starts a leadership transfer to another voter, which completes once that voter has caught
    /// up.
    pub(crate) fn transfer(&mut self, disk: u64) {
        self.node.transfer_leader(disk);
        self.randomize_timeout();
    }

    /// Returns the next effects, if any. Call repeatedly until it returns `None`.
    pub(crate) fn effects(&mut self) -> Option<Effects> {
        if self.pending_snapshot.is_some() || !self.node.has_ready() {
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
            self.pending_snapshot = Some(ready);
        } else {
            self.node.advance_append_async(ready);
        }
        Some(effects)
    }

    /// Reports that the effects with this number, and all earlier ones, are durable.
    pub(crate) fn persisted(&mut self, number: u64) {
        let Some(ready) = self.pending_snapshot.take() else {
            self.node.on_persist_ready(number);
            return self.randomize_timeout();
        };
        if ready.number() != number {
            // This is an earlier `Ready`; persisting the snapshot's `Ready` will cover it.
            self.pending_snapshot = Some(ready);
            return;
        }
        let index = ready.snapshot().get_metadata().index;
        self.node.advance_append_async(ready);
        self.node.on_persist_ready(number);
        self.node.advance_apply_to(index);
        self.randomize_timeout();
    }

    /// Reports that all entries up to `index` have been applied.
    pub(crate) fn applied(&mut self, index: u64) {
        debug_assert!(index <= self.commit(), "only committed entries may be applied");
        self.node.advance_apply_to(index);
    }

    /// Sets the snapshot that is sent to lagging followers, and compacts the in-memory log up to
    /// `compact_to`.
    pub(crate) fn offer_snapshot(
        &mut self,
        (index, term): (u64, u64),
        (voters, learners): (&[u64], &[u64]),
        compact_to: u64,
    ) {
        debug_assert!(index <= self.commit(), "a snapshot may contain only committed entries");
        debug_assert!(compact_to <= index, "only entries in the snapshot may be compacted");
        self.storage.offer((index, term), voters, learners);
        self.storage.compact(compact_to);
    }

    /// Whether a follower needs a newer snapshot than the current one. Clears the flag.
    pub(crate) fn take_snapshot_wanted(&mut self) -> bool {
        self.storage.take_wanted()
    }

    /// This node's Raft ID, which is its disk ID.
    pub(crate) fn disk(&self) -> u64 {
        self.node.raft.id
    }

    /// Whether this node is the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// The current leader's disk ID, if known.
    pub(crate) fn leader(&self) -> Option<u64> {
        Some(self.node.raft.leader_id).filter(|id| *id != 0)
    }

    /// The current term.
    pub(crate) fn term(&self) -> u64 {
        self.node.raft.term
    }

    /// The commit index.
    pub(crate) fn commit(&self) -> u64 {
        self.node.raft.raft_log.committed
    }

    /// The index of the last entry, whether committed or not.
    pub(crate) fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// The replication progress of each node. Meaningful only on the leader.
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

fn library_change(change: &MembershipChange) -> ConfChange {
    let (kind, disk) = match change {
        MembershipChange::AddLearner { disk, .. } => (ConfChangeType::AddLearnerNode, disk),
        // `AddNode` is a no-op for an existing voter; the new address travels in the entry's
        // context.
        MembershipChange::Promote { disk } | MembershipChange::Move { disk, .. } => {
            (ConfChangeType::AddNode, disk)
        }
        MembershipChange::Remove { disk } => (ConfChangeType::RemoveNode, disk),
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
