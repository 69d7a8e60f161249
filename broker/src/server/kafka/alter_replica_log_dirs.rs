//! AlterReplicaLogDirs (key 34), versions 1 and 2: moves replicas to another log directory of this
//! broker.
//!
//! A Corelog broker has one directory, so a move to it is a no-op and any other directory is not
//! found.

use std::collections::BTreeMap;

use metadata::acl::Operation;
use protocol::ErrorCode;
use protocol::kafka::alter_replica_log_dirs::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
};

use super::{Request, RequestError};
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;

/// Reports for each replica whether it is in the requested directory. If a replica is listed twice,
/// the last entry wins.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<AlterReplicaLogDirsRequest<'_>>()?;
    let shard = &request.shard;
    let image = shard.view.image();
    let data_dir = shard.config.dir.to_string_lossy();
    let fenced = shard.store.fenced().is_some();
    let is_authorized = authorizer.authorize_cluster(Operation::Alter);
    let mut results: BTreeMap<&str, BTreeMap<i32, ErrorCode>> = BTreeMap::new();
    let mut count = 0;
    for dir in &body.dirs {
        for topic in &dir.topics {
            let partitions = results.entry(topic.name).or_default();
            for &index in &topic.partitions {
                let code = match scatter::find(&image, topic.name, index) {
                    _ if !is_authorized => ErrorCode::ClusterAuthorizationFailed,
                    _ if dir.path != data_dir => ErrorCode::LogDirNotFound,
                    _ if fenced => ErrorCode::KafkaStorageError,
                    None => ErrorCode::UnknownTopicOrPartition,
                    Some(id) if shard.view.owner(id).is_some() => ErrorCode::None,
                    Some(id) => shard.view.not_served_error(id),
                };
                partitions.insert(index, code);
                shard.world.yield_after(count).await;
                count += 1;
            }
            request.yield_if_large().await;
        }
    }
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
