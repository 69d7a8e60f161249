//! The coordinator runtime: runs state machines that are stored in partitions of internal topics.
//!
//! The state of a machine is defined by the records of its partition. The partition leader replays
//! them ([`loader`]) and then serves requests. Every change is written as a record ([`writer`]) and
//! takes effect once that record is committed. Machines schedule their own timeouts ([`timers`]). A
//! crash or a leader change therefore never loses state that was acknowledged to a client.
//!
//! ```text
//! server/kafka/<api>.rs ─▶ with_coordinator ─▶ CoordinatorPartition ─▶ state machine ─▶ Writer
//!                          (cross-shard hop)                                             │
//!         StateMachine::complete_write, once the records are committed ◀── partition ◀───┘
//! ```
//!
//! A state machine supplies its own pure logic, the decoding of its records, and the handling of
//! completed writes. Examples are the group coordinator ([`super::groups`]) and the transaction
//! coordinator ([`super::transactions`]).
//!
//! Transactional records and transaction markers in the partition are passed to the state machine
//! as such, in log order, both when they are written and when they are replayed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use protocol::mutation::{self, Bug};
use protocol::{BrokerId, ErrorCode, Offset, PartitionIndex, TopicId, TopicPartition};
use runtime::{Nanos, ShardId, TaskClass};

use crate::partitions::commit_point::CommitPoint;
use crate::partitions::partition::Partition;
use crate::shard::Shard;
use loader::ReplayEntry;
use timers::{Timer, Timers};
use writer::{Records, WriteKind, Writer};

mod loader;
pub(crate) mod timers;
pub(crate) mod writer;

pub(crate) use state_machines::Now;

/// Delay before retrying to load a partition that could not be read.
const LOAD_RETRY_BACKOFF: Duration = Duration::from_secs(5);
/// How long a leader whose log has lost records waits for an intact in-sync replica to take over.
const FAILOVER_WAIT_MAX: Duration = Duration::from_secs(60);

/// A record that was read from an internal topic.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredRecord<'a> {
    /// Empty if the record has no key.
    pub(crate) key: &'a [u8],
    /// `None` for a tombstone.
    pub(crate) value: Option<&'a [u8]>,
    /// See [`writer::TOPIC_ID_HEADER`].
    pub(crate) topic_id: Option<TopicId>,
    /// Whether it has a [`state_machines::MIRRORED_HEADER`].
    pub(crate) is_mirrored: bool,
}

/// The state stored in one partition of an internal topic, and the logic that updates it.
///
/// Implementations use interior mutability and never hold a borrow across an await.
pub(crate) trait StateMachine: Sized + 'static {
    /// The name of the internal topic.
    const TOPIC: &'static str;

    /// The action to perform once a write has been committed or has failed.
    type Completion: 'static;

    /// The key of a timer: a group ID or a transactional ID.
    type Key: Clone + Ord + 'static;

    /// Returns the partitions of [`Self::TOPIC`] that `shard` leads.
    fn led_partitions(shard: &Shard) -> &CoordinatorPartitions<Self>;

    /// Discards all state. Called before each attempt to replay the partition from its first
    /// record.
    fn clear(&self);

    /// Applies one record. A record that cannot be decoded is logged and skipped, so that it does
    /// not make the rest of the partition unavailable.
    fn replay(&self, record: StoredRecord<'_>, now: Now);

    /// Applies a transactional record, which takes effect only if its transaction commits. Called
    /// only for topics that clients can write to transactionally.
    fn replay_pending(&self, _producer: i64, record: StoredRecord<'_>, _now: Now) {
        tracing::error!(
            topic = Self::TOPIC,
            key = %record.key.escape_ascii(),
            "unexpected transactional record in internal topic; record ignored"
        );
    }

    /// Applies a transaction marker: the producer's transaction was committed or aborted.
    fn replay_end(&self, _producer: i64, _committed: bool, _now: Now) {}

    /// Called after the last record has been replayed and before requests are served. The state
    /// machine sets its timers here.
    fn on_loaded(context: &CoordinatorPartition<Self>, shard: &Shard, now: Now);

    /// Runs the completion of a write that was committed or has failed.
    fn complete_write(
        context: &CoordinatorPartition<Self>,
        shard: &Shard,
        completion: Self::Completion,
        outcome: Result<(), ErrorCode>,
    );

    /// Called when the timer for `key` fires.
    fn on_timer(context: &Rc<CoordinatorPartition<Self>>, shard: &Rc<Shard>, key: &Self::Key);

    /// Runs periodic cleanup until the partition is closed.
    fn run_maintenance(
        context: &Rc<CoordinatorPartition<Self>>,
        shard: &Rc<Shard>,
    ) -> impl Future<Output = ()>;

    /// Fails all pending requests, because leadership has moved or this broker is stopping.
    fn close(&self);
}

/// Whether a state machine can serve requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The partition's records are being replayed.
    Loading,
    Serving,
    /// This broker no longer leads the partition.
    Closed,
}

/// A partition of an internal topic that this shard leads, together with its state machine.
pub(crate) struct CoordinatorPartition<M: StateMachine> {
    pub(crate) partition: Rc<Partition>,
    pub(crate) machine: M,
    phase: Cell<Phase>,
    writer: Writer<M::Completion>,
    timers: Timers<M::Key>,
}

impl<M: StateMachine> CoordinatorPartition<M> {
    /// Starts loading the partition, then serves the state machine until [`Self::close`] is called.
    fn open(shard: &Rc<Shard>, partition: Rc<Partition>, machine: M) -> Rc<Self> {
        // An empty partition has nothing to load, so it can serve requests immediately.
        let is_new = partition.log.log_end_offset() == partition.log.log_start_offset();
        let context = Rc::new(Self {
            partition,
            machine,
            phase: Cell::new(if is_new { Phase::Serving } else { Phase::Loading }),
            writer: Writer::default(),
            timers: Timers::default(),
        });
        let (this, task_shard) = (Rc::clone(&context), Rc::clone(shard));
        shard.world.spawn(TaskClass::Serve, async move { this.run(task_shard).await });
        context
    }

    async fn run(self: Rc<Self>, shard: Rc<Shard>) {
        if self.phase.get() == Phase::Loading && !self.load(&shard).await {
            return;
        }
        let (this, task_shard) = (Rc::clone(&self), Rc::clone(&shard));
        shard.world.spawn(TaskClass::Serve, async move {
            this.timers.run(&task_shard.world, |key| M::on_timer(&this, &task_shard, key)).await;
        });
        let (this, task_shard) = (Rc::clone(&self), Rc::clone(&shard));
        shard.world.spawn(TaskClass::Background, async move {
            M::run_maintenance(&this, &task_shard).await;
        });
        let complete = |completion, outcome| M::complete_write(&self, &shard, completion, outcome);
        self.writer.run(&shard, self.partition.id, complete).await;
    }

    /// Replays the partition's records. Returns `false` if the partition was closed, or the broker
    /// began to stop, before loading finished.
    async fn load(&self, shard: &Rc<Shard>) -> bool {
        let started_at = shard.world.now();
        loop {
            // After this wait, the high watermark covers everything that earlier leaders
            // acknowledged.
            self.partition.until_current().await;
            // An only replica may lead again while a write of its previous epoch is being synced,
            // and that write is still acknowledged. A fenced store acknowledges nothing more.
            let last_write = self.partition.log.last_ticket();
            let _synced_or_fenced = CommitPoint::reached(&shard.store, last_write).await;
            let end = Offset::new(self.partition.high_watermark()).unwrap_or_default();
            self.machine.clear();
            let replay = |entry: ReplayEntry<'_>, now| match entry {
                ReplayEntry::Record(None, record) => self.machine.replay(record, now),
                ReplayEntry::Record(Some(producer), record) => {
                    self.machine.replay_pending(producer, record, now);
                }
                ReplayEntry::Marker(producer, committed) => {
                    self.machine.replay_end(producer, committed, now);
                }
            };
            // Skip lost records only as a last resort: a transaction whose state is lost would stay
            // open forever.
            let skip_lost = !self.partition.has_other_in_sync_replicas()
                || shard.world.now().since(started_at) > FAILOVER_WAIT_MAX;
            let loaded = loader::load(shard, &self.partition.log, end, skip_lost, replay).await;
            if self.is_closed() {
                return false;
            }
            let partition = self.partition.id.index;
            match loaded {
                Ok(records) => {
                    M::on_loaded(self, shard, shard.now());
                    self.phase.set(Phase::Serving);
                    let time = shard.world.now().since(started_at);
                    tracing::debug!(topic = M::TOPIC, %partition, records, ?time, "partition loaded");
                    return true;
                }
                Err(reason) => {
                    tracing::error!(topic = M::TOPIC, %partition, reason, "failed to load internal topic partition; retrying");
                    let stop = shard.world.stopping();
                    if shard.world.timeout(LOAD_RETRY_BACKOFF, stop).await.is_ok() {
                        return false;
                    }
                }
            }
        }
    }

    /// Fails pending requests and stops all writes and timers.
    pub(crate) fn close(&self) {
        self.phase.set(Phase::Closed);
        self.writer.close();
        self.machine.close();
        self.timers.close();
    }

    /// Checks that the state machine can serve requests.
    ///
    /// # Errors
    /// `CoordinatorLoadInProgress` while loading and `NotCoordinator` after closing. Clients retry
    /// both.
    pub(crate) fn check_serving(&self) -> Result<(), ErrorCode> {
        match self.phase.get() {
            Phase::Loading if mutation::on(Bug::ServeWhileLoading) => Ok(()),
            Phase::Loading => Err(ErrorCode::CoordinatorLoadInProgress),
            Phase::Serving => Ok(()),
            Phase::Closed => Err(ErrorCode::NotCoordinator),
        }
    }

    /// Checks that this broker's leadership is still valid. A process that was paused may have been
    /// replaced as leader before receiving the metadata update, so its state may be stale.
    ///
    /// # Errors
    /// `NotCoordinator` if leadership is in doubt. The client then sends FindCoordinator again.
    fn check_leadership(&self, shard: &Shard) -> Result<(), ErrorCode> {
        if self.partition.is_leadership_uncertain(shard) && !mutation::on(Bug::StaleLeaderServes) {
            return Err(ErrorCode::NotCoordinator);
        }
        Ok(())
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.phase.get() == Phase::Closed
    }

    /// Queues records for writing. [`StateMachine::complete_write`] is called once they are
    /// committed, or immediately if the writer rejects them.
    pub(crate) fn write(&self, shard: &Shard, records: Records, completion: M::Completion) {
        self.write_as(shard, WriteKind::Plain, records, completion);
    }

    /// Like [`Self::write`], but `kind` can attribute the write to a producer's transaction.
    pub(crate) fn write_as(
        &self,
        shard: &Shard,
        kind: WriteKind,
        records: Records,
        completion: M::Completion,
    ) {
        if let Err((code, completion)) = self.writer.enqueue(kind, records, completion) {
            M::complete_write(self, shard, completion, Err(code));
        }
    }

    /// Schedules `key` for `at`, unless `timer` is already set to fire by then.
    pub(crate) fn set_timer(&self, key: &M::Key, timer: &mut Timer, at: Nanos) {
        self.timers.set(key, timer, at);
    }
}

/// The partitions of one internal topic that a shard leads.
pub(crate) struct CoordinatorPartitions<M: StateMachine>(
    RefCell<BTreeMap<PartitionIndex, Rc<CoordinatorPartition<M>>>>,
);

impl<M: StateMachine> Default for CoordinatorPartitions<M> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<M: StateMachine> CoordinatorPartitions<M> {
    /// Called when this shard becomes the partition's leader: loads `machine` from the partition
    /// and serves it.
    pub(crate) fn lead(&self, shard: &Rc<Shard>, partition: Rc<Partition>, machine: M) {
        let index = partition.id.index;
        let context = CoordinatorPartition::open(shard, partition, machine);
        if let Some(before) = self.0.borrow_mut().insert(index, context) {
            before.close();
        }
    }

    /// Closes the partition because another broker has become its leader.
    pub(crate) fn resign(&self, partition: PartitionIndex) {
        let context = self.0.borrow_mut().remove(&partition);
        if let Some(context) = context {
            context.close();
        }
    }

    /// Closes all partitions because the broker is stopping.
    pub(crate) fn stop(&self) {
        for context in self.all() {
            context.close();
        }
    }

    pub(crate) fn all(&self) -> Vec<Rc<CoordinatorPartition<M>>> {
        self.0.borrow().values().map(Rc::clone).collect()
    }

    /// Returns the coordinator partition with the given index.
    ///
    /// # Errors
    /// `NotCoordinator` if this shard does not lead it, `CoordinatorLoadInProgress` if it is still
    /// loading.
    pub(crate) fn get(
        &self,
        index: PartitionIndex,
    ) -> Result<Rc<CoordinatorPartition<M>>, ErrorCode> {
        let context = self.0.borrow().get(&index).map(Rc::clone);
        let context = context.ok_or(ErrorCode::NotCoordinator)?;
        context.check_serving()?;
        Ok(context)
    }
}

/// Maps `key` (a group ID or transactional ID) to a partition of the state machine's topic, using
/// Kafka's hash. Returns `None` if the topic does not exist yet.
pub(crate) fn partition_of<M: StateMachine>(shard: &Shard, key: &str) -> Option<TopicPartition> {
    let image = shard.view.image();
    let topic = image.topic_by_name(M::TOPIC)?;
    let count = u32::try_from(topic.partitions.len()).ok()?;
    let index =
        i32::try_from(protocol::kafka::group_log::coordinator_partition_for(key, count)).ok()?;
    Some(TopicPartition { topic: topic.id, index: PartitionIndex::new(index)? })
}

/// Returns the broker that leads `partition`, if one does.
pub(crate) fn leader_of(shard: &Shard, partition: TopicPartition) -> Option<BrokerId> {
    shard.view.image().partition(partition.topic, partition.index)?.leader
}

/// Awaits a request to `leader` for as long as that leads `partition`. A stalled leader is replaced
/// long before the request times out.
///
/// # Errors
/// `NotCoordinator` if the leader was replaced, or the request's error.
pub(crate) async fn while_leading<T>(
    shard: &Shard,
    (leader, partition): (BrokerId, TopicPartition),
    request: impl Future<Output = Result<T, ErrorCode>>,
) -> Result<T, ErrorCode> {
    let replaced = async {
        while leader_of(shard, partition) == Some(leader) {
            shard.view.until_advanced().await;
        }
        Err(ErrorCode::NotCoordinator)
    };
    or(request, replaced).await
}

/// Runs `work` on the shard that leads the partition for `key`.
///
/// # Errors
/// `NotCoordinator` if this broker does not lead the partition, `CoordinatorLoadInProgress` while
/// it is loading, `CoordinatorNotAvailable` if the shard has stopped, or the error returned by
/// `work`.
pub(crate) async fn with_coordinator<M, T, W, F>(
    shard: &Rc<Shard>,
    key: &str,
    work: W,
) -> Result<T, ErrorCode>
where
    M: StateMachine,
    T: Send + 'static,
    W: FnOnce(Rc<Shard>, Rc<CoordinatorPartition<M>>) -> F + Send + 'static,
    F: Future<Output = Result<T, ErrorCode>> + 'static,
{
    let partition = partition_of::<M>(shard, key).ok_or(ErrorCode::NotCoordinator)?;
    let shard_id = shard.view.owner(partition).ok_or(ErrorCode::NotCoordinator)?;
    let index = partition.index;
    let pending = shard.on(shard_id, move |owner_shard: Rc<Shard>| {
        let context = M::led_partitions(&owner_shard).0.borrow().get(&index).cloned();
        let context = context.ok_or(ErrorCode::NotCoordinator).and_then(|context| {
            // Check leadership first: an isolated leader never finishes loading, and its clients
            // must look for the new coordinator instead of waiting.
            context.check_leadership(&owner_shard)?;
            context.check_serving()?;
            Ok(context)
        });
        let since = owner_shard.world.now();
        let running = context.map(|it| (Rc::clone(&it), work(Rc::clone(&owner_shard), it)));
        async move {
            let (context, running) = running?;
            let result = running.await;
            // A write that began and ended while `work` waited is the one that it waited for.
            Ok((result, Some(context.writer.last_write.get()).filter(|it| it.began >= since)))
        }
    });
    let (result, write) = pending.await.unwrap_or(Err(ErrorCode::CoordinatorNotAvailable))?;
    if let Some(mut times) = write {
        if shard_id != shard.id {
            times.returned = shard.world.now();
        }
        shard.latency.note_write(times);
    }
    result
}

/// Runs `work` on every coordinator partition of every shard and collects the results.
///
/// # Errors
/// The error of the first partition that is loading or closed, or whose shard has stopped.
pub(crate) async fn with_all_coordinators<M, T, W>(
    shard: &Rc<Shard>,
    work: W,
) -> Result<Vec<T>, ErrorCode>
where
    M: StateMachine,
    T: Send + 'static,
    W: Fn(&CoordinatorPartition<M>) -> T + Copy + Send + 'static,
{
    let mut all = Vec::new();
    for id in ShardId::all(shard.count()) {
        let owner_shard = shard.on(id, move |owner_shard: Rc<Shard>| async move {
            let contexts = M::led_partitions(&owner_shard).all();
            let mut results = Vec::with_capacity(contexts.len());
            for context in contexts {
                results.push(context.check_serving().map(|()| work(&context)));
                owner_shard.world.yield_if_needed().await;
            }
            results
        });
        for result in owner_shard.await.map_err(|_gone| ErrorCode::CoordinatorNotAvailable)? {
            all.push(result?);
        }
    }
    Ok(all)
}
