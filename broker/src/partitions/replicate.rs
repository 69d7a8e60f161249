//! Copying logs between brokers: who has what, what is committed, who follows whom
//! (`docs/replication.md` 4).
//!
//! ```text
//!   the leader's broker                                     a follower's broker
//!   Partition ── Leader                              FollowerLog ── Follower
//!      │  ▲                                                   ▲ │
//!      ▼  │ heard                                             │ ▼
//!     Feed ──▶ Session ══ ReplicaFetch, one connection ══▶ Fetcher ──▶ log
//!   (at home)  (the connection's shard)                   (one per leading broker)
//! ```
//! What decides is pure and stands in [`leader`] and [`follower`]: no clock, no disk, no network. The same machines run
//! in the simulator (`replicate/tests`).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use protocol::{BrokerId, TopicPartition};
use runtime::{Map, Nanos, ShardId};

use self::feed::Feed;
use self::fetcher::Fetcher;
use self::follower_log::FollowerLog;
use self::isr::IsrManager;
use self::session::Session;
use self::throttle::Pace;

pub(crate) mod ends;
pub(crate) mod feed;
mod fetcher;
pub(crate) mod follower;
pub(crate) mod follower_log;
pub(crate) mod isr;
pub(crate) mod leader;
mod progress;
pub(crate) mod session;
#[cfg(test)]
mod tests;
pub(crate) mod throttle;

/// How exactly it is known when a follower was last heard.
const NOTE_EVERY: Duration = Duration::from_millis(100);

/// A shard's share in copying.
pub(crate) struct Replication {
    /// What followers' connections copy from here, by the connection's number and shard.
    feeds: RefCell<Map<(u64, ShardId), Rc<Feed>>>,
    /// Followers' connections that this shard serves.
    sessions: RefCell<Map<u64, Weak<Session>>>,
    /// The number of the youngest of them.
    newest_session: Cell<u64>,
    /// What is copied to here, and by whom.
    copies: RefCell<Map<TopicPartition, Rc<FollowerLog>>>,
    fetchers: RefCell<BTreeMap<BrokerId, Rc<Fetcher>>>,
    /// Looks after the in-sync sets of what is led here.
    pub(crate) isr_manager: IsrManager,
    pub(crate) followers: Arc<Followers>,
}

/// What all shards of a broker together know of the brokers that copy from it.
#[derive(Debug, Default)]
pub(crate) struct Followers {
    /// What those that are held back have had.
    pace: Pace,
    /// When one of them last asked for something, in nanoseconds of [`Nanos`].
    heard: AtomicU64,
    /// See [`Self::set_counts_until`].
    counts_until: AtomicU64,
}

impl Followers {
    /// One of them asks for something.
    fn note(&self, now: Nanos) {
        // Others read it much more often than it has to change.
        if now.since(self.heard()) > NOTE_EVERY {
            self.heard.store(now.get(), Ordering::Relaxed);
        }
    }

    /// Shard 0 knows that until then nobody else leads what this broker leads. A process that stood still for longer finds that
    /// this moment has passed, before it has heard anything.
    pub(crate) fn set_counts_until(&self, until: Nanos) {
        self.counts_until.fetch_max(until.get(), Ordering::Relaxed);
    }

    /// Whether others may lead by now what this broker leads together with them.
    pub(crate) fn is_in_doubt(&self, now: Nanos) -> bool {
        now.get() > self.counts_until.load(Ordering::Relaxed)
    }

    /// When one of them last asked for something, to a tenth of a second.
    pub(crate) fn heard(&self) -> Nanos {
        Nanos::ZERO + Duration::from_nanos(self.heard.load(Ordering::Relaxed))
    }
}

impl Replication {
    /// Nothing is copied yet; `followers` are shared by all shards.
    pub(crate) fn new(followers: Arc<Followers>) -> Self {
        Self {
            feeds: RefCell::default(),
            sessions: RefCell::default(),
            newest_session: Cell::default(),
            copies: RefCell::default(),
            fetchers: RefCell::default(),
            isr_manager: IsrManager::default(),
            followers,
        }
    }
}
