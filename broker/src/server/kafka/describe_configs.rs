//! DescribeConfigs (key 32), versions 0 to 4: lists topic and broker configs with their sources.
//!
//! Configs that have their default value are listed too, because tools compare the whole list.

use std::collections::BTreeSet;

use metadata::Image;
use metadata::acl::Operation;
use metadata::config::{DescribedConfig, Source};
use metadata::control::CommandError;
use protocol::ErrorCode;
use protocol::kafka::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, DescribeConfigsSynonym,
};

use super::list_response::ListResponse;
use super::{Request, RequestError};
use crate::controller_client::configs::{self, resource};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, authorize_configs};
use crate::shard::Shard;

/// Describes each resource.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DescribeConfigsRequest<'_>>()?;
    let image = request.shard.view.image();
    let mut seen = BTreeSet::new();
    let count = body.resources.len();
    let mut response = ListResponse::new::<DescribeConfigsResponse<'_>>(request, count)?;
    for resource in &body.resources {
        let (kind, name) = (resource.resource_type, resource.resource_name);
        // Reject duplicates, so that a small request cannot cause a huge response.
        let allowed = if seen.insert((kind, name)) {
            authorize_configs(authorizer, Operation::DescribeConfigs, kind, name)
        } else {
            let message = "Each resource must appear at most once.";
            Err(CommandError::new(ErrorCode::InvalidRequest, message))
        };
        let described = match allowed {
            Ok(()) => describe(&request.shard, &image, resource).await,
            Err(api_error) => Err(api_error),
        };
        let head = DescribeConfigsResult {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name,
            ..DescribeConfigsResult::default()
        };
        let result = match &described {
            Ok(configs) => DescribeConfigsResult {
                configs: configs
                    .iter()
                    .map(|config| entry(config, resource.resource_type, &body))
                    .collect(),
                ..head
            },
            Err(api_error) => DescribeConfigsResult {
                error_code: api_error.code,
                error_message: Some(&api_error.message),
                ..head
            },
        };
        response.push(&result).await?;
    }
    Ok(response.finish())
}

async fn describe(
    shard: &Shard,
    image: &Image,
    resource: &DescribeConfigsResource<'_>,
) -> Result<Vec<DescribedConfig>, CommandError> {
    let target = configs::target(resource.resource_type, resource.resource_name);
    let mut configs = configs::describe(shard, image, &target)?;
    if let Some(keys) = &resource.configuration_keys
        && !keys.is_empty()
    {
        let requested = configs.into_iter().map(|it| keys.contains(&it.key.name).then_some(it));
        configs = shard.world.collect(requested).await.into_iter().flatten().collect();
    }
    Ok(configs)
}

fn entry<'a>(
    config: &'a DescribedConfig,
    resource_type: i8,
    body: &DescribeConfigsRequest<'_>,
) -> DescribeConfigsResourceResult<'a> {
    let synonyms = config.synonyms.iter().map(|synonym| DescribeConfigsSynonym {
        name: synonym.name,
        value: synonym.value.as_deref(),
        source: synonym.source.code(),
    });
    DescribeConfigsResourceResult {
        name: config.key.name,
        value: config.value.as_deref(),
        read_only: config.read_only,
        is_default: match resource_type {
            resource::TOPIC => config.source != Source::DynamicTopic,
            _ => config.source == Source::Default,
        },
        config_source: config.source.code(),
        is_sensitive: config.key.is_sensitive(),
        synonyms: if body.include_synonyms { synonyms.collect() } else { Vec::new() },
        config_type: config.key.kind.code(),
        documentation: body.include_documentation.then_some(config.key.doc),
    }
}
