//! `corelog cluster health`: lists the cluster's problems, and checks whether a node can stop.

use std::io::Write;
use std::time::Duration;

use clap::Args;
use client::{Admin, Cluster, ClusterHealth, ClusterNode};

use crate::support::args::ClusterArgs;
use crate::support::error::CliError;
use crate::support::print::{counted, note, print_json, print_line};
use crate::support::size::duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `corelog cluster health`.
#[derive(Debug, Args)]
#[command(after_help = "\
The exit code is 0 only if the cluster is healthy: all coordinators and brokers are up, no disk is
nearly full or failing, and all replicas are in sync. With --stop, it is 0 only if the node can be
stopped without taking a partition offline or below min.insync.replicas, and without losing the
coordinators' majority.

Examples:
  corelog cluster health
  corelog cluster health --stop 2              broker 2 and, if there is one, coordinator 2
  corelog cluster health --stop broker:2
  corelog cluster health --wait 10m            after a restart
  corelog cluster health --json | jq .problems")]
pub(crate) struct HealthArgs {
    /// Check whether this node can be stopped safely: N, broker:N or coordinator:N.
    #[arg(long, value_name = "NODE", value_parser = parse_node)]
    stop: Option<ClusterNode>,
    /// Repeat the check until it passes, for at most this long.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    wait: Option<Duration>,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

fn parse_node(text: &str) -> Result<ClusterNode, String> {
    let node = match text.split_once(':') {
        None => text.parse().ok().map(ClusterNode::Both),
        Some(("broker", id)) => id.parse().ok().map(ClusterNode::Broker),
        Some(("coordinator", id)) => id.parse().ok().map(ClusterNode::Coordinator),
        Some(_) => None,
    };
    node.ok_or_else(|| "expected N, broker:N or coordinator:N".to_owned())
}

fn node_name(node: ClusterNode) -> String {
    match node {
        ClusterNode::Both(id) => format!("node {id}"),
        ClusterNode::Broker(id) => format!("broker {id}"),
        ClusterNode::Coordinator(id) => format!("coordinator {id}"),
    }
}

pub(super) async fn run(
    cluster: &Cluster,
    args: &HealthArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let (admin, world) = (Admin::new(cluster), cluster.world());
    let passes = |health: &ClusterHealth| match args.stop {
        Some(node) => health.stop_blockers(node).is_empty(),
        None => health.is_healthy(),
    };
    let (started, wait) = (world.now(), args.wait.unwrap_or_default());
    let mut announced = None;
    let health = loop {
        let result = admin.cluster_health().await;
        if result.as_ref().is_ok_and(passes) || world.now().since(started) >= wait {
            break result?;
        }
        let (kind, obstacle) = match (&result, args.stop) {
            (Err(error), _) => ("error", error.to_string()),
            (Ok(health), Some(node)) => ("stop", health.stop_blockers(node).join("; ")),
            (Ok(health), None) => (health.problems[0].kind, health.problems[0].message.clone()),
        };
        if announced.replace(kind) != Some(kind) {
            note!("waiting: {obstacle}");
        }
        world.sleep(POLL_INTERVAL).await;
    };
    let printed = if args.json {
        print_json(out, &json(&health, args.stop))
    } else {
        print_line(out, &text(&health, args.stop))
    };
    match args.stop {
        _ if passes(&health) => printed,
        Some(node) => Err(CliError::Unhealthy(format!("do not stop {} now", node_name(node)))),
        None => Err(CliError::Unhealthy("the cluster is not healthy".to_owned())),
    }
}

fn json(health: &ClusterHealth, stop: Option<ClusterNode>) -> serde_json::Value {
    let mut object = serde_json::json!(health);
    object["healthy"] = health.is_healthy().into();
    object["stale"] = health.is_stale().into();
    object["brokers_down"] = health.brokers_down().into();
    object["controller"] = health.controller().into();
    if let Some(node) = stop {
        let blockers = health.stop_blockers(node);
        object["stop"] = serde_json::json!({
            "node": node_name(node), "safe": blockers.is_empty(), "blockers": blockers,
        });
    }
    object
}

fn text(health: &ClusterHealth, stop: Option<ClusterNode>) -> String {
    let mut lines = vec![format!(
        "{}: {} of {} up, {} of {} up, {}",
        if health.is_healthy() { "healthy" } else { "unhealthy" },
        health.coordinators.iter().filter(|it| it.is_up).count(),
        counted(health.coordinators.len(), "coordinator"),
        health.broker_count() - health.brokers_down().len(),
        counted(health.broker_count(), "broker"),
        counted(health.partitions.total, "partition"),
    )];
    for problem in &health.problems {
        lines.push(format!("{}: {}", problem.severity.name(), problem.message));
        lines.push(format!("  {}", problem.remedy));
    }
    if let Some(node) = stop {
        let blockers = health.stop_blockers(node);
        let result = if blockers.is_empty() { "is safe to stop" } else { "is not safe to stop:" };
        lines.push(format!("{} {result}", node_name(node)));
        lines.extend(blockers.iter().map(|blocker| format!("  {blocker}")));
    }
    lines.join("\n")
}
