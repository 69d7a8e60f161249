//! Deletes the objects of expired segments, incomplete uploads and deleted topics.
//!
//! An object is never deleted merely because the metadata does not mention its topic. A cluster
//! that has lost its metadata, or that shares the bucket with another one, so deletes nothing.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use client::tiering::ObjectReader;
use metadata::Image;
use metadata::control::Command;
use metadata::recovery::generation;
use metadata::remote::checkpoint::newest_of_cluster;
use metadata::remote::objects::{Namespace, ObjectKey, Part};
use metadata::remote::{Entry, RemoteLog};
use protocol::{TopicId, TopicPartition};
use runtime::LIST_PAGE_OBJECTS;

use super::error::TieringError;
use super::{catch_up, has_manifests, ownership, task_interval};
use crate::shard::tiering::progress::LeaderProgress;
use crate::shard::{Shard, settings};

/// After a failure, the newest objects are searched again this many task intervals later: an hour
/// by default. The same period applies to the search for snapshots of deleted topics.
const INTERVALS_PER_RECHECK: u32 = 120;
/// All objects of a partition are searched once in this many task intervals: two weeks by default.
const INTERVALS_PER_FULL_CHECK: u32 = 40_320;
/// How many of the newest segments a search for recent orphans covers, at most.
const RECENT_SEGMENTS: u64 = 256;

/// Makes sure that the objects of a failed write are deleted.
pub(super) fn note_failure(shard: &Shard, progress: &LeaderProgress) {
    progress.are_recent_checked.set(false);
    let delay = task_interval(shard).saturating_mul(INTERVALS_PER_RECHECK);
    progress.recheck_at.set(Some(shard.world.now() + delay));
}

/// When to check all objects of a partition. A leader's first check is at a random time, which
/// spreads the checks and lets leaders that change often do their share.
pub(super) fn next_full_check(shard: &Shard, is_first: bool) -> runtime::Nanos {
    let period = task_interval(shard).saturating_mul(INTERVALS_PER_FULL_CHECK);
    let phase = || Duration::from_millis(shard.world.random() % (period.as_millis() as u64).max(1));
    shard.world.now() + if is_first { phase() } else { period }
}

/// Whether [`run`] has anything to do.
pub(super) fn is_due(shard: &Shard, remote: &RemoteLog, progress: &LeaderProgress) -> bool {
    let has_passed = |at: Option<runtime::Nanos>| at.is_some_and(|at| at <= shard.world.now());
    let has_work = progress.swept.get() != (remote.generation(), remote.start())
        || !progress.are_recent_checked.get()
        || has_passed(progress.recheck_at.get())
        || has_passed(progress.full_check_at.get())
        || !progress.checkpoints.obsolete.borrow().is_empty()
        || !progress.replaced_manifests.borrow().is_empty();
    has_work && ownership::may_delete(shard)
}

/// Deletes those objects of a partition that its checkpointed log, `remote`, does not need.
pub(super) async fn run(
    shard: &Rc<Shard>,
    id: TopicPartition,
    remote: &RemoteLog,
    progress: &LeaderProgress,
) -> Result<(), TieringError> {
    if !ownership::may_delete(shard) {
        return Ok(());
    }
    let (now, expired) = (shard.world.now(), (remote.generation(), remote.start()));
    let full_check_at =
        progress.full_check_at.get().unwrap_or_else(|| next_full_check(shard, true));
    progress.full_check_at.set(Some(full_check_at));
    if progress.recheck_at.get().is_some_and(|at| at <= now) {
        progress.recheck_at.set(None);
        progress.are_recent_checked.set(false);
    }
    let checks_recent = !progress.are_recent_checked.replace(true);
    let recent = recent_offset(remote).filter(|_| full_check_at > now);
    let checks_all = full_check_at <= now || checks_recent && recent.is_none();
    let searches = async {
        if checks_all || progress.swept.get() != expired {
            sweep(shard, id, remote, None, checks_all).await?;
        }
        if let Some(base) = recent.filter(|_| checks_recent) {
            let after = Namespace::Tiered.key_before(id, remote.generation(), base);
            sweep(shard, id, remote, Some(after), true).await?;
        }
        Ok(())
    };
    searches
        .await
        .inspect_err(|_: &TieringError| progress.are_recent_checked.set(!checks_recent))?;
    progress.swept.set(expired);
    if full_check_at <= now {
        progress.full_check_at.set(Some(next_full_check(shard, false)));
    }
    let mut keys = progress.checkpoints.deletable();
    let replaced = progress.replaced_manifests.borrow().clone();
    keys.extend(
        replaced.iter().filter(|key| remote.is_garbage(key, None)).map(ToString::to_string),
    );
    delete(shard, &keys).await?;
    progress.checkpoints.forget(&keys);
    progress.replaced_manifests.borrow_mut().retain(|key| !remote.is_garbage(key, None));
    Ok(())
}

/// The first offset of the newest few hundred segments; `None` if those are all.
fn recent_offset(remote: &RemoteLog) -> Option<i64> {
    let mut count = remote.tail().len() as u64;
    let older = remote.manifests().iter().rfind(|it| {
        count += u64::from(it.count);
        count > RECENT_SEGMENTS
    });
    older.map(|it| it.name.end)
}

/// Deletes the garbage that sorts after the key `after`: all of it, or only what has expired.
async fn sweep(
    shard: &Rc<Shard>,
    id: TopicPartition,
    remote: &RemoteLog,
    mut after: Option<String>,
    checks_all: bool,
) -> Result<(), TieringError> {
    let (mut loaded, mut is_first_page) = (None, true);
    loop {
        let page = shard.tiering.list(&Namespace::Tiered.segments_of(id), after.as_deref()).await?;
        let keys: Vec<ObjectKey> = page.iter().filter_map(|it| ObjectKey::parse(&it.key)).collect();
        let is_last_page = page.len() < LIST_PAGE_OBJECTS;
        // An orphan overlaps a listed segment, so most listings need no manifest.
        let names: Vec<_> =
            keys.iter().filter(|it| it.part != Part::Manifest).map(|it| it.segment).collect();
        let has_overlap = names.windows(2).any(|it| it[0] != it[1] && it[1].base < it[0].end);
        let reads_manifests = checks_all && (has_overlap || !is_first_page || !is_last_page);
        let mut garbage = Vec::new();
        for key in &keys {
            let manifest = match remote.entry_at(key.segment.end.saturating_sub(1)) {
                Some(Entry::Manifest(it)) if reads_manifests && key.part != Part::Manifest => {
                    Some(it)
                }
                _ => None,
            };
            if let Some(manifest) =
                manifest.filter(|it| loaded.as_ref().is_none_or(|(name, _)| *name != it.name))
            {
                loaded = Some((manifest.name, shard.tiering.manifest(id, manifest).await?));
            }
            if remote.is_garbage(key, manifest.and(loaded.as_ref()).map(|it| it.1.as_slice())) {
                garbage.push(key.to_string());
            }
            shard.world.yield_if_needed().await;
        }
        delete(shard, &garbage).await?;
        let last = keys.last().map(|it| (it.segment.generation, it.segment.base));
        if is_last_page || !checks_all && last >= Some((remote.generation(), remote.start())) {
            return Ok(());
        }
        (after, is_first_page) = (page.last().map(|it| it.key.clone()), false);
    }
}

/// Deletes objects, if the cluster owns the store.
pub(super) async fn delete(shard: &Rc<Shard>, keys: &[String]) -> Result<(), TieringError> {
    debug_assert!(ownership::may_delete(shard), "a possible copy of a cluster deletes objects");
    for keys in keys.chunks(LIST_PAGE_OBJECTS) {
        ownership::check(shard).await?;
        shard.tiering.delete(keys.to_vec()).await?;
    }
    Ok(())
}

/// Deletes the objects of deleted topics. Only the serving broker with the lowest id does so.
pub(super) async fn deleted_topics(shard: Rc<Shard>) {
    let (mut emptied, mut is_failing) = (BTreeSet::new(), false);
    let (mut compacted, mut searched_at) = (BTreeSet::new(), None);
    let mut snapshots = BTreeSet::new();
    while !shard.is_stopping() {
        let interval = task_interval(&shard);
        shard.world.sleep(interval).await;
        let (image, now) = (shard.view.image(), shard.world.now());
        if ownership::rank(&shard, &image) != Some(0) || !ownership::may_delete(&shard) {
            continue;
        }
        let pass = async {
            let current = compacted_topics(&shard, &image).await;
            let is_old = |at| now.since(at) >= interval.saturating_mul(INTERVALS_PER_RECHECK);
            if has_manifests(&shard)
                && (searched_at.is_none_or(is_old) || !compacted.is_subset(&current))
            {
                snapshots = unused_snapshots(&shard, &image, &current).await?;
                searched_at = Some(now);
            }
            snapshots.retain(|id| !current.contains(id));
            compacted = current;
            let deleted =
                image.remote_logs().map(|(id, _)| id.topic).filter(|id| image.topic(*id).is_none());
            let tiered =
                deleted.collect::<BTreeSet<_>>().into_iter().map(|id| (Namespace::Tiered, id));
            let all: Vec<_> =
                tiered.chain(snapshots.iter().map(|id| (Namespace::Snapshots, *id))).collect();
            let was_empty = std::mem::take(&mut emptied);
            for (namespace, topic) in all {
                let [segments, checkpoints] = namespace.directories_of(topic);
                let is_unused = |image: &Image| is_unused(&shard, image, namespace, topic);
                let Some(objects) = delete_all(&shard, &segments, is_unused).await? else {
                    continue;
                };
                // An upload may still be in flight when its topic is deleted, so the checkpoints
                // stay until two consecutive passes have found nothing else.
                if objects > 0 {
                    tracing::info!(%topic, objects, "deleted a deleted topic's objects");
                } else if !was_empty.contains(&(namespace, topic)) {
                    emptied.insert((namespace, topic));
                } else if delete_all(&shard, &checkpoints, is_unused).await?.is_some() {
                    match namespace {
                        Namespace::Snapshots => drop(snapshots.remove(&topic)),
                        // After a failure, a later pass finds the topic again.
                        Namespace::Tiered => {
                            drop(shard.decide(Command::RemoveRemoteLogs(topic)).await);
                        }
                    }
                }
            }
            Ok(())
        };
        let error = pass.await.err().and_then(|it: TieringError| it.of_partition());
        if let Some(error) = &error {
            shard.tiering.count(|it| it.failures += 1);
            if !is_failing {
                tracing::error!(error, "failed to delete a deleted topic's objects; retrying");
            }
        }
        is_failing = error.is_some();
    }
}

/// The topics that need their snapshots, including those that can be restored after a deletion.
async fn compacted_topics(shard: &Shard, image: &Image) -> BTreeSet<TopicId> {
    let mut compacted = BTreeSet::new();
    for topic in image.topics().chain(image.deleted_topics().map(|it| &it.topic)) {
        if settings::topic_config(shard, image, topic).cleanup.compact {
            compacted.insert(topic.id);
        }
        shard.world.yield_if_needed().await;
    }
    compacted
}

/// The topics that had a snapshot before `image` and are not among the `compacted` ones in it.
async fn unused_snapshots(
    shard: &Shard,
    image: &Image,
    compacted: &BTreeSet<TopicId>,
) -> Result<BTreeSet<TopicId>, TieringError> {
    let version = image.version().get();
    let keys = shard.tiering.current_checkpoints(Namespace::Snapshots).await?;
    let newest = newest_of_cluster(&shard.node.cluster_id, keys.values());
    let mut unused = BTreeSet::new();
    for (topic, key) in newest.iter().filter(|(topic, _)| !compacted.contains(topic)) {
        // A topic from before a quorum recovery may have been lost instead of deleted.
        let is_earlier = key.metadata_version <= version
            && generation(key.metadata_version) == generation(version);
        if is_earlier
            && shard
                .tiering
                .checkpoint(key)
                .await
                .is_ok_and(|it| it.cluster_id == shard.node.cluster_id)
        {
            unused.insert(*topic);
        }
    }
    Ok(unused)
}

/// Whether no topic needs the objects of `topic` in `namespace`.
fn is_unused(shard: &Shard, image: &Image, namespace: Namespace, topic: TopicId) -> bool {
    match namespace {
        Namespace::Tiered => image.topic(topic).is_none(),
        Namespace::Snapshots => image
            .live_or_deleted_topic(topic)
            .is_none_or(|it| !settings::topic_config(shard, image, it).cleanup.compact),
    }
}

/// Deletes all objects in a directory and returns their number; `None` if they are in use again,
/// because their topic was restored or became compacted since the pass began.
async fn delete_all(
    shard: &Rc<Shard>,
    directory: &str,
    is_unused: impl Fn(&Image) -> bool,
) -> Result<Option<usize>, TieringError> {
    let (mut after, mut count) = (None, 0);
    loop {
        let page = shard.tiering.list(directory, after.as_deref()).await?;
        let keys: Vec<String> = page.into_iter().map(|object| object.key).collect();
        (after, count) = (keys.last().cloned(), count + keys.len());
        // The metadata must be at least as recent as the listing.
        if !keys.is_empty() {
            catch_up(shard).await?;
        }
        if !is_unused(&shard.view.image()) {
            return Ok(None);
        }
        delete(shard, &keys).await?;
        if keys.len() < LIST_PAGE_OBJECTS {
            return Ok(Some(count));
        }
    }
}
