//! The cluster's broker endpoints as advertised to clients of both wire protocols.

use std::collections::BTreeSet;
use std::time::Duration;

use metadata::record::BrokerState;
use metadata::{Broker, Image};
use protocol::{BrokerId, ErrorCode, TopicPartition};

use crate::shard::Shard;

/// A broker and its advertised endpoint.
pub(crate) struct BrokerEndpoint<'a> {
    pub(crate) id: BrokerId,
    pub(crate) host: &'a str,
    pub(crate) port: u16,
    pub(crate) rack: Option<&'a str>,
}

/// Returns the endpoint of `listener` on every unfenced broker. Clients stay on the listener
/// through which they connected.
pub(crate) fn live<'a>(
    shard: &'a Shard,
    image: &'a Image,
    listener: &str,
) -> Vec<BrokerEndpoint<'a>> {
    let alive = image.brokers().filter(|broker| broker.state != BrokerState::Fenced);
    endpoints_or_own(shard, image, alive, listener)
}

/// Returns the endpoint of `listener` on every registered broker.
pub(crate) fn registered<'a>(
    shard: &'a Shard,
    image: &'a Image,
    listener: &str,
) -> Vec<BrokerEndpoint<'a>> {
    endpoints_or_own(shard, image, image.brokers(), listener)
}

/// How long a broker fenced for missing heartbeats is still listed to Kafka clients. Together with
/// the time until fencing this equals Apache Kafka's 9 s, so a briefly paused broker does not
/// disappear for clients.
const SILENT_LISTED_MAX: Duration = Duration::from_secs(7);

/// Returns the brokers that Apache Kafka would list in Metadata: all unfenced brokers and those
/// that recently stopped sending heartbeats. A broker that shut down is omitted immediately,
/// because clients keep fetching from a preferred replica for as long as it is listed.
pub(crate) fn listed<'a>(
    shard: &'a Shard,
    image: &'a Image,
    listener: &str,
) -> Vec<BrokerEndpoint<'a>> {
    let now = shard.world.now();
    let is_listed = |broker: &&Broker| {
        let silent = shard.view.silent_since(broker.broker);
        broker.state != BrokerState::Fenced
            || silent.is_some_and(|since| now.since(since) < SILENT_LISTED_MAX)
    };
    endpoints_or_own(shard, image, image.brokers().filter(is_listed), listener)
}

/// Returns the endpoints of `brokers`, or of this broker if there are none. This broker's ports
/// open shortly before it is unfenced, and during a full cluster start no other broker is unfenced
/// either. Clients forget unlisted brokers, so an empty list would leave them with none to contact.
fn endpoints_or_own<'a>(
    shard: &'a Shard,
    image: &'a Image,
    brokers: impl Iterator<Item = &'a Broker>,
    listener: &str,
) -> Vec<BrokerEndpoint<'a>> {
    let mut all: Vec<_> = brokers.filter_map(|it| endpoint_of(shard, it, listener)).collect();
    if all.is_empty() {
        all.extend(
            image.broker(shard.node.broker_id).and_then(|own| endpoint_of(shard, own, listener)),
        );
    }
    all
}

fn endpoint_of<'a>(
    shard: &'a Shard,
    broker: &'a Broker,
    listener: &str,
) -> Option<BrokerEndpoint<'a>> {
    let node = &shard.node;
    // For this broker, use the configured endpoints, which may not have reached the metadata yet.
    let own = broker.broker == node.broker_id;
    let endpoints = if own { &node.endpoints } else { &broker.endpoints };
    let endpoint = endpoints.iter().find(|endpoint| endpoint.listener == listener)?;
    Some(BrokerEndpoint {
        id: broker.broker,
        host: &endpoint.host,
        port: endpoint.port,
        rack: broker.rack.as_deref(),
    })
}

/// Collects the current leaders, and their endpoints, of requested partitions that this broker does
/// not lead (KIP-951). This saves the client a Metadata request.
pub(crate) struct LeaderHints<'a> {
    image: &'a Image,
    listener: &'a str,
    brokers: Vec<BrokerEndpoint<'a>>,
    named: BTreeSet<BrokerId>,
}

impl<'a> LeaderHints<'a> {
    /// Creates empty hints for a client connected through `listener`.
    pub(crate) fn new(image: &'a Image, listener: &'a str) -> Self {
        Self { image, listener, brokers: Vec::new(), named: BTreeSet::new() }
    }

    /// Returns the leader id and epoch if `code` means that the client used the wrong broker and
    /// another leader is known.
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
        let assignment = self.image.partition(id.topic, id.index)?;
        let leader = assignment.leader.filter(|leader| *leader != shard.node.broker_id)?;
        if self.brokers.is_empty() {
            self.brokers = live(shard, self.image, self.listener);
        }
        self.named.insert(leader);
        Some((leader.get(), assignment.leader_epoch.get()))
    }

    /// The endpoints of the leaders returned so far.
    pub(crate) fn endpoints(&self) -> impl Iterator<Item = &BrokerEndpoint<'a>> {
        self.brokers.iter().filter(|broker| self.named.contains(&broker.id))
    }
}
