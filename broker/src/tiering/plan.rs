//! Decides what to upload and what to delete. The decisions are pure functions of [`Tiers`].

use std::ops::Range;
use std::rc::Rc;

use metadata::config::TieringConfig;
use metadata::record::{BrokerState, DiskState};
use metadata::remote::manifest::Manifest;
use metadata::remote::{Entry, RemoteLog, segments_from};
use protocol::mutation::{self, Bug};
use storage::SegmentSummary;

use crate::partitions::partition::Partition;
use crate::partitions::tiered;
use crate::shard::Shard;
use crate::shard::tiering::progress::OldestSegments;

/// Small local segments that are due together become one remote segment of up to this size.
const MERGED_BYTES_MAX: u64 = 64 << 20;

/// The state of both tiers of a partition at one moment, on its leader.
pub(super) struct Tiers {
    pub(super) remote: Rc<RemoteLog>,
    /// The first segments of the first manifest, if the leader has read them.
    pub(super) oldest: Option<Rc<OldestSegments>>,
    /// Whether the store that this broker uses is known to hold the remote segments.
    pub(super) is_store_verified: bool,
    /// `Low` or `Full` if that is the state of the disk of a replica.
    pub(super) disk: DiskState,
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
        let (id, image) = (partition.id, shard.view.image());
        let remote = tiered::remote_log(shard, id).unwrap_or_default();
        let progress = shard.tiering.progress.borrow();
        let oldest =
            progress.get(&(id, partition.epoch().get())).and_then(|it| it.oldest.borrow().clone());
        let replicas = image.partition(id.topic, id.index).into_iter().flat_map(|it| &it.replicas);
        let running = replicas
            .filter(|it| image.broker(**it).is_some_and(|it| it.state != BrokerState::Fenced));
        let disks =
            running.map(|it| image.replica_disk_state(*it, id)).filter(|it| it.needs_space());
        Some(Self {
            oldest: oldest.filter(|it| it.is_current(&remote)),
            remote,
            is_store_verified: shard.tiering.access.is_verified.get(),
            disk: disks.max_by_key(|it| *it == DiskState::Full).unwrap_or(DiskState::Healthy),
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
                || self.disk.needs_space()
                || self.is_older(segment.newest_ms, copy_lag_ms)
                // A timestamp in the future must not hold up this and all later segments.
                || copy_lag_ms.is_some() && segment.newest_ms > self.now_ms && !mutation::on(Bug::FutureTimestampDelaysUpload)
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

    /// The number and the total size of the first manifest's deleted segments, if they are known.
    pub(super) fn deleted_in_manifest(&self) -> (u64, u64) {
        self.oldest.as_ref().map_or((0, 0), |it| it.deleted(self.remote.start()))
    }

    /// The first manifest, if its segments are needed and not known.
    pub(super) fn manifest_to_read(&self) -> Option<&Manifest> {
        let first = self.remote.manifests().first().filter(|_| self.oldest.is_none())?;
        let has_limit = self.retention_ms.or(self.retention_bytes).is_some();
        (has_limit || first.name.base < self.remote.start()).then_some(first)
    }

    /// The new start of the partition, if `retention.ms` or `retention.bytes` deletes anything.
    ///
    /// Each offset counts once (KAFKA-20732). A local segment that is partly uploaded does not
    /// count at all, because too small a size only delays deletion. The segments of a manifest
    /// expire together, except those that have been read.
    pub(super) fn expired_until(&self) -> Option<i64> {
        let next = self.remote.next();
        let counted = |it: &SegmentSummary| {
            let is_local_only = self.remote.end().is_none_or(|end| it.base >= end);
            let counts = is_local_only && it.end > next || mutation::on(Bug::BothTiersCounted);
            if counts { it.bytes } else { 0 }
        };
        let mut size = self.remote.bytes() + self.local.iter().map(counted).sum::<u64>();
        let oldest = self
            .oldest
            .as_ref()
            .map_or(&[][..], |it| segments_from(&it.segments, self.remote.start()));
        let deleted = self.deleted_in_manifest().1;
        size = size.saturating_sub(deleted);
        let mut before = deleted + oldest.iter().map(|it| it.bytes).sum::<u64>();
        let entries = self.remote.entries_from(i64::MIN).map(|it| {
            (it.name().end, it.bytes().saturating_sub(std::mem::take(&mut before)), it.newest_ms())
        });
        let remote = oldest.iter().map(|it| (it.name.end, it.bytes, it.newest_ms())).chain(entries);
        let local = self.local.iter().filter(|it| it.end > next);
        let local = local.take_while(|it| it.is_sealed && it.end <= self.committed);
        let all = remote.chain(local.map(|it| (it.end, counted(it), it.newest_ms)));
        let expired = all.take_while(|&(_, bytes, newest_ms)| {
            size = size.saturating_sub(bytes);
            self.is_older(newest_ms, self.retention_ms)
                || self.retention_bytes.is_some_and(|limit| size >= limit)
        });
        expired.last().map(|(end, ..)| end)
    }

    /// The new local start, if it advances. Every offset below it is deleted from both tiers, or is
    /// below the end of the remote tier. If a replica's disk is low, one more segment is deleted
    /// than local retention asks for, and if it is full, all are.
    pub(super) fn next_local_start(&self) -> Option<i64> {
        let mut start = self.local_start.max(self.remote.start());
        let mut size: u64 = self.local.iter().map(|it| it.bytes).sum();
        let mut is_low = self.disk == DiskState::Low;
        for segment in self.local.iter().take_while(|it| it.is_sealed) {
            size -= segment.bytes;
            if segment.end <= start {
                continue;
            }
            let is_uploaded = self.is_store_verified && segment.end <= self.remote.next()
                || mutation::on(Bug::UnuploadedSegmentDeleted);
            let copied_ms = self.remote.entry_at(segment.end - 1).map_or(i64::MAX, |it| match it {
                Entry::Segment(copy) => copy.uploaded_ms,
                Entry::Manifest(manifest) => manifest.newest_ms,
            });
            let is_expired = self
                .is_older(copied_ms.min(segment.newest_ms), self.config.local_retention_ms)
                || self.config.local_retention_bytes.is_some_and(|limit| size >= limit)
                || self.disk == DiskState::Full
                || std::mem::take(&mut is_low);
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
