//! Background tasks of shard 0 that depend on the rest of the cluster.

mod internal_replicas;
mod load;
mod log_ends;
mod retention;

use std::rc::Rc;
use std::time::Duration;

use client::{Peer, PeerConfig};
use metadata::config::CONTROLLER_SETTINGS;
use metadata::control::{Command, Reply};
use runtime::{ShardId, TaskClass};

use crate::coordinators::transactions::marker_file;
use crate::shard::Shard;
use crate::shard::listener::NATIVE_LISTENER;

/// The controller's settings change only when another coordinator, or a restarted one, takes over.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A new DNS name may take a few seconds to resolve.
const CONNECT_ATTEMPTS: u32 = 5;

/// After a quorum recovery, the controller must learn of the other brokers before it stops waiting
/// for this one. A failure is retried later.
pub(crate) async fn before_serving(shard: &Rc<Shard>) {
    if metadata::recovery::generation(shard.view.image().version().get()) > 0 {
        marker_file::recover(shard).await;
    }
}

/// Exchanges settings with the controller once, and starts the tasks. `is_new` is true at the first
/// start with this data directory.
pub(crate) async fn start(shard: &Rc<Shard>, is_new: bool) {
    refresh_controller_settings(shard).await;
    retention::report(shard).await;
    let (world, here) = (&shard.world, Rc::clone(shard));
    world.spawn(TaskClass::Background, async move {
        while !here.is_stopping() {
            here.world.sleep(SETTINGS_INTERVAL).await;
            refresh_controller_settings(&here).await;
        }
    });
    world.spawn(TaskClass::Serve, marker_file::maintain(Rc::clone(shard)));
    world.spawn(TaskClass::Serve, log_ends::report(Rc::clone(shard)));
    world.spawn(TaskClass::Background, log_ends::report_leaderless(Rc::clone(shard)));
    world.spawn(TaskClass::Serve, internal_replicas::maintain(Rc::clone(shard), is_new));
    super::moves::start(shard);
    world.spawn(TaskClass::Background, retention::maintain(Rc::clone(shard)));
    world.spawn(TaskClass::Background, load::report(Rc::clone(shard)));
    world.spawn(TaskClass::Background, check_advertised_address(Rc::clone(shard)));
}

/// Makes DescribeConfigs report the controller's value of each setting that only the controller
/// reads, such as `default.replication.factor`.
async fn refresh_controller_settings(shard: &Rc<Shard>) {
    // Without a response, as from a controller of an older release, the last values stay.
    let Ok(Reply::Settings(of_controller)) = shard.decide(Command::DescribeSettings).await else {
        return;
    };
    let mut settings = shard.config.kafka_settings.clone();
    settings.retain(|name, _| !CONTROLLER_SETTINGS.contains(&name.as_str()));
    settings.extend(of_controller);
    if shard.view.described_settings.borrow().as_ref() == Some(&settings) {
        return;
    }
    for id in ShardId::all(shard.count()) {
        let settings = settings.clone();
        // A stopped shard describes nothing.
        let _gone = shard
            .on(id, move |target_shard: Rc<Shard>| async move {
                *target_shard.view.described_settings.borrow_mut() = Some(settings);
            })
            .await;
    }
}

/// Warns if this broker cannot reach itself at the address from which other brokers replicate. It
/// is not an error, because some networks do not route a host's public address back to the host.
async fn check_advertised_address(shard: Rc<Shard>) {
    let endpoint = shard.node.endpoints.iter().find(|it| it.listener == NATIVE_LISTENER);
    let Some(endpoint) = endpoint.filter(|_| shard.config.advertise.is_some()) else { return };
    while shard.view.image().brokers().nth(1).is_none() {
        if shard.is_stopping() {
            return;
        }
        shard.world.sleep(SETTINGS_INTERVAL).await;
    }
    let (id, host) = (shard.node.broker_id.get(), endpoint.host.clone());
    let address = client::Broker { id, host, port: endpoint.port, rack: None }.address();
    let config = PeerConfig {
        name: format!("broker-{id}-self-check"),
        cluster_id: Some(shard.node.cluster_id.clone()),
        connect_timeout: CONNECT_TIMEOUT,
        trust: shard.config.membership.trust(),
    };
    for attempt in 1..=CONNECT_ATTEMPTS {
        let Err(error) = Peer::connect(&shard.world, &address, config.clone()).await else {
            return;
        };
        if shard.is_stopping() {
            return;
        }
        if attempt == CONNECT_ATTEMPTS {
            return tracing::warn!(
                address,
                %error,
                "this broker cannot reach its own advertised address; if other brokers cannot \
                 either, the partitions that it leads are not replicated. Check --advertise and \
                 --native"
            );
        }
        shard.world.sleep(CONNECT_TIMEOUT).await;
    }
}
