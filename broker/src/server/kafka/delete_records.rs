//! DeleteRecords (key 21), versions 0 to 2: advances the log start offset, permanently deleting the
//! records below it.

use metadata::acl::Operation;
use protocol::ErrorCode;
use protocol::kafka::delete_records::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopicResult,
};

use super::{Request, RequestError};
use crate::partitions::list_offsets::trim;
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;

/// Trims each partition. Responds once the new log start offsets are durable.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DeleteRecordsRequest<'_>>()?;
    let image = request.shard.view.image();
    let names = body.topics.iter().map(|topic| topic.name);
    let rejected = authorizer.unauthorized_topics(Operation::Delete, &image, names);
    let mut queries = Vec::new();
    for topic in &body.topics {
        for partition in &topic.partitions {
            let id = scatter::find(&image, topic.name, partition.partition_index);
            queries.push((id.filter(|_| !rejected.contains(topic.name)), partition.offset));
        }
    }
    let mut results = scatter::each(&request.shard, queries, trim).await.into_iter();
    let topics = body.topics.iter().map(|topic| DeleteRecordsTopicResult {
        name: topic.name,
        partitions: topic
            .partitions
            .iter()
            .zip(results.by_ref())
            .map(|(partition, result)| DeleteRecordsPartitionResult {
                partition_index: partition.partition_index,
                low_watermark: result.unwrap_or(-1),
                error_code: match result {
                    _ if rejected.contains(topic.name) => ErrorCode::TopicAuthorizationFailed,
                    result => result.err().unwrap_or(ErrorCode::None),
                },
            })
            .collect(),
    });
    let topics: Vec<_> = topics.collect();
    request.audit_codes(
        topics.iter().flat_map(|it| it.partitions.iter().map(|one| (it.name, one.error_code))),
    );
    request.encode_response(&DeleteRecordsResponse { topics, ..DeleteRecordsResponse::default() })
}
