//! Handles OffsetCommit, TxnOffsetCommit, OffsetFetch and OffsetDelete on the shard that owns the
//! group.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use protocol::kafka::group_log::{GroupKey, GroupValue};
use protocol::{ErrorCode, PartitionIndex, ProducerEpoch, ProducerId, TopicId, TopicPartition};
use runtime::sync::oneshot;

use super::classic::MemberIdentity;
use super::offsets::{OffsetAndMetadata, Offsets};
use super::state::Completion;
use super::state::{GroupKind, GroupPartition, OffsetChange};
use super::{check_not_deleting, ensure_group, expire, memory};
use crate::coordinators::engine::with_coordinator;
use crate::coordinators::engine::writer::{Records, WriteKind as Author};
use crate::shard::Shard;
use crate::shard::limits::{self, Limit};

/// The offsets to commit for one topic. Each entry is a partition index, offset, leader epoch and
/// metadata string.
#[derive(Debug, Clone)]
pub(crate) struct TopicOffsets {
    pub(crate) topic: String,
    pub(crate) topic_id: TopicId,
    pub(crate) partitions: Vec<(i32, i64, i32, String)>,
}

/// A validated offset commit request in a form that can be sent between shards.
#[derive(Debug, Clone)]
pub(crate) struct CommitOffsets {
    pub(crate) group: String,
    pub(crate) member_id: String,
    pub(crate) instance_id: Option<String>,
    pub(crate) generation: i32,
    /// The request version supports member epochs and the error codes of KIP-848.
    pub(crate) supports_member_epochs: bool,
    /// The retention time requested by an old client.
    pub(crate) retention_ms: Option<i64>,
    /// If set, the offsets take effect only when this producer's transaction commits.
    pub(crate) transaction: Option<(ProducerId, ProducerEpoch)>,
    pub(crate) topics: Vec<TopicOffsets>,
}

/// Maximum time by which the group's quota may delay a commit response.
const THROTTLED_MAX: Duration = Duration::from_secs(10);
/// A commit is written and applied in one step, so its size is limited: to about 30,000 offsets,
/// or fewer with long names. Kafka's limit, one batch of 1 MiB, is lower.
const COMMIT_COST_MAX: usize = 8 << 20;
/// The cost of an offset besides its group and topic names, in bytes.
const OFFSET_COST: usize = 256;

/// Commits offsets, and returns once they are replicated. The result is the time for which the
/// group's quota throttled the response.
///
/// # Errors
/// The member is not valid, the commit is too large, the group coordinator is not available on this
/// broker, or the write failed. No offset takes effect.
pub(crate) async fn commit(
    shard: &Rc<Shard>,
    commit: Box<CommitOffsets>,
) -> Result<Duration, ErrorCode> {
    let group = commit.group.clone();
    with_coordinator(shard, &group, move |owner_shard, context: Rc<GroupPartition>| {
        // Queue outside the future, so that commits are processed in arrival order.
        let queued = queue(&owner_shard, &context, *commit, false);
        async move {
            let Some((done, throttle_time)) = queued? else { return Ok(Duration::ZERO) };
            done.await.map_err(|_closed| ErrorCode::NotCoordinator)??;
            if !throttle_time.is_zero() {
                // Throttling ends early if the broker stops.
                let stop = owner_shard.world.stopping();
                let _over = owner_shard.world.timeout(throttle_time, stop).await;
            }
            Ok(throttle_time)
        }
    })
    .await
}

type CommitReceiver = runtime::sync::OneshotReceiver<Result<(), ErrorCode>>;

pub(super) fn queue(
    shard: &Shard,
    context: &GroupPartition,
    commit: CommitOffsets,
    is_mirrored: bool,
) -> Result<Option<(CommitReceiver, Duration)>, ErrorCode> {
    if let Some(group) = context.machine.groups.borrow().get(commit.group.as_str()) {
        if matches!(group.kind, GroupKind::Share(_)) {
            return Err(ErrorCode::GroupIdNotFound);
        }
        check_not_deleting(group)?;
    }
    if is_mirrored {
        ensure_group(shard, context, &commit.group)?;
    } else if commit.transaction.is_some() {
        check_transactional(shard, context, &commit)?;
    } else {
        validate_commit(shard, context, &commit)?;
    }
    let id = commit.group.as_str();
    let commit_ms = shard.world.wall_ms();
    let expire_ms =
        commit.retention_ms.and_then(|retention_ms| commit_ms.checked_add(retention_ms));
    let (mut count, mut cost) = (0, 0);
    for TopicOffsets { topic, partitions, .. } in &commit.topics {
        count += partitions.len();
        cost += partitions.len() * (OFFSET_COST + id.len() + topic.len());
    }
    if cost > COMMIT_COST_MAX {
        return Err(ErrorCode::InvalidCommitOffsetSize);
    }
    let added_bytes = memory::admit_offsets(shard, context, &commit)?;
    let (mut records, mut changes) = (Records::with_capacity(count), Vec::with_capacity(count));
    for TopicOffsets { topic, topic_id, partitions } in commit.topics {
        let topic: Rc<str> = Rc::from(topic);
        for (partition, offset, leader_epoch, metadata) in partitions {
            let metadata = metadata.into_boxed_str();
            let one = OffsetAndMetadata {
                offset,
                leader_epoch,
                metadata,
                commit_ms,
                expire_ms,
                topic_id: Some(topic_id),
                is_mirrored,
                last_commit: 0,
            };
            let key = GroupKey::Offset { group: id, topic: &topic, partition };
            let record = one.record();
            let version = record.version();
            records
                .add(&key, Some(|into: &mut Vec<u8>| record.write_in(version, into)))
                .map_err(|_too_long| ErrorCode::InvalidCommitOffsetSize)?;
            records.set_topic_id(topic_id);
            changes.push(((Rc::clone(&topic), partition), one));
        }
    }
    records.is_mirrored = is_mirrored;
    if records.is_empty() {
        return Ok(None);
    }
    let (done, response) = oneshot();
    let group = Rc::from(id);
    if let Some((producer, epoch)) = commit.transaction {
        if let Some(group) = context.machine.groups.borrow_mut().get_mut(id) {
            changes.iter().for_each(|(partition, _)| group.offsets.begin_write(partition));
        }
        let completion = Completion::Pending { group, producer: producer.get(), changes, done };
        context.write_as(shard, Author::InTransaction(producer, epoch), records, completion);
    } else {
        let mut groups = context.machine.groups.borrow_mut();
        let offsets = &mut groups.get_mut(id).ok_or(ErrorCode::GroupIdNotFound)?.offsets;
        let sequence = offsets.begin_commit(added_bytes);
        drop(groups);
        let changes = changes.into_iter().map(|((topic, index), one)| (topic, index, Some(one)));
        let completion = Completion::Commit { group, sequence, changes: changes.collect(), done };
        context.write(shard, records, completion);
    }
    let per_second = context.machine.settings.commits_per_second;
    if per_second == 0 {
        return Ok(Some((response, Duration::ZERO)));
    }
    let mut groups = context.machine.groups.borrow_mut();
    let group = groups.get_mut(id);
    let throttle_time = group.map(|group| group.throttle_commit(per_second, shard.world.now()));
    if throttle_time.is_some_and(|delay| !delay.is_zero()) {
        limits::reached(shard, Limit::CommitRate);
    }
    Ok(Some((response, throttle_time.unwrap_or_default().min(THROTTLED_MAX))))
}

/// Validates a transactional offset commit. A request without member information is accepted even
/// if the group has members, because clients before KIP-447 cannot send it.
fn check_transactional(
    shard: &Shard,
    context: &GroupPartition,
    commit: &CommitOffsets,
) -> Result<(), ErrorCode> {
    let names_member =
        commit.generation >= 0 || !commit.member_id.is_empty() || commit.instance_id.is_some();
    if !names_member {
        return ensure_group(shard, context, &commit.group);
    }
    match validate_commit(shard, context, commit) {
        // Assignments are not distributed yet, so the member still owns the partitions it has
        // consumed.
        Err(ErrorCode::RebalanceInProgress) => Ok(()),
        // Before version 6, clients do not understand `StaleMemberEpoch`.
        Err(ErrorCode::StaleMemberEpoch) if !commit.supports_member_epochs => {
            Err(ErrorCode::IllegalGeneration)
        }
        checked => checked,
    }
}

/// Validates the committing client's membership. Creates the group if it does not exist and the
/// client is a standalone consumer.
fn validate_commit(
    shard: &Shard,
    context: &GroupPartition,
    commit: &CommitOffsets,
) -> Result<(), ErrorCode> {
    let id = commit.group.as_str();
    let identity =
        MemberIdentity { member_id: &commit.member_id, instance_id: commit.instance_id.as_deref() };
    let generation = commit.generation;
    let is_transactional = commit.transaction.is_some();
    let known = context
        .with_classic(shard, id, |classic, now, _out| {
            classic.check_commit(now, identity, generation)
        })
        .or_else(|_other| {
            context.with_consumer(shard, id, |consumer, _now, _out| {
                let image = shard.view.image();
                let partitions = commit.topics.iter().flat_map(|one| {
                    let topic = image.topic_id(&one.topic);
                    one.partitions.iter().map(move |(index, ..)| {
                        Some(TopicPartition { topic: topic?, index: PartitionIndex::new(*index)? })
                    })
                });
                consumer.check_commit(&commit.member_id, generation, partitions)?;
                // A consumer-protocol member must use a request version that supports member
                // epochs.
                let is_classic = consumer.is_classic(&commit.member_id);
                let supports_epochs = commit.supports_member_epochs || is_transactional;
                if generation >= 0 && !supports_epochs && !is_classic {
                    return Err(ErrorCode::UnsupportedVersion);
                }
                Ok(())
            })
        })
        .or_else(|_other| {
            context.with_streams(shard, id, |streams, _now, _out| {
                let partitions = commit.topics.iter().flat_map(|one| {
                    one.partitions.iter().map(|(index, ..)| (one.topic.as_str(), *index))
                });
                streams.check_commit(&commit.member_id, generation, partitions)?;
                let supports_epochs = commit.supports_member_epochs || is_transactional;
                if generation >= 0 && !supports_epochs {
                    Err(ErrorCode::UnsupportedVersion)
                } else {
                    Ok(())
                }
            })
        });
    match known {
        Ok(allowed) => allowed,
        // A standalone consumer may commit offsets to a group that does not exist yet.
        Err(_none) if generation < 0 => ensure_group(shard, context, id),
        Err(none) if commit.supports_member_epochs => {
            Err(super::mirrored::unknown_group_code(shard, none))
        }
        Err(_none) => Err(ErrorCode::IllegalGeneration),
    }
}

/// An OffsetFetch request for one group. If `topics` is `None`, all offsets are returned.
#[derive(Debug, Clone)]
pub(crate) struct FetchOffsets {
    pub(crate) group: String,
    pub(crate) topics: Option<Vec<(String, Vec<i32>)>>,
    /// The member ID and member epoch, if the request version has them.
    pub(crate) member: Option<(Option<String>, i32)>,
    /// Return `UnstableOffsetCommit` for offsets that an open transaction may change.
    pub(crate) require_stable: bool,
}

/// A partition index with its committed offset, if any, or an error.
pub(crate) type FetchedOffset = (i32, Result<Option<OffsetAndMetadata>, ErrorCode>);

/// Fetched offsets, grouped by topic name.
pub(crate) type FetchedOffsets = Vec<(String, Vec<FetchedOffset>)>;

/// Returns a group's committed offsets.
///
/// # Errors
/// The member ID or epoch is not valid, or the group coordinator is not available on this broker.
pub(crate) async fn fetch(
    shard: &Rc<Shard>,
    fetch: FetchOffsets,
) -> Result<FetchedOffsets, ErrorCode> {
    let group = fetch.group.clone();
    with_coordinator(shard, &group, move |owner_shard, context: Rc<GroupPartition>| async move {
        let image = owner_shard.view.image();
        let groups = context.machine.groups.borrow();
        let group = groups.get(fetch.group.as_str());
        match (group.map(|group| &group.kind), &fetch.member) {
            (Some(GroupKind::Consumer(consumer)), Some((id, epoch))) => {
                consumer.check_fetch(id.as_deref(), *epoch)?;
            }
            (Some(GroupKind::Streams(streams)), Some((id, epoch))) => {
                streams.check_fetch(id.as_deref(), *epoch)?;
            }
            _ => {}
        }
        let offsets = group.map(|group| &group.offsets);
        let unstable = offsets
            .filter(|_| fetch.require_stable)
            .into_iter()
            .flat_map(Offsets::pending_partitions);
        let unstable: BTreeSet<(&str, i32)> =
            unstable.map(|(topic, index)| (&**topic, *index)).collect();
        let to_entry = |topic: &str, index: i32, found: Option<&OffsetAndMetadata>| {
            if unstable.contains(&(topic, index))
                || fetch.require_stable
                    && super::mirrored::awaits_promotion(&image, topic, index, found)
            {
                return (index, Err(ErrorCode::UnstableOffsetCommit));
            }
            (index, Ok(found.map(|it| super::mirrored::rewound(&image, topic, index, it))))
        };
        Ok(match fetch.topics {
            Some(topics) => topics
                .into_iter()
                .map(|(topic, partitions)| {
                    let current = image.topic_id(&topic);
                    let one = |index: i32| {
                        let found = offsets.and_then(|offsets| offsets.get(&topic, index));
                        to_entry(&topic, index, found.filter(|it| !it.is_stale(current)))
                    };
                    let found = partitions.into_iter().map(one).collect();
                    (topic, found)
                })
                .collect(),
            None => offsets
                .into_iter()
                .flat_map(Offsets::all)
                .map(|(topic, partitions)| {
                    let one = |(index, one): (&i32, &OffsetAndMetadata)| {
                        to_entry(topic, *index, Some(one))
                    };
                    let current = image.topic_id(topic);
                    let valid = partitions.iter().filter(|(_, it)| !it.is_stale(current));
                    (topic.as_ref().to_owned(), valid.map(one).collect::<Vec<_>>())
                })
                .filter(|(_, found)| !found.is_empty())
                .collect(),
        })
    })
    .await
}

/// Deletes a group's committed offsets for the given partitions. Returns an error code for each
/// topic, in order.
///
/// # Errors
/// The group does not exist, has members whose subscriptions are unknown, or its group coordinator
/// is not available on this broker.
pub(crate) async fn delete_offsets(
    shard: &Rc<Shard>,
    group: &str,
    topics: Vec<(String, Vec<i32>)>,
) -> Result<Vec<ErrorCode>, ErrorCode> {
    if group.is_empty() {
        return Err(ErrorCode::InvalidGroupId);
    }
    let id: String = group.to_owned();
    with_coordinator(shard, group, move |owner_shard, context: Rc<GroupPartition>| async move {
        let mut codes = Vec::with_capacity(topics.len());
        let mut to_delete = Vec::new();
        {
            let groups = context.machine.groups.borrow();
            let group = groups.get(id.as_str()).ok_or(ErrorCode::GroupIdNotFound)?;
            let pending: BTreeSet<_> = group.offsets.pending_partitions().collect();
            // If the members' subscriptions are unknown, any offset may be in use.
            let names = topics.iter().map(|(name, _)| name.as_str());
            let subscribed = group.kind.subscribed_topics(names).ok_or(match group.kind {
                GroupKind::Consumer(_) => ErrorCode::CoordinatorLoadInProgress,
                _ => ErrorCode::NonEmptyGroup,
            })?;
            for (topic, partitions) in &topics {
                let in_use = subscribed.contains(topic.as_str());
                codes.push(if in_use {
                    ErrorCode::GroupSubscribedToTopic
                } else {
                    ErrorCode::None
                });
                let topic: Rc<str> = Rc::from(topic.as_str());
                let known = partitions.iter().filter(|index| {
                    let partition = (Rc::clone(&topic), **index);
                    !in_use && (group.offsets.is_in_log(&partition) || pending.contains(&partition))
                });
                to_delete.extend(known.map(|index| (Rc::clone(&topic), *index)));
            }
        }
        expire::delete_offsets(&context, &owner_shard, &Rc::from(id), &to_delete).await?;
        Ok(codes)
    })
    .await
}

impl GroupPartition {
    /// Applies a deletion of offsets, or the commit with this sequence number, after its write.
    pub(super) fn on_offsets_written(
        &self,
        id: &str,
        commit: Option<u64>,
        changes: Vec<OffsetChange>,
        has_succeeded: bool,
    ) {
        let mut groups = self.machine.groups.borrow_mut();
        // A group is not removed while it has a commit in flight.
        let Some(group) = groups.get_mut(id) else { return };
        if let Some(sequence) = commit {
            group.offsets.end_commit(sequence);
        }
        for (topic, partition, committed) in changes {
            if has_succeeded {
                group.offsets.set(&topic, partition, committed);
            } else if commit.is_some() {
                group.offsets.add_unconfirmed((topic, partition));
            }
        }
    }
}
