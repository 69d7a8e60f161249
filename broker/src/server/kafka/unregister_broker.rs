//! UnregisterBroker (key 64), version 0: removes the registration of a decommissioned broker.

use metadata::acl::{Operation, ResourceType};
use metadata::control::{Command, Refusal, Reply};
use protocol::kafka::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use protocol::{BrokerId, ErrorCode};

use super::{Broken, Request};
use crate::controller::decide::{decide, unexpected};
use crate::partitions::answer::Answer;
use crate::server::rights::{Rights, words};

/// Forwards the request to the controller.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<UnregisterBrokerRequest>()?;
    if !rights.cluster(Operation::Alter) {
        return request.answer(&UnregisterBrokerResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed,
            error_message: Some(words(ResourceType::Cluster)),
            ..UnregisterBrokerResponse::default()
        });
    }
    let removed = match BrokerId::new(body.broker_id) {
        None => Err(Refusal {
            code: ErrorCode::BrokerIdNotRegistered,
            message: format!("Broker ID {} is not currently registered.", body.broker_id),
        }),
        Some(broker) => match decide(&request.shard, Command::RemoveBroker(broker)).await {
            Ok(Reply::Removed(result)) => result,
            Ok(_) => Err(unexpected()),
            Err(refusal) => Err(refusal),
        },
    };
    let name = body.broker_id.to_string();
    request.note(std::iter::once(name.as_str()), [&removed]);
    let refusal = removed.as_ref().err();
    request.answer(&UnregisterBrokerResponse {
        error_code: refusal.map_or(ErrorCode::None, |refusal| refusal.code),
        error_message: refusal.map(|refusal| refusal.message.as_str()),
        ..UnregisterBrokerResponse::default()
    })
}
