//! The membership state machine of a share group (KIP-932): its members and their assigned
//! partitions.
//!
//! Any number of members may consume a partition, so there is no revocation and an assignment takes
//! effect immediately. Members are not persisted. After a restart or a coordinator change they are
//! unknown; they rejoin on their next heartbeat and keep their acquired records. Only the group's
//! existence, its number of members and the topics it has consumed are written to the log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use protocol::kafka::group_log::{
    GroupKey, GroupValue, ShareGroupMetadataValue, ShareGroupStatePartitionMetadataValue,
    ShareTopicPartitions,
};
use protocol::reader::DecodeError;
use protocol::wire::EncodeError;
use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};
use runtime::Nanos;

use super::classic::WaiterId;
use super::consumer::{
    Action, ConsumerHeartbeatResult, GroupError, LEAVE_GROUP_EPOCH, Partitions, Reply, TopicCatalog,
};
use super::subscribers::{self, ListCopies, TopicNames};
use crate::groups::size;
use crate::{Now, Records};

mod assign;

/// A ShareGroupHeartbeat request, as input to the state machine. Fields that are `None` are
/// unchanged.
#[derive(Debug, Clone)]
pub struct ShareHeartbeatParams {
    pub member_id: Rc<str>,
    pub epoch: i32,
    pub rack_id: Option<Rc<str>>,
    pub client_id: Rc<str>,
    pub client_host: Rc<str>,
    pub topic_names: Option<Vec<Rc<str>>>,
    /// A member that sends no heartbeat for this long is removed.
    pub session_timeout: Duration,
    /// The interval at which members should send heartbeats.
    pub heartbeat_interval: Duration,
    /// The maximum number of members in the group.
    pub size_max: usize,
    /// The limit on the cost of the differences between the subscriptions in the group.
    pub cost_max: usize,
}

impl ShareHeartbeatParams {
    /// An estimate of the settings and subscription in this request, in bytes.
    pub fn bytes(&self) -> usize {
        let names = self.topic_names.as_deref().map_or(0, size::names);
        size::texts([self.rack_id.as_deref(), Some(&self.client_id)]) + names
    }
}

#[derive(Debug)]
struct Member {
    rack_id: Option<Rc<str>>,
    client_id: Rc<str>,
    client_host: Rc<str>,
    topic_names: TopicNames,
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
pub struct ShareMemberDescription {
    pub id: String,
    pub rack_id: Option<String>,
    pub epoch: i32,
    pub client_id: String,
    pub client_host: String,
    pub topic_names: Arc<[String]>,
    pub assigned: Partitions,
}

/// A share group (KIP-932). See the module documentation.
#[derive(Debug)]
pub struct ShareGroup {
    /// When a cluster link last found the group on its source, in milliseconds since the Unix
    /// epoch. It is not stored.
    pub renewed_ms: Option<i64>,
    id: Rc<str>,
    /// The group epoch, incremented when the membership or the assignment changes.
    epoch: i32,
    members: BTreeMap<Rc<str>, Member>,
    joined: u64,
    /// How many members of the previous coordinator have not joined again.
    absent: usize,
    /// Members of the previous group coordinator that got `UnknownMemberId` and have not rejoined
    /// yet. Only their joins decrease `absent`.
    rejoining: BTreeSet<Rc<str>>,
    /// When the group was read from the log.
    loaded_at: Nanos,
    /// The number of present and absent members in the last record.
    member_count: usize,
    /// The metadata version for which the assignment was computed.
    metadata_version: Option<i64>,
    /// The name and partition count of each topic that the group has consumed.
    initialized_topics: BTreeMap<TopicId, (Rc<str>, u32)>,
    /// Whether the start offsets of added partitions are being written.
    is_initializing: bool,
    /// The group has changes that are not written yet.
    dirty: bool,
    /// The number of writes issued so far, which is also the ID of the last one.
    writes: u64,
    /// Pending responses, each with the ID of the write it waits for.
    waiting: Vec<(u64, WaiterId, ConsumerHeartbeatResult)>,
    wake_at: Nanos,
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
            absent: 0,
            renewed_ms: None,
            rejoining: BTreeSet::new(),
            loaded_at: Nanos::ZERO,
            member_count: 0,
            metadata_version: None,
            initialized_topics: BTreeMap::new(),
            is_initializing: false,
            dirty: true,
            writes: 0,
            waiting: Vec::new(),
            wake_at: Nanos::MAX,
        }
    }

    /// Handles a ShareGroupHeartbeat request.
    pub fn heartbeat(
        &mut self,
        now: Now,
        waiter: WaiterId,
        heartbeat: ShareHeartbeatParams,
        topics: &dyn TopicCatalog,
        out: &mut Vec<Action>,
    ) {
        self.expire_absent(now, heartbeat.session_timeout);
        let result = match heartbeat.epoch {
            LEAVE_GROUP_EPOCH => self.leave(&heartbeat.member_id, topics),
            _ => self.join_or_renew(now, heartbeat, topics),
        };
        let result = result.unwrap_or_else(ConsumerHeartbeatResult::error);
        self.count_members();
        if result.code != ErrorCode::None || !self.dirty && self.waiting.is_empty() {
            out.push(Action::Respond(waiter, Reply::Heartbeat(result)));
            return;
        }
        if self.dirty {
            self.write(out);
        }
        self.waiting.push((self.writes, waiter, result));
    }

    fn write(&mut self, out: &mut Vec<Action>) {
        self.dirty = false;
        self.writes += 1;
        out.push(Action::Write(self.writes, self.encode_records()));
    }

    fn expire_absent(&mut self, now: Now, session_timeout: Duration) {
        if now.at >= self.loaded_at + session_timeout {
            self.absent = 0;
            self.rejoining.clear();
        }
    }

    fn count_members(&mut self) {
        let count = self.members.len() + self.absent;
        self.dirty |= std::mem::replace(&mut self.member_count, count) != count;
    }

    /// Whether the group has members, including those of the previous group coordinator, which may
    /// join again for one `session_timeout`.
    pub fn has_members(&self, now: Now, session_timeout: Duration) -> bool {
        !self.members.is_empty() || self.absent > 0 && now.at < self.loaded_at + session_timeout
    }

    /// Checks that no consumer runs, so that the group's offsets may be changed.
    ///
    /// # Errors
    /// `NonEmptyGroup`, or `CoordinatorLoadInProgress` while members of the previous coordinator
    /// may still join again, which is for one `session_timeout`.
    pub fn check_empty(&mut self, now: Now, session_timeout: Duration) -> Result<(), ErrorCode> {
        self.expire_absent(now, session_timeout);
        self.count_members();
        match (self.is_idle(), self.absent) {
            (false, _) => Err(ErrorCode::NonEmptyGroup),
            (true, 0) => Ok(()),
            (true, _) => Err(ErrorCode::CoordinatorLoadInProgress),
        }
    }

    fn leave(
        &mut self,
        member: &Rc<str>,
        topics: &dyn TopicCatalog,
    ) -> Result<ConsumerHeartbeatResult, GroupError> {
        self.members.remove(member).ok_or(ErrorCode::UnknownMemberId)?;
        self.rebalance(topics);
        Ok(ConsumerHeartbeatResult {
            code: ErrorCode::None,
            message: None,
            member_id: member.as_ref().to_owned(),
            epoch: LEAVE_GROUP_EPOCH,
            interval: Duration::ZERO,
            assignment: None,
        })
    }

    fn join_or_renew(
        &mut self,
        now: Now,
        heartbeat: ShareHeartbeatParams,
        topics: &dyn TopicCatalog,
    ) -> Result<ConsumerHeartbeatResult, GroupError> {
        let id = Rc::clone(&heartbeat.member_id);
        let joins = heartbeat.epoch == 0;
        if joins && !self.members.contains_key(&id) && self.members.len() >= heartbeat.size_max {
            return Err(GroupError {
                code: ErrorCode::GroupMaxSizeReached,
                message: "The share group has reached its maximum capacity.",
            });
        }
        if !joins && !self.members.contains_key(&id) && self.rejoining.len() < self.absent {
            self.rejoining.insert(Rc::clone(&id));
        }
        let known = self.members.values().map(|member| &member.topic_names);
        let names = heartbeat.topic_names.map(|names| subscribers::intern(names, known));
        if let Some(names) = names.as_ref().filter(|_| joins || self.members.contains_key(&id)) {
            self.check_cost(&id, names, heartbeat.cost_max)?;
        }
        if joins && !self.members.contains_key(&id) {
            self.absent = self.absent.saturating_sub(usize::from(self.rejoining.remove(&id)));
            self.joined += 1;
            let member = Member {
                rack_id: None,
                client_id: Rc::clone(&heartbeat.client_id),
                client_host: Rc::clone(&heartbeat.client_host),
                topic_names: TopicNames::default(),
                joined: self.joined,
                epoch: 0,
                previous_epoch: 0,
                assigned: Partitions::new(),
                deadline: Nanos::MAX,
            };
            self.members.insert(Rc::clone(&id), member);
        }
        let member = self.members.get_mut(&id).ok_or(ErrorCode::UnknownMemberId)?;
        if !joins && heartbeat.epoch != member.epoch && heartbeat.epoch != member.previous_epoch {
            return Err(GroupError {
                code: ErrorCode::FencedMemberEpoch,
                message: "The share group member epoch does not match.",
            });
        }
        // A member that missed its new epoch also missed its assignment.
        let mut send_assignment = joins || heartbeat.epoch != member.epoch;
        member.deadline = now.at + heartbeat.session_timeout;
        self.wake_at = self.wake_at.min(member.deadline);
        member.rack_id = heartbeat.rack_id.or(member.rack_id.take());
        let mut changed = joins && member.epoch == 0;
        if let Some(names) = names {
            changed |= names != member.topic_names;
            member.topic_names = names;
        }
        if changed || self.metadata_version != Some(topics.version()) {
            self.rebalance(topics);
        }
        let epoch = self.epoch;
        let member = self.members.get_mut(&id).ok_or(ErrorCode::UnknownMemberId)?;
        if member.epoch != epoch {
            member.previous_epoch = member.epoch;
            member.epoch = epoch;
            send_assignment = true;
        }
        Ok(ConsumerHeartbeatResult {
            code: ErrorCode::None,
            message: None,
            member_id: id.as_ref().to_owned(),
            epoch,
            interval: heartbeat.heartbeat_interval,
            assignment: send_assignment.then(|| member.assigned.clone()),
        })
    }

    /// Removes members whose session has expired, and writes the lower count, so that the next
    /// group coordinator does not wait for them.
    pub fn tick(
        &mut self,
        now: Now,
        session_timeout: Duration,
        topics: &dyn TopicCatalog,
        out: &mut Vec<Action>,
    ) {
        let before = self.members.len();
        self.members.retain(|_, member| member.deadline > now.at);
        if self.members.len() < before {
            self.rebalance(topics);
        }
        self.expire_absent(now, session_timeout);
        if self.members.len() + self.absent < self.member_count {
            self.count_members();
            self.write(out);
        }
        let deadlines = self.members.values().map(|member| member.deadline);
        let absent_until = (self.absent > 0).then(|| self.loaded_at + session_timeout);
        self.wake_at = deadlines.chain(absent_until).min().unwrap_or(Nanos::MAX);
    }

    /// Handles the outcome of an [`Action::Write`] and sends the responses that waited for it.
    pub fn on_write_complete(
        &mut self,
        write: u64,
        outcome: Result<(), ErrorCode>,
        out: &mut Vec<Action>,
    ) {
        self.dirty |= outcome.is_err();
        let result = self.waiting.extract_if(.., |(wanted, ..)| *wanted <= write);
        for (_, waiter, result) in result {
            let result = match outcome {
                Ok(()) => result,
                Err(code) => ConsumerHeartbeatResult::error(code.into()),
            };
            out.push(Action::Respond(waiter, Reply::Heartbeat(result)));
        }
    }

    /// Returns the group epoch.
    pub const fn epoch(&self) -> i32 {
        self.epoch
    }

    /// Iterates over the id of each member and an estimate of its settings and subscription in
    /// bytes.
    pub fn member_bytes(&self) -> impl Iterator<Item = (&str, usize)> {
        self.members.iter().map(|(id, it)| {
            let texts = size::texts([it.rack_id.as_deref(), Some(&it.client_id)]);
            (&**id, texts + size::names(&it.topic_names))
        })
    }

    /// Returns `id` if it is a member, or was one at the previous group coordinator.
    pub fn find_member(&self, id: &str) -> Option<&str> {
        let found = self.members.get_key_value(id).map(|(id, _)| id);
        found.or_else(|| self.rejoining.get(id)).map(|id| &**id)
    }

    /// Iterates over the member id and the client id of each member.
    pub fn client_ids(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.members.iter().map(|(id, member)| (&**id, &*member.client_id))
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
    pub fn describe(&self) -> (i32, Vec<ShareMemberDescription>) {
        let text = |text: &Rc<str>| text.as_ref().to_owned();
        let mut lists = ListCopies::default();
        let one = |(id, member): (&Rc<str>, &Member)| ShareMemberDescription {
            id: text(id),
            rack_id: member.rack_id.as_ref().map(text),
            epoch: member.epoch,
            client_id: text(&member.client_id),
            client_host: text(&member.client_host),
            topic_names: lists.of(&member.topic_names),
            assigned: member.assigned.clone(),
        };
        (self.epoch, self.members.iter().map(one).collect())
    }

    /// Returns the topics that any member subscribes to.
    pub fn subscribed_topics(&self) -> BTreeSet<&str> {
        subscribers::distinct_names(self.members.values().map(|it| &it.topic_names)).collect()
    }

    /// Whether `topic` is one of the group's initialized topics. Deleting the group deletes the
    /// share state of those topics only.
    pub fn has_topic(&self, topic: TopicId) -> bool {
        self.initialized_topics.contains_key(&topic)
    }

    /// The number of partitions of the initialized topics. A deleted topic counts as one, because
    /// only its name and id remain.
    pub fn partition_count(&self, topics: &dyn TopicCatalog) -> usize {
        let count = |id: &TopicId| Some(topics.find(&topics.name(*id)?)?.1 as usize);
        self.initialized_topics.keys().map(|id| count(id).unwrap_or(1)).sum()
    }

    /// The ids of the initialized topics.
    pub fn topic_ids(&self) -> impl Iterator<Item = TopicId> {
        self.initialized_topics.keys().copied()
    }

    /// Returns all partitions of the topics that the group has consumed.
    pub fn partitions(&self) -> Vec<TopicPartition> {
        self.initialized_topics
            .iter()
            .flat_map(|(topic, (_, known))| partitions_of(*topic, 0..*known))
            .collect()
    }

    /// Partitions of the group's topics that it has not initialized, in ascending order. They start
    /// at offset 0, whatever `share.auto.offset.reset` says (KAFKA-20742).
    pub fn added_partitions(&self, topics: &dyn TopicCatalog) -> Vec<TopicPartition> {
        let added = self.initialized_topics.iter().filter_map(|(topic, (_, known))| {
            // Look up the current name by id, because `topic restore --as` can rename a topic.
            let (_, partitions) = topics.find(&topics.name(*topic)?)?;
            Some(partitions_of(*topic, *known..partitions))
        });
        added.flatten().collect()
    }

    /// The added partitions whose start offsets the caller must write; empty while another caller
    /// does that. Unless it is empty, [`Self::end_initializing`] must follow.
    pub fn begin_initializing(&mut self, topics: &dyn TopicCatalog) -> Vec<TopicPartition> {
        if self.is_initializing || self.metadata_version == Some(topics.version()) {
            return Vec::new();
        }
        let added = self.added_partitions(topics);
        self.is_initializing = !added.is_empty();
        added
    }

    /// These partitions, in ascending order, have start offsets. The next heartbeat assigns them
    /// and retries the others.
    pub fn end_initializing(&mut self, initialized: &[TopicPartition]) {
        (self.is_initializing, self.metadata_version) = (false, None);
        for partition in initialized {
            if let Some((_, known)) = self.initialized_topics.get_mut(&partition.topic)
                && i64::from(*known) == i64::from(partition.index.get())
            {
                *known += 1;
                self.dirty = true;
            }
        }
    }

    /// Adds a topic to the group's initialized topics, or removes it if `topic` is `None`. The
    /// caller must then write [`Self::encode_records`].
    pub fn set_initialized_topic(&mut self, id: TopicId, topic: Option<(Rc<str>, u32)>) {
        match topic {
            // Partitions that were added to a known topic still need their start offsets.
            Some(topic) => {
                self.initialized_topics.entry(id).or_insert(topic);
            }
            None => {
                self.initialized_topics.remove(&id);
            }
        }
        self.metadata_version = None;
    }

    /// Encodes the group's records.
    pub fn encode_records(&self) -> Records {
        let mut records = Records::default();
        let member_count = i32::try_from(self.member_count).unwrap_or(i32::MAX);
        let value = ShareGroupMetadataValue { epoch: self.epoch, metadata_hash: 0, member_count };
        let initialized =
            self.initialized_topics.iter().map(|(id, (name, partitions))| ShareTopicPartitions {
                topic_id: *id,
                topic_name: name,
                partitions: (0..*partitions)
                    .filter_map(|index| i32::try_from(index).ok())
                    .collect(),
            });
        let read = ShareGroupStatePartitionMetadataValue {
            initialized_topics: initialized.collect(),
            ..ShareGroupStatePartitionMetadataValue::default()
        };
        let put = |into: &mut Vec<u8>| value.write(into);
        let group = self.id.as_ref();
        let added = records.add(&GroupKey::ShareGroup { group }, Some(put)).and_then(|()| {
            let put = |into: &mut Vec<u8>| read.write(into);
            records.add(&GroupKey::SharePartitions { group }, Some(put))
        });
        added.expect("names came from a request and fit a record");
        records
    }

    /// Adds tombstones for the group's records.
    ///
    /// # Errors
    /// The group ID is too long for the record format, in which case no record was ever written for
    /// it.
    pub fn add_tombstones(&self, records: &mut Records) -> Result<(), EncodeError> {
        records.tombstone(&GroupKey::SharePartitions { group: &self.id })?;
        records.tombstone(&GroupKey::ShareGroup { group: &self.id })
    }

    /// Applies one record from the log.
    ///
    /// # Errors
    /// The value cannot be decoded as the type that its key specifies.
    pub fn replay(&mut self, key: GroupKey<'_>, value: &[u8]) -> Result<(), DecodeError> {
        self.dirty = false;
        if matches!(key, GroupKey::ShareGroup { .. }) {
            let value = ShareGroupMetadataValue::read(value)?;
            self.epoch = value.epoch;
            self.member_count = usize::try_from(value.member_count).unwrap_or(0);
            return Ok(());
        }
        let read = ShareGroupStatePartitionMetadataValue::read(value)?;
        let topics = read.initialized_topics.iter();
        self.initialized_topics = topics
            .map(|topic| {
                let partitions = u32::try_from(topic.partitions.len()).unwrap_or(0);
                (topic.topic_id, (Rc::from(topic.topic_name), partitions))
            })
            .collect();
        Ok(())
    }

    /// Must be called after the last [`Self::replay`].
    pub const fn finish_replay(&mut self, now: Now) {
        (self.absent, self.loaded_at) = (self.member_count, now.at);
        if self.absent > 0 {
            self.wake_at = now.at;
        }
    }
}

#[cfg(test)]
mod tests;
