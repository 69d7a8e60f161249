//! The state machine built from committed entries: the cluster's metadata, the quorum's membership,
//! and recent records for brokers to fetch.

use std::collections::VecDeque;

use bytes::Bytes;
use metadata::{Image, Record, log};
use protocol::batch::{RawBatch, stamp};
use protocol::{LeaderEpoch, Offset};

use crate::members::Members;
use crate::raft_log::Entry;
use crate::snapshot::Snapshot;

/// Bytes of recent records retained for brokers. A broker that is further behind gets a snapshot.
const HISTORY_BYTES_MAX: usize = 16 << 20;
/// What a batch adds to each record, approximately.
const RECORD_HEADER_BYTES: usize = 10;

/// The state after applying the log up to one entry.
#[derive(Default)]
pub(crate) struct State {
    /// Index and term of the last applied entry.
    pub(crate) last_applied: (u64, u64),
    pub(crate) image: Image,
    pub(crate) members: Members,
    /// The metadata version from which the current format level is visible.
    pub(crate) formats_since: Offset,
    /// The size of the latest snapshot, in bytes.
    pub(crate) snapshot_bytes: usize,
    /// The size of the entries that were applied since that snapshot, in bytes.
    pub(crate) bytes_since_snapshot: usize,
    /// Recent batches as sent to brokers, each with its starting metadata version.
    history: VecDeque<(Offset, Bytes)>,
    history_bytes: usize,
}

/// A committed entry that cannot be applied to the current state. This is fatal for every node.
#[derive(Debug, thiserror::Error)]
#[error("entry {index} of the metadata cannot be applied: {reason}")]
pub(crate) struct ApplyError {
    index: u64,
    reason: String,
}

impl State {
    /// Restores the state from a snapshot.
    pub(crate) fn restore(snapshot: Snapshot) -> Result<Self, ApplyError> {
        let Snapshot { index, term, members, version, records } = snapshot;
        let image = Image::restore(version, &records)
            .map_err(|error| ApplyError { index, reason: error.to_string() })?;
        let formats_since = image.version();
        let snapshot_bytes =
            records.iter().map(|it| it.to_bytes().len() + RECORD_HEADER_BYTES).sum();
        let last_applied = (index, term);
        Ok(Self { last_applied, image, members, formats_since, snapshot_bytes, ..Self::default() })
    }

    /// Applies an entry of metadata records. An empty entry is a no-op, such as a new leader's
    /// first entry.
    pub(crate) fn apply(&mut self, entry: &Entry) -> Result<(), ApplyError> {
        if !entry.data.is_empty() {
            let invalid = |reason: &dyn std::fmt::Display| ApplyError {
                index: entry.index,
                reason: reason.to_string(),
            };
            let batch = RawBatch(&entry.data).check().map_err(|error| invalid(&error))?;
            let records = log::read_batch(&batch).map_err(|error| invalid(&error))?;
            let start = self.image.version();
            // Apply to a cheap, structurally shared copy, so that the entry takes effect
            // atomically.
            let mut image = self.image.clone();
            image.apply_all(&records).map_err(|error| invalid(&error))?;
            if image.formats() != self.image.formats() {
                self.formats_since = image.version();
            }
            self.image = image;
            self.bytes_since_snapshot += entry.data.len();
            self.push_history(start, entry);
        }
        self.last_applied = (entry.index, entry.term);
        Ok(())
    }

    fn push_history(&mut self, start: Offset, entry: &Entry) {
        let mut batch = entry.data.to_vec();
        let epoch = i32::try_from(entry.term).ok().and_then(LeaderEpoch::new);
        stamp(start, epoch.unwrap_or_default(), &mut batch);
        self.history_bytes += batch.len();
        self.history.push_back((start, Bytes::from(batch)));
        while self.history_bytes > HISTORY_BYTES_MAX
            && self.history.len() > 1
            && let Some((_, gone)) = self.history.pop_front()
        {
            self.history_bytes -= gone.len();
        }
    }

    /// Returns the batches starting with the one that contains `version`, and the version range
    /// that they cover. Returns at most `bytes_max` bytes, but at least one batch. Returns `None`
    /// if those batches are no longer retained or `version` does not exist.
    pub(crate) fn since(
        &self,
        version: Offset,
        bytes_max: usize,
    ) -> Option<(Vec<Bytes>, Offset, Offset)> {
        if version == self.image.version() {
            return Some((Vec::new(), version, version));
        }
        let after = self.history.partition_point(|(start, _)| *start <= version);
        let first = after.checked_sub(1).filter(|_| version < self.image.version())?;
        let (mut taken, mut bytes) = (Vec::new(), 0);
        for (_, batch) in self.history.iter().skip(first) {
            if !taken.is_empty() && bytes + batch.len() > bytes_max {
                break;
            }
            bytes += batch.len();
            taken.push(batch.clone());
        }
        let next = self.history.get(first + taken.len());
        let end = next.map_or(self.image.version(), |(start, _)| *start);
        Some((taken, self.history[first].0, end))
    }
}

/// Encodes metadata records as the data of a Raft entry.
pub(crate) fn encode_records(records: &[Record], now_ms: i64) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    log::write_batch(records, now_ms, &mut bytes).map_err(std::io::Error::other)?;
    Ok(bytes)
}
