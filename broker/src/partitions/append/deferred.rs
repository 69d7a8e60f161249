//! Appends the batches that would occupy the shard for too long if they were appended at once.
//!
//! A task appends the deferred batches of one partition of a request. It yields between them, and
//! validates the expensive ones on another thread. Each partition still receives its batches in the
//! order of their arrival, from all connections, and likewise its transaction markers.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use protocol::{ErrorCode, LeaderEpoch, TopicPartition};
use runtime::recorder::{Span, StoreWaitKind};
use runtime::sync::Semaphore;
use runtime::{Map, Nanos};

use super::{PartitionProduceResult, PendingProduce, QueuedBatch};
use crate::partitions::decompression::{ValidationError, WorkBudget};
use crate::partitions::partition::{Acks, AppendRequest, BatchOrigin, Partition, ProduceError};
use crate::partitions::validation::validate_owned;
use crate::shard::Shard;
use crate::shard::append_queue::DeferredAppends;
use crate::shard::metrics::Count;
use crate::shard::reply::CrossShardReply;

/// The most tasks for one request. Beyond that, partitions share a task and wait for each other.
const TASKS_MAX: usize = 64;

/// What the tasks of one request share.
struct DeferredRequest {
    budget: Cell<WorkBudget>,
    /// Held while a batch is validated, so that each batch gets the budget that the last one left.
    turn: Semaphore,
    /// The size of the request, which counts in `total_bytes` until this is dropped.
    bytes: u64,
    total_bytes: Arc<AtomicU64>,
}

impl Drop for DeferredRequest {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl PendingProduce {
    /// Starts the tasks for `batches`, which belong to this shard.
    #[cold]
    pub(super) fn append_later(&mut self, shard: &Rc<Shard>, batches: Vec<QueuedBatch>) {
        shard.metrics.add(Count::ProduceDeferred, batches.len() as u64);
        let request = Rc::new(DeferredRequest {
            budget: Cell::new(self.budget),
            turn: Semaphore::new(1),
            bytes: self.frame_bytes as u64,
            total_bytes: Arc::clone(&shard.append_queue().deferred_bytes),
        });
        request.total_bytes.fetch_add(request.bytes, Ordering::Relaxed);
        let (mut tasks, mut task_of) = (Vec::<Vec<_>>::new(), Map::default());
        for batch in batches {
            let next = task_of.len() % TASKS_MAX;
            let task = *task_of.entry(batch.partition).or_insert(next);
            tasks.resize_with(tasks.len().max(task + 1), Vec::new);
            tasks[task].push(batch);
        }
        for batches in tasks {
            self.start_task(shard, Rc::clone(&request), batches);
        }
    }

    fn start_task(
        &mut self,
        shard: &Rc<Shard>,
        request: Rc<DeferredRequest>,
        batches: Vec<QueuedBatch>,
    ) {
        let (queue, appends) = (shard.append_queue(), Rc::new(DeferredAppends::default()));
        let at = shard.world.now();
        let enter = |QueuedBatch { partition: id, .. }: &QueuedBatch| {
            let epoch = shard.partition(*id).map(|partition| partition.epoch());
            (queue.enter(*id, &appends), Arrival { at, epoch })
        };
        let entered: Vec<_> = batches.iter().map(enter).collect();
        let slots = batches.iter().map(|batch| batch.slot).collect();
        let mut produce =
            Box::new(Self { timeout: self.timeout, ..Self::new(shard, self.acks, self.origin) });
        let owner = Rc::clone(shard);
        let reply = CrossShardReply::of_task(&shard.world, async move {
            let shard = owner;
            produce.times.target.shard = shard.id;
            for (batch, (earlier, arrival)) in batches.iter().zip(entered) {
                if let Some(earlier) = earlier {
                    earlier.until_done().await;
                    produce.times.target.waited_for_validation |=
                        earlier.waited_for_validation.get();
                }
                let _turn = request.turn.acquire(1).await;
                produce.budget = request.budget.get();
                let outcome = produce.append_deferred(&shard, batch, &arrival).await;
                request.budget.set(produce.budget);
                produce.outcomes.push(outcome);
            }
            produce.times.appended = shard.world.now();
            appends.waited_for_validation.set(produce.times.target.waited_for_validation);
            shard.append_queue().leave(batches.into_iter().map(|it| it.partition), &appends);
            drop(request);
            if produce.acks != Acks::None {
                produce.settle_local(&shard).await;
            }
            produce.into_results()
        });
        self.dispatched.push((reply, slots));
    }

    async fn append_deferred(
        &mut self,
        shard: &Shard,
        QueuedBatch { partition: id, records, is_bulk, .. }: &QueuedBatch,
        arrival: &Arrival,
    ) -> PartitionProduceResult {
        shard.world.yield_if_needed().await;
        wait_for_capacity(shard).await;
        let request = self.request(records, is_bulk.then_some(records));
        let request = AppendRequest { deferred_at: Some(arrival.at), ..request };
        let (began, partition) = (shard.world.now(), arrival.find(shard, *id, &request)?);
        let appended = partition.append(shard, &request, &mut self.budget);
        self.deferred_time += shard.world.now().since(began);
        match appended {
            Ok(appended) => return Ok(self.on_appended(partition, &appended)),
            Err(ValidationError::Rejected(error)) => return Err(error),
            Err(ValidationError::OverCost) => {}
        }
        let (rules, records, budget) = (partition.batch_rules(shard), records.clone(), self.budget);
        let work = move || budget.without_cost_limit(|it| validate_owned(&records, &rules, it));
        let since = shard.world.now();
        let (valid, time);
        ((valid, self.budget), time) = shard.world.compute_timed(work).await?;
        let waited = Span::new(since, shard.world.now());
        self.times.target.waited_for_validation = true;
        shard.world.recorder().store_waited(StoreWaitKind::Validation, waited);
        self.deferred_time += time;
        let valid = valid?;
        wait_for_capacity(shard).await;
        // The leader may have changed. This batch is not charged against its own admission.
        let partition = arrival.find(shard, *id, &request)?;
        partition.admit(shard, &request, &budget)?;
        let appended = partition.append_valid(shard, &request, &valid.get())?;
        Ok(self.on_appended(partition, &appended))
    }
}

/// When a batch was deferred, and the partition's leader epoch at that time.
struct Arrival {
    at: Nanos,
    epoch: Option<LeaderEpoch>,
}

impl Arrival {
    /// Returns the batch's partition. After a leader change, another leader may have ended the
    /// batch's transaction, so the producer must retry such a batch.
    fn find(
        &self,
        shard: &Shard,
        id: TopicPartition,
        request: &AppendRequest<'_>,
    ) -> Result<Rc<Partition>, ProduceError> {
        let partition = shard.partition(id).ok_or_else(|| shard.view.not_served_error(id))?;
        if matches!(request.origin, BatchOrigin::Transaction { .. })
            && self.epoch != Some(partition.epoch())
        {
            let code = ErrorCode::NotLeaderOrFollower;
            return Err(partition.reject_retriable(shard.world.now(), code, request.records));
        }
        Ok(partition)
    }
}

/// Waits like a new request, except where every batch would wait for its own timeout and then fail.
async fn wait_for_capacity(shard: &Shard) {
    if !shard.store.is_disk_full() && shard.disk.get().state.is_writable() {
        shard.wait_for_capacity().await;
    }
}
