//! Validates produced batches, and compresses them with their topic's codec. The functions do not
//! use the shard, so that an expensive batch can be validated on another thread.

use bytes::Bytes;
use metadata::config::{TimestampType, TopicConfig};
use protocol::ErrorCode;
use protocol::batch::compress::check_framing;
use protocol::batch::records::{Records, largest_record};
use protocol::batch::{
    BatchError, CheckedBatch, Compression, OwnedBatch, RawBatch, RecordError, RecordFault,
};
use storage::AppendError;

use crate::partitions::decompression::{ValidationError, WorkBudget};
use crate::partitions::partition::{ProduceError, append_error};
use crate::partitions::recompress::recompress;
use crate::shard::{ShardCore, settings};

/// What a topic requires of a batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchRules {
    /// The maximum size of the batch as received, in bytes.
    batch_bytes_max: usize,
    /// The records of a compressed batch must be well-formed and agree with the header.
    structure: bool,
    /// Every record must have a key.
    keys: bool,
    /// Maximum size of a decompressed record, in bytes.
    record_bytes_max: Option<u32>,
    /// The oldest accepted timestamp, in milliseconds since the Unix epoch. The log checks only the
    /// timestamps in the batch header.
    timestamp_min: Option<i64>,
    /// The codec and level with which the batch is stored, unless it keeps the producer's.
    codec: Option<(Compression, Option<i32>)>,
}

impl BatchRules {
    #[inline(always)]
    pub(crate) fn of(shard: &ShardCore, config: &TopicConfig, is_internal: bool) -> Self {
        let limits_age = config.timestamp_type == TimestampType::CreateTime
            && config.timestamp_before_max_ms < i64::MAX.unsigned_abs();
        Self {
            batch_bytes_max: if is_internal {
                usize::MAX
            } else {
                settings::batch_bytes_max(config)
            },
            structure: shard.config.limits.validate_compressed,
            keys: config.cleanup.compact,
            record_bytes_max: config.decompressed_record_max,
            timestamp_min: limits_age.then(|| {
                shard.world.wall_ms().saturating_sub_unsigned(config.timestamp_before_max_ms)
            }),
            codec: settings::codec(config),
        }
    }
}

/// A batch that satisfies its [`BatchRules`]. `B` is the batch as it was received.
pub(crate) struct ValidBatch<B> {
    pub(crate) received: B,
    /// The batch to store instead, if the topic requires another codec.
    pub(crate) recompressed: Option<OwnedBatch>,
    /// The records' maximum timestamp in Unix milliseconds, if it must replace the header's.
    pub(crate) max_timestamp: Option<i64>,
}

impl ValidBatch<OwnedBatch> {
    pub(crate) fn get(&self) -> ValidBatch<CheckedBatch<'_>> {
        let Self { received, recompressed, max_timestamp } = self;
        ValidBatch {
            received: received.get(),
            recompressed: recompressed.clone(),
            max_timestamp: *max_timestamp,
        }
    }
}

/// Like [`validate`], with a result that can be sent to another thread.
pub(crate) fn validate_owned(
    records: &Bytes,
    rules: &BatchRules,
    budget: &mut WorkBudget,
) -> Result<ValidBatch<OwnedBatch>, ValidationError> {
    let ValidBatch { received, recompressed, max_timestamp } = validate(records, rules, budget)?;
    Ok(ValidBatch { received: OwnedBatch::new(&received, records), recompressed, max_timestamp })
}

/// Validates produced records: exactly one complete batch that Kafka would also accept.
///
/// # Errors
/// The batch is invalid, or needs more work than `budget` allows.
#[inline(always)]
pub(crate) fn validate<'a>(
    records: &'a [u8],
    rules: &BatchRules,
    budget: &mut WorkBudget,
) -> Result<ValidBatch<CheckedBatch<'a>>, ValidationError> {
    let batch = only_batch(records, rules.batch_bytes_max)?;
    budget.charge(records.len())?;
    let batch = batch.check_produced().map_err(|error| batch_error(&error))?;
    let codec = rules.codec.filter(|(codec, _)| *codec != batch.compression());
    let decompressed;
    let (walk, section) = if batch.compression() == Compression::None {
        (batch.walk(), batch.record_bytes())
    } else {
        // The compression framing must be readable by every consumer.
        check_framing(batch.compression(), batch.record_bytes())?;
        let needs_records = rules.structure
            || rules.keys
            || rules.record_bytes_max.is_some()
            || rules.timestamp_min.is_some()
            || codec.is_some();
        // Older sarama versions leave the max timestamp at -1. A wrong value that is not below
        // the first timestamp could only be detected by decompressing every batch.
        let first_timestamp = batch.header().base_timestamp();
        if !needs_records && batch.max_timestamp() >= first_timestamp.max(0) {
            return Ok(ValidBatch { received: batch, recompressed: None, max_timestamp: None });
        }
        decompressed = budget.decompress(batch.compression(), batch.record_bytes())?;
        let walk = batch.walk_decompressed(&decompressed);
        if walk.is_ok()
            && let Some(max_bytes) = rules.record_bytes_max
            && largest_record(&decompressed) > max_bytes
        {
            // Kafka returns this error without a message, too.
            return Err(ProduceError::from(ErrorCode::InvalidRecord).into());
        }
        (walk, &decompressed[..])
    };
    let walk = walk.map_err(|error| ProduceError::of_records(&[error]))?;
    if rules.keys && walk.first_null_key.is_some() {
        let error = null_key_error(Records::new(batch.header(), section));
        budget.charge_errors(&error);
        return Err(error.into());
    }
    let timestamp = walk.min_timestamp;
    if timestamp != -1 && rules.timestamp_min.is_some_and(|oldest| timestamp < oldest) {
        return Err(append_error(&AppendError::InvalidTimestamp { timestamp }).into());
    }
    let recompressed = match codec {
        Some((codec, level)) => {
            budget.charge_compression(codec, level, section.len())?;
            Some(recompress(&batch, section, codec, level)?)
        }
        None => None,
    };
    let max_timestamp = (walk.max_timestamp != batch.max_timestamp()).then_some(walk.max_timestamp);
    Ok(ValidBatch { received: batch, recompressed, max_timestamp })
}

/// The checks that do not read the records. As in Kafka, the size limit applies both here and to
/// the recompressed batch.
#[inline(always)]
fn only_batch(records: &[u8], bytes_max: usize) -> Result<RawBatch<'_>, ProduceError> {
    if records.is_empty() {
        return Err(ProduceError::new(ErrorCode::InvalidRecord, "there is no record batch"));
    }
    let (batch, rest) = RawBatch::split_first(records).map_err(|error| batch_error(&error))?;
    if !rest.is_empty() {
        let text = "a produce request carries exactly one record batch per partition";
        return Err(ProduceError::new(ErrorCode::InvalidRecord, text));
    }
    if records.len() > bytes_max {
        return Err(append_error(&AppendError::TooLarge { bytes: records.len(), bytes_max }));
    }
    Ok(batch)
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

pub(super) fn batch_error(error: &BatchError) -> ProduceError {
    ProduceError::new(error.code(), error.to_string())
}
