//! Share groups (KIP-932): more workers than partitions, and an acknowledgement for each record.
//!
//! ```text
//!            heartbeats                         groups: who is a member, and which partitions it reads
//! member ─┤                                       (state-machines/src/groups/share.rs, as for any group)
//!            ShareFetch, ShareAcknowledge       sessions ─▶ SharePartition, on the core that leads the partition
//!                                                             │ window: who has which records (pure)
//!                                                             ▼ what must survive, one write at a time
//!                                               keeper ─▶ states: `__share_group_state`, on the state engine
//! ```
//! The core that owns a partition also owns what its groups know of it, so nothing is locked. A partition that no member
//! reads costs nothing: its window is made when the first one asks, and forgotten when the last one has left and no
//! record rests.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use metadata::Topic;
use protocol::{ErrorCode, Offset, PartitionIndex, TopicId, TopicPartition};
use runtime::sync::Semaphore;
use runtime::{ShardId, TaskClass};
use state_machines::shares::window;

use crate::config::BrokerConfig;
use crate::controller::topics::{self, InternalTopic};
use crate::coordinators::engine::timers::Timers;
use crate::coordinators::engine::{self, Homes};
use crate::coordinators::internal_topics::InternalTopicHandler;
use crate::partitions::partition::Partition;
use crate::shard::Shard;
use partition::SharePartition;
use sessions::Sessions;
use settings::{GroupSettings, Settings};
use states::StatesOf;

mod ask;
mod dead_letters;
mod exchange;
mod fetch;
mod keeper;
mod news;
mod partition;
mod readers;
mod records;
mod sessions;
mod settings;
pub(crate) mod states;

pub(crate) use ask::{Acks, Outcome, acknowledge, leave, lose, turn};
pub(crate) use exchange::{Exchanged, exchange};
pub(crate) use fetch::{Demand, Part};
pub(crate) use keeper::{forget_here, read_here, write_here};
pub(crate) use sessions::{Changes, FIRST, LAST, Turn, Who};
pub(crate) use states::{Key, TOPIC};
pub(crate) use window::{Acquired, Kept, Wrong};

/// Windows that may stand on one shard.
const PARTITIONS_MAX: usize = 100_000;

/// Groups whose settings are remembered.
const GROUPS_KNOWN_MAX: usize = 10_000;

/// What groups have settled, by their names, in one version of the metadata.
type Known = (Offset, BTreeMap<Arc<str>, Rc<GroupSettings>>);

/// The share groups' part of one shard.
pub(crate) struct Shares {
    pub(crate) settings: Settings,
    homes: Homes<StatesOf>,
    partitions: RefCell<BTreeMap<Key, Rc<SharePartition>>>,
    sessions: RefCell<Sessions>,
    timers: Timers<Key>,
    /// What groups have settled, in this version of the metadata.
    group_settings: RefCell<Known>,
    /// Bytes of responses that wait for a slow share coordinator instead of holding fetch memory.
    stalled_memory: Semaphore,
    /// Whether anybody waits for the timers.
    runs: Cell<bool>,
}

impl Shares {
    /// None yet.
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        Self {
            settings: Settings::new(config),
            homes: Homes::default(),
            partitions: RefCell::default(),
            sessions: RefCell::default(),
            timers: Timers::default(),
            group_settings: RefCell::default(),
            stalled_memory: Semaphore::new(config.limits.fetch_memory_bytes),
            runs: Cell::new(false),
        }
    }

    /// What a group knows of a partition that is led here; its state is read if that was not done yet.
    ///
    /// # Errors
    /// The partition is not led here, or there are too many already.
    fn find(&self, shard: &Rc<Shard>, key: &Key) -> Result<Rc<SharePartition>, ErrorCode> {
        let partition = shard.partition(key.partition);
        let partition = partition.ok_or_else(|| shard.view.absent(key.partition))?;
        if !partition.serves_clients() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        if partition.is_internal {
            return Err(ErrorCode::InvalidTopicException);
        }
        let mut partitions = self.partitions.borrow_mut();
        if let Some(known) = partitions.get(key)
            && Rc::ptr_eq(&known.partition, &partition)
            && known.goes_on()
        {
            return Ok(Rc::clone(known));
        }
        if partitions.len() >= PARTITIONS_MAX && !partitions.contains_key(key) {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        if !self.runs.replace(true) {
            let there = Rc::clone(shard);
            shard.world.spawn(TaskClass::Serve, async move {
                let wake = |key: &Key| {
                    if let Some(share) = there.shares.known(key) {
                        share.wake(&there);
                    }
                };
                there.shares.timers.run(&there.world, wake).await;
            });
        }
        let share = SharePartition::open(shard, key.clone(), partition);
        partitions.insert(key.clone(), Rc::clone(&share));
        Ok(share)
    }

    /// The same, if anybody reads it.
    fn known(&self, key: &Key) -> Option<Rc<SharePartition>> {
        self.partitions.borrow().get(key).map(Rc::clone)
    }

    /// Forgets what a group knows of a partition, if no member reads it and all is written: the next one reads it again.
    fn tidy(&self, share: &Rc<SharePartition>) {
        let mut partitions = self.partitions.borrow_mut();
        if share.is_idle()
            && partitions.get(&share.key).is_some_and(|known| Rc::ptr_eq(known, share))
        {
            partitions.remove(&share.key);
        }
    }

    /// What a group has settled, as it counts now.
    pub(crate) fn settings_of(&self, shard: &Shard, group: &Arc<str>) -> Rc<GroupSettings> {
        let image = shard.view.image();
        let mut known = self.group_settings.borrow_mut();
        if known.0 != image.version() || known.1.len() >= GROUPS_KNOWN_MAX {
            *known = (image.version(), BTreeMap::new());
        }
        if let Some(settings) = known.1.get(group) {
            return Rc::clone(settings);
        }
        let settings = Rc::new(GroupSettings::of(shard, &image, group));
        known.1.insert(Arc::clone(group), Rc::clone(&settings));
        settings
    }

    /// How many states live here, how many windows, and how many sessions.
    pub(crate) fn counts(&self) -> [usize; 3] {
        let states = self.homes.all().iter().map(|home| home.len()).sum();
        [states, self.partitions.borrow().len(), self.sessions.borrow().len()]
    }

    /// How many records members have now.
    pub(crate) fn acquired(&self) -> i64 {
        let partitions = self.partitions.borrow();
        partitions.values().filter_map(|one| one.look(window::Window::acquired)).sum()
    }

    /// Records that are not finished, in all partitions that groups read here now.
    pub(crate) fn lag(&self) -> i64 {
        let lag = |one: &Rc<SharePartition>| {
            let kept = one.look(window::Window::keep)?;
            Some((one.partition.high_watermark() - kept.start - kept.finished()).max(0))
        };
        self.partitions.borrow().values().filter_map(lag).sum()
    }
}

impl InternalTopicHandler for Shares {
    fn topic(&self) -> &'static str {
        TOPIC
    }

    /// A partition of [`TOPIC`] is led here from now on: its states are loaded and served.
    fn lead(&self, shard: &Rc<Shard>, partition: Rc<Partition>) {
        self.homes.lead(shard, partition, StatesOf::default());
    }

    /// Another broker leads this partition of [`TOPIC`] from now on.
    fn resign(&self, partition: PartitionIndex) {
        self.homes.resign(partition);
    }

    /// A topic is gone, and what groups knew of it.
    fn topic_deleted(&self, shard: &Shard, topic: &Topic) {
        self.partitions.borrow_mut().retain(|key, _| key.partition.topic != topic.id);
        for home in self.homes.all() {
            home.forget_topic(shard, topic.id);
        }
    }

    /// The broker stops.
    fn stop(&self) {
        self.timers.close();
        self.homes.stop();
    }
}

/// Forgets how far a group has come in partitions; it has no members.
///
/// # Errors
/// That cannot be written now.
pub(crate) async fn forget(
    shard: &Rc<Shard>,
    group: &str,
    partitions: &[TopicPartition],
) -> Result<(), ErrorCode> {
    for partition in partitions {
        let key = Key { group: Arc::from(group), partition: *partition };
        match keeper::forget(shard, &key).await {
            // States go with their topics.
            Err(ErrorCode::UnknownTopicId)
                if shard.view.image().topic(partition.topic).is_none() => {}
            forgotten => forgotten?,
        }
    }
    Ok(())
}

/// How far a group has come in a partition; `None` if it has never read of it.
///
/// # Errors
/// Nobody can be asked now.
pub(crate) async fn read(
    shard: &Rc<Shard>,
    group: &str,
    partition: TopicPartition,
) -> Result<Option<Kept>, ErrorCode> {
    let key = Key { group: Arc::from(group), partition };
    keeper::read(shard, &key, BY_HAND).await.map(|(kept, _)| kept)
}

/// What is under way of a group in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Work {
    /// How many records members have now.
    pub(crate) acquired: i64,
    /// For how long the one has been held that was handed out or renewed first; -1 if none is.
    pub(crate) acquired_for_ms: i64,
    /// How many are given up and not yet copied to the dead letters.
    pub(crate) archiving: i64,
}

/// What is under way in a partition that is led here.
///
/// # Errors
/// It is led elsewhere, or nobody can be asked.
pub(crate) async fn work(
    shard: &Rc<Shard>,
    group: &str,
    partition: TopicPartition,
) -> Result<Work, ErrorCode> {
    let home = shard.view.home(partition).ok_or_else(|| shard.view.absent(partition))?;
    let key = Key { group: Arc::from(group), partition };
    let seen = shard.on(home, move |there: Rc<Shard>| {
        let work = there.shares.known(&key).and_then(|share| share.work(&there));
        async move { work }
    });
    if let Some(work) = seen.await.map_err(crate::shard::Gone::code)? {
        return Ok(work);
    }
    // Nobody reads it.
    let kept = read(shard, group, partition).await?.unwrap_or_default();
    Ok(Work { acquired: 0, acquired_for_ms: -1, archiving: kept.archiving() })
}

/// Has a group go on from this offset; it has no members.
///
/// # Errors
/// That cannot be written now.
pub(crate) async fn set_start(
    shard: &Rc<Shard>,
    group: &str,
    partition: TopicPartition,
    start: i64,
) -> Result<(), ErrorCode> {
    let key = Key { group: Arc::from(group), partition };
    keeper::write(shard, &key, (BY_HAND, 0), Kept { start, batches: Vec::new() }).await
}

/// Starts a group at offset 0 in a partition, unless it has a start offset there already.
///
/// # Errors
/// The share coordinator is unavailable, or the state changed concurrently.
pub(crate) async fn initialize(
    shard: &Rc<Shard>,
    group: &str,
    partition: TopicPartition,
) -> Result<(), ErrorCode> {
    // With the lowest leader epoch this is fenced by every other writer and fences none.
    const FIRST_LEADER_EPOCH: i32 = 0;
    let key = Key { group: Arc::from(group), partition };
    match keeper::read(shard, &key, FIRST_LEADER_EPOCH).await {
        Ok((None, state_epoch)) => {
            let state = Kept { start: 0, batches: Vec::new() };
            keeper::write(shard, &key, (FIRST_LEADER_EPOCH, state_epoch), state).await
        }
        Ok((Some(_), _)) | Err(ErrorCode::FencedLeaderEpoch) => Ok(()),
        Err(code) => Err(code),
    }
}

/// The leader epoch of those who do not lead the partition.
const BY_HAND: i32 = -1;

/// The shard where the sessions of a member are.
fn home_of(shard: &Shard, member: &str) -> ShardId {
    let shards = u32::try_from(shard.count()).unwrap_or(1);
    ShardId(u16::try_from(protocol::kafka::group_log::home_of(member, shards)).unwrap_or(0))
}

/// The partition of [`TOPIC`] that `key` belongs to: a group, a topic's id and a partition, with colons between them.
pub(crate) fn partition_of(shard: &Shard, key: &str) -> Option<TopicPartition> {
    engine::partition_of::<StatesOf>(shard, key)
}

/// Creates [`TOPIC`] if this is the first time that it is needed.
///
/// # Errors
/// It cannot be created now.
pub(crate) async fn create_topic(shard: &Rc<Shard>) -> Result<TopicId, ErrorCode> {
    let settings = &shard.shares.settings;
    let configs = [
        // Each record replaces the one before.
        ("cleanup.policy", "compact".to_owned()),
        ("compression.type", "producer".to_owned()),
        ("min.insync.replicas", settings.topic_in_sync_min.to_string()),
        ("segment.bytes", settings.topic_segment_bytes.to_string()),
    ];
    let (partitions, replicas) = (settings.topic_partitions, settings.topic_replicas);
    topics::create_internal(shard, TOPIC, InternalTopic { partitions, replicas, configs: &configs })
        .await
}
