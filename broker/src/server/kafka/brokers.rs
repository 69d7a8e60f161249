//! Replica information for the APIs that describe the cluster.

use metadata::Image;
use metadata::image::Partition;
use metadata::record::BrokerState;
use protocol::BrokerId;

/// Converts broker ids to their wire representation.
pub(super) fn ids(brokers: &[BrokerId]) -> Vec<i32> {
    brokers.iter().map(|broker| broker.get()).collect()
}

/// Returns the replicas on fenced or unregistered brokers.
pub(super) fn offline(
    image: &Image,
    id: protocol::TopicPartition,
    partition: &Partition,
) -> Vec<i32> {
    let gone = |broker: &&BrokerId| {
        image.broker(**broker).is_none_or(|broker| broker.state == BrokerState::Fenced)
            || image.is_offline(**broker, id)
    };
    partition.replicas.iter().filter(gone).map(|broker| broker.get()).collect()
}

/// Returns the leader's broker id, or -1.
pub(super) fn leader(partition: &Partition) -> i32 {
    partition.leader.map_or(-1, BrokerId::get)
}
