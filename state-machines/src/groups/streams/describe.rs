//! Builds the description of a streams group, and its Interactive Queries endpoint information.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::member::Profile;
use super::tasks::{TaskSet, Tasks, by_part};
use super::{Endpoint, Places, Streams, Topology};

/// A streams group as reported by StreamsGroupDescribe.
#[derive(Debug, Clone)]
pub struct Described {
    pub state: &'static str,
    pub epoch: i32,
    pub target_epoch: i32,
    pub topology: Option<Topology>,
    /// The actual or required partition count of each internal topic.
    pub own: BTreeMap<Arc<str>, i32>,
    pub members: Vec<Person>,
}

/// A member as reported by StreamsGroupDescribe.
#[derive(Debug, Clone)]
pub struct Person {
    pub id: Arc<str>,
    pub epoch: i32,
    pub who: Profile,
    pub held: Tasks,
    pub target: Tasks,
}

impl Streams {
    /// Describes the group and its members.
    pub fn describe(&self) -> Described {
        let members = self.members.iter().map(|(id, member)| Person {
            id: Arc::clone(id),
            epoch: member.epoch,
            who: member.who.clone(),
            held: member.held.clone(),
            target: member.target.clone(),
        });
        Described {
            state: self.state(),
            epoch: self.epoch,
            target_epoch: self.target_epoch,
            topology: self.topology.clone(),
            own: self.layout.own.clone(),
            members: members.collect(),
        }
    }

    /// Returns the partitions served at each endpoint. Members of one process share an endpoint.
    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        let mut all: BTreeMap<&(String, u16), [TaskSet; 2]> = BTreeMap::new();
        for member in self.members.values() {
            let Some(address) = &member.who.endpoint else { continue };
            let [active, copies] = all.entry(address).or_default();
            active.extend(member.held.active.iter().cloned());
            copies.extend(member.held.standby.union(&member.held.warmup).cloned());
        }
        let one = |(address, [active, copies]): (&(String, u16), [TaskSet; 2])| Endpoint {
            address: address.clone(),
            active: self.places(&active),
            standby: self.places(&copies),
        };
        all.into_iter().map(one).collect()
    }

    /// Returns the source partitions of `tasks`.
    fn places(&self, tasks: &TaskSet) -> Places {
        let of_part = |(id, indexes): (&Arc<str>, Vec<i32>)| {
            let topics = self.layout.parts.get(id).into_iter().flat_map(|part| &part.topics);
            let topics = topics.map(|(name, count)| {
                let there = indexes.iter().filter(|index| *index < count).copied();
                (Arc::clone(name), there.collect())
            });
            topics.collect::<Places>()
        };
        by_part(tasks).flat_map(of_part).collect()
    }
}

impl Described {
    /// Returns the names of all source and internal topics of the topology.
    pub fn topics(&self) -> BTreeSet<&str> {
        let told = self.topology.as_ref().map(Topology::told);
        let parts = told.into_iter().flat_map(|told| told.subtopologies);
        parts.flat_map(|part| part.topics().collect::<Vec<_>>()).collect()
    }
}
