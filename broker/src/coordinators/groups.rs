//! The consumer groups whose homes are on this shard.
//!
//! A group lives where its partition of the internal topic `__consumer_offsets` lives: the shard that owns the
//! partition answers for its groups, and everything that must survive is a record in it, in Kafka's own format. So a
//! restart, or another owner, reads the partition and knows what was known.
//!
//! How they are loaded, written and woken is the same for every machine of this kind: [`engine`]. What a group is, its own
//! machine decides ([`home::Kind`]). A group of another kind gets one beside [`classic`], and shares all of the rest.

use std::rc::Rc;

use metadata::Topic;
use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};
use runtime::sync::OneReceiver;
use state_machines::groups::{classic, consumer, share, streams};
use storage::TransactionEnd;

use crate::config::BrokerConfig;
use crate::controller::topics::{self, InternalTopic};
use crate::coordinators::engine::{self, Homes};
use crate::coordinators::internal_topics::InternalTopicHandler;
use crate::partitions::partition::Partition;
use crate::shard::Shard;
use crate::shard::limits::{self, Limit};
use home::{Group, GroupsOf, Home};
use settings::Settings;

mod admin;
mod consumers;
mod expire;
mod home;
mod load;
mod members;
mod migration;
mod offsets;
mod progress;
pub(crate) mod settings;
mod share_members;
mod streams_members;

pub(crate) use admin::{Listed, Seen, delete, describe, describe_consumer, list};
pub(crate) use consumer::{
    AWAY, Assignor, Described as DescribedConsumer, DescribedMember, LEAVE, Partitions, Refusal,
    Told, by_topic, compile_expression, partitions,
};
pub(crate) use consumers::{HeartbeatRequest, heartbeat as consumer_heartbeat};
pub(crate) use members::{JoinRequest, SyncRequest, heartbeat, join, leave, sync};
pub(crate) use progress::{
    Commit, Fetch, Fetched, Found, TopicOffsets, commit, delete_offsets, fetch,
};
pub(crate) use settings::MEMBER_BYTES_MAX;
pub(crate) use share::SharePerson;
pub(crate) use share_members::{
    ShareHeartbeat, describe as describe_share, heartbeat as share_heartbeat, note_topics,
};

pub(crate) use streams::{
    Beat as StreamsBeat, Described as DescribedStreams, Person as StreamsPerson, Tasks,
    Told as StreamsTold, Topology, from_ids, to_ids,
};
pub(crate) use streams_members::{describe as describe_streams, heartbeat as streams_heartbeat};

/// The topic that holds the groups' records.
pub(crate) const TOPIC: &str = "__consumer_offsets";

/// The groups of one shard.
pub(crate) struct Groups {
    pub(crate) settings: Rc<Settings>,
    homes: Homes<GroupsOf>,
}

impl Groups {
    /// None yet.
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        Self { settings: Rc::new(Settings::new(config)), homes: Homes::default() }
    }

    /// Writes down in a partition of [`TOPIC`] that a producer's transaction has ended. The answer comes once that is on every
    /// replica that counts.
    ///
    /// # Errors
    /// The partition is not led here, or still being read.
    pub(crate) fn end_transaction(
        &self,
        shard: &Shard,
        partition: PartitionIndex,
        end: TransactionEnd,
    ) -> Result<OneReceiver<Result<(), ErrorCode>>, ErrorCode> {
        Ok(self.homes.get(partition)?.end_transaction(shard, end))
    }

    /// How many groups are known here.
    pub(crate) fn len(&self) -> usize {
        self.homes.all().iter().map(|home| home.machine.groups.borrow().len()).sum()
    }
}

impl InternalTopicHandler for Groups {
    fn topic(&self) -> &'static str {
        TOPIC
    }

    /// A partition of [`TOPIC`] is led here from now on: its groups are loaded and served.
    fn lead(&self, shard: &Rc<Shard>, partition: Rc<Partition>) {
        self.homes.lead(shard, partition, GroupsOf::new(&self.settings));
    }

    /// Another broker leads this partition of [`TOPIC`] from now on.
    fn resign(&self, partition: PartitionIndex) {
        self.homes.resign(partition);
    }

    /// What was read of a topic that is gone counts no more.
    fn topic_deleted(&self, shard: &Shard, topic: &Topic) {
        for home in self.homes.all() {
            expire::forget_topic(&home, shard, &topic.name);
        }
    }

    /// The broker stops: clients that wait are sent away.
    fn stop(&self) {
        self.homes.stop();
    }
}

/// The partition of [`TOPIC`] that a group belongs to; none while there is no such topic.
pub(crate) fn partition_of(shard: &Shard, group: &str) -> Option<TopicPartition> {
    engine::partition_of::<GroupsOf>(shard, group)
}

/// Creates [`TOPIC`] if this is the first time that it is needed.
///
/// # Errors
/// It cannot be created now.
pub(crate) async fn create_topic(shard: &Rc<Shard>) -> Result<TopicId, ErrorCode> {
    let settings = &shard.groups.settings;
    let configs = [
        ("cleanup.policy", "compact".to_owned()),
        ("compression.type", "producer".to_owned()),
        ("segment.bytes", settings.topic_segment_bytes.to_string()),
    ];
    let (partitions, replicas) = (settings.topic_partitions, settings.topic_replicas);
    topics::create_internal(shard, TOPIC, InternalTopic { partitions, replicas, configs: &configs })
        .await
}

/// Finds a group, or makes one that nobody has heard of if there is room.
fn find_or_make(shard: &Shard, home: &Home, id: &str) -> Result<(), ErrorCode> {
    if home.machine.groups.borrow().contains_key(id) {
        return Ok(());
    }
    if !limits::admit(shard, Limit::Groups, shard.groups.len(), 1, shard.config.limits.groups_max) {
        return Err(ErrorCode::GroupMaxSizeReached);
    }
    let group = Group::new(&home.machine.settings.rules, shard.now());
    home.machine.groups.borrow_mut().insert(Rc::from(id), group);
    Ok(())
}
