//! `corelog topic list`: each topic with its replication factor, size and state.

use std::collections::BTreeMap;
use std::io::Write;

use client::{Admin, Cluster, TopicView};

use super::ListArgs;
use crate::support::error::CliError;
use crate::support::print::{new_table, print_json, print_line};
use crate::support::size::human_bytes;

pub(super) async fn run(
    cluster: &Cluster,
    args: &ListArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let mut topics = admin.describe_all_topics().await?;
    topics.retain(|topic| args.internal || !topic.is_internal);
    let sizes = topic_bytes(&admin).await;
    // These need DESCRIBE on the cluster and the Kafka protocol; the list is useful without them.
    let ongoing = admin.list_reassignments().await.unwrap_or_default().into_iter();
    let adding: BTreeMap<_, _> = ongoing.map(|it| (it.partition, it.adding.len())).collect();
    let mut table = new_table(&["TOPIC", "PARTITIONS", "REPLICAS", "SIZE", "STATE", "ID"]);
    for topic in &topics {
        let (name, bytes) = (topic.name(), sizes.get(topic.name()).copied());
        let adding = |index| adding.get(&(name.to_owned(), index)).copied();
        let (factor, state) = replication(topic, adding);
        if args.json {
            let line = serde_json::json!({
                "name": name,
                "id": topic.id().to_string(),
                "partitions": topic.partitions.len(),
                "internal": topic.is_internal,
                "replication_factor": factor,
                "bytes": bytes,
                "state": state,
            });
            print_json(out, &line)?;
        } else {
            table.add_row([
                name.to_owned(),
                topic.partitions.len().to_string(),
                factor.to_string(),
                bytes.map_or_else(|| "-".to_owned(), human_bytes),
                state.to_owned(),
                topic.id().to_string(),
            ]);
        }
    }
    if args.json { Ok(()) } else { print_line(out, &table.trim_fmt()) }
}

/// Returns the size in bytes of one copy of each topic whose size the brokers report.
pub(super) async fn topic_bytes(admin: &Admin) -> BTreeMap<String, u64> {
    let mut sizes = BTreeMap::new();
    for ((topic, _), bytes) in admin.partition_bytes().await.unwrap_or_default() {
        *sizes.entry(topic).or_default() += bytes;
    }
    sizes
}

/// Returns the lowest replication factor and the worst state of the topic's partitions. `adding`
/// returns the number of replicas that a partition's reassignment adds, if it has one.
fn replication(topic: &TopicView, adding: impl Fn(i32) -> Option<usize>) -> (usize, &'static str) {
    let factor = |it: &client::PartitionView| {
        it.replicas.len().saturating_sub(adding(it.index).unwrap_or(0))
    };
    let partitions = &topic.partitions;
    let state = if partitions.iter().any(|it| it.leader.is_none()) {
        "offline"
    } else if partitions.iter().any(|it| it.in_sync.len() < factor(it)) {
        "under-replicated"
    } else if partitions.iter().any(|it| adding(it.index).is_some()) {
        "reassigning"
    } else {
        "ok"
    };
    (partitions.iter().map(factor).min().unwrap_or(0), state)
}
