//! The metadata image: the topics, partitions, configs, brokers and features after a prefix of the
//! metadata log.
//!
//! Every shard keeps its own copy and applies the same records. Cloning is cheap and copy-on-write,
//! so a request can keep its image across an await.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;

use protocol::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId, formats};

use super::acl::Acls;
use super::balancer::BalancerState;
use super::quota::Quotas;
use super::record::{BrokerRecord, DiskState, MemberKey, PartitionRecord, Record, Resource};
use super::scram::{ScramCredential, ScramMechanism, SecretBytes};
use super::topic_name;

mod apply;
mod boundaries;
mod changes;
mod deleted;
mod markers;
mod remote_logs;
mod removed;
mod snapshot;
mod sorted;

pub use apply::{ApplyError, ApplyReason};
pub use changes::Changes;
pub use deleted::DeletedTopic;
pub use removed::RemovedReplica;
pub(crate) use sorted::SortedMap;

/// The config overrides of one resource, by name.
pub type ConfigMap = BTreeMap<String, String>;

/// The cluster's metadata as of one offset in the metadata log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Image {
    /// The offset of the next record to apply.
    version: Offset,
    topics: SortedMap<TopicId, Rc<Topic>>,
    names: SortedMap<Rc<str>, TopicId>,
    /// Each name, after its [`topic_name::collision_key`].
    collision_keys: SortedMap<(Rc<str>, Rc<str>), ()>,
    /// The topics that are deleted but can be restored. They are not in `topics`.
    deleted: Rc<BTreeMap<TopicId, DeletedTopic>>,
    /// The brokers whose disk is not healthy.
    disk_states: Rc<BTreeMap<BrokerId, DiskState>>,
    retention_defaults: Rc<BTreeMap<BrokerId, ConfigMap>>,
    markers: SortedMap<markers::MarkerKey, crate::record::DeferredMarker>,
    boundaries: SortedMap<boundaries::BoundaryKey, crate::record::LogBoundary>,
    /// The former names of restored topics.
    renamed: Rc<BTreeMap<(TopicId, String), markers::FormerName>>,
    removals: Rc<removed::Removals>,
    /// The configs of all resources except topics, which store their own.
    configs: SortedMap<Resource, ConfigMap>,
    brokers: Rc<BTreeMap<BrokerId, Broker>>,
    features: Rc<BTreeMap<String, i16>>,
    acls: Rc<Acls>,
    quotas: Rc<Quotas>,
    /// The remote logs. A deleted topic's remain until its objects are deleted.
    remote_logs: remote_logs::RemoteLogs,
    recoveries: remote_logs::Recoveries,
    store_claim: Option<crate::remote::ownership::StoreClaim>,
    balancer: BalancerState,
    links: crate::links::Links,
    tokens: crate::tokens::DelegationTokens,
    pub(crate) directories: crate::directories::Directories,
    member_key: Option<MemberKey>,
    scram: Rc<ScramCredentials>,
    decoy_key: Option<Rc<SecretBytes>>,
    next_producer_id: i64,
    /// The broker that received the newest block of producer ids.
    producer_ids_for: Option<BrokerId>,
    partitions: usize,
}

/// SCRAM credentials by user name and mechanism.
pub type ScramCredentials = BTreeMap<(String, ScramMechanism), ScramCredential>;

/// A topic with its partitions and its own configs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    /// The topic id.
    pub id: TopicId,
    /// The topic name.
    pub name: Rc<str>,
    /// The partitions, indexed by partition index.
    pub partitions: Vec<Partition>,
    /// The topic's config overrides.
    pub configs: ConfigMap,
}

/// The replica assignment, leader and ISR of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partition {
    /// The assigned replicas, preferred leader first.
    pub replicas: Box<[BrokerId]>,
    /// The in-sync replicas, which have all committed records and must acknowledge new ones.
    pub in_sync: Box<[BrokerId]>,
    /// The leader, or `None` if the partition is offline.
    pub leader: Option<BrokerId>,
    /// Incremented on every leader change.
    pub leader_epoch: LeaderEpoch,
    /// Incremented on every change to the partition.
    pub partition_epoch: i32,
    /// The eligible leader replicas: they left the ISR after it fell below `min.insync.replicas`,
    /// so they have all committed records (KIP-966).
    pub eligible: Box<[BrokerId]>,
    /// The target replicas of the ongoing reassignment; empty if there is none.
    pub target: Box<[BrokerId]>,
    /// The members of `replicas` that the ongoing reassignment added.
    pub adding: Box<[BrokerId]>,
}

/// A registered broker.
pub type Broker = BrokerRecord;

impl Image {
    /// Returns the image of an empty metadata log.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the offset of the next metadata record. All earlier records are applied.
    pub fn version(&self) -> Offset {
        self.version
    }

    /// The [`crate::config::RETENTION_DEFAULTS`] of each registered broker that has reported them.
    pub fn retention_defaults(&self) -> &BTreeMap<BrokerId, ConfigMap> {
        &self.retention_defaults
    }

    /// The credentials of all users.
    pub fn scram_credentials(&self) -> &Rc<ScramCredentials> {
        &self.scram
    }

    /// A user's credential for a mechanism.
    pub fn scram(&self, user: &str, mechanism: ScramMechanism) -> Option<&ScramCredential> {
        self.scram.get(&(user.to_owned(), mechanism))
    }

    /// Returns the key from which fake salts for unknown users are derived; `None` until the first
    /// credential is created.
    pub fn decoy_key(&self) -> Option<&SecretBytes> {
        self.decoy_key.as_deref()
    }

    /// The delegation tokens.
    pub const fn tokens(&self) -> &crate::tokens::DelegationTokens {
        &self.tokens
    }

    /// The topic with this id.
    pub fn topic(&self, id: TopicId) -> Option<&Rc<Topic>> {
        self.topics.get(&id)
    }

    /// Looks up a topic by its current name.
    pub fn topic_by_name(&self, name: &str) -> Option<&Rc<Topic>> {
        self.topic(self.topic_id(name)?)
    }

    /// Looks up a topic id by the topic's current name.
    pub fn topic_id(&self, name: &str) -> Option<TopicId> {
        self.names.get(name).copied()
    }

    /// The name of a topic that differs from `name` at most in its periods and underscores.
    pub fn colliding_name(&self, name: &str) -> Option<&str> {
        let first = (topic_name::collision_key(name), Rc::default());
        let ((key, other), ()) = self.collision_keys.iter_from(Bound::Included(&first)).next()?;
        (*key == first.0).then_some(other)
    }

    fn add_name(&mut self, name: &Rc<str>, id: TopicId) {
        self.names.insert(Rc::clone(name), id);
        self.collision_keys.insert((topic_name::collision_key(name), Rc::clone(name)), ());
    }

    fn remove_name(&mut self, name: &Rc<str>) {
        self.names.remove(name);
        self.collision_keys.remove(&(topic_name::collision_key(name), Rc::clone(name)));
    }

    /// One partition of one topic.
    pub fn partition(&self, topic: TopicId, index: PartitionIndex) -> Option<&Partition> {
        self.topic(topic)?.partition(index)
    }

    /// Iterates over all topics in name order.
    pub fn topics(&self) -> impl Iterator<Item = &Rc<Topic>> {
        self.topics_from(Bound::Unbounded)
    }

    /// Iterates over the topics in name order, beginning at `start`.
    pub fn topics_from(&self, start: Bound<&str>) -> impl Iterator<Item = &Rc<Topic>> {
        self.names.iter_from(start).filter_map(|(_, id)| self.topics.get(id))
    }

    /// Returns the number of topics.
    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// Returns the total number of partitions.
    pub fn partition_count(&self) -> usize {
        self.partitions
    }

    /// Returns a resource's config overrides, if any.
    pub fn configs(&self, resource: &Resource) -> Option<&ConfigMap> {
        match resource {
            Resource::Topic(id) => self.topic(*id).map(|topic| &topic.configs),
            Resource::Broker(_)
            | Resource::BrokerDefault
            | Resource::Group(_)
            | Resource::ClientMetrics(_) => self.configs.get(resource),
        }
    }

    /// Iterates over the non-topic resources that have config overrides.
    pub fn configured(&self) -> impl Iterator<Item = &Resource> {
        self.configs.iter().map(|(resource, _)| resource)
    }

    /// Looks up a registered broker by id.
    pub fn broker(&self, id: BrokerId) -> Option<&Broker> {
        self.brokers.get(&id)
    }

    /// Iterates over all registered brokers in id order.
    pub fn brokers(&self) -> impl Iterator<Item = &Broker> {
        self.brokers.values()
    }

    /// Returns the state of a broker's best disk, as the broker last reported it. Always healthy
    /// below [`formats::DISK_STATES`].
    pub fn disk_state(&self, broker: BrokerId) -> DiskState {
        self.disk_states.get(&broker).copied().unwrap_or_default()
    }

    /// Returns a feature's finalized level: 0 if it was disabled, `None` if it was never set.
    pub fn feature(&self, name: &str) -> Option<i16> {
        self.features.get(name).copied()
    }

    /// Returns the cluster's format level. Formats of a higher level must not be written.
    pub fn formats(&self) -> i16 {
        self.feature(formats::FORMATS).unwrap_or(formats::FIRST)
    }

    /// Iterates over the finalized features and their levels in name order.
    pub fn features(&self) -> impl Iterator<Item = (&str, i16)> {
        self.features.iter().map(|(name, level)| (name.as_str(), *level))
    }

    /// Returns the ACLs. A holder of the `Rc` can detect changes by pointer comparison.
    pub fn acls(&self) -> &Rc<Acls> {
        &self.acls
    }

    /// Returns the client quotas. A holder of the `Rc` can detect changes by pointer comparison.
    pub fn quotas(&self) -> &Rc<Quotas> {
        &self.quotas
    }

    /// Returns the shared secret with which brokers authenticate each other, if one has been set.
    pub fn member_key(&self) -> Option<MemberKey> {
        self.member_key
    }

    /// Returns the cluster links and their mirrors.
    pub fn links(&self) -> &crate::links::Links {
        &self.links
    }

    /// Returns the balancer's state.
    pub fn balancer(&self) -> &BalancerState {
        &self.balancer
    }

    /// Returns the first unallocated producer id.
    pub fn next_producer_id(&self) -> i64 {
        self.next_producer_id
    }
}

impl Partition {
    /// The number of replicas once the current reassignment, if any, has completed.
    pub fn target_factor(&self) -> usize {
        if self.target.is_empty() { self.replicas.len() } else { self.target.len() }
    }

    /// Returns the effective minimum ISR size for committing records, given `min.insync.replicas`
    /// as `configured`. The controller and the leader must agree, so both use this function.
    ///
    /// The result is capped at the replica count, excluding replicas added by an ongoing
    /// reassignment.
    pub fn in_sync_min(&self, configured: u32) -> usize {
        in_sync_min(self.replicas.len(), self.adding.len(), configured)
    }

    /// Converts the partition to its metadata record.
    pub fn to_record(&self, topic: TopicId, index: PartitionIndex) -> PartitionRecord {
        PartitionRecord {
            topic,
            index,
            replicas: self.replicas.to_vec(),
            in_sync: self.in_sync.to_vec(),
            leader: self.leader,
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            eligible: self.eligible.to_vec(),
            target: self.target.to_vec(),
            adding: self.adding.to_vec(),
        }
    }
}

/// See [`Partition::in_sync_min`].
pub fn in_sync_min(replicas: usize, adding: usize, configured: u32) -> usize {
    let settled = replicas.saturating_sub(adding).max(1);
    usize::try_from(configured).unwrap_or(usize::MAX).clamp(1, settled)
}

impl From<&PartitionRecord> for Partition {
    fn from(record: &PartitionRecord) -> Self {
        Self {
            replicas: record.replicas.as_slice().into(),
            in_sync: record.in_sync.as_slice().into(),
            leader: record.leader,
            leader_epoch: record.leader_epoch,
            partition_epoch: record.partition_epoch,
            eligible: record.eligible.as_slice().into(),
            target: record.target.as_slice().into(),
            adding: record.adding.as_slice().into(),
        }
    }
}

impl Topic {
    /// Looks up a partition by index.
    pub fn partition(&self, index: PartitionIndex) -> Option<&Partition> {
        self.partitions.get(usize::try_from(index.get()).ok()?)
    }

    /// Iterates over the partitions with their indexes.
    pub fn indexed(&self) -> impl Iterator<Item = (PartitionIndex, &Partition)> {
        let indexes = (0..=i32::MAX).filter_map(PartitionIndex::new);
        indexes.zip(&self.partitions)
    }
}

#[cfg(test)]
mod tests;
