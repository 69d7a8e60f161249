//! Background work of a store: retention, file deletion, adding journal files and cleanup of
//! unknown files.

use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use protocol::mutation::{self, Bug};
use runtime::recorder::Purpose;
use runtime::{Disk, OpenOptions, TaskClass};

use crate::device::Cost;
use crate::error::Fenced;
use crate::journal::entry::Entry;
use crate::limits::RING_SLOTS_MAX;
use crate::log::Log;
use crate::log::retention::RetentionScope;
use crate::log::state::Lifecycle;
use crate::segment::SegmentName;
use crate::store::{RecoveryRule, StoreInner, init};

/// Replayed data is flushed once the journal has been idle for `IDLE`. Idleness is checked up to
/// `IDLE_TRIES` times.
const IDLE: Duration = Duration::from_secs(1);
const IDLE_TRIES: usize = 10;
/// Backoff before retrying a failed directory removal.
const REMOVE_RETRY_BACKOFF: Duration = Duration::from_secs(1);

impl StoreInner {
    /// Once the journal is idle, flushes the data that replay loaded into memory and frees that
    /// memory, which readers have not needed. A store that is never idle frees the memory gradually
    /// through normal flushing.
    pub(crate) async fn release_replayed_memory(self: Rc<Self>) {
        for _ in 0..IDLE_TRIES {
            let before = self.durability.durable_sequence.get();
            self.world.sleep(IDLE).await;
            if self.rejects_writes() {
                return;
            }
            if self.durability.durable_sequence.get() == before {
                // Ignore the error: the error was logged when the store was fenced.
                if self.flush_all().await.is_ok() {
                    self.evict_down_to(0, usize::MAX);
                    self.world.release_memory();
                }
                return;
            }
        }
    }

    /// Runs one maintenance pass over all logs.
    pub(crate) async fn tick(self: &Rc<Self>, now_ms: i64) -> Result<(), Fenced> {
        let scope = self.retention_scope().await;
        let logs: Vec<Log> = self.logs.borrow().values().cloned().collect();
        for log in logs {
            if self.rejects_writes() {
                return Err(Fenced);
            }
            if !log.is_being_deleted() && !log.is_offline() {
                log.age_readers();
                log.save_high_watermark(self);
                self.trim_cache(&log);
                self.expire_producers(&log, now_ms);
                self.enforce_retention(&log, now_ms, scope).await?;
            }
            self.world.yield_if_needed().await;
        }
        // Disk space may have been freed since a lack of it ended the journal's growth.
        self.journal.ring.borrow_mut().allow_bytes(self.config.journal_bytes);
        self.evict(usize::MAX);
        self.release_unused_memory();
        // Without I/O, nothing else would end the device's sample, and its state would be stale.
        self.config.device.record(self.world.now(), Cost::default());
        Ok(())
    }

    /// Applies retention to one log and deletes the segments below its log start offset.
    pub(crate) async fn enforce_retention(
        self: &Rc<Self>,
        log: &Log,
        now_ms: i64,
        scope: RetentionScope,
    ) -> Result<(), Fenced> {
        let expired = log.apply_retention(self, now_ms, scope);
        if !expired.is_empty() {
            let truncations = log.truncations();
            self.health.trimming.update(|tasks| tasks + 1);
            self.durable(log.last_ticket().0).await?;
            self.confirm_durable().await?;
            self.health.trimming.update(|tasks| tasks - 1);
            // After a truncation, a new segment may have the name of an expired one.
            if log.truncations() == truncations {
                self.remove_segments(log, &expired).await;
            }
        }
        Ok(())
    }

    /// Whether time and size retention are due.
    async fn retention_scope(&self) -> RetentionScope {
        let free = if self.is_disk_full() {
            Some(0)
        } else if self.retention.needs_sample(self.world.now()) {
            self.disk.free_bytes(&self.paths.shard).await.ok()
        } else {
            None
        };
        let interval = self.config.retention_interval;
        let due = self.retention.is_due(self.world.now(), interval, free);
        if due { RetentionScope::Limits } else { RetentionScope::LogStart }
    }

    async fn remove_segments(self: &Rc<Self>, log: &Log, names: &[SegmentName]) {
        // Skip the log while it is being flushed, or while one of these files is being created and
        // would outlive its segment. The next tick retries.
        if names.iter().any(|name| log.with_tail(name.base, |tail| tail.preparing) == Some(true)) {
            return;
        }
        let Some(_busy) = log.begin_flush() else { return };
        // Compaction may have replaced some of these segments in the meantime.
        let names: Vec<_> = names.iter().copied().filter(|name| log.owns_segment(*name)).collect();
        for name in &names {
            log.drop_segment(self, name.base);
        }
        self.remove_segment_files(log, &names).await;
        self.memory.reads.forget(log.id());
        self.update_dirty(log);
        self.memory.io_progress.notify_all();
    }

    /// Removes the files of segments that the log no longer has.
    pub(crate) async fn remove_segment_files(&self, log: &Log, names: &[SegmentName]) {
        for &name in names {
            let partition = log.partition();
            self.remove_file(&self.paths.log_of(partition, name)).await;
            self.remove_file(&self.paths.index_of(partition, name)).await;
        }
    }

    pub(crate) async fn remove_file(&self, path: &Path) {
        if let Err(error) = self.disk.remove_file(path).await
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %path.display(), "cannot remove a file; its disk space is not freed");
        }
    }

    /// Deletes the files of a log whose deletion is durable, or moves them to `.stray`.
    pub(crate) async fn remove_files(self: &Rc<Self>, log: Log) {
        // No journal entry may follow the clean shutdown marker.
        if self.rejects_writes() || self.confirm_durable().await.is_err() {
            return;
        }
        if self.release_directory(&log).await.is_err() {
            return;
        }
        self.forget_memory(&log);
        let stray = log.with_state(|state| state.lifecycle == Lifecycle::MovingToStray);
        while let Err(error) =
            if stray { self.move_dir_to_stray(&log).await } else { self.remove_dir(&log).await }
        {
            tracing::warn!(%error, partition = %log.partition(), "cannot remove the files of a deleted log; will retry");
            self.world.sleep(REMOVE_RETRY_BACKOFF).await;
            if self.is_stopped() {
                return;
            }
        }
        // After a `Disown` entry, recovery never touches the partition directory again: it may then
        // belong to another log, possibly on another shard. The entry goes into two journal groups,
        // so that one damaged group cannot make recovery delete that log.
        let shard = u32::from(self.config.shard.0);
        for _ in 0..2 {
            // Without the entry, the next start repeats the removal.
            if self.rejects_writes() {
                return;
            }
            let removed = self.queue_entry(&log, &Entry::Disown { log: log.id(), shard });
            // Forget the log before waiting, so that a checkpoint taken meanwhile omits it.
            self.by_id.borrow_mut().remove(&log.id());
            if self.durable(removed.0).await.is_err() {
                return;
            }
        }
        self.deleting.borrow_mut().remove(&log.partition());
    }

    /// Waits until no task changes the files of a deleted or detached log, and lets none start.
    pub(crate) async fn release_directory(&self, log: &Log) -> Result<(), Fenced> {
        while !log.release_directory() {
            let progress = self.memory.io_progress.notified();
            self.update_dirty(log);
            if self.is_stopped() {
                return Err(Fenced);
            }
            progress.await;
        }
        Ok(())
    }

    pub(crate) fn forget_memory(&self, log: &Log) {
        let bases: Vec<i64> = log.with_tails(|tails| tails.iter().map(|it| it.base).collect());
        for base in bases {
            log.forget_segment(self, base);
        }
        let producers = log.with_state(|state| state.producers.len());
        self.subtract_producers(producers);
        self.files.forget_log(log.id());
        self.memory.reads.forget(log.id());
        self.update_dirty(log);
        self.memory.io_progress.notify_all();
    }

    async fn remove_dir(&self, log: &Log) -> io::Result<()> {
        let dir = self.paths.partition(log.partition());
        if !self.disk.exists(&dir).await? {
            return Ok(());
        }
        self.disk.remove_dir_all(&dir).await?;
        self.disk.sync_dir(self.paths.topic(log.partition().topic)).await
    }

    async fn move_dir_to_stray(&self, log: &Log) -> io::Result<()> {
        let dir = self.paths.partition(log.partition());
        if !self.disk.exists(&dir).await? {
            return Ok(());
        }
        self.count_rule(RecoveryRule::R15);
        let name = format!(
            "{}.{}",
            crate::store::files::topic_name(log.partition().topic),
            log.partition().index
        );
        move_into(&self.disk, &dir, &self.paths.stray(), &name).await?;
        self.disk.sync_dir(self.paths.topic(log.partition().topic)).await
    }

    /// Moves unknown files out of a partition's directory (recovery rule R14 in
    /// `docs/internals/format.md`), and deletes leftovers of compaction.
    pub(crate) async fn sweep_partition(self: &Rc<Self>, log: &Log) -> io::Result<()> {
        let dir = self.paths.partition(log.partition());
        let names = match self.disk.list(&dir).await {
            Ok(names) => names,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(error),
        };
        for name in names {
            let segment = name
                .strip_suffix(".log")
                .or_else(|| name.strip_suffix(".index"))
                .and_then(SegmentName::parse);
            if segment.is_some_and(|segment| log.owns_segment(segment)) {
                continue;
            }
            if segment.is_some_and(|segment| log.is_compaction_leftover(segment)) {
                self.remove_file(&dir.join(&name)).await;
                continue;
            }
            self.count_rule(RecoveryRule::R14);
            let new_name = format!(
                "{}.{}.{name}",
                crate::store::files::topic_name(log.partition().topic),
                log.partition().index
            );
            tracing::warn!(partition = %log.partition(), name, "unknown file in a partition directory; moving it to .lost");
            move_into(&self.disk, &dir.join(&name), &self.paths.lost(), &new_name).await?;
        }
        Ok(())
    }

    /// Adds journal files in the background, until all journals have a tenth of the available disk
    /// space.
    pub(crate) fn grow_in_background(self: &Rc<Self>) {
        if self.journal.growing.replace(true) {
            return;
        }
        let (inner, world) = (self.clone(), self.world.clone());
        world.spawn(TaskClass::Serve, async move {
            inner.world.recorder().set_purpose(Purpose::Preallocation);
            while !inner.is_stopped() && inner.journal.ring.borrow().wants_growth(inner.busy_logs())
            {
                let file_bytes = inner.journal.ring.borrow().file_bytes;
                let used = file_bytes * inner.journal.ring.borrow().slots() as u64;
                let free = inner.disk.free_bytes(&inner.paths.shard).await.unwrap_or(0);
                if used + file_bytes > (free + used) / 10 / inner.config.journals.max(1) {
                    let ring = &mut *inner.journal.ring.borrow_mut();
                    ring.slots_wanted = ring.slots();
                    break;
                }
                if let Err(error) = inner.grow(false).await {
                    tracing::warn!(%error, "cannot add a journal file; the journal keeps its current size");
                    break;
                }
            }
            inner.journal.growing.set(false);
        });
    }

    /// Adds a journal file. Before use, the file is zeroed, marked as unused, synced with its
    /// directory entry, and counted in the superblock. `is_awaited` says that the journal writer
    /// cannot proceed without the file.
    pub(crate) async fn grow(&self, is_awaited: bool) -> io::Result<()> {
        let lock = self.journal.superblock_lock.acquire(1).await;
        let (slot, file_bytes) = {
            let ring = self.journal.ring.borrow();
            (ring.files.len() as u32, ring.file_bytes)
        };
        if slot >= RING_SLOTS_MAX {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let path = self.paths.ring(slot);
        // Each synchronous write of zeros would commit the file system's journal.
        let options = OpenOptions { create: true, write: true, synchronous: false };
        let file = self.disk.open(&path, options).await?;
        file.allocate(file_bytes).await?;
        self.zero_paced(&file, file_bytes, is_awaited).await?;
        file.sync().await?;
        file.close().await?;
        let file = self.disk.open(&path, OpenOptions { synchronous: true, ..options }).await?;
        init::mark_unused(&self.world, &file).await?;
        file.sync().await?;
        self.disk.sync_dir(&self.paths.shard).await?;
        if let Err(error) = self.rewrite_superblock(&lock, |next| next.ring_files = slot + 1).await
        {
            let returned_error = io::Error::new(error.kind(), error.to_string());
            self.fence("write the superblock", error);
            return Err(returned_error);
        }
        let mut ring = self.journal.ring.borrow_mut();
        ring.files.push(Some(Rc::new(file)));
        ring.usable += 1;
        ring.free.push_back(slot);
        drop(ring);
        self.memory.released.notify_all();
        Ok(())
    }

    /// Counts a recovery rule that was applied after startup.
    pub(crate) fn count_rule(&self, rule: RecoveryRule) {
        let mut rules = self.health.rules.get();
        rules[rule as usize] += 1;
        self.health.rules.set(rules);
    }
}

/// Moves a file or directory into `into` under `name`, or `name` with a number if that is taken.
pub(crate) async fn move_into(disk: &Disk, from: &Path, into: &Path, name: &str) -> io::Result<()> {
    disk.create_dir_all(into).await?;
    let mut to = into.join(name);
    let mut number = 1;
    while disk.exists(&to).await? {
        to = into.join(format!("{name}.{number}"));
        number += 1;
    }
    if mutation::on(Bug::StrayFilesDeleted) {
        return disk.remove_dir_all(from).await;
    }
    match disk.rename(from, &to).await {
        // The source no longer exists, so there is nothing to move.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => disk.sync_dir(into).await,
    }
}
