//! The share coordinator: stores share-partition state in the internal topic `__share_group_state`.
//!
//! As in Kafka, the hash of group, topic and partition selects the partition of that topic. The
//! leader of the consumed partition reads the state when it opens the share-partition
//! ([`super::persister`]) and then writes every change. Each record is a full snapshot that
//! replaces the previous one, so compaction is the only cleanup needed.
//!
//! Each state stores the highest leader epoch that has read it, which fences writes from previous
//! leaders.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use protocol::kafka::group_log::GroupValue;
use protocol::kafka::share_state_log::{ShareKey, ShareSnapshotValue};
use protocol::wire::EncodeError;
use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};
use runtime::sync::{OneshotReceiver, OneshotSender, oneshot};

use super::epochs::EpochStart;
use super::window::ShareSnapshot;
use crate::coordinators::engine::writer::{self, Records};
use crate::coordinators::engine::{self, CoordinatorPartitions, Now, StateMachine, StoredRecord};
use crate::shard::Shard;
use crate::shard::metrics::Count;

/// The internal topic that stores share-partition state.
pub(crate) const TOPIC: &str = "__share_group_state";

/// How often the share coordinator removes in-memory entries that have no snapshot.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(300);

/// Identifies a share-partition: a group and a partition that it consumes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SharePartitionKey {
    pub(crate) group: Arc<str>,
    pub(crate) partition: TopicPartition,
}

impl SharePartitionKey {
    fn record(&self) -> ShareKey<'_> {
        let TopicPartition { topic, index } = self.partition;
        ShareKey { group: &self.group, topic, partition: index.get() }
    }
}

impl SharePartitionKey {
    /// Returns the string whose hash selects the `__share_group_state` partition.
    pub(crate) fn coordinator_key(&self) -> String {
        self.record().coordinator_key()
    }
}

struct RecordKey<'a>(ShareKey<'a>);

impl writer::Key for RecordKey<'_> {
    fn encode(&self, into: &mut Vec<u8>) -> Result<(), EncodeError> {
        self.0.encode(into)
    }
}

/// The stored state of a share-partition, with the epochs that fence writes.
#[derive(Debug, Clone, Default)]
pub(crate) struct StoredShareState {
    /// The last committed snapshot; `None` if a leader has read the state but not written it yet.
    snapshot: Option<ShareSnapshot>,
    /// The state epoch. Each read by a leader, reset and deletion replaces it with a random one, so
    /// that no earlier reader can write, even after the state was deleted or reloaded.
    epoch: i32,
    /// The highest leader epoch that has read the state.
    leader_epoch: i32,
    /// See [`StateWrite::epoch_history`].
    epoch_history: Vec<EpochStart>,
    snapshot_epoch: i32,
    created_ms: i64,
    /// The number of uncommitted writes. While it is not zero, `snapshot` may be stale.
    pending_writes: u32,
    /// Whether a leader has read the state since the last write. Only its first write may make
    /// finished records deliverable again, which it must if the partition's log has lost records.
    was_read: bool,
}

/// The result of reading a share-partition's state.
#[derive(Debug, Clone, Default)]
pub(crate) struct ShareState {
    /// `None` if the group has never consumed the partition.
    pub(crate) snapshot: Option<ShareSnapshot>,
    /// The state epoch for the reader's writes.
    pub(crate) epoch: i32,
    /// See [`StateWrite::epoch_history`].
    pub(crate) epoch_history: Vec<EpochStart>,
}

/// A request to replace a share-partition's state.
#[derive(Debug, Clone)]
pub(crate) struct StateWrite {
    /// The writer's leader epoch, or -1 for an administrator.
    pub(crate) leader_epoch: i32,
    /// The state epoch that the writer's read returned.
    pub(crate) state_epoch: i32,
    pub(crate) snapshot: ShareSnapshot,
    /// The latest leader epochs of the log that the snapshot describes. See [`super::epochs`].
    pub(crate) epoch_history: Vec<EpochStart>,
}

impl StoredShareState {
    fn to_state(&self) -> ShareState {
        let (snapshot, epoch_history) = (self.snapshot.clone(), self.epoch_history.clone());
        ShareState { snapshot, epoch: self.epoch, epoch_history }
    }

    fn replace_epoch(&mut self, shard: &Shard) {
        self.epoch = i32::try_from(shard.world.random() % (1 << 30)).unwrap_or(0) + 1;
    }

    /// Whether `leader_epoch` is stale. An offset reset is stored with leader epoch -1, and records
    /// the partition's actual leader epoch in `epoch_history`, so both fields are checked.
    fn fences(&self, leader_epoch: i32) -> bool {
        leader_epoch < self.leader_epoch
            || self.epoch_history.last().is_some_and(|it| leader_epoch < it.leader_epoch)
    }

    /// Checks a partition leader's write. The epochs do not order the writes of one leader, and a
    /// request that has timed out can arrive after later ones.
    fn check_write(
        &self,
        (leader_epoch, epoch): (i32, i32),
        snapshot: &ShareSnapshot,
    ) -> Result<(), ErrorCode> {
        if leader_epoch < self.leader_epoch {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        // The state epoch from a read is persisted only by the next write. If the share coordinator
        // reloads before that, the epochs differ and the partition leader must read again.
        if epoch != self.epoch {
            return Err(ErrorCode::FencedStateEpoch);
        }
        if self.pending_writes > 0 {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        if !self.was_read && self.snapshot.as_ref().is_some_and(|it| snapshot.is_behind(it)) {
            return Err(ErrorCode::FencedStateEpoch);
        }
        Ok(())
    }
}

/// Notifies a waiting request of the outcome of a write.
type WriteNotifier = OneshotSender<Result<(), ErrorCode>>;

/// The action to perform once a write has been committed or has failed.
pub(crate) enum Completion {
    /// Store this snapshot.
    Snapshot(SharePartitionKey, StateWrite, WriteNotifier),
    /// Remove the state.
    Deleted(SharePartitionKey, Option<WriteNotifier>),
}

/// The share-partition states stored in one partition of [`TOPIC`].
#[derive(Default)]
pub(crate) struct ShareStateMachine {
    states: RefCell<BTreeMap<SharePartitionKey, StoredShareState>>,
}

/// A partition of [`TOPIC`] that this shard leads, with its states.
pub(crate) type ShareCoordinatorPartition = engine::CoordinatorPartition<ShareStateMachine>;

impl StateMachine for ShareStateMachine {
    const TOPIC: &'static str = TOPIC;
    type Completion = Completion;
    /// The share coordinator has no timers.
    type Key = ();

    fn led_partitions(shard: &Shard) -> &CoordinatorPartitions<Self> {
        &shard.shares.contexts
    }

    fn clear(&self) {
        self.states.borrow_mut().clear();
    }

    fn replay(&self, StoredRecord { key, value, .. }: StoredRecord<'_>, _now: Now) {
        let read = ShareKey::decode(key)
            .and_then(|key| Ok(key.zip(Some(value.map(ShareSnapshotValue::read).transpose()?))));
        let (key, value) = match read {
            Ok(Some(read)) => read,
            Ok(None) => return,
            Err(error) => {
                return tracing::error!(%error, "failed to decode share-partition state record; record skipped");
            }
        };
        let Some(index) = PartitionIndex::new(key.partition) else { return };
        let partition = TopicPartition { topic: key.topic, index };
        let key = SharePartitionKey { group: Arc::from(key.group), partition };
        let mut states = self.states.borrow_mut();
        let Some(value) = value else {
            states.remove(&key);
            return;
        };
        let state = StoredShareState {
            snapshot: Some(ShareSnapshot {
                start: value.start_offset,
                batches: value.state_batches,
            }),
            epoch: value.state_epoch,
            leader_epoch: value.leader_epoch,
            epoch_history: value.epoch_history,
            snapshot_epoch: value.snapshot_epoch,
            created_ms: value.create_timestamp,
            pending_writes: 0,
            was_read: false,
        };
        states.insert(key, state);
    }

    /// Deletes the states of topics that were deleted while this partition had no leader.
    fn on_loaded(context: &ShareCoordinatorPartition, shard: &Shard, _now: Now) {
        let image = shard.view.image();
        context.delete_where(shard, |topic| image.topic(topic).is_none());
    }

    fn complete_write(
        context: &ShareCoordinatorPartition,
        shard: &Shard,
        completion: Completion,
        outcome: Result<(), ErrorCode>,
    ) {
        let mut states = context.machine.states.borrow_mut();
        let (Completion::Snapshot(key, ..) | Completion::Deleted(key, _)) = &completion;
        if let Some(state) = states.get_mut(key) {
            state.pending_writes = state.pending_writes.saturating_sub(1);
            let is_from_leader =
                matches!(&completion, Completion::Snapshot(_, it, _) if it.leader_epoch >= 0);
            let discarded = state.snapshot.as_ref().filter(|_| outcome.is_ok() && !is_from_leader);
            if let Ok(count @ 1..) = u64::try_from(discarded.map_or(0, ShareSnapshot::archiving)) {
                tracing::warn!(group = key.group.to_string(), partition = %key.partition, count,
                    "share state with pending dead letters was reset or deleted");
                shard.metrics.add(Count::ShareDeadLettersFailed, count);
            }
        }
        let done = match completion {
            Completion::Snapshot(key, StateWrite { snapshot, epoch_history, .. }, done) => {
                if outcome.is_ok() {
                    let state = states.entry(key).or_default();
                    (state.snapshot, state.epoch_history) = (Some(snapshot), epoch_history);
                }
                Some(done)
            }
            Completion::Deleted(key, done) => {
                if outcome.is_ok() {
                    states.remove(&key);
                }
                done
            }
        };
        // Sending fails only if the request was cancelled.
        let _sent = done.map(|done| done.send(outcome));
    }

    fn on_timer(_context: &Rc<ShareCoordinatorPartition>, _shard: &Rc<Shard>, _key: &()) {}

    /// Removes entries without a snapshot, such as those that a fetch for a deleted group creates.
    /// A partition leader that was still loading one gets `FencedStateEpoch` and loads it again.
    async fn run_maintenance(context: &Rc<ShareCoordinatorPartition>, shard: &Rc<Shard>) {
        while !context.is_closed()
            && shard.world.timeout(CLEANUP_INTERVAL, shard.world.stopping()).await.is_err()
        {
            let mut states = context.machine.states.borrow_mut();
            states.retain(|_, it| it.snapshot.is_some() || it.pending_writes > 0);
        }
    }

    fn close(&self) {}
}

impl ShareCoordinatorPartition {
    /// Returns the stored state. A read by a partition leader fences all earlier readers; a
    /// `leader_epoch` of -1 reads without fencing.
    ///
    /// # Errors
    /// `FencedLeaderEpoch` if there is a newer leader, or `CoordinatorLoadInProgress` while a write
    /// is pending that the reader would overwrite.
    pub(crate) fn read(
        &self,
        shard: &Shard,
        key: &SharePartitionKey,
        leader_epoch: i32,
    ) -> Result<ShareState, ErrorCode> {
        let mut states = self.machine.states.borrow_mut();
        if leader_epoch < 0 {
            return Ok(states.get(key).map(StoredShareState::to_state).unwrap_or_default());
        }
        let state = states.entry(key.clone()).or_default();
        if state.fences(leader_epoch) {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        state.leader_epoch = leader_epoch;
        if state.pending_writes > 0 {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        state.was_read = true;
        state.replace_epoch(shard);
        Ok(state.to_state())
    }

    /// Checks that no partition leader has read the state since an administrator did.
    ///
    /// # Errors
    /// `FencedStateEpoch` if its state epoch, which is 0 without a state, is not `expected`.
    pub(crate) fn check_state_epoch(
        &self,
        key: &SharePartitionKey,
        expected: i32,
    ) -> Result<(), ErrorCode> {
        let epoch = self.machine.states.borrow().get(key).map_or(0, |it| it.epoch);
        if epoch == expected { Ok(()) } else { Err(ErrorCode::FencedStateEpoch) }
    }

    /// Writes a snapshot. A `leader_epoch` of -1 marks an administrative write, which replaces
    /// the state epoch.
    ///
    /// # Errors
    /// `FencedLeaderEpoch` if there is a newer leader, or `FencedStateEpoch` if an administrator
    /// has reset or deleted the state, or the leader must read the state again.
    /// `CoordinatorLoadInProgress` while another write is pending.
    pub(crate) fn write_snapshot(
        &self,
        shard: &Shard,
        key: SharePartitionKey,
        write: StateWrite,
    ) -> Result<OneshotReceiver<Result<(), ErrorCode>>, ErrorCode> {
        let (leader_epoch, snapshot) = (write.leader_epoch, &write.snapshot);
        let now_ms = shard.world.wall_ms();
        let mut records = Records::default();
        {
            let mut states = self.machine.states.borrow_mut();
            if leader_epoch >= 0 && !states.contains_key(&key) {
                // The state was deleted after the leader read it.
                return Err(ErrorCode::FencedStateEpoch);
            }
            let state = states.entry(key.clone()).or_default();
            if leader_epoch < 0 {
                state.replace_epoch(shard);
            } else {
                state.check_write((leader_epoch, write.state_epoch), snapshot)?;
            }
            if state.created_ms == 0 {
                state.created_ms = now_ms;
            }
            state.snapshot_epoch = state.snapshot_epoch.wrapping_add(1).max(0);
            let value = ShareSnapshotValue {
                snapshot_epoch: state.snapshot_epoch,
                state_epoch: state.epoch,
                leader_epoch,
                start_offset: snapshot.start,
                create_timestamp: state.created_ms,
                write_timestamp: now_ms,
                state_batches: snapshot.batches.clone(),
                delivery_complete_count: i32::try_from(snapshot.finished()).unwrap_or(i32::MAX),
                epoch_history: write.epoch_history.clone(),
            };
            let put = |into: &mut Vec<u8>| value.write(into);
            let added = records.add(&RecordKey(key.record()), Some(put));
            added.map_err(|_too_long| ErrorCode::InvalidRequest)?;
            state.pending_writes += 1;
            state.was_read = false;
        }
        let (done, response) = oneshot();
        self.write(shard, records, Completion::Snapshot(key, write, done));
        Ok(response)
    }

    /// Deletes a state by writing a tombstone.
    pub(crate) fn delete(
        &self,
        shard: &Shard,
        key: SharePartitionKey,
        done: Option<WriteNotifier>,
    ) {
        let mut records = Records::default();
        match records.tombstone(&RecordKey(key.record())) {
            Ok(()) => {
                if let Some(state) = self.machine.states.borrow_mut().get_mut(&key) {
                    state.replace_epoch(shard);
                    state.pending_writes += 1;
                }
                self.write(shard, records, Completion::Deleted(key, done));
            }
            // A key that cannot be encoded was never written.
            Err(_too_long) => {
                let _sent = done.map(|done| done.send(Ok(())));
            }
        }
    }

    /// Deletes every share group's stored state for the topics for which `is_deleted` is true.
    pub(crate) fn delete_where(&self, shard: &Shard, is_deleted: impl Fn(TopicId) -> bool) {
        let states = self.machine.states.borrow();
        let gone: Vec<SharePartitionKey> =
            states.keys().filter(|key| is_deleted(key.partition.topic)).cloned().collect();
        drop(states);
        gone.into_iter().for_each(|key| self.delete(shard, key, None));
    }

    /// Returns the number of stored states.
    pub(crate) fn len(&self) -> usize {
        self.machine.states.borrow().len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reset_fences_the_leaders_before_it() {
        let epoch_history = vec![EpochStart { leader_epoch: 5, start_offset: 30 }];
        let reset = StoredShareState { leader_epoch: -1, epoch_history, ..Default::default() };
        assert_eq!([4, 5, 6].map(|epoch| reset.fences(epoch)), [true, false, false]);
    }

    #[test]
    fn late_write_of_the_same_leader_cannot_undo_acknowledgements() {
        let at = |start| ShareSnapshot { start, batches: Vec::new() };
        let stored = StoredShareState { snapshot: Some(at(16)), ..StoredShareState::default() };
        assert_eq!(stored.check_write((0, 0), &at(14)), Err(ErrorCode::FencedStateEpoch));
        assert_eq!(stored.check_write((0, 0), &at(16)), Ok(()));
        let writing = StoredShareState { pending_writes: 1, ..stored.clone() };
        assert_eq!(writing.check_write((0, 0), &at(16)), Err(ErrorCode::CoordinatorLoadInProgress));
        let read = StoredShareState { was_read: true, ..stored };
        assert_eq!(read.check_write((0, 0), &at(14)), Ok(()));
    }
}
