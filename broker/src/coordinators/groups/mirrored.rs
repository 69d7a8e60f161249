//! The groups of a cluster link's source: their copied offsets, and their members when they arrive.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use metadata::Image;
use metadata::links::{Mirror, MirrorPartition, MirrorState};
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, PartitionIndex, TopicPartition};

use super::offset_requests::queue;
use super::offsets::{NamedPartition, OffsetAndMetadata, Offsets};
use super::state::GroupPartition;
use super::{CommitOffsets, TopicOffsets};
use crate::coordinators::engine::with_coordinator;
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

/// Whether a promotion is about to copy the source's last value of the offset `found`.
pub(super) fn awaits_last_copy(
    image: &Image,
    topic: &str,
    found: Option<&OffsetAndMetadata>,
) -> bool {
    let mirror = || image.links().mirror(image.topic_id(topic)?);
    image.links().has_mirrors()
        && mirror().is_some_and(|it| {
            it.state == MirrorState::Promoting && !found.is_some_and(|found| found.is_local(it))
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

/// The offset `found` as clients get it: not beyond the records that a later resync has replaced.
pub(super) fn rewound(
    image: &Image,
    topic: &str,
    index: i32,
    found: &OffsetAndMetadata,
) -> OffsetAndMetadata {
    let limit = state_of(image, topic, index)
        .and_then(|(_, it)| it.position_max(|it| it.at_ms >= found.commit_ms));
    match limit.filter(|it| *it < found.offset) {
        Some(offset) => OffsetAndMetadata { offset, leader_epoch: -1, ..found.clone() },
        None => found.clone(),
    }
}

/// For how many milliseconds a copied offset could have been renewed, but was not. An outage of the
/// source does not count, or a failover would find no offsets.
pub(super) fn unrenewed_ms(
    image: &Image,
    (topic, index): &NamedPartition,
    found: &OffsetAndMetadata,
    now_ms: i64,
) -> Option<i64> {
    let (mirror, partition) = state_of(image, topic, *index).filter(|_| found.is_mirrored)?;
    Some(match mirror.state.is_promoted() {
        true => now_ms.saturating_sub(mirror.since_ms),
        false => partition.progress.caught_up_ms.saturating_sub(found.commit_ms),
    })
}

/// Leaves the offsets that have changed or are due for renewal, and that no client has committed.
fn retain_due(shard: &Shard, known: &Offsets, topic: &mut TopicOffsets) {
    let image = shard.view.image();
    let Some(mirror) =
        image.links().read_only(topic.topic_id).filter(|_| image.topic(topic.topic_id).is_some())
    else {
        return topic.partitions.clear();
    };
    let pending = BTreeSet::from_iter(
        known.pending_partitions().filter(|it| *it.0 == *topic.topic).map(|it| it.1),
    );
    let renewed_ms = shard
        .world
        .wall_ms()
        .saturating_sub((shard.groups.settings.retention / 8).as_millis() as i64);
    topic.partitions.retain(|(index, offset, epoch, metadata)| {
        let found = known.get(&topic.topic, *index).filter(|it| !it.is_stale(Some(topic.topic_id)));
        !pending.contains(index)
            && found.map(|it| rewound(&image, &topic.topic, *index, it)).is_none_or(|it| {
                let is_same =
                    (it.offset, it.leader_epoch, &*it.metadata) == (*offset, *epoch, metadata);
                (!it.is_local(mirror) || mutation::on(Bug::MirrorOverwritesCommit))
                    && (!is_same || it.commit_ms < renewed_ms)
            })
    });
}

/// Commits the copied offsets of a group, whether or not it has members here.
///
/// # Errors
/// This broker does not coordinate the group, a limit is reached, or the write fails.
pub(crate) async fn commit(
    shard: &Rc<Shard>,
    id: &str,
    mut topics: Vec<TopicOffsets>,
) -> Result<(), ErrorCode> {
    let group = id.to_owned();
    with_coordinator(shard, id, move |shard, context: Rc<GroupPartition>| async move {
        for _ in 0..ATTEMPTS {
            context.check_serving()?;
            let is_committing = {
                let (groups, none) = (context.machine.groups.borrow(), Offsets::default());
                let known = groups.get(group.as_str()).map_or(&none, |it| &it.offsets);
                topics.iter_mut().for_each(|it| retain_due(&shard, known, it));
                known.is_committing()
            };
            topics.retain(|it| !it.partitions.is_empty());
            if topics.is_empty() {
                return Ok(());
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
                let Some((done, _)) = queue(&shard, &context, commit, true)? else { return Ok(()) };
                return done.await.map_err(|_closed| ErrorCode::NotCoordinator)?;
            }
            shard.world.sleep(RETRY_BACKOFF).await;
        }
        Err(ErrorCode::UnstableOffsetCommit)
    })
    .await
}
