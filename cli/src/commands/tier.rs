//! `corelog tier`: restores a lost cluster from its object store, and checks that store.

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use client::{Admin, Cluster};
use inspect::tiering::TieringQuery;
use runtime::ObjectStore;

use crate::support::args::ClusterArgs;
use crate::support::connect::{cluster_config, with_cluster};
use crate::support::error::CliError;
use crate::support::object_storage;

mod restore;
mod scrub;

/// Subcommands of `corelog tier`.
#[derive(Debug, Subcommand)]
pub(crate) enum TierCommand {
    /// Rebuild a lost cluster in a new one: topics, schemas, groups, users, ACLs and settings.
    #[command(after_help = "\
Start the new cluster with the lost cluster's --object-storage first, and run this as a super user. The
new cluster takes over the objects, so the old one must never run again. The command prints which offsets
are missing, and can be repeated: what you have changed or deleted since stays as it is.
See docs/user/runbooks/disaster-recovery.md.

Exit code: 0 if everything in the object store was restored, and 1 if something is named as left out.

Examples:
  corelog tier restore --key-file backup.key --dry-run
  corelog tier restore --key-file backup.key
  corelog tier restore --topic orders --replication-factor 1")]
    Restore(restore::RestoreArgs),
    /// Compare the object store with the cluster's metadata, to find missing and orphaned objects.
    #[command(after_help = "\
The command lists objects without reading them; 'corelog log verify URL' checks their contents.

Exit code: 0 if nothing is missing or orphaned, otherwise 1.

Examples:
  corelog tier scrub
  corelog tier scrub --delete-orphans")]
    Scrub(scrub::ScrubArgs),
}

/// The flags that both subcommands have.
#[derive(Debug, Args)]
struct TierArgs {
    /// The object store, which this command accesses itself [default: the brokers' URL].
    #[arg(long, value_name = "URL")]
    object_storage: Option<String>,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Runs the subcommand and writes its output to `out`.
pub(crate) fn run(command: &TierCommand, out: &mut dyn Write) -> Result<ExitCode, CliError> {
    let common = match command {
        TierCommand::Restore(args) => &args.common,
        TierCommand::Scrub(args) => &args.common,
    };
    with_cluster(cluster_config(&common.cluster)?, async |cluster: Cluster| {
        let store = open_store(&cluster, common).await?;
        match command {
            TierCommand::Restore(args) => restore::run(&cluster, &store, args, out).await,
            TierCommand::Scrub(args) => scrub::run(&cluster, &store, args, out).await,
        }
    })
}

async fn open_store(cluster: &Cluster, args: &TierArgs) -> Result<ObjectStore, CliError> {
    if let Some(url) = &args.object_storage {
        return object_storage::open(url);
    }
    // No topic has this name, so the reports hold only the URL.
    let query = TieringQuery { topic: Some(String::new()), problems_only: false };
    let mut urls = Vec::new();
    for (_, report) in Admin::new(cluster).inspect_all(&query, Duration::from_secs(10)).await? {
        urls.push(report?.object_storage);
    }
    urls.dedup();
    match &urls[..] {
        [Some(url)] => object_storage::open(url),
        _ => Err(CliError::Usage(
            "start all brokers with the same --object-storage, or pass the URL to this command"
                .to_owned(),
        )),
    }
}

/// Formats offsets as `first-last`.
fn offsets_text(offsets: &std::ops::Range<i64>) -> String {
    format!("{}-{}", offsets.start, offsets.end - 1)
}
