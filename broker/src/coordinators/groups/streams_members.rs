//! Routes StreamsGroupHeartbeat and StreamsGroupDescribe requests to their group.

use std::rc::Rc;
use std::time::Duration;

use metadata::Resource;
use metadata::config::group_key;
use protocol::ErrorCode;
use runtime::sync::OneshotReceiver;

use super::consumer::GroupError;
use super::memory::MemberRequest;
use super::state::{GroupKind, GroupPartition};
use super::streams::{
    StreamsGroupConfig, StreamsGroupDescription, StreamsHeartbeat, StreamsHeartbeatResult,
};
use super::{ensure_group, memory, migration};
use crate::coordinators::engine::with_coordinator;
use crate::shard::limits::{self, Limit};
use crate::shard::{Shard, settings};

/// Hard limit on the number of members, because `group.streams.max.size` is unlimited by default.
const SIZE_MAX: usize = 10_000;

/// Handles a StreamsGroupHeartbeat request on the shard that owns the group.
pub(crate) async fn heartbeat(
    shard: &Rc<Shard>,
    group: &str,
    heartbeat: StreamsHeartbeat,
) -> StreamsHeartbeatResult {
    let id = group.to_owned();
    let result = with_coordinator(shard, group, move |owner_shard, context: Rc<GroupPartition>| {
        // Submit outside the future, so that heartbeats are processed in arrival order.
        let submitted = submit_heartbeat(&owner_shard, &context, &id, heartbeat);
        async move {
            match submitted {
                Ok(response) => {
                    let response = response.await.map_err(|_closed| ErrorCode::NotCoordinator)?;
                    if response.code == ErrorCode::GroupMaxSizeReached {
                        limits::reached(&owner_shard, Limit::StreamsGroupSize);
                    }
                    Ok(response)
                }
                Err(error) => Ok(StreamsHeartbeatResult::error(error)),
            }
        }
    });
    result.await.unwrap_or_else(|code| StreamsHeartbeatResult::error(code.into()))
}

fn submit_heartbeat(
    shard: &Shard,
    context: &GroupPartition,
    id: &str,
    heartbeat: StreamsHeartbeat,
) -> Result<OneshotReceiver<StreamsHeartbeatResult>, GroupError> {
    if heartbeat.epoch == 0 {
        ensure_group(shard, context, id)?;
    }
    let request = MemberRequest {
        group: id,
        member: &heartbeat.member_id,
        epoch: heartbeat.epoch,
        instance: heartbeat.instance_id.as_deref(),
        bytes: heartbeat.bytes(),
    };
    memory::admit_member(shard, context, &request)?;
    let joins = heartbeat.epoch == 0;
    let tombstones =
        joins.then(|| migration::convert_to_streams(shard, context, id)).transpose()?;
    let is_existing_member = heartbeat.epoch > 0;
    let (config, image) = (group_config(shard, id), shard.view.image());
    let (waiter, response) = context.await_streams();
    let submitted = context.with_streams(shard, id, |streams, now, out| {
        streams.heartbeat(now, waiter, heartbeat, (config, image.as_ref()), out);
    });
    migration::write_conversion(shard, context, id, tombstones.unwrap_or_default());
    submitted.map_err(|code| GroupError {
        // The group was deleted while the member was disconnected. Kafka Streams rejoins on
        // `UnknownMemberId`, but treats other errors as fatal.
        code: if is_existing_member { ErrorCode::UnknownMemberId } else { code },
        message: "There is no such streams group.",
    })?;
    Ok(response)
}

/// Returns the group's configuration: its overrides, or else the broker's defaults.
fn group_config(shard: &Shard, group: &str) -> StreamsGroupConfig {
    let image = shard.view.image();
    let layers = settings::layers(shard, &image);
    let overrides = image.configs(&Resource::Group(group.to_owned()));
    let number = |name: &str| -> u64 {
        let key = group_key(name).expect("a known group setting");
        // The values were validated when they were set.
        layers.group_value(overrides, key).0.trim().parse().unwrap_or_default()
    };
    let millis = |name: &str| Duration::from_millis(number(name));
    StreamsGroupConfig {
        session_timeout: millis("streams.session.timeout.ms"),
        heartbeat_interval: millis("streams.heartbeat.interval.ms"),
        initial_delay: millis("streams.initial.rebalance.delay.ms"),
        standby_replicas: usize::try_from(number("streams.num.standby.replicas")).unwrap_or(0),
        size_max: layers.number("group.streams.max.size").unwrap_or(SIZE_MAX).min(SIZE_MAX),
    }
}

/// Describes the state and members of a streams group.
///
/// # Errors
/// The group does not exist or has another type, or its group coordinator is not available on this
/// broker.
pub(crate) async fn describe(
    shard: &Rc<Shard>,
    group: &str,
) -> Result<StreamsGroupDescription, ErrorCode> {
    let id = group.to_owned();
    with_coordinator(shard, group, move |_owner_shard, context: Rc<GroupPartition>| async move {
        match context.machine.groups.borrow().get(id.as_str()).map(|group| &group.kind) {
            Some(GroupKind::Streams(streams)) => Ok(streams.describe()),
            Some(GroupKind::Classic(_) | GroupKind::Consumer(_) | GroupKind::Share(_)) | None => {
                Err(ErrorCode::GroupIdNotFound)
            }
        }
    })
    .await
}
