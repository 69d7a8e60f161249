//! The groups of a cluster link's source: their copied offsets, and their members when they arrive.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use metadata::Image;
use metadata::links::{Mirror, MirrorPartition, MirrorState};
use metadata::recovery::recovered_by_ms;
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, PartitionIndex, TopicPartition};

use super::offset_requests::queue;
use super::offsets::{NamedPartition, OffsetAndMetadata, Offsets};
use super::state::GroupKind;
use super::state::GroupPartition;
use super::{CommitOffsets, TopicOffsets};
use crate::coordinators::engine::with_coordinator;
use crate::partitions::partition::mirror::GroupsCopied;
use crate::shard::Shard;

/// How often, and at which interval, a copy looks for a moment without a local commit in flight.
const ATTEMPTS: u32 = 100;
const RETRY_BACKOFF: Duration = Duration::from_millis(3);

/// KIP-848 members give up on `GROUP_ID_NOT_FOUND`, but join again on `UNKNOWN_MEMBER_ID`.
pub(super) fn unknown_group_code(shard: &Shard, code: ErrorCode) -> ErrorCode {
    let may_be_moved =
        code == ErrorCode::GroupIdNotFound && shard.view.image().links().has_mirrors();
    if may_be_moved { ErrorCode::UnknownMemberId } else { code }
}

/// Whether a promotion is about to copy the source's last value of the offset `found`, or has yet
/// to store the bounds that [`rewound`] applies to it.
pub(super) fn awaits_promotion(
    image: &Image,
    topic: &str,
    index: i32,
    found: Option<&OffsetAndMetadata>,
) -> bool {
    state_of(image, topic, index).is_some_and(|(mirror, it)| match &it.promotion {
        Some(promotion) => {
            promotion.end.is_none()
                && !it.is_draining
                && image.links().all().contains_key(&mirror.link)
        }
        None => {
            mirror.state == MirrorState::Promoting
                && !found.is_some_and(|found| found.is_local(mirror))
        }
    })
}

fn state_of<'a>(
    image: &'a Image,
    topic: &str,
    index: i32,
) -> Option<(&'a Mirror, &'a MirrorPartition)> {
    let links = Some(image.links()).filter(|it| it.has_mirrors())?;
    let id = TopicPartition { topic: image.topic_id(topic)?, index: PartitionIndex::new(index)? };
    links.mirror(id.topic).zip(links.partition(id))
}

/// The offset `found` as clients get it: not beyond the records that a later resync or promotion
/// has replaced, and not below the log start offset at a later promotion. The source deletes
/// records sooner than a link copies commits, and a reset would skip all the others.
pub(super) fn rewound(
    image: &Image,
    topic: &str,
    index: i32,
    found: &OffsetAndMetadata,
) -> OffsetAndMetadata {
    let Some((mirror, state)) = state_of(image, topic, index) else { return found.clone() };
    let most = state.position_max(|it| it.at_ms >= found.commit_ms).unwrap_or(i64::MAX);
    let is_earlier = found.offset >= 0 && (found.is_mirrored || found.commit_ms < mirror.since_ms);
    let least = state.promotion.as_ref().filter(|_| is_earlier).map_or(i64::MIN, |it| it.start);
    match found.offset.min(most).max(least) {
        offset if offset == found.offset => found.clone(),
        offset => OffsetAndMetadata { offset, leader_epoch: -1, ..found.clone() },
    }
}

fn groups_copied(shard: &Shard, mirror: &Mirror) -> GroupsCopied {
    let all = shard.replication.links.groups_copied.borrow();
    all.get(&mirror.link).copied().unwrap_or_default()
}

/// For how many milliseconds a copied offset could have been renewed, but was not. The time in
/// which records or groups cannot be copied does not count, or a failover would find no offsets.
pub(super) fn unrenewed_ms(
    shard: &Shard,
    (topic, index): &NamedPartition,
    found: &OffsetAndMetadata,
    loaded_ms: i64,
) -> Option<i64> {
    if !found.is_mirrored {
        return None;
    }
    let image = shard.view.image();
    let state = state_of(&image, topic, *index);
    let Some((mirror, partition)) = state.filter(|it| !it.0.state.is_promoted()) else {
        // The link no longer copies this offset: the mirror was promoted, or a quorum recovery
        // restored metadata from before it was a mirror. Count from the later of the two.
        let ended_ms = state.map(|it| it.0.since_ms).max(recovered_by_ms(&image))?;
        return Some(shard.world.wall_ms().saturating_sub(ended_ms));
    };
    // The link copies only the groups that this broker coordinates, so a copy that began before
    // `loaded_ms`, when the group coordinator loaded this group, did not renew its offsets.
    let copied_ms = Some(groups_copied(shard, mirror).offsets_ms).filter(|it| *it > loaded_ms);
    let copied_ms = partition.progress.caught_up_ms.min(copied_ms.unwrap_or(0));
    Some(copied_ms.saturating_sub(found.commit_ms))
}

/// Deletes the share groups that never had a member here, have only read-only mirrors, and that the
/// source has not listed for `retention_ms`. As in [`unrenewed_ms`], its outages do not count.
pub(super) async fn expire_share_groups(
    shard: &Rc<Shard>,
    context: &GroupPartition,
    retention_ms: i64,
) {
    let ids = Vec::from_iter(
        context
            .machine
            .groups
            .borrow()
            .keys()
            .take_while(|_| shard.view.image().links().has_mirrors())
            .cloned(),
    );
    let is_expired = |id: &Rc<str>| {
        let (image, mut groups) = (shard.view.image(), context.machine.groups.borrow_mut());
        let Some(GroupKind::Share(share)) = groups.get_mut(id).map(|it| &mut it.kind) else {
            return false;
        };
        let renewed_ms = *share.renewed_ms.get_or_insert_with(|| shard.world.wall_ms());
        let caught_up = share.topic_ids().filter_map(|id| image.topic(id)).map(|topic| {
            let (mirror, first) = state_of(&image, &topic.name, 0)?;
            let copied_ms = groups_copied(shard, mirror).share_offsets_ms;
            (!mirror.state.is_promoted()).then_some(first.progress.caught_up_ms.min(copied_ms))
        });
        share.epoch() == 0
            && caught_up.min().unwrap_or(Some(shard.world.wall_ms()))
                >= Some(renewed_ms.saturating_add(retention_ms))
    };
    for id in ids {
        if is_expired(&id) {
            match super::delete(shard, &id).await {
                Ok(()) => tracing::info!(
                    group = &*id,
                    "deleted a share group that the source of its mirrors no longer has"
                ),
                Err(code) => {
                    tracing::warn!(group = &*id, %code, "cannot delete an expired share group; the next check tries again");
                }
            }
        }
        shard.world.yield_if_needed().await;
    }
}

/// Leaves the offsets that have changed or are due for renewal, and that no client has committed.
/// Returns whether a client has committed a lower one.
fn retain_due(shard: &Shard, known: &Offsets, topic: &mut TopicOffsets) -> bool {
    let image = shard.view.image();
    let Some(mirror) =
        image.links().read_only(topic.topic_id).filter(|_| image.topic(topic.topic_id).is_some())
    else {
        topic.partitions.clear();
        return false;
    };
    let pending = BTreeSet::from_iter(
        known.pending_partitions().filter(|it| *it.0 == *topic.topic).map(|it| it.1),
    );
    let renewed_ms = shard
        .world
        .wall_ms()
        .saturating_sub((shard.groups.settings.retention / 8).as_millis() as i64);
    let mut is_behind = false;
    topic.partitions.retain(|(index, offset, epoch, metadata)| {
        let found = known.get(&topic.topic, *index).filter(|it| !it.is_stale(Some(topic.topic_id)));
        is_behind |= found.is_some_and(|it| it.is_local(mirror) && it.offset < *offset);
        !pending.contains(index)
            && found.map(|it| rewound(&image, &topic.topic, *index, it)).is_none_or(|it| {
                let is_same =
                    (it.offset, it.leader_epoch, &*it.metadata) == (*offset, *epoch, metadata);
                (!it.is_local(mirror) || mutation::on(Bug::MirrorOverwritesCommit))
                    && (!is_same || it.commit_ms < renewed_ms)
            })
    });
    is_behind
}

/// Commits the copied offsets of a group, whether or not it has members here. Returns whether a
/// lower offset stays because a client has committed it.
///
/// # Errors
/// This broker does not coordinate the group, a limit is reached, or the write fails.
pub(crate) async fn commit(
    shard: &Rc<Shard>,
    id: &str,
    mut topics: Vec<TopicOffsets>,
) -> Result<bool, ErrorCode> {
    let group = id.to_owned();
    with_coordinator(shard, id, move |shard, context: Rc<GroupPartition>| async move {
        let mut is_behind = false;
        for _ in 0..ATTEMPTS {
            context.check_serving()?;
            let is_committing = {
                let (groups, none) = (context.machine.groups.borrow(), Offsets::default());
                let known = groups.get(group.as_str()).map_or(&none, |it| &it.offsets);
                topics.iter_mut().for_each(|it| is_behind |= retain_due(&shard, known, it));
                known.is_committing()
            };
            topics.retain(|it| !it.partitions.is_empty());
            if topics.is_empty() {
                return Ok(is_behind);
            }
            if !is_committing {
                let commit = CommitOffsets {
                    group,
                    member_id: String::new(),
                    instance_id: None,
                    generation: -1,
                    supports_member_epochs: true,
                    retention_ms: None,
                    transaction: None,
                    topics,
                };
                let Some((done, _)) = queue(&shard, &context, commit, true)? else {
                    return Ok(is_behind);
                };
                return done
                    .await
                    .map_err(|_closed| ErrorCode::NotCoordinator)?
                    .map(|()| is_behind);
            }
            shard.world.sleep(RETRY_BACKOFF).await;
        }
        Err(ErrorCode::UnstableOffsetCommit)
    })
    .await
}
