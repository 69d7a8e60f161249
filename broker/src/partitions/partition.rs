//! One partition led here: its log, and what it promises to those who write and read it.
//!
//! With one replica the leader's own disk is the whole in-sync set, so the high watermark is the
//! durable offset; with several see `partition/replicas.rs`.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use metadata::config::TopicConfig;
use protocol::batch::compress::{DecompressError, check_framing, decompress, output_limit};
use protocol::batch::records::{Records, largest_record};
use protocol::batch::{
    BatchError, BatchHeader, CheckedBatch, Compression, RawBatch, RecordError, RecordFault,
};
use protocol::mutation::{self, Bug};
use protocol::native::PAYLOAD_BYTES_MAX;
use protocol::{ErrorCode, LeaderEpoch, TopicPartition};
use runtime::Nanos;
use storage::{AppendContext, AppendError, Log, Origin, Ticket};

use crate::partitions::read::check_epoch;
use crate::partitions::read::visible::Visible;
use crate::partitions::recompress::recompress;
use crate::shard::Shard;
use crate::shard::metrics::Count;
use crate::shard::settings;

use put_off::PutOff;
use replicas::Replicas;

mod lookup;
mod put_off;
mod replicas;
mod transactions;

pub(crate) use transactions::Joiner;

/// How sure a producer wants to be (`acks` on the wire).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Acks {
    /// No answer at all.
    None,
    /// On the leader's disk.
    Leader,
    /// On the disk of every in-sync replica.
    InSync,
}

impl Acks {
    /// Reads the wire's number.
    pub(crate) const fn from_wire(number: i16) -> Option<Self> {
        match number {
            0 => Some(Self::None),
            1 => Some(Self::Leader),
            -1 => Some(Self::InSync),
            _ => None,
        }
    }
}

/// Who wrote a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Author {
    /// A client.
    Client,
    /// A client with a transactional id, whose transaction the partition has joined.
    Transaction,
    /// The broker, in a topic of its own.
    Broker,
}

/// Where a batch landed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Landed {
    /// The offset of its first record.
    pub(crate) base_offset: i64,
    /// The broker's time stamp if the topic uses log append time, else -1. Milliseconds.
    pub(crate) log_append_time_ms: i64,
    /// The partition's log start offset.
    pub(crate) log_start_offset: i64,
}

/// Why a batch was not appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) code: ErrorCode,
    pub(crate) message: Option<String>,
    /// Records that are to blame, by their place in the batch, and why (KIP-467).
    pub(crate) records: Vec<(u32, String)>,
}

impl Refusal {
    /// An error with an explanation for people.
    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: Some(message.into()), records: Vec::new() }
    }

    /// An error of some records, of which there is at least one.
    pub(crate) fn of_records(errors: &[RecordError]) -> Self {
        let code = errors.first().map_or(ErrorCode::InvalidRecord, |error| error.code());
        let records = errors.iter().map(|error| (error.index, error.fault.to_string())).collect();
        let message = errors.first().map(ToString::to_string);
        Self { code, message, records }
    }
}

impl From<ErrorCode> for Refusal {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None, records: Vec::new() }
    }
}

/// Whether records are so much of their frame that a log may keep them there, and the frame with them.
pub(crate) const fn is_bulk(records: &[u8], frame: &[u8]) -> bool {
    records.len() / 3 >= frame.len() / 4
}

/// A partition and its leader's state.
pub(crate) struct Partition {
    pub(crate) id: TopicPartition,
    pub(crate) log: Log,
    /// Only the broker itself appends to it, and trims it.
    pub(crate) is_internal: bool,
    epoch: LeaderEpoch,
    config: RefCell<Rc<TopicConfig>>,
    /// Nothing as long as there is one replica.
    replicas: OnceCell<Replicas>,
    was_alone: Cell<bool>,
    resigned: Cell<bool>,
    /// See [`Partition::be_cut_off`].
    is_cut_off: Cell<bool>,
    put_off: PutOff,
    joining: transactions::Joining,
}

/// A batch that has its place.
pub(crate) struct Placed {
    pub(crate) landed: Landed,
    /// When this is durable, the batch is on this broker's disk.
    pub(crate) ticket: Ticket,
    /// The high watermark at which every in-sync replica has it, if somebody waits for that.
    pub(crate) commits_at: Option<i64>,
}

impl Partition {
    /// A partition led here in `epoch`.
    pub(crate) fn new(
        id: TopicPartition,
        log: Log,
        epoch: LeaderEpoch,
        config: Rc<TopicConfig>,
        is_internal: bool,
    ) -> Rc<Self> {
        Rc::new(Self {
            id,
            log,
            is_internal,
            epoch,
            config: RefCell::new(config),
            replicas: OnceCell::new(),
            was_alone: Cell::new(false),
            resigned: Cell::new(false),
            is_cut_off: Cell::new(false),
            put_off: PutOff::default(),
            joining: transactions::Joining::default(),
        })
    }

    /// Tells a client to come again with its batch.
    fn put_off(&self, now: Nanos, code: ErrorCode, records: &[u8]) -> Refusal {
        let header = BatchHeader::peek(records);
        let stamp = header.map(|it| (it.producer_id(), it.base_sequence()));
        self.put_off.note(now, code, stamp.filter(|(_, sequence)| *sequence >= 0));
        code.into()
    }

    /// What a producer's gap is answered with: the batch that is missing may have been refused a moment ago.
    fn gap(&self, now: Nanos, error: &AppendError) -> Refusal {
        self.put_off.code(now).map_or_else(|| refusal(error), Refusal::from)
    }

    /// The same for a producer that the log does not know, where the log itself can see no gap.
    fn check_unknown(&self, shard: &Shard, batch: &CheckedBatch<'_>) -> Result<(), ErrorCode> {
        if self.put_off.is_over() || self.put_off.code(shard.world.now()).is_none() {
            return Ok(());
        }
        let Some(producer) = batch.producer() else { return Ok(()) };
        let Some(sequence) = producer.base_sequence else { return Ok(()) };
        if self.log.knows_producer(producer.id) {
            return Ok(());
        }
        let stamp = (producer.id.get(), sequence);
        self.put_off.code_for_unknown(shard.world.now(), stamp).map_or(Ok(()), Err)
    }

    /// The epoch in which this broker leads it.
    pub(crate) fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The topic's settings as they apply now.
    pub(crate) fn config(&self) -> Rc<TopicConfig> {
        Rc::clone(&self.config.borrow())
    }

    /// Applies changed settings.
    pub(crate) fn configure(&self, config: Rc<TopicConfig>) {
        let mut of_log = settings::log_config(&config);
        if self.is_internal {
            // Only the broker writes there, and a coordinator whose records are refused is stuck. Frames bound them.
            of_log.max_message_bytes = usize::MAX;
        }
        self.log.configure(of_log);
        *self.config.borrow_mut() = config;
    }

    /// Compares the epoch a client believes in with ours (KIP-320); -1 is no belief.
    pub(crate) fn check_epoch(&self, theirs: i32) -> Result<(), ErrorCode> {
        check_epoch(theirs, self.epoch())
    }

    /// Gives the one batch in `records` its place. It is durable when the ticket is. `memory` is where
    /// they lie, if the log may keep that.
    pub(crate) fn append(
        &self,
        shard: &Shard,
        (records, mut memory): (&[u8], Option<&Bytes>),
        acks: Acks,
        author: Author,
    ) -> Result<Placed, Refusal> {
        if self.is_internal && author != Author::Broker {
            let text = "only the broker itself appends to an internal topic";
            return Err(Refusal::new(ErrorCode::InvalidTopicException, text));
        }
        if !self.serves_clients() {
            return Err(self.put_off(shard.world.now(), ErrorCode::NotLeaderOrFollower, records));
        }
        let config = self.config.borrow();
        if acks == Acks::InSync && !self.has_enough() {
            return Err(self.put_off(shard.world.now(), ErrorCode::NotEnoughReplicas, records));
        }
        if self.is_replicated() && records.len() > PAYLOAD_BYTES_MAX {
            // No frame could carry it to the others.
            return Err(ErrorCode::MessageTooLarge.into());
        }
        if mutation::on(Bug::ExtraRecordCopy) {
            std::hint::black_box(records.to_vec());
        }
        let (batch, mut max_timestamp) = checked(records, Inspect::of(&config))?;
        if batch.is_transactional() {
            self.check_transaction(shard.world.now(), &batch, author)?;
        }
        let recompressed;
        let batch = match settings::codec(&config) {
            Some((codec, level)) if codec != batch.compression() => {
                let actual_max;
                (recompressed, actual_max) = recompress(&batch, codec, level)?;
                (memory, max_timestamp) = (None, Some(actual_max));
                checked(&recompressed, Inspect::default())?.0
            }
            _ => batch,
        };
        self.check_unknown(shard, &batch)?;
        let context = AppendContext {
            epoch: self.epoch(),
            now_ms: shard.world.wall_ms(),
            origin: Origin::Client,
            max_timestamp,
        };
        let appended =
            self.log.append_received(&batch, context, memory).map_err(|error| match error {
                AppendError::OutOfOrderSequence { .. } => self.gap(shard.world.now(), &error),
                _ => refusal(&error),
            })?;
        if !appended.duplicate {
            shard.metrics.add(Count::ProduceBatches, 1);
            shard.metrics.add(Count::ProduceRecords, u64::from(batch.record_count()));
            shard.metrics.add(Count::ProduceBytes, batch.bytes().len() as u64);
        }
        let landed = Landed {
            base_offset: appended.base_offset.get(),
            log_append_time_ms: appended.log_append_time_ms.unwrap_or(-1),
            log_start_offset: self.log.log_start_offset().get(),
        };
        let waits = acks == Acks::InSync && self.is_replicated();
        let commits_at = waits.then(|| appended.next_offset.get());
        Ok(Placed { landed, ticket: appended.ticket, commits_at })
    }

    /// What readers may see of it, or those who read committed records only.
    pub(crate) fn visible(&self, committed: bool) -> Visible<'_> {
        Visible {
            log: &self.log,
            high_watermark: self.high_watermark(),
            is_current: self.is_current(),
            committed,
        }
    }
}

/// What a topic wants to know of the records in a compressed batch.
#[derive(Debug, Clone, Copy, Default)]
struct Inspect {
    /// That all of them have a key.
    keys: bool,
    /// That none is larger.
    bytes_max: Option<u32>,
}

impl Inspect {
    fn of(config: &TopicConfig) -> Self {
        Self { keys: config.cleanup.compact, bytes_max: config.decompressed_record_max }
    }
}

/// Checks what a client sent: exactly one whole batch that Kafka would take as well, whose records
/// are what the topic wants. Also says its largest timestamp where its records were looked at and the
/// header is wrong.
fn checked(records: &[u8], want: Inspect) -> Result<(CheckedBatch<'_>, Option<i64>), Refusal> {
    if records.is_empty() {
        return Err(Refusal::new(ErrorCode::InvalidRecord, "there is no record batch"));
    }
    let (batch, rest) = RawBatch::split_first(records).map_err(|error| batch_refusal(&error))?;
    if !rest.is_empty() {
        let text = "a produce request carries exactly one record batch per partition";
        return Err(Refusal::new(ErrorCode::InvalidRecord, text));
    }
    let batch = batch.check_produced().map_err(|error| batch_refusal(&error))?;
    let unpacked;
    let (walk, section) = if batch.compression() == Compression::None {
        (batch.walk(), batch.record_bytes())
    } else {
        let packed = batch.record_bytes();
        let corrupt = |error: DecompressError| Refusal::new(error.code(), error.to_string());
        // Its frame must be one that every consumer can read.
        check_framing(batch.compression(), packed).map_err(corrupt)?;
        let topic_needs_records = want.keys || want.bytes_max.is_some();
        // Older sarama versions leave the max timestamp at -1. A wrong value that is not below
        // the first timestamp could only be detected by decompressing every batch.
        let first_timestamp = batch.header().base_timestamp();
        if !topic_needs_records && batch.max_timestamp() >= first_timestamp.max(0) {
            return Ok((batch, None));
        }
        unpacked = match decompress(batch.compression(), packed, output_limit(packed.len())) {
            // The batch may be valid, so store it with the best lower bound.
            Err(DecompressError::TooLarge { .. } | DecompressError::Unsupported(_))
                if !topic_needs_records =>
            {
                return Ok((batch, Some(first_timestamp)));
            }
            unpacked => unpacked.map_err(corrupt)?,
        };
        let walk = batch.walk_decompressed(&unpacked);
        if walk.is_ok()
            && let Some(most) = want.bytes_max
            && largest_record(&unpacked) > most
        {
            // Kafka says no more than this, either.
            return Err(ErrorCode::InvalidRecord.into());
        }
        (walk, &unpacked[..])
    };
    let walk = walk.map_err(|error| Refusal::of_records(&[error]))?;
    if want.keys && walk.first_null_key.is_some() {
        return Err(keyless(Records::new(batch.header(), section)));
    }
    let corrected = (walk.max_timestamp != batch.max_timestamp()).then_some(walk.max_timestamp);
    Ok((batch, corrected))
}

/// Records named in one refusal; a client takes the others of the batch for refused as well.
const RECORDS_NAMED_MAX: usize = 1_000;

/// What is said of records without a key, by which a compacted topic would keep them.
fn keyless(records: Records<'_>) -> Refusal {
    let nulls = (0..).zip(records).filter(|(_, it)| it.is_ok_and(|record| record.key.is_none()));
    let errors = nulls.map(|(index, _)| RecordError { index, fault: RecordFault::NoKey });
    Refusal::of_records(&errors.take(RECORDS_NAMED_MAX).collect::<Vec<_>>())
}

fn batch_refusal(error: &BatchError) -> Refusal {
    Refusal::new(error.code(), error.to_string())
}

/// What Kafka itself would answer.
fn refusal(error: &AppendError) -> Refusal {
    let code = match error {
        AppendError::OutOfOrderSequence { .. } => ErrorCode::OutOfOrderSequenceNumber,
        AppendError::ProducerFenced { .. } => ErrorCode::InvalidProducerEpoch,
        AppendError::InTransaction => ErrorCode::InvalidTxnState,
        AppendError::CoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
        AppendError::TooLarge { .. } => ErrorCode::MessageTooLarge,
        AppendError::InvalidTimestamp { .. } => ErrorCode::InvalidTimestamp,
        AppendError::InvalidRecord => ErrorCode::InvalidRecord,
        AppendError::Fenced | AppendError::Full | AppendError::Offline => {
            ErrorCode::KafkaStorageError
        }
        // Whoever cuts a log back follows another.
        AppendError::Busy => ErrorCode::NotLeaderOrFollower,
        AppendError::Deleted => ErrorCode::UnknownTopicOrPartition,
    };
    Refusal::new(code, error.to_string())
}
