//! OffsetDelete (key 47), version 0: deletes a group's committed offsets for some partitions
//! (KIP-496).

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
};

use super::{Request, RequestError};
use crate::coordinators::groups;
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;
use crate::server::client_quotas::ClientQuotas;

/// Deletes the offsets of topics that no member is subscribed to.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<OffsetDeleteRequest<'_>>()?;
    let (error_code, topics) = match delete(request, authorizer, &body).await {
        Ok(topics) => (ErrorCode::None, topics),
        Err(code) => (code, Vec::new()),
    };
    let codes = topics.iter().flat_map(|it| it.partitions.iter().map(|one| one.error_code));
    let failed = std::iter::once(error_code).filter(|code| code.is_error());
    request.audit_codes(codes.chain(failed).map(|code| (body.group_id, code)));
    let throttle_time_ms = request.throttle_time_ms(ClientQuotas::throttle_time);
    request.encode_response(&OffsetDeleteResponse { error_code, throttle_time_ms, topics })
}

/// Deletes the offsets and returns the result of each partition.
async fn delete<'a>(
    request: &Request,
    authorizer: &Authorizer,
    body: &OffsetDeleteRequest<'a>,
) -> Result<Vec<OffsetDeleteResponseTopic<'a>>, ErrorCode> {
    if !authorizer.authorize(Operation::Delete, ResourceType::Group, body.group_id) {
        return Err(ErrorCode::GroupAuthorizationFailed);
    }
    let image = request.shard.view.image();
    let names = body.topics.iter().map(|topic| topic.name);
    let rejected = authorizer.unauthorized_topics(Operation::Read, &image, names).await;
    let authorized =
        body.topics.iter().filter(|topic| !rejected.contains(topic.name)).map(|topic| {
            let indexes = topic.partitions.iter().map(|partition| partition.partition_index);
            (topic.name.to_owned(), indexes.collect())
        });
    let authorized = request.shard.world.collect(authorized).await;
    let codes = groups::delete_offsets(&request.shard, body.group_id, authorized).await?;
    let mut codes = codes.into_iter();
    let topics = body.topics.iter().map(|topic| {
        let (known, is_denied) = (image.topic_by_name(topic.name), rejected.contains(topic.name));
        let code = match is_denied {
            true => ErrorCode::TopicAuthorizationFailed,
            false => codes.next().unwrap_or(ErrorCode::UnknownServerError),
        };
        let partitions = topic.partitions.iter().map(|partition| {
            let partition_index = partition.partition_index;
            let keeps_code = is_denied || scatter::find_in(known, partition_index).is_some();
            let error_code = if keeps_code { code } else { ErrorCode::UnknownTopicOrPartition };
            OffsetDeleteResponsePartition { partition_index, error_code }
        });
        OffsetDeleteResponseTopic { name: topic.name, partitions: partitions.collect() }
    });
    Ok(request.shard.world.collect(topics).await)
}
