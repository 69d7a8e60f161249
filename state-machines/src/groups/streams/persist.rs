//! Encodes a streams group as `__consumer_offsets` records, and restores it from them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use protocol::kafka::group_log::{
    CurrentTasks, GroupKey, GroupValue, StreamsGroupCurrentMemberAssignmentValue,
    StreamsGroupMemberMetadataValue, StreamsGroupMetadataValue,
    StreamsGroupTargetAssignmentMemberValue, StreamsGroupTargetAssignmentMetadataValue, StreamsKey,
};
use protocol::kafka::streams_group_heartbeat::{KeyValue, StreamsEndpoint};
use protocol::reader::DecodeError;
use protocol::wire::EncodeError;

use super::member::{Member, Profile};
use super::tasks::{Task, TaskSet, Tasks, by_subtopology, from_ids, to_ids};
use super::{Now, StreamsGroup, Topology};
use crate::Records;

const NAMES_FIT: &str = "names came from a request and fit a record";

/// The name of the assignment setting, as stored in the group's metadata record.
const STANDBY_REPLICAS_KEY: &str = "num.standby.replicas";

/// Identifies one of the group's records.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RecordKey {
    Topology,
    Member(Arc<str>),
    Group,
    TargetMember(Arc<str>),
    Target,
    CurrentMember(Arc<str>),
}

impl RecordKey {
    /// Returns the keys of a member's three records.
    pub(super) fn of_member(id: &Arc<str>) -> [Self; 3] {
        let id = || Arc::clone(id);
        [Self::Member(id()), Self::TargetMember(id()), Self::CurrentMember(id())]
    }

    fn to_streams_key(&self) -> StreamsKey<'_> {
        match self {
            Self::Topology => StreamsKey::Topology,
            Self::Member(id) => StreamsKey::Member(id),
            Self::Group => StreamsKey::Group,
            Self::TargetMember(id) => StreamsKey::TargetMember(id),
            Self::Target => StreamsKey::Target,
            Self::CurrentMember(id) => StreamsKey::CurrentMember(id),
        }
    }
}

impl StreamsGroup {
    /// Encodes the current values of the given records, with tombstones for removed members.
    pub(super) fn records(&self, record_keys: &BTreeSet<RecordKey>) -> Records {
        let mut records = Records::default();
        for record_key in record_keys {
            self.add(&mut records, record_key).expect(NAMES_FIT);
        }
        records
    }

    fn add(&self, records: &mut Records, record_key: &RecordKey) -> Result<(), EncodeError> {
        let key = GroupKey::Streams { group: &self.id, about: record_key.to_streams_key() };
        let member = match record_key {
            RecordKey::Member(id) | RecordKey::TargetMember(id) | RecordKey::CurrentMember(id) => {
                let Some(member) = self.members.get(id) else { return records.tombstone(&key) };
                member
            }
            RecordKey::Topology => {
                let Some(topology) = &self.topology else { return records.tombstone(&key) };
                let put = |into: &mut Vec<u8>| {
                    into.extend_from_slice(&topology.bytes);
                    Ok(())
                };
                return records.add(&key, Some(put));
            }
            RecordKey::Group => {
                let standby = self.standby_replicas.to_string();
                let ready = self.topology.as_ref().filter(|_| self.layout.is_ready());
                let value = StreamsGroupMetadataValue {
                    epoch: self.epoch,
                    metadata_hash: self.metadata_hash,
                    validated_topology_epoch: ready.map_or(-1, |topology| topology.epoch),
                    last_assignment_configs: Some(vec![KeyValue {
                        key: STANDBY_REPLICAS_KEY,
                        value: &standby,
                    }]),
                    ..StreamsGroupMetadataValue::default()
                };
                return records.add(&key, Some(|into: &mut Vec<u8>| value.write(into)));
            }
            RecordKey::Target => {
                let value = StreamsGroupTargetAssignmentMetadataValue {
                    assignment_epoch: self.target_epoch,
                    ..StreamsGroupTargetAssignmentMetadataValue::default()
                };
                return records.add(&key, Some(|into: &mut Vec<u8>| value.write(into)));
            }
        };
        match record_key {
            RecordKey::TargetMember(_) => {
                let [active_tasks, standby_tasks, warmup_tasks] = member.target.roles().map(to_ids);
                let value = StreamsGroupTargetAssignmentMemberValue {
                    active_tasks,
                    standby_tasks,
                    warmup_tasks,
                };
                records.add(&key, Some(|into: &mut Vec<u8>| value.write(into)))
            }
            RecordKey::CurrentMember(_) => {
                let value = member.current();
                records.add(&key, Some(|into: &mut Vec<u8>| value.write(into)))
            }
            _ => {
                let value = member.profile.record();
                records.add(&key, Some(|into: &mut Vec<u8>| value.write(into)))
            }
        }
    }

    /// Adds tombstones for all records that the log may hold for an empty group.
    ///
    /// # Errors
    /// An ID is too long for the record format, in which case no record was ever written for it.
    pub fn add_tombstones(&self, records: &mut Records) -> Result<(), EncodeError> {
        let removed = self.dirty.iter().map(RecordKey::to_streams_key);
        let removed = removed.filter(|about| {
            !matches!(about, StreamsKey::Topology | StreamsKey::Group | StreamsKey::Target)
        });
        let own = [StreamsKey::Target, StreamsKey::Group, StreamsKey::Topology];
        for about in removed.chain(own) {
            records.tombstone(&GroupKey::Streams { group: &self.id, about })?;
        }
        Ok(())
    }

    /// Applies one record from the log. Call [`Self::finish_replay`] after the last record.
    ///
    /// # Errors
    /// The value cannot be decoded as the type that its key specifies.
    pub fn replay(
        &mut self,
        about: StreamsKey<'_>,
        value: Option<&[u8]>,
    ) -> Result<(), DecodeError> {
        match about {
            StreamsKey::Group => {
                let value = value.map(StreamsGroupMetadataValue::read).transpose()?;
                let value = value.unwrap_or_default();
                (self.epoch, self.metadata_hash) = (value.epoch, value.metadata_hash);
                let configs = value.last_assignment_configs.unwrap_or_default();
                let standby = configs.iter().find(|it| it.key == STANDBY_REPLICAS_KEY);
                self.standby_replicas = standby.and_then(|it| it.value.parse().ok()).unwrap_or(0);
            }
            StreamsKey::Target => {
                let value = value.map(StreamsGroupTargetAssignmentMetadataValue::read);
                self.target_epoch = value.transpose()?.unwrap_or_default().assignment_epoch;
            }
            StreamsKey::Topology => self.topology = value.map(Topology::read).transpose()?,
            StreamsKey::Member(id) => match value {
                Some(value) => {
                    let value = StreamsGroupMemberMetadataValue::read(value)?;
                    self.entry(id).profile = Profile::restore(&value);
                }
                None => drop(self.members.remove(id)),
            },
            StreamsKey::TargetMember(id) => {
                let Some(value) = value else { return Ok(()) };
                let value = StreamsGroupTargetAssignmentMemberValue::read(value)?;
                let roles = [&value.active_tasks, &value.standby_tasks, &value.warmup_tasks];
                self.entry(id).target = Tasks::of(roles.map(|role| from_ids(role)));
            }
            StreamsKey::CurrentMember(id) => {
                let Some(value) = value else { return Ok(()) };
                let value = StreamsGroupCurrentMemberAssignmentValue::read(value)?;
                self.entry(id).restore(&value);
            }
        }
        Ok(())
    }

    fn entry(&mut self, id: &str) -> &mut Member {
        self.members.entry(Arc::from(id)).or_default()
    }

    /// Rebuilds derived state after replay. Every member starts with a full session timeout.
    pub fn finish_replay(&mut self, now: Now, session: Duration) {
        // Drop members that have no metadata record.
        let lacks_metadata = |member: &Member| member.profile.rebalance_timeout.is_zero();
        let incomplete = self.members.extract_if(.., |_, member| lacks_metadata(member));
        let incomplete: Vec<Arc<str>> = incomplete.map(|(id, _)| id).collect();
        self.dirty = incomplete.iter().flat_map(RecordKey::of_member).collect();
        for (id, member) in &mut self.members {
            if let Some(name) = &member.profile.instance_id {
                self.static_members.insert(name.clone(), Arc::clone(id));
            }
            member.deadline = now.at + session;
            if !member.revoking.is_empty() {
                member.revocation_deadline = Some(now.at + member.profile.rebalance_timeout);
            }
        }
        self.empty_since_ms = now.wall_ms;
        self.wake_at = self.next_deadline();
    }

    /// Whether the replayed records describe an existing group.
    pub fn exists(&self) -> bool {
        self.epoch != 0 || !self.members.is_empty()
    }
}

impl Profile {
    fn record(&self) -> StreamsGroupMemberMetadataValue<'_> {
        let tags = self.tags.iter().map(|(key, value)| KeyValue { key, value });
        StreamsGroupMemberMetadataValue {
            instance_id: self.instance_id.as_deref(),
            rack_id: self.rack_id.as_deref(),
            client_id: &self.client_id,
            client_host: &self.client_host,
            rebalance_timeout_ms: i32::try_from(self.rebalance_timeout.as_millis())
                .unwrap_or(i32::MAX),
            topology_epoch: self.topology_epoch,
            process_id: &self.process_id,
            user_endpoint: self.endpoint(),
            client_tags: tags.collect(),
        }
    }

    /// Returns the member's Interactive Queries endpoint in its wire form.
    pub fn endpoint(&self) -> Option<StreamsEndpoint<'_>> {
        self.endpoint.as_ref().map(|(host, port)| StreamsEndpoint { host, port: *port })
    }

    fn restore(value: &StreamsGroupMemberMetadataValue<'_>) -> Self {
        let owned = |text: Option<&str>| text.map(str::to_owned);
        let tags = value.client_tags.iter();
        let millis = u64::try_from(value.rebalance_timeout_ms).unwrap_or(0);
        Self {
            instance_id: owned(value.instance_id),
            rack_id: owned(value.rack_id),
            client_id: value.client_id.to_owned(),
            client_host: value.client_host.to_owned(),
            // Zero is reserved for members that have no metadata record.
            rebalance_timeout: Duration::from_millis(millis.max(1)),
            topology_epoch: value.topology_epoch,
            process_id: value.process_id.to_owned(),
            endpoint: value.user_endpoint.as_ref().map(|it| (it.host.to_owned(), it.port)),
            tags: tags.map(|it| (it.key.to_owned(), it.value.to_owned())).collect(),
        }
    }
}

impl Member {
    fn current(&self) -> StreamsGroupCurrentMemberAssignmentValue<'_> {
        let active = |tasks| self.current_tasks(tasks, true);
        let standby = |tasks| self.current_tasks(tasks, false);
        StreamsGroupCurrentMemberAssignmentValue {
            member_epoch: self.epoch,
            previous_member_epoch: self.previous_epoch,
            state: if !self.revoking.is_empty() {
                2
            } else if self.assigned == self.target {
                1
            } else {
                3
            },
            active_tasks: active(&self.assigned.active),
            standby_tasks: standby(&self.assigned.standby),
            warmup_tasks: standby(&self.assigned.warmup),
            active_tasks_pending_revocation: active(&self.revoking.active),
            standby_tasks_pending_revocation: standby(&self.revoking.standby),
            warmup_tasks_pending_revocation: standby(&self.revoking.warmup),
        }
    }

    /// Encodes tasks for the current assignment record. Only active tasks carry assignment epochs.
    fn current_tasks<'a>(&self, tasks: &'a TaskSet, are_active: bool) -> Vec<CurrentTasks<'a>> {
        let one = |(subtopology, partitions): (&'a Arc<str>, Vec<i32>)| {
            let since = |index: &i32| {
                self.assignment_epochs.get(&(Arc::clone(subtopology), *index)).copied()
            };
            let since = partitions.iter().map(since).collect::<Option<Vec<i32>>>();
            let assignment_epochs = since.filter(|_| are_active);
            CurrentTasks { subtopology_id: subtopology, partitions, assignment_epochs }
        };
        by_subtopology(tasks).map(one).collect()
    }

    fn restore(&mut self, value: &StreamsGroupCurrentMemberAssignmentValue<'_>) {
        (self.epoch, self.previous_epoch) = (value.member_epoch, value.previous_member_epoch);
        let tasks = |of: &[CurrentTasks<'_>]| -> TaskSet {
            of.iter().flat_map(tasks_with_epochs).map(|(task, _)| task).collect()
        };
        self.assigned = Tasks::of([
            tasks(&value.active_tasks),
            tasks(&value.standby_tasks),
            tasks(&value.warmup_tasks),
        ]);
        self.revoking = Tasks::of([
            tasks(&value.active_tasks_pending_revocation),
            tasks(&value.standby_tasks_pending_revocation),
            tasks(&value.warmup_tasks_pending_revocation),
        ]);
        let active = value.active_tasks.iter().chain(&value.active_tasks_pending_revocation);
        let active = active.flat_map(tasks_with_epochs);
        self.assignment_epochs = active.filter_map(|(task, since)| Some((task, since?))).collect();
    }
}

/// Iterates over the tasks of a record entry, each with its assignment epoch if the record has one.
fn tasks_with_epochs<'a>(
    of: &'a CurrentTasks<'_>,
) -> impl Iterator<Item = (Task, Option<i32>)> + 'a {
    let subtopology: Arc<str> = Arc::from(of.subtopology_id);
    let since = of.assignment_epochs.as_deref().unwrap_or_default();
    let tasks = of.partitions.iter().enumerate();
    tasks.map(move |(at, index)| ((Arc::clone(&subtopology), *index), since.get(at).copied()))
}
