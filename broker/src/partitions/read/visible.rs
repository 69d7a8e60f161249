//! The part of a log that consumers may read, on a leader or a follower.

use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, LeaderEpoch, Offset};
use storage::{Log, ReadError, ReadLimit};

use super::{Backlog, PartitionFetch, PartitionFetchResult, Tier};
use crate::partitions::response::RecordSlice;
use crate::partitions::tiered::load::Unavailable;
use crate::partitions::tiered::{self, RemoteRead};
use crate::shard::Shard;

/// A log up to its high watermark.
pub(crate) struct VisibleLog<'a> {
    pub(crate) log: &'a Log,
    /// This broker's high watermark; every record below it is committed.
    pub(crate) high_watermark: i64,
    /// Whether no other broker can have exposed a higher high watermark.
    pub(crate) is_current: bool,
    /// Whether records of open transactions are hidden (`read_committed`).
    pub(crate) committed: bool,
}

impl VisibleLog<'_> {
    /// Compares the client's last fetched epoch with this log (KIP-595). Returns the result for a
    /// client whose log has diverged or cannot be compared, and `None` if the client may read.
    /// `epoch_end` is the lookup of OffsetForLeaderEpoch.
    #[cold]
    pub(crate) fn check_divergence(
        &self,
        shard: &Shard,
        fetch: &PartitionFetch,
        epoch_end: impl FnOnce(LeaderEpoch) -> Option<(LeaderEpoch, Offset)>,
    ) -> Option<PartitionFetchResult> {
        if mutation::on(Bug::LastFetchedEpochIgnored) {
            return None;
        }
        let last_fetched = LeaderEpoch::new(fetch.last_fetched_epoch)?;
        let mut result = self.offsets(shard, self.high_watermark);
        match epoch_end(last_fetched).filter(|_| fetch.offset >= result.log_start_offset) {
            Some((epoch, end)) if epoch == last_fetched && end.get() >= fetch.offset => {
                return None;
            }
            Some(diverging) => result.diverging = Some(diverging),
            None => result.error = ErrorCode::OffsetOutOfRange,
        }
        Some(result)
    }

    /// Returns a result with this log's offsets and no records, for a fetch at `offset`.
    #[inline]
    pub(crate) fn offsets(&self, shard: &Shard, offset: i64) -> PartitionFetchResult {
        let Self { log, high_watermark, is_current, .. } = *self;
        // Records that the consumer read from another broker are committed, even if this broker's
        // high watermark is still lower.
        let reported = if is_current { high_watermark } else { high_watermark.max(offset) };
        let undecided = log.first_undecided(Offset::new(high_watermark).unwrap_or_default());
        PartitionFetchResult {
            high_watermark: reported,
            last_stable_offset: undecided.map_or(reported, |first| first.get().min(reported)),
            log_start_offset: tiered::log_start(shard, log),
            ..PartitionFetchResult::error(ErrorCode::None)
        }
    }

    /// Reads complete batches from `offset`. If `first` is set, one batch is returned regardless of
    /// its size.
    pub(crate) async fn read(
        self,
        shard: &Shard,
        offset: i64,
        max_bytes: usize,
        first: bool,
    ) -> PartitionFetchResult {
        let Self { log, high_watermark, committed, .. } = self;
        let mut result = self.offsets(shard, offset);
        let visible = result.visible_end(committed).min(high_watermark);
        if offset < result.log_start_offset || offset > log.log_end_offset().get() {
            result.error = ErrorCode::OffsetOutOfRange;
            return result;
        }
        let (Some(mut from), Some(end)) = (Offset::new(offset), Offset::new(visible.max(0))) else {
            result.error = ErrorCode::OffsetOutOfRange;
            return result;
        };
        log.note_reader(from);
        if from >= end {
            return result;
        }
        result.backlog =
            if log.has_rolled_between(from, end) { Backlog::OlderSegment } else { Backlog::Larger };
        if max_bytes == 0 && !first {
            return result;
        }
        let limit = ReadLimit { max_bytes, end, at_least_one: first };
        while from < log.log_start_offset() {
            match tiered::read(shard, log, from.get(), limit) {
                Ok(RemoteRead::Skip(next)) => {
                    from = Offset::new(next).unwrap_or(end);
                    continue;
                }
                Ok(RemoteRead::Records(records, _)) if records.is_empty() => {}
                Ok(RemoteRead::Records(records, aborted)) => {
                    (result.tier, result.bytes) = (Tier::Remote, records.len());
                    result.pieces.push(RecordSlice::Bytes(records));
                    result.aborted = if committed { aborted } else { Vec::new() };
                }
                Err(Unavailable::Loading) => result.tier = Tier::Loading,
                Err(Unavailable::Failed) => result.error = ErrorCode::KafkaStorageError,
            }
            return result;
        }
        let read = if committed {
            log.read_committed(from, limit).await
        } else {
            log.read(from, limit).await.map(|outcome| (outcome, Vec::new()))
        };
        if from < log.log_start_offset() && offset >= tiered::log_start(shard, log) {
            // The records left the disk during the read, and their aborted transactions with them.
            result.tier = Tier::Loading;
            return result;
        }
        match read {
            Ok((outcome, aborted)) => {
                if outcome.next >= end && result.backlog == Backlog::Larger {
                    result.backlog = Backlog::Returned;
                }
                if outcome.bytes > 0 {
                    result.aborted = aborted;
                }
                result.bytes = outcome.slices.iter().map(|block| block.len()).sum();
                result.pieces = outcome.slices.into_iter().map(RecordSlice::Block).collect();
            }
            Err(error) => {
                if !matches!(error, ReadError::OutOfRange { .. }) {
                    tracing::error!(shard = %shard.id, partition = %log.partition(), offset, %error, "failed to read a log; returning an error for the partition");
                }
                result.error = read_code(&error);
            }
        }
        result
    }
}

/// Maps a read error to the error code for the client.
pub(crate) fn read_code(error: &ReadError) -> ErrorCode {
    match error {
        ReadError::OutOfRange { .. } => ErrorCode::OffsetOutOfRange,
        // Retriable: an operator, or another replica, can bring the range back.
        ReadError::Lost(_) | ReadError::Io(_) => ErrorCode::KafkaStorageError,
        ReadError::Deleted => ErrorCode::UnknownTopicOrPartition,
    }
}
