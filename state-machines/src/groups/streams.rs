//! One group of Kafka Streams as a value (KIP-1071): its members tell what their application is made of, and the group shares
//! the work out.
//!
//! Like [`super::consumer`] it does nothing by itself, and the same three epochs tell how far everybody has come. What is
//! shared out are *tasks*: each part of the application has one for each partition of the topics that it reads. A member works
//! on a task, or keeps a copy of its state for the day on which somebody else must. A task is worked on by one member at most,
//! and its state is in one directory of a process only once, so a task moves when its old owner has said that it has let go.
//!
//! The topics by which an application passes records on to itself, and those that its state is written to, are made by the
//! broker that is asked: the answer to a heartbeat names them ([`Told::missing`]).
//!
//! What changes is written as records, one write at a time; an answer waits until everything that it rests on is on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use metadata::control::NewTopic;
use protocol::ErrorCode;
use runtime::Nanos;

use super::classic::Asker;
use super::consumer::{Action, Refusal, Reply, State, Topics};
use crate::Now;
use member::Member;
use persist::Line;
use topology::Layout;

mod assign;
mod describe;
mod join;
mod member;
mod persist;
mod reconcile;
mod tasks;
mod topology;

pub use describe::{Described, Person};
pub use join::Beat;
pub use tasks::{Tasks, from_ids, to_ids};
pub use topology::Topology;

/// After a write that failed the next is tried so much later, if nobody asks before.
const WRITE_AGAIN: Duration = Duration::from_secs(5);

/// What counts for one group.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    /// A member that is silent for longer is dead.
    pub session: Duration,
    /// How often members shall be heard from.
    pub interval: Duration,
    /// How long a new group waits for more members.
    pub delay: Duration,
    /// How many copies of each state there shall be beside the one that is worked with.
    pub copies: usize,
    /// How many members the group may have.
    pub size_max: usize,
}

/// What members are to know of their group, by Kafka's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The member has an older topology than the group.
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    /// A member wants the whole application to stop.
    ShutdownApplication = 4,
    /// The group waits for more members.
    AssignmentDelayed = 5,
}

/// The same with what a human is told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub code: Obstacle,
    pub detail: String,
}

impl Status {
    /// Whether the application's own topics are still to be made.
    pub fn is_about_missing_topics(&self) -> bool {
        self.code == Obstacle::MissingInternalTopics
    }
}

/// Partitions of topics, by their names.
pub type Places = Vec<(Arc<str>, Vec<i32>)>;

/// What can be asked for at one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    pub address: (String, u16),
    /// What is worked on there.
    pub active: Places,
    /// Of what there is a copy.
    pub standby: Places,
}

/// What a member is told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Told {
    pub code: ErrorCode,
    pub message: Option<&'static str>,
    pub member_id: Arc<str>,
    pub epoch: i32,
    pub interval: Duration,
    pub statuses: Vec<Status>,
    /// What it shall hold, if it has to be told.
    pub tasks: Option<Tasks>,
    pub endpoints_epoch: i32,
    /// Who can be asked for what, if the member does not know that yet.
    pub endpoints: Option<Vec<Endpoint>>,
    /// Topics that must be made before anybody can work.
    pub missing: Vec<NewTopic>,
}

impl Told {
    /// It is not served.
    pub fn refused(refusal: Refusal) -> Self {
        Self {
            code: refusal.code,
            message: Some(refusal.message).filter(|text| !text.is_empty()),
            member_id: Arc::from(""),
            epoch: 0,
            interval: Duration::ZERO,
            statuses: Vec::new(),
            tasks: None,
            endpoints_epoch: 0,
            endpoints: None,
            missing: Vec::new(),
        }
    }
}

/// A write under way, and who is told what when it is done.
#[derive(Debug)]
struct Writing {
    write: u64,
    lines: BTreeSet<Line>,
    waiting: Vec<(Asker, Told)>,
}

/// See the module.
#[derive(Debug)]
pub struct Streams {
    id: Rc<str>,
    /// Since when it has no members, in wall time.
    empty_since_ms: i64,
    epoch: i32,
    target_epoch: i32,
    topology: Option<Topology>,
    /// What follows from the topology with the topics as they were when the group last looked.
    layout: Layout,
    /// Of that layout.
    fingerprint: i64,
    /// The version of the metadata at which it last looked.
    seen: Option<i64>,
    /// See [`Rules::copies`].
    copies: usize,
    members: BTreeMap<Arc<str>, Member>,
    /// Static members by their name.
    statics: BTreeMap<String, Arc<str>>,
    /// The group waits for more members until then.
    delayed_until: Option<Nanos>,
    /// The member that wants the whole application to stop.
    stopped_by: Option<Arc<str>>,
    /// Rises when something else can be asked for at the members' addresses.
    endpoints_epoch: i32,
    /// What the log does not know yet: the records that are out of date.
    unwritten: BTreeSet<Line>,
    writing: Option<Writing>,
    /// Who is told what once all of the above is on disk.
    waiting: Vec<(Asker, Told)>,
    next_write: u64,
    write_again: Option<Nanos>,
    /// Nothing can become due before.
    wake_at: Nanos,
}

impl Streams {
    /// A group without members.
    pub fn new(id: Rc<str>, now: Now) -> Self {
        Self {
            id,
            empty_since_ms: now.wall_ms,
            epoch: 0,
            target_epoch: 0,
            topology: None,
            layout: Layout::default(),
            fingerprint: 0,
            seen: None,
            copies: 0,
            members: BTreeMap::new(),
            statics: BTreeMap::new(),
            delayed_until: None,
            stopped_by: None,
            // Not where an earlier home of the group began: members must not take what they know for new.
            endpoints_epoch: i32::try_from(now.wall_ms / 1_000 % (1 << 30)).unwrap_or(0),
            unwritten: BTreeSet::new(),
            writing: None,
            waiting: Vec::new(),
            next_write: 0,
            write_again: None,
            wake_at: Nanos::MAX,
        }
    }

    /// Kafka's word for where it stands.
    pub fn state(&self) -> &'static str {
        if self.members.is_empty() {
            State::Empty.name()
        } else if self.seen.is_some() && !self.layout.is_ready() {
            "NotReady"
        } else if self.epoch > self.target_epoch {
            State::Assigning.name()
        } else if self.members.values().all(|member| member.has_reached(self.target_epoch)) {
            State::Stable.name()
        } else {
            State::Reconciling.name()
        }
    }

    /// Since when it has had no members, in wall time, if it has none.
    pub const fn empty_since_ms(&self) -> i64 {
        self.empty_since_ms
    }

    /// Whether nobody is in it or waits for the disk, so that it may be forgotten.
    pub fn is_idle(&self) -> bool {
        self.members.is_empty() && self.writing.is_none() && self.waiting.is_empty()
    }

    /// Nothing becomes due before this moment. It may be earlier than anything that is due.
    pub const fn wake_at(&self) -> Nanos {
        self.wake_at
    }

    /// Whether its members read this topic.
    pub fn is_subscribed(&self, topic: &str) -> bool {
        let topology = self.topology.as_ref().filter(|_| !self.members.is_empty());
        topology.is_some_and(|topology| topology.reader(topic).is_some())
    }

    /// Time has passed.
    pub fn tick(&mut self, now: Now, out: &mut Vec<Action>) {
        if now.at < self.wake_at {
            return;
        }
        let is_late = |member: &Member| member.due() <= now.at;
        let late = self.members.iter().filter(|(_, member)| is_late(member));
        let late: Vec<Arc<str>> = late.map(|(id, _)| Arc::clone(id)).collect();
        for id in late {
            self.remove(now, &id);
        }
        if self.write_again.is_some_and(|at| at <= now.at) {
            self.write_again = None;
        }
        self.flush(out);
        self.wake_at = self.next_due();
    }

    fn next_due(&self) -> Nanos {
        let due = self.members.values().map(Member::due).chain(self.write_again);
        due.min().unwrap_or(Nanos::MAX)
    }

    /// Whether offsets of these partitions may be committed in this name; a negative epoch is one who is no member. A member
    /// that has not heard of its new epoch yet may speak for the tasks that it has kept.
    ///
    /// # Errors
    /// What Kafka answers.
    pub fn check_commit<'a>(
        &self,
        member_id: &str,
        epoch: i32,
        mut places: impl Iterator<Item = (&'a str, i32)>,
    ) -> Result<(), ErrorCode> {
        if epoch < 0 && self.members.is_empty() {
            return Ok(());
        }
        let member = self.members.get(member_id).ok_or(ErrorCode::UnknownMemberId)?;
        let has_kept = |(topic, index): (&str, i32)| {
            let part = self.topology.as_ref().and_then(|topology| topology.reader(topic));
            part.is_some_and(|part| member.has_kept(&(Arc::clone(part), index), epoch))
        };
        if epoch == member.epoch || epoch < member.epoch && places.all(has_kept) {
            Ok(())
        } else {
            Err(ErrorCode::StaleMemberEpoch)
        }
    }

    /// Whether offsets may be asked for in this name; who gives none may always.
    ///
    /// # Errors
    /// What Kafka answers.
    pub fn check_fetch(&self, member_id: Option<&str>, epoch: i32) -> Result<(), ErrorCode> {
        let Some(id) = member_id else {
            return if epoch < 0 { Ok(()) } else { Err(ErrorCode::UnknownMemberId) };
        };
        let member = self.members.get(id).ok_or(ErrorCode::UnknownMemberId)?;
        if member.epoch == epoch { Ok(()) } else { Err(ErrorCode::StaleMemberEpoch) }
    }

    /// Records that were to be written are on disk, or could not be written.
    pub fn written(
        &mut self,
        now: Now,
        write: u64,
        outcome: Result<(), ErrorCode>,
        out: &mut Vec<Action>,
    ) {
        let Some(writing) = self.writing.take_if(|writing| writing.write == write) else { return };
        match outcome {
            Ok(()) => {
                tell(writing.waiting, out);
                self.flush(out);
            }
            Err(code) => {
                // What those behind were to be told rests on these changes, too.
                let refused = writing.waiting.into_iter().chain(self.waiting.drain(..));
                let refused = refused.map(|(asker, _)| (asker, Told::refused(code.into())));
                tell(refused, out);
                self.unwritten.extend(writing.lines);
                let again = now.at + WRITE_AGAIN;
                self.write_again = Some(again);
                self.wake_by(again);
            }
        }
    }

    /// Writes what has changed, or tells those who wait if there is nothing to write.
    fn flush(&mut self, out: &mut Vec<Action>) {
        if self.writing.is_some() {
            return;
        }
        let waiting = std::mem::take(&mut self.waiting);
        if self.unwritten.is_empty() {
            tell(waiting, out);
            return;
        }
        let lines = std::mem::take(&mut self.unwritten);
        let records = self.records(&lines);
        let write = self.next_write;
        self.next_write += 1;
        self.writing = Some(Writing { write, lines, waiting });
        out.push(Action::Write(write, records));
    }

    /// A change that others must hear of.
    fn raise_epoch(&mut self) {
        // Members have epoch 1 while a new group waits for more.
        self.epoch = self.epoch.saturating_add(1).max(2);
        self.unwritten.insert(Line::Group);
    }

    /// A member is gone, and its tasks are free.
    fn remove(&mut self, now: Now, id: &str) {
        let Some((id, member)) = self.members.remove_entry(id) else { return };
        if let Some(name) = &member.who.instance_id
            && self.statics.get(name) == Some(&id)
        {
            self.statics.remove(name);
        }
        if member.who.endpoint.is_some() {
            self.endpoints_epoch += 1;
        }
        self.unwritten.extend(Line::of_member(&id));
        if self.members.is_empty() {
            self.empty_since_ms = now.wall_ms;
            (self.stopped_by, self.delayed_until) = (None, None);
        }
        self.raise_epoch();
    }

    fn wake_by(&mut self, moment: Nanos) {
        self.wake_at = self.wake_at.min(moment);
    }
}

fn tell(waiting: impl IntoIterator<Item = (Asker, Told)>, out: &mut Vec<Action>) {
    let tell = |(asker, told)| Action::Tell(asker, Reply::Streams(Box::new(told)));
    out.extend(waiting.into_iter().map(tell));
}

#[cfg(test)]
mod tests;
