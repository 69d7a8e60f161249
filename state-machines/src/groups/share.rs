//! The membership state machine of a share group (KIP-932): its members and their assigned
//! partitions.
//!
//! Any number of members may consume a partition, so there is no revocation and an assignment takes
//! effect immediately. Members are not persisted. After a restart or a coordinator change they are
//! unknown; they rejoin on their next heartbeat and keep their acquired records. Only the group's
//! existence and the topics it has consumed are written to the log.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use protocol::kafka::group_log::{
    GroupKey, GroupValue, ShareGroupMetadataValue, ShareGroupStatePartitionMetadataValue,
    ShareTopicPartitions,
};
use protocol::reader::DecodeError;
use protocol::wire::EncodeError;
use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};
use runtime::Nanos;

use super::classic::Asker;
use super::consumer::{Action, LEAVE, Partitions, Refusal, Reply, Told, Topics};
use crate::{Now, Records};

mod assign;

/// A ShareGroupHeartbeat request, as input to the state machine. Fields that are `None` are
/// unchanged.
#[derive(Debug, Clone)]
pub struct ShareBeat {
    pub member_id: Rc<str>,
    pub epoch: i32,
    pub rack_id: Option<Rc<str>>,
    pub client_id: Rc<str>,
    pub client_host: Rc<str>,
    pub names: Option<Vec<Rc<str>>>,
    /// A member that sends no heartbeat for this long is removed.
    pub session: Duration,
    /// The interval at which members should send heartbeats.
    pub interval: Duration,
    /// The maximum number of members in the group.
    pub size_max: usize,
}

#[derive(Debug)]
struct Member {
    rack_id: Option<Rc<str>>,
    client_id: Rc<str>,
    client_host: Rc<str>,
    names: Vec<Rc<str>>,
    /// The member's position in join order. Earlier members keep more of their partitions when
    /// others join.
    joined: u64,
    epoch: i32,
    /// The previous member epoch, still accepted because the response with the new epoch may have
    /// been lost.
    previous_epoch: i32,
    assigned: Partitions,
    deadline: Nanos,
}

/// A member as reported by ShareGroupDescribe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharePerson {
    pub id: String,
    pub rack_id: Option<String>,
    pub epoch: i32,
    pub client_id: String,
    pub client_host: String,
    pub names: Vec<String>,
    pub assigned: Partitions,
}

/// A share group (KIP-932). See the module documentation.
#[derive(Debug)]
pub struct ShareGroup {
    id: Rc<str>,
    /// The group epoch, incremented when the membership or the assignment changes.
    epoch: i32,
    members: BTreeMap<Rc<str>, Member>,
    joined: u64,
    /// The version of the metadata for which all partitions were shared out.
    seen: Option<i64>,
    /// The name and partition count of each topic that the group has consumed.
    read: BTreeMap<TopicId, (Rc<str>, u32)>,
    /// Whether the start offsets of added partitions are being written.
    is_initializing: bool,
    /// The group has changes that are not written yet.
    unwritten: bool,
    /// The number of writes issued so far, which is also the ID of the last one.
    writes: u64,
    /// Pending responses, each with the ID of the write it waits for.
    waiting: Vec<(u64, Asker, Told)>,
    wake_at: Nanos,
}

/// The topics without their added partitions: a member must not fetch from one before its start
/// offset is written, or the leader would apply `share.auto.offset.reset`.
struct AssignableTopics<'a> {
    topics: &'a dyn Topics,
    read: &'a BTreeMap<TopicId, (Rc<str>, u32)>,
}

impl Topics for AssignableTopics<'_> {
    fn version(&self) -> i64 {
        self.topics.version()
    }

    fn find(&self, name: &str) -> Option<(TopicId, u32)> {
        let (id, partitions) = self.topics.find(name)?;
        Some((id, self.read.get(&id).map_or(partitions, |(_, known)| partitions.min(*known))))
    }

    fn name(&self, id: TopicId) -> Option<Rc<str>> {
        self.topics.name(id)
    }

    fn each(&self, visit: &mut dyn FnMut(&Rc<str>)) {
        self.topics.each(visit);
    }
}

fn partitions_of(topic: TopicId, indexes: Range<u32>) -> impl Iterator<Item = TopicPartition> {
    let indexes = indexes.filter_map(|index| PartitionIndex::new(i32::try_from(index).ok()?));
    indexes.map(move |index| TopicPartition { topic, index })
}

impl ShareGroup {
    /// Creates an empty group that has not been written yet.
    pub fn new(id: Rc<str>) -> Self {
        Self {
            id,
            epoch: 0,
            members: BTreeMap::new(),
            joined: 0,
            seen: None,
            read: BTreeMap::new(),
            is_initializing: false,
            unwritten: true,
            writes: 0,
            waiting: Vec::new(),
            wake_at: Nanos::MAX,
        }
    }

    /// Handles a ShareGroupHeartbeat request.
    pub fn heartbeat(
        &mut self,
        now: Now,
        asker: Asker,
        beat: ShareBeat,
        topics: &dyn Topics,
        out: &mut Vec<Action>,
    ) {
        let told = match beat.epoch {
            LEAVE => self.leave(&beat.member_id, topics),
            _ => self.live(now, beat, topics),
        };
        let told = told.unwrap_or_else(Told::refused);
        if told.code != ErrorCode::None || !self.unwritten && self.waiting.is_empty() {
            out.push(Action::Tell(asker, Reply::Told(told)));
            return;
        }
        if self.unwritten {
            self.unwritten = false;
            self.writes += 1;
            out.push(Action::Write(self.writes, self.lines()));
        }
        self.waiting.push((self.writes, asker, told));
    }

    fn leave(&mut self, member: &Rc<str>, topics: &dyn Topics) -> Result<Told, Refusal> {
        self.members.remove(member).ok_or(ErrorCode::UnknownMemberId)?;
        self.share_out(topics);
        Ok(Told {
            code: ErrorCode::None,
            message: None,
            member_id: member.as_ref().to_owned(),
            epoch: LEAVE,
            interval: Duration::ZERO,
            assignment: None,
        })
    }

    fn live(&mut self, now: Now, beat: ShareBeat, topics: &dyn Topics) -> Result<Told, Refusal> {
        let id = Rc::clone(&beat.member_id);
        let joins = beat.epoch == 0;
        if joins && !self.members.contains_key(&id) && self.members.len() >= beat.size_max {
            return Err(Refusal {
                code: ErrorCode::GroupMaxSizeReached,
                message: "The share group has reached its maximum capacity.",
            });
        }
        if joins {
            self.joined += 1;
            let joined = self.joined;
            let fresh = || Member {
                rack_id: None,
                client_id: Rc::clone(&beat.client_id),
                client_host: Rc::clone(&beat.client_host),
                names: Vec::new(),
                joined,
                epoch: 0,
                previous_epoch: 0,
                assigned: Partitions::new(),
                deadline: Nanos::MAX,
            };
            self.members.entry(Rc::clone(&id)).or_insert_with(fresh);
        }
        let member = self.members.get_mut(&id).ok_or(ErrorCode::UnknownMemberId)?;
        if !joins && beat.epoch != member.epoch && beat.epoch != member.previous_epoch {
            return Err(Refusal {
                code: ErrorCode::FencedMemberEpoch,
                message: "The share group member epoch does not match.",
            });
        }
        // A member that missed its new epoch also missed its assignment.
        let mut must_tell = joins || beat.epoch != member.epoch;
        member.deadline = now.at + beat.session;
        self.wake_at = self.wake_at.min(member.deadline);
        member.rack_id = beat.rack_id.or(member.rack_id.take());
        let mut changed = joins && member.epoch == 0;
        if let Some(mut names) = beat.names {
            names.sort_unstable();
            names.dedup();
            changed |= names != member.names;
            member.names = names;
        }
        if changed || self.seen != Some(topics.version()) {
            self.share_out(topics);
        }
        let epoch = self.epoch;
        let member = self.members.get_mut(&id).ok_or(ErrorCode::UnknownMemberId)?;
        if member.epoch != epoch {
            member.previous_epoch = member.epoch;
            member.epoch = epoch;
            must_tell = true;
        }
        Ok(Told {
            code: ErrorCode::None,
            message: None,
            member_id: id.as_ref().to_owned(),
            epoch,
            interval: beat.interval,
            assignment: must_tell.then(|| member.assigned.clone()),
        })
    }

    /// Recomputes the assignment, and increments the group epoch if it changed.
    fn share_out(&mut self, topics: &dyn Topics) {
        self.seen = self.added_partitions(topics).is_empty().then(|| topics.version());
        let assignable = AssignableTopics { topics, read: &self.read };
        let mut members: Vec<(&Rc<str>, &mut Member)> = self.members.iter_mut().collect();
        members.sort_by_key(|(_, member)| member.joined);
        let names = members.iter().map(|(_, member)| member.names.as_slice());
        let mut shares = assign::assign(&names.collect::<Vec<_>>(), &assignable).into_iter();
        let mut changed = members.is_empty();
        for (_, member) in members {
            let share = shares.next().unwrap_or_default();
            changed |= member.assigned != share || member.epoch == 0;
            member.assigned = share;
        }
        self.epoch += i32::from(changed);
        let wanted = self.members.values().flat_map(|member| &member.names);
        for name in wanted {
            if let Some((id, partitions)) = topics.find(name)
                && !self.read.contains_key(&id)
            {
                // A deleted topic of the same name would stay in the group's record for ever.
                self.read.retain(|_, (known, _)| known != name);
                self.read.insert(id, (Rc::clone(name), partitions));
                self.unwritten = true;
            }
        }
    }

    /// Removes members whose session has expired.
    pub fn tick(&mut self, now: Now, topics: &dyn Topics) {
        let before = self.members.len();
        self.members.retain(|_, member| member.deadline > now.at);
        if self.members.len() < before {
            self.share_out(topics);
        }
        let deadlines = self.members.values().map(|member| member.deadline);
        self.wake_at = deadlines.min().unwrap_or(Nanos::MAX);
    }

    /// Handles the outcome of an [`Action::Write`] and sends the responses that waited for it.
    pub fn written(&mut self, write: u64, outcome: Result<(), ErrorCode>, out: &mut Vec<Action>) {
        self.unwritten |= outcome.is_err();
        let told = self.waiting.extract_if(.., |(wanted, ..)| *wanted <= write);
        for (_, asker, told) in told {
            let told = match outcome {
                Ok(()) => told,
                Err(code) => Told::refused(code.into()),
            };
            out.push(Action::Tell(asker, Reply::Told(told)));
        }
    }

    /// Whether the group has no members and no pending responses.
    pub fn is_idle(&self) -> bool {
        self.members.is_empty() && self.waiting.is_empty()
    }

    /// Returns when [`Self::tick`] must next be called.
    pub const fn wake_at(&self) -> Nanos {
        self.wake_at
    }

    /// Returns Kafka's name for the group's state.
    pub fn state(&self) -> &'static str {
        if self.members.is_empty() { "Empty" } else { "Stable" }
    }

    /// Returns the group epoch and a description of each member.
    pub fn describe(&self) -> (i32, Vec<SharePerson>) {
        let text = |text: &Rc<str>| text.as_ref().to_owned();
        let one = |(id, member): (&Rc<str>, &Member)| SharePerson {
            id: text(id),
            rack_id: member.rack_id.as_ref().map(text),
            epoch: member.epoch,
            client_id: text(&member.client_id),
            client_host: text(&member.client_host),
            names: member.names.iter().map(text).collect(),
            assigned: member.assigned.clone(),
        };
        (self.epoch, self.members.iter().map(one).collect())
    }

    /// Whether any member subscribes to `topic`.
    pub fn is_subscribed(&self, topic: &str) -> bool {
        self.members.values().any(|member| member.names.iter().any(|name| **name == *topic))
    }

    /// Returns all partitions of the topics that the group has consumed.
    pub fn places(&self) -> Vec<TopicPartition> {
        self.read.iter().flat_map(|(topic, (_, known))| partitions_of(*topic, 0..*known)).collect()
    }

    /// Partitions of the group's topics that it has not initialized, in ascending order. They start
    /// at offset 0, whatever `share.auto.offset.reset` says (KAFKA-20742).
    pub fn added_partitions(&self, topics: &dyn Topics) -> Vec<TopicPartition> {
        let added = self.read.iter().filter_map(|(topic, (name, known))| {
            let (_, partitions) = topics.find(name).filter(|(id, _)| id == topic)?;
            Some(partitions_of(*topic, *known..partitions))
        });
        added.flatten().collect()
    }

    /// The added partitions whose start offsets the caller must write; empty while another caller
    /// does that. Unless it is empty, [`Self::end_initializing`] must follow.
    pub fn begin_initializing(&mut self, topics: &dyn Topics) -> Vec<TopicPartition> {
        if self.is_initializing || self.seen == Some(topics.version()) {
            return Vec::new();
        }
        let added = self.added_partitions(topics);
        self.is_initializing = !added.is_empty();
        added
    }

    /// These partitions, in ascending order, have start offsets. The next heartbeat assigns them
    /// and retries the others.
    pub fn end_initializing(&mut self, initialized: &[TopicPartition]) {
        (self.is_initializing, self.seen) = (false, None);
        for partition in initialized {
            if let Some((_, known)) = self.read.get_mut(&partition.topic)
                && i64::from(*known) == i64::from(partition.index.get())
            {
                *known += 1;
                self.unwritten = true;
            }
        }
    }

    /// Adds a topic to the group's initialized topics, or removes it if `topic` is `None`. Returns
    /// the records to write.
    pub fn set_read(&mut self, id: TopicId, topic: Option<(Rc<str>, u32)>) -> Records {
        match topic {
            // Partitions that were added to a known topic still need their start offsets.
            Some(topic) => {
                self.read.entry(id).or_insert(topic);
            }
            None => {
                self.read.remove(&id);
            }
        }
        self.seen = None;
        self.lines()
    }

    fn lines(&self) -> Records {
        let mut lines = Records::default();
        let value = ShareGroupMetadataValue { epoch: self.epoch, metadata_hash: 0 };
        let initialized = self.read.iter().map(|(id, (name, partitions))| ShareTopicPartitions {
            topic_id: *id,
            topic_name: name,
            partitions: (0..*partitions).filter_map(|index| i32::try_from(index).ok()).collect(),
        });
        let read = ShareGroupStatePartitionMetadataValue {
            initialized_topics: initialized.collect(),
            ..ShareGroupStatePartitionMetadataValue::default()
        };
        let put = |into: &mut Vec<u8>| value.write(into);
        let group = self.id.as_ref();
        let added = lines.add(&GroupKey::ShareGroup { group }, Some(put)).and_then(|()| {
            let put = |into: &mut Vec<u8>| read.write(into);
            lines.add(&GroupKey::SharePartitions { group }, Some(put))
        });
        added.expect("names came from a request and fit a record");
        lines
    }

    /// Adds tombstones for the group's records.
    ///
    /// # Errors
    /// The group ID is too long for the record format, in which case no record was ever written for
    /// it.
    pub fn take_back(&self, lines: &mut Records) -> Result<(), EncodeError> {
        lines.tombstone(&GroupKey::SharePartitions { group: &self.id })?;
        lines.tombstone(&GroupKey::ShareGroup { group: &self.id })
    }

    /// Applies one record from the log.
    ///
    /// # Errors
    /// The value cannot be decoded as the type that its key specifies.
    pub fn replay(&mut self, about: GroupKey<'_>, value: &[u8]) -> Result<(), DecodeError> {
        self.unwritten = false;
        if matches!(about, GroupKey::ShareGroup { .. }) {
            self.epoch = ShareGroupMetadataValue::read(value)?.epoch;
            return Ok(());
        }
        let read = ShareGroupStatePartitionMetadataValue::read(value)?;
        let topics = read.initialized_topics.iter();
        self.read = topics
            .map(|topic| {
                let partitions = u32::try_from(topic.partitions.len()).unwrap_or(0);
                (topic.topic_id, (Rc::from(topic.topic_name), partitions))
            })
            .collect();
        Ok(())
    }
}

#[cfg(test)]
mod tests;
