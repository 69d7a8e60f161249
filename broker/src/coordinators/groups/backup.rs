//! Collects committed offsets for the broker's backup in the object store.

use std::rc::Rc;

use metadata::Image;
use metadata::remote::backup::{GroupBackup, OffsetBackup};
use protocol::{ErrorCode, PartitionIndex, TopicPartition};

use super::kind::GroupKind;
use super::state::GroupPartition;
use crate::coordinators::engine::with_all_coordinators;
use crate::shard::Shard;

/// Returns the committed offsets of all groups that this broker coordinates, and the ids of its
/// share groups.
///
/// # Errors
/// A partition of `__consumer_offsets` is still loading or was closed.
pub(crate) async fn back_up(
    shard: &Rc<Shard>,
) -> Result<(Vec<GroupBackup>, Vec<String>), ErrorCode> {
    let lists = with_all_coordinators(shard, |context: &GroupPartition| {
        let groups = context.machine.groups.borrow();
        let copies = groups.iter().map(|(id, group)| {
            let topics = group.offsets.all().map(|(name, all)| (name.to_string(), all.clone()));
            (id.to_string(), matches!(group.kind, GroupKind::Share(_)), topics.collect::<Vec<_>>())
        });
        copies.collect::<Vec<_>>()
    });
    let lists = lists.await?;
    let (image, mut backups): (Rc<Image>, _) = (shard.view.image(), Vec::new());
    let mut share_groups = Vec::new();
    for (id, is_share_group, topics) in lists.into_iter().flatten() {
        share_groups.extend(is_share_group.then(|| id.clone()));
        let mut offsets = Vec::new();
        for (name, partitions) in topics {
            let topic = image.topic_id(&name);
            let current = partitions.iter().filter(|(_, committed)| !committed.is_stale(topic));
            offsets.extend(current.filter_map(|(index, committed)| {
                let partition =
                    TopicPartition { topic: topic?, index: PartitionIndex::new(*index)? };
                let (offset, commit_ms) = (committed.offset, committed.commit_ms);
                Some(OffsetBackup {
                    partition,
                    offset,
                    commit_ms,
                    metadata: committed.metadata.to_string(),
                })
            }));
        }
        backups.push(GroupBackup { id, offsets });
        shard.world.yield_if_needed().await;
    }
    Ok((backups, share_groups))
}
