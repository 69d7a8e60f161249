//! Metadata (key 3), versions 0 to 13: brokers, topics and partition leaders.
//!
//! A missing topic is created if both the client and `auto.create.topics.enable` allow it. The
//! response waits until the topic exists, so the client need not retry.

use std::collections::BTreeSet;

use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::{Image, Topic, topic_name};
use protocol::kafka::metadata::{
    MetadataRequest, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use protocol::{ErrorCode, TopicId};

use super::{Request, RequestError, brokers};
use crate::controller_client::topics::{AutoCreateErrors, missing_code};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, create_allowed};
use crate::server::endpoints::listed;

/// A topic in the request. Ordered, so that a set removes duplicates.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum RequestedTopic<'a> {
    Name(&'a str),
    Id(TopicId),
    /// Neither a name nor an id, or an id in a version that does not support ids.
    Invalid,
}

/// Describes the brokers and the requested topics.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<MetadataRequest<'_>>()?;
    if request.shard.has_outdated_leaders() {
        // Some clients refresh metadata only over an existing connection. Closing it makes them try
        // other brokers.
        return Err(RequestError::Isolated);
    }
    let requested = requested_topics(&body, request.version.number);
    request.yield_if_large().await;
    let mut failed = AutoCreateErrors::new();
    if let Some(requested) = &requested
        && body.allow_auto_topic_creation
    {
        let image = request.shard.view.image();
        let names = requested.iter().filter_map(|requested| match requested {
            RequestedTopic::Name(name) if image.topic_id(name).is_none() => Some(*name),
            RequestedTopic::Name(_) | RequestedTopic::Id(_) | RequestedTopic::Invalid => None,
        });
        let missing = names.collect();
        // An update copies the image if a task still holds it.
        drop(image);
        request.yield_if_large().await;

        failed =
            create_allowed(&request.shard, authorizer, request.client_quotas.as_deref(), missing)
                .await;
    }

    let _turn = request.listing_turn().await;
    let shard = &request.shard;
    let image = shard.view.image();
    let describer =
        TopicDescriber { authorizer, operations: body.include_topic_authorized_operations };
    let topics = match &requested {
        None => {
            // Omit topics that the client may not describe.
            let topics = image.topics().map(|topic| {
                authorizer.can_describe_topic(topic).then(|| describer.describe(&image, topic))
            });
            collect_topics(request, topics).await
        }
        Some(requested) => {
            let topics =
                requested.iter().map(|it| Some(describer.describe_requested(&image, it, &failed)));
            collect_topics(request, topics).await
        }
    };
    let listed = listed(shard, &image, &request.caller.listener.name);
    request.encode_response(&MetadataResponse {
        brokers: listed
            .iter()
            .map(|broker| MetadataResponseBroker {
                node_id: broker.id.get(),
                host: broker.host,
                port: broker.port.into(),
                rack: broker.rack,
            })
            .collect(),
        cluster_id: Some(&shard.node.cluster_id),
        controller_id: shard.node.broker_id.get(),
        topics,
        cluster_authorized_operations: authorizer.authorized_operations(
            body.include_cluster_authorized_operations,
            ResourceType::Cluster,
            CLUSTER,
        ),
        ..MetadataResponse::default()
    })
}

/// Collects the topics that are `Some`. Yields by the number of topics and partitions, since a few
/// topics can have most of the partitions.
async fn collect_topics<'a>(
    request: &Request,
    topics: impl Iterator<Item = Option<MetadataResponseTopic<'a>>>,
) -> Vec<MetadataResponseTopic<'a>> {
    const ENTRIES_PER_STEP: usize = 128;
    let (mut all, mut entries) = (Vec::with_capacity(topics.size_hint().0), 0);
    for topic in topics {
        entries += 1 + topic.as_ref().map_or(0, |it| it.partitions.len());
        all.extend(topic);
        if entries >= ENTRIES_PER_STEP {
            entries = 0;
            request.shard.world.yield_if_needed().await;
        }
    }
    all
}

/// Returns the requested topics without duplicates, or `None` for all topics.
fn requested_topics<'a>(
    body: &MetadataRequest<'a>,
    version: i16,
) -> Option<BTreeSet<RequestedTopic<'a>>> {
    let topics = body.topics.as_ref()?;
    if version == 0 && topics.is_empty() {
        return None;
    }
    let one = |name: Option<&'a str>, id: TopicId| match name {
        _ if !id.is_zero() && version < 12 => RequestedTopic::Invalid,
        Some(name) if id.is_zero() => RequestedTopic::Name(name),
        Some(_) | None if !id.is_zero() => RequestedTopic::Id(id),
        Some(_) | None => RequestedTopic::Invalid,
    };
    Some(topics.iter().map(|topic| one(topic.name, topic.topic_id)).collect())
}

/// Builds topic entries subject to the client's ACLs.
struct TopicDescriber<'r> {
    authorizer: &'r Authorizer,
    /// Whether the client requested its authorized operations on each topic.
    operations: bool,
}

impl TopicDescriber<'_> {
    fn describe_requested<'a>(
        &self,
        image: &'a Image,
        requested: &RequestedTopic<'a>,
        failed: &AutoCreateErrors,
    ) -> MetadataResponseTopic<'a> {
        match *requested {
            RequestedTopic::Name(name) => match image.topic_by_name(name) {
                known
                    if !self.authorizer.authorize_topic_name(Operation::Describe, name, known) =>
                {
                    unauthorized(Some(name), TopicId::ZERO)
                }
                Some(topic) => self.describe(image, topic),
                None => MetadataResponseTopic {
                    error_code: missing_code(name, failed),
                    name: Some(name),
                    is_internal: topic_name::is_internal(name),
                    topic_authorized_operations: self.authorizer.authorized_operations(
                        self.operations,
                        ResourceType::Topic,
                        name,
                    ),
                    ..MetadataResponseTopic::default()
                },
            },
            RequestedTopic::Id(id) => match image.topic(id) {
                // Revealing that the id exists is harmless, but the topic's name must stay hidden.
                Some(topic) if !self.authorizer.authorize_topic(Operation::Describe, topic) => {
                    unauthorized(None, id)
                }
                Some(topic) => self.describe(image, topic),
                None => MetadataResponseTopic {
                    error_code: ErrorCode::UnknownTopicId,
                    topic_id: id,
                    ..MetadataResponseTopic::default()
                },
            },
            RequestedTopic::Invalid => MetadataResponseTopic {
                error_code: ErrorCode::InvalidRequest,
                name: Some(""),
                ..MetadataResponseTopic::default()
            },
        }
    }

    fn describe<'a>(&self, image: &Image, topic: &'a Topic) -> MetadataResponseTopic<'a> {
        let partitions = topic.indexed().map(|(index, partition)| MetadataResponsePartition {
            error_code: match partition.leader {
                Some(_) => ErrorCode::None,
                None => ErrorCode::LeaderNotAvailable,
            },
            partition_index: index.get(),
            leader_id: brokers::leader(partition),
            leader_epoch: partition.leader_epoch.get(),
            replica_nodes: brokers::ids(&partition.replicas),
            isr_nodes: brokers::ids(&partition.in_sync),
            offline_replicas: brokers::offline(
                image,
                protocol::TopicPartition { topic: topic.id, index },
                partition,
            ),
        });
        MetadataResponseTopic {
            name: Some(&topic.name),
            topic_id: topic.id,
            is_internal: topic_name::is_internal(&topic.name),
            partitions: partitions.collect(),
            topic_authorized_operations: self.authorizer.authorized_operations(
                self.operations,
                ResourceType::Topic,
                &topic.name,
            ),
            ..MetadataResponseTopic::default()
        }
    }
}

fn unauthorized(name: Option<&str>, topic_id: TopicId) -> MetadataResponseTopic<'_> {
    MetadataResponseTopic {
        error_code: ErrorCode::TopicAuthorizationFailed,
        name,
        topic_id,
        ..MetadataResponseTopic::default()
    }
}
