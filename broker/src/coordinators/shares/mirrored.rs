//! Stores the start offsets that a cluster link copies from the share groups of its source.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::{ErrorCode, PartitionIndex, TopicPartition};

use super::{ADMIN_CONCURRENCY, ADMIN_LEADER_EPOCH, SharePartitionKey, persister, set_start};
use crate::coordinators::groups::{self, ShareGroupLock, TopicOffsets};
use crate::shard::Shard;

/// What a copied start offset means for the stored state.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Update {
    Due,
    Unneeded,
    /// A consumer of this cluster has read the partition, and is behind the source's.
    Overridden,
}

async fn compare(
    shard: &Rc<Shard>,
    group: &str,
    partition: TopicPartition,
    start: i64,
) -> Result<Update, ErrorCode> {
    let key = SharePartitionKey { group: Arc::from(group), partition };
    let state = persister::read(shard, &key, ADMIN_LEADER_EPOCH).await?;
    let (image, stored) = (shard.view.image(), state.snapshot.map(|it| it.start));
    let Some(mirror) = image.links().partition(partition).filter(|it| it.promotion.is_none())
    else {
        return Ok(Update::Unneeded);
    };
    // A reset stores one epoch, and a mirror's leader also those of its batches. The leaders from
    // before an adoption have lower epochs than the source.
    let is_local = matches!(&state.epoch_history[..], [_, .., own] if own.leader_epoch > mirror.progress.source_epoch.get());
    let written_in = state.epoch_history.last().map_or(i32::MAX, |it| it.leader_epoch);
    let is_rewound = mirror.position_max(|it| it.epoch.get() > written_in).is_some();
    Ok(match is_local {
        true if stored < Some(start) => Update::Overridden,
        false if stored != Some(start) || is_rewound => Update::Due,
        _ => Update::Unneeded,
    })
}

/// Resets a share group to the copied offsets, and creates it if necessary. Returns whether a lower
/// offset stays because of this cluster's consumers.
///
/// # Errors
/// `NonEmptyGroup` if it has members here, `GroupIdNotFound` if it has another type, or that of a
/// group coordinator or share coordinator.
pub(crate) async fn commit(
    shard: &Rc<Shard>,
    group: &str,
    topics: Vec<TopicOffsets>,
) -> Result<bool, ErrorCode> {
    let starts = BTreeMap::from_iter(topics.iter().flat_map(|it| {
        it.partitions.iter().filter_map(|(index, start, ..)| {
            Some((
                TopicPartition { topic: it.topic_id, index: PartitionIndex::new(*index)? },
                *start,
            ))
        })
    }));
    let compared = stream::iter(&starts).map(|(id, start)| compare(shard, group, *id, *start));
    let updates: Vec<_> = compared.buffered(ADMIN_CONCURRENCY).try_collect().await?;
    if updates.contains(&Update::Due) {
        // Like added partitions, those without a copied offset start at 0.
        let known = topics.into_iter().map(|it| (it.topic_id, Some((it.topic, 0))));
        let lock = &ShareGroupLock::default();
        groups::update_initialized_topics(shard, (group, lock), known.collect()).await?;
        let due = starts.into_iter().zip(&updates).filter(|it| *it.1 == Update::Due);
        let reset = async |(id, start)| {
            // A member may have come and gone before the group was locked.
            match compare(shard, group, id, start).await? {
                Update::Due => set_start(shard, (group, lock), id, start).await,
                Update::Unneeded | Update::Overridden => Ok(()),
            }
        };
        stream::iter(due.map(|it| Ok(it.0)))
            .try_for_each_concurrent(ADMIN_CONCURRENCY, reset)
            .await?;
    }
    Ok(updates.contains(&Update::Overridden))
}
