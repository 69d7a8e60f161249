//! Stores the start offsets that a cluster link copies from the share groups of its source.

use std::cmp::Ordering;
use std::rc::Rc;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use metadata::links::MirrorState;
use protocol::{ErrorCode, PartitionIndex, TopicPartition};

use super::epochs::EpochStart;
use super::{
    ADMIN_LEADER_EPOCH, SharePartitionKey, ShareSnapshot, StateWrite, leader_epoch, persister,
};
use crate::coordinators::groups::{self, TopicOffsets};
use crate::shard::Shard;

/// For how long a new mirror serves no share group. One whose members are already here would
/// otherwise read all records again, before its offsets are copied.
const FIRST_COPY_MS: i64 = 15_000;
const CONCURRENT_PARTITIONS: usize = 16;
/// How often a write is tried if the state changes concurrently.
const ATTEMPTS: usize = 3;

/// Whether a link is about to copy the first or the last start offsets of a partition.
pub(super) fn awaits_copy(shard: &Shard, id: TopicPartition) -> bool {
    let image = shard.view.image();
    let age_ms = image.links().read_only(id.topic).map(|it| shard.world.wall_ms() - it.since_ms);
    image.links().is_promoting(id.topic) || age_ms.is_some_and(|it| it.abs() < FIRST_COPY_MS)
}

/// Whether a share group that has no start offset here may have one on the source that was not
/// copied. That holds before a promotion, and after a forced one until the link is deleted.
pub(super) fn may_lack_start(shard: &Shard, id: TopicPartition) -> bool {
    let image = shard.view.image();
    image.links().mirror(id.topic).is_some_and(|it| match it.state {
        MirrorState::Promoted { is_forced } => {
            is_forced && image.links().all().contains_key(&it.link)
        }
        MirrorState::Mirroring | MirrorState::Promoting => true,
    })
}

/// The first offset at which a resync or promotion may have replaced the records that a state with
/// this `history` describes.
pub(super) fn position_max(
    shard: &Shard,
    id: TopicPartition,
    history: &[EpochStart],
) -> Option<i64> {
    let written_in = history.last()?.leader_epoch;
    shard.view.image().links().partition(id)?.position_max(|it| it.epoch.get() > written_in)
}

/// Stores a start offset, unless a consumer of this cluster has read the partition. Returns how
/// that consumer's offset compares with `start`, and otherwise `Equal`.
///
/// The group may have members. If a partition leader loads the state meanwhile, the state epoch
/// fences this write.
async fn store(
    shard: &Rc<Shard>,
    key: &SharePartitionKey,
    start: i64,
) -> Result<Ordering, ErrorCode> {
    for _ in 0..ATTEMPTS {
        let state = persister::read(shard, key, ADMIN_LEADER_EPOCH).await?;
        // Kafka reports -1 before the first acknowledgement, but also after an error.
        if start < 0 && state.snapshot.is_some() {
            return Ok(Ordering::Equal);
        }
        let start = start.max(0);
        let (image, stored) = (shard.view.image(), state.snapshot.map_or(0, |it| it.start));
        let Some(mirror) =
            image.links().partition(key.partition).filter(|it| it.promotion.is_none())
        else {
            return Ok(Ordering::Equal);
        };
        // A reset stores one epoch, and a mirror's leader also those of its batches. The leaders
        // from before an adoption have lower epochs than the source.
        if matches!(&state.epoch_history[..], [_, .., own] if own.leader_epoch > mirror.progress.source_epoch.get())
        {
            return Ok(stored.cmp(&start));
        }
        // After an unclean election, Kafka reports the old offset until a member reads again.
        let rewound = position_max(shard, key.partition, &state.epoch_history)
            .map_or(stored, |it| it.min(stored));
        let is_copy = matches!(&state.epoch_history[..], [only] if only.start_offset == stored);
        if is_copy && (rewound..=stored).contains(&start) {
            return Ok(Ordering::Equal);
        }
        let write = StateWrite {
            leader_epoch: ADMIN_LEADER_EPOCH,
            state_epoch: state.epoch,
            snapshot: ShareSnapshot { start, batches: Vec::new() },
            epoch_history: vec![EpochStart {
                leader_epoch: leader_epoch(shard, key.partition)?,
                start_offset: start,
            }],
        };
        match persister::write(shard, key, write).await {
            Err(ErrorCode::FencedStateEpoch) => {}
            result => return result.map(|()| Ordering::Equal),
        }
    }
    // A client that keeps resetting the group must not hold up a promotion.
    Ok(Ordering::Less)
}

/// Sets the start offsets of a share group, and creates it if necessary. Returns whether a lower
/// offset stays because of this cluster's clients, or with `reports_higher`, any other offset.
///
/// # Errors
/// `GroupIdNotFound` if the group has another type; a limit is reached; or a group coordinator or
/// share coordinator is not available.
pub(crate) async fn commit(
    shard: &Rc<Shard>,
    group: &str,
    topics: Vec<TopicOffsets>,
    reports_higher: bool,
) -> Result<bool, ErrorCode> {
    // Like added partitions, those without a copied offset start at 0.
    let known = topics.iter().map(|it| (it.topic_id, Some((it.topic.clone(), 0))));
    groups::update_initialized_topics(shard, (group, None), known.collect()).await?;
    let starts = topics.iter().flat_map(|it| {
        it.partitions.iter().filter_map(|(index, start, ..)| {
            Some((
                TopicPartition { topic: it.topic_id, index: PartitionIndex::new(*index)? },
                *start,
            ))
        })
    });
    let group = Arc::from(group);
    let stored = stream::iter(starts).map(async |(partition, start)| {
        store(shard, &SharePartitionKey { group: Arc::clone(&group), partition }, start).await
    });
    let orders: Vec<_> = stored.buffered(CONCURRENT_PARTITIONS).try_collect().await?;
    Ok(orders.iter().any(|it| it.is_lt() || reports_higher && it.is_gt()))
}
