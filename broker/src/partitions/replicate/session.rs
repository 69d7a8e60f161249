//! A follower's connection on the shard that serves it: tracks which shards have data for the
//! follower, and serves its fetches in order.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use protocol::TopicPartition;
use protocol::native::replica::ReplicaFetchEntry;
use runtime::sync::Notify;
use runtime::{Nanos, ShardId};

use super::Replication;
use super::feed::{Feed, PartitionUpdate, SessionTimes};
use super::leader::{PeerIdentity, SILENCE_MAX};
use crate::partitions::response::RecordSlice;
use crate::shard::Shard;

/// Maximum bytes of batches in one response; a single batch may exceed it.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// The longest pause that a follower can ask for.
const CATCH_UP_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The timing of the fetches on one connection.
#[derive(Clone, Copy)]
struct FetchHistory {
    last: Nanos,
    /// How many of the latest fetches each followed a silence of more than [`SILENCE_MAX`].
    late_in_a_row: u8,
}

impl FetchHistory {
    fn with_fetch_at(self, now: Nanos) -> Self {
        let is_late = now.since(self.last) > SILENCE_MAX;
        let late_in_a_row = if is_late { self.late_in_a_row.saturating_add(1) } else { 0 };
        Self { last: now, late_in_a_row }
    }

    /// Whether a request at `now` shows that the follower also receives responses. A follower that
    /// has stopped receiving them can still send progress reports and one fetch, but not a second
    /// fetch. Further late fetches count, because a follower on a slow link may be late with every
    /// fetch.
    fn shows_connection(self, now: Nanos) -> bool {
        self.late_in_a_row != 1 && now.since(self.last) <= SILENCE_MAX
    }
}

/// The leader-side session of one follower connection.
pub(crate) struct Session {
    shard: Weak<Shard>,
    /// The session id, which increases with every connection that this broker accepts.
    number: u64,
    times: Arc<SessionTimes>,
    fetches: Cell<FetchHistory>,
    /// The shards that have a feed for this session.
    owners: RefCell<BTreeSet<ShardId>>,
    /// The shards whose feeds have pending data.
    ready_shards: RefCell<BTreeSet<ShardId>>,
    wake: Notify,
    /// Counts of requests received and completed. Only one request waits at a time; the next one
    /// ends its wait.
    received: Cell<u64>,
    completed: Cell<u64>,
}

impl Drop for Session {
    fn drop(&mut self) {
        let Some(shard) = self.shard.upgrade() else { return };
        let number = self.number;
        shard.replication.sessions.borrow_mut().remove(&number);
        let key = (number, shard.id);
        for owner in self.owners.take() {
            if owner == shard.id {
                shard.replication.feeds.borrow_mut().remove(&key);
                continue;
            }
            // No reply is awaited: a stopped shard has no feeds.
            drop(shard.send(owner, move |target_shard: Rc<Shard>| {
                target_shard.replication.feeds.borrow_mut().remove(&key);
                async {}
            }));
        }
    }
}

impl Replication {
    /// Wakes a session on this shard because the feed on shard `owner` has pending data.
    pub(super) fn notify_session(&self, session: u64, owner: ShardId) {
        let session = self.sessions.borrow().get(&session).and_then(Weak::upgrade);
        if let Some(session) = session {
            session.ready_shards.borrow_mut().insert(owner);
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
            times: Arc::default(),
            fetches: Cell::new(FetchHistory { last: shard.world.now(), late_in_a_row: 0 }),
            owners: RefCell::default(),
            ready_shards: RefCell::default(),
            wake: Notify::new(),
            received: Cell::new(0),
            completed: Cell::new(0),
        });
        let known = Rc::downgrade(&session);
        shard.replication.sessions.borrow_mut().insert(session.number, known);
        session
    }

    /// Returns the identity of the follower on this connection.
    pub(crate) fn peer_identity(
        &self,
        broker: protocol::BrokerId,
        broker_epoch: i64,
    ) -> PeerIdentity {
        PeerIdentity { broker, broker_epoch, session: self.number }
    }

    /// Delays the next reads from disk for the follower's replicas outside the ISR.
    pub(crate) fn pause_catch_up(&self, now: Nanos, pause: Duration) {
        let until = now + pause.min(CATCH_UP_PAUSE_MAX);
        self.times.catch_up_paused_until.store(until.get(), Ordering::Relaxed);
    }

    /// Forwards a follower's positions to the shards that own the partitions, preserving call
    /// order.
    pub(crate) fn on_fetch(
        &self,
        shard: &Rc<Shard>,
        peer: PeerIdentity,
        (entries, forgotten): (Vec<ReplicaFetchEntry>, Vec<TopicPartition>),
        wants_records: bool,
    ) {
        let now = shard.world.now();
        shard.replication.followers.record_fetch(now);
        if wants_records {
            self.fetches.set(self.fetches.get().with_fetch_at(now));
        }
        if self.fetches.get().shows_connection(now) {
            self.times.last_request.store(now.get(), Ordering::Relaxed);
        }
        // A partition without an owning shard is rejected by this shard.
        let owner_of = |id| shard.view.owner(id).unwrap_or(shard.id);
        let mut owners: BTreeSet<ShardId> =
            entries.iter().map(|it| owner_of(it.partition)).collect();
        owners.extend(forgotten.iter().map(|it| owner_of(*it)));
        let served_by = shard.id;
        for owner in owners {
            self.owners.borrow_mut().insert(owner);
            let entries: Vec<ReplicaFetchEntry> =
                entries.iter().filter(|it| owner_of(it.partition) == owner).copied().collect();
            let forgotten: Vec<TopicPartition> =
                forgotten.iter().filter(|it| owner_of(**it) == owner).copied().collect();
            let times = Arc::clone(&self.times);
            let deliver = move |target_shard: &Rc<Shard>| {
                let mut feeds = target_shard.replication.feeds.borrow_mut();
                let feed = feeds.entry((peer.session, served_by));
                let feed = Rc::clone(
                    feed.or_insert_with(|| Feed::new(target_shard, peer, served_by, times)),
                );
                drop(feeds);
                forgotten.iter().for_each(|id| feed.forget(*id));
                entries.iter().for_each(|entry| feed.on_fetch(target_shard, entry, wants_records));
            };
            if owner == served_by {
                deliver(shard);
            } else {
                drop(shard.send(owner, move |target_shard: Rc<Shard>| {
                    deliver(&target_shard);
                    async {}
                }));
            }
        }
    }

    /// Registers a request and returns its sequence number.
    pub(crate) fn enter(&self) -> u64 {
        self.received.set(self.received.get() + 1);
        self.wake.notify_all();
        self.received.get()
    }

    /// Waits until data is available, `wait` elapses, a newer request arrives or the broker stops,
    /// and then takes the available updates.
    pub(crate) async fn take(
        &self,
        shard: &Rc<Shard>,
        sequence: u64,
        (wait, bytes_max): (Duration, usize),
    ) -> Vec<PartitionUpdate> {
        let deadline = shard.world.now() + wait;
        let bytes_max = bytes_max.min(RESPONSE_BYTES_MAX);
        loop {
            let woken = self.wake.notified();
            if self.completed.get() + 1 < sequence {
                // Earlier requests have not completed yet.
                woken.await;
                continue;
            }
            let updates = self.take_now(shard, bytes_max).await;
            let is_last_chance = self.received.get() > sequence
                || shard.world.now() >= deadline
                || shard.is_stopping();
            if !updates.is_empty() || is_last_chance {
                self.completed.set(sequence);
                self.wake.notify_all();
                return updates;
            }
            let _in_time = shard.world.timeout(deadline - shard.world.now(), woken).await;
        }
    }

    async fn take_now(&self, shard: &Rc<Shard>, bytes_max: usize) -> Vec<PartitionUpdate> {
        let ready_shards = std::mem::take(&mut *self.ready_shards.borrow_mut());
        let (key, mut left) = ((self.number, shard.id), bytes_max);
        let mut updates: Vec<PartitionUpdate> = Vec::new();
        // Start at a random shard, so that the backlog of one does not starve the others.
        let count = ready_shards.len();
        let skipped = if count > 1 { shard.world.random() as usize % count } else { 0 };
        for &owner in ready_shards.iter().cycle().skip(skipped).take(count) {
            if left == 0 {
                self.ready_shards.borrow_mut().insert(owner);
                continue;
            }
            let first = left == bytes_max;
            let taken = if owner == shard.id {
                let feed = shard.replication.feeds.borrow().get(&key).cloned();
                match feed {
                    Some(feed) => feed.take(left, first).await,
                    None => Vec::new(),
                }
            } else {
                let target_shard = shard.on(owner, move |target_shard: Rc<Shard>| async move {
                    let feed = target_shard.replication.feeds.borrow().get(&key).cloned();
                    let Some(feed) = feed else { return Vec::new() };
                    feed.take(left, first).await.into_iter().map(pack).collect()
                });
                target_shard.await.unwrap_or_default().into_iter().map(unpack).collect()
            };
            let bytes: usize = taken.iter().map(|it| it.outcome.batch_bytes as usize).sum();
            left = left.saturating_sub(bytes);
            updates.extend(taken);
        }
        updates
    }
}

/// Converts an update so that it can be sent to another shard.
fn pack(update: PartitionUpdate) -> (protocol::native::replica::ReplicaFetchOutcome, Vec<Bytes>) {
    (update.outcome, update.pieces.into_iter().map(RecordSlice::into_bytes).collect())
}

fn unpack(
    (outcome, bytes): (protocol::native::replica::ReplicaFetchOutcome, Vec<Bytes>),
) -> PartitionUpdate {
    PartitionUpdate { outcome, pieces: bytes.into_iter().map(RecordSlice::Bytes).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Nanos {
        Nanos::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn only_the_first_fetch_after_a_silence_is_ignored() {
        let mut history = FetchHistory { last: Nanos::ZERO, late_in_a_row: 0 };
        let shown = [1, 5, 6, 10, 14, 18].map(|seconds| {
            history = history.with_fetch_at(at(seconds));
            history.shows_connection(at(seconds))
        });
        assert_eq!(shown, [true, false, true, false, true, true]);
    }

    #[test]
    fn a_progress_report_counts_only_soon_after_a_fetch() {
        let history = FetchHistory { last: at(1), late_in_a_row: 0 };
        assert_eq!([2, 5].map(|seconds| history.shows_connection(at(seconds))), [true, false]);
    }
}
