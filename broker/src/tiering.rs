//! The background work of tiered storage (KIP-405): upload, retention across both tiers, deletion
//! of unused objects, and backups. `docs/decisions/0007-tiered-storage.md` explains the design.
//!
//! ```text
//! upload:     data objects ─▶ index object ─▶ commit in the metadata ─▶ trim the local log
//! retention:  commit the new start in the metadata ─▶ trim the local log, delete the objects
//! ```
//! Only leaders do this work. A follower trims its log to its leader's local start. No task runs
//! unless the broker has an object store.

use std::rc::Rc;
use std::time::Duration;

use inspect::tiering::TieredPartition;
use metadata::remote::backup::replaced_directory;
use protocol::Offset;
use runtime::sync::Semaphore;
use runtime::{ObjectError, ShardId, TaskClass};

use crate::partitions::partition::Partition;
use crate::partitions::tiered;
use crate::shard::tiering::{Activity, LeaderProgress};
use crate::shard::{Shard, settings};

mod adopt;
mod backup;
mod error;
pub(crate) mod metrics;
mod plan;
mod sweep;
mod upload;

use plan::Tiers;
use upload::UploadLimits;

/// The interval between checks for segments to upload or delete.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How many segments one shard uploads at a time.
const CONCURRENT_UPLOADS: u64 = 4;
/// The memory for uploads, in bytes, which the shards share equally.
const UPLOAD_MEMORY_BYTES: u64 = 64 << 20;

/// Starts a shard's tasks, if the broker has an object store.
pub(crate) fn start(shard: &Rc<Shard>) {
    if shard.config.object_storage.is_none() {
        return;
    }
    shard.world.spawn(TaskClass::Background, run(Rc::clone(shard)));
    shard.world.spawn(TaskClass::Background, sweep::run(Rc::clone(shard)));
    if shard.id == ShardId(0) {
        shard.world.spawn(TaskClass::Background, sweep::deleted_topics(Rc::clone(shard)));
        shard.world.spawn(TaskClass::Background, backup::run(Rc::clone(shard)));
    }
}

/// The value of `remote.log.manager.task.interval.ms`.
fn task_interval(shard: &Shard) -> Duration {
    let image = shard.view.image();
    let millis = settings::layers(shard, &image).number("remote.log.manager.task.interval.ms");
    Duration::from_millis(millis.unwrap_or(30_000).max(100))
}

/// Fails if `corelog tier restore` has given this cluster's objects to another cluster. Both
/// clusters have the same topic ids, so each would delete the other's segments as orphans.
async fn check_not_replaced(shard: &Shard) -> Result<(), ObjectError> {
    let directory = replaced_directory(&shard.node.cluster_id);
    let markers = shard.tiering.list(&directory, None).await?;
    let Some(marker) = markers.first() else { return Ok(()) };
    Err(ObjectError::Permanent(format!(
        "another cluster was restored from this cluster's objects ({}), so this cluster neither \
         uploads nor deletes segments",
        marker.key
    )))
}

fn progress(shard: &Shard, partition: &Partition) -> Rc<LeaderProgress> {
    let key = (partition.id, partition.epoch().get());
    Rc::clone(shard.tiering.progress.borrow_mut().entry(key).or_default())
}

async fn run(shard: Rc<Shard>) {
    let memory = (UPLOAD_MEMORY_BYTES / shard.count() as u64).max(upload::PART_BYTES);
    let limits = Rc::new(UploadLimits {
        segments: Semaphore::new(CONCURRENT_UPLOADS),
        memory: Semaphore::new(memory),
    });
    let interval = CHECK_INTERVAL.min(task_interval(&shard));
    while !shard.is_stopping() {
        shard.world.sleep(interval).await;
        refresh(&shard);
        for partition in shard.partitions() {
            if let Some(tiers) = Tiers::of(&shard, &partition) {
                let progress = progress(&shard, &partition);
                let since = progress.lagging_since.get().unwrap_or(shard.world.now());
                progress.lagging_since.set((tiers.lag_bytes() > 0).then_some(since));
                let has_gap =
                    tiers.remote.next() < tiers.local_start && !progress.is_gap_searched.get();
                if (has_gap || tiers.next_upload().is_some())
                    && !progress.is_uploading.replace(true)
                {
                    let uploads = upload::run(shard.clone(), partition.clone(), limits.clone());
                    shard.world.spawn(TaskClass::Background, uploads);
                }
                apply_retention(&shard, &partition).await;
            }
            shard.world.yield_if_needed().await;
        }
        // Followers free their disks as promptly as leaders.
        let image = shard.view.image();
        for follower in image.remote_logs().filter_map(|(id, _)| shard.follower_log(id)) {
            // A fenced store has already logged the reason.
            let _fenced = follower.log.delete_trimmed(shard.world.wall_ms()).await;
            shard.world.yield_if_needed().await;
        }
    }
}

/// Applies changed rate limits, and forgets idle cache entries and former partitions.
fn refresh(shard: &Shard) {
    let (tiering, image) = (&shard.tiering, shard.view.image());
    let layers = settings::layers(shard, &image);
    let share = |name| {
        let rate = layers.number::<u64>(name).filter(|rate| *rate < i64::MAX.unsigned_abs());
        rate.map(|rate| rate / shard.count() as u64)
    };
    tiering.upload_limit.rate.set(share("remote.log.manager.copy.max.bytes.per.second"));
    tiering.download_limit.rate.set(share("remote.log.manager.fetch.max.bytes.per.second"));
    tiering.cache.expire(shard.world.now());
    tiering
        .progress
        .borrow_mut()
        .retain(|(id, epoch), _| shard.partition(*id).is_some_and(|it| it.epoch().get() == *epoch));
    tiering.errors.borrow_mut().retain(|(id, activity), _| {
        let is_read_here = *activity == Activity::Read && shard.view.owner(*id).is_some();
        is_read_here || shard.partition(*id).is_some()
    });
}

/// Advances the start of a partition that this shard leads, and then its local start.
async fn apply_retention(shard: &Rc<Shard>, partition: &Partition) {
    let Some(tiers) = Tiers::of(shard, partition).filter(|_| !partition.is_storing_boundary())
    else {
        return;
    };
    let mut error = None;
    if let Some(start) = tiers.expired_until() {
        error = tiered::commit(shard, partition, start, None).await.err().map(|it| it.message);
    }
    // The local start follows only from what the metadata now shows.
    let Some(tiers) = Tiers::of(shard, partition).filter(|_| !partition.has_resigned()) else {
        return;
    };
    if let Some(start) = tiers.next_local_start().and_then(Offset::new) {
        error = partition.log.trim(start).err().map(|it| it.to_string()).or(error);
        partition.was_trimmed();
    }
    shard.tiering.note(partition.id, Activity::Retention, error);
    // A fenced store has already logged the reason.
    let _fenced = partition.log.delete_trimmed(shard.world.wall_ms()).await;
}

/// Describes the tiered partitions that this shard leads, of one topic or of all.
pub(crate) fn describe(shard: &Shard, topic: Option<&str>) -> Vec<TieredPartition> {
    let (image, now) = (shard.view.image(), shard.world.now());
    let describe = |partition: &Rc<Partition>| {
        let name = &image.topic(partition.id.topic)?.name;
        if topic.is_some_and(|topic| topic != &**name) {
            return None;
        }
        let tiers = Tiers::of(shard, partition)?;
        let key = (partition.id, partition.epoch().get());
        let since = shard.tiering.progress.borrow().get(&key).and_then(|it| it.lagging_since.get());
        let upload_lag_bytes = tiers.lag_bytes();
        let lag = since.filter(|_| upload_lag_bytes > 0).map(|since| now.since(since).as_millis());
        Some(TieredPartition {
            topic: name.to_string(),
            partition: partition.id.index.get(),
            start_offset: tiers.remote.log_start(tiers.local_start),
            local_start_offset: tiers.local_start,
            remote_end_offset: tiers.remote.end(),
            local_bytes: partition.log.size_bytes(),
            remote_bytes: tiers.remote.bytes(),
            remote_segments: tiers.remote.segment_count() as u64,
            upload_lag_bytes,
            upload_lag_ms: lag.map_or(0, |millis| u64::try_from(millis).unwrap_or(u64::MAX)),
            last_error: shard.tiering.last_error(partition.id),
        })
    };
    shard.partitions().iter().filter_map(describe).collect()
}
