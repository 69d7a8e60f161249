//! Runs coordinators and brokers on simulated machines.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use broker::config::{BrokerConfig, DeviceLimits, Limits, Membership, Tuning};
use coordinator::{CoordinatorConfig, Quorum};
use metadata::Record;
use protocol::formats::{DISK_STATES, FORMATS};
use protocol::{BrokerId, Offset};
use runtime::TaskClass;
use runtime::sim::{NodeId, Sim, SimDisk, SimObjects, WriteCache};
use runtime::sync::Notify;

pub(crate) const COORDINATORS: u8 = 3;
/// Number of brokers: one more than the replication factor.
pub(crate) const BROKERS: u8 = 4;
/// Maximum number of shards per broker.
const SHARDS_MAX: usize = 3;
/// The replication factor.
pub(crate) const REPLICAS: u8 = 3;

/// A cluster node: one process on its own machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClusterNode {
    Coordinator(u8),
    Broker(u8),
}

impl ClusterNode {
    /// The broker with an id from the metadata.
    pub(crate) fn broker(id: i32) -> Self {
        Self::Broker(id as u8)
    }

    pub(crate) fn machine(self) -> NodeId {
        NodeId(self.number().into())
    }

    /// The last octet of the node's IP address.
    fn number(self) -> u8 {
        match self {
            Self::Coordinator(id) => id,
            Self::Broker(id) => 10 + id,
        }
    }

    pub(crate) fn address(self, port: u16) -> SocketAddr {
        (Ipv4Addr::new(10, 0, 0, self.number()), port).into()
    }
}

pub(crate) fn coordinators() -> impl Iterator<Item = ClusterNode> {
    (1..=COORDINATORS).map(ClusterNode::Coordinator)
}

pub(crate) fn brokers() -> impl Iterator<Item = ClusterNode> {
    (1..=BROKERS).map(ClusterNode::Broker)
}

pub(crate) fn all_nodes() -> impl Iterator<Item = ClusterNode> {
    coordinators().chain(brokers())
}

/// The bootstrap servers for the given port.
pub(crate) fn bootstrap(port: u16) -> String {
    let addresses: Vec<String> = brokers().map(|it| it.address(port).to_string()).collect();
    addresses.join(",")
}

pub(crate) const KAFKA: u16 = 9092;
pub(crate) const NATIVE: u16 = 9192;
pub(crate) const ADMIN: u16 = 9644;
pub(crate) const QUORUM: u16 = 9500;

#[derive(Clone)]
pub(crate) struct Machines {
    pub(crate) sim: Sim,
    /// Number of shards per broker at its first start.
    shards: usize,
    /// A broker whose partition limit is 0.
    pub(crate) without_capacity: Option<ClusterNode>,
    /// Whether the cluster is at the last format level without disk states and restorable topics.
    pub(crate) is_before_disk_states: bool,
    /// Whether the brokers have stated disk budgets and evict records as soon as they are flushed.
    pub(crate) is_paced: bool,
    /// Whether the brokers check ACLs, and so authenticate each other with a key.
    pub(crate) has_authorization: bool,
    /// Whether the brokers have a SASL listener and a master key for delegation tokens.
    pub(crate) has_tokens: bool,
    /// Whether the brokers have low memory limits, and split even small changes into steps.
    pub(crate) has_low_limits: bool,
    /// Whether the nodes' disks have a volatile write cache, which a failed sync discards.
    pub(crate) write_cache: WriteCache,
    /// The brokers' object store, if they have one.
    pub(crate) objects: Option<SimObjects>,
    /// Whether every second start of a broker changes its number of shards.
    pub(crate) changes_shards: bool,
    /// Whether every start of a broker changes its number of storage shards.
    pub(crate) changes_storage_shards: bool,
    storage_shards: Rc<RefCell<BTreeMap<u8, usize>>>,
    /// The size of the brokers' journal files.
    pub(crate) ring_file_bytes: u64,
    /// The brokers' log directories. The machine's disk holds `/data`, and each other one has its
    /// own.
    pub(crate) log_dirs: &'static [&'static str],
    /// Whether a broker with an offline directory is reported like one that has exited.
    pub(crate) reports_offline: bool,
    /// Whether the brokers move replicas between their shards whatever the load is.
    pub(crate) moves_at_random: bool,
    /// The only coordinator of a cluster that runs beside others.
    pub(crate) only_coordinator: Option<u8>,
    /// The rack of each broker, one character each.
    pub(crate) racks: &'static str,
    /// Broker settings that replace the defaults.
    pub(crate) settings: Vec<(&'static str, u64)>,
    /// A broker whose file, unlike the others', has defaults that would delete nearly everything.
    pub(crate) with_short_retention: Option<ClusterNode>,
    /// The coordinators in the brokers' configuration; `None` for the three of the quorum.
    pub(crate) listed_coordinators: Option<Vec<ClusterNode>>,
    /// Each broker's start count and most recent shard count.
    starts: Rc<RefCell<BTreeMap<u8, (usize, usize)>>>,
    /// The results of nodes that exited without being killed.
    ended: Rc<RefCell<BTreeMap<ClusterNode, Result<(), String>>>>,
    /// When each node last exited without being killed.
    exit_times: Rc<RefCell<BTreeMap<ClusterNode, runtime::Nanos>>>,
    ends: Rc<Notify>,
}

impl Machines {
    /// Creates the machines with no node running yet.
    pub(crate) fn new(sim: &Sim, shards: usize) -> Self {
        Self {
            sim: sim.clone(),
            shards,
            starts: Rc::default(),
            without_capacity: None,
            is_before_disk_states: false,
            is_paced: false,
            has_authorization: false,
            has_tokens: false,
            has_low_limits: false,
            write_cache: WriteCache::None,
            objects: None,
            changes_shards: true,
            changes_storage_shards: false,
            storage_shards: Rc::default(),
            ring_file_bytes: tiny().ring_file_bytes,
            settings: Vec::new(),
            with_short_retention: None,
            listed_coordinators: None,
            racks: "",
            only_coordinator: None,
            log_dirs: &["/data"],
            reports_offline: false,
            moves_at_random: false,
            ended: Rc::default(),
            exit_times: Rc::default(),
            ends: Rc::default(),
        }
    }

    /// The shard count for a broker's next start. It stays the same if the disk may lack space for
    /// new journals.
    fn next_shards(&self, id: u8) -> usize {
        let faults = self.sim.disk(ClusterNode::Broker(id).machine()).faults();
        let mut starts = self.starts.borrow_mut();
        let (count, last) = starts.entry(id).or_insert((0, self.shards));
        if self.changes_shards && *count % 2 == 1 && faults.capacity_bytes.is_none() {
            *last = 1 + *last % SHARDS_MAX;
        }
        *count += 1;
        *last
    }

    /// The storage shards of a broker's current start. They stay the same on a full disk.
    fn storage_shards(&self, id: u8) -> Option<usize> {
        let has_space =
            self.sim.disk(ClusterNode::Broker(id).machine()).faults().capacity_bytes.is_none();
        let mut known = self.storage_shards.borrow_mut();
        let known = known.entry(id).or_default();
        if self.changes_storage_shards && has_space {
            *known = *known % SHARDS_MAX + 1;
        }
        Some(*known).filter(|it| *it > 0)
    }

    /// Makes the next start of a broker use another number of shards.
    pub(crate) fn change_shards(&self, id: u8) {
        if let Some((count, last)) = self.starts.borrow_mut().get_mut(&id) {
            (*count, *last) = (0, 1 + *last % SHARDS_MAX);
        }
    }

    /// Starts a node with the current contents of its disk.
    pub(crate) fn start(&self, member: ClusterNode) {
        let ended = Rc::clone(&self.ended);
        ended.borrow_mut().remove(&member);
        let world = self.sim.world(member.machine());
        self.sim.disk(member.machine()).set_write_cache(self.write_cache);
        let disk = self.sim.disk(member.machine());
        if self.log_dirs.len() > 1
            && disk.files().is_empty()
            && self.log_dirs.iter().all(|it| disk.at(it.as_ref()).files().is_empty())
        {
            self.log_dirs
                .iter()
                .filter(|it| **it != "/data")
                .for_each(|it| disk.mount(it, Some(SimDisk::new(world.random()))));
        }
        let machines = self.clone();
        world.clone().spawn(TaskClass::Serve, async move {
            let outcome = match member {
                ClusterNode::Coordinator(id) => {
                    let mut config = coordinator_config(id);
                    if machines.only_coordinator.is_some() {
                        config.quorum =
                            Quorum::alone(id.into(), member.address(QUORUM).to_string());
                    }
                    if machines.is_before_disk_states {
                        let level =
                            Record::FeatureLevel { name: FORMATS.into(), level: DISK_STATES - 1 };
                        config.initial_state.version = Offset::ZERO.plus(1);
                        config.initial_state.records = vec![level];
                    }
                    let served = coordinator::serve(world, config, |_| {});
                    served.await.map_err(|error| error.to_string())
                }
                ClusterNode::Broker(id) => {
                    let count = machines.next_shards(id) + machines.log_dirs.len() - 1;
                    let shards = machines.sim.shards(member.machine(), count);
                    let mut config = broker_config(id, count);
                    let only =
                        machines.only_coordinator.map(|id| vec![ClusterNode::Coordinator(id)]);
                    if let Some(listed) = only.or(machines.listed_coordinators.clone()) {
                        config.membership.coordinators =
                            listed.iter().map(|it| it.address(QUORUM).to_string()).collect();
                    }
                    if machines.with_short_retention == Some(member) {
                        let names = ["log.retention.ms", "log.retention.bytes"];
                        config.kafka_settings.extend(names.map(|it| (it.into(), "1".into())));
                    }
                    config.log_dirs = machines.log_dirs.iter().map(Into::into).collect();
                    config.tuning.moves_at_random = machines.moves_at_random;
                    config.rack = machines.racks.chars().nth(usize::from(id) - 1).map(String::from);
                    config.storage_shards = machines.storage_shards(id);
                    config.object_storage =
                        machines.objects.as_ref().map(runtime::ObjectStore::simulated);
                    config.tuning.ring_file_bytes = machines.ring_file_bytes;
                    let settings = machines.settings.iter();
                    config
                        .kafka_settings
                        .extend(settings.map(|it| (it.0.into(), it.1.to_string())));
                    config.authorization = machines.has_authorization.then(open_authorization);
                    if machines.has_tokens {
                        crate::tokens::configure(&mut config, member);
                    }
                    if machines.is_paced {
                        config.disk_limits =
                            DeviceLimits { iops: Some(1000), bytes_per_second: Some(8 << 20) };
                        config.tuning.cache_reserve_bytes = 0;
                    }
                    if machines.has_low_limits {
                        config.limits = crate::load::low_limits();
                        config.tuning.offsets_per_step = 1;
                        config.tuning.leader_changes_per_step = 1;
                    }
                    if machines.without_capacity == Some(member) {
                        config.limits.partitions_max = 0;
                    }
                    let served = async {
                        broker::serve(shards, config, |_| {})
                            .await
                            .map_err(|error| error.to_string())
                    };
                    match machines.reports_offline {
                        true => {
                            futures_lite::future::or(
                                served,
                                crate::directories::until_offline(&world, id),
                            )
                            .await
                        }
                        false => served.await,
                    }
                }
            };
            ended.borrow_mut().insert(member, outcome);
            let now = machines.sim.world(member.machine()).now();
            machines.exit_times.borrow_mut().insert(member, now);
            machines.ends.notify_all();
        });
    }

    /// Kills a node and replaces the disk of `/data`. Sometimes its other disks are kept.
    pub(crate) fn replace_disk(&self, member: ClusterNode, seed: u64) {
        let old = self.sim.disk(member.machine()).kill();
        self.sim.replace_disk(member.machine(), seed);
        let (new, is_broker) =
            (self.sim.disk(member.machine()), matches!(member, ClusterNode::Broker(_)));
        for path in self
            .log_dirs
            .iter()
            .filter(|it| **it != "/data" && is_broker && !seed.is_multiple_of(4))
        {
            new.mount(path, Some(old.at(path.as_ref())));
            new.plant("/data/replacement", &[]).expect("the disk is empty");
        }
    }

    /// Waits until a node exits by itself.
    pub(crate) async fn until_ended(&self, member: ClusterNode) {
        while !self.ended.borrow().contains_key(&member) {
            self.ends.notified().await;
        }
    }

    /// When the node last exited by itself. Panics if it never has.
    pub(crate) fn exit_time(&self, member: ClusterNode) -> runtime::Nanos {
        self.exit_times.borrow()[&member]
    }

    /// The nodes that exited with an error since the last call, with their errors.
    pub(crate) fn take_failed(&self) -> Vec<(ClusterNode, String)> {
        let mut ended = self.ended.borrow_mut();
        let gone = ended.extract_if(.., |_, outcome| outcome.is_err());
        gone.map(|(member, outcome)| (member, outcome.err().unwrap_or_default())).collect()
    }
}

/// Sizes small enough that journals wrap, segments roll and snapshots are taken within seconds.
pub(crate) fn tiny() -> Tuning {
    Tuning {
        ring_file_bytes: 256 << 10,
        group_bytes: 32 << 10,
        chunk_bytes: 16 << 10,
        direct_bytes: 8 << 10,
        allocate_bytes: 256 << 10,
        inline_cost_max: 2 << 10,
        ..Tuning::default()
    }
}

pub(crate) fn coordinator_config(id: u8) -> CoordinatorConfig {
    let named: Vec<String> = coordinators()
        .zip(1..)
        .map(|(member, id)| format!("{id}@{}", member.address(QUORUM)))
        .collect();
    let quorum = Quorum::parse(&named.join(",")).expect("a valid quorum");
    let listen = ClusterNode::Coordinator(id).address(QUORUM);
    CoordinatorConfig {
        snapshot_entries: 40,
        balance_interval: Duration::from_secs(5),
        journal_bytes: 1 << 20,
        tuning: tiny(),
        ..CoordinatorConfig::new(id.into(), "/data", listen, quorum)
    }
}

/// The configuration of a single-node quorum.
pub(crate) fn only_coordinator() -> CoordinatorConfig {
    let listen = ClusterNode::Coordinator(1).address(QUORUM);
    CoordinatorConfig::new(1, "/data", listen, Quorum::alone(1, listen.to_string()))
}

/// The configuration of that quorum's only broker, with production sizes.
pub(crate) fn only_broker(id: u8) -> BrokerConfig {
    let coordinators = vec![ClusterNode::Coordinator(1).address(QUORUM).to_string()];
    BrokerConfig {
        membership: Membership { coordinators, has_embedded_coordinator: false, cluster_tls: None },
        memory_bytes: 512 << 20,
        journal_bytes: 256 << 20,
        scrub_interval: None,
        tuning: Tuning::default(),
        ..broker_config(id, 1)
    }
}

pub(crate) fn broker_config(id: u8, shards: usize) -> BrokerConfig {
    let member = ClusterNode::Broker(id);
    let coordinators = coordinators().map(|it| it.address(QUORUM).to_string()).collect();
    // Use a short lag time so that a partially isolated follower leaves the ISR within a short
    // schedule.
    let settings = [
        ("replica.lag.time.max.ms", "5000"),
        ("transaction.state.log.num.partitions", "2"),
        ("remote.log.manager.task.interval.ms", "800"),
    ];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
    BrokerConfig {
        broker_id: BrokerId::new(id.into()).expect("a small number"),
        membership: Membership { coordinators, has_embedded_coordinator: false, cluster_tls: None },
        cluster_id: None,
        dir: "/data".into(),
        kafka: member.address(KAFKA),
        native: member.address(NATIVE),
        admin: member.address(ADMIN),
        listeners: vec![],
        users: vec![],
        advertise: None,
        advertise_native: None,
        rack: None,
        shards,
        storage_shards: None,
        log_dirs: Vec::new(),
        io: None,
        memory_bytes: 32 << 20,
        journal_bytes: 2 << 20,
        scrub_interval: Some(Duration::from_secs(1)),
        any_file_system: false,
        client_metrics_decoder: None,
        object_storage: None,
        backup_key: None,
        token_keys: None,
        recorder: Default::default(),
        kafka_settings: settings.into(),
        authorization: None,
        limits: Limits::default(),
        disk_limits: DeviceLimits::default(),
        tuning: tiny(),
    }
}

/// Authorization that allows everything on resources without ACLs.
pub(crate) fn open_authorization() -> broker::config::Authorization {
    broker::config::Authorization {
        super_users: std::collections::BTreeSet::new(),
        allow_everyone_if_no_acl_found: true,
        audit_topic: false,
    }
}
