//! Appending on behalf of a client: the two moments *ordered* and *durable*, over several
//! partitions and shards, for both dialects.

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

/// How long other replicas are waited for, whatever a client asks.
const COMMIT_MAX: Duration = Duration::from_secs(60);
/// And for a batch of the broker's own.
const OWN_COMMIT_MS_MAX: i32 = 5_000;

/// What became of one partition's records.
pub(crate) type Outcome = Result<Landed, Refusal>;

/// Records bound for a partition of another shard.
struct Parcel {
    slot: usize,
    partition: TopicPartition,
    records: Bytes,
    /// They are most of their frame.
    is_bulk: bool,
}

/// A batch that the other in-sync replicas must have as well.
struct Uncommitted {
    slot: usize,
    partition: Rc<Partition>,
    /// The high watermark that says so.
    at: i64,
}

impl Uncommitted {
    fn is_settled(&self) -> bool {
        self.partition.high_watermark() >= self.at || !self.partition.serves_clients()
    }

    /// Waits until `deadline` at the latest; why it is not known to be committed then.
    async fn settle(&self, shard: &Shard, deadline: Nanos) -> Result<(), ErrorCode> {
        if !self.is_settled() {
            let left = deadline - shard.world.now();
            let risen = self.partition.on_high_watermark(self.at - 1);
            // What it came to is looked at below.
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

/// Waits until a batch is on every replica that counts, or `patience` is over.
///
/// # Errors
/// It is not known to be there.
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

/// The outcomes of another shard, and the slots they belong to.
type Remote = (OneReceiver<Box<dyn Any + Send>>, Vec<usize>);

/// Room for the partitions of a small request.
const PARTITIONS_AT_FIRST: usize = 4;

/// Batches on their way to the disk. A *slot* is a partition's place in the request.
pub(crate) struct Appending {
    acks: Acks,
    author: Author,
    outcomes: Vec<Outcome>,
    ticket: Option<Ticket>,
    parcels: Vec<(ShardId, Vec<Parcel>)>,
    remote: Vec<Remote>,
    /// Empty unless other replicas are waited for.
    uncommitted: Vec<Uncommitted>,
    /// How long they are waited for.
    patience: Duration,
    ordered_at: Nanos,
    settled: bool,
}

impl Appending {
    /// Nothing appended yet.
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

    /// Waits for other replicas no longer than `timeout_ms`, as a client asks.
    pub(crate) fn wait_at_most(&mut self, timeout_ms: i32) {
        let request = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
        self.patience = request.min(COMMIT_MAX);
    }

    /// Appends to `partition`, here or at its home, and takes the next slot for the outcome.
    /// `frame` is what `records` is a part of.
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
                // Overwritten by the home's answer; what stays if the home never answers.
                self.outcomes.push(Err(ErrorCode::NotLeaderOrFollower.into()));
                let (slot, records) = (self.outcomes.len() - 1, frame.slice_ref(records));
                self.post(home, Parcel { slot, partition, records, is_bulk });
            }
            None => self.refuse(shard.view.absent(partition).into()),
        }
    }

    /// Takes the next slot for an error.
    pub(crate) fn refuse(&mut self, refusal: Refusal) {
        self.outcomes.push(Err(refusal));
    }

    /// `memory` is where the records lie, if a log may keep that.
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
            // The outcome takes the next slot.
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

    /// Sends what belongs to other shards. After this every batch has, or will get in this order,
    /// its offset.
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
                    // Nobody could wait for room before these were appended: the answer waits.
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

    /// Whether every outcome is final.
    pub(crate) fn is_settled(&self, shard: &Shard) -> bool {
        self.settled
            || (self.remote.is_empty()
                && self.ticket.is_none_or(|ticket| shard.store.is_durable(ticket))
                && self.uncommitted.iter().all(Uncommitted::is_settled))
    }

    /// Waits until everything that was appended is on disk, or known not to be.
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
            // A home that has stopped leaves the outcomes as `post` wrote them.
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

    /// Nothing that was appended here may be called durable: the log directory is fenced.
    fn fence(&mut self) {
        for outcome in &mut self.outcomes {
            if outcome.is_ok() {
                *outcome = Err(ErrorCode::KafkaStorageError.into());
            }
        }
    }

    /// When every batch had its order; zero before [`Self::dispatch`].
    pub(crate) fn ordered_at(&self) -> Nanos {
        self.ordered_at
    }

    /// The outcomes by slot; final once settled.
    pub(crate) fn outcomes(&self) -> &[Outcome] {
        &self.outcomes
    }
}

/// Appends a batch of the broker's own, whoever leads the partition; every in-sync replica has it when this returns.
///
/// # Errors
/// What a producer would be told.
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
