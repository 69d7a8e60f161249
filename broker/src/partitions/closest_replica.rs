//! Selects the replica that a consumer fetches from (KIP-392): the leader, or an in-sync follower
//! in the consumer's rack.
//!
//! Only consumers that set `client.rack` are redirected. The leader chooses the preferred replica.
//! A follower serves the consumers that the leader redirected, and sends them back to the leader
//! whenever its own state is uncertain.

use metadata::Image;
use metadata::record::BrokerState;
use protocol::{BrokerId, TopicPartition};

/// The replica that serves a consumer's fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadSource {
    /// This broker, provided that it leads the partition.
    Leader,
    /// This broker, which is a follower in the consumer's rack.
    Follower,
    /// Another broker: this broker is the leader, and redirects the consumer to a replica in the
    /// consumer's rack.
    Preferred(BrokerId),
}

/// Decides, from the viewpoint of `broker`, where a consumer in `rack` should read `partition`. An
/// empty `rack` means that the consumer has none.
pub(crate) fn source(
    image: &Image,
    broker: BrokerId,
    rack: &str,
    partition: TopicPartition,
) -> ReadSource {
    if rack.is_empty() {
        return ReadSource::Leader;
    }
    let is_in_rack = |id: &BrokerId| {
        image.broker(*id).is_some_and(|known| {
            known.state == BrokerState::Serving && known.rack.as_deref() == Some(rack)
        })
    };
    let Some(assignment) = image.partition(partition.topic, partition.index) else {
        return ReadSource::Leader;
    };
    let is_near = is_in_rack(&broker);
    if assignment.leader != Some(broker) {
        let serves = is_near && assignment.in_sync.contains(&broker);
        return if serves { ReadSource::Follower } else { ReadSource::Leader };
    }
    if is_near {
        return ReadSource::Leader;
    }
    // Choose by partition index: this spreads partitions over the rack's brokers, while all
    // consumers of one partition share one follower's cache.
    let near: Vec<BrokerId> = assignment.in_sync.iter().copied().filter(is_in_rack).collect();
    let choice = usize::try_from(partition.index.get()).unwrap_or(0).checked_rem(near.len());
    choice
        .and_then(|choice| near.get(choice))
        .map_or(ReadSource::Leader, |near| ReadSource::Preferred(*near))
}

#[cfg(test)]
mod tests {
    use metadata::Record;
    use metadata::record::{BrokerRecord, PartitionRecord};
    use protocol::{LeaderEpoch, PartitionIndex, TopicId};

    use super::*;

    const TOPIC: TopicId = TopicId::new([1; 16]);

    fn id(number: i32) -> BrokerId {
        BrokerId::new(number).expect("not negative")
    }

    fn partition(index: i32) -> TopicPartition {
        TopicPartition { topic: TOPIC, index: PartitionIndex::new(index).expect("not negative") }
    }

    /// Brokers 1 to 5 are in racks a, b, b, c and none, and broker 4 is fenced. Broker 1 leads two
    /// partitions replicated on all brokers; broker 3 is out of sync for the second.
    fn image() -> Image {
        let mut image = Image::new();
        let racks = [Some("a"), Some("b"), Some("b"), Some("c"), None];
        for (number, rack) in (1..).zip(racks) {
            let state = if number == 4 { BrokerState::Fenced } else { BrokerState::Serving };
            let broker = BrokerRecord {
                broker: id(number),
                directory: [0; 16],
                endpoints: vec![],
                rack: rack.map(str::to_owned),
                epoch: 1,
                state,
                served: 0,
            };
            image.apply(&Record::BrokerRegistered(broker)).expect("a valid record");
        }
        let topic = Record::TopicCreated { topic: TOPIC, name: "t".to_owned() };
        image.apply(&topic).expect("a valid record");
        for (index, in_sync) in [(0, vec![1, 2, 3, 4, 5]), (1, vec![1, 2, 4, 5])] {
            let record = PartitionRecord {
                topic: TOPIC,
                index: partition(index).index,
                replicas: (1..=5).map(id).collect(),
                in_sync: in_sync.into_iter().map(id).collect(),
                leader: Some(id(1)),
                leader_epoch: LeaderEpoch::ZERO,
                partition_epoch: 0,
                eligible: vec![],
                target: vec![],
                adding: vec![],
            };
            image.apply(&Record::Partition(record)).expect("a valid record");
        }
        image
    }

    #[test]
    fn leader_redirects_consumers_to_follower_in_their_rack() {
        let image = image();
        let choose = |rack, index| source(&image, id(1), rack, partition(index));
        assert_eq!(choose("b", 0), ReadSource::Preferred(id(2)));
        assert_eq!(choose("b", 1), ReadSource::Preferred(id(2)), "broker 3 is out of sync");
        assert_eq!(choose("a", 0), ReadSource::Leader, "the leader is in the same rack");
        assert_eq!(choose("c", 0), ReadSource::Leader, "4 is fenced");
        assert_eq!(choose("d", 0), ReadSource::Leader, "no broker is in rack d");
        assert_eq!(choose("", 0), ReadSource::Leader, "an empty rack matches no broker");
        assert_eq!(choose("b", 7), ReadSource::Leader, "there is no such partition");
    }

    #[test]
    fn consumers_are_not_redirected_to_a_stopping_broker() {
        let mut image = image();
        let leaving = BrokerRecord {
            state: BrokerState::Leaving,
            ..image.broker(id(2)).expect("it is registered").clone()
        };
        image.apply(&Record::BrokerRegistered(leaving)).expect("a valid record");
        assert_eq!(source(&image, id(1), "b", partition(0)), ReadSource::Preferred(id(3)));
        assert_eq!(
            source(&image, id(1), "b", partition(1)),
            ReadSource::Leader,
            "broker 3 is out of sync"
        );
    }

    #[test]
    fn partitions_are_spread_over_the_brokers_of_a_rack() {
        let mut image = image();
        let assignment = image.partition(TOPIC, partition(0).index).expect("it exists").clone();
        let record = PartitionRecord {
            topic: TOPIC,
            index: partition(1).index,
            replicas: assignment.replicas.to_vec(),
            in_sync: assignment.in_sync.to_vec(),
            leader: assignment.leader,
            leader_epoch: assignment.leader_epoch,
            partition_epoch: 1,
            eligible: vec![],
            target: vec![],
            adding: vec![],
        };
        image.apply(&Record::Partition(record)).expect("a valid record");
        let choose = |index| source(&image, id(1), "b", partition(index));
        assert_eq!(
            (choose(0), choose(1)),
            (ReadSource::Preferred(id(2)), ReadSource::Preferred(id(3)))
        );
    }

    #[test]
    fn in_sync_follower_serves_consumers_in_its_rack() {
        let image = image();
        let choose = |broker, rack, index| source(&image, id(broker), rack, partition(index));
        assert_eq!(choose(2, "b", 0), ReadSource::Follower);
        assert_eq!(choose(3, "b", 0), ReadSource::Follower);
        assert_eq!(choose(3, "b", 1), ReadSource::Leader, "the follower is out of sync");
        assert_eq!(choose(2, "a", 0), ReadSource::Leader, "the consumer is in another rack");
        assert_eq!(choose(2, "", 0), ReadSource::Leader, "the consumer has no rack");
    }
}
