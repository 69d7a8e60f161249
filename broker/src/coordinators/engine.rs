//! Runs state machines that live in partitions of internal topics.
//!
//! The state of such a machine is what the records of its partition say: whoever leads the partition reads them
//! ([`loader`]) and serves the machine; each change is a record first ([`writer`]), and counts once that is committed; and
//! a machine is woken when it asked to be ([`timers`]). So a crash, or another leader, takes nothing back that anybody
//! was told. Kafka calls this the coordinator runtime.
//!
//! ```text
//! server/kafka/<api>.rs ─▶ at_home ─▶ Home ─▶ the machine decides ─▶ Writer ─▶ partition
//!                          (a hop)   (one partition)                  │
//!                                                                     └─▶ Machine::settle, once the records are committed
//! ```
//!
//! A machine brings what it is told and what it wants (its own pure code), how its records are read, and what follows from
//! a write. Consumer groups are one ([`super::groups`]), transactions another ([`super::transactions`]).
//!
//! Records that a producer's transaction writes to a machine's partition are given to the machine as such, and so is the
//! transaction's end, in the order of the log: when they are written, and when they are read again.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, Offset, PartitionIndex, TopicId, TopicPartition};
use runtime::{Nanos, ShardId, TaskClass};

use crate::partitions::partition::Partition;
use crate::shard::Shard;
use loader::Found;
use timers::{Timer, Timers};
use writer::{Kind, Records, Writer};

mod loader;
pub(crate) mod timers;
pub(crate) mod writer;

pub(crate) use state_machines::Now;

/// How long a partition that cannot be read is left alone before it is tried again.
const LOAD_AGAIN: Duration = Duration::from_secs(5);
/// How long a log that has lost records waits for an in-sync replica that has them to take over.
const TAKE_OVER_MAX: Duration = Duration::from_secs(60);

/// A record that was read from an internal topic.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredRecord<'a> {
    /// Empty if the record has no key.
    pub(crate) key: &'a [u8],
    /// `None` for a tombstone.
    pub(crate) value: Option<&'a [u8]>,
    /// See [`writer::TOPIC_ID_HEADER`].
    pub(crate) topic_id: Option<TopicId>,
}

/// All that one partition of an internal topic says, and what decides about it.
///
/// Its methods borrow what they need inside, never across an await.
pub(crate) trait Machine: Sized + 'static {
    /// The internal topic.
    const TOPIC: &'static str;

    /// What follows once records are committed.
    type Then: 'static;

    /// What can be woken: the name of a group, or of a transaction.
    type Key: Clone + Ord + 'static;

    /// The partitions of this kind that a shard leads.
    fn homes(shard: &Shard) -> &Homes<Self>;

    /// The records are about to be read from the first on, perhaps not for the first time: nothing is known.
    fn clear(&self);

    /// Applies one record. One that cannot be read is passed over, with an error in the log: it must not keep the others
    /// from their work.
    fn replay(&self, record: StoredRecord<'_>, now: Now);

    /// The same for a record that a producer wrote in a transaction: it counts if and when that is committed. Only machines
    /// whose partitions clients write to in this way are ever told.
    fn replay_pending(&self, _producer: i64, record: StoredRecord<'_>, _now: Now) {
        let key = record.key;
        tracing::error!(topic = Self::TOPIC, ?key, "a record of a transaction that cannot be here");
    }

    /// The transaction of a producer has ended.
    fn replay_end(&self, _producer: i64, _committed: bool, _now: Now) {}

    /// Every record was read: the machine is served from here on, and sets its timers.
    fn loaded(home: &Home<Self>, shard: &Shard, now: Now);

    /// Carries out what follows from records that are committed, or could not be written.
    fn settle(home: &Home<Self>, shard: &Shard, then: Self::Then, outcome: Result<(), ErrorCode>);

    /// The time has come for which a timer was set.
    fn wake(home: &Rc<Home<Self>>, shard: &Rc<Shard>, key: &Self::Key);

    /// Tidies up now and then, until the partition is given up.
    fn tend(home: &Rc<Home<Self>>, shard: &Rc<Shard>) -> impl Future<Output = ()>;

    /// Another broker leads the partition, or this one stops: clients that wait are sent away.
    fn close(&self);
}

/// Whether a machine can be asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Its records are being read.
    Loading,
    Serving,
    /// The partition is led elsewhere.
    Closed,
}

/// One partition of an internal topic that is led here, and the machine that lives in it.
pub(crate) struct Home<M: Machine> {
    pub(crate) partition: Rc<Partition>,
    pub(crate) machine: M,
    phase: Cell<Phase>,
    writer: Writer<M::Then>,
    timers: Timers<M::Key>,
}

impl<M: Machine> Home<M> {
    /// Takes a partition over: its records are read, then the machine is served until [`Self::close`].
    fn open(shard: &Rc<Shard>, partition: Rc<Partition>, machine: M) -> Rc<Self> {
        // A new partition has nothing to load, and no client has to wait for that.
        let is_new = partition.log.log_end_offset() == partition.log.log_start_offset();
        let home = Rc::new(Self {
            partition,
            machine,
            phase: Cell::new(if is_new { Phase::Serving } else { Phase::Loading }),
            writer: Writer::default(),
            timers: Timers::default(),
        });
        let (here, there) = (Rc::clone(&home), Rc::clone(shard));
        shard.world.spawn(TaskClass::Serve, async move { here.live(there).await });
        home
    }

    async fn live(self: Rc<Self>, shard: Rc<Shard>) {
        if self.phase.get() == Phase::Loading && !self.load(&shard).await {
            return;
        }
        let (here, there) = (Rc::clone(&self), Rc::clone(&shard));
        shard.world.spawn(TaskClass::Serve, async move {
            here.timers.run(&there.world, |key| M::wake(&here, &there, key)).await;
        });
        let (here, there) = (Rc::clone(&self), Rc::clone(&shard));
        shard.world.spawn(TaskClass::Background, async move { M::tend(&here, &there).await });
        let settle = |then, outcome| M::settle(&self, &shard, then, outcome);
        self.writer.run(&shard, self.partition.id, settle).await;
    }

    /// Reads the records; false if the partition was given up before that came to an end.
    async fn load(&self, shard: &Rc<Shard>) -> bool {
        let began = shard.world.now();
        loop {
            // Whatever an earlier leader has acknowledged is committed by then.
            self.partition.until_current().await;
            let end = Offset::new(self.partition.high_watermark()).unwrap_or_default();
            self.machine.clear();
            let replay = |found: Found<'_>, now| match found {
                Found::Record(None, record) => self.machine.replay(record, now),
                Found::Record(Some(producer), record) => {
                    self.machine.replay_pending(producer, record, now);
                }
                Found::End(producer, committed) => {
                    self.machine.replay_end(producer, committed, now);
                }
            };
            // A machine that has forgotten a transaction would leave it open for ever.
            let skips_lost = !self.partition.counts_on_others()
                || shard.world.now().since(began) > TAKE_OVER_MAX;
            let loaded = loader::load(shard, &self.partition.log, end, skips_lost, replay).await;
            if self.is_closed() {
                return false;
            }
            let partition = self.partition.id.index;
            match loaded {
                Ok(records) => {
                    M::loaded(self, shard, shard.now());
                    self.phase.set(Phase::Serving);
                    let time = shard.world.now().since(began);
                    tracing::debug!(topic = M::TOPIC, %partition, records, ?time, "partition loaded");
                    return true;
                }
                Err(reason) => {
                    tracing::error!(topic = M::TOPIC, %partition, reason, "partition cannot be loaded; retrying");
                    let stop = shard.world.stopping();
                    if shard.world.timeout(LOAD_AGAIN, stop).await.is_ok() {
                        return false;
                    }
                }
            }
        }
    }

    /// Clients that wait are sent away, and nothing is written any more.
    pub(crate) fn close(&self) {
        self.phase.set(Phase::Closed);
        self.writer.close();
        self.machine.close();
        self.timers.close();
    }

    /// Whether the machine can be asked now.
    ///
    /// # Errors
    /// What clients are told; they try again.
    pub(crate) fn check_serving(&self) -> Result<(), ErrorCode> {
        match self.phase.get() {
            Phase::Loading if mutation::on(Bug::ServeWhileLoading) => Ok(()),
            Phase::Loading => Err(ErrorCode::CoordinatorLoadInProgress),
            Phase::Serving => Ok(()),
            Phase::Closed => Err(ErrorCode::NotCoordinator),
        }
    }

    /// Whether this is still the place to ask. A process that stood still may have been replaced without having heard of it
    /// yet, and what it remembers is old.
    ///
    /// # Errors
    /// What clients are told; they ask who is in charge.
    fn check_standing(&self, shard: &Shard) -> Result<(), ErrorCode> {
        if self.partition.is_in_doubt(shard) && !mutation::on(Bug::StaleLeaderServes) {
            return Err(ErrorCode::NotCoordinator);
        }
        Ok(())
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.phase.get() == Phase::Closed
    }

    /// Queues records; [`Machine::settle`] is called when they are committed, or at once if they are refused.
    pub(crate) fn write(&self, shard: &Shard, records: Records, then: M::Then) {
        self.write_as(shard, Kind::Own, records, then);
    }

    /// The same for what is written in a producer's name.
    pub(crate) fn write_as(&self, shard: &Shard, kind: Kind, records: Records, then: M::Then) {
        if let Err((code, then)) = self.writer.put(kind, records, then) {
            M::settle(self, shard, then, Err(code));
        }
    }

    /// Wakes `key` at `at`, if that is earlier than its `timer` says so far.
    pub(crate) fn set_timer(&self, key: &M::Key, timer: &mut Timer, at: Nanos) {
        self.timers.set(key, timer, at);
    }
}

/// The partitions of one internal topic that a shard leads.
pub(crate) struct Homes<M: Machine>(RefCell<BTreeMap<PartitionIndex, Rc<Home<M>>>>);

impl<M: Machine> Default for Homes<M> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<M: Machine> Homes<M> {
    /// A partition is led here from now on: `machine` is loaded from it and served.
    pub(crate) fn lead(&self, shard: &Rc<Shard>, partition: Rc<Partition>, machine: M) {
        let index = partition.id.index;
        let home = Home::open(shard, partition, machine);
        if let Some(before) = self.0.borrow_mut().insert(index, home) {
            before.close();
        }
    }

    /// Another broker leads this partition from now on.
    pub(crate) fn resign(&self, partition: PartitionIndex) {
        let home = self.0.borrow_mut().remove(&partition);
        if let Some(home) = home {
            home.close();
        }
    }

    /// The broker stops.
    pub(crate) fn stop(&self) {
        for home in self.all() {
            home.close();
        }
    }

    pub(crate) fn all(&self) -> Vec<Rc<Home<M>>> {
        self.0.borrow().values().map(Rc::clone).collect()
    }

    /// The home of a partition.
    ///
    /// # Errors
    /// It is not led here, or still being read.
    pub(crate) fn get(&self, index: PartitionIndex) -> Result<Rc<Home<M>>, ErrorCode> {
        let home = self.0.borrow().get(&index).map(Rc::clone);
        let home = home.ok_or(ErrorCode::NotCoordinator)?;
        home.check_serving()?;
        Ok(home)
    }
}

/// The partition of the machine's topic that `key` (a group, a transactional id) belongs to, as Kafka has it; none while
/// there is no such topic.
pub(crate) fn partition_of<M: Machine>(shard: &Shard, key: &str) -> Option<TopicPartition> {
    let image = shard.view.image();
    let topic = image.topic_by_name(M::TOPIC)?;
    let count = u32::try_from(topic.partitions.len()).ok()?;
    let index = i32::try_from(protocol::kafka::group_log::home_of(key, count)).ok()?;
    Some(TopicPartition { topic: topic.id, index: PartitionIndex::new(index)? })
}

/// Runs `work` on the shard that leads the partition of `key`.
///
/// # Errors
/// That of `work`, or what a client is told that asks the wrong broker or too early.
pub(crate) async fn at_home<M, T, W, F>(
    shard: &Rc<Shard>,
    key: &str,
    work: W,
) -> Result<T, ErrorCode>
where
    M: Machine,
    T: Send + 'static,
    W: FnOnce(Rc<Shard>, Rc<Home<M>>) -> F + Send + 'static,
    F: Future<Output = Result<T, ErrorCode>> + 'static,
{
    let partition = partition_of::<M>(shard, key).ok_or(ErrorCode::NotCoordinator)?;
    let home = shard.view.home(partition).ok_or(ErrorCode::NotCoordinator)?;
    let index = partition.index;
    let asked = shard.on(home, move |there: Rc<Shard>| {
        let home = M::homes(&there).get(index).and_then(|home| {
            home.check_standing(&there)?;
            Ok(home)
        });
        let running = home.map(|home| work(Rc::clone(&there), home));
        async move { running?.await }
    });
    asked.await.map_err(|_gone| ErrorCode::CoordinatorNotAvailable)?
}

/// Runs `work` on every home of every shard and gives what each gives.
///
/// # Errors
/// The code of the first home that cannot be asked now.
pub(crate) async fn at_all_homes<M, T, W>(shard: &Rc<Shard>, work: W) -> Result<Vec<T>, ErrorCode>
where
    M: Machine,
    T: Send + 'static,
    W: Fn(&Home<M>) -> T + Copy + Send + 'static,
{
    let mut all = Vec::new();
    for id in ShardId::all(shard.count()) {
        let there = shard.on(id, move |there: Rc<Shard>| async move {
            let homes = M::homes(&there).all();
            homes.iter().map(|home| home.check_serving().map(|()| work(home))).collect::<Vec<_>>()
        });
        for given in there.await.map_err(|_gone| ErrorCode::CoordinatorNotAvailable)? {
            all.push(given?);
        }
    }
    Ok(all)
}
