//! The consensus' log on disk: an ordinary log of the storage, to which lines are only ever appended.
//!
//! ```text
//! … │ entry 7 │ entry 8 │ base 6 │ entry 8' │ entry 9 │ …     8' takes the place of 8 and of everything after it
//! ```
//! An entry that a new leader replaces is not cut off but followed by the one that counts, so nothing that was once on
//! disk is taken back. A *base* says that a snapshot covers everything up to its index; what lies before the older of
//! two bases is let go.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, BufMut, Bytes};
use protocol::batch::builder::BatchBuilder;
use protocol::batch::compress::Compression;
use protocol::batch::{CheckedBatch, RawBatch};
use protocol::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use runtime::World;
use storage::{
    AppendContext, AppendError, Log, LogConfig, Origin, ReadError, ReadLimit, Store, StoreError,
};

use crate::snapshot::{self, Snapshot, Snapshots};

/// The log's name in the store: Kafka's id of `__cluster_metadata`, and a partition that no broker uses.
const PARTITION: TopicPartition = TopicPartition {
    topic: TopicId::new([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]),
    index: PartitionIndex::new(2).expect("two is an index"),
};
const READ_BYTES: usize = 1 << 20;
/// The largest decision, with what stands around it.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// Whole segments go, so they are small.
const SEGMENT_BYTES: u32 = 4 << 20;

const ENTRY: u8 = 1;
const BASE: u8 = 2;

/// One entry of the consensus.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Entry {
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// 0 a decision; anything else is a change of members.
    pub(crate) kind: u8,
    pub(crate) data: Bytes,
    pub(crate) context: Bytes,
}

/// What is appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Line {
    /// An entry, which replaces what was at its index and after it.
    Entry {
        entry: Entry,
        /// Up to where the log was known to be committed when this was written.
        commit: u64,
    },
    /// The snapshot of this index is on disk.
    Base {
        index: u64,
        term: u64,
        /// It came from another coordinator: what stands before this line says nothing any more.
        fresh: bool,
    },
}

/// Why the log cannot be read or extended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RaftLogError {
    /// Something that was promised to others may be gone.
    #[error("the consensus' log is damaged: {0}")]
    Damaged(String),
    /// The disk failed, or has no room.
    #[error("the consensus' log cannot be used: {0}")]
    Storage(String),
}

impl From<StoreError> for RaftLogError {
    fn from(error: StoreError) -> Self {
        Self::Storage(error.to_string())
    }
}

/// What the log says: a snapshot and the entries after it.
#[derive(Debug, PartialEq)]
pub(crate) struct Recovered {
    pub(crate) snapshot: Snapshot,
    pub(crate) entries: Vec<Entry>,
    /// Up to here the log is committed, at least.
    pub(crate) commit: u64,
}

/// The log, open.
pub(crate) struct RaftLog {
    world: World,
    store: Store,
    log: Log,
    places: RefCell<Places>,
}

/// Where things stand that may still be needed.
#[derive(Debug, Default)]
struct Places {
    entries: BTreeMap<u64, Offset>,
    /// The newest two at most, the older one first.
    bases: VecDeque<(u64, Offset)>,
}

impl Places {
    fn note(&mut self, line: &Line, offset: Offset) {
        match line {
            Line::Entry { entry, .. } => {
                drop(self.entries.split_off(&entry.index));
                self.entries.insert(entry.index, offset);
            }
            Line::Base { index, fresh, .. } => {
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

    /// The first offset that is needed, to go on from the older base.
    fn needed(&mut self) -> Option<Offset> {
        let (index, base) = *self.bases.front()?;
        self.entries = self.entries.split_off(&(index + 1));
        let first = self.entries.first_key_value().map(|(_, offset)| *offset);
        Some(first.map_or(base, |first| first.min(base)))
    }
}

impl RaftLog {
    /// Opens the log. It is created in a `new` store only: in any other, one that is missing is lost.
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
            None if !new => return Err(damaged("it is missing")),
            None => store.create(PARTITION, config.clone(), LeaderEpoch::ZERO).await?,
        };
        log.configure(config);
        let (world, store) = (world.clone(), store.clone());
        Ok(Self { world, store, log, places: RefCell::default() })
    }

    /// What the log and its snapshots lead to; `None` if nothing was ever written. Lines that are lost are forgiven only
    /// on request, and if later ones say all that counts.
    ///
    /// # Errors
    /// [`RaftLogError::Damaged`] if an entry may be missing that this disk was known to have.
    pub(crate) async fn recover(
        &self,
        snapshots: &Snapshots,
        forgive: bool,
    ) -> Result<Option<Recovered>, RaftLogError> {
        let mut replay = Replay::default();
        self.read(&mut replay).await?;
        if replay.doubt || (replay.lost && !forgive) {
            return Err(damaged("lines of it are lost"));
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
                    "a snapshot is damaged or missing; the one before it is taken"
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
        Err(RaftLogError::Damaged("no snapshot is whole".to_owned()))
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
                    from = next.ok_or_else(|| damaged("it cannot be read"))?;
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
                    let offset = Offset::new(record.offset).ok_or_else(|| damaged("an offset"))?;
                    self.places.borrow_mut().note(&line, offset);
                    replay.take(line);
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

    /// Appends the lines; they are on disk when this returns.
    pub(crate) async fn append(&self, lines: &[Line]) -> Result<(), RaftLogError> {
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
            self.places.borrow_mut().note(line, offset);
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
            origin: Origin::Client,
            max_timestamp: None,
        };
        loop {
            match self.log.append(batch, context) {
                Ok(appended) => return Ok(appended.base_offset),
                Err(AppendError::Full) => {
                    let room = self.store.room().await;
                    room.map_err(|error| RaftLogError::Storage(error.to_string()))?;
                }
                Err(error) => return Err(RaftLogError::Storage(error.to_string())),
            }
        }
    }

    /// The newest snapshot that the log rests on.
    pub(crate) fn newest_base(&self) -> Option<u64> {
        self.places.borrow().bases.back().map(|(index, _)| *index)
    }

    /// Lets go of what lies before the older base, and answers the indexes of the snapshots that are still needed.
    pub(crate) fn trim(&self) -> Result<Vec<u64>, RaftLogError> {
        let (needed, kept) = {
            let mut places = self.places.borrow_mut();
            (places.needed(), places.bases.iter().map(|(index, _)| *index).collect())
        };
        if let Some(needed) = needed.filter(|needed| *needed > self.log.log_start_offset()) {
            self.log.trim(needed)?;
        }
        Ok(kept)
    }
}

#[expect(clippy::needless_pass_by_value, reason = "the shape that map_err takes")]
fn damaged(what: impl ToString) -> RaftLogError {
    RaftLogError::Damaged(what.to_string())
}

/// The lines read so far, and what they come to.
#[derive(Debug, Default)]
struct Replay {
    bases: Vec<(u64, u64)>,
    entries: BTreeMap<u64, Entry>,
    commit: u64,
    /// Lines were lost, and nothing after them says how the log went on.
    doubt: bool,
    /// Lines were lost at all.
    lost: bool,
}

impl Replay {
    fn take(&mut self, line: Line) {
        match line {
            Line::Entry { entry, commit } => {
                drop(self.entries.split_off(&entry.index));
                self.entries.insert(entry.index, entry);
                self.commit = self.commit.max(commit);
                self.doubt = false;
            }
            Line::Base { index, term, fresh } => {
                if fresh {
                    *self = Self { lost: self.lost, ..Self::default() };
                }
                self.bases.push((index, term));
            }
        }
    }

    /// What stood here may have replaced anything before it. A later entry tells where the log went on.
    fn lose(&mut self) {
        self.entries.clear();
        (self.doubt, self.lost) = (true, true);
    }
}

fn encode(line: &Line, out: &mut Vec<u8>) {
    match line {
        Line::Entry { entry, commit } => {
            out.put_u8(ENTRY);
            out.put_u64_le(entry.index);
            out.put_u64_le(entry.term);
            out.put_u64_le(*commit);
            out.put_u8(entry.kind);
            out.put_u32_le(entry.data.len() as u32);
            out.put_slice(&entry.data);
            out.put_slice(&entry.context);
        }
        Line::Base { index, term, fresh } => {
            out.put_u8(BASE);
            out.put_u64_le(*index);
            out.put_u64_le(*term);
            out.put_u8(u8::from(*fresh));
        }
    }
}

fn decode(mut bytes: &[u8]) -> Option<Line> {
    let kind = bytes.try_get_u8().ok()?;
    let (index, term) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
    match kind {
        ENTRY => {
            let commit = bytes.try_get_u64_le().ok()?;
            let kind = bytes.try_get_u8().ok()?;
            let length = bytes.try_get_u32_le().ok()? as usize;
            let (data, context) = bytes.split_at_checked(length)?;
            let (data, context) = (Bytes::copy_from_slice(data), Bytes::copy_from_slice(context));
            Some(Line::Entry { entry: Entry { index, term, kind, data, context }, commit })
        }
        BASE => Some(Line::Base { index, term, fresh: bytes.try_get_u8().ok()? != 0 }),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
