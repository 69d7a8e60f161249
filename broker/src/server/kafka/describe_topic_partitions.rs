//! DescribeTopicPartitions (key 75), version 0: describes topics in name order, with pagination
//! (KIP-966).

use std::collections::BTreeSet;
use std::ops::Bound;

use metadata::acl::{Operation, ResourceType};
use metadata::{Image, Topic, topic_name};
use protocol::ErrorCode;
use protocol::kafka::describe_topic_partitions::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};

use super::{Request, RequestError, brokers};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;
use crate::shard::settings;

/// Describes one page.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DescribeTopicPartitionsRequest<'_>>()?;
    let image = request.shard.view.image();
    let names: BTreeSet<&str> = body.topics.iter().map(|topic| topic.name).collect();
    let start = body.cursor.as_ref().map(|cursor| (cursor.topic_name, cursor.partition_index));
    let limit = usize::try_from(body.response_partition_limit).unwrap_or(0);
    if limit == 0 || start.is_some_and(|(_, index)| index < 0) {
        let topics = names.iter().map(|name| failed(name, ErrorCode::InvalidRequest)).collect();
        return request
            .encode_response(&DescribeTopicPartitionsResponse { topics, ..Default::default() });
    }
    // The broker's page size limit overrides a larger limit in the request.
    let page_limit =
        settings::layers(&request.shard, &image).number("max.request.partition.size.limit");
    let mut page = Page {
        image: &image,
        authorizer,
        left: limit.min(page_limit.unwrap_or(usize::MAX)),
        topics: Vec::new(),
        next: None,
    };
    let from = start.map_or("", |(name, _)| name);
    let first_index = |name: &str| match start {
        Some((from, index)) if from == name => usize::try_from(index).unwrap_or(0),
        _ => 0,
    };
    if names.is_empty() {
        for (count, topic) in image.topics_from(Bound::Included(from)).enumerate() {
            request.shard.world.yield_after(count).await;
            if authorizer.can_describe_topic(topic) && !page.add(topic, first_index(&topic.name)) {
                break;
            }
        }
    } else {
        for (count, name) in names.range(from..).enumerate() {
            request.shard.world.yield_after(count).await;
            let is_complete = match image.topic_by_name(name) {
                known if !authorizer.authorize_topic_name(Operation::Describe, name, known) => {
                    page.add_failed(name, ErrorCode::TopicAuthorizationFailed)
                }
                Some(topic) => page.add(topic, first_index(name)),
                None => page.add_missing(name),
            };
            if !is_complete {
                break;
            }
        }
    }
    request.encode_response(&DescribeTopicPartitionsResponse {
        topics: page.topics,
        next_cursor: page.next,
        ..DescribeTopicPartitionsResponse::default()
    })
}

/// A response page under construction.
struct Page<'a> {
    image: &'a Image,
    authorizer: &'a Authorizer,
    /// How many more partitions fit.
    left: usize,
    topics: Vec<DescribeTopicPartitionsResponseTopic<'a>>,
    /// Where the next page begins.
    next: Option<Cursor<'a>>,
}

impl<'a> Page<'a> {
    /// Adds a topic's partitions, starting at index `first`. Returns false if the page fills up
    /// before the last one.
    fn add(&mut self, topic: &'a Topic, first: usize) -> bool {
        if self.left == 0 {
            return self.end_before(&topic.name, first);
        }
        let partitions: Vec<_> = topic
            .indexed()
            .skip(first)
            .take(self.left)
            .map(|(index, partition)| DescribeTopicPartitionsResponsePartition {
                error_code: match partition.leader {
                    Some(_) => ErrorCode::None,
                    None => ErrorCode::LeaderNotAvailable,
                },
                partition_index: index.get(),
                leader_id: brokers::leader(partition),
                leader_epoch: partition.leader_epoch.get(),
                replica_nodes: brokers::ids(&partition.replicas),
                isr_nodes: brokers::ids(&partition.in_sync),
                eligible_leader_replicas: Some(brokers::ids(&partition.eligible)),
                last_known_elr: Some(Vec::new()),
                offline_replicas: brokers::offline(
                    self.image,
                    protocol::TopicPartition { topic: topic.id, index },
                    partition,
                ),
            })
            .collect();
        let end = first + partitions.len();
        self.left -= partitions.len();
        self.topics.push(DescribeTopicPartitionsResponseTopic {
            error_code: ErrorCode::None,
            name: Some(&topic.name),
            topic_id: topic.id,
            is_internal: topic_name::is_internal(&topic.name),
            partitions,
            topic_authorized_operations: self.authorizer.authorized_operations(
                true,
                ResourceType::Topic,
                &topic.name,
            ),
        });
        end >= topic.partitions.len() || self.end_before(&topic.name, end)
    }

    fn add_missing(&mut self, name: &'a str) -> bool {
        let code = match topic_name::check(name) {
            Ok(()) => ErrorCode::UnknownTopicOrPartition,
            Err(_) => ErrorCode::InvalidTopicException,
        };
        self.add_failed(name, code)
    }

    /// Adds a topic with only an error code, which counts as one partition towards the page size.
    fn add_failed(&mut self, name: &'a str, code: ErrorCode) -> bool {
        if self.left == 0 {
            return self.end_before(name, 0);
        }
        self.left -= 1;
        let may_describe = code != ErrorCode::TopicAuthorizationFailed;
        self.topics.push(DescribeTopicPartitionsResponseTopic {
            topic_authorized_operations: self.authorizer.authorized_operations(
                may_describe,
                ResourceType::Topic,
                name,
            ),
            ..failed(name, code)
        });
        true
    }

    fn end_before(&mut self, topic_name: &'a str, partition: usize) -> bool {
        let partition_index = i32::try_from(partition).unwrap_or(i32::MAX);
        self.next = Some(Cursor { topic_name, partition_index });
        false
    }
}

fn failed(name: &str, error_code: ErrorCode) -> DescribeTopicPartitionsResponseTopic<'_> {
    DescribeTopicPartitionsResponseTopic {
        error_code,
        name: Some(name),
        is_internal: topic_name::is_internal(name),
        ..DescribeTopicPartitionsResponseTopic::default()
    }
}
