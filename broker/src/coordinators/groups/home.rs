//! One partition of `__consumer_offsets` that is led here, and the groups that live in it.
//!
//! The machines of the groups decide; here their actions are carried out: answers go to the clients that wait, records to
//! the partition, and what became of the records back to the machines.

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

/// Who is told what became of a record.
pub(crate) type Done = OneSender<Result<(), ErrorCode>>;

/// A partition and the offset that counts for it from now on, if any.
pub(crate) type Change = (Rc<str>, i32, Option<Committed>);

/// What follows once records are committed, or could not be written.
pub(crate) enum Then {
    /// These offsets count, or are forgotten.
    Offsets { group: Rc<str>, changes: Vec<Change>, done: Option<Done> },
    /// These offsets count if the producer's transaction is committed.
    Pending { group: Rc<str>, producer: i64, changes: Vec<(Place, Committed)>, done: Done },
    /// The transaction of a producer has ended.
    Ended { producer: i64, committed: bool, done: Done },
    /// The machine of a group is told.
    Written { group: Rc<str>, write: u64 },
    /// The group is gone, and these offsets with it.
    Removed { group: Rc<str>, places: Vec<Place>, done: Option<Done> },
}

/// What is known of a group: how far it has read, and who is in it.
pub(crate) struct Group {
    pub(crate) offsets: Offsets,
    pub(crate) kind: Kind,
    /// A record tells of its members, so one must take that back when it goes.
    pub(crate) recorded: bool,
    /// When its machine is woken.
    timer: Timer,
    /// How often it may commit, once it has.
    pub(crate) commits: Option<Quota>,
}

/// The protocol by which a group's members share their work.
pub(crate) enum Kind {
    /// The members decide among themselves.
    Classic(Box<Classic>),
    /// The group decides for its members (KIP-848).
    Consumer(Box<Consumer>),
    /// Each record goes to one of the members, whichever is free (KIP-932).
    Share(Box<ShareGroup>),
    /// The group shares out the tasks of an application of Kafka Streams (KIP-1071).
    Streams(Box<Streams>),
}

impl Kind {
    /// Whether nobody is in it, waits to be, or waits for the disk.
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
    /// A group that nobody has heard of.
    pub(crate) fn new(rules: &Rc<classic::Rules>, now: Now) -> Self {
        Self {
            offsets: Offsets::default(),
            kind: Kind::Classic(Box::new(Classic::new(Rc::clone(rules), now))),
            recorded: false,
            timer: Timer::NONE,
            commits: None,
        }
    }

    /// It commits; how long the answer has to wait, so that the group keeps to its quota.
    pub(crate) fn owe_commit(&mut self, per_second: u32, now: Nanos) -> Duration {
        if per_second == 0 {
            return Duration::ZERO;
        }
        self.commits
            .get_or_insert_with(|| Quota::new(f64::from(per_second), quota::BURST))
            .owe(now, 1)
    }
}

/// Who waits for an answer of a machine.
enum Waiting {
    Join(OneSender<Joined>),
    Sync(OneSender<Synced>),
    Beat(OneSender<Told>),
    Streams(OneSender<streams::Told>),
}

/// The groups of one partition, and the clients that wait for their answers.
pub(crate) struct GroupsOf {
    pub(crate) settings: Rc<Settings>,
    pub(crate) groups: RefCell<BTreeMap<Rc<str>, Group>>,
    /// Producers with open transactions, and the groups that have offsets of them.
    in_transaction: RefCell<BTreeMap<i64, BTreeSet<Rc<str>>>>,
    waiting: RefCell<Map<Asker, Waiting>>,
    next_asker: Cell<Asker>,
}

/// One partition of `__consumer_offsets` that is led here, with its groups.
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
        // A group that is gone meanwhile needs no waking.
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
        // Clients whose sender is dropped are told to look for the group elsewhere.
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
    /// Writes down that a producer's transaction has ended. The offsets that it committed count then.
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

    /// Somebody who will wait for a join.
    pub(crate) fn await_join(&self) -> (Asker, OneReceiver<Joined>) {
        let (sender, receiver) = oneshot();
        (self.add_asker(Waiting::Join(sender)), receiver)
    }

    /// Somebody who will wait for a share.
    pub(crate) fn await_sync(&self) -> (Asker, OneReceiver<Synced>) {
        let (sender, receiver) = oneshot();
        (self.add_asker(Waiting::Sync(sender)), receiver)
    }

    /// Somebody who will wait for what follows from a heartbeat of a KIP-848 member.
    pub(crate) fn await_beat(&self) -> (Asker, OneReceiver<Told>) {
        let (sender, receiver) = oneshot();
        (self.add_asker(Waiting::Beat(sender)), receiver)
    }

    /// The same for one of Kafka Streams.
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

    /// Has the machine of a classic group do something, and carries out what follows.
    ///
    /// # Errors
    /// There is no such group, or it is of another kind.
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

    /// The same for a group of KIP-848.
    ///
    /// # Errors
    /// There is no such group, or it is of another kind.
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

    /// The same for a share group.
    ///
    /// # Errors
    /// There is no such group, or it is of another kind.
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

    /// The same for a group of Kafka Streams.
    ///
    /// # Errors
    /// There is no such group, or it is of another kind.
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

    /// Carries out what a group wants that decides for its members.
    fn carry_out(&self, shard: &Shard, id: &Rc<str>, actions: Vec<consumer::Action>) {
        for action in actions {
            match action {
                consumer::Action::Tell(asker, reply) => match (reply, self.take_asker(asker)) {
                    // The caller is gone; drop the reply.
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

    /// Whether there is a share group of this name.
    pub(crate) fn is_share(&self, id: &str) -> bool {
        let groups = self.machine.groups.borrow();
        groups.get(id).is_some_and(|group| matches!(group.kind, Kind::Share(_)))
    }

    /// Whether there is a KIP-848 group of this name.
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

    /// Carries out what a classic group wants.
    pub(super) fn act(&self, shard: &Shard, id: &Rc<str>, actions: Vec<classic::Action>) {
        for action in actions {
            match action {
                classic::Action::Joined(asker, answer) => {
                    if let Some(Waiting::Join(sender)) = self.take_asker(asker) {
                        // The caller is gone; drop the reply.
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

    /// Carries out what follows where nothing had to be written.
    pub(crate) fn settle_at_once(&self, shard: &Shard, then: Then) {
        self.settle(shard, then, Ok(()));
    }

    /// Carries out what follows from records that are on disk, or could not be written.
    fn settle(&self, shard: &Shard, then: Then, outcome: Result<(), ErrorCode>) {
        match then {
            Then::Written { group, write } => {
                if outcome.is_ok()
                    && let Some(group) = self.machine.groups.borrow_mut().get_mut(&group)
                {
                    group.recorded = true;
                }
                // A group that is gone meanwhile has nobody who waits.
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
                // The caller is gone; drop the reply.
                let _heard = done.map(|done| done.send(outcome));
            }
            Then::Pending { group, producer, changes, done } => {
                if let Some(group) = self.machine.groups.borrow_mut().get_mut(&group) {
                    changes.iter().for_each(|(place, _)| group.offsets.arrived(place));
                }
                if outcome.is_ok() {
                    self.machine.set_pending(producer, &group, changes, shard.now());
                }
                // The caller is gone; drop the reply.
                let _heard = done.send(outcome);
            }
            Then::Ended { producer, committed, done } => {
                if outcome.is_ok() {
                    self.machine.end_pending(producer, committed);
                }
                // The caller is gone; drop the reply.
                let _heard = done.send(outcome);
            }
            Then::Removed { group, places, done } => {
                if outcome.is_ok() {
                    self.forget(&group, &places);
                }
                // The caller is gone; drop the reply.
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
