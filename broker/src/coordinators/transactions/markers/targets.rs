//! Finds the logs in which a transaction may have records. A transaction lists its topics by name,
//! and a name can pass to another topic while the transaction is open.

use std::collections::BTreeMap;

use metadata::Image;
use protocol::{PartitionIndex, TopicId, TopicPartition, formats};

use crate::coordinators::transactions::transaction::NamedPartition;
use crate::partitions::scatter;

/// How far the clocks of the controller and a transaction coordinator may differ, in milliseconds.
const CLOCK_SKEW_MAX_MS: i64 = 60_000;
/// With more stored markers than this, only [`CLOCK_SKEW_USUAL_MS`] is allowed for. The controller
/// stores ten times as many, and markers that it never needed must not use them up.
const SKEW_MARKERS_MAX: usize = 10_000;
const CLOCK_SKEW_USUAL_MS: i64 = 1_000;
/// Marks a topic id in the name field of WriteTxnMarkers. No topic name contains a colon.
pub(super) const ID_PREFIX: &str = "id:";

/// Returns the partitions that need the marker of a transaction that started at the Unix time
/// `started_ms`, each with its position in `partitions`. Some may belong to restorable topics.
pub(super) fn of_transaction(
    image: &Image,
    partitions: &[NamedPartition],
    started_ms: i64,
) -> Vec<(usize, TopicPartition)> {
    let current = |(slot, (name, index)): (usize, &NamedPartition)| {
        Some((slot, scatter::find(image, name, *index)?))
    };
    let mut targets: Vec<_> = partitions.iter().enumerate().filter_map(current).collect();
    // A partition that is missing now existed when the transaction added it, so its topic was
    // deleted later, regardless of the timestamps.
    let is_missing = |name: &str| {
        let mut named = partitions.iter().filter(|(it, _)| **it == *name);
        named.any(|(_, index)| scatter::find(image, name, *index).is_none())
    };
    let is_any_missing = targets.len() < partitions.len();
    // Where markers cannot be deferred, an extra one would block the transaction.
    let skew_ms = if image.formats() < formats::DEFERRED_MARKERS {
        0
    } else if image.deferred_marker_count() + partitions.len() > SKEW_MARKERS_MAX {
        CLOCK_SKEW_USUAL_MS
    } else {
        CLOCK_SKEW_MAX_MS
    };
    let mut holders = Vec::new();
    // For each name, the last topic that was deleted before the transaction started. With clock
    // skew, the transaction may still have written to it.
    let mut earlier: BTreeMap<&str, (i64, TopicId)> = BTreeMap::new();
    for (id, name, deleted_ms) in image.former_names() {
        if deleted_ms >= started_ms {
            holders.push((name, id));
        } else if deleted_ms >= started_ms.saturating_sub(skew_ms)
            || is_any_missing && is_missing(name)
        {
            let last = earlier.entry(name).or_insert((deleted_ms, id));
            *last = (deleted_ms, id).max(*last);
        }
    }
    holders.extend(earlier.into_iter().map(|(name, (_, id))| (name, id)));
    for (former, id) in holders {
        let live = image.topic(id);
        let topic = live.or(image.deleted_topic(id).map(|it| &it.topic));
        let Some(topic) = topic.filter(|it| live.is_none() || *it.name != *former) else {
            continue;
        };
        let named = partitions.iter().enumerate().filter(|(_, (name, _))| **name == *former);
        targets.extend(named.filter_map(|(slot, (_, index))| {
            let index = PartitionIndex::new(*index).filter(|it| topic.partition(*it).is_some())?;
            Some((slot, TopicPartition { topic: id, index }))
        }));
    }
    targets
}

/// Finds a partition of a WriteTxnMarkers request, where `topic` is a name or a prefixed topic id.
pub(crate) fn find_marker_partition(
    image: &Image,
    topic: &str,
    index: i32,
) -> Option<TopicPartition> {
    let Some(id) = topic.strip_prefix(ID_PREFIX) else { return scatter::find(image, topic, index) };
    let id = TopicPartition { topic: id.parse().ok()?, index: PartitionIndex::new(index)? };
    image.partition(id.topic, id.index).map(|_| id)
}
