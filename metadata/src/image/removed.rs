//! The replicas that were removed from each broker, so that a broker that was down can delete their
//! logs. The absence of a replica does not suffice: the metadata may come from an older backup, and
//! the log may be the only copy.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use protocol::{BrokerId, PartitionIndex, TopicId, formats};

use super::Image;
use crate::record::{BrokerState, Record};

/// How many removals are kept for a broker that is not serving. It keeps the logs of older ones.
const REMOVALS_MAX: usize = 20_000;
/// How many are kept for a serving broker, which may have failed before it is fenced.
const SERVING_REMOVALS_MAX: usize = 1_000;

/// A partition of a topic, or `None` for all partitions of a purged topic.
pub type RemovedReplica = (TopicId, Option<PartitionIndex>);

/// The removals of each broker, oldest first.
pub(super) type Removals = BTreeMap<BrokerId, Rc<VecDeque<RemovedReplica>>>;

impl Image {
    /// Returns the replicas that were removed from `broker` since it was last unfenced, as far as
    /// they are recorded. Some may have been assigned to the broker again.
    pub fn removed_replicas(&self, broker: BrokerId) -> impl Iterator<Item = RemovedReplica> {
        self.removals.get(&broker).into_iter().flat_map(|it| it.iter().copied())
    }

    /// Records a removal, if the format level allows it and the broker is registered.
    pub(super) fn record_removal(&mut self, broker: BrokerId, replica: RemovedReplica) {
        let known = self.broker(broker).filter(|_| self.formats() >= formats::REMOVED_REPLICAS);
        let Some(state) = known.map(|it| it.state) else { return };
        let is_complete = state == BrokerState::Serving && !self.has_offline_directory(broker);
        let limit = if is_complete { SERVING_REMOVALS_MAX } else { REMOVALS_MAX };
        let removals = Rc::make_mut(Rc::make_mut(&mut self.removals).entry(broker).or_default());
        removals.push_back(replica);
        removals.drain(..removals.len().saturating_sub(limit));
    }

    /// Forgets the removals of a broker that has applied them or was unregistered.
    pub(super) fn clear_removals(&mut self, broker: BrokerId) {
        if self.removals.contains_key(&broker) {
            Rc::make_mut(&mut self.removals).remove(&broker);
        }
    }

    /// The records that restore the removals from a snapshot.
    pub(super) fn removal_records(&self) -> impl Iterator<Item = Record> {
        self.removals.keys().flat_map(|&broker| {
            let record = move |(topic, index)| Record::ReplicaRemoved { broker, topic, index };
            self.removed_replicas(broker).map(record)
        })
    }
}
