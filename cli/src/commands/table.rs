//! `corelog table`: lists, resumes and drops Iceberg tables.

use std::io::Write;

use clap::{Args, Subcommand};
use client::{Cluster, tables};
use serde_json::json;

use crate::support::args::ClusterArgs;
use crate::support::connect::{cluster_config, with_cluster};
use crate::support::error::CliError;
use crate::support::iceberg::tables_text;
use crate::support::print::{confirm, print_line, print_result};

/// Subcommands of `corelog table`.
#[derive(Debug, Subcommand)]
pub(crate) enum TableCommand {
    /// List the tables with their lag, bad records, gaps and errors.
    #[command(after_help = "\
Examples:
  corelog topic alter orders --set iceberg.enable=true
  corelog table list")]
    List(CommonArgs),
    /// Acknowledge the gaps of a table, and let a stopped table continue.
    #[command(after_help = "\
A table stops if its topic loses records that the table has, as in an unclean election or a restore. A resumed
table keeps those rows, so a partition and offset can then occur twice. An upsert table reads the
partition again, so its records without a key get a second row.

Examples:
  corelog table resume orders")]
    Resume {
        /// The table's name.
        name: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Remove a table from the catalog and delete its files. This cannot be undone.
    #[command(after_help = "\
If the topic still has iceberg.enable=true, a new table is built from the records that the topic has now.

Examples:
  corelog topic alter orders --set iceberg.enable=false
  corelog table drop orders")]
    Drop {
        /// The table's name.
        name: String,
        /// Do not ask for confirmation on a terminal.
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// The flags of all subcommands.
#[derive(Debug, Args)]
pub(crate) struct CommonArgs {
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Runs the subcommand and writes its output to `out`.
pub(crate) fn run(command: &TableCommand, out: &mut dyn Write) -> Result<(), CliError> {
    let (TableCommand::List(common)
    | TableCommand::Resume { common, .. }
    | TableCommand::Drop { common, .. }) = command;
    with_cluster(cluster_config(&common.cluster)?, async |cluster: Cluster| match command {
        TableCommand::List(_) => match tables::describe(&cluster, None, true).await? {
            all if common.json => {
                all.iter().try_for_each(|it| print_line(out, &json!(it).to_string()))
            }
            all => print_line(out, &tables_text(&all)),
        },
        TableCommand::Resume { name, .. } => {
            if let Some(error) = tables::resume(&cluster, name).await? {
                return Err(CliError::Unfinished(format!(
                    "table {name} is not stopped, but failing: {error}"
                )));
            }
            print_result(
                out,
                common.json,
                &json!({ "name": name, "resumed": true }),
                &format!("resumed table {name}"),
            )
        }
        TableCommand::Drop { name, yes, .. } => {
            if !yes {
                confirm(
                    &format!(
                        "Drop table {name} with all rows, even those that its topic no longer has?"
                    ),
                    "nothing was dropped",
                )?;
            }
            tables::drop_table(&cluster, name).await?;
            let text = format!("dropped table {name}; the Iceberg service deletes its files");
            print_result(out, common.json, &json!({ "name": name, "dropped": true }), &text)
        }
    })
}
