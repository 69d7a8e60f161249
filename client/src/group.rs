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

use self::member::{HeartbeatRequest, LEAVE, Member, PartitionSet};
use crate::admin::Admin;
use crate::admin::groups::{GroupOffset, is_retriable_coordinator_error};
use crate::cluster::Cluster;
use crate::config::ConsumerConfig;
use crate::consumer::{Consumer, Fetched};
use crate::error::{ChannelError, ClientError, ConsumeError};
use crate::transaction::GroupMetadata;
use crate::{OutOfRange, Seek};

/// How often `poll` checks for assignment changes while it waits for records.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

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
    /// The member id. A process that restarts with its former id gets its partitions back at once.
    /// Default: a random one.
    pub member_id: Option<String>,
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            start: Seek::Earliest,
            rebalance_timeout: Duration::from_secs(300),
            consumer: ConsumerConfig::default(),
            member_id: None,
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
/// ```
/// # client_doctests::run(&[("orders", &["2 items", "1 item"])], async |world| {
/// use std::time::Duration;
/// use client::{Admin, Cluster, ClusterConfig, GroupConfig, GroupConsumer};
///
/// let cluster = Cluster::connect(&world, ClusterConfig::kafka("127.0.0.1:9092")).await?;
/// let config = GroupConfig::default();
/// let consumer = GroupConsumer::join(&cluster, "billing", &["orders"], config).await?;
/// let mut offsets = Vec::new();
/// while let Some(fetched) = consumer.poll(Duration::from_secs(10)).await? {
///     offsets.extend(fetched.records().map(|record| record.offset));
///     consumer.mark_processed(&fetched);
/// }
/// consumer.leave().await?;
/// assert_eq!(offsets, [0, 1]);
///
/// // Leaving committed the offset of the next record to read.
/// let committed = Admin::new(&cluster).group_offsets("billing").await?;
/// assert_eq!(committed[0].offset, 2);
/// # Ok(()) });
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
    heartbeat_done: Notify,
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
        let id = config
            .member_id
            .unwrap_or_else(|| format!("{:016x}{:016x}", world.random(), world.random()));
        let timeout_ms = config.rebalance_timeout.as_millis();
        let shared = Rc::new(Shared {
            cluster: cluster.clone(),
            group: group.to_owned(),
            topics: topics.iter().map(|topic| (*topic).to_owned()).collect(),
            rebalance_timeout_ms: i32::try_from(timeout_ms).unwrap_or(i32::MAX),
            member: RefCell::new(Member::new(id)),
            names: RefCell::default(),
            wake: Notify::new(),
            heartbeat_done: Notify::new(),
            failure: RefCell::default(),
            is_closed: Cell::new(false),
        });
        // One request fills the cache. The loop retries and reports whatever failed.
        drop(cluster.named_topics(topics).await);
        for topic in topics {
            cluster.topic(topic).await?;
        }
        let admin = Admin::new(cluster);
        admin.retry_on_coordinator_errors(async || shared.heartbeat().await.map(drop)).await?;
        world.spawn(TaskClass::Serve, Rc::clone(&shared).heartbeat_loop());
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
            let heartbeat_done = self.shared.heartbeat_done.notified();
            if let Some(failure) = self.shared.failure.borrow().clone() {
                return Err(failure.into());
            }
            self.reconcile().await?;
            let left = deadline.since(world.now()).min(POLL_INTERVAL);
            let is_idle = self.shared.member.borrow().owned().is_empty();
            let fetched = if is_idle {
                // A timeout and a wake-up are handled the same way.
                let _elapsed = world.timeout(left, heartbeat_done).await.is_err();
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
    pub fn mark_processed(&self, fetched: &Fetched) {
        let (topic, partition) = (fetched.topic(), fetched.partition());
        if let Some(next) = self.consumer.position(topic, partition) {
            self.mark_processed_until(topic, partition, next);
        }
    }

    /// Marks a partition's records below `offset` as processed, so that the next commit includes
    /// them. Call this before the next `poll`; it does nothing for an unassigned partition.
    pub fn mark_processed_until(&self, topic: &str, partition: i32, offset: i64) {
        if self.owns(topic, partition) {
            self.shared.member.borrow_mut().mark_processed(topic, partition, offset);
        }
    }

    fn owns(&self, topic: &str, partition: i32) -> bool {
        let (member, names) = (self.shared.member.borrow(), self.shared.names.borrow());
        names.iter().any(|(id, name)| name == topic && member.owned().contains(&(*id, partition)))
    }

    /// Moves an assigned partition to a new position, for example back to the first record of an
    /// aborted transaction.
    ///
    /// # Errors
    /// [`ConsumeError::Unassigned`] if the partition is not assigned to this member.
    pub fn seek(&self, topic: &str, partition: i32, seek: Seek) -> Result<(), ConsumeError> {
        if !self.owns(topic, partition) {
            return Err(ConsumeError::Unassigned);
        }
        self.consumer.seek(topic, partition, seek)
    }

    /// Returns (topic, partition index, next offset) for each assigned partition. The offset is
    /// `None` while it is being looked up.
    pub fn positions(&self) -> Vec<(String, i32, Option<i64>)> {
        let (member, names) = (self.shared.member.borrow(), self.shared.names.borrow());
        let owned = member.owned().iter().filter_map(|(id, part)| Some((names.get(id)?, *part)));
        owned.map(|(name, part)| (name.clone(), part, self.consumer.position(name, part))).collect()
    }

    /// Returns the group id, member id and epoch to pass to [`crate::Producer::send_offsets`].
    pub fn membership(&self) -> GroupMetadata {
        let member = self.shared.member.borrow();
        GroupMetadata {
            group: self.shared.group.clone(),
            member_id: member.id.clone(),
            epoch: member.epoch_to_commit(),
            topic_ids: self.shared.owned_topic_ids(),
        }
    }

    /// Commits the processed offsets (OffsetCommit). They are durable when this returns.
    ///
    /// # Errors
    /// Fails if the group coordinator rejects the commit or stays unavailable for
    /// `metadata_timeout`.
    pub async fn commit(&self) -> Result<(), ClientError> {
        self.shared.commit_with_retries().await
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
        let left = self.shared.send_heartbeat(LEAVE, PartitionSet::new()).await.map(drop);
        committed.and(ignore_unknown_member(left))
    }

    /// Applies the latest assignment: releases lost and revoked partitions and starts new ones.
    async fn reconcile(&self) -> Result<(), ClientError> {
        let shared = &self.shared;
        let change = shared.member.borrow().change();
        if !change.lost.is_empty() {
            tracing::warn!(group = shared.group, "this member was fenced and lost its partitions");
            self.release(&change.lost);
        }
        if !change.revoked.is_empty() {
            if let Err(error) = shared.commit_with_retries().await {
                tracing::warn!(%error, "commit before revocation failed; other members will consume the records again");
            }
            self.release(&change.revoked);
        }
        if !change.added.is_empty() {
            self.assign(&change.added).await?;
        }
        if change != member::AssignmentChange::default() {
            shared.wake.notify_one();
        }
        Ok(())
    }

    fn release(&self, parts: &PartitionSet) {
        let mut names = self.shared.names.borrow_mut();
        for (topic, partition) in parts {
            if let Some(name) = names.get(topic) {
                self.consumer.unassign(name, *partition);
            }
        }
        let mut member = self.shared.member.borrow_mut();
        member.on_released(parts, &names);
        // A deleted topic can be restored under another name.
        names.retain(|id, _| member.owned_of(*id).next().is_some());
    }

    /// Loads the names of the subscribed topics. Partitions whose topic has another name by now are
    /// released, and the next `poll` assigns them again.
    async fn find_names(&self) -> Result<(), ClientError> {
        let shared = &self.shared;
        let subscribed: Vec<&str> = shared.topics.iter().map(String::as_str).collect();
        let topics = match shared.cluster.named_topics(&subscribed).await {
            // Partitions without a name stay unassigned, so the next `poll` tries again.
            Err(error) if is_transient(&error) => return Ok(()),
            metadata => metadata?.topics,
        };
        let views = topics.iter().filter_map(|it| it.outcome.as_ref().ok());
        let found: BTreeMap<_, _> = views.map(|it| (it.id(), it.topic.name.to_string())).collect();
        let mut renamed = shared.member.borrow().owned().clone();
        renamed.retain(|(id, _)| {
            found.get(id).is_some_and(|name| shared.names.borrow().get(id) != Some(name))
        });
        self.release(&renamed);
        shared.names.borrow_mut().extend(found);
        Ok(())
    }

    /// Starts consuming `parts` at their committed offsets.
    async fn assign(&self, parts: &PartitionSet) -> Result<(), ClientError> {
        let shared = &self.shared;
        if parts.iter().any(|(topic, _)| !shared.names.borrow().contains_key(topic)) {
            self.find_names().await?;
        }
        let named: BTreeSet<(String, i32)> = {
            let names = shared.names.borrow();
            let with_name =
                |(topic, partition): &(TopicId, i32)| Some((names.get(topic)?.clone(), *partition));
            parts.iter().filter_map(with_name).collect()
        };
        let admin = Admin::new(&shared.cluster);
        let offsets = match admin.offsets_of(&shared.group, Some(&named)).await {
            // An abandoned transaction holds the offsets until it times out; the next `poll`
            // retries.
            Err(ClientError::Rejected { code: ErrorCode::UnstableOffsetCommit, .. }) => {
                return Ok(());
            }
            offsets => offsets?,
        };
        let mut assigned = PartitionSet::new();
        for (topic, partition) in parts {
            let Some(name) = shared.names.borrow().get(topic).cloned() else { continue };
            let is_partition = |it: &&GroupOffset| it.topic == name && it.partition == *partition;
            let seek =
                offsets.iter().find(is_partition).map_or(self.start, |it| Seek::Offset(it.offset));
            self.consumer.assign_from_group(&name, (*topic, *partition), seek);
            assigned.insert((*topic, *partition));
        }
        shared.member.borrow_mut().on_assigned(&assigned);
        Ok(())
    }
}

impl Shared {
    fn owned_topic_ids(&self) -> BTreeMap<String, TopicId> {
        let (member, names) = (self.member.borrow(), self.names.borrow());
        let owned = names.iter().filter(|(id, _)| member.owned_of(**id).next().is_some());
        owned.map(|(id, name)| (name.clone(), *id)).collect()
    }

    /// Sends periodic heartbeats and commits processed offsets after each one.
    async fn heartbeat_loop(self: Rc<Self>) {
        let (world, backoff) = (self.cluster.world(), self.cluster.config().retry_backoff);
        let mut interval = backoff;
        while !self.is_closed.get() {
            // A timeout and a wake-up are handled the same way.
            let _elapsed = world.timeout(interval, self.wake.notified()).await.is_err();
            if self.is_closed.get() {
                break;
            }
            let heartbeat = self.heartbeat().await;
            if heartbeat.is_ok()
                && let Err(error) = self.commit().await
            {
                // The commit is retried after the next heartbeat.
                tracing::debug!(%error, "periodic offset commit failed");
            }
            interval = match next_heartbeat_delay(heartbeat, &self.member, backoff) {
                Ok(interval) => interval,
                Err(error) => {
                    *self.failure.borrow_mut() = Some(error);
                    self.is_closed.set(true);
                    backoff
                }
            };
            self.heartbeat_done.notify_all();
        }
    }

    /// Sends one heartbeat and returns the interval until the next.
    async fn heartbeat(&self) -> Result<Duration, ClientError> {
        let (epoch, owned) = {
            let member = self.member.borrow();
            (member.epoch(), member.reported_partitions())
        };
        let response = self.send_heartbeat(epoch, owned).await?;
        let interval = Duration::from_millis(response.interval_ms.max(1));
        self.member.borrow_mut().on_heartbeat(response);
        Ok(interval)
    }

    async fn send_heartbeat(
        &self,
        epoch: i32,
        owned: PartitionSet,
    ) -> Result<member::HeartbeatResponse, ClientError> {
        let member_id = self.member.borrow().id.clone();
        let heartbeat = HeartbeatRequest {
            group: &self.group,
            member_id: &member_id,
            epoch,
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            topics: &self.topics,
            owned,
        };
        Admin::new(&self.cluster)
            .group_coordinator(&self.group)
            .await?
            .kafka()?
            .heartbeat(&heartbeat)
            .await
    }

    async fn commit(&self) -> Result<(), ClientError> {
        let (id, epoch, offsets) = {
            let member = self.member.borrow();
            (member.id.clone(), member.epoch(), member.uncommitted())
        };
        let topic_ids = self.owned_topic_ids();
        if offsets.is_empty() {
            return Ok(());
        }
        let coordinator = Admin::new(&self.cluster).group_coordinator(&self.group).await?;
        coordinator.kafka()?.commit((&self.group, &id, epoch), &offsets, &topic_ids).await?;
        self.member.borrow_mut().committed(&offsets);
        Ok(())
    }

    /// Commits, retrying retriable errors until `metadata_timeout`.
    async fn commit_with_retries(&self) -> Result<(), ClientError> {
        let (world, config) = (self.cluster.world(), self.cluster.config());
        let deadline = world.now() + config.metadata_timeout;
        loop {
            let heartbeat_done = self.heartbeat_done.notified();
            let error = match self.commit().await {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            // The next heartbeat refreshes a stale member epoch.
            let is_stale_epoch =
                matches!(error, ClientError::Rejected { code: ErrorCode::StaleMemberEpoch, .. });
            if !is_stale_epoch && !is_transient(&error) || world.now() >= deadline {
                return Err(error);
            }
            self.wake.notify_one();
            let _elapsed = world.timeout(config.retry_backoff, heartbeat_done).await.is_err();
        }
    }
}

/// Returns the delay until the next heartbeat, given the result of the last one.
///
/// # Errors
/// Fails if the heartbeat failed with an error that retrying or rejoining cannot fix.
pub(crate) fn next_heartbeat_delay(
    heartbeat: Result<Duration, ClientError>,
    member: &RefCell<Member>,
    backoff: Duration,
) -> Result<Duration, ClientError> {
    match heartbeat {
        Err(error) if is_transient(&error) => {
            tracing::debug!(%error, "heartbeat failed; retrying");
            Ok(backoff)
        }
        Err(ClientError::Rejected { code, .. }) if member.borrow_mut().reset_if_fenced(code) => {
            Ok(Duration::ZERO)
        }
        heartbeat => heartbeat,
    }
}

/// Returns whether `error` is transient, such as a lost connection or a coordinator change.
pub(crate) fn is_transient(error: &ClientError) -> bool {
    match error {
        ClientError::Channel(ChannelError::Unsupported { .. }) => false,
        ClientError::Channel(_)
        | ClientError::Rejected { code: ErrorCode::BrokerNotAvailable, .. } => true,
        error => is_retriable_coordinator_error(error),
    }
}

/// Treats `UNKNOWN_MEMBER_ID` as success when leaving: the group has already removed the member.
pub(crate) fn ignore_unknown_member(result: Result<(), ClientError>) -> Result<(), ClientError> {
    match result {
        Err(ClientError::Rejected { code: ErrorCode::UnknownMemberId, .. }) => Ok(()),
        response => response,
    }
}
