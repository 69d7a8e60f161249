//! OffsetForLeaderEpoch (key 23), versions 2 to 4: returns the end offset of a leader epoch
//! (KIP-320).

use std::collections::BTreeSet;
use std::rc::Rc;

use metadata::acl::Operation;
use protocol::kafka::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition, OffsetForLeaderTopic, OffsetForLeaderTopicResult,
};
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, LeaderEpoch, TopicPartition, formats};
use runtime::Nanos;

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
    request.encode_response(&respond(&request.shard, &body, &rejected).await)
}

/// Returns the largest leader epoch of a partition that is at most `epoch`, and its end offset,
/// querying its leader if that is another broker. `None` if there is no such epoch, or if brokers
/// may be too old for the request.
pub(super) async fn from_leader(
    shard: &Rc<Shard>,
    id: TopicPartition,
    epoch: i32,
) -> Result<Option<(i32, i64)>, ErrorCode> {
    let image = shard.view.image();
    let topic = image.topic(id.topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let leader = topic.partition(id.index).and_then(|it| it.leader);
    let leader = leader.ok_or(ErrorCode::LeaderNotAvailable)?;
    let partitions = vec![OffsetForLeaderPartition {
        partition: id.index.get(),
        current_leader_epoch: -1,
        leader_epoch: epoch,
    }];
    let topics = vec![OffsetForLeaderTopic { topic: &topic.name, partitions }];
    let request = OffsetForLeaderEpochRequest { replica_id: -1, topics };
    let read = |response: OffsetForLeaderEpochResponse<'_>| {
        let all = response.topics.into_iter().flat_map(|topic| topic.partitions);
        all.last().map_or(Err(ErrorCode::UnknownServerError), |it| match it.error_code {
            ErrorCode::None => Ok((it.end_offset >= 0).then_some((it.leader_epoch, it.end_offset))),
            code => Err(code),
        })
    };
    if leader == shard.node.broker_id {
        read(respond(shard, &request, &BTreeSet::new()).await)
    } else if image.formats() >= formats::ICEBERG {
        shard.network.peers.send_request(shard, leader, &request, read).await?
    } else {
        Ok(None)
    }
}

/// Builds the response for a client or another broker. `rejected` lists the topics that the sender
/// may not describe.
pub(in crate::server) async fn respond<'a>(
    shard: &Rc<Shard>,
    body: &OffsetForLeaderEpochRequest<'a>,
    rejected: &BTreeSet<&str>,
) -> OffsetForLeaderEpochResponse<'a> {
    let (image, mut queries) = (shard.view.image(), Vec::new());
    // One heartbeat after this time confirms the leadership of all partitions.
    let received = shard.world.now();
    for (count, topic) in body.topics.iter().enumerate() {
        shard.world.yield_after(count).await;
        let known = image.topic_by_name(topic.topic).filter(|_| !rejected.contains(topic.topic));
        for partition in &topic.partitions {
            shard.world.yield_after(queries.len()).await;
            let id = scatter::find_in(known, partition.partition);
            queries.push((id, (partition.current_leader_epoch, partition.leader_epoch, received)));
        }
    }
    let mut results = scatter::each_concurrently(shard, queries, end_of).await.into_iter();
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
        let partitions = shard.world.collect(partitions).await;
        topics.push(OffsetForLeaderTopicResult { topic: topic.topic, partitions });
        shard.world.yield_after(topics.len()).await;
    }
    OffsetForLeaderEpochResponse { topics, ..OffsetForLeaderEpochResponse::default() }
}

/// Returns the largest epoch that is at most the requested one, and its end offset; `(-1, -1)` if
/// there is none.
async fn end_of(
    shard: Rc<Shard>,
    partition: Rc<Partition>,
    (current, requested, received): (i32, i32, Nanos),
) -> Result<(i32, i64), ErrorCode> {
    if !partition.serves_clients() {
        return Err(ErrorCode::NotLeaderOrFollower);
    }
    partition.check_epoch(current)?;
    let Some(requested) = LeaderEpoch::new(requested) else { return Ok((-1, -1)) };
    if Some(requested) >= partition.log.last_epoch() && partition.is_completing_copy(&shard) {
        return Err(ErrorCode::LeaderNotAvailable);
    }
    let found = partition.epoch_end_in_any_tier(&shard, requested).await?;
    // The consumer may have read from a newer leader. It would take `(-1, -1)` or an end below its
    // position for a truncation, and move back or apply `auto.offset.reset`.
    if !partition.confirm_epoch_end(&shard, requested.get(), found, received).await
        && !mutation::on(Bug::ReplacedLeaderRejectsEpoch)
    {
        return Err(ErrorCode::NotLeaderOrFollower);
    }
    Ok(found.map_or((-1, -1), |(epoch, end)| (epoch.get(), end.get())))
}
