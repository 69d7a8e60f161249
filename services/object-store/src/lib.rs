//! The real object stores behind [`runtime::ObjectStore`]: S3, Google Cloud Storage, Azure Blob
//! Storage and a directory.
//!
//! The requests run on threads of their own, which start when a store is opened.

use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};

use runtime::{ObjectError, ObjectFuture, ObjectStore};
use tokio::runtime::Handle;

mod bucket;
mod directory;

/// The most threads for file operations and name resolution.
const BLOCKING_THREADS_MAX: usize = 8;

/// Why an object store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The URL has another scheme or is malformed. The URL is not quoted: it may hold a secret.
    #[error(
        "the object storage URL must be s3://BUCKET, gs://BUCKET or az://CONTAINER, each with an optional /PREFIX, or file:///PATH"
    )]
    Url,
    /// The store's environment variables are invalid or incomplete.
    #[error("cannot set up the client of the object store: {0}")]
    Client(Box<object_store::Error>),
    /// The store's thread cannot be started.
    #[error("cannot start the thread for object storage: {0}")]
    Thread(#[from] std::io::Error),
}

/// Opens the store at `url` without contacting it. The credentials and the endpoint come from the
/// `AWS_*`, `GOOGLE_*` or `AZURE_*` environment variables, or from the instance metadata.
///
/// # Errors
/// See [`OpenError`].
pub fn open(url: &str) -> Result<ObjectStore, OpenError> {
    let url = url.trim_end_matches('/');
    if let Some(path) = url.strip_prefix("file://").filter(|path| path.starts_with('/')) {
        let store = directory::Directory::new(Executor::start(1)?, path.into());
        return Ok(ObjectStore::real(url, Arc::new(store)));
    }
    let (provider, location) = match url.split_once("://") {
        Some(("s3", location)) => (bucket::Provider::Amazon, location),
        Some(("gs", location)) => (bucket::Provider::Google, location),
        Some(("az", location)) => (bucket::Provider::Azure, location),
        _ => return Err(OpenError::Url),
    };
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if bucket.is_empty() || !bucket.bytes().all(is_name) || prefix.contains(['?', '#']) {
        return Err(OpenError::Url);
    }
    Ok(ObjectStore::real(url, Arc::new(bucket::Bucket::new(provider, bucket, prefix)?)))
}

/// The threads that run a store's requests in turn. They run until the process exits.
struct Executor {
    threads: Vec<Handle>,
    requests: AtomicUsize,
}

impl Executor {
    fn start(threads: usize) -> std::io::Result<Self> {
        let threads = (0..threads).map(|_| Self::start_thread()).collect::<Result<_, _>>()?;
        Ok(Self { threads, requests: AtomicUsize::new(0) })
    }

    fn start_thread() -> std::io::Result<Handle> {
        let executor = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .thread_name("object-store")
            .build()?;
        let handle = executor.handle().clone();
        let (masked, is_masked) = mpsc::sync_channel(1);
        std::thread::Builder::new().name("object-store".to_owned()).spawn(move || {
            if masked.send(runtime::block_stop_signals()).is_ok() {
                executor.block_on(std::future::pending::<()>());
            }
        })?;
        is_masked.recv().map_err(std::io::Error::other)??;
        Ok(handle)
    }

    fn run<T: Send + 'static>(
        &self,
        request: impl Future<Output = Result<T, ObjectError>> + Send + 'static,
    ) -> ObjectFuture<T> {
        let turn = self.requests.fetch_add(1, Ordering::Relaxed) % self.threads.len();
        let mut task = AbortOnDrop(self.threads[turn].spawn(request));
        Box::pin(async move {
            (&mut task.0).await.map_err(|error| ObjectError::Retriable(error.to_string()))?
        })
    }
}

/// Ends a request that has timed out, so that it does not take bandwidth from its retry.
struct AbortOnDrop<T>(tokio::task::JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
