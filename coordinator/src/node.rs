//! A running Raft node: executes the effects of `Consensus` in the required order.
//!
//! ```text
//! messages, ticks, requests ─▶ Consensus ─▶ Effects ─┬─▶ sent at once
//!                                ▲                 ├─▶ applied: State
//!                                │ persisted       └─▶ jobs ─▶ ballot, raft_log ─▶ sent after
//!                                └────────────────────────────────────┘
//! ```
//! Only the disk jobs are asynchronous, so a leader keeps sending heartbeats while its disk is
//! slow. If its disk stalls, it transfers the leadership.

mod liveness;
mod snapshots;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use runtime::sync::{Gate, Notify};
use runtime::{Nanos, TaskClass, World};
use storage::Store;

use crate::config::Quorum;
use crate::consensus::{Consensus, Effects, Message};
use crate::data_dir::OpenedDirectory;
use crate::fetch::FetchedSnapshot;
use crate::known_quorum::KnownQuorum;
use crate::links::Links;
use crate::members::{Member, MembershipChange, QuorumRequests, Step, next_step};
use crate::persist::Job;
use crate::raft_log::{Entry, LogRecord, RaftLog};
use crate::snapshot::Snapshots;
use crate::state::State;

/// Ticks without contact after which a node counts as dead, and another disk may take over its
/// coordinator ID.
const LIVENESS_TICKS: u32 = 30;
/// The time after which an unfinished write makes the disk count as stalled, as on a broker.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// A running Raft node.
pub(crate) struct Node {
    pub(crate) world: World,
    /// Closing this gate stops all of the node's tasks.
    pub(crate) gate: Gate,
    pub(crate) links: Rc<Links>,
    pub(crate) snapshots: Snapshots,
    pub(crate) state: RefCell<State>,
    pub(crate) consensus: RefCell<Consensus>,
    /// Notified when entries are applied or the leader changes.
    pub(crate) state_changed: Notify,
    pub(crate) requests: RefCell<QuorumRequests>,
    /// The most recently fetched snapshot.
    pub(crate) fetched: RefCell<Option<FetchedSnapshot>>,
    /// Whether a snapshot fetch is in progress.
    pub(crate) fetching: Cell<bool>,
    pub(crate) raft_log: RaftLog,
    pub(crate) known_quorum: KnownQuorum,
    /// The contents of the quorum file, including any queued write.
    known: RefCell<Quorum>,
    pub(crate) jobs: RefCell<VecDeque<Job>>,
    pub(crate) new_job: Notify,
    /// When the running job began.
    pub(crate) job_started_at: Cell<Option<Nanos>>,
    /// The log directory. `formats` is the format level in its manifest, including any queued
    /// write.
    pub(crate) log_dir: PathBuf,
    formats: Cell<i16>,
    /// The time of the last message from each disk.
    last_contact: RefCell<BTreeMap<u64, Nanos>>,
    started_at: Nanos,
    /// Set when a membership change has been applied but no later entry records its commit yet.
    membership_changed: Cell<bool>,
    /// Until this time, no further leadership transfer is started for a membership change.
    next_transfer_at: Cell<Nanos>,
    /// The proposal that the controller is waiting for.
    pub(crate) awaited: Cell<Option<PendingProposal>>,
    tick: Duration,
    snapshot_entries: u64,
    /// The last index of the most recently started snapshot.
    snapshot_at: Cell<u64>,
    failure: RefCell<Option<Failure>>,
    failed: Notify,
}

/// A fatal error of a Raft node.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Failure {
    /// The disk lost its last entries in a way that recovery cannot distinguish from a power cut
    /// before they were written.
    #[error("the disk has lost Raft entries that this coordinator had acknowledged")]
    LostEntries,
    /// The quorum was recovered without this coordinator, so its log is from an abandoned history.
    #[error("the quorum was recovered from another coordinator or from a backup")]
    Superseded,
    /// Any error that starting over with a new disk ID would not fix.
    #[error("{0}")]
    Other(String),
}

/// A proposed entry that the controller is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PendingProposal {
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// `Some(true)` once the entry is applied, or `Some(false)` if another entry replaced it.
    pub(crate) outcome: Option<bool>,
}

impl Node {
    /// Starts the node from the state recovered from disk.
    pub(crate) fn start(
        world: &World,
        (gate, links): (&Gate, &Rc<Links>),
        opened: OpenedDirectory,
        (tick, snapshot_entries): (Duration, u64),
    ) -> Result<Rc<Self>, String> {
        let OpenedDirectory {
            ballots,
            ballot,
            store,
            raft_log,
            snapshots,
            recovered,
            data_dir,
            known_quorum,
        } = opened;
        let vote = (ballot.term, ballot.vote);
        let consensus = Consensus::new(ballot.disk, vote, recovered.as_ref(), world.random());
        let consensus = consensus.map_err(|error| error.to_string())?;
        let state = match recovered {
            Some(recovered) => State::restore(recovered.snapshot),
            None => Ok(State::default()),
        };
        let state = state.map_err(|error| error.to_string())?;
        let node = Rc::new(Self {
            world: world.clone(),
            gate: gate.clone(),
            links: Rc::clone(links),
            snapshots,
            snapshot_at: Cell::new(state.last_applied.0),
            state: RefCell::new(state),
            consensus: RefCell::new(consensus),
            state_changed: Notify::new(),
            requests: RefCell::default(),
            fetched: RefCell::default(),
            fetching: Cell::new(false),
            raft_log,
            known_quorum,
            known: RefCell::default(),
            jobs: RefCell::default(),
            new_job: Notify::new(),
            job_started_at: Cell::new(None),
            log_dir: data_dir.path().to_owned(),
            formats: Cell::new(data_dir.manifest.formats),
            last_contact: RefCell::default(),
            started_at: world.now(),
            membership_changed: Cell::new(false),
            next_transfer_at: Cell::new(world.now()),
            awaited: Cell::new(None),
            tick,
            snapshot_entries,
            failure: RefCell::default(),
            failed: Notify::new(),
        });
        node.check_generation();
        node.record_format_level();
        node.update_links();
        let writer = Rc::clone(&node);
        world.spawn(TaskClass::Serve, async move {
            let Ok(_pass) = writer.gate.enter() else { return };
            or(writer.gate.closing(), writer.persist_all(ballots, ballot)).await;
            // Keep the directory locked until all writes have finished.
            drop(data_dir);
        });
        world.spawn(TaskClass::Serve, Rc::clone(&node).run_clock(store));
        world.spawn(TaskClass::Serve, Rc::clone(&node).watch_quorum());
        // Apply committed entries first: Raft does not campaign while a membership change is
        // unapplied.
        node.process_effects();
        if node.state.borrow().members.voters == [node.consensus.borrow().disk()] {
            node.consensus.borrow_mut().campaign();
            node.process_effects();
        }
        Ok(node)
    }

    /// Stops the node because of a disk failure or an invalid committed entry.
    pub(crate) fn fail(&self, why: impl std::fmt::Display) {
        self.end(Failure::Other(why.to_string()));
    }

    fn end(&self, failure: Failure) {
        tracing::error!("the coordinator cannot continue: {failure}");
        self.failure.borrow_mut().get_or_insert(failure);
        self.failed.notify_all();
    }

    /// Updates the recovery generation that this node reports. Stops the node and returns false if
    /// a peer has reported a later generation than that of this node's metadata.
    pub(crate) fn check_generation(&self) -> bool {
        let (me, state) = (&self.links.me, self.state.borrow());
        let newest = me.newest_generation.get();
        // A node without a log has no history that could conflict with the newest generation.
        let own = match state.last_applied.0 {
            0 => newest,
            _ => metadata::recovery::generation(state.image.version().get()),
        };
        me.generation.set(own);
        if own < newest && self.failure.borrow().is_none() {
            self.end(Failure::Superseded);
        }
        own >= newest
    }

    /// Waits until the node fails and returns the reason.
    pub(crate) async fn failed(&self) -> Failure {
        loop {
            let failed = self.failed.notified();
            if let Some(failure) = &*self.failure.borrow() {
                return failure.clone();
            }
            failed.await;
        }
    }

    async fn run_clock(self: Rc<Self>, store: Store) {
        let Ok(_pass) = self.gate.enter() else { return };
        let mut ticks = 0_u32;
        let mut down_warnings = BTreeMap::new();
        while !self.gate.is_closing() && self.failure.borrow().is_none() {
            or(self.world.sleep(self.tick), self.gate.closing()).await;
            if !self.check_generation() {
                return;
            }
            self.consensus.borrow_mut().tick();
            self.process_effects();
            self.forget_former_addresses();
            self.advance_membership();
            self.transfer_if_stalled();
            self.log_peer_outages(&mut down_warnings);
            ticks = ticks.wrapping_add(1);
            if ticks.is_multiple_of(LIVENESS_TICKS)
                && let Err(error) = store.tick(self.world.wall_ms()).await
            {
                self.fail(error);
            }
        }
    }

    /// Records contact from a disk.
    pub(crate) fn record_contact(&self, disk: u64) {
        self.last_contact.borrow_mut().insert(disk, self.world.now());
    }

    fn is_alive(&self, disk: u64) -> bool {
        let last_contact = self.last_contact.borrow();
        let timeout = self.tick * LIVENESS_TICKS;
        disk == self.consensus.borrow().disk()
            || last_contact.get(&disk).is_some_and(|at| self.world.now().since(*at) < timeout)
    }

    /// Handles a Raft message from another node.
    pub(crate) fn receive(self: &Rc<Self>, message: Message) {
        self.record_contact(message.from());
        match message.offer() {
            // Fetch the snapshot's data before passing the message to Raft.
            Some(offer) if offer.index > self.consensus.borrow().commit() => {
                self.fetch(offer, message);
            }
            Some(_) | None => self.step(message),
        }
    }

    /// Passes a message to Raft and executes the resulting effects.
    pub(crate) fn step(&self, message: Message) {
        if !self.check_generation() {
            return;
        }
        if self.consensus.borrow_mut().step(message) {
            self.process_effects();
        } else {
            self.end(Failure::LostEntries);
        }
    }

    /// Executes all pending Raft effects.
    pub(crate) fn process_effects(&self) {
        loop {
            let Some(effects) = self.consensus.borrow_mut().effects() else { break };
            self.execute(effects);
            if self.membership_changed.take() {
                // Each entry persists the commit index that precedes it. Without one more entry, a
                // power cut could make all nodes lose the commit of the membership change and wait
                // for a removed voter.
                let confirmed = self.consensus.borrow_mut().propose(Vec::new());
                tracing::debug!(
                    ?confirmed,
                    "proposed an entry to persist the membership change's commit"
                );
            }
        }
        if !self.consensus.borrow().is_leader() {
            // An operator can request the opposite from the next controller. If this node led
            // again with its old requests, it would undo that change.
            let mut requests = self.requests.borrow_mut();
            requests.invited.clear();
            requests.leaving.clear();
        }
        if self.consensus.borrow_mut().take_snapshot_wanted() || self.is_snapshot_due() {
            self.begin_snapshot();
        }
        self.state_changed.notify_all();
    }

    fn execute(&self, effects: Effects) {
        tracing::trace!(member = self.consensus.borrow().disk(), ?effects);
        for message in &effects.to_send {
            self.links.send(message);
        }
        let installed = effects.installed.map(|at| self.install(at));
        let last = effects.committed.last().map(|entry| entry.index);
        for entry in effects.committed {
            if let Err(error) = self.apply(&entry) {
                return self.fail(error);
            }
        }
        if let Some(last) = last {
            self.consensus.borrow_mut().applied(last);
        }
        // Raise the manifest's format level before writing anything that requires it.
        self.record_format_level();
        let commit = effects.commit;
        let lines = effects.entries.into_iter().map(|entry| LogRecord::Entry { entry, commit });
        self.jobs.borrow_mut().push_back(Job::Effects {
            number: effects.number,
            ballot: effects.ballot,
            installed: installed.flatten(),
            lines: lines.collect(),
            after: effects.to_send_after,
        });
        self.new_job.notify_one();
    }

    /// Replaces the state with the snapshot that Raft has accepted.
    fn install(&self, at: (u64, u64)) -> Option<FetchedSnapshot> {
        let fetched = self.fetched.take().filter(|it| (it.snapshot.index, it.snapshot.term) == at);
        let Some(fetched) = fetched else {
            self.fail(format!(
                "the snapshot of entry {} was accepted before its data was fetched",
                at.0
            ));
            return None;
        };
        match State::restore(fetched.snapshot.clone()) {
            Ok(state) => {
                tracing::info!(index = at.0, version = %state.image.version(), "installed a snapshot");
                *self.state.borrow_mut() = state;
                self.snapshot_at.set(at.0);
                self.update_links();
                Some(fetched)
            }
            Err(error) => {
                self.fail(error);
                None
            }
        }
    }

    fn apply(&self, entry: &Entry) -> Result<(), String> {
        debug_assert!(
            entry.index > self.state.borrow().last_applied.0,
            "entries must be applied in order, and only once"
        );
        if let Some(mut awaited) = self.awaited.get()
            && awaited.index == entry.index
        {
            awaited.outcome = Some(awaited.term == entry.term);
            self.awaited.set(Some(awaited));
        }
        if entry.kind == 0 {
            return self.state.borrow_mut().apply(entry).map_err(|error| error.to_string());
        }
        let change = MembershipChange::decode(&entry.context);
        let change = change
            .ok_or_else(|| format!("entry {} is not a valid membership change", entry.index))?;
        let members = self.consensus.borrow_mut().apply_change(&change);
        let members = members.ok_or_else(|| format!("cannot apply membership change: {change}"))?;
        tracing::info!(
            change = change.to_string(),
            voters = members.0.len(),
            "the quorum has changed"
        );
        {
            let mut state = self.state.borrow_mut();
            state.members.apply(&change, members);
            state.last_applied = (entry.index, entry.term);
        }
        self.membership_changed.set(true);
        self.update_links();
        Ok(())
    }

    /// Records a raised format level in the manifest, so that an older release does not open the
    /// directory.
    fn record_format_level(&self) {
        let level = self.state.borrow().image.formats();
        if level > self.formats.get() {
            tracing::info!(level, "the cluster's format level was raised");
            self.formats.set(level);
            self.jobs.borrow_mut().push_back(Job::Formats(level));
            self.new_job.notify_one();
        }
    }

    /// Maintains connections to all quorum nodes and records the quorum for the next start. That
    /// record is durable before any later write.
    fn update_links(&self) {
        let state = self.state.borrow();
        let addresses = state.members.known.iter().map(|(disk, it)| (*disk, it.address.clone()));
        self.links.committed.replace(addresses.collect());
        let mut known = Quorum::default();
        for member in state.members.known.values() {
            self.links.maintain(&member.address);
            known.0.insert(member.id, member.address.clone());
        }
        if !known.is_empty() && *self.known.borrow() != known {
            self.known.replace(known.clone());
            self.jobs.borrow_mut().push_back(Job::Known(known));
            self.new_job.notify_one();
        }
    }

    /// The current term if this node is the active controller: it is the leader and has applied all
    /// entries of earlier terms.
    pub(crate) fn controller_term(&self) -> Option<u64> {
        let consensus = self.consensus.borrow();
        let term = consensus.term();
        (consensus.is_leader() && self.state.borrow().last_applied.1 == term).then_some(term)
    }

    /// The controller's address, if known.
    pub(crate) fn controller_address(&self) -> Option<String> {
        let leader = self.consensus.borrow().leader()?;
        let state = self.state.borrow();
        state.members.known.get(&leader).map(|member| member.address.clone())
    }

    /// Starts the next membership change, if this node is the controller and one is due.
    fn advance_membership(&self) {
        if self.controller_term().is_none() {
            return;
        }
        let step = {
            let consensus = self.consensus.borrow();
            let (progress, state) = (consensus.progress(), self.state.borrow());
            let mut requests = self.requests.borrow_mut();
            // The leader sends itself no Identify, so report its own address here in case it has
            // changed.
            let (own, address) = (consensus.disk(), self.links.me.address.clone());
            requests.applicants.insert(own, Member { id: self.links.me.id, address });
            let leader = (consensus.disk(), consensus.commit(), &progress[..]);
            let is_at = |disk, at: &str| {
                self.links.peer_info(at).is_some_and(|it| it.disk == disk && it.address == at)
            };
            next_step(&state.members, &requests, leader, |disk| self.is_alive(disk), is_at)
        };
        match step {
            Some(Step::Change(change)) => {
                if self.consensus.borrow_mut().propose_change(&change) {
                    tracing::info!(change = change.to_string(), "proposed a membership change");
                }
            }
            // Raft accepts no proposals during a transfer, so pause after one that has failed.
            Some(Step::TransferLeadership(disk))
                if self.world.now() >= self.next_transfer_at.get() =>
            {
                tracing::info!(
                    "transferring the leadership, so that another coordinator can remove this one or test its new address"
                );
                self.next_transfer_at.set(self.world.now() + self.tick * LIVENESS_TICKS);
                self.consensus.borrow_mut().transfer(disk);
            }
            Some(Step::TransferLeadership(_)) | None => return,
        }
        self.process_effects();
    }

    /// Transfers leadership if this node's disk has stalled and another voter has persisted more.
    /// A leader applies only entries that are on its own disk, so it could not even fence a broker.
    fn transfer_if_stalled(&self) {
        if self.job_started_at.get().is_none_or(|at| self.world.now().since(at) < STALLED_AFTER) {
            return;
        }
        let next = {
            let consensus = self.consensus.borrow();
            let voters =
                consensus.progress().into_iter().filter(|it| it.voter && self.is_alive(it.disk));
            let furthest = voters.max_by_key(|it| (it.matched, it.disk == consensus.disk()));
            furthest.filter(|it| consensus.is_leader() && it.disk != consensus.disk())
        };
        if let Some(next) = next {
            tracing::warn!("the controller's disk has stalled; transferring the leadership");
            // If the transfer fails, try again after the same time.
            self.job_started_at.set(Some(self.world.now()));
            self.consensus.borrow_mut().transfer(next.disk);
            self.process_effects();
        }
    }

    /// Transfers leadership before shutdown. Returns once another node is the leader, or
    /// immediately if no transfer is possible.
    pub(crate) async fn transfer_leadership(&self) {
        let next = {
            let consensus = self.consensus.borrow();
            let others = consensus.progress().into_iter();
            let others = others.filter(|it| it.voter && it.disk != consensus.disk());
            let others = others.filter(|it| self.is_alive(it.disk));
            consensus.is_leader().then(|| others.max_by_key(|it| it.matched)).flatten()
        };
        if let Some(next) = next {
            self.consensus.borrow_mut().transfer(next.disk);
            self.process_effects();
            loop {
                let changed = self.state_changed.notified();
                let leader = self.consensus.borrow().leader();
                if leader.is_some_and(|leader| leader != self.consensus.borrow().disk()) {
                    return;
                }
                changed.await;
            }
        }
    }

    /// Allows a new coordinator to join as soon as it sends an Identify request.
    pub(crate) fn invite(&self, id: u32, address: &str) {
        let mut requests = self.requests.borrow_mut();
        requests.leaving.remove(&id);
        requests.invited.insert(id);
        self.links.maintain(address);
    }

    /// Requests the removal of a coordinator from the quorum.
    pub(crate) fn request_removal(&self, id: u32) -> Result<(), String> {
        let state = self.state.borrow();
        let (members, mut requests) = (&state.members, self.requests.borrow_mut());
        requests.invited.remove(&id);
        if !members.known.values().any(|member| member.id == id) {
            // Already removed, or never part of the quorum.
            return Ok(());
        }
        if members.known.values().all(|member| member.id == id) {
            return Err("the last coordinator cannot be removed".to_owned());
        }
        if !members.has_quorum_without(id, |disk| self.is_alive(disk)) {
            return Err(format!(
                "without coordinator {id}, no majority would be up; first start or remove the \
                 coordinators that are down"
            ));
        }
        requests.leaving.insert(id);
        Ok(())
    }
}
