//! ListOffsets (kind 34).

use super::encoder::Encoder;
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;
use super::parts::{check_index, no_payload, partition, uuid};
use crate::error_code::ErrorCode;
use crate::ids::TopicPartition;

/// The special timestamp that selects the offset after the last record.
pub const LATEST: i64 = -1;
/// The special timestamp that selects the log start offset.
pub const EARLIEST: i64 = -2;
/// The special timestamp that selects the record with the largest timestamp (KIP-734).
pub const MAX_TIMESTAMP: i64 = -3;

/// The offset lookup for one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListOffsetsEntry {
    /// The partition.
    pub partition: TopicPartition,
    /// The consumer's current leader epoch; -1 if unknown.
    pub leader_epoch: i32,
    /// Milliseconds since the Unix epoch, or [`LATEST`], [`EARLIEST`] or [`MAX_TIMESTAMP`].
    pub timestamp: i64,
}

/// A native ListOffsets request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListOffsetsRequest<'a> {
    /// Whether [`LATEST`] returns the last stable offset.
    pub read_committed: bool,
    /// One per partition; at most [`super::ENTRIES_MAX`].
    pub entries: &'a [ListOffsetsEntry],
}

/// The lookup result for one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListOffsetsOutcome {
    /// The entry's partition.
    pub partition: TopicPartition,
    /// The error code, or [`ErrorCode::None`] on success.
    pub error: ErrorCode,
    /// The first offset with a timestamp at or after the requested one; -1 if there is none.
    pub offset: i64,
    /// The timestamp of the record at `offset`; -1 if there is none.
    pub timestamp: i64,
    /// The leader epoch of the record at `offset`; -1 if unknown.
    pub leader_epoch: i32,
}

/// A native ListOffsets response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListOffsetsResponse<'a> {
    /// One outcome per entry, in request order.
    pub outcomes: &'a [ListOffsetsOutcome],
}

/// A zero-copy view of a list-offsets request.
#[derive(Debug, Clone, Copy)]
pub struct ListOffsetsRequestView<'a> {
    table: generated::ListOffsetsRequest<'a>,
}

/// A zero-copy view of a list-offsets response.
#[derive(Debug, Clone, Copy)]
pub struct ListOffsetsResponseView<'a> {
    table: generated::ListOffsetsResponse<'a>,
}

impl ListOffsetsRequest<'_> {
    /// Encodes the request frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.request(Kind::ListOffsets, correlation, 0, |builder| {
            let entries = self.entries.iter().map(|it| {
                let TopicPartition { topic, index } = it.partition;
                let topic = uuid(topic);
                generated::ListOffsetsEntry::new(&topic, index.get(), it.leader_epoch, it.timestamp)
            });
            let entries = Some(builder.create_vector_from_iter(entries));
            let read_committed = self.read_committed;
            let fields = generated::ListOffsetsRequestArgs { read_committed, entries };
            generated::ListOffsetsRequest::create(builder, &fields)
        })
    }
}

impl<'a> ListOffsetsRequestView<'a> {
    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::ListOffsetsRequest<'a>>(Kind::ListOffsets, false)?;
        no_payload(frame)?;
        let entries = table.entries().unwrap_or_default();
        frame.check_entry_count(entries.len())?;
        for entry in entries {
            check_index(frame, entry.partition())?;
        }
        Ok(Self { table })
    }

    /// Returns [`ListOffsetsRequest::read_committed`].
    pub fn read_committed(&self) -> bool {
        self.table.read_committed()
    }

    /// Returns [`ListOffsetsRequest::entries`].
    pub fn entries(&self) -> impl ExactSizeIterator<Item = ListOffsetsEntry> + use<'a> {
        self.table.entries().unwrap_or_default().iter().map(|it| ListOffsetsEntry {
            partition: partition(it.topic(), it.partition()),
            leader_epoch: it.leader_epoch(),
            timestamp: it.timestamp(),
        })
    }
}

impl ListOffsetsResponse<'_> {
    /// Encodes the response frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.response(Kind::ListOffsets, correlation, 0, |builder| {
            let outcomes = self.outcomes.iter().map(|it| {
                let TopicPartition { topic, index } = it.partition;
                generated::ListOffsetsOutcome::new(
                    &uuid(topic),
                    index.get(),
                    it.error.code(),
                    0,
                    it.offset,
                    it.timestamp,
                    it.leader_epoch,
                    0,
                )
            });
            let outcomes = Some(builder.create_vector_from_iter(outcomes));
            let fields = generated::ListOffsetsResponseArgs { outcomes };
            generated::ListOffsetsResponse::create(builder, &fields)
        })
    }
}

impl<'a> ListOffsetsResponseView<'a> {
    /// Decodes the response.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::ListOffsetsResponse<'a>>(Kind::ListOffsets, true)?;
        no_payload(frame)?;
        for outcome in table.outcomes().unwrap_or_default() {
            check_index(frame, outcome.partition())?;
        }
        Ok(Self { table })
    }

    /// Returns [`ListOffsetsResponse::outcomes`].
    pub fn outcomes(&self) -> impl ExactSizeIterator<Item = ListOffsetsOutcome> + use<'a> {
        self.table.outcomes().unwrap_or_default().iter().map(|it| ListOffsetsOutcome {
            partition: partition(it.topic(), it.partition()),
            error: ErrorCode::new(it.error()).unwrap_or(ErrorCode::UnknownServerError),
            offset: it.offset(),
            timestamp: it.timestamp(),
            leader_epoch: it.leader_epoch(),
        })
    }
}
