//! RestoreTieredTopic (key 10110), version 0: creates a topic of a lost cluster with the segments
//! that are in the object store.

use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::{Command, CommandError, Reply};
use protocol::ErrorCode;
use protocol::kafka::restore_tiered_topic::{
    RestoreTieredTopicRequest, RestoreTieredTopicResponse,
};

use super::{Request, RequestError};
use crate::controller_client::decide::{decide, unexpected};
use crate::controller_client::tiering::check_config;
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Needs `ALTER` on the cluster, because the request can attach any object of the store to a topic.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<RestoreTieredTopicRequest<'_>>()?;
    let result = Box::pin(restore(request, authorizer, body.command)).await;
    let error = result.as_ref().err();
    request.encode_response(&RestoreTieredTopicResponse {
        throttle_time_ms: 0,
        error_code: error.map_or(ErrorCode::None, |it| it.code),
        error_message: error.map(|it| &*it.message),
    })
}

async fn restore(
    request: &Request,
    authorizer: &Authorizer,
    command: &[u8],
) -> Result<(), CommandError> {
    authorizer.check(Operation::Alter, ResourceType::Cluster, CLUSTER)?;
    let invalid = |message: &str| Err(CommandError::new(ErrorCode::InvalidRequest, message));
    let Ok(Command::RestoreTieredTopic(topic)) = Command::decode(command) else {
        return invalid("The request does not hold a topic to restore.");
    };
    let name = topic.name.clone();
    if metadata::topic_name::check(&name).is_err()
        || metadata::topic_name::collide(&name, metadata::topic_name::AUDIT)
    {
        return invalid("A topic of this name cannot be restored.");
    }
    let shard = &request.shard;
    topic.configs.iter().try_for_each(|(key, value)| check_config(shard, key, Some(value)))?;
    let result = match decide(shard, Command::RestoreTieredTopic(topic)).await {
        Ok(Reply::Tiered(result)) => result,
        Ok(_) => Err(unexpected()),
        Err(error) => Err(error),
    };
    request.audit(std::iter::once(name.as_str()), [&result]);
    result
}
