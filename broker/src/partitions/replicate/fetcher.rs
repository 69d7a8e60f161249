//! Replicates, over one connection, all of this shard's partitions that are led by one other
//! broker.
//!
//! The next fetch is sent while the previous records are still being written. Durable offsets are
//! reported immediately, because producers on the leader are waiting for them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::{ClientError, Peer};
use futures_lite::future::{or, poll_once};
use metadata::config::TopicConfig;
use protocol::native::replica::{AnswerView, Entry, Request};
use protocol::native::{ENTRIES_MAX, Frame, FrameError};
use protocol::{BrokerId, LeaderEpoch, TopicPartition};
use runtime::sync::Notify;
use runtime::{Map, Nanos, TaskClass};
use storage::Log;

use super::follower_log::FollowerLog;
use crate::shard::Shard;
use crate::shard::{peers, settings};

/// How long the leader may hold a fetch before sending an empty response.
const WAIT: Duration = Duration::from_millis(500);
/// How long to wait for a response beyond `FETCH_MAX_WAIT`.
const ANSWER_MAX: Duration = Duration::from_secs(10);
const BYTES_MAX: u32 = 8 << 20;
/// Bounds of the exponential backoff between connection attempts.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Backoff before fetching a partition again after an error.
const REST: Duration = Duration::from_millis(50);
/// Minimum interval between repeats of the same warning.
const TELL_EVERY: Duration = Duration::from_secs(10);
/// A leader that has not responded for this long may have been replaced.
const SILENCE_MAX: Duration = Duration::from_secs(2);

type Answer = Pin<Box<dyn Future<Output = Result<Bytes, ClientError>>>>;

/// The replica fetcher for one leader broker.
pub(super) struct Fetcher {
    leader: BrokerId,
    copies: RefCell<Map<TopicPartition, Rc<FollowerLog>>>,
    /// When each partition's position is due to be sent to the leader. An entry is valid only if it
    /// matches the follower log's own due time.
    due: RefCell<BTreeSet<(Nanos, TopicPartition)>>,
    forgotten: RefCell<BTreeSet<TopicPartition>>,
    /// Notified when a position or a removed partition may need to be sent.
    changed: Notify,
    /// Partitions whose durable offset has advanced since it was last reported.
    landed: RefCell<BTreeSet<TopicPartition>>,
    has_landed: Notify,
    told: Cell<Option<Nanos>>,
    /// When the leader last responded.
    heard: Cell<Option<Nanos>>,
}

impl Shard {
    /// Starts replicating a partition from `leader` in `epoch`. A log that lost records is emptied
    /// and replicated again, unless this broker is in the ISR: the loss must then be reported to
    /// the controller first (`scrub.rs`).
    pub(crate) fn follow(
        self: &Rc<Self>,
        log: Log,
        (leader, epoch): (BrokerId, LeaderEpoch),
        config: &TopicConfig,
        counts: bool,
    ) {
        let id = log.partition();
        log.configure(settings::log_config(config));
        let known = self.replication.copies.borrow().get(&id).cloned();
        // This applies even if the log has lost records since: the leader may be about to add this
        // replica to the ISR based on its earlier position. Reporting the loss bumps the leader
        // epoch, which ends that.
        if known.is_some_and(|known| known.leader() == (leader, epoch) && !known.has_ended()) {
            return;
        }
        let anew = log.has_lost() && !counts;
        self.unfollow(id);
        let fetcher = self.fetcher(leader);
        let copy = FollowerLog::new(log, (leader, epoch), &fetcher);
        self.replication.copies.borrow_mut().insert(id, Rc::clone(&copy));
        fetcher.forgotten.borrow_mut().remove(&id);
        fetcher.copies.borrow_mut().insert(id, Rc::clone(&copy));
        if anew {
            tracing::warn!(partition = %id, %leader, "the log lost records; replicating it again");
            copy.begin_anew(self, &fetcher);
        } else {
            fetcher.name_at(&copy, Nanos::ZERO);
        }
    }

    /// Stops replicating a partition.
    pub(crate) fn unfollow(&self, id: TopicPartition) {
        let Some(copy) = self.replication.copies.borrow_mut().remove(&id) else { return };
        copy.end();
        let fetcher = self.replication.fetchers.borrow().get(&copy.leader().0).cloned();
        if let Some(fetcher) = fetcher {
            fetcher.copies.borrow_mut().remove(&id);
            fetcher.forgotten.borrow_mut().insert(id);
            fetcher.changed.notify_all();
        }
    }

    /// Returns true if the partition's log is being truncated. Role changes must then wait;
    /// [`Shard::update_replica_roles`] is called when the truncation finishes.
    pub(crate) fn postpones(&self, id: TopicPartition) -> bool {
        let copies = self.replication.copies.borrow();
        let cutting = copies.get(&id).filter(|copy| copy.is_cutting());
        cutting.iter().for_each(|copy| copy.end());
        cutting.is_some()
    }

    /// Returns the follower state of a partition that this shard replicates.
    pub(crate) fn copy(&self, id: TopicPartition) -> Option<Rc<FollowerLog>> {
        self.replication.copies.borrow().get(&id).cloned()
    }

    fn fetcher(self: &Rc<Self>, leader: BrokerId) -> Rc<Fetcher> {
        if let Some(fetcher) = self.replication.fetchers.borrow().get(&leader) {
            return Rc::clone(fetcher);
        }
        let fetcher = Rc::new(Fetcher {
            leader,
            copies: RefCell::default(),
            due: RefCell::default(),
            forgotten: RefCell::default(),
            changed: Notify::new(),
            landed: RefCell::default(),
            has_landed: Notify::new(),
            told: Cell::new(None),
            heard: Cell::new(None),
        });
        self.replication.fetchers.borrow_mut().insert(leader, Rc::clone(&fetcher));
        let (here, shard) = (Rc::clone(&fetcher), Rc::clone(self));
        self.world.spawn(TaskClass::Serve, async move {
            // Keep fetching until the very end of shutdown, because leaders wait for this replica's
            // acknowledgements.
            or(here.run(&shard), shard.until_stopping()).await;
        });
        fetcher
    }
}

impl Fetcher {
    /// Schedules sending a partition's position to the leader at time `at`.
    pub(super) fn name_at(&self, copy: &FollowerLog, at: Nanos) {
        copy.is_due_at(at);
        self.due.borrow_mut().insert((at, copy.id));
        self.changed.notify_all();
    }

    /// Schedules sending a partition's position after the retry backoff.
    pub(super) fn name_later(&self, shard: &Shard, copy: &FollowerLog) {
        self.name_at(copy, shard.world.now() + REST);
    }

    /// Records that a partition's durable offset has advanced.
    pub(super) fn landed(&self, id: TopicPartition) {
        if self.landed.borrow_mut().insert(id) {
            self.has_landed.notify_all();
        }
    }

    /// Returns true if the leader has responded recently.
    pub(super) fn hears(&self, now: Nanos) -> bool {
        self.heard.get().is_some_and(|heard| now.since(heard) <= SILENCE_MAX)
    }

    async fn run(self: &Rc<Self>, shard: &Rc<Shard>) {
        let mut pause = PAUSE_MIN;
        loop {
            let changed = self.changed.notified();
            if self.copies.borrow().is_empty() {
                changed.await;
                continue;
            }
            let began = shard.world.now();
            let Err(error) = self.converse(shard).await;
            let now = shard.world.now();
            if now.since(began) > PAUSE_MAX {
                pause = PAUSE_MIN;
            }
            if self.told.get().is_none_or(|told| now.since(told) > TELL_EVERY) {
                self.told.set(Some(now));
                tracing::warn!(leader = %self.leader, error, "replication from the leader interrupted; retrying");
            }
            // Add jitter so that brokers that lost the same leader do not all reconnect at once.
            let spread = u32::try_from(shard.world.random() % 1024).unwrap_or(0);
            shard.world.sleep(pause / 2 + pause / 2 * spread / 1024).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Replicates over one connection until it fails.
    async fn converse(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
    ) -> Result<std::convert::Infallible, String> {
        let peer = peers::connect(shard, self.leader).await?;
        self.forgotten.borrow_mut().clear();
        let copies: Vec<Rc<FollowerLog>> = self.copies.borrow().values().cloned().collect();
        copies
            .iter()
            .filter(|copy| !copy.is_cutting())
            .for_each(|copy| self.name_at(copy, Nanos::ZERO));
        or(self.copy(shard, &peer), self.tell(shard, &peer)).await
    }

    async fn copy(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        peer: &Peer,
    ) -> Result<std::convert::Infallible, String> {
        let mut asked = self.ask(shard, peer).await;
        loop {
            let answer = or(async { Some(asked.as_mut().await) }, async {
                self.until_due(shard).await;
                None
            });
            let answer = answer.await;
            // Send the next fetch before processing this response. A new fetch also ends the
            // previous one's wait on the leader.
            shard.room().await;
            let before = std::mem::replace(&mut asked, self.ask(shard, peer).await);
            let answer = match answer {
                Some(answer) => answer,
                None => before.await,
            };
            let answer = answer.map_err(|error| error.to_string())?;
            self.heard.set(Some(shard.world.now()));
            self.take_in(shard, &answer).await.map_err(|error| error.to_string())?;
        }
    }

    /// Waits until a position or a removed partition is due to be sent to the leader.
    async fn until_due(&self, shard: &Shard) {
        loop {
            let changed = self.changed.notified();
            let due = self.due.borrow().first().map(|(at, _)| *at);
            let now = shard.world.now();
            match due {
                Some(due) if due <= now => return,
                Some(due) => {
                    let _in_time = shard.world.timeout(due - now, changed).await;
                }
                None if !self.forgotten.borrow().is_empty() => return,
                None => changed.await,
            }
        }
    }

    /// Takes the positions that are due and the partitions that the leader can forget.
    fn to_name(&self, now: Nanos) -> (Vec<Entry>, Vec<TopicPartition>) {
        let copies = self.copies.borrow();
        let mut due = self.due.borrow_mut();
        let mut entries = Vec::new();
        while entries.len() < ENTRIES_MAX
            && due.first().is_some_and(|(at, _)| *at <= now)
            && let Some((at, id)) = due.pop_first()
        {
            let copy = copies.get(&id).filter(|copy| copy.due() == Some(at));
            entries.extend(copy.map(|copy| copy.name()));
        }
        let mut forgotten = self.forgotten.borrow_mut();
        let mut gone = Vec::new();
        while gone.len() < ENTRIES_MAX
            && let Some(id) = forgotten.pop_first()
        {
            gone.push(id);
        }
        (entries, gone)
    }

    /// Sends a fetch that carries the due positions, and returns the future of its response.
    async fn ask(&self, shard: &Shard, peer: &Peer) -> Answer {
        let (entries, gone) = self.to_name(shard.world.now());
        let wait_ms = u32::try_from(WAIT.as_millis()).ok();
        let (broker, broker_epoch) = registration(shard);
        let peer = peer.clone();
        let mut asked: Answer = Box::pin(async move {
            let (entries, forgotten) = (&entries[..], &gone[..]);
            let bytes_max = BYTES_MAX;
            let request = Request { broker, broker_epoch, wait_ms, bytes_max, entries, forgotten };
            let asked = peer.call(WAIT + ANSWER_MAX, Vec::new(), |correlation, encoder| {
                request.encode(correlation, encoder)
            });
            asked.await
        });
        // Poll once so that the request is sent now, not when the response is first awaited.
        match poll_once(&mut asked).await {
            Some(answer) => Box::pin(std::future::ready(answer)),
            None => asked,
        }
    }

    async fn take_in(self: &Rc<Self>, shard: &Rc<Shard>, answer: &Bytes) -> Result<(), FrameError> {
        let frame = Frame::parse(answer)?;
        for (outcome, batches) in AnswerView::read(&frame)?.outcomes() {
            let copy = self.copies.borrow().get(&outcome.partition).cloned();
            if let Some(copy) = copy {
                copy.take_in((shard, self), &outcome, batches, answer).await;
            }
        }
        Ok(())
    }

    /// Reports durable offsets to the leader, batching all partitions of a journal group.
    async fn tell(
        &self,
        shard: &Rc<Shard>,
        peer: &Peer,
    ) -> Result<std::convert::Infallible, String> {
        loop {
            let more = self.has_landed.notified();
            let landed = std::mem::take(&mut *self.landed.borrow_mut());
            if landed.is_empty() {
                more.await;
                continue;
            }
            let entries: Vec<Entry> = {
                let copies = self.copies.borrow();
                let told = landed.iter().filter_map(|id| copies.get(id));
                told.filter(|copy| !copy.is_cutting()).map(|copy| copy.entry()).collect()
            };
            let (broker, broker_epoch) = registration(shard);
            for entries in entries.chunks(ENTRIES_MAX) {
                let (wait_ms, bytes_max, forgotten) = (None, 0, &[][..]);
                let note = Request { broker, broker_epoch, wait_ms, bytes_max, entries, forgotten };
                let tell = || {
                    peer.tell(Vec::new(), |correlation, encoder| note.encode(correlation, encoder))
                };
                while !tell().map_err(|error| error.to_string())? {
                    shard.world.sleep(Duration::from_millis(1)).await;
                }
            }
        }
    }
}

/// Returns this broker's id and broker epoch.
fn registration(shard: &Shard) -> (i32, i64) {
    let broker = shard.node.broker_id;
    (broker.get(), shard.view.image().broker(broker).map_or(-1, |it| it.epoch))
}
