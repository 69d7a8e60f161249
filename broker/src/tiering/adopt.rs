//! Lists segments again that a quorum recovery from older metadata has forgotten.
//!
//! The local logs were trimmed after those segments were committed, so they have no other copy.

use std::collections::BTreeMap;
use std::rc::Rc;

use metadata::remote::backup::choose_segments;
use metadata::remote::objects::{INDEX_BYTES_MAX, ObjectKey, SegmentIndex, partition_directory};
use runtime::LIST_PAGE_OBJECTS;

use super::error::TieringError;
use crate::partitions::partition::Partition;
use crate::partitions::tiered;
use crate::shard::Shard;

/// Commits the complete segments in the store that lie between the remote log and the local one.
pub(super) async fn close_gap(
    shard: &Rc<Shard>,
    partition: &Partition,
) -> Result<(), TieringError> {
    let remote = tiered::remote_log(shard, partition.id).unwrap_or_default();
    let local_start = partition.log.log_start_offset().get();
    if remote.next() >= local_start {
        return Ok(());
    }
    let is_in_gap = |key: &ObjectKey| {
        let name = key.segment;
        (key.partition, name.generation) == (partition.id, remote.generation())
            && name.end > remote.next()
            && name.base < local_start
    };
    let (mut sizes, mut after) = (BTreeMap::new(), None);
    loop {
        let mut page =
            shard.tiering.list(&partition_directory(partition.id), after.as_deref()).await?;
        let keys = page.iter().filter_map(|it| Some((ObjectKey::parse(&it.key)?, it.bytes)));
        sizes.extend(keys.filter(|(key, bytes)| is_in_gap(key) && *bytes > 0));
        if page.len() < LIST_PAGE_OBJECTS {
            break;
        }
        after = page.pop().map(|object| object.key);
    }
    let mut found = Vec::new();
    for key in sizes.keys().filter(|key| key.part.is_none()) {
        let bytes = shard.tiering.get(&key.to_string(), 0..INDEX_BYTES_MAX).await;
        let bytes =
            bytes.map_err(|error| TieringError::UnreadableIndex { key: key.to_string(), error })?;
        let index = SegmentIndex::decode(key, &bytes)
            .map_err(|error| TieringError::CorruptIndex { key: key.to_string(), error })?;
        let is_there = |part| {
            sizes.get(&ObjectKey { part: Some(part), ..*key }) == Some(&index.part_bytes(part))
        };
        if (0..index.segment.parts).all(is_there) && remote.accepts(&index.segment) {
            found.push(index.segment);
        }
    }
    for segment in choose_segments(found, remote.next()) {
        tiered::commit(shard, partition, 0, Some(segment)).await?;
        let (base, end) = (segment.name.base, segment.name.end);
        tracing::warn!(partition = %partition.id, base, end, "added a segment that is in the object store but was not in the metadata");
    }
    Ok(())
}
