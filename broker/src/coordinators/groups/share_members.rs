//! Routes ShareGroupHeartbeat requests and administrative requests to their share group.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

use metadata::Resource;
use metadata::config::{Layers, group_key};
use protocol::kafka::share_group_describe::ShareGroupDescribeRequest;
use protocol::{ErrorCode, TopicId, TopicPartition};
use runtime::TaskClass;
use runtime::sync::{OneshotReceiver, oneshot};

use super::consumer::{ConsumerHeartbeatResult, GroupError, SUBSCRIPTIONS_TOO_COSTLY};
use super::memory::MemberRequest;
use super::share::{ShareGroup, ShareHeartbeatParams, ShareMemberDescription};
use super::state::{Completion, GroupKind, GroupPartition};
use super::{Group, ensure_group, memory};
use crate::coordinators::engine::{self, with_coordinator};
use crate::coordinators::shares;
use crate::shard::Shard;
use crate::shard::limits::{self, Limit};

/// A ShareGroupHeartbeat request in a form that can be sent between shards. Fields that are `None`
/// are unchanged.
#[derive(Debug, Clone)]
pub(crate) struct ShareHeartbeat {
    pub(crate) group: String,
    pub(crate) member_id: String,
    pub(crate) epoch: i32,
    pub(crate) rack_id: Option<String>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) topic_names: Option<Vec<String>>,
}

/// Handles a ShareGroupHeartbeat request on the shard that owns the group.
pub(crate) async fn heartbeat(
    shard: &Rc<Shard>,
    request: ShareHeartbeat,
) -> ConsumerHeartbeatResult {
    let group = request.group.clone();
    let result =
        with_coordinator(shard, &group, move |owner_shard, context: Rc<GroupPartition>| {
            // Submit outside the future, so that heartbeats are processed in arrival order.
            let submitted = match initialize_added(&owner_shard, &context, &request.group) {
                None => Ok(submit_heartbeat(&owner_shard, &context, request)),
                Some(initialized) => Err((initialized, request)),
            };
            async move {
                let submitted = match submitted {
                    Ok(submitted) => submitted,
                    Err((initialized, request)) => {
                        // After a timeout a later heartbeat assigns the added partitions.
                        let timeout = owner_shard.shares.settings.write_timeout;
                        let _in_time = owner_shard.world.timeout(timeout, initialized).await;
                        context.check_serving()?;
                        submit_heartbeat(&owner_shard, &context, request)
                    }
                };
                let response = match submitted {
                    Ok(response) => response.await.map_err(|_closed| ErrorCode::NotCoordinator)?,
                    Err(error) => ConsumerHeartbeatResult::error(error),
                };
                if response.message == Some(SUBSCRIPTIONS_TOO_COSTLY.message) {
                    limits::reached(&owner_shard, Limit::SubscriptionCost);
                }
                Ok(response)
            }
        });
    result.await.unwrap_or_else(|code| ConsumerHeartbeatResult::error(code.into()))
}

/// Starts writing the start offsets of partitions that were added to the group's topics, if there
/// are any. The receiver completes when that has ended.
fn initialize_added(
    shard: &Rc<Shard>,
    context: &Rc<GroupPartition>,
    group: &str,
) -> Option<OneshotReceiver<()>> {
    if is_locked(context, group) {
        return None;
    }
    let image = shard.view.image();
    let added =
        context.with_share(shard, group, |share, _, _| share.begin_initializing(image.as_ref()));
    let mut added = added.ok().filter(|added| !added.is_empty())?;
    let (done, initialized) = oneshot();
    let (owner_shard, context, group) = (Rc::clone(shard), Rc::clone(context), group.to_owned());
    shard.world.spawn(TaskClass::Serve, async move {
        let mut count = 0;
        for partition in &added {
            if let Err(code) = shares::initialize(&owner_shard, &group, *partition).await {
                tracing::warn!(group, %partition, %code,
                    "cannot write the start offset of an added partition; it is not assigned yet");
                break;
            }
            count += 1;
        }
        added.truncate(count);
        let _deleted =
            context.with_share(&owner_shard, &group, |share, _, _| share.end_initializing(&added));
        let _timed_out = done.send(());
    });
    Some(initialized)
}

fn submit_heartbeat(
    shard: &Shard,
    context: &GroupPartition,
    request: ShareHeartbeat,
) -> Result<OneshotReceiver<ConsumerHeartbeatResult>, GroupError> {
    let group = request.group.clone();
    if request.epoch == 0 {
        ensure_share_group(shard, context, &group)?;
        if is_locked(context, &group) {
            return Err(GroupError {
                code: ErrorCode::CoordinatorLoadInProgress,
                message: "The group's offsets are being reset or deleted.",
            });
        }
    }
    let heartbeat = to_heartbeat(shard, request);
    let image = shard.view.image();
    let request = MemberRequest {
        group: &group,
        member: &heartbeat.member_id,
        epoch: heartbeat.epoch,
        instance: None,
        bytes: heartbeat.bytes(),
    };
    memory::admit_member(shard, context, &request)?;
    let names = heartbeat.topic_names.as_deref().filter(|_| heartbeat.epoch >= 0);
    let subscribes = names.is_some();
    names.map_or(Ok(()), |names| memory::admit_share_topics(shard, context, &group, names))?;
    let (waiter, response) = context.await_heartbeat();
    let submitted = context.with_share(shard, &group, |share, now, out| {
        share.heartbeat(now, waiter, heartbeat, image.as_ref(), out);
    });
    submitted.map_err(|code| GroupError {
        code: super::mirrored::unknown_group_code(shard, code),
        message: "There is no such share group.",
    })?;
    if subscribes {
        memory::measure_group(shard, context, &group);
    }
    Ok(response)
}

/// Ensures that `id` is a share group. An existing group of another type is never converted.
fn ensure_share_group(shard: &Shard, context: &GroupPartition, id: &str) -> Result<(), GroupError> {
    ensure_group(shard, context, id)?;
    let mut groups = context.machine.groups.borrow_mut();
    let Some(Group { kind, offsets, recorded, .. }) = groups.get_mut(id) else {
        return Err(ErrorCode::GroupIdNotFound.into());
    };
    match kind {
        GroupKind::Share(_) => Ok(()),
        // The group is only a placeholder, with no members, offsets or records.
        GroupKind::Classic(classic) if classic.is_idle() && offsets.is_empty() && !*recorded => {
            *kind = GroupKind::Share(Box::new(ShareGroup::new(Rc::from(id))));
            Ok(())
        }
        GroupKind::Classic(_) | GroupKind::Consumer(_) | GroupKind::Streams(_) => Err(GroupError {
            code: ErrorCode::GroupIdNotFound,
            message: "The group is not a share group.",
        }),
    }
}

/// Returns a group setting whose unit is milliseconds.
fn duration(shard: &Shard, group: &str, name: &str) -> Duration {
    let (image, config) = (shard.view.image(), &shard.config);
    let layers = Layers::new(&image, config.broker_id, &config.kafka_settings);
    let overrides = image.configs(&Resource::Group(group.to_owned()));
    let value = layers.group_value(overrides, group_key(name).expect("a known group setting")).0;
    Duration::from_millis(value.trim().parse().unwrap_or(5_000))
}

pub(super) fn session_timeout(shard: &Shard, group: &str) -> Duration {
    duration(shard, group, "share.session.timeout.ms")
}

fn to_heartbeat(shard: &Shard, request: ShareHeartbeat) -> ShareHeartbeatParams {
    ShareHeartbeatParams {
        member_id: Rc::from(request.member_id),
        epoch: request.epoch,
        rack_id: request.rack_id.map(Rc::from),
        client_id: Rc::from(request.client_id),
        client_host: Rc::from(request.client_host),
        topic_names: request
            .topic_names
            .map(|topic_names| topic_names.into_iter().map(Rc::from).collect()),
        session_timeout: session_timeout(shard, &request.group),
        heartbeat_interval: duration(shard, &request.group, "share.heartbeat.interval.ms"),
        size_max: shard.shares.settings.size_max,
        cost_max: shard.config.limits.group_subscription_cost_max,
    }
}

/// A share group as reported by ShareGroupDescribe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ShareGroupDescription {
    pub(crate) state: &'static str,
    pub(crate) epoch: i32,
    pub(crate) members: Vec<ShareMemberDescription>,
    /// All partitions of the topics that the group has consumed.
    pub(crate) partitions: Vec<TopicPartition>,
    /// Those of them, in ascending order, that start at offset 0 and may have no state yet.
    pub(crate) added: Vec<TopicPartition>,
}

/// Describes the state and members of a share group.
///
/// # Errors
/// The group does not exist or has another type, or its group coordinator is not available on this
/// broker.
pub(crate) async fn describe(
    shard: &Rc<Shard>,
    group: &str,
) -> Result<ShareGroupDescription, ErrorCode> {
    let id = group.to_owned();
    with_coordinator(shard, group, move |owner_shard, context: Rc<GroupPartition>| async move {
        match context.machine.groups.borrow().get(id.as_str()).map(|group| &group.kind) {
            Some(GroupKind::Share(share)) => {
                let (epoch, members) = share.describe();
                let added = share.added_partitions(owner_shard.view.image().as_ref());
                let partitions = [share.partitions(), added.clone()].concat();
                Ok(ShareGroupDescription {
                    state: share.state(),
                    epoch,
                    members,
                    partitions,
                    added,
                })
            }
            Some(GroupKind::Classic(_) | GroupKind::Consumer(_) | GroupKind::Streams(_)) | None => {
                Err(ErrorCode::GroupIdNotFound)
            }
        }
    })
    .await
}

/// Returns the state of a share group for a partition leader: `Stable` if it consumes `topic` (zero
/// for any) and has members, including those that have yet to join a new group coordinator.
/// Otherwise the state is `Empty`.
///
/// # Errors
/// See [`describe`].
pub(crate) async fn state(
    shard: &Rc<Shard>,
    group: &str,
    topic: TopicId,
) -> Result<&'static str, ErrorCode> {
    let id = group.to_owned();
    with_coordinator(shard, group, move |owner, context: Rc<GroupPartition>| async move {
        let timeout = session_timeout(&owner, &id);
        match context.machine.groups.borrow().get(id.as_str()).map(|group| &group.kind) {
            Some(GroupKind::Share(share)) => {
                let has_topic = topic == TopicId::default() || share.has_topic(topic);
                let is_consuming = has_topic && share.has_members(owner.now(), timeout);
                Ok(if is_consuming { "Stable" } else { "Empty" })
            }
            _ => Err(ErrorCode::GroupIdNotFound),
        }
    })
    .await
}

/// Asks the group coordinator, on this broker or another, whether a share group has members and
/// consumes `topic`.
///
/// # Errors
/// The group coordinator is not available.
pub(crate) async fn has_members(
    shard: &Rc<Shard>,
    group: &str,
    topic: TopicId,
) -> Result<bool, ErrorCode> {
    let Some(partition) = super::partition_of(shard, group) else { return Ok(false) };
    let leader = engine::leader_of(shard, partition).ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let has_members = if leader == shard.node.broker_id {
        state(shard, group, topic).await.map(|it| it != "Empty")
    } else {
        let request = ShareGroupDescribeRequest {
            group_ids: vec![group],
            consumed_topic: topic,
            ..Default::default()
        };
        let described = shard.network.peers.send_request(shard, leader, &request, |response| {
            match response.groups.first().ok_or(ErrorCode::UnknownServerError)? {
                it if it.error_code.is_error() => Err(it.error_code),
                it => Ok(it.group_state != "Empty"),
            }
        });
        engine::while_leading(shard, (leader, partition), described).await.and_then(|it| it)
    };
    match has_members {
        Err(ErrorCode::GroupIdNotFound) => Ok(false),
        // During a rolling upgrade the coordinator may run a release that cannot be asked.
        Err(ErrorCode::UnsupportedVersion) => Ok(true),
        result => result,
    }
}

/// Keeps a share group empty while an administrative request changes its state on other brokers.
/// Until it is dropped, joins and other such requests get `CoordinatorLoadInProgress`.
#[derive(Debug, Default)]
pub(crate) struct ShareGroupLock(Arc<()>);

impl ShareGroupLock {
    /// Locks an empty share group. Also returns the partitions for which it may have state.
    ///
    /// # Errors
    /// The group does not exist, has another type or may have members, another request holds its
    /// lock, or its group coordinator is not available on this broker.
    pub(crate) async fn acquire(
        shard: &Rc<Shard>,
        group: &str,
    ) -> Result<(Self, Vec<TopicPartition>), ErrorCode> {
        let this = Self::default();
        let (id, lock) = (group.to_owned(), Arc::downgrade(&this.0));
        with_coordinator(shard, group, move |owner, context: Rc<GroupPartition>| async move {
            lock_empty(&owner, &context, &id, lock)
        })
        .await?;
        Ok((this, describe(shard, group).await?.partitions))
    }

    /// Checks that this lock still holds the group.
    ///
    /// # Errors
    /// `NotCoordinator` if the group coordinator has moved since, even if it has moved back.
    pub(crate) async fn confirm(&self, shard: &Rc<Shard>, group: &str) -> Result<(), ErrorCode> {
        let (id, lock) = (group.to_owned(), Arc::downgrade(&self.0));
        with_coordinator(shard, group, move |_owner, context: Rc<GroupPartition>| async move {
            match context.machine.groups.borrow().get(&*id) {
                Some(group) if group.lock.ptr_eq(&lock) => Ok(()),
                _ => Err(ErrorCode::NotCoordinator),
            }
        })
        .await
    }
}

fn is_locked(context: &GroupPartition, id: &str) -> bool {
    context.machine.groups.borrow().get(id).is_some_and(|it| it.lock.strong_count() > 0)
}

fn lock_empty(
    shard: &Shard,
    context: &GroupPartition,
    id: &str,
    wanted: Weak<()>,
) -> Result<(), ErrorCode> {
    let mut groups = context.machine.groups.borrow_mut();
    let Some(Group { kind: GroupKind::Share(share), lock, .. }) = groups.get_mut(id) else {
        return Err(ErrorCode::GroupIdNotFound);
    };
    share.check_empty(shard.now(), session_timeout(shard, id))?;
    if lock.strong_count() > 0 && !lock.ptr_eq(&wanted) {
        return Err(ErrorCode::CoordinatorLoadInProgress);
    }
    *lock = wanted;
    Ok(())
}

/// Adds (`Some`) or removes (`None`) initialized topics of a share group, and returns once the
/// change is committed. Adding a topic creates the group if necessary. `lock` then holds the group.
/// A cluster link passes none, and may add topics to a group with members.
///
/// # Errors
/// Those of [`ShareGroupLock::acquire`], or the groups of the shard have reached a limit.
pub(crate) async fn update_initialized_topics(
    shard: &Rc<Shard>,
    (group, lock): (&str, Option<&ShareGroupLock>),
    topics: Vec<(TopicId, Option<(String, u32)>)>,
) -> Result<(), ErrorCode> {
    let (id, lock) = (group.to_owned(), lock.map(|it| Arc::downgrade(&it.0)));
    with_coordinator(shard, group, move |owner_shard, context: Rc<GroupPartition>| async move {
        let (done, response) = oneshot();
        {
            if topics.iter().any(|(_, topic)| topic.is_some()) {
                ensure_share_group(&owner_shard, &context, &id).map_err(|error| error.code)?;
            } else if topics.is_empty() && !context.machine.groups.borrow().contains_key(&*id) {
                return Ok(());
            }
            let is_link = lock.is_none();
            lock.map_or(Ok(()), |lock| lock_empty(&owner_shard, &context, &id, lock))?;
            let names = BTreeSet::from_iter(
                topics.iter().filter_map(|it| Some(Rc::from(&*it.1.as_ref()?.0))),
            );
            memory::admit_share_topics(&owner_shard, &context, &id, &Vec::from_iter(names))
                .map_err(|it| it.code)?;
            let mut groups = context.machine.groups.borrow_mut();
            let Some(Group { kind: GroupKind::Share(share), .. }) = groups.get_mut(&*id) else {
                return Err(ErrorCode::GroupIdNotFound);
            };
            share.renewed_ms = Some(owner_shard.world.wall_ms());
            if topics.iter().all(|it| is_link && share.has_topic(it.0)) {
                return Ok(());
            }
            for (topic, metadata) in topics {
                let metadata = metadata.map(|(name, partitions)| (Rc::from(name), partitions));
                share.set_initialized_topic(topic, metadata);
            }
            let records = share.encode_records();
            drop(groups);
            memory::measure_group(&owner_shard, &context, &id);
            let completion =
                Completion::Offsets { group: Rc::from(id), changes: Vec::new(), done: Some(done) };
            context.write(&owner_shard, records, completion);
        }
        response.await.map_err(|_closed| ErrorCode::NotCoordinator)?
    })
    .await
}
