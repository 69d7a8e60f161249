//! DescribeLogDirs (key 35), versions 1 to 5: the size of partitions on disk, and the free disk
//! space.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use metadata::Image;
use metadata::acl::Operation;
use protocol::kafka::describe_log_dirs::{
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeLogDirsResult, DescribeLogDirsTopic,
};
use protocol::{ErrorCode, TopicPartition};
use runtime::ShardId;

use super::{Request, RequestError};
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;
use crate::shard::Shard;

/// Reports the size of each requested partition.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DescribeLogDirsRequest<'_>>()?;
    if !authorizer.authorize_cluster(Operation::Describe) {
        return request.encode_response(&DescribeLogDirsResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed,
            ..DescribeLogDirsResponse::default()
        });
    }
    let shard = &request.shard;
    let image = shard.view.image();
    let mut requested = BTreeSet::new();
    let topics = body.topics.iter().flatten();
    let named = topics.flat_map(|it| it.partitions.iter().map(|index| (it.topic, *index)));
    for (count, (name, index)) in named.enumerate() {
        requested.extend(scatter::find(&image, name, index));
        shard.world.yield_after(count).await;
    }
    let measured = measure(shard).await;
    let mut by_topic: BTreeMap<&str, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    for (count, (id, bytes)) in measured.into_iter().enumerate() {
        shard.world.yield_after(count).await;
        let Some(name) = name_of(&image, id) else { continue };
        if body.topics.is_some() && !requested.contains(&id) {
            continue;
        }
        by_topic.entry(name).or_default().push(DescribeLogDirsPartition {
            partition_index: id.index.get(),
            partition_size: i64::try_from(bytes).unwrap_or(i64::MAX),
            offset_lag: 0,
            is_future_key: false,
        });
    }
    let space = shard.world.disk().space(&shard.config.dir).await;
    let space =
        space.inspect_err(|error| tracing::warn!(%error, "cannot query the free disk space")).ok();
    let directory = shard.config.dir.to_string_lossy();
    let fenced = shard.store.fenced().is_some();
    let result = DescribeLogDirsResult {
        error_code: if fenced { ErrorCode::KafkaStorageError } else { ErrorCode::None },
        log_dir: &directory,
        topics: by_topic
            .into_iter()
            .map(|(name, partitions)| DescribeLogDirsTopic { name, partitions })
            .collect(),
        total_bytes: space
            .as_ref()
            .and_then(|it| it.total_bytes.try_into().ok())
            .filter(|it| *it > 0)
            .unwrap_or(-1),
        usable_bytes: space.and_then(|it| it.free_bytes.try_into().ok()).unwrap_or(-1),
        is_cordoned: image.is_cordoned(shard.node.broker_id),
    };
    request.encode_response(&DescribeLogDirsResponse {
        results: vec![result],
        ..DescribeLogDirsResponse::default()
    })
}

fn name_of(image: &Image, id: TopicPartition) -> Option<&str> {
    image.topic(id.topic).map(|topic| topic.name.as_ref())
}

/// Returns the size of every replica of this broker, sorted by id. Stopped shards are skipped.
async fn measure(shard: &Rc<Shard>) -> Vec<(TopicPartition, u64)> {
    let mut measured = Vec::new();
    for owner in ShardId::all(shard.count()) {
        let sizes = shard.on(owner, move |target_shard: Rc<Shard>| async move {
            let logs = target_shard.store.logs().into_iter();
            let owned = logs.filter(|it| target_shard.view.owner(it.partition()) == Some(owner));
            target_shard.world.collect(owned.map(|it| (it.partition(), it.size_bytes()))).await
        });
        measured.extend(sizes.await.unwrap_or_default());
    }
    measured.sort_unstable();
    measured
}
