//! `corelog cluster plan` and `corelog cluster reassign`: plan, run, show and cancel partition
//! reassignments.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use client::{Admin, ClientError, Cluster, PlannedMove, ReassignmentGoal};
use serde::{Deserialize, Serialize};

use crate::support::args::ClusterArgs;
use crate::support::error::CliError;
use crate::support::print::{counted, id_list, new_table, print_json, print_line, text_output};
use crate::support::reassignment::{
    COPY_BYTES_PER_SECOND, Reassignment, blocked_line, moves_json, print_moves, summary,
};
use crate::support::size::{Size, human_bytes};

/// Goals of a reassignment plan.
#[derive(Debug, Clone, Args)]
struct PlanOptions {
    /// Move all replicas off these brokers. 'cluster reassign' also cordons them, unless --topic is
    /// given.
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    drain: Vec<i32>,
    /// Only this topic; may be given more than once [default: all].
    #[arg(long, short, value_name = "NAME", value_delimiter = ',')]
    topic: Vec<String>,
    /// Give every partition this many replicas. An internal topic is lowered only if --topic names
    /// it or too few brokers remain.
    #[arg(long, short, value_name = "COUNT")]
    replication_factor: Option<usize>,
}

impl PlanOptions {
    fn goal(&self) -> ReassignmentGoal {
        ReassignmentGoal {
            drain: self.drain.clone(),
            topics: self.topic.clone(),
            replication_factor: self.replication_factor,
            balance: true,
        }
    }
}

/// Arguments of `corelog cluster plan`.
#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    options: PlanOptions,
    /// Replication rate per second to assume for the time estimate [default: 100MiB].
    #[arg(long, value_name = "SIZE")]
    rate: Option<Size>,
    /// Write the moves to this file, in the format of kafka-reassign-partitions.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

/// Arguments of `corelog cluster reassign`.
#[derive(Debug, Args)]
pub(crate) struct ReassignArgs {
    #[command(flatten)]
    options: PlanOptions,
    /// Run the reassignments in this file instead of computing a plan.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["drain", "topic", "replication_factor"])]
    plan: Option<PathBuf>,
    /// Limit replication into and out of each broker to this many bytes per second until the
    /// reassignment completes.
    #[arg(long, value_name = "SIZE", conflicts_with = "no_wait")]
    throttle: Option<Size>,
    /// Return as soon as the reassignment has started.
    #[arg(long)]
    no_wait: bool,
    /// Only show the reassignments in progress, and what they wait for.
    #[arg(long, conflicts_with_all = STARTING, conflicts_with = "cancel")]
    status: bool,
    /// Cancel the reassignments in progress. The partitions keep their previous replicas.
    #[arg(long, conflicts_with_all = STARTING)]
    cancel: bool,
    /// Print one JSON object at the end, and the progress to standard error.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

/// The arguments that apply only to starting a reassignment.
const STARTING: [&str; 5] = ["drain", "replication_factor", "plan", "throttle", "no_wait"];

/// The JSON file format of `kafka-reassign-partitions`.
#[derive(Debug, Serialize, Deserialize)]
struct ReassignmentFile {
    version: u32,
    partitions: Vec<ReassignmentEntry>,
}

#[derive(Debug, Serialize, Deserialize)]
struct ReassignmentEntry {
    topic: String,
    partition: i32,
    replicas: Vec<i32>,
}

pub(super) async fn plan(
    cluster: &Cluster,
    args: &PlanArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let moves = admin.plan_reassignment(&args.options.goal()).await?;
    let ongoing = admin.reassignment_status().await?;
    if args.json {
        print_json(
            out,
            &serde_json::json!({ "moves": moves_json(&moves), "in_progress": ongoing }),
        )?;
    } else {
        if !ongoing.is_empty() {
            let details = "'corelog cluster reassign --status' has the details";
            print_line(out, &format!("{}; {details}", summary(&ongoing)))?;
        }
        if ongoing.is_empty() || !moves.is_empty() {
            print_moves(&moves, args.rate.map_or(COPY_BYTES_PER_SECOND, |it| it.0.max(1)), out)?;
        }
    }
    let Some(path) = &args.out else { return Ok(()) };
    let partitions = moves.into_iter().map(|it| {
        let (topic, partition) = it.current.partition;
        ReassignmentEntry { topic, partition, replicas: it.to }
    });
    let file = ReassignmentFile { version: 1, partitions: partitions.collect() };
    let text = serde_json::to_string_pretty(&file).expect("strings and integers always serialize");
    std::fs::write(path, text).map_err(|error| CliError::File { path: path.clone(), error })
}

pub(super) async fn run(
    cluster: &Cluster,
    args: &ReassignArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    if args.status {
        return status(&admin, args, out).await;
    }
    if args.cancel {
        return cancel(&admin, args, out).await;
    }
    let mut text = text_output(args.json, out);
    let reassignment = match &args.plan {
        Some(path) => {
            let moves = read_plan(&admin, path).await?;
            Reassignment { moves, drain: Vec::new(), throttle: args.throttle, unpins: false }
        }
        None => {
            Reassignment::prepare(&admin, &args.options.goal(), args.throttle, &mut text).await?
        }
    };
    if !args.no_wait {
        reassignment.run(cluster, &mut text).await?;
    } else if !reassignment.moves.is_empty() {
        reassignment.start(&admin).await?;
        print_line(&mut text, "reassignment started")?;
    }
    drop(text);
    if args.json {
        let state = if args.no_wait { "started" } else { "complete" };
        let moves = moves_json(&reassignment.moves);
        print_json(out, &serde_json::json!({ "state": state, "moves": moves }))?;
    }
    Ok(())
}

async fn read_plan(admin: &Admin, path: &Path) -> Result<Vec<PlannedMove>, CliError> {
    let wrong = |what: String| CliError::Config { path: path.to_owned(), what };
    let text = std::fs::read_to_string(path).map_err(|error| wrong(error.to_string()))?;
    let file: ReassignmentFile =
        serde_json::from_str(&text).map_err(|error| wrong(error.to_string()))?;
    let assignments = admin.replica_assignments().await?.into_iter();
    let assignments: BTreeMap<_, _> = assignments.map(|it| (it.partition.clone(), it)).collect();
    let mut moves = Vec::new();
    for ReassignmentEntry { topic, partition, replicas } in file.partitions {
        let current = match assignments.get(&(topic.clone(), partition)) {
            Some(known) => known.clone(),
            // The broker that listed the topics may not have a new topic yet.
            None => {
                let view = admin.describe_topic(&topic).await?;
                let missing = || ClientError::NoSuchPartition { topic: topic.clone(), partition };
                let replicas = view.partition(partition).ok_or_else(missing)?.replicas.clone();
                client::ReplicaAssignment { partition: (topic, partition), replicas, bytes: 0 }
            }
        };
        moves.push(PlannedMove { current, to: replicas });
    }
    Ok(moves)
}

async fn status(admin: &Admin, args: &ReassignArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let topics = &args.options.topic;
    let mut ongoing = admin.reassignment_status().await?;
    ongoing.retain(|it| topics.is_empty() || topics.contains(&it.topic));
    if args.json {
        return print_json(out, &serde_json::json!({ "in_progress": ongoing }));
    }
    if ongoing.is_empty() {
        return print_line(out, "no reassignment is in progress");
    }
    let mut table = new_table(&["TOPIC", "PARTITION", "ADDING", "REMOVING", "COPIED", "TOTAL"]);
    let ids = |ids: &[i32]| if ids.is_empty() { "-".to_owned() } else { id_list(ids) };
    for it in &ongoing {
        table.add_row([
            it.topic.clone(),
            it.partition.to_string(),
            ids(&it.adding),
            ids(&it.removing),
            human_bytes(it.copied_bytes),
            human_bytes(it.total_bytes),
        ]);
    }
    print_line(out, &table.trim_fmt())?;
    ongoing.iter().filter_map(blocked_line).try_for_each(|line| print_line(out, &line))?;
    print_line(out, &summary(&ongoing))
}

async fn cancel(admin: &Admin, args: &ReassignArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let balancer = admin.balancer_status(Default::default()).await.ok().flatten();
    let cancelled = admin.cancel_reassignments(&args.options.topic).await?;
    if args.json {
        let one = |(topic, partition): &(String, i32)| serde_json::json!({ "topic": topic, "partition": partition });
        let cancelled: Vec<_> = cancelled.iter().map(one).collect();
        return print_json(out, &serde_json::json!({ "cancelled": cancelled }));
    }
    print_line(out, &format!("cancelled {}", counted(cancelled.len(), "reassignment")))?;
    if balancer.is_some_and(|it| it.state == "moving") {
        print_line(
            out,
            "the balancer will start new moves; 'corelog cluster balancer pause --cancel' stops it",
        )?;
    }
    Ok(())
}
