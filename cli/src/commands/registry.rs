//! `corelog registry`: the schema registry as its own process.

use std::path::{Path, PathBuf};

use broker::config::FileConfig;
use clap::Args;
use runtime::IoBackend;

use crate::support::error::CliError;
use crate::support::logs::LogArgs;
use crate::support::registry::{DEFAULT_ADDRESS, RegistrySettings};
use crate::support::serve::{parse_io, read_file, socket_addr, usage};
use crate::support::services::standalone;

/// Arguments of `corelog registry`.
#[derive(Debug, Args)]
#[command(after_help = "\
Serves the REST API of Confluent Schema Registry and stores the schemas in the topic _schemas of a
Corelog or Apache Kafka cluster. Several registries can share one cluster. 'corelog dev' includes a
registry, and 'corelog broker --registry HOST:PORT' adds one to a broker.

Examples:
  corelog registry --bootstrap kafka-1:9092,kafka-2:9092
  corelog registry --config registry.toml

The --config file has the format of a broker's. The registry uses [registry] and the authorization
settings; see docs/user/schema-registry.md.")]
pub(crate) struct RegistryArgs {
    /// Listen address [default: 127.0.0.1:8081].
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Bootstrap brokers, separated by commas [default: 127.0.0.1:9092].
    #[arg(long, short = 'b', value_name = "HOST:PORT,...", env = "CORELOG_BOOTSTRAP")]
    bootstrap: Option<String>,
    /// The I/O backend [default: uring, or epoll where io_uring is forbidden].
    #[arg(long, value_name = "uring|epoll", env = "CORELOG_IO")]
    io: Option<IoBackend>,
    /// Read settings from this TOML file. Flags take precedence; unknown keys are errors.
    #[arg(long, value_name = "FILE", env = "CORELOG_CONFIG")]
    config: Option<PathBuf>,
    #[command(flatten)]
    log: LogArgs,
}

/// Runs the registry until it receives a stop signal.
pub(crate) fn run(args: &RegistryArgs) -> Result<(), CliError> {
    args.log.start()?;
    tracing::info!(version = env!("CARGO_PKG_VERSION"), role = "registry", "starting Corelog");
    let file = args.config.as_deref().map_or_else(|| Ok(FileConfig::default()), read_file)?;
    let folder = args.config.as_deref().and_then(Path::parent).unwrap_or(Path::new(""));
    let io = args.io.map_or_else(|| parse_io(file.io.as_deref()), |io| Ok(Some(io)))?;
    // The cluster's ACLs apply whenever it has an authorizer, even if the file does not mention it.
    let authorization = file.authorization().map_err(usage)?.unwrap_or_default();
    let mut settings = file.registry;
    let bootstrap = args.bootstrap.clone().or(settings.bootstrap);
    settings.bootstrap = bootstrap.or_else(|| Some("127.0.0.1:9092".to_owned()));
    let address = args.listen.as_ref().or(settings.address.as_ref());
    let address = address.map_or(Ok(DEFAULT_ADDRESS), |text| socket_addr(text))?;
    let (address, authorization) = (Some(address), Some(authorization));
    let settings = RegistrySettings { file: settings, address, authorization };
    let listener = settings.bind(folder, io)?;
    standalone::serve("registry", listener, io, || settings.start(folder, io, None))
}
