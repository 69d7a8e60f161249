//! Fetch requests with a session (KIP-227). See `docs/internals/fetch-sessions.md`.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use metadata::topic_name;
use protocol::ErrorCode;
use protocol::kafka::fetch::head::FetchHead;

use super::{Fetch, PARTITIONS_PER_STEP};
use crate::partitions::read::session::{FetchSession, PARTITIONS_MAX, ReadContext};
use crate::partitions::read::{Attempt, LongPoll, first_of};
use crate::partitions::response::EncodedResponse;
use crate::server::kafka::RequestError;
use crate::shard::metrics::Count;

/// The epoch of a full fetch that opens a session.
const INITIAL_EPOCH: i32 = 0;
/// The epoch of a full fetch without a session. It closes the session that it names.
const FINAL_EPOCH: i32 = -1;
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// How a request is served.
pub(super) enum FetchKind {
    /// From this session, to which the request's partitions have been applied.
    Session(Box<FetchSession>),
    /// Without a session.
    Sessionless,
    /// With this error code, and with neither partitions nor a session id.
    Empty(ErrorCode),
}

/// Opens, continues or closes the connection's session, as the request demands.
pub(super) fn classify(fetch: &Fetch<'_>) -> FetchKind {
    let (shard, body) = (&fetch.request.shard, fetch.body);
    let (cache, connection) = (&shard.reads.sessions, fetch.request.caller.stats.id);
    if body.session_epoch == INITIAL_EPOCH {
        return open(fetch).map_or(FetchKind::Sessionless, FetchKind::Session);
    }
    let session = cache.take::<FetchSession>(connection, body.session_id);
    if body.session_epoch == FINAL_EPOCH {
        if session.is_some() {
            cache.remove(shard, connection);
        }
        return FetchKind::Sessionless;
    }
    let Some(mut session) = session else {
        return FetchKind::Empty(ErrorCode::FetchSessionIdNotFound);
    };
    if let Err(code) = session.advance_epoch(body.session_epoch, fetch.has_topic_ids()) {
        cache.put_back(connection, session, shard.world.now());
        return FetchKind::Empty(code);
    }
    if has_overlong_name(fetch) {
        cache.remove(shard, connection);
        return FetchKind::Empty(ErrorCode::FetchSessionIdNotFound);
    }
    shard.metrics.add(Count::IncrementalFetches, 1);
    update(fetch, &mut session);
    for topic in &body.forgotten_topics_data {
        session.forget(fetch.topic_key(topic.topic, topic.topic_id), &topic.partitions);
    }
    if session.size().partitions == 0 {
        // As in Kafka, an empty session is closed.
        cache.remove(shard, connection);
        return FetchKind::Empty(ErrorCode::None);
    }
    if session.size().partitions > PARTITIONS_MAX {
        if shard.network.connections.may_log("fetch session", shard.world.now(), LOG_INTERVAL) {
            tracing::warn!(max = PARTITIONS_MAX, "closed a fetch session with too many partitions");
        }
        shard.metrics.add(Count::FetchSessionEvictions, 1);
        cache.remove(shard, connection);
        return FetchKind::Empty(ErrorCode::FetchSessionIdNotFound);
    }
    match cache.resize(shard, connection, session.size()) {
        true => FetchKind::Session(session),
        false => FetchKind::Empty(ErrorCode::FetchSessionIdNotFound),
    }
}

/// Replaces the connection's session. Returns `None` if the request must be served without one.
fn open(fetch: &Fetch<'_>) -> Option<Box<FetchSession>> {
    let (shard, client) = (&fetch.request.shard, &fetch.request.client);
    let (cache, connection) = (&shard.reads.sessions, fetch.request.caller.stats.id);
    cache.remove(shard, connection);
    let topics = fetch.body.topics.iter().filter(|it| !it.partitions.is_empty());
    let size = FetchSession::size_of(
        topics.map(|it| (fetch.topic_key(it.topic, it.topic_id), it.partitions.len())),
    );
    if size.partitions == 0 || client.is_cancelled() || has_overlong_name(fetch) {
        return None;
    }
    let id = cache.insert(shard, connection, size)?;
    let shard = Rc::downgrade(shard);
    client.on_cancel("fetch session".to_owned(), move || {
        if let Some(shard) = shard.upgrade() {
            shard.reads.sessions.remove(&shard, connection);
        }
    });
    let mut session = Box::new(FetchSession::new(id, fetch.has_topic_ids()));
    update(fetch, &mut session);
    Some(session)
}

/// Whether the request lists a name that is longer than any topic's. A session must not store such
/// a name: its memory counts once, but a response may repeat it for every partition.
fn has_overlong_name(fetch: &Fetch<'_>) -> bool {
    fetch.body.topics.iter().any(|it| it.topic.len() > topic_name::LENGTH_MAX)
}

fn update(fetch: &Fetch<'_>, session: &mut FetchSession) {
    for topic in &fetch.body.topics {
        session.update(fetch.topic_key(topic.topic, topic.topic_id), &topic.partitions);
    }
}

/// Reads the partitions that have changed, waits for records if necessary, builds the response, and
/// returns the session to the cache.
pub(super) async fn fetch(
    fetch: &Fetch<'_>,
    mut session: Box<FetchSession>,
) -> Result<EncodedResponse, RequestError> {
    let (shard, rack) = (&fetch.request.shard, fetch.body.rack_id);
    let mut poll = LongPoll::begin(shard, fetch.bounds(), &fetch.request.client);
    let context = ReadContext {
        metadata_version: shard.view.image().version(),
        committed: fetch.is_committed(),
        is_replica: fetch.is_replica(),
    };
    session.begin(context, rack, poll.now());
    let (mut results, permit) = loop {
        let count = session.take_changes();
        let (mut fetches, mut start) = (Vec::with_capacity(count), 0);
        while start < count {
            if count > PARTITIONS_PER_STEP {
                Box::pin(shard.world.yield_if_needed()).await;
            }
            let (image, end) = (shard.view.image(), count.min(start + PARTITIONS_PER_STEP));
            let source = |id| fetch.source(&image, id);
            session.plan(start..end, |topic| fetch.resolve(&image, topic), source, &mut fetches);
            start = end;
        }
        if session.has_rejected() {
            poll.end_wait();
        }
        let results = match poll.read(&fetches, Some(session.signal())).await {
            Attempt::Complete(mut results, permit) => {
                if fetch.authorizer.is_enabled() {
                    fetch.authorize_again(&fetches, &mut results).await;
                }
                break (results, permit);
            }
            Attempt::Insufficient(results) => results,
        };
        session.record(&results);
        let downloads = poll.downloads(&fetches, &results);
        drop(results);
        poll.wait(or(session.signal().until_changed(), first_of(downloads))).await;
    };
    session.record(&results);
    fetch.charge(&mut results);
    let head = FetchHead { session_id: session.id(), ..FetchHead::default() };
    let partitions = session.finish(results);
    if partitions.len() > PARTITIONS_PER_STEP {
        Box::pin(shard.world.yield_if_needed()).await;
    }
    let response = fetch.respond(head, partitions, permit);
    shard.reads.sessions.put_back(fetch.request.caller.stats.id, session, poll.now());
    response
}
