//! Builds the description of a streams group, and its Interactive Queries endpoint information.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::member::Profile;
use super::tasks::{TaskSet, Tasks, by_subtopology};
use super::{Endpoint, PartitionsByTopic, StreamsGroup, Topology};

/// A streams group as reported by StreamsGroupDescribe.
#[derive(Debug, Clone)]
pub struct StreamsGroupDescription {
    pub state: &'static str,
    pub epoch: i32,
    pub target_epoch: i32,
    pub topology: Option<Topology>,
    /// The actual or required partition count of each internal topic.
    pub internal_topics: BTreeMap<Arc<str>, i32>,
    pub members: Vec<StreamsMemberDescription>,
}

/// A member as reported by StreamsGroupDescribe.
#[derive(Debug, Clone)]
pub struct StreamsMemberDescription {
    pub id: Arc<str>,
    pub epoch: i32,
    pub profile: Profile,
    pub assigned: Tasks,
    pub target: Tasks,
}

impl StreamsGroup {
    /// Describes the group and its members.
    pub fn describe(&self) -> StreamsGroupDescription {
        let members = self.members.iter().map(|(id, member)| StreamsMemberDescription {
            id: Arc::clone(id),
            epoch: member.epoch,
            profile: member.profile.clone(),
            assigned: member.assigned.clone(),
            target: member.target.clone(),
        });
        StreamsGroupDescription {
            state: self.state(),
            epoch: self.epoch,
            target_epoch: self.target_epoch,
            topology: self.topology.clone(),
            internal_topics: self.layout.internal_topics.clone(),
            members: members.collect(),
        }
    }

    /// Returns the partitions served at each endpoint. Members of one process share an endpoint.
    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        let mut all: BTreeMap<&(String, u16), [TaskSet; 2]> = BTreeMap::new();
        for member in self.members.values() {
            let Some(address) = &member.profile.endpoint else { continue };
            let [active, standby] = all.entry(address).or_default();
            active.extend(member.assigned.active.iter().cloned());
            standby.extend(member.assigned.standby.union(&member.assigned.warmup).cloned());
        }
        let one = |(address, [active, standby]): (&(String, u16), [TaskSet; 2])| Endpoint {
            address: address.clone(),
            active: self.source_partitions(&active),
            standby: self.source_partitions(&standby),
        };
        all.into_iter().map(one).collect()
    }

    /// Returns the source partitions of `tasks`.
    fn source_partitions(&self, tasks: &TaskSet) -> PartitionsByTopic {
        let of_subtopology = |(id, indexes): (&Arc<str>, Vec<i32>)| {
            let topics = self
                .layout
                .subtopologies
                .get(id)
                .into_iter()
                .flat_map(|subtopology| &subtopology.topics);
            let topics = topics.map(|(name, count)| {
                let existing = indexes.iter().filter(|index| *index < count).copied();
                (Arc::clone(name), existing.collect())
            });
            topics.collect::<PartitionsByTopic>()
        };
        by_subtopology(tasks).flat_map(of_subtopology).collect()
    }
}

impl StreamsGroupDescription {
    /// Returns the names of all source and internal topics of the topology.
    pub fn topics(&self) -> BTreeSet<&str> {
        let decoded = self.topology.as_ref().map(Topology::decode);
        let subtopologies = decoded.into_iter().flat_map(|decoded| decoded.subtopologies);
        subtopologies.flat_map(|subtopology| subtopology.topics().collect::<Vec<_>>()).collect()
    }
}
