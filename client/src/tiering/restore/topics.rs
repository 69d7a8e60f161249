//! Finds the topics of a lost cluster, and which of their offsets the store holds.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures_util::{StreamExt, TryStreamExt, stream};
use metadata::config::{REMOTE_STORAGE_ENABLE, is_set};
use metadata::recovery::{LEADER_EPOCH_STEP, generation};
use metadata::remote::backup::{PartitionBackup, TopicBackup, missing_offsets};
use metadata::remote::checkpoint::{Checkpoint, CheckpointKey, newest_of_cluster};
use metadata::remote::objects::{Namespace, ObjectKey};
use metadata::remote::{RemoteLog, RestoredPartition, RestoredTopic};
use protocol::mutation::{self, Bug};
use protocol::{LeaderEpoch, TopicId, TopicPartition};

use super::markers::TopicMarker;
use super::points::{RestorePoint, RestorePoints, StoredLog};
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
    /// The leader epoch of the checkpoint that describes it, or 0 if the backup does.
    checkpoint_epoch: LeaderEpoch,
    /// Whether it has checkpoints of remote logs.
    was_tiered: bool,
    /// Whether the topic was restored into another cluster before, which may have added records.
    has_successor: bool,
    /// The topic's marker from each cluster that it was restored into before.
    markers: Vec<TopicMarker>,
    /// The topic's restore points in each of those clusters.
    points: Vec<RestorePoints>,
    /// The lost cluster's own restore points, if it got the topic from a restore.
    origin: Option<RestorePoints>,
    /// The checkpoint that the topic's settings were read from. `None` if they are from the backup,
    /// or from a copy of the checkpoint.
    pub(super) checkpoint_to_copy: Option<CheckpointKey>,
}

/// A topic to create, and what its leaders will find in the store.
pub(super) struct PlannedTopic {
    pub(super) restored: RestoredTopic,
    pub(super) offsets: Vec<RestoredOffsets>,
    /// Upper bounds of the [`super::groups::Ends`], which [`Restore::confirm_ends`] may lower.
    pub(super) old_ends: Vec<i64>,
    pub(super) points: RestorePoints,
    pub(super) left_out: Vec<String>,
}

/// What the store holds of one partition.
struct Examined {
    restored: RestoredPartition,
    offsets: Range<i64>,
    stored: StoredLog,
    /// The offsets that were in the store and no longer are.
    lost: Vec<Range<i64>>,
    /// The offset from which the store has records of an earlier cluster that the lost one never
    /// had, because their objects were missing when it was restored.
    diverges_at: Option<i64>,
}

impl FoundTopic {
    fn new(backup: TopicBackup, version: i64) -> Self {
        Self {
            backup,
            version,
            checkpoint_epoch: LeaderEpoch::ZERO,
            was_tiered: false,
            has_successor: false,
            markers: Vec::new(),
            points: Vec::new(),
            origin: None,
            checkpoint_to_copy: None,
        }
    }

    /// The topic with empty partitions, for a check that needs no objects.
    pub(super) fn without_offsets(&self, replication_factor: Option<i16>) -> RestoredTopic {
        let backup = &self.backup;
        RestoredTopic {
            id: backup.id,
            name: backup.name.clone(),
            replication_factor: replication_factor.unwrap_or(backup.replication_factor),
            configs: backup.configs.clone(),
            partitions: vec![RestoredPartition::default(); backup.partitions.len()],
        }
    }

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
        let mut found = Self::new(backup, version);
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
        let known =
            source.newest.topics.iter().map(|it| (it.id, FoundTopic::new(it.clone(), version)));
        let mut topics: BTreeMap<TopicId, FoundTopic> = known.collect();
        let mut keys = Vec::new();
        for namespace in Namespace::ALL {
            keys.extend(self.store.current_checkpoints(namespace).await?.into_values());
        }
        let mut stored: BTreeSet<_> = keys.iter().map(|it| it.partition).collect();
        let mut unknown = BTreeMap::new();
        let copied = self.copied_checkpoints().await?;
        for (id, key) in &newest_of_cluster(&self.report.cluster_id, keys.iter().chain(&copied)) {
            if key.metadata_version <= version && topics.contains_key(id) {
                continue;
            }
            let copy = if copied.contains(key) { Some(self.read_copy(key).await) } else { None };
            let (read, is_copy) = match copy {
                Some(read) if read.is_ok() || !keys.contains(key) => (read, true),
                _ => (self.store.checkpoint(key).await, false),
            };
            let checkpoint = match read {
                Ok(checkpoint) if checkpoint.cluster_id == self.report.cluster_id => checkpoint,
                Err(error @ ReadError::Request(_)) => return Err(error.into()),
                // With the older settings of the backup, the topic could delete its records.
                Err(error @ ReadError::Corrupt(..)) => {
                    match topics.remove(id).map(|it| it.backup.name) {
                        Some(name) if self.options.topics.contains(&name) => {
                            return Err(error.into());
                        }
                        Some(name) => unknown.insert(*id, format!("topic {name}: {error}")),
                        None => unknown.insert(*id, format!("the topic with id {id}: {error}")),
                    };
                    continue;
                }
                Ok(_) | Err(_) => continue,
            };
            // The backup lacks an older topic because it was deleted, or was lost in a recovery.
            let may_be_lost = generation(key.metadata_version) < generation(version);
            let name = checkpoint.topic.name.clone();
            if key.metadata_version > version || may_be_lost && self.options.topics.contains(&name)
            {
                if !topics.contains_key(id) && self.options.topics.is_empty() {
                    self.report.notes.push(format!(
                        "topic {name} is newer than the backup, so check that it has the right ACLs"
                    ));
                }
                let mut updated = FoundTopic::update(topics.remove(id), checkpoint);
                updated.checkpoint_epoch = key.leader_epoch;
                updated.checkpoint_to_copy = (!is_copy).then_some(*key);
                if may_be_lost && self.report.cluster_id == self.own_id {
                    // The cluster's present topic of that name is not what the operator asks for.
                    topics.retain(|_, it| it.backup.name != name || it.version < version);
                }
                topics.insert(*id, updated);
            } else if may_be_lost && !self.existing.contains_key(id) {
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
        let explained: BTreeSet<TopicId> =
            foreign.chain(keys.iter().map(|it| it.partition.topic)).collect();
        for key in keys.iter().filter(|it| it.namespace == Namespace::Tiered) {
            topics.entry(key.partition.topic).and_modify(|it| it.was_tiered = true);
        }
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
        let mut topics = self.select(topics.into_values().collect())?;
        self.drop_deleted(&mut topics, &keys).await?;
        self.points =
            self.used_points(&self.own_id, &self.markers, (source, &keys), &topics).await?;
        self.apply_successors(&mut topics, source, &keys).await?;
        if self.report.cluster_id != self.own_id {
            let mut points = self.read_points(&self.report.cluster_id, &topics).await?;
            topics.iter_mut().for_each(|it| it.origin = points.remove(&it.backup.id));
        }
        Ok(topics)
    }

    /// If a topic was restored before, takes its settings from the cluster that last had it. The
    /// records added there are restored too, and the original retention could delete them.
    async fn apply_successors(
        &mut self,
        topics: &mut [FoundTopic],
        source: &Source,
        keys: &[CheckpointKey],
    ) -> Result<(), RestoreError> {
        let successors = &source.successors;
        for id in successors {
            let (mut markers, mut points) = match *id == self.own_id {
                true => (self.markers.clone(), self.points.clone()),
                false => {
                    let markers = self.topic_markers(id, topics).await?;
                    let points = self.used_points(id, &markers, (source, keys), topics).await?;
                    (markers, points)
                }
            };
            for topic in &mut *topics {
                topic.markers.extend(markers.remove(&topic.backup.id));
                topic.points.extend(points.remove(&topic.backup.id));
            }
        }
        let newest = Vec::from_iter(successors.iter().map(|id| newest_of_cluster(id, keys)));
        for topic in topics {
            let exists = self.existing.contains_key(&topic.backup.id);
            let keys = successors.iter().zip(&newest).filter(|it| !exists || *it.0 != self.own_id);
            let keys = keys.filter_map(|it| it.1.get(&topic.backup.id));
            let Some(key) = keys.max_by_key(|it| it.leader_epoch) else { continue };
            let Checkpoint { cluster_id, topic: described, .. } =
                match self.store.checkpoint(key).await {
                    // It was deleted after the listing, so its cluster is still running.
                    // `until_stopped` checks for that.
                    Err(ReadError::Missing(_)) => continue,
                    read => read?,
                };
            self.report.notes.push(format!(
                "topic {} gets the settings and records of cluster {cluster_id}, into which it was \
                 restored before",
                topic.backup.name
            ));
            (topic.backup.configs, topic.has_successor) = (described.configs, true);
            topic.grow_to(described.partitions as usize);
        }
        Ok(())
    }

    fn select(&self, mut topics: Vec<FoundTopic>) -> Result<Vec<FoundTopic>, RestoreError> {
        // A topic may have been deleted and created again after the backup.
        topics.sort_by(|a, b| (&a.backup.name, b.version).cmp(&(&b.backup.name, a.version)));
        topics.dedup_by(|later, first| later.backup.name == first.backup.name);
        // The services create their topics as soon as another topic needs them.
        topics.sort_by_key(|it| !it.backup.name.starts_with('_'));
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
        &mut self,
        source: &Source,
        topics: Vec<FoundTopic>,
    ) -> Result<Vec<PlannedTopic>, RestoreError> {
        let mut written = BTreeMap::new();
        for &(partition, offset) in source.backups.iter().flat_map(|it| &it.high_watermarks) {
            let known = written.entry(partition).or_insert(offset);
            *known = offset.max(*known);
        }
        // The new epochs must be above those of every cluster that had the topic, even one that has
        // uploaded nothing. A later restore of that cluster identifies its records by their epochs.
        let mut other_epochs = BTreeMap::new();
        for topic in source.others.values().flatten().flat_map(|it| &it.topics) {
            let known = other_epochs.entry(topic.id).or_insert(LeaderEpoch::ZERO);
            *known = topic.partitions.iter().map(|it| it.leader_epoch).fold(*known, Ord::max);
        }
        let was_restored = self.announced(&topics).await?.contains(&self.report.cluster_id);
        let all = topics.iter().flat_map(|topic| {
            partitions_of(topic.backup.id)
                .zip(&topic.backup.partitions)
                .map(move |(id, known)| (topic, id, known))
        });
        let (done, total) =
            (Cell::new(0), topics.iter().map(|it| it.backup.partitions.len()).sum());
        let examine = async |(topic, id, known)| {
            let examined = self.examine(topic, id, known).await;
            done.set(done.get() + 1);
            (self.on_event)(RestoreEvent::Examined(done.get(), total));
            match examined {
                Err(error @ ReadError::Request(_)) => Err(error),
                examined => Ok(examined),
            }
        };
        let examined =
            stream::iter(all.collect::<Vec<_>>()).map(examine).buffered(CONCURRENT_PARTITIONS);
        let mut examined = examined.try_collect::<Vec<_>>().await?.into_iter();
        let mut plan = |topic: FoundTopic| {
            let FoundTopic {
                backup, checkpoint_epoch, has_successor, markers, points, origin, ..
            } = topic;
            let TopicBackup { id, name, replication_factor, configs, partitions } = backup;
            let (mut restored, mut all, mut left_out) = (Vec::new(), Vec::new(), Vec::new());
            let own: Vec<_> = examined.by_ref().take(partitions.len()).collect();
            let own = own.into_iter().collect::<Result<Vec<_>, _>>();
            let mut own = own.map_err(|error| format!("topic {name}: {error}"))?;
            let exists = self.existing.contains_key(&id);
            for ((partition, known), it) in partitions_of(id).zip(&partitions).zip(&mut own) {
                // A partition that is newer than the backup has epoch 0 here.
                let is_new = known.leader_epoch == LeaderEpoch::ZERO;
                let known = if is_new { checkpoint_epoch } else { known.leader_epoch };
                // A restore raises the leader epoch by more than this step, so the records of any
                // later cluster are above the bound.
                let bound = known.get().saturating_add(LEADER_EPOCH_STEP);
                self.lost_epochs.insert(partition, bound);
                let mut stored = &it.stored;
                if (exists || has_successor) && self.report.cluster_id != self.own_id {
                    let first = RestorePoints::first_stored(&points, partition);
                    let ends = first.iter().flat_map(|it| &it.epoch_ends).copied();
                    self.epoch_ends.insert(partition, ends.filter(|it| it.0 <= bound).collect());
                    stored = first.unwrap_or(stored);
                }
                let origin = origin.as_ref().and_then(|it| it.get(partition));
                // Only a cluster that was itself restored can have missed another cluster's
                // objects. In any other, a segment beyond the backup's end is its own uncommitted
                // upload.
                let examined = it.diverges_at.filter(|_| was_restored);
                let by_point = origin.and_then(|origin| stored.diverges_from(origin));
                let first = examined.into_iter().chain(by_point).min();
                let first = first.filter(|_| !mutation::on(Bug::RestoredDivergenceIgnored));
                it.diverges_at = first.map(|first| first.max(it.restored.start));
            }
            self.compacted.extend(is_compacted(&configs).then_some(id));
            let other_epoch =
                other_epochs.get(&id).map_or(checkpoint_epoch, |it| checkpoint_epoch.max(*it));
            let is_stored = is_compacted(&configs) || is_set(&configs, REMOTE_STORAGE_ENABLE);
            if !exists && self.report.cluster_id == self.own_id {
                self.report.notes.push(format!(
                    "this cluster deleted the groups' offsets in topic {name} when it lost the \
                     topic; set them with 'corelog group reset' before you start its consumers"
                ));
            }
            if is_compacted(&configs) || is_stored && (exists || has_successor) {
                self.ask_leaders.insert(id);
            }
            // The store does not limit the end of an existing topic: after a change of its cleanup
            // policy or tiering, the objects are deleted while the records stay in the log.
            let end = |it: &Examined| if is_stored && exists { i64::MAX } else { it.offsets.end };
            let mut old_ends = Vec::from_iter(
                own.iter().map(|it| end(it).min(it.diverges_at.unwrap_or(i64::MAX))),
            );
            markers.iter().for_each(|it| it.lower(&mut old_ends));
            let mut points = RestorePoints::default();
            for (partition, it) in partitions_of(id).zip(own) {
                let Examined { offsets, mut lost, stored, .. } = it;
                let leader_epoch = it.restored.leader_epoch.max(other_epoch);
                let earlier = self.points.get(&id).and_then(|it| it.get(partition));
                points.0.push(RestorePoint {
                    end: offsets.end,
                    is_confirmed: false,
                    epoch_max: leader_epoch.get(),
                    stored: earlier.map_or(stored, |it| it.stored.clone()),
                });
                let place = format!("partition {} of topic {name}", partition.index);
                let holes = lost
                    .iter()
                    .map(|it| format!("offsets {}-{} lack their objects", it.start, it.end - 1));
                left_out.extend(holes.map(|it| format!("{place}: {it}")));
                let end = written.get(&partition).copied().unwrap_or(0);
                left_out.extend(it.diverges_at.filter(|it| *it < end).map(|first| {
                    format!(
                        "{place}: the lost cluster's offsets {first}-{}; the store may have an \
                         earlier cluster's records there, and groups continue before those",
                        end - 1
                    )
                }));
                match lost.last_mut() {
                    Some(last) if last.end >= offsets.end => last.end = last.end.max(end),
                    _ => lost.extend((end > offsets.end).then_some(offsets.end..end)),
                }
                all.push(RestoredOffsets {
                    topic: name.clone(),
                    partition,
                    offsets,
                    missing: lost,
                    is_end_known: written.contains_key(&partition),
                });
                restored.push(RestoredPartition { leader_epoch, ..it.restored });
            }
            let replication_factor = self.options.replication_factor.unwrap_or(replication_factor);
            let restored =
                RestoredTopic { id, name, replication_factor, configs, partitions: restored };
            Ok(PlannedTopic { restored, offsets: all, old_ends, points, left_out })
        };
        let (mut planned, outcomes) =
            (Vec::new(), topics.into_iter().map(&mut plan).collect::<Vec<_>>());
        for outcome in outcomes {
            match outcome {
                Ok(topic) => planned.push(topic),
                Err(why) => {
                    self.report.failed_topics += 1;
                    self.report.left_out.push(why);
                }
            }
        }
        Ok(planned)
    }

    async fn examine(
        &self,
        FoundTopic { backup: topic, was_tiered, origin, .. }: &FoundTopic,
        id: TopicPartition,
        known: &PartitionBackup,
    ) -> Result<Examined, ReadError> {
        let restored =
            RestoredPartition { leader_epoch: known.leader_epoch, ..RestoredPartition::default() };
        let mut it = Examined {
            restored,
            offsets: 0..0,
            stored: StoredLog::default(),
            lost: Vec::new(),
            diverges_at: None,
        };
        if is_set(&topic.configs, REMOTE_STORAGE_ENABLE) {
            let found =
                reconcile(&self.store, id, &RemoteLog::empty(known.generation, known.start))
                    .await?;
            let (start, segments) = (found.start, &found.segments);
            let first = segments.first().map_or(start, |it| it.name.base.max(start));
            it.offsets = first..segments.last().map_or(start, |it| it.name.end);
            it.stored = StoredLog::new(segments, false);
            let committed = if found.generation == known.generation { known.next } else { 0 };
            let committed = committed.max(found.committed_end);
            // If no upload is known to have been committed, the offsets before the first segment
            // are not lost: retention may have deleted them before the topic was tiered.
            let expected_from = if committed > start { start } else { first };
            it.lost = missing_offsets(segments, expected_from..it.offsets.end.max(committed));
            it.restored.leader_epoch = known.leader_epoch.max(found.leader_epoch);
            (it.restored.generation, it.restored.start) = (found.generation, start);
            let earlier_epochs = ..known.leader_epoch.get() - LEADER_EPOCH_STEP;
            let mut later = segments.iter().filter(|it| it.name.end > known.next);
            let diverges = found.generation == known.generation
                && later.any(|it| earlier_epochs.contains(&it.name.leader_epoch.get()));
            let by_backup = diverges.then_some(known.next.max(known.start));
            let by_point = origin.as_ref().and_then(|it| it.get(id)?.inner_divergence(segments));
            it.diverges_at = by_backup.into_iter().chain(by_point).min();
            return Ok(it);
        }
        // The offsets begin again, so a discarded remote log must never be taken for the topic's.
        let mut discarded = (known.generation > 0).then_some(known.generation);
        if *was_tiered
            && let Some((key, checkpoint)) =
                self.store.current_checkpoint(Namespace::Tiered, id).await?
        {
            let generation = checkpoint.log.generation();
            let is_live = generation >= known.generation
                && is_set(&checkpoint.topic.configs, REMOTE_STORAGE_ENABLE);
            discarded = (!is_live).then_some(generation.max(known.generation));
            it.restored.leader_epoch = known.leader_epoch.max(key.leader_epoch);
        }
        it.restored.generation = discarded.map_or(0, |it| it.saturating_add(1));
        if is_compacted(&topic.configs)
            && let Some((key, Checkpoint { log, .. })) =
                self.store.current_checkpoint(Namespace::Snapshots, id).await?
        {
            it.restored.leader_epoch = it.restored.leader_epoch.max(key.leader_epoch);
            let usable = complete_segments(&self.store, id, &log).await?;
            it.stored = StoredLog::new(usable, true);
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
