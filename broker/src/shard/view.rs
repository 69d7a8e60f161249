//! A shard's copy of what the cluster has decided, and where this broker keeps its partitions.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use metadata::acl::Acls;
use metadata::image::{ApplyError, Partition};
use metadata::record::{BrokerState, Endpoint};
use metadata::{Changes, Image, Record};
use protocol::{BrokerId, ErrorCode, Offset, TopicPartition};
use runtime::sync::Notify;
use runtime::{Map, Nanos, ShardId};

/// Who this broker is, as clients are told.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    /// The cluster's id, as text.
    pub(crate) cluster_id: String,
    /// This broker's id.
    pub(crate) broker_id: BrokerId,
    /// Where others are told that each of its listeners is.
    pub(crate) endpoints: Vec<Endpoint>,
    /// The rack, if one was given.
    pub(crate) rack: Option<String>,
}

/// What the metadata becomes, in a form that can travel to other shards.
#[derive(Debug, Clone)]
pub(crate) enum Next {
    /// The next records of the log.
    Records(Arc<[Record]>),
    /// Another image, whatever lies between it and what is known: its version, and the records that build it.
    Image(Offset, Arc<[Record]>),
}

impl Next {
    /// All that an image says.
    pub(crate) fn image(image: &Image) -> Self {
        Self::Image(image.version(), image.snapshot().into())
    }

    /// The records, whichever way they count.
    pub(crate) fn records(&self) -> &[Record] {
        match self {
            Self::Records(records) | Self::Image(_, records) => records,
        }
    }
}

/// The metadata image and the homes of partitions. Every shard has one of its own.
#[derive(Default)]
pub(crate) struct View {
    image: RefCell<Rc<Image>>,
    advanced: Notify,
    homes: RefCell<Map<TopicPartition, ShardId>>,
    is_cut_off: Cell<bool>,
    has_quotas: Cell<bool>,
    /// Replicas of this broker whose logs cannot be made yet. Only shard 0 knows.
    unmade: RefCell<BTreeSet<TopicPartition>>,
    /// Brokers that fell silent when they were last fenced, and when this one heard of it.
    silent: RefCell<BTreeMap<BrokerId, Nanos>>,
}

impl View {
    /// The view of an empty cluster.
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// What is decided now. It does not change under the caller, however long it is kept.
    pub(crate) fn image(&self) -> Rc<Image> {
        Rc::clone(&self.image.borrow())
    }

    /// Whether anybody has set quotas for clients.
    pub(crate) fn has_quotas(&self) -> bool {
        self.has_quotas.get()
    }

    /// The rules that count now.
    pub(crate) fn acls(&self) -> Rc<Acls> {
        Rc::clone(self.image.borrow().acls())
    }

    /// Goes over to the next image and says what is different then.
    pub(crate) fn advance(&self, now: Nanos, next: &Next) -> Result<Changes, ApplyError> {
        let mut image = self.image.borrow_mut();
        let changes = match next {
            Next::Records(records) => Rc::make_mut(&mut image).advance(records)?,
            Next::Image(version, records) => {
                let next = Image::restore(*version, &**records)?;
                let changes = Changes::between(&image, &next);
                *image = Rc::new(next);
                changes
            }
        };
        self.has_quotas.set(!image.quotas().is_empty());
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

    /// Waits for the next image.
    pub(crate) async fn until_advanced(&self) {
        self.advanced.notified().await;
    }

    /// When this broker heard that another one is fenced; `None` if that one has stopped as it should, or long ago.
    pub(crate) fn silent_since(&self, broker: BrokerId) -> Option<Nanos> {
        self.silent.borrow().get(&broker).copied()
    }

    /// Notes whether nobody in the cluster hears this broker.
    pub(crate) fn note_cut_off(&self, is_cut_off: bool) {
        self.is_cut_off.set(is_cut_off);
    }

    /// Whether nobody in the cluster hears this broker.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.is_cut_off.get()
    }

    /// Whether others lead by now what `broker`, this one, is said to lead here.
    pub(crate) fn is_outdated(&self, broker: BrokerId) -> bool {
        let counts_on_others = |it: &Partition| it.leader == Some(broker) && it.in_sync.len() > 1;
        let image = self.image();
        let mut led = image.topics().flat_map(|topic| &topic.partitions);
        self.is_cut_off.get() && led.any(counts_on_others)
    }

    /// The shard that owns a partition of this broker.
    pub(crate) fn home(&self, partition: TopicPartition) -> Option<ShardId> {
        self.homes.borrow().get(&partition).copied()
    }

    /// Learns where partitions live.
    pub(crate) fn settle(&self, homes: &[(TopicPartition, ShardId)]) {
        self.homes.borrow_mut().extend(homes.iter().copied());
    }

    /// What is said of a partition that this broker does not serve: is it another's, or nobody's?
    pub(crate) fn absent(&self, partition: TopicPartition) -> ErrorCode {
        match self.image.borrow().partition(partition.topic, partition.index) {
            Some(_) => ErrorCode::NotLeaderOrFollower,
            None => ErrorCode::UnknownTopicOrPartition,
        }
    }

    /// Notes which replicas of this broker have no log yet.
    pub(crate) fn note_unmade(&self, replicas: BTreeSet<TopicPartition>) {
        *self.unmade.borrow_mut() = replicas;
    }

    /// Replicas of this broker that have no log yet.
    pub(crate) fn unmade(&self) -> BTreeSet<TopicPartition> {
        self.unmade.borrow().clone()
    }

    /// Forgets where a partition lived that this broker does not hold any more, and says it for the last time.
    pub(crate) fn forget(&self, partition: TopicPartition) -> Option<ShardId> {
        self.homes.borrow_mut().remove(&partition)
    }

    /// How many partitions each of `shards` shards owns.
    pub(crate) fn load(&self, shards: usize) -> Vec<usize> {
        let mut load = vec![0; shards];
        for home in self.homes.borrow().values() {
            if let Some(count) = load.get_mut(home.index()) {
                *count += 1;
            }
        }
        load
    }
}
