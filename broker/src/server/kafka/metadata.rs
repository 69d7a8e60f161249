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

use super::{Broken, Request, brokers};
use crate::controller::topics::{Failed, missing_code};
use crate::partitions::answer::Answer;
use crate::server::endpoints::listed;
use crate::server::rights::{Rights, create_allowed};

/// A topic in the request. Ordered, so that a set removes duplicates.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Asked<'a> {
    Name(&'a str),
    Id(TopicId),
    /// Neither a name nor an id, or an id in a version that does not support ids.
    Nothing,
}

/// Describes the brokers and the requested topics.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<MetadataRequest<'_>>()?;
    if request.shard.view.is_outdated(request.shard.node.broker_id) {
        // Some clients refresh metadata only over an existing connection. Closing it makes them try
        // other brokers.
        return Err(Broken::CutOff);
    }
    let asked = asked(&body, request.version.number);
    let mut failed = Failed::new();
    if let Some(asked) = &asked
        && body.allow_auto_topic_creation
    {
        let image = request.shard.view.image();
        let names = asked.iter().filter_map(|asked| match asked {
            Asked::Name(name) if image.topic_id(name).is_none() => Some(*name),
            Asked::Name(_) | Asked::Id(_) | Asked::Nothing => None,
        });
        let missing = names.collect();
        failed = create_allowed(&request.shard, rights, request.account.as_deref(), missing).await;
    }

    let shard = &request.shard;
    let image = shard.view.image();
    let told = Told { rights, operations: body.include_topic_authorized_operations };
    let topics = match &asked {
        None => {
            // Omit topics that the client may not describe.
            let seen = image.topics().filter(|topic| rights.sees_topic(topic));
            seen.map(|topic| told.describe(&image, topic)).collect()
        }
        Some(asked) => asked.iter().map(|asked| told.answer_one(&image, asked, &failed)).collect(),
    };
    let listed = listed(shard, &image, &request.caller.listener.name);
    request.answer(&MetadataResponse {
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
        cluster_authorized_operations: rights.operations(
            body.include_cluster_authorized_operations,
            ResourceType::Cluster,
            CLUSTER,
        ),
        ..MetadataResponse::default()
    })
}

/// Returns the requested topics without duplicates, or `None` for all topics.
fn asked<'a>(body: &MetadataRequest<'a>, version: i16) -> Option<BTreeSet<Asked<'a>>> {
    let topics = body.topics.as_ref()?;
    if version == 0 && topics.is_empty() {
        return None;
    }
    let one = |name: Option<&'a str>, id: TopicId| match name {
        _ if !id.is_zero() && version < 12 => Asked::Nothing,
        Some(name) if id.is_zero() => Asked::Name(name),
        Some(_) | None if !id.is_zero() => Asked::Id(id),
        Some(_) | None => Asked::Nothing,
    };
    Some(topics.iter().map(|topic| one(topic.name, topic.topic_id)).collect())
}

/// Builds topic entries subject to the client's ACLs.
struct Told<'r> {
    rights: &'r Rights,
    /// Whether the client requested its authorized operations on each topic.
    operations: bool,
}

impl Told<'_> {
    fn answer_one<'a>(
        &self,
        image: &'a Image,
        asked: &Asked<'a>,
        failed: &Failed,
    ) -> MetadataResponseTopic<'a> {
        match *asked {
            Asked::Name(name) => match image.topic_by_name(name) {
                known if !self.rights.named(Operation::Describe, name, known) => {
                    refused(Some(name), TopicId::ZERO)
                }
                Some(topic) => self.describe(image, topic),
                None => MetadataResponseTopic {
                    error_code: missing_code(name, failed),
                    name: Some(name),
                    is_internal: topic_name::is_internal(name),
                    ..MetadataResponseTopic::default()
                },
            },
            Asked::Id(id) => match image.topic(id) {
                // Revealing that the id exists is harmless, but the topic's name must stay hidden.
                Some(topic) if !self.rights.topic(Operation::Describe, topic) => refused(None, id),
                Some(topic) => self.describe(image, topic),
                None => MetadataResponseTopic {
                    error_code: ErrorCode::UnknownTopicId,
                    topic_id: id,
                    ..MetadataResponseTopic::default()
                },
            },
            Asked::Nothing => MetadataResponseTopic {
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
            offline_replicas: brokers::offline(image, partition),
        });
        MetadataResponseTopic {
            name: Some(&topic.name),
            topic_id: topic.id,
            is_internal: topic_name::is_internal(&topic.name),
            partitions: partitions.collect(),
            topic_authorized_operations: self.rights.operations(
                self.operations,
                ResourceType::Topic,
                &topic.name,
            ),
            ..MetadataResponseTopic::default()
        }
    }
}

fn refused(name: Option<&str>, topic_id: TopicId) -> MetadataResponseTopic<'_> {
    MetadataResponseTopic {
        error_code: ErrorCode::TopicAuthorizationFailed,
        name,
        topic_id,
        ..MetadataResponseTopic::default()
    }
}
