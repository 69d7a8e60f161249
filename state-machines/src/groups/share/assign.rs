//! Kafka's `simple` share group assignor. Every partition is assigned, to several members if there
//! are more members than partitions.

use std::collections::BTreeMap;
use std::rc::Rc;

use protocol::{PartitionIndex, TopicPartition};

use super::{Partitions, TopicCatalog};

/// Assigns partitions to members, given each member's subscribed topics. If the division is uneven,
/// earlier members get more.
pub(super) fn assign(members: &[&[Rc<str>]], topics: &dyn TopicCatalog) -> Vec<Partitions> {
    let mut subscribers: BTreeMap<&Rc<str>, Vec<usize>> = BTreeMap::new();
    for (at, names) in members.iter().enumerate() {
        names.iter().for_each(|name| subscribers.entry(name).or_default().push(at));
    }
    // Topics with the same subscribers are assigned together.
    let mut topic_groups: BTreeMap<Vec<usize>, Vec<TopicPartition>> = BTreeMap::new();
    for (name, subscribers) in subscribers {
        let Some((topic, partitions)) = topics.find(name) else { continue };
        let indexes = (0..partitions).filter_map(|index| i32::try_from(index).ok());
        let indexes = indexes.filter_map(PartitionIndex::new);
        let all = indexes.map(|index| TopicPartition { topic, index });
        topic_groups.entry(subscribers).or_default().extend(all);
    }
    let mut assignments = vec![Partitions::new(); members.len()];
    for (subscribers, partitions) in topic_groups {
        // Assign each partition often enough that every subscriber gets at least one.
        let repeats = subscribers.len().div_ceil(partitions.len().max(1));
        let slots = partitions.iter().cycle().take(repeats * partitions.len());
        for (partition, subscriber) in slots.zip(subscribers.iter().cycle()) {
            assignments[*subscriber].insert(*partition);
        }
    }
    assignments
}
