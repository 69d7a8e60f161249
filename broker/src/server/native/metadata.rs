//! Native Metadata: the cluster, its brokers, and topics by name or id, or all topics in pages.

use std::collections::BTreeSet;
use std::ops::Bound;

use metadata::acl::Operation;
use metadata::{Image, Topic, topic_name};
use protocol::native::TABLES_MAX;
use protocol::native::metadata::TopicRef;
use protocol::native::metadata::{self as wire, MetadataRequestView};
use protocol::{BrokerId, ErrorCode, TopicId, TopicPartition};
use runtime::World;

use super::handshake::lane;
use super::{NativeError, Request};
use crate::controller_client::topics::{AutoCreateErrors, missing_code};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, create_allowed};
use crate::server::endpoints::live;
use crate::shard::view::View;

/// Maximum number of topics in one page.
const PAGE_TOPICS_MAX: usize = 2_000;
/// Maximum size of one page, as estimated by [`bytes_of`].
const PAGE_BYTES_MAX: usize = 1 << 20;

/// One topic of the response.
#[derive(Clone, Copy)]
enum Listed<'a> {
    Known(&'a Topic),
    /// The error code, and the name or id that was requested.
    Missing(ErrorCode, TopicRef<'a>),
}

/// Describes the brokers and the requested topics.
pub(super) async fn handle(request: &Request<'_>) -> Result<EncodedResponse, NativeError> {
    let shard = request.shard;
    let body = MetadataRequestView::read(&request.frame)?;
    let before = shard.view.image();
    // The response has one FlatBuffers table for itself and one per broker and topic.
    if !body.all() && 1 + before.brokers().count() + body.topics().len() > TABLES_MAX {
        return Err(NativeError::rejected(
            ErrorCode::InvalidRequest,
            "too many topics for one response",
        ));
    }
    drop(before);
    let mut failed = AutoCreateErrors::new();
    if body.create() && !body.all() {
        let names: BTreeSet<&str> = body
            .topics()
            .filter_map(|topic| match topic {
                TopicRef::Name(name) => Some(name),
                TopicRef::Id(_) => None,
            })
            .collect();
        let image = shard.view.image();
        let missing = names.into_iter().filter(|name| image.topic_id(name).is_none()).collect();
        // An update copies the image if a task still holds it.
        drop(image);
        failed =
            create_allowed(shard, &request.authorizer, request.client_quotas.as_deref(), missing)
                .await;
    }
    let image = shard.view.image();
    let (listed, next_after) = if body.all() {
        page(&shard.world, &image, &request.authorizer, body.after(), body.partitions()).await
    } else {
        let found = body.topics().map(|topic| find(&image, &request.authorizer, topic, &failed));
        (shard.world.collect(found).await, None)
    };
    let mut seen_ids = BTreeSet::new();
    let mut repeated = 0;
    for one in &listed {
        if let Listed::Known(topic) = one
            && !seen_ids.insert(topic.id)
        {
            repeated += bytes_of(topic, body.partitions());
        }
        if repeated > PAGE_BYTES_MAX {
            return Err(NativeError::rejected(ErrorCode::InvalidRequest, "name each topic once"));
        }
    }
    let caller = request.connection.caller();
    let brokers: Vec<wire::Broker<'_>> = live(shard, &image, &caller.listener.name)
        .into_iter()
        .map(|broker| wire::Broker {
            id: broker.id.get(),
            host: broker.host,
            port: broker.port,
            rack: broker.rack.unwrap_or_default(),
            // Brokers do not exchange their shard counts; 0 means unknown.
            lanes: if broker.id == shard.node.broker_id { lane(shard.count()) } else { 0 },
            lane_ports: &[],
        })
        .collect();
    let ids = replica_ids(&listed, body.partitions());
    let partitions = partitions(&listed, body.partitions(), &ids, &shard.view);
    let topics = topics(&listed, &partitions);
    let response = wire::MetadataResponse {
        cluster_id: &shard.node.cluster_id,
        controller: shard.node.broker_id.get(),
        brokers: &brokers,
        topics: &topics,
        next_after,
    };
    request.encode_response(|correlation, encoder| response.encode(correlation, encoder))
}

fn find<'a>(
    image: &'a Image,
    authorizer: &Authorizer,
    topic: TopicRef<'a>,
    failed: &AutoCreateErrors,
) -> Listed<'a> {
    let allowed = match topic {
        TopicRef::Name(name) => {
            authorizer.authorize_topic_name(Operation::Describe, name, image.topic_by_name(name))
        }
        TopicRef::Id(id) => authorizer.authorize_topic_id(Operation::Describe, image, id),
    };
    match topic {
        _ if !allowed => Listed::Missing(ErrorCode::TopicAuthorizationFailed, topic),
        TopicRef::Name(name) => match image.topic_by_name(name) {
            Some(topic) => Listed::Known(topic),
            None => Listed::Missing(missing_code(name, failed), TopicRef::Name(name)),
        },
        TopicRef::Id(id) => match image.topic(id) {
            Some(topic) => Listed::Known(topic),
            None => Listed::Missing(ErrorCode::UnknownTopicId, TopicRef::Id(id)),
        },
    }
}

/// Returns a page of topics in name order, starting after `after`, and the last name if more
/// follow. A page has at least one topic, if any remain, so that the client makes progress.
async fn page<'a>(
    world: &World,
    image: &'a Image,
    authorizer: &Authorizer,
    after: &str,
    with_partitions: bool,
) -> (Vec<Listed<'a>>, Option<&'a str>) {
    let start = if after.is_empty() { Bound::Unbounded } else { Bound::Excluded(after) };
    let (mut listed, mut bytes) = (Vec::new(), 0);
    let mut last = None;
    for (count, topic) in image.topics_from(start).enumerate() {
        world.yield_after(count).await;
        if !authorizer.can_describe_topic(topic) {
            continue;
        }
        bytes += bytes_of(topic, with_partitions);
        if !listed.is_empty() && (listed.len() == PAGE_TOPICS_MAX || bytes > PAGE_BYTES_MAX) {
            return (listed, last);
        }
        last = Some(&*topic.name);
        listed.push(Listed::Known(topic));
    }
    (listed, None)
}

/// Estimates a topic's size in a response, in bytes.
fn bytes_of(topic: &Topic, with_partitions: bool) -> usize {
    let fixed = 64 + topic.name.len();
    if !with_partitions {
        return fixed;
    }
    let partitions = topic.partitions.iter();
    fixed + partitions.map(|it| 16 + 4 * (it.replicas.len() + it.in_sync.len())).sum::<usize>()
}

impl<'a> Listed<'a> {
    /// The topic, if it is known and its partitions are to be listed.
    fn detailed(self, with_partitions: bool) -> Option<&'a Topic> {
        match self {
            Self::Known(topic) if with_partitions => Some(topic),
            Self::Known(_) | Self::Missing(..) => None,
        }
    }
}

/// Flattens the replica ids and then the ISR ids of each partition into one list.
fn replica_ids(listed: &[Listed<'_>], with_partitions: bool) -> Vec<i32> {
    let topics = listed.iter().filter_map(|it| it.detailed(with_partitions));
    topics
        .flat_map(|topic| &topic.partitions)
        .flat_map(|partition| partition.replicas.iter().chain(&partition.in_sync))
        .map(|broker| broker.get())
        .collect()
}

/// Builds the partitions of all topics in order, slicing their replica lists from `ids`.
fn partitions<'a>(
    listed: &[Listed<'_>],
    with_partitions: bool,
    mut ids: &'a [i32],
    view: &View,
) -> Vec<wire::Partition<'a>> {
    let mut take = |count: usize| {
        let (taken, rest) = ids.split_at(count);
        ids = rest;
        taken
    };
    let mut partitions = Vec::new();
    for topic in listed.iter().filter_map(|it| it.detailed(with_partitions)) {
        for (index, partition) in topic.indexed() {
            let owner = view.owner(TopicPartition { topic: topic.id, index });
            partitions.push(wire::Partition {
                index: index.get(),
                leader: partition.leader.map_or(-1, BrokerId::get),
                leader_epoch: partition.leader_epoch.get(),
                lane: owner.map_or(0, |owner| lane(owner.index())),
                replicas: take(partition.replicas.len()),
                in_sync: take(partition.in_sync.len()),
            });
        }
    }
    partitions
}

/// Builds the topics, slicing their partitions from `partitions`, which is empty if they were not
/// requested.
fn topics<'a>(
    listed: &[Listed<'a>],
    partitions: &'a [wire::Partition<'a>],
) -> Vec<wire::Topic<'a>> {
    let mut rest = partitions;
    let with_partitions = !partitions.is_empty();
    let one = |it: &Listed<'a>| match *it {
        Listed::Known(topic) => {
            let count = if with_partitions { topic.partitions.len() } else { 0 };
            let (own, others) = rest.split_at(count);
            rest = others;
            wire::Topic {
                error: ErrorCode::None,
                name: &topic.name,
                id: topic.id,
                internal: topic_name::is_internal(&topic.name),
                partition_count: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
                partitions: own,
            }
        }
        Listed::Missing(error, requested) => {
            let (name, id) = match requested {
                TopicRef::Name(name) => (name, TopicId::ZERO),
                TopicRef::Id(id) => ("", id),
            };
            wire::Topic {
                error,
                name,
                id,
                internal: topic_name::is_internal(name),
                partition_count: 0,
                partitions: &[],
            }
        }
    };
    listed.iter().map(one).collect()
}

#[cfg(test)]
mod tests;
