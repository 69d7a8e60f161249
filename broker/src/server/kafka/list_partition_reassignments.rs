//! ListPartitionReassignments (key 46), version 0: lists the ongoing reassignments.

use metadata::acl::{Operation, ResourceType};
use metadata::image::Partition;
use protocol::kafka::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use protocol::{ErrorCode, PartitionIndex};

use super::{Request, RequestError, brokers};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, denied_message};

/// Lists the ongoing reassignments of the requested partitions.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<ListPartitionReassignmentsRequest<'_>>()?;
    if !authorizer.authorize_cluster(Operation::Describe) {
        return request.encode_response(&ListPartitionReassignmentsResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed,
            error_message: Some(denied_message(ResourceType::Cluster)),
            ..ListPartitionReassignmentsResponse::default()
        });
    }
    let image = request.shard.view.image();
    let world = &request.shard.world;
    let requested = match body.topics {
        None => image.topics().map(|topic| (Some(topic), None)).collect(),
        Some(topics) => {
            let topics = topics.into_iter();
            world
                .collect(
                    topics.map(|it| (image.topic_by_name(it.name), Some(it.partition_indexes))),
                )
                .await
        }
    };
    let (mut topics, mut count) = (Vec::new(), 0);
    for (topic, indexes) in requested {
        let Some(topic) = topic else { continue };
        let mut indexes =
            indexes.unwrap_or_else(|| topic.indexed().map(|(index, _)| index.get()).collect());
        indexes.sort_unstable();
        indexes.dedup();
        let mut partitions = Vec::new();
        for index in indexes {
            let partition = PartitionIndex::new(index).and_then(|index| topic.partition(index));
            partitions
                .extend(partition.filter(|it| !it.target.is_empty()).map(|it| moving(index, it)));
            world.yield_after(count).await;
            count += 1;
        }
        if !partitions.is_empty() {
            topics.push(OngoingTopicReassignment { name: &topic.name, partitions });
        }
    }
    request.encode_response(&ListPartitionReassignmentsResponse {
        topics,
        ..ListPartitionReassignmentsResponse::default()
    })
}

fn moving(partition_index: i32, partition: &Partition) -> OngoingPartitionReassignment {
    let removing = partition.replicas.iter().filter(|broker| !partition.target.contains(broker));
    OngoingPartitionReassignment {
        partition_index,
        replicas: brokers::ids(&partition.replicas),
        adding_replicas: brokers::ids(&partition.adding),
        removing_replicas: removing.map(|broker| broker.get()).collect(),
    }
}
