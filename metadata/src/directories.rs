//! The log directories of brokers that have several, and the directory of each of their replicas.
//!
//! Unlike in KIP-858, the controller chooses the directory before the replica exists. A log that is
//! missing from an online, undamaged directory was therefore never created, unless it has moved
//! there.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use protocol::{BrokerId, LeaderEpoch, TopicId, TopicPartition};

use crate::Image;
use crate::balancer::remove_topic;
use crate::config::list_items;
use crate::image::SortedMap;
use crate::record::{DiskState, Resource};

/// The UUID in a directory's manifest.
pub type DirectoryId = [u8; 16];

/// The most directories of one broker.
pub const DIRECTORIES_MAX: usize = 64;
/// The broker config that excludes directories from new assignments (KIP-1066).
pub const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";

/// One log directory, as its broker last reported it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogDirectory {
    /// Its id.
    pub id: DirectoryId,
    /// Its path in the broker's configuration.
    pub path: String,
    /// [`DiskState::Failed`] if it is offline: failed, unmounted or no longer configured.
    pub state: DiskState,
    /// The free space, accurate to a twentieth of the capacity.
    pub free_bytes: u64,
    /// The capacity; 0 if unknown.
    pub total_bytes: u64,
    /// The number of replicas that its shards can hold.
    pub replicas_max: u64,
    /// The broker epoch in its manifest. A lower one than before reveals an older copy.
    pub registration: i64,
}

/// A change of the directories or of a replica's directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DirectoryRecord {
    /// All directories of a broker. An empty list also removes the assignments to them.
    Listed(BrokerId, Vec<LogDirectory>),
    /// The directory that has the valid log of a replica. Precedes the record that adds the
    /// replica. The flag is set if the log has moved there, and so must exist.
    Assigned(BrokerId, TopicPartition, DirectoryId, bool),
    /// Where an operator wants the replica (KIP-113), if anywhere.
    Requested(BrokerId, TopicPartition, Option<DirectoryId>),
}

/// A broker's command about its own directories and replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DirectoryCommand {
    /// The configured directories. One with a new id replaces the one that had its path.
    Report(Vec<LogDirectory>),
    /// The list that the metadata last had before a quorum recovery.
    Recover(Vec<LogDirectory>),
    /// These logs are not in their assigned directories. They are used, but leave the ISR.
    Found(Vec<(TopicPartition, DirectoryId)>),
    /// Stores an operator's requests.
    Request(Vec<(TopicPartition, DirectoryId)>),
    /// Ends this leader epoch, so that the replica can continue on another shard.
    BeginMove(TopicPartition, LeaderEpoch),
    /// Assigns the replica to a directory that has a complete copy, or else ends this leader epoch.
    /// Has no effect in a later one.
    CommitMove(TopicPartition, LeaderEpoch, DirectoryId),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct BrokerDirectories {
    listed: Rc<[LogDirectory]>,
    assigned: SortedMap<TopicPartition, (DirectoryId, bool)>,
    requested: SortedMap<TopicPartition, DirectoryId>,
}

/// The image's state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Directories(Rc<BTreeMap<BrokerId, BrokerDirectories>>);

impl Directories {
    pub(crate) fn apply(&mut self, record: &DirectoryRecord) {
        match *record {
            DirectoryRecord::Listed(broker, ref all) if all.is_empty() => {
                _ = Rc::make_mut(&mut self.0).remove(&broker);
            }
            DirectoryRecord::Listed(broker, ref all) => {
                Rc::make_mut(&mut self.0).entry(broker).or_default().listed = all[..].into();
            }
            DirectoryRecord::Assigned(broker, id, to, has_moved) => {
                self.change(broker, |it| _ = it.assigned.insert(id, (to, has_moved)));
            }
            DirectoryRecord::Requested(broker, id, Some(to)) => {
                self.change(broker, |it| _ = it.requested.insert(id, to));
            }
            DirectoryRecord::Requested(broker, id, None) => {
                self.change(broker, |it| _ = it.requested.remove(&id));
            }
        }
    }

    fn change(&mut self, broker: BrokerId, change: impl FnOnce(&mut BrokerDirectories)) {
        if let Some(found) = Rc::make_mut(&mut self.0).get_mut(&broker) {
            change(found);
        }
    }

    pub(crate) fn forget_replica(&mut self, broker: BrokerId, id: TopicPartition) {
        self.change(broker, |it| {
            it.assigned.remove(&id);
            it.requested.remove(&id);
        });
    }

    pub(crate) fn forget_topic(&mut self, topic: TopicId) {
        for it in Rc::make_mut(&mut self.0).values_mut() {
            remove_topic(&mut it.assigned, topic);
            remove_topic(&mut it.requested, topic);
        }
    }

    /// The records that rebuild this state.
    pub(crate) fn records(&self) -> impl Iterator<Item = DirectoryRecord> {
        self.0.iter().flat_map(|(&broker, it)| {
            let assigned = it
                .assigned
                .iter()
                .map(move |(id, to)| DirectoryRecord::Assigned(broker, *id, to.0, to.1));
            let requested = it
                .requested
                .iter()
                .map(move |(id, to)| DirectoryRecord::Requested(broker, *id, Some(*to)));
            [DirectoryRecord::Listed(broker, it.listed.to_vec())]
                .into_iter()
                .chain(assigned)
                .chain(requested)
        })
    }
}

impl Image {
    /// A broker's directories; empty if it has always had just one.
    pub fn directories(&self, broker: BrokerId) -> &[LogDirectory] {
        self.directories.0.get(&broker).map_or(&[], |it| &it.listed)
    }

    /// The directory of a replica; `None` if [`Self::directories`] is empty. Replicas from before
    /// that list are in the directory with which the broker first registered.
    pub fn directory_of(&self, broker: BrokerId, id: TopicPartition) -> Option<DirectoryId> {
        let assigned = self.directories.0.get(&broker)?.assigned.get(&id).map(|it| it.0);
        assigned.or_else(|| Some(self.broker(broker)?.directory))
    }

    /// Whether a replica's log has moved to its directory, and so is lost if it is not there.
    pub fn has_moved(&self, broker: BrokerId, id: TopicPartition) -> bool {
        self.directories.0.get(&broker).and_then(|it| it.assigned.get(&id)).is_some_and(|it| it.1)
    }

    /// The directory in which an operator wants a replica, and in which it may already be.
    pub fn requested_directory(&self, broker: BrokerId, id: TopicPartition) -> Option<DirectoryId> {
        self.directories.0.get(&broker)?.requested.get(&id).copied()
    }

    /// The replicas of a broker that are not yet in their requested directories.
    pub fn pending_directory_moves(
        &self,
        broker: BrokerId,
    ) -> impl Iterator<Item = (TopicPartition, DirectoryId)> {
        let all = self.directories.0.get(&broker).into_iter().flat_map(|it| it.requested.iter());
        all.map(|(id, to)| (*id, *to))
            .filter(move |(id, to)| self.directory_of(broker, *id) != Some(*to))
    }

    /// The state of the disk that holds a replica.
    pub fn replica_disk_state(&self, broker: BrokerId, id: TopicPartition) -> DiskState {
        let Some(directory) = self.directory_of(broker, id) else { return self.disk_state(broker) };
        self.directories(broker)
            .iter()
            .find(|it| it.id == directory)
            .map_or(DiskState::Failed, |it| it.state)
    }

    /// Whether a replica's directory is offline. The replica then counts as one on a fenced broker.
    pub fn is_offline(&self, broker: BrokerId, id: TopicPartition) -> bool {
        !self.directories(broker).is_empty()
            && self.replica_disk_state(broker, id) == DiskState::Failed
    }

    /// Whether any of [`Self::directories`] is offline.
    pub fn has_offline_directory(&self, broker: BrokerId) -> bool {
        self.directories(broker).iter().any(|it| it.state == DiskState::Failed)
    }

    /// Whether the directory at `path` is cordoned. Any value cordons a broker's only directory.
    pub fn is_directory_cordoned(&self, broker: BrokerId, path: &str) -> bool {
        let value =
            self.configs(&Resource::Broker(broker)).and_then(|it| it.get(CORDONED_LOG_DIRS));
        value.filter(|it| !it.is_empty()).is_some_and(|value| {
            self.directories(broker).is_empty()
                || list_items(value).any(|it| it == "*" || Path::new(it) == Path::new(path))
        })
    }

    /// Whether all online directories of the broker are cordoned, so that it gets no new replicas.
    pub fn is_cordoned(&self, broker: BrokerId) -> bool {
        let mut online =
            self.directories(broker).iter().filter(|it| it.state != DiskState::Failed).peekable();
        match online.peek() {
            None => self.is_directory_cordoned(broker, "*"),
            Some(_) => online.all(|it| self.is_directory_cordoned(broker, &it.path)),
        }
    }

    /// The partitions with a replica on `broker`, including those of restorable topics.
    pub fn replicas_of(
        &self,
        broker: BrokerId,
    ) -> impl Iterator<Item = (TopicPartition, &crate::Partition)> {
        self.topics().chain(self.deleted_topics().map(|it| &it.topic)).flat_map(move |topic| {
            let held = topic.indexed().filter(move |(_, it)| it.replicas.contains(&broker));
            held.map(|(index, it)| (TopicPartition { topic: topic.id, index }, it))
        })
    }
}
