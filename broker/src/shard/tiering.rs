//! A shard's state for tiered topics, and its metered access to the object store.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use client::tiering::ObjectReader;
use inspect::tiering::StoreProblem;
use metadata::remote::objects::ObjectKey;
use metadata::remote::ownership::StoreClaim;
use protocol::{LeaderEpoch, TopicPartition};
use runtime::sync::Semaphore;
use runtime::{Nanos, ObjectError, ObjectInfo, ObjectStore, World};
use storage::Store;

pub(crate) mod cache;
pub(crate) mod progress;

use cache::RemoteCache;
use progress::LeaderProgress;

/// The largest write to a store on the broker's disk. It delays a producer that starts meanwhile.
const STEP_BYTES_MAX: usize = 4 << 20;

/// The work on a partition's remote tier that can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    Recovery,
    Upload,
    Snapshot,
    Read,
    Retention,
    Housekeeping,
}

impl Activity {
    /// The event and its consequence, for the log.
    const fn failure(self) -> &'static str {
        match self {
            Self::Upload => "failed to upload a segment; it stays on the local disk; retrying",
            Self::Read => "failed to read from the object store; consumers of those offsets wait",
            Self::Retention => "failed to apply retention to a tiered partition; retrying",
            Self::Housekeeping => {
                "failed to write a manifest or a checkpoint, or to delete unused objects; retrying"
            }
            Self::Recovery => {
                "failed to recover a partition from the object store; it stays offline; retrying"
            }
            Self::Snapshot => "failed to write a snapshot of a compacted partition; retrying",
        }
    }
}

/// How long a failed read is reported.
const READ_ERROR_LIFETIME: Duration = Duration::from_secs(60);

/// Totals since the broker started.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TieringCounts {
    pub(crate) requests: u64,
    pub(crate) failed_requests: u64,
    pub(crate) uploaded_bytes: u64,
    pub(crate) downloaded_bytes: u64,
    pub(crate) failures: u64,
    pub(crate) damaged_objects: u64,
}

/// Limits a transfer rate by delaying each transfer until the earlier ones are paid for.
#[derive(Default)]
pub(crate) struct RateLimit {
    /// The limit in bytes per second; `None` for no limit.
    pub(crate) rate: Cell<Option<u64>>,
    free_at: Cell<Nanos>,
}

impl RateLimit {
    async fn wait(&self, world: &World, bytes: u64) {
        let Some(rate) = self.rate.get() else { return };
        let begins = self.free_at.get().max(world.now());
        let micros = bytes.saturating_mul(1_000_000) / rate.max(1);
        self.free_at.set(begins + Duration::from_micros(micros));
        // A raised limit also ends the waits that the old limit caused.
        while world.now() < begins && self.rate.get() == Some(rate) {
            world.sleep((begins - world.now()).min(Duration::from_secs(1))).await;
        }
        if self.rate.get() != Some(rate) {
            self.free_at.set(world.now());
        }
    }
}

/// What a shard has found out about the cluster's right to change the object store.
#[derive(Default)]
pub(crate) struct StoreAccess {
    /// When the latest check began, and the problem that it found.
    pub(crate) checked: RefCell<Option<(Nanos, Option<StoreProblem>)>>,
    /// Whether the latest check that got a response found the store to be the cluster's.
    pub(crate) is_verified: Cell<bool>,
    /// The cluster's claim when this broker started; `None` until the controller has confirmed it.
    pub(crate) claim_at_start: Cell<Option<Option<StoreClaim>>>,
    /// The newest claim of the cluster that this one was recovered from, since when it has been the
    /// newest, and how many it has replaced.
    pub(crate) predecessor: Cell<Option<(StoreClaim, Nanos, u32)>>,
}

impl StoreAccess {
    /// The problem that the latest check found.
    pub(crate) fn problem(&self) -> Option<StoreProblem> {
        self.checked.borrow().as_ref()?.1.clone()
    }
}

/// One shard's state for tiered topics. It allocates nothing more until a topic is tiered.
pub(crate) struct Tiering {
    pub(crate) world: World,
    store: Option<ObjectStore>,
    disk: Store,
    pub(crate) cache: RemoteCache,
    pub(crate) upload_limit: RateLimit,
    pub(crate) download_limit: RateLimit,
    /// Limits concurrent leader epoch lookups in the remote tier. Too many would share the download
    /// bandwidth and all time out.
    pub(crate) epoch_lookups: Semaphore,
    pub(crate) access: StoreAccess,
    /// Lets one task at a time check the access.
    pub(crate) access_lock: Semaphore,
    /// The logs that are being compared with their remote tier, restarted at its end, or loaded
    /// from a snapshot. Their role does not change meanwhile.
    pub(crate) restarting: RefCell<BTreeSet<TopicPartition>>,
    /// The logs whose records match their remote tier although their epoch cache does not, each
    /// with the leader epoch that may now begin.
    pub(crate) compared: RefCell<BTreeSet<(TopicPartition, LeaderEpoch)>>,
    /// Below the format level of recoveries: whether the store has been searched for the segments
    /// of a partition that waits to be led.
    pub(crate) searches: RefCell<BTreeMap<TopicPartition, bool>>,
    /// On shard 0: whether the topics have regained the settings that a quorum recovery lost.
    pub(crate) is_rolled_forward: Cell<bool>,
    /// On shard 0: whether a backup has been written since the start.
    pub(crate) has_backup: Cell<bool>,
    /// On shard 0: why the latest backup or the roll forward failed.
    pub(crate) backup_error: RefCell<Option<String>>,
    /// By partition and leader epoch.
    pub(crate) progress: RefCell<BTreeMap<(TopicPartition, i32), Rc<LeaderProgress>>>,
    pub(crate) errors: RefCell<BTreeMap<(TopicPartition, Activity), String>>,
    /// When a read of each partition last failed, with the object if it is missing or corrupt.
    failed_reads: RefCell<BTreeMap<TopicPartition, (Nanos, Option<ObjectKey>)>>,
    counts: Cell<TieringCounts>,
}

impl Tiering {
    /// `cache_bytes` is the size of all shards' caches together.
    pub(crate) fn new(
        world: World,
        store: Option<ObjectStore>,
        disk: Store,
        cache_bytes: Arc<AtomicU64>,
    ) -> Rc<Self> {
        Rc::new(Self {
            world,
            is_rolled_forward: Cell::new(store.is_none()),
            store,
            disk,
            access: StoreAccess::default(),
            access_lock: Semaphore::new(1),
            compared: RefCell::default(),
            searches: RefCell::default(),
            has_backup: Cell::new(false),
            backup_error: RefCell::default(),
            cache: RemoteCache::new(cache_bytes),
            upload_limit: RateLimit::default(),
            download_limit: RateLimit::default(),
            epoch_lookups: Semaphore::new(4),
            restarting: RefCell::default(),
            progress: RefCell::default(),
            errors: RefCell::default(),
            failed_reads: RefCell::default(),
            counts: Cell::default(),
        })
    }

    pub(crate) fn counts(&self) -> TieringCounts {
        self.counts.get()
    }

    pub(crate) fn count(&self, change: impl FnOnce(&mut TieringCounts)) {
        let mut counts = self.counts.get();
        change(&mut counts);
        self.counts.set(counts);
    }

    /// Records the outcome of an activity. Only the first of consecutive failures is logged.
    pub(crate) fn note(
        &self,
        partition: TopicPartition,
        activity: Activity,
        error: Option<String>,
    ) {
        let mut errors = self.errors.borrow_mut();
        let Some(error) = error else {
            if errors.remove(&(partition, activity)).is_some() {
                tracing::info!(%partition, ?activity, "tiered storage works again");
            }
            return;
        };
        self.count(|it| it.failures += 1);
        if !errors.contains_key(&(partition, activity)) {
            tracing::error!(%partition, error, "{}", activity.failure());
        }
        errors.insert((partition, activity), error);
    }

    /// Records a failed read. `damaged` is the object, if it is missing or corrupt.
    pub(crate) fn note_failed_read(
        &self,
        partition: TopicPartition,
        damaged: Option<ObjectKey>,
        error: String,
    ) {
        self.failed_reads.borrow_mut().insert(partition, (self.world.now(), damaged));
        self.note(partition, Activity::Read, Some(error));
    }

    /// Ends the read error of an object's partition, unless another object is damaged.
    pub(crate) fn note_read(&self, object: &ObjectKey) {
        let damaged = self.failed_reads.borrow().get(&object.partition).and_then(|it| it.1);
        if damaged.is_none_or(|it| it == *object) {
            self.note(object.partition, Activity::Read, None);
        }
    }

    /// Forgets old read errors. Only a consumer repeats a read, so they may no longer be true.
    pub(crate) fn expire_read_errors(&self) {
        self.failed_reads.borrow_mut().retain(|partition, (at, _)| {
            let is_recent = self.world.now().since(*at) < READ_ERROR_LIFETIME;
            if !is_recent {
                self.errors.borrow_mut().remove(&(*partition, Activity::Read));
            }
            is_recent
        });
    }

    /// The error of a partition's most important activity that is failing.
    pub(crate) fn last_error(&self, partition: TopicPartition) -> Option<String> {
        if let Err(error) = self.store() {
            return Some(error.to_string());
        }
        let all = (partition, Activity::Recovery)..=(partition, Activity::Housekeeping);
        let own = || self.errors.borrow().range(all).next().map(|(_, error)| error.clone());
        self.access.problem().map(|it| it.to_string()).or_else(own)
    }

    fn store(&self) -> Result<&ObjectStore, ObjectError> {
        let missing = || ObjectError::Permanent(StoreProblem::NotConfigured.to_string());
        self.store.as_ref().ok_or_else(missing)
    }

    fn metered<T>(&self, outcome: Result<T, ObjectError>) -> Result<T, ObjectError> {
        self.count(|it| {
            it.requests += 1;
            // Many objects are optional. The reader of a required one reports its absence.
            let error = outcome.as_ref().err();
            it.failed_requests += u64::from(error.is_some_and(|it| *it != ObjectError::NotFound));
        });
        outcome
    }

    /// See [`ObjectStore::put`]. A temporary failure is retried, so that it does not repeat the
    /// upload of a whole segment.
    pub(crate) async fn put(&self, key: &str, pieces: Vec<Bytes>) -> Result<(), ObjectError> {
        self.upload_limit
            .wait(&self.world, pieces.iter().map(|piece| piece.len() as u64).sum())
            .await;
        self.retry(async || self.put_in_background(key, pieces.clone()).await).await
    }

    /// A store on the broker's own disk is written in steps that the disk's scheduler allows.
    async fn put_in_background(&self, key: &str, pieces: Vec<Bytes>) -> Result<(), ObjectError> {
        let (store, disk) = (self.store()?, &self.disk);
        let bytes: usize = pieces.iter().map(Bytes::len).sum();
        let object = match store.create_local(&self.world, key, disk.dir()).await {
            Ok(Some(object)) => object,
            Ok(None) => return self.put_now(key, pieces).await,
            Err(error) => return self.metered(Err(error)),
        };
        let mut rest = VecDeque::from(pieces);
        let written = loop {
            let step = split_front(&mut rest, disk.piece_bytes().min(STEP_BYTES_MAX));
            let (step_bytes, is_last) = (step.iter().map(Bytes::len).sum(), rest.is_empty());
            let write = store.append(&self.world, &object, step, is_last);
            let written = disk.write_in_background(step_bytes, write).await;
            if is_last || written.is_err() {
                break written;
            }
        };
        self.metered(written)?;
        self.count(|it| it.uploaded_bytes += bytes as u64);
        Ok(())
    }

    /// Like [`Self::put`], for a small object that must not wait for the rate limit.
    pub(crate) async fn put_now(&self, key: &str, pieces: Vec<Bytes>) -> Result<(), ObjectError> {
        let bytes: u64 = pieces.iter().map(|piece| piece.len() as u64).sum();
        self.metered(self.store()?.put(&self.world, key, pieces).await)?;
        self.count(|it| it.uploaded_bytes += bytes);
        Ok(())
    }

    /// See [`ObjectStore::delete`].
    pub(crate) async fn delete(&self, keys: Vec<String>) -> Result<(), ObjectError> {
        if keys.is_empty() {
            return Ok(());
        }
        self.metered(self.store()?.delete(&self.world, keys).await)
    }
}

/// Removes up to `bytes` from the front of `pieces`.
fn split_front(pieces: &mut VecDeque<Bytes>, mut bytes: usize) -> Vec<Bytes> {
    let mut front = Vec::new();
    while let Some(piece) = pieces.pop_front_if(|it| it.len() <= bytes) {
        bytes -= piece.len();
        front.push(piece);
    }
    front.extend(pieces.front_mut().map(|it| it.split_to(bytes)));
    front
}

impl ObjectReader for Tiering {
    fn world(&self) -> &World {
        &self.world
    }

    async fn get(&self, key: &str, range: Range<u64>) -> Result<Bytes, ObjectError> {
        let bytes = self.metered(self.store()?.get_range(&self.world, key, range).await)?;
        self.count(|it| it.downloaded_bytes += bytes.len() as u64);
        self.download_limit.wait(&self.world, bytes.len() as u64).await;
        Ok(bytes)
    }

    async fn list(
        &self,
        directory: &str,
        after: Option<&str>,
    ) -> Result<Vec<ObjectInfo>, ObjectError> {
        self.metered(self.store()?.list(&self.world, directory, after).await)
    }
}
