//! CreatePartitions (key 37), versions 0 to 3: adds partitions to topics.

use metadata::acl::{Operation, ResourceType};
use metadata::control::{AddPartitions, Mode};
use protocol::ErrorCode;
use protocol::kafka::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
    CreatePartitionsTopicResult,
};

use super::{Broken, Request};
use crate::controller::topics;
use crate::partitions::answer::Answer;
use crate::server::account::mutations::{Enforcement, apply_within_quota};
use crate::server::rights::Rights;

/// Adds the partitions. Responds once they are visible on every shard.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<CreatePartitionsRequest<'_>>()?;
    let mode = if body.validate_only { Mode::Validate } else { Mode::Apply };
    let items = body.topics.iter().map(|topic| {
        rights.check(Operation::Alter, ResourceType::Topic, topic.name)?;
        Ok(command(topic))
    });
    let grow = async |commands| topics::grow(&request.shard, commands, mode).await;
    let enforcement = Enforcement::for_version(request.version.number, 3);
    let (shard, account) = (&request.shard, request.account.as_deref());
    let results = apply_within_quota(shard, account, mode, enforcement, items, grow).await;
    if !body.validate_only {
        request.note(body.topics.iter().map(|topic| topic.name), &results);
    }
    let results = body.topics.iter().zip(&results).map(|(topic, result)| match result {
        Ok(()) => CreatePartitionsTopicResult {
            name: topic.name,
            error_code: ErrorCode::None,
            error_message: None,
        },
        Err(refusal) => CreatePartitionsTopicResult {
            name: topic.name,
            error_code: refusal.code,
            error_message: Some(&refusal.message),
        },
    });
    request.answer(&CreatePartitionsResponse {
        results: results.collect(),
        ..CreatePartitionsResponse::default()
    })
}

fn command(topic: &CreatePartitionsTopic<'_>) -> AddPartitions {
    let by_hand = topic.assignments.as_ref().map(|assignments| {
        assignments.iter().map(|assignment| assignment.broker_ids.clone()).collect()
    });
    AddPartitions { topic: topic.name.to_owned(), count: topic.count, assignments: by_hand }
}
