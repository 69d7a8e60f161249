//! Replica fetch (kind 64): a follower reports its position and receives new batches.
//!
//! The session is tied to the connection. The leader tracks each partition's position, so the
//! follower lists only the partitions whose position differs from what earlier responses imply.

use flatbuffers::{FlatBufferBuilder, Vector, WIPOffset};

use super::encoder::Encoder;
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;
use super::parts::{
    check_index, check_payload, no_payload, partition, payload_bytes, take_payload, uuid,
};
use crate::epoch::LeaderEpoch;
use crate::error_code::ErrorCode;
use crate::ids::TopicPartition;
use crate::offset::Offset;

/// A follower's position in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaFetchEntry {
    /// The partition.
    pub partition: TopicPartition,
    /// The follower's current leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The follower's log end offset, which is its fetch offset.
    pub end: Offset,
    /// The leader epoch of the follower's last record, if any.
    pub last_epoch: Option<LeaderEpoch>,
    /// Every record below this offset is durable on the follower. Never above `end`.
    pub durable: Offset,
    /// The follower's log start offset.
    pub log_start: Offset,
    /// The follower has compacted its log below this offset. 0 from an older release.
    pub cleaned: Offset,
    /// How many offsets before `end` were copied from another cluster and are not known to be
    /// committed. Never above `end`; 0 from an older release.
    pub uncommitted: Offset,
    /// What delayed the follower before this report, for the leader's flight recorder, or 0 if the
    /// follower does not say. `docs/internals/latency.md` gives the encoding.
    pub delay: u32,
}

/// A follower's fetch request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaFetchRequest<'a> {
    /// The follower's broker id.
    pub broker: i32,
    /// The follower's broker epoch.
    pub broker_epoch: i64,
    /// The maximum time to wait for data, in milliseconds. `None` only reports progress and gets no
    /// response.
    pub wait_ms: Option<u32>,
    /// The payload size limit in bytes; a single batch may exceed it.
    pub bytes_max: u32,
    /// The partitions whose position changed; at most [`super::ENTRIES_MAX`].
    pub entries: &'a [ReplicaFetchEntry],
    /// Partitions that the follower no longer replicates.
    pub forgotten: &'a [TopicPartition],
    /// For this many microseconds, the leader should read nothing from disk for replicas outside
    /// the ISR. Older releases send 0 and ignore it.
    pub catch_up_pause_us: u32,
}

/// The leader's update for one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaFetchOutcome {
    /// The partition.
    pub partition: TopicPartition,
    /// The error code, or [`ErrorCode::None`]. After an error, replication stops until the follower
    /// lists the partition again.
    pub error: ErrorCode,
    /// The responding broker's leader epoch, if it is the leader.
    pub leader_epoch: Option<LeaderEpoch>,
    /// If the logs diverge before the follower's log end: the last epoch that they may share, and
    /// its end offset on the leader. No batches are sent, and the follower must list the partition
    /// again.
    pub diverging_epoch: Option<(LeaderEpoch, Offset)>,
    /// The high watermark: every record below it is committed.
    pub high_watermark: Offset,
    /// The leader's log start offset.
    pub log_start: Offset,
    /// Tombstones and transaction markers below this offset may be missing from the leader's log.
    pub removal: Offset,
    /// Records may be missing from the leader's log because of newer records below this offset.
    pub superseding: Offset,
    /// The log end offset that the follower must have before appending the batches. On error, the
    /// offset that the follower reported.
    pub from: Offset,
    /// The offset at which the next batches will start. Skipped offsets may precede it.
    pub next: Offset,
    /// Whether `next` is at or after the start of the leader's epoch. Always false from a release
    /// before 1.0.
    pub reaches_epoch: bool,
    /// The size of this partition's batches in the payload, in bytes.
    pub batch_bytes: u32,
}

/// The response to a replica fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaFetchResponse<'a> {
    /// One outcome for each partition with new data or changed state.
    pub outcomes: &'a [ReplicaFetchOutcome],
}

/// A zero-copy view of a replica fetch request.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaFetchRequestView<'a> {
    table: generated::ReplicaFetchRequest<'a>,
}

/// A zero-copy view of a replica fetch response.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaFetchResponseView<'a> {
    table: generated::ReplicaFetchResponse<'a>,
    payload: &'a [u8],
}

fn epoch_number(epoch: Option<LeaderEpoch>) -> i32 {
    epoch.map_or(LeaderEpoch::NONE, LeaderEpoch::get)
}

/// Converts an offset that was validated during decoding.
fn offset(value: i64) -> Offset {
    Offset::new(value).expect("decoding rejects negative offsets")
}

/// Encodes one offset for each entry of a message, unless all are 0.
fn offsets<'b>(
    builder: &mut FlatBufferBuilder<'b>,
    offsets: impl ExactSizeIterator<Item = Offset> + DoubleEndedIterator + Clone,
) -> Option<WIPOffset<Vector<'b, i64>>> {
    let is_needed = offsets.clone().any(|it| it != Offset::ZERO);
    is_needed.then(|| builder.create_vector_from_iter(offsets.map(Offset::get)))
}

/// Checks a list from [`offsets`] for a message with `count` entries.
fn check_offsets(
    frame: &Frame<'_>,
    list: Option<Vector<'_, i64>>,
    count: usize,
) -> Result<(), FrameError> {
    if list.is_none_or(|list| list.len() == count && list.iter().all(|it| it >= 0)) {
        Ok(())
    } else {
        Err(frame.invalid_field("an invalid list of offsets"))
    }
}

/// Returns the offset for entry `at` from a list that passed [`check_offsets`].
fn offset_at(list: Option<Vector<'_, i64>>, at: usize) -> Offset {
    list.map_or(Offset::ZERO, |list| offset(list.get(at)))
}

impl ReplicaFetchRequest<'_> {
    /// Encodes the request frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::ReplicaFetch, correlation, 0, |builder| {
            let entries = self.entries.iter().map(|it| {
                let TopicPartition { topic, index } = it.partition;
                generated::ReplicaEntry::new(
                    &uuid(topic),
                    index.get(),
                    it.leader_epoch.get(),
                    it.end.get(),
                    it.durable.get(),
                    it.log_start.get(),
                    epoch_number(it.last_epoch),
                    it.delay,
                )
            });
            let entries = Some(builder.create_vector_from_iter(entries));
            let forgotten = self.forgotten.iter().map(|TopicPartition { topic, index }| {
                generated::ReplicaPartition::new(&uuid(*topic), index.get())
            });
            let forgotten = Some(builder.create_vector_from_iter(forgotten));
            let cleaned = offsets(builder, self.entries.iter().map(|it| it.cleaned));
            let uncommitted = offsets(builder, self.entries.iter().map(|it| it.uncommitted));
            let fields = generated::ReplicaFetchRequestArgs {
                broker: self.broker,
                broker_epoch: self.broker_epoch,
                wait_ms: self.wait_ms.map_or(-1, |ms| i32::try_from(ms).unwrap_or(i32::MAX)),
                bytes_max: self.bytes_max,
                entries,
                forgotten,
                cleaned,
                catch_up_pause_us: self.catch_up_pause_us,
                uncommitted,
            };
            generated::ReplicaFetchRequest::create(builder, &fields)
        })
    }
}

impl<'a> ReplicaFetchRequestView<'a> {
    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::ReplicaFetchRequest<'a>>(Kind::ReplicaFetch, false)?;
        no_payload(frame)?;
        let entries = table.entries().unwrap_or_default();
        let forgotten = table.forgotten().unwrap_or_default();
        frame.check_entry_count(entries.len())?;
        frame.check_entry_count(forgotten.len())?;
        check_offsets(frame, table.cleaned(), entries.len())?;
        check_offsets(frame, table.uncommitted(), entries.len())?;
        for (at, entry) in entries.iter().enumerate() {
            check_index(frame, entry.partition())?;
            let fits = (0..=entry.end()).contains(&entry.durable())
                && offset_at(table.uncommitted(), at).get() <= entry.end()
                && entry.log_start() >= 0
                && entry.leader_epoch() >= 0;
            if !fits {
                return Err(frame.invalid_field("an invalid log position"));
            }
        }
        for entry in forgotten {
            check_index(frame, entry.partition())?;
        }
        Ok(Self { table })
    }

    /// Returns [`ReplicaFetchRequest::broker`].
    pub fn broker(&self) -> i32 {
        self.table.broker()
    }

    /// Returns [`ReplicaFetchRequest::broker_epoch`].
    pub fn broker_epoch(&self) -> i64 {
        self.table.broker_epoch()
    }

    /// Returns [`ReplicaFetchRequest::wait_ms`].
    pub fn wait_ms(&self) -> Option<u32> {
        u32::try_from(self.table.wait_ms()).ok()
    }

    /// Returns [`ReplicaFetchRequest::bytes_max`].
    pub fn bytes_max(&self) -> u32 {
        self.table.bytes_max()
    }

    /// Returns [`ReplicaFetchRequest::catch_up_pause_us`].
    pub fn catch_up_pause_us(&self) -> u32 {
        self.table.catch_up_pause_us()
    }

    /// Returns [`ReplicaFetchRequest::entries`].
    pub fn entries(&self) -> impl ExactSizeIterator<Item = ReplicaFetchEntry> + use<'a> {
        let (entries, cleaned) = (self.table.entries().unwrap_or_default(), self.table.cleaned());
        let uncommitted = self.table.uncommitted();
        entries.iter().enumerate().map(move |(at, it)| ReplicaFetchEntry {
            partition: partition(it.topic(), it.partition()),
            leader_epoch: LeaderEpoch::new(it.leader_epoch()).unwrap_or_default(),
            end: offset(it.end()),
            last_epoch: LeaderEpoch::new(it.last_epoch()),
            durable: offset(it.durable()),
            log_start: offset(it.log_start()),
            cleaned: offset_at(cleaned, at),
            uncommitted: offset_at(uncommitted, at),
            delay: it.reserved(),
        })
    }

    /// Returns [`ReplicaFetchRequest::forgotten`].
    pub fn forgotten(&self) -> impl ExactSizeIterator<Item = TopicPartition> + use<'a> {
        let forgotten = self.table.forgotten().unwrap_or_default();
        forgotten.iter().map(|it| partition(it.topic(), it.partition()))
    }
}

impl ReplicaFetchResponse<'_> {
    /// Encodes the response head. The caller sends the outcomes' batches after it, in order.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        let payload_bytes = payload_bytes(self.outcomes.iter().map(|it| it.batch_bytes));
        encoder.response(Kind::ReplicaFetch, correlation, payload_bytes, |builder| {
            let outcomes = self.outcomes.iter().map(|it| {
                let TopicPartition { topic, index } = it.partition;
                let parting =
                    it.diverging_epoch.map_or((-1, -1), |(epoch, end)| (epoch.get(), end.get()));
                generated::ReplicaOutcome::new(
                    &uuid(topic),
                    index.get(),
                    it.error.code(),
                    it.reaches_epoch.into(),
                    epoch_number(it.leader_epoch),
                    parting.0,
                    parting.1,
                    it.high_watermark.get(),
                    it.log_start.get(),
                    it.from.get(),
                    it.next.get(),
                    it.batch_bytes,
                    0,
                )
            });
            let outcomes = Some(builder.create_vector_from_iter(outcomes));
            let removal = offsets(builder, self.outcomes.iter().map(|it| it.removal));
            let superseding = offsets(builder, self.outcomes.iter().map(|it| it.superseding));
            let fields = generated::ReplicaFetchResponseArgs { outcomes, removal, superseding };
            generated::ReplicaFetchResponse::create(builder, &fields)
        })
    }
}

impl<'a> ReplicaFetchResponseView<'a> {
    /// Decodes the response.
    ///
    /// # Errors
    /// Fails if the frame is not a valid message of this type, or the batch sizes do not add up to
    /// the payload length.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::ReplicaFetchResponse<'a>>(Kind::ReplicaFetch, true)?;
        let view = Self { table, payload: frame.payload() };
        for outcome in view.raw_outcomes() {
            check_index(frame, outcome.partition())?;
            let offsets =
                [outcome.high_watermark(), outcome.log_start(), outcome.from(), outcome.next()];
            if offsets.iter().any(|offset| *offset < 0) {
                return Err(frame.invalid_field("a negative offset"));
            }
        }
        check_offsets(frame, table.removal(), view.raw_outcomes().len())?;
        check_offsets(frame, table.superseding(), view.raw_outcomes().len())?;
        let shares = view.raw_outcomes().iter().map(generated::ReplicaOutcome::batch_bytes);
        check_payload(frame, shares)?;
        Ok(view)
    }

    /// Iterates over the outcomes and their batches, which are not yet validated.
    pub fn outcomes(
        &self,
    ) -> impl ExactSizeIterator<Item = (ReplicaFetchOutcome, &'a [u8])> + use<'a> {
        let mut rest = self.payload;
        let (removal, superseding) = (self.table.removal(), self.table.superseding());
        self.raw_outcomes().iter().enumerate().map(move |(at, it)| {
            let diverging_epoch =
                LeaderEpoch::new(it.parting_epoch()).zip(Offset::new(it.parting_end()));
            let outcome = ReplicaFetchOutcome {
                partition: partition(it.topic(), it.partition()),
                error: ErrorCode::new(it.error()).unwrap_or(ErrorCode::UnknownServerError),
                leader_epoch: LeaderEpoch::new(it.leader_epoch()),
                diverging_epoch,
                high_watermark: offset(it.high_watermark()),
                log_start: offset(it.log_start()),
                removal: offset_at(removal, at),
                superseding: offset_at(superseding, at),
                from: offset(it.from()),
                next: offset(it.next()),
                reaches_epoch: it.reserved() & 1 != 0,
                batch_bytes: it.batch_bytes(),
            };
            (outcome, take_payload(&mut rest, it.batch_bytes()))
        })
    }

    fn raw_outcomes(&self) -> Vector<'a, generated::ReplicaOutcome> {
        self.table.outcomes().unwrap_or_default()
    }
}
