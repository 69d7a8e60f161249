//! Rebuilds a partition's list of remote segments from the object store.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use metadata::remote::backup::{choose_segments, overlaps};
use metadata::remote::objects::{Namespace, ObjectKey, Part};
use metadata::remote::{RemoteLog, RemoteSegment, SegmentName};
use protocol::mutation::{self, Bug};
use protocol::{LeaderEpoch, TopicPartition};

use super::{ObjectReader, ReadError};

/// How many indexes of one partition are read at a time.
const CONCURRENT_READS: usize = 16;

/// The remote tier of a partition as the object store holds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reconciled {
    /// See [`RemoteLog::generation`].
    pub generation: u32,
    /// The records below this offset were deleted on purpose.
    pub start: i64,
    /// The complete segments that end after `start`, in offset order. There may be holes.
    pub segments: Vec<RemoteSegment>,
    /// The offset up to which segments are known to have been committed.
    pub committed_end: i64,
    /// The highest leader epoch in the keys of the partition's objects.
    pub leader_epoch: LeaderEpoch,
    /// Whether the known log already lists exactly these segments, in intact manifests.
    pub is_unchanged: bool,
    /// The errors of the objects that were ignored because they are corrupt.
    pub damaged: Vec<String>,
}

/// What a listing shows of one segment.
#[derive(Default)]
struct Stored {
    has_index: bool,
    parts: u32,
    bytes: u64,
}

type Listing = BTreeMap<SegmentName, Stored>;

fn is_complete(stored: &Listing, segment: &RemoteSegment) -> bool {
    let found = stored.get(&segment.name).filter(|it| it.has_index);
    found.is_some_and(|it| (it.parts, it.bytes) == (segment.parts, segment.bytes))
}

/// Whether a later leader has committed other records in place of those of an unlisted segment, as
/// after a restore that did not find it. `missing` has the committed segments that lack objects, in
/// offset order. For the complete ones, [`choose_segments`] decides the same.
fn is_replaced(unlisted: &RemoteSegment, missing: &[RemoteSegment]) -> bool {
    let before = &missing[..missing.partition_point(|it| it.name.base < unlisted.name.end)];
    let is_replaced = before.last().is_some_and(|it| {
        let is_copy = it.last_epoch == unlisted.last_epoch && unlisted.name.end <= it.name.end;
        it.name.leader_epoch > unlisted.name.leader_epoch && !is_copy
    });
    is_replaced && !mutation::on(Bug::ReplacedSegmentRestored)
}

/// The segments of a snapshot up to the first one that lacks an object. The later ones are of no
/// use, because a missing tombstone would bring back a deleted key.
///
/// # Errors
/// Fails if the store cannot be listed.
pub async fn complete_segments<'a>(
    store: &impl ObjectReader,
    partition: TopicPartition,
    snapshot: &'a RemoteLog,
) -> Result<&'a [RemoteSegment], ReadError> {
    let stored = list_segments(store, Namespace::Snapshots, partition).await?;
    let count = snapshot.tail().iter().take_while(|it| is_complete(&stored, it)).count();
    Ok(&snapshot.tail()[..count])
}

/// Finds a partition's segments. `known` is the remote log in metadata that may be outdated.
///
/// # Errors
/// Fails if a request fails or the current checkpoint is corrupt. Without the checkpoint, deleted
/// records could return.
pub async fn reconcile(
    store: &impl ObjectReader,
    partition: TopicPartition,
    known: &RemoteLog,
) -> Result<Reconciled, ReadError> {
    let namespace = Namespace::Tiered;
    let checkpoint = store.current_checkpoint(namespace, partition).await?;
    let (mut leader_epoch, described) =
        checkpoint.map(|(key, it)| (key.leader_epoch, it.log)).unwrap_or_default();
    let stored = list_segments(store, namespace, partition).await?;
    leader_epoch = stored.keys().map(|it| it.leader_epoch).fold(leader_epoch, Ord::max);
    let generations = stored.keys().map(|it| it.generation).chain([described.generation()]);
    let generation = generations.fold(known.generation(), Ord::max);
    let is_discarded = described.generation() < known.generation();
    let start = match is_discarded || mutation::on(Bug::CheckpointStartIgnored) {
        true => known.start(),
        // A mirror that was copied again may start lower.
        false if described.generation() > known.generation() => described.start(),
        false => known.start().max(described.start()),
    };
    let is_live = |name: &SegmentName| name.generation == generation && name.end > start;

    let mut damaged = Vec::new();
    let (before, is_intact) = expand(store, partition, known, &mut damaged).await?;
    let mut listed = before.clone();
    if described.manifests() == known.manifests() {
        listed.extend(described.tail());
    } else {
        listed.extend(expand(store, partition, &described, &mut damaged).await?.0);
    }
    listed.retain(|it| is_live(&it.name));
    let (complete, missing) = listed.into_iter().partition(|it| is_complete(&stored, it));
    let (mut found, missing) = (choose_segments(complete), choose_segments(missing));

    let unlisted = stored.iter().filter(|(name, it)| {
        it.has_index && is_live(name) && !overlaps(&found, name.base..name.end)
    });
    let keys: Vec<_> =
        unlisted.map(|(name, _)| ObjectKey::index(namespace, partition, *name)).collect();
    let mut reads = stream::iter(&keys).map(|key| store.index(key)).buffered(CONCURRENT_READS);
    while let Some(read) = reads.next().await {
        match read {
            Ok(index) if is_replaced(&index.segment, &missing) => {}
            Ok(index) if is_complete(&stored, &index.segment) => found.push(index.segment),
            Ok(_) | Err(ReadError::Missing(_)) => {}
            Err(error @ ReadError::Corrupt(..)) => damaged.push(error.to_string()),
            Err(error) => return Err(error),
        }
    }
    if mutation::on(Bug::UnlistedSegmentsIgnored) {
        found.retain(|it| it.name.end <= known.next());
    }
    let segments = choose_segments(found);
    let is_unchanged = is_intact
        && (generation, start) == (known.generation(), known.start())
        && before.iter().filter(|it| is_live(&it.name)).eq(&segments);
    let current = [known, &described].into_iter().filter(|it| it.generation() == generation);
    let committed_end = current.map(RemoteLog::next).fold(start, Ord::max);
    Ok(Reconciled {
        generation,
        start,
        segments,
        committed_end,
        leader_epoch,
        is_unchanged,
        damaged,
    })
}

async fn list_segments(
    store: &impl ObjectReader,
    namespace: Namespace,
    partition: TopicPartition,
) -> Result<Listing, ReadError> {
    let mut stored = Listing::new();
    let note = |object: runtime::ObjectInfo| {
        let Some(key) = ObjectKey::parse(&object.key).filter(|_| object.bytes > 0) else { return };
        let segment = stored.entry(key.segment).or_default();
        match key.part {
            Part::Index => segment.has_index = true,
            Part::Data(_) => {
                segment.parts = segment.parts.saturating_add(1);
                segment.bytes = segment.bytes.saturating_add(object.bytes);
            }
            Part::Manifest => {}
        }
    };
    store.for_each(&namespace.segments_of(partition), note).await?;
    Ok(stored)
}

/// Returns a log's segments, and whether all its manifests could be read. An outdated log names
/// manifests that have been merged into others; their segments are then found by their indexes.
async fn expand(
    store: &impl ObjectReader,
    partition: TopicPartition,
    log: &RemoteLog,
    damaged: &mut Vec<String>,
) -> Result<(Vec<RemoteSegment>, bool), ReadError> {
    let (mut segments, mut is_intact) = (Vec::new(), true);
    for manifest in log.manifests() {
        match store.manifest(partition, manifest).await {
            Ok(listed) => segments.extend(listed),
            Err(ReadError::Missing(_)) => is_intact = false,
            Err(error @ ReadError::Corrupt(..)) => {
                damaged.push(error.to_string());
                is_intact = false;
            }
            Err(error) => return Err(error),
        }
    }
    segments.extend(log.tail());
    Ok((segments, is_intact))
}
