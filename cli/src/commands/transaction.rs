//! `corelog transaction`: lists, describes and aborts transactions, and finds hanging ones
//! (KIP-664).

use std::io::Write;
use std::time::Duration;

use clap::{Args, Subcommand};
use client::{Admin, Cluster, TransactionView};
use serde_json::json;

use crate::support::args::ClusterArgs;
use crate::support::connect::{cluster_config, with_cluster};
use crate::support::error::CliError;
use crate::support::print::{new_table, print_line, print_result};
use crate::support::size::{duration, human_duration};

/// Subcommands of `corelog transaction`.
#[derive(Debug, Subcommand)]
pub(crate) enum TransactionCommand {
    /// List transactional ids and their states.
    #[command(after_help = "\
Examples:
  corelog transaction list
  corelog transaction list --state Ongoing --json | jq -r .id")]
    List(ListArgs),
    /// Show the state of a transactional id and the partitions in its transaction.
    #[command(after_help = "\
Examples:
  corelog transaction describe billing-1
  corelog transaction describe billing-1 --json")]
    Describe(DescribeArgs),
    /// Abort the open transaction of a transactional id. This fences its producer, which must be
    /// restarted.
    #[command(after_help = "\
Examples:
  corelog transaction abort billing-1")]
    Abort(AbortArgs),
    /// Find transactions that are open in a partition but unknown to the transaction coordinator.
    /// They block read_committed consumers.
    #[command(after_help = "\
A transaction is hanging if its producer has been idle for longer than the maximum transaction timeout, and
the transaction coordinator does not list the partition as part of it.

Examples:
  corelog transaction hanging
  corelog transaction hanging --topic orders
  corelog transaction hanging --abort")]
    Hanging(HangingArgs),
}

/// Arguments of `corelog transaction list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Only list transactions in this state: Empty, Ongoing, PrepareCommit, PrepareAbort,
    /// CompleteCommit or CompleteAbort.
    #[arg(long, value_name = "STATE")]
    state: Option<String>,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog transaction describe`.
#[derive(Debug, Args)]
pub(crate) struct DescribeArgs {
    /// The transactional ids.
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
    /// Print one line of JSON per transactional id.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog transaction abort`.
#[derive(Debug, Args)]
pub(crate) struct AbortArgs {
    /// The transactional ids.
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog transaction hanging`.
#[derive(Debug, Args)]
pub(crate) struct HangingArgs {
    /// Only search this topic [default: all].
    #[arg(long, short, value_name = "NAME")]
    topic: Option<String>,
    /// Minimum idle time of the producer; use the brokers' transaction.max.timeout.ms.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "15m")]
    older_than: Duration,
    /// Abort each hanging transaction in its partition.
    #[arg(long)]
    abort: bool,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl TransactionCommand {
    fn cluster(&self) -> &ClusterArgs {
        match self {
            Self::List(args) => &args.cluster,
            Self::Describe(args) => &args.cluster,
            Self::Abort(args) => &args.cluster,
            Self::Hanging(args) => &args.cluster,
        }
    }
}

/// Runs the command and writes its output to `out`.
pub(crate) fn run(command: TransactionCommand, out: &mut dyn Write) -> Result<(), CliError> {
    let config = cluster_config(command.cluster())?;
    with_cluster(config, async |cluster: Cluster| match command {
        TransactionCommand::List(args) => list(&cluster, &args, out).await,
        TransactionCommand::Describe(args) => describe(&cluster, &args, out).await,
        TransactionCommand::Abort(args) => abort(&cluster, &args, out).await,
        TransactionCommand::Hanging(args) => hanging(&cluster, &args, out).await,
    })
}

async fn list(cluster: &Cluster, args: &ListArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let mut all = Admin::new(cluster).list_transactions().await?;
    if let Some(state) = &args.state {
        all.retain(|one| one.state.eq_ignore_ascii_case(state));
    }
    if args.json {
        for one in &all {
            let line = json!({
                "id": one.id, "state": one.state, "producer_id": one.producer_id,
            });
            print_line(out, &line.to_string())?;
        }
        return Ok(());
    }
    let mut table = new_table(&["TRANSACTIONAL ID", "STATE", "PRODUCER ID"]);
    for one in all {
        table.add_row([one.id, one.state, one.producer_id.to_string()]);
    }
    print_line(out, &table.trim_fmt())
}

async fn describe(
    cluster: &Cluster,
    args: &DescribeArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    for id in &args.ids {
        let view = admin.describe_transaction(id).await?;
        let open_ms = view.start_time_ms.map(|began| (cluster.world().wall_ms() - began).max(0));
        if args.json {
            print_line(out, &describe_json(&view, open_ms).to_string())?;
        } else {
            print_line(out, &describe_text(&view, open_ms))?;
        }
    }
    Ok(())
}

fn describe_json(view: &TransactionView, open_ms: Option<i64>) -> serde_json::Value {
    let partitions = view
        .partitions
        .iter()
        .map(|(topic, partition)| json!({ "topic": topic, "partition": partition }));
    json!({
        "id": view.id,
        "state": view.state,
        "producer_id": view.producer_id,
        "producer_epoch": view.producer_epoch,
        "timeout_ms": view.timeout_ms,
        "open_ms": open_ms,
        "partitions": partitions.collect::<Vec<_>>(),
    })
}

fn describe_text(view: &TransactionView, open_ms: Option<i64>) -> String {
    let mut text = format!(
        "transaction {}  {}  producer {}, epoch {}  timeout {}",
        view.id,
        view.state,
        view.producer_id,
        view.producer_epoch,
        human_duration(view.timeout_ms.into()),
    );
    if let Some(open) = open_ms {
        text.push_str(&format!("  open for {}", human_duration(open)));
    }
    if !view.partitions.is_empty() {
        let mut table = new_table(&["TOPIC", "PARTITION"]);
        for (topic, partition) in &view.partitions {
            table.add_row([topic.clone(), partition.to_string()]);
        }
        text.push_str(&format!("\n{}", table.trim_fmt()));
    }
    text
}

async fn abort(cluster: &Cluster, args: &AbortArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    for id in &args.ids {
        admin.abort_transaction(id).await?;
        print_result(
            out,
            args.json,
            &json!({ "id": id, "fenced": true }),
            &format!(
                "{id} no longer has an open transaction; its producer is fenced and must be \
                 restarted"
            ),
        )?;
    }
    Ok(())
}

async fn hanging(
    cluster: &Cluster,
    args: &HangingArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let hanging = admin.hanging_transactions(args.topic.as_deref(), args.older_than).await?;
    let now_ms = cluster.world().wall_ms();
    if hanging.is_empty() && !args.json {
        return print_line(out, "no hanging transactions");
    }
    let mut table = new_table(&["TOPIC", "PARTITION", "START OFFSET", "PRODUCER ID", "IDLE FOR"]);
    for one in &hanging {
        if args.abort {
            admin.abort_hanging(one).await?;
        }
        if args.json {
            let line = json!({
                "topic": one.partition.0, "partition": one.partition.1, "aborted": args.abort,
                "start_offset": one.start_offset, "producer_id": one.producer_id,
                "idle_ms": now_ms - one.last_timestamp_ms,
            });
            print_line(out, &line.to_string())?;
        }
        table.add_row([
            one.partition.0.clone(),
            one.partition.1.to_string(),
            one.start_offset.to_string(),
            one.producer_id.to_string(),
            human_duration(now_ms - one.last_timestamp_ms),
        ]);
    }
    if args.json {
        return Ok(());
    }
    let done = if args.abort { "aborted" } else { "hanging; --abort ends them" };
    print_line(out, &format!("{}\n{} {done}", table.trim_fmt(), hanging.len()))
}
