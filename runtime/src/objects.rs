//! Object storage, real or simulated.
//!
//! The interface needs only what every S3-compatible store provides: a write replaces a whole
//! object, and a successful write is durable. It uses no conditional writes and no checksums of the
//! store. A write or deletion that fails or times out may still take effect later.

use std::fmt;
use std::future::Future;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;

use crate::World;
use crate::sim::SimObjects;

/// A listing returns this many objects unless it is the last page.
pub const LIST_PAGE_OBJECTS: usize = 1_000;
/// How long one request may take besides its transfer, including the retries of the backend.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// A request times out if the link is slower than this, in bytes per second: 1 Mbit/s.
const LINK_RATE_MIN: u64 = 125_000;
/// About the size of a full page of keys.
const LISTING_BYTES: u64 = 400_000;

/// Why a request to an object store failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ObjectError {
    /// The object does not exist.
    NotFound,
    /// The store did not respond in time.
    Timeout,
    /// The store is unreachable or reported a temporary error.
    Retriable(String),
    /// The request fails until an operator acts, as with wrong credentials or a missing bucket.
    Permanent(String),
}

impl fmt::Display for ObjectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFound => f.write_str("the object does not exist"),
            Self::Timeout => f.write_str("the object store did not respond in time"),
            Self::Retriable(why) => write!(f, "the object store is unavailable: {why}"),
            Self::Permanent(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for ObjectError {}

/// An object in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectInfo {
    /// The key, relative to the store's URL.
    pub key: String,
    /// The object's size in bytes.
    pub bytes: u64,
}

/// The pending result of a request. Dropping it ends the transfer, but a write may still take
/// effect.
pub type ObjectFuture<T> = Pin<Box<dyn Future<Output = Result<T, ObjectError>> + Send>>;

/// A real object store. No method may block: the work runs on threads of the backend. The methods
/// of [`ObjectStore`] describe the operations.
pub trait ObjectBackend: Send + Sync {
    /// See [`ObjectStore::put`].
    fn put(&self, key: String, pieces: Vec<Bytes>) -> ObjectFuture<()>;
    /// See [`ObjectStore::create_local`].
    fn create_local(&self, _key: String, _near: PathBuf) -> ObjectFuture<Option<LocalObject>> {
        Box::pin(std::future::ready(Ok(None)))
    }
    /// See [`ObjectStore::get_range`].
    fn get_range(&self, key: String, range: Range<u64>) -> ObjectFuture<Bytes>;
    /// See [`ObjectStore::list`].
    fn list(&self, directory: String, after: Option<String>) -> ObjectFuture<Vec<ObjectInfo>>;
    /// See [`ObjectStore::delete`].
    fn delete(&self, keys: Vec<String>) -> ObjectFuture<()>;
}

/// Writes an object in steps. The object does not exist before the last one has succeeded.
pub trait ObjectWriter: Send + Sync {
    /// See [`ObjectStore::append`].
    fn append(&self, pieces: Vec<Bytes>, is_last: bool) -> ObjectFuture<()>;
}

/// An incomplete object from [`ObjectStore::create_local`].
pub type LocalObject = Box<dyn ObjectWriter>;

/// A handle to an object store. Cheap to clone, and usable from every shard.
///
/// Keys are paths separated by `/`. Every method fails with an [`ObjectError`].
#[derive(Clone)]
pub struct ObjectStore {
    url: Arc<str>,
    kind: Kind,
    /// The number of requests in flight, which share the link.
    requests: Arc<AtomicU64>,
}

#[derive(Clone)]
enum Kind {
    Real(Arc<dyn ObjectBackend>),
    Sim(SimObjects),
}

impl fmt::Debug for ObjectStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ObjectStore({})", self.url)
    }
}

impl ObjectStore {
    /// Wraps a real store. `url` is shown to operators, so it must hold no credentials.
    pub fn real(url: &str, backend: Arc<dyn ObjectBackend>) -> Self {
        Self { url: url.into(), kind: Kind::Real(backend), requests: Arc::default() }
    }

    /// Wraps a simulated store.
    pub fn simulated(objects: &SimObjects) -> Self {
        Self { url: "sim://".into(), kind: Kind::Sim(objects.clone()), requests: Arc::default() }
    }

    /// The store's URL.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Stores the concatenation of `pieces` under `key`. The object is durable on success.
    pub async fn put(
        &self,
        world: &World,
        key: &str,
        pieces: Vec<Bytes>,
    ) -> Result<(), ObjectError> {
        match &self.kind {
            Kind::Real(backend) => {
                let bytes = pieces.iter().map(|piece| piece.len() as u64).sum();
                self.in_time(world, bytes, backend.put(key.to_owned(), pieces)).await
            }
            Kind::Sim(objects) => objects.put(world, key, &pieces).await,
        }
    }

    /// Begins an object if the store is on the same file system as the path `near`, so that the
    /// caller can spread its writes over time. Returns `None` for any other store.
    pub async fn create_local(
        &self,
        world: &World,
        key: &str,
        near: &Path,
    ) -> Result<Option<LocalObject>, ObjectError> {
        let Kind::Real(backend) = &self.kind else { return Ok(None) };
        self.in_time(world, 0, backend.create_local(key.to_owned(), near.to_owned())).await
    }

    /// Writes `pieces` through to the device. With `is_last`, the object is durable on success.
    /// After a failure, the object must be begun again.
    pub async fn append(
        &self,
        world: &World,
        object: &LocalObject,
        pieces: Vec<Bytes>,
        is_last: bool,
    ) -> Result<(), ObjectError> {
        let bytes = pieces.iter().map(|piece| piece.len() as u64).sum();
        self.in_time(world, bytes, object.append(pieces, is_last)).await
    }

    /// Reads a non-empty range of bytes, or less if the object ends inside the range. The bytes may
    /// be corrupt, so the caller must verify them.
    pub async fn get_range(
        &self,
        world: &World,
        key: &str,
        range: Range<u64>,
    ) -> Result<Bytes, ObjectError> {
        match &self.kind {
            Kind::Real(backend) => {
                let bytes = range.end.saturating_sub(range.start);
                self.in_time(world, bytes, backend.get_range(key.to_owned(), range)).await
            }
            Kind::Sim(objects) => objects.get_range(world, key, range).await,
        }
    }

    /// Lists up to [`LIST_PAGE_OBJECTS`] objects at any depth below `directory`, in key order,
    /// starting after the key `after`. It includes every object that was written before the call.
    pub async fn list(
        &self,
        world: &World,
        directory: &str,
        after: Option<&str>,
    ) -> Result<Vec<ObjectInfo>, ObjectError> {
        match &self.kind {
            Kind::Real(backend) => {
                self.in_time(
                    world,
                    LISTING_BYTES,
                    backend.list(directory.to_owned(), after.map(str::to_owned)),
                )
                .await
            }
            Kind::Sim(objects) => objects.list(world, directory, after).await,
        }
    }

    /// Deletes objects. A key that does not exist is not an error.
    pub async fn delete(&self, world: &World, keys: Vec<String>) -> Result<(), ObjectError> {
        match &self.kind {
            Kind::Real(backend) => self.in_time(world, LISTING_BYTES, backend.delete(keys)).await,
            Kind::Sim(objects) => objects.delete(world, keys).await,
        }
    }

    /// Waits for a request that transfers up to `bytes`, for as long as the slowest supported link
    /// needs if it is shared equally between the requests in flight.
    async fn in_time<T>(
        &self,
        world: &World,
        mut bytes: u64,
        mut request: ObjectFuture<T>,
    ) -> Result<T, ObjectError> {
        let _counted = InFlight::count(&self.requests);
        let mut wait = REQUEST_TIMEOUT;
        loop {
            match world.timeout(wait, &mut request).await {
                Ok(outcome) => return outcome,
                Err(_) if bytes == 0 => return Err(ObjectError::Timeout),
                Err(_) => wait = Duration::from_secs(1),
            }
            let share = LINK_RATE_MIN / self.requests.load(Ordering::Relaxed).max(1);
            bytes = bytes.saturating_sub(share.max(1));
        }
    }
}

/// Counts a request until it is dropped.
struct InFlight<'a>(&'a AtomicU64);

impl<'a> InFlight<'a> {
    fn count(requests: &'a AtomicU64) -> Self {
        requests.fetch_add(1, Ordering::Relaxed);
        Self(requests)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::Sim;

    #[test]
    fn a_slow_upload_finishes_and_a_stalled_one_times_out() {
        const PART: u64 = 16 << 20;
        let played = Sim::new(1).run(|world| async move {
            let store = ObjectStore::simulated(&SimObjects::default());
            let timed = async || {
                let (began, stalled) = (world.now(), Box::pin(std::future::pending()));
                assert_eq!(
                    store.in_time::<()>(&world, PART, stalled).await,
                    Err(ObjectError::Timeout)
                );
                world.now().since(began).as_secs()
            };
            assert!((134..200).contains(&timed().await));
            let _others = [(); 3].map(|()| InFlight::count(&store.requests));
            // Four parts at once need 268 s at 2 Mbit/s.
            assert!((537..600).contains(&timed().await));
        });
        played.unwrap();
    }
}
