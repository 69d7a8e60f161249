//! Kafka's `simple` share group assignor. Every partition is assigned, to several members if there
//! are more members than partitions.

use std::collections::BTreeMap;
use std::rc::Rc;

use protocol::{PartitionIndex, TopicPartition};

use super::{Partitions, Topics};

/// Assigns partitions to members, given each member's subscribed topics. If the division is uneven,
/// earlier members get more.
pub(super) fn assign(members: &[&[Rc<str>]], topics: &dyn Topics) -> Vec<Partitions> {
    let mut readers: BTreeMap<&Rc<str>, Vec<usize>> = BTreeMap::new();
    for (at, names) in members.iter().enumerate() {
        names.iter().for_each(|name| readers.entry(name).or_default().push(at));
    }
    // Topics with the same subscribers are assigned together.
    let mut together: BTreeMap<Vec<usize>, Vec<TopicPartition>> = BTreeMap::new();
    for (name, readers) in readers {
        let Some((topic, partitions)) = topics.find(name) else { continue };
        let indexes = (0..partitions).filter_map(|index| i32::try_from(index).ok());
        let indexes = indexes.filter_map(PartitionIndex::new);
        let all = indexes.map(|index| TopicPartition { topic, index });
        together.entry(readers).or_default().extend(all);
    }
    let mut shares = vec![Partitions::new(); members.len()];
    for (readers, partitions) in together {
        // Assign each partition often enough that every subscriber gets at least one.
        let times = readers.len().div_ceil(partitions.len().max(1));
        let given = partitions.iter().cycle().take(times * partitions.len());
        for (partition, reader) in given.zip(readers.iter().cycle()) {
            shares[*reader].insert(*partition);
        }
    }
    shares
}
