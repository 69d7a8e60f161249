//! AlterReplicaLogDirs (key 34), versions 1 and 2: moves replicas to another log directory of this
//! broker.
//!
//! The request is stored in the metadata, and `broker/src/cluster/moves.rs` performs it (KIP-113).

use std::collections::BTreeMap;
use std::path::Path;

use metadata::acl::Operation;
use metadata::record::DiskState;
use protocol::ErrorCode;
use protocol::kafka::alter_replica_log_dirs::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
};

use super::{Request, RequestError};
use crate::cluster::moves;
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;
use crate::shard::disk;

const MOVES_PER_COMMAND: usize = 1_000;

/// Validates and stores the requests. If a replica is listed twice,
/// the last entry wins.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<AlterReplicaLogDirsRequest<'_>>()?;
    let shard = &request.shard;
    let image = shard.view.image();
    let (own_id, statuses) = (shard.node.broker_id, disk::statuses(shard).await);
    let mut moves = BTreeMap::new();
    let is_authorized = authorizer.authorize_cluster(Operation::Alter);
    let mut results: BTreeMap<&str, BTreeMap<i32, ErrorCode>> = BTreeMap::new();
    let mut count = 0;
    for dir in &body.dirs {
        let target = shard.config.log_dirs().iter().position(|it| it == Path::new(dir.path));
        let is_cordoned = target.is_some_and(|it| {
            image.is_directory_cordoned(own_id, &shard.config.log_dirs()[it].to_string_lossy())
        });
        for topic in &dir.topics {
            let partitions = results.entry(topic.name).or_default();
            for &index in &topic.partitions {
                let id = scatter::find(&image, topic.name, index);
                let code = match (id, target) {
                    _ if !is_authorized => ErrorCode::ClusterAuthorizationFailed,
                    (_, None) => ErrorCode::LogDirNotFound,
                    (_, Some(to)) if statuses[to].0.state == DiskState::Failed => {
                        ErrorCode::KafkaStorageError
                    }
                    (None, _) => ErrorCode::UnknownTopicOrPartition,
                    // Kafka's tool repeats the request until a reassignment has added the replica.
                    (Some(id), _)
                        if image
                            .partition(id.topic, id.index)
                            .is_none_or(|it| !it.replicas.contains(&own_id)) =>
                    {
                        ErrorCode::ReplicaNotAvailable
                    }
                    (Some(id), _) if image.is_offline(own_id, id) => ErrorCode::KafkaStorageError,
                    (Some(id), _)
                        if is_cordoned && shard.assigned_directory(&image, id) != target =>
                    {
                        ErrorCode::InvalidReplicaAssignment
                    }
                    (Some(_), Some(_)) => ErrorCode::None,
                };
                match id
                    .zip(target)
                    .filter(|_| code == ErrorCode::None && shard.has_several_directories())
                {
                    Some((id, to)) => {
                        moves.insert((topic.name, index), (id, shard.node.directories[to]))
                    }
                    None => moves.remove(&(topic.name, index)),
                };
                partitions.insert(index, code);
                shard.world.yield_after(count).await;
                count += 1;
            }
            request.yield_if_large().await;
        }
    }
    for part in Vec::from_iter(moves).chunks(MOVES_PER_COMMAND) {
        let stored = moves::request(shard, part.iter().map(|it| it.1).collect()).await;
        if let Err(error) = &stored {
            tracing::warn!(%error, "failed to store a request to move replicas between log directories");
        }
        let image = shard.view.image();
        for &((topic, index), (id, to)) in part {
            if stored.is_err()
                || image.requested_directory(own_id, id).or(image.directory_of(own_id, id))
                    != Some(to)
            {
                results.entry(topic).or_default().insert(index, ErrorCode::RequestTimedOut);
            }
        }
    }
    let outcomes = results.iter().flat_map(|(topic, all)| all.values().map(|code| (*topic, *code)));
    request.audit_many_codes(outcomes).await;
    let partition = |(partition_index, error_code)| AlterReplicaLogDirPartitionResult {
        partition_index,
        error_code,
    };
    let topic = |(topic_name, partitions): (_, BTreeMap<_, _>)| AlterReplicaLogDirTopicResult {
        topic_name,
        partitions: partitions.into_iter().map(partition).collect(),
    };
    let results = shard.world.collect(results.into_iter().map(topic)).await;
    request.yield_if_large().await;
    request.encode_response(&AlterReplicaLogDirsResponse {
        results,
        ..AlterReplicaLogDirsResponse::default()
    })
}
