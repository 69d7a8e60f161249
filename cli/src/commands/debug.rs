//! `corelog debug bundle`: packs what is needed to diagnose a cluster into one archive.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use client::Cluster;

use crate::commands::doctor;
use crate::support::args::ClusterArgs;
use crate::support::connect::{cluster_config, with_cluster};
use crate::support::error::CliError;
use crate::support::print::{note, print_result};
use crate::support::size::human_bytes;

/// Subcommands of `corelog debug`.
#[derive(Debug, Subcommand)]
pub(crate) enum DebugCommand {
    /// Pack the incidents, metrics, settings and clients of all brokers, and a trace, into one
    /// archive.
    #[command(after_help = "\
The archive has no records and no secrets. It does have the names of topics, groups, users and
clients, and client addresses. Needs the Describe permission on the cluster, and DescribeConfigs for
the settings.

Examples:
  corelog debug bundle
  corelog debug bundle --dir /var/lib/corelog -o /tmp/bundle.tar.gz")]
    Bundle(BundleArgs),
}

/// Arguments of `corelog debug bundle`.
#[derive(Debug, Args)]
pub(crate) struct BundleArgs {
    /// The file to write [default: corelog-debug-TIME.tar.gz].
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// How long to record the trace; 0 leaves it out.
    #[arg(long, default_value_t = 5)]
    seconds: u16,
    /// The data directory of a broker on this machine, for the disk checks of `corelog doctor`.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Runs the command and writes its output to `out`.
pub(crate) fn run(command: &DebugCommand, out: &mut dyn Write) -> Result<(), CliError> {
    let DebugCommand::Bundle(args) = command;
    let (mut bundle, now_ms) =
        with_cluster(cluster_config(&args.cluster)?, async |cluster: Cluster| {
            note!("Collecting reports and {} s of trace...", args.seconds);
            let duration = Duration::from_secs(args.seconds.into());
            let bundle = service_telemetry::bundle::collect(&cluster, duration).await?;
            Ok((bundle, cluster.world().wall_ms()))
        })?;
    // After the trace, because the disk check would show in it.
    let mut report = b"The machine on which the bundle was made:\n".to_vec();
    doctor::print_report(args.dir.as_deref(), &mut report)?;
    bundle.add("doctor.txt", report);

    let path = args.output.clone().unwrap_or_else(|| {
        let now = jiff::Timestamp::from_millisecond(now_ms).unwrap_or_default();
        format!("corelog-debug-{}.tar.gz", now.strftime("%Y%m%dT%H%M%SZ")).into()
    });
    let written = bundle.to_tar_gz().and_then(|archive| {
        let mut options = std::fs::OpenOptions::new();
        let options = options.write(true).create(true).truncate(true).mode(0o600);
        options.open(&path)?.write_all(&archive).map(|()| archive.len())
    });
    let bytes = written.map_err(|error| CliError::File { path: path.clone(), error })?;
    for missing in &bundle.missing {
        note!("corelog: missing from the bundle: {missing}");
    }
    let json = serde_json::json!({ "file": path.to_string_lossy(), "bytes": bytes, "missing": bundle.missing });
    print_result(
        out,
        args.json,
        &json,
        &format!("Wrote {} ({}).", path.display(), human_bytes(bytes as u64)),
    )
}
