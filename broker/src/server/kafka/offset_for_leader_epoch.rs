//! OffsetForLeaderEpoch (key 23), versions 2 to 4: returns the end offset of a leader epoch
//! (KIP-320).

use std::rc::Rc;

use metadata::acl::Operation;
use protocol::kafka::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderTopicResult,
};
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, LeaderEpoch};

use super::{Request, RequestError};
use crate::partitions::partition::Partition;
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;
use crate::shard::Shard;

/// Looks up the end offset of each requested epoch.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<OffsetForLeaderEpochRequest<'_>>()?;
    let image = request.shard.view.image();
    let names = body.topics.iter().map(|topic| topic.topic);
    let rejected = authorizer.unauthorized_topics(Operation::Describe, &image, names).await;
    let mut queries = Vec::new();
    for (count, topic) in body.topics.iter().enumerate() {
        request.shard.world.yield_after(count).await;
        let known = image.topic_by_name(topic.topic).filter(|_| !rejected.contains(topic.topic));
        for partition in &topic.partitions {
            request.shard.world.yield_after(queries.len()).await;
            let id = scatter::find_in(known, partition.partition);
            queries.push((id, (partition.current_leader_epoch, partition.leader_epoch)));
        }
    }
    let mut results = scatter::each_concurrently(&request.shard, queries, end_of).await.into_iter();
    let mut topics = Vec::with_capacity(body.topics.len());
    for topic in &body.topics {
        let is_denied = rejected.contains(topic.topic);
        let partitions =
            topic.partitions.iter().zip(results.by_ref()).map(|(partition, result)| {
                let result = match result {
                    _ if is_denied => Err(ErrorCode::TopicAuthorizationFailed),
                    result => result,
                };
                let (leader_epoch, end_offset) = result.unwrap_or((-1, -1));
                EpochEndOffset {
                    error_code: result.err().unwrap_or(ErrorCode::None),
                    partition: partition.partition,
                    leader_epoch,
                    end_offset,
                }
            });
        let partitions = request.shard.world.collect(partitions).await;
        topics.push(OffsetForLeaderTopicResult { topic: topic.topic, partitions });
        request.shard.world.yield_after(topics.len()).await;
    }
    request.encode_response(&OffsetForLeaderEpochResponse {
        topics,
        ..OffsetForLeaderEpochResponse::default()
    })
}

/// Returns the largest epoch that is at most the requested one, and its end offset; `(-1, -1)` if
/// there is none.
async fn end_of(
    shard: Rc<Shard>,
    partition: Rc<Partition>,
    (current, requested): (i32, i32),
) -> Result<(i32, i64), ErrorCode> {
    partition.check_epoch(current)?;
    let Some(requested) = LeaderEpoch::new(requested) else { return Ok((-1, -1)) };
    // The epoch may be that of a newer leader. Consumers take `(-1, -1)` for a truncation, and
    // apply `auto.offset.reset`.
    if requested > partition.epoch()
        && partition.may_have_been_replaced(&shard)
        && !mutation::on(Bug::ReplacedLeaderRejectsEpoch)
    {
        return Err(ErrorCode::NotLeaderOrFollower);
    }
    if Some(requested) >= partition.log.last_epoch() && partition.is_completing_copy(&shard) {
        return Err(ErrorCode::LeaderNotAvailable);
    }
    let found = partition.epoch_end_in_any_tier(&shard, requested).await?;
    Ok(found.map_or((-1, -1), |(epoch, end)| (epoch.get(), end.get())))
}
