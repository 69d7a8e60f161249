//! Deletes expired offsets, empty groups, and the offsets of deleted topics.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use protocol::ErrorCode;
use protocol::kafka::group_log::GroupKey;
use runtime::sync::oneshot;

use super::classic::ClassicGroupState;
use super::offsets::{NamedPartition, OffsetAndMetadata, Offsets};
use super::state::{Completion, WriteNotifier};
use super::state::{Group, GroupKind, GroupPartition};
use super::{consumer, memory};
use crate::coordinators::engine::writer::Records;
use crate::shard::Shard;

/// How long a group with no members and no offsets is kept, in case its members rejoin.
const EMPTY_GROUP_RETENTION: Duration = Duration::from_secs(60);

/// Periodically expires offsets and empty groups until the partition is closed.
pub(super) async fn run(context: &GroupPartition, shard: &Rc<Shard>) {
    let mut checked = shard.world.now();
    while !context.is_closed() {
        memory::measure(shard, context).await;
        let interval = context.machine.settings.retention_check_interval.min(EMPTY_GROUP_RETENTION);
        // Stopping the broker interrupts the sleep; closing the partition does not.
        if shard.world.timeout(interval, shard.world.stopping()).await.is_ok()
            || context.is_closed()
        {
            return;
        }
        let now = shard.world.now();
        if now.since(checked) >= context.machine.settings.retention_check_interval {
            checked = now;
            delete_expired_offsets(context, shard).await;
            // A commit may have raced with the deletion of its topic, or a tombstone failed. Stale
            // offsets of a recreated topic stay hidden: a tombstone could erase a newer commit.
            let image = shard.view.image();
            forget_where(context, shard, |topic, _| image.topic_id(topic).is_none());
        }
        remove_idle_groups(context, shard);
    }
}

async fn delete_expired_offsets(context: &GroupPartition, shard: &Shard) {
    let retention_ms =
        i64::try_from(context.machine.settings.retention.as_millis()).unwrap_or(i64::MAX);
    let groups = &context.machine.groups;
    let ids: Vec<Rc<str>> = groups.borrow().keys().cloned().collect();
    for id in ids {
        shard.world.yield_if_needed().await;
        // The offsets are selected again for each step, because a client may commit in between.
        while !context.is_closed() {
            let now_ms = shard.world.wall_ms();
            let select = |group: &Group| expired_offsets(group, now_ms, retention_ms);
            let mut partitions = groups.borrow().get(&id).map(select).unwrap_or_default();
            partitions.truncate(OFFSETS_PER_STEP);
            if partitions.is_empty() {
                break;
            }
            tracing::info!(group = &*id, offsets = partitions.len(), "removed expired offsets");
            if partitions.len() < OFFSETS_PER_STEP {
                forget(context, shard, &id, &partitions);
                break;
            }
            // A failure has been logged, and the next check tries again.
            if delete_offsets(context, shard, &id, &partitions).await.is_err() {
                break;
            }
        }
    }
}

/// Returns the partitions whose committed offsets have expired (KIP-211).
fn expired_offsets(group: &Group, now_ms: i64, retention_ms: i64) -> Vec<NamedPartition> {
    // An offset whose new commit is still being written looks expired here. Its tombstone would
    // follow that commit in the log, and erase it.
    if group.commits_in_flight > 0 {
        return Vec::new();
    }
    let is_expired = |since_ms: i64| now_ms.saturating_sub(since_ms) >= retention_ms;
    let names = group.offsets.all().map(|(name, _)| &**name);
    let subscribed = LazyCell::new(|| group.kind.subscribed_topics(names));
    let is_unused = |topic: &str| subscribed.as_ref().is_some_and(|all| !all.contains(topic));
    let classic = match &group.kind {
        GroupKind::Classic(classic) => classic,
        GroupKind::Consumer(consumer) => {
            let state = consumer.state();
            let due = |topic: &str, committed: &OffsetAndMetadata| {
                let used_ms = match state {
                    consumer::ConsumerGroupState::Empty => {
                        committed.commit_ms.max(consumer.empty_since_ms())
                    }
                    _ => committed.commit_ms,
                };
                is_expired(used_ms) && is_unused(topic)
            };
            return due_partitions(group, due);
        }
        GroupKind::Streams(streams) => {
            let due = |topic: &str, committed: &OffsetAndMetadata| {
                let used_ms = match streams.is_idle() {
                    true => committed.commit_ms.max(streams.empty_since_ms()),
                    false => committed.commit_ms,
                };
                is_expired(used_ms) && is_unused(topic)
            };
            return due_partitions(group, due);
        }
        // Share groups have no committed offsets.
        GroupKind::Share(_) => return Vec::new(),
    };
    let due = |topic: &str, committed: &OffsetAndMetadata| match committed.expire_ms {
        Some(expire_ms) => now_ms >= expire_ms && classic.state() == ClassicGroupState::Empty,
        None => match (classic.state(), classic.protocol_type()) {
            // The group never had members: standalone consumers use it only to store offsets.
            (ClassicGroupState::Empty, None) => is_expired(committed.commit_ms),
            (ClassicGroupState::Empty, Some(_)) => {
                is_expired(committed.commit_ms.max(classic.state_since_ms()))
            }
            (ClassicGroupState::Stable, Some(_)) => {
                is_expired(committed.commit_ms) && is_unused(topic)
            }
            _ => false,
        },
    };
    due_partitions(group, due)
}

fn due_partitions(
    group: &Group,
    due: impl Fn(&str, &OffsetAndMetadata) -> bool,
) -> Vec<NamedPartition> {
    let is_due = |(partition, one): &(NamedPartition, &OffsetAndMetadata)| {
        due(&partition.0, one) && !group.offsets.is_pending(partition)
    };
    group.offsets.partitions().filter(is_due).map(|(at, _)| at).collect()
}

fn remove_idle_groups(context: &GroupPartition, shard: &Shard) {
    let retention_ms = i64::try_from(EMPTY_GROUP_RETENTION.as_millis()).unwrap_or(i64::MAX);
    let before_ms = shard.world.wall_ms().saturating_sub(retention_ms);
    let idle: Vec<Rc<str>> = context
        .machine
        .groups
        .borrow()
        .iter()
        .filter(|(_, group)| {
            let since_ms = match &group.kind {
                GroupKind::Classic(classic) => classic.state_since_ms(),
                GroupKind::Consumer(consumer) => consumer.empty_since_ms(),
                GroupKind::Streams(streams) => streams.empty_since_ms(),
                // As in Kafka, a share group remains until it is deleted explicitly.
                GroupKind::Share(_) => return false,
            };
            group.kind.is_idle() && group.offsets.is_empty() && since_ms <= before_ms
        })
        .map(|(id, _)| Rc::clone(id))
        .collect();
    for id in idle {
        remove(context, shard, &id, None);
    }
}

/// Deletes a group and all its records. The caller must have checked that the group is empty.
pub(super) fn remove(
    context: &GroupPartition,
    shard: &Shard,
    id: &Rc<str>,
    done: Option<WriteNotifier>,
) {
    let groups = context.machine.groups.borrow();
    let group = groups.get(id);
    let partitions = group.into_iter().flat_map(|group| {
        let pending = group.offsets.pending_partitions().cloned();
        group.offsets.partitions().map(|(partition, _)| partition).chain(pending)
    });
    let partitions: BTreeSet<NamedPartition> = partitions.collect();
    let partitions = Vec::from_iter(partitions);
    let mut records = offset_tombstones(id, &partitions);
    match group.map(|group| (&group.kind, group.recorded)) {
        Some((GroupKind::Classic(_), true)) => records.tombstone(&GroupKey::Group { group: id }),
        Some((GroupKind::Consumer(consumer), _)) => consumer.add_tombstones(&mut records),
        Some((GroupKind::Share(share), _)) => share.add_tombstones(&mut records),
        Some((GroupKind::Streams(streams), _)) => streams.add_tombstones(&mut records),
        Some((GroupKind::Classic(_), false)) | None => Ok(()),
    }
    .expect("IDs that were stored before fit a record");
    drop(groups);
    let completion = Completion::Removed { group: Rc::clone(id), partitions, done };
    if records.is_empty() {
        context.complete_without_write(shard, completion);
    } else {
        context.write(shard, records, completion);
    }
}

/// Deletes a group's committed offsets for `partitions`. It starts all writes before it first
/// waits, and returns once they are committed.
///
/// # Errors
/// A write failed, or the group coordinator was closed. Some offsets may be deleted.
pub(super) async fn delete_offsets(
    context: &GroupPartition,
    shard: &Shard,
    id: &Rc<str>,
    partitions: &[NamedPartition],
) -> Result<(), ErrorCode> {
    let mut responses = Vec::new();
    for chunk in partitions.chunks(TOMBSTONES_PER_WRITE) {
        let (done, response) = oneshot();
        tombstone_offsets(context, shard, id, chunk.to_vec(), Some(done));
        responses.push(response);
    }
    for response in responses {
        response.await.map_err(|_closed| ErrorCode::NotCoordinator)??;
    }
    Ok(())
}

/// Like [`delete_offsets`], but does not wait for the writes.
fn forget(context: &GroupPartition, shard: &Shard, id: &Rc<str>, partitions: &[NamedPartition]) {
    for chunk in partitions.chunks(TOMBSTONES_PER_WRITE) {
        tombstone_offsets(context, shard, id, chunk.to_vec(), None);
    }
}

fn tombstone_offsets(
    context: &GroupPartition,
    shard: &Shard,
    id: &Rc<str>,
    partitions: Vec<NamedPartition>,
    done: Option<WriteNotifier>,
) {
    let records = offset_tombstones(id, &partitions);
    let changes = partitions.into_iter().map(|(topic, index)| (topic, index, None)).collect();
    context.write(shard, records, Completion::Offsets { group: Rc::clone(id), changes, done });
}

fn offset_tombstones(id: &str, partitions: &[NamedPartition]) -> Records {
    let mut records = Records::default();
    for (topic, partition) in partitions {
        records
            .tombstone(&GroupKey::Offset { group: id, topic, partition: *partition })
            .expect("names that were stored before fit a record");
    }
    records
}

/// Deletes the offsets of deleted topics, so that they do not apply to a new topic with the same
/// name.
pub(super) fn delete_topic_offsets(
    context: &GroupPartition,
    shard: &Shard,
    names: &BTreeSet<&str>,
) {
    forget_in_each_group(context, shard, |offsets| {
        let deleted = offsets.all().filter(|(topic, _)| names.contains(&***topic));
        let committed = deleted
            .flat_map(|(topic, partitions)| partitions.keys().map(|it| (Rc::clone(topic), *it)));
        let pending = offsets.pending_partitions().filter(|(topic, _)| names.contains(&**topic));
        committed.chain(pending.cloned()).collect()
    });
}

/// Deletes the committed and pending offsets that match, given their topic's name.
pub(super) fn forget_where(
    context: &GroupPartition,
    shard: &Shard,
    matches: impl Fn(&str, &OffsetAndMetadata) -> bool,
) {
    forget_in_each_group(context, shard, |offsets| offsets.matching(&matches));
}

/// Even with the longest group id, a batch of this many tombstones fits into a replication frame.
const TOMBSTONES_PER_WRITE: usize = 256;
/// DeleteGroups and offset expiry remove this many offsets, then wait for that write to complete.
pub(super) const OFFSETS_PER_STEP: usize = 4_096;

fn forget_in_each_group(
    context: &GroupPartition,
    shard: &Shard,
    select: impl Fn(&Offsets) -> BTreeSet<NamedPartition>,
) {
    let groups = context.machine.groups.borrow();
    let selected = groups.iter().map(|(id, group)| (Rc::clone(id), select(&group.offsets)));
    let selected: Vec<_> = selected.filter(|(_, partitions)| !partitions.is_empty()).collect();
    drop(groups);
    for (id, partitions) in selected {
        forget(context, shard, &id, &Vec::from_iter(partitions));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use protocol::kafka::group_log::{GroupMetadataValue, MemberMetadata};
    use runtime::Nanos;

    use super::super::classic::{ClassicGroup, ClassicGroupConfig};
    use super::*;
    use crate::coordinators::engine::Now;

    const DAY_MS: i64 = 86_400_000;

    fn config() -> Rc<ClassicGroupConfig> {
        Rc::new(ClassicGroupConfig { initial_delay: Duration::ZERO, size_max: 9 })
    }

    fn committed(commit_ms: i64, expire_ms: Option<i64>) -> OffsetAndMetadata {
        OffsetAndMetadata {
            offset: 1,
            leader_epoch: -1,
            metadata: Box::from(""),
            commit_ms,
            expire_ms,
            topic_id: None,
        }
    }

    /// Builds a group that entered its state on day 3, with offsets for `t` and `u` committed on
    /// days 1 and 5.
    fn group(protocol_type: &str, members: Vec<MemberMetadata<'_>>) -> Group {
        let now = Now { at: Nanos::ZERO, wall_ms: 3 * DAY_MS };
        let value = GroupMetadataValue {
            protocol_type,
            protocol: Some("range"),
            current_state_timestamp: 3 * DAY_MS,
            members,
            ..GroupMetadataValue::default()
        };
        let mut group = Group::new(&config(), now);
        group.kind = GroupKind::Classic(Box::new(ClassicGroup::restore(config(), &value, now)));
        group.offsets.set("t", 0, Some(committed(DAY_MS, None)));
        group.offsets.set("u", 0, Some(committed(5 * DAY_MS, None)));
        group
    }

    #[test]
    fn nothing_expires_while_a_commit_is_being_written() {
        let mut group = group("", Vec::new());
        assert_eq!(expired_topics(&group, 20), ["t", "u"]);
        group.commits_in_flight = 1;
        assert!(expired_topics(&group, 20).is_empty());
    }

    fn expired_topics(group: &Group, day: i64) -> Vec<String> {
        let partitions = expired_offsets(group, day * DAY_MS, 7 * DAY_MS).into_iter();
        partitions.map(|(topic, _)| topic.as_ref().to_owned()).collect()
    }

    #[test]
    fn offsets_expire_one_retention_period_after_last_use() {
        // Standalone consumers: each offset expires a week after its commit.
        let standalone = group("", vec![]);
        assert_eq!(expired_topics(&standalone, 7), [""; 0]);
        assert_eq!(expired_topics(&standalone, 8), ["t"]);
        assert_eq!(expired_topics(&standalone, 12), ["t", "u"]);
        // The group became empty on day 3, so no offset expires until a week after that.
        let empty = group("consumer", vec![]);
        assert_eq!(expired_topics(&empty, 9), [""; 0]);
        assert_eq!(expired_topics(&empty, 10), ["t"]);
        assert_eq!(expired_topics(&empty, 12), ["t", "u"]);
        // The offset of the subscribed topic `t` never expires; the offset of `u` does.
        let member = MemberMetadata {
            member_id: "m",
            session_timeout: 10_000,
            subscription: b"\0\0\0\0\0\x01\0\x01t",
            ..MemberMetadata::default()
        };
        assert_eq!(expired_topics(&group("consumer", vec![member.clone()]), 100), ["u"]);
        // Subscriptions of other protocol types cannot be decoded, so no offset expires.
        assert_eq!(expired_topics(&group("connect", vec![member]), 100), [""; 0]);
    }

    #[test]
    fn explicit_expiry_time_from_old_client_is_honored() {
        let mut group = group("consumer", vec![]);
        group.offsets.set("t", 0, Some(committed(DAY_MS, Some(2 * DAY_MS))));
        assert_eq!(expired_topics(&group, 1), [""; 0]);
        assert_eq!(expired_topics(&group, 2), ["t"]);
    }
}
