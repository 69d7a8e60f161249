//! Routes classic-protocol requests (JoinGroup, SyncGroup, Heartbeat and LeaveGroup) to their
//! group.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use protocol::ErrorCode;
use uuid::Builder;

use super::classic::{JoinParams, LeavingMember, MemberIdentity, SyncParams};
use super::classic::{JoinResult, SyncResult};
use super::memory::MemberRequest;
use super::settings::MEMBER_BYTES_MAX;
use super::state::GroupPartition;
use super::{ensure_group, memory, migration};
use crate::coordinators::engine::with_coordinator;
use crate::shard::Shard;
use crate::shard::limits::{self, Limit};

/// Maximum length of the client ID or instance ID prefix in a generated member ID.
const PREFIX_BYTES_MAX: usize = 200;
/// Maximum number of protocols of a member. A join compares each with those of every other member.
const PROTOCOLS_MAX: usize = 16;
/// Maximum length of a protocol name or type. Every response of a generation repeats both.
const PROTOCOL_NAME_BYTES_MAX: usize = 255;

/// A JoinGroup request in a form that can be sent between shards.
#[derive(Debug, Clone)]
pub(crate) struct JoinRequest {
    pub(crate) group: String,
    pub(crate) member_id: String,
    pub(crate) instance_id: Option<String>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) session_ms: i32,
    pub(crate) rebalance_ms: i32,
    pub(crate) protocol_type: String,
    pub(crate) protocols: Vec<(String, Bytes)>,
    pub(crate) require_known_member_id: bool,
    pub(crate) supports_skip_assignment: bool,
}

/// A SyncGroup request in a form that can be sent between shards.
#[derive(Debug, Clone)]
pub(crate) struct SyncRequest {
    pub(crate) group: String,
    pub(crate) member_id: String,
    pub(crate) instance_id: Option<String>,
    pub(crate) generation: i32,
    pub(crate) protocol_type: Option<String>,
    pub(crate) protocol: Option<String>,
    pub(crate) assignments: Vec<(String, Bytes)>,
}

/// Joins a group and waits until its next generation starts.
pub(crate) async fn join(shard: &Rc<Shard>, request: JoinRequest) -> JoinResult {
    let member_id = request.member_id.clone();
    let joined = match check_join(shard, &request) {
        Err(code) => Err(code),
        Ok(()) => {
            let (group, id) = (request.group.clone(), request.group.clone());
            with_coordinator(
                shard,
                &id,
                move |owner_shard, context: Rc<GroupPartition>| async move {
                    if context.is_share(&request.group) {
                        return Err(ErrorCode::InconsistentGroupProtocol);
                    }
                    if request.member_id.is_empty() {
                        ensure_group(&owner_shard, &context, &request.group)?;
                    }
                    migration::prepare_for_classic_member(&owner_shard, &context, &request)?;
                    let join = to_join(&owner_shard, request);
                    let request = MemberRequest {
                        group: &group,
                        member: &join.member_id,
                        epoch: 0,
                        instance: join.instance_id.as_deref(),
                        bytes: join.bytes(),
                    };
                    memory::admit_member(&owner_shard, &context, &request).map_err(|it| it.code)?;
                    let (waiter, response) = context.await_join();
                    let submitted = if context.is_consumer(&group) {
                        let image = owner_shard.view.image();
                        context.with_consumer(&owner_shard, &group, |consumer, now, out| {
                            consumer.join(now, waiter, join, image.as_ref(), out);
                        })
                    } else {
                        context.with_classic(&owner_shard, &group, |classic, now, out| {
                            classic.join(now, waiter, join, out);
                        })
                    };
                    // A member ID cannot be valid in a group that does not exist.
                    submitted.map_err(|_none| ErrorCode::UnknownMemberId)?;
                    context.observe_size(&owner_shard, &group);
                    let joined = response.await.map_err(|_closed| ErrorCode::NotCoordinator)?;
                    if joined.code == ErrorCode::GroupMaxSizeReached {
                        let size_max = context.machine.settings.consumer_config.size_max;
                        let limit = match context.consumer_state(&group, |it| it.size()) {
                            Some(size) if size < size_max => Limit::SubscriptionCost,
                            Some(_) => Limit::ConsumerGroupSize,
                            None => Limit::ClassicGroupSize,
                        };
                        limits::reached(&owner_shard, limit);
                    }
                    Ok(joined)
                },
            )
            .await
        }
    };
    joined.unwrap_or_else(|code| JoinResult::error(code, &member_id))
}

fn check_join(shard: &Shard, request: &JoinRequest) -> Result<(), ErrorCode> {
    let settings = &shard.groups.settings;
    if request.group.is_empty() {
        return Err(ErrorCode::InvalidGroupId);
    }
    if !settings.session_ms.contains(&i64::from(request.session_ms)) {
        return Err(ErrorCode::InvalidSessionTimeout);
    }
    let bytes: usize = request.protocols.iter().map(|(name, bytes)| name.len() + bytes.len()).sum();
    let mut names = request.protocols.iter().map(|(name, _)| name).chain([&request.protocol_type]);
    if bytes > MEMBER_BYTES_MAX
        || request.protocols.len() > PROTOCOLS_MAX
        || names.any(|name| name.len() > PROTOCOL_NAME_BYTES_MAX)
    {
        return Err(ErrorCode::InvalidRequest);
    }
    Ok(())
}

fn to_join(shard: &Shard, request: JoinRequest) -> JoinParams {
    let name = request.instance_id.as_ref().unwrap_or(&request.client_id);
    // The member ID must fit in records and responses, however long the client ID is.
    let prefix = &name[..name.floor_char_boundary(PREFIX_BYTES_MAX)];
    let (high, low) = (u128::from(shard.world.random()), u128::from(shard.world.random()));
    let unique = Builder::from_random_bytes((high << 64 | low).to_be_bytes()).into_uuid();
    let session_timeout = millis(request.session_ms);
    JoinParams {
        new_id: Rc::from(format!("{prefix}-{unique}")),
        member_id: Rc::from(request.member_id),
        instance_id: request.instance_id.map(Rc::from),
        client_id: Rc::from(request.client_id),
        client_host: Rc::from(request.client_host),
        session_timeout,
        rebalance_timeout: match request.rebalance_ms {
            // JoinGroup version 0 has no rebalance timeout.
            -1 => session_timeout,
            rebalance_ms => millis(rebalance_ms),
        },
        protocol_type: Rc::from(request.protocol_type),
        protocols: request
            .protocols
            .into_iter()
            .map(|(name, data)| (Rc::from(name), data))
            .collect(),
        require_known_member_id: request.require_known_member_id,
        supports_skip_assignment: request.supports_skip_assignment,
    }
}

fn millis(millis: i32) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

/// Returns a member's assignment, waiting until the leader has sent it and it is committed.
pub(crate) async fn sync(shard: &Rc<Shard>, request: SyncRequest) -> SyncResult {
    if request.group.is_empty() {
        return SyncResult::error(ErrorCode::InvalidGroupId);
    }
    let (group, id) = (request.group.clone(), request.group.clone());
    let synced =
        with_coordinator(shard, &id, move |owner_shard, context: Rc<GroupPartition>| async move {
            let sync = SyncParams {
                member_id: Rc::from(request.member_id),
                instance_id: request.instance_id.map(Rc::from),
                generation: request.generation,
                protocol_type: request.protocol_type.map(Rc::from),
                protocol: request.protocol.map(Rc::from),
                assignments: request
                    .assignments
                    .into_iter()
                    .map(|(id, assignment)| (Rc::from(id), assignment))
                    .collect(),
            };
            let bytes = sync.assignments.iter().map(|(_, assignment)| assignment.len()).sum();
            memory::admit_assignments(&owner_shard, &context, &group, bytes)
                .map_err(|error| error.code)?;
            let (waiter, response) = context.await_sync();
            let submitted = if context.is_consumer(&group) {
                let image = owner_shard.view.image();
                context.with_consumer(&owner_shard, &group, |consumer, now, out| {
                    consumer.sync(now, waiter, &sync, image.as_ref(), out);
                })
            } else {
                context.with_classic(&owner_shard, &group, |classic, now, out| {
                    classic.sync(now, waiter, sync, out);
                })
            };
            let result = match submitted {
                Ok(()) => response.await.map_err(|_closed| ErrorCode::NotCoordinator),
                Err(_none) => Err(ErrorCode::UnknownMemberId),
            };
            if bytes > 0 {
                memory::measure_group(&owner_shard, &context, &group);
            }
            result
        });
    synced.await.unwrap_or_else(SyncResult::error)
}

/// Handles a classic Heartbeat request and returns the response's error code.
pub(crate) async fn heartbeat(
    shard: &Rc<Shard>,
    group: &str,
    member_id: &str,
    instance_id: Option<&str>,
    generation: i32,
) -> ErrorCode {
    if group.is_empty() {
        return ErrorCode::InvalidGroupId;
    }
    let (id, member_id) = (group.to_owned(), member_id.to_owned());
    let instance_id = instance_id.map(str::to_owned);
    let result = with_coordinator(
        shard,
        group,
        move |owner_shard, context: Rc<GroupPartition>| async move {
            let identity =
                MemberIdentity { member_id: &member_id, instance_id: instance_id.as_deref() };
            let result = context
                .with_classic(&owner_shard, &id, |classic, now, _out| {
                    classic.heartbeat(now, identity, generation)
                })
                .or_else(|_other| {
                    context.with_consumer(&owner_shard, &id, |consumer, now, _out| {
                        consumer.classic_heartbeat(now, identity, generation)
                    })
                });
            result.map_err(|_none| ErrorCode::UnknownMemberId)
        },
    );
    result.await.unwrap_or_else(|code| code)
}

/// Removes members by member ID, instance ID or both. Returns an error code for each.
///
/// # Errors
/// The group ID is empty, or the group coordinator is not available on this broker.
pub(crate) async fn leave(
    shard: &Rc<Shard>,
    group: &str,
    leaving: Vec<(String, Option<String>)>,
) -> Result<Vec<ErrorCode>, ErrorCode> {
    if group.is_empty() {
        return Err(ErrorCode::InvalidGroupId);
    }
    let id = group.to_owned();
    with_coordinator(shard, group, move |owner_shard, context: Rc<GroupPartition>| async move {
        let leaving: Vec<LeavingMember> = leaving
            .into_iter()
            .map(|(member_id, instance_id)| LeavingMember {
                member_id: Rc::from(member_id),
                instance_id: instance_id.map(Rc::from),
            })
            .collect();
        let result = context
            .with_classic(&owner_shard, &id, |classic, now, out| classic.leave(now, &leaving, out))
            .or_else(|_other| {
                context.with_consumer(&owner_shard, &id, |consumer, now, out| {
                    let leaving =
                        leaving.iter().map(|one| (&*one.member_id, one.instance_id.as_deref()));
                    consumer.remove_members(now, leaving, out)
                })
            });
        // A group that does not exist has no members.
        Ok(result.unwrap_or_else(|_none| vec![ErrorCode::UnknownMemberId; leaving.len()]))
    })
    .await
}
