//! Copies all partitions of this shard that one other broker leads, over one connection.
//!
//! New records are asked for while the last ones are on their way to the disk, and what reached it is told at once: the
//! writers at the leader wait for it.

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

/// How long the leader may wait for news before it answers that there are none.
const WAIT: Duration = Duration::from_millis(500);
/// How much later than that an answer may come.
const ANSWER_MAX: Duration = Duration::from_secs(10);
const BYTES_MAX: u32 = 8 << 20;
/// Between two tries to connect, at the least and at the most.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a partition that the leader refuses is not asked for.
const REST: Duration = Duration::from_millis(50);
/// How often the same trouble is told.
const TELL_EVERY: Duration = Duration::from_secs(10);
/// A leader that has been silent for so long may have been replaced.
const SILENCE_MAX: Duration = Duration::from_secs(2);

type Answer = Pin<Box<dyn Future<Output = Result<Bytes, ClientError>>>>;

/// See the module.
pub(super) struct Fetcher {
    leader: BrokerId,
    copies: RefCell<Map<TopicPartition, Rc<FollowerLog>>>,
    /// When the leader is to be told where a partition stands. Only those count that the copy itself knows of.
    due: RefCell<BTreeSet<(Nanos, TopicPartition)>>,
    forgotten: RefCell<BTreeSet<TopicPartition>>,
    /// There may be something to name.
    changed: Notify,
    /// Partitions of which more is on disk than the leader knows.
    landed: RefCell<BTreeSet<TopicPartition>>,
    has_landed: Notify,
    told: Cell<Option<Nanos>>,
    /// When the leader last answered.
    heard: Cell<Option<Nanos>>,
}

impl Shard {
    /// Copies a partition from `leader`, which leads in `epoch`. A log that lost records begins anew, unless the cluster
    /// counts on it: then it must first be told (`scrub.rs`).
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
        // Also if it lost records since: the leader may be about to take it into the set for what it said before. That
        // ends with the epoch, which the report brings about.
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
            tracing::warn!(partition = %id, %leader, "the log lost records: it is copied again");
            copy.begin_anew(self, &fetcher);
        } else {
            fetcher.name_at(&copy, Nanos::ZERO);
        }
    }

    /// Copies a partition no more.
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

    /// Whether a partition's log is being cut back. Then whatever the cluster has decided for it has to wait, and
    /// [`Shard::take_part`] is called when that is done.
    pub(crate) fn postpones(&self, id: TopicPartition) -> bool {
        let copies = self.replication.copies.borrow();
        let cutting = copies.get(&id).filter(|copy| copy.is_cutting());
        cutting.iter().for_each(|copy| copy.end());
        cutting.is_some()
    }

    /// What is copied to here of a partition.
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
            // Until the last moment: leaders wait for what is on this disk.
            or(here.run(&shard), shard.until_stopping()).await;
        });
        fetcher
    }
}

impl Fetcher {
    /// The leader is to be told where a partition stands, at `at`.
    pub(super) fn name_at(&self, copy: &FollowerLog, at: Nanos) {
        copy.is_due_at(at);
        self.due.borrow_mut().insert((at, copy.id));
        self.changed.notify_all();
    }

    /// The same after a rest: there was trouble.
    pub(super) fn name_later(&self, shard: &Shard, copy: &FollowerLog) {
        self.name_at(copy, shard.world.now() + REST);
    }

    /// More of a partition is on disk.
    pub(super) fn landed(&self, id: TopicPartition) {
        if self.landed.borrow_mut().insert(id) {
            self.has_landed.notify_all();
        }
    }

    /// Whether the leader has answered lately.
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
            // Brokers that lost the same leader do not all come back at the same moment.
            let spread = u32::try_from(shard.world.random() % 1024).unwrap_or(0);
            shard.world.sleep(pause / 2 + pause / 2 * spread / 1024).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Copies over one connection until it ends.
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
            // While the last answer is worked on, the next one is on its way. A new question ends the wait of the one before.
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

    /// Waits until the leader is to be told where a partition stands.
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

    /// Partitions that the leader is to be told about now, and those that it can forget.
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

    /// Asks for what is new, and names the partitions that the leader does not know about.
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
        // It leaves now, not when somebody waits for the answer.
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

    /// Tells the leader what has reached the disk, for all partitions of a journal group at once.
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

/// This broker's number and registration.
fn registration(shard: &Shard) -> (i32, i64) {
    let broker = shard.node.broker_id;
    (broker.get(), shard.view.image().broker(broker).map_or(-1, |it| it.epoch))
}
