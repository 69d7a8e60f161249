//! CreatePartitions (key 37), versions 0 to 3: adds partitions to topics.

use metadata::acl::{Operation, ResourceType};
use metadata::control::{AddPartitions, Mode};
use protocol::ErrorCode;
use protocol::kafka::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
    CreatePartitionsTopicResult,
};

use super::{Request, RequestError};
use crate::controller_client::topics;
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;
use crate::server::client_quotas::mutations::{Enforcement, apply_within_quota};

/// Adds the partitions. Responds once they are visible on every shard.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<CreatePartitionsRequest<'_>>()?;
    let mode = if body.validate_only { Mode::Validate } else { Mode::Apply };
    let items = body.topics.iter().map(|topic| {
        authorizer.check(Operation::Alter, ResourceType::Topic, topic.name)?;
        Ok(command(topic))
    });
    let grow = async |commands| topics::add_partitions(&request.shard, commands, mode).await;
    let enforcement = Enforcement::for_version(request.version.number, 3);
    let (shard, client_quotas) = (&request.shard, request.client_quotas.as_deref());
    let results = apply_within_quota(shard, client_quotas, mode, enforcement, items, grow).await;
    if !body.validate_only {
        request.audit_many(body.topics.iter().map(|topic| topic.name), &results).await;
    }
    let results = body.topics.iter().zip(&results).map(|(topic, result)| match result {
        Ok(()) => CreatePartitionsTopicResult {
            name: topic.name,
            error_code: ErrorCode::None,
            error_message: None,
        },
        Err(api_error) => CreatePartitionsTopicResult {
            name: topic.name,
            error_code: api_error.code,
            error_message: Some(&api_error.message),
        },
    });
    request.encode_response(&CreatePartitionsResponse {
        results: results.collect(),
        ..CreatePartitionsResponse::default()
    })
}

fn command(topic: &CreatePartitionsTopic<'_>) -> AddPartitions {
    let manual = topic.assignments.as_ref().map(|assignments| {
        assignments.iter().map(|assignment| assignment.broker_ids.clone()).collect()
    });
    AddPartitions { topic: topic.name.to_owned(), count: topic.count, assignments: manual }
}
