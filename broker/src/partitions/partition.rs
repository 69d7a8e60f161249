//! A partition that this broker leads: its log and the guarantees it gives to producers and
//! consumers.
//!
//! With one replica the ISR is just the leader, so the high watermark is the durable offset. For
//! several replicas, see `partition/replicas.rs`.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use metadata::config::{TimestampType, TopicConfig};
use protocol::batch::compress::{DecompressError, check_framing};
use protocol::batch::records::{Records, largest_record};
use protocol::batch::{
    BatchError, BatchHeader, CheckedBatch, Compression, RawBatch, RecordError, RecordFault,
};
use protocol::mutation::{self, Bug};
use protocol::native::PAYLOAD_BYTES_MAX;
use protocol::{ErrorCode, LeaderEpoch, TopicPartition};
use runtime::Nanos;
use runtime::sync::Notify;
use storage::{AppendContext, AppendError, AppendOrigin, Log, Ticket};

use crate::partitions::decompression::DecompressionBudget;
use crate::partitions::read::check_epoch;
use crate::partitions::read::visible::VisibleLog;
use crate::partitions::recompress::recompress;
use crate::shard::Shard;
use crate::shard::metrics::Count;
use crate::shard::metrics::traffic::PartitionTraffic;
use crate::shard::{disk, settings};

use rejections::RecentRejections;
use replicas::ReplicationState;

pub(crate) mod boundaries;
mod lookup;
mod rejections;
mod replicas;
mod sequence_reuse;
mod transactions;

pub(crate) use transactions::TransactionalProducer;

/// The acknowledgement that a producer requires (`acks` on the wire).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Acks {
    /// No response is sent (`acks=0`).
    None,
    /// The batch is on the leader's disk (`acks=1`).
    Leader,
    /// The batch is on the disk of every in-sync replica (`acks=all`).
    InSync,
}

impl Acks {
    /// Parses the wire value of `acks`.
    pub(crate) const fn from_wire(number: i16) -> Option<Self> {
        match number {
            0 => Some(Self::None),
            1 => Some(Self::Leader),
            -1 => Some(Self::InSync),
            _ => None,
        }
    }
}

/// The origin of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchOrigin {
    /// A client.
    Client,
    /// A client with a transactional id, whose transaction includes this partition.
    Transaction,
    /// The broker itself, writing to an internal topic.
    Broker,
}

/// The offsets and timestamp of an appended batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogAppendInfo {
    /// The offset of the batch's first record.
    pub(crate) base_offset: i64,
    /// The broker's timestamp in milliseconds if the topic uses `LogAppendTime`, otherwise -1.
    pub(crate) log_append_time_ms: i64,
    /// The partition's log start offset.
    pub(crate) log_start_offset: i64,
}

/// Why a batch was not appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProduceError {
    pub(crate) code: ErrorCode,
    pub(crate) message: Option<String>,
    /// The invalid records, each with its index in the batch and the reason (KIP-467).
    pub(crate) records: Vec<(u32, String)>,
}

impl ProduceError {
    /// Creates an error with a human-readable message.
    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: Some(message.into()), records: Vec::new() }
    }

    /// Creates an error from per-record errors. `errors` must not be empty.
    pub(crate) fn of_records(errors: &[RecordError]) -> Self {
        let code = errors.first().map_or(ErrorCode::InvalidRecord, |error| error.code());
        let records = errors.iter().map(|error| (error.index, error.fault.to_string())).collect();
        let message = errors.first().map(ToString::to_string);
        Self { code, message, records }
    }
}

impl From<ErrorCode> for ProduceError {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None, records: Vec::new() }
    }
}

/// Returns true if `records` make up about three quarters of `frame` or more, so that the log may
/// keep the whole frame instead of copying them.
pub(crate) const fn is_bulk(records: &[u8], frame: &[u8]) -> bool {
    records.len() / 3 >= frame.len() / 4
}

/// A partition and its leader's state.
pub(crate) struct Partition {
    pub(crate) id: TopicPartition,
    pub(crate) log: Log,
    /// Whether only the broker itself may append to and trim this partition.
    pub(crate) is_internal: bool,
    pub(crate) traffic: PartitionTraffic,
    epoch: LeaderEpoch,
    config: RefCell<Rc<TopicConfig>>,
    /// Replication state; unset while the partition has only one replica.
    replicas: OnceCell<ReplicationState>,
    resigned: Cell<bool>,
    /// Notified when `resigned` is set.
    resigning: Notify,
    /// See [`Partition::set_isolated`].
    is_isolated: Cell<bool>,
    rejections: RecentRejections,
    remote_epochs: lookup::RemoteEpochs,
    verifications: transactions::Verifications,
    /// The high watermark above which the metadata needs the offset of the topic's renaming.
    boundary_due_after: Cell<Option<i64>>,
}

/// A request to append one batch to a partition.
#[derive(Clone, Copy)]
pub(crate) struct AppendRequest<'a> {
    /// The encoded batch, not yet validated.
    pub(crate) records: &'a [u8],
    /// The buffer that holds `records`, if the log may keep it instead of copying.
    pub(crate) memory: Option<&'a Bytes>,
    pub(crate) acks: Acks,
    pub(crate) origin: BatchOrigin,
}

/// A batch in the form in which the log stores it.
struct ValidBatch<'a> {
    batch: CheckedBatch<'a>,
    /// The records' maximum timestamp in Unix milliseconds, if it must replace the header's.
    max_timestamp: Option<i64>,
}

/// A batch that has its offset but may not be durable yet.
pub(crate) struct AppendedBatch {
    pub(crate) info: LogAppendInfo,
    /// The batch is on this broker's disk once this ticket is durable.
    pub(crate) ticket: Ticket,
    /// The high watermark at which the batch is committed, if the producer waits for other
    /// replicas.
    pub(crate) commits_at: Option<i64>,
}

impl Partition {
    /// Creates a partition that this broker leads in `epoch`.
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
            traffic: PartitionTraffic::default(),
            epoch,
            config: RefCell::new(config),
            replicas: OnceCell::new(),
            resigned: Cell::new(false),
            resigning: Notify::new(),
            is_isolated: Cell::new(false),
            rejections: RecentRejections::default(),
            remote_epochs: lookup::RemoteEpochs::default(),
            verifications: transactions::Verifications::default(),
            boundary_due_after: Cell::new(None),
        })
    }

    /// Rejects a batch with a retriable error and records the rejection.
    fn reject_retriable(&self, now: Nanos, code: ErrorCode, records: &[u8]) -> ProduceError {
        let header = BatchHeader::peek(records);
        let stamp = header.map(|it| (it.producer_id(), it.base_sequence()));
        self.record_rejection(now, code, stamp);
        code.into()
    }

    /// Records that a batch got the retriable error `code`. `stamp` is its producer id and base
    /// sequence.
    pub(crate) fn record_rejection(&self, now: Nanos, code: ErrorCode, stamp: Option<(i64, i32)>) {
        self.rejections.record(now, code, stamp.filter(|(_, sequence)| *sequence >= 0));
    }

    /// Returns the error for a sequence gap: retriable if the missing batch may have been rejected
    /// recently, otherwise the log's own error.
    fn sequence_gap_error(&self, now: Nanos, error: &AppendError) -> ProduceError {
        self.rejections.code(now).map_or_else(|| append_error(error), ProduceError::from)
    }

    /// Rejects a batch that may have overtaken another when its producer is unknown to the log,
    /// which therefore cannot detect the gap.
    fn check_unknown_producer(
        &self,
        shard: &Shard,
        batch: &CheckedBatch<'_>,
    ) -> Result<(), ProduceError> {
        let Some(producer) = batch.producer() else { return Ok(()) };
        let Some(sequence @ 1..) = producer.base_sequence else { return Ok(()) };
        if self.log.detects_sequence_gap(producer.id, producer.epoch)
            || self.rejections.accepts_first_batch(shard.world.now(), producer.id.get(), sequence)
        {
            return Ok(());
        }
        let text = "the partition has no state for this producer; retry the earliest batch first";
        Err(ProduceError::new(ErrorCode::NotLeaderOrFollower, text))
    }

    /// The current leader epoch.
    pub(crate) fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The topic's current configuration.
    pub(crate) fn config(&self) -> Rc<TopicConfig> {
        Rc::clone(&self.config.borrow())
    }

    /// Applies a changed topic configuration.
    pub(crate) fn configure(&self, config: Rc<TopicConfig>) {
        let mut log_config = settings::log_config(&config);
        if self.is_internal {
            // Only the broker writes to internal topics, and a group, share or transaction
            // coordinator would be stuck if its records were rejected. The frame size still bounds
            // them.
            log_config.max_message_bytes = usize::MAX;
        }
        self.log.configure(log_config);
        *self.config.borrow_mut() = config;
    }

    /// Validates the client's leader epoch (KIP-320); -1 skips the check.
    pub(crate) fn check_epoch(&self, client_epoch: i32) -> Result<(), ErrorCode> {
        check_epoch(client_epoch, self.epoch())
    }

    /// Admits, validates and appends a batch.
    pub(crate) fn append(
        &self,
        shard: &Shard,
        mut request: AppendRequest<'_>,
        budget: &mut DecompressionBudget,
    ) -> Result<AppendedBatch, ProduceError> {
        self.admit(shard, &request, budget)?;
        if mutation::on(Bug::ExtraRecordCopy) {
            std::hint::black_box(request.records.to_vec());
        }
        let mut recompressed = None;
        let valid = self.validate(shard, &mut request, budget, &mut recompressed)?;
        self.append_valid(shard, &request, &valid)
    }

    /// Checks whether the partition accepts the request now, without parsing its records.
    fn admit(
        &self,
        shard: &Shard,
        request: &AppendRequest<'_>,
        budget: &DecompressionBudget,
    ) -> Result<(), ProduceError> {
        let retriable = |code, message| {
            Err(ProduceError {
                message,
                ..self.reject_retriable(shard.world.now(), code, request.records)
            })
        };
        if self.is_internal && request.origin != BatchOrigin::Broker {
            let text = "only the broker itself appends to an internal topic";
            return Err(ProduceError::new(ErrorCode::InvalidTopicException, text));
        }
        if !self.serves_clients() {
            return retriable(ErrorCode::NotLeaderOrFollower, None);
        }
        if request.acks == Acks::InSync && !self.has_min_isr() {
            let message = disk::too_few_replicas_message(shard, self.id);
            return retriable(ErrorCode::NotEnoughReplicas, message);
        }
        if budget.is_exhausted() {
            let text = "the request's earlier batches took too long to decompress; retry this one";
            return retriable(ErrorCode::RequestTimedOut, Some(text.to_owned()));
        }
        if self.is_replicated() && request.records.len() > PAYLOAD_BYTES_MAX {
            // The batch would not fit into a replication frame.
            return Err(ErrorCode::MessageTooLarge.into());
        }
        Ok(())
    }

    /// Checks the batch and its producer. If the topic requires another codec, the result is in
    /// `recompressed` and no longer in the request's memory.
    fn validate<'a: 'b, 'b>(
        &self,
        shard: &Shard,
        request: &mut AppendRequest<'a>,
        budget: &mut DecompressionBudget,
        recompressed: &'b mut Option<Vec<u8>>,
    ) -> Result<ValidBatch<'b>, ProduceError> {
        let (config, bytes) = (self.config.borrow(), request.records.len());
        let (mut batch, mut max_timestamp) =
            validate_batch(request.records, RecordChecks::of(shard, &config), budget)?;
        if batch.is_transactional() {
            self.check_transaction(shard, &batch, request.origin)?;
        }
        if let Some((codec, level)) = settings::codec(&config)
            && codec != batch.compression()
        {
            // As in Kafka, the limit applies both before and after the compression.
            let bytes_max = settings::log_config(&config).max_message_bytes;
            if bytes > bytes_max && !self.is_internal {
                return Err(append_error(&AppendError::TooLarge { bytes, bytes_max }));
            }
            let (records, actual_max) = recompress(&batch, codec, level, budget)?;
            shard.world.simulate_work(bytes);
            (request.memory, max_timestamp) = (None, Some(actual_max));
            let records = RawBatch(recompressed.insert(records));
            batch = records.check_produced().map_err(|error| batch_error(&error))?;
        }
        self.check_unknown_producer(shard, &batch)?;
        Ok(ValidBatch { batch, max_timestamp })
    }

    /// Appends the batch to the log, which assigns its offsets.
    fn append_valid(
        &self,
        shard: &Shard,
        request: &AppendRequest<'_>,
        ValidBatch { batch, max_timestamp }: &ValidBatch<'_>,
    ) -> Result<AppendedBatch, ProduceError> {
        let AppendRequest { records, memory, acks, .. } = *request;
        let context = AppendContext {
            epoch: self.epoch(),
            now_ms: shard.world.wall_ms(),
            origin: AppendOrigin::Client,
            max_timestamp: *max_timestamp,
        };
        let appended =
            self.log.append_received(batch, context, memory).map_err(|error| match error {
                AppendError::OutOfOrderSequence { .. } => {
                    self.sequence_gap_error(shard.world.now(), &error)
                }
                AppendError::SequenceReused => self.reject_reused_sequence(shard, batch),
                AppendError::Full => {
                    let code = ErrorCode::KafkaStorageError;
                    let message = disk::capacity_message(shard).or(Some(error.to_string()));
                    ProduceError {
                        message,
                        ..self.reject_retriable(shard.world.now(), code, records)
                    }
                }
                _ => append_error(&error),
            })?;
        if !appended.duplicate {
            self.rejections.forget(batch.header().producer_id());
            shard.metrics.add(Count::ProduceBatches, 1);
            shard.metrics.add(Count::ProduceRecords, u64::from(batch.record_count()));
            shard.metrics.add(Count::ProduceBytes, batch.bytes().len() as u64);
            self.traffic.appended(batch.bytes().len(), batch.record_count());
        }
        let info = LogAppendInfo {
            base_offset: appended.base_offset.get(),
            log_append_time_ms: appended.log_append_time_ms.unwrap_or(-1),
            log_start_offset: match self.config.borrow().tiering {
                Some(_) => super::tiered::log_start(shard, &self.log),
                None => self.log.log_start_offset().get(),
            },
        };
        let waits = acks == Acks::InSync && self.is_replicated();
        let commits_at = waits.then(|| appended.next_offset.get());
        Ok(AppendedBatch { info, ticket: appended.ticket, commits_at })
    }

    /// Returns the part of the log that consumers may read; `committed` selects `read_committed`.
    pub(crate) fn visible(&self, committed: bool) -> VisibleLog<'_> {
        VisibleLog {
            log: &self.log,
            high_watermark: self.high_watermark(),
            is_current: self.is_current(),
            committed,
        }
    }
}

/// Per-record checks, for which a compressed batch must be decompressed.
#[derive(Debug, Clone, Copy)]
struct RecordChecks {
    /// The records must be well-formed and agree with the header.
    structure: bool,
    /// Every record must have a key.
    keys: bool,
    /// Maximum size of a decompressed record, in bytes.
    bytes_max: Option<u32>,
    /// The oldest accepted timestamp, in milliseconds since the Unix epoch. The log checks only the
    /// timestamps in the batch header.
    timestamp_min: Option<i64>,
}

impl RecordChecks {
    fn of(shard: &Shard, config: &TopicConfig) -> Self {
        let limits_age = config.timestamp_type == TimestampType::CreateTime
            && config.timestamp_before_max_ms < i64::MAX.unsigned_abs();
        Self {
            structure: shard.config.limits.validate_compressed,
            keys: config.cleanup.compact,
            bytes_max: config.decompressed_record_max,
            timestamp_min: limits_age.then(|| {
                shard.world.wall_ms().saturating_sub_unsigned(config.timestamp_before_max_ms)
            }),
        }
    }
}

/// Validates produced records: exactly one complete batch that Kafka would also accept, whose
/// records pass `checks`. Also returns the actual maximum timestamp if the records were inspected
/// and the header's value is wrong.
fn validate_batch<'a>(
    records: &'a [u8],
    checks: RecordChecks,
    budget: &mut DecompressionBudget,
) -> Result<(CheckedBatch<'a>, Option<i64>), ProduceError> {
    if records.is_empty() {
        return Err(ProduceError::new(ErrorCode::InvalidRecord, "there is no record batch"));
    }
    let (batch, rest) = RawBatch::split_first(records).map_err(|error| batch_error(&error))?;
    if !rest.is_empty() {
        let text = "a produce request carries exactly one record batch per partition";
        return Err(ProduceError::new(ErrorCode::InvalidRecord, text));
    }
    let batch = batch.check_produced().map_err(|error| batch_error(&error))?;
    let decompressed;
    let (walk, section) = if batch.compression() == Compression::None {
        (batch.walk(), batch.record_bytes())
    } else {
        let compressed = batch.record_bytes();
        let corrupt = |error: DecompressError| ProduceError::new(error.code(), error.to_string());
        // The compression framing must be readable by every consumer.
        check_framing(batch.compression(), compressed).map_err(corrupt)?;
        let needs_records = checks.structure
            || checks.keys
            || checks.bytes_max.is_some()
            || checks.timestamp_min.is_some();
        // Older sarama versions leave the max timestamp at -1. A wrong value that is not below
        // the first timestamp could only be detected by decompressing every batch.
        let first_timestamp = batch.header().base_timestamp();
        if !needs_records && batch.max_timestamp() >= first_timestamp.max(0) {
            return Ok((batch, None));
        }
        decompressed = budget.decompress(&batch).map_err(corrupt)?;
        let walk = batch.walk_decompressed(&decompressed);
        if walk.is_ok()
            && let Some(max_bytes) = checks.bytes_max
            && largest_record(&decompressed) > max_bytes
        {
            // Kafka returns this error without a message, too.
            return Err(ErrorCode::InvalidRecord.into());
        }
        (walk, &decompressed[..])
    };
    let walk = walk.map_err(|error| ProduceError::of_records(&[error]))?;
    if checks.keys && walk.first_null_key.is_some() {
        return Err(null_key_error(Records::new(batch.header(), section)));
    }
    let timestamp = walk.min_timestamp;
    if timestamp != -1 && checks.timestamp_min.is_some_and(|oldest| timestamp < oldest) {
        return Err(append_error(&AppendError::InvalidTimestamp { timestamp }));
    }
    let corrected = (walk.max_timestamp != batch.max_timestamp()).then_some(walk.max_timestamp);
    Ok((batch, corrected))
}

/// Maximum number of record errors in one response. The client treats the rest of the batch as
/// rejected anyway.
const RECORD_ERRORS_MAX: usize = 1_000;

/// Builds the error for records without a key, which a compacted topic requires.
fn null_key_error(records: Records<'_>) -> ProduceError {
    let nulls = (0..).zip(records).filter(|(_, it)| it.is_ok_and(|record| record.key.is_none()));
    let errors = nulls.map(|(index, _)| RecordError { index, fault: RecordFault::NoKey });
    ProduceError::of_records(&errors.take(RECORD_ERRORS_MAX).collect::<Vec<_>>())
}

fn batch_error(error: &BatchError) -> ProduceError {
    ProduceError::new(error.code(), error.to_string())
}

/// Maps an append error to the error that Kafka would return.
fn append_error(error: &AppendError) -> ProduceError {
    let code = match error {
        AppendError::OutOfOrderSequence { .. } => ErrorCode::OutOfOrderSequenceNumber,
        // Clients with KIP-360 then abort and bump their epoch. OUT_OF_ORDER_SEQUENCE_NUMBER would
        // be fatal in librdkafka.
        AppendError::SequenceReused => ErrorCode::UnknownProducerId,
        AppendError::ProducerFenced { .. } => ErrorCode::InvalidProducerEpoch,
        AppendError::InTransaction => ErrorCode::InvalidTxnState,
        AppendError::CoordinatorFenced { .. } => ErrorCode::TransactionCoordinatorFenced,
        AppendError::TooLarge { .. } => ErrorCode::MessageTooLarge,
        AppendError::InvalidTimestamp { .. } => ErrorCode::InvalidTimestamp,
        AppendError::InvalidRecord => ErrorCode::InvalidRecord,
        AppendError::Fenced | AppendError::Full | AppendError::Offline => {
            ErrorCode::KafkaStorageError
        }
        // A log is busy while it is being truncated, which happens only on a follower.
        AppendError::Busy => ErrorCode::NotLeaderOrFollower,
        AppendError::Deleted => ErrorCode::UnknownTopicOrPartition,
    };
    ProduceError::new(code, error.to_string())
}
