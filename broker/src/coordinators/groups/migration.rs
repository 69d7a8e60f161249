//! Converts groups between the classic, consumer and streams protocols, with or without members.

use std::rc::Rc;

use protocol::ErrorCode;
use protocol::kafka::group_log::{GroupKey, GroupMetadataValue, GroupValue};

use super::classic::ClassicGroup;
use super::consumer::{ConsumerGroup, GroupError, SUBSCRIPTIONS_TOO_COSTLY};
use super::ensure_group;
use super::members::JoinRequest;
use super::state::Completion;
use super::state::{Group, GroupKind, GroupPartition};
use super::streams::StreamsGroup;
use crate::coordinators::engine::writer::Records;
use crate::shard::Shard;

/// The directions in which a non-empty group may be converted (`group.consumer.migration.policy`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MigrationPolicy {
    upgrade: bool,
    downgrade: bool,
}

impl MigrationPolicy {
    /// Parses the value of `group.consumer.migration.policy`.
    pub(crate) fn new(policy: &str) -> Self {
        Self {
            upgrade: matches!(policy, "bidirectional" | "upgrade"),
            downgrade: matches!(policy, "bidirectional" | "downgrade"),
        }
    }
}

const FITS: &str = "IDs that were stored before fit a record";

const NO_UPGRADE: GroupError = GroupError {
    code: ErrorCode::GroupIdNotFound,
    message: "The group has members of the classic protocol.",
};

const WRONG_GROUP_TYPE: GroupError =
    GroupError { code: ErrorCode::GroupIdNotFound, message: "The group is of another kind." };

/// Ensures that `id` is a consumer group (KIP-848), creating it or upgrading a classic group with
/// its members.
///
/// # Errors
/// The group has another type, is full, has members that are not consumers, or the migration policy
/// forbids the upgrade.
pub(super) fn ensure_consumer_group(
    shard: &Shard,
    context: &GroupPartition,
    id: &str,
) -> Result<(), GroupError> {
    ensure_group(shard, context, id)?;
    let config = Rc::clone(&context.machine.settings.consumer_config);
    let mut actions = Vec::new();
    let id: Rc<str> = Rc::from(id);
    {
        let mut groups = context.machine.groups.borrow_mut();
        let Some(group) = groups.get_mut(&id) else {
            return Err(ErrorCode::GroupIdNotFound.into());
        };
        let classic = match &mut group.kind {
            GroupKind::Classic(classic) => classic,
            GroupKind::Consumer(_) => return Ok(()),
            GroupKind::Share(_) | GroupKind::Streams(_) => return Err(WRONG_GROUP_TYPE),
        };
        let new = if classic.is_idle() {
            ConsumerGroup::new(Rc::clone(&id), config, group.recorded, shard.now())
        } else {
            let migrating =
                classic.to_migrating().filter(|_| context.machine.settings.migration.upgrade);
            let migrating = migrating.ok_or(NO_UPGRADE)?;
            if migrating.members.len() >= config.size_max {
                return Err(ErrorCode::GroupMaxSizeReached.into());
            }
            let (image, members) = (shard.view.image(), migrating.members.len());
            let id = Rc::clone(&id);
            let new =
                ConsumerGroup::from_classic(id, config, migrating, image.as_ref(), shard.now());
            let new = new.ok_or(NO_UPGRADE)?;
            if new.is_too_costly() {
                return Err(SUBSCRIPTIONS_TOO_COSTLY);
            }
            classic.fail_pending_requests(&mut actions);
            tracing::info!(members, "upgraded classic group to the consumer protocol");
            new
        };
        group.kind = GroupKind::Consumer(Box::new(new));
    }
    context.perform_classic_actions(shard, &id, actions);
    Ok(())
}

/// Converts an empty classic or consumer group to a streams group, so that an application keeps its
/// committed offsets when it switches protocol. A streams group stays as it is.
///
/// Returns the tombstones of the old group. Write them after the first records of the new group: a
/// crash in between would otherwise leave offsets without a group, which expire sooner.
///
/// # Errors
/// The group is a share group or has members of another protocol.
pub(super) fn convert_to_streams(
    shard: &Shard,
    context: &GroupPartition,
    id: &str,
) -> Result<Records, GroupError> {
    let mut records = Records::default();
    {
        let mut groups = context.machine.groups.borrow_mut();
        let Some(Group { kind, recorded, .. }) = groups.get_mut(id) else {
            return Err(ErrorCode::GroupIdNotFound.into());
        };
        match kind {
            GroupKind::Streams(_) => return Ok(records),
            GroupKind::Classic(classic) if classic.is_idle() => {
                if *recorded {
                    records.tombstone(&GroupKey::Group { group: id }).expect(FITS);
                }
            }
            GroupKind::Consumer(consumer) if consumer.is_idle() => {
                consumer.add_tombstones(&mut records).expect(FITS);
            }
            GroupKind::Classic(_) | GroupKind::Consumer(_) | GroupKind::Share(_) => {
                return Err(GroupError {
                    code: ErrorCode::GroupIdNotFound,
                    message: "The group is not a streams group.",
                });
            }
        }
        *kind = GroupKind::Streams(Box::new(StreamsGroup::new(Rc::from(id), shard.now())));
    }
    Ok(records)
}

/// Writes the records with which a group changes its type.
pub(super) fn write_conversion(
    shard: &Shard,
    context: &GroupPartition,
    id: &str,
    records: Records,
) {
    if !records.is_empty() {
        // The outcome can be ignored: if this write fails so do later ones, and later records take
        // precedence.
        let completion =
            Completion::Offsets { group: Rc::from(id), changes: Vec::new(), done: None };
        context.write(shard, records, completion);
    }
}

/// Ensures that the group, if it exists, can accept classic members. An empty consumer or streams
/// group is converted to a classic group; a non-empty consumer group accepts classic members as it
/// is.
///
/// # Errors
/// The group is a streams group with members or with a write in progress, or `request` would add a
/// member to a consumer group although migration is disabled.
pub(super) fn prepare_for_classic_member(
    shard: &Shard,
    context: &GroupPartition,
    request: &JoinRequest,
) -> Result<(), ErrorCode> {
    let (id, policy) = (request.group.as_str(), context.machine.settings.migration);
    let mut records = Records::default();
    {
        let mut groups = context.machine.groups.borrow_mut();
        let Some(Group { kind, recorded, .. }) = groups.get_mut(id) else { return Ok(()) };
        match kind {
            GroupKind::Consumer(consumer) if consumer.is_idle() => {
                consumer.add_tombstones(&mut records).expect(FITS);
            }
            GroupKind::Consumer(consumer)
                if !(policy.upgrade || policy.downgrade)
                    && consumer.client_ids().len() > 0
                    && consumer.find_member(&request.member_id, None).is_none() =>
            {
                return Err(ErrorCode::InconsistentGroupProtocol);
            }
            GroupKind::Streams(streams) if streams.is_idle() => {
                streams.add_tombstones(&mut records).expect(FITS);
            }
            // The removal of the last member is still being written.
            GroupKind::Streams(streams) if streams.state() == "Empty" => {
                return Err(ErrorCode::CoordinatorLoadInProgress);
            }
            GroupKind::Streams(_) => return Err(ErrorCode::InconsistentGroupProtocol),
            GroupKind::Classic(_) | GroupKind::Consumer(_) | GroupKind::Share(_) => return Ok(()),
        }
        // The join may not complete. Without a protocol type, the offsets would then expire like
        // those of a group that never had members: by the time of their commit alone.
        let value = GroupMetadataValue {
            protocol_type: "consumer",
            current_state_timestamp: shard.world.wall_ms(),
            ..GroupMetadataValue::default()
        };
        let write = |into: &mut Vec<u8>| value.write(into);
        records.add(&GroupKey::Group { group: id }, Some(write)).expect(FITS);
        let config = Rc::clone(&context.machine.settings.classic_config);
        *kind = GroupKind::Classic(Box::new(ClassicGroup::restore(config, &value, shard.now())));
        *recorded = true;
    }
    write_conversion(shard, context, id, records);
    Ok(())
}

/// Downgrades a consumer group to a classic group once only classic members remain.
pub(super) fn downgrade_if_due(shard: &Shard, context: &GroupPartition, id: &Rc<str>) {
    let mut records = Records::default();
    let completion = {
        let mut groups = context.machine.groups.borrow_mut();
        let Some(Group { kind, .. }) = groups.get_mut(id) else { return };
        let GroupKind::Consumer(consumer) = kind else { return };
        if !context.machine.settings.migration.downgrade
            || !consumer.can_downgrade()
            || consumer.size() > context.machine.settings.classic_config.size_max
        {
            return;
        }
        let migrating = consumer.to_migrating(shard.view.image().as_ref());
        let members = migrating.members.len();
        let config = Rc::clone(&context.machine.settings.classic_config);
        let (classic, write, value) = ClassicGroup::from_migrating(config, migrating, shard.now());
        let put = |into: &mut Vec<u8>| {
            into.extend_from_slice(&value);
            Ok(())
        };
        consumer
            .add_tombstones_with_members(&mut records)
            .expect("IDs that were stored before fit a record");
        records
            .add(&GroupKey::Group { group: id }, Some(put))
            .expect("a stored group ID fits a record");
        *kind = GroupKind::Classic(Box::new(classic));
        tracing::info!(members, "downgraded consumer group to the classic protocol");
        Completion::Written { group: Rc::clone(id), write }
    };
    context.write(shard, records, completion);
    // A group that has been deleted needs no rebalance.
    let _gone = context.with_classic(shard, id, ClassicGroup::request_rebalance);
}
