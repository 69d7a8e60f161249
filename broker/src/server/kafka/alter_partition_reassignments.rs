//! AlterPartitionReassignments (key 45), versions 0 and 1: moves partitions to other brokers.
//!
//! The response confirms that a reassignment has started; ListPartitionReassignments shows when it
//! has finished.

use metadata::Image;
use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::{Command, Reassignment, Refusal, Reply};
use protocol::kafka::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartition,
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use protocol::{BrokerId, ErrorCode};

use super::elect_leaders::unknown;
use super::{Broken, Request};
use crate::controller::decide::{decide, image_with, unexpected};
use crate::partitions::answer::Answer;
use crate::partitions::scatter;
use crate::server::rights::Rights;

/// Starts or cancels the reassignments.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<AlterPartitionReassignmentsRequest<'_>>()?;
    let may = rights.check(Operation::Alter, ResourceType::Cluster, CLUSTER);
    let named = || body.topics.iter().flat_map(|it| it.partitions.iter().map(|one| (it.name, one)));
    let has = |image: &Image| {
        may.is_err()
            || named().all(|(name, one)| scatter::find(image, name, one.partition_index).is_some())
    };
    let image = image_with(&request.shard, has).await;
    let mut reassignments = Vec::new();
    // The local validation result of each partition, in request order.
    let mut verdicts: Vec<Result<(), Refusal>> = Vec::new();
    for topic in &body.topics {
        for partition in &topic.partitions {
            let free = body.allow_replication_factor_change;
            let reassignment =
                may.clone().and_then(|()| reassignment(&image, topic.name, partition, free));
            verdicts.push(reassignment.map(|reassignment| reassignments.push(reassignment)));
        }
    }
    let count = reassignments.len();
    let decided = if reassignments.is_empty() {
        Vec::new()
    } else {
        match decide(&request.shard, Command::Reassign(reassignments)).await {
            Ok(Reply::Reassigned(results)) => results,
            Ok(_) => vec![Err(unexpected()); count],
            Err(refusal) => vec![Err(refusal); count],
        }
    };
    let mut decided = decided.into_iter();
    for verdict in verdicts.iter_mut().filter(|verdict| verdict.is_ok()) {
        *verdict = decided.next().unwrap_or_else(|| Err(unexpected()));
    }
    let names = body.topics.iter().flat_map(|it| it.partitions.iter().map(|_| it.name));
    request.note(names, &verdicts);
    let mut verdicts = verdicts.iter();
    let responses = body.topics.iter().map(|topic| ReassignableTopicResponse {
        name: topic.name,
        partitions: topic
            .partitions
            .iter()
            .zip(&mut verdicts)
            .map(|(partition, verdict)| {
                let refusal = verdict.as_ref().err();
                ReassignablePartitionResponse {
                    partition_index: partition.partition_index,
                    error_code: refusal.map_or(ErrorCode::None, |refusal| refusal.code),
                    error_message: refusal.map(|refusal| refusal.message.as_str()),
                }
            })
            .collect(),
    });
    request.answer(&AlterPartitionReassignmentsResponse {
        allow_replication_factor_change: body.allow_replication_factor_change,
        responses: responses.collect(),
        error_code: may.as_ref().map_or_else(|refusal| refusal.code, |()| ErrorCode::None),
        error_message: may.as_ref().err().map(|refusal| refusal.message.as_str()),
        ..AlterPartitionReassignmentsResponse::default()
    })
}

fn reassignment(
    image: &Image,
    topic: &str,
    wanted: &ReassignablePartition,
    free: bool,
) -> Result<Reassignment, Refusal> {
    let partition = scatter::find(image, topic, wanted.partition_index).ok_or_else(unknown)?;
    let refuse = |message: &str| {
        Err(Refusal { code: ErrorCode::InvalidReplicaAssignment, message: message.to_owned() })
    };
    let Some(replicas) = &wanted.replicas else {
        return Ok(Reassignment { partition, target: None });
    };
    let held = image.partition(partition.topic, partition.index).ok_or_else(unknown)?;
    let settled = held.replicas.len() - held.adding.len();
    if !free && replicas.len() != settled {
        return Err(Refusal {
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
        None => refuse("The replica list contains a negative broker id."),
    }
}
