//! The part of `corelog topic describe` that shows a topic's data in the object store.

use std::time::Duration;

use client::tables::TableStatus;
use client::{Admin, Cluster, ConfigEntry};
use inspect::tiering::{TieredPartition, TieringQuery};
use metadata::config::{ICEBERG_ENABLE, REMOTE_STORAGE_ENABLE};

use crate::support::print::{new_table, note};
use crate::support::size::human_bytes;

/// Returns the reports of the partitions' leaders. Empty if the topic is not tiered, or if the
/// cluster does not report them, as Apache Kafka does not.
pub(super) async fn of(
    admin: &Admin,
    topic: &str,
    configs: &[ConfigEntry],
) -> Vec<TieredPartition> {
    let enables =
        |it: &ConfigEntry| it.name == REMOTE_STORAGE_ENABLE && it.value.as_deref() == Some("true");
    if !configs.iter().any(enables) {
        return Vec::new();
    }
    let query = TieringQuery { topic: Some(topic.to_owned()), problems_only: false };
    let reports = admin.inspect_all(&query, Duration::from_secs(5)).await.unwrap_or_default();
    let reports = reports.into_iter().filter_map(|(_, report)| report.ok());
    let mut partitions: Vec<_> = reports.flat_map(|report| report.partitions).collect();
    partitions.sort_by_key(|it| it.partition);
    partitions
}

/// Returns the topic's Iceberg table, followed by those of earlier topics with its name.
pub(super) async fn tables(
    cluster: &Cluster,
    topic: &str,
    configs: &[ConfigEntry],
) -> Vec<TableStatus> {
    if !configs.iter().any(|it| it.name == ICEBERG_ENABLE) {
        return Vec::new();
    }
    let described = client::tables::describe(cluster, Some(topic), true).await;
    described
        .inspect_err(|error| note!("cannot describe the Iceberg table: {error}"))
        .unwrap_or_default()
}

/// Formats the reports as a table and one line for each error.
pub(super) fn text(partitions: &[TieredPartition]) -> String {
    if partitions.is_empty() {
        return String::new();
    }
    let mut table =
        new_table(&["PARTITION", "LOCAL START", "LOCAL", "REMOTE END", "REMOTE", "UPLOAD LAG"]);
    let mut errors = String::new();
    for it in partitions {
        table.add_row([
            it.partition.to_string(),
            it.local_start_offset.to_string(),
            human_bytes(it.local_bytes),
            it.remote_end_offset.map_or_else(|| "-".to_owned(), |end| end.to_string()),
            human_bytes(it.remote_bytes),
            match it.upload_lag_bytes {
                0 => "none".to_owned(),
                bytes => format!("{}, {} s", human_bytes(bytes), it.upload_lag_ms / 1_000),
            },
        ]);
        if let Some(error) = &it.last_error {
            errors += &format!("\npartition {}: {error}", it.partition);
        }
    }
    format!("\n\ntiered storage\n{}{errors}", table.trim_fmt())
}
