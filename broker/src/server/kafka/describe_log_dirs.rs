//! DescribeLogDirs (key 35), versions 1 to 5: the size of partitions on disk, and the free disk
//! space.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use metadata::Image;
use metadata::acl::Operation;
use metadata::record::DiskState;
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
use crate::shard::{Shard, disk};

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
    let active =
        shard.on(ShardId(0), |it: Rc<Shard>| async move { it.view.moves.active.borrow().clone() });
    let (own_id, active) = (shard.node.broker_id, active.await.unwrap_or_default());
    let mut listed =
        vec![BTreeMap::<&str, Vec<DescribeLogDirsPartition>>::new(); shard.node.directories.len()];
    for (count, (id, bytes, offsets)) in
        measure(shard, !active.is_empty()).await.into_iter().enumerate()
    {
        shard.world.yield_after(count).await;
        let Some((name, current)) = name_of(&image, id).zip(shard.assigned_directory(&image, id))
        else {
            continue;
        };
        if body.topics.is_some() && !requested.contains(&id) {
            continue;
        }
        let mut add = |directory: usize, bytes: u64, offset_lag| {
            listed[directory].entry(name).or_default().push(DescribeLogDirsPartition {
                partition_index: id.index.get(),
                partition_size: i64::try_from(bytes).unwrap_or(i64::MAX),
                offset_lag,
                is_future_key: directory != current,
            });
        };
        add(current, bytes, 0);
        let wanted = image
            .requested_directory(own_id, id)
            .and_then(|to| shard.node.directories.iter().position(|it| *it == to));
        let future = active
            .get(&id)
            .filter(|it| it.0 != current)
            .map(|it| (it.0, it.1.min(bytes)))
            .or(wanted.zip(Some(0)));
        if let Some((directory, copied)) = future.filter(|it| it.0 != current) {
            // Files are copied, so the lag is an estimate.
            add(
                directory,
                copied,
                (offsets as f64 * (bytes - copied) as f64 / bytes.max(1) as f64) as i64,
            );
        }
    }
    let paths = Vec::from_iter(shard.config.log_dirs().iter().map(|it| it.to_string_lossy()));
    let results = paths.iter().zip(listed).zip(disk::statuses(shard).await).map(
        |((path, topics), (status, _))| {
            let known = |bytes: u64| {
                i64::try_from(bytes).ok().filter(|_| status.space.total_bytes > 0).unwrap_or(-1)
            };
            DescribeLogDirsResult {
                error_code: if status.state == DiskState::Failed {
                    ErrorCode::KafkaStorageError
                } else {
                    ErrorCode::None
                },
                log_dir: path,
                topics: topics
                    .into_iter()
                    .map(|(name, partitions)| DescribeLogDirsTopic { name, partitions })
                    .collect(),
                total_bytes: known(status.space.total_bytes),
                usable_bytes: known(status.space.free_bytes),
                is_cordoned: image.is_directory_cordoned(own_id, path),
            }
        },
    );
    request.encode_response(&DescribeLogDirsResponse {
        results: results.collect(),
        ..DescribeLogDirsResponse::default()
    })
}

fn name_of(image: &Image, id: TopicPartition) -> Option<&str> {
    image.topic(id.topic).map(|topic| topic.name.as_ref())
}

/// Returns the bytes and the number of offsets of every replica of this broker, sorted by id.
/// Stopped shards are skipped.
async fn measure(shard: &Rc<Shard>, has_moves: bool) -> Vec<(TopicPartition, u64, i64)> {
    let mut measured = Vec::new();
    // A replica may move to a shard that has been visited already.
    for owner in (0..1 + usize::from(has_moves)).flat_map(|_| ShardId::all(shard.count())) {
        let sizes = shard.on(owner, move |target_shard: Rc<Shard>| async move {
            let logs =
                target_shard.store.logs().into_iter().chain(target_shard.store.detached_logs());
            let owned = logs.filter(|it| target_shard.view.owner(it.partition()).is_some());
            target_shard
                .world
                .collect(owned.map(|it| {
                    (
                        it.partition(),
                        it.size_bytes(),
                        it.log_end_offset().get() - it.log_start_offset().get(),
                    )
                }))
                .await
        });
        measured.extend(sizes.await.unwrap_or_default());
    }
    measured.sort_unstable();
    measured.dedup_by_key(|it| it.0);
    measured
}
