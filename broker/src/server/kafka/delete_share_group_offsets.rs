//! DeleteShareGroupOffsets (key 92), version 0: deletes an empty share group's offsets for some
//! topics.

use metadata::acl::{Operation, ResourceType};
use protocol::kafka::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse, DeletedShareTopic,
};
use protocol::{ErrorCode, TopicPartition};

use super::{Broken, Request};
use crate::coordinators::{groups, shares};
use crate::partitions::answer::Answer;
use crate::server::rights::Rights;

/// Deletes the group's state for each topic.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<DeleteShareGroupOffsetsRequest<'_>>()?;
    let (shard, group) = (&request.shard, body.group_id);
    let image = shard.view.image();
    let known = match rights.may(Operation::Delete, ResourceType::Group, group) {
        true => groups::describe_share(shard, group).await,
        false => Err(ErrorCode::GroupAuthorizationFailed),
    };
    let names = body.topics.iter().map(|topic| topic.topic_name);
    let refused = rights.refused(Operation::Read, &image, names);
    let places = match known {
        Ok(known) if known.members.is_empty() => Ok(known.places),
        Ok(_) => Err(ErrorCode::NonEmptyGroup),
        Err(code) => Err(code),
    };
    let places = match places {
        Ok(places) => places,
        Err(error_code) => {
            request.note_codes(std::iter::once((group, error_code)));
            return request.answer(&DeleteShareGroupOffsetsResponse {
                error_code,
                ..DeleteShareGroupOffsetsResponse::default()
            });
        }
    };
    let mut responses = Vec::with_capacity(body.topics.len());
    for topic in &body.topics {
        let topic_id = image.topic_id(topic.topic_name);
        let read: Vec<TopicPartition> =
            places.iter().filter(|id| Some(id.topic) == topic_id).copied().collect();
        let forgotten = match topic_id {
            _ if refused.contains(topic.topic_name) => Err(ErrorCode::TopicAuthorizationFailed),
            None => Err(ErrorCode::UnknownTopicOrPartition),
            Some(_) if read.is_empty() => Ok(()),
            Some(id) => match shares::forget(shard, group, &read).await {
                Ok(()) => groups::note_topics(shard, group, vec![(id, None)]).await,
                Err(code) => Err(code),
            },
        };
        responses.push(DeletedShareTopic {
            topic_name: topic.topic_name,
            topic_id: topic_id.unwrap_or_default(),
            error_code: forgotten.err().unwrap_or(ErrorCode::None),
            ..DeletedShareTopic::default()
        });
    }
    request.note_codes(responses.iter().map(|it| (group, it.error_code)));
    request.answer(&DeleteShareGroupOffsetsResponse {
        responses,
        ..DeleteShareGroupOffsetsResponse::default()
    })
}
