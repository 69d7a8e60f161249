//! Journal replay: applies the entries of the journal group chain on top of the checkpoint
//! (`docs/internals/format.md`, section 4.3).

mod apply;
mod finish;
mod holes;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;

use protocol::crc::crc32c;
use protocol::ids::{PartitionIndex, TopicId, TopicPartition};
use protocol::mutation::{self, Bug};
use runtime::{OpenOptions, ReadBlock};

use self::holes::Holes;
use crate::bytes::Decoder;
use crate::checkpoint::Checkpoint;
use crate::config::LogConfig;
use crate::error::OpenError;
use crate::journal::chain::{Chain, ChainEnding};
use crate::journal::entry::{Entries, Entry, EntryError};
use crate::journal::group::TableRow;
use crate::journal::scan::ScannedGroup;
use crate::journal::superblock::ChainLink;
use crate::limits::GROUP_HEADER_BYTES;
use crate::log::Log;
use crate::log::state::{Lifecycle, LogState, SegmentState};
use crate::segment::SegmentName;
use crate::store::StoreInner;
use crate::store::open::AsOf;
use crate::store::report::{DamagedRange, RecoveryReport};
use crate::store::scan::CachedRingFiles;

pub(crate) struct Replay {
    inner: Rc<StoreInner>,
    chain: Chain,
    as_of: AsOf,
    /// The slot and contents of the journal file that is being replayed.
    loaded: Option<(u32, ReadBlock)>,
    /// Journal files that the scan left in memory.
    cached_files: CachedRingFiles,
    outcome: ReplayOutcome,
    holes: Holes,
    /// Each segment's flushed position as the checkpoint recorded it, before older journal groups
    /// raised that position.
    checkpoint_flushed: BTreeMap<(u32, i64), u32>,
    /// The ids of the logs whose state is still the one from before missing journal groups.
    before_gap: BTreeSet<u32>,
}

/// Results of replay other than the log state.
#[derive(Default)]
pub(crate) struct ReplayOutcome {
    /// Whether durable data was lost.
    pub(crate) damaged: bool,
    /// Journal files with journal groups that may not be synced yet.
    pub(crate) unsynced: Vec<u32>,
    /// Segments that are below the log start or were replaced. Their files may still need deleting.
    pub(crate) obsolete: Vec<(Log, Vec<SegmentName>)>,
    /// Truncated segments whose files may still need shortening.
    pub(crate) shorter: Vec<(Log, SegmentState)>,
}

/// The journal group that an entry belongs to.
#[derive(Clone, Copy)]
struct GroupContext {
    sequence: u64,
    generation: u64,
    wall_ms: i64,
}

impl Replay {
    pub(crate) fn new(inner: Rc<StoreInner>, chain: Chain, cached_files: CachedRingFiles) -> Self {
        Self {
            inner,
            chain,
            as_of: AsOf::new(),
            loaded: None,
            cached_files,
            outcome: ReplayOutcome::default(),
            holes: Holes::default(),
            checkpoint_flushed: BTreeMap::new(),
            before_gap: BTreeSet::new(),
        }
    }

    /// Loads the logs of a checkpoint.
    pub(crate) fn take_checkpoint(&mut self, checkpoint: Option<Checkpoint>) {
        let Some(checkpoint) = checkpoint else { return };
        self.inner.next_log.set(checkpoint.next_log);
        for recorded in checkpoint.logs {
            self.as_of.insert(recorded.state.id, recorded.as_of);
            self.add_log(recorded.state);
        }
    }

    fn add_log(&self, state: LogState) {
        let (id, partition, live) = (state.id, state.partition, state.lifecycle == Lifecycle::Live);
        let log = Log::new(&self.inner, state, LogConfig::default());
        self.inner.by_id.borrow_mut().insert(id, log.clone());
        if live {
            self.inner.logs.borrow_mut().insert(partition, log);
        } else {
            self.inner.deleting.borrow_mut().insert(partition);
        }
        self.inner.next_log.set(self.inner.next_log.get().max(id + 1));
    }

    fn log(&self, id: u32) -> Option<Log> {
        self.inner.by_id.borrow().get(&id).cloned()
    }

    /// Replays the journal groups in order. Stops at the first one that is not known to be synced
    /// and whose direct segment writes fail validation. Returns the chain up to that journal group.
    pub(crate) async fn run(
        mut self,
        report: &mut RecoveryReport,
    ) -> Result<(Chain, ReplayOutcome), OpenError> {
        let groups = self.chain.groups.clone();
        let mut clean = false;
        for (at, group) in groups.iter().enumerate() {
            let payload = self.payload(group).await?;
            if group.header.end() > self.chain.durable {
                if !self.outcome.unsynced.contains(&group.slot) {
                    self.outcome.unsynced.push(group.slot);
                }
                if !self.verify_extents(group, &payload).await? {
                    self.truncate_chain(at, group);
                    break;
                }
            }
            if self.chain.gaps.iter().any(|gap| gap.after == at) {
                self.quarantine_lost_runs(group, &payload, report);
            }
            clean = self.apply_group(group, &payload, report)?;
            report.groups += 1;
            if clean && mutation::on(Bug::StaleCleanShutdownTrusted) && at + 1 < groups.len() {
                self.truncate_chain(at + 1, &groups[at + 1]);
                break;
            }
            self.inner.world.yield_if_needed().await;
        }
        report.clean = clean && self.chain.ending == ChainEnding::Clean;
        self.finish(report);
        Ok((self.chain, self.outcome))
    }

    /// Ends the chain before journal group `at`, whose extents (direct segment writes) are not on
    /// disk and which was therefore never durable.
    fn truncate_chain(&mut self, at: usize, group: &ScannedGroup) {
        self.chain.discarded += (self.chain.groups.len() - at) as u32;
        self.chain.groups.truncate(at);
        self.chain.end = ChainLink {
            position: self.chain.groups.last().map_or(group.header.position, |it| it.header.end()),
            sequence: group.header.sequence,
            prev_hash: group.header.prev_hash,
        };
        self.chain.ending = ChainEnding::Torn;
        let remaining = self.chain.groups.len();
        self.chain.gaps.retain(|gap| gap.after < remaining);
    }

    /// Reads a journal group's payload. Apart from the cached files, only one journal file is in
    /// memory at a time.
    async fn payload(&mut self, group: &ScannedGroup) -> Result<ReadBlock, OpenError> {
        let payload_bytes = group.header.payload_bytes as usize;
        if self.loaded.as_ref().is_none_or(|(slot, _)| *slot != group.slot) {
            let (file, file_bytes) = {
                let ring = self.inner.journal.ring.borrow();
                (ring.files.get(group.slot as usize).cloned().flatten(), ring.file_bytes)
            };
            let file = file.ok_or(OpenError::Journal("a journal file is missing"))?;
            let bytes = match self.cached_files.remove(&group.slot) {
                Some(bytes) => Ok(bytes),
                None => file.read_at(0, file_bytes as usize).await,
            };
            let Ok(bytes) = bytes else {
                // Part of the file is unreadable, so read only this journal group.
                let path = self.inner.paths.ring(group.slot);
                let size = GROUP_HEADER_BYTES + payload_bytes;
                let bytes = file.read_at(u64::from(group.at), size).await;
                let bytes = bytes.map_err(|error| OpenError::Io { what: "read", path, error })?;
                return within(&bytes, GROUP_HEADER_BYTES, payload_bytes);
            };
            self.loaded = Some((group.slot, bytes));
        }
        match &self.loaded {
            Some((_, bytes)) => {
                within(bytes, group.at as usize + GROUP_HEADER_BYTES, payload_bytes)
            }
            None => Err(OpenError::Journal("a journal file is missing")),
        }
    }

    /// Whether the segment files contain the journal group's extents (direct segment writes) with
    /// matching checksums.
    async fn verify_extents(
        &self,
        group: &ScannedGroup,
        payload: &[u8],
    ) -> Result<bool, OpenError> {
        let front = group.header.previous_count as usize * crate::limits::TABLE_ROW_BYTES;
        for entry in Entries::new(payload.get(front..).unwrap_or(&[])) {
            let Ok(Entry::Extent { run, write_start, end, crc, .. }) = entry else { continue };
            // A log may be created and written to in the same journal group.
            let created = || created_in(payload.get(front..).unwrap_or(&[]), run.log);
            let partition = self.log(run.log).map(|log| log.partition()).or_else(created);
            let Some(partition) = partition else { continue };
            let path = self.inner.paths.segment(partition, run.segment);
            let options = OpenOptions { create: false, write: true, synchronous: false };
            let file = match self.inner.disk.open(&path, options).await {
                Ok(file) => file,
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
                Err(error) => return Err(OpenError::Io { what: "open", path, error }),
            };
            let count = (end.saturating_sub(write_start)) as usize;
            let is_valid = match file.read_at(u64::from(write_start), count).await {
                Ok(bytes) => bytes.len() == count && crc32c(&bytes) == crc,
                // The data may be there and acknowledged, so this is no torn tail.
                Err(error) => return Err(OpenError::Io { what: "read", path, error }),
            };
            if is_valid {
                // The data may have come from a volatile cache, so sync it.
                let synced = file.sync().await;
                synced.map_err(|error| OpenError::Io {
                    what: "sync",
                    path: path.clone(),
                    error,
                })?;
            }
            file.close().await.map_err(|error| OpenError::Io { what: "close", path, error })?;
            if !is_valid {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// After missing journal groups, marks the offsets of the last missing group as lost. The table
    /// in the next group lists those offsets.
    fn quarantine_lost_runs(
        &mut self,
        group: &ScannedGroup,
        payload: &[u8],
        report: &mut RecoveryReport,
    ) {
        self.outcome.damaged = true;
        let is_affected =
            |id: &u32| self.as_of.get(id).is_none_or(|it| *it < group.header.sequence);
        self.before_gap = self.inner.by_id.borrow().keys().copied().filter(is_affected).collect();
        let mut table = Decoder(payload);
        for _ in 0..group.header.previous_count {
            let Ok(row) = TableRow::decode(&mut table) else { return };
            let Some(log) = self.log(row.log) else { continue };
            if !self.before_gap.contains(&row.log) {
                continue;
            }
            log.with_state_mut(|state| state.is_incomplete = true);
            let end = log.with_state(|state| state.end);
            if row.next > end {
                self.mark_lost(&log, end, row.next, report);
                log.with_state_mut(|state| state.end = row.next);
            }
        }
    }

    /// Marks the log as incomplete if `entry` is its first one after missing journal groups. The
    /// entry is then applied to a state that may be wrong, which recovery cannot always detect. A
    /// log without later entries keeps a valid earlier state, and is not marked.
    fn note_change_after_gap(&mut self, entry: &Entry<'_>) {
        if let Some(id) = entry.changed_log()
            && self.before_gap.remove(&id)
            && let Some(log) = self.log(id)
        {
            log.with_state_mut(|state| state.is_incomplete = true);
        }
    }

    fn mark_lost(&mut self, log: &Log, first: i64, next: i64, report: &mut RecoveryReport) {
        self.outcome.damaged = true;
        log.with_state_mut(|state| state.quarantine(first..next));
        report.lost.push(DamagedRange { partition: log.partition(), first, next });
    }

    /// Applies a journal group's entries. Returns whether the group contains a clean shutdown
    /// marker.
    fn apply_group(
        &mut self,
        group: &ScannedGroup,
        payload: &[u8],
        report: &mut RecoveryReport,
    ) -> Result<bool, OpenError> {
        let front = group.header.previous_count as usize * crate::limits::TABLE_ROW_BYTES;
        let at = GroupContext {
            sequence: group.header.sequence,
            generation: group.header.position / self.inner.journal.ring.borrow().file_bytes,
            wall_ms: group.header.wall_ms,
        };
        let mut clean = false;
        let mut rows = Vec::new();
        for entry in Entries::new(payload.get(front..).unwrap_or(&[])) {
            let entry = entry.map_err(|error| match error {
                EntryError::UnknownKind(_) => OpenError::Journal("an entry has a newer format"),
                EntryError::Truncated => {
                    OpenError::Journal("a journal group's entries are truncated")
                }
            })?;
            if let Entry::Bytes { run, .. } | Entry::Extent { run, .. } = &entry {
                let row = TableRow { log: run.log, first: run.first, next: run.next };
                if rows.last() != Some(&row) {
                    rows.push(row);
                }
            }
            clean |= matches!(entry, Entry::CleanShutdown { .. });
            self.note_change_after_gap(&entry);
            self.apply(&entry, at, report);
        }
        self.inner.journal.ring.borrow_mut().rows = rows;
        Ok(clean)
    }
}

fn within(bytes: &ReadBlock, start: usize, count: usize) -> Result<ReadBlock, OpenError> {
    let is_valid = bytes.len().checked_sub(start).is_some_and(|left| left >= count);
    let beyond = OpenError::Journal("a journal group extends past the end of its journal file");
    if is_valid { Ok(bytes.slice(start..start + count)) } else { Err(beyond) }
}

/// The partition of log `id`, if its `Create` entry is among `entries`.
fn created_in(entries: &[u8], id: u32) -> Option<TopicPartition> {
    Entries::new(entries).find_map(|entry| match entry {
        Ok(Entry::Create { log, topic, partition, .. }) if log == id => {
            let index = PartitionIndex::new(partition)?;
            Some(TopicPartition { topic: TopicId::new(topic), index })
        }
        _ => None,
    })
}
