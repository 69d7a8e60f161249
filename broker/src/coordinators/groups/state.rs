//! The groups of one `__consumer_offsets` partition that this shard leads.
//!
//! The groups' state machines return actions, and this module performs them: it sends responses to
//! waiting clients, writes records to the partition, and reports the outcome of each write back to
//! the state machine.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Weak;
use std::time::Duration;

use protocol::ErrorCode;
use protocol::kafka::group_log::GroupKey;
use runtime::sync::{Notify, OneshotReceiver, OneshotSender, oneshot};
use runtime::{Map, Nanos};
use storage::TransactionEnd;

use super::classic::{self, ClassicGroup, JoinResult, SyncResult, WaiterId};
use super::consumer::{self, ConsumerGroup, ConsumerHeartbeatResult, Reply};
pub(crate) use super::kind::GroupKind;
use super::offsets::{NamedPartition, OffsetAndMetadata, Offsets};
use super::rebalances::RebalanceLog;
use super::settings::Settings;
use super::share::ShareGroup;
use super::streams::{self, StreamsGroup};
use super::{expire, load, migration, share_members};
use crate::coordinators::engine::timers::Timer;
use crate::coordinators::engine::writer::Records;
use crate::coordinators::engine::writer::WriteKind as Author;
use crate::coordinators::engine::{self, CoordinatorPartitions, Now, StateMachine, StoredRecord};
use crate::shard::Shard;
use crate::shard::limits::{self, Limit};
use crate::shard::quota::{self, Quota};

/// Notifies a waiting request of the outcome of a write.
pub(crate) type WriteNotifier = OneshotSender<Result<(), ErrorCode>>;

/// A topic, a partition index, and the new committed offset (`None` deletes the offset).
pub(crate) type OffsetChange = (Rc<str>, i32, Option<OffsetAndMetadata>);

/// The action to perform once a write has been committed or has failed.
pub(crate) enum Completion {
    /// Apply the commit that has this sequence number in its group.
    Commit { group: Rc<str>, sequence: u64, changes: Vec<OffsetChange>, done: WriteNotifier },
    /// Apply these deletions of offsets.
    Offsets { group: Rc<str>, changes: Vec<OffsetChange>, done: Option<WriteNotifier> },
    /// Store these offsets as pending until the producer's transaction commits.
    Pending {
        group: Rc<str>,
        producer: i64,
        changes: Vec<(NamedPartition, OffsetAndMetadata)>,
        done: WriteNotifier,
    },
    /// Apply a transaction marker to the producer's pending offsets.
    Ended { producer: i64, committed: bool, done: WriteNotifier },
    /// Report the outcome to the group's state machine.
    Written { group: Rc<str>, write: u64 },
    /// Remove the group and these offsets.
    Removed { group: Rc<str>, partitions: Vec<NamedPartition>, done: Option<WriteNotifier> },
}

/// A group's committed offsets and membership.
pub(crate) struct Group {
    pub(crate) offsets: Offsets,
    pub(crate) kind: GroupKind,
    /// The log has a metadata record for the group, so deleting the group requires a tombstone.
    pub(crate) recorded: bool,
    /// The timer for the group's next deadline.
    timer: Timer,
    /// The group's offset commit rate quota, created at the first commit.
    pub(crate) commit_quota: Option<Quota>,
    pub(super) rebalances: RebalanceLog,
    /// Held by a [`super::ShareGroupLock`], or while a group of another type is deleted in steps.
    pub(super) lock: Weak<()>,
    pub(super) size: super::memory::GroupSize,
}

impl Group {
    /// Creates an empty classic group with no offsets.
    pub(crate) fn new(config: &Rc<classic::ClassicGroupConfig>, now: Now) -> Self {
        Self {
            offsets: Offsets::default(),
            kind: GroupKind::Classic(Box::new(ClassicGroup::new(Rc::clone(config), now))),
            recorded: false,
            timer: Timer::NONE,
            commit_quota: None,
            rebalances: RebalanceLog::default(),
            lock: Weak::new(),
            size: super::memory::GroupSize::default(),
        }
    }

    /// Charges one offset commit to the group's quota. Returns how long the response must be
    /// delayed.
    pub(crate) fn throttle_commit(&mut self, per_second: u32, now: Nanos) -> Duration {
        self.commit_quota
            .get_or_insert_with(|| Quota::new(f64::from(per_second), quota::BURST))
            .charge(now, 1)
    }
}

/// The response channel of a pending request.
enum Responder {
    Join(OneshotSender<JoinResult>),
    Sync(OneshotSender<SyncResult>),
    Heartbeat(OneshotSender<ConsumerHeartbeatResult>),
    Streams(OneshotSender<streams::StreamsHeartbeatResult>),
}

/// The groups of one partition, and their pending requests.
pub(crate) struct GroupMetadataManager {
    pub(crate) settings: Rc<Settings>,
    pub(crate) groups: RefCell<BTreeMap<Rc<str>, Group>>,
    /// The sum of the groups' last measurements.
    pub(super) bytes: Cell<usize>,
    /// Whether topics may have been deleted since their offsets were last searched for.
    pub(super) has_deleted_topics: Cell<bool>,
    /// The names of the topics that were deleted during loading. `None` once that has finished.
    pub(super) deleted_while_loading: RefCell<Option<BTreeSet<Rc<str>>>>,
    /// Notified when `has_deleted_topics` is set.
    pub(super) topics_deleted: Notify,
    /// For each producer with an open transaction, the groups in which it has pending offsets.
    in_transaction: RefCell<BTreeMap<i64, BTreeSet<Rc<str>>>>,
    waiting: RefCell<Map<WaiterId, Responder>>,
    next_waiter: Cell<WaiterId>,
}

/// A `__consumer_offsets` partition that this shard leads, with its groups.
pub(crate) type GroupPartition = engine::CoordinatorPartition<GroupMetadataManager>;

impl GroupMetadataManager {
    pub(crate) fn new(settings: &Rc<Settings>) -> Self {
        Self {
            settings: Rc::clone(settings),
            groups: RefCell::default(),
            bytes: Cell::new(0),
            // Topics may have been deleted while no broker served this partition.
            has_deleted_topics: Cell::new(true),
            deleted_while_loading: RefCell::new(Some(BTreeSet::new())),
            topics_deleted: Notify::new(),
            in_transaction: RefCell::default(),
            waiting: RefCell::default(),
            next_waiter: Cell::new(0),
        }
    }
}

impl StateMachine for GroupMetadataManager {
    const TOPIC: &'static str = super::TOPIC;
    type Completion = Completion;
    type Key = Rc<str>;

    fn led_partitions(shard: &Shard) -> &CoordinatorPartitions<Self> {
        &shard.groups.contexts
    }

    fn clear(&self) {
        self.groups.borrow_mut().clear();
        self.in_transaction.borrow_mut().clear();
    }

    fn replay(&self, record: StoredRecord<'_>, now: Now) {
        load::apply(&mut self.groups.borrow_mut(), record, &self.settings, now);
    }

    fn replay_pending(&self, producer: i64, record: StoredRecord<'_>, now: Now) {
        let Some((group, partition, committed)) = load::read_pending(record) else { return };
        self.set_pending(producer, &group, vec![(partition, committed)], now);
    }

    fn replay_end(&self, producer: i64, committed: bool, _now: Now) {
        self.end_pending(producer, committed);
    }

    fn on_loaded(context: &GroupPartition, shard: &Shard, now: Now) {
        let mut groups = context.machine.groups.borrow_mut();
        load::finish(&mut groups, &context.machine.settings, now);
        let image = shard.view.image();
        let deleted = context.machine.deleted_while_loading.take().unwrap_or_default();
        let is_deleted = |name: &str| deleted.contains(name) || image.topic_id(name).is_none();
        for (id, group) in groups.iter_mut() {
            context.schedule_group(id, group);
            group.offsets.mark_deleted(is_deleted);
        }
    }

    fn complete_write(
        context: &GroupPartition,
        shard: &Shard,
        completion: Completion,
        outcome: Result<(), ErrorCode>,
    ) {
        context.complete_write(shard, completion, outcome);
    }

    fn on_timer(context: &Rc<GroupPartition>, shard: &Rc<Shard>, id: &Rc<str>) {
        if let Some(group) = context.machine.groups.borrow_mut().get_mut(id) {
            group.timer = Timer::NONE;
            group.rebalances.is_timer_due = true;
        }
        // Ignore the timer if the group has been deleted.
        let ticked = context.with_classic(shard, id, ClassicGroup::tick);
        let ticked = ticked.or_else(|_other| context.with_consumer(shard, id, ConsumerGroup::tick));
        let ticked = ticked.or_else(|_other| context.with_streams(shard, id, StreamsGroup::tick));
        let image = shard.view.image();
        let _gone = ticked.or_else(|_other| {
            let timeout = share_members::session_timeout(shard, id);
            context.with_share(shard, id, |share, now, out| share.tick(now, timeout, &*image, out))
        });
    }

    async fn run_maintenance(context: &Rc<GroupPartition>, shard: &Rc<Shard>) {
        expire::run(context, shard).await;
    }

    fn close(&self) {
        // Dropping the senders fails the pending requests with `NotCoordinator`.
        self.waiting.borrow_mut().clear();
    }
}

impl GroupMetadataManager {
    fn set_pending(
        &self,
        producer: i64,
        id: &Rc<str>,
        changes: Vec<(NamedPartition, OffsetAndMetadata)>,
        now: Now,
    ) {
        let mut groups = self.groups.borrow_mut();
        let new_group = || Group::new(&self.settings.classic_config, now);
        let group = groups.entry(Rc::clone(id)).or_insert_with(new_group);
        for (partition, committed) in changes {
            group.offsets.set_pending(producer, partition, committed);
        }
        let mut in_transaction = self.in_transaction.borrow_mut();
        in_transaction.entry(producer).or_default().insert(Rc::clone(id));
    }

    fn end_pending(&self, producer: i64, committed: bool) {
        let written = self.in_transaction.borrow_mut().remove(&producer);
        let mut groups = self.groups.borrow_mut();
        for id in written.iter().flatten() {
            if let Some(group) = groups.get_mut(id) {
                group.offsets.end_transaction(producer, committed);
            }
        }
    }
}

impl GroupPartition {
    /// Writes a transaction marker. If it is a commit marker, the producer's pending offsets then
    /// take effect.
    pub(crate) fn end_transaction(
        &self,
        shard: &Shard,
        end: TransactionEnd,
    ) -> OneshotReceiver<Result<(), ErrorCode>> {
        let (done, response) = oneshot();
        let completion =
            Completion::Ended { producer: end.producer.get(), committed: end.committed, done };
        self.write_as(shard, Author::Marker(end), Records::default(), completion);
        response
    }

    /// Registers a pending JoinGroup request.
    pub(crate) fn await_join(&self) -> (WaiterId, OneshotReceiver<JoinResult>) {
        let (sender, receiver) = oneshot();
        (self.add_waiter(Responder::Join(sender)), receiver)
    }

    /// Registers a pending SyncGroup request.
    pub(crate) fn await_sync(&self) -> (WaiterId, OneshotReceiver<SyncResult>) {
        let (sender, receiver) = oneshot();
        (self.add_waiter(Responder::Sync(sender)), receiver)
    }

    /// Registers a pending ConsumerGroupHeartbeat or ShareGroupHeartbeat request.
    pub(crate) fn await_heartbeat(&self) -> (WaiterId, OneshotReceiver<ConsumerHeartbeatResult>) {
        let (sender, receiver) = oneshot();
        (self.add_waiter(Responder::Heartbeat(sender)), receiver)
    }

    /// Registers a pending StreamsGroupHeartbeat request.
    pub(crate) fn await_streams(
        &self,
    ) -> (WaiterId, OneshotReceiver<streams::StreamsHeartbeatResult>) {
        let (sender, receiver) = oneshot();
        (self.add_waiter(Responder::Streams(sender)), receiver)
    }

    fn add_waiter(&self, waiting: Responder) -> WaiterId {
        let waiter = self.machine.next_waiter.get();
        self.machine.next_waiter.set(waiter + 1);
        self.machine.waiting.borrow_mut().insert(waiter, waiting);
        waiter
    }

    /// Runs `work` on a classic group and performs the resulting actions.
    ///
    /// # Errors
    /// `GroupIdNotFound` if the group does not exist or has another type.
    pub(crate) fn with_classic<T>(
        &self,
        shard: &Shard,
        id: &str,
        work: impl FnOnce(&mut ClassicGroup, Now, &mut Vec<classic::Action>) -> T,
    ) -> Result<T, ErrorCode> {
        let mut actions = Vec::new();
        let (id, output) = self.with_group(shard, id, |group| match &mut group.kind {
            GroupKind::Classic(classic) => Some(work(classic, shard.now(), &mut actions)),
            GroupKind::Consumer(_) | GroupKind::Share(_) | GroupKind::Streams(_) => None,
        })?;
        self.perform_classic_actions(shard, &id, actions);
        Ok(output)
    }

    /// Runs `work` on a consumer group (KIP-848) and performs the resulting actions.
    ///
    /// # Errors
    /// `GroupIdNotFound` if the group does not exist or has another type.
    pub(crate) fn with_consumer<T>(
        &self,
        shard: &Shard,
        id: &str,
        work: impl FnOnce(&mut ConsumerGroup, Now, &mut Vec<consumer::Action>) -> T,
    ) -> Result<T, ErrorCode> {
        let mut actions = Vec::new();
        let (id, output) = self.with_group(shard, id, |group| match &mut group.kind {
            GroupKind::Consumer(consumer) => Some(work(consumer, shard.now(), &mut actions)),
            GroupKind::Classic(_) | GroupKind::Share(_) | GroupKind::Streams(_) => None,
        })?;
        self.perform_actions(shard, &id, actions);
        migration::downgrade_if_due(shard, self, &id);
        Ok(output)
    }

    /// Runs `work` on a share group and performs the resulting actions.
    ///
    /// # Errors
    /// `GroupIdNotFound` if the group does not exist or has another type.
    pub(crate) fn with_share<T>(
        &self,
        shard: &Shard,
        id: &str,
        work: impl FnOnce(&mut ShareGroup, Now, &mut Vec<consumer::Action>) -> T,
    ) -> Result<T, ErrorCode> {
        let mut actions = Vec::new();
        let (id, output) = self.with_group(shard, id, |group| match &mut group.kind {
            GroupKind::Share(share) => Some(work(share, shard.now(), &mut actions)),
            GroupKind::Classic(_) | GroupKind::Consumer(_) | GroupKind::Streams(_) => None,
        })?;
        self.perform_actions(shard, &id, actions);
        Ok(output)
    }

    /// Runs `work` on a streams group and performs the resulting actions.
    ///
    /// # Errors
    /// `GroupIdNotFound` if the group does not exist or has another type.
    pub(crate) fn with_streams<T>(
        &self,
        shard: &Shard,
        id: &str,
        work: impl FnOnce(&mut StreamsGroup, Now, &mut Vec<consumer::Action>) -> T,
    ) -> Result<T, ErrorCode> {
        let mut actions = Vec::new();
        let (id, output) = self.with_group(shard, id, |group| match &mut group.kind {
            GroupKind::Streams(streams) => Some(work(streams, shard.now(), &mut actions)),
            GroupKind::Classic(_) | GroupKind::Consumer(_) | GroupKind::Share(_) => None,
        })?;
        self.perform_actions(shard, &id, actions);
        Ok(output)
    }

    /// Performs the actions of a consumer, share or streams group.
    fn perform_actions(&self, shard: &Shard, id: &Rc<str>, actions: Vec<consumer::Action>) {
        for action in actions {
            match action {
                consumer::Action::Respond(waiter, reply) => match (reply, self.take_waiter(waiter))
                {
                    // Sending fails only if the request was cancelled.
                    (Reply::Heartbeat(result), Some(Responder::Heartbeat(sender))) => {
                        drop(sender.send(result));
                    }
                    (Reply::Joined(result), Some(Responder::Join(sender))) => {
                        drop(sender.send(result));
                    }
                    (Reply::Synced(result), Some(Responder::Sync(sender))) => {
                        drop(sender.send(result));
                    }
                    (Reply::Streams(result), Some(Responder::Streams(sender))) => {
                        drop(sender.send(*result));
                    }
                    _ => {}
                },
                consumer::Action::Write(write, records) => {
                    self.write(shard, records, Completion::Written { group: Rc::clone(id), write });
                }
            }
        }
    }

    /// Records the size of a group against its limit.
    pub(crate) fn observe_size(&self, shard: &Shard, id: &str) {
        let Settings { classic_config: config, consumer_config, .. } = &*self.machine.settings;
        match self.machine.groups.borrow().get(id).map(|group| &group.kind) {
            Some(GroupKind::Classic(group)) => {
                limits::observe(shard, Limit::ClassicGroupSize, group.size(), config.size_max);
            }
            Some(GroupKind::Consumer(group)) => {
                limits::observe(
                    shard,
                    Limit::ConsumerGroupSize,
                    group.size(),
                    consumer_config.size_max,
                );
            }
            Some(GroupKind::Share(_) | GroupKind::Streams(_)) | None => {}
        }
    }

    /// Whether a share group with this ID exists.
    pub(crate) fn is_share(&self, id: &str) -> bool {
        let groups = self.machine.groups.borrow();
        groups.get(id).is_some_and(|group| matches!(group.kind, GroupKind::Share(_)))
    }

    /// Whether a consumer group (KIP-848) with this ID exists.
    pub(crate) fn is_consumer(&self, id: &str) -> bool {
        self.consumer_state(id, |_| ()).is_some()
    }

    /// Runs `work`, which must cause no actions, on a consumer group (KIP-848) if it exists.
    pub(super) fn consumer_state<T>(
        &self,
        id: &str,
        work: impl FnOnce(&mut ConsumerGroup) -> T,
    ) -> Option<T> {
        match &mut self.machine.groups.borrow_mut().get_mut(id)?.kind {
            GroupKind::Consumer(consumer) => Some(work(consumer)),
            GroupKind::Classic(_) | GroupKind::Share(_) | GroupKind::Streams(_) => None,
        }
    }

    fn with_group<T>(
        &self,
        shard: &Shard,
        id: &str,
        work: impl FnOnce(&mut Group) -> Option<T>,
    ) -> Result<(Rc<str>, T), ErrorCode> {
        let mut groups = self.machine.groups.borrow_mut();
        let id = groups.get_key_value(id).map(|(id, _)| Rc::clone(id));
        let id = id.ok_or(ErrorCode::GroupIdNotFound)?;
        let group = groups.get_mut(&id).ok_or(ErrorCode::GroupIdNotFound)?;
        let phase = group.rebalances.before(&group.kind);
        let output = work(group).ok_or(ErrorCode::GroupIdNotFound)?;
        group.rebalances.after(phase, &group.kind, || shard.world.wall_ms());
        self.schedule_group(&id, group);
        Ok((id, output))
    }

    /// Performs the actions of a classic group.
    pub(super) fn perform_classic_actions(
        &self,
        shard: &Shard,
        id: &Rc<str>,
        actions: Vec<classic::Action>,
    ) {
        for action in actions {
            match action {
                classic::Action::Joined(waiter, response) => {
                    if let Some(Responder::Join(sender)) = self.take_waiter(waiter) {
                        // Sending fails only if the request was cancelled.
                        drop(sender.send(response));
                    }
                }
                classic::Action::Synced(waiter, response) => {
                    if let Some(Responder::Sync(sender)) = self.take_waiter(waiter) {
                        drop(sender.send(response));
                    }
                }
                classic::Action::Write(write, value) => self.write_group(shard, id, write, &value),
            }
        }
    }

    fn take_waiter(&self, waiter: WaiterId) -> Option<Responder> {
        self.machine.waiting.borrow_mut().remove(&waiter)
    }

    fn write_group(&self, shard: &Shard, id: &Rc<str>, write: u64, value: &[u8]) {
        let mut records = Records::default();
        let put = |into: &mut Vec<u8>| {
            into.extend_from_slice(value);
            Ok(())
        };
        let completion = Completion::Written { group: Rc::clone(id), write };
        let added = records.add(&GroupKey::Group { group: id }, Some(put));
        match added {
            Ok(()) => self.write(shard, records, completion),
            Err(_too_long) => {
                self.complete_write(shard, completion, Err(ErrorCode::UnknownServerError));
            }
        }
    }

    /// Runs a completion immediately, for an operation that had nothing to write.
    pub(crate) fn complete_without_write(&self, shard: &Shard, completion: Completion) {
        self.complete_write(shard, completion, Ok(()));
    }

    /// Runs the completion of a write that was committed or has failed.
    fn complete_write(
        &self,
        shard: &Shard,
        completion: Completion,
        outcome: Result<(), ErrorCode>,
    ) {
        match completion {
            Completion::Written { group, write } => {
                if outcome.is_ok()
                    && let Some(group) = self.machine.groups.borrow_mut().get_mut(&group)
                {
                    group.recorded = true;
                }
                // A group that has been deleted has no pending requests.
                let result = self.with_classic(shard, &group, |classic, now, out| {
                    classic.on_write_complete(now, write, outcome, out);
                });
                let result = result.or_else(|_other| {
                    self.with_consumer(shard, &group, |consumer, now, out| {
                        consumer.on_write_complete(now, write, outcome, out);
                    })
                });
                let result = result.or_else(|_other| {
                    self.with_streams(shard, &group, |streams, now, out| {
                        streams.on_write_complete(now, write, outcome, out);
                    })
                });
                let _gone = result.or_else(|_other| {
                    self.with_share(shard, &group, |share, _now, out| {
                        share.on_write_complete(write, outcome, out);
                    })
                });
            }
            Completion::Commit { group, sequence, changes, done } => {
                self.on_offsets_written(&group, Some(sequence), changes, outcome.is_ok());
                // Sending fails only if the request was cancelled.
                let _sent = done.send(outcome);
            }
            Completion::Offsets { group, changes, done } => {
                self.on_offsets_written(&group, None, changes, outcome.is_ok());
                // Sending fails only if the request was cancelled.
                let _sent = done.map(|done| done.send(outcome));
            }
            Completion::Pending { group, producer, changes, done } => {
                if let Some(group) = self.machine.groups.borrow_mut().get_mut(&group) {
                    changes.iter().for_each(|(partition, _)| group.offsets.end_write(partition));
                }
                if outcome.is_ok() {
                    self.machine.set_pending(producer, &group, changes, shard.now());
                }
                // Sending fails only if the request was cancelled.
                let _sent = done.send(outcome);
            }
            Completion::Ended { producer, committed, done } => {
                if outcome.is_ok() {
                    self.machine.end_pending(producer, committed);
                }
                // Sending fails only if the request was cancelled.
                let _sent = done.send(outcome);
            }
            Completion::Removed { group, partitions, done } => {
                if outcome.is_ok() {
                    expire::on_removed(self, shard, &group, &partitions);
                }
                // Sending fails only if the request was cancelled.
                let _sent = done.map(|done| done.send(outcome));
            }
        }
    }

    fn schedule_group(&self, id: &Rc<str>, group: &mut Group) {
        self.set_timer(id, &mut group.timer, group.kind.wake_at());
    }
}
