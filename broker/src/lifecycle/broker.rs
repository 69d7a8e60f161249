//! The broker's startup and shutdown sequence.
//!
//! Startup: check the machine, claim the ports and lock the data directory; open each shard's
//! store; on shard 0, fetch the metadata and assign partitions to shards; listen on every shard;
//! print `ready`.
//!
//! Shutdown: stop accepting and reading, send the pending responses, close the stores.

use std::future::{pending, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_lite::future::or;
use runtime::sync::oneshot;
use runtime::{
    Io, ListenOptions, Listener, MeshBuilder, PortClaim, ShardContext, ShardId, ShardsConfig,
    TaskClass, World, block_on_with, run_shards,
};
use storage::{Log, Manifest, Store, StoreConfig};

use crate::cluster::link::{Link, find_cluster};
use crate::config::{BrokerConfig, Membership, Serving, StartError};
use crate::controller::decide::{agree_on_key, finalize_features};
use crate::coordinators::internal_topics;
use crate::lifecycle::directory;
use crate::lifecycle::listeners::{self, Prepared};
use crate::lifecycle::{jwks, users};
use crate::partitions::replicate::Followers;
use crate::partitions::replicate::isr::IsrManager;
use crate::partitions::scrub;
use crate::server::admin;
use crate::server::audit;
use crate::server::connection;
use crate::server::connection::census::Census;
use crate::server::connection::registry::Registry;
use crate::shard::budgets::Budgets;
use crate::shard::limits::{self, Limit};
use crate::shard::listener::{self, Dialect, KAFKA_LISTENER, NATIVE_LISTENER};
use crate::shard::settings;
use crate::shard::view::Node;
use crate::shard::{Loss, Mail, Parts, Shard};

/// Time allowed for sending pending responses during shutdown.
const DRAIN_MAX: Duration = Duration::from_secs(10);
/// How long the other shards wait for shard 0 to finish controlled shutdown; slightly longer than
/// its timeout.
const LEAVE_MAX: Duration = Duration::from_secs(12);
/// Interval between checks for idle connections.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// Interval between checks for expired segments.
const TICK_EVERY: Duration = Duration::from_secs(5);
/// Capacity of a shard's cross-shard message queue; far more than the other shards can have in
/// flight.
const MAIL_MAX: usize = 1 << 20;
/// Minimum memory for data that is in the journal but not yet in a segment.
const UNFLUSHED_MIN: u64 = 4 << 20;
/// Idle time after which TCP keepalive probes start, to detect dead peers.
const KEEPALIVE: Duration = Duration::from_secs(120);
/// Limit on open segment files on a simulated machine.
const OPEN_FILES_SIMULATED: usize = 1_000;

/// Callback invoked once clients can connect.
type OnReady = Box<dyn Fn(&Serving) + Send + Sync>;

/// State shared by the shards of one broker during startup. Not used on the data path.
struct Common {
    config: BrokerConfig,
    serving: Serving,
    listeners: Arc<[Prepared]>,
    connections: Arc<Census>,
    followers: Arc<Followers>,
    budgets: Arc<Budgets>,
    mesh: MeshBuilder<Mail>,
    on_ready: OnReady,
    directory_id: [u8; 16],
    /// Data found to be lost while resharding the journals.
    loss: Loss,
    /// Limit on open segment files across all shards.
    open_files: usize,
    /// Set when a shard has failed; that shard no longer sends or receives messages.
    failed: AtomicBool,
}

impl Common {
    fn new(
        mut config: BrokerConfig,
        listeners: Arc<[Prepared]>,
        (manifest, loss): (&Manifest, Loss),
        open_files: usize,
        on_ready: OnReady,
    ) -> Self {
        let serving = Serving {
            kafka: config.kafka,
            native: config.native,
            admin: config.admin,
            listeners: config.listeners.iter().map(|it| (it.name.clone(), it.address)).collect(),
            cluster_id: manifest.identity.cluster.clone(),
            shards: config.shards,
            io: config.io,
        };
        settings::complete(&mut config, &serving);
        Self {
            serving,
            listeners,
            connections: Arc::new(Census::new()),
            followers: Arc::default(),
            budgets: Arc::default(),
            mesh: MeshBuilder::new(config.shards, MAIL_MAX),
            on_ready,
            directory_id: manifest.directory,
            loss,
            open_files,
            failed: AtomicBool::new(false),
            config,
        }
    }
}

/// Runs a broker until it receives SIGTERM or SIGINT. `on_ready` is called once, when clients can
/// connect.
///
/// # Errors
/// Fails if the broker cannot start (see [`StartError`]) or a shard fails. A failed start leaves
/// the data directory usable by a later start.
pub fn run(
    config: BrokerConfig,
    on_ready: impl Fn(&Serving) + Send + Sync + 'static,
) -> Result<(), StartError> {
    run_here(config, Box::new(on_ready))
}

/// Non-generic body of [`run`]. Generic functions and returned futures are compiled in every crate
/// that uses them; this function is neither, so the broker is compiled only once.
fn run_here(mut config: BrokerConfig, on_ready: OnReady) -> Result<(), StartError> {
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
    let cluster = match config.cluster_id.take() {
        Some(known) => known,
        None => match cluster_of(&config.membership, config.io)? {
            Some(told) => told,
            None => return Ok(()),
        },
    };
    // Raise the limit first: resharding opens all the old journals at once, and there may be more
    // of them than CPUs.
    let open_files = runtime::raise_open_files() / 2;
    let pool_bytes = config.memory_bytes as usize;
    let io = ShardsConfig { io: config.io, pool_bytes, ..ShardsConfig::default() };
    let taken = block_on_with(&io, |world| async move {
        let listeners = listeners::prepare(&world, &config).await?;
        let taken = directory::take(&world, &config, cluster).await;
        taken.map(|(directory, loss)| (directory, loss, config, listeners))
    });
    let (directory, loss, config, listeners) = taken.map_err(machine)??;
    let shards = ShardsConfig {
        shards: config.shards,
        pin: config.shards > 1,
        name: "corelog".into(),
        pool_bytes: pool_bytes / config.shards,
        ..io
    };
    let found = (&directory.manifest, loss);
    let common = Arc::new(Common::new(config, listeners, found, open_files, on_ready));
    let outcomes = run_shards(&shards, move |context| life(context, Arc::clone(&common)));
    first_failure(outcomes.map_err(machine)?)
}

/// Like [`run`], but on the shards of a simulated machine, where ports need not be claimed.
///
/// # Errors
/// Same as [`run`].
pub fn serve(
    shards: Vec<ShardContext>,
    config: BrokerConfig,
    on_ready: impl Fn(&Serving) + Send + Sync + 'static,
) -> impl Future<Output = Result<(), StartError>> {
    served_here(shards, config, Box::new(on_ready))
}

/// Non-generic body of [`serve`]; see [`run_inner`].
fn served_here(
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
        None => match find_cluster(&world, &config.membership, "broker").await? {
            Some(told) => told,
            None => return Ok(()),
        },
    };
    let listeners = listeners::prepare(&world, &config).await?;
    let (directory, loss) = directory::take(&world, &config, cluster).await?;
    let found = (&directory.manifest, loss);
    let common = Arc::new(Common::new(config, listeners, found, OPEN_FILES_SIMULATED, on_ready));
    let lives: Vec<_> = shards
        .into_iter()
        .map(|context| {
            let (ended, end) = oneshot();
            let (world, life) = (context.world.clone(), life(context, Arc::clone(&common)));
            // The receiver is dropped only if the simulated machine is gone.
            world.spawn(TaskClass::Serve, async move { drop(ended.send(life.await)) });
            end
        })
        .collect();
    let mut outcomes = Vec::with_capacity(lives.len());
    for life in lives {
        outcomes.extend(life.await);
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
async fn life(context: ShardContext, common: Arc<Common>) -> Result<(), String> {
    let stop = context.stop.clone();
    let outcome = shard_main(context, &common).await;
    if outcome.is_err() {
        common.failed.store(true, Ordering::Relaxed);
        stop.stop();
    }
    outcome
}

/// Fetches the cluster id from the coordinators. Returns `None` if the process is stopped before
/// one responds.
fn cluster_of(membership: &Membership, io: Option<Io>) -> Result<Option<String>, StartError> {
    let asking = ShardsConfig { shards: 1, name: "corelog".into(), io, ..ShardsConfig::default() };
    let membership = membership.clone();
    let found = run_shards(&asking, move |context| {
        let membership = membership.clone();
        async move { find_cluster(&context.world, &membership, "broker").await }
    });
    let found = found.map_err(|error| StartError::Machine(error.to_string()))?;
    found.into_iter().next().unwrap_or(Ok(None))
}

async fn shard_main(context: ShardContext, common: &Common) -> Result<(), String> {
    let world = context.world.clone();
    let mesh = common.mesh.clone().join(&world).await;
    let (store, report) = Store::open(world.clone(), store_config(&context, common))
        .await
        .map_err(|error| error.to_string())?;
    let mut loss = common.loss.clone();
    loss.add(&report, store.logs().iter().map(Log::partition));
    let shard = Shard::new(Parts {
        loss,
        id: context.shard,
        count: context.shards,
        mesh,
        config: Rc::new(common.config.clone()),
        node: Rc::new(node(common)),
        connections: Registry::new(Arc::clone(&common.connections)),
        followers: Arc::clone(&common.followers),
        budgets: Arc::clone(&common.budgets),
        world: world.clone(),
        store,
    });
    world.spawn(TaskClass::Serve, Rc::clone(&shard).serve_mail());
    let speaks = context.shard == ShardId(0);
    if speaks {
        let started = unless_stopping(&world, start_broker(&shard, common)).await;
        if !matches!(started, Some(Ok(()))) {
            shard.let_others_stop();
            shard.say_drained().await;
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
    let failure = until_over(&shard).await;
    audit::topic::drain(&shard).await;
    // All shards keep serving until other brokers have taken over this broker's partitions.
    if speaks {
        if let Some(link) = shard.link() {
            let failed = failure.is_some() || common.failed.load(Ordering::Relaxed);
            link.leave(&shard, failed).await;
        }
        shard.let_others_stop();
    } else if failure.is_none() && !common.failed.load(Ordering::Relaxed) {
        let let_go = world.timeout(LEAVE_MAX, shard.until_let_go()).await;
        if let_go.is_err() {
            tracing::warn!(shard = %shard.id, "timed out waiting for shard 0 to finish controlled shutdown");
        }
    }
    if let Some(reason) = failure {
        // The caller stops the other shards.
        return Err(reason);
    }
    shard.stop_serving().await;
    shard.say_drained().await;
    if !common.failed.load(Ordering::Relaxed)
        && world.timeout(DRAIN_MAX, shard.others_drained()).await.is_err()
    {
        tracing::warn!(shard = %shard.id, "timed out waiting for the other shards to drain");
    }
    if shard.store.close().await.is_err() {
        tracing::warn!(shard = %shard.id, "stopped with a fenced store; the next start will run recovery");
    }
    Ok(())
}

/// Waits for a shutdown request or a fatal error. Returns the reason in the latter case.
async fn until_over(shard: &Shard) -> Option<String> {
    let told = async {
        shard.world.stopping().await;
        None
    };
    let failed = async { Some(shard.until_failed().await) };
    let disk_failed = async {
        let reason = shard.store.until_fenced().await;
        // The only broker of a cluster keeps running: no other broker could take over, and reads
        // still work.
        if shard.view.image().brokers().nth(1).is_none() {
            pending::<()>().await;
        }
        Some(format!("the disk failed: {reason}"))
    };
    or(told, or(failed, disk_failed)).await
}

/// Builds a shard's store configuration from its share of the broker's memory.
fn store_config(context: &ShardContext, common: &Common) -> StoreConfig {
    let share = common.config.memory_bytes / context.shards as u64;
    let ours = StoreConfig::new(&common.config.dir, context.shard);
    let journal_bytes = common.config.journal_bytes;
    // More than half of the journal ring is unlikely to be waiting for segment writes.
    let unflushed_bytes = (share / 2).min(journal_bytes / 2).max(UNFLUSHED_MIN);
    StoreConfig {
        journal_bytes,
        // Unflushed data is already in the cache; the remainder is for journal groups and reads.
        cache_bytes: share - share / 8,
        unflushed_bytes,
        request_bytes: common.config.limits.request_max_bytes.into(),
        retention_interval: settings::retention_interval(&common.config.kafka_settings),
        producers_max: common.config.limits.producers_max,
        open_files_max: common.open_files / context.shards,
        tuning: common.config.tuning,
        ..ours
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

fn node(common: &Common) -> Node {
    let serving = &common.serving;
    Node {
        cluster_id: serving.cluster_id.clone(),
        broker_id: common.config.broker_id,
        endpoints: listeners::endpoints(&common.config, (serving.kafka, serving.native)),
        rack: common.config.rack.clone(),
    }
}

/// Runs on shard 0: loads the metadata, makes every shard listen, then reports `ready`.
async fn start_broker(shard: &Rc<Shard>, common: &Common) -> Result<(), String> {
    let link = Link::start(shard, &common.config.membership, common.directory_id).await;
    let link = link.map_err(|error| error.to_string())?;
    shard.install(Rc::clone(&link));
    finalize_features(shard).await.map_err(|refusal| refusal.to_string())?;
    agree_on_key(shard).await.map_err(|refusal| refusal.to_string())?;
    users::make(shard).await?;
    for id in ShardId::all(shard.count()) {
        let (kafka, native) = (common.serving.kafka, common.serving.native);
        let others = Arc::clone(&common.listeners);
        shard
            .on(
                id,
                move |there: Rc<Shard>| async move { there.listen(kafka, native, &others).await },
            )
            .await
            .map_err(|gone| gone.to_string())??;
    }
    shard.listen_admin(common.serving.admin).await?;
    listeners::watch(shard, &common.listeners);
    jwks::watch(shard, &common.listeners).await;
    // Being unfenced brings leaderships, so the ports must already be open.
    link.serve(shard).await;
    (common.on_ready)(&Serving { io: shard.world.io(), ..common.serving.clone() });
    directory::tidy(&shard.world, &shard.config);
    Ok(())
}

impl Shard {
    /// Opens this shard's listeners and starts its background tasks.
    async fn listen(
        self: Rc<Self>,
        kafka: SocketAddr,
        native: SocketAddr,
        others: &[Prepared],
    ) -> Result<(), String> {
        let open = |name, dialect, addr| (listener::Listener::open(name, dialect), addr);
        let doors = [
            open(KAFKA_LISTENER, Dialect::Kafka, kafka),
            open(NATIVE_LISTENER, Dialect::Native, native),
        ];
        if let Some(members) = &self.config.membership.members {
            doors[1].0.identity.replace(Some(members.identity.clone()));
        }
        let others = others.iter().map(|it| {
            (listener::Listener::new(&it.config, it.identity.clone()), it.config.address)
        });
        for (door, addr) in doors.into_iter().chain(others) {
            let door = Rc::new(door);
            self.network.doors.borrow_mut().push(Rc::clone(&door));
            let options =
                ListenOptions { shared: true, keepalive: Some(KEEPALIVE), ..Default::default() };
            let listener = self.world.listen(addr, options).await;
            let listener = Rc::new(listener.map_err(|error| error.to_string())?);
            self.network.listeners.borrow_mut().push(Rc::clone(&listener));
            self.world.spawn(TaskClass::Serve, accept_all(Rc::clone(&self), listener, door));
        }
        self.world.spawn(TaskClass::Background, sweep(Rc::clone(&self)));
        self.world.spawn(TaskClass::Background, compact(Rc::clone(&self)));
        if let Some(interval) = self.config.scrub_interval {
            self.world.spawn(TaskClass::Background, scrub::run(Rc::clone(&self), interval));
        }
        self.world.spawn(TaskClass::Serve, scrub::report(Rc::clone(&self)));
        self.world.spawn(TaskClass::Serve, audit::topic::write_all(Rc::clone(&self)));
        self.world.spawn(TaskClass::Serve, IsrManager::run(Rc::clone(&self)));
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
        if self.world.timeout(DRAIN_MAX, self.network.connections.emptied()).await.is_err() {
            tracing::warn!(shard = %self.id, left = self.network.connections.len(), "drain timed out; closing the remaining connections");
            self.network.connections.close_all();
        }
    }
}

async fn accept_all(shard: Rc<Shard>, listener: Rc<Listener>, door: Rc<listener::Listener>) {
    let mut second = shard.world.now();
    let mut accepted = 0;
    loop {
        let stream = match listener.accept().await {
            Ok(stream) => stream,
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => return,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                continue;
            }
        };
        // Limit the accept rate; excess connections wait in the kernel's backlog.
        accepted += 1;
        if accepted >= settings::accepted_per_second(&shard) {
            let spent = shard.world.now().since(second);
            if let Some(left) = Duration::from_secs(1).checked_sub(spent) {
                limits::reached(&shard, Limit::ConnectionRate);
                shard.world.sleep(left).await;
            }
            second = shard.world.now();
            accepted = 0;
        }
        let (here, door) = (Rc::clone(&shard), Rc::clone(&door));
        if door.dialect == Dialect::Admin {
            shard.world.spawn(TaskClass::Serve, admin::visit(here, stream, door));
        } else {
            shard.world.spawn(TaskClass::Serve, connection::serve(here, stream, door));
        }
    }
}

/// Runs log compaction, starting with the log that needs it most.
async fn compact(shard: Rc<Shard>) {
    shard.store.limit_compaction(settings::compaction_limits(&shard));
    while !shard.is_stopping() {
        match shard.store.compact(shard.world.wall_ms()).await {
            Ok(true) => {}
            Ok(false) => {
                let since = shard.world.now();
                while !shard.is_stopping() {
                    let rested = shard.world.now().since(since);
                    let left = settings::compaction_backoff(&shard).saturating_sub(rested);
                    if left.is_zero() {
                        break;
                    }
                    shard.world.sleep(left.min(SWEEP_EVERY)).await;
                }
            }
            // The store is fenced and has already logged the reason.
            Err(_) => return,
        }
    }
}

/// Closes idle connections once a second. Deletes expired segments periodically, and immediately
/// when the disk is full.
async fn sweep(shard: Rc<Shard>) {
    let mut ticked = shard.world.now();
    let tick_every = TICK_EVERY.min(settings::retention_interval(&shard.config.kafka_settings));
    while !shard.is_stopping() {
        shard.world.sleep(SWEEP_EVERY).await;
        let now = shard.world.now();
        shard.network.connections.sweep(&shard, now);
        crate::server::limits::sample(&shard);
        if now.since(ticked) >= tick_every || shard.store.is_disk_full() {
            ticked = now;
            shard.store.remember_producers_for(settings::producer_silence_max_ms(&shard));
            // The store is fenced: it has logged the reason and cannot delete anything more.
            if shard.store.tick(shard.world.wall_ms()).await.is_err() {
                return;
            }
        }
    }
}
