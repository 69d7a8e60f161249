//! Creates, opens and preallocates segment and index files before they are written.

use std::io;
use std::path::PathBuf;
use std::rc::Rc;

use protocol::mutation::{self, Bug};
use runtime::{File, OpenOptions, TaskClass};

use crate::limits::BLOCK_BYTES;
use crate::log::Log;
use crate::store::Inner;
use crate::store::files::FileKey;

/// A segment file with preallocated space. The reservation takes effect once its directory entry is
/// durable.
pub(crate) struct Opened {
    pub(crate) file: Rc<File>,
    pub(crate) allocated: u64,
    /// Directories that must be synced to make the file's entry durable.
    pub(crate) names: Vec<PathBuf>,
}

impl Inner {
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
        let Some(opened) = self.reserve_segment(log, base, upto).await? else { return Ok(()) };
        let synced = self.sync_all(&[], opened.names.clone()).await;
        self.reserved(log, base, synced.is_ok().then_some(&opened));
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
    ) -> io::Result<Option<Opened>> {
        loop {
            let landed = self.memory.landed.notified();
            let state = log.with_part(base, |part| {
                if part.allocated >= u64::from(upto) {
                    return None;
                }
                Some(std::mem::replace(&mut part.preparing, true))
            });
            match state.flatten() {
                None => return Ok(None),
                Some(false) => break,
                Some(true) => landed.await,
            }
            if self.ends() {
                return Err(io::ErrorKind::Interrupted.into());
            }
        }
        let opened = self.open_reserved(log, base, upto).await;
        if opened.is_err() {
            self.reserved(log, base, None);
        }
        opened.map(Some)
    }

    /// Completes a reservation. `None` means that it failed.
    pub(crate) fn reserved(&self, log: &Log, base: i64, opened: Option<&Opened>) {
        log.with_part(base, |part| {
            part.preparing = false;
            if let Some(opened) = opened {
                part.named = true;
                part.allocated = opened.allocated;
            }
        });
        if opened.is_some_and(|opened| !opened.names.is_empty()) {
            self.topic_dirs.borrow_mut().insert(log.partition().topic.get());
        }
        self.memory.landed.notify_all();
    }

    async fn open_reserved(&self, log: &Log, base: i64, upto: u32) -> io::Result<Opened> {
        let (named, sealed) =
            log.with_part(base, |part| (part.named, part.sealed)).unwrap_or((true, false));
        let key = FileKey { log: log.id(), base, index: false };
        let mut names = Vec::new();
        if !named {
            names = self.make_partition_dir(log).await?;
        }
        let file = match self.files.get(key) {
            Some(file) => file,
            None => {
                let path = self.paths.segment(log.partition(), base);
                let (file, made) = self.open_or_make(log, path, !named).await?;
                if made && named {
                    names = vec![self.paths.partition(log.partition())];
                }
                self.files.put(key, file)
            }
        };
        let length = file.len().await?;
        let upto = u64::from(upto);
        let allocated = if length >= upto {
            length
        } else {
            // Preallocate half the current size, up to a limit. Slow logs stay small, and the
            // average overhead is a quarter of the data.
            let ahead = if sealed { 0 } else { (upto / 2).min(self.config.tuning.allocate_bytes) };
            let wanted = (upto + ahead).next_multiple_of(u64::from(BLOCK_BYTES));
            file.allocate(wanted).await?;
            wanted
        };
        Ok(Opened { file, allocated, names })
    }

    /// Creates a partition's directory if needed. Returns the directories to sync so that it and
    /// its new files are durable.
    async fn make_partition_dir(&self, log: &Log) -> io::Result<Vec<PathBuf>> {
        let topic = log.partition().topic;
        let dir = self.paths.partition(log.partition());
        if !log.has_dir() {
            self.disk.create_dir_all(&dir).await?;
            log.dir_is_made();
        }
        if mutation::on(Bug::DirectoryNotSynced) {
            return Ok(Vec::new());
        }
        let mut names = vec![dir, self.paths.topic(topic)];
        if !self.topic_dirs.borrow().contains(&topic.get()) {
            names.push(self.paths.topics.clone());
        }
        Ok(names)
    }

    /// Prepares a segment for direct writes, in a separate task.
    pub(crate) fn prepare_soon(self: &Rc<Self>, log: &Log, base: i64, upto: u32) {
        let busy = log.with_part(base, |part| part.preparing || part.sealed) != Some(false);
        if busy || self.health.disk_full.get() {
            return;
        }
        let (inner, log) = (self.clone(), log.clone());
        self.world.spawn(TaskClass::Serve, async move {
            let upto = upto.saturating_add(inner.config.tuning.direct_bytes);
            match inner.prepare_segment(&log, base, upto).await {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    inner.health.disk_full.set(true);
                    inner.memory.wake_flusher.notify_one();
                }
                Err(error) if !inner.ends() && !log.is_going() => {
                    inner.fence("prepare a segment", error);
                }
                Ok(()) | Err(_) => {}
            }
        });
    }

    /// Opens a segment's index file. The flag is true if it may have been created, so that its
    /// directory must be synced.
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
        let (file, made) = self.open_or_make(log, path, create).await?;
        Ok((self.files.put(key, file), made))
    }

    /// Opens a log's file for writing, and returns whether it may have been created. A file that is
    /// unexpectedly missing is recreated: reads report its data as lost, but the shard's other logs
    /// keep working.
    async fn open_or_make(
        &self,
        log: &Log,
        path: PathBuf,
        create: bool,
    ) -> io::Result<(File, bool)> {
        let options = OpenOptions { create, write: true, synchronous: false };
        match self.disk.open(&path, options).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !create && !log.is_going() => {
                tracing::error!(path = %path.display(), "a segment or index file is missing; recreating it empty");
                self.disk.create_dir_all(self.paths.partition(log.partition())).await?;
                let options = OpenOptions { create: true, ..options };
                Ok((self.disk.open(&path, options).await?, true))
            }
            opened => Ok((opened?, create)),
        }
    }
}
