//! Fetch (kind 33): reads record batches from partitions.
//!
//! The response payload holds each outcome's batches in order, exactly as stored in the log. The
//! first batch may start before the fetch offset, and is returned even if it exceeds a limit, so
//! that a consumer always makes progress.

use flatbuffers::Vector;

use super::encoder::Encoder;
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;
use super::parts::{
    check_index, check_payload, no_payload, partition, payload_bytes, take_payload, uuid,
};
use crate::error_code::ErrorCode;
use crate::ids::TopicPartition;

/// The fetch position of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchEntry {
    /// The partition.
    pub partition: TopicPartition,
    /// The consumer's current leader epoch; -1 if unknown (KIP-320).
    pub leader_epoch: i32,
    /// The offset to fetch from.
    pub offset: i64,
    /// The size limit for this partition in bytes; the first batch may exceed it.
    pub bytes_max: u32,
}

/// A native Fetch request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchRequest<'a> {
    /// How long to wait for `bytes_min`, in milliseconds.
    pub wait_ms_max: i32,
    /// The minimum number of bytes to accumulate before responding.
    pub bytes_min: u32,
    /// The total size limit in bytes; the first batch may exceed it.
    pub bytes_max: u32,
    /// Whether to use the `read_committed` isolation level.
    pub read_committed: bool,
    /// The consumer's rack (KIP-392); may be empty.
    pub rack: &'a str,
    /// One per partition; at most [`super::ENTRIES_MAX`].
    pub entries: &'a [FetchEntry],
}

/// The fetch result for one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchOutcome {
    /// The entry's partition.
    pub partition: TopicPartition,
    /// The error code, or [`ErrorCode::None`] on success.
    pub error: ErrorCode,
    /// The offset after the last record that every in-sync replica has; -1 if unknown.
    pub high_watermark: i64,
    /// The last stable offset, below which no transaction is open; -1 if unknown.
    pub last_stable_offset: i64,
    /// The log start offset; -1 if unknown.
    pub log_start_offset: i64,
    /// The current leader if the request had the wrong broker or epoch; otherwise -1.
    pub leader: i32,
    /// The current leader's epoch if `leader` is set; otherwise -1.
    pub leader_epoch: i32,
    /// The size of this partition's batches in the payload, in bytes.
    pub batch_bytes: u32,
}

/// An aborted transaction, whose records a `read_committed` consumer must drop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortedTransaction {
    /// The partition's index in the outcomes.
    pub entry: u32,
    /// The transaction's producer id.
    pub producer_id: i64,
    /// The offset of the transaction's first record.
    pub first_offset: i64,
}

/// A native Fetch response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchResponse<'a> {
    /// One outcome per entry with something to report, in request order.
    pub outcomes: &'a [FetchOutcome],
    /// The aborted transactions, sorted by entry and then by first offset.
    pub aborted: &'a [AbortedTransaction],
}

/// A zero-copy view of a fetch request.
#[derive(Debug, Clone, Copy)]
pub struct FetchRequestView<'a> {
    table: generated::FetchRequest<'a>,
}

/// A zero-copy view of a fetch response.
#[derive(Debug, Clone, Copy)]
pub struct FetchResponseView<'a> {
    table: generated::FetchResponse<'a>,
    payload: &'a [u8],
}

impl FetchRequest<'_> {
    /// Encodes the request frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::Fetch, correlation, 0, |builder| {
            let entries = self.entries.iter().map(|it| {
                let TopicPartition { topic, index } = it.partition;
                generated::FetchEntry::new(
                    &uuid(topic),
                    index.get(),
                    it.leader_epoch,
                    it.offset,
                    it.bytes_max,
                    0,
                )
            });
            let fields = generated::FetchRequestArgs {
                wait_ms_max: self.wait_ms_max,
                bytes_min: self.bytes_min,
                bytes_max: self.bytes_max,
                read_committed: self.read_committed,
                entries: Some(builder.create_vector_from_iter(entries)),
                rack: (!self.rack.is_empty()).then(|| builder.create_string(self.rack)),
            };
            generated::FetchRequest::create(builder, &fields)
        })
    }
}

impl<'a> FetchRequestView<'a> {
    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::FetchRequest<'a>>(Kind::Fetch, false)?;
        no_payload(frame)?;
        let entries = table.entries().unwrap_or_default();
        frame.check_entry_count(entries.len())?;
        for entry in entries {
            check_index(frame, entry.partition())?;
        }
        Ok(Self { table })
    }

    /// Returns [`FetchRequest::wait_ms_max`], with negative values clamped to 0.
    pub fn wait_ms_max(&self) -> u32 {
        u32::try_from(self.table.wait_ms_max()).unwrap_or(0)
    }

    /// Returns [`FetchRequest::bytes_min`].
    pub fn bytes_min(&self) -> u32 {
        self.table.bytes_min()
    }

    /// Returns [`FetchRequest::bytes_max`].
    pub fn bytes_max(&self) -> u32 {
        self.table.bytes_max()
    }

    /// Returns [`FetchRequest::read_committed`].
    pub fn read_committed(&self) -> bool {
        self.table.read_committed()
    }

    /// Returns [`FetchRequest::rack`].
    pub fn rack(&self) -> &'a str {
        self.table.rack().unwrap_or_default()
    }

    /// Returns [`FetchRequest::entries`].
    pub fn entries(&self) -> impl ExactSizeIterator<Item = FetchEntry> + use<'a> {
        self.table.entries().unwrap_or_default().iter().map(|it| FetchEntry {
            partition: partition(it.topic(), it.partition()),
            leader_epoch: it.leader_epoch(),
            offset: it.offset(),
            bytes_max: it.bytes_max(),
        })
    }
}

impl FetchResponse<'_> {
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
        encoder.response(Kind::Fetch, correlation, payload_bytes, |builder| {
            let outcomes = self.outcomes.iter().map(|it| {
                let TopicPartition { topic, index } = it.partition;
                generated::FetchOutcome::new(
                    &uuid(topic),
                    index.get(),
                    it.error.code(),
                    0,
                    it.high_watermark,
                    it.last_stable_offset,
                    it.log_start_offset,
                    it.leader,
                    it.leader_epoch,
                    it.batch_bytes,
                    0,
                )
            });
            let outcomes = Some(builder.create_vector_from_iter(outcomes));
            let aborted = self.aborted.iter().map(|it| {
                generated::AbortedTransaction::new(it.entry, 0, it.producer_id, it.first_offset)
            });
            let aborted =
                (!self.aborted.is_empty()).then(|| builder.create_vector_from_iter(aborted));
            let fields = generated::FetchResponseArgs { outcomes, aborted };
            generated::FetchResponse::create(builder, &fields)
        })
    }
}

impl<'a> FetchResponseView<'a> {
    /// Decodes the response.
    ///
    /// # Errors
    /// Fails if the frame is not a valid message of this type, or the batch sizes do not add up to
    /// the payload length.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::FetchResponse<'a>>(Kind::Fetch, true)?;
        let view = Self { table, payload: frame.payload() };
        for outcome in view.raw_outcomes() {
            check_index(frame, outcome.partition())?;
        }
        check_payload(frame, view.raw_outcomes().iter().map(generated::FetchOutcome::batch_bytes))?;
        Ok(view)
    }

    /// Iterates over the outcomes and their batches, which are not yet validated.
    pub fn outcomes(&self) -> impl ExactSizeIterator<Item = (FetchOutcome, &'a [u8])> + use<'a> {
        let mut rest = self.payload;
        self.raw_outcomes().iter().map(move |it| {
            let outcome = FetchOutcome {
                partition: partition(it.topic(), it.partition()),
                error: ErrorCode::new(it.error()).unwrap_or(ErrorCode::UnknownServerError),
                high_watermark: it.high_watermark(),
                last_stable_offset: it.last_stable_offset(),
                log_start_offset: it.log_start_offset(),
                leader: it.leader(),
                leader_epoch: it.leader_epoch(),
                batch_bytes: it.batch_bytes(),
            };
            (outcome, take_payload(&mut rest, it.batch_bytes()))
        })
    }

    /// Returns [`FetchResponse::aborted`].
    pub fn aborted(&self) -> impl ExactSizeIterator<Item = AbortedTransaction> + use<'a> {
        self.table.aborted().unwrap_or_default().iter().map(|it| AbortedTransaction {
            entry: it.entry(),
            producer_id: it.producer_id(),
            first_offset: it.first_offset(),
        })
    }

    fn raw_outcomes(&self) -> Vector<'a, generated::FetchOutcome> {
        self.table.outcomes().unwrap_or_default()
    }
}
