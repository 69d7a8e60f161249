//! The groups of one `__consumer_offsets` partition that this shard leads.
//!
//! The groups' state machines return actions, and this module performs them: it sends responses to
//! waiting clients, writes records to the partition, and reports the outcome of each write back to
//! the state machine.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use protocol::ErrorCode;
use protocol::kafka::group_log::GroupKey;
use runtime::sync::{OneReceiver, OneSender, oneshot};
use runtime::{Map, Nanos};
use storage::TransactionEnd;

use super::classic::{self, Asker, Classic, Joined, Synced};
use super::consumer::{self, Consumer, Reply, Told};
use super::offsets::{Committed, Offsets, Place};
use super::settings::Settings;
use super::share::ShareGroup;
use super::streams::{self, Streams};
use super::{expire, load, migration};
use crate::coordinators::engine::timers::Timer;
use crate::coordinators::engine::writer::Kind as Author;
use crate::coordinators::engine::writer::Records;
use crate::coordinators::engine::{self, Homes, Machine, Now, StoredRecord};
use crate::shard::Shard;
use crate::shard::limits::{self, Limit};
use crate::shard::quota::{self, Quota};

/// Notifies a waiting request of the outcome of a write.
pub(crate) type Done = OneSender<Result<(), ErrorCode>>;

/// A topic, a partition index, and the new committed offset (`None` deletes the offset).
pub(crate) type Change = (Rc<str>, i32, Option<Committed>);

/// The action to perform once a write has been committed or has failed.
pub(crate) enum Then {
    /// Apply these offset commits and deletions.
    Offsets { group: Rc<str>, changes: Vec<Change>, done: Option<Done> },
    /// Store these offsets as pending until the producer's transaction commits.
    Pending { group: Rc<str>, producer: i64, changes: Vec<(Place, Committed)>, done: Done },
    /// Apply a transaction marker to the producer's pending offsets.
    Ended { producer: i64, committed: bool, done: Done },
    /// Report the outcome to the group's state machine.
    Written { group: Rc<str>, write: u64 },
    /// Remove the group and these offsets.
    Removed { group: Rc<str>, places: Vec<Place>, done: Option<Done> },
}

/// A group's committed offsets and membership.
pub(crate) struct Group {
    pub(crate) offsets: Offsets,
    pub(crate) kind: Kind,
    /// The log has a metadata record for the group, so deleting the group requires a tombstone.
    pub(crate) recorded: bool,
    /// The timer for the group's next deadline.
    timer: Timer,
    /// The group's offset commit rate quota, created at the first commit.
    pub(crate) commits: Option<Quota>,
}

/// The type of a group, with its state machine.
pub(crate) enum Kind {
    /// The group leader, a client, computes the assignment.
    Classic(Box<Classic>),
    /// The group coordinator computes the assignment (KIP-848).
    Consumer(Box<Consumer>),
    /// Members share partitions, and each record is delivered to any available member (KIP-932).
    Share(Box<ShareGroup>),
    /// The group coordinator assigns the tasks of a Kafka Streams application (KIP-1071).
    Streams(Box<Streams>),
}

impl Kind {
    /// Whether the group has no members, no pending members and no writes in progress.
    pub(crate) fn is_idle(&self) -> bool {
        match self {
            Self::Classic(classic) => classic.is_idle(),
            Self::Consumer(consumer) => consumer.is_idle(),
            Self::Share(share) => share.is_idle(),
            Self::Streams(streams) => streams.is_idle(),
        }
    }

    fn wake_at(&self) -> Nanos {
        match self {
            Self::Classic(classic) => classic.wake_at(),
            Self::Consumer(consumer) => consumer.wake_at(),
            Self::Share(share) => share.wake_at(),
            Self::Streams(streams) => streams.wake_at(),
        }
    }
}

impl Group {
    /// Creates an empty classic group with no offsets.
    pub(crate) fn new(rules: &Rc<classic::Rules>, now: Now) -> Self {
        Self {
            offsets: Offsets::default(),
            kind: Kind::Classic(Box::new(Classic::new(Rc::clone(rules), now))),
            recorded: false,
            timer: Timer::NONE,
            commits: None,
        }
    }

    /// Charges one offset commit to the group's quota. Returns how long the response must be
    /// delayed.
    pub(crate) fn owe_commit(&mut self, per_second: u32, now: Nanos) -> Duration {
        if per_second == 0 {
            return Duration::ZERO;
        }
        self.commits
            .get_or_insert_with(|| Quota::new(f64::from(per_second), quota::BURST))
            .owe(now, 1)
    }
}

/// The response channel of a pending request.
enum Waiting {
    Join(OneSender<Joined>),
    Sync(OneSender<Synced>),
    Beat(OneSender<Told>),
    Streams(OneSender<streams::Told>),
}

/// The groups of one partition, and their pending requests.
pub(crate) struct GroupsOf {
    pub(crate) settings: Rc<Settings>,
    pub(crate) groups: RefCell<BTreeMap<Rc<str>, Group>>,
    /// For each producer with an open transaction, the groups in which it has pending offsets.
    in_transaction: RefCell<BTreeMap<i64, BTreeSet<Rc<str>>>>,
    waiting: RefCell<Map<Asker, Waiting>>,
    next_asker: Cell<Asker>,
}

/// A `__consumer_offsets` partition that this shard leads, with its groups.
pub(crate) type Home = engine::Home<GroupsOf>;

impl GroupsOf {
    pub(crate) fn new(settings: &Rc<Settings>) -> Self {
        Self {
            settings: Rc::clone(settings),
            groups: RefCell::default(),
            in_transaction: RefCell::default(),
            waiting: RefCell::default(),
            next_asker: Cell::new(0),
        }
    }
}

impl Machine for GroupsOf {
    const TOPIC: &'static str = super::TOPIC;
    type Then = Then;
    type Key = Rc<str>;

    fn homes(shard: &Shard) -> &Homes<Self> {
        &shard.groups.homes
    }

    fn clear(&self) {
        self.groups.borrow_mut().clear();
        self.in_transaction.borrow_mut().clear();
    }

    fn replay(&self, record: StoredRecord<'_>, now: Now) {
        load::apply(&mut self.groups.borrow_mut(), record, &self.settings, now);
    }

    fn replay_pending(&self, producer: i64, record: StoredRecord<'_>, now: Now) {
        let Some((group, place, committed)) = load::read_pending(record) else { return };
        self.set_pending(producer, &group, vec![(place, committed)], now);
    }

    fn replay_end(&self, producer: i64, committed: bool, _now: Now) {
        self.end_pending(producer, committed);
    }

    fn loaded(home: &Home, shard: &Shard, now: Now) {
        let mut groups = home.machine.groups.borrow_mut();
        load::finish(&mut groups, &home.machine.settings, now);
        for (id, group) in groups.iter_mut() {
            home.set_alarm(id, group);
        }
        drop(groups);
        // Topics may have been deleted, and created again, while no broker served this partition.
        let image = shard.view.image();
        expire::forget_where(home, shard, |topic, offset| offset.is_stale(image.topic_id(topic)));
    }

    fn settle(home: &Home, shard: &Shard, then: Then, outcome: Result<(), ErrorCode>) {
        home.settle(shard, then, outcome);
    }

    fn wake(home: &Rc<Home>, shard: &Rc<Shard>, id: &Rc<str>) {
        if let Some(group) = home.machine.groups.borrow_mut().get_mut(id) {
            group.timer = Timer::NONE;
        }
        // Ignore the timer if the group has been deleted.
        let woken = home.with_classic(shard, id, Classic::tick);
        let woken = woken.or_else(|_other| home.with_consumer(shard, id, Consumer::tick));
        let woken = woken.or_else(|_other| home.with_streams(shard, id, Streams::tick));
        let image = shard.view.image();
        let _gone = woken.or_else(|_other| {
            home.with_share(shard, id, |share, now, _out| share.tick(now, image.as_ref()))
        });
    }

    async fn tend(home: &Rc<Home>, shard: &Rc<Shard>) {
        expire::run(home, shard).await;
    }

    fn close(&self) {
        // Dropping the senders fails the pending requests with `NotCoordinator`.
        self.waiting.borrow_mut().clear();
    }
}

impl GroupsOf {
    fn set_pending(&self, producer: i64, id: &Rc<str>, changes: Vec<(Place, Committed)>, now: Now) {
        let mut groups = self.groups.borrow_mut();
        let fresh = || Group::new(&self.settings.rules, now);
        let group = groups.entry(Rc::clone(id)).or_insert_with(fresh);
        for (place, committed) in changes {
            group.offsets.set_pending(producer, place, committed);
        }
        let mut in_transaction = self.in_transaction.borrow_mut();
        in_transaction.entry(producer).or_default().insert(Rc::clone(id));
    }

    fn end_pending(&self, producer: i64, committed: bool) {
        let written = self.in_transaction.borrow_mut().remove(&producer);
        let mut groups = self.groups.borrow_mut();
        for id in written.iter().flatten() {
            if let Some(group) = groups.get_mut(id) {
                group.offsets.end(producer, committed);
            }
        }
    }
}

impl Home {
    /// Writes a transaction marker. If it is a commit marker, the producer's pending offsets then
    /// take effect.
    pub(crate) fn end_transaction(
        &self,
        shard: &Shard,
        end: TransactionEnd,
    ) -> OneReceiver<Result<(), ErrorCode>> {
        let (done, answer) = oneshot();
        let then = Then::Ended { producer: end.producer.get(), committed: end.committed, done };
        self.write_as(shard, Author::End(end), Records::default(), then);
        answer
    }

    /// Registers a pending JoinGroup request.
    pub(crate) fn await_join(&self) -> (Asker, OneReceiver<Joined>) {
        let (sender, receiver) = oneshot();
        (self.add_asker(Waiting::Join(sender)), receiver)
    }

    /// Registers a pending SyncGroup request.
    pub(crate) fn await_sync(&self) -> (Asker, OneReceiver<Synced>) {
        let (sender, receiver) = oneshot();
        (self.add_asker(Waiting::Sync(sender)), receiver)
    }

    /// Registers a pending ConsumerGroupHeartbeat or ShareGroupHeartbeat request.
    pub(crate) fn await_beat(&self) -> (Asker, OneReceiver<Told>) {
        let (sender, receiver) = oneshot();
        (self.add_asker(Waiting::Beat(sender)), receiver)
    }

    /// Registers a pending StreamsGroupHeartbeat request.
    pub(crate) fn await_streams(&self) -> (Asker, OneReceiver<streams::Told>) {
        let (sender, receiver) = oneshot();
        (self.add_asker(Waiting::Streams(sender)), receiver)
    }

    fn add_asker(&self, waiting: Waiting) -> Asker {
        let asker = self.machine.next_asker.get();
        self.machine.next_asker.set(asker + 1);
        self.machine.waiting.borrow_mut().insert(asker, waiting);
        asker
    }

    /// Runs `work` on a classic group and performs the resulting actions.
    ///
    /// # Errors
    /// `GroupIdNotFound` if the group does not exist or has another type.
    pub(crate) fn with_classic<T>(
        &self,
        shard: &Shard,
        id: &str,
        work: impl FnOnce(&mut Classic, Now, &mut Vec<classic::Action>) -> T,
    ) -> Result<T, ErrorCode> {
        let mut actions = Vec::new();
        let (id, given) = self.with_group(id, |group| match &mut group.kind {
            Kind::Classic(classic) => Some(work(classic, shard.now(), &mut actions)),
            Kind::Consumer(_) | Kind::Share(_) | Kind::Streams(_) => None,
        })?;
        self.act(shard, &id, actions);
        Ok(given)
    }

    /// Runs `work` on a consumer group (KIP-848) and performs the resulting actions.
    ///
    /// # Errors
    /// `GroupIdNotFound` if the group does not exist or has another type.
    pub(crate) fn with_consumer<T>(
        &self,
        shard: &Shard,
        id: &str,
        work: impl FnOnce(&mut Consumer, Now, &mut Vec<consumer::Action>) -> T,
    ) -> Result<T, ErrorCode> {
        let mut actions = Vec::new();
        let (id, given) = self.with_group(id, |group| match &mut group.kind {
            Kind::Consumer(consumer) => Some(work(consumer, shard.now(), &mut actions)),
            Kind::Classic(_) | Kind::Share(_) | Kind::Streams(_) => None,
        })?;
        self.carry_out(shard, &id, actions);
        migration::downgrade_if_due(shard, self, &id);
        Ok(given)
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
        let (id, given) = self.with_group(id, |group| match &mut group.kind {
            Kind::Share(share) => Some(work(share, shard.now(), &mut actions)),
            Kind::Classic(_) | Kind::Consumer(_) | Kind::Streams(_) => None,
        })?;
        self.carry_out(shard, &id, actions);
        Ok(given)
    }

    /// Runs `work` on a streams group and performs the resulting actions.
    ///
    /// # Errors
    /// `GroupIdNotFound` if the group does not exist or has another type.
    pub(crate) fn with_streams<T>(
        &self,
        shard: &Shard,
        id: &str,
        work: impl FnOnce(&mut Streams, Now, &mut Vec<consumer::Action>) -> T,
    ) -> Result<T, ErrorCode> {
        let mut actions = Vec::new();
        let (id, given) = self.with_group(id, |group| match &mut group.kind {
            Kind::Streams(streams) => Some(work(streams, shard.now(), &mut actions)),
            Kind::Classic(_) | Kind::Consumer(_) | Kind::Share(_) => None,
        })?;
        self.carry_out(shard, &id, actions);
        Ok(given)
    }

    /// Performs the actions of a consumer, share or streams group.
    fn carry_out(&self, shard: &Shard, id: &Rc<str>, actions: Vec<consumer::Action>) {
        for action in actions {
            match action {
                consumer::Action::Tell(asker, reply) => match (reply, self.take_asker(asker)) {
                    // Sending fails only if the request was cancelled.
                    (Reply::Told(told), Some(Waiting::Beat(sender))) => drop(sender.send(told)),
                    (Reply::Joined(told), Some(Waiting::Join(sender))) => drop(sender.send(told)),
                    (Reply::Synced(told), Some(Waiting::Sync(sender))) => drop(sender.send(told)),
                    (Reply::Streams(told), Some(Waiting::Streams(sender))) => {
                        drop(sender.send(*told));
                    }
                    _ => {}
                },
                consumer::Action::Write(write, lines) => {
                    self.write(shard, lines, Then::Written { group: Rc::clone(id), write });
                }
            }
        }
    }

    /// Records the size of a group against its limit.
    pub(crate) fn observe_size(&self, shard: &Shard, id: &str) {
        let Settings { rules, consumer_rules, .. } = &*self.machine.settings;
        match self.machine.groups.borrow().get(id).map(|group| &group.kind) {
            Some(Kind::Classic(group)) => {
                limits::observe(shard, Limit::ClassicGroupSize, group.size(), rules.size_max);
            }
            Some(Kind::Consumer(group)) => {
                limits::observe(
                    shard,
                    Limit::ConsumerGroupSize,
                    group.size(),
                    consumer_rules.size_max,
                );
            }
            Some(Kind::Share(_) | Kind::Streams(_)) | None => {}
        }
    }

    /// Whether a share group with this ID exists.
    pub(crate) fn is_share(&self, id: &str) -> bool {
        let groups = self.machine.groups.borrow();
        groups.get(id).is_some_and(|group| matches!(group.kind, Kind::Share(_)))
    }

    /// Whether a consumer group (KIP-848) with this ID exists.
    pub(crate) fn is_consumer(&self, id: &str) -> bool {
        let groups = self.machine.groups.borrow();
        groups.get(id).is_some_and(|group| matches!(group.kind, Kind::Consumer(_)))
    }

    fn with_group<T>(
        &self,
        id: &str,
        work: impl FnOnce(&mut Group) -> Option<T>,
    ) -> Result<(Rc<str>, T), ErrorCode> {
        let mut groups = self.machine.groups.borrow_mut();
        let id = groups.get_key_value(id).map(|(id, _)| Rc::clone(id));
        let id = id.ok_or(ErrorCode::GroupIdNotFound)?;
        let group = groups.get_mut(&id).ok_or(ErrorCode::GroupIdNotFound)?;
        let given = work(group).ok_or(ErrorCode::GroupIdNotFound)?;
        self.set_alarm(&id, group);
        Ok((id, given))
    }

    /// Performs the actions of a classic group.
    pub(super) fn act(&self, shard: &Shard, id: &Rc<str>, actions: Vec<classic::Action>) {
        for action in actions {
            match action {
                classic::Action::Joined(asker, answer) => {
                    if let Some(Waiting::Join(sender)) = self.take_asker(asker) {
                        // Sending fails only if the request was cancelled.
                        drop(sender.send(answer));
                    }
                }
                classic::Action::Synced(asker, answer) => {
                    if let Some(Waiting::Sync(sender)) = self.take_asker(asker) {
                        drop(sender.send(answer));
                    }
                }
                classic::Action::Write(write, value) => self.write_group(shard, id, write, &value),
            }
        }
    }

    fn take_asker(&self, asker: Asker) -> Option<Waiting> {
        self.machine.waiting.borrow_mut().remove(&asker)
    }

    fn write_group(&self, shard: &Shard, id: &Rc<str>, write: u64, value: &[u8]) {
        let mut lines = Records::default();
        let put = |into: &mut Vec<u8>| {
            into.extend_from_slice(value);
            Ok(())
        };
        let then = Then::Written { group: Rc::clone(id), write };
        let added = lines.add(&GroupKey::Group { group: id }, Some(put));
        match added {
            Ok(()) => self.write(shard, lines, then),
            Err(_too_long) => self.settle(shard, then, Err(ErrorCode::UnknownServerError)),
        }
    }

    /// Runs a completion immediately, for an operation that had nothing to write.
    pub(crate) fn settle_at_once(&self, shard: &Shard, then: Then) {
        self.settle(shard, then, Ok(()));
    }

    /// Runs the completion of a write that was committed or has failed.
    fn settle(&self, shard: &Shard, then: Then, outcome: Result<(), ErrorCode>) {
        match then {
            Then::Written { group, write } => {
                if outcome.is_ok()
                    && let Some(group) = self.machine.groups.borrow_mut().get_mut(&group)
                {
                    group.recorded = true;
                }
                // A group that has been deleted has no pending requests.
                let told = self.with_classic(shard, &group, |classic, now, out| {
                    classic.written(now, write, outcome, out);
                });
                let told = told.or_else(|_other| {
                    self.with_consumer(shard, &group, |consumer, now, out| {
                        consumer.written(now, write, outcome, out);
                    })
                });
                let told = told.or_else(|_other| {
                    self.with_streams(shard, &group, |streams, now, out| {
                        streams.written(now, write, outcome, out);
                    })
                });
                let _gone = told.or_else(|_other| {
                    self.with_share(shard, &group, |share, _now, out| {
                        share.written(write, outcome, out);
                    })
                });
            }
            Then::Offsets { group, changes, done } => {
                if outcome.is_ok() {
                    self.set_offsets(shard, &group, changes);
                }
                // Sending fails only if the request was cancelled.
                let _heard = done.map(|done| done.send(outcome));
            }
            Then::Pending { group, producer, changes, done } => {
                if let Some(group) = self.machine.groups.borrow_mut().get_mut(&group) {
                    changes.iter().for_each(|(place, _)| group.offsets.arrived(place));
                }
                if outcome.is_ok() {
                    self.machine.set_pending(producer, &group, changes, shard.now());
                }
                // Sending fails only if the request was cancelled.
                let _heard = done.send(outcome);
            }
            Then::Ended { producer, committed, done } => {
                if outcome.is_ok() {
                    self.machine.end_pending(producer, committed);
                }
                // Sending fails only if the request was cancelled.
                let _heard = done.send(outcome);
            }
            Then::Removed { group, places, done } => {
                if outcome.is_ok() {
                    self.forget(&group, &places);
                }
                // Sending fails only if the request was cancelled.
                let _heard = done.map(|done| done.send(outcome));
            }
        }
    }

    fn set_offsets(&self, shard: &Shard, id: &Rc<str>, changes: Vec<Change>) {
        let mut groups = self.machine.groups.borrow_mut();
        let group = groups
            .entry(Rc::clone(id))
            .or_insert_with(|| Group::new(&self.machine.settings.rules, shard.now()));
        for (topic, partition, committed) in changes {
            group.offsets.set(&topic, partition, committed);
        }
    }

    fn forget(&self, id: &Rc<str>, places: &[Place]) {
        let mut groups = self.machine.groups.borrow_mut();
        let Some(group) = groups.get_mut(id) else { return };
        for (topic, partition) in places {
            group.offsets.set(topic, *partition, None);
        }
        if group.kind.is_idle() && group.offsets.is_empty() {
            groups.remove(id);
        }
    }

    fn set_alarm(&self, id: &Rc<str>, group: &mut Group) {
        self.set_timer(id, &mut group.timer, group.kind.wake_at());
    }
}
