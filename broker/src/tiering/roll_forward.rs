//! After a quorum recovery, gives topics back what they need to keep their uploaded records:
//! tiering, longer retention, added partitions and higher leader epochs. The checkpoints show what
//! the metadata has lost.

use std::collections::BTreeMap;
use std::rc::Rc;

use client::tiering::{ObjectReader, ReadError};
use futures_util::{StreamExt, stream};
use inspect::tiering::StoreProblem;
use metadata::config::{REMOTE_STORAGE_ENABLE, TopicConfig, is_set};
use metadata::control::Command;
use metadata::image::ConfigMap;
use metadata::links::{Mirror, STORED_OVERRIDES};
use metadata::recovery::awaits_log_ends;
use metadata::remote::backup::CLUSTERS_DIRECTORY;
use metadata::remote::checkpoint::{Checkpoint, CheckpointKey, newest_of_cluster};
use metadata::remote::objects::Namespace;
use metadata::remote::{RemoteLog, RestoredPartition, RestoredTopic, TieringCommand};
use metadata::{Image, Topic, topic_name};
use protocol::mutation::{self, Bug};
use protocol::{BrokerId, LeaderEpoch, TopicId, TopicPartition};
use runtime::TaskClass;

use super::error::TieringError;
use super::{CHECK_INTERVAL, checkpoint, has_manifests, ownership};
use crate::partitions::tiered;
use crate::shard::{Shard, settings};

/// More partitions than fit into a command. The count in the store is not trusted.
const PARTITIONS_MAX: usize = 150_000;

const CONCURRENT_READS: usize = 16;

fn is_waiting(topic: &Topic) -> bool {
    !topic_name::is_internal(&topic.name) && topic.partitions.iter().any(awaits_log_ends)
}

/// Runs once after each start. A quorum recovery restarts the broker.
pub(super) async fn run(shard: Rc<Shard>) {
    let tiering = &shard.tiering;
    shard.world.spawn(TaskClass::Background, await_newer_brokers(Rc::clone(&shard)));
    while !shard.is_stopping() && shard.view.image().topics().any(|it| is_waiting(it)) {
        let Err(error) = roll_forward(&shard).await else { break };
        tiering.count(|it| it.failures += 1);
        let message = format!(
            "partitions stay offline after a quorum recovery until the object store has been read: {error}"
        );
        if tiering.backup_error.replace(Some(message.clone())).is_none() {
            tracing::error!("{message}");
        }
        shard.world.sleep(CHECK_INTERVAL).await;
    }
    tiering.backup_error.take();
    tiering.is_rolled_forward.set(true);
}

/// While only empty brokers have started, the backups in the store are the only evidence of brokers
/// that joined after the recovered metadata was saved. Those may have the newest records.
async fn await_newer_brokers(shard: Rc<Shard>) {
    let directory = format!("{CLUSTERS_DIRECTORY}/{}", shard.node.cluster_id);
    let broker_of =
        |key: &str| BrokerId::new(key.strip_suffix(".backup")?.rsplit('/').next()?.parse().ok()?);
    let mut reported = Vec::new();
    while !shard.is_stopping() && shard.view.image().balancer().awaits_survivor {
        let mut objects = Vec::new();
        // `run` reports a store that cannot be read.
        if shard.tiering.for_each(&directory, |it| objects.push(it)).await.is_ok() {
            let image = shard.view.image();
            let brokers = objects.iter().filter_map(|it| broker_of(&it.key));
            let missing = brokers
                .filter(|it| image.broker(*it).is_none() && !image.balancer().lost.contains(it));
            let missing = Vec::from_iter(missing.map(BrokerId::get));
            if missing.is_empty() && (!objects.is_empty() || image.store_claim().is_some()) {
                let _retried =
                    shard.decide(Command::Tiering(TieringCommand::RecoverWithoutDisks)).await;
            } else if missing != reported {
                tracing::warn!(brokers = ?missing, "the object store has backups of brokers that the recovered metadata lacks; start them, or repeat the recovery with them in --lost-brokers");
                reported = missing;
            }
        }
        shard.world.sleep(CHECK_INTERVAL).await;
    }
}

async fn roll_forward(shard: &Rc<Shard>) -> Result<(), TieringError> {
    match ownership::check(shard).await {
        Ok(()) | Err(StoreProblem::TakingOver) if !mutation::on(Bug::TopicNotRolledForward) => {}
        Ok(()) | Err(StoreProblem::TakingOver | StoreProblem::Copy | StoreProblem::Replaced(_)) => {
            return Ok(());
        }
        Err(problem) => return Err(problem.into()),
    }
    let (mut keys, mut epochs) = (Vec::new(), BTreeMap::<TopicId, LeaderEpoch>::new());
    for namespace in Namespace::ALL {
        keys.extend(shard.tiering.current_checkpoints(namespace).await?.into_values());
    }
    for key in &keys {
        let epoch = epochs.entry(key.partition.topic).or_default();
        *epoch = key.leader_epoch.max(*epoch);
    }
    let mut newest = newest_of_cluster(&shard.node.cluster_id, &keys);
    newest.retain(|id, _| shard.view.image().topic(*id).is_some_and(|it| is_waiting(it)));
    let read = async |key| (key, read_checkpoint(shard, key, &keys).await);
    let mut reads = stream::iter(newest.into_values()).map(read).buffered(CONCURRENT_READS);
    while let Some((key, checkpoint)) = reads.next().await {
        let (image, id) = (shard.view.image(), key.partition.topic);
        let Some(topic) = image.topic(id).filter(|it| is_waiting(it)) else { continue };
        let leader_epoch = epochs[&id];
        let checkpoint = match checkpoint {
            Err(error @ ReadError::Corrupt(..)) => {
                shard.tiering.count(|it| it.damaged_objects += 1);
                tracing::error!(topic = &*topic.name, %error, "cannot tell which settings a topic had; removing its retention limits");
                unknown_settings(
                    checkpoint::current(shard, key.partition, &RemoteLog::default())?,
                    &key,
                )
            }
            read => read?,
        };
        let config = settings::topic_config(shard, &image, topic);
        let mut configs =
            lost_configs(&config, known_generation(&image, checkpoint.partition), &checkpoint);
        let mirror = image.links().mirror(id);
        add_lost_overrides(
            &mut configs,
            mirror,
            &topic.configs,
            &config,
            &checkpoint.topic.configs,
        );
        let count = (checkpoint.topic.partitions as usize).min(PARTITIONS_MAX);
        let is_behind =
            |it: &metadata::Partition| awaits_log_ends(it) && it.leader_epoch < leader_epoch;
        let is_current = configs.is_empty()
            && count <= topic.partitions.len()
            && !topic.partitions.iter().any(is_behind)
            && has_manifests(shard);
        if is_current || checkpoint.cluster_id != shard.node.cluster_id {
            continue;
        }
        tracing::warn!(
            topic = &*topic.name,
            ?configs,
            partitions = count,
            "the object store shows changes of a topic that the recovered metadata lacks; repeating them"
        );
        let brokers = image.brokers().count();
        let restored = RestoredTopic {
            id,
            name: topic.name.to_string(),
            replication_factor: checkpoint
                .topic
                .replication_factor
                .min(i16::try_from(brokers).unwrap_or(i16::MAX)),
            configs,
            partitions: vec![
                RestoredPartition { leader_epoch, ..RestoredPartition::default() };
                count
            ],
        };
        // Each command adds up to 10,000 partitions.
        for _ in 0..count.saturating_sub(topic.partitions.len()).div_ceil(10_000).max(1) {
            tiered::decide(shard, Command::Tiering(TieringCommand::RollForward(restored.clone())))
                .await?;
        }
    }
    Ok(())
}

/// Reads the checkpoint `key`; if that is corrupt, the newest of the topic's other ones in `keys`.
async fn read_checkpoint(
    shard: &Shard,
    key: CheckpointKey,
    keys: &[CheckpointKey],
) -> Result<Checkpoint, ReadError> {
    let read = shard.tiering.checkpoint(&key).await;
    if !matches!(read, Err(ReadError::Corrupt(..))) {
        return read;
    }
    let others = keys.iter().filter(|it| it.partition.topic == key.partition.topic && **it != key);
    match newest_of_cluster(&shard.node.cluster_id, others).into_values().next() {
        Some(other) => shard.tiering.checkpoint(&other).await,
        None => read,
    }
}

/// Changes `checkpoint` to the settings that keep every record of a topic with the checkpoint
/// `key`.
fn unknown_settings(mut checkpoint: Checkpoint, key: &CheckpointKey) -> Checkpoint {
    let configs = &mut checkpoint.topic.configs;
    configs.extend(["retention.ms", "retention.bytes"].map(|it| (it.to_owned(), "-1".to_owned())));
    let is_compacted = configs.get("cleanup.policy").is_some_and(|it| it.contains("compact"));
    if key.namespace == Namespace::Tiered && !is_compacted {
        configs.insert(REMOTE_STORAGE_ENABLE.to_owned(), "true".to_owned());
    }
    checkpoint
}

/// Adds to `lost` the overrides that a checkpoint's configs (`described`) list. The recovered topic
/// has the configs `own`, which resolve to `config`; it is no `mirror` if its adoption was lost.
///
/// Either side may be the older one. Of two limits, the one that keeps more records is taken. Any
/// other override is restored only if the values agree, or it would keep an outdated one.
fn add_lost_overrides(
    lost: &mut ConfigMap,
    mirror: Option<&Mirror>,
    own: &ConfigMap,
    config: &TopicConfig,
    described: &ConfigMap,
) {
    lost.remove(STORED_OVERRIDES);
    let limits = [
        ("retention.ms", config.retention_ms),
        ("retention.bytes", config.retention_bytes),
        ("delete.retention.ms", Some(config.delete_retention_ms)),
        ("min.compaction.lag.ms", Some(config.min_compaction_lag_ms)),
    ];
    let number = |value: &String| value.parse().unwrap_or(u64::MAX);
    let mut keys = Vec::new();
    for key in described.get(STORED_OVERRIDES).into_iter().flat_map(|it| it.split(',')) {
        let Some(stored) = described.get(key) else { continue };
        if let Some((_, limit)) = limits.iter().find(|it| it.0 == key) {
            let current = lost.get(key).map_or(limit.unwrap_or(u64::MAX), number);
            if number(stored) >= current && own.get(key) != Some(stored) {
                lost.insert(key.to_owned(), stored.clone());
            }
            keys.push(key);
        } else if lost.get(key).or(own.get(key)) == Some(stored) {
            keys.push(key);
        } else if key == "cleanup.policy" {
            // The checkpoint and the metadata disagree on the cleanup policy, and either may be
            // the newer one. Unlimited retention is safe with both.
            for (key, _) in &limits[..2] {
                lost.insert((*key).to_owned(), "-1".to_owned());
                keys.push(key);
            }
        }
    }
    keys.retain(|key| mirror.is_none_or(|it| !it.is_overridden(key)));
    if !keys.is_empty() {
        lost.insert(STORED_OVERRIDES.to_owned(), keys.join(","));
    }
}

fn known_generation(image: &Image, partition: TopicPartition) -> u32 {
    image.remote_log(partition).map_or(0, |it| it.generation())
}

/// The configs that `checkpoint` has and that a topic with `config` needs to keep its records.
/// `generation` is that of the checkpoint's partition in the metadata.
///
/// The checkpoint may be the older of the two, so nothing is returned that deletes records.
fn lost_configs(config: &TopicConfig, generation: u32, checkpoint: &Checkpoint) -> ConfigMap {
    let described = &checkpoint.topic.configs;
    if is_set(described, REMOTE_STORAGE_ENABLE) && config.tiering.is_none() {
        if checkpoint.log.generation() < generation {
            // Tiering was disabled after the checkpoint.
            return ConfigMap::new();
        }
        let mut configs = described.clone();
        configs.entry("cleanup.policy".to_owned()).or_insert_with(|| "delete".to_owned());
        return configs;
    }
    let is_only_compacted =
        described.get("cleanup.policy").is_some_and(|it| !it.contains("delete"));
    let limits =
        [("retention.ms", config.retention_ms), ("retention.bytes", config.retention_bytes)];
    let longer = limits.into_iter().filter_map(|(name, limit)| {
        let value = if is_only_compacted { "-1" } else { described.get(name)? };
        let limit = limit.filter(|_| config.cleanup.delete)?;
        let is_longer = value.parse::<u64>().ok().is_none_or(|value| value > limit);
        is_longer.then(|| (name.to_owned(), value.to_owned()))
    });
    longer.collect()
}

#[cfg(test)]
mod tests {
    use metadata::config::Layers;

    use super::*;

    fn map(text: &str) -> ConfigMap {
        let pairs = text.split_whitespace().filter_map(|it| it.split_once('='));
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn an_override_returns_with_the_value_that_keeps_more() {
        // The recovered topic's configs, the checkpoint's override, and the expected changes.
        let cases = [
            (
                "cleanup.policy=compact retention.ms=5",
                "retention.ms=-1",
                "retention.ms=-1 link.overrides=retention.ms",
            ),
            ("retention.ms=9", "retention.ms=5", "link.overrides=retention.ms"),
            ("", "retention.bytes=-1", "retention.bytes=-1 link.overrides=retention.bytes"),
            (
                "",
                "min.compaction.lag.ms=7",
                "min.compaction.lag.ms=7 link.overrides=min.compaction.lag.ms",
            ),
            ("segment.ms=9", "segment.ms=9", "link.overrides=segment.ms"),
            ("segment.ms=9", "segment.ms=5", ""),
            (
                "cleanup.policy=delete",
                "cleanup.policy=compact",
                "retention.ms=-1 retention.bytes=-1 link.overrides=retention.ms,retention.bytes",
            ),
        ];
        for (own, stored, expected) in cases {
            let (own, mut described, mut lost) = (map(own), map(stored), ConfigMap::new());
            let key = described.keys().next().unwrap().clone();
            described.insert(STORED_OVERRIDES.to_owned(), key);
            let (image, none) = (Image::default(), ConfigMap::new());
            let layers = Layers::new(&image, BrokerId::new(1).unwrap(), &none);
            let config = TopicConfig::resolve(&layers, Some(&own));
            add_lost_overrides(&mut lost, None, &own, &config, &described);
            assert_eq!(lost, map(expected), "{stored}");
        }
    }
}
