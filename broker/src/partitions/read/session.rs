//! The partitions of a fetch session (KIP-227), and which of them a fetch must read and return.
//! This module performs no I/O. See `docs/internals/fetch-sessions.md`.
//!
//! A partition is *idle* if its last read succeeded, its log has not reported a change since, and
//! the fetch offset is at the end of its visible records. A partition of the session that is not
//! idle is always in the queue, and a fetch reads only those. For each request, call
//! [`FetchSession::begin`], then `take_changes`, `plan` and `record` for each read, then `finish`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use protocol::kafka::fetch::FetchPartition;
use protocol::reader::Limits;
use protocol::{ErrorCode, Offset, PartitionIndex, TopicId, TopicPartition};
use runtime::Nanos;

use super::signal::ChangeSignal;
use super::{PartitionFetch, PartitionFetchResult};
use crate::partitions::closest_replica::ReadSource;
use crate::shard::fetch_sessions::SessionSize;

/// A response may list all partitions of its session and is encoded without yielding, so a session
/// holds no more of them than one request may list.
pub(crate) const PARTITIONS_MAX: usize = Limits::REQUEST.record_partitions as usize;
/// The memory of a partition in a session, with its index entry, its watcher and unused capacity.
const PARTITION_BYTES: usize = 256;
/// The memory of a topic in a session, without its name.
const TOPIC_BYTES: usize = 512;
/// A follower stops serving consumers when its leader has been silent for some time. No event
/// reports that, so a session that reads from a follower reads all partitions at this interval.
const FOLLOWER_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// A topic as a request identifies it: by name before version 13, and by id from then on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TopicKey<'a> {
    Name(&'a str),
    Id(TopicId),
}

/// One partition of a Fetch response.
pub(crate) struct PartitionResponse<'a> {
    pub(crate) topic: TopicKey<'a>,
    /// Consecutive partitions with the same number are listed under one topic.
    pub(crate) topic_number: u32,
    pub(crate) index: i32,
    pub(crate) result: PartitionFetchResult,
}

/// The inputs, besides the rack, on which the results of all partitions depend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ReadContext {
    /// Covers topics, leaders, ISRs and ACLs.
    pub(crate) metadata_version: Offset,
    pub(crate) committed: bool,
    pub(crate) is_replica: bool,
}

/// The offsets that a response reports for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LogOffsets {
    high_watermark: i64,
    last_stable: i64,
    log_start: i64,
}

impl LogOffsets {
    /// Returns `None` for an error, a redirect or a diverging epoch, which every response repeats.
    fn of(result: &PartitionFetchResult) -> Option<Self> {
        let is_repeated = result.preferred.is_some() || result.diverging.is_some();
        (result.error == ErrorCode::None && !is_repeated).then_some(Self {
            high_watermark: result.high_watermark,
            last_stable: result.last_stable_offset,
            log_start: result.log_start_offset,
        })
    }

    const fn visible_end(self, committed: bool) -> i64 {
        if committed { self.last_stable } else { self.high_watermark }
    }
}

/// What a read of a partition would return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PartitionState {
    /// Only a read can determine it.
    Unknown,
    /// The offsets of the last read. They are current until the log reports a change.
    Known(LogOffsets),
    /// The topic is unknown or the client is not authorized.
    Rejected(ErrorCode),
}

struct SessionPartition {
    /// The position in [`FetchSession::topics`].
    topic: u32,
    index: i32,
    offset: i64,
    max_bytes: u32,
    current_epoch: i32,
    last_fetched_epoch: i32,
    state: PartitionState,
    /// The offsets in the client's last response.
    sent: Option<LogOffsets>,
    /// False if the client has removed the partition. The entry is kept, because the Java client
    /// removes a partition whenever it has buffered records of it.
    is_active: bool,
    is_queued: bool,
    /// Whether the log has a watcher whose notification the session has not taken yet.
    is_watched: bool,
}

impl SessionPartition {
    /// Returns the current offsets if the partition is idle.
    fn idle_offsets(&self, committed: bool) -> Option<LogOffsets> {
        match self.state {
            PartitionState::Known(known) if self.offset >= known.visible_end(committed) => {
                Some(known)
            }
            _ => None,
        }
    }

    /// Whether a fetch must neither read nor return the partition.
    fn is_settled(&self, committed: bool) -> bool {
        !self.is_active || self.idle_offsets(committed).is_some_and(|it| self.sent == Some(it))
    }

    fn enqueue(&mut self, slot: u32, queue: &mut Vec<u32>) {
        if self.is_active && !std::mem::replace(&mut self.is_queued, true) {
            queue.push(slot);
        }
    }
}

struct SessionTopic {
    /// `None` if the session identifies topics by `id`.
    name: Option<Arc<str>>,
    id: TopicId,
    /// The position of each partition in [`FetchSession::partitions`], by partition index.
    slots: BTreeMap<i32, u32>,
}

impl SessionTopic {
    fn key(&self) -> TopicKey<'_> {
        self.name.as_deref().map_or(TopicKey::Id(self.id), TopicKey::Name)
    }
}

/// The state that one consumer's incremental fetches build on.
pub(crate) struct FetchSession {
    id: i32,
    next_epoch: i32,
    has_topic_ids: bool,
    topics: Vec<SessionTopic>,
    topics_by_name: BTreeMap<Arc<str>, u32>,
    topics_by_id: BTreeMap<u128, u32>,
    /// A partition's position is its key in `signal`.
    partitions: Vec<SessionPartition>,
    size: SessionSize,
    /// The partitions that may have something to return, by priority for the response's capacity.
    queue: Vec<u32>,
    /// The partitions of the current read, in the order of `queue`.
    reading: Vec<u32>,
    has_rejected: bool,
    signal: Arc<ChangeSignal>,
    context: ReadContext,
    rack: String,
    refreshed: Nanos,
    reads_follower: bool,
}

impl Drop for FetchSession {
    fn drop(&mut self) {
        self.signal.close();
    }
}

impl FetchSession {
    /// Creates a session without partitions.
    pub(crate) fn new(id: i32, has_topic_ids: bool) -> Self {
        Self {
            id,
            next_epoch: 1,
            has_topic_ids,
            topics: Vec::new(),
            topics_by_name: BTreeMap::new(),
            topics_by_id: BTreeMap::new(),
            partitions: Vec::new(),
            size: SessionSize::default(),
            queue: Vec::new(),
            reading: Vec::new(),
            has_rejected: false,
            signal: Arc::new(ChangeSignal::new(0)),
            context: ReadContext::default(),
            rack: String::new(),
            refreshed: Nanos::ZERO,
            reads_follower: false,
        }
    }

    /// The size of a session with these topics and numbers of partitions.
    pub(crate) fn size_of<'a>(topics: impl Iterator<Item = (TopicKey<'a>, usize)>) -> SessionSize {
        topics.fold(SessionSize::default(), |size, (topic, partitions)| SessionSize {
            partitions: size.partitions + partitions,
            bytes: size.bytes + topic_bytes(topic) + partitions * PARTITION_BYTES,
        })
    }

    pub(crate) const fn id(&self) -> i32 {
        self.id
    }

    pub(crate) const fn size(&self) -> SessionSize {
        self.size
    }

    /// The topic, index and fetch offset of each partition.
    pub(crate) fn offsets(&self) -> impl Iterator<Item = (TopicKey<'_>, i32, i64)> {
        let active = self.partitions.iter().filter(|it| it.is_active);
        active.map(|it| (self.topics[it.topic as usize].key(), it.index, it.offset))
    }

    /// The signal that the logs of this session's partitions notify.
    pub(crate) const fn signal(&self) -> &Arc<ChangeSignal> {
        &self.signal
    }

    /// Accepts the next incremental request.
    ///
    /// # Errors
    /// Fails, and changes nothing, if `epoch` is not the expected one, or if the request identifies
    /// topics in another way than the session.
    pub(crate) fn advance_epoch(&mut self, epoch: i32, has_ids: bool) -> Result<(), ErrorCode> {
        if epoch != self.next_epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if has_ids != self.has_topic_ids {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        self.next_epoch = epoch.checked_add(1).unwrap_or(1);
        Ok(())
    }

    /// Adds partitions, or replaces their fetch parameters.
    pub(crate) fn update(&mut self, topic: TopicKey<'_>, partitions: &[FetchPartition]) {
        if partitions.is_empty() {
            return;
        }
        let (topic, committed) = (self.add_topic(topic), self.context.committed);
        for requested in partitions {
            let slot = self.add_partition(topic, requested.partition);
            let it = &mut self.partitions[slot as usize];
            let (offset, epoch) = (requested.fetch_offset, requested.current_leader_epoch);
            // Only a read can determine whether another offset is out of range, and whether the
            // client's log has diverged.
            let is_at_end = matches!(it.state, PartitionState::Known(known)
                if known.visible_end(committed) == offset);
            if !is_at_end || it.current_epoch != epoch || requested.last_fetched_epoch >= 0 {
                it.state = PartitionState::Unknown;
            }
            (it.offset, it.current_epoch) = (offset, epoch);
            it.last_fetched_epoch = requested.last_fetched_epoch;
            it.max_bytes = u32::try_from(requested.partition_max_bytes).unwrap_or(0);
            if !std::mem::replace(&mut it.is_active, true) {
                it.sent = None;
                self.size.partitions += 1;
            }
            it.enqueue(slot, &mut self.queue);
        }
    }

    /// Removes partitions. Those that are not in the session are ignored.
    pub(crate) fn forget(&mut self, topic: TopicKey<'_>, indexes: &[i32]) {
        let Some(topic) = self.find_topic(topic) else { return };
        let slots = &self.topics[topic as usize].slots;
        for slot in indexes.iter().filter_map(|index| slots.get(index)) {
            let was_active = std::mem::take(&mut self.partitions[*slot as usize].is_active);
            self.size.partitions -= usize::from(was_active);
        }
    }

    fn find_topic(&self, topic: TopicKey<'_>) -> Option<u32> {
        match topic {
            TopicKey::Name(name) => self.topics_by_name.get(name).copied(),
            TopicKey::Id(id) => self.topics_by_id.get(&u128::from_ne_bytes(id.get())).copied(),
        }
    }

    fn add_topic(&mut self, topic: TopicKey<'_>) -> u32 {
        self.find_topic(topic).unwrap_or_else(|| {
            let number = self.topics.len() as u32;
            let (name, id) = match topic {
                TopicKey::Name(name) => (Some(Arc::<str>::from(name)), TopicId::ZERO),
                TopicKey::Id(id) => (None, id),
            };
            match &name {
                Some(name) => self.topics_by_name.insert(Arc::clone(name), number),
                None => self.topics_by_id.insert(u128::from_ne_bytes(id.get()), number),
            };
            self.topics.push(SessionTopic { name, id, slots: BTreeMap::new() });
            self.size.bytes += topic_bytes(topic);
            number
        })
    }

    /// Returns a partition's position. A new partition is not active.
    fn add_partition(&mut self, topic: u32, index: i32) -> u32 {
        *self.topics[topic as usize].slots.entry(index).or_insert_with(|| {
            self.size.bytes += PARTITION_BYTES;
            self.partitions.push(SessionPartition {
                topic,
                index,
                offset: 0,
                max_bytes: 0,
                current_epoch: -1,
                last_fetched_epoch: -1,
                state: PartitionState::Unknown,
                sent: None,
                is_active: false,
                is_queued: false,
                is_watched: false,
            });
            self.partitions.len() as u32 - 1
        })
    }

    /// Starts a fetch, after the request's partitions have been applied.
    pub(crate) fn begin(&mut self, context: ReadContext, rack: &str, now: Nanos) {
        let is_current = context == self.context
            && rack == self.rack
            && self.partitions.len() <= self.signal.capacity()
            && !(self.reads_follower && now.since(self.refreshed) >= FOLLOWER_REFRESH_INTERVAL);
        if !is_current {
            (self.context, self.refreshed, self.reads_follower) = (context, now, false);
            rack.clone_into(&mut self.rack);
            self.refresh();
        }
    }

    /// Discards all that was read, so that the next read covers every partition.
    #[cold]
    fn refresh(&mut self) {
        for (slot, it) in (0..).zip(&mut self.partitions) {
            (it.state, it.is_watched) = (PartitionState::Unknown, false);
            it.enqueue(slot, &mut self.queue);
        }
        // The client may soon add the removed partitions again, which must not cause a refresh.
        let keys = (self.partitions.len() * 5 / 4).min(self.size.partitions * 8);
        if self.partitions.len() > self.size.partitions {
            self.drop_inactive();
        }
        // A new signal cancels all watchers at once, wherever their logs are.
        self.signal.close();
        self.signal = Arc::new(ChangeSignal::new(keys));
    }

    /// Rebuilds the tables from the queue, which must hold every active partition.
    fn drop_inactive(&mut self) {
        let topics = std::mem::take(&mut self.topics);
        let partitions = std::mem::take(&mut self.partitions);
        (self.topics_by_name, self.topics_by_id, self.reading) = Default::default();
        self.size.bytes = 0;
        for slot in std::mem::take(&mut self.queue) {
            let old = &partitions[slot as usize];
            if old.is_active {
                let topic = self.add_topic(topics[old.topic as usize].key());
                let slot = self.add_partition(topic, old.index);
                self.partitions[slot as usize] = SessionPartition { topic, ..*old };
                self.queue.push(slot);
            }
        }
    }

    /// Takes the changes that the logs have reported. Returns the number of partitions that the
    /// response may contain; [`Self::plan`] must then cover all of them, in order.
    pub(crate) fn take_changes(&mut self) -> usize {
        let committed = self.context.committed;
        self.signal.take(|slot| {
            let it = &mut self.partitions[slot as usize];
            (it.state, it.is_watched) = (PartitionState::Unknown, false);
            it.enqueue(slot, &mut self.queue);
        });
        self.queue.retain(|slot| {
            let it = &mut self.partitions[*slot as usize];
            it.is_queued = !it.is_settled(committed);
            it.is_queued
        });
        self.reading.clear();
        self.has_rejected = false;
        self.queue.len()
    }

    /// Appends to `fetches` those partitions in `range` that must be read. `resolve` looks up and
    /// authorizes the topic of every partition in the range.
    pub(crate) fn plan(
        &mut self,
        range: Range<usize>,
        resolve: impl Fn(TopicKey<'_>) -> Result<TopicId, ErrorCode>,
        source: impl Fn(TopicPartition) -> ReadSource,
        fetches: &mut Vec<PartitionFetch>,
    ) {
        let committed = self.context.committed;
        let mut resolved = (u32::MAX, Ok(TopicId::ZERO));
        for &slot in &self.queue[range] {
            let it = &mut self.partitions[slot as usize];
            if resolved.0 != it.topic {
                resolved = (it.topic, resolve(self.topics[it.topic as usize].key()));
            }
            let index = PartitionIndex::new(it.index).ok_or(ErrorCode::UnknownTopicOrPartition);
            match resolved.1.and_then(|topic| Ok(TopicPartition { topic, index: index? })) {
                Err(code) => (it.state, self.has_rejected) = (PartitionState::Rejected(code), true),
                Ok(_) if it.idle_offsets(committed).is_some() => {}
                Ok(partition) => {
                    let source = source(partition);
                    self.reads_follower |= source == ReadSource::Follower;
                    self.reading.push(slot);
                    fetches.push(PartitionFetch {
                        partition,
                        offset: it.offset,
                        max_bytes: it.max_bytes,
                        current_epoch: it.current_epoch,
                        last_fetched_epoch: it.last_fetched_epoch,
                        source,
                        committed,
                        watch: (!it.is_watched).then_some(slot),
                    });
                }
            }
        }
    }

    /// Whether [`Self::plan`] has found a partition that cannot be read.
    pub(crate) const fn has_rejected(&self) -> bool {
        self.has_rejected
    }

    /// Stores the results of the partitions that [`Self::plan`] selected.
    pub(crate) fn record(&mut self, results: &[PartitionFetchResult]) {
        debug_assert_eq!(results.len(), self.reading.len());
        for (slot, result) in self.reading.iter().zip(results) {
            let it = &mut self.partitions[*slot as usize];
            it.is_watched |= result.is_watched;
            let known = LogOffsets::of(result).filter(|_| it.is_watched);
            it.state = known.map_or(PartitionState::Unknown, PartitionState::Known);
        }
    }

    /// Ends a fetch with the results of its last read. Returns the partitions that have records, an
    /// error, a preferred replica, a diverging epoch, or other offsets than the client has.
    pub(crate) fn finish(
        &mut self,
        results: Vec<PartitionFetchResult>,
    ) -> Vec<PartitionResponse<'_>> {
        let mut responses = Vec::with_capacity(self.queue.len());
        let (mut results, mut read, mut served) = (results.into_iter(), 0, 0);
        self.queue.retain(|&slot| {
            let it = &mut self.partitions[slot as usize];
            let was_read = self.reading.get(read) == Some(&slot);
            read += usize::from(was_read);
            let result = match (was_read.then(|| results.next()).flatten(), it.state) {
                (Some(result), _) => result,
                (None, PartitionState::Known(known)) => PartitionFetchResult {
                    high_watermark: known.high_watermark,
                    last_stable_offset: known.last_stable,
                    log_start_offset: known.log_start,
                    ..PartitionFetchResult::error(ErrorCode::None)
                },
                (None, PartitionState::Rejected(code)) => PartitionFetchResult::error(code),
                (None, PartitionState::Unknown) => return true,
            };
            let (offsets, has_records) = (LogOffsets::of(&result), result.bytes > 0);
            if has_records || offsets.is_none() || offsets != it.sent {
                it.sent = offsets;
                let topic = self.topics[it.topic as usize].key();
                let (topic_number, index) = (it.topic, it.index);
                responses.push(PartitionResponse { topic, topic_number, index, result });
            }
            if has_records {
                // The front of `reading` has been processed, and collects these partitions.
                self.reading[served] = slot;
                served += 1;
            }
            !has_records
        });
        // Partitions with records move behind those that the size limit may have excluded.
        self.queue.extend_from_slice(&self.reading[..served]);
        responses
    }
}

const fn topic_bytes(topic: TopicKey<'_>) -> usize {
    match topic {
        TopicKey::Name(name) => TOPIC_BYTES + name.len(),
        TopicKey::Id(_) => TOPIC_BYTES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epoch_wraps_around_to_one() {
        let mut session = FetchSession::new(1, true);
        session.next_epoch = i32::MAX;
        assert_eq!(session.advance_epoch(i32::MAX, true), Ok(()));
        assert_eq!(session.advance_epoch(i32::MIN, true), Err(ErrorCode::InvalidFetchSessionEpoch));
        assert_eq!(session.advance_epoch(1, true), Ok(()));
    }
}
