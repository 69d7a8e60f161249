//! Writes this broker's backup object: what `corelog tier restore` needs besides the segments.

use std::rc::Rc;

use metadata::Topic;
use metadata::remote::backup::{Backup, PartitionBackup, TopicBackup, backup_key};
use metadata::{Image, topic_name};
use protocol::TopicPartition;
use runtime::ShardId;

use super::error::TieringError;
use super::{CHECK_INTERVAL, task_interval};
use crate::coordinators::groups;
use crate::shard::{Shard, settings};

/// Writes a backup once in each task interval, and as soon as another topic has begun uploading.
pub(super) async fn run(shard: Rc<Shard>) {
    let interval = task_interval(&shard);
    let (mut last, mut is_failing) = (None, false);
    while !shard.is_stopping() {
        shard.world.sleep(CHECK_INTERVAL.min(interval)).await;
        let (image, now) = (shard.view.image(), shard.world.now());
        let mut topics: Vec<_> = image.remote_logs().map(|(id, _)| id.topic).collect();
        topics.dedup();
        let is_due = match &last {
            Some((at, known)) => now.since(*at) >= interval || *known != topics,
            // An empty cluster must not replace the backup of a lost one that had the same id.
            None => !topics.is_empty(),
        };
        if !is_due {
            continue;
        }
        last = Some((now, topics));
        let outcome = write(&shard, &image).await;
        if let Err(error) = &outcome {
            shard.tiering.count(|it| it.failures += 1);
            if !is_failing {
                tracing::warn!(
                    error = error.to_string(),
                    "failed to back up topics and group offsets to the object store; retrying"
                );
            }
        }
        is_failing = outcome.is_err();
    }
}

async fn write(shard: &Rc<Shard>, image: &Image) -> Result<(), TieringError> {
    let mut backup = Backup {
        taken_ms: shard.world.wall_ms(),
        interval_ms: i64::try_from(task_interval(shard).as_millis()).unwrap_or(i64::MAX),
        metadata_version: image.version().get(),
        broker: shard.node.broker_id,
        brokers: image.brokers().map(|it| it.broker).collect(),
        topics: Vec::new(),
        high_watermarks: Vec::new(),
        groups: groups::back_up(shard).await.map_err(TieringError::GroupOffsets)?,
    };
    for topic in image.topics().filter(|it| !topic_name::is_internal(&it.name)) {
        backup.topics.push(describe(shard, image, topic));
        shard.world.yield_if_needed().await;
    }
    for id in ShardId::all(shard.count()) {
        let led = shard.on(id, |owner: Rc<Shard>| async move {
            owner.partitions().iter().map(|it| (it.id, it.high_watermark())).collect::<Vec<_>>()
        });
        backup.high_watermarks.extend(led.await?);
    }
    let bytes = shard.world.blocking(move || backup.encode()).await?;
    let key = backup_key(&shard.node.cluster_id, shard.node.broker_id);
    Ok(shard.tiering.put(&key, vec![bytes.into()]).await?)
}

fn describe(shard: &Shard, image: &Image, topic: &Topic) -> TopicBackup {
    let mut configs = topic.configs.clone();
    if image.remote_logs_of(topic.id).next().is_some() {
        // With a shorter default, the new cluster would delete the records that it has restored.
        let config = settings::topic_config(shard, image, topic);
        for (name, limit) in
            [("retention.ms", config.retention_ms), ("retention.bytes", config.retention_bytes)]
        {
            let limit = limit.filter(|_| config.cleanup.delete);
            let value = limit.map_or_else(|| "-1".to_owned(), |limit| limit.to_string());
            configs.entry(name.to_owned()).or_insert(value);
        }
    }
    let partitions = topic.indexed().map(|(index, partition)| {
        let remote = image.remote_log(TopicPartition { topic: topic.id, index });
        PartitionBackup {
            leader_epoch: partition.leader_epoch,
            generation: remote.map_or(0, |it| it.generation()),
            start: remote.map_or(0, |it| it.start()),
            next: remote.map_or(0, |it| it.next()),
        }
    });
    let replicas = topic.partitions.first().map_or(1, |it| it.replicas.len() - it.adding.len());
    TopicBackup {
        id: topic.id,
        name: topic.name.to_string(),
        replication_factor: i16::try_from(replicas.max(1)).unwrap_or(i16::MAX),
        configs,
        partitions: partitions.collect(),
    }
}
