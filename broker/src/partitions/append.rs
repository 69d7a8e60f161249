//! The produce path for both wire protocols, across partitions and shards. Each batch passes two
//! stages: *ordered* (it has its offset) and *durable*.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use protocol::batch::{BatchHeader, legacy};
use protocol::{BrokerId, ErrorCode, TopicPartition};
use runtime::{Nanos, ShardId};
use storage::Ticket;

use crate::partitions::commit_point::CommitPoint;
use crate::partitions::decompression::{ValidationError, WorkBudget};
use crate::partitions::partition::{
    Acks, AppendRequest, AppendedBatch, BatchOrigin, LogAppendInfo, Partition, ProduceError,
    is_bulk,
};
use crate::shard::Shard;
use crate::shard::latency::trace::{LastFollower, Stage, Trace, WriteTimes};
use crate::shard::metrics::Count;
use crate::shard::reply::CrossShardReply;

mod deferred;

/// The cost of appending a batch, apart from its bytes; see [`WorkBudget`].
const BATCH_COST: usize = 2 << 10;
/// Upper bound on the wait for replication, regardless of the client's timeout.
const COMMIT_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Timeout for replicating a batch that the broker itself produces, in milliseconds.
const INTERNAL_COMMIT_TIMEOUT_MS: i32 = 5_000;

/// The result of appending one partition's records.
pub(crate) type PartitionProduceResult = Result<LogAppendInfo, ProduceError>;

/// Records that are appended later, by another shard or by a task of this one.
struct QueuedBatch {
    slot: usize,
    partition: TopicPartition,
    records: Bytes,
    /// Whether the records make up most of their request frame.
    is_bulk: bool,
}

/// A batch that is waiting for the other in-sync replicas.
struct Uncommitted {
    slot: usize,
    partition: Rc<Partition>,
    /// The high watermark at which the batch is committed.
    at: i64,
}

impl Uncommitted {
    /// When the batch stopped waiting for a follower, and for which. `None` if it did not wait.
    fn last_follower(&self, shard: &Shard) -> Option<(Nanos, LastFollower)> {
        if self.partition.high_watermark() >= self.at {
            return self.partition.find_commit(shard, self.at).map(|it| (it.at, it.follower));
        }
        Some((
            shard.world.now(),
            LastFollower { broker: self.partition.slowest_follower()?, delay: 0 },
        ))
    }

    fn is_settled(&self) -> bool {
        self.partition.high_watermark() >= self.at || !self.partition.serves_clients()
    }

    /// Waits until the batch is committed or `deadline` passes. On failure, returns the error code
    /// for the producer.
    async fn settle(&self, shard: &Shard, deadline: Nanos) -> Result<(), ErrorCode> {
        if !self.is_settled() {
            let left = deadline - shard.world.now();
            let advanced = self.partition.on_high_watermark(self.at - 1);
            // The result is determined below, whether or not the wait timed out.
            let _in_time = shard.world.timeout(left, advanced).await;
        }
        if self.partition.high_watermark() >= self.at {
            Ok(())
        } else if !self.partition.serves_clients() {
            Err(ErrorCode::NotLeaderOrFollower)
        } else if self.partition.has_min_isr() {
            Err(ErrorCode::RequestTimedOut)
        } else {
            Err(ErrorCode::NotEnoughReplicasAfterAppend)
        }
    }
}

/// Waits until every in-sync replica has the batch, for at most `timeout`.
///
/// # Errors
/// Fails if the local write fails, leadership is lost, the ISR becomes too small, or the wait times
/// out.
pub(crate) async fn until_committed(
    shard: &Shard,
    partition: Rc<Partition>,
    appended: &AppendedBatch,
    timeout: Duration,
) -> Result<(), ErrorCode> {
    if CommitPoint::reached(&shard.store, appended.ticket).await.is_err() {
        return Err(ErrorCode::KafkaStorageError);
    }
    let Some(at) = appended.commits_at else { return Ok(()) };
    let batch = Uncommitted { slot: 0, partition, at };
    batch.settle(shard, shard.world.now() + timeout).await
}

/// The results of queued batches.
struct QueuedResults {
    outcomes: Vec<PartitionProduceResult>,
    times: WriteTimes,
    deferred_time: Duration,
}

/// The pending results of queued batches, and the slots they belong to.
type PendingResults = (CrossShardReply<QueuedResults>, Vec<usize>);

/// Initial capacity for the partitions of a request.
const INITIAL_PARTITION_CAPACITY: usize = 4;
/// The largest initial capacity for the batches that are queued for one shard.
const QUEUE_CAPACITY_MAX: usize = 16;

/// The batches of one produce request until they are durable. A *slot* is a partition's position in
/// the request.
pub(crate) struct PendingProduce {
    acks: Acks,
    origin: BatchOrigin,
    outcomes: Vec<PartitionProduceResult>,
    ticket: Option<Ticket>,
    undispatched: Vec<(ShardId, Vec<QueuedBatch>)>,
    dispatched: Vec<PendingResults>,
    /// Batches waiting for other in-sync replicas.
    uncommitted: Vec<Uncommitted>,
    /// How long to wait for the other replicas.
    timeout: Duration,
    ordered_at: Nanos,
    /// The steps of the partition that finished last.
    times: WriteTimes,
    settled: bool,
    budget: WorkBudget,
    may_defer: bool,
    /// The size of the buffer that queued batches keep in memory, in bytes.
    frame_bytes: usize,
    deferred_time: Duration,
}

impl Shard {
    /// Records that a batch got the retriable error `code` before it reached its partition, which
    /// must not accept the producer's later batches before the retry of this one.
    pub(crate) fn record_rejection(
        self: &Rc<Self>,
        id: TopicPartition,
        records: &[u8],
        code: ErrorCode,
    ) {
        let header = BatchHeader::peek(records).filter(|_| !legacy::is_message_set(records));
        let stamp = header.map(|it| (it.producer_id(), it.base_sequence()));
        let record_now = move |shard: &Rc<Shard>| {
            if let Some(partition) = shard.partition(id) {
                partition.record_rejection(shard.world.now(), code, stamp);
            }
        };
        // Appending an earlier batch of the same producer would clear the rejection.
        let record = move |shard: &Rc<Shard>| drop(shard.after_deferred(id, record_now));
        match self.view.owner(id) {
            Some(owner) if owner != self.id => {
                drop(self.send(owner, move |it: Rc<Shard>| it.append_in_order(record)));
            }
            _ => record(self),
        }
    }
}

impl PendingProduce {
    /// Creates an empty produce operation.
    pub(crate) fn new(shard: &Shard, acks: Acks, origin: BatchOrigin) -> Self {
        Self {
            acks,
            origin,
            outcomes: Vec::with_capacity(INITIAL_PARTITION_CAPACITY),
            ticket: None,
            undispatched: Vec::new(),
            dispatched: Vec::new(),
            uncommitted: Vec::new(),
            timeout: COMMIT_TIMEOUT_MAX,
            ordered_at: Nanos::ZERO,
            times: WriteTimes::default(),
            settled: false,
            budget: WorkBudget::new(shard.config.tuning.inline_cost_max),
            may_defer: true,
            frame_bytes: 0,
            deferred_time: Duration::ZERO,
        }
    }

    /// Creates a write of a group, share or transaction coordinator. It is never deferred, because
    /// it must not be appended after the coordinator has loaded its state again.
    pub(crate) fn of_coordinator(shard: &Shard) -> Self {
        let budget = WorkBudget::new(usize::MAX);
        Self { budget, may_defer: false, ..Self::new(shard, Acks::InSync, BatchOrigin::Broker) }
    }

    /// Whether the producer learns the outcomes, which it does not with acks=0.
    pub(crate) fn has_response(&self) -> bool {
        self.acks != Acks::None
    }

    /// Allocates the slots for `partitions` more partitions at once.
    pub(crate) fn reserve(&mut self, partitions: usize) {
        self.outcomes.reserve(partitions);
    }

    /// Limits the wait for other replicas to the request's `timeout_ms`.
    pub(crate) fn set_timeout(&mut self, timeout_ms: i32) {
        let request = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
        self.timeout = request.min(COMMIT_TIMEOUT_MAX);
    }

    /// Appends `records` to `partition`, or queues them until [`Self::dispatch`], and uses the next
    /// slot for the result. `records` is a slice of `frame`.
    #[inline(always)]
    pub(crate) fn append(
        &mut self,
        shard: &Rc<Shard>,
        partition: TopicPartition,
        frame: &Bytes,
        records: &[u8],
    ) {
        let is_bulk = is_bulk(records, frame);
        let Some(owner) = shard.view.owner(partition) else {
            return self.reject(shard.view.not_served_error(partition).into());
        };
        let request = self.request(records, is_bulk.then_some(frame));
        if owner != shard.id || !self.try_append(shard, partition, &request) {
            self.frame_bytes = frame.len();
            self.queue(owner, partition, frame.slice_ref(records), is_bulk);
        }
    }

    const fn request<'a>(&self, records: &'a [u8], memory: Option<&'a Bytes>) -> AppendRequest<'a> {
        AppendRequest { records, memory, acks: self.acks, origin: self.origin, deferred_at: None }
    }

    /// Appends or rejects a batch of this shard in the next slot. Returns false if it must be
    /// deferred instead. The steps up to the log are always inlined: as calls they cost about 200
    /// instructions for each batch.
    fn try_append(
        &mut self,
        shard: &Shard,
        id: TopicPartition,
        request: &AppendRequest<'_>,
    ) -> bool {
        let (queue, polled_at) = (shard.append_queue(), shard.world.polled_at());
        let cost = queue.cost_since(polled_at);
        if self.may_defer && cost > shard.config.tuning.inline_cost_max {
            return false;
        }
        // The cost of each call also bounds the length of the list that this searches.
        let follows_deferred = self.undispatched.iter().any(|(owner, batches)| {
            *owner == shard.id && batches.iter().any(|it| it.partition == id)
        });
        let appended =
            match self.may_defer && (follows_deferred || queue.latest_deferred(id).is_some()) {
                true => Err(ValidationError::OverCost),
                false => self.append_local(shard, id, request),
            };
        queue.set_cost(
            polled_at,
            cost.saturating_add(BATCH_COST).saturating_add(self.budget.take_cost()),
        );
        match appended {
            Ok(info) => self.outcomes.push(Ok(info)),
            Err(ValidationError::Rejected(error)) => self.reject(error),
            Err(ValidationError::OverCost) => return false,
        }
        true
    }

    /// Records an error in the next slot.
    pub(crate) fn reject(&mut self, api_error: ProduceError) {
        self.outcomes.push(Err(api_error));
    }

    #[inline(always)]
    fn append_local(
        &mut self,
        shard: &Shard,
        id: TopicPartition,
        request: &AppendRequest<'_>,
    ) -> Result<LogAppendInfo, ValidationError> {
        let Some(partition) = shard.partition(id) else {
            return Err(ProduceError::from(shard.view.not_served_error(id)).into());
        };
        let appended = partition.append(shard, request, &mut self.budget)?;
        Ok(self.on_appended(partition, &appended))
    }

    /// The caller must store the result in the next slot.
    #[inline(always)]
    fn on_appended(&mut self, partition: Rc<Partition>, appended: &AppendedBatch) -> LogAppendInfo {
        self.ticket = self.ticket.max(Some(appended.ticket));
        self.times.target.batch = Some((partition.id, appended.info.base_offset));
        if let Some(at) = appended.commits_at {
            self.uncommitted.push(Uncommitted { slot: self.outcomes.len(), partition, at });
        }
        appended.info
    }

    fn queue(&mut self, owner: ShardId, partition: TopicPartition, records: Bytes, is_bulk: bool) {
        let batch = QueuedBatch { slot: self.outcomes.len(), partition, records, is_bulk };
        // A placeholder that remains only if the owning shard never responds.
        self.outcomes.push(Err(ErrorCode::NotLeaderOrFollower.into()));
        match self.undispatched.iter_mut().find(|(shard, _)| *shard == owner) {
            Some((_, batches)) => batches.push(batch),
            None => {
                let free_slots = self.outcomes.capacity() - batch.slot;
                let mut batches = Vec::with_capacity(free_slots.min(QUEUE_CAPACITY_MAX));
                batches.push(batch);
                self.undispatched.push((owner, batches));
            }
        }
    }

    /// Sends the queued batches to their owning shards. After this call the order of all batches is
    /// fixed, although other shards may assign their offsets later.
    pub(crate) fn dispatch(&mut self, shard: &Rc<Shard>) {
        self.ordered_at = shard.world.now();
        (self.times.target.shard, self.times.appended) = (shard.id, self.ordered_at);
        for (owner, batches) in std::mem::take(&mut self.undispatched) {
            if owner == shard.id {
                self.append_later(shard, batches);
                continue;
            }
            let slots = batches.iter().map(|batch| batch.slot).collect();
            let Self { acks, origin, timeout, frame_bytes, .. } = *self;
            let response = shard.send(owner, move |shard: Rc<Shard>| {
                let appended = shard.append_in_order(move |shard| {
                    // Boxed, because the futures below would hold several copies.
                    let mut produce =
                        Box::new(Self { timeout, frame_bytes, ..Self::new(shard, acks, origin) });
                    produce.append_from_other_shard(shard, batches);
                    produce
                });
                async move {
                    let mut produce = appended.await;
                    if acks != Acks::None {
                        produce.settle_local(&shard).await;
                    }
                    if produce.has_queued_batches() {
                        Box::pin(produce.settle_queued(&shard)).await;
                    }
                    if shard.store.is_disk_full() {
                        // Slow down the client's retries.
                        shard.wait_for_capacity().await;
                    }
                    produce.into_results()
                }
            });
            self.dispatched.push((response, slots));
        }
    }

    fn append_from_other_shard(&mut self, shard: &Rc<Shard>, batches: Vec<QueuedBatch>) {
        (self.times.target.shard, self.times.began) = (shard.id, shard.world.now());
        self.reserve(batches.len());
        for QueuedBatch { partition, records, is_bulk, .. } in batches {
            let request = self.request(&records, is_bulk.then_some(&records));
            if !self.try_append(shard, partition, &request) {
                self.queue(shard.id, partition, records, is_bulk);
            }
        }
        self.times.appended = shard.world.now();
        if let Some((_, deferred)) = self.undispatched.pop() {
            self.append_later(shard, deferred);
        }
    }

    fn into_results(self) -> QueuedResults {
        let Self { outcomes, times, deferred_time, .. } = self;
        QueuedResults { outcomes, times, deferred_time }
    }

    /// Whether results from other shards, or of deferred batches, are outstanding.
    pub(crate) fn has_queued_batches(&self) -> bool {
        !self.dispatched.is_empty()
    }

    /// The memory that the queued batches may hold, in bytes.
    pub(crate) const fn queued_bytes(&self) -> usize {
        self.frame_bytes
    }

    /// The processing time of the deferred batches. Final once settled.
    pub(crate) const fn deferred_time(&self) -> Duration {
        self.deferred_time
    }

    /// Waits for the results of the queued batches. With acks=0 these do not wait for the disk.
    pub(crate) async fn settle_queued(&mut self, shard: &Shard) {
        let mut has_waited = false;
        for (mut response, slots) in std::mem::take(&mut self.dispatched) {
            let QueuedResults { outcomes, times, deferred_time } = match response.try_take() {
                Some(value) => value,
                None => {
                    has_waited = true;
                    // If the owning shard has stopped, the placeholder errors remain.
                    let Ok(value) = response.await else { continue };
                    value
                }
            };
            self.deferred_time += deferred_time;
            if times.finished() >= self.times.finished() {
                // A result that was ready before this call has waited for earlier responses.
                let returned = if has_waited { shard.world.now() } else { Nanos::ZERO };
                self.times = WriteTimes { returned, ..times };
            }
            for (slot, outcome) in slots.into_iter().zip(outcomes) {
                self.outcomes[slot] = outcome;
            }
        }
    }

    /// Returns true if every result is final.
    pub(crate) fn is_settled(&self, shard: &Shard) -> bool {
        self.settled
            || (self.dispatched.is_empty()
                && self.ticket.is_none_or(|ticket| CommitPoint::is_reached(&shard.store, ticket))
                && self.uncommitted.iter().all(Uncommitted::is_settled))
    }

    /// Waits until every appended batch is durable, and committed where required, or has failed.
    pub(crate) async fn settle(&mut self, shard: &Rc<Shard>) {
        if self.settled {
            return;
        }
        self.settle_local(shard).await;
        if self.has_queued_batches() {
            self.settle_queued(shard).await;
        }
        self.settled = true;
        self.count_errors(shard);
    }

    /// Like [`Self::settle`], for the batches that were not queued.
    async fn settle_local(&mut self, shard: &Shard) {
        if let Some(ticket) = self.ticket
            && !CommitPoint::is_reached(&shard.store, ticket)
            && CommitPoint::reached(&shard.store, ticket).await.is_err()
        {
            self.fence();
        }
        if let Some(ticket) = self.ticket {
            self.times.note_journal_group(&shard.world, ticket.sequence());
        }
        if !self.uncommitted.is_empty() {
            self.settle_replication(shard).await;
        }
    }

    /// Waits until the other in-sync replicas have the batches, or the request times out.
    async fn settle_replication(&mut self, shard: &Shard) {
        let since = if self.ordered_at > Nanos::ZERO { self.ordered_at } else { shard.world.now() };
        let deadline = since + self.timeout;
        for batch in std::mem::take(&mut self.uncommitted) {
            let Ok(LogAppendInfo { base_offset, .. }) = self.outcomes[batch.slot] else { continue };
            if let Err(code) = batch.settle(shard, deadline).await {
                self.outcomes[batch.slot] = Err(code.into());
            }
            if let Some((at, follower)) = batch.last_follower(shard)
                && at > self.times.finished()
            {
                (self.times.committed, self.times.target.follower) = (at, Some(follower));
                self.times.target.batch = Some((batch.partition.id, base_offset));
            }
        }
    }

    /// Adds the failed partitions to the metrics. Called once, when the results are final.
    pub(crate) fn count_errors(&self, shard: &Shard) {
        let rejected = self.outcomes.iter().filter(|outcome| outcome.is_err()).count();
        if rejected > 0 {
            shard.metrics.add(Count::ProduceErrors, rejected as u64);
        }
    }

    /// Fails every successful result, because the store is fenced and the appends are not durable.
    fn fence(&mut self) {
        for outcome in &mut self.outcomes {
            if outcome.is_ok() {
                *outcome = Err(ErrorCode::KafkaStorageError.into());
            }
        }
    }

    /// The steps of the partition that finished last. Final once settled.
    pub(crate) fn times(&self) -> WriteTimes {
        self.times
    }

    /// Adds the stages and the first error to the request's trace.
    #[inline]
    pub(crate) fn add_to(&self, trace: &mut Trace) {
        if self.times.began > Nanos::ZERO {
            trace.end(Stage::Handle, self.ordered_at);
        }
        trace.add_write(&self.times, Stage::Mesh);
        if let Some(error) = self.outcomes.iter().find_map(|outcome| outcome.as_ref().err()) {
            trace.error_code = error.code.code();
        }
    }

    /// The results, indexed by slot. Final once settled.
    pub(crate) fn outcomes(&self) -> &[PartitionProduceResult] {
        &self.outcomes
    }
}

/// Appends a batch produced by the broker itself, forwarding it if another broker is the leader.
/// Returns once every in-sync replica has it.
///
/// # Errors
/// Returns the error code that a producer would receive.
pub(crate) async fn append_internal(
    shard: &Rc<Shard>,
    partition: TopicPartition,
    leader: Option<BrokerId>,
    batch: Bytes,
) -> Result<(), ErrorCode> {
    let leader = leader.ok_or(ErrorCode::LeaderNotAvailable)?;
    if leader != shard.node.broker_id {
        return shard.network.peers.produce(shard, leader, partition, batch).await;
    }
    shard.wait_for_capacity().await;
    let mut produce = PendingProduce::new(shard, Acks::InSync, BatchOrigin::Broker);
    produce.set_timeout(INTERNAL_COMMIT_TIMEOUT_MS);
    produce.append(shard, partition, &batch, &batch);
    produce.dispatch(shard);
    produce.settle(shard).await;
    match produce.outcomes().first() {
        Some(Ok(_info)) => Ok(()),
        Some(Err(api_error)) => Err(api_error.code),
        None => Err(ErrorCode::UnknownServerError),
    }
}
