//! A coordinator's lifecycle, from opening its data directory to shutdown.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;
use protocol::formats;
use runtime::sync::Gate;
use runtime::{ListenOptions, Listener, ShardsConfig, TaskClass, World, run_shards};

use crate::bootstrap;
use crate::config::{CoordinatorConfig, StartError};
use crate::controller::Controller;
use crate::data_dir::{Directory, OpenedDirectory};
use crate::links::{Links, LocalIdentity};
use crate::node::{Failure, Node};
use crate::serve::Server;

/// How long a stopping controller waits for leadership to transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
const KEEPALIVE: Duration = Duration::from_secs(10);
/// How long to retry binding a port that is in use.
const BIND_TIMEOUT: Duration = Duration::from_secs(5);
const BIND_RETRY_BACKOFF: Duration = Duration::from_millis(10);

/// A startup progress event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The coordinator is listening on this address, and has read its log if it has one.
    Listening(SocketAddr),
    /// The coordinator has joined the cluster with this ID and opened its log.
    Joined(String),
}

/// Runs a coordinator on its own thread until shutdown is requested. Calls `on_ready` once it is
/// listening.
///
/// # Errors
/// Fails if the configuration or data directory is unusable, the address cannot be bound, or a
/// fatal error occurs while running.
pub fn run(
    config: CoordinatorConfig,
    on_ready: impl Fn(SocketAddr) + Send + Sync + 'static,
) -> Result<(), StartError> {
    run_here(config, Arc::new(on_ready))
}

/// The non-generic body of [`run`]. Generic functions and futures polled elsewhere are compiled
/// into every binary that uses them; this boundary ensures that the coordinator is compiled only
/// once.
fn run_here(
    config: CoordinatorConfig,
    on_ready: Arc<dyn Fn(SocketAddr) + Send + Sync>,
) -> Result<(), StartError> {
    let shards =
        ShardsConfig { name: "coordinator".to_owned(), io: config.io, ..ShardsConfig::default() };
    let ended = run_shards(&shards, move |context| {
        let (config, on_ready) = (config.clone(), Arc::clone(&on_ready));
        async move {
            let on_event = move |event| match event {
                Event::Listening(address) => on_ready(address),
                Event::Joined(_) => {}
            };
            serve(context.world, config, on_event).await
        }
    });
    ended.map_err(StartError::Machine)?.into_iter().collect()
}

/// Runs a coordinator on the given `World` until that world stops. Simulations use this to run many
/// coordinators.
///
/// # Errors
/// Fails for the same reasons as [`run`].
pub fn serve(
    world: World,
    config: CoordinatorConfig,
    on_event: impl FnMut(Event) + 'static,
) -> impl Future<Output = Result<(), StartError>> {
    served_here(world, config, Box::new(on_event))
}

/// The non-generic body of [`serve`]; see [`run_here`].
fn served_here(
    world: World,
    config: CoordinatorConfig,
    on_event: Box<dyn FnMut(Event)>,
) -> Pin<Box<dyn Future<Output = Result<(), StartError>>>> {
    Box::pin(serve_disks(world, config, on_event))
}

async fn serve_disks(
    world: World,
    config: CoordinatorConfig,
    mut on_event: Box<dyn FnMut(Event)>,
) -> Result<(), StartError> {
    while let End::LostEntries | End::Superseded =
        serve_disk(&world, &config, &mut on_event).await?
    {}
    Ok(())
}

/// The reason that a coordinator stopped without an error.
enum End {
    /// Shutdown was requested.
    Stopped,
    /// The disk has silently lost entries. The coordinator restarts with a new disk ID.
    LostEntries,
    /// The quorum was recovered without this coordinator. It rejoins with an empty directory.
    Superseded,
}

/// Binds the address, with retries: the listener of a killed process survives until the kernel has
/// torn down its io_uring.
async fn listen(world: &World, address: SocketAddr) -> Result<Listener, StartError> {
    let deadline = world.now() + BIND_TIMEOUT;
    loop {
        let options = ListenOptions { keepalive: Some(KEEPALIVE), ..ListenOptions::default() };
        match world.listen(address, options).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && world.now() < deadline => {
                world.sleep(BIND_RETRY_BACKOFF).await;
            }
            bound => return bound.map_err(|error| StartError::Listen { address, error }),
        }
    }
}

/// Runs the coordinator under the directory's current disk ID.
async fn serve_disk(
    world: &World,
    config: &CoordinatorConfig,
    on_event: &mut dyn FnMut(Event),
) -> Result<End, StartError> {
    let Some(named) = config.quorum.address(config.id) else {
        return Err(StartError::NotNamed { id: config.id, quorum: config.quorum.to_string() });
    };
    let mut directory = Directory::lock(world, config).await?;
    let listener = Rc::new(listen(world, config.listen).await?);
    let admin = match config.admin {
        Some(address) => Some(Rc::new(listen(world, address).await?)),
        None => None,
    };
    let address = with_port(named, listener.local_addr().port());
    let me = Rc::new(LocalIdentity {
        id: config.id,
        broker_id: config.broker_id,
        disk: Cell::new(directory.ballot.disk),
        address,
        quorum: config.quorum.to_string(),
        members: config.members.clone(),
        cluster_id: RefCell::new(directory.ballot.cluster_id.clone()),
        generation: Cell::new(0),
        newest_generation: Cell::new(0),
        callers: RefCell::default(),
    });
    let gate = Gate::new();
    let server = Server::new(world, &me, &gate, config.connections_max);
    world.spawn(TaskClass::Serve, Rc::clone(&server).accept_all(Rc::clone(&listener)));
    if let Some(admin) = &admin {
        world.spawn(TaskClass::Serve, crate::admin::serve(Rc::clone(&server), Rc::clone(admin)));
    }
    // A new coordinator can open its log only after its peers have started.
    let is_new = directory.ballot.cluster_id.is_empty();
    if is_new {
        on_event(Event::Listening(listener.local_addr()));
    }
    let links = Rc::new(Links::new(world, &me, &gate));
    directory.quorum().0.values().for_each(|address| links.maintain(address));

    let stopped = async {
        world.stopping().await;
        None
    };
    let opening = async { Some(open(world, config, &mut directory, &me, &links).await) };
    let outcome = match or(stopped, opening).await {
        None => Ok(End::Stopped),
        Some(Err(error)) => Err(error),
        Some(Ok(opened)) => {
            if !is_new {
                on_event(Event::Listening(listener.local_addr()));
            }
            on_event(Event::Joined(me.cluster_id.borrow().clone()));
            lead_or_follow(world, config, (&gate, &links, &server), opened).await
        }
    };
    listener.close();
    admin.iter().for_each(|admin| admin.close());
    gate.begin_close();
    if let Ok(End::LostEntries) = outcome {
        directory.mark_damaged().await?;
    } else if let Ok(End::Superseded) = outcome {
        directory.mark_superseded().await?;
    }
    outcome
}

/// Opens the log, first discovering and joining a cluster if the disk belongs to none.
async fn open(
    world: &World,
    config: &CoordinatorConfig,
    directory: &mut Directory,
    me: &LocalIdentity,
    links: &Links,
) -> Result<OpenedDirectory, StartError> {
    let opened = if directory.ballot.cluster_id.is_empty() {
        let found = bootstrap::find(world, me, (directory.quorum(), config), links).await;
        if let Some(why) = formats::too_new(found.formats, formats::NEWEST) {
            return Err(StartError::Formats(why));
        }
        let founders = found.founders.map(|members| (members, found.formats));
        directory.join(&found.cluster_id, founders).await?
    } else {
        directory.open().await?
    };
    me.disk.set(opened.ballot.disk);
    me.cluster_id.borrow_mut().clone_from(&opened.ballot.cluster_id);
    Ok(opened)
}

async fn lead_or_follow(
    world: &World,
    config: &CoordinatorConfig,
    (gate, links, server): (&Gate, &Rc<Links>, &Rc<Server>),
    opened: OpenedDirectory,
) -> Result<End, StartError> {
    let store = opened.store.clone();
    store.let_flushes_use_reserve();
    let pace = (config.tick, config.snapshot_entries);
    let node = Node::start(world, (gate, links), opened, pace).map_err(StartError::Failed)?;
    let controller = Rc::new(Controller::new(&node, config));
    *server.controller.borrow_mut() = Some(Rc::clone(&controller));
    world.spawn(TaskClass::Serve, Rc::clone(&controller).watch());
    let stopped = async {
        world.stopping().await;
        None
    };
    let failed = async { Some(node.failed().await) };
    let end = match or(stopped, or(failed, crate::reserve::maintain(world, config))).await {
        None => End::Stopped,
        Some(Failure::LostEntries) => End::LostEntries,
        Some(Failure::Superseded) => End::Superseded,
        Some(Failure::Other(why)) => return Err(StartError::Failed(why)),
    };
    if !matches!(end, End::Superseded) {
        or(node.transfer_leadership(), world.sleep(TRANSFER_TIMEOUT)).await;
    }
    gate.close().await;
    if store.close().await.is_err() {
        let error = io::Error::other("the store is fenced");
        return Err(StartError::Disk { dir: config.dir.clone(), error });
    }
    Ok(end)
}

/// Replaces port 0 in `named` with the port assigned by the operating system.
fn with_port(named: &str, port: u16) -> String {
    match named.strip_suffix(":0") {
        Some(host) => format!("{host}:{port}"),
        None => named.to_owned(),
    }
}
