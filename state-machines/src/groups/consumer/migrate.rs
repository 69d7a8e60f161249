//! Online upgrade of a classic group to a consumer group, and downgrade back (KIP-848).

use std::rc::Rc;

use protocol::kafka::consumer_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription,
};
use protocol::kafka::group_log::GroupKey;
use protocol::wire::EncodeError;

use super::super::classic::{MigratingGroup, MigratingMember};
use super::super::subscribers::{self, TopicNames};
use super::classic_members::{encode_assignment, resolve_partitions, subscribed_topics};
use super::member::{ClassicMemberState, Member};
use super::{ConsumerGroup, ConsumerGroupConfig, DirtyMemberRecords, Now, Records, TopicCatalog};

impl ConsumerGroup {
    /// Upgrades a classic group; every member keeps its partitions. Returns `None` if a member's
    /// subscription or assignment cannot be decoded, or an assignment has user data. Its assignor,
    /// such as that of Kafka Streams, needs data that the group coordinator cannot compute.
    pub fn from_classic(
        id: Rc<str>,
        config: Rc<ConsumerGroupConfig>,
        migrating: MigratingGroup,
        topics: &dyn TopicCatalog,
        now: Now,
    ) -> Option<Self> {
        let mut group = Self::new(id, config, true, now);
        group.next_write = migrating.next_write;
        (group.epoch, group.target_epoch) = (migrating.generation, migrating.generation);
        (group.dirty.group, group.dirty.target) = (true, true);
        let mut previous = (Vec::<Rc<str>>::new(), TopicNames::default());
        for migrated in migrating.members {
            let (assignor, metadata) = migrated.protocols.first()?;
            let (version, subscription) = ConsumerProtocolSubscription::read(metadata).ok()?;
            let mut held = match migrated.assignment.as_ref() {
                // The member has never had an assignment.
                [] => Default::default(),
                assignment => {
                    let assignment = ConsumerProtocolAssignment::read(assignment).ok()?;
                    // librdkafka adds user data for this assignor, which works without it.
                    let is_needed = &**assignor != "cooperative-sticky";
                    if is_needed && assignment.user_data.is_some_and(|it| !it.is_empty()) {
                        return None;
                    }
                    resolve_partitions(&assignment.assigned_partitions, topics)
                }
            };
            // A classic leader may assign a partition to two members. The first keeps it.
            held.retain(|partition| {
                let owner =
                    group.owners.entry(*partition).or_insert_with(|| Rc::clone(&migrated.id));
                *owner == migrated.id
            });
            let mut member = Member::new();
            member.rack_id = subscription.rack_id.map(Rc::from);
            // Equal subscriptions are usually in the same order, so most need no copy.
            if !previous.0.iter().map(|name| &**name).eq(subscription.topics.iter().copied()) {
                let names = subscribed_topics(&subscription);
                previous = (names.clone(), subscribers::intern(names, std::iter::empty()));
            }
            member.topic_names = Rc::clone(&previous.1);
            member.client_id = migrated.client_id;
            member.client_host = migrated.client_host;
            member.rebalance_timeout = migrated.rebalance_timeout;
            member.epoch = migrating.generation;
            member.previous_epoch = migrating.generation;
            member.target = held.clone();
            member.assigned = held;
            member.update_assignment_epochs();
            member.deadline = now.at + migrated.session_timeout;
            group.wake_at = group.wake_at.min(member.deadline);
            if let Some(name) = &migrated.instance_id {
                group.static_members.insert(Rc::clone(name), Rc::clone(&migrated.id));
            }
            member.instance_id = migrated.instance_id;
            member.classic = Some(ClassicMemberState {
                session_timeout: migrated.session_timeout,
                protocols: migrated.protocols,
                version,
                rebalance_deadline: None,
            });
            let dirty = DirtyMemberRecords { metadata: true, target: true, current: true };
            group.dirty.members.insert(Rc::clone(&migrated.id), dirty);
            group.members.insert(migrated.id, member);
        }
        subscribers::intern_all(group.members.values_mut().map(|member| &mut member.topic_names));
        Some(group)
    }

    /// Whether only classic members remain and no writes or responses are pending.
    pub fn can_downgrade(&self) -> bool {
        !self.members.is_empty()
            && self.writing.is_none()
            && self.waiting.is_empty()
            && self.dirty.is_empty()
            && self.members.values().all(|member| member.classic.is_some())
    }

    /// Returns the number of members.
    pub fn size(&self) -> usize {
        self.members.len()
    }

    /// Returns the state for a downgrade to a classic group. Members that use the consumer protocol
    /// are omitted.
    pub fn to_migrating(&self, topics: &dyn TopicCatalog) -> MigratingGroup {
        let members = self.members.iter().filter_map(|(id, member)| {
            let classic = member.classic.as_ref()?;
            Some(MigratingMember {
                id: Rc::clone(id),
                instance_id: member.instance_id.clone(),
                client_id: Rc::clone(&member.client_id),
                client_host: Rc::clone(&member.client_host),
                session_timeout: classic.session_timeout,
                rebalance_timeout: member.rebalance_timeout,
                protocols: classic.protocols.clone(),
                assignment: encode_assignment(member, topics),
            })
        });
        MigratingGroup {
            generation: self.epoch,
            next_write: self.next_write,
            members: members.collect(),
        }
    }

    /// Adds tombstones for all records of the group and its members.
    ///
    /// # Errors
    /// An ID is too long for the record format, in which case no record was ever written for it.
    pub fn add_tombstones_with_members(&self, records: &mut Records) -> Result<(), EncodeError> {
        let group = self.id.as_ref();
        for member in self.members.keys().map(AsRef::as_ref) {
            records.tombstone(&GroupKey::CurrentMember { group, member })?;
            records.tombstone(&GroupKey::TargetMember { group, member })?;
            records.tombstone(&GroupKey::Member { group, member })?;
        }
        self.add_tombstones(records)
    }
}
