//! The background work of tiered storage (KIP-405): upload, retention across both tiers, deletion
//! of unused objects, backups and recovery. Decisions 0007 and 0040 explain the design.
//!
//! ```text
//! upload:     data objects ─▶ index object ─▶ commit in the metadata ─▶ trim the local log
//! manifest:   manifest object ─▶ commit in the metadata ─▶ checkpoint ─▶ delete older manifests
//! retention:  commit the new start in the metadata ─▶ checkpoint ─▶ delete the objects
//! ```
//! Only leaders do this work. A follower trims its log to its leader's local start.

use std::rc::Rc;
use std::time::Duration;

use metadata::control::{Command, CommandError};
use protocol::{Offset, TopicPartition, formats};
use runtime::sync::Semaphore;
use runtime::{ShardId, TaskClass};

use crate::controller_client::decide::decide;
use crate::partitions::partition::Partition;
use crate::partitions::tiered;
use crate::shard::tiering::Activity;
use crate::shard::tiering::progress::{LeaderProgress, TopicState};
use crate::shard::{Shard, settings};

mod backup;
mod checkpoint;
mod error;
mod housekeeping;
pub(crate) mod metrics;
pub(crate) mod ownership;
mod plan;
mod recovery;
pub(crate) mod report;
mod roll_forward;
mod snapshot;
mod sweep;
mod upload;

pub(crate) use checkpoint::await_checkpoint;
use error::TieringError;
use plan::Tiers;

/// The interval between checks for segments to upload or delete.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How many segments one shard uploads at a time.
const CONCURRENT_UPLOADS: u64 = 4;
/// The memory for uploads, in bytes, which the shards share equally.
const UPLOAD_MEMORY_BYTES: u64 = 64 << 20;

/// For how many partitions at a time one shard writes manifests, deletes objects or commits starts.
const CONCURRENT_HOUSEKEEPING: u64 = 16;

/// What the tasks of one shard share.
struct Limits {
    uploads: Semaphore,
    /// In bytes.
    upload_memory: Semaphore,
    housekeeping: Semaphore,
    retention: Semaphore,
    snapshots: Semaphore,
    /// Separate, so that long copies do not delay the snapshots of small partitions.
    large_snapshots: Semaphore,
}

/// Checks that no other cluster uses this cluster's object store, if it has one. Object keys hold
/// topic ids, which a mirror shares with its source.
///
/// # Errors
/// Another cluster uses the store, or the store cannot be read.
pub(crate) async fn check_unshared_store(shard: &Shard) -> Result<(), String> {
    match shard.config.object_storage {
        Some(_) => ownership::check_unshared(shard).await.map_err(|error| error.to_string()),
        None => Ok(()),
    }
}

/// Starts a shard's tasks.
pub(crate) fn start(shard: &Rc<Shard>) {
    let (world, has_store) = (&shard.world, shard.config.object_storage.is_some());
    if has_store || shard.view.image().store_claim().is_some() {
        world.spawn(TaskClass::Background, recovery::run(Rc::clone(shard)));
    }
    if !has_store {
        return;
    }
    world.spawn(TaskClass::Background, run(Rc::clone(shard)));
    world.spawn(TaskClass::Background, ownership::run(Rc::clone(shard)));
    if shard.id == ShardId(0) {
        world.spawn(TaskClass::Background, roll_forward::run(Rc::clone(shard)));
        world.spawn(TaskClass::Background, sweep::deleted_topics(Rc::clone(shard)));
        world.spawn(TaskClass::Background, backup::run(Rc::clone(shard)));
    }
}

/// The value of `remote.log.manager.task.interval.ms`.
fn task_interval(shard: &Shard) -> Duration {
    let image = shard.view.image();
    let millis = settings::layers(shard, &image).number("remote.log.manager.task.interval.ms");
    Duration::from_millis(millis.unwrap_or(30_000).max(100))
}

/// Whether the cluster writes manifests, checkpoints, snapshots and claims.
fn has_manifests(shard: &Shard) -> bool {
    shard.view.image().formats() >= formats::REMOTE_MANIFESTS
}

/// Waits until this shard's metadata has every change that was committed before the call.
async fn catch_up(shard: &Rc<Shard>) -> Result<(), CommandError> {
    decide(shard, Command::Reassign(Vec::new())).await.map(drop)
}

/// Records the outcome of work on a partition, unless it failed for a reason that is not the
/// partition's own.
fn note<T>(
    shard: &Shard,
    id: TopicPartition,
    activity: Activity,
    outcome: &Result<T, TieringError>,
) {
    match outcome.as_ref().map_err(TieringError::of_partition) {
        Ok(_) => shard.tiering.note(id, activity, None),
        Err(None) => {}
        Err(error) => shard.tiering.note(id, activity, error),
    }
}

fn topic_state(shard: &Shard, partition: &Partition) -> TopicState {
    let image = shard.view.image();
    let partitions = image.topic(partition.id.topic).map_or(0, |it| it.partitions.len());
    TopicState { config: partition.config(), partitions, formats: image.formats() }
}

fn progress(shard: &Shard, partition: &Partition) -> Rc<LeaderProgress> {
    let key = (partition.id, partition.epoch().get());
    Rc::clone(shard.tiering.progress.borrow_mut().entry(key).or_default())
}

async fn run(shard: Rc<Shard>) {
    let memory =
        (UPLOAD_MEMORY_BYTES / shard.config.storage_shards() as u64).max(upload::PART_BYTES);
    let limits = Rc::new(Limits {
        uploads: Semaphore::new(CONCURRENT_UPLOADS),
        upload_memory: Semaphore::new(memory),
        housekeeping: Semaphore::new(CONCURRENT_HOUSEKEEPING),
        retention: Semaphore::new(CONCURRENT_HOUSEKEEPING),
        snapshots: Semaphore::new(CONCURRENT_UPLOADS),
        large_snapshots: Semaphore::new(CONCURRENT_UPLOADS / 2),
    });
    let interval = CHECK_INTERVAL.min(task_interval(&shard));
    while !shard.is_stopping() {
        shard.world.sleep(interval).await;
        refresh(&shard);
        let snapshots = snapshot::Schedule::of(&shard);
        for partition in shard.partitions() {
            // `ownership::run` finds out when the store is usable again.
            let is_usable = shard.tiering.access.problem().is_none();
            if let Some(tiers) = Tiers::of(&shard, &partition) {
                let progress = progress(&shard, &partition);
                let since = progress.lagging_since.get().unwrap_or(shard.world.now());
                progress.lagging_since.set((tiers.lag_bytes() > 0).then_some(since));
                if tiers.next_upload().is_none() {
                    // Another leader may have done the upload that failed here.
                    shard.tiering.note(partition.id, Activity::Upload, None);
                } else if is_usable && !progress.is_uploading.replace(true) {
                    let uploads = upload::run(shard.clone(), partition.clone(), limits.clone());
                    shard.world.spawn(TaskClass::Background, uploads);
                }
                if tiers.expired_until().is_none() {
                    apply_retention(&shard, &partition).await;
                } else if !progress.is_expiring.replace(true) {
                    // The other partitions do not wait for the controller.
                    let (shard, partition, limits) =
                        (shard.clone(), partition.clone(), limits.clone());
                    shard.world.clone().spawn(TaskClass::Background, async move {
                        let _turn = limits.retention.acquire(1).await;
                        apply_retention(&shard, &partition).await;
                        progress.is_expiring.set(false);
                    });
                }
            } else if let Some(schedule) = snapshots.filter(|_| is_usable) {
                snapshot::start_if_due(&shard, &partition, schedule, &limits);
            }
            if is_usable {
                housekeeping::start_if_due(&shard, &partition, &limits);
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

/// Applies changed limits, and forgets idle cache entries and former partitions.
fn refresh(shard: &Shard) {
    let (tiering, image) = (&shard.tiering, shard.view.image());
    let layers = settings::layers(shard, &image);
    let share = |name| {
        let rate = layers.number::<u64>(name).filter(|rate| *rate < i64::MAX.unsigned_abs());
        rate.map(|rate| rate / shard.config.storage_shards() as u64)
    };
    tiering.upload_limit.rate.set(share("remote.log.manager.copy.max.bytes.per.second"));
    tiering.download_limit.rate.set(share("remote.log.manager.fetch.max.bytes.per.second"));
    if let Some(bytes) = layers.number("remote.log.cache.bytes") {
        tiering.cache.limit.set(bytes);
    }
    tiering.cache.expire(shard.world.now());
    tiering.expire_read_errors();
    tiering
        .progress
        .borrow_mut()
        .retain(|(id, epoch), _| shard.partition(*id).is_some_and(|it| it.epoch().get() == *epoch));
    tiering.errors.borrow_mut().retain(|(id, activity), _| {
        let is_read_here = *activity == Activity::Read && shard.view.owner(*id).is_some();
        match activity {
            Activity::Recovery => recovery::is_pending_here(shard, *id),
            Activity::Snapshot => shard.partition(*id).is_some_and(|it| snapshot::applies_to(&it)),
            _ => is_read_here || shard.partition(*id).is_some(),
        }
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
