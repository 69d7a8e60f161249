//! The cache of a shard's fetch sessions (KIP-227): their limits and their eviction.
//!
//! A connection has at most one session, and only that connection can use it. The cache stores the
//! sessions as `dyn Any`, because their type belongs to a higher layer.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::time::Duration;

use runtime::{Map, Nanos};

use crate::config::BrokerConfig;
use crate::shard::limits::{self, Limit};
use crate::shard::metrics::Count;
use crate::shard::{Shard, settings};

/// How long a search that found no session to evict is not repeated.
const SEARCH_BACKOFF: Duration = Duration::from_secs(1);

/// The size of one session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SessionSize {
    pub(crate) partitions: usize,
    /// An estimate of its memory.
    pub(crate) bytes: usize,
}

/// The sessions of a shard and their partitions.
pub(crate) struct SessionUsage {
    pub(crate) sessions: usize,
    pub(crate) partitions: usize,
}

struct CachedSession {
    id: i32,
    size: SessionSize,
    created: Nanos,
    used: Nanos,
    /// `None` while a fetch uses the session.
    state: Option<Box<dyn Any>>,
}

/// The fetch sessions of one shard.
pub(crate) struct FetchSessionCache {
    /// By connection id.
    sessions: RefCell<Map<u64, CachedSession>>,
    bytes: Cell<usize>,
    /// The limit of the whole broker.
    sessions_max: usize,
    bytes_max: usize,
    eviction_age: Duration,
    /// Until this time, a session with at most this many partitions evicts no other.
    backoff: Cell<(Nanos, usize)>,
}

impl FetchSessionCache {
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        Self {
            sessions: RefCell::default(),
            bytes: Cell::new(0),
            sessions_max: settings::fetch_sessions_max(&config.kafka_settings),
            bytes_max: config.limits.fetch_session_memory_bytes,
            eviction_age: Duration::from_millis(config.limits.fetch_session_eviction_ms),
            backoff: Cell::new((Nanos::ZERO, 0)),
        }
    }

    /// Reserves capacity for the session of a connection that has none, and returns the session's
    /// id. Returns `None` if the cache is full of sessions that may not be evicted.
    pub(crate) fn insert(&self, shard: &Shard, connection: u64, size: SessionSize) -> Option<i32> {
        if self.sessions_max == 0 || !self.make_space(shard, connection, size) {
            return None;
        }
        let admit = || {
            let own = self.sessions.borrow().len();
            limits::admit(shard, Limit::FetchSessions, own, 1, self.sessions_max)
        };
        if !(admit() || self.evict(shard, connection, size) && admit()) {
            return None;
        }
        let (id, now) = ((shard.world.random() % i32::MAX as u64) as i32 + 1, shard.world.now());
        let session = CachedSession { id, size, created: now, used: now, state: None };
        let replaced = self.sessions.borrow_mut().insert(connection, session);
        debug_assert!(replaced.is_none(), "the previous session must be removed first");
        self.bytes.set(self.bytes.get() + size.bytes);
        shard.metrics.add(Count::FetchSessionsCreated, 1);
        Some(id)
    }

    /// Records the new size of a connection's session. If the session no longer fits, evicts it and
    /// returns false.
    pub(crate) fn resize(&self, shard: &Shard, connection: u64, size: SessionSize) -> bool {
        let replace = |it: &mut CachedSession| std::mem::replace(&mut it.size, size);
        let before = self.sessions.borrow_mut().get_mut(&connection).map(replace);
        let Some(before) = before else { return false };
        self.bytes.set(self.bytes.get() - before.bytes + size.bytes);
        let fits = self.make_space(shard, connection, SessionSize { bytes: 0, ..size });
        if !fits {
            shard.metrics.add(Count::FetchSessionEvictions, 1);
            self.remove(shard, connection);
        }
        fits
    }

    /// Takes a connection's session for one fetch, if the session has this id.
    pub(crate) fn take<T: Any>(&self, connection: u64, id: i32) -> Option<Box<T>> {
        let mut sessions = self.sessions.borrow_mut();
        sessions.get_mut(&connection).filter(|it| it.id == id)?.state.take()?.downcast().ok()
    }

    /// Stores a connection's session after a fetch, unless it has been removed meanwhile.
    pub(crate) fn put_back(&self, connection: u64, state: Box<dyn Any>, now: Nanos) {
        if let Some(session) = self.sessions.borrow_mut().get_mut(&connection) {
            (session.state, session.used) = (Some(state), now);
        }
    }

    /// Removes a connection's session, if it has one.
    pub(crate) fn remove(&self, shard: &Shard, connection: u64) {
        let mut sessions = self.sessions.borrow_mut();
        if let Some(session) = sessions.remove(&connection) {
            self.bytes.set(self.bytes.get() - session.size.bytes);
            limits::publish(shard, Limit::FetchSessions, sessions.len());
        }
    }

    /// Evicts other sessions until `more` fits into the memory limit. Returns whether it does.
    fn make_space(&self, shard: &Shard, connection: u64, more: SessionSize) -> bool {
        while self.bytes.get() + more.bytes > self.bytes_max {
            if more.bytes > self.bytes_max || !self.evict(shard, connection, more) {
                limits::reached(shard, Limit::FetchSessionMemory);
                return false;
            }
        }
        true
    }

    /// Evicts one session in favor of the session of `connection`, by Kafka's rules: the least
    /// recently used one if it is stale, or else the smallest one that is neither new nor as large.
    fn evict(&self, shard: &Shard, connection: u64, size: SessionSize) -> bool {
        let (now, (until, partitions)) = (shard.world.now(), self.backoff.get());
        if now < until && size.partitions <= partitions {
            return false;
        }
        let sessions = self.sessions.borrow();
        let is_old = |time| now.since(time) >= self.eviction_age;
        let others = || sessions.iter().filter(|(other, _)| **other != connection);
        let stale = others().filter(|(_, it)| it.state.is_some() && is_old(it.used));
        let smaller =
            others().filter(|(_, it)| is_old(it.created) && it.size.partitions < size.partitions);
        let victim = stale.min_by_key(|(_, it)| it.used);
        let victim = victim.or_else(|| smaller.min_by_key(|(_, it)| it.size.partitions));
        let Some((&victim, _)) = victim else {
            self.backoff.set((now + SEARCH_BACKOFF.min(self.eviction_age), size.partitions));
            return false;
        };
        drop(sessions);
        shard.metrics.add(Count::FetchSessionEvictions, 1);
        self.remove(shard, victim);
        true
    }

    pub(crate) fn usage(&self) -> SessionUsage {
        let sessions = self.sessions.borrow();
        let partitions = sessions.values().map(|it| it.size.partitions).sum();
        SessionUsage { sessions: sessions.len(), partitions }
    }

    /// Samples the usage of both limits: see [`limits`].
    pub(crate) fn record_usage(&self, shard: &Shard) {
        let all = limits::publish(shard, Limit::FetchSessions, self.sessions.borrow().len());
        limits::record(shard, Limit::FetchSessions, all as u64, self.sessions_max as u64);
        let (bytes, bytes_max) = (self.bytes.get() as u64, self.bytes_max as u64);
        limits::record(shard, Limit::FetchSessionMemory, bytes, bytes_max);
    }
}
