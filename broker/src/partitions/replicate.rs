//! Log replication between brokers: replica positions, the high watermark and follower fetching
//! (`docs/internals/replication.md` 4).
//!
//! ```text
//!   the leader's broker                                     a follower's broker
//!   Partition ── Leader                              FollowerLog ── Follower
//!      │  ▲                                                   ▲ │
//!      ▼  │ follower positions                                │ ▼
//!     Feed ──▶ Session ══ ReplicaFetch, one connection ══▶ Fetcher ──▶ log
//!   (owning    (the connection's shard)                   (one per leading broker)
//!    shard)
//! ```
//! The decision logic is in [`leader`] and [`follower`], which use no clock, disk or network. The
//! same state machines run in the simulator (`replicate/tests`).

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
use self::throttle::ReplicationThrottle;

pub(crate) mod compaction;
pub(crate) mod feed;
mod fetcher;
pub(crate) mod follower;
pub(crate) mod follower_log;
pub(crate) mod isr;
pub(crate) mod leader;
pub(crate) mod log_bounds;
mod progress;
pub(crate) mod reachability;
pub(crate) mod session;
#[cfg(test)]
mod tests;
pub(crate) mod throttle;

/// Resolution of the time of the last follower fetch.
const LAST_FETCH_RESOLUTION: Duration = Duration::from_millis(100);

/// One shard's replication state.
pub(crate) struct Replication {
    /// Feeds from this shard's partitions to follower connections, keyed by session id and the
    /// connection's shard.
    feeds: RefCell<Map<(u64, ShardId), Rc<Feed>>>,
    /// The follower connections that this shard serves.
    sessions: RefCell<Map<u64, Weak<Session>>>,
    /// The id of the newest session.
    newest_session: Cell<u64>,
    /// The partitions that this shard follows, and the fetcher for each leader broker.
    follower_logs: RefCell<Map<TopicPartition, Rc<FollowerLog>>>,
    fetchers: RefCell<BTreeMap<BrokerId, Rc<Fetcher>>>,
    /// On shard 0: the brokers whose reachability is being tested, and whether a test has failed.
    probed: RefCell<BTreeMap<BrokerId, bool>>,
    /// Maintains the ISRs of the partitions that this shard leads.
    pub(crate) isr_manager: IsrManager,
    pub(crate) followers: Arc<Followers>,
    pub(crate) links: super::partition::mirror::LinkStates,
}

/// How long a broker's metadata counts as current after a heartbeat that found it complete.
const METADATA_VALID_FOR: Duration = Duration::from_millis(1_500);
/// This long after a metadata change, every broker has applied it or has noticed that its metadata
/// may be stale. The margin covers a replaced controller that still responds to heartbeats.
pub(crate) const METADATA_LAG_MAX: Duration = METADATA_VALID_FOR.saturating_mul(2);

/// State about this broker's followers, shared by all its shards.
#[derive(Debug, Default)]
pub(crate) struct Followers {
    /// The bytes sent to throttled followers.
    pace: ReplicationThrottle,
    /// The time of the last follower fetch, as [`Nanos`].
    last_fetch: AtomicU64,
    /// See [`Self::extend_lease`].
    lease_expiry: AtomicU64,
    /// See [`Self::confirm_metadata`].
    metadata_expiry: AtomicU64,
}

impl Followers {
    /// Records a follower fetch.
    fn record_fetch(&self, now: Nanos) {
        // Limit writes, because other shards read this value far more often than it needs to
        // change.
        if now.since(self.last_fetch()) > LAST_FETCH_RESOLUTION {
            self.last_fetch.store(now.get(), Ordering::Relaxed);
        }
    }

    /// Extends the leadership lease: shard 0 has established that no other broker takes over this
    /// broker's partitions before `until`. A process that was paused for longer finds the lease
    /// expired even before it receives any message.
    pub(crate) fn extend_lease(&self, until: Nanos) {
        self.lease_expiry.fetch_max(until.get(), Ordering::Relaxed);
    }

    /// Notes that the broker had all metadata of the controller that responded to the heartbeat
    /// sent at `sent`.
    pub(crate) fn confirm_metadata(&self, sent: Nanos) {
        self.metadata_expiry.fetch_max((sent + METADATA_VALID_FOR).get(), Ordering::Relaxed);
    }

    /// Whether a heartbeat that was sent at or after `time` has confirmed the broker's metadata.
    pub(crate) fn is_metadata_confirmed_since(&self, time: Nanos) -> bool {
        !self.may_have_stale_metadata(time + METADATA_VALID_FOR)
    }

    /// Whether the controller has not recently confirmed the broker's metadata.
    pub(crate) fn may_have_stale_metadata(&self, now: Nanos) -> bool {
        now.get() > self.metadata_expiry.load(Ordering::Relaxed)
    }

    /// Returns true if the lease has expired, so other brokers may have taken over this broker's
    /// replicated partitions.
    pub(crate) fn is_lease_expired(&self, now: Nanos) -> bool {
        now.get() > self.lease_expiry.load(Ordering::Relaxed)
    }

    /// The time of the last follower fetch, accurate to 100 ms.
    pub(crate) fn last_fetch(&self) -> Nanos {
        Nanos::ZERO + Duration::from_nanos(self.last_fetch.load(Ordering::Relaxed))
    }
}

impl Replication {
    /// Creates empty replication state. `followers` is shared by all shards.
    pub(crate) fn new(followers: Arc<Followers>) -> Self {
        Self {
            feeds: RefCell::default(),
            sessions: RefCell::default(),
            newest_session: Cell::default(),
            follower_logs: RefCell::default(),
            fetchers: RefCell::default(),
            probed: RefCell::default(),
            isr_manager: IsrManager::default(),
            links: Default::default(),
            followers,
        }
    }
}
