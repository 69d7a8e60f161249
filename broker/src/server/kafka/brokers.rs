//! What clients are told about replicas, for the APIs that describe a cluster.

use metadata::Image;
use metadata::image::Partition;
use metadata::record::BrokerState;
use protocol::BrokerId;

/// Broker ids as the wire carries them.
pub(super) fn ids(brokers: &[BrokerId]) -> Vec<i32> {
    brokers.iter().map(|broker| broker.get()).collect()
}

/// The replicas whose brokers are not there.
pub(super) fn offline(image: &Image, partition: &Partition) -> Vec<i32> {
    let gone = |broker: &&BrokerId| {
        image.broker(**broker).is_none_or(|broker| broker.state == BrokerState::Fenced)
    };
    partition.replicas.iter().filter(gone).map(|broker| broker.get()).collect()
}

/// The leader's number, or -1.
pub(super) fn leader(partition: &Partition) -> i32 {
    partition.leader.map_or(-1, BrokerId::get)
}
