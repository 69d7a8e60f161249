//! Deletes expired offsets, empty groups, and the offsets of deleted topics.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use protocol::ErrorCode;
use protocol::kafka::group_log::GroupKey;
use protocol::mutation::{self, Bug};
use runtime::sync::oneshot;

use super::classic::ClassicGroupState;
use super::offsets::{NamedPartition, OffsetAndMetadata};
use super::state::{Completion, WriteNotifier};
use super::state::{Group, GroupKind, GroupPartition};
use super::{consumer, memory};
use crate::coordinators::engine::writer::Records;
use crate::shard::Shard;
use crate::shard::settings::layers;

/// How long a group with no members and no offsets is kept, in case its members rejoin.
const EMPTY_GROUP_RETENTION: Duration = Duration::from_secs(60);
/// The pause before the offsets of deleted topics are searched for again.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Even with the longest group id, a batch of this many tombstones fits into a replication frame.
const TOMBSTONES_PER_WRITE: usize = 256;

/// Removes the offsets of deleted topics, and periodically expires offsets and empty groups, until
/// the partition is closed.
pub(super) async fn run(context: &GroupPartition, shard: &Rc<Shard>) {
    let (machine, world) = (&context.machine, &shard.world);
    let (check_interval, per_step) =
        (machine.settings.retention_check_interval, shard.config.tuning.offsets_per_step);
    let (loaded_ms, mut checked, mut must_retry) = (world.wall_ms(), world.now(), false);
    memory::measure(shard, context).await;
    while !context.is_closed() && !world.is_stopping() {
        if world.now().since(checked) >= check_interval {
            checked = world.now();
            let minutes = layers(shard, &shard.view.image()).offsets_retention_minutes();
            let retention_ms = minutes.saturating_mul(60_000);
            let expired = |group: &Group| {
                let unrenewed_ms =
                    |at: &_, it: &_| super::mirrored::unrenewed_ms(shard, at, it, loaded_ms);
                expired_offsets(&unrenewed_ms, group, world.wall_ms(), retention_ms, per_step)
            };
            delete_in_steps(context, shard, "expired", expired).await;
            super::mirrored::expire_share_groups(shard, context, retention_ms).await;
            // A commit may have raced with the deletion of its topic, or a tombstone failed.
            must_retry = true;
        }
        let has_deleted_topics = machine.has_deleted_topics.take();
        if has_deleted_topics || must_retry {
            let stale = |group: &Group| {
                let image = shard.view.image();
                group.offsets.stale(|topic| image.topic_id(topic), per_step)
            };
            let has_found = delete_in_steps(context, shard, "topic deleted", stale).await;
            // Check again later: a tombstone write may have failed, and offsets with a commit in
            // flight were skipped.
            must_retry = has_found || has_deleted_topics;
        }
        remove_idle_groups(context, shard);
        memory::measure(shard, context).await;
        if !machine.has_deleted_topics.get() {
            // Closing the partition does not interrupt the wait.
            let woken = or(machine.topics_deleted.notified(), world.stopping());
            let wait = if must_retry { RETRY_DELAY } else { EMPTY_GROUP_RETENTION };
            let _elapsed = world.timeout(check_interval.min(wait), woken).await;
        }
    }
}

/// Deletes the offsets that `select` returns for each group, and returns whether there were any.
///
/// `select` must return at most `offsets_per_step`. Whenever that many tombstones are queued, this
/// waits for their writes, so that commits still fit into the write queue.
async fn delete_in_steps(
    context: &GroupPartition,
    shard: &Shard,
    reason: &str,
    select: impl Fn(&Group) -> Vec<NamedPartition>,
) -> bool {
    let groups = &context.machine.groups;
    let ids: Vec<Rc<str>> = groups.borrow().keys().cloned().collect();
    let (mut queued, mut has_found) = (0, false);
    for id in ids {
        shard.world.yield_if_needed().await;
        // The offsets are selected again for each step, because a client may commit in between.
        while !context.is_closed() {
            let partitions = groups.borrow().get(&id).map(&select).unwrap_or_default();
            if partitions.is_empty() {
                break;
            }
            tracing::info!(group = &*id, offsets = partitions.len(), reason, "removing offsets");
            (queued, has_found) = (queued + partitions.len(), true);
            if queued < shard.config.tuning.offsets_per_step {
                for chunk in partitions.chunks(TOMBSTONES_PER_WRITE) {
                    tombstone_offsets(context, shard, &id, chunk.to_vec(), None);
                }
                break;
            }
            queued = 0;
            if let Err(code) = delete_offsets(context, shard, &id, &partitions).await {
                tracing::warn!(%code, reason, "cannot remove offsets; the next check tries again");
                return true;
            }
        }
    }
    has_found
}

/// Returns up to `max` partitions whose committed offsets have expired (KIP-211).
fn expired_offsets(
    unrenewed_ms: &dyn Fn(&NamedPartition, &OffsetAndMetadata) -> Option<i64>,
    group: &Group,
    now_ms: i64,
    retention_ms: i64,
    max: usize,
) -> Vec<NamedPartition> {
    let is_expired = |since_ms: i64| now_ms.saturating_sub(since_ms) >= retention_ms;
    let names = group.offsets.all().map(|(name, _)| &**name);
    let subscribed = LazyCell::new(|| group.kind.subscribed_topics(names));
    let is_unused = |topic: &str| subscribed.as_ref().is_some_and(|all| !all.contains(topic));
    let may_expire = |at: &NamedPartition, it: &OffsetAndMetadata| {
        unrenewed_ms(at, it).is_none_or(|it| it >= retention_ms)
    };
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
            return due_partitions(group, |at, it| due(&at.0, it) && may_expire(at, it), max);
        }
        GroupKind::Streams(streams) => {
            let due = |topic: &str, committed: &OffsetAndMetadata| {
                // `is_idle` would be false while the removal of the last member is being written.
                let used_ms = match streams.client_ids().len() == 0 {
                    true => committed.commit_ms.max(streams.empty_since_ms()),
                    false => committed.commit_ms,
                };
                is_expired(used_ms) && is_unused(topic)
            };
            return due_partitions(group, |at, it| due(&at.0, it) && may_expire(at, it), max);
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
    due_partitions(group, |at, it| due(&at.0, it) && may_expire(at, it), max)
}

fn due_partitions(
    group: &Group,
    due: impl Fn(&NamedPartition, &OffsetAndMetadata) -> bool,
    max: usize,
) -> Vec<NamedPartition> {
    let is_due = |(partition, one): &(NamedPartition, &OffsetAndMetadata)| {
        due(partition, one)
            && !group.offsets.is_pending(partition)
            && (!group.offsets.may_be_replaced(one) || mutation::on(Bug::ExpiryErasesCommit))
    };
    group.offsets.partitions().filter(is_due).map(|(at, _)| at).take(max).collect()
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
        group.offsets.partitions_in_log().chain(pending)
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

/// Removes a group from memory once the tombstones of [`remove`] are committed. Members and offsets
/// that arrived during the write stay.
pub(super) fn on_removed(
    context: &GroupPartition,
    shard: &Shard,
    id: &str,
    partitions: &[NamedPartition],
) {
    let mut groups = context.machine.groups.borrow_mut();
    let Some(group) = groups.get_mut(id) else { return };
    for (topic, partition) in partitions {
        group.offsets.set(topic, *partition, None);
    }
    if group.kind.is_idle() && group.offsets.is_empty() {
        groups.remove(id);
    } else if group.kind.is_idle() {
        let new = Group::new(&context.machine.settings.classic_config, shard.now());
        (group.kind, group.recorded) = (new.kind, new.recorded);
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

/// Makes [`run`] remove the offsets of deleted topics. Until then, they are hidden from clients.
pub(super) fn on_topics_deleted(context: &GroupPartition, names: &BTreeSet<&str>) {
    for group in context.machine.groups.borrow_mut().values_mut() {
        group.offsets.mark_deleted(|topic| names.contains(topic));
    }
    if let Some(deleted) = &mut *context.machine.deleted_while_loading.borrow_mut() {
        deleted.extend(names.iter().map(|name| Rc::from(*name)));
    }
    context.machine.has_deleted_topics.set(true);
    context.machine.topics_deleted.notify_all();
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use protocol::kafka::group_log::{
        GroupMetadataValue, GroupValue, MemberMetadata, StreamsGroupTargetAssignmentMemberValue,
        StreamsKey,
    };
    use runtime::Nanos;

    use super::super::classic::{ClassicGroup, ClassicGroupConfig};
    use super::super::streams::{StreamsGroup, StreamsGroupConfig, StreamsHeartbeat};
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
            is_mirrored: false,
            last_commit: 0,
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
    fn an_offset_does_not_expire_while_a_commit_for_it_may_be_in_flight() {
        let mut group = group("", Vec::new());
        let first = group.offsets.begin_commit(0);
        group.offsets.of_topic("t").unwrap().get_mut(&0).unwrap().last_commit = first;
        let second = group.offsets.begin_commit(0);
        let rejected = group.offsets.begin_commit(0);
        group.offsets.end_commit(rejected);
        assert_eq!(expired_topics(&group, 20), ["u"]);

        group.offsets.end_commit(first);
        group.offsets.set("new", 0, Some(committed(DAY_MS, None)));
        assert_eq!(expired_topics(&group, 20), ["t", "u"], "the second commit may be for `new`");
        group.offsets.end_commit(second);
        assert_eq!(expired_topics(&group, 20), ["new", "t", "u"]);
    }

    #[test]
    fn a_streams_group_counts_as_empty_while_that_is_being_written() {
        // Loading drops a member without a metadata record. The next request writes its removal.
        let now = Now { at: Nanos::ZERO, wall_ms: 19 * DAY_MS };
        let (mut streams, mut value) = (StreamsGroup::new(Rc::from("g"), now), Vec::new());
        StreamsGroupTargetAssignmentMemberValue::default().write(&mut value).unwrap();
        streams.replay(StreamsKey::TargetMember("m"), Some(&value)).unwrap();
        streams.finish_replay(now, Duration::ZERO);
        let leave = StreamsHeartbeat {
            member_id: "m".into(),
            epoch: -1,
            instance_id: None,
            rack_id: None,
            client_id: String::new(),
            client_host: String::new(),
            rebalance_timeout: None,
            topology: None,
            owned: None,
            process_id: None,
            endpoint: None,
            tags: None,
            endpoints_epoch: 0,
            shutdown_application: false,
        };
        let config = StreamsGroupConfig {
            session_timeout: Duration::ZERO,
            heartbeat_interval: Duration::ZERO,
            initial_delay: Duration::ZERO,
            standby_replicas: 0,
            size_max: 1,
        };
        streams.heartbeat(now, 0, leave, (config, &metadata::Image::default()), &mut Vec::new());
        assert!(!streams.is_idle());
        let mut group = group("", Vec::new());
        group.kind = GroupKind::Streams(Box::new(streams));
        assert_eq!(expired_topics(&group, 20), [""; 0]);
        assert_eq!(expired_topics(&group, 26), ["t", "u"]);
    }

    fn expired_topics(group: &Group, day: i64) -> Vec<String> {
        let partitions =
            expired_offsets(&|_, _| None, group, day * DAY_MS, 7 * DAY_MS, 9).into_iter();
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
