//! The brokers of the cluster as clients see them, for both dialects.

use std::collections::BTreeSet;
use std::time::Duration;

use metadata::record::BrokerState;
use metadata::{Broker, Image};
use protocol::{BrokerId, ErrorCode, TopicPartition};

use crate::shard::Shard;

/// A broker and where it can be reached.
pub(crate) struct Seen<'a> {
    pub(crate) id: BrokerId,
    pub(crate) host: &'a str,
    pub(crate) port: u16,
    pub(crate) rack: Option<&'a str>,
}

/// Every broker that lives and has a listener of this name: clients go on by the listener that they came by.
pub(crate) fn seen<'a>(shard: &'a Shard, image: &'a Image, listener: &str) -> Vec<Seen<'a>> {
    let alive = image.brokers().filter(|broker| broker.state != BrokerState::Fenced);
    see_all(shard, image, alive, listener)
}

/// How long a broker that fell silent is still named to Kafka clients. With the time until it is fenced that makes the 9 s of
/// Apache Kafka, so a client does not see brokers go that only stood still for a moment.
const SILENT_LISTED_MAX: Duration = Duration::from_secs(7);

/// The brokers that Apache Kafka would name in Metadata: all that live, and those that fell silent a moment ago. One that has
/// stopped is missing at once, because clients go on asking a replica that they were sent to for as long as it is named.
pub(crate) fn listed<'a>(shard: &'a Shard, image: &'a Image, listener: &str) -> Vec<Seen<'a>> {
    let now = shard.world.now();
    let is_listed = |broker: &&Broker| {
        let silent = shard.view.silent_since(broker.broker);
        broker.state != BrokerState::Fenced
            || silent.is_some_and(|since| now.since(since) < SILENT_LISTED_MAX)
    };
    see_all(shard, image, image.brokers().filter(is_listed), listener)
}

/// These brokers, or else this one. Its ports are open a moment before it counts as alive, and when a whole cluster starts no
/// other does either. Clients forget the brokers that an answer does not name, and would have nobody left to ask.
fn see_all<'a>(
    shard: &'a Shard,
    image: &'a Image,
    brokers: impl Iterator<Item = &'a Broker>,
    listener: &str,
) -> Vec<Seen<'a>> {
    let mut all: Vec<_> = brokers.filter_map(|it| see(shard, it, listener)).collect();
    if all.is_empty() {
        all.extend(image.broker(shard.node.broker_id).and_then(|own| see(shard, own, listener)));
    }
    all
}

fn see<'a>(shard: &'a Shard, broker: &'a Broker, listener: &str) -> Option<Seen<'a>> {
    let node = &shard.node;
    // What this broker is told at its start counts here before the cluster has heard of it.
    let own = broker.broker == node.broker_id;
    let endpoints = if own { &node.endpoints } else { &broker.endpoints };
    let endpoint = endpoints.iter().find(|endpoint| endpoint.listener == listener)?;
    Some(Seen {
        id: broker.broker,
        host: &endpoint.host,
        port: endpoint.port,
        rack: broker.rack.as_deref(),
    })
}

/// Who leads partitions that were asked for here and are led elsewhere, and where to reach them (KIP-951): it saves
/// clients a question.
pub(crate) struct Hints<'a> {
    image: &'a Image,
    listener: &'a str,
    brokers: Vec<Seen<'a>>,
    named: BTreeSet<BrokerId>,
}

impl<'a> Hints<'a> {
    /// None given yet to a client that came by `listener`.
    pub(crate) fn new(image: &'a Image, listener: &'a str) -> Self {
        Self { image, listener, brokers: Vec::new(), named: BTreeSet::new() }
    }

    /// The leader and its epoch, if `code` says that the client asked the wrong broker and another one is known.
    pub(crate) fn leader(
        &mut self,
        shard: &'a Shard,
        partition: Option<TopicPartition>,
        code: ErrorCode,
    ) -> Option<(i32, i32)> {
        if !matches!(code, ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch) {
            return None;
        }
        let id = partition?;
        let placed = self.image.partition(id.topic, id.index)?;
        let leader = placed.leader.filter(|leader| *leader != shard.node.broker_id)?;
        if self.brokers.is_empty() {
            self.brokers = seen(shard, self.image, self.listener);
        }
        self.named.insert(leader);
        Some((leader.get(), placed.leader_epoch.get()))
    }

    /// The leaders that were named.
    pub(crate) fn endpoints(&self) -> impl Iterator<Item = &Seen<'a>> {
        self.brokers.iter().filter(|broker| self.named.contains(&broker.id))
    }
}
