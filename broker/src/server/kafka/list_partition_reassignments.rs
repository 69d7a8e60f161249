//! ListPartitionReassignments (key 46), version 0: lists the ongoing reassignments.

use std::rc::Rc;

use metadata::Topic;
use metadata::acl::{Operation, ResourceType};
use metadata::image::Partition;
use protocol::ErrorCode;
use protocol::kafka::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment, OngoingTopicReassignment,
};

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
    let of_topic = |topic: &Rc<Topic>, indexes: Option<&[i32]>| {
        topic
            .indexed()
            .filter(|(index, _)| indexes.is_none_or(|indexes| indexes.contains(&index.get())))
            .filter(|(_, partition)| !partition.target.is_empty())
            .map(|(index, partition)| moving(index.get(), partition))
            .collect::<Vec<_>>()
    };
    let found: Vec<(Rc<Topic>, Vec<OngoingPartitionReassignment>)> = match &body.topics {
        None => image.topics().map(|topic| (Rc::clone(topic), of_topic(topic, None))).collect(),
        Some(topics) => topics
            .iter()
            .filter_map(|requested| {
                let topic = image.topic_by_name(requested.name)?;
                Some((Rc::clone(topic), of_topic(topic, Some(&requested.partition_indexes))))
            })
            .collect(),
    };
    let topics = found.iter().filter(|(_, partitions)| !partitions.is_empty());
    request.encode_response(&ListPartitionReassignmentsResponse {
        topics: topics
            .map(|(topic, partitions)| OngoingTopicReassignment {
                name: &topic.name,
                partitions: partitions.clone(),
            })
            .collect(),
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
