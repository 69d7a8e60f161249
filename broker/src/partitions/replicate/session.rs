//! A follower's connection on the shard that serves it: tracks which shards have data for the
//! follower, and serves its fetches in order.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use protocol::TopicPartition;
use protocol::native::replica::Entry;
use runtime::ShardId;
use runtime::sync::Notify;

use super::Replication;
use super::feed::{Feed, Portion};
use super::leader::Speaker;
use crate::partitions::answer::Piece;
use crate::shard::Shard;

/// Maximum bytes of batches in one response; a single batch may exceed it.
const ANSWER_BYTES: usize = 8 << 20;

/// The leader-side session of one follower connection.
pub(crate) struct Session {
    shard: Weak<Shard>,
    /// The session id, which increases with every connection that this broker accepts.
    number: u64,
    /// The shards that have a feed for this session.
    homes: RefCell<BTreeSet<ShardId>>,
    /// The shards whose feeds have pending data.
    rung: RefCell<BTreeSet<ShardId>>,
    wake: Notify,
    /// Counts of requests received and completed. Only one request waits at a time; the next one
    /// ends its wait.
    asked: Cell<u64>,
    answered: Cell<u64>,
}

impl Drop for Session {
    fn drop(&mut self) {
        let Some(shard) = self.shard.upgrade() else { return };
        let number = self.number;
        shard.replication.sessions.borrow_mut().remove(&number);
        let key = (number, shard.id);
        for home in self.homes.take() {
            if home == shard.id {
                shard.replication.feeds.borrow_mut().remove(&key);
                continue;
            }
            // No reply is awaited: a stopped shard has no feeds.
            drop(shard.send(home, move |there: Rc<Shard>| {
                there.replication.feeds.borrow_mut().remove(&key);
                async {}
            }));
        }
    }
}

impl Replication {
    /// Wakes a session on this shard because the feed on shard `owner` has pending data.
    pub(super) fn ring(&self, session: u64, home: ShardId) {
        let session = self.sessions.borrow().get(&session).and_then(Weak::upgrade);
        if let Some(session) = session {
            session.rung.borrow_mut().insert(home);
            session.wake.notify_all();
        }
    }
}

impl Replication {
    /// Wakes all waiting replica fetches at shutdown.
    pub(crate) fn stop(&self) {
        let sessions: Vec<Rc<Session>> =
            self.sessions.borrow().values().filter_map(Weak::upgrade).collect();
        sessions.iter().for_each(|session| session.wake.notify_all());
    }
}

impl Session {
    /// Creates the session on a connection's first request.
    pub(crate) fn new(shard: &Rc<Shard>) -> Rc<Self> {
        let newest = &shard.replication.newest_session;
        // Derive the id from the clock, so that a follower's later connection has the higher id
        // even if another shard accepts it.
        newest.set(shard.world.now().get().max(newest.get() + 1));
        let session = Rc::new(Self {
            shard: Rc::downgrade(shard),
            number: newest.get(),
            homes: RefCell::default(),
            rung: RefCell::default(),
            wake: Notify::new(),
            asked: Cell::new(0),
            answered: Cell::new(0),
        });
        let known = Rc::downgrade(&session);
        shard.replication.sessions.borrow_mut().insert(session.number, known);
        session
    }

    /// Returns the identity of the follower on this connection.
    pub(crate) fn speaker(&self, broker: protocol::BrokerId, broker_epoch: i64) -> Speaker {
        Speaker { broker, broker_epoch, session: self.number }
    }

    /// Forwards a follower's positions to the shards that own the partitions, preserving call
    /// order.
    pub(crate) fn hear(
        &self,
        shard: &Rc<Shard>,
        speaker: Speaker,
        (entries, forgotten): (Vec<Entry>, Vec<TopicPartition>),
        wants: bool,
    ) {
        shard.replication.followers.note(shard.world.now());
        // A partition without an owning shard is rejected by this shard.
        let home_of = |id| shard.view.home(id).unwrap_or(shard.id);
        let mut homes: BTreeSet<ShardId> = entries.iter().map(|it| home_of(it.partition)).collect();
        homes.extend(forgotten.iter().map(|it| home_of(*it)));
        let served_by = shard.id;
        for home in homes {
            self.homes.borrow_mut().insert(home);
            let entries: Vec<Entry> =
                entries.iter().filter(|it| home_of(it.partition) == home).copied().collect();
            let forgotten: Vec<TopicPartition> =
                forgotten.iter().filter(|it| home_of(**it) == home).copied().collect();
            let tell = move |there: &Rc<Shard>| {
                let mut feeds = there.replication.feeds.borrow_mut();
                let feed = feeds.entry((speaker.session, served_by));
                let feed = Rc::clone(feed.or_insert_with(|| Feed::new(there, speaker, served_by)));
                drop(feeds);
                forgotten.iter().for_each(|id| feed.forget(*id));
                entries.iter().for_each(|entry| feed.hear(there, entry, wants));
            };
            if home == served_by {
                tell(shard);
            } else {
                drop(shard.send(home, move |there: Rc<Shard>| {
                    tell(&there);
                    async {}
                }));
            }
        }
    }

    /// Registers a request and returns its sequence number.
    pub(crate) fn enter(&self) -> u64 {
        self.asked.set(self.asked.get() + 1);
        self.wake.notify_all();
        self.asked.get()
    }

    /// Waits until data is available, `wait` elapses, a newer request arrives or the broker stops,
    /// and then takes the available updates.
    pub(crate) async fn take(
        &self,
        shard: &Rc<Shard>,
        place: u64,
        (wait, bytes_max): (Duration, usize),
    ) -> Vec<Portion> {
        let deadline = shard.world.now() + wait;
        let bytes_max = bytes_max.min(ANSWER_BYTES);
        loop {
            let woken = self.wake.notified();
            if self.answered.get() + 1 < place {
                // Earlier requests have not completed yet.
                woken.await;
                continue;
            }
            let portions = self.take_now(shard, bytes_max).await;
            let is_last_chance =
                self.asked.get() > place || shard.world.now() >= deadline || shard.is_stopping();
            if !portions.is_empty() || is_last_chance {
                self.answered.set(place);
                self.wake.notify_all();
                return portions;
            }
            let _in_time = shard.world.timeout(deadline - shard.world.now(), woken).await;
        }
    }

    async fn take_now(&self, shard: &Rc<Shard>, bytes_max: usize) -> Vec<Portion> {
        let rung = std::mem::take(&mut *self.rung.borrow_mut());
        let (key, mut left) = ((self.number, shard.id), bytes_max);
        let mut portions: Vec<Portion> = Vec::new();
        for home in rung {
            if left == 0 {
                self.rung.borrow_mut().insert(home);
                continue;
            }
            let first = left == bytes_max;
            let taken = if home == shard.id {
                let feed = shard.replication.feeds.borrow().get(&key).cloned();
                match feed {
                    Some(feed) => feed.take(left, first).await,
                    None => Vec::new(),
                }
            } else {
                let there = shard.on(home, move |there: Rc<Shard>| async move {
                    let feed = there.replication.feeds.borrow().get(&key).cloned();
                    let Some(feed) = feed else { return Vec::new() };
                    feed.take(left, first).await.into_iter().map(pack).collect()
                });
                there.await.unwrap_or_default().into_iter().map(unpack).collect()
            };
            let bytes: usize = taken.iter().map(|it| it.outcome.batch_bytes as usize).sum();
            left = left.saturating_sub(bytes);
            portions.extend(taken);
        }
        portions
    }
}

/// Converts an update so that it can be sent to another shard.
fn pack(portion: Portion) -> (protocol::native::replica::Outcome, Vec<Bytes>) {
    (portion.outcome, portion.pieces.into_iter().map(Piece::into_bytes).collect())
}

fn unpack((outcome, bytes): (protocol::native::replica::Outcome, Vec<Bytes>)) -> Portion {
    Portion { outcome, pieces: bytes.into_iter().map(Piece::Bytes).collect() }
}
