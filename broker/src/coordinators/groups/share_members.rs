//! Routes ShareGroupHeartbeat requests and administrative requests to their share group.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use metadata::config::{Layers, group_key};
use metadata::{Image, Resource};
use protocol::kafka::share_group_describe::ShareGroupDescribeRequest;
use protocol::{ErrorCode, TopicPartition};
use runtime::TaskClass;
use runtime::sync::{OneshotReceiver, oneshot};

use super::consumer::{ConsumerHeartbeatResult, GroupError};
use super::share::{ShareGroup, ShareHeartbeatParams, ShareMemberDescription};
use super::state::{Completion, GroupKind, GroupPartition};
use super::{Group, ensure_group};
use crate::coordinators::engine::with_coordinator;
use crate::coordinators::shares;
use crate::shard::Shard;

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
                match submitted {
                    Ok(response) => response.await.map_err(|_closed| ErrorCode::NotCoordinator),
                    Err(error) => Ok(ConsumerHeartbeatResult::error(error)),
                }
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
    }
    let heartbeat = to_heartbeat(shard, request);
    let image = shard.view.image();
    let (waiter, response) = context.await_heartbeat();
    let submitted = context.with_share(shard, &group, |share, now, out| {
        share.heartbeat(now, waiter, heartbeat, image.as_ref(), out);
    });
    submitted.map_err(|code| GroupError { code, message: "There is no such share group." })?;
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

fn to_heartbeat(shard: &Shard, request: ShareHeartbeat) -> ShareHeartbeatParams {
    let image: &Image = &shard.view.image();
    let config = &shard.config;
    let layers = Layers::new(image, config.broker_id, &config.kafka_settings);
    let overrides = image.configs(&Resource::Group(request.group));
    let millis = |name: &str| {
        let key = group_key(name).expect("a known group setting");
        let value = layers.group_value(overrides, key).0;
        Duration::from_millis(value.trim().parse().unwrap_or(5_000))
    };
    ShareHeartbeatParams {
        member_id: Rc::from(request.member_id),
        epoch: request.epoch,
        rack_id: request.rack_id.map(Rc::from),
        client_id: Rc::from(request.client_id),
        client_host: Rc::from(request.client_host),
        topic_names: request
            .topic_names
            .map(|topic_names| topic_names.into_iter().map(Rc::from).collect()),
        session_timeout: millis("share.session.timeout.ms"),
        heartbeat_interval: millis("share.heartbeat.interval.ms"),
        size_max: shard.shares.settings.size_max,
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

/// Returns the state of a share group, `Empty` or `Stable`.
///
/// # Errors
/// See [`describe`].
pub(crate) async fn state(shard: &Rc<Shard>, group: &str) -> Result<&'static str, ErrorCode> {
    let id = group.to_owned();
    with_coordinator(shard, group, move |_owner_shard, context: Rc<GroupPartition>| async move {
        match context.machine.groups.borrow().get(id.as_str()).map(|group| &group.kind) {
            Some(GroupKind::Share(share)) => Ok(share.state()),
            _ => Err(ErrorCode::GroupIdNotFound),
        }
    })
    .await
}

/// Asks the group coordinator, on this broker or another, whether a share group has members.
///
/// # Errors
/// The group coordinator is not available.
pub(crate) async fn has_members(shard: &Rc<Shard>, group: &str) -> Result<bool, ErrorCode> {
    let Some(partition) = super::partition_of(shard, group) else { return Ok(false) };
    let coordinator = || shard.view.image().partition(partition.topic, partition.index)?.leader;
    let leader = coordinator().ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let has_members = if leader == shard.node.broker_id {
        state(shard, group).await.map(|it| it != "Empty")
    } else {
        let request = ShareGroupDescribeRequest { group_ids: vec![group], ..Default::default() };
        let described = shard.network.peers.send_request(shard, leader, &request, |response| {
            match response.groups.first().ok_or(ErrorCode::UnknownServerError)? {
                it if it.error_code.is_error() => Err(it.error_code),
                it => Ok(it.group_state != "Empty"),
            }
        });
        // A stalled coordinator is replaced long before the request to it times out.
        let replaced = async {
            while coordinator() == Some(leader) {
                shard.view.until_advanced().await;
            }
            Err(ErrorCode::NotCoordinator)
        };
        or(described, replaced).await.and_then(|it| it)
    };
    match has_members {
        Err(ErrorCode::GroupIdNotFound) => Ok(false),
        // During a rolling upgrade the coordinator may run a release that cannot be asked.
        Err(ErrorCode::UnsupportedVersion) => Ok(true),
        result => result,
    }
}

/// Adds (`Some`) or removes (`None`) initialized topics of a share group, and returns once the
/// change is committed. Adding a topic creates the group if necessary.
///
/// # Errors
/// The group has members or another type, or its group coordinator is not available on this broker.
pub(crate) async fn update_initialized_topics(
    shard: &Rc<Shard>,
    group: &str,
    topics: Vec<(protocol::TopicId, Option<(String, u32)>)>,
) -> Result<(), ErrorCode> {
    let id = group.to_owned();
    with_coordinator(shard, group, move |owner_shard, context: Rc<GroupPartition>| async move {
        let (done, response) = oneshot();
        {
            if topics.iter().any(|(_, topic)| topic.is_some()) {
                ensure_share_group(&owner_shard, &context, &id).map_err(|error| error.code)?;
            }
            let mut groups = context.machine.groups.borrow_mut();
            let share = match groups.get_mut(id.as_str()).map(|group| &mut group.kind) {
                Some(GroupKind::Share(share)) => share,
                None if topics.is_empty() => return Ok(()),
                _ => return Err(ErrorCode::GroupIdNotFound),
            };
            if !share.is_idle() {
                return Err(ErrorCode::NonEmptyGroup);
            }
            let mut records = None;
            for (topic, metadata) in topics {
                let metadata = metadata.map(|(name, partitions)| (Rc::from(name), partitions));
                records = Some(share.set_initialized_topic(topic, metadata));
            }
            drop(groups);
            let Some(records) = records else { return Ok(()) };
            let completion =
                Completion::Offsets { group: Rc::from(id), changes: Vec::new(), done: Some(done) };
            context.write(&owner_shard, records, completion);
        }
        response.await.map_err(|_closed| ErrorCode::NotCoordinator)?
    })
    .await
}
