//! Encodes a consumer group as `__consumer_offsets` records, and restores it from them.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use protocol::kafka::consumer_protocol::ConsumerProtocolSubscription;
use protocol::kafka::group_log::{
    ClassicMemberMetadata, ClassicProtocol, ConsumerGroupCurrentMemberAssignmentValue,
    ConsumerGroupMemberMetadataValue, ConsumerGroupMetadataValue,
    ConsumerGroupTargetAssignmentMemberValue, ConsumerGroupTargetAssignmentMetadataValue,
    CurrentPartitions, GroupKey, GroupValue, TargetPartitions,
};
use protocol::reader::DecodeError;
use protocol::wire::EncodeError;
use protocol::{PartitionIndex, TopicId, TopicPartition};

use super::super::subscribers;
use super::member::{ClassicMemberState, Member, MemberState};
use super::{ConsumerGroup, DirtyMemberRecords, DirtyRecords, Now, Partitions, Records};

const NAMES_FIT: &str = "names and partitions came from a request and fit a record";

impl MemberState {
    const fn code(self) -> i8 {
        match self {
            Self::Stable => 0,
            Self::Revoking => 1,
            Self::Waiting => 2,
        }
    }

    const fn new(code: i8) -> Self {
        match code {
            0 => Self::Stable,
            1 => Self::Revoking,
            // The member is reconciled again on its next heartbeat.
            _ => Self::Waiting,
        }
    }
}

impl ConsumerGroup {
    /// Encodes the current values of the dirty records.
    pub(super) fn encode_records(&self, dirty: &DirtyRecords) -> Records {
        let mut records = Records::default();
        let group = self.id.as_ref();
        if dirty.classic {
            records.tombstone(&GroupKey::Group { group }).expect(NAMES_FIT);
        }
        for (id, dirty) in &dirty.members {
            self.add_member(&mut records, id, *dirty).expect(NAMES_FIT);
        }
        if dirty.group {
            let value =
                ConsumerGroupMetadataValue { epoch: self.epoch, metadata_hash: self.metadata_hash };
            add(&mut records, GroupKey::ConsumerGroup { group }, &value).expect(NAMES_FIT);
        }
        if dirty.target {
            let value = ConsumerGroupTargetAssignmentMetadataValue {
                assignment_epoch: self.target_epoch,
                ..ConsumerGroupTargetAssignmentMetadataValue::default()
            };
            add(&mut records, GroupKey::Target { group }, &value).expect(NAMES_FIT);
        }
        records
    }

    fn add_member(
        &self,
        records: &mut Records,
        member_id: &str,
        dirty: DirtyMemberRecords,
    ) -> Result<(), EncodeError> {
        let (group, member) = (self.id.as_ref(), member_id);
        let Some(state) = self.members.get(member_id) else {
            records.tombstone(&GroupKey::CurrentMember { group, member })?;
            records.tombstone(&GroupKey::TargetMember { group, member })?;
            return records.tombstone(&GroupKey::Member { group, member });
        };
        if dirty.metadata {
            let value = ConsumerGroupMemberMetadataValue {
                instance_id: state.instance_id.as_deref(),
                rack_id: state.rack_id.as_deref(),
                client_id: &state.client_id,
                client_host: &state.client_host,
                subscribed_topic_names: state.topic_names.iter().map(AsRef::as_ref).collect(),
                subscribed_topic_regex: state.topic_regex.as_deref(),
                rebalance_timeout_ms: i32::try_from(state.rebalance_timeout.as_millis())
                    .unwrap_or(i32::MAX),
                server_assignor: state.assignor.as_deref(),
                classic_member_metadata: state.classic.as_ref().map(ClassicMemberState::record),
            };
            add(records, GroupKey::Member { group, member }, &value)?;
        }
        if dirty.target {
            let topic_partitions = by_topic(&state.target)
                .map(|(topic_id, partitions)| TargetPartitions { topic_id, partitions });
            let value = ConsumerGroupTargetAssignmentMemberValue {
                topic_partitions: topic_partitions.collect(),
            };
            add(records, GroupKey::TargetMember { group, member }, &value)?;
        }
        if dirty.current {
            let value = ConsumerGroupCurrentMemberAssignmentValue {
                member_epoch: state.epoch,
                previous_member_epoch: state.previous_epoch,
                state: state.state.code(),
                assigned_partitions: current(&state.assigned, state),
                partitions_pending_revocation: current(&state.revoking, state),
            };
            add(records, GroupKey::CurrentMember { group, member }, &value)?;
        }
        Ok(())
    }

    /// Adds tombstones for all records that the log may hold for an empty group.
    ///
    /// # Errors
    /// An ID is too long for the record format, in which case no record was ever written for it.
    pub fn add_tombstones(&self, records: &mut Records) -> Result<(), EncodeError> {
        let group = self.id.as_ref();
        for member in self.dirty.members.keys() {
            self.add_member(records, member, DirtyMemberRecords::default())?;
        }
        if self.dirty.classic {
            records.tombstone(&GroupKey::Group { group })?;
        }
        records.tombstone(&GroupKey::Target { group })?;
        records.tombstone(&GroupKey::ConsumerGroup { group })
    }

    /// Applies one record from the log. Call [`Self::finish_replay`] after the last record.
    ///
    /// # Errors
    /// The value cannot be decoded as the type that its key specifies.
    pub fn replay(&mut self, key: GroupKey<'_>, value: Option<&[u8]>) -> Result<(), DecodeError> {
        match key {
            GroupKey::ConsumerGroup { .. } => {
                let value = value.map(ConsumerGroupMetadataValue::read).transpose()?;
                let value = value.unwrap_or_default();
                self.epoch = value.epoch;
                self.metadata_hash = value.metadata_hash;
            }
            GroupKey::Target { .. } => {
                let value = value.map(ConsumerGroupTargetAssignmentMetadataValue::read);
                self.target_epoch = value.transpose()?.unwrap_or_default().assignment_epoch;
            }
            GroupKey::Member { member, .. } => match value {
                Some(value) => {
                    let value = ConsumerGroupMemberMetadataValue::read(value)?;
                    self.entry(member).apply_metadata(&value);
                }
                None => {
                    self.members.remove(member);
                }
            },
            GroupKey::TargetMember { member, .. } => match value {
                Some(value) => {
                    let value = ConsumerGroupTargetAssignmentMemberValue::read(value)?;
                    let all = value.topic_partitions.iter();
                    self.entry(member).target =
                        partitions(all.map(|one| (one.topic_id, one.partitions.as_slice())));
                }
                None => {
                    if let Some(member) = self.members.get_mut(member) {
                        member.target = Partitions::new();
                    }
                }
            },
            GroupKey::CurrentMember { member, .. } => {
                let Some(value) = value else { return Ok(()) };
                let value = ConsumerGroupCurrentMemberAssignmentValue::read(value)?;
                let member = self.entry(member);
                member.epoch = value.member_epoch;
                member.previous_epoch = value.previous_member_epoch;
                member.state = MemberState::new(value.state);
                member.assigned = held(&value.assigned_partitions);
                member.revoking = held(&value.partitions_pending_revocation);
                let all = value.assigned_partitions.iter();
                let all = all.chain(&value.partitions_pending_revocation);
                member.assignment_epochs = all.flat_map(assignment_epochs_of).collect();
            }
            GroupKey::Offset { .. }
            | GroupKey::Group { .. }
            | GroupKey::PartitionMetadata { .. }
            | GroupKey::RegularExpression { .. }
            | GroupKey::ShareGroup { .. }
            | GroupKey::SharePartitions { .. }
            | GroupKey::Streams { .. }
            | GroupKey::Unknown(_) => {}
        }
        Ok(())
    }

    fn entry(&mut self, id: &str) -> &mut Member {
        if !self.members.contains_key(id) {
            self.members.insert(Rc::from(id), Member::new());
        }
        self.members.get_mut(id).expect("the member was just inserted")
    }

    /// Rebuilds derived state after replay. Every member starts with a full session timeout.
    pub fn finish_replay(&mut self, now: Now) {
        self.dirty = DirtyRecords::default();
        // Drop members that have no metadata record.
        let lacks_metadata = |member: &Member| member.rebalance_timeout.is_zero();
        let incomplete: Vec<Rc<str>> = self
            .members
            .iter()
            .filter(|(_, member)| lacks_metadata(member))
            .map(|(id, _)| Rc::clone(id))
            .collect();
        for id in incomplete {
            self.members.remove(&id);
            self.dirty.member(&id).metadata = true;
        }
        for (id, member) in &mut self.members {
            if let Some(name) = &member.instance_id {
                self.static_members.insert(Rc::clone(name), Rc::clone(id));
            }
            // A log written by another implementation may assign a partition to two members. The
            // first keeps it, and the second waits.
            let mut own = |partition: &TopicPartition| {
                let owner = self.owners.entry(*partition).or_insert_with(|| Rc::clone(id));
                *owner == *id
            };
            let all = member.assigned.len();
            member.assigned.retain(&mut own);
            member.revoking.retain(&mut own);
            if member.assigned.len() < all && member.state == MemberState::Stable {
                member.state = MemberState::Waiting;
            }
            let session = member.session_timeout();
            member.deadline = now.at + session.unwrap_or(self.config.session_timeout);
            if member.state == MemberState::Revoking && member.classic.is_none() {
                member.revocation_deadline = Some(now.at + member.rebalance_timeout);
            }
        }
        subscribers::intern_all(self.members.values_mut().map(|member| &mut member.topic_names));
        self.regexes = self.used_regexes().into_iter().map(|regex| (regex, None)).collect();
        self.empty_since_ms = now.wall_ms;
        self.metadata_version = None;
        self.wake_at = self.next_deadline();
        if self.can_downgrade() {
            // A downgrade was due when the previous group coordinator stopped.
            self.wake_at = now.at;
        }
    }

    /// Whether the replayed records describe an existing group.
    pub fn exists(&self) -> bool {
        self.epoch != 0 || !self.members.is_empty()
    }
}

impl Member {
    fn apply_metadata(&mut self, value: &ConsumerGroupMemberMetadataValue<'_>) {
        self.instance_id = value.instance_id.map(Rc::from);
        self.rack_id = value.rack_id.map(Rc::from);
        self.client_id = Rc::from(value.client_id);
        self.client_host = Rc::from(value.client_host);
        let names = value.subscribed_topic_names.iter().map(|name| Rc::from(*name));
        self.topic_names = subscribers::intern(names.collect(), std::iter::empty());
        self.topic_regex =
            value.subscribed_topic_regex.filter(|text| !text.is_empty()).map(Rc::from);
        let millis = u64::try_from(value.rebalance_timeout_ms).unwrap_or(0);
        // Zero is reserved for members that have no metadata record.
        self.rebalance_timeout = Duration::from_millis(millis.max(1));
        self.assignor = value.server_assignor.map(Rc::from);
        // A classic member always has at least one protocol.
        let classic = value.classic_member_metadata.as_ref();
        self.classic = classic
            .filter(|it| !it.supported_protocols.is_empty())
            .map(ClassicMemberState::restore);
    }
}

impl ClassicMemberState {
    fn record(&self) -> ClassicMemberMetadata<'_> {
        ClassicMemberMetadata {
            session_timeout_ms: i32::try_from(self.session_timeout.as_millis()).unwrap_or(i32::MAX),
            supported_protocols: self
                .protocols
                .iter()
                .map(|(name, metadata)| ClassicProtocol { name, metadata })
                .collect(),
        }
    }

    fn restore(value: &ClassicMemberMetadata<'_>) -> Self {
        let millis = u64::try_from(value.session_timeout_ms).unwrap_or(0);
        let protocols = value.supported_protocols.iter();
        let protocols: Vec<_> = protocols
            .map(|one| (Rc::from(one.name), Bytes::copy_from_slice(one.metadata)))
            .collect();
        let first = protocols.first().map(|(_, metadata): &(Rc<str>, Bytes)| metadata.as_ref());
        let subscription = ConsumerProtocolSubscription::read(first.unwrap_or_default());
        Self {
            session_timeout: Duration::from_millis(millis),
            version: subscription.map_or(0, |(version, _)| version),
            protocols,
            rebalance_deadline: None,
        }
    }
}

fn add<'a>(
    records: &mut Records,
    key: GroupKey<'_>,
    value: &impl GroupValue<'a>,
) -> Result<(), EncodeError> {
    records.add(&key, Some(|into: &mut Vec<u8>| value.write(into)))
}

/// Groups partition indexes by topic.
pub fn by_topic(partitions: &Partitions) -> impl Iterator<Item = (TopicId, Vec<i32>)> {
    let mut rest = partitions.iter().peekable();
    std::iter::from_fn(move || {
        let first = rest.next()?;
        let mut indexes = vec![first.index.get()];
        while let Some(next) = rest.next_if(|next| next.topic == first.topic) {
            indexes.push(next.index.get());
        }
        Some((first.topic, indexes))
    })
}

/// The inverse of [`by_topic`]. Invalid partition indexes are dropped.
pub fn partitions<'a>(topics: impl Iterator<Item = (TopicId, &'a [i32])>) -> Partitions {
    let one = |(topic, indexes): (TopicId, &'a [i32])| {
        let indexes = indexes.iter().filter_map(|index| PartitionIndex::new(*index));
        indexes.map(move |index| TopicPartition { topic, index })
    };
    topics.flat_map(one).collect()
}

fn current(partitions: &Partitions, member: &Member) -> Vec<CurrentPartitions> {
    let one = |(topic_id, partitions): (TopicId, Vec<i32>)| {
        let since = partitions.iter().map(|index| {
            let index = PartitionIndex::new(*index)?;
            member.assignment_epochs.get(&TopicPartition { topic: topic_id, index }).copied()
        });
        let assignment_epochs = since.collect();
        CurrentPartitions { topic_id, partitions, assignment_epochs }
    };
    by_topic(partitions).map(one).collect()
}

/// Returns the epoch in which each partition was assigned. Older records do not have this field.
fn assignment_epochs_of(topic: &CurrentPartitions) -> impl Iterator<Item = (TopicPartition, i32)> {
    let since = topic.assignment_epochs.iter().flatten();
    topic.partitions.iter().zip(since).filter_map(|(index, since)| {
        let index = PartitionIndex::new(*index)?;
        Some((TopicPartition { topic: topic.topic_id, index }, *since))
    })
}

fn held(topics: &[CurrentPartitions]) -> Partitions {
    partitions(topics.iter().map(|one| (one.topic_id, one.partitions.as_slice())))
}
