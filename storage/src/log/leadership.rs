//! A log's leader epochs and high watermark.

use protocol::epoch::LeaderEpoch;
use protocol::offset::Offset;

use crate::error::StoreError;
use crate::journal::entry::Entry;
use crate::log::{Log, offset};
use crate::store::{StoreInner, Ticket};

impl Log {
    /// The latest leader epoch recorded in this log, if any.
    pub fn leader_epoch(&self) -> Option<LeaderEpoch> {
        LeaderEpoch::new(self.0.state.borrow().epoch)
    }

    /// The oldest leader epoch at or after the log start offset, if any has begun.
    pub fn first_epoch(&self) -> Option<LeaderEpoch> {
        LeaderEpoch::new(self.0.state.borrow().epochs.pairs().first()?.0)
    }

    /// The latest `count` leader epochs with their start offsets, oldest first.
    pub fn latest_epochs(&self, count: usize) -> Vec<(i32, i64)> {
        let state = self.0.state.borrow();
        let pairs = state.epochs.pairs();
        pairs[pairs.len().saturating_sub(count)..].to_vec()
    }

    /// The leader epoch of the last record; `None` if there is no record.
    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        let state = self.0.state.borrow();
        LeaderEpoch::new(state.epochs.last_written(state.end)?)
    }

    /// The last recorded high watermark. After a restart it may lag behind the true value, but
    /// never exceeds it.
    pub fn high_watermark(&self) -> Offset {
        offset(self.0.state.borrow().high_watermark)
    }

    /// Records the high watermark of a replicated log. Call this method before any other operation
    /// on such a log. Records above the high watermark may still be truncated, so compaction and
    /// retention leave them alone. [`crate::Store::tick`] and a shutdown persist the value.
    pub fn update_high_watermark(&self, to: Offset) {
        let mut state = self.0.state.borrow_mut();
        state.high_watermark = state.high_watermark.max(to.get()).min(state.end);
        self.0.committed.set(Some(state.high_watermark));
        self.notify_watchers();
    }

    /// Queues a journal entry if the high watermark has changed since the last one. Below the
    /// minimum ISR, a restarted leader cannot advance it again, and serves only what is below it.
    pub(crate) fn save_high_watermark(&self, store: &StoreInner) {
        let to = self.high_watermark().min(self.durable_offset()).get();
        if self.is_replicated()
            && store.has_capacity()
            && self.0.saved_high_watermark.replace(to) != to
        {
            store.queue_entry(self, &Entry::HighWatermark { log: self.0.id, to });
        }
    }

    /// Declares that the log has no other replica, so that every durable record is committed. This
    /// holds until the next [`Self::update_high_watermark`].
    pub fn set_unreplicated(&self) {
        self.0.committed.set(None);
    }

    pub(crate) fn is_replicated(&self) -> bool {
        self.0.committed.get().is_some()
    }

    /// The log's largest epoch at or below `epoch`, and its end offset (OffsetForLeaderEpoch,
    /// KIP-101). `None` if `epoch` is above all known epochs.
    pub fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let state = self.0.state.borrow();
        let (floor, end) = state.epochs.end_of(epoch.get(), state.end)?;
        Some((LeaderEpoch::new(floor)?, offset(end)))
    }

    /// Starts a leader epoch at the log end offset (KIP-101). Does nothing if `epoch` is older
    /// than [`Self::leader_epoch`] or is in the epoch cache.
    ///
    /// # Errors
    /// Fails if the store is fenced or the log was deleted.
    pub fn start_epoch(&self, epoch: LeaderEpoch) -> Result<Ticket, StoreError> {
        let store = self.store()?;
        // After an unclean election of an incomplete copy, new records get offsets below the
        // bounds.
        let bounds = self.compaction_bounds().capped_at(self.log_end_offset().get());
        self.set_compaction_bounds(bounds)?;
        let start = {
            let mut state = self.0.state.borrow_mut();
            if epoch.get() < state.epoch || state.epochs.latest() >= Some(epoch.get()) {
                return Ok(self.last_ticket());
            }
            state.epoch = epoch.get();
            let end = state.end;
            state.epochs.assign(epoch.get(), end);
            end
        };
        let entry = Entry::EpochStart { log: self.0.id, epoch: epoch.get(), start };
        Ok(store.queue_entry(self, &entry))
    }

    /// The upper bound for compaction: records below this offset cannot be truncated, and their
    /// transactions have ended.
    pub(crate) fn decided_offset(&self) -> i64 {
        let settled = self.settled_offset();
        let undecided = self.with_state(|state| state.transactions.first_undecided(settled));
        undecided.map_or(settled, |first| first.min(settled))
    }

    /// The upper bound for retention: records below this offset are durable and committed, so they
    /// cannot be truncated.
    pub(crate) fn settled_offset(&self) -> i64 {
        self.0.durable.get().min(self.0.committed.get().unwrap_or(i64::MAX))
    }
}
