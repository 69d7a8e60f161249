//! OffsetFetch (key 9), versions 1 to 10: returns a group's committed offsets.
//!
//! Version 2 adds fetching all topics and a group-level error; version 7 adds `require_stable`,
//! which fails offsets that an open transaction may change (KIP-447); version 8 adds multiple
//! groups; version 10 identifies topics by id. Only durable offsets are returned.

use std::collections::{BTreeMap, BTreeSet};

use metadata::acl::{Operation, ResourceType};
use protocol::kafka::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchResponse, OffsetFetchResponseGroup,
    OffsetFetchResponsePartition, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use protocol::{ErrorCode, TopicId};

use super::list_response::ListResponse;
use super::{Request, RequestError};
use crate::coordinators::groups::{self, FetchOffsets, FetchedOffset, FetchedOffsets};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Returns the committed offsets.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<OffsetFetchRequest<'_>>()?;
    if request.version.number >= 8 {
        fetch_multiple_groups(request, authorizer, &body).await
    } else {
        fetch_single_group(request, authorizer, &body).await
    }
}

async fn fetch_single_group(
    request: &Request,
    authorizer: &Authorizer,
    body: &OffsetFetchRequest<'_>,
) -> Result<EncodedResponse, RequestError> {
    let requested = body.topics.as_ref().map(|topics| {
        topics
            .iter()
            .map(|topic| (topic.name.to_owned(), topic.partition_indexes.clone()))
            .collect()
    });
    let (group, require_stable) = (body.group_id.to_owned(), body.require_stable);
    let fetch = FetchOffsets { group, topics: requested, member: None, require_stable };
    request.yield_if_large().await;
    let fetched = fetch_allowed(request, authorizer, fetch).await;
    let code = fetched.as_ref().err().copied().unwrap_or(ErrorCode::None);
    let found = match fetched {
        Ok(found) => found,
        // Version 1 has no group-level error field.
        Err(_code) if request.version.number < 2 => without_offsets(body),
        Err(_code) => Vec::new(),
    };
    let topics = found.iter().map(|(name, partitions)| OffsetFetchResponseTopic {
        name,
        partitions: partitions.iter().map(|one| partition(one, code)).collect(),
    });
    let topics = request.shard.world.collect(topics).await;
    request.yield_if_large().await;
    request.encode_response(&OffsetFetchResponse {
        topics,
        error_code: code,
        ..OffsetFetchResponse::default()
    })
}

/// Fetches a group's offsets for the topics that the client may describe. A request for all topics
/// silently omits the others.
async fn fetch_allowed(
    request: &Request,
    authorizer: &Authorizer,
    mut fetch: FetchOffsets,
) -> Result<FetchedOffsets, ErrorCode> {
    if !authorizer.authorize(Operation::Describe, ResourceType::Group, &fetch.group) {
        return Err(ErrorCode::GroupAuthorizationFailed);
    }
    let image = request.shard.view.image();
    // Remove duplicate partitions, because each offset may have kilobytes of metadata.
    let mut seen: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
    let world = &request.shard.world;
    for (count, (name, indexes)) in fetch.topics.iter_mut().flatten().enumerate() {
        world.yield_after(count).await;
        let seen = seen.entry(name).or_default();
        for (count, index) in std::mem::take(indexes).into_iter().enumerate() {
            if seen.insert(index) {
                indexes.push(index);
            }
            world.yield_after(count).await;
        }
    }
    let mut rejected = FetchedOffsets::new();
    if let Some(topics) = &mut fetch.topics
        && authorizer.is_enabled()
    {
        for (count, (name, indexes)) in std::mem::take(topics).into_iter().enumerate() {
            let known = image.topic_by_name(&name);
            if authorizer.authorize_topic_name(Operation::Describe, &name, known) {
                topics.push((name, indexes));
            } else {
                let codes =
                    indexes.iter().map(|it| (*it, Err(ErrorCode::TopicAuthorizationFailed)));
                rejected.push((name, codes.collect()));
            }
            world.yield_after(count).await;
        }
    }
    let wants_all = fetch.topics.is_none();
    let mut found = groups::fetch(&request.shard, fetch).await?;
    // A small request can have a large result, which is encoded in another step.
    world.yield_if_needed().await;
    if wants_all && authorizer.is_enabled() {
        for (count, topic) in std::mem::take(&mut found).into_iter().enumerate() {
            if authorizer.is_allowed(Operation::Describe, ResourceType::Topic, &topic.0) {
                found.push(topic);
            }
            world.yield_after(count).await;
        }
    }
    found.extend(rejected);
    Ok(found)
}

/// Returns the requested partitions without offsets.
fn without_offsets(body: &OffsetFetchRequest<'_>) -> FetchedOffsets {
    let topics = body.topics.iter().flatten();
    let none = |indexes: &[i32]| indexes.iter().map(|index| (*index, Ok(None))).collect();
    topics.map(|topic| (topic.name.to_owned(), none(&topic.partition_indexes))).collect()
}

/// The result for one group: offsets by topic name and id, and an error code.
struct GroupOffsets {
    topics: Vec<(String, TopicId, Vec<FetchedOffset>)>,
    /// Unknown topic ids, with their requested partitions.
    unknown: Vec<(TopicId, Vec<i32>)>,
    code: ErrorCode,
}

impl GroupOffsets {
    const fn error(code: ErrorCode) -> Self {
        Self { topics: Vec::new(), unknown: Vec::new(), code }
    }
}

async fn fetch_multiple_groups(
    request: &Request,
    authorizer: &Authorizer,
    body: &OffsetFetchRequest<'_>,
) -> Result<EncodedResponse, RequestError> {
    let mut response = ListResponse::new::<OffsetFetchResponse<'_>>(request, body.groups.len())?;
    let mut seen = BTreeSet::new();
    for group in &body.groups {
        let results = match seen.insert(group.group_id) {
            true => fetch_group(request, authorizer, group, body.require_stable).await,
            false => GroupOffsets::error(ErrorCode::InvalidRequest),
        };
        let known = results.topics.iter().map(|(name, id, partitions)| OffsetFetchResponseTopics {
            name,
            topic_id: *id,
            partitions: partitions.iter().map(|one| partition(one, ErrorCode::None)).collect(),
        });
        let unknown = results.unknown.iter().map(|(id, indexes)| OffsetFetchResponseTopics {
            name: "",
            topic_id: *id,
            partitions: indexes
                .iter()
                .map(|index| none(*index, ErrorCode::UnknownTopicId))
                .collect(),
        });
        let topics = request.shard.world.collect(known.chain(unknown)).await;
        let (group_id, error_code) = (group.group_id, results.code);
        response.push(&OffsetFetchResponseGroup { group_id, topics, error_code }).await?;
    }
    Ok(response.finish())
}

async fn fetch_group(
    request: &Request,
    authorizer: &Authorizer,
    group: &OffsetFetchRequestGroup<'_>,
    require_stable: bool,
) -> GroupOffsets {
    let image = request.shard.view.image();
    let by_id = request.version.number >= 10;
    let mut unknown = Vec::new();
    let requested = group.topics.as_ref().map(|topics| {
        let mut named = Vec::with_capacity(topics.len());
        for topic in topics {
            let indexes = topic.partition_indexes.clone();
            if !by_id {
                named.push((topic.name.to_owned(), indexes));
            } else if let Some(known) = image.topic(topic.topic_id) {
                named.push((known.name.as_ref().to_owned(), indexes));
            } else {
                unknown.push((topic.topic_id, indexes));
            }
        }
        named
    });
    let member = (group.member_id.map(str::to_owned), group.member_epoch);
    let member = (request.version.number >= 9).then_some(member);
    let fetch = FetchOffsets {
        group: group.group_id.to_owned(),
        topics: requested,
        member,
        require_stable,
    };
    match fetch_allowed(request, authorizer, fetch).await {
        Err(code) => GroupOffsets::error(code),
        Ok(found) => {
            let id = |name: &str| image.topic_id(name);
            let topics = found.into_iter().filter_map(|(name, partitions)| {
                // A deleted topic has no id, so it is omitted from a response by id.
                let id = if by_id { id(&name)? } else { TopicId::ZERO };
                Some((name, id, partitions))
            });
            let topics = request.shard.world.collect(topics).await;
            GroupOffsets { topics, unknown, code: ErrorCode::None }
        }
    }
}

fn partition(
    (index, committed): &FetchedOffset,
    error_code: ErrorCode,
) -> OffsetFetchResponsePartition<'_> {
    match committed {
        Ok(Some(committed)) => OffsetFetchResponsePartition {
            partition_index: *index,
            committed_offset: committed.offset,
            committed_leader_epoch: committed.leader_epoch,
            metadata: Some(&committed.metadata),
            error_code,
        },
        Ok(None) => none(*index, error_code),
        Err(code) => none(*index, *code),
    }
}

fn none(partition_index: i32, error_code: ErrorCode) -> OffsetFetchResponsePartition<'static> {
    OffsetFetchResponsePartition {
        partition_index,
        committed_offset: -1,
        committed_leader_epoch: -1,
        metadata: Some(""),
        error_code,
    }
}
