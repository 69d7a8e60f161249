//! After a quorum recovery, gives topics back what they need to keep their uploaded records:
//! tiering, longer retention, added partitions and higher leader epochs. The checkpoints show what
//! the metadata has lost.

use std::collections::BTreeMap;
use std::rc::Rc;

use client::tiering::ObjectReader;
use inspect::tiering::StoreProblem;
use metadata::config::{REMOTE_STORAGE_ENABLE, TopicConfig, is_set};
use metadata::control::Command;
use metadata::image::ConfigMap;
use metadata::recovery::awaits_log_ends;
use metadata::remote::checkpoint::{Checkpoint, CheckpointKey};
use metadata::remote::objects::Namespace;
use metadata::remote::{RestoredPartition, RestoredTopic, TieringCommand};
use metadata::{Image, Topic, topic_name};
use protocol::mutation::{self, Bug};
use protocol::{LeaderEpoch, TopicId};

use super::error::TieringError;
use super::{CHECK_INTERVAL, has_manifests, ownership};
use crate::partitions::tiered;
use crate::shard::{Shard, settings};

/// More partitions than fit into a command. The count in the store is not trusted.
const PARTITIONS_MAX: usize = 150_000;

fn is_waiting(topic: &Topic) -> bool {
    !topic_name::is_internal(&topic.name) && topic.partitions.iter().any(awaits_log_ends)
}

/// Runs once after each start. A quorum recovery restarts the broker.
pub(super) async fn run(shard: Rc<Shard>) {
    let tiering = &shard.tiering;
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

async fn roll_forward(shard: &Rc<Shard>) -> Result<(), TieringError> {
    match ownership::check(shard).await {
        Ok(()) | Err(StoreProblem::TakingOver) if !mutation::on(Bug::TopicNotRolledForward) => {}
        Ok(()) | Err(StoreProblem::TakingOver | StoreProblem::Copy | StoreProblem::Replaced(_)) => {
            return Ok(());
        }
        Err(problem) => return Err(problem.into()),
    }
    // For each topic: the checkpoint from the newest metadata, and the highest leader epoch.
    let mut newest: BTreeMap<TopicId, (CheckpointKey, LeaderEpoch)> = BTreeMap::new();
    for namespace in Namespace::ALL {
        for (partition, key) in shard.tiering.current_checkpoints(namespace).await? {
            let (known, epoch) = newest.entry(partition.topic).or_insert((key, key.leader_epoch));
            *known = std::cmp::max_by_key(*known, key, |it| it.metadata_version);
            *epoch = key.leader_epoch.max(*epoch);
        }
    }
    for (id, (key, leader_epoch)) in newest {
        let image = shard.view.image();
        let Some(topic) = image.topic(id).filter(|it| is_waiting(it)) else { continue };
        let checkpoint = shard.tiering.checkpoint(&key).await?;
        let config = settings::topic_config(shard, &image, topic);
        let configs = lost_configs(&config, known_generation(&image, &key), &checkpoint);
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

fn known_generation(image: &Image, key: &CheckpointKey) -> u32 {
    image.remote_log(key.partition).map_or(0, |it| it.generation())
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
    let limits =
        [("retention.ms", config.retention_ms), ("retention.bytes", config.retention_bytes)];
    let longer = limits.into_iter().filter_map(|(name, limit)| {
        let (limit, value) = (limit.filter(|_| config.cleanup.delete)?, described.get(name)?);
        let is_longer = value.parse::<u64>().ok().is_none_or(|value| value > limit);
        is_longer.then(|| (name.to_owned(), value.clone()))
    });
    longer.collect()
}
