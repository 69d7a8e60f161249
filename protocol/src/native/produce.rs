//! Produce (kind 32): appends record batches to partitions.
//!
//! The payload holds one batch per entry, in order. Each must pass
//! [`crate::batch::RawBatch::check_produced`]. Batches for the same partition are appended in
//! order.

use flatbuffers::Vector;

use super::encoder::Encoder;
use super::frame::{Frame, FrameError, Kind};
use super::generated::corelog::native as generated;
use super::parts::{
    check_index, check_payload, no_payload, partition, payload_bytes, take_payload, uuid,
};
use crate::error_code::ErrorCode;
use crate::ids::TopicPartition;

/// The destination and size of one batch in the payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProduceEntry {
    /// The partition.
    pub partition: TopicPartition,
    /// The batch's size, in bytes.
    pub batch_bytes: u32,
}

/// A native Produce request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProduceRequest<'a> {
    /// 0: no response; 1: respond once durable on the leader; -1: once durable on all in-sync
    /// replicas.
    pub acks: i16,
    /// How long to wait for the acknowledgements, in milliseconds.
    pub timeout_ms: i32,
    /// Set when the producer writes inside a transaction.
    pub transactional_id: Option<&'a str>,
    /// One per batch; at most [`super::ENTRIES_MAX`].
    pub entries: &'a [ProduceEntry],
}

/// The append result for one batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProduceOutcome {
    /// The entry's partition.
    pub partition: TopicPartition,
    /// The error code, or [`ErrorCode::None`] on success.
    pub error: ErrorCode,
    /// The first record's offset; -1 with an error.
    pub base_offset: i64,
    /// The append time in milliseconds since the Unix epoch; -1 if the topic uses `CreateTime`.
    pub log_append_time_ms: i64,
    /// The log start offset; -1 if unknown.
    pub log_start_offset: i64,
}

/// Details about a rejected batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordProblem<'a> {
    /// The batch's index in the request's entries.
    pub entry: u32,
    /// The record's index in the batch; `None` if the error concerns the whole batch.
    pub record: Option<u32>,
    /// A one-line error message.
    pub message: &'a str,
}

/// A native Produce response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProduceResponse<'a> {
    /// One per entry of the request, in its order.
    pub outcomes: &'a [ProduceOutcome],
    /// Details about rejected batches; usually empty.
    pub problems: &'a [RecordProblem<'a>],
}

/// A zero-copy view of a produce request.
#[derive(Debug, Clone, Copy)]
pub struct ProduceRequestView<'a> {
    table: generated::ProduceRequest<'a>,
    payload: &'a [u8],
}

/// A zero-copy view of a produce response.
#[derive(Debug, Clone, Copy)]
pub struct ProduceResponseView<'a> {
    table: generated::ProduceResponse<'a>,
}

impl ProduceRequest<'_> {
    /// Encodes the request head. The caller sends the batches after it, in entry order.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the head and batches exceed the frame size limit.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        let payload_bytes = payload_bytes(self.entries.iter().map(|entry| entry.batch_bytes));
        encoder.request(Kind::Produce, correlation, payload_bytes, |builder| {
            let entries = self.entries.iter().map(|it| {
                let TopicPartition { topic, index } = it.partition;
                generated::ProduceEntry::new(&uuid(topic), index.get(), it.batch_bytes)
            });
            let fields = generated::ProduceRequestArgs {
                acks: self.acks,
                timeout_ms: self.timeout_ms,
                transactional_id: self.transactional_id.map(|id| builder.create_string(id)),
                entries: Some(builder.create_vector_from_iter(entries)),
            };
            generated::ProduceRequest::create(builder, &fields)
        })
    }
}

impl<'a> ProduceRequestView<'a> {
    /// Decodes the request.
    ///
    /// # Errors
    /// Fails if the frame is not a valid message of this type, or the batch sizes do not add up to
    /// the payload length.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::ProduceRequest<'a>>(Kind::Produce, false)?;
        let view = Self { table, payload: frame.payload() };
        frame.check_entry_count(view.entries().len())?;
        for entry in view.entries() {
            check_index(frame, entry.partition())?;
        }
        check_payload(frame, view.entries().iter().map(generated::ProduceEntry::batch_bytes))?;
        Ok(view)
    }

    /// Returns [`ProduceRequest::acks`], without validating it.
    pub fn acks(&self) -> i16 {
        self.table.acks()
    }

    /// Returns [`ProduceRequest::timeout_ms`].
    pub fn timeout_ms(&self) -> i32 {
        self.table.timeout_ms()
    }

    /// Returns [`ProduceRequest::transactional_id`].
    pub fn transactional_id(&self) -> Option<&'a str> {
        self.table.transactional_id()
    }

    /// Returns the number of batches.
    pub fn len(&self) -> usize {
        self.entries().len()
    }

    /// Whether the request has no batches.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over the partitions and their batches, which are not yet validated.
    pub fn batches(&self) -> impl ExactSizeIterator<Item = (TopicPartition, &'a [u8])> + use<'a> {
        let mut rest = self.payload;
        self.entries().iter().map(move |entry| {
            (
                partition(entry.topic(), entry.partition()),
                take_payload(&mut rest, entry.batch_bytes()),
            )
        })
    }

    fn entries(&self) -> Vector<'a, generated::ProduceEntry> {
        self.table.entries().unwrap_or_default()
    }
}

impl ProduceResponse<'_> {
    /// Encodes the response frame, which has no payload.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the frame size limit is exceeded.
    pub fn encode<'e>(
        &self,
        correlation: u64,
        encoder: &'e mut Encoder,
    ) -> Result<&'e [u8], FrameError> {
        encoder.response(Kind::Produce, correlation, 0, |builder| {
            let outcomes = self.outcomes.iter().map(|it| {
                let TopicPartition { topic, index } = it.partition;
                generated::ProduceOutcome::new(
                    &uuid(topic),
                    index.get(),
                    it.error.code(),
                    0,
                    it.base_offset,
                    it.log_append_time_ms,
                    it.log_start_offset,
                )
            });
            let outcomes = Some(builder.create_vector_from_iter(outcomes));
            let mut problems = Vec::with_capacity(self.problems.len());
            for problem in self.problems {
                let fields = generated::RecordProblemArgs {
                    entry: problem.entry,
                    record: problem.record.map_or(-1, u32::cast_signed),
                    message: Some(builder.create_string(problem.message)),
                };
                problems.push(generated::RecordProblem::create(builder, &fields));
            }
            let problems = (!problems.is_empty()).then(|| builder.create_vector(&problems));
            let fields = generated::ProduceResponseArgs { outcomes, problems };
            generated::ProduceResponse::create(builder, &fields)
        })
    }
}

impl<'a> ProduceResponseView<'a> {
    /// Decodes the response.
    ///
    /// # Errors
    /// Fails if the frame has another kind or direction, or is malformed.
    pub fn read(frame: &Frame<'a>) -> Result<Self, FrameError> {
        let table = frame.table::<generated::ProduceResponse<'a>>(Kind::Produce, true)?;
        no_payload(frame)?;
        for outcome in table.outcomes().unwrap_or_default() {
            check_index(frame, outcome.partition())?;
        }
        Ok(Self { table })
    }

    /// Returns [`ProduceResponse::outcomes`].
    pub fn outcomes(&self) -> impl ExactSizeIterator<Item = ProduceOutcome> + use<'a> {
        self.table.outcomes().unwrap_or_default().iter().map(|it| ProduceOutcome {
            partition: partition(it.topic(), it.partition()),
            error: ErrorCode::new(it.error()).unwrap_or(ErrorCode::UnknownServerError),
            base_offset: it.base_offset(),
            log_append_time_ms: it.log_append_time_ms(),
            log_start_offset: it.log_start_offset(),
        })
    }

    /// Returns [`ProduceResponse::problems`].
    pub fn problems(&self) -> impl ExactSizeIterator<Item = RecordProblem<'a>> + use<'a> {
        self.table.problems().unwrap_or_default().iter().map(|it| RecordProblem {
            entry: it.entry(),
            record: u32::try_from(it.record()).ok(),
            message: it.message().unwrap_or_default(),
        })
    }
}
