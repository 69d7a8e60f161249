//! Keeps copies of the checkpoints that describe topics which changed after the last backup.
//!
//! The new cluster replaces the lost cluster's checkpoints with its own. Without the copies, a
//! second restore would take the older settings from the backup, and would miss the newest topics.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use metadata::remote::checkpoint::{Checkpoint, CheckpointKey};
use metadata::remote::objects::INDEX_BYTES_MAX;

use super::Restore;
use super::topics::FoundTopic;
use crate::tiering::{ObjectReader, ReadError, StoreReader};

/// How many checkpoints are copied at a time.
const CONCURRENT_COPIES: usize = 32;

impl Restore<'_> {
    fn copies_directory(&self) -> String {
        format!("checkpoint-copies/{}", self.report.cluster_id)
    }

    fn key_of_copy(&self, key: &CheckpointKey) -> String {
        format!("{}/{key}", self.copies_directory())
    }

    /// Lists the lost cluster's checkpoints that an earlier restore has copied.
    pub(super) async fn copied_checkpoints(&self) -> Result<BTreeSet<CheckpointKey>, ReadError> {
        let directory = self.copies_directory();
        let (prefix, mut keys) = (format!("{directory}/"), BTreeSet::new());
        let note = |it: runtime::ObjectInfo| {
            let original = it.key.strip_prefix(&prefix).filter(|_| it.bytes > 0);
            keys.extend(original.and_then(CheckpointKey::parse));
        };
        self.store.for_each(&directory, note).await?;
        Ok(keys)
    }

    /// Reads the copy of the checkpoint `key`.
    pub(super) async fn read_copy(&self, key: &CheckpointKey) -> Result<Checkpoint, ReadError> {
        let decode = |bytes: &[u8]| Checkpoint::decode(key, bytes);
        self.store.read(&self.key_of_copy(key), INDEX_BYTES_MAX, decode).await
    }

    /// Copies the checkpoints that supplied the settings of `topics`. This must happen before the
    /// topics are created, because their new leaders delete the originals.
    pub(super) async fn copy_checkpoints(&self, topics: &[FoundTopic]) -> Result<(), ReadError> {
        // A cluster that restores its own topics goes on writing backups, which then include them.
        if self.report.cluster_id == self.own_id {
            return Ok(());
        }
        let StoreReader { world, store } = self.store;
        let copy = async |key: CheckpointKey| {
            let (bytes, copy) =
                (self.store.checkpoint(&key).await?.encode(), self.key_of_copy(&key));
            let put = async || store.put(world, &copy, vec![bytes.clone().into()]).await;
            Ok(self.store.retry(put).await?)
        };
        let keys = topics.iter().filter_map(|it| it.checkpoint_to_copy);
        stream::iter(keys).map(copy).buffered(CONCURRENT_COPIES).try_collect().await
    }
}
