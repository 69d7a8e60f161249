//! DescribeProducers (key 61), version 0: the producer state of partitions (KIP-664). Followers
//! respond too, so that an operator can find a transaction that hangs on one replica.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use metadata::acl::Operation;
use protocol::kafka::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, PartitionResponse, ProducerState,
    TopicResponse,
};
use protocol::{ErrorCode, TopicPartition};

use super::{Request, RequestError};
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;
use crate::shard::Shard;

/// Lists the active producers of each partition.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DescribeProducersRequest<'_>>()?;
    let image = request.shard.view.image();
    let names = body.topics.iter().map(|topic| topic.name);
    let rejected = authorizer.unauthorized_topics(Operation::Read, &image, names).await;
    let mut queries = Vec::new();
    let mut seen: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
    for (count, topic) in body.topics.iter().enumerate() {
        request.shard.world.yield_after(count).await;
        let known = image.topic_by_name(topic.name).filter(|_| !rejected.contains(topic.name));
        let seen = seen.entry(topic.name).or_default();
        for index in &topic.partition_indexes {
            request.shard.world.yield_after(queries.len()).await;
            // List a repeated partition only once, so that a small request cannot cause a huge
            // response.
            queries.push((scatter::find_in(known, *index).filter(|_| seen.insert(*index)), ()));
        }
    }
    let mut results = scatter::each_replica(&request.shard, queries, producers).await.into_iter();
    let mut topics = Vec::with_capacity(body.topics.len());
    for topic in &body.topics {
        let is_denied = rejected.contains(topic.name);
        let partitions =
            topic.partition_indexes.iter().zip(results.by_ref()).map(|(index, result)| {
                let error_code = match &result {
                    _ if is_denied => ErrorCode::TopicAuthorizationFailed,
                    result => result.as_ref().err().copied().unwrap_or(ErrorCode::None),
                };
                PartitionResponse {
                    partition_index: *index,
                    error_code,
                    error_message: (error_code != ErrorCode::None).then(|| error_code.about()),
                    active_producers: result.unwrap_or_default(),
                }
            });
        let partitions = request.shard.world.collect(partitions).await;
        topics.push(TopicResponse { name: topic.name, partitions });
        request.shard.world.yield_after(topics.len()).await;
    }
    request.encode_response(&DescribeProducersResponse {
        topics,
        ..DescribeProducersResponse::default()
    })
}

async fn producers(
    shard: Rc<Shard>,
    id: TopicPartition,
    (): (),
) -> Result<Vec<ProducerState>, ErrorCode> {
    let known = match (shard.partition(id), shard.follower_log(id)) {
        (Some(leader), _) => leader.log.producers(),
        (None, Some(follower)) => follower.log.producers(),
        (None, None) => return Err(shard.view.not_served_error(id)),
    };
    let state = known.iter().map(|producer| ProducerState {
        producer_id: producer.id,
        producer_epoch: i32::from(producer.epoch),
        last_sequence: producer.last_sequence,
        last_timestamp: producer.last_timestamp,
        coordinator_epoch: producer.coordinator_epoch,
        current_txn_start_offset: producer.transaction_start_offset,
    });
    Ok(state.collect())
}
