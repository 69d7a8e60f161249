//! DeleteShareGroupOffsets (key 92), version 0: deletes an empty share group's offsets for some
//! topics.

use std::collections::BTreeMap;

use metadata::acl::{Operation, ResourceType};
use protocol::kafka::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse, DeletedShareTopic,
};
use protocol::{ErrorCode, TopicId, TopicPartition};

use super::{Request, RequestError};
use crate::coordinators::{groups, shares};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Deletes the group's state for each topic.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DeleteShareGroupOffsetsRequest<'_>>()?;
    let (shard, group) = (&request.shard, body.group_id);
    let image = shard.view.image();
    let known = match authorizer.authorize(Operation::Delete, ResourceType::Group, group) {
        true => groups::ShareGroupLock::acquire(shard, group).await,
        false => Err(ErrorCode::GroupAuthorizationFailed),
    };
    let names = body.topics.iter().map(|topic| topic.topic_name);
    let rejected = authorizer.unauthorized_topics(Operation::Read, &image, names).await;
    let (lock, partitions) = match known {
        Ok(known) => known,
        Err(error_code) => {
            request.audit_codes(std::iter::once((group, error_code)));
            return request.encode_response(&DeleteShareGroupOffsetsResponse {
                error_code,
                ..DeleteShareGroupOffsetsResponse::default()
            });
        }
    };
    let mut by_topic: BTreeMap<TopicId, Vec<TopicPartition>> = BTreeMap::new();
    for id in partitions {
        by_topic.entry(id.topic).or_default().push(id);
    }
    let mut responses = Vec::with_capacity(body.topics.len());
    let mut results: BTreeMap<&str, Result<(), ErrorCode>> = BTreeMap::new();
    for topic in &body.topics {
        shard.world.yield_after(responses.len()).await;
        let topic_id = image.topic_id(topic.topic_name);
        let read = topic_id.and_then(|id| by_topic.get(&id)).map_or(&[][..], Vec::as_slice);
        let deleted = match topic_id {
            _ if let Some(earlier) = results.get(topic.topic_name) => *earlier,
            _ if rejected.contains(topic.topic_name) => Err(ErrorCode::TopicAuthorizationFailed),
            None => Err(ErrorCode::UnknownTopicOrPartition),
            Some(_) if read.is_empty() => Ok(()),
            Some(id) => match shares::delete_state(shard, (group, &lock), read).await {
                Ok(()) => {
                    groups::update_initialized_topics(shard, (group, Some(&lock)), vec![(id, None)])
                        .await
                }
                Err(code) => Err(code),
            },
        };
        results.insert(topic.topic_name, deleted);
        responses.push(DeletedShareTopic {
            topic_name: topic.topic_name,
            topic_id: topic_id.unwrap_or_default(),
            error_code: deleted.err().unwrap_or(ErrorCode::None),
            ..DeletedShareTopic::default()
        });
    }
    request.audit_codes(responses.iter().map(|it| (group, it.error_code)));
    request.encode_response(&DeleteShareGroupOffsetsResponse {
        responses,
        ..DeleteShareGroupOffsetsResponse::default()
    })
}
