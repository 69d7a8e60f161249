//! The client's side of a fetch session (KIP-227): a request lists only the partitions whose
//! parameters have changed, and a response only those that have something new.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use protocol::error_code::ErrorCode;
use protocol::ids::TopicId;
use protocol::kafka::fetch::FetchResponse;

use crate::Isolation;
use crate::call::{AbortedTransaction, FetchPart, FetchedPart};
use crate::view::TopicRef;

/// The first Fetch version with sessions.
const FIRST_VERSION: i16 = 7;
const INITIAL_EPOCH: i32 = 0;
const SESSIONLESS_EPOCH: i32 = -1;

/// A partition of the session.
struct SessionPartition {
    /// The fetch offset, leader epoch, last fetched epoch and size limit that the broker has.
    parameters: (i64, i32, i32, i32),
    /// The last high watermark and last stable offset that the broker has returned.
    ends: Option<(i64, i64)>,
    /// The position in the current fetch.
    position: Option<usize>,
}

struct SessionTopic {
    topic: Rc<TopicRef>,
    partitions: BTreeMap<i32, SessionPartition>,
}

#[derive(Default)]
struct SessionState {
    id: i32,
    epoch: i32,
    by_id: bool,
    /// By id and name, of which the one that requests do not use is empty.
    topics: BTreeMap<(TopicId, Rc<str>), SessionTopic>,
}

/// A connection's session. It is empty while a fetch uses the session.
pub(super) struct SessionSlot(RefCell<Option<SessionState>>);

impl Default for SessionSlot {
    fn default() -> Self {
        Self(RefCell::new(Some(SessionState::default())))
    }
}

impl SessionSlot {
    /// Starts a fetch. A fetch that overlaps another one on its connection has no session.
    pub(super) fn take(&self, version: i16, by_id: bool) -> FetchSession<'_> {
        let state = self.0.borrow_mut().take_if(|_| version >= FIRST_VERSION);
        let slot = state.is_some().then_some(self);
        let state =
            state.unwrap_or(SessionState { epoch: SESSIONLESS_EPOCH, ..SessionState::default() });
        let mut session = FetchSession { slot, state, is_in_sync: false };
        if std::mem::replace(&mut session.state.by_id, by_id) != by_id {
            session.restart();
        }
        session
    }
}

/// The session fields of one request.
pub(super) struct SessionRequest {
    pub(super) session_id: i32,
    pub(super) epoch: i32,
    /// The positions of the partitions to list.
    pub(super) listed: Vec<usize>,
    pub(super) forgotten: Vec<(Rc<TopicRef>, Vec<i32>)>,
}

impl SessionRequest {
    pub(super) const fn is_incremental(&self) -> bool {
        self.epoch > INITIAL_EPOCH
    }
}

/// The use of a session by one fetch. If the fetch fails or is cancelled, the next one is full.
pub(super) struct FetchSession<'a> {
    slot: Option<&'a SessionSlot>,
    state: SessionState,
    /// Whether the broker has confirmed `state`.
    is_in_sync: bool,
}

impl Drop for FetchSession<'_> {
    fn drop(&mut self) {
        if !self.is_in_sync {
            self.restart();
        }
        if let Some(slot) = self.slot {
            *slot.0.borrow_mut() = Some(std::mem::take(&mut self.state));
        }
    }
}

impl FetchSession<'_> {
    /// Makes the next request a full one, which replaces the broker's session.
    pub(super) fn restart(&mut self) {
        self.state.topics.clear();
        self.state.epoch = self.state.epoch.min(INITIAL_EPOCH);
    }

    /// Makes `parts` the partitions of the session, and returns the differences.
    pub(super) fn next_request(&mut self, parts: &[FetchPart], bytes_max: i32) -> SessionRequest {
        let SessionState { id, epoch, by_id, topics } = &mut self.state;
        let (mut listed, mut forgotten, mut position) = (Vec::new(), Vec::new(), 0);
        for run in parts.chunk_by(|a, b| Rc::ptr_eq(&a.topic, &b.topic)) {
            let topic = &run[0].topic;
            let new = || SessionTopic { topic: Rc::clone(topic), partitions: BTreeMap::new() };
            let known = topics.entry(key(*by_id, topic.id, &topic.name)).or_insert_with(new);
            for part in run {
                let parameters =
                    (part.offset, part.leader_epoch, part.last_fetched_epoch, bytes_max);
                let new =
                    SessionPartition { parameters: (-1, -1, -1, -1), ends: None, position: None };
                let it = known.partitions.entry(part.partition).or_insert(new);
                if std::mem::replace(&mut it.parameters, parameters) != parameters {
                    listed.push(position);
                }
                it.position = Some(position);
                position += 1;
            }
        }
        topics.retain(|_, known| {
            let unused = known.partitions.extract_if(.., |_, it| it.position.is_none());
            let unused: Vec<i32> = unused.map(|(index, _)| index).collect();
            if !unused.is_empty() {
                forgotten.push((Rc::clone(&known.topic), unused));
            }
            !known.partitions.is_empty()
        });
        SessionRequest { session_id: *id, epoch: *epoch, listed, forgotten }
    }

    /// Returns a result for each of the `count` partitions of the request, or `None` for one about
    /// which the broker has returned nothing so far. `body` is decoded from `frame`.
    pub(super) fn on_response(
        &mut self,
        body: &FetchResponse<'_>,
        frame: &Bytes,
        isolation: Isolation,
        count: usize,
    ) -> Vec<Option<FetchedPart>> {
        let state = &mut self.state;
        let readable_end = |(high_watermark, last_stable)| match isolation {
            Isolation::Uncommitted => high_watermark,
            Isolation::Committed => last_stable,
        };
        let mut outcomes = vec![None; count];
        for topic in &body.responses {
            let key = key(state.by_id, topic.topic_id, topic.topic);
            let Some(known) = state.topics.get_mut(&key) else { continue };
            for result in &topic.partitions {
                let Some(it) = known.partitions.get_mut(&result.partition_index) else { continue };
                let ends = (result.high_watermark, result.last_stable_offset);
                it.ends = (!result.error_code.is_error()).then_some(ends);
                let Some(position) = it.position.take() else { continue };
                let aborted =
                    result.aborted_transactions.iter().flatten().map(|it| AbortedTransaction {
                        producer_id: it.producer_id,
                        first_offset: it.first_offset,
                    });
                outcomes[position] = Some(FetchedPart {
                    error: result.error_code,
                    log_start: result.log_start_offset,
                    diverging_epoch: result.diverging_epoch.epoch,
                    truncated_at: Some(result.diverging_epoch.end_offset).filter(|it| *it >= 0),
                    readable_end: readable_end(ends),
                    aborted: aborted.collect(),
                    records: frame.slice_ref(result.records.unwrap_or_default()),
                });
            }
        }
        // Over its quota, a client gets an empty response whatever has changed (KIP-219).
        let is_throttled = body.responses.is_empty() && body.throttle_time_ms > 0;
        for it in state.topics.values_mut().flat_map(|known| known.partitions.values_mut()) {
            if let Some((position, ends)) = it.position.take().zip(it.ends)
                && !is_throttled
            {
                outcomes[position] = Some(FetchedPart {
                    error: ErrorCode::None,
                    log_start: -1,
                    diverging_epoch: -1,
                    truncated_at: None,
                    readable_end: readable_end(ends),
                    aborted: Vec::new(),
                    records: Bytes::new(),
                });
            }
        }
        (state.id, self.is_in_sync) = (body.session_id, body.session_id != 0);
        state.epoch = state.epoch.checked_add(1).unwrap_or(1);
        outcomes
    }
}

fn key(by_id: bool, id: TopicId, name: &str) -> (TopicId, Rc<str>) {
    if by_id { (id, Rc::default()) } else { (TopicId::ZERO, name.into()) }
}
