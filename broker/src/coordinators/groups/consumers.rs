//! Routes ConsumerGroupHeartbeat requests (KIP-848) to their group.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use metadata::Resource;
use protocol::ErrorCode;
use runtime::sync::OneshotReceiver;
use uuid::Builder;

use super::consumer::{
    ConsumerHeartbeat, ConsumerHeartbeatResult, GroupError, Partitions, RegexMatches,
    SUBSCRIPTIONS_TOO_COSTLY,
};
use super::memory::MemberRequest;
use super::state::GroupPartition;
use super::{memory, migration, regexes};
use crate::coordinators::engine::with_coordinator;
use crate::shard::Shard;
use crate::shard::acl_subject::AclSubject;
use crate::shard::limits::{self, Limit};

/// A ConsumerGroupHeartbeat request in a form that can be sent between shards. Fields that are
/// `None` are unchanged.
#[derive(Debug, Clone)]
pub(crate) struct HeartbeatRequest {
    pub(crate) group: String,
    /// Empty if the broker must generate the member ID.
    pub(crate) member_id: String,
    pub(crate) epoch: i32,
    pub(crate) instance_id: Option<String>,
    pub(crate) rack_id: Option<String>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) rebalance_timeout: Option<Duration>,
    pub(crate) topic_names: Option<Vec<String>>,
    pub(crate) topic_regex: Option<String>,
    pub(crate) assignor: Option<String>,
    pub(crate) owned: Option<Partitions>,
    /// The requesting client, if ACLs may hide topics from it.
    pub(crate) who: Option<Arc<AclSubject>>,
}

/// Handles a ConsumerGroupHeartbeat request on the shard that owns the group.
pub(crate) async fn heartbeat(
    shard: &Rc<Shard>,
    request: HeartbeatRequest,
) -> ConsumerHeartbeatResult {
    let group = request.group.clone();
    let result =
        with_coordinator(shard, &group, move |owner_shard, context: Rc<GroupPartition>| {
            // Submit outside the future, so that heartbeats are processed in arrival order.
            let submitted = match new_regex(&context, &request) {
                None => Ok(submit_heartbeat(&owner_shard, &context, request, None)),
                Some(_) => Err(request),
            };
            async move {
                let submitted = match submitted {
                    Ok(submitted) => submitted,
                    Err(request) => resolve_and_submit(&owner_shard, &context, request).await,
                };
                let response = match submitted {
                    Ok(response) => response.await.map_err(|_closed| ErrorCode::NotCoordinator)?,
                    Err(error) if memory::has_rejected(&error) => {
                        return Ok(ConsumerHeartbeatResult::error(error));
                    }
                    Err(error) => ConsumerHeartbeatResult::error(error),
                };
                if response.message == Some(SUBSCRIPTIONS_TOO_COSTLY.message) {
                    limits::reached(&owner_shard, Limit::SubscriptionCost);
                } else if response.code == ErrorCode::GroupMaxSizeReached {
                    limits::reached(&owner_shard, Limit::ConsumerGroupSize);
                }
                Ok(response)
            }
        });
    result.await.unwrap_or_else(|code| ConsumerHeartbeatResult::error(code.into()))
}

/// Returns the request's regular expression if it must be resolved before the request is submitted.
fn new_regex<'a>(context: &GroupPartition, request: &'a HeartbeatRequest) -> Option<&'a str> {
    let regex = request.topic_regex.as_deref().filter(|it| !it.is_empty() && request.epoch >= 0)?;
    let is_new = context.consumer_state(&request.group, |group| !group.has_regex(regex));
    // Only a join creates a consumer group.
    is_new.unwrap_or(request.epoch == 0).then_some(regex)
}

async fn resolve_and_submit(
    shard: &Rc<Shard>,
    context: &Rc<GroupPartition>,
    request: HeartbeatRequest,
) -> Result<OneshotReceiver<ConsumerHeartbeatResult>, GroupError> {
    let _turn = shard.groups.regex_turn.acquire(1).await;
    // Another member may have added the same regular expression in the meantime.
    let matches = match new_regex(context, &request) {
        Some(regex) => Some(regexes::resolve(shard, regex, request.who.as_deref()).await),
        None => None,
    };
    let matches = matches.transpose().map_err(|error| GroupError {
        code: ErrorCode::InvalidRegularExpression,
        message: error.message(),
    })?;
    context.check_serving()?;
    submit_heartbeat(shard, context, request, matches)
}

fn submit_heartbeat(
    shard: &Rc<Shard>,
    context: &Rc<GroupPartition>,
    mut request: HeartbeatRequest,
    regex_matches: Option<RegexMatches>,
) -> Result<OneshotReceiver<ConsumerHeartbeatResult>, GroupError> {
    let (group, who, joins) = (request.group.clone(), request.who.take(), request.epoch == 0);
    if joins {
        migration::ensure_consumer_group(shard, context, &group)?;
    }
    let heartbeat = ConsumerHeartbeat { regex_matches, ..to_heartbeat(shard, context, request) };
    let (member_id, image) = (Rc::clone(&heartbeat.member_id), shard.view.image());
    let request = MemberRequest {
        group: &group,
        member: &member_id,
        epoch: heartbeat.epoch,
        instance: heartbeat.instance_id.as_deref(),
        bytes: heartbeat.bytes(),
    };
    memory::admit_member(shard, context, &request)?;
    let (waiter, response) = context.await_heartbeat();
    let submitted = context.with_consumer(shard, &group, |consumer, now, out| {
        consumer.heartbeat(now, waiter, heartbeat, &*image, out);
    });
    submitted.map_err(|code| GroupError {
        code: super::mirrored::unknown_group_code(shard, code),
        message: "There is no such group of the consumer protocol.",
    })?;
    if joins {
        context.observe_size(shard, &group);
    }
    regexes::refresh_if_due(shard, context, &group, &member_id, who);
    Ok(response)
}

fn to_heartbeat(
    shard: &Shard,
    context: &GroupPartition,
    request: HeartbeatRequest,
) -> ConsumerHeartbeat {
    let text = |text: Option<String>| text.map(Rc::<str>::from);
    let member_id = if request.member_id.is_empty() {
        let (high, low) = (u128::from(shard.world.random()), u128::from(shard.world.random()));
        let unique = Builder::from_random_bytes((high << 64 | low).to_be_bytes()).into_uuid();
        Rc::from(unique.to_string())
    } else {
        Rc::from(request.member_id)
    };
    let image = shard.view.image();
    // Group-level configuration overrides.
    let overrides = image.configs(&Resource::Group(request.group));
    let millis = |name: &str, default| {
        let set = overrides.and_then(|overrides| overrides.get(name)?.parse().ok());
        set.map_or(default, Duration::from_millis)
    };
    ConsumerHeartbeat {
        member_id,
        epoch: request.epoch,
        instance_id: text(request.instance_id),
        rack_id: text(request.rack_id),
        client_id: Rc::from(request.client_id),
        client_host: Rc::from(request.client_host),
        rebalance_timeout: request.rebalance_timeout,
        topic_names: request
            .topic_names
            .map(|topic_names| topic_names.into_iter().map(Rc::from).collect()),
        topic_regex: text(request.topic_regex),
        regex_matches: None,
        assignor: text(request.assignor),
        owned: request.owned,
        session_timeout: millis(
            "consumer.session.timeout.ms",
            context.machine.settings.consumer_config.session_timeout,
        ),
        heartbeat_interval: millis(
            "consumer.heartbeat.interval.ms",
            context.machine.settings.consumer_config.heartbeat_interval,
        ),
    }
}
