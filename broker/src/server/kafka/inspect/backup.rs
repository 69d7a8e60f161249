//! A backup of the metadata that this broker has applied. It needs no controller.

use inspect::backup::{BackupQuery, BackupReport};
use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::backup::Backup;
use metadata::control::CommandError;
use protocol::ErrorCode;

use crate::server::audit;
use crate::server::authorizer::Authorizer;
use crate::server::kafka::Request;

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
    audit::changed(shard, &request.caller, "Backup", [("metadata", ErrorCode::None)].into_iter());
    let backup = Backup::of(&shard.node.cluster_id, &image, shard.world.wall_ms());
    let file = shard.world.blocking(move || security::base64::encode(&backup.encode())).await;
    let failed = |error| CommandError::new(ErrorCode::UnknownServerError, format!("{error}"));
    Ok(BackupReport { broker, version, file: file.map_err(failed)? })
}
