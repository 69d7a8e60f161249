//! What the committed entries have led to: the cluster's metadata, the quorum's members, and the newest records for those
//! who follow.

use std::collections::VecDeque;

use bytes::Bytes;
use metadata::{Image, Record, log};
use protocol::batch::{RawBatch, stamp};
use protocol::{LeaderEpoch, Offset};

use crate::members::Members;
use crate::raft_log::Entry;
use crate::snapshot::Snapshot;

/// Bytes of records kept for followers; who is further behind gets a snapshot.
const HISTORY_BYTES_MAX: usize = 16 << 20;

/// The state after one entry.
#[derive(Default)]
pub(crate) struct State {
    /// The entry, and its term.
    pub(crate) at: (u64, u64),
    pub(crate) image: Image,
    pub(crate) members: Members,
    /// Whoever has applied the records below knows the level of the cluster's formats.
    pub(crate) formats_since: Offset,
    /// Batches as followers get them, each with the version at which it begins.
    history: VecDeque<(Offset, Bytes)>,
    history_bytes: usize,
}

/// An entry that cannot follow what was decided before. No member can go on from it.
#[derive(Debug, thiserror::Error)]
#[error("entry {index} of the metadata cannot be applied: {reason}")]
pub(crate) struct Unfit {
    index: u64,
    reason: String,
}

impl State {
    /// The state that a snapshot holds.
    pub(crate) fn restore(snapshot: Snapshot) -> Result<Self, Unfit> {
        let Snapshot { index, term, members, version, records } = snapshot;
        let image = Image::restore(version, &records)
            .map_err(|error| Unfit { index, reason: error.to_string() })?;
        let formats_since = image.version();
        Ok(Self { at: (index, term), image, members, formats_since, ..Self::default() })
    }

    /// Takes in a decision. One without records is what a new leader begins with.
    pub(crate) fn decide(&mut self, entry: &Entry) -> Result<(), Unfit> {
        if !entry.data.is_empty() {
            let unfit = |reason: &dyn std::fmt::Display| Unfit {
                index: entry.index,
                reason: reason.to_string(),
            };
            let batch = RawBatch(&entry.data).check().map_err(|error| unfit(&error))?;
            let records = log::read_batch(&batch).map_err(|error| unfit(&error))?;
            let start = self.image.version();
            // On a copy, which shares everything: a decision counts whole or not at all.
            let mut image = self.image.clone();
            image.apply_all(&records).map_err(|error| unfit(&error))?;
            if image.formats() != self.image.formats() {
                self.formats_since = image.version();
            }
            self.image = image;
            self.remember(start, entry);
        }
        self.at = (entry.index, entry.term);
        Ok(())
    }

    fn remember(&mut self, start: Offset, entry: &Entry) {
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

    /// The batches from the one that holds `version` on, at most `bytes_max` bytes but at least one, and the versions
    /// where they begin and end. `None` if they are gone, or `version` is none that there ever was.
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

/// The bytes of a decision, as its entry holds them.
pub(crate) fn decision(records: &[Record], now_ms: i64) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    log::write_batch(records, now_ms, &mut bytes).map_err(std::io::Error::other)?;
    Ok(bytes)
}
