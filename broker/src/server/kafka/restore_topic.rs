//! RestoreTopic (key 10101), version 0: undoes the deletion of a topic.

use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::{Command, CommandError, Reply};
use protocol::kafka::restore_topic::{RestoreTopicRequest, RestoreTopicResponse};
use protocol::{ErrorCode, TopicId};

use super::purge_topic::find_deleted;
use super::{Request, RequestError};
use crate::controller_client::decide::{decide, unexpected};
use crate::coordinators::transactions::marker_file;
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Needs the permissions to delete the topic and to create it. Responds once the topic is visible
/// on every shard.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<RestoreTopicRequest<'_>>()?;
    let result = restore(request, authorizer, &body).await;
    let names = std::iter::once(body.name).chain(body.new_name.filter(|it| *it != body.name));
    request.audit(names, [&result, &result]);
    let error = result.as_ref().err();
    request.encode_response(&RestoreTopicResponse {
        throttle_time_ms: 0,
        error_code: error.map_or(ErrorCode::None, |it| it.code),
        error_message: error.map(|it| &*it.message),
        topic_id: result.as_ref().copied().unwrap_or_default(),
    })
}

async fn restore(
    request: &Request,
    authorizer: &Authorizer,
    body: &RestoreTopicRequest<'_>,
) -> Result<TopicId, CommandError> {
    let name = body.new_name.unwrap_or(body.name);
    if !authorizer.is_allowed(Operation::Create, ResourceType::Cluster, CLUSTER) {
        authorizer.check(Operation::Create, ResourceType::Topic, name)?;
    }
    // ACLs follow the name, so a new name needs the permissions that copying the records needs.
    if name != body.name {
        authorizer.check(Operation::Read, ResourceType::Topic, body.name)?;
        authorizer.check(Operation::Write, ResourceType::Topic, name)?;
    }
    metadata::topic_name::check(name)
        .map_err(|why| CommandError::new(ErrorCode::InvalidTopicException, why.to_string()))?;
    let id = find_deleted(request, authorizer, body.name, body.topic_id).await?;
    let reply = decide(&request.shard, Command::RestoreTopic(id, name.to_owned())).await?;
    // A quorum recovery needs the new name. A failed write is retried in the background.
    marker_file::save(&request.shard).await;
    match reply {
        Reply::RestoredTopic(result) => result.map(|()| id),
        _ => Err(unexpected()),
    }
}
