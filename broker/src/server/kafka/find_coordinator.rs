//! FindCoordinator (key 10), versions 0 to 6: finds the group, transaction or share coordinator for
//! a key.
//!
//! Version 4 adds batched keys; version 6 adds share coordinators. The backing internal topics are
//! created on the first authorized request.

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::find_coordinator::{
    Coordinator, FindCoordinatorRequest, FindCoordinatorResponse,
};

use super::{Request, RequestError};
use crate::coordinators::{groups, shares, transactions};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;
use crate::server::endpoints::live;

/// The coordinator key types.
const GROUPS: i8 = 0;
const TRANSACTIONS: i8 = 1;
const SHARES: i8 = 2;

/// Returns the coordinating broker of each key.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<FindCoordinatorRequest<'_>>()?;
    let shard = &request.shard;
    let authorize = |key: &str| {
        let describe =
            |kind| authorizer.check(Operation::Describe, kind, key).err().map(|it| it.code);
        match body.key_type {
            GROUPS => describe(ResourceType::Group),
            TRANSACTIONS => describe(ResourceType::TransactionalId),
            SHARES if !authorizer.authorize_cluster(Operation::ClusterAction) => {
                Some(ErrorCode::ClusterAuthorizationFailed)
            }
            _ => None,
        }
    };
    let many = request.version.number >= 4;
    let keys = if many { body.coordinator_keys } else { vec![body.key] };
    let keys = shard.world.collect(keys.into_iter().map(|key| (key, authorize(key)))).await;
    // An unauthorized client must not trigger the creation of internal topics.
    let any_authorized = keys.iter().any(|(_, rejected)| rejected.is_none());
    let failed = match body.key_type {
        _ if !any_authorized => None,
        GROUPS => groups::create_topic(shard).await.err().map(|code| (code, None)),
        TRANSACTIONS => transactions::create_topic(shard).await.err().map(|code| (code, None)),
        SHARES => shares::create_topic(shard).await.err().map(|code| (code, None)),
        _ => Some((ErrorCode::InvalidRequest, Some("unknown coordinator key type"))),
    };
    let image = shard.view.image();
    let brokers = live(shard, &image, &request.caller.listener.name);
    let find = |key: &str| {
        let partition = match body.key_type {
            TRANSACTIONS => transactions::partition_of(shard, key)?,
            SHARES => shares::partition_of(shard, key)?,
            _ => groups::partition_of(shard, key)?,
        };
        let leader = image.partition(partition.topic, partition.index)?.leader?;
        brokers.iter().find(|broker| broker.id == leader)
    };
    let coordinators = keys.into_iter().map(|(key, rejected)| {
        let rejected = rejected.map(|code| (code, None)).or(failed);
        let found = if rejected.is_some() { None } else { find(key) };
        let (code, message) = rejected.unwrap_or((ErrorCode::CoordinatorNotAvailable, None));
        match found {
            Some(broker) => Coordinator {
                key,
                node_id: broker.id.get(),
                host: broker.host,
                port: broker.port.into(),
                ..Coordinator::default()
            },
            None => Coordinator {
                key,
                node_id: -1,
                host: "",
                port: -1,
                error_code: code,
                error_message: message,
            },
        }
    });
    let coordinators = shard.world.collect(coordinators).await;
    request.yield_if_large().await;
    if many {
        return request.encode_response(&FindCoordinatorResponse {
            coordinators,
            ..FindCoordinatorResponse::default()
        });
    }
    let one = coordinators.first();
    request.encode_response(&FindCoordinatorResponse {
        error_code: one.map_or(ErrorCode::CoordinatorNotAvailable, |one| one.error_code),
        error_message: one.and_then(|one| one.error_message),
        node_id: one.map_or(-1, |one| one.node_id),
        host: one.map_or("", |one| one.host),
        port: one.map_or(-1, |one| one.port),
        ..FindCoordinatorResponse::default()
    })
}
