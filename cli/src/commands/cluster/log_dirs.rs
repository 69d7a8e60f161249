//! `corelog cluster log-dirs`.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use client::{Admin, LogDir};
use inspect::disk::{DirectoryReport, DiskQuery};
use serde_json::json;

use super::balancer::CommonArgs;
use crate::support::error::CliError;
use crate::support::print::{counted, new_table, note, print_result};
use crate::support::size::human_bytes;

/// Subcommands of `corelog cluster log-dirs`.
#[derive(Debug, Subcommand)]
pub(crate) enum LogDirsCommand {
    /// Show the directories of the running brokers, and the moves between them.
    #[command(after_help = "\
Examples:
  corelog cluster log-dirs list
  corelog cluster log-dirs list --broker 2 --json    with every replica")]
    List {
        /// Only this broker.
        #[arg(long, value_name = "ID")]
        broker: Option<i32>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Start moving replicas to another directory of their broker.
    #[command(after_help = "\
To cancel a move, name the replica's current directory in --to.

Examples:
  corelog cluster log-dirs move --broker 2 --topic orders --partition 7 --to /mnt/disk2
  corelog cluster log-dirs move --broker 2 --from /mnt/disk3 --to /mnt/disk2")]
    Move(MoveArgs),
}

/// Arguments of `corelog cluster log-dirs move`.
#[derive(Debug, Args)]
pub(crate) struct MoveArgs {
    /// Id of the broker.
    #[arg(long, value_name = "ID")]
    broker: i32,
    /// The directory that receives the replicas.
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Only the replicas in this directory.
    #[arg(long, value_name = "DIR", required_unless_present = "topic")]
    from: Option<PathBuf>,
    /// Only the replicas of this topic.
    #[arg(long)]
    topic: Option<String>,
    /// Only this partition of the topic.
    #[arg(long, value_name = "INDEX", requires = "topic")]
    partition: Option<i32>,
    #[command(flatten)]
    common: CommonArgs,
}

impl LogDirsCommand {
    pub(super) fn common(&self) -> &CommonArgs {
        match self {
            Self::List { common, .. } | Self::Move(MoveArgs { common, .. }) => common,
        }
    }
}

pub(super) async fn run(
    admin: &Admin,
    command: &LogDirsCommand,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let (json, text) = match command {
        LogDirsCommand::List { broker, .. } => list(admin, *broker).await?,
        LogDirsCommand::Move(args) => {
            let count = start_moves(admin, args).await?;
            let text = format!(
                "requested {} in {}; 'corelog cluster log-dirs list' shows the progress",
                counted(count, "replica"),
                args.to.display()
            );
            (json!({ "replicas": count }), text)
        }
    };
    print_result(out, command.common().json, &json, &text)
}

async fn list(admin: &Admin, only: Option<i32>) -> Result<(serde_json::Value, String), CliError> {
    let running = admin.describe_cluster().await?.brokers;
    let mut table =
        new_table(&["BROKER", "DIRECTORY", "STATE", "REPLICAS", "DATA", "FREE", "NOTE"]);
    let (mut brokers, mut failure) = (Vec::new(), None);
    for id in only.map_or_else(|| running.iter().map(|it| it.id).collect(), |id| vec![id]) {
        match admin.describe_log_dirs(id).await {
            Ok(all) => {
                // Apache Kafka has no such report.
                let details = admin
                    .inspect(id, &DiskQuery {})
                    .await
                    .map(|it| it.directories)
                    .unwrap_or_default();
                table.add_rows(all.iter().map(|it| {
                    row(id, it, &all, details.iter().find(|found| found.path == it.path))
                }));
                for gone in details.iter().filter(|it| all.iter().all(|dir| dir.path != it.path)) {
                    table.add_row([
                        &id.to_string(),
                        &*gone.path,
                        "offline",
                        "-",
                        "-",
                        "-",
                        "not in log-dirs",
                    ]);
                }
                brokers.push(json!({ "id": id, "log_dirs": all, "details": details }));
            }
            Err(error) => {
                note!("broker {id} is left out: {error}");
                failure = Some(error);
            }
        }
    }
    match failure.filter(|_| brokers.is_empty()) {
        Some(error) => Err(error.into()),
        None => Ok((json!({ "brokers": brokers }), table.trim_fmt())),
    }
}

fn row(
    broker: i32,
    dir: &LogDir,
    all: &[LogDir],
    details: Option<&DirectoryReport>,
) -> Vec<String> {
    if dir.is_offline {
        return vec![broker.to_string(), dir.path.clone(), "offline".to_owned()];
    }
    let state = details.map(|it| &*it.state).filter(|it| *it != "healthy").unwrap_or("online");
    let (moving, held): (Vec<_>, Vec<_>) = dir.replicas.iter().partition(|it| it.is_future);
    let names =
        std::collections::BTreeSet::from_iter(moving.iter().map(|it| (&it.topic, it.partition)));
    let sources = all
        .iter()
        .flat_map(|it| &it.replicas)
        .filter(|it| !it.is_future && names.contains(&(&it.topic, it.partition)));
    let [copied, total, data] = [&moving, &sources.collect(), &held]
        .map(|all| human_bytes(all.iter().map(|it| it.bytes).sum()));
    let mut notes = Vec::from_iter(dir.is_cordoned.then(|| "cordoned".to_owned()));
    notes.extend(
        details
            .filter(|it| it.deleted_replicas > 0)
            .map(|it| format!("{} of deleted topics", counted(it.deleted_replicas, "replica"))),
    );
    if !moving.is_empty() {
        let verb = if dir.is_cordoned || state != "online" { "waiting to move" } else { "moving" };
        notes
            .push(format!("{} {verb} here, {copied} of {total}", counted(moving.len(), "replica")));
        notes.extend(
            details.and_then(|it| it.move_error.as_ref()).map(|it| format!("last failure: {it}")),
        );
    }
    let free = dir.free_bytes.map_or("-".to_owned(), human_bytes);
    vec![
        broker.to_string(),
        dir.path.clone(),
        state.to_owned(),
        held.len().to_string(),
        data,
        free,
        notes.join("; "),
    ]
}

async fn start_moves(admin: &Admin, args: &MoveArgs) -> Result<usize, CliError> {
    let (broker, all) = (args.broker, admin.describe_log_dirs(args.broker).await?);
    let find = |path: &PathBuf| {
        let online = all.iter().filter(|it| !it.is_offline);
        online.clone().find(|it| Path::new(&it.path) == path).ok_or_else(|| {
            let known = Vec::from_iter(online.map(|it| it.path.as_str())).join(", ");
            CliError::Unfinished(format!(
                "{} is not an online directory of broker {broker}; these are: {known}",
                path.display()
            ))
        })
    };
    let (from, to) = (args.from.as_ref().map(find).transpose()?, find(&args.to)?);
    let (mut replicas, mut bytes) = (Vec::new(), None);
    for dir in all.iter().filter(|it| from.is_none_or(|from| from.path == it.path)) {
        for it in dir.replicas.iter().filter(|it| !it.is_future) {
            if args.topic.as_ref().is_none_or(|topic| *topic == it.topic)
                && args.partition.is_none_or(|index| index == it.partition)
            {
                replicas.push((it.topic.clone(), it.partition));
                if dir.path != to.path {
                    *bytes.get_or_insert(0) += it.bytes;
                }
            }
        }
    }
    let space =
        to.free_bytes.zip(to.total_bytes).map(|(free, total)| free.saturating_sub(total / 10));
    let obstacle = match bytes {
        _ if replicas.is_empty() => format!("broker {broker} has no such replica online"),
        Some(_) if to.is_cordoned => format!("{} is in the broker's cordoned.log.dirs", to.path),
        Some(bytes) if space.is_some_and(|it| it < bytes) => {
            format!("{} would be over 90 % full with another {}", to.path, human_bytes(bytes))
        }
        _ => {
            return Ok(admin
                .move_to_log_dir(broker, &to.path, &replicas)
                .await
                .map(|()| replicas.len())?);
        }
    };
    Err(CliError::Unfinished(obstacle))
}
