//! One member of the quorum at work: carries out what the consensus says, in the order that it says.
//!
//! ```text
//! messages, ticks, requests ─▶ Consensus ─▶ Effects ─┬─▶ sent at once
//!                                ▲                 ├─▶ applied: State
//!                                │ persisted       └─▶ jobs ─▶ ballot, raft_log ─▶ sent after
//!                                └────────────────────────────────────┘
//! ```
//! Everything but the jobs happens at once, without a wait, so a leader is heard of while its disk is slow.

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
use crate::data_dir::Opened;
use crate::fetch::Fetched;
use crate::known_quorum::KnownQuorum;
use crate::links::Links;
use crate::members::{Change, Member, QuorumRequests, Step, next_step};
use crate::persist::Job;
use crate::raft_log::{Entry, Line, RaftLog};
use crate::snapshot::{self, Snapshots};
use crate::state::State;

/// Ticks without a word after which a member counts as gone, and its number may be another disk's.
const SILENT_TICKS: u32 = 30;

/// A member at work.
pub(crate) struct Node {
    pub(crate) world: World,
    /// Everything ends when it closes.
    pub(crate) gate: Gate,
    pub(crate) links: Rc<Links>,
    pub(crate) snapshots: Snapshots,
    pub(crate) state: RefCell<State>,
    pub(crate) consensus: RefCell<Consensus>,
    /// Something was applied, or somebody else leads.
    pub(crate) news: Notify,
    pub(crate) requests: RefCell<QuorumRequests>,
    /// The snapshot whose data was fetched last.
    pub(crate) fetched: RefCell<Option<Fetched>>,
    /// One is being fetched.
    pub(crate) fetching: Cell<bool>,
    pub(crate) raft_log: RaftLog,
    pub(crate) known_quorum: KnownQuorum,
    /// What is written there, or will be.
    known: RefCell<Quorum>,
    pub(crate) jobs: RefCell<VecDeque<Job>>,
    pub(crate) new_job: Notify,
    /// Where the log is, and the level of formats that its manifest names, or will.
    pub(crate) log_dir: PathBuf,
    formats: Cell<i16>,
    /// When each disk was last heard of.
    heard: RefCell<BTreeMap<u64, Nanos>>,
    /// The members have changed, and only the newest entry says so.
    changed: Cell<bool>,
    /// The decision that somebody waits for: its index and term, and whether it was the one applied there.
    pub(crate) awaited: Cell<Option<Awaited>>,
    tick: Duration,
    snapshot_entries: u64,
    /// The last entry of the newest snapshot that was begun.
    snapshot_at: Cell<u64>,
    failure: RefCell<Option<Failure>>,
    failed: Notify,
}

/// Why a member cannot go on.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Failure {
    /// The disk lost its last entries in a way that looks like a power cut before they were written.
    #[error("the others know of entries that this disk has lost")]
    Forgotten,
    /// Anything that another disk would not cure.
    #[error("{0}")]
    Other(String),
}

/// A proposed entry that somebody waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Awaited {
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// Whether it was applied; `Some(false)` if another entry took its place.
    pub(crate) outcome: Option<bool>,
}

impl Node {
    /// Goes on from what the disk says.
    pub(crate) fn start(
        world: &World,
        (gate, links): (&Gate, &Rc<Links>),
        opened: Opened,
        (tick, snapshot_entries): (Duration, u64),
    ) -> Result<Rc<Self>, String> {
        let Opened {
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
            snapshot_at: Cell::new(state.at.0),
            state: RefCell::new(state),
            consensus: RefCell::new(consensus),
            news: Notify::new(),
            requests: RefCell::default(),
            fetched: RefCell::default(),
            fetching: Cell::new(false),
            raft_log,
            known_quorum,
            known: RefCell::default(),
            jobs: RefCell::default(),
            new_job: Notify::new(),
            log_dir: data_dir.path().to_owned(),
            formats: Cell::new(data_dir.manifest.formats),
            heard: RefCell::default(),
            changed: Cell::new(false),
            awaited: Cell::new(None),
            tick,
            snapshot_entries,
            failure: RefCell::default(),
            failed: Notify::new(),
        });
        node.note_formats();
        node.keep_links();
        let writer = Rc::clone(&node);
        world.spawn(TaskClass::Serve, async move {
            let Ok(_pass) = writer.gate.enter() else { return };
            or(writer.gate.closing(), writer.persist_all(ballots, ballot)).await;
            // The directory is held until nothing is written any more.
            drop(data_dir);
        });
        world.spawn(TaskClass::Serve, Rc::clone(&node).run_clock(store));
        // First what is committed: Raft holds no election while a change of members waits to be applied.
        node.turn();
        if node.state.borrow().members.voters == [node.consensus.borrow().disk()] {
            node.consensus.borrow_mut().campaign();
            node.turn();
        }
        Ok(node)
    }

    /// The member cannot go on: its disk failed, or what was decided makes no sense.
    pub(crate) fn fail(&self, why: impl std::fmt::Display) {
        self.end(Failure::Other(why.to_string()));
    }

    fn end(&self, failure: Failure) {
        tracing::error!("the coordinator cannot go on: {failure}");
        self.failure.borrow_mut().get_or_insert(failure);
        self.failed.notify_all();
    }

    /// Ends when the member cannot go on; says why.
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
        while !self.gate.is_closing() && self.failure.borrow().is_none() {
            or(self.world.sleep(self.tick), self.gate.closing()).await;
            self.consensus.borrow_mut().tick();
            self.turn();
            self.take_step();
            ticks = ticks.wrapping_add(1);
            if ticks.is_multiple_of(SILENT_TICKS)
                && let Err(error) = store.tick(self.world.wall_ms()).await
            {
                self.fail(error);
            }
        }
    }

    /// Notes that a disk lives.
    pub(crate) fn hear(&self, disk: u64) {
        self.heard.borrow_mut().insert(disk, self.world.now());
    }

    fn lives(&self, disk: u64) -> bool {
        let heard = self.heard.borrow();
        let patience = self.tick * SILENT_TICKS;
        disk == self.consensus.borrow().disk()
            || heard.get(&disk).is_some_and(|heard| self.world.now().since(*heard) < patience)
    }

    /// Takes in a message from another member.
    pub(crate) fn receive(self: &Rc<Self>, message: Message) {
        self.hear(message.from());
        match message.offer() {
            // Its data is fetched before the consensus hears of it.
            Some(offer) if offer.index > self.consensus.borrow().commit() => {
                self.fetch(offer, message);
            }
            Some(_) | None => self.step(message),
        }
    }

    /// Hands a message to the consensus and does what follows.
    pub(crate) fn step(&self, message: Message) {
        if self.consensus.borrow_mut().step(message) {
            self.turn();
        } else {
            self.end(Failure::Forgotten);
        }
    }

    /// Carries out everything that the consensus wants.
    pub(crate) fn turn(&self) {
        loop {
            let Some(effects) = self.consensus.borrow_mut().effects() else { break };
            self.carry_out(effects);
            if self.changed.take() {
                // An entry tells each disk what is committed before it. Without one more, a power cut could make all of
                // them forget that the members have changed, and wait for one that is gone.
                let confirmed = self.consensus.borrow_mut().propose(Vec::new());
                tracing::debug!(?confirmed, "the change of members is confirmed");
            }
        }
        if self.consensus.borrow_mut().take_snapshot_wanted() || self.is_snapshot_due() {
            self.begin_snapshot();
        }
        self.news.notify_all();
    }

    fn carry_out(&self, effects: Effects) {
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
        // The manifest names the level before anything is written that belongs to it.
        self.note_formats();
        let commit = effects.commit;
        let lines = effects.entries.into_iter().map(|entry| Line::Entry { entry, commit });
        self.jobs.borrow_mut().push_back(Job::Effects {
            number: effects.number,
            ballot: effects.ballot,
            installed: installed.flatten(),
            lines: lines.collect(),
            after: effects.to_send_after,
        });
        self.new_job.notify_one();
    }

    /// The state becomes that of the snapshot which the consensus has taken.
    fn install(&self, at: (u64, u64)) -> Option<Fetched> {
        let fetched = self.fetched.take().filter(|it| (it.snapshot.index, it.snapshot.term) == at);
        let Some(fetched) = fetched else {
            self.fail(format!("the snapshot of entry {} was taken without its data", at.0));
            return None;
        };
        match State::restore(fetched.snapshot.clone()) {
            Ok(state) => {
                tracing::info!(index = at.0, version = %state.image.version(), "took a snapshot");
                *self.state.borrow_mut() = state;
                self.snapshot_at.set(at.0);
                self.keep_links();
                Some(fetched)
            }
            Err(error) => {
                self.fail(error);
                None
            }
        }
    }

    fn apply(&self, entry: &Entry) -> Result<(), String> {
        if let Some(mut awaited) = self.awaited.get()
            && awaited.index == entry.index
        {
            awaited.outcome = Some(awaited.term == entry.term);
            self.awaited.set(Some(awaited));
        }
        if entry.kind == 0 {
            return self.state.borrow_mut().decide(entry).map_err(|error| error.to_string());
        }
        let change = Change::decode(&entry.context);
        let change = change.ok_or_else(|| format!("entry {} changes no member", entry.index))?;
        let members = self.consensus.borrow_mut().apply_change(&change);
        let members = members.ok_or_else(|| format!("{change:?} is not possible"))?;
        tracing::info!(?change, voters = members.0.len(), "the quorum has changed");
        {
            let mut state = self.state.borrow_mut();
            state.members.apply(&change, members);
            state.at = (entry.index, entry.term);
        }
        self.changed.set(true);
        self.keep_links();
        Ok(())
    }

    /// Has the manifest name the level that the cluster's formats have risen to, so that an older program leaves the
    /// directory alone.
    fn note_formats(&self) {
        let level = self.state.borrow().image.formats();
        if level > self.formats.get() {
            tracing::info!(level, "the cluster's formats have a new level");
            self.formats.set(level);
            self.jobs.borrow_mut().push_back(Job::Formats(level));
            self.new_job.notify_one();
        }
    }

    /// Keeps connections to everybody who belongs to the quorum, and notes for the next start who that is. The note is on
    /// disk before anything that comes after the change.
    fn keep_links(&self) {
        let state = self.state.borrow();
        let mut known = Quorum::default();
        for member in state.members.known.values() {
            self.links.keep(&member.address);
            known.0.insert(member.id, member.address.clone());
        }
        if !known.is_empty() && *self.known.borrow() != known {
            self.known.replace(known.clone());
            self.jobs.borrow_mut().push_back(Job::Known(known));
            self.new_job.notify_one();
        }
    }

    /// The term in which this member is the controller: it leads, and has applied all that was decided before.
    pub(crate) fn term_led(&self) -> Option<u64> {
        let consensus = self.consensus.borrow();
        let term = consensus.term();
        (consensus.leads() && self.state.borrow().at.1 == term).then_some(term)
    }

    /// Where the controller is reached, if this member knows.
    pub(crate) fn controller_address(&self) -> Option<String> {
        let leader = self.consensus.borrow().leader()?;
        let state = self.state.borrow();
        state.members.known.get(&leader).map(|member| member.address.clone())
    }

    /// The next change of members, if this member leads and one is due.
    fn take_step(&self) {
        if self.term_led().is_none() {
            return;
        }
        let step = {
            let consensus = self.consensus.borrow();
            let (progress, state) = (consensus.progress(), self.state.borrow());
            let mut requests = self.requests.borrow_mut();
            requests.applicants.retain(|disk, _| self.lives(*disk));
            // Who leads greets nobody who could tell the quorum that it has moved.
            let (own, address) = (consensus.disk(), self.links.me.address.clone());
            requests.applicants.insert(own, Member { id: self.links.me.id, address });
            let leader = (consensus.disk(), consensus.commit(), &progress[..]);
            next_step(&state.members, &requests, leader, |disk| self.lives(disk))
        };
        match step {
            Some(Step::Change(change)) => {
                if self.consensus.borrow_mut().propose_change(&change) {
                    tracing::info!(?change, "the quorum is to change");
                }
            }
            Some(Step::HandOver(disk)) => self.consensus.borrow_mut().transfer(disk),
            None => return,
        }
        self.turn();
    }

    /// Lets another member lead before this one stops. Ends when one does, or at once if none can.
    pub(crate) async fn hand_over(&self) {
        let next = {
            let consensus = self.consensus.borrow();
            let others = consensus.progress().into_iter();
            let others = others.filter(|it| it.voter && it.disk != consensus.disk());
            let others = others.filter(|it| self.lives(it.disk));
            consensus.leads().then(|| others.max_by_key(|it| it.matched)).flatten()
        };
        if let Some(next) = next {
            self.consensus.borrow_mut().transfer(next.disk);
            self.turn();
            loop {
                let news = self.news.notified();
                let leader = self.consensus.borrow().leader();
                if leader.is_some_and(|leader| leader != self.consensus.borrow().disk()) {
                    return;
                }
                news.await;
            }
        }
    }

    /// Lets a coordinator join that nobody knows yet, as soon as it says hello.
    pub(crate) fn invite(&self, id: u32, address: &str) {
        let mut requests = self.requests.borrow_mut();
        requests.leaving.remove(&id);
        requests.invited.insert(id);
        self.links.keep(address);
    }

    /// Takes a coordinator out of the quorum.
    pub(crate) fn dismiss(&self, id: u32) -> Result<(), String> {
        let state = self.state.borrow();
        let members = &state.members;
        if !members.known.values().any(|member| member.id == id) {
            // It has gone, or never came.
            return Ok(());
        }
        if members.known.values().all(|member| member.id == id) {
            return Err("the last coordinator cannot go".to_owned());
        }
        let mut requests = self.requests.borrow_mut();
        requests.invited.remove(&id);
        requests.leaving.insert(id);
        Ok(())
    }

    fn is_snapshot_due(&self) -> bool {
        self.state.borrow().at.0 >= self.snapshot_at.get() + self.snapshot_entries
    }

    /// Has the state of now written down, and lets go of what only the last snapshot but one needed.
    fn begin_snapshot(&self) {
        let state = self.state.borrow();
        if state.at.0 <= self.snapshot_at.get() && self.snapshot_at.get() > 1 {
            return;
        }
        let now_ms = self.world.wall_ms();
        match snapshot::encode(state.at, &state.members, &state.image, now_ms) {
            Ok(bytes) => {
                self.snapshot_at.set(state.at.0);
                let members = state.members.clone();
                let job = Job::Snapshot { at: state.at, members, bytes };
                self.jobs.borrow_mut().push_back(job);
                self.new_job.notify_one();
            }
            // Nothing is lost by it: the log is kept.
            Err(error) => tracing::error!(%error, "no snapshot can be written"),
        }
    }
}
