//! Creates, opens and preallocates segment and index files before they are written.

use std::io;
use std::path::PathBuf;
use std::rc::Rc;

use protocol::mutation::{self, Bug};
use runtime::recorder::Purpose;
use runtime::{File, OpenOptions, TaskClass};

use crate::limits::BLOCK_BYTES;
use crate::log::Log;
use crate::store::StoreInner;
use crate::store::files::FileKey;

/// A segment file with preallocated space. The reservation takes effect once its directory entry is
/// durable.
pub(crate) struct SegmentReservation {
    pub(crate) file: Rc<File>,
    pub(crate) allocated: u64,
    /// Directories that must be synced to make the file's entry durable.
    pub(crate) dirs_to_sync: Vec<PathBuf>,
}

impl StoreInner {
    /// Opens an existing segment file through the file cache.
    pub(crate) async fn segment_file(&self, log: &Log, base: i64) -> io::Result<Rc<File>> {
        let key = FileKey { log: log.id(), base, index: false };
        if let Some(file) = self.files.get(key) {
            return Ok(file);
        }
        let path = self.paths.segment(log.partition(), base);
        let options = OpenOptions { create: false, write: true, synchronous: false };
        let file = self.disk.open(path, options).await?;
        Ok(self.files.put(key, file))
    }

    /// Creates a segment file with a durable directory entry, and preallocates at least `upto`
    /// bytes.
    pub(crate) async fn prepare_segment(
        self: &Rc<Self>,
        log: &Log,
        base: i64,
        upto: u32,
    ) -> io::Result<()> {
        let Some(_directory) = log.use_directory() else { return Ok(()) };
        let Some(reservation) = self.reserve_segment(log, base, upto).await? else { return Ok(()) };
        let synced = self.sync_all(&[], reservation.dirs_to_sync.clone()).await;
        self.finish_reservation(log, base, synced.is_ok().then_some(&reservation));
        synced
    }

    /// Like `prepare_segment`, but does not sync. On `Some`, the caller must sync the directories
    /// and call [`StoreInner::finish_reservation`]; other reservations wait until then. `None`
    /// means that enough space is already allocated.
    pub(crate) async fn reserve_segment(
        self: &Rc<Self>,
        log: &Log,
        base: i64,
        upto: u32,
    ) -> io::Result<Option<SegmentReservation>> {
        loop {
            let progress = self.memory.io_progress.notified();
            let state = log.with_tail(base, |tail| {
                if tail.allocated >= u64::from(upto) {
                    return None;
                }
                Some(std::mem::replace(&mut tail.preparing, true))
            });
            match state.flatten() {
                None => return Ok(None),
                Some(false) => break,
                Some(true) => progress.await,
            }
            if self.is_stopped() {
                return Err(io::ErrorKind::Interrupted.into());
            }
        }
        let reservation = self.open_reserved(log, base, upto).await;
        if reservation.is_err() {
            self.finish_reservation(log, base, None);
        }
        reservation.map(Some)
    }

    /// Completes a reservation of segment space. `None` means that the reservation failed.
    pub(crate) fn finish_reservation(
        &self,
        log: &Log,
        base: i64,
        reservation: Option<&SegmentReservation>,
    ) {
        log.with_tail(base, |tail| {
            tail.preparing = false;
            if let Some(reservation) = reservation {
                tail.name_is_durable = true;
                tail.allocated = reservation.allocated;
            }
        });
        if reservation.is_some_and(|reservation| !reservation.dirs_to_sync.is_empty()) {
            self.topic_dirs.borrow_mut().insert(log.partition().topic.get());
        }
        self.memory.io_progress.notify_all();
    }

    async fn open_reserved(
        &self,
        log: &Log,
        base: i64,
        upto: u32,
    ) -> io::Result<SegmentReservation> {
        let (name_is_durable, sealed) = log
            .with_tail(base, |tail| (tail.name_is_durable, tail.sealed))
            .unwrap_or((true, false));
        let key = FileKey { log: log.id(), base, index: false };
        let mut dirs_to_sync = Vec::new();
        if !name_is_durable {
            dirs_to_sync = self.make_partition_dir(log).await?;
        }
        let file = match self.files.get(key) {
            Some(file) => file,
            None => {
                let path = self.paths.segment(log.partition(), base);
                let (file, created) = self.open_or_create(log, path, !name_is_durable).await?;
                if created && name_is_durable {
                    dirs_to_sync = vec![self.paths.partition(log.partition())];
                }
                self.files.put(key, file)
            }
        };
        let length = file.len().await?;
        let upto = u64::from(upto);
        let allocated = if length >= upto {
            // This waits for direct writes of a killed process, which could overwrite new records.
            if log.allocated_segment().get() != Some(base) {
                file.allocate(length).await?;
            }
            length
        } else {
            log.check_before_extending(base, length);
            // Preallocate half the current size, up to a limit. Slow logs stay small, and the
            // average overhead is a quarter of the data.
            let ahead = if sealed { 0 } else { (upto / 2).min(self.config.tuning.allocate_bytes) };
            let wanted = (upto + ahead).next_multiple_of(u64::from(BLOCK_BYTES));
            file.allocate(wanted).await?;
            wanted
        };
        log.allocated_segment().set(Some(base));
        Ok(SegmentReservation { file, allocated, dirs_to_sync })
    }

    /// Creates a partition's directory if needed. Returns the directories to sync so that the
    /// partition directory and its new files are durable.
    async fn make_partition_dir(&self, log: &Log) -> io::Result<Vec<PathBuf>> {
        let topic = log.partition().topic;
        let dir = self.paths.partition(log.partition());
        if !log.has_dir() {
            self.disk.create_dir_all(&dir).await?;
            self.check_mounted().await?;
            log.set_dir_exists();
        }
        if mutation::on(Bug::DirectoryNotSynced) {
            return Ok(Vec::new());
        }
        let mut dirs_to_sync = vec![dir, self.paths.topic(topic)];
        if !self.topic_dirs.borrow().contains(&topic.get()) {
            dirs_to_sync.push(self.paths.topics.clone());
        }
        Ok(dirs_to_sync)
    }

    /// Fences the store if its path no longer leads to its disk. A file that seems to be missing
    /// is then intact, and a directory that was just created is on another disk.
    pub(crate) async fn check_mounted(&self) -> io::Result<()> {
        if self.disk.exists(self.paths.root.join("manifest")).await? {
            return Ok(());
        }
        let error = || io::Error::other("it was unmounted or deleted while in use");
        self.fence("use the directory", error());
        Err(error())
    }

    /// Prepares a segment for direct writes, in a separate task.
    pub(crate) fn prepare_in_background(self: &Rc<Self>, log: &Log, base: i64, upto: u32) {
        let busy = log.with_tail(base, |tail| tail.preparing || tail.sealed) != Some(false);
        if busy || self.health.disk_full.get() {
            return;
        }
        // Without a permit, the records go through the journal, and a later append tries again.
        let Some(permit) = self.files.preallocations.try_acquire(1) else { return };
        let (inner, log) = (self.clone(), log.clone());
        self.world.spawn(TaskClass::Serve, async move {
            let _permit = permit;
            inner.world.recorder().set_purpose(Purpose::Preallocation);
            let upto = upto.saturating_add(inner.config.tuning.direct_bytes);
            match inner.prepare_segment(&log, base, upto).await {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    inner.health.disk_full.set(true);
                    inner.memory.wake_flusher.notify_one();
                }
                Err(error) if !inner.is_stopped() && !log.is_being_deleted() => {
                    inner.fence("prepare a segment", error);
                }
                Ok(()) | Err(_) => {}
            }
        });
    }

    /// Opens a segment's index file. The flag is true if the file may have been created, so that
    /// its directory must be synced.
    pub(crate) async fn index_file(
        &self,
        log: &Log,
        base: i64,
        create: bool,
    ) -> io::Result<(Rc<File>, bool)> {
        let key = FileKey { log: log.id(), base, index: true };
        if let Some(file) = self.files.get(key) {
            return Ok((file, create));
        }
        let path = self.paths.index(log.partition(), base);
        let (file, created) = self.open_or_create(log, path, create).await?;
        Ok((self.files.put(key, file), created))
    }

    /// Opens a log's file for writing, and returns whether it may have been created. A file that is
    /// unexpectedly missing is recreated: reads report its data as lost, but the shard's other logs
    /// keep working.
    async fn open_or_create(
        &self,
        log: &Log,
        path: PathBuf,
        create: bool,
    ) -> io::Result<(File, bool)> {
        let options = OpenOptions { create, write: true, synchronous: false };
        match self.disk.open(&path, options).await {
            Err(error)
                if error.kind() == io::ErrorKind::NotFound
                    && !create
                    && !log.is_being_deleted() =>
            {
                tracing::error!(path = %path.display(), "a segment or index file is missing; recreating it empty");
                self.disk.create_dir_all(self.paths.partition(log.partition())).await?;
                self.check_mounted().await?;
                let options = OpenOptions { create: true, ..options };
                Ok((self.disk.open(&path, options).await?, true))
            }
            reservation => Ok((reservation?, create)),
        }
    }
}
