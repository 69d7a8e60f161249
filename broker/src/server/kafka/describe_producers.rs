//! DescribeProducers (key 61), version 0: the producers that partitions remember (KIP-664).
//! Followers respond too, so that an operator can find a transaction that hangs on one replica.

use std::collections::BTreeSet;
use std::rc::Rc;

use metadata::acl::Operation;
use protocol::kafka::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, PartitionResponse, ProducerState,
    TopicResponse,
};
use protocol::{ErrorCode, TopicPartition};

use super::{Broken, Request};
use crate::partitions::answer::Answer;
use crate::partitions::scatter;
use crate::server::rights::Rights;
use crate::shard::Shard;

/// Lists the active producers of each partition.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<DescribeProducersRequest<'_>>()?;
    let image = request.shard.view.image();
    let names = body.topics.iter().map(|topic| topic.name);
    let refused = rights.refused(Operation::Read, &image, names);
    let mut questions = Vec::new();
    let mut seen = BTreeSet::new();
    for topic in &body.topics {
        for index in &topic.partition_indexes {
            // List a repeated partition only once, so that a small request cannot cause a huge
            // response.
            let first = seen.insert((topic.name, *index)) && !refused.contains(topic.name);
            let id = if first { scatter::find(&image, topic.name, *index) } else { None };
            questions.push((id, ()));
        }
    }
    let mut answers = scatter::each_replica(&request.shard, questions, producers).await.into_iter();
    let topics = body.topics.iter().map(|topic| TopicResponse {
        name: topic.name,
        partitions: topic
            .partition_indexes
            .iter()
            .zip(answers.by_ref())
            .map(|(index, answer)| {
                let error_code = match &answer {
                    _ if refused.contains(topic.name) => ErrorCode::TopicAuthorizationFailed,
                    answer => answer.as_ref().err().copied().unwrap_or(ErrorCode::None),
                };
                PartitionResponse {
                    partition_index: *index,
                    error_code,
                    error_message: (error_code != ErrorCode::None).then(|| error_code.about()),
                    active_producers: answer.unwrap_or_default(),
                }
            })
            .collect(),
    });
    request.answer(&DescribeProducersResponse {
        topics: topics.collect(),
        ..DescribeProducersResponse::default()
    })
}

async fn producers(
    shard: Rc<Shard>,
    id: TopicPartition,
    (): (),
) -> Result<Vec<ProducerState>, ErrorCode> {
    let known = match (shard.partition(id), shard.copy(id)) {
        (Some(leader), _) => leader.log.producers(),
        (None, Some(follower)) => follower.log.producers(),
        (None, None) => return Err(shard.view.absent(id)),
    };
    let state = known.iter().map(|producer| ProducerState {
        producer_id: producer.id,
        producer_epoch: i32::from(producer.epoch),
        last_sequence: producer.last_sequence,
        last_timestamp: producer.last_timestamp,
        coordinator_epoch: producer.coordinator_epoch,
        current_txn_start_offset: producer.open_from,
    });
    Ok(state.collect())
}
