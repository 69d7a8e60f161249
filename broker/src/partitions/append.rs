//! The produce path for both wire protocols, across partitions and shards. Each batch passes two
//! stages: *ordered* (it has its offset) and *durable*.

use std::any::Any;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use protocol::{BrokerId, ErrorCode, TopicPartition};
use runtime::sync::OneReceiver;
use runtime::{Nanos, ShardId};
use storage::Ticket;

use crate::partitions::partition::{Acks, Author, Landed, Partition, Placed, Refusal, is_bulk};
use crate::shard::Shard;
use crate::shard::metrics::{Count, Stage};

/// Upper bound on the wait for replication, regardless of the client's timeout.
const COMMIT_MAX: Duration = Duration::from_secs(60);
/// Timeout for replicating a batch that the broker itself produces, in milliseconds.
const OWN_COMMIT_MS_MAX: i32 = 5_000;

/// The result of appending one partition's records.
pub(crate) type Outcome = Result<Landed, Refusal>;

/// Records for a partition owned by another shard.
struct Parcel {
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
    fn is_settled(&self) -> bool {
        self.partition.high_watermark() >= self.at || !self.partition.serves_clients()
    }

    /// Waits until the batch is committed or `deadline` passes. On failure, returns the error code
    /// for the producer.
    async fn settle(&self, shard: &Shard, deadline: Nanos) -> Result<(), ErrorCode> {
        if !self.is_settled() {
            let left = deadline - shard.world.now();
            let risen = self.partition.on_high_watermark(self.at - 1);
            // The result is determined below, whether or not the wait timed out.
            let _in_time = shard.world.timeout(left, risen).await;
        }
        if self.partition.high_watermark() >= self.at {
            Ok(())
        } else if !self.partition.serves_clients() {
            Err(ErrorCode::NotLeaderOrFollower)
        } else if self.partition.has_enough() {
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
    placed: &Placed,
    patience: Duration,
) -> Result<(), ErrorCode> {
    if shard.store.durable(placed.ticket).await.is_err() {
        return Err(ErrorCode::KafkaStorageError);
    }
    let Some(at) = placed.commits_at else { return Ok(()) };
    let batch = Uncommitted { slot: 0, partition, at };
    batch.settle(shard, shard.world.now() + patience).await
}

/// The pending results from another shard, and the slots they belong to.
type Remote = (OneReceiver<Box<dyn Any + Send>>, Vec<usize>);

/// Initial capacity for the partitions of a request.
const PARTITIONS_AT_FIRST: usize = 4;

/// The batches of one produce request until they are durable. A *slot* is a partition's position in
/// the request.
pub(crate) struct Appending {
    acks: Acks,
    author: Author,
    outcomes: Vec<Outcome>,
    ticket: Option<Ticket>,
    parcels: Vec<(ShardId, Vec<Parcel>)>,
    remote: Vec<Remote>,
    /// Batches waiting for other in-sync replicas.
    uncommitted: Vec<Uncommitted>,
    /// How long to wait for the other replicas.
    patience: Duration,
    ordered_at: Nanos,
    settled: bool,
}

impl Appending {
    /// Creates an empty produce operation.
    pub(crate) fn new(acks: Acks, author: Author) -> Self {
        Self {
            acks,
            author,
            outcomes: Vec::with_capacity(PARTITIONS_AT_FIRST),
            ticket: None,
            parcels: Vec::new(),
            remote: Vec::new(),
            uncommitted: Vec::new(),
            patience: COMMIT_MAX,
            ordered_at: Nanos::ZERO,
            settled: false,
        }
    }

    /// Limits the wait for other replicas to the request's `timeout_ms`.
    pub(crate) fn wait_at_most(&mut self, timeout_ms: i32) {
        let request = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
        self.patience = request.min(COMMIT_MAX);
    }

    /// Appends `records` to `partition`, or queues them for its owning shard, and uses the next
    /// slot for the result. `records` is a slice of `frame`.
    pub(crate) fn append(
        &mut self,
        shard: &Rc<Shard>,
        partition: TopicPartition,
        frame: &Bytes,
        records: &[u8],
    ) {
        let is_bulk = is_bulk(records, frame);
        match shard.view.home(partition) {
            Some(home) if home == shard.id => {
                let memory = is_bulk.then_some(frame);
                let outcome = self.append_here(shard, partition, records, memory);
                self.outcomes.push(outcome);
            }
            Some(home) => {
                // A placeholder that remains only if the owning shard never responds.
                self.outcomes.push(Err(ErrorCode::NotLeaderOrFollower.into()));
                let (slot, records) = (self.outcomes.len() - 1, frame.slice_ref(records));
                self.post(home, Parcel { slot, partition, records, is_bulk });
            }
            None => self.refuse(shard.view.absent(partition).into()),
        }
    }

    /// Records an error in the next slot.
    pub(crate) fn refuse(&mut self, refusal: Refusal) {
        self.outcomes.push(Err(refusal));
    }

    /// `memory` is the buffer that holds the records, if the log may keep it instead of copying.
    fn append_here(
        &mut self,
        shard: &Shard,
        id: TopicPartition,
        records: &[u8],
        memory: Option<&Bytes>,
    ) -> Outcome {
        let Some(partition) = shard.partition(id) else {
            return Err(shard.view.absent(id).into());
        };
        let placed = partition.append(shard, (records, memory), self.acks, self.author)?;
        self.ticket = self.ticket.max(Some(placed.ticket));
        if let Some(at) = placed.commits_at {
            // The caller stores this result in the next slot.
            self.uncommitted.push(Uncommitted { slot: self.outcomes.len(), partition, at });
        }
        Ok(placed.landed)
    }

    fn post(&mut self, home: ShardId, parcel: Parcel) {
        match self.parcels.iter_mut().find(|(shard, _)| *shard == home) {
            Some((_, parcels)) => parcels.push(parcel),
            None => self.parcels.push((home, vec![parcel])),
        }
    }

    /// Sends the queued batches to their owning shards. After this call the order of all batches is
    /// fixed, although other shards may assign their offsets later.
    pub(crate) fn dispatch(&mut self, shard: &Rc<Shard>) {
        self.ordered_at = shard.world.now();
        for (home, parcels) in std::mem::take(&mut self.parcels) {
            let slots = parcels.iter().map(|parcel| parcel.slot).collect();
            let (acks, author, patience) = (self.acks, self.author, self.patience);
            if acks == Acks::None {
                // The client cannot retry a batch that finds the store full, so wait for capacity
                // first. The order holds because its connection waits for these outcomes.
                let outcomes = shard.send(home, move |shard: Rc<Shard>| async move {
                    shard.room().await;
                    let mut there = Self::new(acks, author);
                    there.append_parcels(&shard, parcels);
                    there.outcomes
                });
                self.remote.push((outcomes, slots));
                continue;
            }
            let answer = shard.send(home, move |shard: Rc<Shard>| {
                let mut there = Self { patience, ..Self::new(acks, author) };
                there.append_parcels(&shard, parcels);
                async move {
                    there.settle(&shard).await;
                    // Backpressure could not be applied before these appends, so delay the response
                    // instead.
                    shard.room().await;
                    there.outcomes
                }
            });
            self.remote.push((answer, slots));
        }
    }

    fn append_parcels(&mut self, shard: &Shard, parcels: Vec<Parcel>) {
        for Parcel { partition, records, is_bulk, .. } in parcels {
            let outcome = self.append_here(shard, partition, &records, is_bulk.then_some(&records));
            self.outcomes.push(outcome);
        }
    }

    /// For acks=0: waits until other shards have appended their batches, but not for the disk.
    pub(crate) async fn settle_unacknowledged(&mut self, shard: &Rc<Shard>) {
        debug_assert_eq!(self.acks, Acks::None);
        self.ticket = None;
        self.settle(shard).await;
    }

    /// Returns true if every result is final.
    pub(crate) fn is_settled(&self, shard: &Shard) -> bool {
        self.settled
            || (self.remote.is_empty()
                && self.ticket.is_none_or(|ticket| shard.store.is_durable(ticket))
                && self.uncommitted.iter().all(Uncommitted::is_settled))
    }

    /// Waits until every appended batch is durable, and committed where required, or has failed.
    pub(crate) async fn settle(&mut self, shard: &Rc<Shard>) {
        if self.settled {
            return;
        }
        if let Some(ticket) = self.ticket
            && !shard.store.is_durable(ticket)
            && shard.store.durable(ticket).await.is_err()
        {
            self.fence();
        }
        let since = if self.ordered_at > Nanos::ZERO { self.ordered_at } else { shard.world.now() };
        let deadline = since + self.patience;
        for batch in std::mem::take(&mut self.uncommitted) {
            if self.outcomes[batch.slot].is_ok()
                && let Err(code) = batch.settle(shard, deadline).await
            {
                self.outcomes[batch.slot] = Err(code.into());
            }
        }
        for (answer, slots) in std::mem::take(&mut self.remote) {
            // If the owning shard has stopped, the placeholder errors remain.
            let Ok(value) = answer.await else { continue };
            let Ok(outcomes) = value.downcast::<Vec<Outcome>>() else { continue };
            for (slot, outcome) in slots.into_iter().zip(*outcomes) {
                self.outcomes[slot] = outcome;
            }
        }
        self.settled = true;
        if self.ordered_at > Nanos::ZERO && self.acks != Acks::None {
            shard.metrics.time(Stage::ProduceDurable, shard.world.now().since(self.ordered_at));
        }
        let refused = self.outcomes.iter().filter(|outcome| outcome.is_err()).count();
        if refused > 0 {
            shard.metrics.add(Count::ProduceRefused, refused as u64);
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

    /// The time at which the order of all batches was fixed; zero before [`Self::dispatch`].
    pub(crate) fn ordered_at(&self) -> Nanos {
        self.ordered_at
    }

    /// The results, indexed by slot. Final once settled.
    pub(crate) fn outcomes(&self) -> &[Outcome] {
        &self.outcomes
    }
}

/// Appends a batch produced by the broker itself, forwarding it if another broker is the leader.
/// Returns once every in-sync replica has it.
///
/// # Errors
/// Returns the error code that a producer would receive.
pub(crate) async fn append_own(
    shard: &Rc<Shard>,
    partition: TopicPartition,
    leader: Option<BrokerId>,
    batch: Bytes,
) -> Result<(), ErrorCode> {
    let leader = leader.ok_or(ErrorCode::LeaderNotAvailable)?;
    if leader != shard.node.broker_id {
        return shard.network.peers.produce(shard, leader, partition, batch).await;
    }
    shard.room().await;
    let mut appending = Appending::new(Acks::InSync, Author::Broker);
    appending.wait_at_most(OWN_COMMIT_MS_MAX);
    appending.append(shard, partition, &batch, &batch);
    appending.dispatch(shard);
    appending.settle(shard).await;
    match appending.outcomes().first() {
        Some(Ok(_landed)) => Ok(()),
        Some(Err(refusal)) => Err(refusal.code),
        None => Err(ErrorCode::UnknownServerError),
    }
}
