//! DeleteTopics (key 20), versions 0 to 6: delete topics, by name or from version 6 on by id.

use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::{DeleteTopic, Mode};
use protocol::kafka::delete_topics::{
    DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse,
};
use protocol::{ErrorCode, TopicId};

use super::{Broken, Request};
use crate::controller::topics;
use crate::partitions::answer::Answer;
use crate::server::account::mutations::{Enforcement, apply_within_quota};
use crate::server::rights::{Rights, refusal};

/// Deletes the topics. Responds once they are removed from every shard.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<DeleteTopicsRequest<'_>>()?;
    let version = request.version.number;
    let asked: Vec<(Option<&str>, TopicId)> = if version >= 6 {
        body.topics.iter().map(|topic| (topic.name, topic.topic_id)).collect()
    } else {
        body.topic_names.iter().map(|name| (Some(*name), TopicId::ZERO)).collect()
    };
    let image = request.shard.view.image();
    let may_all = rights.sees(Operation::Delete, ResourceType::Cluster, CLUSTER);
    let may = |name: Option<&str>, id| match (name, image.topic(id)) {
        _ if may_all => true,
        (Some(name), _) => rights.may(Operation::Delete, ResourceType::Topic, name),
        (None, Some(topic)) => rights.topic(Operation::Delete, topic),
        // No topic has this id, and revealing that needs no permission.
        (None, None) => true,
    };
    let items = asked.iter().map(|&(name, id)| match may(name, id) {
        true => Ok(DeleteTopic { name: name.map(str::to_owned), id }),
        false => Err(refusal(ResourceType::Topic)),
    });
    let delete = async |commands| topics::delete(&request.shard, commands).await;
    let enforcement = Enforcement::for_version(request.version.number, 5);
    let (shard, account) = (&request.shard, request.account.as_deref());
    let results = apply_within_quota(shard, account, Mode::Apply, enforcement, items, delete).await;
    let name = |&(name, id): &(Option<&'_ str>, TopicId)| -> String {
        name.map_or_else(|| id.to_string(), str::to_owned)
    };
    let names: Vec<String> = asked.iter().map(name).collect();
    request.note(names.iter().map(String::as_str), &results);
    let responses = asked.iter().zip(&results).map(|(&(name, id), result)| match result {
        Ok((id, name)) => DeletableTopicResult {
            name: Some(name),
            topic_id: *id,
            ..DeletableTopicResult::default()
        },
        Err(refusal) => DeletableTopicResult {
            name: if version >= 6 { name } else { Some(name.unwrap_or_default()) },
            topic_id: id,
            error_code: code(refusal.code, version),
            error_message: Some(&refusal.message),
        },
    });
    request.answer(&DeleteTopicsResponse {
        responses: responses.collect(),
        ..DeleteTopicsResponse::default()
    })
}

/// Maps `TOPIC_DELETION_DISABLED` to a code that clients before version 3 understand.
fn code(code: ErrorCode, version: i16) -> ErrorCode {
    match code {
        ErrorCode::TopicDeletionDisabled if version < 3 => ErrorCode::InvalidRequest,
        code => code,
    }
}
