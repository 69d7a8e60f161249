//! The state of the coordinators, brokers and partitions, from this broker's metadata.

use inspect::cluster::{
    BrokerStatus, ClusterQuery, ClusterReport, InSyncQuery, PartitionSet, PartitionState,
};
use metadata::config::{Layers, retention_mismatches};
use metadata::control::CommandError;
use metadata::record::{BrokerState, Endpoint};
use metadata::{Broker, Image};

use crate::cluster::quorum;
use crate::server::authorizer::Authorizer;
use crate::server::kafka::Request;
use crate::shard::settings;

pub(super) async fn report(
    request: &Request,
    authorizer: &Authorizer,
    _query: ClusterQuery,
) -> Result<ClusterReport, CommandError> {
    let shard = &request.shard;
    let coordinators = quorum::status(shard).await;
    let unregistered_brokers = quorum::unregistered_brokers(shard, &coordinators).await;
    let peers = crate::partitions::replicate::reachability::unreachable_peers(shard).await;
    let image = shard.view.image();
    let default_replication_factor =
        shard.view.described_settings.borrow().as_ref().and_then(|it| {
            Layers::new(&image, shard.node.broker_id, it).number("default.replication.factor")
        });
    let listener = &request.caller.listener.name;
    let mut report = ClusterReport {
        metadata_offset: image.version().get(),
        coordinators,
        unregistered_brokers,
        failed_connections: peers.into_iter().map(|to| (shard.node.broker_id.get(), to)).collect(),
        default_replication_factor,
        retention_mismatches: retention_mismatches(&image)
            .into_iter()
            .map(|(name, brokers)| (name.to_owned(), brokers.iter().map(|it| it.get()).collect()))
            .collect(),
        brokers: image.brokers().map(|it| broker_status(&image, it, listener)).collect(),
        ..ClusterReport::default()
    };
    let (mut replicas, mut in_sync) = (Vec::new(), Vec::new());
    // Resolving a configuration is slow, and most topics inherit this setting.
    let mut inherited_min = None;
    for topic in image.topics() {
        let name = authorizer.can_describe_topic(topic).then_some(&*topic.name);
        let resolve = || settings::topic_config(shard, &image, topic).min_insync_replicas;
        let configured_min = if topic.configs.contains_key("min.insync.replicas") {
            resolve()
        } else {
            *inherited_min.get_or_insert_with(resolve)
        };
        for (index, partition) in topic.indexed() {
            replicas.clear();
            replicas.extend(partition.replicas.iter().map(|id| id.get()));
            in_sync.clear();
            in_sync.extend(partition.in_sync.iter().map(|id| id.get()));
            report.add_partition(&PartitionState {
                topic: name,
                index: index.get(),
                leader: partition.leader.map(protocol::BrokerId::get),
                replicas: &replicas,
                in_sync: &in_sync,
                adding: (!partition.target.is_empty()).then_some(partition.adding.len()),
                in_sync_min: partition.in_sync_min(configured_min),
            });
            shard.world.yield_if_needed().await;
        }
    }
    Ok(report)
}

pub(super) async fn in_sync(
    request: &Request,
    authorizer: &Authorizer,
    query: InSyncQuery,
) -> Result<PartitionSet, CommandError> {
    let (image, mut found) = (request.shard.view.image(), PartitionSet::default());
    for topic in image.topics() {
        let name = authorizer.can_describe_topic(topic).then_some(&*topic.name);
        for (index, partition) in topic.indexed() {
            if partition.in_sync.iter().any(|id| query.brokers.contains(&id.get())) {
                found.add(name, index.get());
            }
            request.shard.world.yield_if_needed().await;
        }
    }
    Ok(found)
}

fn broker_status(image: &Image, broker: &Broker, listener: &str) -> BrokerStatus {
    let address = |Endpoint { host, port, .. }: &Endpoint| {
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    };
    BrokerStatus {
        id: broker.broker.get(),
        address: broker.endpoints.iter().find(|it| it.listener == listener).map(address),
        rack: broker.rack.clone(),
        is_up: broker.state != BrokerState::Fenced,
        is_cordoned: image.is_cordoned(broker.broker),
        ..BrokerStatus::default()
    }
}
