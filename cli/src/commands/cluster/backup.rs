//! `corelog cluster backup`: copies the cluster's metadata from the running brokers to a file.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use client::{Admin, Cluster, ClusterConfig};
use inspect::backup::{BackupQuery, BackupReport};
use metadata::Image;
use metadata::backup::Backup;
use runtime::World;
use serde_json::json;

use crate::support::args::ClusterArgs;
use crate::support::connect::cluster_config;
use crate::support::error::CliError;
use crate::support::members::write_secret;
use crate::support::print::print_line;

/// How long each broker may take to report its metadata version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `corelog cluster backup`.
#[derive(Debug, Args)]
#[command(after_help = "\
The backup has topics, replica assignments, configs, ACLs, quotas and SCRAM credentials, but no records and no
consumer offsets. Keep it secret. It is taken from the broker with the newest metadata, so it needs no quorum.
Restore it with 'corelog cluster recover --backup FILE'.

Examples:
  corelog cluster backup metadata.backup")]
pub(crate) struct BackupArgs {
    /// The file to write. An existing file is replaced once the new backup is complete.
    file: PathBuf,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

pub(super) fn run(args: &BackupArgs, out: &mut dyn Write) -> Result<(), CliError> {
    crate::support::logs::to_stderr("warn");
    let config = cluster_config(&args.cluster)?;
    let fetched = client::block_on(|world| async move { fetch(&world, config).await });
    let (report, responded) = fetched.map_err(CliError::Runtime)??;
    let broker = report.broker;
    let invalid = |why: String| CliError::Unfinished(format!("broker {broker}: {why}"));
    let bytes = security::base64::decode(&report.file).unwrap_or_default();
    let backup = Backup::decode(&bytes).map_err(|error| invalid(error.to_string()))?;
    let image = Image::restore(backup.version, &backup.records);
    let image = image.map_err(|error| invalid(error.to_string()))?;
    write_secret(&args.file, &bytes)?;
    let registered = image.brokers().map(|it| it.broker.get());
    let silent: Vec<_> = registered.filter(|id| !responded.contains(id)).collect();
    let (topics, partitions) = (image.topic_count(), image.partition_count());
    if args.json {
        let report = json!({
            "file": args.file.to_string_lossy(), "bytes": bytes.len(),
            "cluster_id": backup.cluster_id, "metadata_version": backup.version.get(),
            "broker": broker, "unreachable_brokers": silent,
            "topics": topics, "partitions": partitions,
        });
        return print_line(out, &report.to_string());
    }
    for id in silent {
        print_line(out, &format!("broker {id} did not respond; it may have newer metadata"))?;
    }
    let (file, Backup { cluster_id, version, .. }) = (args.file.display(), backup);
    print_line(
        out,
        &format!(
            "wrote {file}: cluster {cluster_id}, metadata version {version} from broker {broker}, \
             {topics} topics, {partitions} partitions"
        ),
    )
}

/// Returns the newest metadata, and the ids of the brokers that responded.
async fn fetch(world: &World, config: ClusterConfig) -> Result<(BackupReport, Vec<i32>), CliError> {
    let mut addresses: BTreeSet<String> = config.bootstrap.iter().cloned().collect();
    // After the loss of the quorum, brokers may be isolated and reject Metadata requests.
    let connected = world.timeout(VERSION_TIMEOUT, Cluster::connect(world, config.clone())).await;
    let cluster = connected.ok().and_then(Result::ok);
    let cluster = cluster.unwrap_or_else(|| Cluster::unconnected(world, config));
    addresses.extend(cluster.view().brokers.iter().map(client::Broker::address));
    let (admin, query) = (Admin::new(&cluster), BackupQuery { version_only: true });
    let mut responded = Vec::new();
    let mut error = CliError::Unfinished("no broker responded in time".to_owned());
    for address in &addresses {
        match world.timeout(VERSION_TIMEOUT, admin.inspect_at(address, &query)).await {
            Ok(Ok(report)) => responded.push((report.version, report.broker, address)),
            Ok(Err(failure)) => error = failure.into(),
            Err(_elapsed) => {}
        }
    }
    let (_, _, newest) = responded.iter().max().ok_or(error)?;
    let report = admin.inspect_at(newest, &BackupQuery::default()).await?;
    Ok((report, responded.iter().map(|(_, broker, _)| *broker).collect()))
}
