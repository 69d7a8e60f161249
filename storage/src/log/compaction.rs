//! The offsets with which the replicas of a compacted log agree on the removal of tombstones and
//! transaction markers (`docs/internals/replication.md`, "Compaction").

use std::cell::Cell;

use protocol::offset::Offset;

use crate::bytes::{DecodeError, Decoder, Encode};
use crate::error::StoreError;
use crate::journal::entry::Entry;
use crate::log::{Log, offset};
use crate::store::StoreInner;

/// What compaction may have removed from a log, on this replica or on the one it was copied from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CompactionBounds {
    /// The *removal offset*: every replica has been compacted below it, so tombstones and
    /// transaction markers below it may be removed.
    pub removal: Offset,
    /// The *superseding offset*: a record may be missing because of a newer record below it.
    pub superseding: Offset,
}

impl CompactionBounds {
    /// The bounds that are implied, and not stored, for a log that is compacted below `cleaned`.
    pub(crate) fn implied_by(cleaned: i64) -> Self {
        Self { removal: offset(cleaned), superseding: offset(cleaned) }
    }

    /// Lowers both offsets to `end`, the end of a log whose later records are gone.
    pub(crate) fn capped_at(self, end: i64) -> Self {
        let end = offset(end);
        Self { removal: self.removal.min(end), superseding: self.superseding.min(end) }
    }

    pub(crate) fn encode(self, out: &mut impl Encode) {
        out.put_i64(self.removal.get());
        out.put_i64(self.superseding.get());
    }

    /// Decodes the optional last fields of a `Cleaned` entry or a partition record.
    pub(crate) fn decode(fields: &mut Decoder<'_>, cleaned: i64) -> Result<Self, DecodeError> {
        if fields.is_empty() {
            return Ok(Self::implied_by(cleaned));
        }
        Ok(Self { removal: offset(fields.i64()?), superseding: offset(fields.i64()?) })
    }
}

/// The transaction markers whose transactions had no records left after one compaction pass. They
/// are needed until every replica is compacted below `superseding`, whatever later passes remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EmptiedMarkers {
    /// The markers are below this offset.
    pub(crate) below: i64,
    /// Their delete horizon is at most this, and later passes give markers a later one.
    pub(crate) horizon_ms: i64,
    /// The superseding offset after the pass.
    pub(crate) superseding: Offset,
    /// [`Log::truncations`] during the pass.
    pub(crate) truncations: u32,
}

/// The tombstones and transaction markers that compaction removes from a log. Not persisted.
#[derive(Default)]
pub(super) struct Removals {
    /// See [`Log::removed_below`].
    below: Cell<Offset>,
    /// The number of [`RemovalGuard`]s.
    guards: Cell<usize>,
}

/// Keeps compaction from removing tombstones and transaction markers until it is dropped.
struct RemovalGuard<'a>(&'a Removals);

impl Drop for RemovalGuard<'_> {
    fn drop(&mut self) {
        self.0.guards.update(|it| it - 1);
    }
}

impl Log {
    /// The offset after the last tombstone or transaction marker that compaction has chosen to
    /// remove since the log was opened. Does not cover those that another replica had removed
    /// before this one copied its log.
    pub fn removed_below(&self) -> Offset {
        self.0.removals.below.get()
    }

    /// Keeps compaction from choosing further tombstones and transaction markers for removal until
    /// the result is dropped. A reader of the log then gets those that apply to what it has read.
    #[must_use]
    pub fn pause_removals(&self) -> impl Drop {
        self.0.removals.guards.update(|it| it + 1);
        RemovalGuard(&self.0.removals)
    }

    /// Returns whether compaction may remove a tombstone or a marker, which it may unless removals
    /// are paused. If so, raises [`Self::removed_below`] to `end`, the offset after that record.
    pub(crate) fn try_remove_below(&self, end: i64) -> bool {
        let Removals { below, guards } = &self.0.removals;
        if guards.get() == 0 {
            below.update(|it| it.max(offset(end)));
        }
        guards.get() == 0
    }

    /// The oldest set of emptied markers that other replicas may still need. Not persisted.
    pub(crate) fn emptied_markers(&self) -> &Cell<Option<EmptiedMarkers>> {
        &self.0.emptied_markers
    }

    /// Sets whether a follower has copied only a part of the compacted records. It may then hold
    /// a record whose transaction marker it has yet to copy, so no marker is removed.
    pub fn set_being_copied(&self, is_being_copied: bool) {
        self.0.is_being_copied.set(is_being_copied);
    }

    pub(crate) fn is_being_copied(&self) -> bool {
        self.0.is_being_copied.get()
    }

    /// All offsets below this have been compacted on this replica.
    pub fn cleaned_offset(&self) -> Offset {
        offset(self.0.state.borrow().cleaned)
    }

    /// What compaction may have removed from this log.
    pub fn compaction_bounds(&self) -> CompactionBounds {
        self.0.state.borrow().bounds
    }

    /// Replaces the bounds. The change is durable before any later append or compaction is.
    ///
    /// # Errors
    /// Fails if the store is fenced or the log was deleted.
    pub fn set_compaction_bounds(&self, bounds: CompactionBounds) -> Result<(), StoreError> {
        if bounds != self.compaction_bounds() {
            self.record_compaction(&*self.store()?, self.cleaned_offset().get(), bounds);
        }
        Ok(())
    }

    /// Whether the log has no record and no open transaction, which a tombstone or a marker could
    /// apply to.
    pub fn is_empty(&self) -> bool {
        let state = self.0.state.borrow();
        state.log_start == state.end && state.transactions.first_undecided(i64::MAX).is_none()
    }

    /// Records that the log is compacted below `cleaned` and has these bounds.
    pub(crate) fn record_compaction(
        &self,
        store: &StoreInner,
        cleaned: i64,
        bounds: CompactionBounds,
    ) {
        self.with_state_mut(|state| state.mark_cleaned(cleaned, bounds));
        store.queue_entry(self, &Entry::Cleaned { log: self.id(), to: cleaned, bounds });
    }
}
