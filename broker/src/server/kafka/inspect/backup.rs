//! A backup of the metadata that this broker has applied. It needs no controller.

use inspect::backup::{BackupQuery, BackupReport};
use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::backup::Backup;
use metadata::control::CommandError;
use protocol::ErrorCode;

use crate::server::audit;
use crate::server::authorizer::Authorizer;
use crate::server::kafka::Request;
use crate::shard::listener::KAFKA_LISTENER;

pub(super) async fn report(
    request: &Request,
    authorizer: &Authorizer,
    query: BackupQuery,
) -> Result<BackupReport, CommandError> {
    authorizer.check(Operation::ClusterAction, ResourceType::Cluster, CLUSTER)?;
    // The key between brokers bypasses all ACLs, so the caller must be allowed to change them.
    authorizer.check(Operation::Alter, ResourceType::Cluster, CLUSTER)?;
    let (shard, image) = (&request.shard, request.shard.view.image());
    let (broker, version) = (shard.node.broker_id.get(), image.version().get());
    if query.version_only {
        return Ok(BackupReport { broker, version, file: String::new() });
    }
    let caller = &request.caller;
    // Without ACLs no user is privileged, so access to the broker's machine stands in for that.
    let is_allowed = authorizer.is_enabled()
        || caller.stats.is_local.get() && caller.listener.name == KAFKA_LISTENER;
    let code = if is_allowed { ErrorCode::None } else { ErrorCode::ClusterAuthorizationFailed };
    audit::changed(shard, caller, "Backup", [("metadata", code)].into_iter());
    if !is_allowed {
        let message = "Without ACLs, a broker serves a backup only to a client on its own machine, \
                       on the built-in Kafka listener. Run the command on a broker's machine.";
        return Err(CommandError::new(code, message));
    }
    let backup = Backup::of(&shard.node.cluster_id, &image, shard.world.wall_ms());
    let file = shard.world.blocking(move || security::base64::encode(&backup.encode())).await;
    let failed = |error| CommandError::new(ErrorCode::UnknownServerError, format!("{error}"));
    Ok(BackupReport { broker, version, file: file.map_err(failed)? })
}
