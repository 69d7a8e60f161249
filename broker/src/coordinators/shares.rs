//! Share groups (KIP-932): queue semantics, with more consumers than partitions and per-record
//! acknowledgement.
//!
//! ```text
//!            heartbeats                     group coordinator: membership and assignment
//! member ─┤                                   (as for any group)
//!            ShareFetch, ShareAcknowledge   sessions ─▶ SharePartition, on the leader's shard
//!                                                         │ window: in-flight records (pure)
//!                                                         ▼ durable state, one write at a time
//!                                        persister ─▶ states: `__share_group_state`
//! ```
//!
//! The shard that owns a partition also owns its share-partitions, so no locks are needed. A
//! partition that no member consumes costs nothing: its window is created by the first fetch, and
//! dropped when the last member has left and no record is in redelivery backoff.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use futures_util::future::join_all;
use metadata::Topic;
use protocol::{ErrorCode, Offset, PartitionIndex, TopicId, TopicPartition};
use runtime::sync::Semaphore;
use runtime::{ShardId, TaskClass};
use state_machines::shares::window;

use crate::config::BrokerConfig;
use crate::controller_client::topics::{self, InternalTopic};
use crate::coordinators::engine::timers::Timers;
use crate::coordinators::engine::{self, CoordinatorPartitions};
use crate::coordinators::groups::ShareGroupLock;
use crate::coordinators::internal_topics::InternalTopicHandler;
use crate::partitions::partition::Partition;
use crate::shard::Shard;
use epochs::EpochStart;
use partition::SharePartition;
use sessions::Sessions;
use settings::{GroupSettings, Settings};
use states::ShareStateMachine;

mod dead_letters;
mod epochs;
mod fetch;
pub(crate) mod mirrored;
mod partition;
mod persister;
mod readers;
mod records;
mod requests;
mod sessions;
mod settings;
mod share_fetch;
pub(crate) mod states;
mod wakeup;

pub(crate) use fetch::{FetchedSharePartition, ShareFetchParams};
pub(crate) use persister::{delete_local_state, read_local_state, write_local_state};
pub(crate) use requests::{
    AckOutcome, PartitionAcks, acknowledge, advance_session, close_session_on_disconnect,
    release_acquired, verify_local_state,
};
pub(crate) use sessions::{
    FINAL_SESSION_EPOCH, INITIAL_SESSION_EPOCH, SessionChanges, SessionRequest, SessionUpdate,
    ShareMemberKey,
};
pub(crate) use share_fetch::{ShareFetchResult, share_fetch};
pub(crate) use states::{SharePartitionKey, StateWrite, TOPIC};
pub(crate) use window::{AcknowledgeError, AcquiredRecords, ShareSnapshot};

/// Maximum number of share-partitions on one shard.
const PARTITIONS_MAX: usize = 100_000;

/// The number of partitions that an administrative request works on at a time.
pub(crate) const ADMIN_CONCURRENCY: usize = 32;

/// Maximum number of groups whose settings are cached.
const CACHED_GROUPS_MAX: usize = 10_000;

/// A metadata version, and the settings of groups at that version, by group ID.
type SettingsCache = (Offset, BTreeMap<Arc<str>, Rc<GroupSettings>>);

/// The share group state of one shard.
pub(crate) struct Shares {
    pub(crate) settings: Settings,
    contexts: CoordinatorPartitions<ShareStateMachine>,
    partitions: RefCell<BTreeMap<SharePartitionKey, Rc<SharePartition>>>,
    sessions: RefCell<Sessions>,
    timers: Timers<SharePartitionKey>,
    /// The cached settings of each group.
    group_settings: RefCell<SettingsCache>,
    /// Bytes of responses that wait for a slow share coordinator instead of holding fetch memory.
    stalled_memory: Semaphore,
    /// Whether the timer task has been spawned.
    timers_running: Cell<bool>,
}

impl Shares {
    /// Creates the state of a shard with no share-partitions or sessions.
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        Self {
            settings: Settings::new(config),
            contexts: CoordinatorPartitions::default(),
            partitions: RefCell::default(),
            sessions: RefCell::new(Sessions::new(config.limits.fetch_session_memory_bytes)),
            timers: Timers::default(),
            group_settings: RefCell::default(),
            stalled_memory: Semaphore::new(config.limits.fetch_memory_bytes),
            timers_running: Cell::new(false),
        }
    }

    /// Returns the share-partition for `key`, opening it and starting to load its state if
    /// necessary.
    ///
    /// # Errors
    /// This shard does not lead the partition, the topic is internal, or the shard has too many
    /// share-partitions.
    fn get_or_open(
        &self,
        shard: &Rc<Shard>,
        key: &SharePartitionKey,
    ) -> Result<Rc<SharePartition>, ErrorCode> {
        let partition = shard.partition(key.partition);
        let partition = partition.ok_or_else(|| shard.view.not_served_error(key.partition))?;
        if !partition.serves_clients() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        if partition.is_internal {
            return Err(ErrorCode::InvalidTopicException);
        }
        let mut partitions = self.partitions.borrow_mut();
        if let Some(known) = partitions.get(key)
            && Rc::ptr_eq(&known.partition, &partition)
            && known.is_active()
        {
            return Ok(Rc::clone(known));
        }
        if partitions.len() >= PARTITIONS_MAX && !partitions.contains_key(key) {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        if !self.timers_running.replace(true) {
            let owner_shard = Rc::clone(shard);
            shard.world.spawn(TaskClass::Serve, async move {
                let wake = |key: &SharePartitionKey| {
                    if let Some(share) = owner_shard.shares.get(key) {
                        share.wake(&owner_shard);
                    }
                };
                owner_shard.shares.timers.run(&owner_shard.world, wake).await;
            });
        }
        let share = SharePartition::open(shard, key.clone(), partition);
        partitions.insert(key.clone(), Rc::clone(&share));
        Ok(share)
    }

    /// Returns the share-partition for `key` if it is open.
    fn get(&self, key: &SharePartitionKey) -> Option<Rc<SharePartition>> {
        self.partitions.borrow().get(key).map(Rc::clone)
    }

    /// Drops a share-partition that has no members and nothing left to write. The next fetch
    /// reloads its state.
    fn evict_if_idle(&self, share: &Rc<SharePartition>) {
        let mut partitions = self.partitions.borrow_mut();
        if share.is_idle()
            && partitions.get(&share.key).is_some_and(|known| Rc::ptr_eq(known, share))
        {
            partitions.remove(&share.key);
        }
    }

    /// Removes all members from the share-partitions of a replica that has left this broker, since
    /// the end of a session is no longer routed to them. Each is dropped once it is idle.
    pub(crate) fn remove_partition(&self, id: TopicPartition) {
        self.partitions.borrow_mut().retain(|key, share| {
            if key.partition != id {
                return true;
            }
            share.readers.take();
            !share.is_idle()
        });
    }

    /// Returns the current settings of a group.
    pub(crate) fn settings_of(&self, shard: &Shard, group: &Arc<str>) -> Rc<GroupSettings> {
        let image = shard.view.image();
        let mut cache = self.group_settings.borrow_mut();
        if cache.0 != image.version() || cache.1.len() >= CACHED_GROUPS_MAX {
            *cache = (image.version(), BTreeMap::new());
        }
        if let Some(settings) = cache.1.get(group) {
            return Rc::clone(settings);
        }
        let settings = Rc::new(GroupSettings::of(shard, &image, group));
        if group.len() <= super::groups::ID_BYTES_MAX {
            cache.1.insert(Arc::clone(group), Rc::clone(&settings));
        }
        settings
    }

    /// Returns the numbers of stored states, open share-partitions and share sessions on this
    /// shard.
    pub(crate) fn counts(&self) -> [usize; 3] {
        let states = self.contexts.all().iter().map(|shard_id| shard_id.len()).sum();
        [states, self.partitions.borrow().len(), self.sessions.borrow().len()]
    }

    /// Returns the number of records that members have currently acquired.
    pub(crate) fn acquired(&self) -> i64 {
        let partitions = self.partitions.borrow();
        partitions.values().filter_map(|one| one.inspect(window::Window::acquired)).sum()
    }

    /// Returns the number of unfinished records in all open share-partitions of this shard.
    pub(crate) fn lag(&self) -> i64 {
        let lag = |one: &Rc<SharePartition>| {
            let snapshot = one.inspect(window::Window::snapshot)?;
            Some((one.partition.high_watermark() - snapshot.start - snapshot.finished()).max(0))
        };
        self.partitions.borrow().values().filter_map(lag).fold(0, i64::saturating_add)
    }
}

impl InternalTopicHandler for Shares {
    fn topic(&self) -> &'static str {
        TOPIC
    }

    /// Called when this shard becomes the leader of a partition of [`TOPIC`]: loads and serves its
    /// share-partition states.
    fn lead(&self, shard: &Rc<Shard>, partition: Rc<Partition>) {
        self.contexts.lead(shard, partition, ShareStateMachine::default());
    }

    /// Unloads a partition of [`TOPIC`] because another broker has become its leader.
    fn resign(&self, partition: PartitionIndex) {
        self.contexts.resign(partition);
    }

    /// Deletes all share-partitions and stored states of deleted topics.
    fn topics_deleted(&self, shard: &Shard, topics: &[Rc<Topic>]) {
        let ids: BTreeSet<TopicId> = topics.iter().map(|topic| topic.id).collect();
        self.partitions.borrow_mut().retain(|key, _| !ids.contains(&key.partition.topic));
        for context in self.contexts.all() {
            context.delete_where(shard, |topic| ids.contains(&topic));
        }
    }

    /// Stops the timers and the share coordinator because the broker is stopping.
    fn stop(&self) {
        self.timers.close();
        self.contexts.stop();
    }
}

/// Deletes an empty group's stored state for `partitions`.
///
/// # Errors
/// The share coordinator or a partition leader is not available, or the write fails.
pub(crate) async fn delete_state(
    shard: &Rc<Shard>,
    (group, lock): (&str, &ShareGroupLock),
    partitions: &[TopicPartition],
) -> Result<(), ErrorCode> {
    let delete = |partition: TopicPartition| async move {
        let key = SharePartitionKey { group: Arc::from(group), partition };
        match persister::replace(shard, &key, lock, None).await {
            // The state of a deleted topic is deleted with it.
            Err(ErrorCode::UnknownTopicId)
                if shard.view.image().topic(partition.topic).is_none() => {}
            forgotten => forgotten?,
        }
        requests::verify_state(shard, &key).await
    };
    for chunk in partitions.chunks(ADMIN_CONCURRENCY) {
        join_all(chunk.iter().copied().map(delete)).await.into_iter().try_for_each(|it| it)?;
    }
    Ok(())
}

/// Reads a group's stored state for a partition, or `None` if the group has never consumed it.
///
/// # Errors
/// The share coordinator is not available.
pub(crate) async fn read(
    shard: &Rc<Shard>,
    group: &str,
    partition: TopicPartition,
) -> Result<Option<ShareSnapshot>, ErrorCode> {
    read_verified(shard, group, partition, async |_| Ok(None)).await
}

/// Like [`read`], but after an unclean election the start offset is the one at which the leader
/// will continue. `epoch_end` is the leader's response to OffsetForLeaderEpoch.
///
/// # Errors
/// The share coordinator is not available, or `epoch_end` fails.
pub(crate) async fn read_verified(
    shard: &Rc<Shard>,
    group: &str,
    partition: TopicPartition,
    epoch_end: impl AsyncFn(i32) -> Result<Option<(i32, i64)>, ErrorCode>,
) -> Result<Option<ShareSnapshot>, ErrorCode> {
    let key = SharePartitionKey { group: Arc::from(group), partition };
    let state = persister::read(shard, &key, ADMIN_LEADER_EPOCH).await?;
    let (history, current) = (&state.epoch_history, leader_epoch(shard, partition).ok());
    let diverged = match history.last().is_some_and(|it| Some(it.leader_epoch) < current) {
        true => epochs::divergence_offset(history, epoch_end).await?,
        false => None,
    };
    let most = mirrored::position_max(shard, partition, history).into_iter().chain(diverged).min();
    Ok(state.snapshot.map(|it| match most {
        Some(start) if start < it.start => ShareSnapshot { start, batches: Vec::new() },
        _ => it,
    }))
}

/// Statistics of a share-partition's in-flight records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct InFlightStats {
    /// The number of records that members have currently acquired.
    pub(crate) acquired: i64,
    /// Milliseconds since the oldest current lock was acquired or renewed; -1 if there is none.
    pub(crate) acquired_for_ms: i64,
    /// The number of records waiting to be copied to the dead-letter queue.
    pub(crate) archiving: i64,
}

/// Returns the in-flight statistics of a partition that this broker leads.
///
/// # Errors
/// This broker does not lead the partition, or the share coordinator is not available.
pub(crate) async fn in_flight_stats(
    shard: &Rc<Shard>,
    group: &str,
    partition: TopicPartition,
) -> Result<InFlightStats, ErrorCode> {
    let shard_id =
        shard.view.owner(partition).ok_or_else(|| shard.view.not_served_error(partition))?;
    let key = SharePartitionKey { group: Arc::from(group), partition };
    let pending = shard.on(shard_id, move |owner_shard: Rc<Shard>| {
        let stats =
            owner_shard.shares.get(&key).and_then(|share| share.in_flight_stats(&owner_shard));
        async move { stats }
    });
    if let Some(stats) = pending.await.map_err(crate::shard::ShardGone::code)? {
        return Ok(stats);
    }
    // The share-partition is not open, so use its stored state.
    let snapshot = read(shard, group, partition).await?.unwrap_or_default();
    Ok(InFlightStats { acquired: 0, acquired_for_ms: -1, archiving: snapshot.archiving() })
}

/// Sets the share-partition start offset of an empty group, discarding its in-flight state.
///
/// # Errors
/// The share coordinator or the partition leader is not available, or the write fails.
pub(crate) async fn set_start(
    shard: &Rc<Shard>,
    (group, lock): (&str, &ShareGroupLock),
    partition: TopicPartition,
    start: i64,
) -> Result<(), ErrorCode> {
    let key = SharePartitionKey { group: Arc::from(group), partition };
    // The administrator chose the offset from the log of the current leader.
    let chosen_in =
        EpochStart { leader_epoch: leader_epoch(shard, partition)?, start_offset: start };
    let write = StateWrite {
        leader_epoch: ADMIN_LEADER_EPOCH,
        state_epoch: 0,
        snapshot: ShareSnapshot { start, batches: Vec::new() },
        epoch_history: vec![chosen_in],
    };
    persister::replace(shard, &key, lock, Some(&write)).await?;
    requests::verify_state(shard, &key).await
}

/// Starts a group at offset 0 in a partition, unless it has a start offset there already.
///
/// # Errors
/// The share coordinator is unavailable, or the state or the leader changed concurrently.
pub(crate) async fn initialize(
    shard: &Rc<Shard>,
    group: &str,
    partition: TopicPartition,
) -> Result<(), ErrorCode> {
    // Reading as the leader would make the leader load its state again.
    if read(shard, group, partition).await?.is_some() {
        return Ok(());
    }
    let key = SharePartitionKey { group: Arc::from(group), partition };
    let leader_epoch = leader_epoch(shard, partition)?;
    let state = persister::read(shard, &key, leader_epoch).await?;
    if state.snapshot.is_some() {
        return Ok(());
    }
    let write = StateWrite {
        leader_epoch,
        state_epoch: state.epoch,
        snapshot: ShareSnapshot { start: 0, batches: Vec::new() },
        epoch_history: Vec::new(),
    };
    persister::write(shard, &key, write).await
}

fn leader_epoch(shard: &Shard, id: TopicPartition) -> Result<i32, ErrorCode> {
    let image = shard.view.image();
    let partition = image.partition(id.topic, id.index).ok_or(ErrorCode::UnknownTopicId)?;
    Ok(partition.leader_epoch.get())
}

/// The leader epoch used by administrative requests, which do not come from the partition leader.
const ADMIN_LEADER_EPOCH: i32 = -1;

/// Returns the shard that stores a member's share sessions.
fn session_shard(shard: &Shard, member: &str) -> ShardId {
    let shards = u32::try_from(shard.count()).unwrap_or(1);
    ShardId(
        u16::try_from(protocol::kafka::group_log::coordinator_partition_for(member, shards))
            .unwrap_or(0),
    )
}

/// Returns the partition of [`TOPIC`] for `key`, which has the form `group:topic_id:partition`.
pub(crate) fn partition_of(shard: &Shard, key: &str) -> Option<TopicPartition> {
    engine::partition_of::<ShareStateMachine>(shard, key)
}

/// Creates [`TOPIC`] on first use.
///
/// # Errors
/// The topic does not exist and the controller cannot create it at the moment.
pub(crate) async fn create_topic(shard: &Rc<Shard>) -> Result<TopicId, ErrorCode> {
    let settings = &shard.shares.settings;
    let configs = [
        // Each record is a full snapshot that replaces the previous one.
        ("cleanup.policy", "compact".to_owned()),
        ("compression.type", "producer".to_owned()),
        ("min.insync.replicas", settings.topic_in_sync_min.to_string()),
        ("segment.bytes", settings.topic_segment_bytes.to_string()),
    ];
    let (partitions, replicas) = (settings.topic_partitions, settings.topic_replicas);
    topics::create_internal(shard, TOPIC, InternalTopic { partitions, replicas, configs: &configs })
        .await
}
