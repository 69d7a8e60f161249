//! RotateClusterKey (key 10103), version 0: replaces the key between brokers.

use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::{Command, CommandError};
use protocol::ErrorCode;
use protocol::kafka::rotate_cluster_key::{RotateClusterKeyRequest, RotateClusterKeyResponse};

use super::alter_configs::code_and_message;
use super::{Request, RequestError};
use crate::controller_client::decide::{decide, new_node_key};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Needs `ALTER` on the cluster. Responds once this broker rejects the old key.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<RotateClusterKeyRequest>()?;
    let rotate = async {
        authorizer.check(Operation::Alter, ResourceType::Cluster, CLUSTER)?;
        if request.shard.view.image().member_key().is_none() {
            let message = "The cluster has no key, because it does not use ACLs.";
            return Err(CommandError::new(ErrorCode::SecurityDisabled, message));
        }
        if !body.validate_only {
            decide(&request.shard, Command::RotateMemberKey(new_node_key(&request.shard)?)).await?;
        }
        Ok(())
    };
    let result = rotate.await;
    if !body.validate_only {
        request.audit(std::iter::once(CLUSTER), [&result]);
    }
    let (error_code, error_message) = code_and_message(&result);
    request.encode_response(&RotateClusterKeyResponse {
        throttle_time_ms: 0,
        error_code,
        error_message,
    })
}
