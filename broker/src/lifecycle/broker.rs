//! The broker's startup and shutdown sequence.
//!
//! Startup: check the machine, claim the ports and lock the data directory; open each shard's
//! store; on shard 0, fetch the metadata and assign partitions to shards; listen on every shard;
//! print `ready`.
//!
//! Shutdown: stop accepting and reading, send the pending responses, close the stores.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_lite::future::or;
use runtime::sync::oneshot;
use runtime::{
    ListenOptions, MeshBuilder, PortClaim, ShardContext, ShardId, ShardsConfig, TaskClass, World,
    block_on_with, run_shards,
};
use storage::{Log, Store, StoreConfig};

use crate::cluster::link::{ControllerLink, disk, find_cluster};
use crate::cluster::maintenance;
use crate::config::{BrokerConfig, ServingInfo, StartError};
use crate::controller_client::decide::{ensure_node_key, finalize_features};
use crate::coordinators::internal_topics;
use crate::lifecycle::accept::accept_all;
use crate::lifecycle::directory::{self, LogDirectories};
use crate::lifecycle::listeners::{self, PreparedListener};
use crate::lifecycle::periodic::{compact, sweep};
use crate::lifecycle::{jwks, users};
use crate::partitions::replicate::Followers;
use crate::partitions::replicate::isr::IsrManager;
use crate::partitions::replicate::reachability;
use crate::partitions::scrub;
use crate::server::admin;
use crate::server::audit;
use crate::server::connection::counts::ConnectionCounts;
use crate::server::connection::registry::ConnectionRegistry;
use crate::shard::budgets::QuotaBudgets;
use crate::shard::listener::{self, KAFKA_LISTENER, NATIVE_LISTENER, WireProtocol};
use crate::shard::settings;
use crate::shard::view::NodeInfo;
use crate::shard::{DataLoss, Shard, ShardMessage, ShardParts};

/// Time allowed for sending pending responses during shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the other shards wait for shard 0 to finish controlled shutdown; slightly longer than
/// its timeout.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(12);
/// Capacity of a shard's cross-shard message queue; far more than can be in flight.
const SHARD_QUEUE_CAPACITY: usize = 1 << 20;
/// Minimum memory for data that is in the journal but not yet in a segment.
const UNFLUSHED_MIN: u64 = 4 << 20;
/// The cache memory of a shard that holds no partitions, at most.
const EMPTY_STORE_BYTES: u64 = 8 << 20;
/// Linux's default limit. A client whose connection does not fit tries again only after a second.
const BACKLOG: u32 = 4_096;
/// Idle time after which TCP keepalive probes start, to detect dead peers.
const KEEPALIVE: Duration = Duration::from_secs(120);
/// Limit on open segment files on a simulated machine.
const OPEN_FILES_SIMULATED: usize = 1_000;

/// Callback invoked once clients can connect.
type OnReady = Box<dyn Fn(&ServingInfo) + Send + Sync>;

/// State shared by the shards of one broker during startup. Not used on the data path.
struct Shared {
    config: BrokerConfig,
    serving: ServingInfo,
    listeners: Arc<[PreparedListener]>,
    connections: Arc<ConnectionCounts>,
    followers: Arc<Followers>,
    remote_cache_bytes: Arc<AtomicU64>,
    deferred_bytes: Arc<AtomicU64>,
    budgets: Arc<QuotaBudgets>,
    mesh: MeshBuilder<ShardMessage>,
    on_ready: OnReady,
    directories: LogDirectories,
    /// Limit on open segment files across all shards.
    open_files: usize,
    /// Set when a shard has failed; that shard no longer sends or receives messages.
    failed: AtomicBool,
}

impl Shared {
    fn new(
        mut config: BrokerConfig,
        listeners: Arc<[PreparedListener]>,
        directories: LogDirectories,
        open_files: usize,
        on_ready: OnReady,
    ) -> Self {
        let serving = ServingInfo {
            kafka: config.kafka,
            native: config.native,
            admin: config.admin,
            listeners: config.listeners.iter().map(|it| (it.name.clone(), it.address)).collect(),
            cluster_id: directories.cluster_id.clone(),
            shards: config.shards,
            io: config.io,
        };
        settings::complete(&mut config, &serving);
        Self {
            serving,
            listeners,
            connections: Arc::new(ConnectionCounts::new()),
            followers: Arc::default(),
            remote_cache_bytes: Arc::default(),
            deferred_bytes: Arc::default(),
            budgets: Arc::default(),

            mesh: MeshBuilder::new(config.shards, SHARD_QUEUE_CAPACITY),
            on_ready,
            directories,
            open_files,
            failed: AtomicBool::new(false),
            config,
        }
    }
}

/// Runs a broker until it receives SIGTERM or SIGINT. `on_ready` is called once, when clients can
/// connect. Both signals remain blocked in the calling thread.
///
/// # Errors
/// Fails if the broker cannot start (see [`StartError`]) or a shard fails. A failed start leaves
/// the data directory usable by a later start.
pub fn run(
    config: BrokerConfig,
    on_ready: impl Fn(&ServingInfo) + Send + Sync + 'static,
) -> Result<(), StartError> {
    run_inner(config, Box::new(on_ready))
}

/// Non-generic body of [`run`]. Generic functions and returned futures are compiled in every crate
/// that uses them; this function is neither, so the broker is compiled only once.
fn run_inner(mut config: BrokerConfig, on_ready: OnReady) -> Result<(), StartError> {
    settings::check(&mut config).map_err(StartError::Settings)?;
    let claim = |what: &'static str, addr| {
        PortClaim::new(addr).map_err(|error| StartError::Port { what, error })
    };
    // The claims reserve the ports for as long as the shards listen on them.
    let claims = [
        claim("Kafka clients", config.kafka)?,
        claim("native clients", config.native)?,
        claim("the admin port", config.admin)?,
    ];
    [config.kafka, config.native, config.admin] = claims.each_ref().map(PortClaim::addr);
    let _others = listeners::claim(&mut config)?;
    let machine = |error: io::Error| StartError::Machine(error.to_string());
    // A blocked signal stays pending until the shards run. In a container, where the broker is
    // process 1, the kernel would otherwise discard it.
    runtime::block_stop_signals().map_err(machine)?;
    let cluster = match config.cluster_id.take() {
        Some(known) => known,
        None => match fetch_cluster_id(&config)? {
            Some(cluster_id) if !runtime::has_received_stop_signal() => cluster_id,
            Some(_) | None => return Ok(()),
        },
    };
    // Raise the limit first: resharding opens all the old journals at once, and there may be more
    // of them than CPUs.
    let open_files = log_descriptors(runtime::raise_open_files(), config.shards)?;
    let pool_bytes = config.memory_bytes as usize;
    let io = ShardsConfig { io: config.io, pool_bytes, ..ShardsConfig::default() };
    let taken = block_on_with(&io, |world| async move {
        let listeners = listeners::prepare(&world, &config).await?;
        let taken = directory::acquire(&world, &config, cluster).await;
        taken.map(|(directories, locks)| (directories, locks, config, listeners))
    });
    let (directories, _locks, config, listeners) = taken.map_err(machine)??;
    let shards = ShardsConfig {
        shards: config.shards,
        pin: config.shards > 1,
        name: "corelog".into(),
        pool_bytes: pool_bytes / config.storage_shards(),
        ..io
    };
    let shared = Arc::new(Shared::new(config, listeners, directories, open_files, on_ready));
    let outcomes = run_shards(&shards, move |context| run_shard(context, Arc::clone(&shared)));
    first_failure(outcomes.map_err(machine)?)
}

/// The number of file descriptors for the logs of all shards, given the open file `limit`.
fn log_descriptors(limit: usize, shards: usize) -> Result<usize, StartError> {
    /// With fewer, the smallest flush rounds of all shards could wait for each other's descriptors.
    const PER_SHARD_MIN: usize = 64;
    let needed = shards * PER_SHARD_MIN;
    if limit < needed {
        return Err(StartError::Machine(format!(
            "{shards} shards need an open file limit of at least {needed}, but it is {limit}; \
             raise it (LimitNOFILE= in systemd, ulimit -n) or lower --shards"
        )));
    }
    Ok(runtime::DescriptorShares::of(limit).log_files)
}

/// Like [`run`], but on the shards of a simulated machine, where ports need not be claimed.
///
/// # Errors
/// Same as [`run`].
pub fn serve(
    shards: Vec<ShardContext>,
    config: BrokerConfig,
    on_ready: impl Fn(&ServingInfo) + Send + Sync + 'static,
) -> impl Future<Output = Result<(), StartError>> {
    serve_inner(shards, config, Box::new(on_ready))
}

/// Non-generic body of [`serve`]; see [`run_inner`].
fn serve_inner(
    shards: Vec<ShardContext>,
    config: BrokerConfig,
    on_ready: OnReady,
) -> Pin<Box<dyn Future<Output = Result<(), StartError>>>> {
    Box::pin(serve_all(shards, config, on_ready))
}

async fn serve_all(
    shards: Vec<ShardContext>,
    mut config: BrokerConfig,
    on_ready: OnReady,
) -> Result<(), StartError> {
    settings::check(&mut config).map_err(StartError::Settings)?;
    let Some(world) = shards.first().map(|it| it.world.clone()) else { return Ok(()) };
    let cluster = match config.cluster_id.take() {
        Some(known) => known,
        None => match find_cluster(&world, &config.membership, config.log_dirs()).await? {
            Some(cluster_id) => cluster_id,
            None => return Ok(()),
        },
    };
    let listeners = listeners::prepare(&world, &config).await?;
    let (directories, _locks) = directory::acquire(&world, &config, cluster).await?;
    let shared =
        Arc::new(Shared::new(config, listeners, directories, OPEN_FILES_SIMULATED, on_ready));
    let tasks: Vec<_> = shards
        .into_iter()
        .map(|context| {
            let (ended, end) = oneshot();
            let (world, task) = (context.world.clone(), run_shard(context, Arc::clone(&shared)));
            // The receiver is dropped only if the simulated machine is gone.
            world.spawn(TaskClass::Serve, async move { drop(ended.send(task.await)) });
            end
        })
        .collect();
    let mut outcomes = Vec::with_capacity(tasks.len());
    for task in tasks {
        outcomes.extend(task.await);
    }
    first_failure(outcomes)
}

fn first_failure(outcomes: Vec<Result<(), String>>) -> Result<(), StartError> {
    match outcomes.into_iter().find_map(Result::err) {
        Some(reason) => Err(StartError::Shard(reason)),
        None => Ok(()),
    }
}

/// Runs one shard. If it fails, stops the other shards, which would otherwise wait for it forever.
async fn run_shard(context: ShardContext, shared: Arc<Shared>) -> Result<(), String> {
    let stop = context.stop.clone();
    let outcome = shard_main(context, &shared).await;
    if outcome.is_err() {
        shared.failed.store(true, Ordering::Relaxed);
        stop.stop();
    }
    outcome
}

/// Fetches the cluster id from the coordinators. Returns `None` if the process is stopped before
/// one responds.
fn fetch_cluster_id(broker: &BrokerConfig) -> Result<Option<String>, StartError> {
    let io = broker.io;
    let config = ShardsConfig { shards: 1, name: "corelog".into(), io, ..ShardsConfig::default() };
    let (membership, log_dirs) = (broker.membership.clone(), broker.log_dirs().to_vec());
    let results = run_shards(&config, move |context| {
        let (membership, log_dirs) = (membership.clone(), log_dirs.clone());
        async move { find_cluster(&context.world, &membership, &log_dirs).await }
    });
    let results = results.map_err(|error| StartError::Machine(error.to_string()))?;
    results.into_iter().next().unwrap_or(Ok(None))
}

async fn shard_main(context: ShardContext, shared: &Shared) -> Result<(), String> {
    let world = context.world.clone();
    let mesh = shared.mesh.clone().join(&world).await;
    let (store, loss) = open_store(&context, shared).await?;
    let shard = Shard::new(ShardParts {
        loss,
        id: context.shard,
        count: context.shards,
        mesh,
        config: Rc::new(shared.config.clone()),
        node: Rc::new(node(shared)),
        connections: ConnectionRegistry::new(Arc::clone(&shared.connections)),
        followers: Arc::clone(&shared.followers),
        remote_cache_bytes: Arc::clone(&shared.remote_cache_bytes),
        deferred_bytes: Arc::clone(&shared.deferred_bytes),
        budgets: Arc::clone(&shared.budgets),
        world: world.clone(),
        store,
    });
    world.spawn(TaskClass::Serve, Rc::clone(&shard).serve_messages());
    crate::server::latency::start(&shard);
    let is_first_shard = context.shard == ShardId(0);
    if is_first_shard {
        let started = unless_stopping(&world, start_broker(&shard, shared)).await;
        if !matches!(started, Some(Ok(()))) {
            shard.release_other_shards();
            shard.announce_drained().await;
        }
        match started {
            Some(Ok(())) => {}
            // Startup was interrupted by a shutdown request, which is not an error.
            Some(Err(reason)) if world.is_stopping() => {
                tracing::info!(reason, "stopped during startup");
                return Ok(());
            }
            Some(Err(reason)) => return Err(reason),
            // Another shard has failed and reports the reason.
            None => return Ok(()),
        }
    }
    let failure = wait_for_shutdown(&shard).await;
    audit::topic::drain(&shard).await;
    // All shards keep serving until other brokers have taken over this broker's partitions.
    if is_first_shard {
        if let Some(link) = shard.link() {
            let failed = failure.is_some() || shared.failed.load(Ordering::Relaxed);
            link.leave(&shard, failed).await;
        }
        shard.release_other_shards();
    } else if failure.is_none() && !shared.failed.load(Ordering::Relaxed) {
        let handover = world.timeout(HANDOVER_TIMEOUT, shard.until_released()).await;
        if handover.is_err() {
            tracing::warn!(shard = %shard.id, "timed out waiting for shard 0 to finish controlled shutdown");
        }
    }
    if let Some(reason) = failure {
        // The caller stops the other shards.
        return Err(reason);
    }
    shard.stop_serving().await;
    shard.announce_drained().await;
    if !shared.failed.load(Ordering::Relaxed)
        && world.timeout(DRAIN_TIMEOUT, shard.others_drained()).await.is_err()
    {
        tracing::warn!(shard = %shard.id, "timed out waiting for the other shards to drain");
    }
    if shard.store.close().await.is_err() {
        tracing::warn!(shard = %shard.id, "stopped with a fenced store; the next start will run recovery");
    }
    Ok(())
}

/// Recovers the shard's journal. If one of several directories is unusable, its stores are offline.
async fn open_store(context: &ShardContext, shared: &Shared) -> Result<(Store, DataLoss), String> {
    let (all, config) = (&shared.directories.all, store_config(context, shared));
    let opened = async {
        let mut loss = all[shared.config.directory_of(context.shard)].state.clone()?;
        let (store, report) = Store::open(context.world.clone(), config.clone())
            .await
            .map_err(|error| error.to_string())?;
        loss.add(&report, store.logs().iter().map(Log::partition));
        // A missing journal group may have recorded that files were deleted. A follower reads no
        // files, so it would join the ISR without noticing.
        for log in loss.doubtful.iter().filter_map(|id| store.log(*id)) {
            if let Err(error) = log.check_file_lengths().await {
                tracing::warn!(partition = %log.partition(), %error, "cannot check the log's files");
            }
        }
        Ok::<_, String>((store, loss))
    };
    match directory::warn_if_slow(&context.world, &config.dir, opened).await {
        Err(reason) if all.len() > 1 => {
            Ok((Store::offline(context.world.clone(), config, &reason), DataLoss::default()))
        }
        opened => opened,
    }
}

/// Waits for a shutdown request or a fatal error. Returns the reason in the latter case.
async fn wait_for_shutdown(shard: &Rc<Shard>) -> Option<String> {
    let requested = async {
        shard.world.stopping().await;
        None
    };
    let failed = async { Some(shard.until_failed().await) };
    let disk_failed = async {
        let reason = shard.store.until_fenced().await;
        if shard.has_several_directories() {
            disk::take_offline(shard).await;
            // Shard 0 stops the broker when no directory is left.
            return std::future::pending().await;
        }
        disk::until_replaceable(shard).await;
        Some(format!("the disk failed: {reason}; see docs/user/disks.md"))
    };
    or(requested, or(failed, disk_failed)).await
}

/// Builds a shard's store configuration from its share of the broker's memory.
fn store_config(context: &ShardContext, shared: &Shared) -> StoreConfig {
    let (memory, storage_shards) = (shared.config.memory_bytes, shared.config.storage_shards());
    let others = context.shards.saturating_sub(storage_shards);
    let small = EMPTY_STORE_BYTES.min(memory / context.shards as u64);
    let share = match context.shard.index() < storage_shards {
        true => (memory - small * others as u64) / storage_shards as u64,
        false => small,
    };
    let (dirs, directory) = (shared.config.log_dirs(), shared.config.directory_of(context.shard));
    let defaults = StoreConfig::new(&dirs[directory], ShardId(context.shard.0 / dirs.len() as u16));
    let journal_bytes = shared.config.journal_bytes;
    // More than half of the journal ring is unlikely to be waiting for segment writes.
    let unflushed_bytes = (share / 2).min(journal_bytes / 2).max(UNFLUSHED_MIN);
    StoreConfig {
        journal_bytes,
        journals: shared.config.storage_shards_of(directory) as u64,
        // Unflushed data is already in the cache; the remainder is for journal groups and reads.
        cache_bytes: share - share / 8,
        unflushed_bytes,
        marks_loss: true,
        request_bytes: shared.config.limits.request_max_bytes.into(),
        retention_interval: settings::retention_interval(&shared.config.kafka_settings),
        producers_max: shared.config.limits.producers_max,
        open_files_max: shared.open_files / storage_shards,
        device: shared.directories.all[directory].device.clone(),
        tuning: shared.config.tuning,
        ..defaults
    }
}

/// Returns the output of `work`, or `None` if shutdown is requested first.
async fn unless_stopping<T>(world: &World, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    let mut stopping = pin!(world.stopping());
    poll_fn(|context| {
        if let Poll::Ready(value) = work.as_mut().poll(context) {
            return Poll::Ready(Some(value));
        }
        stopping.as_mut().poll(context).map(|()| None)
    })
    .await
}

fn node(shared: &Shared) -> NodeInfo {
    let serving = &shared.serving;
    NodeInfo {
        cluster_id: serving.cluster_id.clone(),
        broker_id: shared.config.broker_id,
        endpoints: listeners::endpoints(&shared.config, (serving.kafka, serving.native)),
        rack: shared.config.rack.clone(),
        had_several_directories: shared.directories.had_several,
        directories: shared.directories.all.iter().map(|it| it.id).collect(),
    }
}

/// Runs on shard 0: loads the metadata, makes every shard listen, then reports `ready`.
async fn start_broker(shard: &Rc<Shard>, shared: &Shared) -> Result<(), String> {
    let link =
        ControllerLink::start(shard, &shared.config.membership, shared.directories.first).await;
    let link = link.map_err(|error| error.to_string())?;
    shard.set_link(Rc::clone(&link));
    finalize_features(shard).await.map_err(|api_error| api_error.to_string())?;
    ensure_node_key(shard).await.map_err(|api_error| api_error.to_string())?;
    users::create_initial(shard).await?;
    for id in ShardId::all(shard.count()) {
        let (kafka, native) = (shared.serving.kafka, shared.serving.native);
        let others = Arc::clone(&shared.listeners);
        shard
            .on(id, move |target_shard: Rc<Shard>| async move {
                target_shard.listen(kafka, native, &others).await
            })
            .await
            .map_err(|gone| gone.to_string())??;
    }
    shard.listen_admin(shared.serving.admin).await?;
    crate::server::stats::start(shard);
    listeners::watch(shard, &shared.listeners);
    jwks::watch(shard, &shared.listeners).await;
    link.watch_disk(shard).await;
    maintenance::before_serving(shard).await;
    // Being unfenced brings leaderships, so the ports must already be open.
    link.serve(shard).await;
    maintenance::start(shard, shared.directories.is_new).await;
    (shared.on_ready)(&ServingInfo { io: shard.world.io(), ..shared.serving.clone() });
    for (dir, _) in
        shard.config.log_dirs().iter().zip(&shared.directories.all).filter(|it| it.1.state.is_ok())
    {
        directory::remove_old_journals(&shard.world, dir);
    }
    Ok(())
}

impl Shard {
    /// Opens this shard's listeners and starts its background tasks.
    async fn listen(
        self: Rc<Self>,
        kafka: SocketAddr,
        native: SocketAddr,
        others: &[PreparedListener],
    ) -> Result<(), String> {
        let open =
            |name, wire_protocol, addr| (listener::ListenerState::open(name, wire_protocol), addr);
        let listener_states = [
            open(KAFKA_LISTENER, WireProtocol::Kafka, kafka),
            open(NATIVE_LISTENER, WireProtocol::Native, native),
        ];
        if let Some(cluster_tls) = &self.config.membership.cluster_tls {
            listener_states[1].0.identity.replace(Some(cluster_tls.identity.clone()));
        }
        let others = others.iter().map(|it| {
            (listener::ListenerState::new(&it.config, it.identity.clone()), it.config.address)
        });
        for (listener_state, addr) in listener_states.into_iter().chain(others) {
            let listener_state = Rc::new(listener_state);
            self.network.listener_states.borrow_mut().push(Rc::clone(&listener_state));
            let options =
                ListenOptions { shared: true, keepalive: Some(KEEPALIVE), backlog: BACKLOG };
            let listener = self.world.listen(addr, options).await;
            let listener = Rc::new(listener.map_err(|error| error.to_string())?);
            self.network.listeners.borrow_mut().push(Rc::clone(&listener));
            self.world
                .spawn(TaskClass::Serve, accept_all(Rc::clone(&self), listener, listener_state));
        }
        self.world.spawn(TaskClass::Background, sweep(Rc::clone(&self)));
        self.world.spawn(TaskClass::Background, compact(Rc::clone(&self)));
        if let Some(interval) = self.config.scrub_interval {
            self.world.spawn(TaskClass::Background, scrub::run(Rc::clone(&self), interval));
        }
        self.world.spawn(TaskClass::Serve, scrub::report(Rc::clone(&self)));
        self.world.spawn(TaskClass::Serve, audit::topic::write_all(Rc::clone(&self)));
        self.world.spawn(TaskClass::Serve, IsrManager::run(Rc::clone(&self)));
        self.world.spawn(TaskClass::Serve, reachability::watch_leaders(Rc::clone(&self)));
        crate::tiering::start(&self);
        crate::mirroring::start(&self);
        Ok(())
    }

    async fn listen_admin(self: &Rc<Self>, addr: SocketAddr) -> Result<(), String> {
        let options = ListenOptions { shared: true, ..Default::default() };
        let listener = self.world.listen(addr, options).await.map_err(|error| error.to_string())?;
        let listener = Rc::new(listener);
        self.network.listeners.borrow_mut().push(Rc::clone(&listener));
        self.world.spawn(TaskClass::Serve, admin::serve(Rc::clone(self), listener));
        Ok(())
    }

    /// Sends the pending responses and closes every connection.
    async fn stop_serving(self: &Rc<Self>) {
        self.stop();
        // Group members waiting for a rebalance would otherwise keep their connections open.
        for handler in internal_topics::all(self) {
            handler.stop();
        }
        for listener in self.network.listeners.borrow_mut().drain(..) {
            listener.close();
        }
        self.network.connections.stop_reading();
        if self.world.timeout(DRAIN_TIMEOUT, self.network.connections.emptied()).await.is_err() {
            tracing::warn!(shard = %self.id, left = self.network.connections.len(), "drain timed out; closing the remaining connections");
            self.network.connections.close_all();
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn open_file_limit_must_suffice_for_all_shards() {
        assert_eq!(super::log_descriptors(1_024, 16).unwrap(), 384);
        let error = super::log_descriptors(1_024, 17).unwrap_err().to_string();
        assert!(error.contains("at least 1088"), "{error}");
    }
}
