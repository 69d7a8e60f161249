//! Logs what happens to the replicas on this broker: changes of leader and ISR, and retention.

use metadata::Record;
use metadata::events::{Event, partition_events};
use metadata::record::PartitionRecord;
use protocol::Offset;
use storage::Log;

use crate::shard::{Shard, settings};

/// Logs the changes in `records` that concern this broker's replicas. Must be called before the
/// records are applied.
pub(crate) fn log_partition_changes(shard: &Shard, records: &[Record]) {
    // Simulations usually have no subscriber.
    if !tracing::enabled!(target: "replicas", tracing::Level::WARN) {
        return;
    }
    let (image, own_id) = (shard.view.image(), shard.node.broker_id);
    let is_own = |new: &PartitionRecord| {
        let old = image.partition(new.topic, new.index);
        new.replicas.contains(&own_id) || old.is_some_and(|it| it.replicas.contains(&own_id))
    };
    for event in partition_events(&image, records, is_own) {
        let Event { message, is_warning, topic, partitions, change } = event;
        if is_warning {
            tracing::warn!(target: "replicas", topic, partitions, change, "{message}");
        } else {
            tracing::info!(target: "replicas", topic, partitions, change, "{message}");
        }
    }
}

/// The log start offsets of a shard's logs before retention runs.
pub(crate) struct LogStarts(Vec<(Log, Offset)>);

impl LogStarts {
    pub(crate) fn of(shard: &Shard) -> Self {
        let logs = shard.store.logs().into_iter().map(|log| {
            let start = log.log_start_offset();
            (log, start)
        });
        Self(logs.filter(|(log, start)| *start < log.log_end_offset()).collect())
    }

    /// Logs each log whose start offset has advanced since [`Self::of`].
    pub(crate) fn log_deletions(self, shard: &Shard) {
        let image = shard.view.image();
        for (log, before) in self.0.into_iter().filter(|(log, it)| log.log_start_offset() > *it) {
            let Some(topic) = image.topic(log.partition().topic) else { continue };
            let config = settings::log_config(&settings::topic_config(shard, &image, topic));
            tracing::info!(
                target: "replicas",
                topic = &*topic.name,
                partition = log.partition().index.get(),
                first_offset = before.get(),
                log_start_offset = log.log_start_offset().get(),
                retention_ms = config.retention_ms,
                retention_bytes = config.retention_bytes,
                "retention deleted records"
            );
        }
    }
}
