//! The durable Raft log, stored as an append-only log of the storage layer.
//!
//! ```text
//! … │ entry 7 │ entry 8 │ base 6 │ entry 8' │ entry 9 │ …   8' replaces 8 and all later entries
//! ```
//! Entries overwritten by a new leader are not truncated; their replacements are appended, so
//! written data is never modified. A *base* record states that a snapshot covers everything up to
//! its index. Records before the older of the two newest bases are deleted.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, BufMut, Bytes};
use protocol::batch::builder::BatchBuilder;
use protocol::batch::compress::Compression;
use protocol::batch::{CheckedBatch, RawBatch};
use protocol::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use runtime::World;
use storage::{
    AppendContext, AppendError, AppendOrigin, Log, LogConfig, ReadError, ReadLimit, Store,
    StoreError,
};

use crate::snapshot::{self, Snapshot, Snapshots};

/// The log's partition in the store: Kafka's topic ID for `__cluster_metadata`, with an index that
/// no broker uses.
const PARTITION: TopicPartition = TopicPartition {
    topic: TopicId::new([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]),
    index: PartitionIndex::new(2).expect("two is an index"),
};
const READ_BYTES: usize = 1 << 20;
/// Maximum batch size: the largest entry plus its framing.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// Segments are small because only whole segments can be deleted.
const SEGMENT_BYTES: u32 = 4 << 20;

const ENTRY: u8 = 1;
const BASE: u8 = 2;

/// A Raft log entry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Entry {
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// 0 for metadata records; any other value is a membership change.
    pub(crate) kind: u8,
    pub(crate) data: Bytes,
    pub(crate) context: Bytes,
}

/// A record in the durable Raft log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LogRecord {
    /// A Raft entry. It replaces any earlier entries at its index and above.
    Entry {
        entry: Entry,
        /// The commit index at the time of writing.
        commit: u64,
    },
    /// Marks that the snapshot at this index is durable.
    Base {
        index: u64,
        term: u64,
        /// Whether the snapshot came from the leader, which invalidates all earlier records.
        fresh: bool,
    },
}

/// An error from reading or appending to the Raft log.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RaftLogError {
    /// Entries that were acknowledged to other nodes may be lost.
    #[error("the Raft log is damaged: {0}")]
    Damaged(String),
    /// The disk failed or is full.
    #[error("the Raft log cannot be used: {0}")]
    Storage(String),
}

impl From<StoreError> for RaftLogError {
    fn from(error: StoreError) -> Self {
        Self::Storage(error.to_string())
    }
}

/// The recovered log: a snapshot and the entries after it.
#[derive(Debug, PartialEq)]
pub(crate) struct Recovered {
    pub(crate) snapshot: Snapshot,
    pub(crate) entries: Vec<Entry>,
    /// A lower bound for the commit index.
    pub(crate) commit: u64,
}

/// An open Raft log.
pub(crate) struct RaftLog {
    world: World,
    store: Store,
    log: Log,
    offsets: RefCell<RecordOffsets>,
}

/// The storage offsets of the records that may still be needed.
#[derive(Debug, Default)]
struct RecordOffsets {
    entries: BTreeMap<u64, Offset>,
    /// The index and offset of up to two newest bases, oldest first.
    bases: VecDeque<(u64, Offset)>,
}

impl RecordOffsets {
    fn note(&mut self, line: &LogRecord, offset: Offset) {
        match line {
            LogRecord::Entry { entry, .. } => {
                drop(self.entries.split_off(&entry.index));
                self.entries.insert(entry.index, offset);
            }
            LogRecord::Base { index, fresh, .. } => {
                if *fresh {
                    *self = Self::default();
                }
                self.bases.push_back((*index, offset));
                if self.bases.len() > 2 {
                    self.bases.pop_front();
                }
            }
        }
    }

    /// The first offset needed to recover from the older base.
    fn needed(&mut self) -> Option<Offset> {
        let (index, base) = *self.bases.front()?;
        self.entries = self.entries.split_off(&(index + 1));
        let first = self.entries.first_key_value().map(|(_, offset)| *offset);
        Some(first.map_or(base, |first| first.min(base)))
    }
}

impl RaftLog {
    /// Opens the log. It is created only in a `new` store; in any other store a missing log means
    /// data loss.
    pub(crate) async fn open(
        world: &World,
        store: &Store,
        new: bool,
    ) -> Result<Self, RaftLogError> {
        let config = LogConfig {
            retention_ms: -1,
            retention_bytes: -1,
            segment_bytes: SEGMENT_BYTES,
            max_message_bytes: BATCH_BYTES_MAX,
            ..LogConfig::default()
        };
        let log = match store.log(PARTITION) {
            Some(log) => log,
            None if !new => return Err(damaged("the log is missing")),
            None => store.create(PARTITION, config.clone(), LeaderEpoch::ZERO).await?,
        };
        log.configure(config);
        let (world, store) = (world.clone(), store.clone());
        Ok(Self { world, store, log, offsets: RefCell::default() })
    }

    /// Recovers the snapshot and entries, or returns `None` if nothing was ever written. Lost
    /// records are tolerated only if `tolerate_loss` is set and later records supersede them.
    ///
    /// # Errors
    /// Returns [`RaftLogError::Damaged`] if an acknowledged entry may be missing.
    pub(crate) async fn recover(
        &self,
        snapshots: &Snapshots,
        tolerate_loss: bool,
    ) -> Result<Option<Recovered>, RaftLogError> {
        let mut replay = Replay::default();
        self.read(&mut replay).await?;
        if replay.tail_unknown || (replay.lost && !tolerate_loss) {
            return Err(damaged("some of its records are lost"));
        }
        if replay.bases.is_empty() && replay.entries.is_empty() {
            return Ok(None);
        }
        for (index, term) in replay.bases.iter().rev() {
            let read = snapshots.read(*index).await;
            let read = read.map_err(|error| RaftLogError::Storage(error.to_string()))?;
            let Some(snapshot) = read.and_then(|bytes| snapshot::decode(&bytes).ok()) else {
                tracing::error!(
                    index,
                    "a snapshot is damaged or missing; falling back to the previous one"
                );
                continue;
            };
            if (snapshot.index, snapshot.term) != (*index, *term) {
                continue;
            }
            let entries: Vec<Entry> =
                replay.entries.split_off(&(index + 1)).into_values().collect();
            if !entries.iter().map(|entry| entry.index).eq((index + 1..).take(entries.len())) {
                return Err(RaftLogError::Damaged(format!("entries after {index} are missing")));
            }
            let last = entries.last().map_or(*index, |entry| entry.index);
            let commit = replay.commit.clamp(*index, last);
            return Ok(Some(Recovered { snapshot, entries, commit }));
        }
        Err(RaftLogError::Damaged("no snapshot is intact".to_owned()))
    }

    async fn read(&self, replay: &mut Replay) -> Result<(), RaftLogError> {
        let (mut from, end) = (self.log.log_start_offset(), self.log.durable_offset());
        while from < end {
            let limit = ReadLimit { max_bytes: READ_BYTES, end, at_least_one: true };
            let read = match self.log.read(from, limit).await {
                Ok(read) => read,
                Err(ReadError::Lost(lost)) => {
                    replay.lose();
                    let next = Offset::new(lost.end).filter(|next| *next > from);
                    from = next.ok_or_else(|| damaged("the log cannot be read"))?;
                    continue;
                }
                Err(error) => return Err(damaged(error)),
            };
            let bytes = read.slices.iter().flat_map(|slice| slice.iter().copied());
            let bytes: Vec<u8> = bytes.collect();
            let (mut rest, before) = (&bytes[..], from);
            while !rest.is_empty() {
                let (batch, after) = RawBatch::split_first(rest).map_err(damaged)?;
                let batch = batch.check().map_err(damaged)?;
                for record in batch.records() {
                    let record = record.map_err(damaged)?;
                    let line = decode(record.value.unwrap_or_default());
                    let line = line.ok_or_else(|| damaged("an entry in an unknown format"))?;
                    let offset =
                        Offset::new(record.offset).ok_or_else(|| damaged("an invalid offset"))?;
                    self.offsets.borrow_mut().note(&line, offset);
                    replay.apply(line);
                }
                from = batch.base_offset().plus(batch.offset_count());
                rest = after;
            }
            if from <= before {
                return Err(damaged("previously written data is missing"));
            }
        }
        Ok(())
    }

    /// Appends the records and waits until they are durable.
    pub(crate) async fn append(&self, lines: &[LogRecord]) -> Result<(), RaftLogError> {
        let failed = |error: &dyn std::fmt::Display| RaftLogError::Storage(error.to_string());
        for line in lines {
            let (mut value, mut bytes) = (Vec::new(), Vec::new());
            encode(line, &mut value);
            let mut batch = BatchBuilder::new(Compression::None);
            let now_ms = self.world.wall_ms();
            batch.append(None, Some(&value), &[], now_ms).map_err(|error| failed(&error))?;
            batch.build(&mut bytes).map_err(|error| failed(&error))?;
            let batch = RawBatch(&bytes).check().map_err(|error| failed(&error))?;
            let offset = self.append_batch(&batch, now_ms).await?;
            self.offsets.borrow_mut().note(line, offset);
        }
        self.store.durable(self.log.last_ticket()).await.map_err(|error| failed(&error))
    }

    async fn append_batch(
        &self,
        batch: &CheckedBatch<'_>,
        now_ms: i64,
    ) -> Result<Offset, RaftLogError> {
        let context = AppendContext {
            epoch: LeaderEpoch::ZERO,
            now_ms,
            origin: AppendOrigin::Client,
            max_timestamp: None,
        };
        loop {
            match self.log.append(batch, context) {
                Ok(appended) => return Ok(appended.base_offset),
                Err(AppendError::Full) => {
                    let ready = self.store.wait_for_capacity().await;
                    ready.map_err(|error| RaftLogError::Storage(error.to_string()))?;
                }
                Err(error) => return Err(RaftLogError::Storage(error.to_string())),
            }
        }
    }

    /// The index of the newest snapshot recorded in the log.
    pub(crate) fn newest_base(&self) -> Option<u64> {
        self.offsets.borrow().bases.back().map(|(index, _)| *index)
    }

    /// Deletes the records before the older base and returns the indexes of the snapshots that are
    /// still needed.
    pub(crate) fn trim(&self) -> Result<Vec<u64>, RaftLogError> {
        let (needed, kept) = {
            let mut offsets = self.offsets.borrow_mut();
            (offsets.needed(), offsets.bases.iter().map(|(index, _)| *index).collect())
        };
        if let Some(needed) = needed.filter(|needed| *needed > self.log.log_start_offset()) {
            self.log.trim(needed)?;
        }
        Ok(kept)
    }
}

#[expect(clippy::needless_pass_by_value, reason = "the signature that map_err expects")]
fn damaged(what: impl ToString) -> RaftLogError {
    RaftLogError::Damaged(what.to_string())
}

/// The state rebuilt from the records read so far.
#[derive(Debug, Default)]
struct Replay {
    bases: Vec<(u64, u64)>,
    entries: BTreeMap<u64, Entry>,
    commit: u64,
    /// Whether records were lost and no later record shows how the log continued.
    tail_unknown: bool,
    /// Whether any records were lost.
    lost: bool,
}

impl Replay {
    fn apply(&mut self, line: LogRecord) {
        match line {
            LogRecord::Entry { entry, commit } => {
                drop(self.entries.split_off(&entry.index));
                self.entries.insert(entry.index, entry);
                self.commit = self.commit.max(commit);
                self.tail_unknown = false;
            }
            LogRecord::Base { index, term, fresh } => {
                if fresh {
                    *self = Self { lost: self.lost, ..Self::default() };
                }
                self.bases.push((index, term));
            }
        }
    }

    /// Handles lost records. They may have replaced any earlier entry, so the tail is unknown until
    /// a later entry is read.
    fn lose(&mut self) {
        self.entries.clear();
        (self.tail_unknown, self.lost) = (true, true);
    }
}

fn encode(line: &LogRecord, out: &mut Vec<u8>) {
    match line {
        LogRecord::Entry { entry, commit } => {
            out.put_u8(ENTRY);
            out.put_u64_le(entry.index);
            out.put_u64_le(entry.term);
            out.put_u64_le(*commit);
            out.put_u8(entry.kind);
            out.put_u32_le(entry.data.len() as u32);
            out.put_slice(&entry.data);
            out.put_slice(&entry.context);
        }
        LogRecord::Base { index, term, fresh } => {
            out.put_u8(BASE);
            out.put_u64_le(*index);
            out.put_u64_le(*term);
            out.put_u8(u8::from(*fresh));
        }
    }
}

fn decode(mut bytes: &[u8]) -> Option<LogRecord> {
    let kind = bytes.try_get_u8().ok()?;
    let (index, term) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
    match kind {
        ENTRY => {
            let commit = bytes.try_get_u64_le().ok()?;
            let kind = bytes.try_get_u8().ok()?;
            let length = bytes.try_get_u32_le().ok()? as usize;
            let (data, context) = bytes.split_at_checked(length)?;
            let (data, context) = (Bytes::copy_from_slice(data), Bytes::copy_from_slice(context));
            Some(LogRecord::Entry { entry: Entry { index, term, kind, data, context }, commit })
        }
        BASE => Some(LogRecord::Base { index, term, fresh: bytes.try_get_u8().ok()? != 0 }),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
