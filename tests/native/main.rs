//! Tests the native protocol over real sockets: every request kind, both valid and malformed.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::OnceLock;
use std::sync::mpsc::channel;

use broker::ServingInfo;
use broker::config::{BrokerConfig, Limits, Membership, Tuning};
use coordinator::{CoordinatorConfig, EmbeddedCoordinator, Quorum};
use protocol::BrokerId;

mod admin;
mod data;
mod frames;
mod peer;
mod replica;

/// Returns a two-shard broker that all tests in this process share. It runs until the process
/// exits.
fn serving() -> &'static ServingInfo {
    static SERVING: OnceLock<ServingInfo> = OnceLock::new();
    SERVING.get_or_init(|| {
        let dir = tempfile::tempdir().expect("a directory").keep();
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let mut coordinator = CoordinatorConfig::new(
            1,
            dir.join("coordinator"),
            any_port,
            Quorum::alone(1, any_port.to_string()),
        );
        coordinator.any_file_system = true;
        let coordinator =
            EmbeddedCoordinator::start(coordinator).expect("a coordinator that starts");
        let coordinators = vec![coordinator.address.to_string()];
        let config = BrokerConfig {
            broker_id: BrokerId::new(1).expect("1 is a broker's number"),
            membership: Membership {
                coordinators,
                has_embedded_coordinator: true,
                cluster_tls: None,
            },
            cluster_id: Some(coordinator.cluster_id.clone()),
            dir,
            kafka: any_port,
            native: any_port,
            admin: any_port,
            listeners: vec![],
            users: vec![],
            advertise: None,
            advertise_native: None,
            rack: Some("here".to_owned()),
            shards: 2,
            storage_shards: None,
            log_dirs: Vec::new(),
            io: None,
            memory_bytes: 512 << 20,
            journal_bytes: 64 << 20,
            scrub_interval: None,
            any_file_system: true,
            client_metrics_decoder: None,
            object_storage: None,
            backup_key: None,
            token_keys: None,
            recorder: Default::default(),
            kafka_settings: BTreeMap::new(),
            authorization: None,
            limits: Limits::default(),
            disk_limits: broker::config::DeviceLimits::default(),
            tuning: Tuning::default(),
        };
        let (sender, receiver) = channel();
        std::thread::spawn(move || {
            let ended = broker::run(config, move |serving| drop(sender.send(serving.clone())));
            ended.expect("the broker runs until the process ends");
            drop(coordinator);
        });
        receiver.recv().expect("the broker starts")
    })
}
