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
    let described: Vec<_> = body
        .resources
        .iter()
        .map(|resource| {
            // Reject duplicates, so that a small request cannot cause a huge response.
            if !seen.insert((resource.resource_type, resource.resource_name)) {
                let message = "Each resource must appear at most once.".to_owned();
                return Err(CommandError { code: ErrorCode::InvalidRequest, message });
            }
            authorize_configs(
                authorizer,
                Operation::DescribeConfigs,
                resource.resource_type,
                resource.resource_name,
            )?;
            describe(&request.shard, &image, resource)
        })
        .collect();
    let results = body.resources.iter().zip(&described).map(|(resource, described)| {
        let head = DescribeConfigsResult {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name,
            ..DescribeConfigsResult::default()
        };
        match described {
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
        }
    });
    request.encode_response(&DescribeConfigsResponse {
        results: results.collect(),
        ..DescribeConfigsResponse::default()
    })
}

fn describe(
    shard: &Shard,
    image: &Image,
    resource: &DescribeConfigsResource<'_>,
) -> Result<Vec<DescribedConfig>, CommandError> {
    let target = configs::target(resource.resource_type, resource.resource_name);
    let mut configs = configs::describe(shard, image, &target)?;
    if let Some(keys) = &resource.configuration_keys
        && !keys.is_empty()
    {
        configs.retain(|config| keys.contains(&config.key.name));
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
