//! Kafka's assignor `simple`: each partition is read by somebody, and with more members than partitions by several.

use std::collections::BTreeMap;
use std::rc::Rc;

use protocol::{PartitionIndex, TopicPartition};

use super::{Partitions, Topics};

/// Gives each member, of which only the topics are known, its partitions. Who comes first in the list has more where it does
/// not come out even.
pub(super) fn assign(members: &[&[Rc<str>]], topics: &dyn Topics) -> Vec<Partitions> {
    let mut readers: BTreeMap<&Rc<str>, Vec<usize>> = BTreeMap::new();
    for (at, names) in members.iter().enumerate() {
        names.iter().for_each(|name| readers.entry(name).or_default().push(at));
    }
    // Topics with the same readers are shared out as one.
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
        // So often each partition is given away that every reader gets one.
        let times = readers.len().div_ceil(partitions.len().max(1));
        let given = partitions.iter().cycle().take(times * partitions.len());
        for (partition, reader) in given.zip(readers.iter().cycle()) {
            shares[*reader].insert(*partition);
        }
    }
    shares
}
