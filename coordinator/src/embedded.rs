//! A coordinator embedded in a broker process. `corelog dev` runs one as a single-node quorum.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::mpsc::channel;
use std::sync::{Arc, OnceLock};

use runtime::{OpenOptions, RunningShards, ShardsConfig, World, block_on, start_shards};

use crate::ballot::{BallotFile, StoredBallot};
use crate::config::{CoordinatorConfig, Quorum, StartError};
use crate::known_quorum::KnownQuorum;
use crate::run::{Event, serve};

/// Size of the embedded coordinator's buffer pool.
const POOL_BYTES: usize = 4 << 20;

/// A coordinator that runs in the caller's process, on its own thread.
pub struct EmbeddedCoordinator {
    running: RunningShards<Result<(), StartError>>,
    /// The address that the coordinator listens on.
    pub address: SocketAddr,
    /// The ID of the coordinator's cluster.
    pub cluster_id: String,
}

impl EmbeddedCoordinator {
    /// Starts the coordinator and blocks until it has joined or created its cluster. If it fails
    /// after that, it sends SIGTERM to the process, and [`Self::stop`] returns the error. The
    /// exception is a failure of the broker's disk, after which the broker decides when to exit.
    ///
    /// On success, SIGTERM and SIGINT remain blocked in the calling thread, and the caller must
    /// receive them with [`runtime::run_shards`]. If they were not blocked, a coordinator failure
    /// before or after that call would kill the process before the error is logged.
    ///
    /// # Errors
    /// Fails if the thread cannot be started, the address cannot be bound, the data directory is
    /// unusable, or the coordinator stops before joining.
    pub fn start(mut config: CoordinatorConfig) -> Result<Self, StartError> {
        // The broker needs most of the process's file descriptors.
        config.connections_max = config
            .connections_max
            .min(runtime::DescriptorShares::of_process().coordinator_connections);
        let name = "coordinator".to_owned();
        let (io, pool_bytes) = (config.io, POOL_BYTES);
        let shards = ShardsConfig { name, io, pool_bytes, ..ShardsConfig::default() };
        let (sender, events) = channel();
        let signals_blocked = Arc::new(OnceLock::new());
        let blocked = Arc::clone(&signals_blocked);
        let running = start_shards(&shards, move |context| {
            let (config, sender, blocked) = (config.clone(), sender.clone(), Arc::clone(&blocked));
            async move {
                let has_joined = Rc::new(Cell::new(false));
                let joined = Rc::clone(&has_joined);
                let on_event = move |event| {
                    joined.set(joined.get() || matches!(event, Event::Joined(_)));
                    // Later events are dropped, because the receiver is gone by then.
                    drop(sender.send(event));
                };
                let (world, dir) = (context.world, config.dir.clone());
                let outcome = serve(world.clone(), config, on_event).await;
                if let Err(error) = &outcome
                    && has_joined.get()
                {
                    if has_broker_disk_failed(&world, &dir).await {
                        tracing::error!(%error, "the coordinator has stopped because the disk failed");
                        let why = "a sync failed on its disk; see docs/user/disks.md before you restart or unmount";
                        return Err(StartError::Failed(why.to_owned()));
                    }
                    tracing::error!(%error, "the coordinator failed; stopping the process");
                    blocked.wait();
                    runtime::send_stop_signal();
                }
                outcome
            }
        });
        let running = running.map_err(StartError::Machine)?;
        let (mut address, mut cluster_id) = (None, None);
        while let Ok(event) = events.recv() {
            match event {
                Event::Listening(listening) => address = Some(listening),
                Event::Joined(joined) => {
                    let blocked = runtime::block_stop_signals();
                    signals_blocked.get_or_init(|| ());
                    blocked.map_err(StartError::Machine)?;
                    cluster_id = Some(joined);
                }
            }
            if let (Some(address), Some(cluster_id)) = (address, &cluster_id) {
                return Ok(Self { running, address, cluster_id: cluster_id.clone() });
            }
        }
        let ended: Result<(), _> =
            running.join().map_err(StartError::Machine)?.into_iter().collect();
        ended.and(Err(StartError::Failed("shutdown was requested during startup".to_owned())))
    }

    /// Stops the coordinator and waits for its thread to exit.
    ///
    /// # Errors
    /// Returns the error with which the coordinator had already failed, or which occurred during
    /// shutdown.
    pub fn stop(self) -> Result<(), StartError> {
        self.running.stop();
        self.running.join().map_err(StartError::Machine)?.into_iter().collect()
    }
}

/// Whether a failed sync has fenced the broker whose data directory contains `coordinator_dir`.
/// That broker keeps serving reads if it has the only replica of a partition.
async fn has_broker_disk_failed(world: &World, coordinator_dir: &Path) -> bool {
    let manifest = coordinator_dir.with_file_name("manifest");
    let file = world.disk().open(manifest, OpenOptions::default()).await;
    file.is_ok_and(|it| it.check_device().is_err())
}

/// Whether the coordinator data directory `dir` already belongs to a cluster. Can be called before
/// the coordinator starts.
///
/// # Errors
/// Fails if the ballot file cannot be read.
pub fn has_cluster(dir: &Path) -> Result<bool, StartError> {
    let path = dir.join("ballot");
    let read = block_on(|world| async move { BallotFile::read(&world, &path).await });
    let failed = |error| StartError::Disk { dir: dir.to_owned(), error };
    Ok(match read.and_then(|found| found).map_err(failed)? {
        StoredBallot::Intact(ballot) => !ballot.cluster_id.is_empty(),
        StoredBallot::Missing => false,
        StoredBallot::Doubtful => true,
    })
}

/// The ID of the coordinator that owns the data directory `dir`, if the directory records it.
///
/// # Errors
/// Fails if the ballot file cannot be read.
pub fn stored_id(dir: &Path) -> Result<Option<u32>, StartError> {
    let path = dir.join("ballot");
    let read = block_on(|world| async move { BallotFile::read(&world, &path).await });
    let failed = |error| StartError::Disk { dir: dir.to_owned(), error };
    Ok(match read.and_then(|found| found).map_err(failed)? {
        StoredBallot::Intact(ballot) => Some(ballot.id),
        StoredBallot::Missing | StoredBallot::Doubtful => None,
    })
}

/// The last known quorum recorded in the coordinator data directory `dir`; empty if the coordinator
/// has never run.
///
/// # Errors
/// Fails if the quorum file cannot be read.
pub fn known_quorum(dir: &Path) -> Result<Quorum, StartError> {
    let owned_dir = dir.to_owned();
    let read = block_on(|world| async move { KnownQuorum::new(&world, &owned_dir).read().await });
    let failed = |error| StartError::Disk { dir: dir.to_owned(), error };
    read.and_then(|found| found).map_err(failed)
}
