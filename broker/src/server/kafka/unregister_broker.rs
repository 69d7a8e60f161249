//! UnregisterBroker (key 64), version 0: removes the registration of a decommissioned broker.

use metadata::acl::{Operation, ResourceType};
use metadata::control::{Command, CommandError, Reply};
use protocol::kafka::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use protocol::{BrokerId, ErrorCode};

use super::{Request, RequestError};
use crate::controller_client::decide::{decide, unexpected};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, denied_message};

/// Forwards the request to the controller.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<UnregisterBrokerRequest>()?;
    if !authorizer.authorize_cluster(Operation::Alter) {
        return request.encode_response(&UnregisterBrokerResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed,
            error_message: Some(denied_message(ResourceType::Cluster)),
            ..UnregisterBrokerResponse::default()
        });
    }
    let removed = match BrokerId::new(body.broker_id) {
        None => Err(CommandError {
            code: ErrorCode::BrokerIdNotRegistered,
            message: format!("Broker ID {} is not currently registered.", body.broker_id),
        }),
        Some(broker) => match decide(&request.shard, Command::RemoveBroker(broker)).await {
            Ok(Reply::Removed(result)) => result,
            Ok(_) => Err(unexpected()),
            Err(api_error) => Err(api_error),
        },
    };
    let name = body.broker_id.to_string();
    request.audit(std::iter::once(name.as_str()), [&removed]);
    let api_error = removed.as_ref().err();
    request.encode_response(&UnregisterBrokerResponse {
        error_code: api_error.map_or(ErrorCode::None, |api_error| api_error.code),
        error_message: api_error.map(|api_error| api_error.message.as_str()),
        ..UnregisterBrokerResponse::default()
    })
}
