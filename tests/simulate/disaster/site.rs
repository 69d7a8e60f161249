//! A small cluster on machines of its own: one coordinator and two brokers.

use std::cell::Cell;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use broker::config::BrokerConfig;
use client::{Admin, Cluster, ClusterConfig};
use coordinator::{CoordinatorConfig, Quorum, RecoveryOptions};
use inspect::backup::BackupQuery;
use metadata::Record;
use metadata::backup::Backup;
use protocol::Offset;
use protocol::formats::FORMATS;
use runtime::sim::{NodeId, Sim, SimObjects};
use runtime::{ObjectStore, TaskClass, World};

use crate::health::{eventually, is_whole};
use crate::load::connect_to;
use crate::machines::{
    ADMIN, KAFKA, NATIVE, QUORUM, broker_config, coordinator_config, open_authorization,
};

/// The brokers' ids. The coordinator is the site's node 0.
pub(crate) const BROKERS: [u8; 2] = [1, 2];

pub(crate) struct Site {
    pub(crate) sim: Sim,
    /// The clients' machine.
    pub(crate) world: World,
    number: u8,
    objects: SimObjects,
    /// Decides the brokers' shard counts and how promptly each applies retention.
    seed: u64,
    /// Whether the brokers have an authorizer and back up their users.
    pub(crate) is_secure: bool,
    /// The format level that a new cluster starts with, if not the highest.
    pub(crate) formats: Option<i16>,
    /// The broker that is down, and whether it is only isolated.
    failed: Cell<Option<(u8, bool)>>,
}

/// Takes a metadata backup from `broker`, on whose machine `admin` must run.
pub(crate) async fn back_up(world: &World, admin: &Admin, broker: i32) -> Backup {
    let query = async || admin.inspect(broker, &BackupQuery::default()).await;
    let file = eventually(world, "a backup", query).await.file;
    Backup::decode(&security::base64::decode(&file).expect("it is base64")).expect("it is intact")
}

impl Site {
    /// Creates the machines with no node running yet.
    pub(crate) fn new(
        sim: &Sim,
        number: u8,
        objects: &SimObjects,
        seed: u64,
        is_secure: bool,
    ) -> Self {
        let (sim, world, objects) = (sim.clone(), sim.world(NodeId(50)), objects.clone());
        Self {
            sim,
            world,
            number,
            objects,
            seed,
            is_secure,
            formats: None,
            failed: Cell::new(None),
        }
    }

    pub(crate) fn machine(&self, node: u8) -> NodeId {
        NodeId((60 + 3 * self.number + node).into())
    }

    fn address(&self, node: u8, port: u16) -> SocketAddr {
        (Ipv4Addr::new(10, 0, 0, 60 + 3 * self.number + node), port).into()
    }

    fn coordinator(&self) -> CoordinatorConfig {
        let listen = self.address(0, QUORUM);
        let (quorum, session_timeout) =
            (Quorum::alone(1, listen.to_string()), Duration::from_secs(3));
        let mut config =
            CoordinatorConfig { listen, quorum, session_timeout, ..coordinator_config(1) };
        if let Some(level) = self.formats {
            config.initial_state.version = Offset::ZERO.plus(1);
            config.initial_state.records =
                vec![Record::FeatureLevel { name: FORMATS.into(), level }];
        }
        config
    }

    fn broker(&self, id: u8) -> BrokerConfig {
        let bits = self.seed >> (2 * id);
        let mut config = BrokerConfig {
            kafka: self.address(id, KAFKA),
            native: self.address(id, NATIVE),
            admin: self.address(id, ADMIN),
            object_storage: Some(ObjectStore::simulated(&self.objects)),
            scrub_interval: None,
            authorization: self.is_secure.then(open_authorization),
            backup_key: self.is_secure.then(super::interruptions::backup_key),
            ..broker_config(id, 1 + (bits & 1) as usize)
        };
        config.membership.coordinators = vec![self.address(0, QUORUM).to_string()];
        let retention_interval = if bits & 2 == 0 { "500" } else { "300000" };
        let settings = [
            ("log.retention.check.interval.ms", retention_interval),
            ("log.cleaner.backoff.ms", "500"),
            ("remote.log.snapshot.interval.ms", "2000"),
            ("transaction.state.log.min.isr", "1"),
        ];
        config.kafka_settings.extend(settings.map(|(name, value)| (name.into(), value.into())));
        config
    }

    pub(crate) fn start(&self, node: u8) {
        let world = self.sim.world(self.machine(node));
        if node == 0 {
            let served = coordinator::serve(world.clone(), self.coordinator(), |_| {});
            return world
                .spawn(TaskClass::Serve, async { served.await.expect("the coordinator runs") });
        }
        let config = self.broker(node);
        let served =
            broker::serve(self.sim.shards(self.machine(node), config.shards), config, |_| {});
        world.spawn(TaskClass::Serve, async { served.await.expect("the broker runs") });
    }

    pub(crate) fn start_all(&self) {
        [0, BROKERS[0], BROKERS[1]].into_iter().for_each(|node| self.start(node));
    }

    pub(crate) fn kill_all(&self) {
        self.failed.set(None);
        for machine in [0, BROKERS[0], BROKERS[1]].map(|node| self.machine(node)) {
            self.sim.kill(machine);
            self.sim.isolate(machine, false);
        }
    }

    pub(crate) fn failed(&self) -> Option<u8> {
        self.failed.get().map(|it| it.0)
    }

    /// Kills or isolates a broker, and brings back the one that was down. An isolated broker
    /// still reaches the object store.
    pub(crate) fn fail(&self, broker: u8, isolates: bool) {
        // First, because healing also restores the link between the two brokers.
        self.heal();
        match isolates {
            true => self.sim.isolate(self.machine(broker), true),
            false => self.sim.end_process(self.machine(broker)),
        }
        self.failed.set(Some((broker, isolates)));
    }

    pub(crate) fn heal(&self) {
        match self.failed.take() {
            Some((broker, true)) => self.sim.isolate(self.machine(broker), false),
            Some((broker, false)) => self.start(broker),
            None => {}
        }
    }

    /// Empties the disk of a broker that is down.
    #[cfg(test)]
    pub(crate) fn replace_disk(&self, broker: u8) {
        self.sim.replace_disk(self.machine(broker), self.seed);
    }

    #[cfg(test)]
    pub(crate) fn isolate_coordinator(&self, is_isolated: bool) {
        self.sim.isolate(self.machine(0), is_isolated);
    }

    fn running_broker(&self) -> u8 {
        BROKERS[usize::from(self.failed() == Some(BROKERS[0]))]
    }

    fn client_config(&self) -> ClusterConfig {
        ClusterConfig::kafka(&self.address(self.running_broker(), KAFKA).to_string())
    }

    pub(crate) async fn connect(&self) -> Cluster {
        connect_to(&self.world, self.client_config()).await
    }

    pub(crate) async fn admin(&self) -> Admin {
        Admin::new(&self.connect().await)
    }

    pub(crate) async fn until_brokers_serve(&self) {
        let admin = self.admin().await;
        eventually(&self.world, "both brokers serve", async || {
            match admin.describe_cluster().await {
                Ok(view) if view.brokers.len() == BROKERS.len() => Ok(()),
                view => Err(view),
            }
        })
        .await;
    }

    pub(crate) async fn until_replicas_are_in_sync(&self) {
        let admin = self.admin().await;
        eventually(&self.world, "all replicas are in sync", async || {
            match admin.describe_all_topics().await {
                Ok(all) if all.iter().flat_map(|it| &it.partitions).all(is_whole) => Ok(()),
                all => Err(all),
            }
        })
        .await;
    }

    /// Waits until the cluster's health has no problem except missing offsets.
    pub(crate) async fn until_tiering_works(&self) {
        let admin = self.admin().await;
        eventually(&self.world, "the cluster is healthy", async || {
            let mut health = admin.cluster_health().await.map_err(|it| it.to_string())?;
            health.problems.retain(|it| it.kind != "missing_offsets");
            if health.is_healthy() { Ok(()) } else { Err(format!("{:?}", health.problems)) }
        })
        .await;
    }

    /// Takes a metadata backup, which only a client on a broker's machine may do.
    pub(crate) async fn back_up(&self) -> Backup {
        let broker = self.running_broker();
        let admin = Admin::new(
            &connect_to(&self.sim.world(self.machine(broker)), self.client_config()).await,
        );
        back_up(&self.world, &admin, broker.into()).await
    }

    /// Replaces the stopped coordinator's disk, and recovers it from `backup`.
    pub(crate) async fn recover_quorum(&self, backup: Backup) {
        let machine = self.machine(0);
        self.sim.replace_disk(machine, self.seed);
        let options =
            RecoveryOptions { backup: Some(backup), apply: true, ..RecoveryOptions::default() };
        let recovered =
            coordinator::recover(&self.sim.world(machine), &self.coordinator(), options).await;
        recovered.unwrap_or_else(|error| panic!("the quorum cannot be recovered: {error}"));
        self.sim.kill(machine);
    }
}
