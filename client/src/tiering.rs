//! Reads a cluster's object store directly, and restores a lost cluster from it
//! (`docs/decisions/0040-bucket-recovery.md`). Brokers use the same code to recover a partition, so
//! a dry run predicts what they do.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use metadata::DecodeError;
use metadata::remote::RemoteSegment;
use metadata::remote::checkpoint::{Checkpoint, CheckpointKey};
use metadata::remote::manifest::{self, Manifest};
use metadata::remote::objects::{INDEX_BYTES_MAX, Namespace, ObjectKey, SegmentIndex};
use metadata::remote::ownership::{StoreClaim, claims_directory};
use protocol::TopicPartition;
use runtime::{LIST_PAGE_OBJECTS, ObjectError, ObjectInfo, ObjectStore, World};

mod reconcile;
pub mod restore;

pub use reconcile::{Reconciled, complete_segments, reconcile};

/// How often an object must yield the same invalid bytes to count as corrupt.
const READS_MAX: usize = 3;

/// Why an object cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// A request failed.
    #[error(transparent)]
    Request(#[from] ObjectError),
    /// The object with this key does not exist.
    #[error("the object {0} does not exist")]
    Missing(String),
    /// The object with this key is corrupt, or is from a newer release.
    #[error("cannot use the object {0}: {1}; repair or delete it")]
    Corrupt(String, DecodeError),
}

/// Read access to an object store. Every method fails if a request fails.
#[expect(async_fn_in_trait, reason = "the futures stay on one thread")]
pub trait ObjectReader {
    /// The clock for the waits between retries.
    fn world(&self) -> &World;

    /// See [`ObjectStore::get_range`].
    async fn get(&self, key: &str, range: Range<u64>) -> Result<Bytes, ObjectError>;

    /// See [`ObjectStore::list`].
    async fn list(
        &self,
        directory: &str,
        after: Option<&str>,
    ) -> Result<Vec<ObjectInfo>, ObjectError>;

    /// Repeats `request` a few times if it fails temporarily, so that one failure does not end a
    /// task of thousands of requests. All of the following methods do that.
    async fn retry<T>(
        &self,
        request: impl AsyncFn() -> Result<T, ObjectError>,
    ) -> Result<T, ObjectError> {
        for backoff_ms in [50, 200, 800] {
            match request().await {
                Err(ObjectError::Timeout | ObjectError::Retriable(_)) => {}
                outcome => return outcome,
            }
            self.world().sleep(std::time::Duration::from_millis(backoff_ms)).await;
        }
        request().await
    }

    /// Calls `visit` for each object below `directory`, in key order.
    async fn for_each(
        &self,
        directory: &str,
        mut visit: impl FnMut(ObjectInfo),
    ) -> Result<(), ObjectError> {
        let mut after = None;
        loop {
            let page = self.retry(async || self.list(directory, after.as_deref()).await).await?;
            after = page.get(LIST_PAGE_OBJECTS - 1).map(|it| it.key.clone());
            page.into_iter().for_each(&mut visit);
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Reads up to `bytes_max` bytes of an object and decodes them.
    ///
    /// Recovery gives up the records of a corrupt object. So invalid reads that differ from each
    /// other, which were corrupted in transit, count as a failed request.
    async fn read<T>(
        &self,
        key: &str,
        bytes_max: u64,
        decode: impl Fn(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<T, ReadError> {
        let mut invalid = Vec::new();
        loop {
            let bytes = match self.retry(async || self.get(key, 0..bytes_max).await).await {
                Err(ObjectError::NotFound) => return Err(ReadError::Missing(key.to_owned())),
                bytes => bytes?,
            };
            let error = match decode(&bytes) {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            invalid.push(bytes);
            if invalid.len() < READS_MAX {
                continue;
            }
            return Err(if invalid.iter().all(|it| *it == invalid[0]) {
                ReadError::Corrupt(key.to_owned(), error)
            } else {
                ObjectError::Retriable(format!("each read of {key} returns other bytes")).into()
            });
        }
    }

    /// Reads a segment's index object.
    async fn index(&self, key: &ObjectKey) -> Result<SegmentIndex, ReadError> {
        self.read(&key.to_string(), INDEX_BYTES_MAX, |bytes| SegmentIndex::decode(key, bytes)).await
    }

    /// Reads the segments of a manifest.
    async fn manifest(
        &self,
        partition: TopicPartition,
        manifest: &Manifest,
    ) -> Result<Vec<RemoteSegment>, ReadError> {
        let key = manifest.key(partition);
        self.read(&key.to_string(), INDEX_BYTES_MAX, |bytes| manifest::decode(&key, bytes)).await
    }

    /// Reads a checkpoint.
    async fn checkpoint(&self, key: &CheckpointKey) -> Result<Checkpoint, ReadError> {
        self.read(&key.to_string(), INDEX_BYTES_MAX, |bytes| Checkpoint::decode(key, bytes)).await
    }

    /// Lists the checkpoints below `directory`, each partition's from old to new. A directory
    /// store shows one that is being written as empty, and such a one is left out.
    async fn checkpoint_keys(&self, directory: &str) -> Result<Vec<CheckpointKey>, ObjectError> {
        let mut keys = Vec::new();
        let note =
            |it: ObjectInfo| keys.extend(CheckpointKey::parse(&it.key).filter(|_| it.bytes > 0));
        self.for_each(directory, note).await?;
        Ok(keys)
    }

    /// Lists the current checkpoint of every partition in a namespace.
    async fn current_checkpoints(
        &self,
        namespace: Namespace,
    ) -> Result<BTreeMap<TopicPartition, CheckpointKey>, ObjectError> {
        let keys = self.checkpoint_keys(namespace.checkpoints()).await?;
        Ok(keys.into_iter().map(|key| (key.partition, key)).collect())
    }

    /// Reads a partition's current checkpoint, if it has one.
    async fn current_checkpoint(
        &self,
        namespace: Namespace,
        partition: TopicPartition,
    ) -> Result<Option<(CheckpointKey, Checkpoint)>, ReadError> {
        let mut missing = None;
        loop {
            let mut keys = self.checkpoint_keys(&namespace.checkpoints_of(partition)).await?;
            let Some(key) = keys.pop() else { return Ok(None) };
            match self.checkpoint(&key).await {
                // A running leader has replaced it.
                Err(ReadError::Missing(_)) if missing.replace(key) != Some(key) => {}
                read => return Ok(Some((key, read?))),
            }
        }
    }

    /// Lists the claims that a cluster has published, from old to new.
    async fn claims(&self, cluster_id: &str) -> Result<Vec<StoreClaim>, ObjectError> {
        let mut claims = Vec::new();
        let note = |it: ObjectInfo| claims.extend(StoreClaim::parse(&it.key));
        self.for_each(&claims_directory(cluster_id), note).await?;
        Ok(claims)
    }
}

/// Reads an object store without any metering, for tools.
#[derive(Clone, Copy)]
pub struct StoreReader<'a> {
    /// The clock and the executor.
    pub world: &'a World,
    /// The store.
    pub store: &'a ObjectStore,
}

impl ObjectReader for StoreReader<'_> {
    fn world(&self) -> &World {
        self.world
    }

    async fn get(&self, key: &str, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.store.get_range(self.world, key, range).await
    }

    async fn list(
        &self,
        directory: &str,
        after: Option<&str>,
    ) -> Result<Vec<ObjectInfo>, ObjectError> {
        self.store.list(self.world, directory, after).await
    }
}
