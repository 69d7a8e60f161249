//! The group coordinator: manages the groups whose `__consumer_offsets` partition this shard leads.
//!
//! Each group maps to one partition of `__consumer_offsets`. The shard that owns the partition
//! serves the group's requests, and all durable state is stored in the partition in Kafka's record
//! format. After a restart or a leader change, the state is rebuilt by replaying the partition.
//!
//! Loading, writing and timers are provided by [`engine`]. Each group type has its own state
//! machine ([`state::GroupKind`]); a new type adds a module beside [`classic`] and shares
//! everything else.

use std::rc::Rc;

use metadata::Topic;
use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};
use runtime::sync::{OneshotReceiver, Semaphore};
use state_machines::groups::{classic, consumer, share, streams};
use storage::TransactionEnd;

use crate::config::BrokerConfig;
use crate::controller_client::topics::{self, InternalTopic};
use crate::coordinators::engine::{self, CoordinatorPartitions};
use crate::coordinators::internal_topics::InternalTopicHandler;
use crate::partitions::partition::Partition;
use crate::shard::Shard;
use crate::shard::limits::{self, Limit};
use settings::Settings;
use state::{Group, GroupKind, GroupMetadataManager, GroupPartition};

mod admin;
mod backup;
mod consumers;
mod expire;
mod kind;
mod load;
mod members;
mod memory;
mod migration;
pub(crate) mod mirrored;
mod offset_requests;
mod offsets;
mod positions;
mod rebalances;
mod regexes;
pub(crate) mod settings;
mod share_members;
mod state;
mod streams_members;

pub(crate) use admin::{
    ClassicGroupDescription, GroupListing, delete, describe, describe_consumer, list,
};
pub(crate) use backup::back_up;
pub(crate) use consumer::{
    Assignor, ConsumerGroupDescription, ConsumerHeartbeatResult, ConsumerMemberDescription,
    GroupError, LEAVE_GROUP_EPOCH, LEAVE_GROUP_STATIC_EPOCH, Partitions, by_topic, partitions,
};
pub(crate) use consumers::{HeartbeatRequest, heartbeat as consumer_heartbeat};
pub(crate) use members::{JoinRequest, SyncRequest, heartbeat, join, leave, sync};
pub(crate) use offset_requests::{
    CommitOffsets, FetchOffsets, FetchedOffset, FetchedOffsets, TopicOffsets, commit,
    delete_offsets, fetch,
};
pub(crate) use positions::{GroupPositions, for_each, rebalances};
pub(crate) use regexes::match_later;
pub(crate) use settings::MEMBER_BYTES_MAX;
pub(crate) use share::ShareMemberDescription;
pub(crate) use share_members::{
    ShareGroupDescription, ShareGroupLock, ShareHeartbeat, describe as describe_share,
    has_members as has_share_members, heartbeat as share_heartbeat, state as share_state,
    update_initialized_topics,
};

pub(crate) use streams::{
    StreamsGroupDescription, StreamsHeartbeat, StreamsHeartbeatResult, StreamsMemberDescription,
    Tasks, Topology, from_ids, to_ids,
};
pub(crate) use streams_members::{describe as describe_streams, heartbeat as streams_heartbeat};

/// The internal topic that stores group metadata and committed offsets.
pub(crate) const TOPIC: &str = "__consumer_offsets";

/// Maximum length of a new group's id. Every record of the group repeats it.
pub(crate) const ID_BYTES_MAX: usize = 1_024;

/// The group coordinator of one shard.
pub(crate) struct Groups {
    pub(crate) settings: Rc<Settings>,
    contexts: CoordinatorPartitions<GroupMetadataManager>,
    /// Held while a regular expression is resolved, which needs a copy of all topic names.
    regex_turn: Semaphore,
    /// Taken before `regex_turn` by refreshes, so that at most one is ahead of a joining member.
    regex_refresh_turn: Semaphore,
}

impl Groups {
    /// Creates a group coordinator that leads no partitions.
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        Self {
            settings: Rc::new(Settings::new(config)),
            contexts: CoordinatorPartitions::default(),
            regex_turn: Semaphore::new(1),
            regex_refresh_turn: Semaphore::new(1),
        }
    }

    /// Writes a transaction marker to a partition of [`TOPIC`]. The returned receiver completes
    /// once all in-sync replicas have the marker.
    ///
    /// # Errors
    /// This shard does not lead the partition, or is still loading it.
    pub(crate) fn end_transaction(
        &self,
        shard: &Shard,
        partition: PartitionIndex,
        end: TransactionEnd,
    ) -> Result<OneshotReceiver<Result<(), ErrorCode>>, ErrorCode> {
        Ok(self.contexts.get(partition)?.end_transaction(shard, end))
    }

    /// Returns an estimate of the memory of this shard's groups, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.contexts.all().iter().map(|context| context.machine.bytes.get()).sum()
    }

    /// Returns the number of groups on this shard.
    pub(crate) fn len(&self) -> usize {
        self.contexts.all().iter().map(|context| context.machine.groups.borrow().len()).sum()
    }
}

impl InternalTopicHandler for Groups {
    fn topic(&self) -> &'static str {
        TOPIC
    }

    /// Called when this shard becomes the leader of a partition of [`TOPIC`]: loads and serves its
    /// groups.
    fn lead(&self, shard: &Rc<Shard>, partition: Rc<Partition>) {
        self.contexts.lead(shard, partition, GroupMetadataManager::new(&self.settings));
    }

    /// Unloads a partition of [`TOPIC`] because another broker has become its leader.
    fn resign(&self, partition: PartitionIndex) {
        self.contexts.resign(partition);
    }

    /// Deletes the committed offsets of deleted topics.
    fn topics_deleted(&self, _shard: &Shard, topics: &[Rc<Topic>]) {
        let names = topics.iter().map(|topic| &*topic.name).collect();
        for context in self.contexts.all() {
            expire::on_topics_deleted(&context, &names);
        }
    }

    /// Fails all pending requests because the broker is stopping.
    fn stop(&self) {
        self.contexts.stop();
    }
}

/// Returns the partition of [`TOPIC`] for a group, or `None` if the topic does not exist yet.
pub(crate) fn partition_of(shard: &Shard, group: &str) -> Option<TopicPartition> {
    engine::partition_of::<GroupMetadataManager>(shard, group)
}

/// Creates [`TOPIC`] on first use.
///
/// # Errors
/// The topic does not exist and the controller cannot create it at the moment.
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

/// Creates an empty group unless it exists. Fails if the group is being deleted, its id is too
/// long, or the shard already has the maximum number of groups.
fn ensure_group(shard: &Shard, context: &GroupPartition, id: &str) -> Result<(), ErrorCode> {
    if let Some(group) = context.machine.groups.borrow().get(id) {
        return check_not_deleting(group);
    }
    if id.len() > ID_BYTES_MAX {
        return Err(ErrorCode::InvalidGroupId);
    }
    if !limits::admit(shard, Limit::Groups, shard.groups.len(), 1, shard.config.limits.groups_max) {
        return Err(ErrorCode::GroupMaxSizeReached);
    }
    let group = Group::new(&context.machine.settings.classic_config, shard.now());
    context.machine.groups.borrow_mut().insert(Rc::from(id), group);
    Ok(())
}

/// Fails with a retriable error while the group's offsets are being deleted in steps. A member that
/// joined then would find only some of them.
fn check_not_deleting(group: &Group) -> Result<(), ErrorCode> {
    match group.lock.strong_count() > 0 && !matches!(group.kind, GroupKind::Share(_)) {
        true => Err(ErrorCode::CoordinatorLoadInProgress),
        false => Ok(()),
    }
}
