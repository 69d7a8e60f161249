//! A shard's copy of the cluster metadata, and the mapping of this broker's partitions to shards.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use metadata::acl::Acls;
use metadata::config::topic_key;
use metadata::directories::DirectoryId;
use metadata::image::{ApplyError, Partition};
use metadata::record::{BrokerState, Endpoint};
use metadata::{Changes, Image, Record, Topic};
use protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset, TopicPartition};
use runtime::sync::{Notify, Semaphore};
use runtime::{Map, Nanos, ShardId, World};

use crate::shard::schema_ids::SchemaIds;
use crate::shard::{Shard, settings};

/// A longer metadata update is applied to a copy of the image, with yields.
const RECORDS_PER_STEP: usize = 32;

/// This broker's identity as advertised to clients.
#[derive(Debug, Clone)]
pub(crate) struct NodeInfo {
    /// The cluster's id, as text.
    pub(crate) cluster_id: String,
    /// This broker's id.
    pub(crate) broker_id: BrokerId,
    /// The advertised endpoint of each listener.
    pub(crate) endpoints: Vec<Endpoint>,
    /// The rack, if one was given.
    pub(crate) rack: Option<String>,
    /// The id of each log directory, in the order of the configuration.
    pub(crate) directories: Vec<DirectoryId>,
    /// Whether it has had more than one directory, now or earlier.
    pub(crate) had_several_directories: bool,
}

/// A metadata update that can be sent to other shards.
#[derive(Debug, Clone)]
pub(crate) enum MetadataChange {
    /// The next records of the metadata log.
    Records(Arc<[Record]>),
    /// A snapshot that replaces the current image: its version and the records that build it.
    Image(Offset, Arc<[Record]>),
}

impl MetadataChange {
    /// Creates a snapshot of `image`.
    pub(crate) fn image(image: &Image) -> Self {
        Self::Image(image.version(), image.snapshot().into())
    }

    /// The records of the update or snapshot.
    pub(crate) fn records(&self) -> &[Record] {
        match self {
            Self::Records(records) | Self::Image(_, records) => records,
        }
    }
}

/// The metadata image and the owning shard of each partition. Every shard has its own copy.
#[derive(Default)]
pub(crate) struct View {
    image: RefCell<Rc<Image>>,
    advanced: Notify,
    owners: RefCell<Map<TopicPartition, ShardId>>,
    is_isolated: Cell<bool>,
    has_quotas: Cell<bool>,
    last_topic_deletion: Cell<Nanos>,
    /// This broker's replicas whose logs could not be created yet. Tracked only on shard 0.
    missing_logs: RefCell<BTreeSet<TopicPartition>>,
    /// Brokers that were last fenced for missing heartbeats, and when this broker applied that
    /// change.
    silent: RefCell<BTreeMap<BrokerId, Nanos>>,
    /// The static settings that DescribeConfigs reports: this broker's, combined with those that
    /// only the controller reads. `None` until the controller has responded.
    pub(crate) described_settings: RefCell<Option<metadata::image::ConfigMap>>,
    pub(crate) moves: MoveState,
    /// The topics with schema validation, and the schema ids that they accept.
    pub(crate) schema_ids: SchemaIds,
}

/// The moves between shards or directories that are in progress (`broker/src/cluster/moves.rs`).
pub(crate) struct MoveState {
    /// The replica that changes its owner, and the last leader epoch in which the old owner runs
    /// it.
    pub(crate) handover: Cell<Option<(TopicPartition, LeaderEpoch)>>,
    /// On shard 0: the replicas that are moving, each with the position of the target directory and
    /// the bytes copied.
    pub(crate) active: RefCell<BTreeMap<TopicPartition, (usize, u64)>>,
    /// On shard 0: why the last move to each directory has failed.
    pub(crate) errors: RefCell<BTreeMap<usize, String>>,
    /// On shard 0: held while `handover` is set, or an operator's request is being stored.
    pub(crate) handover_lock: Semaphore,
    /// On shard 0: held while metadata is applied or an owner changes.
    pub(crate) lock: Semaphore,
}

impl Default for MoveState {
    fn default() -> Self {
        Self {
            handover: Cell::default(),
            active: RefCell::default(),
            errors: RefCell::default(),
            handover_lock: Semaphore::new(1),
            lock: Semaphore::new(1),
        }
    }
}

impl MoveState {
    pub(crate) fn is_handing_over(&self, id: TopicPartition) -> bool {
        self.handover.get().is_some_and(|it| it.0 == id)
    }
}

impl Shard {
    /// Returns true if the controller elects another replica of `partition` when its leader fails.
    pub(crate) fn has_successor(&self, topic: &Topic, partition: &Partition) -> bool {
        partition.in_sync.len() + partition.eligible.len() > 1
            || partition.replicas.len() > 1 && self.allows_unclean_election(topic)
    }

    /// Returns the value of `unclean.leader.election.enable` for `topic`.
    pub(crate) fn allows_unclean_election(&self, topic: &Topic) -> bool {
        let key = topic_key("unclean.leader.election.enable").expect("a known topic setting");
        let image = self.view.image();
        let (value, _) = settings::layers(self, &image).topic_value(Some(&topic.configs), key);
        value.trim().eq_ignore_ascii_case("true")
    }

    /// Returns true if this broker is isolated while its metadata lists it as the leader of a
    /// partition that has probably moved by now.
    pub(crate) fn has_outdated_leaders(&self) -> bool {
        let has_moved = |topic: &Rc<Topic>| {
            let mut led =
                topic.partitions.iter().filter(|it| it.leader == Some(self.node.broker_id));
            led.any(|it| self.has_successor(topic, it))
        };
        self.view.is_isolated() && self.view.image().topics().any(has_moved)
    }
}

impl View {
    /// The view of an empty cluster.
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// The current metadata image. It is an immutable snapshot, however long the caller keeps it.
    pub(crate) fn image(&self) -> Rc<Image> {
        Rc::clone(&self.image.borrow())
    }

    /// Returns true if any client quotas are configured.
    pub(crate) fn has_quotas(&self) -> bool {
        self.has_quotas.get()
    }

    /// The current ACLs.
    pub(crate) fn acls(&self) -> Rc<Acls> {
        Rc::clone(self.image.borrow().acls())
    }

    /// Applies a metadata update and returns what changed. Other tasks get the previous image until
    /// the whole update is applied. Calls must not overlap.
    pub(crate) async fn advance(
        &self,
        world: &World,
        next: &MetadataChange,
    ) -> Result<Changes, ApplyError> {
        let before = self.image.borrow().version();
        let changes = match next {
            MetadataChange::Records(records) if records.len() < RECORDS_PER_STEP => {
                Rc::make_mut(&mut self.image.borrow_mut()).advance(records)?
            }
            MetadataChange::Records(records) => {
                let (mut image, mut changes) = (Image::clone(&self.image()), Changes::default());
                for (count, record) in records.iter().enumerate() {
                    image.advance_by(record, &mut changes)?;
                    world.yield_after(count).await;
                }
                let replaced = self.image.replace(Rc::new(image));
                assert_eq!(replaced.version(), before, "metadata updates must not overlap");
                changes
            }
            MetadataChange::Image(version, records) => {
                let next = Rc::new(Image::restore(*version, &**records)?);
                Changes::between(&self.image.replace(Rc::clone(&next)), &next)
            }
        };
        let (now, image) = (world.now(), self.image());
        match next {
            MetadataChange::Records(records) => {
                debug_assert!(
                    records.is_empty() || image.version() > before,
                    "applying records must increase the metadata version"
                );
                if records.iter().any(|it| matches!(it, Record::TopicSoftDeleted { .. })) {
                    self.last_topic_deletion.set(now);
                }
            }
            MetadataChange::Image(..) => self.last_topic_deletion.set(now),
        }
        self.has_quotas.set(!image.quotas().is_empty());
        self.schema_ids.update_topics(&image, &changes);
        let mut silent = self.silent.borrow_mut();
        for (id, before) in &changes.fenced {
            match before {
                BrokerState::Serving => silent.insert(*id, now),
                BrokerState::Leaving | BrokerState::Fenced => silent.remove(id),
            };
        }
        self.advanced.notify_all();
        Ok(changes)
    }

    /// A time by which every restorable topic in the image had been deleted.
    pub(crate) fn last_topic_deletion(&self) -> Nanos {
        self.last_topic_deletion.get()
    }

    /// Waits for the next metadata update.
    pub(crate) async fn until_advanced(&self) {
        self.advanced.notified().await;
    }

    /// Returns when this broker learned that `broker` was fenced for missing heartbeats. `None` if
    /// it shut down cleanly or was fenced long ago.
    pub(crate) fn silent_since(&self, broker: BrokerId) -> Option<Nanos> {
        self.silent.borrow().get(&broker).copied()
    }

    /// Sets whether this broker is isolated from the cluster.
    pub(crate) fn set_isolated(&self, is_isolated: bool) {
        self.is_isolated.set(is_isolated);
    }

    /// Returns true if this broker is isolated from the cluster.
    pub(crate) fn is_isolated(&self) -> bool {
        self.is_isolated.get()
    }

    /// Returns the shard that owns one of this broker's partitions.
    pub(crate) fn owner(&self, partition: TopicPartition) -> Option<ShardId> {
        self.owners.borrow().get(&partition).copied()
    }

    /// Records the owning shards of partitions.
    pub(crate) fn set_owners(&self, owners: &[(TopicPartition, ShardId)]) {
        self.owners.borrow_mut().extend(owners.iter().copied());
    }

    /// Returns the error for a partition that this broker does not serve, depending on whether the
    /// partition exists.
    pub(crate) fn not_served_error(&self, partition: TopicPartition) -> ErrorCode {
        match self.image.borrow().partition(partition.topic, partition.index) {
            Some(_) => ErrorCode::NotLeaderOrFollower,
            None => ErrorCode::UnknownTopicOrPartition,
        }
    }

    /// Sets the replicas of this broker that have no log yet.
    pub(crate) fn set_missing_logs(&self, replicas: BTreeSet<TopicPartition>) {
        *self.missing_logs.borrow_mut() = replicas;
    }

    /// Returns the replicas of this broker that have no log yet.
    pub(crate) fn missing_logs(&self) -> BTreeSet<TopicPartition> {
        self.missing_logs.borrow().clone()
    }

    /// Removes the ownership entry of a partition that this broker no longer holds, and returns the
    /// former owner.
    pub(crate) fn remove_owner(&self, partition: TopicPartition) -> Option<ShardId> {
        self.owners.borrow_mut().remove(&partition)
    }

    /// Returns every partition of this broker with its shard.
    pub(crate) fn owners(&self) -> Vec<(TopicPartition, ShardId)> {
        self.owners.borrow().iter().map(|(id, owner)| (*id, *owner)).collect()
    }
}
