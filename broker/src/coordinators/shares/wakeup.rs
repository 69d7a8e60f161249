//! The events that wake a ShareFetch request which is waiting for records.
//!
//! Members whose partitions are all on one shard wait in a queue there, and a new record wakes only
//! the first, because most would otherwise wake for nothing. Other members must check their other
//! shards before they can acquire a record, so they do not join the queue.

use std::rc::Rc;
use std::sync::Arc;

use futures_lite::future::or;
use protocol::TopicPartition;
use runtime::Nanos;

use super::fetch::{FetchedSharePartition, group_by_shard};
use super::partition::SharePartition;
use super::requests::AckOutcome;
use super::settings::GroupSettings;
use super::states::SharePartitionKey;
use super::window::{AcknowledgeError, Window};
use crate::partitions::read::cross_shard;
use crate::shard::{LocalFuture, Shard};

/// The state of a share-partition that a fetch observed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ObservedState {
    /// See [`Window::availability_version`].
    pub(super) availability_version: u64,
    /// The end offset visible to members, or `None` if the window is full until records are
    /// acknowledged.
    pub(super) end: Option<i64>,
    /// The value of [`SharePartition::is_drained`] after this fetch.
    pub(super) is_drained: bool,
    /// When to retry, if records are available but too few or reserved for another member.
    pub(super) retry_at: Option<Nanos>,
    /// The member's session has ended. Records acquired now would not be released until their locks
    /// expire.
    pub(super) has_left: bool,
    /// Records are available, but their batch exceeds the request's size limit.
    pub(super) is_too_large: bool,
    /// The share state is not loaded, or the member is not registered in it yet.
    pub(super) needs_state: bool,
    /// How many bytes could be acquired, if the request has a minimum.
    pub(super) available_bytes: usize,
}

/// Acknowledgements that have been applied but must be persisted before the response: each
/// share-partition with the change number to wait for.
#[derive(Default)]
pub(super) struct PendingAcks(pub(super) Vec<(Rc<SharePartition>, u64)>);

impl PendingAcks {
    /// Requests an immediate write, because the response may be due at any moment.
    fn request_flush(&self) {
        self.0.iter().for_each(|(share, change)| share.request_flush(*change));
    }

    /// Waits until the acknowledgements are persisted, and appends their outcomes.
    pub(super) async fn wait_persisted(&self, outcomes: &mut Vec<AckOutcome>) {
        self.request_flush();
        for (share, change) in &self.0 {
            let written = share.until_written_to(*change).await;
            outcomes.push((share.key.partition, written.map_err(AcknowledgeError::from)));
        }
    }
}

/// Returns futures that complete when records may have become available to a member whose last
/// fetch returned `parts`.
pub(super) fn wakeups(
    shard: &Rc<Shard>,
    group: &Arc<str>,
    (partitions, parts): (&[TopicPartition], &[FetchedSharePartition]),
    deadline: Nanos,
    pending_acks: &Rc<PendingAcks>,
) -> Vec<LocalFuture<()>> {
    let mut futures = Vec::with_capacity(partitions.len() + 3);
    let by_shard = group_by_shard(shard, partitions);
    let queued = (by_shard.len() == 1).then_some(pending_acks);
    for (shard_id, slots) in by_shard {
        let key = |slot: usize| SharePartitionKey {
            group: Arc::clone(group),
            partition: partitions[slot],
        };
        let awaited = slots.into_iter().map(|slot| (key(slot), parts[slot].seen));
        if shard_id == shard.id {
            futures.extend(awaited.map(|(key, seen)| partition_wakeup(shard, &key, seen, queued)));
        } else {
            let awaited: Vec<_> = awaited.collect();
            futures.push(Box::pin(cross_shard::wait(
                Rc::clone(shard),
                shard_id,
                deadline,
                move |owner_shard| {
                    awaited
                        .iter()
                        .map(|(key, seen)| partition_wakeup(owner_shard, key, *seen, None))
                        .collect()
                },
            )));
        }
    }
    futures
}

/// Returns a future that completes when records of one partition are released, finished or
/// appended.
fn partition_wakeup(
    shard: &Rc<Shard>,
    key: &SharePartitionKey,
    seen: ObservedState,
    queued: Option<&Rc<PendingAcks>>,
) -> LocalFuture<()> {
    // The share-partition was evicted, so wake immediately.
    let Some(share) = shard.shares.get(key) else { return Box::pin(async {}) };
    let settings = share.settings(shard);
    let (shard, queued) = (Rc::clone(shard), queued.cloned());
    Box::pin(async move {
        // A member that is yielding to others must not queue ahead of them.
        let may_queue = seen.retry_at.is_none() && !has_new_records(&share, &settings, seen);
        let _first = match &queued {
            Some(_) if may_queue => Some(share.wait_queue.acquire(1).await),
            _ => None,
        };
        queued.iter().for_each(|pending_acks| pending_acks.request_flush());
        let settings_changed = async {
            while share.settings(&shard) == settings {
                shard.view.until_advanced().await;
            }
        };
        or(until_available(&share, &settings, seen), settings_changed).await;
    })
}

async fn until_available(share: &SharePartition, settings: &GroupSettings, seen: ObservedState) {
    while !has_new_records(share, settings, seen) {
        let has_capacity =
            share.inspect(|it| it.next_fetch_offset(&settings.window_config)).flatten().is_some();
        let changes = async {
            share.on_change().await;
            true
        };
        if !has_capacity {
            changes.await;
        } else if !or(changes, until_log_grows(share, settings)).await {
            return;
        }
    }
}

/// Whether records have become available since `seen`, or the share-partition has been closed.
fn has_new_records(share: &SharePartition, settings: &GroupSettings, seen: ObservedState) -> bool {
    let end = share.end(settings);
    let has_more = |window: &Window| {
        let has_changed = window.availability_version() != seen.availability_version
            || seen.end.is_some_and(|it| it < end);
        has_changed
            && window.next_fetch_offset(&settings.window_config).is_some_and(|next| next < end)
    };
    !share.is_active() || share.inspect(has_more).unwrap_or(true)
}

/// Waits until the end offset visible to members advances. Returns `false` if the partition was
/// closed instead.
async fn until_log_grows(share: &SharePartition, settings: &GroupSettings) -> bool {
    let end = share.end(settings);
    match settings.read_committed {
        true => share.partition.on_stable(end).await,
        false => share.partition.on_high_watermark(end).await,
    }
    share.end(settings) > end
}
