//! A partition that this broker leads: its log and the guarantees it gives to producers and
//! consumers.
//!
//! With one replica the ISR is just the leader, so the high watermark is the durable offset. For
//! several replicas, see `partition/replicas.rs`.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use metadata::config::TopicConfig;
use protocol::batch::{BatchHeader, CheckedBatch, OwnedBatch, RecordError};
use protocol::mutation::{self, Bug};
use protocol::native::PAYLOAD_BYTES_MAX;
use protocol::{ErrorCode, LeaderEpoch, TopicPartition};
use runtime::sync::Notify;
use runtime::{BlockingPanicked, Nanos};
use storage::{AppendContext, AppendError, AppendOrigin, Log, Ticket};

use crate::partitions::decompression::{ValidationError, WorkBudget};
use crate::partitions::read::check_epoch;
use crate::partitions::read::visible::VisibleLog;
use crate::partitions::validation::{BatchRules, ValidBatch, validate};
use crate::shard::Shard;
use crate::shard::metrics::Count;
use crate::shard::metrics::traffic::PartitionTraffic;
use crate::shard::{disk, settings};

use rejections::RecentRejections;
use replicas::ReplicationState;

pub(crate) mod boundaries;
mod lookup;
pub(crate) mod mirror;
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
    Transaction {
        /// When the broker read the request.
        arrived: Nanos,
    },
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

impl From<BlockingPanicked> for ProduceError {
    fn from(error: BlockingPanicked) -> Self {
        Self::new(ErrorCode::UnknownServerError, error.to_string())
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
    /// Set if the partition is a read-only mirror in this leader epoch.
    mirror: OnceCell<Rc<mirror::MirrorLeader>>,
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
    /// When the batch reached this shard, if it has waited since.
    pub(crate) deferred_at: Option<Nanos>,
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
            mirror: OnceCell::new(),
        })
    }

    /// Rejects a batch with a retriable error and records the rejection.
    pub(super) fn reject_retriable(
        &self,
        now: Nanos,
        code: ErrorCode,
        records: &[u8],
    ) -> ProduceError {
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
    fn sequence_gap_error(&self, arrived: Nanos, error: &AppendError) -> ProduceError {
        self.rejections.code(arrived).map_or_else(|| append_error(error), ProduceError::from)
    }

    /// Rejects a batch that may have overtaken another when its producer is unknown to the log,
    /// which therefore cannot detect the gap.
    #[inline(always)]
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
    ///
    /// # Errors
    /// The batch is rejected, or `budget` does not cover its validation and nothing has changed.
    #[inline(always)]
    pub(crate) fn append(
        &self,
        shard: &Shard,
        request: &AppendRequest<'_>,
        budget: &mut WorkBudget,
    ) -> Result<AppendedBatch, ValidationError> {
        self.admit(shard, request, budget)?;
        if mutation::on(Bug::ExtraRecordCopy) {
            std::hint::black_box(request.records.to_vec());
        }
        let valid = validate(request.records, &self.batch_rules(shard), budget)?;
        Ok(self.append_valid(shard, request, &valid)?)
    }

    /// What the topic currently requires of a batch.
    #[inline(always)]
    pub(crate) fn batch_rules(&self, shard: &Shard) -> BatchRules {
        BatchRules::of(shard, &self.config.borrow(), self.is_internal)
    }

    /// Checks whether the partition accepts the request now, without parsing its records.
    #[inline(always)]
    pub(super) fn admit(
        &self,
        shard: &Shard,
        request: &AppendRequest<'_>,
        budget: &WorkBudget,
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
        if self.mirror().is_some() {
            return Err(self.reject_write(shard, request.records));
        }
        if request.acks == Acks::InSync && !self.has_min_isr() {
            let message = disk::too_few_replicas_message(shard, self.id);
            return retriable(ErrorCode::NotEnoughReplicas, message);
        }
        if budget.is_exhausted() {
            let text = "the request's earlier batches took too long to decompress; retry this one";
            return retriable(ErrorCode::RequestTimedOut, Some(text.to_owned()));
        }
        Ok(())
    }

    /// Rejects a batch that would not fit into a replication frame, if there are followers.
    #[cold]
    fn check_large_batch(&self, bytes: usize) -> Result<(), ProduceError> {
        static WARNING: std::sync::Once = std::sync::Once::new();
        WARNING.call_once(|| {
            tracing::warn!(partition = %self.id, bytes, limit = PAYLOAD_BYTES_MAX, "a batch exceeds 80% of the size that can be replicated; a partition with a larger batch cannot get another replica");
        });
        match self.is_replicated() && bytes > PAYLOAD_BYTES_MAX {
            true => Err(ErrorCode::MessageTooLarge.into()),
            false => Ok(()),
        }
    }

    /// Checks the batch's producer and appends the batch to the log, which assigns its offsets.
    /// The caller must not wait between [`Self::admit`] and this call.
    #[inline(always)]
    pub(super) fn append_valid(
        &self,
        shard: &Shard,
        request: &AppendRequest<'_>,
        ValidBatch { received, recompressed, max_timestamp }: &ValidBatch<CheckedBatch<'_>>,
    ) -> Result<AppendedBatch, ProduceError> {
        let AppendRequest { records, mut memory, acks, origin, deferred_at } = *request;
        let recompressed = recompressed.as_ref().map(OwnedBatch::get);
        if recompressed.is_some() {
            shard.world.simulate_work(records.len());
            memory = None;
        }
        let batch = recompressed.as_ref().unwrap_or(received);
        if batch.bytes().len() > PAYLOAD_BYTES_MAX / 5 * 4 {
            self.check_large_batch(batch.bytes().len())?;
        }
        if batch.is_transactional() {
            self.check_transaction(shard, batch, origin)?;
        }
        self.check_unknown_producer(shard, batch)?;
        let context = AppendContext {
            epoch: self.epoch(),
            now_ms: shard.world.wall_ms(),
            origin: AppendOrigin::Client,
            max_timestamp: *max_timestamp,
        };
        let appended =
            self.log.append_received(batch, context, memory).map_err(|error| match error {
                AppendError::OutOfOrderSequence { .. } => self
                    .sequence_gap_error(deferred_at.unwrap_or_else(|| shard.world.now()), &error),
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

/// Maps an append error to the error that Kafka would return.
pub(super) fn append_error(error: &AppendError) -> ProduceError {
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
