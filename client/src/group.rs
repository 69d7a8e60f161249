//! A consumer group member that uses broker-side assignment (KIP-848). The group may also contain
//! members that use the classic protocol.

pub(crate) mod member;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use protocol::error_code::ErrorCode;
use protocol::ids::TopicId;
use runtime::TaskClass;
use runtime::sync::Notify;

use self::member::{Beat, Held, LEAVE, Member};
use crate::admin::Admin;
use crate::admin::groups::{GroupOffset, has_no_home};
use crate::cluster::Cluster;
use crate::config::ConsumerConfig;
use crate::consumer::{Consumer, Fetched};
use crate::error::{ChannelError, ClientError, ConsumeError};
use crate::transaction::Membership;
use crate::{OutOfRange, Seek};

/// How often `poll` checks for assignment changes while it waits for records.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Settings of a [`GroupConsumer`].
#[derive(Debug, Clone)]
pub struct GroupConfig {
    /// Where to start in a partition without a committed offset. Default: [`Seek::Earliest`].
    pub start: Seek,
    /// How long the application may take to release revoked partitions before the member is fenced,
    /// like `max.poll.interval.ms`. Default: 5 minutes.
    pub rebalance_timeout: Duration,
    /// The fetch settings. `out_of_range` is ignored and derived from `start`.
    pub consumer: ConsumerConfig,
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            start: Seek::Earliest,
            rebalance_timeout: Duration::from_secs(300),
            consumer: ConsumerConfig::default(),
        }
    }
}

/// A member of a consumer group (KIP-848).
///
/// A background task sends heartbeats. Offsets that the application marks as processed are
/// committed with each heartbeat, before a partition is revoked, and on leaving, which gives
/// at-least-once processing. If the consumer is dropped without [`GroupConsumer::leave`], its
/// partitions are reassigned only after its session times out.
///
/// ```no_run
/// # async fn example(world: runtime::World) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use client::{Cluster, ClusterConfig, GroupConfig, GroupConsumer};
///
/// let cluster = Cluster::connect(&world, ClusterConfig::kafka("127.0.0.1:9092")).await?;
/// let consumer = GroupConsumer::join(&cluster, "billing", &["orders"], GroupConfig::default()).await?;
/// while let Some(fetched) = consumer.poll(Duration::from_secs(60)).await? {
///     for record in fetched.records() {
///         println!("{} {:?}", record.offset, record.value);
///     }
///     consumer.mark_processed(&fetched);
/// }
/// consumer.leave().await?;
/// # Ok(()) }
/// ```
pub struct GroupConsumer {
    shared: Rc<Shared>,
    consumer: Consumer,
    start: Seek,
}

struct Shared {
    cluster: Cluster,
    group: String,
    topics: Vec<String>,
    rebalance_timeout_ms: i32,
    member: RefCell<Member>,
    /// Topic names by topic id.
    names: RefCell<BTreeMap<TopicId, String>>,
    /// Triggers an immediate heartbeat.
    wake: Notify,
    /// Signalled after each heartbeat.
    news: Notify,
    failure: RefCell<Option<ClientError>>,
    is_closed: Cell<bool>,
}

impl Drop for GroupConsumer {
    fn drop(&mut self) {
        self.shared.is_closed.set(true);
        self.shared.wake.notify_one();
    }
}

impl GroupConsumer {
    /// Joins `group`, subscribed to `topics` (ConsumerGroupHeartbeat), and starts the heartbeat
    /// task.
    ///
    /// # Errors
    /// [`ClientError::NoSuchTopic`] if a topic does not exist; [`ClientError::Rejected`] if the
    /// group is full or incompatible with this member; [`ClientError::Config`] over the native
    /// protocol, which has no group APIs.
    pub async fn join(
        cluster: &Cluster,
        group: &str,
        topics: &[&str],
        config: GroupConfig,
    ) -> Result<Self, ClientError> {
        let world = cluster.world();
        let id = format!("{:016x}{:016x}", world.random(), world.random());
        let timeout_ms = config.rebalance_timeout.as_millis();
        let shared = Rc::new(Shared {
            cluster: cluster.clone(),
            group: group.to_owned(),
            topics: topics.iter().map(|topic| (*topic).to_owned()).collect(),
            rebalance_timeout_ms: i32::try_from(timeout_ms).unwrap_or(i32::MAX),
            member: RefCell::new(Member::new(id)),
            names: RefCell::default(),
            wake: Notify::new(),
            news: Notify::new(),
            failure: RefCell::default(),
            is_closed: Cell::new(false),
        });
        shared.find_names().await?;
        let admin = Admin::new(cluster);
        admin.while_loading(async || shared.beat().await.map(drop)).await?;
        world.spawn(TaskClass::Serve, Rc::clone(&shared).keep_in_touch());
        let out_of_range = match config.start {
            Seek::Latest => OutOfRange::Latest,
            Seek::Earliest | Seek::Offset(_) | Seek::Timestamp(_) => OutOfRange::Earliest,
        };
        let consumer = Consumer::new(cluster, ConsumerConfig { out_of_range, ..config.consumer });
        Ok(Self { shared, consumer, start: config.start })
    }

    /// Returns the next records of one assigned partition, or `None` if none arrive within
    /// `timeout`.
    ///
    /// Assignment changes take effect inside this call, so finish processing the previous records
    /// before calling it again.
    ///
    /// # Errors
    /// As [`Consumer::poll`], and [`ConsumeError::Cluster`] if the group coordinator returns a
    /// non-retriable error.
    pub async fn poll(&self, timeout: Duration) -> Result<Option<Fetched>, ConsumeError> {
        let world = self.shared.cluster.world();
        let deadline = world.now() + timeout;
        loop {
            let news = self.shared.news.notified();
            if let Some(failure) = self.shared.failure.borrow().clone() {
                return Err(failure.into());
            }
            self.follow().await?;
            let left = deadline.since(world.now()).min(LOOK_EVERY);
            let is_idle = self.shared.member.borrow().holds().is_empty();
            let fetched = if is_idle {
                // A timeout and a wake-up are handled the same way.
                let _elapsed = world.timeout(left, news).await.is_err();
                None
            } else {
                self.consumer.poll(left).await?
            };
            if fetched.is_some() || world.now() >= deadline {
                return Ok(fetched);
            }
        }
    }

    /// Marks the partition of `fetched` as processed up to its current position, so that the next
    /// commit includes it. Call this before the next `poll`.
    pub fn dealt_with(&self, fetched: &Fetched) {
        let (topic, partition) = (fetched.topic(), fetched.partition());
        if let Some(next) = self.consumer.position(topic, partition) {
            self.dealt_with_until(topic, partition, next);
        }
    }

    /// Marks a partition's records below `offset` as processed, so that the next commit includes
    /// them.
    pub fn dealt_with_until(&self, topic: &str, partition: i32, offset: i64) {
        self.shared.member.borrow_mut().dealt_with(topic, partition, offset);
    }

    /// Moves an assigned partition to a new position, for example back to the first record of an
    /// aborted transaction.
    ///
    /// # Errors
    /// [`ConsumeError::Unassigned`] if the partition is not assigned to this member.
    pub fn seek(&self, topic: &str, partition: i32, seek: Seek) -> Result<(), ConsumeError> {
        let names = self.shared.names.borrow();
        let member = self.shared.member.borrow();
        let is_it = |(id, index): &(TopicId, i32)| {
            *index == partition && names.get(id).is_some_and(|name| name == topic)
        };
        if !member.holds().iter().any(is_it) {
            return Err(ConsumeError::Unassigned);
        }
        self.consumer.seek(topic, partition, seek)
    }

    /// Returns (topic, partition index, next offset) for each assigned partition. The offset is
    /// `None` while it is being looked up.
    pub fn positions(&self) -> Vec<(String, i32, Option<i64>)> {
        let (member, names) = (self.shared.member.borrow(), self.shared.names.borrow());
        let held = member.holds().iter().filter_map(|(id, part)| Some((names.get(id)?, *part)));
        held.map(|(name, part)| (name.clone(), part, self.consumer.position(name, part))).collect()
    }

    /// Returns the group id, member id and epoch to pass to [`crate::Producer::send_offsets`].
    pub fn membership(&self) -> Membership {
        let member = self.shared.member.borrow();
        Membership {
            group: self.shared.group.clone(),
            member_id: member.id.clone(),
            epoch: member.epoch_to_commit(),
        }
    }

    /// Commits the processed offsets (OffsetCommit). They are durable when this returns.
    ///
    /// # Errors
    /// Fails if the group coordinator rejects the commit or stays unavailable for
    /// `metadata_timeout`.
    pub async fn commit(&self) -> Result<(), ClientError> {
        self.shared.commit_patiently().await
    }

    /// Commits the processed offsets and leaves the group, so that the partitions are reassigned
    /// immediately.
    ///
    /// # Errors
    /// Fails if the commit or the leave request fails. Other members consume uncommitted records
    /// again.
    pub async fn leave(self) -> Result<(), ClientError> {
        let committed = self.commit().await;
        self.shared.is_closed.set(true);
        let left = self.shared.say(LEAVE, Held::new()).await.map(drop);
        committed.and(has_left(left))
    }

    /// Applies the latest assignment: releases lost and revoked partitions and starts new ones.
    async fn follow(&self) -> Result<(), ClientError> {
        let shared = &self.shared;
        let change = shared.member.borrow().change();
        if !change.lost.is_empty() {
            tracing::warn!(group = shared.group, "this member was fenced and lost its partitions");
            self.give_up(&change.lost);
        }
        if !change.revoked.is_empty() {
            if let Err(error) = shared.commit_patiently().await {
                tracing::warn!(%error, "commit before revocation failed; other members will consume the records again");
            }
            self.give_up(&change.revoked);
        }
        if !change.added.is_empty() {
            self.take(&change.added).await?;
        }
        if change != member::Change::default() {
            shared.wake.notify_one();
        }
        Ok(())
    }

    fn give_up(&self, parts: &Held) {
        let names = self.shared.names.borrow();
        for (topic, partition) in parts {
            if let Some(name) = names.get(topic) {
                self.consumer.withdraw(name, *partition);
            }
        }
        self.shared.member.borrow_mut().gave_up(parts, &names);
    }

    /// Starts consuming `parts` at their committed offsets.
    async fn take(&self, parts: &Held) -> Result<(), ClientError> {
        let shared = &self.shared;
        if parts.iter().any(|(topic, _)| !shared.names.borrow().contains_key(topic)) {
            // An unknown topic id means that the topic was recreated.
            shared.topics.iter().for_each(|topic| shared.cluster.doubt_topic(topic));
            shared.find_names().await?;
        }
        let places: BTreeSet<(String, i32)> = {
            let names = shared.names.borrow();
            let place =
                |(topic, partition): &(TopicId, i32)| Some((names.get(topic)?.clone(), *partition));
            parts.iter().filter_map(place).collect()
        };
        let admin = Admin::new(&shared.cluster);
        let offsets = match admin.offsets_of(&shared.group, Some(&places)).await {
            // An abandoned transaction holds the offsets until it times out; the next `poll`
            // retries.
            Err(ClientError::Refused { code: ErrorCode::UnstableOffsetCommit, .. }) => {
                return Ok(());
            }
            offsets => offsets?,
        };
        let mut taken = Held::new();
        for (topic, partition) in parts {
            let Some(name) = shared.names.borrow().get(topic).cloned() else { continue };
            let is_it = |it: &&GroupOffset| it.topic == name && it.partition == *partition;
            let seek = offsets.iter().find(is_it).map_or(self.start, |it| Seek::Offset(it.offset));
            match self.consumer.assign(&name, *partition, seek).await {
                Ok(()) => drop(taken.insert((*topic, *partition))),
                // The assignment has a new partition that the cached metadata lacks.
                Err(ConsumeError::Cluster(ClientError::NoSuchPartition { .. })) => {
                    shared.cluster.doubt_topic(&name);
                }
                Err(ConsumeError::Cluster(error)) => return Err(error),
                Err(_) => {}
            }
        }
        shared.member.borrow_mut().took(&taken);
        Ok(())
    }
}

impl Shared {
    async fn find_names(&self) -> Result<(), ClientError> {
        for topic in &self.topics {
            let view = self.cluster.topic(topic).await?;
            self.names.borrow_mut().insert(view.id(), topic.clone());
        }
        Ok(())
    }

    /// Sends periodic heartbeats and commits processed offsets after each one.
    async fn keep_in_touch(self: Rc<Self>) {
        let (world, pause) = (self.cluster.world(), self.cluster.config().retry_pause);
        let mut interval = pause;
        while !self.is_closed.get() {
            // A timeout and a wake-up are handled the same way.
            let _elapsed = world.timeout(interval, self.wake.notified()).await.is_err();
            if self.is_closed.get() {
                break;
            }
            let beat = self.beat().await;
            if beat.is_ok()
                && let Err(error) = self.commit().await
            {
                // The commit is retried after the next heartbeat.
                tracing::debug!(%error, "periodic offset commit failed");
            }
            interval = match next_beat(beat, &self.member, pause) {
                Ok(interval) => interval,
                Err(error) => {
                    *self.failure.borrow_mut() = Some(error);
                    self.is_closed.set(true);
                    pause
                }
            };
            self.news.notify_all();
        }
    }

    /// Sends one heartbeat and returns the interval until the next.
    async fn beat(&self) -> Result<Duration, ClientError> {
        let (epoch, held) = {
            let member = self.member.borrow();
            (member.epoch(), member.says_it_holds())
        };
        let told = self.say(epoch, held).await?;
        let interval = Duration::from_millis(told.interval_ms.max(1));
        self.member.borrow_mut().told(told);
        Ok(interval)
    }

    async fn say(&self, epoch: i32, held: Held) -> Result<member::Told, ClientError> {
        let member_id = self.member.borrow().id.clone();
        let beat = Beat {
            group: &self.group,
            member_id: &member_id,
            epoch,
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            topics: &self.topics,
            held,
        };
        Admin::new(&self.cluster).home(&self.group).await?.heartbeat(&beat).await
    }

    async fn commit(&self) -> Result<(), ClientError> {
        let (id, epoch, offsets) = {
            let member = self.member.borrow();
            (member.id.clone(), member.epoch(), member.uncommitted())
        };
        if offsets.is_empty() {
            return Ok(());
        }
        let home = Admin::new(&self.cluster).home(&self.group).await?;
        home.commit((&self.group, &id, epoch), &offsets).await?;
        self.member.borrow_mut().committed(&offsets);
        Ok(())
    }

    /// Commits, retrying retriable errors until `metadata_timeout`.
    async fn commit_patiently(&self) -> Result<(), ClientError> {
        let (world, config) = (self.cluster.world(), self.cluster.config());
        let deadline = world.now() + config.metadata_timeout;
        loop {
            let news = self.news.notified();
            let error = match self.commit().await {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            // The next heartbeat refreshes a stale member epoch.
            let is_behind =
                matches!(error, ClientError::Refused { code: ErrorCode::StaleMemberEpoch, .. });
            if !is_behind && !passes(&error) || world.now() >= deadline {
                return Err(error);
            }
            self.wake.notify_one();
            let _elapsed = world.timeout(config.retry_pause, news).await.is_err();
        }
    }
}

/// Returns the delay until the next heartbeat, given the result of the last one.
///
/// # Errors
/// Fails if the heartbeat failed with an error that retrying or rejoining cannot fix.
pub(crate) fn next_beat(
    beat: Result<Duration, ClientError>,
    member: &RefCell<Member>,
    pause: Duration,
) -> Result<Duration, ClientError> {
    match beat {
        Err(error) if passes(&error) => {
            tracing::debug!(%error, "heartbeat failed; retrying");
            Ok(pause)
        }
        Err(ClientError::Refused { code, .. }) if member.borrow_mut().is_sent_away(code) => {
            Ok(Duration::ZERO)
        }
        beat => beat,
    }
}

/// Returns whether `error` is transient, such as a lost connection or a coordinator change.
pub(crate) fn passes(error: &ClientError) -> bool {
    match error {
        ClientError::Channel(ChannelError::Unsupported { .. }) => false,
        ClientError::Channel(_)
        | ClientError::Refused { code: ErrorCode::BrokerNotAvailable, .. } => true,
        error => has_no_home(error),
    }
}

/// Treats `UNKNOWN_MEMBER_ID` as success when leaving: the group has already removed the member.
pub(crate) fn has_left(told: Result<(), ClientError>) -> Result<(), ClientError> {
    match told {
        Err(ClientError::Refused { code: ErrorCode::UnknownMemberId, .. }) => Ok(()),
        told => told,
    }
}
