//! CreateTopics (key 19), versions 0 to 7: creates topics, or only validates the request.

use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::config::DescribedConfig;
use metadata::control::{CommandError, CreatedTopic, Mode, NewTopic};
use protocol::ErrorCode;
use protocol::kafka::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest,
    CreateTopicsResponse,
};

use super::list_response::ListResponse;
use super::{Request, RequestError};
use crate::controller_client::topics;
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;
use crate::server::client_quotas::mutations::{Enforcement, apply_within_quota};
use crate::shard::settings;

/// Creates the topics. Responds once they are visible on every shard.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<CreateTopicsRequest<'_>>()?;
    let mode = if body.validate_only { Mode::Validate } else { Mode::Apply };
    let has_cluster_permission =
        authorizer.is_allowed(Operation::Create, ResourceType::Cluster, CLUSTER);
    let items = body.topics.iter().map(|topic| {
        if !has_cluster_permission {
            authorizer.check(Operation::Create, ResourceType::Topic, topic.name)?;
        }
        Ok(command(topic))
    });
    let create = async |commands| topics::create(&request.shard, commands, mode).await;
    let enforcement = Enforcement::for_version(request.version.number, 6);
    let (shard, client_quotas) = (&request.shard, request.client_quotas.as_deref());
    let results = apply_within_quota(shard, client_quotas, mode, enforcement, items, create).await;
    if !body.validate_only {
        request.audit_many(body.topics.iter().map(|topic| topic.name), &results).await;
    }
    let image = request.shard.view.image();
    let layers = settings::layers(&request.shard, &image);
    let mut response = ListResponse::new::<CreateTopicsResponse<'_>>(request, results.len())?;
    for (topic, result) in body.topics.iter().zip(&results) {
        let may_describe_configs = |_: &&CreatedTopic| {
            authorizer.is_allowed(Operation::DescribeConfigs, ResourceType::Topic, topic.name)
        };
        let visible = result.as_ref().ok().filter(may_describe_configs);
        let configs = visible.map(|created| layers.describe_topic(Some(&created.configs)));
        response.push(&topic_result(topic.name, result, configs.as_deref())).await?;
    }
    Ok(response.finish())
}

fn command(topic: &CreatableTopic<'_>) -> NewTopic {
    NewTopic {
        name: topic.name.to_owned(),
        partitions: topic.num_partitions,
        replication_factor: topic.replication_factor,
        assignments: topic
            .assignments
            .iter()
            .map(|assignment| (assignment.partition_index, assignment.broker_ids.clone()))
            .collect(),
        configs: topic
            .configs
            .iter()
            .map(|config| (config.name.to_owned(), config.value.map(str::to_owned)))
            .collect(),
    }
}

/// `configs` is `None` if the client may not describe them.
fn topic_result<'a>(
    name: &'a str,
    result: &'a Result<CreatedTopic, CommandError>,
    configs: Option<&'a [DescribedConfig]>,
) -> CreatableTopicResult<'a> {
    let created = match result {
        Ok(created) => created,
        Err(api_error) => {
            return CreatableTopicResult {
                name,
                error_code: api_error.code,
                error_message: Some(&api_error.message),
                configs: Some(Vec::new()),
                ..CreatableTopicResult::default()
            };
        }
    };
    let Some(configs) = configs else {
        return CreatableTopicResult {
            name,
            topic_id: created.id,
            topic_config_error_code: ErrorCode::TopicAuthorizationFailed,
            ..CreatableTopicResult::default()
        };
    };
    let configs = configs.iter().map(|config| CreatableTopicConfigs {
        name: config.key.name,
        value: config.value.as_deref(),
        read_only: config.read_only,
        config_source: config.source.code(),
        is_sensitive: config.key.is_sensitive(),
    });
    CreatableTopicResult {
        name,
        topic_id: created.id,
        num_partitions: created.partitions,
        replication_factor: created.replication_factor,
        configs: Some(configs.collect()),
        ..CreatableTopicResult::default()
    }
}
