//! The consumer's fetch task. Keeps at most one request in flight per broker, covering all
//! partitions that the broker leads.

use std::collections::BTreeMap;
use std::rc::Rc;

use protocol::TopicId;
use protocol::error_code::ErrorCode;
use runtime::{Nanos, TaskClass};

use super::fetched;
use super::position::{FetchFailure, FetchOutcome, Generation, NextRequest, PartId, Seek};
use super::{AssignedPartition, LastBatch, Shared, wire_bytes};
use crate::OutOfRange;
use crate::call::{
    EARLIEST, FetchLimits, FetchPart, FetchedPart, LATEST, OffsetPart, OffsetResult,
};
use crate::cluster::MissingTopic;
use crate::error::{ClientError, ConsumeError};
use crate::view::TopicView;
use crate::wire::Peer;

/// The offset lookups and fetches to send to one broker.
#[derive(Default)]
struct BrokerRequest {
    lookups: Vec<(PartId, Generation, OffsetPart)>,
    fetches: Vec<(PartId, Generation, FetchPart)>,
}

/// Maximum number of partitions per request; brokers have a limit too.
const PARTS_MAX: usize = 2_048;

impl Shared {
    /// Sends requests whenever partitions need them, until the consumer is dropped.
    pub(super) async fn run(self: Rc<Self>) {
        while !self.is_closed.get() {
            let retry_at = self.send_requests();
            let woken = self.wake.notified();
            match retry_at {
                Some(at) => {
                    let pause = Nanos::new(at).since(self.world().now());
                    // A timeout and a wake-up are handled the same way.
                    let _elapsed = self.world().timeout(pause, woken).await.is_err();
                }
                None => woken.await,
            }
        }
    }

    /// Sends a request to each leader that has work and no request in flight. Returns when the next
    /// retry is due, if any.
    fn send_requests(self: &Rc<Self>) -> Option<u64> {
        let now = self.world().now().get();
        let mut requests: BTreeMap<i32, BrokerRequest> = BTreeMap::new();
        let mut retry_at: Option<u64> = None;
        let is_lookup_due = now >= self.leader_lookup_at.get();
        let count = self.positions.borrow().len();
        let mut views: BTreeMap<Rc<str>, Option<Rc<TopicView>>> = BTreeMap::new();
        // Rotate the first partition, so that full requests do not starve any partition.
        let turn = self.turn.get();
        self.turn.set(turn.wrapping_add(1));
        for id in (0..count).map(|step| PartId((turn + step) % count)) {
            if self.positions.borrow().is_halted(id) {
                continue;
            }
            let part = self.parts.borrow()[id.0].clone();
            let view = views
                .entry(Rc::clone(&part.topic))
                .or_insert_with(|| self.cluster.fresh_topic(&part.topic))
                .clone();
            let Some(view) = view else {
                self.refresh(&part.topic);
                continue;
            };
            // Old brokers report no topic ids.
            let is_other_topic =
                view.id() != part.topic_id && !view.id().is_zero() && !part.topic_id.is_zero();
            if is_other_topic && !part.is_from_group {
                if !self.positions.borrow().is_drained(id) {
                    continue;
                }
                self.change_topic(id, view.id());
            }
            let leader = view.partition(part.partition).and_then(|known| known.leader);
            let Some(leader) = leader.filter(|_| !(is_other_topic && part.is_from_group)) else {
                // Every response wakes this task, so the backoff needs a time of its own.
                if is_lookup_due {
                    let pause = (Nanos::ZERO + self.cluster.config().retry_backoff).get();
                    self.leader_lookup_at.set(now + pause);
                    self.cluster.invalidate_topic(&part.topic);
                    self.refresh(&part.topic);
                }
                retry_at = Some(retry_at.unwrap_or(u64::MAX).min(self.leader_lookup_at.get()));
                continue;
            };
            let is_full = requests.get(&leader).is_some_and(BrokerRequest::is_full);
            if is_full || self.busy.borrow().contains(&leader) {
                continue;
            }
            let mut positions = self.positions.borrow_mut();
            match positions.next_request(id, now) {
                Some(need) => {
                    requests.entry(leader).or_default().add(id, need, &part, &view);
                }
                None => {
                    if let Some(at) = positions.retry_at(id, now) {
                        retry_at = Some(retry_at.unwrap_or(u64::MAX).min(at));
                    }
                }
            }
        }
        for (leader, request) in requests {
            self.busy.borrow_mut().insert(leader);
            let shared = Rc::clone(self);
            self.world().spawn(TaskClass::Serve, async move {
                shared.execute(leader, request).await;
                shared.busy.borrow_mut().remove(&leader);
                shared.wake.notify_one();
            });
        }
        retry_at
    }

    /// Continues a drained partition in the topic that now has its name.
    fn change_topic(&self, id: PartId, topic_id: TopicId) {
        let (part, mut positions) =
            (&mut self.parts.borrow_mut()[id.0], self.positions.borrow_mut());
        let old_id = std::mem::replace(&mut part.topic_id, topic_id);
        let resumed = part.previous.take_if(|it| it.0 == topic_id);
        // The application named no topic id, and the cached one may have been outdated already.
        if let Some(seek) = positions.pending_seek(id) {
            return positions.seek(id, seek);
        }
        let position = positions.consumed(id);
        part.previous = position.map(|offset| (old_id, offset)).or(part.previous);
        let (topic, partition) = (part.topic.to_string(), part.partition);
        let seek = match (resumed, position, self.config.out_of_range) {
            (Some((_, offset)), ..) => Seek::Offset(offset),
            // The pending lookup applies to any topic.
            (None, None, _) => return,
            (None, _, OutOfRange::Earliest) => Seek::Earliest,
            (None, _, OutOfRange::Latest) => Seek::Latest,
            (None, _, OutOfRange::Fail) => {
                positions.unassign(id);
                return self.report_error(ConsumeError::TopicRecreated { topic, partition });
            }
        };
        tracing::warn!(topic, partition, ?seek, "the topic was recreated; resetting the position");
        positions.reset(id, seek);
    }

    /// Refreshes a topic's metadata in the background, unless a refresh is already running.
    fn refresh(self: &Rc<Self>, topic: &Rc<str>) {
        if !self.refreshing.borrow_mut().insert(Rc::clone(topic)) {
            return;
        }
        let shared = Rc::clone(self);
        let topic = Rc::clone(topic);
        self.world().spawn(TaskClass::Serve, async move {
            if let Err(error) = shared.cluster.find_topic(&topic, MissingTopic::Fail).await {
                let is_from_group = shared.parts.borrow().iter().any(|it| it.is_from_group);
                match error {
                    // The group revokes the partitions, and assigns those of a new topic.
                    ClientError::NoSuchTopic(_) if is_from_group => {}
                    ClientError::NoSuchTopic(_) | ClientError::Rejected { .. } => {
                        shared.report_error(error.into());
                    }
                    _ => {}
                }
                shared.world().sleep(shared.cluster.config().retry_backoff).await;
            }
            shared.refreshing.borrow_mut().remove(&topic);
            shared.wake.notify_one();
        });
    }

    /// Sends the lookups and fetches to a broker and processes the responses.
    async fn execute(&self, leader: i32, request: BrokerRequest) {
        let peer = match self.cluster.peer(leader).await {
            Ok(peer) => peer,
            Err(error) => {
                tracing::debug!(leader, %error, "the leader cannot be reached");
                for (id, generation) in request.parts() {
                    self.fail(id, generation, ErrorCode::LeaderNotAvailable);
                }
                return;
            }
        };
        let BrokerRequest { lookups, fetches } = request;
        if !lookups.is_empty() {
            let parts: Vec<OffsetPart> = lookups.iter().map(|lookup| lookup.2.clone()).collect();
            let found = self.look_up(&peer, &parts).await;
            self.handle_offsets(&lookups, found);
        }
        if !fetches.is_empty() {
            let parts: Vec<FetchPart> = fetches.iter().map(|fetch| fetch.2.clone()).collect();
            let limits = self.limits(&fetches);
            let fetched = peer.fetch(limits, &parts).await;
            let starting = Vec::from_iter(fetches.iter().filter(|(id, generation, _)| {
                self.parts.borrow()[id.0].last_batch.is_none_or(|it| it.generation != *generation)
            }));
            self.handle_fetch(&fetches, fetched);
            self.look_up_last_epochs(&peer, starting).await;
        }
    }

    /// Looks up offsets. A timestamp that no record has reached yields the partition's end. That is
    /// read before a second search, which finds any matching record that has arrived meanwhile.
    async fn look_up(
        &self,
        peer: &Peer,
        parts: &[OffsetPart],
    ) -> Result<Vec<Option<OffsetResult>>, ClientError> {
        let isolation = self.config.isolation;
        let is_unmatched = |it: &Option<OffsetResult>| {
            it.as_ref().is_some_and(|it| !it.error.is_error() && it.offset < 0)
        };
        let mut found = peer.list_offsets(isolation, parts).await?;
        let unmatched = found
            .iter_mut()
            .zip(parts)
            .filter(|(it, part)| part.timestamp >= 0 && is_unmatched(it));
        let (results, timed): (Vec<_>, Vec<_>) =
            unmatched.map(|(it, part)| (it, part.clone())).unzip();
        if !timed.is_empty() {
            let latest = Vec::from_iter(
                timed.iter().map(|it| OffsetPart { timestamp: LATEST, ..it.clone() }),
            );
            let ends = peer.list_offsets(isolation, &latest).await?;
            let matches = peer.list_offsets(isolation, &timed).await?;
            for ((result, end), matched) in results.into_iter().zip(ends).zip(matches) {
                *result = if is_unmatched(&matched) { end } else { matched };
            }
        }
        Ok(found)
    }

    /// Looks up the last batch's leader epoch for each partition whose first fetch was empty. The
    /// leader's current epoch is no substitute on a mirror: it is above the epochs of all copied
    /// batches, so a check with it would miss a truncation (KIP-320).
    async fn look_up_last_epochs(
        &self,
        peer: &Peer,
        mut starting: Vec<&(PartId, Generation, FetchPart)>,
    ) {
        let is_idle = |last: &LastBatch, generation, fetch: &FetchPart| {
            (last.generation, last.next) == (generation, fetch.offset) && fetch.offset > 0
        };
        starting.retain(|(id, generation, fetch)| {
            self.parts.borrow()[id.0].last_batch.is_some_and(|it| is_idle(&it, *generation, fetch))
        });
        let lookups = Vec::from_iter(starting.iter().map(|(.., it)| OffsetPart {
            topic: Rc::clone(&it.topic),
            partition: it.partition,
            timestamp: LATEST,
        }));
        if lookups.is_empty() {
            return;
        }
        let ends = peer.list_offsets(self.config.isolation, &lookups).await.unwrap_or_default();
        for ((id, generation, fetch), end) in starting.into_iter().zip(ends) {
            let last = &mut self.parts.borrow_mut()[id.0].last_batch;
            if let Some(end) = end.filter(|it| it.offset == fetch.offset && it.leader_epoch >= 0)
                && let Some(last) = last.as_mut().filter(|it| is_idle(it, *generation, fetch))
            {
                last.epoch = end.leader_epoch;
            }
        }
    }

    fn limits(&self, fetches: &[(PartId, Generation, FetchPart)]) -> FetchLimits {
        let parts = self.parts.borrow();
        let partition_bytes_max =
            fetches.iter().map(|(id, ..)| parts[id.0].bytes_max).max().unwrap_or(0);
        FetchLimits {
            isolation: self.config.isolation,
            wait_ms: i32::try_from(self.config.fetch_wait_max.as_millis()).unwrap_or(i32::MAX),
            bytes_min: wire_bytes(self.config.fetch_bytes_min),
            bytes_max: wire_bytes(self.config.fetch_bytes_max).max(partition_bytes_max),
            partition_bytes_max,
        }
    }

    fn handle_offsets(
        &self,
        lookups: &[(PartId, Generation, OffsetPart)],
        found: Result<Vec<Option<OffsetResult>>, ClientError>,
    ) {
        let found = found.unwrap_or_else(|error| {
            tracing::debug!(%error, "an offset could not be looked up");
            vec![None; lookups.len()]
        });
        for ((id, generation, requested), found) in lookups.iter().zip(found) {
            match found {
                None => self.fail(*id, *generation, ErrorCode::NetworkException),
                Some(found) if found.error.is_error() => self.fail(*id, *generation, found.error),
                Some(found) => {
                    self.positions.borrow_mut().looked_up(*id, *generation, found.offset.max(0));
                    // A mirror's batches have lower epochs than its leader, so only this one shows
                    // a truncation. A timestamp that no record has reached also yields the end.
                    let is_end = requested.timestamp == LATEST
                        || requested.timestamp >= 0 && found.timestamp < 0;
                    if is_end && found.leader_epoch >= 0 {
                        let (generation, next, epoch) =
                            (*generation, found.offset, found.leader_epoch);
                        self.parts.borrow_mut()[id.0].last_batch =
                            Some(LastBatch { generation, next, epoch, confirmed_in: epoch });
                    }
                }
            }
        }
    }

    fn handle_fetch(
        &self,
        fetches: &[(PartId, Generation, FetchPart)],
        fetched: Result<Vec<Option<FetchedPart>>, ClientError>,
    ) {
        let fetched = fetched.unwrap_or_else(|error| {
            tracing::debug!(%error, "a fetch failed");
            vec![None; fetches.len()]
        });
        for ((id, generation, requested), fetched) in fetches.iter().zip(fetched) {
            match fetched {
                None => self.fail(*id, *generation, ErrorCode::NetworkException),
                Some(part) if part.error.is_error() => self.fail(*id, *generation, part.error),
                Some(FetchedPart { truncated_at: Some(end), .. }) => {
                    self.rewind(*id, *generation, requested, end);
                }
                Some(part) => self.handle_partition(*id, *generation, requested, &part),
            }
        }
    }

    /// Goes back to `end`, from where the log has other records than were fetched.
    fn rewind(&self, id: PartId, generation: Generation, requested: &FetchPart, end: i64) {
        let Some(offset) = self.positions.borrow_mut().truncated(id, generation, end) else {
            return;
        };
        let (topic, partition) = (requested.topic.name.to_string(), requested.partition);
        if self.config.out_of_range == OutOfRange::Fail {
            return self.report_error(ConsumeError::OutOfRange { topic, partition, offset });
        }
        tracing::warn!(
            topic,
            partition,
            offset,
            end,
            "the log was truncated below the position; continuing at the truncation"
        );
    }

    fn handle_partition(
        &self,
        id: PartId,
        generation: Generation,
        requested: &FetchPart,
        part: &FetchedPart,
    ) {
        let name = (&requested.topic.name, requested.partition);
        let parsed = match fetched::parse(name, (&part.records, &part.aborted), requested.offset) {
            Ok(parsed) => parsed,
            Err(what) => {
                self.positions.borrow_mut().halt(id, generation);
                self.report_error(ConsumeError::Damaged {
                    topic: requested.topic.name.to_string(),
                    partition: requested.partition,
                    offset: requested.offset,
                    what,
                });
                return;
            }
        };
        if parsed.is_truncated {
            // The broker truncated even the first batch, so double the fetch size.
            let mut parts = self.parts.borrow_mut();
            let bytes_max = &mut parts[id.0].bytes_max;
            *bytes_max = bytes_max.saturating_mul(2).min(i32::MAX / 2);
        }
        let confirmed_in = requested.leader_epoch;
        let last = parsed.next.zip(parsed.last_epoch).map(|(next, epoch)| LastBatch {
            generation,
            next,
            epoch,
            confirmed_in,
        });
        let before =
            self.parts.borrow()[id.0].last_batch.map(|it| LastBatch { confirmed_in, ..it });
        let before = before.filter(|it| it.generation == generation);
        // Until a batch arrives, the position is known to be valid in the leader's epoch.
        let initial =
            LastBatch { generation, next: requested.offset, epoch: confirmed_in, confirmed_in };
        self.parts.borrow_mut()[id.0].last_batch = last.or(before).or(Some(initial));
        self.parts.borrow_mut()[id.0].has_storage_error = false;
        let arrival = FetchOutcome {
            data: parsed.fetched.map(|fetched| (fetched, parsed.bytes)),
            next: parsed.next.unwrap_or(requested.offset).max(requested.offset),
            high_watermark: part.readable_end,
        };
        self.positions.borrow_mut().fetched(id, generation, arrival);
        self.arrived.notify_all();
    }

    fn fail(&self, id: PartId, generation: Generation, code: ErrorCode) {
        let now = self.world().now().get();
        let part = self.parts.borrow()[id.0].clone();
        if code == ErrorCode::KafkaStorageError && !part.has_storage_error {
            self.parts.borrow_mut()[id.0].has_storage_error = true;
            let (topic, partition) = (&*part.topic, part.partition);
            tracing::warn!(topic, partition, "the broker cannot read the next records; retrying");
        }
        let failure = if code == ErrorCode::OffsetOutOfRange {
            FetchFailure::OutOfRange
        } else {
            self.cluster.invalidate_topic(&part.topic);
            FetchFailure::Retriable
        };
        let out_of_range = self.positions.borrow_mut().failed(id, generation, (now, failure));
        if let Some(offset) = out_of_range {
            let (topic, partition) = (part.topic.to_string(), part.partition);
            let reset_to = match self.config.out_of_range {
                OutOfRange::Earliest => "earliest",
                OutOfRange::Latest => "latest",
                OutOfRange::Fail => {
                    return self.report_error(ConsumeError::OutOfRange {
                        topic,
                        partition,
                        offset,
                    });
                }
            };
            tracing::warn!(
                topic,
                partition,
                offset,
                "the offset is out of range, for example because retention deleted unread \
                 records; continuing at the {reset_to} offset"
            );
        } else if failure == FetchFailure::Retriable && !code.retriable() {
            self.report_error(ClientError::Rejected { code, message: None }.into());
        }
    }
}

impl BrokerRequest {
    fn is_full(&self) -> bool {
        self.lookups.len() + self.fetches.len() >= PARTS_MAX
    }

    fn add(&mut self, id: PartId, need: NextRequest, part: &AssignedPartition, view: &TopicView) {
        let topic = Rc::clone(&view.topic);
        let partition = part.partition;
        match need {
            NextRequest::Lookup { seek, generation } => {
                let timestamp = match seek {
                    Seek::Earliest => EARLIEST,
                    Seek::Latest => LATEST,
                    Seek::Timestamp(timestamp) => timestamp.max(0),
                    Seek::Offset(_) => unreachable!("an offset needs no lookup"),
                };
                self.lookups.push((id, generation, OffsetPart { topic, partition, timestamp }));
            }
            NextRequest::Fetch { offset, generation } => {
                let known = view.partition(partition);
                let leader_epoch = known.map_or(-1, |known| known.leader_epoch);
                let unconfirmed = part.last_batch.filter(|it| {
                    (it.generation, it.next) == (generation, offset)
                        && it.confirmed_in != leader_epoch
                });
                let last_fetched_epoch = unconfirmed.map_or(-1, |it| it.epoch);
                let fetch =
                    FetchPart { topic, partition, offset, leader_epoch, last_fetched_epoch };
                self.fetches.push((id, generation, fetch));
            }
        }
    }

    fn parts(&self) -> Vec<(PartId, Generation)> {
        let lookups = self.lookups.iter().map(|lookup| (lookup.0, lookup.1));
        lookups.chain(self.fetches.iter().map(|fetch| (fetch.0, fetch.1))).collect()
    }
}
