//! Native DescribeConfigs and AlterConfigs.

use metadata::acl::Operation;
use metadata::config::DescribedConfig;
use metadata::control::{AlterConfigs, CommandError, ConfigOperation, ConfigTarget, OperationKind};
use protocol::ErrorCode;
use protocol::native::configs::{
    AlterConfigsView, Change, ChangesView, ConfigEntry, ConfigQueryView, DescribeConfigsResponse,
    DescribeConfigsView, Resource, ResourceConfigs as WireDescribed,
};
use protocol::native::{ENTRIES_MAX, TABLES_MAX};

use super::topics::{admin_response, mode, outcome};
use super::{NativeError, Request, truncate_message};
use crate::controller_client::configs;
use crate::controller_client::decide::run_valid;
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::authorize_configs;

/// Describes each resource.
pub(super) fn describe(request: &Request<'_>) -> Result<EncodedResponse, NativeError> {
    let body = DescribeConfigsView::read(&request.frame)?;
    if body.resources().map(|query| query.keys().len()).sum::<usize>() > ENTRIES_MAX {
        return Err(NativeError::rejected(ErrorCode::InvalidRequest, "too many keys"));
    }
    let image = request.shard.view.image();
    let mut described = Vec::new();
    // The response has one FlatBuffers table for itself, one per resource and one per config.
    let mut tables = 1;
    for query in body.resources() {
        let (kind, name) = kafka_type(query.resource());
        let allowed =
            authorize_configs(&request.authorizer, Operation::DescribeConfigs, kind, name);
        let target = target(query.resource());
        let result = allowed.and_then(|()| configs::describe(request.shard, &image, &target));
        let result = result.map(|all| filter_keys(all, &query));
        tables += 1 + result.as_ref().map_or(0, Vec::len);
        if tables > TABLES_MAX {
            let message =
                "too many configurations for one response: request fewer resources or keys";
            return Err(NativeError::rejected(ErrorCode::InvalidRequest, message));
        }
        described.push((query.resource(), result));
    }
    let entries: Vec<Vec<ConfigEntry<'_>>> =
        described.iter().map(|(_, result)| result.iter().flatten().map(entry).collect()).collect();
    let resources: Vec<WireDescribed<'_>> = described
        .iter()
        .zip(&entries)
        .map(|((resource, result), entries)| {
            let api_error = result.as_ref().err();
            WireDescribed {
                error: api_error.map_or(ErrorCode::None, |api_error| api_error.code),
                message: api_error.map_or("", |api_error| truncate_message(&api_error.message)),
                resource: *resource,
                entries,
            }
        })
        .collect();
    let body = DescribeConfigsResponse { resources: &resources };
    request.encode_response(|correlation, encoder| body.encode(correlation, encoder))
}

/// Keeps the configs requested by name, or all of them if none were named.
fn filter_keys(mut all: Vec<DescribedConfig>, query: &ConfigQueryView<'_>) -> Vec<DescribedConfig> {
    let keys: Vec<&str> = query.keys().collect();
    if !keys.is_empty() {
        all.retain(|config| keys.contains(&config.key.name));
    }
    all
}

fn entry(config: &DescribedConfig) -> ConfigEntry<'_> {
    ConfigEntry {
        name: config.key.name,
        value: config.value.as_deref(),
        source: config.source.code().unsigned_abs(),
        read_only: config.read_only,
        sensitive: config.key.is_sensitive(),
    }
}

/// Alters the configs. Responds once they are in effect on every shard.
pub(super) async fn alter(request: &Request<'_>) -> Result<EncodedResponse, NativeError> {
    let body = AlterConfigsView::read(&request.frame)?;
    let items = body.resources().map(|changes| {
        let (kind, name) = kafka_type(changes.resource());
        authorize_configs(&request.authorizer, Operation::AlterConfigs, kind, name)?;
        Ok(command(&changes))
    });
    let mode = mode(body.dry_run());
    let change = async |commands| configs::alter(request.shard, commands, mode).await;
    let results: Vec<Result<(), CommandError>> = run_valid(items, change).await;
    let names = body.resources().map(|changes| kafka_type(changes.resource()).1);
    admin_response(request, mode, names, &results.iter().map(outcome).collect::<Vec<_>>())
}

fn command(changes: &ChangesView<'_>) -> AlterConfigs {
    let operations = changes.changes().map(|(key, change)| {
        let (kind, value) = match change {
            Change::Set(value) => (OperationKind::Set, Some(value)),
            Change::Delete => (OperationKind::Delete, None),
            Change::Append(value) => (OperationKind::Append, Some(value)),
            Change::Subtract(value) => (OperationKind::Subtract, Some(value)),
        };
        ConfigOperation { key: key.to_owned(), kind, value: value.map(str::to_owned) }
    });
    AlterConfigs {
        target: target(changes.resource()),
        operations: operations.collect(),
        replace: false,
    }
}

/// Returns the resource's Kafka type and name. An unknown type is authorized as the cluster.
fn kafka_type(resource: Resource<'_>) -> (i8, &str) {
    match resource {
        Resource::Topic(name) => (configs::resource::TOPIC, name),
        Resource::Broker(name) => (configs::resource::BROKER, name),
        Resource::Unknown(_, name) => (0, name),
    }
}

/// Converts the resource to the controller's config target.
fn target(resource: Resource<'_>) -> ConfigTarget {
    match resource {
        Resource::Topic(name) => ConfigTarget::Topic(name.to_owned()),
        Resource::Broker(name) => ConfigTarget::Broker(name.to_owned()),
        // Resource types that exist only in the Kafka protocol are not supported here.
        Resource::Unknown(_, name) => ConfigTarget::Other(0, name.to_owned()),
    }
}
