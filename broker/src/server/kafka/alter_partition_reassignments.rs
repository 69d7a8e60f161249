//! AlterPartitionReassignments (key 45), versions 0 and 1: moves partitions to other brokers.
//!
//! The response confirms that a reassignment has started; ListPartitionReassignments shows when it
//! has finished.

use metadata::Image;
use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::{Command, CommandError, Reassignment, Reply};
use protocol::kafka::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartition,
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use protocol::{BrokerId, ErrorCode};

use super::elect_leaders::{has_partitions, unknown};
use super::{Request, RequestError};
use crate::controller_client::decide::{decide, fail_all, image_with, unexpected};
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;

/// Starts or cancels the reassignments.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<AlterPartitionReassignmentsRequest<'_>>()?;
    let authorized = authorizer.check(Operation::Alter, ResourceType::Cluster, CLUSTER);
    let has = |image: &Image| {
        authorized.is_err()
            || body.topics.iter().all(|topic| {
                has_partitions(
                    image,
                    topic.name,
                    topic.partitions.iter().map(|it| it.partition_index),
                )
            })
    };
    request.yield_if_large().await;
    let image = image_with(&request.shard, has).await;
    let mut reassignments = Vec::new();
    // The local validation result of each partition, in request order.
    let mut outcomes: Vec<Result<(), CommandError>> = Vec::new();
    for topic in &body.topics {
        for partition in &topic.partitions {
            let allow_factor_change = body.allow_replication_factor_change;
            let reassignment = authorized
                .clone()
                .and_then(|()| reassignment(&image, topic.name, partition, allow_factor_change));
            outcomes.push(reassignment.map(|reassignment| reassignments.push(reassignment)));
            request.shard.world.yield_after(outcomes.len()).await;
        }
    }
    drop(image);
    let count = reassignments.len();
    let decided = if reassignments.is_empty() {
        Vec::new()
    } else {
        match decide(&request.shard, Command::Reassign(reassignments)).await {
            Ok(Reply::Reassigned(results)) => results,
            Ok(_) => fail_all(&request.shard, unexpected(), count).await,
            Err(api_error) => fail_all(&request.shard, api_error, count).await,
        }
    };
    let mut decided = decided.into_iter();
    for outcome in outcomes.iter_mut().filter(|outcome| outcome.is_ok()) {
        *outcome = decided.next().unwrap_or_else(|| Err(unexpected()));
    }
    let names = body.topics.iter().flat_map(|it| it.partitions.iter().map(|_| it.name));
    request.audit_many(names, &outcomes).await;
    let mut outcomes = outcomes.iter();
    let responses = body.topics.iter().map(|topic| ReassignableTopicResponse {
        name: topic.name,
        partitions: topic
            .partitions
            .iter()
            .zip(&mut outcomes)
            .map(|(partition, outcome)| {
                let api_error = outcome.as_ref().err();
                ReassignablePartitionResponse {
                    partition_index: partition.partition_index,
                    error_code: api_error.map_or(ErrorCode::None, |api_error| api_error.code),
                    error_message: api_error.map(|api_error| api_error.message.as_str()),
                }
            })
            .collect(),
    });
    let responses = request.shard.world.collect(responses).await;
    request.yield_if_large().await;
    request.encode_response(&AlterPartitionReassignmentsResponse {
        allow_replication_factor_change: body.allow_replication_factor_change,
        responses,
        error_code: authorized
            .as_ref()
            .map_or_else(|api_error| api_error.code, |()| ErrorCode::None),
        error_message: authorized.as_ref().err().map(|api_error| api_error.message.as_str()),
        ..AlterPartitionReassignmentsResponse::default()
    })
}

fn reassignment(
    image: &Image,
    topic: &str,
    requested: &ReassignablePartition,
    allow_factor_change: bool,
) -> Result<Reassignment, CommandError> {
    let partition = scatter::find(image, topic, requested.partition_index).ok_or_else(unknown)?;
    let reject = |message: &str| {
        Err(CommandError { code: ErrorCode::InvalidReplicaAssignment, message: message.to_owned() })
    };
    let Some(replicas) = &requested.replicas else {
        return Ok(Reassignment { partition, target: None });
    };
    let current = image.partition(partition.topic, partition.index).ok_or_else(unknown)?;
    let settled = current.target_factor();
    if !allow_factor_change && replicas.len() != settled {
        return Err(CommandError {
            code: ErrorCode::InvalidReplicationFactor,
            message: format!(
                "The replication factor is changed from {settled} to {}",
                replicas.len()
            ),
        });
    }
    let target: Option<Vec<BrokerId>> = replicas.iter().map(|id| BrokerId::new(*id)).collect();
    match target {
        Some(target) => Ok(Reassignment { partition, target: Some(target) }),
        None => reject("The replica list contains a negative broker id."),
    }
}
