//! `corelog cluster describe`: the coordinators, the brokers and the load on each broker.

use std::collections::BTreeMap;
use std::io::Write;

use client::{Admin, Cluster, ClusterHealth, Severity};
use inspect::cluster::{BrokerStatus, CoordinatorStatus};

use super::formats;
use crate::support::error::CliError;
use crate::support::print::{new_table, print_line};
use crate::support::size::human_bytes;

pub(super) async fn run(
    cluster: &Cluster,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let health = admin.cluster_health().await?;
    // Without a controller, this query would wait for one.
    let formats = match health.controller() {
        Some(_) => Some(formats::status(&admin).await?),
        None => None,
    };
    // An isolated broker does not list its topics.
    let bytes = if health.is_stale() { None } else { Some(bytes_by_broker(&admin).await?) };
    let bytes_of =
        |broker: &BrokerStatus| Some(bytes.as_ref()?.get(&broker.id).copied().unwrap_or(0));
    if json {
        let brokers = health.brokers.iter().map(|it| {
            serde_json::json!({
                "id": it.id, "address": it.address.as_ref().filter(|_| it.is_up), "rack": it.rack,
                "state": broker_state(&health, it), "cordoned": it.is_cordoned, "leads": it.leaders,
                "replicas": it.replicas, "behind": it.out_of_sync, "bytes": bytes_of(it),
            })
        });
        let coordinators = health.coordinators.iter().map(|it| {
            serde_json::json!({
                "id": it.id, "controller": it.is_controller, "votes": it.is_voter,
                "end": it.log_end_offset, "address": it.address, "up": it.is_up,
                "down_for_ms": it.down_for_ms,
            })
        });
        let line = serde_json::json!({
            "cluster": health.cluster_id, "leaderless": health.partitions.offline.count,
            "formats": formats.map(|it| it.json()), "problems": health.problems,
            "coordinators": coordinators.collect::<Vec<_>>(), "brokers": brokers.collect::<Vec<_>>(),
        });
        return print_line(out, &line.to_string());
    }
    print_line(out, &format!("cluster {}", health.cluster_id.as_deref().unwrap_or("(no id)")))?;
    if let Some(formats) = formats {
        print_line(out, &formats.to_string())?;
    }
    let mut table = new_table(&["COORDINATOR", "ROLE", "OFFSET", "ADDRESS", "STATE"]);
    for coordinator in &health.coordinators {
        table.add_row(coordinator_row(coordinator));
    }
    print_line(out, &table.trim_fmt())?;
    let mut table = new_table(&[
        "BROKER",
        "ADDRESS",
        "RACK",
        "LEADERS",
        "REPLICAS",
        "OUT OF SYNC",
        "SIZE",
        "STATE",
    ]);
    for it in &health.brokers {
        let cordoned = if it.is_cordoned { ", cordoned" } else { "" };
        table.add_row([
            it.id.to_string(),
            it.address.clone().unwrap_or_else(|| "-".to_owned()),
            it.rack.clone().unwrap_or_default(),
            it.leaders.to_string(),
            it.replicas.to_string(),
            it.out_of_sync.to_string(),
            bytes_of(it).map_or("-".to_owned(), human_bytes),
            format!("{}{cordoned}", broker_state(&health, it)),
        ]);
    }
    print_line(out, &table.trim_fmt())?;
    for problem in &health.problems {
        if problem.severity == Severity::Critical || problem.kind == "single_replica" {
            print_line(out, &format!("{}: {}", problem.severity.name(), problem.message))?;
        }
    }
    Ok(())
}

/// Returns the total size of the partitions that each broker has a replica of.
async fn bytes_by_broker(admin: &Admin) -> Result<BTreeMap<i32, u64>, CliError> {
    let sizes = admin.partition_bytes().await?;
    let mut totals = BTreeMap::new();
    for topic in admin.describe_all_topics().await? {
        for partition in &topic.partitions {
            let bytes = sizes.get(&(topic.name().to_owned(), partition.index));
            for id in &partition.replicas {
                *totals.entry(*id).or_default() += bytes.copied().unwrap_or(0);
            }
        }
    }
    Ok(totals)
}

fn broker_state(health: &ClusterHealth, broker: &BrokerStatus) -> &'static str {
    match (broker.is_up, health.unreachable_brokers.contains(&broker.id)) {
        (false, _) => "down",
        (true, true) => "unreachable",
        (true, false) => "up",
    }
}

fn coordinator_row(coordinator: &CoordinatorStatus) -> [String; 5] {
    let role = match coordinator {
        CoordinatorStatus { id: None, .. } => "unknown",
        CoordinatorStatus { is_controller: true, .. } => "controller",
        CoordinatorStatus { is_voter: true, .. } => "voter",
        CoordinatorStatus { .. } => "catching up",
    };
    let state = match (coordinator.is_up, coordinator.down_for_ms) {
        (true, _) => "up".to_owned(),
        (false, None) => "down".to_owned(),
        (false, Some(ms)) => format!("down for {} s", ms / 1000),
    };
    let number = |it: Option<i64>| it.map_or_else(|| "-".to_owned(), |it| it.to_string());
    let (id, offset) = (number(coordinator.id.map(i64::from)), number(coordinator.log_end_offset));
    [id, role.to_owned(), offset, coordinator.address.clone(), state]
}
