//! DeleteRecords (key 21), versions 0 to 2: advances the log start offset, permanently deleting the
//! records below it.

use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

use metadata::acl::Operation;
use protocol::ErrorCode;
use protocol::kafka::delete_records::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopicResult,
};

use super::{Request, RequestError};
use crate::coordinators::transactions::marker_file;
use crate::partitions::list_offsets::{await_trim, trim, trim_target};
use crate::partitions::partition::Partition;
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;
use crate::shard::Shard;
use crate::tiering::await_checkpoint;

/// The longest wait for the followers.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Trims each partition. Responds once the new log start offsets are durable on all replicas that
/// can be elected (KIP-107), or the request's timeout has passed.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DeleteRecordsRequest<'_>>()?;
    let image = request.shard.view.image();
    let names = body.topics.iter().map(|topic| topic.name);
    let rejected = authorizer.unauthorized_topics(Operation::Delete, &image, names).await;
    let mut queries = Vec::new();
    for (count, topic) in body.topics.iter().enumerate() {
        request.shard.world.yield_after(count).await;
        let known = image.topic_by_name(topic.name).filter(|_| !rejected.contains(topic.name));
        for partition in &topic.partitions {
            request.shard.world.yield_after(queries.len()).await;
            queries.push((scatter::find_in(known, partition.partition_index), partition.offset));
        }
    }
    let timeout = Duration::from_millis(body.timeout_ms.max(0).unsigned_abs().into());
    let deadline = request.shard.world.now() + timeout.min(TIMEOUT_MAX);
    let ids: Vec<_> = queries.iter().map(|(id, _)| *id).collect();
    // A tiered partition waits for the controller. Records that arrive meanwhile must stay.
    let resolve = |_, partition: Rc<Partition>, offset| ready(trim_target(&partition, offset));
    let targets = scatter::each(&request.shard, queries, resolve).await;
    let image = request.shard.view.image();
    if ids.iter().flatten().any(|id| image.renamed_after(*id).is_some()) {
        // After the deletion, only this copy has the offset of the renaming if the quorum is lost.
        // A failure does not stop the deletion, which may be the remedy for a full disk.
        marker_file::save(&request.shard).await;
    }
    let trims = ids
        .iter()
        .zip(&targets)
        .map(|(id, to)| (id.filter(|_| to.is_ok()), to.unwrap_or_default()));
    let trimmed = scatter::each(&request.shard, trims.collect(), trim).await;
    let trimmed: Vec<_> =
        targets.into_iter().zip(trimmed).map(|(first, then)| first.and(then)).collect();
    let until_durable = |shard: Rc<Shard>, partition: Rc<Partition>, (trimmed, deadline)| async move {
        let start =
            await_trim(Rc::clone(&shard), Rc::clone(&partition), (trimmed, deadline)).await?;
        await_checkpoint(&shard, &partition, deadline).await.map(|()| start)
    };
    let waits = ids
        .into_iter()
        .zip(&trimmed)
        .map(|(id, start)| (id.filter(|_| start.is_ok()), (start.unwrap_or_default(), deadline)));
    let replicated =
        scatter::each_concurrently(&request.shard, waits.collect(), until_durable).await;
    let mut results = trimmed.into_iter().zip(replicated).map(|(first, then)| first.and(then));
    let mut topics = Vec::with_capacity(body.topics.len());
    for topic in &body.topics {
        let is_denied = rejected.contains(topic.name);
        let partitions =
            topic.partitions.iter().zip(results.by_ref()).map(|(partition, result)| {
                DeleteRecordsPartitionResult {
                    partition_index: partition.partition_index,
                    low_watermark: result.unwrap_or(-1),
                    error_code: match result {
                        _ if is_denied => ErrorCode::TopicAuthorizationFailed,
                        result => result.err().unwrap_or(ErrorCode::None),
                    },
                }
            });
        let partitions = request.shard.world.collect(partitions).await;
        topics.push(DeleteRecordsTopicResult { name: topic.name, partitions });
        request.shard.world.yield_after(topics.len()).await;
    }
    let codes =
        topics.iter().flat_map(|it| it.partitions.iter().map(|one| (it.name, one.error_code)));
    request.audit_many_codes(codes).await;
    request.encode_response(&DeleteRecordsResponse { topics, ..DeleteRecordsResponse::default() })
}
