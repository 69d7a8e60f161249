//! Records in the store what a restore has done (`docs/internals/format.md`, section 9.6).
//!
//! A repeated restore could otherwise not tell what is still to do from what the operator has
//! deleted since, and would bring back deleted records, offsets and settings. A marker is written
//! after its step, so that an interrupted restore never skips a step. [`super::in_doubt`] covers
//! the time between the two.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use metadata::DecodeError;
use metadata::remote::backup::BACKUP_BYTES_MAX;
use metadata::remote::checkpoint::{CheckpointKey, newest_of_cluster};
use protocol::TopicId;
use protocol::crc::crc32c;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::groups::Ends;
use super::topics::FoundTopic;
use super::{ItemKind, Restore, RestoreError, partitions_of};
use crate::tiering::{ObjectReader, ReadError, StoreReader};

/// How many markers are read at a time.
const CONCURRENT_READS: usize = 32;

/// Records that a restore has created a topic in a cluster.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct TopicMarker {
    /// A number that changes if the topic is deleted and restored again. It is derived from the
    /// topic id and the previous marker, so that two concurrent restores write the same one.
    pub(super) nonce: u64,
    /// For each partition, the first offset that the cluster may have written itself.
    pub(super) ends: Vec<i64>,
}

fn checksum_line(json: &[u8]) -> String {
    format!("\n{:08x}\n", crc32c(json))
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = serde_json::to_vec(value).expect("a marker has only lists, text and numbers");
    bytes.extend(checksum_line(&bytes).into_bytes());
    bytes
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (json, line) = bytes.split_last_chunk::<10>().ok_or(DecodeError::Truncated("checksum"))?;
    if line != checksum_line(json).as_bytes() {
        return Err(DecodeError::Invalid("checksum"));
    }
    serde_json::from_slice(json).map_err(|_malformed| DecodeError::Invalid("marker"))
}

/// The key of one of the markers or directories of the cluster `cluster_id`.
pub(super) fn key(cluster_id: &str, name: &str) -> String {
    format!("restored/{cluster_id}/{name}")
}

fn topic_key(cluster_id: &str, topic: TopicId) -> String {
    key(cluster_id, &format!("topics/{topic}"))
}

impl Restore<'_> {
    /// Writes a marker, unless this is a dry run.
    pub(super) async fn write_marker(
        &self,
        key: &str,
        value: &impl Serialize,
    ) -> Result<(), ReadError> {
        if self.options.dry_run {
            return Ok(());
        }
        let StoreReader { world, store } = self.store;
        let put = async || store.put(world, key, vec![encode(value).into()]).await;
        Ok(self.store.retry(put).await?)
    }

    /// Writes a marker under a random name into `directory`, and returns its key.
    pub(super) async fn add_marker(
        &self,
        directory: &str,
        value: &impl Serialize,
    ) -> Result<String, ReadError> {
        let key = format!("{directory}/{:016x}", self.store.world.random());
        self.write_marker(&key, value).await?;
        Ok(key)
    }

    /// Reads the markers in `directory` for whose relative key `select` returns a value.
    pub(super) async fn read_markers<K, T: DeserializeOwned>(
        &self,
        directory: &str,
        select: impl Fn(&str) -> Option<K>,
    ) -> Result<Vec<(K, T)>, ReadError> {
        let (prefix, mut keys) = (format!("{directory}/"), Vec::new());
        let note = |it: runtime::ObjectInfo| {
            // A `file://` store lists the leftover file of an interrupted write as an empty object.
            let name = it.key.strip_prefix(&prefix).filter(|_| it.bytes > 0);
            keys.extend(name.and_then(&select).map(|selected| (selected, it.key)));
        };
        self.store.for_each(directory, note).await?;
        let read = async |(selected, key): (K, String)| {
            Ok((selected, self.store.read(&key, BACKUP_BYTES_MAX, decode).await?))
        };
        stream::iter(keys).map(read).buffered(CONCURRENT_READS).try_collect().await
    }

    /// Reads the markers in `directory` that are named after the id of one of `topics`.
    pub(super) async fn read_by_topic<T: DeserializeOwned>(
        &self,
        directory: &str,
        topics: &[FoundTopic],
    ) -> Result<BTreeMap<TopicId, T>, ReadError> {
        let ids = BTreeSet::from_iter(topics.iter().map(|it| it.backup.id));
        let select = |name: &str| name.parse().ok().filter(|id| ids.contains(id));
        Ok(self.read_markers(directory, select).await?.into_iter().collect())
    }

    /// Reads the markers that the cluster `cluster_id` has for any of `topics`.
    pub(super) async fn topic_markers(
        &self,
        cluster_id: &str,
        topics: &[FoundTopic],
    ) -> Result<BTreeMap<TopicId, TopicMarker>, ReadError> {
        self.read_by_topic(&key(cluster_id, "topics"), topics).await
    }

    /// Removes from `topics` those that this cluster has or may have deleted since an earlier
    /// restore, unless the operator has named them. Gives the others the names that they have in
    /// this cluster.
    pub(super) async fn drop_deleted(
        &mut self,
        topics: &mut Vec<FoundTopic>,
        checkpoints: &[CheckpointKey],
    ) -> Result<(), RestoreError> {
        self.markers = self.topic_markers(&self.own_id, topics).await?;
        // A restore that was interrupted right after it created a topic has written no marker. The
        // checkpoints of this cluster's leaders then show that it had the topic.
        let led = newest_of_cluster(&self.own_id, checkpoints);
        let was_restored = |id: &TopicId| {
            self.markers.contains_key(id)
                || led.contains_key(id) && self.report.cluster_id != self.own_id
        };
        let attempted = self.attempted(ItemKind::Topics).await?;
        let absent = topics.iter().map(|it| it.backup.id).filter(|id| {
            !self.existing.contains_key(id)
                && (was_restored(id) || attempted.contains(&id.to_string()))
        });
        let (absent, mut kept) = (Vec::from_iter(absent), BTreeSet::new());
        if !absent.is_empty() {
            kept.extend(self.admin.deleted_topics().await?.into_iter().map(|it| it.id));
        }
        let (deleted, in_doubt): (BTreeSet<_>, BTreeSet<_>) =
            absent.into_iter().partition(|id| was_restored(id) || kept.contains(&id.to_string()));
        if self.options.topics.is_empty() {
            let names = topics.iter().filter(|it| in_doubt.contains(&it.backup.id));
            let names = names.map(|it| format!("topic {}", it.backup.name));
            let skipped = self.skipped(ItemKind::Topics, names)?;
            topics.retain(|it| skipped.is_empty() || !in_doubt.contains(&it.backup.id));
            self.report.left_out.extend(skipped);
        }
        topics.retain_mut(|FoundTopic { backup, .. }| {
            if let Some(name) = self.existing.get(&backup.id) {
                backup.name.clone_from(name);
            }
            let name = &backup.name;
            let advice = match deleted.contains(&backup.id) {
                true if kept.contains(&backup.id.to_string()) => {
                    format!("'corelog topic restore {name}' undoes its deletion")
                }
                true if self.options.topics.is_empty() => {
                    format!("to restore what the store still has of it, pass --topic {name}")
                }
                true | false => return true,
            };
            self.report.left_out.push(format!(
                "topic {name} was restored before, and this cluster no longer has it; {advice}"
            ));
            false
        });
        Ok(())
    }

    /// Fails if another restore has written the topic's marker since this one read it. The operator
    /// may have deleted the topic or its groups' offsets after that restore.
    pub(super) async fn check_marker(
        &self,
        topic: TopicId,
        name: &str,
    ) -> Result<(), RestoreError> {
        if self.options.dry_run {
            return Ok(());
        }
        // As in `read_markers`, an empty object is not a marker.
        let nonce = |bytes: &[u8]| match bytes {
            [] => Ok(None),
            _ => decode(bytes).map(|it: TopicMarker| Some(it.nonce)),
        };
        let key = topic_key(&self.own_id, topic);
        let stored = match self.store.read(&key, BACKUP_BYTES_MAX, nonce).await {
            Err(ReadError::Missing(_)) => None,
            read => read?,
        };
        match stored == self.markers.get(&topic).map(|it| it.nonce) {
            true => Ok(()),
            false => Err(RestoreError::TopicChanged(name.to_owned())),
        }
    }

    /// Records in the store that a topic is restored. Lowers `ends` to those of an earlier restore
    /// of the topic.
    pub(super) async fn mark_created(
        &mut self,
        (topic, name): (TopicId, &str),
        mut ends: Vec<i64>,
    ) -> Result<(), RestoreError> {
        self.check_marker(topic, name).await?;
        let earlier = self.markers.get(&topic).inspect(|earlier| earlier.lower(&mut ends));
        let id = u128::from_be_bytes(topic.get());
        let nonce = earlier.map_or((id ^ id >> 64) as u64, |it| it.nonce.wrapping_add(1));
        let marker = TopicMarker { nonce, ends };
        self.write_marker(&topic_key(&self.own_id, topic), &marker).await?;
        self.markers.insert(topic, marker);
        Ok(())
    }

    /// Writes the markers of the topics in `ends` that an interrupted restore has left without one.
    pub(super) async fn mark_existing(&mut self, ends: &Ends) -> Result<(), RestoreError> {
        for (id, name) in self.existing.clone() {
            let ends = Vec::from_iter(partitions_of(id).map_while(|it| ends.get(&it).copied()));
            if !ends.is_empty() && !self.markers.contains_key(&id) {
                // `ends` is lower than a restore point if the lost cluster is not the last one that
                // has uploaded records.
                let points = self.points.get(&id).map(|it| it.0.iter().map(|it| it.end).collect());
                self.mark_created((id, &name), points.unwrap_or(ends)).await?;
            }
        }
        Ok(())
    }
}

impl TopicMarker {
    /// Limits each partition's offset in `ends` to [`Self::ends`], so that a restored group offset
    /// skips no record that was written after the earlier restore.
    pub(super) fn lower(&self, ends: &mut [i64]) {
        for (index, end) in ends.iter_mut().enumerate() {
            *end = self.ends.get(index).map_or(0, |own| (*own).max(0).min(*end));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_with_any_changed_or_missing_byte_is_rejected() {
        let bytes = encode(&["name"]);
        assert_eq!(decode(&bytes), Ok(["name".to_owned()]));
        for position in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[position] ^= 1;
            assert!(decode::<Vec<String>>(&changed).is_err());
            assert!(decode::<Vec<String>>(&bytes[..position]).is_err());
        }
    }
}
