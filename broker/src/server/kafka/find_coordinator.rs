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

use super::{Broken, Request};
use crate::coordinators::{groups, shares, transactions};
use crate::partitions::answer::Answer;
use crate::server::endpoints::seen;
use crate::server::rights::Rights;

/// The coordinator key types.
const GROUPS: i8 = 0;
const TRANSACTIONS: i8 = 1;
const SHARES: i8 = 2;

/// Returns the coordinating broker of each key.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<FindCoordinatorRequest<'_>>()?;
    let shard = &request.shard;
    let refusal = |key: &str| {
        let describe = |kind| rights.check(Operation::Describe, kind, key).err().map(|it| it.code);
        match body.key_type {
            GROUPS => describe(ResourceType::Group),
            TRANSACTIONS => describe(ResourceType::TransactionalId),
            SHARES if !rights.cluster(Operation::ClusterAction) => {
                Some(ErrorCode::ClusterAuthorizationFailed)
            }
            _ => None,
        }
    };
    let many = request.version.number >= 4;
    let keys = if many { body.coordinator_keys } else { vec![body.key] };
    let keys: Vec<_> = keys.into_iter().map(|key| (key, refusal(key))).collect();
    // An unauthorized client must not trigger the creation of internal topics.
    let is_wanted = keys.iter().any(|(_, refused)| refused.is_none());
    let failed = match body.key_type {
        _ if !is_wanted => None,
        GROUPS => groups::create_topic(shard).await.err().map(|code| (code, None)),
        TRANSACTIONS => transactions::create_topic(shard).await.err().map(|code| (code, None)),
        SHARES => shares::create_topic(shard).await.err().map(|code| (code, None)),
        _ => Some((ErrorCode::InvalidRequest, Some("unknown coordinator key type"))),
    };
    let image = shard.view.image();
    let brokers = seen(shard, &image, &request.caller.listener.name);
    let find = |key: &str| {
        let partition = match body.key_type {
            TRANSACTIONS => transactions::partition_of(shard, key)?,
            SHARES => shares::partition_of(shard, key)?,
            _ => groups::partition_of(shard, key)?,
        };
        let leader = image.partition(partition.topic, partition.index)?.leader?;
        brokers.iter().find(|broker| broker.id == leader)
    };
    let coordinators: Vec<Coordinator<'_>> = keys
        .into_iter()
        .map(|(key, refused)| {
            let refused = refused.map(|code| (code, None)).or(failed);
            let found = if refused.is_some() { None } else { find(key) };
            let (code, message) = refused.unwrap_or((ErrorCode::CoordinatorNotAvailable, None));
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
        })
        .collect();
    if many {
        return request.answer(&FindCoordinatorResponse {
            coordinators,
            ..FindCoordinatorResponse::default()
        });
    }
    let one = coordinators.first();
    request.answer(&FindCoordinatorResponse {
        error_code: one.map_or(ErrorCode::CoordinatorNotAvailable, |one| one.error_code),
        error_message: one.and_then(|one| one.error_message),
        node_id: one.map_or(-1, |one| one.node_id),
        host: one.map_or("", |one| one.host),
        port: one.map_or(-1, |one| one.port),
        ..FindCoordinatorResponse::default()
    })
}
