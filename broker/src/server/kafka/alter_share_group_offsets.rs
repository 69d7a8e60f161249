//! AlterShareGroupOffsets (key 91), version 0: resets the start offsets of an empty share group. A
//! group that does not exist is created, so that it starts at the given offsets.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, AlteredSharePartition,
    AlteredShareTopic,
};

use super::{Request, RequestError};
use crate::coordinators::{groups, shares};
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;

/// Sets the start offset of each partition.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<AlterShareGroupOffsetsRequest<'_>>()?;
    let (shard, group) = (&request.shard, body.group_id);
    let image = shard.view.image();
    let names = body.topics.iter().map(|topic| topic.topic_name);
    let rejected = authorizer.unauthorized_topics(Operation::Read, &image, names).await;
    let noted = body.topics.iter().filter(|it| !rejected.contains(it.topic_name));
    let noted = noted.filter_map(|topic| {
        let known = image.topic_by_name(topic.topic_name)?;
        let valid = topic.partitions.iter().filter(|it| it.start_offset >= 0);
        let valid = valid.filter_map(|it| usize::try_from(it.partition_index).ok());
        let valid: BTreeSet<usize> = valid.filter(|it| *it < known.partitions.len()).collect();
        valid.first()?;
        // As in Kafka, partitions that the request leaves out start at 0, like added ones.
        let partitions = u32::try_from((0..).take_while(|it| valid.contains(it)).count()).ok()?;
        Some((known.id, Some((topic.topic_name.to_owned(), partitions))))
    });
    let noted = shard.world.collect(noted).await;
    let lock = groups::ShareGroupLock::default();
    let allowed = match authorizer.authorize(Operation::Read, ResourceType::Group, group) {
        true if group.is_empty() => Err(ErrorCode::InvalidGroupId),
        true => groups::update_initialized_topics(shard, (group, Some(&lock)), noted).await,
        false => Err(ErrorCode::GroupAuthorizationFailed),
    };
    if let Err(error_code) = allowed {
        request.audit_codes(std::iter::once((group, error_code)));
        return request.encode_response(&AlterShareGroupOffsetsResponse {
            error_code,
            ..AlterShareGroupOffsetsResponse::default()
        });
    }
    let validate = |name: &str, index, start| match scatter::find(&image, name, index) {
        _ if rejected.contains(name) => Err(ErrorCode::TopicAuthorizationFailed),
        None => Err(ErrorCode::UnknownTopicOrPartition),
        Some(_) if start < 0 => Err(ErrorCode::InvalidRequest),
        Some(id) => Ok((id, start)),
    };
    let entries = body.topics.iter().flat_map(|topic| {
        let requested = topic.partitions.iter();
        requested.map(|it| validate(topic.topic_name, it.partition_index, it.start_offset))
    });
    let entries = shard.world.collect(entries).await;
    // If the request names a partition twice, keep only the last offset. Two concurrent resets of
    // one partition could finish in either order.
    let mut starts = BTreeMap::new();
    for (count, (id, start)) in entries.iter().flatten().enumerate() {
        starts.insert(*id, *start);
        shard.world.yield_after(count).await;
    }
    let resets = stream::iter(starts)
        .map(async |(id, start)| (id, shares::set_start(shard, (group, &lock), id, start).await));
    let outcomes: BTreeMap<_, _> = resets.buffered(shares::ADMIN_CONCURRENCY).collect().await;
    let mut results = entries.into_iter().map(|entry| entry.and_then(|(id, _)| outcomes[&id]));
    let mut responses = Vec::with_capacity(body.topics.len());
    for topic in &body.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for (requested, set) in topic.partitions.iter().zip(&mut results) {
            partitions.push(AlteredSharePartition {
                partition_index: requested.partition_index,
                error_code: set.err().unwrap_or(ErrorCode::None),
                ..AlteredSharePartition::default()
            });
            shard.world.yield_after(partitions.len()).await;
        }
        let topic_id = image.topic_id(topic.topic_name).unwrap_or_default();
        responses.push(AlteredShareTopic { topic_name: topic.topic_name, topic_id, partitions });
        shard.world.yield_after(responses.len()).await;
    }
    let codes = responses.iter().flat_map(|it| it.partitions.iter().map(|one| one.error_code));
    request.audit_codes(codes.map(|code| (group, code)));
    request.encode_response(&AlterShareGroupOffsetsResponse {
        responses,
        ..AlterShareGroupOffsetsResponse::default()
    })
}
