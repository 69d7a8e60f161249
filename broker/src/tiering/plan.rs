//! Decides what to upload and what to delete. The decisions are pure functions of [`Tiers`].

use std::ops::Range;
use std::rc::Rc;

use metadata::config::TieringConfig;
use metadata::remote::RemoteLog;
use protocol::mutation::{self, Bug};
use storage::SegmentSummary;

use crate::partitions::partition::Partition;
use crate::partitions::tiered;
use crate::shard::Shard;

/// Small local segments that are due together become one remote segment of up to this size.
const MERGED_BYTES_MAX: u64 = 64 << 20;

/// The state of both tiers of a partition at one moment, on its leader.
pub(super) struct Tiers {
    pub(super) remote: Rc<RemoteLog>,
    pub(super) local: Vec<SegmentSummary>,
    pub(super) local_start: i64,
    /// The records below this offset are committed and on this broker's disk.
    pub(super) committed: i64,
    /// The records below this offset are committed, and their transactions have ended.
    pub(super) stable: i64,
    pub(super) retention_ms: Option<u64>,
    pub(super) retention_bytes: Option<u64>,
    pub(super) config: TieringConfig,
    pub(super) now_ms: i64,
}

impl Tiers {
    /// Returns `None` if the partition is not tiered.
    pub(super) fn of(shard: &Shard, partition: &Partition) -> Option<Self> {
        let (topic, log) = (partition.config(), &partition.log);
        let config = topic.tiering?;
        let committed = partition.high_watermark().min(log.durable_offset().get());
        Some(Self {
            remote: tiered::remote_log(shard, partition.id).unwrap_or_default(),
            local: log.segments(),
            local_start: log.log_start_offset().get(),
            committed,
            stable: partition.last_stable_offset().min(committed),
            retention_ms: topic.retention_ms.filter(|_| topic.cleanup.delete),
            retention_bytes: topic.retention_bytes.filter(|_| topic.cleanup.delete),
            config,
            now_ms: shard.world.wall_ms(),
        })
    }

    fn is_older(&self, newest_ms: i64, limit_ms: Option<u64>) -> bool {
        let age = u64::try_from(self.now_ms.saturating_sub(newest_ms));
        limit_ms.is_some_and(|limit| age.is_ok_and(|age| age > limit))
    }

    /// The sealed segments that are due for upload, in order (KIP-1241).
    fn due(&self) -> impl Iterator<Item = &SegmentSummary> {
        let pending = self.local.iter().filter(|it| it.end > self.remote.next());
        let mut newer_bytes: u64 = pending.clone().map(|it| it.bytes).sum();
        pending.take_while(move |segment| {
            newer_bytes -= segment.bytes;
            let TieringConfig { copy_disabled, copy_lag_ms, copy_lag_bytes, .. } = self.config;
            let is_due = copy_lag_ms == Some(0)
                || self.is_older(segment.newest_ms, copy_lag_ms)
                || copy_lag_bytes.is_some_and(|lag| newer_bytes >= lag);
            segment.is_sealed && is_due && !copy_disabled
        })
    }

    /// The size of the segments that are due, including those that an open transaction delays.
    pub(super) fn lag_bytes(&self) -> u64 {
        self.due().map(|it| it.bytes).sum()
    }

    /// The offsets to upload next, and an upper bound on their size in bytes.
    pub(super) fn next_upload(&self) -> Option<(Range<i64>, u64)> {
        let mut ready = self.due().take_while(|it| it.end <= self.stable);
        let first = ready.next()?;
        let (mut end, mut bytes) = (first.end, first.bytes);
        for segment in ready {
            if bytes + segment.bytes > MERGED_BYTES_MAX {
                break;
            }
            (end, bytes) = (segment.end, bytes + segment.bytes);
        }
        Some((self.remote.next().max(self.local_start)..end, bytes))
    }

    /// The new start of the partition, if `retention.ms` or `retention.bytes` deletes anything.
    ///
    /// Each offset counts once (KAFKA-20732). A local segment that is partly uploaded does not
    /// count at all, because too small a size only delays deletion.
    pub(super) fn expired_until(&self) -> Option<i64> {
        let next = self.remote.next();
        let counted = |it: &SegmentSummary| {
            let is_local_only = self.remote.end().is_none_or(|end| it.base >= end);
            let counts = is_local_only && it.end > next || mutation::on(Bug::BothTiersCounted);
            if counts { it.bytes } else { 0 }
        };
        let mut size = self.remote.bytes() + self.local.iter().map(counted).sum::<u64>();
        let remote = self.remote.segments_from(i64::MIN);
        let remote = remote.map(|it| (it.name.end, it.bytes, it.newest_ms()));
        let local = self.local.iter().filter(|it| it.end > next);
        let local = local.take_while(|it| it.is_sealed && it.end <= self.committed);
        let all = remote.chain(local.map(|it| (it.end, counted(it), it.newest_ms)));
        let expired = all.take_while(|&(_, bytes, newest_ms)| {
            size -= bytes;
            self.is_older(newest_ms, self.retention_ms)
                || self.retention_bytes.is_some_and(|limit| size >= limit)
        });
        expired.last().map(|(end, ..)| end)
    }

    /// The new local start, if it advances. Every offset below it is deleted from both tiers, or is
    /// in a remote segment that the metadata lists.
    pub(super) fn next_local_start(&self) -> Option<i64> {
        let mut start = self.local_start.max(self.remote.start());
        let mut size: u64 = self.local.iter().map(|it| it.bytes).sum();
        for segment in self.local.iter().take_while(|it| it.is_sealed) {
            size -= segment.bytes;
            if segment.end <= start {
                continue;
            }
            let is_uploaded = self.remote.covers(start..segment.end)
                || mutation::on(Bug::UnuploadedSegmentDeleted);
            let copy = self.remote.segment_at(segment.end - 1);
            let newest_ms = copy.map_or(i64::MAX, |it| it.uploaded_ms).min(segment.newest_ms);
            let is_expired = self.is_older(newest_ms, self.config.local_retention_ms)
                || self.config.local_retention_bytes.is_some_and(|limit| size >= limit);
            if !is_uploaded || !is_expired || segment.end > self.committed {
                break;
            }
            start = segment.end;
        }
        Some(start.min(self.committed)).filter(|start| *start > self.local_start)
    }
}

#[cfg(test)]
mod tests;
