//! Fetch sessions (KIP-227) at the level of requests.

use std::collections::{BTreeMap, BTreeSet};

use protocol::kafka::Api;
use protocol::kafka::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, ForgottenTopic,
};
use protocol::kafka::metadata::{MetadataRequest, MetadataResponse};
use protocol::{ErrorCode, TopicId};
use tests::batch::{batch, record};
use tests::wire::Wire;

use crate::fixture::{is_apache_kafka, now_ms};
use crate::wait::until;
use crate::wire::{Client, PendingRequest, Server};

mod backlog;
mod clients;
mod divergence;
mod model;
mod replicas;

/// The last version that identifies topics by name, and the newest one.
const BY_NAME: i16 = 12;
const BY_ID: i16 = 18;
/// Longer than the timeout of a response, so that a test fails unless the fetch is woken.
const LONG_WAIT_MS: i32 = 120_000;

/// A topic and a partition index.
type Key = (&'static str, i32);

/// One partition of a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Returned {
    pub(crate) error: ErrorCode,
    /// The high watermark, the last stable offset and the log start offset.
    offsets: [i64; 3],
    preferred: i32,
    /// The diverging epoch and its end offset.
    diverging: Option<(i32, i64)>,
    records: Vec<u8>,
    aborted: Vec<(i64, i64)>,
}

#[derive(Debug)]
pub(crate) struct Response {
    error: ErrorCode,
    session_id: i32,
    throttle_time_ms: i32,
    pub(crate) partitions: BTreeMap<Key, Returned>,
}

impl Response {
    pub(crate) fn with_records(&self) -> Vec<Key> {
        self.partitions.iter().filter(|(_, it)| !it.records.is_empty()).map(|it| *it.0).collect()
    }
}

/// A connection and the client's side of its session.
pub(crate) struct Session {
    client: Client,
    version: i16,
    /// The fields of the next request, except for its partitions.
    request: FetchRequest<'static>,
    partition_max_bytes: i32,
    last_fetched_epoch: i32,
    ids: BTreeMap<&'static str, TopicId>,
}

impl Session {
    pub(crate) fn new(client: Client, version: i16) -> Self {
        let request = FetchRequest { min_bytes: 1, session_epoch: 0, ..FetchRequest::default() };
        Self {
            client,
            version,
            request,
            partition_max_bytes: 1 << 20,
            last_fetched_epoch: -1,
            ids: BTreeMap::new(),
        }
    }

    /// Connects and opens a session on the first `count` partitions of the topic `t`.
    fn open(server: &Server, version: i16, count: i32) -> Self {
        let mut session = Self::new(server.connect(), version);
        let response = session.fetch(&from_start(count), &[]);
        assert_eq!(response.partitions.len(), count as usize);
        session
    }

    fn id_of(&mut self, topic: &'static str) -> TopicId {
        *self.ids.entry(topic).or_insert_with(|| {
            let request = MetadataRequest { topics: None, ..MetadataRequest::default() };
            let mut id = None;
            // Each shard applies metadata separately, so this one may not know the topic yet.
            until("the connection's shard knows the topic", || {
                let response = self.client.call(Api::Metadata, 12, &request);
                let topics = response.read::<MetadataResponse<'_>>().topics;
                id = topics.iter().find(|it| it.name == Some(topic)).map(|it| it.topic_id);
                id.is_some()
            });
            id.unwrap()
        })
    }

    fn send(&mut self, listed: &[(Key, i64)], forgotten: &[Key]) -> PendingRequest {
        let mut request = self.request.clone();
        for run in listed.chunk_by(|a, b| a.0.0 == b.0.0) {
            let partitions = run.iter().map(|&((_, partition), fetch_offset)| FetchPartition {
                partition,
                fetch_offset,
                partition_max_bytes: self.partition_max_bytes,
                last_fetched_epoch: self.last_fetched_epoch,
                ..FetchPartition::default()
            });
            let (topic, partitions) = (run[0].0.0, partitions.collect());
            request.topics.push(FetchTopic { topic, topic_id: self.id_of(topic), partitions });
        }
        for &(topic, index) in forgotten {
            let (topic_id, partitions) = (self.id_of(topic), vec![index]);
            request.forgotten_topics_data.push(ForgottenTopic { topic, topic_id, partitions });
        }
        self.client.send(Api::Fetch, self.version, &request)
    }

    fn receive(&mut self, pending: PendingRequest) -> Response {
        let response = self.client.receive(pending);
        let body = response.read::<FetchResponse<'_>>();
        let mut partitions = BTreeMap::new();
        for topic in &body.responses {
            let known = self.ids.iter().find(|it| *it.0 == topic.topic || *it.1 == topic.topic_id);
            for it in &topic.partitions {
                let aborted = it.aborted_transactions.iter().flatten();
                let returned = Returned {
                    error: it.error_code,
                    offsets: [it.high_watermark, it.last_stable_offset, it.log_start_offset],
                    preferred: it.preferred_read_replica,
                    diverging: Some((it.diverging_epoch.epoch, it.diverging_epoch.end_offset))
                        .filter(|it| it.0 >= 0),
                    records: it.records.unwrap_or_default().to_vec(),
                    aborted: aborted.map(|it| (it.producer_id, it.first_offset)).collect(),
                };
                let key = (*known.expect("a topic of the session").0, it.partition_index);
                assert!(partitions.insert(key, returned).is_none(), "{key:?} is repeated");
            }
        }
        let FetchResponse { error_code: error, session_id, throttle_time_ms, .. } = body;
        if session_id != 0 {
            self.request.session_id = session_id;
            self.request.session_epoch += 1;
        }
        Response { error, session_id, throttle_time_ms, partitions }
    }

    /// Sends the session's next request, with the fetch offsets of `listed`.
    pub(crate) fn fetch(&mut self, listed: &[(Key, i64)], forgotten: &[Key]) -> Response {
        let pending = self.send(listed, forgotten);
        self.receive(pending)
    }

    /// Fetches on the same connection without the session.
    fn sessionless(&mut self, listed: &[(Key, i64)]) -> Response {
        let saved = self.request.clone();
        (self.request.session_id, self.request.session_epoch) = (0, -1);
        let response = self.fetch(listed, &[]);
        self.request = saved;
        response
    }

    fn has_session(&self) -> bool {
        self.request.session_id != 0
    }
}

fn from_start(count: i32) -> Vec<(Key, i64)> {
    (0..count).map(|index| (("t", index), 0)).collect()
}

fn produce(wire: &mut Wire, (topic, index): Key, bytes: usize) {
    let records = batch(&[record(0, b"k", &vec![b'.'; bytes])], now_ms());
    until("the broker accepts a record", || wire.produce(topic, index, &records).unwrap().0 == 0);
}

/// Starts a broker with a topic `t`, and returns it with a connection for producing.
fn start(shards: &str, partitions: i32, settings: &str) -> (Server, Wire) {
    let arguments: &[&str] = if is_apache_kafka() { &[] } else { &["--shards", shards] };
    let server = Server::start_with(arguments, settings);
    assert_eq!(server.connect().create("t", partitions, &[]), ErrorCode::None);
    let mut probe = Session::new(server.connect(), BY_NAME);
    until("all partitions have a leader", || {
        let response = probe.sessionless(&from_start(partitions));
        response.partitions.values().all(|it| it.error == ErrorCode::None)
    });
    let wire = Wire::connect(server.plan.kafka).unwrap();
    (server, wire)
}

fn metric(server: &Server, name: &str) -> u64 {
    server.plan.metric(&format!("corelog_{name}")).unwrap() as u64
}

#[test]
fn incremental_responses_have_only_the_partitions_that_changed() {
    let (server, mut wire) = start("3", 6, "");
    for (version, offset) in (7..=BY_ID).zip(0..) {
        let mut session = Session::new(server.connect(), version);
        let mut all = from_start(6);
        (all[1].1, all[2].1) = (offset, offset);
        assert_eq!(session.fetch(&all, &[]).partitions.len(), 6);
        assert!(session.has_session() && session.fetch(&[], &[]).partitions.is_empty());

        produce(&mut wire, ("t", 1), 10);
        for _ in 0..2 {
            // The records are repeated until the client advances.
            let response = session.fetch(&[], &[]);
            assert_eq!((response.partitions.len(), response.with_records()), (1, vec![("t", 1)]));
        }
        assert!(session.fetch(&[(("t", 1), offset + 1)], &[("t", 2)]).partitions.is_empty());
        produce(&mut wire, ("t", 2), 10);
        assert!(session.fetch(&[], &[("t", 3), ("t", 99)]).partitions.is_empty());

        // An added partition is returned even if it has no records.
        let response = session.fetch(&[(("t", 2), offset), (("t", 3), 0)], &[]);
        assert_eq!((response.partitions.len(), response.with_records()), (2, vec![("t", 2)]));
    }
}

#[test]
fn session_errors_and_closing_follow_kip_227() {
    let (server, _wire) = start("2", 2, "");
    let mut session = Session::open(&server, BY_ID, 2);
    let (id, next) = (session.request.session_id, session.request.clone());
    for (session_id, epoch, version, expected) in [
        (id, 2, BY_ID, ErrorCode::InvalidFetchSessionEpoch),
        (id, -2, BY_ID, ErrorCode::InvalidFetchSessionEpoch),
        (id ^ 1, 1, BY_ID, ErrorCode::FetchSessionIdNotFound),
        (0, 1, BY_ID, ErrorCode::FetchSessionIdNotFound),
        (id, 1, BY_NAME, ErrorCode::FetchSessionTopicIdError),
    ] {
        (session.request.session_id, session.request.session_epoch) = (session_id, epoch);
        session.version = version;
        let response = session.fetch(&from_start(1), &[]);
        assert_eq!((response.error, response.session_id), (expected, 0));
        assert!(response.partitions.is_empty());
    }
    // Neither those requests nor one without a session have changed the session.
    (session.request, session.version) = (next, BY_ID);
    assert_eq!(session.sessionless(&from_start(2)).session_id, 0);
    assert_eq!(session.fetch(&[], &[]).session_id, id);

    let is_gone = |session: &mut Session, old: FetchRequest<'static>| {
        session.request = old;
        session.fetch(&[], &[]).error == ErrorCode::FetchSessionIdNotFound
    };
    let old = session.request.clone();
    session.request.session_epoch = 0;
    assert!(![0, id].contains(&session.fetch(&from_start(2), &[]).session_id));
    assert!(is_gone(&mut session, old), "a full fetch replaces the session");

    for (epoch, forgotten) in [(-1, &[][..]), (1, &[("t", 0), ("t", 1)])] {
        let mut session = Session::open(&server, BY_ID, 2);
        let old = session.request.clone();
        (session.request.session_epoch, session.request.max_wait_ms) = (epoch, LONG_WAIT_MS);
        let response = session.fetch(&[], forgotten);
        assert_eq!((response.error, response.session_id), (ErrorCode::None, 0));
        assert!(is_gone(&mut session, old));
    }
}

#[test]
fn a_session_belongs_to_its_connection_and_ends_with_it() {
    if is_apache_kafka() {
        return;
    }
    let (server, _wire) = start("1", 3, "");
    let (mut session, mut other) =
        (Session::open(&server, BY_ID, 3), Session::open(&server, BY_ID, 2));
    other.request = session.request.clone();
    assert_eq!(other.fetch(&[], &[]).error, ErrorCode::FetchSessionIdNotFound);
    // A client that opens a session with every request occupies one slot.
    for _ in 0..5 {
        (other.request.session_id, other.request.session_epoch) = (0, 0);
        assert_ne!(other.fetch(&from_start(2), &[]).session_id, 0);
    }
    let usage = || ["fetch_sessions", "fetch_session_partitions"].map(|it| metric(&server, it));
    assert_eq!(usage(), [2, 5]);
    session.request.max_wait_ms = LONG_WAIT_MS;
    session.send(&[], &[]);
    until("the fetch waits", || metric(&server, "waiting_fetches") == 1);
    drop((session, other));
    until("all is released", || usage() == [0, 0] && metric(&server, "waiting_fetches") == 0);
    assert_eq!(server.limit("used", "fetch-session-memory-bytes"), 0);
}

#[test]
fn a_session_stores_no_name_that_is_too_long_for_a_topic() {
    if is_apache_kafka() {
        return;
    }
    let (server, _wire) = start("1", 1, "");
    for (length, is_stored) in [(249, true), (250, false)] {
        let name: &'static str = "x".repeat(length).leak();
        let mut session = Session::open(&server, BY_NAME, 1);
        session.ids.insert(name, TopicId::new([1; 16]));
        let response = session.fetch(&[((name, 0), 0)], &[]);
        assert_eq!(response.error == ErrorCode::FetchSessionIdNotFound, !is_stored);

        session.request.session_epoch = 0;
        let response = session.fetch(&[((name, 0), 0)], &[]);
        assert_eq!(response.partitions[&(name, 0)].error, ErrorCode::UnknownTopicOrPartition);
        assert_eq!(response.session_id != 0, is_stored);
    }
}

#[test]
fn a_session_holds_no_more_partitions_than_one_request() {
    if is_apache_kafka() {
        return;
    }
    let (server, _wire) = start("1", 1, "");
    let mut session = Session::open(&server, BY_NAME, 25_000);
    let replaced = session.fetch(&[(("t", 25_000), 0)], &[("t", 1)]);
    assert_eq!(replaced.error, ErrorCode::None);
    let added = session.fetch(&[(("t", 25_001), 0)], &[]);
    assert_eq!(added.error, ErrorCode::FetchSessionIdNotFound);
    assert_eq!(metric(&server, "fetch_session_evictions_total"), 1);
}

#[test]
fn a_waiting_fetch_is_woken_from_every_shard() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut wire) = start("3", 200, "");
    // The session outgrows its first table of flags.
    let mut session = Session::open(&server, BY_ID, 3);
    session.fetch(&from_start(200), &[]);
    session.request.max_wait_ms = LONG_WAIT_MS;
    let mut listed = Vec::new();
    for index in [0, 1, 2, 63, 64, 65, 197, 198, 199] {
        let pending = session.send(&listed, &[]);
        until("the fetch waits", || metric(&server, "waiting_fetches") == 1);
        assert_eq!(metric(&server, "waiting_cross_shard_fetches"), 0);
        produce(&mut wire, ("t", index), 10);
        assert_eq!(session.receive(pending).with_records(), [("t", index)]);
        listed = vec![(("t", index), 1)];
    }

    session.request.min_bytes = 2_500;
    let pending = session.send(&listed, &[]);
    (10..13).for_each(|index| produce(&mut wire, ("t", index), 1_000));
    assert_eq!(session.receive(pending).with_records(), [("t", 10), ("t", 11), ("t", 12)]);

    let pending = session.send(&[], &[("t", 10), ("t", 11), ("t", 12)]);
    until("the fetch waits", || metric(&server, "waiting_fetches") == 1);
    model::delete_topic(&mut server.connect(), "t");
    assert!(session.receive(pending).partitions.values().any(|it| it.error.is_error()));
}

#[test]
fn the_wait_of_a_fetch_that_reads_nothing_is_not_counted_as_latency() {
    if is_apache_kafka() {
        return;
    }
    let (server, _wire) = start("1", 2, "");
    let mut session = Session::open(&server, BY_ID, 2);
    session.request.max_wait_ms = 200;
    assert!(session.fetch(&[], &[]).partitions.is_empty());
    let series = "corelog_request_stage_seconds_count{api=\"fetch\",stage=\"poll\"}";
    until("the wait is reported", || server.plan.get("/metrics").unwrap().contains(series));
}

#[test]
fn partitions_take_turns_when_a_response_holds_only_one() {
    let (server, mut wire) = start("3", 6, "");
    (0..6).for_each(|index| produce(&mut wire, ("t", index), 1_000));
    for (max_bytes, partition_max_bytes) in [(1, 1 << 20), (1_500, 1 << 20), (1 << 20, 1)] {
        let mut session = Session::new(server.connect(), BY_ID);
        (session.request.max_bytes, session.partition_max_bytes) = (max_bytes, partition_max_bytes);
        let mut served = session.fetch(&from_start(6), &[]).with_records();
        (1..6).for_each(|_| served.extend(session.fetch(&[], &[]).with_records()));
        assert_eq!((served.len(), BTreeSet::from_iter(&served).len()), (6, 6), "{served:?}");

        // Without a session, the first partition with records has priority on whichever shard.
        for first in 0..6 {
            let listed = (0..6).map(|index| (("t", index), i64::from(index < first)));
            let response = session.sessionless(&listed.collect::<Vec<_>>());
            assert_eq!(response.with_records(), [("t", first)]);
        }
    }
}

#[test]
fn records_that_a_quota_removes_are_returned_later() {
    if is_apache_kafka() {
        return;
    }
    let (server, mut wire) = start("2", 2, "");
    let mut session = Session::open(&server, BY_ID, 2);
    let (mut admin, entity) = (server.connect(), ("client-id", Some("test")));
    let mut limit = |rate| {
        let code = crate::client_quotas::alter_for(&mut admin, entity, "consumer_byte_rate", rate);
        assert_eq!(code, ErrorCode::None);
    };
    limit(Some(10_000.0));
    produce(&mut wire, ("t", 0), 125_000);
    let mut other = Session::new(server.connect(), BY_ID);
    until("the quota is used up", || other.sessionless(&from_start(1)).throttle_time_ms > 0);
    let throttled = session.fetch(&[], &[]);
    assert!(throttled.throttle_time_ms > 0 && throttled.session_id != 0);
    limit(None);
    until("the records arrive", || session.fetch(&[], &[]).with_records() == [("t", 0)]);
}

#[test]
fn a_full_cache_keeps_recent_sessions_and_serves_others_without_one() {
    if is_apache_kafka() {
        return;
    }
    let slots = "max.incremental.fetch.session.cache.slots";
    let (server, mut wire) = start("2", 4, &format!("[defaults]\n\"{slots}\" = 2\n"));
    let mut sessions: Vec<_> = (1..=4).map(|count| Session::open(&server, BY_ID, count)).collect();
    assert!(sessions.iter().map(Session::has_session).eq([true, true, false, false]));
    assert_eq!((server.limit("reached_total", slots), server.limit("max", slots)), (2, 2));
    produce(&mut wire, ("t", 0), 10);
    assert_eq!(sessions[3].fetch(&from_start(4), &[]).with_records(), [("t", 0)]);
    assert_eq!(sessions[0].fetch(&[], &[]).with_records(), [("t", 0)]);
    sessions.remove(0);
    until("the slot is free", || Session::open(&server, BY_ID, 1).has_session());
    assert_eq!(metric(&server, "fetch_session_evictions_total"), 0);
}

#[test]
fn sessions_are_evicted_to_stay_within_their_memory() {
    if is_apache_kafka() {
        return;
    }
    // Two sessions of ten partitions fit.
    let limits = "[limits]\nfetch-session-memory-bytes = 7000\nfetch-session-eviction-ms = 0\n";
    let (server, _wire) = start("1", 40, limits);
    let error = |session: &mut Session| session.fetch(&[], &[]).error;
    let (mut first, mut second) =
        (Session::open(&server, BY_ID, 10), Session::open(&server, BY_ID, 10));
    assert_eq!(error(&mut first), ErrorCode::None);
    let mut third = Session::open(&server, BY_ID, 10);
    assert_eq!(error(&mut second), ErrorCode::FetchSessionIdNotFound, "least recently used");
    assert!(!Session::open(&server, BY_ID, 40).has_session(), "larger than the cache");
    assert_eq!([error(&mut first), error(&mut third)], [ErrorCode::None; 2]);

    // A session that grows evicts a smaller one, even while that one's fetch waits.
    first.request.max_wait_ms = LONG_WAIT_MS;
    first.send(&[], &[]);
    until("the fetch waits", || metric(&server, "waiting_fetches") == 1);
    assert_eq!(third.fetch(&from_start(20), &[]).partitions.len(), 10);
    assert_eq!(metric(&server, "fetch_session_partitions"), 20);
    assert_eq!(third.fetch(&from_start(40), &[]).error, ErrorCode::FetchSessionIdNotFound);
    assert_eq!(metric(&server, "fetch_session_evictions_total"), 3);
    assert_eq!(server.limit("used", "fetch-session-memory-bytes"), 0);
}
