//! Tracks a shard's connections and closes those that are idle or too slow.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::net::{IpAddr, Shutdown};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use metadata::image::ScramCredentials;
use runtime::sync::Notify;
use runtime::{Closer, Map, Nanos, Stream};

use super::census::Census;
use crate::config::Limits;
use crate::server::login::Login;
use crate::shard::Shard;
use crate::shard::limits::{self, Limit};
use crate::shard::metrics::Count;
use crate::shard::settings;

/// A frame that is still incomplete after this time must have arrived at [`TRICKLE_BYTES_PER_MS`]
/// or faster.
const TRICKLE_AFTER: Duration = Duration::from_secs(5);
/// The minimum receive rate, 4 KiB per second.
const TRICKLE_BYTES_PER_MS: u128 = 4;
/// The rate, 1 MB per second, used to extend [`Limits::frame`] for large frames.
const PACE_BYTES_PER_US: usize = 1;
/// Unauthenticated connections may use at most one in this many of a shard's connection slots.
const STRANGERS_PART: usize = 4;

/// The connections of one shard.
pub(crate) struct Registry {
    entries: RefCell<Map<u64, Rc<Entry>>>,
    /// Ids of the connections that still have to authenticate, oldest first.
    strangers: RefCell<BTreeSet<u64>>,
    next_id: Cell<u64>,
    /// The SCRAM credentials that the sessions were last checked against.
    credentials: RefCell<Rc<ScramCredentials>>,
    /// Notified when the last connection closes.
    empty: Notify,
    /// Connection counts across all shards.
    pub(super) census: Arc<Census>,
}

struct Entry {
    closer: Closer,
    last_beat: Cell<Nanos>,
    /// For an incomplete frame: when it started, the bytes received, and its total size.
    frame: Cell<Option<(Nanos, usize, usize)>>,
    /// Since when the connection has been waiting to authenticate.
    stranger_since: Cell<Option<Nanos>>,
    /// The connection's SASL session, if the listener requires SASL.
    login: OnceCell<Rc<Login>>,
}

/// A connection's entry in the registry, removed on drop.
pub(crate) struct Pulse {
    shard: Rc<Shard>,
    id: u64,
    ip: IpAddr,
    entry: Rc<Entry>,
}

impl Registry {
    /// Creates an empty registry. `counts` is shared by the registries of all shards.
    pub(crate) fn new(census: Arc<Census>) -> Self {
        Self {
            entries: RefCell::new(Map::default()),
            strangers: RefCell::default(),
            next_id: Cell::new(0),
            credentials: RefCell::default(),
            empty: Notify::new(),
            census,
        }
    }

    /// Registers a connection, or returns `None` if a connection limit is reached.
    ///
    /// An unauthenticated connection must reach [`ConnectionHandle::admit`] within the
    /// authentication timeout. Their number is limited: the oldest is closed to admit a new one, so
    /// stalled clients cannot lock others out.
    pub(crate) fn enter(
        &self,
        shard: &Rc<Shard>,
        stream: &Stream,
        is_stranger: bool,
    ) -> Option<Pulse> {
        let ip = stream.peer_addr().ip();
        let (max, max_per_ip) = settings::connections_max(shard, ip);
        if !self.census.enter(ip, (max, max_per_ip)) {
            let is_per_ip = self.census.of_address(ip) >= max_per_ip;
            limits::reached(
                shard,
                if is_per_ip { Limit::ConnectionsPerIp } else { Limit::Connections },
            );
            return None;
        }
        limits::observe(shard, Limit::ConnectionsPerIp, self.census.of_address(ip), max_per_ip);
        let entry = Rc::new(Entry {
            closer: stream.closer(),
            last_beat: Cell::new(shard.world.now()),
            frame: Cell::new(None),
            stranger_since: Cell::new(is_stranger.then(|| shard.world.now())),
            login: OnceCell::new(),
        });
        let id = self.next_id.get();
        self.next_id.set(id + 1);
        if is_stranger {
            self.make_room_for(shard, id);
        }
        self.entries.borrow_mut().insert(id, Rc::clone(&entry));
        Some(Pulse { shard: Rc::clone(shard), id, ip, entry })
    }

    fn make_room_for(&self, shard: &Shard, stranger: u64) {
        let mut strangers = self.strangers.borrow_mut();
        strangers.insert(stranger);
        let most = (shard.config.limits.connections_max / shard.count() / STRANGERS_PART).max(1);
        if strangers.len() > most
            && let Some(slowest) = strangers.pop_first()
            && let Some(entry) = self.entries.borrow().get(&slowest)
        {
            shard.metrics.add(Count::SlowLogin, 1);
            entry.closer.shutdown(Shutdown::Both);
        }
    }

    fn leave(&self, id: u64, ip: IpAddr) {
        self.strangers.borrow_mut().remove(&id);
        self.entries.borrow_mut().remove(&id);
        self.census.leave(ip);
        if self.entries.borrow().is_empty() {
            self.empty.notify_all();
        }
    }

    /// Waits until all connections have closed.
    pub(crate) async fn emptied(&self) {
        while !self.entries.borrow().is_empty() {
            self.empty.notified().await;
        }
    }

    /// How many connections all shards have together.
    pub(crate) fn broker_connections(&self) -> usize {
        self.census.total()
    }

    /// The number of open connections.
    pub(crate) fn len(&self) -> usize {
        self.entries.borrow().len()
    }

    /// Closes connections that have been idle too long or send a frame too slowly, and those whose
    /// SCRAM credential was changed or deleted.
    pub(crate) fn sweep(&self, shard: &Shard, now: Nanos) {
        let limits = &shard.config.limits;
        let image = shard.view.image();
        let credentials = image.scram_credentials();
        if !Rc::ptr_eq(&self.credentials.replace(Rc::clone(credentials)), credentials) {
            for entry in self.entries.borrow().values() {
                if entry.login.get().is_some_and(|login| !login.rests_on(credentials)) {
                    shard.metrics.add(Count::LoggedOut, 1);
                    entry.closer.shutdown(Shutdown::Both);
                }
            }
        }
        for entry in self.entries.borrow().values() {
            if let Some(why) = entry.overdue(limits, now) {
                shard.metrics.add(why, 1);
                entry.closer.shutdown(Shutdown::Both);
            }
        }
    }

    /// Stops reading from every connection; pending responses are still sent.
    pub(crate) fn stop_reading(&self) {
        for entry in self.entries.borrow().values() {
            entry.closer.shutdown(Shutdown::Read);
        }
    }

    /// Closes every connection.
    pub(crate) fn close_all(&self) {
        for entry in self.entries.borrow().values() {
            entry.closer.shutdown(Shutdown::Both);
        }
    }
}

impl Entry {
    fn overdue(&self, limits: &Limits, now: Nanos) -> Option<Count> {
        if let Some((began, have, total)) = self.frame.get() {
            let spent = now.since(began);
            // Allow a large frame extra time in proportion to its size.
            let allowed =
                limits.frame() + Duration::from_micros((total / PACE_BYTES_PER_US) as u64);
            let trickles =
                spent > TRICKLE_AFTER && (have as u128) < spent.as_millis() * TRICKLE_BYTES_PER_MS;
            if spent > allowed || trickles {
                return Some(Count::SlowFrame);
            }
        }
        if self.stranger_since.get().is_some_and(|since| now.since(since) > limits.login()) {
            return Some(Count::SlowLogin);
        }
        (now.since(self.last_beat.get()) > limits.idle()).then_some(Count::IdleClosed)
    }
}

impl Pulse {
    /// Resets the idle timer after bytes were received or sent.
    pub(crate) fn beat(&self, now: Nanos) {
        self.entry.last_beat.set(now);
    }

    /// Attaches the SASL session, so that the connection is closed if its credential is revoked.
    pub(crate) fn expect_login(&self, login: Rc<Login>) {
        // Set only once, before the first request.
        let _first = self.entry.login.set(login);
    }

    /// Marks the connection as authenticated.
    pub(crate) fn admit(&self) {
        if self.entry.stranger_since.take().is_some() {
            self.shard.network.connections.strangers.borrow_mut().remove(&self.id);
        }
    }

    /// Records that `have` of a frame's `total` bytes have arrived. The frame's deadline starts at
    /// the first call.
    pub(crate) fn frame_grew(&self, now: Nanos, have: usize, total: usize) {
        let began = self.entry.frame.get().map_or(now, |(began, _, _)| began);
        self.entry.frame.set(Some((began, have, total)));
    }

    /// Records that no frame is partly received.
    pub(crate) fn frame_ended(&self) {
        self.entry.frame.set(None);
    }
}

impl Drop for Pulse {
    fn drop(&mut self) {
        self.shard.network.connections.leave(self.id, self.ip);
    }
}
