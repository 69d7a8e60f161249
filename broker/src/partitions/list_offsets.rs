//! Looks up a partition's offsets (earliest, latest, by timestamp) and advances its log start
//! offset, for both wire protocols.

use std::rc::Rc;

use protocol::{ErrorCode, Offset};
use runtime::Nanos;
use storage::Ticket;

use crate::partitions::partition::Partition;
use crate::partitions::tiered;
use crate::shard::Shard;

/// The offset to look up in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OffsetSpec {
    /// The next offset that a consumer would read.
    Latest,
    /// The log start offset.
    Earliest,
    /// The record with the largest timestamp (KIP-734).
    LargestTimestamp,
    /// The first record with a timestamp at or after this one.
    From(i64),
    /// Like [`Self::From`], but the end if there is no such record (ListOffsets version 0).
    FromOrLatest(i64),
    /// The first offset on the leader's disk (KIP-405).
    EarliestLocal,
    /// The last offset in the object store (KIP-1005).
    LatestTiered,
    /// The first offset of a tiered partition that is not in the object store (KIP-1023).
    EarliestPendingUpload,
    /// The high watermark of a mirror that is known to be a prefix of its source's log.
    VerifiedEnd,
}

/// The ListOffsets timestamp with which brokers request [`OffsetSpec::VerifiedEnd`].
pub(crate) const VERIFIED_END: i64 = -10_100;

/// An offset with its timestamp and leader epoch. Each is -1 if unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OffsetAndTimestamp {
    pub(crate) offset: i64,
    pub(crate) timestamp: i64,
    pub(crate) epoch: i32,
}

impl OffsetAndTimestamp {
    /// The result when no offset matches.
    pub(crate) const NONE: Self = Self { offset: -1, timestamp: -1, epoch: -1 };
}

/// An offset lookup in one partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OffsetQuery {
    /// The client's current leader epoch, or -1.
    pub(crate) epoch: i32,
    /// The offset to look up. An error here is returned only if the epoch check passes.
    pub(crate) spec: Result<OffsetSpec, ErrorCode>,
    /// Whether the lookup ends at the last stable offset (`read_committed`).
    pub(crate) committed: bool,
}

/// Looks up an offset in `partition`; for use with [`crate::partitions::scatter::each`].
///
/// # Errors
/// Fails if the client's leader epoch does not match, this broker's high watermark may be stale, or
/// the log cannot be read.
pub(crate) async fn look_up(
    shard: Rc<Shard>,
    partition: Rc<Partition>,
    OffsetQuery { epoch: current, spec, committed }: OffsetQuery,
) -> Result<OffsetAndTimestamp, ErrorCode> {
    partition.check_epoch(current)?;
    let end = if committed { partition.last_stable_offset() } else { partition.high_watermark() };
    let at = |offset| {
        // The log does not keep the epochs of offsets that are only in the object store.
        let written_in = partition.log.epoch_at(offset);
        OffsetAndTimestamp {
            offset,
            timestamp: -1,
            epoch: written_in
                .map_or_else(|| partition.epoch_after(offset), protocol::LeaderEpoch::get),
        }
    };
    let spec = spec?;
    let depends_on_end = !matches!(
        spec,
        OffsetSpec::Earliest
            | OffsetSpec::EarliestLocal
            | OffsetSpec::LatestTiered
            | OffsetSpec::EarliestPendingUpload
    );
    if depends_on_end && !partition.is_current() {
        // A previous leader may have exposed a higher offset than this broker's high watermark
        // (KIP-207).
        return Err(ErrorCode::OffsetNotAvailable);
    }
    if depends_on_end && partition.is_leadership_uncertain(&shard) {
        // A newer leader may have exposed a higher offset, too.
        return Err(ErrorCode::NotLeaderOrFollower);
    }
    let local_start =
        || partition.log.log_start_offset().get().max(tiered::log_start(&shard, &partition.log));
    let found = match spec {
        OffsetSpec::VerifiedEnd if !partition.is_verified_mirror(&shard) => {
            return Err(ErrorCode::OffsetNotAvailable);
        }
        OffsetSpec::Latest if partition.withholds_end(&shard) => {
            return Err(ErrorCode::OffsetNotAvailable);
        }
        OffsetSpec::Latest | OffsetSpec::VerifiedEnd => {
            return Ok(OffsetAndTimestamp { epoch: partition.epoch_after(end), ..at(end) });
        }
        OffsetSpec::Earliest => return Ok(at(tiered::log_start(&shard, &partition.log))),
        OffsetSpec::EarliestLocal => return Ok(at(local_start())),
        OffsetSpec::LatestTiered => {
            let end = tiered::remote_log(&shard, partition.id).and_then(|it| it.end());
            return Ok(end.map_or(OffsetAndTimestamp::NONE, |end| at(end - 1)));
        }
        OffsetSpec::EarliestPendingUpload if partition.config().tiering.is_some() => {
            let next = tiered::remote_log(&shard, partition.id).map_or(0, |it| it.next());
            return Ok(at(next.max(local_start())));
        }
        OffsetSpec::EarliestPendingUpload => None,
        OffsetSpec::LargestTimestamp => partition.max_timestamp(&shard).await?,
        OffsetSpec::From(timestamp) | OffsetSpec::FromOrLatest(timestamp) => {
            partition.offset_for_time(&shard, timestamp).await?
        }
    };
    // Ignore records that consumers cannot read yet.
    let found = found.filter(|(offset, _)| offset.get() < end);
    let otherwise = if matches!(spec, OffsetSpec::FromOrLatest(_)) {
        at(end)
    } else {
        OffsetAndTimestamp::NONE
    };
    Ok(found.map_or(otherwise, |(offset, timestamp)| OffsetAndTimestamp {
        timestamp,
        ..at(offset.get())
    }))
}

/// The offset that means "the high watermark" in [`trim`].
const ALL: i64 = -1;

/// Checks the `offset` of a DeleteRecords request, and resolves -1 to the high watermark.
///
/// # Errors
/// Fails if the topic is internal or compact-only, if `offset` is beyond the high watermark, or if
/// the controller has yet to store the offset of the topic's renaming.
pub(crate) fn trim_target(partition: &Partition, offset: i64) -> Result<Offset, ErrorCode> {
    if partition.is_internal {
        return Err(ErrorCode::InvalidTopicException);
    }
    if !partition.config().cleanup.delete && partition.config().cleanup.compact
        || partition.mirror().is_some()
    {
        return Err(ErrorCode::PolicyViolation);
    }
    let high_watermark = partition.high_watermark();
    if (offset == ALL || offset > high_watermark) && !partition.is_current() {
        // The previous leader may have committed more (KIP-207).
        return Err(ErrorCode::LeaderNotAvailable);
    }
    if partition.is_storing_boundary() {
        return Err(ErrorCode::LeaderNotAvailable);
    }
    let to = if offset == ALL { high_watermark } else { offset };
    let to = Offset::new(to).filter(|to| to.get() <= high_watermark);
    to.ok_or(ErrorCode::OffsetOutOfRange)
}

/// Advances the log start offset to `offset` and returns the new log start offset; for use with
/// [`crate::partitions::scatter::each`]. The change is durable with the returned ticket.
///
/// # Errors
/// Fails like [`trim_target`], if the store is fenced, or if the controller has yet to store a
/// tiered partition's new start.
pub(crate) async fn trim(
    shard: Rc<Shard>,
    partition: Rc<Partition>,
    offset: Offset,
) -> Result<(i64, Option<Ticket>), ErrorCode> {
    let to = trim_target(&partition, offset.get())?;
    trim_to(shard, partition, to).await
}

/// Like [`trim`], for any partition. `to` must not be above the high watermark.
pub(crate) async fn trim_to(
    shard: Rc<Shard>,
    partition: Rc<Partition>,
    to: Offset,
) -> Result<(i64, Option<Ticket>), ErrorCode> {
    if partition.config().tiering.is_some() && to.get() > tiered::log_start(&shard, &partition.log)
    {
        let committed = tiered::commit(&shard, &partition, to.get(), None).await;
        committed.map_err(|error| match error.code {
            ErrorCode::RequestTimedOut => error.code,
            _ => ErrorCode::NotLeaderOrFollower,
        })?;
        if partition.has_resigned() {
            return Ok((to.get(), None));
        }
    }
    let ticket = partition.log.trim(to).map_err(|_fenced| ErrorCode::KafkaStorageError)?;
    // Also if retention was first, because retention does not notify the followers.
    partition.was_trimmed();
    Ok((tiered::log_start(&shard, &partition.log), Some(ticket)))
}

/// Waits until the result of [`trim`] is durable here and, at most until `deadline`, on followers.
/// The metadata holds the start offset of a tiered partition, so its followers are not awaited.
///
/// # Errors
/// Fails if the leader changes or the deadline passes. The records may still be deleted.
pub(crate) async fn await_trim(
    shard: Rc<Shard>,
    partition: Rc<Partition>,
    ((start, ticket), deadline): ((i64, Option<Ticket>), Nanos),
) -> Result<i64, ErrorCode> {
    if let Some(ticket) = ticket {
        // The partition may have moved, and the ticket may then be another store's.
        let durable = shard.store.durable(ticket.min(shard.store.newest_ticket())).await;
        durable.map_err(|_fenced| ErrorCode::KafkaStorageError)?;
    }
    if partition.config().tiering.is_none() {
        partition.until_trimmed(&shard, Offset::new(start).unwrap_or_default(), deadline).await?;
    }
    Ok(start)
}
