//! Lookups in a partition's log, by timestamp and by leader epoch.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use metadata::remote::Entry;
use protocol::{ErrorCode, LeaderEpoch, Offset};
use runtime::sync::Notify;
use runtime::{Nanos, TaskClass};
use storage::ReadError;

use super::Partition;
use crate::partitions::read::visible::read_code;
use crate::partitions::read::{PartitionFetch, PartitionFetchResult, Tier};
use crate::partitions::tiered;
use crate::shard::Shard;

/// The number of results in [`RemoteEpochs`] at which the finished ones are dropped.
const REMOTE_EPOCHS_MAX: usize = 256;

type EpochEnd = Result<Option<(LeaderEpoch, Offset)>, ErrorCode>;
type Lookup = (EpochEnd, Option<Offset>);

/// The lookups of [`Partition::cached_epoch_end`].
#[derive(Default)]
pub(super) struct RemoteEpochs {
    /// `None` while the lookup runs. A result that was asked for while the local log had no records
    /// holds only at the given log end offset, because a mirror may continue its last epoch.
    results: RefCell<BTreeMap<LeaderEpoch, Option<Lookup>>>,
    finished: Notify,
}

impl Partition {
    /// Returns the offset and timestamp of the first record with a timestamp at or after
    /// `timestamp`.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub(crate) async fn offset_for_time(
        &self,
        shard: &Shard,
        timestamp: i64,
    ) -> Result<Option<(Offset, i64)>, ErrorCode> {
        loop {
            let local_start = self.log.log_start_offset();
            if let Some(found) = tiered::offset_for_time(shard, &self.log, timestamp).await? {
                return Ok(Some(found));
            }
            let found = self.log.offset_for_time(timestamp).await;
            let is_tiered = self.config().tiering.is_some();
            // Records that left the disk during the search may have been missed in both tiers.
            if is_tiered && self.log.log_start_offset() != local_start {
                continue;
            }
            let found = found.map_err(|error: ReadError| read_code(&error))?;
            let is_at_start =
                found.map_or(self.log.log_end_offset(), |it| it.offset) <= local_start;
            if is_at_start && tiered::has_unsearched_gap(shard, &self.log) {
                return Err(ErrorCode::KafkaStorageError);
            }
            let start = Offset::new(tiered::log_start(shard, &self.log)).filter(|_| is_tiered);
            return Ok(found.map(|it| (it.offset.max(start.unwrap_or_default()), it.timestamp)));
        }
    }

    /// Returns the offset and timestamp of the first record with the largest timestamp.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub(crate) async fn max_timestamp(
        &self,
        shard: &Shard,
    ) -> Result<Option<(Offset, i64)>, ErrorCode> {
        let remote = tiered::remote_log(shard, self.id).unwrap_or_default();
        let remote = remote.entries_from(0).map(Entry::max_timestamp).filter(|it| *it >= 0).max();
        let local = self.log.max_timestamp().map(|(timestamp, _batch)| timestamp);
        let Some(largest) = remote.max(local) else { return Ok(None) };
        let mut found = self.offset_for_time(shard, largest).await?;
        // A segment's largest timestamp may belong to a deleted record. Then search below it.
        let mut candidates = 0..if found.is_some() { 0 } else { largest };
        while !candidates.is_empty() {
            let middle = candidates.start.midpoint(candidates.end - 1);
            match self.offset_for_time(shard, middle).await? {
                Some((offset, timestamp)) => {
                    found = Some((offset, timestamp));
                    candidates.start = timestamp.max(middle).saturating_add(1);
                }
                None => candidates.end = middle,
            }
        }
        Ok(found)
    }

    /// Returns the largest leader epoch in the log that is at most `epoch`, and its end offset.
    /// Returns `None` for a future epoch or one older than the log's epoch history.
    pub(crate) fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        if epoch > self.epoch() {
            return None;
        }
        if epoch == self.epoch() && self.mirror().is_none() {
            return Some((epoch, self.log.log_end_offset()));
        }
        // The log of a mirror does not end with the leader's own epoch.
        let last = || self.mirror().and(self.log.last_epoch().or(self.log.first_epoch()));
        self.log.epoch_end(epoch).or_else(|| Some((last()?, self.log.log_end_offset())))
    }

    /// Whether no newer leader can have reported a later end of `epoch` than `found`, the result of
    /// [`Self::epoch_end`], before `time`. May wait for the controller or the followers.
    ///
    /// Besides later epochs, a newer leader may have records of earlier ones that this leader never
    /// got. That is ruled out if a committed record follows the epoch, or if every possible
    /// successor has truncated its log to match this one. In a mirror, even such a successor goes
    /// on copying batches of the source's epoch, so it must still have been a follower at `time`.
    pub(crate) async fn confirm_epoch_end(
        &self,
        shard: &Shard,
        epoch: i32,
        found: Option<(LeaderEpoch, Offset)>,
        time: Nanos,
    ) -> bool {
        let own = self.epoch().get();
        let is_followed = found.is_some_and(|(_, end)| end.get() < self.high_watermark());
        let has_all_records = epoch == own || epoch < own && self.do_successors_match();
        epoch <= own && is_followed
            || has_all_records && self.mirror().is_none()
            || self.was_leader_at(shard, time).await
            || has_all_records && self.did_successors_follow_at(shard, time).await
    }

    /// Like [`Self::epoch_end`], to which an epoch that only the remote tier holds seems to end at
    /// the local start offset.
    ///
    /// # Errors
    /// Fails if an object cannot be read.
    pub(crate) async fn epoch_end_in_any_tier(
        &self,
        shard: &Shard,
        epoch: LeaderEpoch,
    ) -> EpochEnd {
        if Some(epoch) < self.log.first_epoch()
            && let Some(found) = tiered::epoch_end(shard, &self.log, epoch).await?
        {
            return Ok(Some(found));
        }
        Ok(self.epoch_end(epoch))
    }

    /// Like [`Self::epoch_end_in_any_tier`], but a search of the remote tier continues if the
    /// caller times out, and later calls get its result. That offset may be deleted by then.
    ///
    /// # Errors
    /// Fails if an object cannot be read. The next call searches again.
    pub(crate) async fn cached_epoch_end(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        epoch: LeaderEpoch,
    ) -> EpochEnd {
        loop {
            let finished = self.remote_epochs.finished.notified();
            if let Some(result) = self.try_epoch_end(shard, epoch) {
                return result;
            }
            finished.await;
        }
    }

    /// Like [`Self::cached_epoch_end`], but returns `None` while the remote tier is searched.
    fn try_epoch_end(self: &Rc<Self>, shard: &Rc<Shard>, epoch: LeaderEpoch) -> Option<EpochEnd> {
        if Some(epoch) >= self.log.first_epoch() || shard.view.image().remote_log(self.id).is_none()
        {
            return Some(Ok(self.epoch_end(epoch)));
        }
        let results = &self.remote_epochs.results;
        let end = self.log.log_end_offset();
        let known = results.borrow().get(&epoch).copied();
        let known = known.filter(|it| it.and_then(|it| it.1).is_none_or(|it| it == end));
        match known {
            None => self.start_epoch_lookup(shard, epoch),
            Some(Some((Err(_), _))) => drop(results.borrow_mut().remove(&epoch)),
            Some(_) => {}
        }
        known.flatten().map(|it| it.0)
    }

    /// See [`crate::partitions::read::visible::VisibleLog::check_divergence`]. The result is
    /// loading while the remote tier is searched.
    #[cold]
    pub(crate) fn check_divergence(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        fetch: &PartitionFetch,
    ) -> Option<PartitionFetchResult> {
        let visible = self.visible(fetch.committed);
        match self.try_epoch_end(shard, LeaderEpoch::new(fetch.last_fetched_epoch)?) {
            Some(Ok(found)) => visible.check_divergence(shard, fetch, |_| found),
            Some(Err(_)) => Some(PartitionFetchResult::error(ErrorCode::KafkaStorageError)),
            None => Some(PartitionFetchResult { tier: Tier::Loading, ..visible.offsets(shard, 0) }),
        }
    }

    /// Waits until a running search for an epoch ends. Returns false at once if none is running.
    pub(crate) async fn until_epoch_lookup_ends(&self) -> bool {
        let is_running = self.remote_epochs.results.borrow().values().any(Option::is_none);
        if is_running {
            self.remote_epochs.finished.notified().await;
        }
        is_running
    }

    fn start_epoch_lookup(self: &Rc<Self>, shard: &Rc<Shard>, epoch: LeaderEpoch) {
        let mut results = self.remote_epochs.results.borrow_mut();
        if results.len() >= REMOTE_EPOCHS_MAX {
            results.retain(|_, result| result.is_none());
        }
        if results.len() >= REMOTE_EPOCHS_MAX {
            // The caller tries again when one of the running searches ends.
            return;
        }
        results.insert(epoch, None);
        drop(results);
        let valid_at = self.log.last_epoch().is_none().then(|| self.log.log_end_offset());
        let (this, task_shard) = (Rc::clone(self), Rc::clone(shard));
        shard.world.spawn(TaskClass::Serve, async move {
            let _permit = task_shard.tiering.epoch_lookups.acquire(1).await;
            let result = match this.has_resigned() {
                true => Err(ErrorCode::NotLeaderOrFollower),
                false => this.epoch_end_in_any_tier(&task_shard, epoch).await,
            };
            this.remote_epochs.results.borrow_mut().insert(epoch, Some((result, valid_at)));
            this.remote_epochs.finished.notify_all();
        });
    }
}
