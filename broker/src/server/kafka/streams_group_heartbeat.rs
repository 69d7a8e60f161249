//! StreamsGroupHeartbeat (key 88), versions 0 and 1: joins, stays in or leaves a Kafka Streams
//! group.
//!
//! The response is sent once the group state is durable. Missing internal topics of the application
//! are created before responding, if the client is authorized; the next heartbeat then finds them.

use std::sync::Arc;
use std::time::Duration;

use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::{Mode, NewTopic, STREAMS_VERSION};
use metadata::topic_name;
use protocol::ErrorCode;
use protocol::kafka::streams_group_heartbeat::{
    EndpointPartitions, EndpointToPartitions, StreamsEndpoint, StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse, StreamsStatus, Subtopology, TaskIds,
};
use protocol::wire::Wire as _;

use super::consumer_group_heartbeat::authorize_member;
use super::{Request, RequestError};
use crate::controller_client::decide::run_valid;
use crate::controller_client::topics;
use crate::coordinators::groups::{
    self, GroupError, LEAVE_GROUP_STATIC_EPOCH, StreamsHeartbeat, StreamsHeartbeatResult, Tasks,
    Topology, from_ids, to_ids,
};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Maximum size of a member's metadata, excluding its topology.
const MEMBER_BYTES_MAX: usize = 16 * 1024;
/// Maximum length of a subtopology id. Kafka Streams uses numbers; ids are compared for every task.
const SUBTOPOLOGY_ID_BYTES_MAX: usize = 255;
/// Overhead charged per client tag, which bounds the number of empty tags.
const TAG_BYTES: usize = 8;
/// Maximum number of failed topic creations named in the status.
const FAILED_MAX: usize = 3;

/// Passes the heartbeat to the group coordinator and creates the missing internal topics.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    // Use relaxed decoding limits, because an application may have hundreds of small subtopologies.
    let mut from = request.body().with_relaxed_budget();
    let body = StreamsGroupHeartbeatRequest::decode(&mut from, request.version)?;
    let heartbeat =
        match authorize(request, authorizer, &body).await.and_then(|()| check(request, &body)) {
            Err(api_error) => Err(api_error),
            Ok(()) => authorize_group_topics(request, authorizer, &body)
                .await
                .and_then(|()| command(request, &body)),
        };
    let mut outcome = match heartbeat {
        Err(api_error) => StreamsHeartbeatResult::error(api_error),
        Ok(heartbeat) => groups::streams_heartbeat(&request.shard, body.group_id, heartbeat).await,
    };
    let missing = std::mem::take(&mut outcome.missing);
    if !missing.is_empty()
        && let Some(failed) = create_topics(request, authorizer, missing).await
        && let Some(status) = outcome.statuses.iter_mut().find(|it| it.is_missing_internal_topics())
    {
        status.detail = format!("{}; {failed}", status.detail);
    }
    request.encode_response(&build_response(&outcome))
}

/// Checks that the client may join the group and describe every topic in the topology.
async fn authorize(
    request: &Request,
    authorizer: &Authorizer,
    body: &StreamsGroupHeartbeatRequest<'_>,
) -> Result<(), GroupError> {
    let parts = body.topology.iter().flat_map(|topology| &topology.subtopologies);
    let names: Vec<&str> = parts.flat_map(Subtopology::topics).collect();
    if names.iter().any(|name| topic_name::is_internal(name) || topic_name::check(name).is_err()) {
        return Err(GroupError {
            code: ErrorCode::StreamsInvalidTopology,
            message: "The topology uses an internal or invalid topic name.",
        });
    }
    authorize_member(request, authorizer, body.group_id, names.into_iter()).await
}

/// A member with an outdated topology is assigned tasks of the group's topology, so it must be
/// authorized to describe those topics too.
async fn authorize_group_topics(
    request: &Request,
    authorizer: &Authorizer,
    body: &StreamsGroupHeartbeatRequest<'_>,
) -> Result<(), GroupError> {
    let Some(topology) = body.topology.as_ref().filter(|_| authorizer.is_enabled()) else {
        return Ok(());
    };
    let group = match groups::describe_streams(&request.shard, body.group_id).await {
        Err(ErrorCode::GroupIdNotFound) => return Ok(()),
        described => described?,
    };
    if group.topology.as_ref().is_some_and(|known| topology.epoch < known.decode().epoch) {
        authorize_member(request, authorizer, body.group_id, group.topics().into_iter()).await?;
    }
    Ok(())
}

/// Validates the request without the group's state, in the same order as Kafka.
fn check(request: &Request, body: &StreamsGroupHeartbeatRequest<'_>) -> Result<(), GroupError> {
    let bad = |message| Err(GroupError { code: ErrorCode::InvalidRequest, message });
    if request.shard.view.image().feature(STREAMS_VERSION).unwrap_or(0) < 1 {
        return Err(ErrorCode::UnsupportedVersion.into());
    }
    let parts = body.topology.iter().flat_map(|topology| &topology.subtopologies);
    if parts.into_iter().any(|part| !part.source_topic_regex.is_empty()) {
        return bad("Regular expressions for source topics are not supported yet.");
    }
    if body.member_id.is_empty() {
        return bad("MemberId can't be empty.");
    }
    if body.group_id.is_empty() {
        return bad("GroupId can't be empty.");
    }
    if body.instance_id == Some("") {
        return bad("InstanceId can't be empty.");
    }
    if body.rack_id == Some("") {
        return bad("RackId can't be empty.");
    }
    let owned = [&body.active_tasks, &body.standby_tasks, &body.warmup_tasks];
    match body.member_epoch {
        0 => {
            if body.rebalance_timeout_ms == -1 {
                return bad("RebalanceTimeoutMs must be provided in first request.");
            }
            if owned.iter().any(|tasks| tasks.as_ref().is_none_or(|tasks| !tasks.is_empty())) {
                return bad("Tasks must be empty when (re-)joining.");
            }
            if body.topology.is_none() {
                return bad("Topology must be non-null when (re-)joining.");
            }
        }
        LEAVE_GROUP_STATIC_EPOCH if body.instance_id.is_none() => {
            return bad("InstanceId can't be null.");
        }
        LEAVE_GROUP_STATIC_EPOCH.. => {}
        _ => return bad("MemberEpoch is invalid."),
    }
    if owned.iter().any(|tasks| tasks.is_some()) && owned.iter().any(|tasks| tasks.is_none()) {
        return bad("If one task-type is non-null, all must be non-null.");
    }
    if body.member_epoch != 0 && body.topology.is_some() {
        return bad("Topology can only be provided when (re-)joining.");
    }
    let parts = body.topology.iter().flat_map(|it| &it.subtopologies).map(|it| it.subtopology_id);
    let tasks = owned.into_iter().flatten().flatten().map(|it| it.subtopology_id);
    if parts.chain(tasks).any(|id| id.len() > SUBTOPOLOGY_ID_BYTES_MAX) {
        return bad("A subtopology's id is too long.");
    }
    let texts = [body.instance_id, body.rack_id, body.process_id, Some(body.member_id)];
    let texts = texts.into_iter().flatten().map(str::len);
    let tags = body.client_tags.iter().flatten();
    let tags = tags.map(|tag| TAG_BYTES + tag.key.len() + tag.value.len());
    let host = body.user_endpoint.iter().map(|endpoint| endpoint.host.len());
    if texts.chain(tags).chain(host).sum::<usize>() > MEMBER_BYTES_MAX {
        return bad("The member metadata is too large.");
    }
    Ok(())
}

fn command(
    request: &Request,
    body: &StreamsGroupHeartbeatRequest<'_>,
) -> Result<StreamsHeartbeat, GroupError> {
    let text = |text: Option<&str>| text.map(str::to_owned);
    let tasks = |ids: &Option<Vec<TaskIds<'_>>>| ids.as_deref().map(from_ids);
    let owned = tasks(&body.active_tasks).zip(tasks(&body.standby_tasks));
    let owned = owned.zip(tasks(&body.warmup_tasks));
    let tags = body.client_tags.as_ref();
    Ok(StreamsHeartbeat {
        member_id: Arc::from(body.member_id),
        epoch: body.member_epoch,
        instance_id: text(body.instance_id),
        rack_id: text(body.rack_id),
        client_id: request.client_id().to_owned(),
        client_host: request.client_host(),
        rebalance_timeout: u64::try_from(body.rebalance_timeout_ms).ok().map(Duration::from_millis),
        topology: body.topology.clone().map(Topology::new).transpose()?,
        owned: owned.map(|((active, standby), warmup)| Tasks { active, standby, warmup }),
        process_id: text(body.process_id),
        endpoint: body.user_endpoint.as_ref().map(|it| (it.host.to_owned(), it.port)),
        tags: tags.map(|tags| {
            tags.iter().map(|tag| (tag.key.to_owned(), tag.value.to_owned())).collect()
        }),
        endpoints_epoch: body.endpoint_information_epoch,
        shutdown_application: body.shutdown_application,
    })
}

/// Creates the topics if the client is authorized for all of them. Returns a description of the
/// failure, if any.
async fn create_topics(
    request: &Request,
    authorizer: &Authorizer,
    missing: Vec<NewTopic>,
) -> Option<String> {
    let has_cluster_permission =
        authorizer.is_allowed(Operation::Create, ResourceType::Cluster, CLUSTER);
    let rejected = |topic: &&NewTopic| {
        !has_cluster_permission
            && !authorizer.authorize(Operation::Create, ResourceType::Topic, &topic.name)
    };
    let rejected = missing.iter().filter(rejected).map(|topic| topic.name.as_str());
    let rejected: Vec<&str> = rejected.collect();
    if !rejected.is_empty() {
        return Some(format!("Unauthorized to CREATE on topics {}.", rejected.join(", ")));
    }
    let names: Vec<String> = missing.iter().map(|topic| topic.name.clone()).collect();
    let create = async |commands| topics::create(&request.shard, commands, Mode::Apply).await;
    let results = run_valid(
        &request.shard,
        missing.into_iter().map(|it| request.check_mutation_quota().map(|()| it)),
        create,
    )
    .await;
    request.charge_mutations(
        results.iter().flatten().map(|it| usize::try_from(it.partitions).unwrap_or(0)).sum(),
    );
    request.audit(names.iter().map(String::as_str), &results);
    let failed = names.iter().zip(&results).filter_map(|(name, result)| {
        // Ignore topics that another member created first.
        let api_error = result.as_ref().err()?;
        let is_there = api_error.code == ErrorCode::TopicAlreadyExists;
        (!is_there).then(|| format!("{name} ({})", api_error.message))
    });
    let failed: Vec<String> = failed.take(FAILED_MAX).collect();
    (!failed.is_empty()).then(|| format!("Creation failed: {}.", failed.join(", ")))
}

fn build_response(outcome: &StreamsHeartbeatResult) -> StreamsGroupHeartbeatResponse<'_> {
    let tasks = outcome.tasks.as_ref();
    let statuses = outcome.statuses.iter();
    let statuses = statuses
        .map(|it| StreamsStatus { status_code: it.code as i8, status_detail: &it.detail })
        .collect();
    let endpoints = outcome.endpoints.as_ref().map(|all| {
        let one = all.iter().map(|it| EndpointToPartitions {
            user_endpoint: StreamsEndpoint { host: &it.address.0, port: it.address.1 },
            active_partitions: it.active.iter().map(endpoint_partitions).collect(),
            standby_partitions: it.standby.iter().map(endpoint_partitions).collect(),
        });
        one.collect()
    });
    StreamsGroupHeartbeatResponse {
        error_code: outcome.code,
        error_message: outcome.message,
        member_id: &outcome.member_id,
        member_epoch: outcome.epoch,
        heartbeat_interval_ms: i32::try_from(outcome.interval.as_millis()).unwrap_or(i32::MAX),
        status: Some(statuses),
        active_tasks: tasks.map(|tasks| to_ids(&tasks.active)),
        standby_tasks: tasks.map(|tasks| to_ids(&tasks.standby)),
        warmup_tasks: tasks.map(|tasks| to_ids(&tasks.warmup)),
        endpoint_information_epoch: outcome.endpoints_epoch,
        partitions_by_user_endpoint: endpoints,
        ..StreamsGroupHeartbeatResponse::default()
    }
}

fn endpoint_partitions((topic, partitions): &(Arc<str>, Vec<i32>)) -> EndpointPartitions<'_> {
    EndpointPartitions { topic, partitions: partitions.clone() }
}
