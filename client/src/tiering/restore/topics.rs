//! Finds the topics of a lost cluster, and which of their offsets the store holds.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures_util::{StreamExt, TryStreamExt, stream};
use metadata::config::{REMOTE_STORAGE_ENABLE, is_set};
use metadata::recovery::generation;
use metadata::remote::backup::{PartitionBackup, TopicBackup, missing_offsets};
use metadata::remote::checkpoint::{Checkpoint, CheckpointKey};
use metadata::remote::objects::{Namespace, ObjectKey};
use metadata::remote::{RemoteLog, RestoredPartition, RestoredTopic};
use protocol::{LeaderEpoch, TopicId, TopicPartition};

use super::source::Source;
use super::{Restore, RestoreError, RestoreEvent, RestoredOffsets, partitions_of};
use crate::tiering::{ObjectReader, ReadError, complete_segments, reconcile};

/// How many partitions are examined at a time.
const CONCURRENT_PARTITIONS: usize = 32;
/// More partitions than a cluster can have. The counts in the store are not trusted.
const PARTITIONS_MAX: usize = 1 << 20;

/// A topic of the lost cluster.
pub(super) struct FoundTopic {
    pub(super) backup: TopicBackup,
    /// The version of the metadata that describes it.
    version: i64,
}

/// A topic to create, and what its leaders will find in the store.
pub(super) struct PlannedTopic {
    pub(super) restored: RestoredTopic,
    pub(super) offsets: Vec<RestoredOffsets>,
    pub(super) left_out: Vec<String>,
}

/// What the store holds of one partition.
struct Examined {
    restored: RestoredPartition,
    offsets: Range<i64>,
    /// The offsets that were in the store and no longer are.
    lost: Vec<Range<i64>>,
}

impl FoundTopic {
    fn grow_to(&mut self, partitions: usize) {
        let new =
            PartitionBackup { leader_epoch: LeaderEpoch::ZERO, generation: 0, start: 0, next: 0 };
        let count = partitions.min(PARTITIONS_MAX).max(self.backup.partitions.len());
        self.backup.partitions.resize(count, new);
    }

    /// Applies a checkpoint that is newer than the backup.
    fn update(known: Option<Self>, checkpoint: Checkpoint) -> Self {
        let Checkpoint { metadata_version: version, partition, topic, .. } = checkpoint;
        let backup = TopicBackup {
            id: partition.topic,
            name: topic.name,
            replication_factor: topic.replication_factor,
            configs: topic.configs,
            partitions: known.map(|it| it.backup.partitions).unwrap_or_default(),
        };
        let mut found = Self { backup, version };
        found.grow_to(topic.partitions as usize);
        found
    }
}

impl Restore<'_> {
    /// Returns the selected topics: those in the backup, and those that were created after it.
    pub(super) async fn find_topics(
        &mut self,
        source: &Source,
    ) -> Result<Vec<FoundTopic>, RestoreError> {
        let version = source.newest.metadata_version;
        let known = source
            .newest
            .topics
            .iter()
            .map(|it| (it.id, FoundTopic { backup: it.clone(), version }));
        let mut topics: BTreeMap<TopicId, FoundTopic> = known.collect();
        let (mut newest, mut stored) = (BTreeMap::<TopicId, CheckpointKey>::new(), BTreeSet::new());
        for namespace in Namespace::ALL {
            for (partition, key) in self.store.current_checkpoints(namespace).await? {
                let known = newest.entry(partition.topic).or_insert(key);
                *known = std::cmp::max_by_key(*known, key, |it| it.metadata_version);
                stored.insert(partition);
            }
        }
        let mut unknown = BTreeMap::new();
        for (id, key) in &newest {
            if key.metadata_version <= version && topics.contains_key(id) {
                continue;
            }
            let checkpoint = match self.store.checkpoint(key).await {
                Ok(checkpoint) if checkpoint.cluster_id == self.report.cluster_id => checkpoint,
                Err(error @ ReadError::Request(_)) => return Err(error.into()),
                Err(error @ ReadError::Corrupt(..)) if !topics.contains_key(id) => {
                    unknown.insert(*id, format!("the topic with id {id}: {error}"));
                    continue;
                }
                Ok(_) | Err(_) => continue,
            };
            // The backup lacks an older topic because it was deleted, or was lost in a recovery.
            let may_be_lost = generation(key.metadata_version) < generation(version);
            let name = checkpoint.topic.name.clone();
            if key.metadata_version > version || may_be_lost && self.options.topics.contains(&name)
            {
                let updated = FoundTopic::update(topics.remove(id), checkpoint);
                topics.insert(*id, updated);
            } else if may_be_lost {
                let hint = format!("to restore it, repeat the command with --topic {name}");
                unknown.insert(
                    *id,
                    format!(
                        "topic {name}, which the cluster had only before a quorum recovery; {hint}"
                    ),
                );
            }
        }
        if source.newest.settings.is_none() {
            // An older release wrote no checkpoints.
            let note = |it: runtime::ObjectInfo| {
                stored.extend(ObjectKey::parse(&it.key).map(|it| it.partition));
            };
            self.store.for_each(Namespace::Tiered.segments(), note).await?;
        }
        let foreign = source.others.values().flatten().flat_map(|it| &it.topics).map(|it| it.id);
        let explained: BTreeSet<TopicId> = foreign.chain(newest.into_keys()).collect();
        for TopicPartition { topic: id, index } in stored {
            match topics.get_mut(&id) {
                Some(topic) => topic.grow_to(index.get().unsigned_abs() as usize + 1),
                None if explained.contains(&id) => {}
                None => drop(unknown.insert(
                    id,
                    format!("the objects of topic id {id}, which no backup describes"),
                )),
            }
        }
        if self.options.topics.is_empty() {
            self.report.left_out.extend(unknown.into_values());
        }
        self.select(topics.into_values().collect())
    }

    fn select(&self, mut topics: Vec<FoundTopic>) -> Result<Vec<FoundTopic>, RestoreError> {
        // A topic may have been deleted and created again after the backup.
        topics.sort_by(|a, b| (&a.backup.name, b.version).cmp(&(&b.backup.name, a.version)));
        topics.dedup_by(|later, first| later.backup.name == first.backup.name);
        let names = &self.options.topics;
        if let Some(name) =
            names.iter().find(|name| topics.iter().all(|it| it.backup.name != **name))
        {
            let id = &self.report.cluster_id;
            return Err(RestoreError::Options(format!("cluster {id} had no topic {name:?}")));
        }
        topics.retain(|it| names.is_empty() || names.contains(&it.backup.name));
        Ok(topics)
    }

    pub(super) async fn plan_topics(
        &self,
        source: &Source,
        topics: Vec<FoundTopic>,
    ) -> Result<Vec<PlannedTopic>, RestoreError> {
        let mut written = BTreeMap::new();
        for &(partition, offset) in source.backups.iter().flat_map(|it| &it.high_watermarks) {
            let known = written.entry(partition).or_insert(offset);
            *known = offset.max(*known);
        }
        let all = topics.iter().flat_map(|FoundTopic { backup, .. }| {
            partitions_of(backup.id)
                .zip(&backup.partitions)
                .map(move |(id, known)| (backup, id, known))
        });
        let (done, total) =
            (Cell::new(0), topics.iter().map(|it| it.backup.partitions.len()).sum());
        let examine = async |(topic, id, known)| {
            let examined = self.examine(topic, id, known).await;
            done.set(done.get() + 1);
            (self.on_event)(RestoreEvent::Examined(done.get(), total));
            examined
        };
        let examined =
            stream::iter(all.collect::<Vec<_>>()).map(examine).buffered(CONCURRENT_PARTITIONS);
        let mut examined = examined.try_collect::<Vec<Examined>>().await?.into_iter();
        let plan = |FoundTopic { backup, .. }: FoundTopic| {
            let TopicBackup { id, name, replication_factor, configs, partitions } = backup;
            let (mut restored, mut all, mut left_out) = (Vec::new(), Vec::new(), Vec::new());
            for (partition, it) in partitions_of(id).zip(examined.by_ref().take(partitions.len())) {
                let Examined { offsets, mut lost, .. } = it;
                let place = format!("partition {} of topic {name}", partition.index);
                let holes = lost
                    .iter()
                    .map(|it| format!("offsets {}-{} lack their objects", it.start, it.end - 1));
                left_out.extend(holes.map(|it| format!("{place}: {it}")));
                let end = written.get(&partition).copied().unwrap_or(0);
                match lost.last_mut() {
                    Some(last) if last.end >= offsets.end => last.end = last.end.max(end),
                    _ => lost.extend((end > offsets.end).then_some(offsets.end..end)),
                }
                if is_compacted(&configs) && offsets.end == 0 && end > 0 {
                    left_out.push(format!("{place}: it has no snapshot"));
                }
                all.push(RestoredOffsets {
                    topic: name.clone(),
                    partition,
                    offsets,
                    missing: lost,
                });
                restored.push(it.restored);
            }
            let replication_factor = self.options.replication_factor.unwrap_or(replication_factor);
            let restored =
                RestoredTopic { id, name, replication_factor, configs, partitions: restored };
            PlannedTopic { restored, offsets: all, left_out }
        };
        Ok(topics.into_iter().map(plan).collect())
    }

    async fn examine(
        &self,
        topic: &TopicBackup,
        id: TopicPartition,
        known: &PartitionBackup,
    ) -> Result<Examined, ReadError> {
        let restored =
            RestoredPartition { leader_epoch: known.leader_epoch, ..RestoredPartition::default() };
        let mut it = Examined { restored, offsets: 0..0, lost: Vec::new() };
        if is_set(&topic.configs, REMOTE_STORAGE_ENABLE) {
            let found =
                reconcile(&self.store, id, &RemoteLog::empty(known.generation, known.start))
                    .await?;
            let (start, segments) = (found.start, &found.segments);
            let first = segments.first().map_or(start, |it| it.name.base.max(start));
            it.offsets = first..segments.last().map_or(start, |it| it.name.end);
            let committed = if found.generation == known.generation { known.next } else { 0 };
            it.lost = missing_offsets(
                segments,
                start..it.offsets.end.max(committed).max(found.committed_end),
            );
            it.restored.leader_epoch = known.leader_epoch.max(found.leader_epoch);
            (it.restored.generation, it.restored.start) = (found.generation, start);
        } else if is_compacted(&topic.configs)
            && let Some((key, Checkpoint { log, .. })) =
                self.store.current_checkpoint(Namespace::Snapshots, id).await?
        {
            it.restored.leader_epoch = known.leader_epoch.max(key.leader_epoch);
            let usable = complete_segments(&self.store, id, &log).await?;
            it.offsets = log.start()..usable.last().map_or(log.start(), |it| it.name.end);
            it.lost.extend((it.offsets.end < log.next()).then_some(it.offsets.end..log.next()));
        }
        Ok(it)
    }
}

fn is_compacted(configs: &metadata::image::ConfigMap) -> bool {
    configs.get("cleanup.policy").is_some_and(|it| it.contains("compact"))
        && !is_set(configs, REMOTE_STORAGE_ENABLE)
}
