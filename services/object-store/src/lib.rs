//! The real object stores behind [`runtime::ObjectStore`]: S3 and a directory.
//!
//! The requests run on a thread of their own, which starts when a store is opened.

use std::future::Future;
use std::sync::{Arc, mpsc};

use runtime::{ObjectError, ObjectFuture, ObjectStore};
use tokio::runtime::Handle;

mod directory;
mod s3;

/// The most threads for file operations and name resolution.
const BLOCKING_THREADS_MAX: usize = 8;

/// Why an object store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The URL has another scheme or is malformed. The URL is not quoted: it may hold a secret.
    #[error("the object storage URL must be s3://BUCKET, s3://BUCKET/PREFIX or file:///PATH")]
    Url,
    /// The `AWS_*` environment variables are invalid.
    #[error("cannot set up the S3 client: {0}")]
    S3(Box<object_store::Error>),
    /// The store's thread cannot be started.
    #[error("cannot start the thread for object storage: {0}")]
    Thread(#[from] std::io::Error),
}

/// Opens the store at `url` without contacting it. For S3, the credentials, the region and the
/// endpoint come from the `AWS_*` environment variables or the instance metadata.
///
/// # Errors
/// See [`OpenError`].
pub fn open(url: &str) -> Result<ObjectStore, OpenError> {
    let url = url.trim_end_matches('/');
    if let Some(path) = url.strip_prefix("file://").filter(|path| path.starts_with('/')) {
        let store = directory::Directory::new(Executor::start()?, path.into());
        return Ok(ObjectStore::real(url, Arc::new(store)));
    }
    let location = url.strip_prefix("s3://").ok_or(OpenError::Url)?;
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if bucket.is_empty() || !bucket.bytes().all(is_name) || prefix.contains(['?', '#']) {
        return Err(OpenError::Url);
    }
    Ok(ObjectStore::real(url, Arc::new(s3::Bucket::new(bucket, prefix)?)))
}

/// The thread that runs a store's requests. It runs until the process exits.
struct Executor(Handle);

impl Executor {
    fn start() -> std::io::Result<Self> {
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
        Ok(Self(handle))
    }

    fn run<T: Send + 'static>(
        &self,
        request: impl Future<Output = Result<T, ObjectError>> + Send + 'static,
    ) -> ObjectFuture<T> {
        let task = self.0.spawn(request);
        Box::pin(async { task.await.map_err(|error| ObjectError::Retriable(error.to_string()))? })
    }
}
