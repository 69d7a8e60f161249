//! Moves a log to another store while both run (`docs/internals/format.md`, section 1.4).
//!
//! ```text
//!                     source                        target
//! same directory      detach                        adopt
//!                     disown
//! other directory     list_files, read_part         begin_copy, write_part, sync_copy
//!                     detach, read_part             write_part, sync_copy, adopt_copy
//!                     discard                       (or discard, and the source reattaches)
//! ```

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::rc::Rc;

use protocol::ids::TopicPartition;
use runtime::{OpenOptions, TaskClass};

use crate::checkpoint::encode_record;
use crate::config::LogConfig;
use crate::error::StoreError;
use crate::journal::entry::Entry;
use crate::limits::{PAGE_BYTES, round_up};
use crate::log::Log;
use crate::log::state::{Lifecycle, LogState};
use crate::store::scheduler::Work;
use crate::store::{Store, StoreInner, Ticket};

/// The synced contents of a log's files.
#[derive(Debug, Clone, Default)]
pub struct LogFiles {
    /// While this stays the same, files only grow, appear and disappear.
    pub version: (u32, u32),
    /// The length of each file by name, in bytes; a multiple of the block size.
    pub lengths: BTreeMap<String, u32>,
}

/// The final state of a log that its store no longer changes.
#[derive(Debug)]
pub struct DetachedLog {
    state: LogState,
    /// The files, which hold all its records.
    pub files: LogFiles,
}

impl DetachedLog {
    fn of(log: &Log) -> Self {
        let mut state = log.with_state(LogState::clone);
        state.is_incomplete |= log.has_lost_data() && state.quarantined.is_empty();
        Self { state, files: files_of(log) }
    }
}

/// A block-aligned byte range of one of [`LogFiles`].
#[derive(Debug, Clone)]
pub struct FilePart {
    /// The log.
    pub partition: TopicPartition,
    /// The file's name.
    pub name: String,
    /// Positions in the file.
    pub range: Range<u32>,
    /// Whether the file is synced after this part.
    pub is_last: bool,
    /// Whether it is copied at once, instead of yielding to producers.
    pub is_urgent: bool,
}

#[expect(clippy::needless_pass_by_value, reason = "map_err passes it by value")]
fn io_error(error: io::Error) -> StoreError {
    StoreError::Io(error.kind())
}

fn record_of(log: &Log) -> Vec<u8> {
    let mut record = Vec::new();
    log.with_state(|state| encode_record(&mut record, state, 0));
    record
}

fn files_of(log: &Log) -> LogFiles {
    let lengths = log.with_state(|state| {
        let files = state.segments.iter().flat_map(|it| {
            let lengths = [
                ("log", round_up(it.length.min(it.flushed))),
                ("index", it.pages * PAGE_BYTES as u32),
            ];
            lengths.map(|(kind, length)| (format!("{}.{kind}", it.name().stem()), length))
        });
        files.filter(|(_, length)| *length > 0).collect()
    });
    LogFiles { version: (log.id(), log.rewrites()), lengths }
}

impl Store {
    fn movable_log(&self, partition: TopicPartition) -> Result<Log, StoreError> {
        let log = self.log(partition).ok_or(StoreError::NotFound)?;
        if log.is_offline() { Err(StoreError::Io(io::ErrorKind::InvalidData)) } else { Ok(log) }
    }

    fn transferred_log(&self, partition: TopicPartition) -> Result<Log, StoreError> {
        self.0.check_writable()?;
        self.0.transfers.borrow().get(&partition).cloned().ok_or(StoreError::NotFound)
    }

    /// Flushes a log, which stays in use, and lists its files.
    ///
    /// # Errors
    /// There is no usable log, or the disk fails or is full.
    pub async fn list_files(&self, partition: TopicPartition) -> Result<LogFiles, StoreError> {
        let log = self.movable_log(partition)?;
        log.check_files().await?;
        log.flush_completely(&self.0).await?;
        Ok(files_of(&log))
    }

    /// Flushes a log and ends all changes to it. Its handles then behave as after a deletion, but a
    /// restart recovers it. [`Self::reattach`], [`Self::disown`] or [`Self::discard`] must follow,
    /// also after an error.
    ///
    /// # Errors
    /// As for [`Self::list_files`].
    pub async fn detach(&self, partition: TopicPartition) -> Result<DetachedLog, StoreError> {
        let (inner, log) = (&self.0, self.movable_log(partition)?);
        log.flush_and_detach(inner).await?;
        inner.logs.borrow_mut().remove(&partition);
        inner.deleting.borrow_mut().insert(partition);
        inner.transfers.borrow_mut().insert(partition, log.clone());
        inner.release_directory(&log).await?;
        inner.forget_memory(&log);
        inner.check_writable()?;
        // Replay would otherwise flush again, and write its own index pages over those that the
        // other store refers to.
        inner.store_state(&log, None).await?;
        Ok(DetachedLog::of(&log))
    }

    /// The detached logs, whose sizes and offsets can still be read.
    pub fn detached_logs(&self) -> Vec<Log> {
        self.0.transfers.borrow().values().filter(|it| it.is_detached()).cloned().collect()
    }

    /// Makes a detached log usable again, with a new handle. Does nothing if there is none.
    pub fn reattach(&self, partition: TopicPartition) {
        let detached =
            self.0.transfers.borrow().get(&partition).filter(|it| it.is_detached()).cloned();
        if let Some(log) = detached {
            self.0.attach(log.id(), DetachedLog::of(&log));
        }
    }

    /// Durably takes over a log that another store of the same directory has detached. The log must
    /// not be changed until that store has disowned it.
    ///
    /// # Errors
    /// The store has files of the partition, or is fenced. In the second case a restart may find
    /// the log in both stores.
    pub async fn adopt(&self, detached: DetachedLog) -> Result<(), StoreError> {
        self.0.check_writable()?;
        if self.has_files_of(detached.state.partition) {
            return Err(StoreError::Exists);
        }
        self.0.store_state(&self.0.attach(self.0.new_log_id(), detached), None).await
    }

    /// Durably forgets a log that is detached or not yet in use, and leaves its files alone.
    ///
    /// # Errors
    /// There is no such log, or the store is fenced.
    pub async fn disown(&self, partition: TopicPartition) -> Result<(), StoreError> {
        let inner = &self.0;
        inner.check_writable()?;
        self.reattach(partition);
        let log = inner.logs.borrow_mut().remove(&partition).ok_or(StoreError::NotFound)?;
        log.set_lifecycle(Lifecycle::Deleting);
        inner.forget_memory(&log);
        Ok(self.durable(inner.queue_twice(&log, &[inner.disown(&log)])).await?)
    }

    /// Creates an empty partition directory for a copy. A restart removes it, unless
    /// [`Self::adopt_copy`] has succeeded. [`Self::cancel_copy`] must follow any error.
    ///
    /// # Errors
    /// The store has files of the partition, or the disk fails or is full.
    pub async fn begin_copy(&self, partition: TopicPartition) -> Result<(), StoreError> {
        let inner = &self.0;
        inner.check_writable()?;
        if self.has_files_of(partition) {
            return Err(StoreError::Exists);
        }
        let state = LogState {
            lifecycle: Lifecycle::Deleting,
            ..LogState::new(inner.new_log_id(), partition, -1, 0)
        };
        let log = Log::new(inner, state, LogConfig::default());
        inner.by_id.borrow_mut().insert(log.id(), log.clone());
        inner.deleting.borrow_mut().insert(partition);
        inner.transfers.borrow_mut().insert(partition, log.clone());
        let _directory = log.use_directory();
        self.durable(inner.queue_entry(&log, &Entry::Adopt { record: &record_of(&log) })).await?;
        inner.disk.create_dir_all(inner.paths.partition(partition)).await.map_err(io_error)?;
        inner.check_mounted().await.map_err(io_error)
    }

    /// Reads a part of a log's file. Zeros replace missing bytes if they are only padding, or if
    /// the log has marked the file's records as lost; checksums then reject them in the copy too.
    ///
    /// # Errors
    /// The file is missing, too short or unreadable.
    pub async fn read_part(&self, part: &FilePart) -> Result<Vec<u8>, StoreError> {
        let path = self.0.paths.partition(part.partition).join(&part.name);
        let read = async {
            let file = Rc::new(self.0.disk.open(path, OpenOptions::default()).await?);
            match part.is_urgent {
                true => file.read_at(part.range.start.into(), part.range.len()).await,
                false => self.0.read_in_background(file, part.range.clone()).await,
            }
        };
        let mut bytes = match read.await {
            Ok(block) => block.to_vec(),
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.has_loss_in(part) => {
                Vec::new()
            }
            Err(error) => return Err(io_error(error)),
        };
        if round_up(bytes.len() as u32) as usize != part.range.len() && !self.has_loss_in(part) {
            return Err(StoreError::Io(io::ErrorKind::UnexpectedEof));
        }
        bytes.resize(part.range.len(), 0);
        Ok(bytes)
    }

    /// Whether offsets of the segment that `part` belongs to are marked as lost.
    fn has_loss_in(&self, part: &FilePart) -> bool {
        let log = self.log(part.partition).or_else(|| self.transferred_log(part.partition).ok());
        let stem = part.name.rsplit_once('.').map(|it| it.0);
        log.is_some_and(|log| {
            log.with_state(|state| {
                let segment = state.segments.iter().find(|it| Some(&*it.name().stem()) == stem);
                segment.is_some_and(|it| {
                    state.quarantined.iter().any(|lost| lost.start < it.end && it.base < lost.end)
                })
            })
        })
    }

    /// Writes the result of [`Self::read_part`] to the copy.
    ///
    /// # Errors
    /// No copy has begun, or the disk fails or is full.
    pub async fn write_part(&self, part: &FilePart, bytes: &[u8]) -> Result<(), StoreError> {
        let (inner, _directory) = (&self.0, self.transferred_log(part.partition)?.use_directory());
        let written = async {
            let path = inner.paths.partition(part.partition).join(&part.name);
            let file = inner
                .disk
                .open(path, OpenOptions { create: true, write: true, synchronous: false })
                .await?;
            let mut position = u64::from(part.range.start);
            for piece in bytes.chunks(if part.is_urgent { usize::MAX } else { inner.piece_bytes() })
            {
                let chunk = inner.world.chunk(piece.len());
                chunk.push(piece).map_err(io::Error::other)?;
                let write = file.write_chunk(&chunk, 0..piece.len(), position);
                inner.schedule((Work::Write, piece.len()), || part.is_urgent, write).await?;
                position += piece.len() as u64;
            }
            if part.is_last {
                inner.sync(&file).await?;
            }
            file.close().await
        };
        written.await.map_err(|error| inner.copy_error(error))
    }

    /// Removes the `obsolete` files from the copy, and makes the names of the others durable.
    ///
    /// # Errors
    /// No copy has begun, or the disk fails.
    pub async fn sync_copy(
        &self,
        partition: TopicPartition,
        obsolete: &[String],
    ) -> Result<(), StoreError> {
        let (inner, _directory) = (&self.0, self.transferred_log(partition)?.use_directory());
        let dir = inner.paths.partition(partition);
        for name in obsolete {
            inner.remove_file(&dir.join(name)).await;
        }
        let dirs = vec![dir, inner.paths.topic(partition.topic), inner.paths.topics.clone()];
        inner.sync_all(&[], dirs).await.map_err(|error| inner.copy_error(error))
    }

    /// Durably turns a complete, synced copy into a log.
    ///
    /// # Errors
    /// No copy has begun, or the store is fenced.
    pub async fn adopt_copy(&self, detached: DetachedLog) -> Result<(), StoreError> {
        let disown = self.0.disown(&self.transferred_log(detached.state.partition)?);
        self.0.store_state(&self.0.attach(self.0.new_log_id(), detached), Some(disown)).await
    }

    /// Begins to delete the partition's log, detached log or unfinished copy, if there is one.
    pub fn discard(&self, partition: TopicPartition) {
        self.reattach(partition);
        // What a fenced store cannot delete is found at the next start.
        let _absent_or_fenced = self.begin_delete(partition);
        self.cancel_copy(partition);
    }

    /// Begins to delete the partition's unfinished copy, if there is one.
    pub fn cancel_copy(&self, partition: TopicPartition) {
        if let Some(copy) = self.0.transfers.borrow_mut().remove(&partition) {
            assert!(!copy.is_detached(), "{partition}: deleting a live log as a copy");
            let inner = Rc::clone(&self.0);
            self.0
                .world
                .spawn(TaskClass::Background, async move { inner.remove_files(copy).await });
        }
    }
}

impl StoreInner {
    fn check_writable(&self) -> Result<(), StoreError> {
        if self.rejects_writes() { Err(StoreError::Fenced) } else { Ok(()) }
    }

    fn new_log_id(&self) -> u32 {
        self.next_log.replace(self.next_log.get() + 1)
    }

    /// Makes the log's whole state durable, after the entry `before`. A state that does not fit
    /// into a journal group needs a checkpoint, which takes longer.
    async fn store_state(
        &self,
        log: &Log,
        before: Option<Entry<'static>>,
    ) -> Result<(), StoreError> {
        let record = record_of(log);
        let fits = record.len() <= self.config.tuning.group_bytes;
        let mut entries: Vec<Entry<'_>> = Vec::from_iter(before);
        entries.extend(fits.then_some(Entry::Adopt { record: &record }));
        self.durable(self.queue_twice(log, &entries).0).await?;
        if !fits {
            // The first checkpoint may have begun before this call.
            self.flush_all().await?;
            self.flush_all().await?;
        }
        Ok(())
    }

    /// Nothing expires until the log is configured.
    fn attach(self: &Rc<Self>, id: u32, DetachedLog { state, .. }: DetachedLog) -> Log {
        let (partition, producers) = (state.partition, state.producers.len());
        let log = Log::new(
            self,
            LogState { id, ..state },
            LogConfig { retention_ms: -1, ..LogConfig::default() },
        );
        self.add_producers(producers);
        self.transfers.borrow_mut().remove(&partition);
        self.deleting.borrow_mut().remove(&partition);
        self.logs.borrow_mut().insert(partition, log.clone());
        self.by_id.borrow_mut().insert(log.id(), log.clone());
        log
    }

    /// Removes the log from later checkpoints, and returns the entry to queue at once.
    fn disown(&self, log: &Log) -> Entry<'static> {
        self.by_id.borrow_mut().remove(&log.id());
        Entry::Disown { log: log.id(), shard: u32::from(self.config.shard.0) }
    }

    /// Queues the entries in two journal groups, so that one damaged group cannot lose a whole log.
    fn queue_twice(&self, log: &Log, entries: &[Entry<'_>]) -> Ticket {
        for _ in 0..2 {
            self.journal.pending_groups.borrow_mut().close_group();
            entries.iter().for_each(|entry| _ = self.queue_entry(log, entry));
        }
        self.journal.pending_groups.borrow_mut().close_group();
        log.last_ticket()
    }

    fn copy_error(&self, error: io::Error) -> StoreError {
        let kind = error.kind();
        if kind != io::ErrorKind::StorageFull {
            self.fence("copy a log", error);
        }
        StoreError::Io(kind)
    }
}
