//! DeleteTopics (key 20), versions 0 to 6: deletes topics by name or, from version 6, by id.

use metadata::Image;
use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::{CommandError, DeleteTopic, Mode};
use protocol::kafka::delete_topics::{
    DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse,
};
use protocol::{ErrorCode, TopicId};

use super::{Request, RequestError};
use crate::controller_client::decide::image_with;
use crate::controller_client::topics;
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, denied_error};
use crate::server::client_quotas::mutations::{Enforcement, apply_within_quota};

/// Deletes the topics. Responds once they are removed from every shard.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DeleteTopicsRequest<'_>>()?;
    let version = request.version.number;
    let requested: Vec<(Option<&str>, TopicId)> = if version >= 6 {
        body.topics.iter().map(|topic| (topic.name, topic.topic_id)).collect()
    } else {
        body.topic_names.iter().map(|name| (Some(*name), TopicId::ZERO)).collect()
    };
    let is_unknown = |image: &Image, name: Option<&str>, id: TopicId| {
        name.is_none() && !id.is_zero() && image.topic(id).is_none()
    };
    let knows_all = |image: &Image| !requested.iter().any(|it| is_unknown(image, it.0, it.1));
    let image = image_with(&request.shard, knows_all).await;
    let has_cluster_permission =
        authorizer.is_allowed(Operation::Delete, ResourceType::Cluster, CLUSTER);
    let allowed = |name: Option<&str>, id| match (name, image.topic(id)) {
        _ if has_cluster_permission => true,
        (Some(name), _) => authorizer.authorize(Operation::Delete, ResourceType::Topic, name),
        (None, Some(topic)) => authorizer.authorize_topic(Operation::Delete, topic),
        // No topic has this id, and revealing that needs no permission.
        (None, None) => true,
    };
    let items = requested.iter().map(|&(name, id)| match allowed(name, id) {
        // The controller may know the id by now, and the client was not authorized for its topic.
        true if !has_cluster_permission && is_unknown(&image, name, id) => {
            let message = "This server does not host this topic ID.".to_owned();
            Err(CommandError { code: ErrorCode::UnknownTopicId, message })
        }
        true => Ok(DeleteTopic { name: name.map(str::to_owned), id }),
        false => Err(denied_error(ResourceType::Topic)),
    });
    let delete = async |commands| topics::delete(&request.shard, commands).await;
    let enforcement = Enforcement::for_version(request.version.number, 5);
    let (shard, client_quotas) = (&request.shard, request.client_quotas.as_deref());
    let results =
        apply_within_quota(shard, client_quotas, Mode::Apply, enforcement, items, delete).await;
    let name = |&(name, id): &(Option<&'_ str>, TopicId)| -> String {
        name.map_or_else(|| id.to_string(), str::to_owned)
    };
    let names: Vec<String> = shard.world.collect(requested.iter().map(name)).await;
    request.audit_many(names.iter().map(String::as_str), &results).await;
    let responses = requested.iter().zip(&results).map(|(&(name, id), result)| match result {
        Ok((id, name)) => DeletableTopicResult {
            name: Some(name),
            topic_id: *id,
            ..DeletableTopicResult::default()
        },
        Err(api_error) => DeletableTopicResult {
            name: if version >= 6 { name } else { Some(name.unwrap_or_default()) },
            topic_id: id,
            error_code: code(api_error.code, version),
            error_message: Some(&api_error.message),
        },
    });
    request.encode_response(&DeleteTopicsResponse {
        responses: responses.collect(),
        ..DeleteTopicsResponse::default()
    })
}

/// Maps `TOPIC_DELETION_DISABLED` to a code that clients before version 3 understand.
fn code(code: ErrorCode, version: i16) -> ErrorCode {
    match code {
        ErrorCode::TopicDeletionDisabled if version < 3 => ErrorCode::InvalidRequest,
        code => code,
    }
}
