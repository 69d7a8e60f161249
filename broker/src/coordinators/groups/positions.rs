//! Copies the state and the committed offsets of this shard's groups, for metrics and reports.

use std::ops::Bound;
use std::rc::Rc;

use inspect::groups::{GroupSummary, Rebalance};
use metadata::Image;
use protocol::{PartitionIndex, TopicPartition};

use super::state::{Group, GroupKind, GroupPartition};
use crate::coordinators::engine::with_coordinator;
use crate::shard::Shard;

/// A group and its position in each partition.
#[derive(Debug)]
pub(crate) struct GroupPositions {
    /// Has no topics yet.
    pub(crate) summary: GroupSummary,
    /// The committed offsets. The partitions of a topic are adjacent.
    pub(crate) committed: Vec<(TopicPartition, i64)>,
    /// The partitions of a share group, whose offsets the share coordinator stores.
    pub(crate) shared: Vec<TopicPartition>,
}

/// Calls `visit` for each group of this shard, and yields between groups. Returns false if some
/// groups are still being loaded.
pub(crate) async fn for_each(shard: &Shard, mut visit: impl FnMut(GroupPositions)) -> bool {
    let (image, mut is_complete) = (shard.view.image(), true);
    for context in shard.groups.contexts.all() {
        let mut last: Option<Rc<str>> = None;
        while context.check_serving().is_ok() {
            {
                let groups = context.machine.groups.borrow();
                let start = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                let mut rest = groups.range::<str, _>((start, Bound::Unbounded));
                let Some((id, group)) = rest.next() else { break };
                visit(positions(&image, id, group));
                last = Some(Rc::clone(id));
            }
            shard.world.yield_if_needed().await;
        }
        is_complete &= context.check_serving().is_ok();
    }
    is_complete
}

fn positions(image: &Image, id: &str, group: &Group) -> GroupPositions {
    let mut committed = Vec::new();
    for (name, partitions) in group.offsets.all() {
        let Some(topic) = image.topic_id(name) else { continue };
        let valid = partitions.iter().filter(|(_, it)| it.offset >= 0 && !it.is_stale(Some(topic)));
        committed.extend(valid.filter_map(|(index, it)| {
            Some((TopicPartition { topic, index: PartitionIndex::new(*index)? }, it.offset))
        }));
    }
    let shared = match &group.kind {
        GroupKind::Share(share) => share.partitions(),
        GroupKind::Classic(_) | GroupKind::Consumer(_) | GroupKind::Streams(_) => Vec::new(),
    };
    let summary = GroupSummary {
        id: id.to_owned(),
        kind: group.kind.name().to_owned(),
        state: group.kind.state().to_owned(),
        members: group.kind.size(),
        topics: Vec::new(),
    };
    GroupPositions { summary, committed, shared }
}

/// Returns a group's last rebalances, newest first; none if this broker does not coordinate it.
pub(crate) async fn rebalances(shard: &Rc<Shard>, group: &str) -> Vec<Rebalance> {
    let id = group.to_owned();
    let found = with_coordinator(shard, group, move |_, context: Rc<GroupPartition>| async move {
        Ok(context.machine.groups.borrow().get(id.as_str()).map(|it| it.rebalances.all()))
    });
    found.await.ok().flatten().unwrap_or_default()
}
