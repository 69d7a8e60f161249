//! `corelog cluster backup`: copies the cluster's metadata from the running brokers to a file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use client::{Admin, ClientError, Cluster, ClusterConfig, ErrorCode};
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
Without ACLs, run this on a broker's machine, with that broker's built-in listener as --bootstrap.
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
    let silent: Vec<_> = registered.filter(|id| !responded.contains_key(id)).collect();
    let newer = responded.iter().filter(|(_, version)| **version > backup.version.get());
    let newer: Vec<_> = newer.map(|(id, _)| *id).collect();
    let (topics, partitions) = (image.topic_count(), image.partition_count());
    if args.json {
        let report = json!({
            "file": args.file.to_string_lossy(), "bytes": bytes.len(),
            "cluster_id": backup.cluster_id, "metadata_version": backup.version.get(),
            "broker": broker, "unreachable_brokers": silent, "brokers_with_newer_metadata": newer,
            "topics": topics, "partitions": partitions,
        });
        return print_line(out, &report.to_string());
    }
    for id in silent {
        print_line(out, &format!("broker {id} did not respond; it may have newer metadata"))?;
    }
    for id in newer {
        print_line(
            out,
            &format!("broker {id} has newer metadata, but serves it only on its machine"),
        )?;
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

/// Returns the newest metadata that a broker serves, and the version of each that responded.
async fn fetch(
    world: &World,
    config: ClusterConfig,
) -> Result<(BackupReport, BTreeMap<i32, i64>), CliError> {
    // The whole metadata is one response.
    let config = ClusterConfig { response_bytes_max: i32::MAX as usize, ..config };
    let mut addresses: BTreeSet<String> = config.bootstrap.iter().cloned().collect();
    // After the loss of the quorum, brokers may be isolated and reject Metadata requests.
    let connected = world.timeout(VERSION_TIMEOUT, Cluster::connect(world, config.clone())).await;
    let cluster = connected.ok().and_then(Result::ok);
    let cluster = cluster.unwrap_or_else(|| Cluster::unconnected(world, config));
    addresses.extend(cluster.view().brokers.iter().map(client::Broker::address));
    let (admin, query) = (Admin::new(&cluster), BackupQuery { version_only: true });
    let (mut responded, mut silent) = (Vec::new(), Vec::new());
    let mut error = CliError::Unfinished("no broker responded in time".to_owned());
    for address in &addresses {
        match world.timeout(VERSION_TIMEOUT, admin.inspect_at(address, &query)).await {
            Ok(Ok(report)) => responded.push((report.version, report.broker, address)),
            Ok(Err(failure)) => error = failure.into(),
            Err(_elapsed) => silent.push(address.as_str()),
        }
    }
    responded.sort_unstable();
    let versions = responded.iter().map(|(version, broker, _)| (*broker, *version)).collect();
    for (_, _, address) in responded.iter().rev() {
        match admin.inspect_at(address, &BackupQuery::default()).await {
            Ok(report) => return Ok((report, versions)),
            // Without ACLs, only the broker on this machine serves the file.
            Err(
                denied @ ClientError::Rejected {
                    code: ErrorCode::ClusterAuthorizationFailed, ..
                },
            ) => {
                error = match silent.join(", ").as_str() {
                    "" => denied.into(),
                    silent => CliError::Unfinished(format!(
                        "no response from {silent}, and the other brokers refuse: {denied}"
                    )),
                };
            }
            Err(failure) => return Err(failure.into()),
        }
    }
    Err(error)
}
