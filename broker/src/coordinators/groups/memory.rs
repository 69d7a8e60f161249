//! Limits the memory of groups: the members of one group, the offsets of one group, and the total
//! of a shard (S18 and S19 in `docs/user/limits.md`).
//!
//! A group is measured whenever a request could enlarge it. Members that leave and offsets that are
//! deleted reduce the shard's total at the group's next measurement, at the latest in a minute.

use std::rc::Rc;

use protocol::ErrorCode;

use super::consumer::GroupError;
use super::offset_requests::CommitOffsets;
use super::offsets;
use super::state::{Group, GroupKind, GroupPartition};
use crate::shard::Shard;
use crate::shard::limits::{self, Limit};

/// The size of a member besides its ids, settings and subscription.
const MEMBER_OVERHEAD_BYTES: usize = 150;
/// A member has up to three records, and each key repeats the group id and the member id.
const RECORDS_PER_MEMBER: usize = 3;
/// A group may grow to this size even if its shard has reached `group-memory-bytes`, so that large
/// groups cannot lock small ones out. `groups-max` bounds the memory of these.
const GUARANTEED_BYTES: usize = 8 << 10;
/// The memory of the stored state and the lag of one partition of a share group, without the group
/// id in its key.
const SHARE_PARTITION_BYTES: usize = 128;
/// A heartbeat of a known member is measured only if it carries more bytes than this. Most carry
/// just a client id, and a measurement visits every member of the group.
const UNMEASURED_HEARTBEAT_BYTES: usize = 255;

const MEMBERS_TOO_LARGE: GroupError = GroupError {
    code: ErrorCode::GroupMaxSizeReached,
    message: "The ids and subscriptions of the group's members would exceed group-members-bytes.",
};
const SHARD_IS_FULL: GroupError = GroupError {
    code: ErrorCode::GroupMaxSizeReached,
    message: "The groups of this coordinator have reached the limit group-memory-bytes.",
};

/// Whether one of this module's limits caused `error`. If so, it is already logged and counted.
pub(super) fn has_rejected(error: &GroupError) -> bool {
    [MEMBERS_TOO_LARGE.message, SHARD_IS_FULL.message].contains(&error.message)
}

/// The last measurement of a group, in bytes.
#[derive(Debug, Default)]
pub(super) struct GroupSize {
    members: usize,
    /// The assignments that the leader of a classic group has sent, or the partitions that a share
    /// group has subscribed to.
    assignments: usize,
    /// The members, assignments and offsets, as included in the total of the group's partition.
    total: usize,
}

const fn with_overhead(group: &str, member: &str, bytes: usize) -> usize {
    MEMBER_OVERHEAD_BYTES + RECORDS_PER_MEMBER * (group.len() + member.len()) + bytes
}

/// Returns the size of all members of the group `id`, and that of the member `own` among them.
fn measure_members(id: &str, kind: &GroupKind, own: &str) -> (usize, usize) {
    let mut sizes = (0, 0);
    let add = |(member, bytes)| {
        let bytes = with_overhead(id, member, bytes);
        sizes = (sizes.0 + bytes, if member == own { bytes } else { sizes.1 });
    };
    match kind {
        GroupKind::Classic(group) => group.member_bytes().for_each(add),
        GroupKind::Consumer(group) => group.member_bytes().for_each(add),
        GroupKind::Share(group) => group.member_bytes().for_each(add),
        GroupKind::Streams(group) => group.member_bytes().for_each(add),
    }
    sizes
}

/// The parts of a join or heartbeat that decide whether it is admitted.
pub(super) struct MemberRequest<'a> {
    pub(super) group: &'a str,
    /// Empty if the member has no id yet.
    pub(super) member: &'a str,
    /// The member epoch of a heartbeat: 0 joins, and a negative one leaves. 0 for a classic join.
    pub(super) epoch: i32,
    /// With an instance id, the request may replace a member that has another id.
    pub(super) instance: Option<&'a str>,
    /// The size of its settings and subscription.
    pub(super) bytes: usize,
}

/// Admits a member's request. A group that does not exist is left for the caller to report.
///
/// Existing members may exceed the limits somewhat, because the error stops a consumer, and
/// the subscription of a classic member grows in an ordinary rebalance.
///
/// # Errors
/// The group's members or the shard's groups would exceed their limit.
pub(super) fn admit_member(
    shard: &Shard,
    context: &GroupPartition,
    request: &MemberRequest<'_>,
) -> Result<(), GroupError> {
    let &MemberRequest { group: id, member, epoch, instance, bytes } = request;
    if epoch < 0 || epoch > 0 && bytes <= UNMEASURED_HEARTBEAT_BYTES {
        return Ok(());
    }
    let mut groups = context.machine.groups.borrow_mut();
    let Some(group) = groups.get_mut(id) else { return Ok(()) };
    let existing = group.kind.find_member(member, instance);
    if epoch > 0 && existing.is_none() {
        // The group responds to an unknown member with an error that makes it join again.
        return Ok(());
    }
    let (all, own) = measure_members(id, &group.kind, existing.unwrap_or(member));
    let growth = with_overhead(id, existing.unwrap_or(member), bytes).saturating_sub(own);
    let (is_known, max) = (existing.is_some(), shard.config.limits.group_members_bytes);
    let max = if is_known { max.saturating_add(max / 5) } else { max };
    // A heartbeat lists only the settings that have changed, so `growth` can be 0 although the
    // member grows. Reject such heartbeats too once the group has twice the limit.
    let may_grow = growth > 0 || epoch > 0 && all > max.saturating_mul(2);
    if may_grow && all + growth > max {
        limits::reached(shard, Limit::GroupMembersBytes);
        return Err(MEMBERS_TOO_LARGE);
    }
    group.size.members = all;
    grow(shard, context, group, growth, is_known)?;
    group.size.members += growth;
    Ok(())
}

/// Admits the assignments, of `bytes` in total, that the leader of a classic group sends. Call
/// [`measure_group`] once the request has its result, because the group may have rejected it.
///
/// # Errors
/// The shard's groups would exceed their limit.
pub(super) fn admit_assignments(
    shard: &Shard,
    context: &GroupPartition,
    id: &str,
    bytes: usize,
) -> Result<(), GroupError> {
    let mut groups = context.machine.groups.borrow_mut();
    let Some(group) = groups.get_mut(id) else { return Ok(()) };
    let growth = bytes.saturating_sub(group.size.assignments);
    grow(shard, context, group, growth, true)
}

/// Admits a subscription of a share group to the topics `names`. The group keeps their partitions
/// until the group or the topic is deleted. Call [`measure_group`] after handling the request.
///
/// # Errors
/// The shard's groups would exceed their limit.
pub(super) fn admit_share_topics(
    shard: &Shard,
    context: &GroupPartition,
    id: &str,
    names: &[Rc<str>],
) -> Result<(), GroupError> {
    let mut groups = context.machine.groups.borrow_mut();
    let Some(group) = groups.get_mut(id) else { return Ok(()) };
    let GroupKind::Share(share) = &group.kind else { return Ok(()) };
    let image = shard.view.image();
    let topics = names.iter().filter_map(|name| image.topic_by_name(name));
    let added = topics.filter(|topic| !share.has_topic(topic.id));
    let partitions: usize = added.map(|topic| topic.partitions.len()).sum();
    grow(shard, context, group, partitions * (SHARE_PARTITION_BYTES + id.len()), false)
}

/// Admits a commit, marks the offsets that it replaces, and returns the bytes that it adds. The
/// limits never reject a commit that only replaces offsets, without longer metadata.
///
/// # Errors
/// The group's offsets or the shard's groups would exceed their limit. Or, with a retriable error,
/// the group's open transactions or unwritten commits hold too many offsets, or this shard does
/// not know a topic.
pub(super) fn admit_offsets(
    shard: &Shard,
    context: &GroupPartition,
    commit: &CommitOffsets,
) -> Result<usize, ErrorCode> {
    let mut groups = context.machine.groups.borrow_mut();
    let Some(group) = groups.get_mut(commit.group.as_str()) else { return Ok(0) };
    let (mut bytes, mut growth, sequence) = (0, 0, group.offsets.next_commit());
    for topic in &commit.topics {
        let (mut stored, mut same_topic) = (group.offsets.of_topic(&topic.topic), 0);
        growth += if stored.is_none() { offsets::topic_bytes(&topic.topic) } else { 0 };
        for (index, _, _, metadata) in &topic.partitions {
            let replaced = stored.as_mut().and_then(|it| it.get_mut(index)).map_or(0, |it| {
                it.last_commit = sequence;
                same_topic += usize::from(it.topic_id == Some(topic.topic_id));
                offsets::offset_bytes(&it.metadata)
            });
            bytes += offsets::offset_bytes(metadata);
            growth += offsets::offset_bytes(metadata).saturating_sub(replaced);
        }
        // The topic id was looked up earlier, possibly on another shard. If this shard has another
        // id for the name, it would remove the new offsets as those of a deleted topic.
        if same_topic < topic.partitions.len()
            && shard.view.image().topic_id(&topic.topic) != Some(topic.topic_id)
        {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
    }
    if growth == 0 && commit.transaction.is_none() {
        return Ok(0);
    }
    let (limits, committed) = (&shard.config.limits, group.offsets.committed_bytes());
    let reserved = group.offsets.reserved_bytes();
    if growth > 0 && committed + reserved + growth > limits.group_offsets_bytes {
        limits::reached(shard, Limit::GroupOffsetsBytes);
        // The commits that are being written may add the same offsets as this one.
        return Err(match committed + growth > limits.group_offsets_bytes {
            true => ErrorCode::InvalidCommitOffsetSize,
            false => ErrorCode::CoordinatorLoadInProgress,
        });
    }
    // Until a transaction ends, its offsets take memory in addition to those that they replace.
    if commit.transaction.is_some() && group.offsets.pending_bytes() > 0 {
        let pending = group.offsets.pending_bytes() + bytes;
        let is_unusual = pending > GUARANTEED_BYTES + 2 * committed;
        if is_unusual && pending > limits.group_offsets_bytes {
            limits::reached(shard, Limit::GroupOffsetsBytes);
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        if is_unusual && shard.groups.bytes() > limits.group_memory_bytes {
            limits::reached(shard, Limit::GroupMemory);
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
    }
    grow(shard, context, group, growth, false).map_err(|_full| match reserved {
        0 => ErrorCode::InvalidCommitOffsetSize,
        _ => ErrorCode::CoordinatorLoadInProgress,
    })?;
    Ok(growth)
}

/// Counts `growth` more bytes for the group, unless that exceeds `group-memory-bytes`. The limit
/// is doubled if `is_existing_member`.
fn grow(
    shard: &Shard,
    context: &GroupPartition,
    group: &mut Group,
    growth: usize,
    is_existing_member: bool,
) -> Result<(), GroupError> {
    set_total(context, group, 0);
    let max = shard.config.limits.group_memory_bytes;
    let max = if is_existing_member { max.saturating_mul(2) } else { max };
    if growth > 0
        && group.size.total + growth > GUARANTEED_BYTES
        && shard.groups.bytes() + growth > max
    {
        limits::reached(shard, Limit::GroupMemory);
        return Err(SHARD_IS_FULL);
    }
    set_total(context, group, growth);
    Ok(())
}

/// Sets the size with which the group counts in its partition to its present size plus `growth`.
fn set_total(context: &GroupPartition, group: &mut Group, growth: usize) {
    let offsets = group.offsets.committed_bytes() + group.offsets.pending_bytes();
    let growth = growth + group.offsets.reserved_bytes();
    let total = group.size.members + group.size.assignments + offsets + growth;
    let bytes = &context.machine.bytes;
    bytes.set(bytes.get().saturating_sub(group.size.total) + total);
    group.size.total = total;
}

/// Measures a group again.
pub(super) fn measure_group(shard: &Shard, context: &GroupPartition, id: &str) {
    let mut groups = context.machine.groups.borrow_mut();
    let Some(group) = groups.get_mut(id) else { return };
    group.size.members = measure_members(id, &group.kind, "").0;
    group.size.assignments = match &group.kind {
        GroupKind::Classic(classic) => classic.assignment_bytes(),
        GroupKind::Share(share) => {
            share.partition_count(&*shard.view.image()) * (SHARE_PARTITION_BYTES + id.len())
        }
        GroupKind::Consumer(_) | GroupKind::Streams(_) => 0,
    };
    set_total(context, group, 0);
}

/// Measures all groups of a partition again.
pub(super) async fn measure(shard: &Shard, context: &GroupPartition) {
    let groups = &context.machine.groups;
    let ids: Vec<Rc<str>> = groups.borrow().keys().cloned().collect();
    for id in ids {
        measure_group(shard, context, &id);
        if let Some(group) = groups.borrow_mut().get_mut(&id) {
            group.offsets.forget_old_orders();
        }
        shard.world.yield_if_needed().await;
    }
    // Summing again also removes the sizes of deleted groups.
    context.machine.bytes.set(groups.borrow().values().map(|it| it.size.total).sum());
}
