//! `corelog cluster balancer` and `corelog cluster maintenance`.

use std::io::Write;
use std::time::Duration;

use clap::{Args, Subcommand};
use client::Admin;
use inspect::balancer::{AlterBalancer, BalancerQuery, BalancerReport};
use serde_json::json;

use crate::support::args::ClusterArgs;
use crate::support::error::CliError;
use crate::support::print::{counted, id_list, new_table, print_json, print_line, print_result};
use crate::support::size::{duration, human_bytes, human_duration};

/// Subcommands of `corelog cluster balancer`.
#[derive(Debug, Subcommand)]
pub(crate) enum BalancerCommand {
    /// Show the moves with their reasons, what the balancer cannot do, and each broker's load.
    #[command(after_help = "\
The setting balancer.mode selects the goals: off, repair or full.

Examples:
  corelog cluster balancer status
  corelog cluster balancer status --json")]
    Status(CommonArgs),
    /// Start no more moves, not even repairs, until 'resume'.
    #[command(after_help = "\
Examples:
  corelog cluster balancer pause
  corelog cluster balancer pause --cancel")]
    Pause {
        /// Also cancel the balancer's moves in progress, unless a partition needs its new replica.
        #[arg(long)]
        cancel: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// End a pause.
    #[command(after_help = "\
Examples:
  corelog cluster balancer resume")]
    Resume(CommonArgs),
    /// Let the balancer move partitions whose replicas were chosen by hand.
    #[command(after_help = "\
Examples:
  corelog cluster balancer unpin orders
  corelog cluster balancer unpin --all")]
    Unpin {
        /// Topics whose partitions to unpin.
        #[arg(value_name = "TOPIC", required_unless_present = "all")]
        topics: Vec<String>,
        /// Unpin the partitions of all topics.
        #[arg(long, conflicts_with = "topics")]
        all: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// The flags that these commands share.
#[derive(Debug, Args)]
pub(crate) struct CommonArgs {
    /// Print one JSON object.
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

/// Arguments of `corelog cluster maintenance`.
#[derive(Debug, Args)]
#[command(after_help = "\
The command does not stop the broker. While the broker is down, its partitions have one replica less.

Examples:
  corelog cluster maintenance 3 --for 2h
  corelog cluster maintenance 3 --end")]
pub(crate) struct MaintenanceArgs {
    /// Id of the broker.
    #[arg(value_name = "ID")]
    id: i32,
    /// How long the maintenance lasts from now; at most 30 days.
    #[arg(long = "for", value_name = "TIME", value_parser = duration, required_unless_present = "end")]
    time: Option<Duration>,
    /// End the maintenance now.
    #[arg(long, conflicts_with = "time")]
    end: bool,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

impl BalancerCommand {
    pub(super) fn common(&self) -> &CommonArgs {
        match self {
            Self::Status(common)
            | Self::Resume(common)
            | Self::Pause { common, .. }
            | Self::Unpin { common, .. } => common,
        }
    }
}

pub(super) async fn run(
    admin: &Admin,
    command: &BalancerCommand,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    match command {
        BalancerCommand::Status(_) => {}
        BalancerCommand::Pause { cancel, .. } => {
            admin.alter_balancer(&AlterBalancer::Pause { cancel: *cancel }).await?;
        }
        BalancerCommand::Resume(_) => admin.alter_balancer(&AlterBalancer::Resume).await?,
        BalancerCommand::Unpin { topics, all, .. } => {
            let mut views = if *all { admin.describe_all_topics().await? } else { Vec::new() };
            for name in topics {
                views.push((*admin.describe_topic(name).await?).clone());
            }
            let partitions = views.iter().flat_map(|topic| {
                topic.partitions.iter().map(|it| (topic.name().to_owned(), it.index))
            });
            admin.unpin(&Vec::from_iter(partitions)).await?;
        }
    }
    let missing =
        "this cluster has no balancer; a Corelog cluster gets one with 'corelog cluster finalize'";
    let report = admin.balancer_status(BalancerQuery::default()).await?;
    let report = report.ok_or_else(|| CliError::Unfinished(missing.to_owned()))?;
    // The other figures are from the round before the change.
    let text = match command {
        _ if command.common().json => return print_json(out, &json!(report)),
        BalancerCommand::Status(_) => return print_status(&report, out),
        BalancerCommand::Pause { .. } => {
            format!("the balancer is paused, with {} in progress", counted(report.moving, "move"))
        }
        BalancerCommand::Resume(_) => {
            format!("the balancer is no longer paused (mode {})", report.mode)
        }
        BalancerCommand::Unpin { .. } => {
            format!("{} still pinned", counted(report.pinned_partitions, "partition"))
        }
    };
    print_line(out, &text)
}

pub(super) async fn maintain(
    admin: &Admin,
    args: &MaintenanceArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let (broker, time) = (args.id, args.time.unwrap_or_default());
    let duration_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    admin.alter_balancer(&AlterBalancer::Maintenance { broker, duration_ms }).await?;
    let text = match duration_ms {
        0 => format!("broker {broker} is not in maintenance"),
        ms => format!(
            "broker {broker} is in maintenance for {}; no rebuild of its replicas starts until then",
            human_duration(ms as i64)
        ),
    };
    print_result(
        out,
        args.common.json,
        &json!({ "broker": broker, "duration_ms": duration_ms }),
        &text,
    )
}

fn print_status(report: &BalancerReport, out: &mut dyn Write) -> Result<(), CliError> {
    let explanation = match report.state.as_str() {
        "off" => "; the setting balancer.mode turns it on",
        "paused" => "; 'corelog cluster balancer resume' continues",
        "starting" => "; the controller or a broker is new, and load reports are being collected",
        "waiting" => "; see the notes on the brokers",
        _ => "",
    };
    print_line(
        out,
        &format!("the balancer is {} (mode {}){explanation}", report.state, report.mode),
    )?;
    for stall in &report.stalls {
        print_line(out, &format!("stalled ({}): {}", stall.goal, stall.reason))?;
    }
    if report.moving + report.queued_moves > 0 {
        let (moving, bytes) = (counted(report.moving, "move"), human_bytes(report.queued_bytes));
        print_line(
            out,
            &format!(
                "{moving} in progress; {} more planned, with {bytes} to copy",
                report.queued_moves
            ),
        )?;
    }
    if report.pinned_partitions > 0 {
        let count = counted(report.pinned_partitions, "partition");
        print_line(
            out,
            &format!(
                "{count} pinned by a manual assignment; 'corelog cluster balancer unpin' ends that"
            ),
        )?;
    }
    if !report.moves.is_empty() {
        let mut table = new_table(&["PARTITION", "FROM", "TO", "COPIED", "TIME LEFT", "REASON"]);
        for it in &report.moves {
            table.add_row([
                format!("{}:{}", it.topic, it.partition),
                id_list(&it.from),
                id_list(&it.to),
                format!("{} of {}", human_bytes(it.copied_bytes), human_bytes(it.total_bytes)),
                it.seconds_left.map_or("unknown".to_owned(), |it| {
                    human_duration((it as i64).saturating_mul(1000))
                }),
                it.obstacle
                    .as_ref()
                    .map_or(it.reason.clone(), |why| format!("{} ({why})", it.reason)),
            ]);
        }
        print_line(out, &format!("\n{}", table.trim_fmt()))?;
    }
    let mut table =
        new_table(&["BROKER", "REPLICAS", "DATA", "DISK USED", "LEADER TRAFFIC", "NOTE"]);
    for it in &report.brokers {
        let used = (100 * (it.bytes + it.other_bytes) + it.capacity_bytes / 2)
            .checked_div(it.capacity_bytes);
        let figures = [
            it.replicas.to_string(),
            human_bytes(it.bytes),
            used.map_or("-".to_owned(), |it| format!("{} %", it.min(100))),
            format!("{}/s", human_bytes(it.leader_traffic)),
        ];
        let figures = figures.map(|text| if it.is_measured { text } else { "-".to_owned() });
        table.add_row([&[it.id.to_string()][..], &figures, it.note.as_slice()].concat());
    }
    print_line(out, &format!("\n{}", table.trim_fmt()))
}
