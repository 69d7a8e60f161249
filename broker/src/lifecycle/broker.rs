//! The order a broker starts in, and the reverse.
//!
//! Start: the machine is fit, the ports are free, the directory is ours; every shard opens its
//! store; shard 0 reads the metadata and hands out partitions; every shard listens; `ready`.
//! Stop: nobody accepts or reads any more; what is owed is answered; stores close.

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

/// How long answers that are owed may take to leave when the broker stops.
const DRAIN_MAX: Duration = Duration::from_secs(10);
/// Longest time that the other shards wait for the first one to leave the cluster: a little more than it takes at most.
const LEAVE_MAX: Duration = Duration::from_secs(12);
/// How often silent connections are looked for.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// How often old segments are looked for.
const TICK_EVERY: Duration = Duration::from_secs(5);
/// Mail that may wait for one shard; far more than the requests its peers may have under way.
const MAIL_MAX: usize = 1 << 20;
/// Memory for bytes that only the journal has, at the least.
const UNFLUSHED_MIN: u64 = 4 << 20;
/// TCP probes a silent peer after this time, so that a dead one is noticed.
const KEEPALIVE: Duration = Duration::from_secs(120);
/// Segment files that may be open on a machine without a limit of its own.
const OPEN_FILES_SIMULATED: usize = 1_000;

/// Is told when clients can connect.
type OnReady = Box<dyn Fn(&Serving) + Send + Sync>;

/// What the shards of one broker share while they start. Nothing here is on the data path.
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
    /// What was lost when the journals of another number of shards were read.
    loss: Loss,
    /// Segment files that may be open, over all shards.
    open_files: usize,
    /// A shard could not start; it takes no mail and sends none.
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

/// Runs a broker until it is told to stop (SIGTERM, SIGINT). `on_ready` is called once, when
/// clients can connect.
///
/// # Errors
/// The broker could not start; nothing was changed that a later start would not understand.
pub fn run(
    config: BrokerConfig,
    on_ready: impl Fn(&Serving) + Send + Sync + 'static,
) -> Result<(), StartError> {
    run_here(config, Box::new(on_ready))
}

/// The broker itself. What is generic, or a future that only others poll, is compiled in each program that uses it: this is
/// neither, and so the broker is compiled once.
fn run_here(mut config: BrokerConfig, on_ready: OnReady) -> Result<(), StartError> {
    settings::check(&mut config).map_err(StartError::Settings)?;
    let claim = |what: &'static str, addr| {
        PortClaim::new(addr).map_err(|error| StartError::Port { what, error })
    };
    // They keep the ports ours while shards listen on them.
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
    // A directory with more journals than this machine has CPUs is read with them all open.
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

/// The same on the shards of a simulated machine, whose ports nobody else takes.
///
/// # Errors
/// As for [`run`].
pub fn serve(
    shards: Vec<ShardContext>,
    config: BrokerConfig,
    on_ready: impl Fn(&Serving) + Send + Sync + 'static,
) -> impl Future<Output = Result<(), StartError>> {
    served_here(shards, config, Box::new(on_ready))
}

/// See [`run_here`].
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
            // Nobody waits for it only if the machine is gone.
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

/// One shard's life; if it fails the others end as well, since they would wait for it for ever.
async fn life(context: ShardContext, common: Arc<Common>) -> Result<(), String> {
    let stop = context.stop.clone();
    let outcome = shard_main(context, &common).await;
    if outcome.is_err() {
        common.failed.store(true, Ordering::Relaxed);
        stop.stop();
    }
    outcome
}

/// Asks the coordinators which cluster theirs is; nothing if the process is told to stop before one answers.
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
            // Whatever it waited for did not come because it was told to stop: nothing is wrong.
            Some(Err(reason)) if world.is_stopping() => {
                tracing::info!(reason, "stopped while it started");
                return Ok(());
            }
            Some(Err(reason)) => return Err(reason),
            // Another shard has failed and says why.
            None => return Ok(()),
        }
    }
    let failure = until_over(&shard).await;
    audit::topic::drain(&shard).await;
    // All shards serve on until others have taken over what any of them leads.
    if speaks {
        if let Some(link) = shard.link() {
            let failed = failure.is_some() || common.failed.load(Ordering::Relaxed);
            link.leave(&shard, failed).await;
        }
        shard.let_others_stop();
    } else if failure.is_none() && !common.failed.load(Ordering::Relaxed) {
        let let_go = world.timeout(LEAVE_MAX, shard.until_let_go()).await;
        if let_go.is_err() {
            tracing::warn!(shard = %shard.id, "the first shard did not say that others have taken over");
        }
    }
    if let Some(reason) = failure {
        // The other shards are told by the caller.
        return Err(reason);
    }
    shard.stop_serving().await;
    shard.say_drained().await;
    if !common.failed.load(Ordering::Relaxed)
        && world.timeout(DRAIN_MAX, shard.others_drained()).await.is_err()
    {
        tracing::warn!(shard = %shard.id, "another shard did not say that it is done");
    }
    if shard.store.close().await.is_err() {
        tracing::warn!(shard = %shard.id, "stopped with a fenced store; the next start recovers");
    }
    Ok(())
}

/// Waits until the broker is told to stop or cannot go on; says why.
async fn until_over(shard: &Shard) -> Option<String> {
    let told = async {
        shard.world.stopping().await;
        None
    };
    let failed = async { Some(shard.until_failed().await) };
    let disk_failed = async {
        let reason = shard.store.until_fenced().await;
        // Nobody could take over from the only broker there is, and it can still be read from.
        if shard.view.image().brokers().nth(1).is_none() {
            pending::<()>().await;
        }
        Some(format!("the disk failed: {reason}"))
    };
    or(told, or(failed, disk_failed)).await
}

/// What a shard's store may use: its share of the broker's memory.
fn store_config(context: &ShardContext, common: &Common) -> StoreConfig {
    let share = common.config.memory_bytes / context.shards as u64;
    let ours = StoreConfig::new(&common.config.dir, context.shard);
    let journal_bytes = common.config.journal_bytes;
    // More than half of a lap can hardly be waiting for its segments.
    let unflushed_bytes = (share / 2).min(journal_bytes / 2).max(UNFLUSHED_MIN);
    StoreConfig {
        journal_bytes,
        // What waits for its segments is in the cache already; the rest is for groups and reads.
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

/// What `work` gives, or nothing if the broker is told to stop first.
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

/// Shard 0: metadata first, then every shard listens, then `ready`.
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
    // Leaderships come with it, so clients must find the ports open.
    link.serve(shard).await;
    (common.on_ready)(&Serving { io: shard.world.io(), ..common.serving.clone() });
    directory::tidy(&shard.world, &shard.config);
    Ok(())
}

impl Shard {
    /// Accepts clients from here on.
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

    /// Answers what is owed and lets go of every connection.
    async fn stop_serving(self: &Rc<Self>) {
        self.stop();
        // Members that wait for others would keep their connections.
        for handler in internal_topics::all(self) {
            handler.stop();
        }
        for listener in self.network.listeners.borrow_mut().drain(..) {
            listener.close();
        }
        self.network.connections.stop_reading();
        if self.world.timeout(DRAIN_MAX, self.network.connections.emptied()).await.is_err() {
            tracing::warn!(shard = %self.id, left = self.network.connections.len(), "connections cut off");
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
                tracing::warn!(%error, "a connection could not be accepted");
                continue;
            }
        };
        // So many per second and no more; the rest wait in the kernel's queue.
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

/// Compacts the logs that need it, the one that needs it most first.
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
            // A fenced store has said why.
            Err(_) => return,
        }
    }
}

/// Once a second: silent connections go. Now and then, and at once on a full disk: old segments go.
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
            // A fenced store has said why, and has nothing left to tidy.
            if shard.store.tick(shard.world.wall_ms()).await.is_err() {
                return;
            }
        }
    }
}
