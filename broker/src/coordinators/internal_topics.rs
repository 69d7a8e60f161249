//! The list of internal topics whose partitions hold the state of a coordinator in the broker.
//!
//! To add one, implement [`InternalTopicHandler`] and add the implementation to [`all`].

use std::rc::Rc;

use metadata::Topic;
use protocol::PartitionIndex;

use crate::partitions::partition::Partition;
use crate::shard::Shard;

/// Receives the leadership and lifecycle events of one internal topic on one shard.
pub(crate) trait InternalTopicHandler {
    /// The name of the internal topic. `metadata::topic_name::INTERNAL` must list it, so that
    /// clients cannot write to the topic or delete it.
    fn topic(&self) -> &'static str;

    /// Called when this shard becomes the leader of a partition of the internal topic.
    fn lead(&self, shard: &Rc<Shard>, partition: Rc<Partition>);

    /// Called when this shard stops leading a partition of the internal topic.
    fn resign(&self, partition: PartitionIndex);

    /// Called when topics are deleted, to drop the state that refers to them.
    fn topics_deleted(&self, _shard: &Shard, _topics: &[Rc<Topic>]) {}

    /// Called when the broker shuts down, to fail the pending requests.
    fn stop(&self);
}

/// The handlers of all internal topics on `shard`.
pub(crate) fn all(shard: &Shard) -> [&dyn InternalTopicHandler; 3] {
    [&shard.groups, &shard.transactions, &shard.shares]
}

/// The handler of the topic named `topic`, or `None` if the topic has no handler.
pub(crate) fn find<'a>(shard: &'a Shard, topic: &str) -> Option<&'a dyn InternalTopicHandler> {
    all(shard).into_iter().find(|handler| handler.topic() == topic)
}
