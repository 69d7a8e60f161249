//! DescribeShareGroupOffsets (key 90), versions 0 and 1: the start offsets of share groups.
//!
//! Version 1 adds the lag. A Corelog-specific tagged field adds the in-flight records, which only
//! the partition's leader tracks.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use futures_util::{StreamExt, stream};
use metadata::Image;
use metadata::acl::{Operation, ResourceType};
use protocol::kafka::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, ShareOffsetsGroup,
    ShareOffsetsGroupResponse, ShareOffsetsPartition as Partition, ShareOffsetsTopic,
    ShareOffsetsTopicResponse,
};
use protocol::reader::Limits;
use protocol::{BrokerId, ErrorCode, PartitionIndex, TopicId, TopicPartition};

use super::{Request, RequestError, list_offsets, offset_for_leader_epoch};
use crate::coordinators::groups;
use crate::coordinators::shares::{self, InFlightStats, ShareSnapshot};
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;
use crate::shard::Shard;

/// A share group's start offset and lag in one partition.
#[derive(Debug, Clone, Copy)]
struct Progress {
    start: i64,
    lag: i64,
    leader_epoch: i32,
}

/// Describes the offsets of each group.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DescribeShareGroupOffsetsRequest<'_>>()?;
    let image = request.shard.view.image();
    let mut groups = Vec::with_capacity(body.groups.len());
    let (mut seen, mut partitions) = (BTreeSet::new(), 0);
    for group in body.groups.iter().filter(|group| seen.insert(group.group_id)) {
        let described = match partitions < Limits::REQUEST.partitions as usize {
            true => describe(&request.shard, authorizer, &image, group).await,
            // Clients repeat the request for the groups that have this error.
            false => ShareOffsetsGroupResponse {
                group_id: group.group_id,
                error_code: ErrorCode::CoordinatorLoadInProgress,
                ..ShareOffsetsGroupResponse::default()
            },
        };
        partitions += described.topics.iter().map(|it| it.partitions.len()).sum::<usize>();
        groups.push(described);
        request.shard.world.yield_if_needed().await;
    }
    if body.with_work {
        for group in &mut groups {
            add_in_flight(&request.shard, &image, group).await;
        }
    }
    request.encode_response(&DescribeShareGroupOffsetsResponse {
        groups,
        ..DescribeShareGroupOffsetsResponse::default()
    })
}

async fn describe<'a>(
    shard: &Rc<Shard>,
    authorizer: &Authorizer,
    image: &'a Image,
    requested: &ShareOffsetsGroup<'a>,
) -> ShareOffsetsGroupResponse<'a> {
    let group_id = requested.group_id;
    let known = match authorizer.authorize(Operation::Describe, ResourceType::Group, group_id) {
        true => groups::describe_share(shard, group_id).await,
        false => Err(ErrorCode::GroupAuthorizationFailed),
    };
    let (known, added) = match known {
        Ok(known) => (known.partitions, known.added),
        // As in Kafka, an unknown group is reported as having no offsets.
        Err(ErrorCode::GroupIdNotFound) => (Vec::new(), Vec::new()),
        Err(error_code) => {
            return ShareOffsetsGroupResponse {
                group_id,
                error_code,
                ..ShareOffsetsGroupResponse::default()
            };
        }
    };
    let mut indexes_by_topic: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    match &requested.topics {
        Some(topics) => {
            for topic in topics {
                indexes_by_topic.entry(topic.topic_name).or_default().extend(&topic.partitions);
            }
        }
        None => {
            for (count, id) in known.into_iter().enumerate() {
                shard.world.yield_after(count).await;
                if let Some(topic) = image.topic(id.topic)
                    && authorizer.is_allowed(Operation::Describe, ResourceType::Topic, &topic.name)
                {
                    indexes_by_topic.entry(&topic.name).or_default().push(id.index.get());
                }
            }
        }
    }
    let rejected = authorizer
        .unauthorized_topics(Operation::Describe, image, indexes_by_topic.keys().copied())
        .await;
    let read = async |name: &str, index| match scatter::find(image, name, index) {
        _ if rejected.contains(name) => Err(ErrorCode::TopicAuthorizationFailed),
        Some(id) => progress(shard, image, group_id, id, added.binary_search(&id).is_ok()).await,
        None => Err(ErrorCode::UnknownTopicOrPartition),
    };
    let reads = indexes_by_topic
        .iter()
        .flat_map(|(name, indexes)| indexes.iter().map(|it| read(name, *it)));
    let mut results = Vec::new();
    let mut reads = stream::iter(reads).buffered(shares::ADMIN_CONCURRENCY);
    while let Some(result) = reads.next().await {
        results.push(result);
        shard.world.yield_after(results.len()).await;
    }
    drop(reads);
    let mut results = results.into_iter();
    let mut topics = Vec::with_capacity(indexes_by_topic.len());
    for (topic_name, indexes) in indexes_by_topic {
        let mut partitions = Vec::with_capacity(indexes.len());
        for (partition_index, progress) in indexes.into_iter().zip(&mut results) {
            partitions.push(match progress {
                Ok(Progress { start, lag, leader_epoch }) => Partition {
                    partition_index,
                    start_offset: start,
                    leader_epoch,
                    lag,
                    ..Partition::default()
                },
                Err(error_code) => Partition {
                    partition_index,
                    start_offset: -1,
                    error_code,
                    ..Partition::default()
                },
            });
        }
        let topic_id = image.topic_id(topic_name).unwrap_or_default();
        topics.push(ShareOffsetsTopicResponse { topic_name, topic_id, partitions });
        shard.world.yield_after(topics.len()).await;
    }
    ShareOffsetsGroupResponse { group_id, topics, ..ShareOffsetsGroupResponse::default() }
}

async fn progress(
    shard: &Rc<Shard>,
    image: &Image,
    group: &str,
    id: TopicPartition,
    is_added: bool,
) -> Result<Progress, ErrorCode> {
    let leader_epoch = image.partition(id.topic, id.index).map_or(0, |it| it.leader_epoch.get());
    // An added partition has a lag before any member has initialized it.
    let initial = is_added.then(|| ShareSnapshot { start: 0, batches: Vec::new() });
    let epoch_end = async |epoch| offset_for_leader_epoch::from_leader(shard, id, epoch).await;
    let Some(state) = shares::read_verified(shard, group, id, epoch_end).await?.or(initial) else {
        // The group has never consumed this partition.
        return Ok(Progress { start: -1, lag: -1, leader_epoch });
    };
    let end = list_offsets::offset_from_leader(shard, id, list_offsets::LATEST, false).await?;
    let lag = (end - state.start - state.finished()).max(0);
    Ok(Progress { start: state.start, lag, leader_epoch })
}

/// Adds the in-flight record counts from the partition leaders. Counts that are unavailable are
/// omitted.
async fn add_in_flight(
    shard: &Rc<Shard>,
    image: &Image,
    group: &mut ShareOffsetsGroupResponse<'_>,
) {
    let mut leaders: BTreeMap<BrokerId, Vec<ShareOffsetsTopic<'_>>> = BTreeMap::new();
    for topic in &group.topics {
        for partition in topic.partitions.iter().filter(|it| !it.error_code.is_error()) {
            let index = PartitionIndex::new(partition.partition_index);
            let assignment = index.and_then(|index| image.partition(topic.topic_id, index));
            let Some(leader) = assignment.and_then(|assignment| assignment.leader) else {
                continue;
            };
            let topics = leaders.entry(leader).or_default();
            if topics.last().is_none_or(|last| last.topic_name != topic.topic_name) {
                let topic_name = topic.topic_name;
                topics.push(ShareOffsetsTopic { topic_name, partitions: Vec::new() });
            }
            if let Some(last) = topics.last_mut() {
                last.partitions.push(partition.partition_index);
            }
        }
    }
    for (leader, topics) in leaders {
        let groups = vec![ShareOffsetsGroup { group_id: group.group_id, topics: Some(topics) }];
        let request =
            DescribeShareGroupOffsetsRequest { groups, with_work: true, verify_state: false };
        let in_flight = if leader == shard.node.broker_id {
            in_flight_by_partition(&describe_in_flight(shard, &request).await)
        } else {
            let requested = shard.network.peers.send_request(shard, leader, &request, |response| {
                in_flight_by_partition(&response)
            });
            requested.await.unwrap_or_default()
        };
        for topic in &mut group.topics {
            for partition in &mut topic.partitions {
                if let Some(work) = in_flight.get(&(topic.topic_id, partition.partition_index)) {
                    partition.acquired = work.acquired;
                    partition.acquired_for_ms = work.acquired_for_ms;
                    partition.archiving = work.archiving;
                }
            }
        }
    }
}

/// Extracts each partition's in-flight counts from a response.
fn in_flight_by_partition(
    response: &DescribeShareGroupOffsetsResponse<'_>,
) -> BTreeMap<(TopicId, i32), InFlightStats> {
    let topics = response.groups.iter().flat_map(|group| &group.topics);
    let partitions = topics.flat_map(|topic| {
        topic.partitions.iter().filter(|it| !it.error_code.is_error()).map(|it| {
            let Partition { acquired, acquired_for_ms, archiving, .. } = *it;
            (
                (topic.topic_id, it.partition_index),
                InFlightStats { acquired, acquired_for_ms, archiving },
            )
        })
    });
    partitions.collect()
}

/// Serves the group coordinator's broker: returns only the in-flight counts, for the partitions
/// that this broker leads. With `verify_state`, checks their state instead.
pub(in crate::server) async fn describe_in_flight<'a>(
    shard: &Rc<Shard>,
    body: &DescribeShareGroupOffsetsRequest<'a>,
) -> DescribeShareGroupOffsetsResponse<'a> {
    let image = shard.view.image();
    let mut groups = Vec::with_capacity(body.groups.len());
    for group in &body.groups {
        let mut topics = Vec::new();
        for topic in group.topics.iter().flatten() {
            let reads = stream::iter(&topic.partitions).map(async |&partition_index| {
                let work = match scatter::find(&image, topic.topic_name, partition_index) {
                    Some(id) if body.verify_state => {
                        shares::verify_local_state(shard, group.group_id, id).await;
                        Ok(InFlightStats::default())
                    }
                    Some(id) => shares::in_flight_stats(shard, group.group_id, id).await,
                    None => Err(ErrorCode::UnknownTopicOrPartition),
                };
                let error_code = work.err().unwrap_or(ErrorCode::None);
                let InFlightStats { acquired, acquired_for_ms, archiving } =
                    work.unwrap_or_default();
                Partition {
                    partition_index,
                    error_code,
                    acquired,
                    acquired_for_ms,
                    archiving,
                    ..Partition::default()
                }
            });
            let partitions = reads.buffered(shares::ADMIN_CONCURRENCY).collect().await;
            let topic_id = image.topic_id(topic.topic_name).unwrap_or_default();
            let topic_name = topic.topic_name;
            topics.push(ShareOffsetsTopicResponse { topic_name, topic_id, partitions });
        }
        let group_id = group.group_id;
        groups.push(ShareOffsetsGroupResponse { group_id, topics, ..Default::default() });
    }
    DescribeShareGroupOffsetsResponse { groups, ..DescribeShareGroupOffsetsResponse::default() }
}
