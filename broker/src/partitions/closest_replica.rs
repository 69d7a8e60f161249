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
pub(crate) enum Source {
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
) -> Source {
    if rack.is_empty() {
        return Source::Leader;
    }
    let stands_there = |id: &BrokerId| {
        image.broker(*id).is_some_and(|known| {
            known.state == BrokerState::Serving && known.rack.as_deref() == Some(rack)
        })
    };
    let Some(placed) = image.partition(partition.topic, partition.index) else {
        return Source::Leader;
    };
    let is_near = stands_there(&broker);
    if placed.leader != Some(broker) {
        let serves = is_near && placed.in_sync.contains(&broker);
        return if serves { Source::Follower } else { Source::Leader };
    }
    if is_near {
        return Source::Leader;
    }
    // Choose by partition index: this spreads partitions over the rack's brokers, while all
    // consumers of one partition share one follower's cache.
    let near: Vec<BrokerId> = placed.in_sync.iter().copied().filter(stands_there).collect();
    let turn = usize::try_from(partition.index.get()).unwrap_or(0).checked_rem(near.len());
    turn.and_then(|turn| near.get(turn)).map_or(Source::Leader, |near| Source::Preferred(*near))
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
    fn the_leader_sends_readers_to_followers_in_their_rack() {
        let image = image();
        let told = |rack, index| source(&image, id(1), rack, partition(index));
        assert_eq!(told("b", 0), Source::Preferred(id(2)));
        assert_eq!(told("b", 1), Source::Preferred(id(2)), "broker 3 is out of sync");
        assert_eq!(told("a", 0), Source::Leader, "the leader is in the same rack");
        assert_eq!(told("c", 0), Source::Leader, "4 is fenced");
        assert_eq!(told("d", 0), Source::Leader, "no broker is in rack d");
        assert_eq!(told("", 0), Source::Leader, "an empty rack matches no broker");
        assert_eq!(told("b", 7), Source::Leader, "there is no such partition");
    }

    #[test]
    fn nobody_is_sent_to_a_broker_that_is_about_to_stop() {
        let mut image = image();
        let leaving = BrokerRecord {
            state: BrokerState::Leaving,
            ..image.broker(id(2)).expect("it is registered").clone()
        };
        image.apply(&Record::BrokerRegistered(leaving)).expect("a valid record");
        assert_eq!(source(&image, id(1), "b", partition(0)), Source::Preferred(id(3)));
        assert_eq!(source(&image, id(1), "b", partition(1)), Source::Leader, "broker 3 is out of sync");
    }

    #[test]
    fn partitions_are_spread_over_the_brokers_of_a_rack() {
        let mut image = image();
        let placed = image.partition(TOPIC, partition(0).index).expect("it exists").clone();
        let record = PartitionRecord {
            topic: TOPIC,
            index: partition(1).index,
            replicas: placed.replicas.to_vec(),
            in_sync: placed.in_sync.to_vec(),
            leader: placed.leader,
            leader_epoch: placed.leader_epoch,
            partition_epoch: 1,
            eligible: vec![],
            target: vec![],
            adding: vec![],
        };
        image.apply(&Record::Partition(record)).expect("a valid record");
        let told = |index| source(&image, id(1), "b", partition(index));
        assert_eq!((told(0), told(1)), (Source::Preferred(id(2)), Source::Preferred(id(3))));
    }

    #[test]
    fn followers_serve_readers_of_their_rack_while_they_are_in_sync() {
        let image = image();
        let told = |broker, rack, index| source(&image, id(broker), rack, partition(index));
        assert_eq!(told(2, "b", 0), Source::Follower);
        assert_eq!(told(3, "b", 0), Source::Follower);
        assert_eq!(told(3, "b", 1), Source::Leader, "the follower is out of sync");
        assert_eq!(told(2, "a", 0), Source::Leader, "the consumer is in another rack");
        assert_eq!(told(2, "", 0), Source::Leader, "the consumer has no rack");
    }
}
