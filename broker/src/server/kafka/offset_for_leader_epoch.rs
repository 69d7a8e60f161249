//! OffsetForLeaderEpoch (key 23), versions 2 to 4: returns the end offset of a leader epoch
//! (KIP-320).

use std::rc::Rc;

use metadata::acl::Operation;
use protocol::kafka::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderTopicResult,
};
use protocol::{ErrorCode, LeaderEpoch};

use super::{Broken, Request};
use crate::partitions::answer::Answer;
use crate::partitions::partition::Partition;
use crate::partitions::scatter;
use crate::server::rights::Rights;
use crate::shard::Shard;

/// Looks up the end offset of each requested epoch.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<OffsetForLeaderEpochRequest<'_>>()?;
    let image = request.shard.view.image();
    let names = body.topics.iter().map(|topic| topic.topic);
    let refused = rights.refused(Operation::Describe, &image, names);
    let mut questions = Vec::new();
    for topic in &body.topics {
        for partition in &topic.partitions {
            let id = scatter::find(&image, topic.topic, partition.partition);
            let id = id.filter(|_| !refused.contains(topic.topic));
            questions.push((id, (partition.current_leader_epoch, partition.leader_epoch)));
        }
    }
    let mut answers = scatter::each(&request.shard, questions, end_of).await.into_iter();
    let topics = body.topics.iter().map(|topic| OffsetForLeaderTopicResult {
        topic: topic.topic,
        partitions: topic
            .partitions
            .iter()
            .zip(answers.by_ref())
            .map(|(partition, answer)| {
                let answer = match answer {
                    _ if refused.contains(topic.topic) => Err(ErrorCode::TopicAuthorizationFailed),
                    answer => answer,
                };
                let (leader_epoch, end_offset) = answer.unwrap_or((-1, -1));
                EpochEndOffset {
                    error_code: answer.err().unwrap_or(ErrorCode::None),
                    partition: partition.partition,
                    leader_epoch,
                    end_offset,
                }
            })
            .collect(),
    });
    request.answer(&OffsetForLeaderEpochResponse {
        topics: topics.collect(),
        ..OffsetForLeaderEpochResponse::default()
    })
}

/// Returns the largest epoch that is at most the requested one, and its end offset; `(-1, -1)` if
/// there is none.
async fn end_of(
    _shard: Rc<Shard>,
    partition: Rc<Partition>,
    (current, asked): (i32, i32),
) -> Result<(i32, i64), ErrorCode> {
    partition.check_epoch(current)?;
    let Some(asked) = LeaderEpoch::new(asked) else { return Ok((-1, -1)) };
    Ok(partition.epoch_end(asked).map_or((-1, -1), |(epoch, end)| (epoch.get(), end.get())))
}
