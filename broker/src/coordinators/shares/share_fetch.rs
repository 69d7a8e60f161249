//! Handles one ShareFetch request: applies its acknowledgements, then acquires records.
//!
//! A member that has caught up spends most of its time waiting, so the latency from a new record to
//! its socket matters most. If all its partitions are on one other shard, the whole request is
//! forwarded there and returns once, with the records. Otherwise the notification, the request and
//! the records would each wake a thread, and on a busy machine those wake-ups dominate the latency.

use std::future::pending;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;
use protocol::TopicPartition;
use runtime::ShardId;
use runtime::sync::Permit;

use super::fetch::{
    FetchContext, FetchedSharePartition, SendablePartitionData, ShareFetchParams, fetch,
};
use super::requests::{AckOutcome, PartitionAcks, acknowledge};
use super::states::SharePartitionKey;
use super::wakeup::PendingAcks;
use crate::partitions::read::cancellation::CancellationToken;
use crate::partitions::read::cross_shard::CrossShardTask;
use crate::shard::Shard;

/// Maximum response size of a request forwarded to another shard, because its fetch memory is
/// acquired only after it returns.
const FORWARDED_BYTES_MAX: usize = 64 * 1024;
/// A write of share state that takes longer is treated as an outage of the share coordinator.
const SLOW_WRITE: Duration = Duration::from_millis(100);

/// The result of a ShareFetch request.
pub(crate) struct ShareFetchResult {
    /// The outcome of each partition's acknowledgements, which have been persisted.
    pub(crate) acks: Vec<AckOutcome>,
    /// The acquired records of each partition, in request order.
    pub(crate) parts: Vec<FetchedSharePartition>,
    /// The fetch memory permit that covers `parts`.
    pub(crate) permit: Option<Permit>,
}

/// Applies acknowledgements, then acquires records as [`fetch`] does.
pub(crate) async fn share_fetch(
    shard: &Rc<Shard>,
    acks: Vec<PartitionAcks>,
    params: ShareFetchParams,
    partitions: &[TopicPartition],
    client: &Rc<CancellationToken>,
) -> ShareFetchResult {
    let may_forward = client.has_caught_up.get()
        && params.min_bytes <= 1
        && shard.reads.fetch_memory.free() >= FORWARDED_BYTES_MAX as u64;
    let result = match single_owner(shard, partitions) {
        Some(shard_id) if shard_id != shard.id && may_forward => {
            let forwarded =
                fetch_remotely(shard, shard_id, (acks, &params), partitions, client).await;
            let is_too_large = |part: &FetchedSharePartition| part.seen.is_too_large;
            if forwarded.parts.iter().all(FetchedSharePartition::is_empty)
                && forwarded.parts.iter().any(is_too_large)
                && !client.is_cancelled()
            {
                // The member is already registered on that shard. Its session may have ended since,
                // so it must not register again.
                let request =
                    FetchContext { client, pending_acks: &Rc::default(), was_reader: true };
                let (parts, permit) = fetch(shard, &params, partitions, request).await;
                ShareFetchResult { acks: forwarded.acks, parts, permit }
            } else {
                forwarded
            }
        }
        _ => fetch_locally(shard, acks, &params, partitions, client).await,
    };
    client.has_caught_up.set(result.parts.iter().all(|part| part.seen.is_drained));
    client.needs_share_state.set(result.parts.iter().any(FetchedSharePartition::needs_state));
    result
}

/// Returns the shard that owns all of `partitions`, if there is one.
fn single_owner(shard: &Shard, partitions: &[TopicPartition]) -> Option<ShardId> {
    let shard_id = shard.view.owner(*partitions.first()?)?;
    partitions[1..].iter().all(|id| shard.view.owner(*id) == Some(shard_id)).then_some(shard_id)
}

async fn fetch_locally(
    shard: &Rc<Shard>,
    acks: Vec<PartitionAcks>,
    params: &ShareFetchParams,
    partitions: &[TopicPartition],
    client: &Rc<CancellationToken>,
) -> ShareFetchResult {
    let (member, may_queue) = (&params.member, single_owner(shard, partitions) == Some(shard.id));
    let (mut pending_acks, mut outcomes, mut urgent) =
        (PendingAcks::default(), Vec::new(), Vec::new());
    let known = |partition| {
        shard.shares.get(&SharePartitionKey { group: Arc::clone(&member.group), partition })
    };
    let reads = |id: &TopicPartition| {
        known(*id).is_some_and(|it| it.is_active() && it.readers.borrow().has(&member.member))
    };
    let was_reader = partitions.iter().all(reads);
    let mut frees_capacity = false;
    for one in acks {
        let share = known(one.partition).filter(|it| it.is_active() && it.wait_queue.free() == 0);
        let Some(share) = share.filter(|_| may_queue) else {
            urgent.push(one);
            continue;
        };
        if let Err(error) = share.acknowledge(shard, &member.member, &one.batches) {
            outcomes.push((one.partition, Err(error)));
            continue;
        }
        let change = share.changes();
        if !share.is_drained(&share.settings(shard)) {
            frees_capacity = true;
            share.request_flush(change);
        }
        pending_acks.0.push((share, change));
    }
    frees_capacity |= !urgent.is_empty() && shard.reads.waiting_fetches.get() > 0;
    let (pending_acks, urgent) = (Rc::new(pending_acks), acknowledge(shard, member, urgent));
    if frees_capacity {
        // Yield, so that waiting members get the freed capacity. Otherwise only members that
        // already hold records would get more.
        shard.world.yield_now().await;
    }
    let request = FetchContext { client, pending_acks: &pending_acks, was_reader };
    let (parts, permit) = fetch(shard, params, partitions, request).await;
    let written = async {
        pending_acks.wait_persisted(&mut outcomes).await;
        outcomes.extend(urgent.await);
    };
    let permit = await_acknowledgements(shard, permit, written).await;
    ShareFetchResult { acks: outcomes, parts, permit }
}

/// Waits for `written`. If the share coordinator is slow, the records in `permit` are charged to a
/// separate pool meanwhile, so that they do not block the fetches of other consumers.
async fn await_acknowledgements(
    shard: &Shard,
    permit: Option<Permit>,
    written: impl Future<Output = ()>,
) -> Option<Permit> {
    let bytes = permit.as_ref().map_or(0, Permit::units);
    let mut written = pin!(written);
    if bytes == 0 {
        written.await;
        return permit;
    }
    if shard.world.timeout(SLOW_WRITE, written.as_mut()).await.is_ok() {
        return permit;
    }
    let Some(_stalled) = shard.shares.stalled_memory.try_acquire(bytes) else {
        written.await;
        return permit;
    };
    drop(permit);
    written.await;
    Some(shard.reads.fetch_memory.acquire(bytes).await)
}

async fn fetch_remotely(
    shard: &Rc<Shard>,
    shard_id: ShardId,
    (acks, params): (Vec<PartitionAcks>, &ShareFetchParams),
    partitions: &[TopicPartition],
    client: &Rc<CancellationToken>,
) -> ShareFetchResult {
    let params = ShareFetchParams {
        max_bytes: params.max_bytes.min(FORWARDED_BYTES_MAX),
        at_least_one: false,
        ..params.clone()
    };
    let acknowledged: Vec<TopicPartition> = acks.iter().map(|one| one.partition).collect();
    let requested = partitions.to_vec();
    let mut call =
        CrossShardTask::begin(shard, shard_id, move |owner_shard, cancelled| async move {
            let client = Rc::<CancellationToken>::default();
            let leaves = async {
                let _cancelled = cancelled.await;
                client.cancel();
                pending().await
            };
            let ShareFetchResult { acks, parts, .. } =
                or(leaves, fetch_locally(&owner_shard, acks, &params, &requested, &client)).await;
            (
                acks,
                parts
                    .into_iter()
                    .map(FetchedSharePartition::pack)
                    .collect::<Vec<SendablePartitionData>>(),
            )
        });
    let ends = async {
        or(client.until_cancelled(), shard.until_stopping()).await;
        None
    };
    let response = match or(async { Some(call.result().await) }, ends).await {
        Some(response) => response,
        None => {
            call.cancel();
            call.result().await
        }
    };
    let (acks, parts): (_, Vec<FetchedSharePartition>) = match response {
        Ok((acks, sent)) => (acks, sent.into_iter().map(SendablePartitionData::unpack).collect()),
        Err(gone) => (
            acknowledged.into_iter().map(|id| (id, Err(gone.code().into()))).collect(),
            partitions.iter().map(|_| FetchedSharePartition::error(gone.code())).collect(),
        ),
    };
    let bytes: usize = parts.iter().map(|part| part.bytes).sum();
    ShareFetchResult {
        acks,
        parts,
        permit: Some(shard.reads.fetch_memory.acquire(bytes as u64).await),
    }
}
