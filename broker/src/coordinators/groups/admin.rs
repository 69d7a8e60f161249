//! Administrative operations: listing, describing and deleting groups.

use std::rc::Rc;
use std::sync::Arc;

use protocol::ErrorCode;
use runtime::sync::oneshot;

use super::classic::ClassicMemberDescription;
use super::consumer;
use super::state::{GroupKind, GroupPartition};
use super::{ShareGroupLock, expire};
use crate::coordinators::engine::{with_all_coordinators, with_coordinator};
use crate::coordinators::shares;
use crate::shard::Shard;

/// One entry of a ListGroups response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupListing {
    pub(crate) id: String,
    pub(crate) protocol_type: String,
    pub(crate) state: &'static str,
    pub(crate) kind: &'static str,
}

/// A classic group as reported by DescribeGroups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClassicGroupDescription {
    pub(crate) state: &'static str,
    pub(crate) protocol_type: String,
    pub(crate) protocol: String,
    pub(crate) members: Vec<ClassicMemberDescription>,
}

/// Lists all groups that this broker coordinates.
///
/// # Errors
/// A partition of `__consumer_offsets` is still loading or was closed.
pub(crate) async fn list(shard: &Rc<Shard>) -> Result<Vec<GroupListing>, ErrorCode> {
    let lists = with_all_coordinators(shard, |context: &GroupPartition| {
        let groups = context.machine.groups.borrow();
        let to_listing = |(id, group): (&Rc<str>, &super::Group)| {
            let id = id.as_ref().to_owned();
            let (kind, state) = (group.kind.name(), group.kind.state());
            let protocol_type = match &group.kind {
                GroupKind::Classic(classic) => classic.protocol_type().unwrap_or_default(),
                GroupKind::Consumer(_) | GroupKind::Share(_) | GroupKind::Streams(_) => kind,
            };
            GroupListing { id, protocol_type: protocol_type.to_owned(), state, kind }
        };
        groups.iter().map(to_listing).collect::<Vec<_>>()
    });
    Ok(lists.await?.into_iter().flatten().collect())
}

/// Describes the state and members of a consumer group (KIP-848).
///
/// # Errors
/// The group does not exist or has another type, or its group coordinator is not available on this
/// broker.
pub(crate) async fn describe_consumer(
    shard: &Rc<Shard>,
    group: &str,
) -> Result<consumer::ConsumerGroupDescription, ErrorCode> {
    let id = group.to_owned();
    with_coordinator(shard, group, move |_owner_shard, context: Rc<GroupPartition>| async move {
        match context.machine.groups.borrow().get(id.as_str()).map(|group| &group.kind) {
            Some(GroupKind::Consumer(consumer)) => Ok(consumer.describe()),
            Some(GroupKind::Classic(_) | GroupKind::Share(_) | GroupKind::Streams(_)) | None => {
                Err(ErrorCode::GroupIdNotFound)
            }
        }
    })
    .await
}

/// Describes the state and members of a classic group.
///
/// # Errors
/// The group does not exist or has another type, or its group coordinator is not available on this
/// broker.
pub(crate) async fn describe(
    shard: &Rc<Shard>,
    group: &str,
) -> Result<ClassicGroupDescription, ErrorCode> {
    let id = group.to_owned();
    with_coordinator(shard, group, move |_owner_shard, context: Rc<GroupPartition>| async move {
        let groups = context.machine.groups.borrow();
        let group = groups.get(id.as_str()).ok_or(ErrorCode::GroupIdNotFound)?;
        let GroupKind::Classic(classic) = &group.kind else {
            return Err(ErrorCode::GroupIdNotFound);
        };
        Ok(ClassicGroupDescription {
            state: classic.state().name(),
            protocol_type: classic.protocol_type().unwrap_or_default().to_owned(),
            protocol: classic.stable_protocol().unwrap_or_default().to_owned(),
            members: classic.describe(),
        })
    })
    .await
}

/// Deletes an empty group. Returns once the tombstones are committed.
///
/// # Errors
/// The group does not exist or has members, or its group coordinator is not available on this
/// broker. If a write fails, a group with thousands of offsets may have lost some of them.
pub(crate) async fn delete(shard: &Rc<Shard>, group: &str) -> Result<(), ErrorCode> {
    let lock = match ShareGroupLock::acquire(shard, group).await {
        Ok((lock, partitions)) => {
            shares::delete_state(shard, (group, &lock), &partitions).await?;
            Some(lock)
        }
        Err(ErrorCode::GroupIdNotFound) => None,
        Err(code) => return Err(code),
    };
    let is_share = lock.is_some();
    let id: String = group.to_owned();
    with_coordinator(shard, group, move |owner_shard, context: Rc<GroupPartition>| async move {
        let (id, per_step) = (Rc::from(id), owner_shard.config.tuning.offsets_per_step);
        until_leave_is_written(&owner_shard, &context, &id).await;
        let mut _deleting = None;
        // The last write removes the group together with its remaining offsets.
        loop {
            let partitions: Vec<_> = {
                let groups = context.machine.groups.borrow();
                let group = groups.get(&id).ok_or(ErrorCode::GroupIdNotFound)?;
                if !group.kind.is_idle() || matches!(group.kind, GroupKind::Share(_)) != is_share {
                    return Err(ErrorCode::NonEmptyGroup);
                }
                group.offsets.partitions_in_log().take(per_step).collect()
            };
            if partitions.len() < per_step {
                break;
            }
            if let Some(group) = context.machine.groups.borrow_mut().get_mut(&id) {
                let lock = group.lock.upgrade().unwrap_or_default();
                group.lock = Arc::downgrade(&lock);
                _deleting = Some(lock);
            }
            expire::delete_offsets(&context, &owner_shard, &id, &partitions).await?;
        }
        let (done, response) = oneshot();
        expire::remove(&context, &owner_shard, &id, Some(done));
        response.await.map_err(|_closed| ErrorCode::NotCoordinator)?
    })
    .await
}

/// Waits briefly while a group has no members but is not idle. LeaveGroup is acknowledged before
/// its record is written, and a client may delete the group at once.
async fn until_leave_is_written(shard: &Shard, context: &GroupPartition, id: &str) {
    let is_writing = |it: &GroupKind| it.state() == "Empty" && !it.is_idle();
    for pause_ms in [1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000] {
        if !context.machine.groups.borrow().get(id).is_some_and(|it| is_writing(&it.kind)) {
            return;
        }
        shard.world.sleep(std::time::Duration::from_millis(pause_ms)).await;
    }
}
