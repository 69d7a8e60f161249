//! Scatter-gather: runs per-partition queries on the shards that own the partitions.

use std::future::Future;
use std::rc::Rc;

use futures_util::{FutureExt, StreamExt, stream};
use metadata::{Image, Topic};
use protocol::{ErrorCode, PartitionIndex, TopicPartition};
use runtime::ShardId;

use crate::partitions::partition::Partition;
use crate::shard::Shard;

/// How many queries of one request a shard runs at a time in [`each_concurrently`].
const CONCURRENT_QUERIES: usize = 64;

/// Resolves a topic name and partition index to a partition.
pub(crate) fn find(image: &Image, topic: &str, index: i32) -> Option<TopicPartition> {
    find_in(image.topic_by_name(topic), index)
}

/// Like [`find`], for a topic that the caller has looked up once for all its partitions.
pub(crate) fn find_in(topic: Option<&Rc<Topic>>, index: i32) -> Option<TopicPartition> {
    let topic = topic?;
    let index = PartitionIndex::new(index)?;
    topic.partition(index)?;
    Some(TopicPartition { topic: topic.id, index })
}

/// A shard, the result slots of its queries, and the queries themselves.
type ShardQueries<Q> = (ShardId, Vec<usize>, Vec<(TopicPartition, Q)>);

/// Runs `handler` for each query on the shard that owns its partition, and returns the results in
/// query order.
///
/// An unknown partition, or one whose shard has stopped, yields an error code.
pub(crate) async fn each<Q, A, W, F>(
    shard: &Rc<Shard>,
    queries: Vec<(Option<TopicPartition>, Q)>,
    handler: W,
) -> Vec<Result<A, ErrorCode>>
where
    Q: Send + 'static,
    A: Send + 'static,
    W: Fn(Rc<Shard>, Rc<Partition>, Q) -> F + Copy + Send + 'static,
    F: Future<Output = Result<A, ErrorCode>> + 'static,
{
    on_leaders(shard, queries, handler, 1).await
}

/// Like [`each`], for queries that may wait for the object store (KIP-1075). A shard runs several
/// of them at a time, in no particular order.
pub(crate) async fn each_concurrently<Q, A, W, F>(
    shard: &Rc<Shard>,
    queries: Vec<(Option<TopicPartition>, Q)>,
    handler: W,
) -> Vec<Result<A, ErrorCode>>
where
    Q: Send + 'static,
    A: Send + 'static,
    W: Fn(Rc<Shard>, Rc<Partition>, Q) -> F + Copy + Send + 'static,
    F: Future<Output = Result<A, ErrorCode>> + 'static,
{
    let has_store = shard.config.object_storage.is_some();
    on_leaders(shard, queries, handler, if has_store { CONCURRENT_QUERIES } else { 1 }).await
}

async fn on_leaders<Q, A, W, F>(
    shard: &Rc<Shard>,
    queries: Vec<(Option<TopicPartition>, Q)>,
    handler: W,
    concurrency: usize,
) -> Vec<Result<A, ErrorCode>>
where
    Q: Send + 'static,
    A: Send + 'static,
    W: Fn(Rc<Shard>, Rc<Partition>, Q) -> F + Copy + Send + 'static,
    F: Future<Output = Result<A, ErrorCode>> + 'static,
{
    let on_leader = move |shard: Rc<Shard>, id, query| async move {
        let partition = shard.partition(id).ok_or_else(|| shard.view.not_served_error(id))?;
        handler(shard, partition, query).await
    };
    on_owners(shard, queries, on_leader, concurrency).await
}

/// Like [`each`], but also for partitions of which this broker is a follower.
pub(crate) async fn each_replica<Q, A, W, F>(
    shard: &Rc<Shard>,
    queries: Vec<(Option<TopicPartition>, Q)>,
    handler: W,
) -> Vec<Result<A, ErrorCode>>
where
    Q: Send + 'static,
    A: Send + 'static,
    W: Fn(Rc<Shard>, TopicPartition, Q) -> F + Copy + Send + 'static,
    F: Future<Output = Result<A, ErrorCode>> + 'static,
{
    on_owners(shard, queries, handler, 1).await
}

async fn on_owners<Q, A, W, F>(
    shard: &Rc<Shard>,
    queries: Vec<(Option<TopicPartition>, Q)>,
    handler: W,
    concurrency: usize,
) -> Vec<Result<A, ErrorCode>>
where
    Q: Send + 'static,
    A: Send + 'static,
    W: Fn(Rc<Shard>, TopicPartition, Q) -> F + Copy + Send + 'static,
    F: Future<Output = Result<A, ErrorCode>> + 'static,
{
    let mut results = Vec::with_capacity(queries.len());
    let mut by_owner: Vec<ShardQueries<Q>> = Vec::new();
    for (slot, (partition, query)) in queries.into_iter().enumerate() {
        // The owner checks again that it has the partition.
        shard.world.yield_after(slot).await;
        let absent = partition
            .map_or(ErrorCode::UnknownTopicOrPartition, |id| shard.view.not_served_error(id));
        results.push(Err(absent));
        let owner = partition.and_then(|id| shard.view.owner(id).map(|owner| (id, owner)));
        let Some((id, owner)) = owner else { continue };
        match by_owner.iter_mut().find(|(shard, ..)| *shard == owner) {
            Some((_, slots, shard_queries)) => {
                slots.push(slot);
                shard_queries.push((id, query));
            }
            None => by_owner.push((owner, vec![slot], vec![(id, query)])),
        }
    }
    if concurrency > 1 {
        // The other shards start while this one waits for the store.
        by_owner.sort_by_key(|(owner, ..)| *owner == shard.id);
    }
    let mut cross_shard = Vec::new();
    for (owner, slots, shard_queries) in by_owner {
        if owner == shard.id {
            let local_results =
                run_all(Rc::clone(shard), shard_queries, handler, concurrency).await;
            fill(&mut results, slots, local_results);
        } else {
            let sent = shard.send(owner, move |target_shard| {
                run_all(target_shard, shard_queries, handler, concurrency)
            });
            cross_shard.push((sent, slots));
        }
    }
    for (sent, slots) in cross_shard {
        match sent.await {
            Ok(values) => fill(&mut results, slots, values),
            Err(gone) => slots.into_iter().for_each(|slot| results[slot] = Err(gone.code())),
        }
    }
    results
}

fn fill<A>(results: &mut [A], slots: Vec<usize>, values: Vec<A>) {
    for (slot, result) in slots.into_iter().zip(values) {
        results[slot] = result;
    }
}

async fn run_all<Q, A, W, F>(
    shard: Rc<Shard>,
    shard_queries: Vec<(TopicPartition, Q)>,
    handler: W,
    concurrency: usize,
) -> Vec<Result<A, ErrorCode>>
where
    W: Fn(Rc<Shard>, TopicPartition, Q) -> F,
    F: Future<Output = Result<A, ErrorCode>>,
{
    let count = shard_queries.len();
    if concurrency > 1 && count > 1 {
        return Box::pin(run_concurrently(&shard, shard_queries, handler, concurrency)).await;
    }
    let mut results = Vec::with_capacity(count);
    for (id, query) in shard_queries {
        results.push(handler(Rc::clone(&shard), id, query).await);
        if results.len() < count {
            shard.world.yield_if_needed().await;
        }
    }
    results
}

async fn run_concurrently<Q, A, W, F>(
    shard: &Rc<Shard>,
    shard_queries: Vec<(TopicPartition, Q)>,
    handler: W,
    concurrency: usize,
) -> Vec<Result<A, ErrorCode>>
where
    W: Fn(Rc<Shard>, TopicPartition, Q) -> F,
    F: Future<Output = Result<A, ErrorCode>>,
{
    let mut results: Vec<_> =
        shard_queries.iter().map(|_| Err(ErrorCode::UnknownServerError)).collect();
    let queries = stream::iter(shard_queries.into_iter().enumerate());
    let queries = queries
        .map(|(slot, (id, query))| handler(Rc::clone(shard), id, query).map(move |it| (slot, it)));
    let mut running = queries.buffer_unordered(concurrency);
    while let Some((slot, result)) = running.next().await {
        results[slot] = result;
        shard.world.yield_if_needed().await;
    }
    results
}
