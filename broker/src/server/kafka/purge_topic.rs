//! PurgeTopic (key 10102), version 0: removes the records of a deleted topic.

use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::{Command, CommandError};
use protocol::kafka::purge_topic::{PurgeTopicRequest, PurgeTopicResponse};
use protocol::{ErrorCode, TopicId};

use super::{Request, RequestError};
use crate::controller_client::decide::decide;
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Needs the permission to delete the topic.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<PurgeTopicRequest<'_>>()?;
    let purge = async {
        let id = find_deleted(request, authorizer, body.name, body.topic_id).await?;
        decide(&request.shard, Command::PurgeTopics(vec![id])).await?;
        if request.shard.view.image().topic(id).is_some() {
            let message = "The topic has been restored in the meantime.";
            return Err(CommandError::new(ErrorCode::UnknownTopicId, message));
        }
        Ok(id)
    };
    let result = purge.await;
    request.audit(std::iter::once(body.name), [&result]);
    let error = result.as_ref().err();
    request.encode_response(&PurgeTopicResponse {
        throttle_time_ms: 0,
        error_code: error.map_or(ErrorCode::None, |it| it.code),
        error_message: error.map(|it| &*it.message),
        topic_id: result.as_ref().copied().unwrap_or_default(),
    })
}

/// Checks that the caller may delete the topic `name`, and returns the id of the restorable topic
/// with that name. A zero `id` selects the most recently deleted one.
pub(super) async fn find_deleted(
    request: &Request,
    authorizer: &Authorizer,
    name: &str,
    id: TopicId,
) -> Result<TopicId, CommandError> {
    if !authorizer.is_allowed(Operation::Delete, ResourceType::Cluster, CLUSTER) {
        authorizer.check(Operation::Delete, ResourceType::Topic, name)?;
    }
    // The empty command returns once this broker has applied all deletions so far.
    decide(&request.shard, Command::Reassign(Vec::new())).await?;
    let image = request.shard.view.image();
    image.find_deleted_topic(name, id).map(|it| it.topic.id).ok_or_else(|| {
        let message = "No such deleted topic is kept. A deleted topic is purged after \
                       delete.topic.retention.ms, or earlier if its space is needed.";
        CommandError::new(ErrorCode::UnknownTopicOrPartition, message)
    })
}
