//! IncrementalAlterConfigs (key 44), versions 0 and 1: changes individual configs and leaves the
//! others unchanged (KIP-339).

use metadata::acl::Operation;
use metadata::control::{AlterConfigs, CommandError, ConfigOperation, Mode, OperationKind};
use protocol::ErrorCode;
use protocol::kafka::incremental_alter_configs::{
    AlterConfigsResource, AlterConfigsResourceResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};

use super::alter_configs::code_and_message;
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
    let body = request.decode::<IncrementalAlterConfigsRequest<'_>>()?;
    let mode = if body.validate_only { Mode::Validate } else { Mode::Apply };
    let items = body.resources.iter().map(|resource| {
        let (kind, name) = (resource.resource_type, resource.resource_name);
        authorize_configs(authorizer, Operation::AlterConfigs, kind, name)?;
        command(resource)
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
    request.encode_response(&IncrementalAlterConfigsResponse {
        responses: responses.collect(),
        ..IncrementalAlterConfigsResponse::default()
    })
}

fn command(resource: &AlterConfigsResource<'_>) -> Result<AlterConfigs, CommandError> {
    let operations = resource.configs.iter().map(|config| {
        let kind = OperationKind::new(config.config_operation).ok_or_else(|| CommandError {
            code: ErrorCode::InvalidRequest,
            message: format!("Unknown operation type {}", config.config_operation),
        })?;
        let value = config.value.map(str::to_owned);
        Ok(ConfigOperation { key: config.name.to_owned(), kind, value })
    });
    Ok(AlterConfigs {
        target: target(resource.resource_type, resource.resource_name),
        operations: operations.collect::<Result<_, CommandError>>()?,
        replace: false,
    })
}
