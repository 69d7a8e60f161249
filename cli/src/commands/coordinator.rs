//! `corelog coordinator`: runs one node of the Raft quorum that manages the cluster metadata.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::ToSocketAddrs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ::broker::config::FileClusterTls;
use clap::Args;
use coordinator::{CoordinatorConfig, Quorum};
use metadata::config::{Role, validate_startup_settings};
use runtime::IoBackend;
use security::nodes::Node;
use serde::Deserialize;

use crate::support::error::CliError;
use crate::support::logs::{self, LogArgs};
use crate::support::members;
use crate::support::ordinal::ordinal;
use crate::support::serve::{parse_io, socket_addr};
use crate::support::settings::format_toml_error;

/// Arguments of `corelog coordinator`.
#[derive(Debug, Args)]
#[command(after_help = "\
One, three or five coordinators form a quorum, which is available while a majority is running. A new cluster
forms once all coordinators in --quorum have started. Each prints a line starting with 'ready' once it
listens, logs to standard error, and stops cleanly on Ctrl-C.

Examples:
  corelog coordinator --id 1 --dir /data/c1 --listen 0.0.0.0:9292 --quorum 1@c1:9292,2@c2:9292,3@c3:9292

The --config file is TOML: io (as --io), session-ms (2000), reconnect-ms (500), balance-ms (30000), partitions-max,
any-file-system; [defaults] holds Kafka's broker settings that apply unless set for the cluster, such as
\"num.partitions\" = 6.")]
pub(crate) struct CoordinatorArgs {
    /// Coordinator id, or a name that ends in the id, such as coordinator-2.
    #[arg(long, value_name = "N", value_parser = ordinal::<u32>)]
    id: u32,
    /// Directory for the metadata log; created if it does not exist.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Address to listen on for brokers and other coordinators.
    #[arg(long, value_name = "HOST:PORT")]
    listen: String,
    /// Listen address for metrics and health checks, such as 127.0.0.1:9645 [default: none].
    #[arg(long, value_name = "HOST:PORT")]
    admin: Option<String>,
    /// Ids and advertised addresses of all coordinators, including this one.
    #[arg(long, value_name = "N@HOST:PORT,...")]
    quorum: String,
    /// The I/O backend [default: uring, or epoll where io_uring is forbidden].
    #[arg(long, value_name = "uring|epoll|glommio", env = "CORELOG_IO")]
    io: Option<IoBackend>,
    /// Read settings from this TOML file; unknown keys are errors.
    #[arg(long, value_name = "FILE", env = "CORELOG_COORDINATOR_CONFIG")]
    config: Option<PathBuf>,
    #[command(flatten)]
    log: LogArgs,
}

/// The contents of the `--config` file.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
struct FileConfig {
    /// The I/O backend: `uring`, `epoll` or `glommio`.
    io: Option<String>,
    /// Time without a heartbeat after which a broker is fenced, in milliseconds. Default: 2000.
    session_ms: Option<u64>,
    /// Replaces `session-ms` after the broker's connection has closed. Default: 500.
    reconnect_ms: Option<u64>,
    /// Interval between preferred leader elections, in milliseconds. Default: 30000.
    balance_ms: Option<u64>,
    /// Maximum number of partitions in the cluster. Default: 200000.
    partitions_max: Option<usize>,
    /// Accept a non-durable file system such as tmpfs.
    any_file_system: bool,
    /// Mutual TLS between the nodes of the cluster.
    members: Option<FileClusterTls>,
    /// Cluster-wide settings under their Kafka names, such as `default.replication.factor`.
    defaults: BTreeMap<String, toml::Value>,
}

/// Runs the coordinator until it receives a stop signal.
pub(crate) fn run(args: &CoordinatorArgs) -> Result<(), CliError> {
    args.log.start()?;
    logs::starting("coordinator", args.id.into(), &args.dir);
    let file = args.config.as_deref().map(read_file).transpose()?.unwrap_or_default();
    let id = args.id;
    coordinator::run(config(args, file)?, move |address| {
        crate::support::notify::ready();
        let mut out = std::io::stdout().lock();
        let written = writeln!(out, "ready: coordinator {id} on {address}");
        if written.and_then(|()| out.flush()).is_err() {
            tracing::warn!("cannot write to standard output; continuing to serve");
        }
    })
    .map_err(CliError::Coordinator)
}

fn config(args: &CoordinatorArgs, file: FileConfig) -> Result<CoordinatorConfig, CliError> {
    let quorum = Quorum::parse(&args.quorum).map_err(|error| CliError::Usage(error.to_string()))?;
    let invalid = |reason: &str| {
        CliError::Usage(format!("{:?} is not a HOST:PORT address: {reason}", args.listen))
    };
    let found = args.listen.to_socket_addrs().map_err(|error| invalid(&error.to_string()))?;
    let listen =
        found.into_iter().next().ok_or_else(|| invalid("the host name did not resolve"))?;
    let mut config = CoordinatorConfig::new(args.id, &args.dir, listen, quorum);
    let time = |millis: Option<u64>, default| millis.map_or(default, Duration::from_millis);
    config.io = args.io.map_or_else(|| parse_io(file.io.as_deref()), |io| Ok(Some(io)))?;
    config.admin = args.admin.as_deref().map(socket_addr).transpose()?;
    config.session_timeout = time(file.session_ms, config.session_timeout);
    config.reconnect_timeout = time(file.reconnect_ms, config.reconnect_timeout);
    config.balance_interval = time(file.balance_ms, config.balance_interval);
    config.partitions_max = file.partitions_max.unwrap_or(config.partitions_max);
    config.any_file_system = file.any_file_system;
    let folder = args.config.as_deref().and_then(Path::parent).unwrap_or(Path::new(""));
    config.members = file
        .members
        .map(|it| members::load(&it, folder, Node::Coordinator(args.id)))
        .transpose()?;
    let settings = broker::config::flatten_settings(&file.defaults);
    let checked =
        validate_startup_settings(&settings, Role::Coordinator).map_err(CliError::Usage)?;
    for note in checked.notes {
        tracing::warn!("{note}");
    }
    config.settings = checked.settings;
    Ok(config)
}

fn read_file(path: &Path) -> Result<FileConfig, CliError> {
    let config_error = |what: String| CliError::Config { path: path.to_owned(), what };
    let text = std::fs::read_to_string(path).map_err(|error| config_error(error.to_string()))?;
    toml::from_str(&text).map_err(|error| config_error(format_toml_error(&error, &text)))
}
