//! Who the client of a connection is and what it has done, for `corelog clients` and the console.
//!
//! Every request updates these counters, so an update does not allocate unless a name changes.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use inspect::clients::{
    ClientConnection, ConnectionClosed, NAME_BYTES_MAX, RequestLatency, TOPICS_MAX,
};
use inspect::fetchers::{Fetcher, PARTITIONS_MAX};
use protocol::kafka::Api;
use protocol::{ErrorCode, TopicId};
use runtime::Nanos;

use crate::shard::ShardCore;
use crate::shard::listener::{ListenerState, WireProtocol};

/// More than Kafka's highest API key. Corelog's own APIs are not tracked.
const API_KEYS: usize = 96;
/// The time between two Fetch requests whose offsets are recorded.
const FETCH_SAMPLE_INTERVAL: Duration = Duration::from_millis(400);
/// How long the offset of a partition is kept while the client fetches only other partitions.
const FETCH_OFFSET_LIFETIME: Duration = Duration::from_mins(1);

/// A topic that a connection has used. The id is zero in an unused slot.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct UsedTopic {
    pub(crate) id: TopicId,
    pub(crate) produced: bool,
    pub(crate) consumed: bool,
}

/// The names under which a connection's client is listed.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClientIdentity {
    /// The principal; empty until the client has authenticated.
    pub(crate) user: String,
    pub(crate) client_id: String,
    pub(crate) software_name: String,
    pub(crate) software_version: String,
}

/// The number, sum and maximum of a connection's response times for one API.
#[derive(Debug, Default)]
pub(crate) struct ResponseTimes {
    count: Cell<u64>,
    total_us: Cell<u64>,
    max_us: Cell<u64>,
}

impl ResponseTimes {
    /// Adds one response.
    pub(crate) fn add(&self, time: Duration) {
        let micros = time.as_micros() as u64;
        add(&self.count, 1);
        add(&self.total_us, micros);
        self.max_us.set(self.max_us.get().max(micros));
    }

    fn report(&self) -> RequestLatency {
        RequestLatency {
            count: self.count.get(),
            total_us: self.total_us.get(),
            max_us: self.max_us.get(),
        }
    }
}

/// The statistics of one connection. They outlive it in the list of closed connections.
pub(crate) struct ConnectionStats {
    /// The connection's number on its shard.
    pub(crate) id: u64,
    pub(super) peer: SocketAddr,
    opened: Nanos,
    /// When bytes were last received or sent.
    pub(super) last_activity: Cell<Nanos>,
    /// Not set for a connection to the admin listener, which is not listed.
    pub(super) listener: OnceCell<Rc<ListenerState>>,
    pub(crate) identity: RefCell<ClientIdentity>,
    /// Whether the peer connected from this machine.
    pub(crate) is_local: Cell<bool>,
    /// Whether the peer is known to be a broker.
    pub(crate) is_broker: Cell<bool>,
    requests: Cell<u64>,
    bytes_received: Cell<u64>,
    bytes_sent: Cell<u64>,
    produced_batches: Cell<u64>,
    produced_bytes: Cell<u64>,
    errors: Cell<u64>,
    last_error: Cell<Option<ErrorCode>>,
    throttled: Cell<Duration>,
    throttled_until: Cell<Nanos>,
    is_read_committed: Cell<bool>,
    /// By topic and partition: the last sampled fetch offset, and its time.
    fetch_offsets: RefCell<BTreeMap<(TopicId, i32), (i64, Nanos)>>,
    next_fetch_sample: Cell<Nanos>,
    pub(crate) produce_times: ResponseTimes,
    pub(crate) fetch_times: ResponseTimes,
    /// By API key: the version of the latest request, or -1.
    versions: [Cell<i8>; API_KEYS],
    /// The most recent first.
    topics: RefCell<[UsedTopic; TOPICS_MAX]>,
    /// When the client last pushed metrics, and whether it was closing.
    pub(crate) last_push: Cell<Option<(Nanos, bool)>>,
    /// Whether the credential of its user was changed or deleted. Requests that were read before
    /// the connection was closed must not run.
    pub(crate) is_revoked: Cell<bool>,
    close_reason: OnceCell<Box<str>>,
    closed: Cell<Option<Nanos>>,
}

fn add(counter: &Cell<u64>, amount: u64) {
    counter.set(counter.get().wrapping_add(amount));
}

fn truncated(name: &str) -> &str {
    &name[..name.floor_char_boundary(NAME_BYTES_MAX)]
}

/// Converts a past monotonic time to milliseconds since the Unix epoch.
pub(crate) fn wall_ms(shard: &ShardCore, at: Nanos) -> i64 {
    let age = shard.world.now().since(at).as_millis();
    shard.world.wall_ms().saturating_sub(i64::try_from(age).unwrap_or(i64::MAX))
}

impl ConnectionStats {
    /// Creates the statistics of a connection that was opened at `now`.
    pub(crate) fn new(id: u64, peer: SocketAddr, now: Nanos) -> Self {
        Self {
            id,
            peer,
            opened: now,
            last_activity: Cell::new(now),
            listener: OnceCell::new(),
            identity: RefCell::default(),
            is_local: Cell::new(false),
            is_broker: Cell::new(false),
            requests: Cell::new(0),
            bytes_received: Cell::new(0),
            bytes_sent: Cell::new(0),
            produced_batches: Cell::new(0),
            produced_bytes: Cell::new(0),
            errors: Cell::new(0),
            last_error: Cell::new(None),
            throttled: Cell::new(Duration::ZERO),
            throttled_until: Cell::new(now),
            is_read_committed: Cell::new(false),
            fetch_offsets: RefCell::default(),
            next_fetch_sample: Cell::new(now),
            produce_times: ResponseTimes::default(),
            fetch_times: ResponseTimes::default(),
            versions: [const { Cell::new(-1) }; API_KEYS],
            topics: RefCell::default(),
            last_push: Cell::new(None),
            is_revoked: Cell::new(false),
            close_reason: OnceCell::new(),
            closed: Cell::new(None),
        }
    }

    /// Records the header of a Kafka request.
    pub(crate) fn on_header(&self, api: Api, version: i16, client_id: &str) {
        if let Some(slot) = self.versions.get(api.key() as usize) {
            slot.set(version as i8);
        }
        self.set_client_id(client_id);
    }

    pub(crate) fn set_client_id(&self, client_id: &str) {
        let known = &mut self.identity.borrow_mut().client_id;
        if known != client_id {
            truncated(client_id).clone_into(known);
        }
    }

    /// Records the client library (KIP-511).
    pub(crate) fn set_software(&self, name: &str, version: &str) {
        let identity = &mut *self.identity.borrow_mut();
        truncated(name).clone_into(&mut identity.software_name);
        truncated(version).clone_into(&mut identity.software_version);
    }

    pub(super) fn on_request(&self) {
        add(&self.requests, 1);
    }

    pub(super) fn on_received(&self, bytes: usize) {
        add(&self.bytes_received, bytes as u64);
    }

    pub(super) fn on_sent(&self, bytes: usize) {
        add(&self.bytes_sent, bytes as u64);
    }

    pub(super) fn on_throttled(&self, now: Nanos, time: Duration) {
        self.throttled_until.set(now + time);
        self.throttled.set(self.throttled.get().saturating_add(time));
    }

    /// Records a batch of `bytes` bytes that the client sent to `topic`.
    pub(crate) fn on_produced(&self, topic: TopicId, bytes: usize) {
        add(&self.produced_batches, 1);
        add(&self.produced_bytes, bytes as u64);
        move_to_front(&mut self.topics.borrow_mut(), topic).produced = true;
    }

    /// Records that the client fetched from `topic`.
    pub(crate) fn on_fetched(&self, topic: TopicId) {
        move_to_front(&mut self.topics.borrow_mut(), topic).consumed = true;
    }

    /// Whether the current Fetch request should be passed to [`Self::sample_fetch`].
    pub(crate) fn wants_fetch_sample(&self) -> bool {
        self.last_activity.get() >= self.next_fetch_sample.get()
    }

    /// Records a Fetch request's isolation level, and its offsets by topic and partition.
    pub(crate) fn sample_fetch(
        &self,
        is_read_committed: bool,
        offsets: impl Iterator<Item = ((TopicId, i32), i64)>,
    ) {
        let (now, mut known) = (self.last_activity.get(), self.fetch_offsets.borrow_mut());
        self.next_fetch_sample.set(now + FETCH_SAMPLE_INTERVAL);
        self.is_read_committed.set(is_read_committed);
        known.retain(|_, (_, at)| now.since(*at) < FETCH_OFFSET_LIFETIME);
        for (partition, offset) in offsets {
            if known.len() < PARTITIONS_MAX || known.contains_key(&partition) {
                known.insert(partition, (offset, now));
            }
        }
    }

    /// Describes the connection as a consumer of `topics`; `None` if it has fetched none of them.
    pub(crate) fn fetcher(
        &self,
        topics: &BTreeMap<TopicId, String>,
        now: Nanos,
    ) -> Option<Fetcher> {
        let mut offsets: BTreeMap<String, BTreeMap<i32, i64>> = BTreeMap::new();
        for ((topic, partition), (offset, _)) in &*self.fetch_offsets.borrow() {
            if let Some(name) = topics.get(topic) {
                offsets.entry(name.clone()).or_default().insert(*partition, *offset);
            }
        }
        let identity = self.identity.borrow();
        let throttled = self.throttled.get().saturating_sub(self.throttled_until.get().since(now));
        (!offsets.is_empty()).then(|| Fetcher {
            host: self.peer.ip().to_canonical().to_string(),
            port: self.peer.port(),
            user: identity.user.clone(),
            client_id: identity.client_id.clone(),
            is_read_committed: self.is_read_committed.get(),
            fetches: self.fetch_times.count.get(),
            fetching_ms: self.fetch_times.total_us.get() / 1000,
            throttled_ms: throttled.as_millis() as u64,
            offsets,
        })
    }

    /// Counts `code` if it is an error.
    pub(crate) fn on_result(&self, code: ErrorCode) {
        if code.is_error() {
            add(&self.errors, 1);
            self.last_error.set(Some(code));
        }
    }

    /// Records why the connection closes. The first reason is kept, because it causes the others.
    pub(crate) fn set_close_reason(&self, reason: &str) {
        self.close_reason.get_or_init(|| truncated(reason).into());
    }

    /// Marks the connection as closed. Returns false if it is not worth keeping: a port check that
    /// sent nothing, or a request to the admin listener.
    pub(super) fn close(&self, now: Nanos) -> bool {
        self.closed.set(Some(now));
        self.is_listed() && (self.bytes_received.get() > 0 || self.close_reason.get().is_some())
    }

    /// Whether the connection belongs to a Kafka or native listener.
    pub(crate) fn is_listed(&self) -> bool {
        self.listener.get().is_some()
    }

    /// The last topics, the most recent first.
    pub(crate) fn topics(&self) -> impl Iterator<Item = UsedTopic> + use<> {
        let topics = *self.topics.borrow();
        topics.into_iter().filter(|topic| !topic.id.is_zero())
    }

    /// Describes the connection, except for its topics, whose names require authorization.
    pub(crate) fn report(&self, shard: &ShardCore) -> ClientConnection {
        let ClientIdentity { user, client_id, software_name, software_version } =
            self.identity.borrow().clone();
        let listener = self.listener.get();
        let is_native = listener.is_some_and(|it| it.wire_protocol == WireProtocol::Native);
        let used = (0..).zip(&self.versions).filter(|(_, version)| version.get() >= 0);
        let api_versions = used.filter_map(|(key, version)| {
            Some((Api::new(key)?.name().to_owned(), version.get().into()))
        });
        ClientConnection {
            shard: shard.id.index(),
            id: self.id,
            address: self.peer.to_string(),
            listener: listener.map(|it| it.name.clone()).unwrap_or_default(),
            protocol: if is_native { "native" } else { "kafka" }.to_owned(),
            is_broker: self.is_broker.get(),
            user,
            client_id,
            software_name,
            software_version,
            opened_ms: wall_ms(shard, self.opened),
            last_active_ms: wall_ms(shard, self.last_activity.get()),
            requests: self.requests.get(),
            bytes_received: self.bytes_received.get(),
            bytes_sent: self.bytes_sent.get(),
            produced_batches: self.produced_batches.get(),
            produced_bytes: self.produced_bytes.get(),
            errors: self.errors.get(),
            last_error: self.last_error.get().map(|code| code.name().to_owned()),
            throttled_ms: self.throttled.get().as_millis() as u64,
            produce_latency: self.produce_times.report(),
            fetch_latency: self.fetch_times.report(),
            api_versions: api_versions.collect(),
            topics: Vec::new(),
            closed: self.closed.get().map(|at| ConnectionClosed {
                at_ms: wall_ms(shard, at),
                reason: self.close_reason.get().map_or("closed by the client", |it| it).to_owned(),
            }),
        }
    }
}

/// Makes `id` the first of `topics` and returns its entry. A new topic replaces the oldest.
fn move_to_front(topics: &mut [UsedTopic; TOPICS_MAX], id: TopicId) -> &mut UsedTopic {
    if topics[0].id != id {
        let at = topics.iter().position(|topic| topic.id == id).unwrap_or_else(|| {
            topics[TOPICS_MAX - 1] = UsedTopic { id, produced: false, consumed: false };
            TOPICS_MAX - 1
        });
        topics[..=at].rotate_right(1);
    }
    &mut topics[0]
}
