//! Routes ConsumerGroupHeartbeat requests (KIP-848) to their group.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use metadata::acl::{Operation, ResourceType};
use metadata::{Image, Resource};
use protocol::{ErrorCode, TopicId};
use uuid::Builder;

use super::consumer::{
    ConsumerHeartbeat, ConsumerHeartbeatResult, GroupError, Partitions, TopicCatalog,
    compile_topic_regex,
};
use super::migration;
use super::state::GroupPartition;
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
            let submitted = submit_heartbeat(&owner_shard, &context, request);
            async move {
                match submitted {
                    Ok(response) => {
                        let response =
                            response.await.map_err(|_closed| ErrorCode::NotCoordinator)?;
                        if response.code == ErrorCode::GroupMaxSizeReached {
                            limits::reached(&owner_shard, Limit::ConsumerGroupSize);
                        }
                        Ok(response)
                    }
                    Err(error) => Ok(ConsumerHeartbeatResult::error(error)),
                }
            }
        });
    result.await.unwrap_or_else(|code| ConsumerHeartbeatResult::error(code.into()))
}

fn submit_heartbeat(
    shard: &Shard,
    context: &GroupPartition,
    request: HeartbeatRequest,
) -> Result<runtime::sync::OneshotReceiver<ConsumerHeartbeatResult>, GroupError> {
    let group = request.group.clone();
    if request.epoch == 0 {
        // An invalid request must not change the group's protocol.
        if let Some(topic_regex) = &request.topic_regex {
            compile_topic_regex(topic_regex)?;
        }
        migration::ensure_consumer_group(shard, context, &group)?;
    }
    let topics = AuthorizedTopics { shard, image: shard.view.image(), who: request.who.clone() };
    let heartbeat = to_heartbeat(shard, context, request);
    let joins = heartbeat.epoch == 0;
    let (waiter, response) = context.await_heartbeat();
    let submitted = context.with_consumer(shard, &group, |consumer, now, out| {
        consumer.heartbeat(now, waiter, heartbeat, &topics, out);
    });
    submitted.map_err(|code| GroupError {
        code,
        message: "There is no such group of the consumer protocol.",
    })?;
    if joins {
        context.observe_size(shard, &group);
    }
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

/// Topic metadata filtered for one member: its regular expressions match only topics it is
/// authorized to describe.
struct AuthorizedTopics<'a> {
    shard: &'a Shard,
    image: Rc<Image>,
    who: Option<Arc<AclSubject>>,
}

impl TopicCatalog for AuthorizedTopics<'_> {
    fn version(&self) -> i64 {
        TopicCatalog::version(&*self.image)
    }

    fn find(&self, name: &str) -> Option<(TopicId, u32)> {
        self.image.find(name)
    }

    fn name(&self, id: TopicId) -> Option<Rc<str>> {
        self.image.name(id)
    }

    fn for_each_name(&self, visit: &mut dyn FnMut(&Rc<str>)) {
        let acls = self.shard.view.acls();
        self.image.for_each_name(&mut |name| {
            let is_authorized = |who: &AclSubject| {
                who.is_allowed(&acls, Operation::Describe, ResourceType::Topic, name)
            };
            if self.who.as_deref().is_none_or(is_authorized) {
                visit(name);
            }
        });
    }
}
