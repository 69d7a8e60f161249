//! AlterConfigs (key 33), versions 0 to 2: replaces all configs of a resource.
//!
//! Configs that are not listed revert to their defaults, unlike with
//! [`super::incremental_alter_configs`].

use metadata::acl::Operation;
use metadata::control::{AlterConfigs, CommandError, ConfigOperation, Mode, OperationKind};
use protocol::ErrorCode;
use protocol::kafka::alter_configs::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResourceResponse, AlterConfigsResponse,
};

use super::{Request, RequestError};
use crate::controller_client::configs::{alter, target};
use crate::controller_client::decide::run_valid;
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, authorize_configs};

/// Alters the configs. Responds once they are in effect on every shard.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<AlterConfigsRequest<'_>>()?;
    let mode = if body.validate_only { Mode::Validate } else { Mode::Apply };
    let items = body.resources.iter().map(|resource| {
        let (kind, name) = (resource.resource_type, resource.resource_name);
        authorize_configs(authorizer, Operation::AlterConfigs, kind, name)?;
        Ok(command(resource))
    });
    let change = async |commands| alter(&request.shard, commands, mode).await;
    let results = run_valid(&request.shard, items, change).await;
    if !body.validate_only {
        request
            .audit_many(body.resources.iter().map(|resource| resource.resource_name), &results)
            .await;
    }
    let responses = body.resources.iter().zip(&results).map(|(resource, result)| {
        let (error_code, error_message) = code_and_message(result);
        AlterConfigsResourceResponse {
            error_code,
            error_message,
            resource_type: resource.resource_type,
            resource_name: resource.resource_name,
        }
    });
    request.encode_response(&AlterConfigsResponse {
        responses: responses.collect(),
        ..AlterConfigsResponse::default()
    })
}

fn command(resource: &AlterConfigsResource<'_>) -> AlterConfigs {
    let set = resource.configs.iter().map(|config| ConfigOperation {
        key: config.name.to_owned(),
        kind: OperationKind::Set,
        value: config.value.map(str::to_owned),
    });
    AlterConfigs {
        target: target(resource.resource_type, resource.resource_name),
        operations: set.collect(),
        replace: true,
    }
}

/// Converts a result to an error code and message.
pub(super) fn code_and_message(result: &Result<(), CommandError>) -> (ErrorCode, Option<&str>) {
    match result {
        Ok(()) => (ErrorCode::None, None),
        Err(api_error) => (api_error.code, Some(&api_error.message)),
    }
}
