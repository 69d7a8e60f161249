//! The connections a shard has, and the clock that ends those which hang or sleep.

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

/// A frame that is incomplete for this long must have come at [`TRICKLE_BYTES_PER_MS`].
const TRICKLE_AFTER: Duration = Duration::from_secs(5);
/// 4 KiB a second.
const TRICKLE_BYTES_PER_MS: u128 = 4;
/// The pace, 1 MB a second, that gives a large frame more time than [`Limits::frame`].
const PACE_BYTES_PER_US: usize = 1;
/// The part of a shard's connections that strangers may take up.
const STRANGERS_PART: usize = 4;

/// The connections of one shard.
pub(crate) struct Registry {
    entries: RefCell<Map<u64, Rc<Entry>>>,
    /// Those of them that have not proven who they are, and must, the oldest first.
    strangers: RefCell<BTreeSet<u64>>,
    next_id: Cell<u64>,
    /// What logins were compared with last.
    credentials: RefCell<Rc<ScramCredentials>>,
    /// The last connection has left.
    empty: Notify,
    /// The connections of all shards.
    pub(super) census: Arc<Census>,
}

struct Entry {
    closer: Closer,
    last_beat: Cell<Nanos>,
    /// Since when a frame is incomplete, how much of it is here, and how much it will be.
    frame: Cell<Option<(Nanos, usize, usize)>>,
    /// Since when it owes a proof of who it is.
    stranger_since: Cell<Option<Nanos>>,
    /// By what its client is logged in, where it must be.
    login: OnceCell<Rc<Login>>,
}

/// A connection's place in the registry; leaving is dropping it.
pub(crate) struct Pulse {
    shard: Rc<Shard>,
    id: u64,
    ip: IpAddr,
    entry: Rc<Entry>,
}

impl Registry {
    /// No connections yet; `census` is shared by the registries of all shards.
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

    /// Takes a connection in, or not: then a limit is reached. A stranger has to prove who he is before [`Pulse::admit`],
    /// within a time of his own. There are only so many of them at a time: the one that takes longest makes room, so that
    /// those who stall keep nobody out.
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

    /// Waits until there is none.
    pub(crate) async fn emptied(&self) {
        while !self.entries.borrow().is_empty() {
            self.empty.notified().await;
        }
    }

    /// How many connections all shards have together.
    pub(crate) fn broker_connections(&self) -> usize {
        self.census.total()
    }

    /// How many connections there are.
    pub(crate) fn len(&self) -> usize {
        self.entries.borrow().len()
    }

    /// Ends the connections that were silent, or drip-feed a frame, for longer than they may, and those whose users have
    /// lost the credential that they logged in by.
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

    /// Stops reading from every connection; what they are owed is still sent.
    pub(crate) fn stop_reading(&self) {
        for entry in self.entries.borrow().values() {
            entry.closer.shutdown(Shutdown::Read);
        }
    }

    /// Ends every connection.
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
            // A large frame gets the time its size needs at a modest pace.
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
    /// Something was received or sent.
    pub(crate) fn beat(&self, now: Nanos) {
        self.entry.last_beat.set(now);
    }

    /// The client must log in, and stays only as long as its login does.
    pub(crate) fn expect_login(&self, login: Rc<Login>) {
        // It is told once, before the first request.
        let _first = self.entry.login.set(login);
    }

    /// Nobody has to be proven any more.
    pub(crate) fn admit(&self) {
        if self.entry.stranger_since.take().is_some() {
            self.shard.network.connections.strangers.borrow_mut().remove(&self.id);
        }
    }

    /// Part of a frame is here, `have` bytes of `total`; its deadline runs from the first such call.
    pub(crate) fn frame_grew(&self, now: Nanos, have: usize, total: usize) {
        let began = self.entry.frame.get().map_or(now, |(began, _, _)| began);
        self.entry.frame.set(Some((began, have, total)));
    }

    /// No frame is incomplete.
    pub(crate) fn frame_ended(&self) {
        self.entry.frame.set(None);
    }
}

impl Drop for Pulse {
    fn drop(&mut self) {
        self.shard.network.connections.leave(self.id, self.ip);
    }
}
