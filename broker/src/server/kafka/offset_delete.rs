//! OffsetDelete (key 47), version 0: deletes a group's committed offsets for some partitions
//! (KIP-496).

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
};

use super::{Broken, Request};
use crate::coordinators::groups;
use crate::partitions::answer::Answer;
use crate::partitions::scatter;
use crate::server::account::Account;
use crate::server::rights::Rights;

/// Deletes the offsets of topics that no member is subscribed to.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<OffsetDeleteRequest<'_>>()?;
    let (error_code, topics) = match delete(request, rights, &body).await {
        Ok(topics) => (ErrorCode::None, topics),
        Err(code) => (code, Vec::new()),
    };
    let codes = topics.iter().flat_map(|it| it.partitions.iter().map(|one| one.error_code));
    let failed = std::iter::once(error_code).filter(|code| code.is_error());
    request.note_codes(codes.chain(failed).map(|code| (body.group_id, code)));
    let throttle_time_ms = request.held_back(Account::held_back);
    request.answer(&OffsetDeleteResponse { error_code, throttle_time_ms, topics })
}

/// Deletes the offsets and returns the result of each partition.
async fn delete<'a>(
    request: &Request,
    rights: &Rights,
    body: &OffsetDeleteRequest<'a>,
) -> Result<Vec<OffsetDeleteResponseTopic<'a>>, ErrorCode> {
    if !rights.may(Operation::Delete, ResourceType::Group, body.group_id) {
        return Err(ErrorCode::GroupAuthorizationFailed);
    }
    let image = request.shard.view.image();
    let names = body.topics.iter().map(|topic| topic.name);
    let refused = rights.refused(Operation::Read, &image, names);
    let wanted = body.topics.iter().filter(|topic| !refused.contains(topic.name)).map(|topic| {
        let indexes = topic.partitions.iter().map(|partition| partition.partition_index);
        (topic.name.to_owned(), indexes.collect())
    });
    let codes = groups::delete_offsets(&request.shard, body.group_id, wanted.collect()).await?;
    let mut codes = codes.into_iter();
    let topics = body.topics.iter().map(|topic| {
        let code = match refused.contains(topic.name) {
            true => ErrorCode::TopicAuthorizationFailed,
            false => codes.next().unwrap_or(ErrorCode::UnknownServerError),
        };
        (topic, code)
    });
    let topics = topics.map(|(topic, code)| OffsetDeleteResponseTopic {
        name: topic.name,
        partitions: topic
            .partitions
            .iter()
            .map(|partition| {
                let partition_index = partition.partition_index;
                let known = scatter::find(&image, topic.name, partition_index).is_some();
                let is_told = known || refused.contains(topic.name);
                let error_code = if is_told { code } else { ErrorCode::UnknownTopicOrPartition };
                OffsetDeleteResponsePartition { partition_index, error_code }
            })
            .collect(),
    });
    Ok(topics.collect())
}
