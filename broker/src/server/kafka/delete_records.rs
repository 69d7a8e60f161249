//! DeleteRecords (key 21), versions 0 to 2: advances the log start offset, permanently deleting the
//! records below it.

use metadata::acl::Operation;
use protocol::ErrorCode;
use protocol::kafka::delete_records::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopicResult,
};

use super::{Broken, Request};
use crate::partitions::answer::Answer;
use crate::partitions::list_offsets::trim;
use crate::partitions::scatter;
use crate::server::rights::Rights;

/// Trims each partition. Responds once the new log start offsets are durable.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<DeleteRecordsRequest<'_>>()?;
    let image = request.shard.view.image();
    let names = body.topics.iter().map(|topic| topic.name);
    let refused = rights.refused(Operation::Delete, &image, names);
    let mut questions = Vec::new();
    for topic in &body.topics {
        for partition in &topic.partitions {
            let id = scatter::find(&image, topic.name, partition.partition_index);
            questions.push((id.filter(|_| !refused.contains(topic.name)), partition.offset));
        }
    }
    let mut answers = scatter::each(&request.shard, questions, trim).await.into_iter();
    let topics = body.topics.iter().map(|topic| DeleteRecordsTopicResult {
        name: topic.name,
        partitions: topic
            .partitions
            .iter()
            .zip(answers.by_ref())
            .map(|(partition, answer)| DeleteRecordsPartitionResult {
                partition_index: partition.partition_index,
                low_watermark: answer.unwrap_or(-1),
                error_code: match answer {
                    _ if refused.contains(topic.name) => ErrorCode::TopicAuthorizationFailed,
                    answer => answer.err().unwrap_or(ErrorCode::None),
                },
            })
            .collect(),
    });
    let topics: Vec<_> = topics.collect();
    request.note_codes(
        topics.iter().flat_map(|it| it.partitions.iter().map(|one| (it.name, one.error_code))),
    );
    request.answer(&DeleteRecordsResponse { topics, ..DeleteRecordsResponse::default() })
}
