//! Runs jobs that use the `client` crate, whose types are not `Send`, on a thread of their own.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use client::{ClientError, Cluster, ClusterConfig};
use runtime::{IoBackend, ShardsConfig, TaskClass, World};
use tokio::sync::{OnceCell, Semaphore, mpsc, oneshot};

use crate::error::ApiError;

/// Jobs that are queued or running. Further callers wait.
const MAX_JOBS: usize = 512;
/// Receive buffers that the bridge thread keeps for reuse.
const POOL_BYTES: usize = 4 << 20;

type Job = Box<dyn FnOnce(Rc<Session>) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// A handle to the thread that runs the cluster client. The first job starts the thread.
#[derive(Clone)]
pub struct Bridge(Arc<Shared>);

struct Shared {
    config: ClusterConfig,
    io: Option<IoBackend>,
    permits: Arc<Semaphore>,
    jobs: OnceCell<mpsc::UnboundedSender<Job>>,
}

/// What a job can use on the bridge thread.
pub struct Session {
    /// The clock and the tasks of the bridge thread.
    pub world: World,
    /// The address of the cluster and the service's own credentials.
    pub config: ClusterConfig,
    cluster: RefCell<Option<Cluster>>,
}

impl Session {
    /// The connections that all jobs share. Brokers respond in request order, so a job whose
    /// requests can block, such as a fetch, uses [`Session::connect`] instead.
    ///
    /// # Errors
    /// No bootstrap broker is reachable, or authentication fails. The next call tries again.
    pub async fn cluster(&self) -> Result<Cluster, ClientError> {
        if let Some(cluster) = self.cluster.borrow().clone() {
            return Ok(cluster);
        }
        let cluster = self.connect().await?;
        Ok(self.cluster.borrow_mut().get_or_insert(cluster).clone())
    }

    /// Opens separate connections with the service's credentials.
    ///
    /// # Errors
    /// No bootstrap broker is reachable, or authentication fails.
    pub async fn connect(&self) -> Result<Cluster, ClientError> {
        Cluster::connect(&self.world, self.config.clone()).await
    }
}

impl Bridge {
    pub(crate) fn new(config: ClusterConfig, io: Option<IoBackend>) -> Self {
        let permits = Arc::new(Semaphore::new(MAX_JOBS));
        Self(Arc::new(Shared { config, io, permits, jobs: OnceCell::new() }))
    }

    /// Runs `job` on the bridge thread and returns its result. A job that has been queued runs to
    /// its end even if the caller is cancelled, so it must have its own timeouts.
    ///
    /// # Errors
    /// Status 500 if the thread cannot be started.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl AsyncFnOnce(Rc<Session>) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let (sender, receiver) = oneshot::channel();
        self.spawn(async move |session| drop(sender.send(job(session).await))).await?;
        receiver.await.map_err(failed)
    }

    /// Queues `job` without waiting for its end.
    ///
    /// # Errors
    /// Status 500 if the thread cannot be started.
    pub async fn spawn(
        &self,
        job: impl AsyncFnOnce(Rc<Session>) + Send + 'static,
    ) -> Result<(), ApiError> {
        let jobs = self.0.jobs.get_or_try_init(|| self.start()).await?;
        let permit = Arc::clone(&self.0.permits).acquire_owned().await.map_err(failed)?;
        let job: Job = Box::new(move |session| {
            Box::pin(async move {
                job(session).await;
                drop(permit);
            })
        });
        jobs.send(job).map_err(failed)
    }

    async fn start(&self) -> Result<mpsc::UnboundedSender<Job>, ApiError> {
        let (sender, mut jobs) = mpsc::unbounded_channel::<Job>();
        let (started, has_started) = oneshot::channel();
        let config = self.0.config.clone();
        let engine =
            ShardsConfig { io: self.0.io, pool_bytes: POOL_BYTES, ..ShardsConfig::default() };
        let run_jobs = move |world: World| async move {
            if started.send(sender).is_err() {
                return;
            }
            let session = Rc::new(Session { world, config, cluster: RefCell::new(None) });
            while let Some(job) = jobs.recv().await {
                session.world.spawn(TaskClass::Serve, job(Rc::clone(&session)));
            }
        };
        let thread = std::thread::Builder::new().name("service-client".to_owned()).spawn(move || {
            if let Err(error) = runtime::block_on_with(&engine, run_jobs) {
                tracing::error!(%error, "failed to start the cluster client of an HTTP service");
            }
        });
        thread.map_err(failed)?;
        has_started.await.map_err(failed)
    }
}

fn failed(cause: impl std::fmt::Display) -> ApiError {
    ApiError::new(500, format_args!("the cluster client is not running: {cause}"))
}
