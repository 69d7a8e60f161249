//! `corelog broker`: runs one broker of a cluster that is managed by separate coordinators.

use broker::config::{BrokerConfig, FileConfig, Membership};
use clap::Args;
use protocol::BrokerId;

use crate::support::error::CliError;
use crate::support::ordinal::ordinal;
use crate::support::serve::{self, ServeArgs};
use crate::support::{advertised, logs};

/// Arguments of `corelog broker`.
#[derive(Debug, Args)]
#[command(after_help = "\
The broker joins the cluster of the given coordinators and prints a line starting with 'ready' once it is serving.
From then on the data directory is bound to this broker id and this cluster.

Examples:
  corelog broker --id 1 --dir /data/1 --coordinators c1:9292,c2:9292,c3:9292 \\
      --kafka 0.0.0.0:9092 --advertise broker-1.example.com:9092 --native 0.0.0.0:9192
  corelog broker --config /etc/corelog/broker.toml

The --config file is TOML with keys named like the flags; [defaults] holds Kafka's broker settings.")]
pub(crate) struct BrokerArgs {
    /// Addresses of the cluster's coordinators; one reachable address is enough.
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    coordinators: Vec<String>,
    #[command(flatten)]
    node: NodeArgs,
}

/// Flags of `broker` and `server`.
#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    /// Broker id, or a name that ends in the id, such as corelog-2.
    #[arg(long, value_name = "N", value_parser = ordinal::<i32>)]
    id: Option<i32>,
    /// The broker's rack: replicas are spread over racks, and consumers can read from the nearest.
    #[arg(long, value_name = "RACK")]
    rack: Option<String>,
    #[command(flatten)]
    pub(crate) serve: ServeArgs,
}

/// Runs the broker until it receives a stop signal.
pub(crate) fn run(args: &BrokerArgs) -> Result<(), CliError> {
    args.node.serve.log.start()?;
    let mut file = args.node.serve.file()?;
    if !args.coordinators.is_empty() {
        file.coordinators.clone_from(&args.coordinators);
    }
    serve(&args.node, file, "broker", |_| Ok(()))
}

/// Runs a broker of the cluster in `file.coordinators`. `before_start` is called once the
/// configuration is complete.
pub(crate) fn serve(
    args: &NodeArgs,
    mut file: FileConfig,
    role: &str,
    before_start: impl FnOnce(&mut BrokerConfig) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let missing = |flag: &str| CliError::Usage(format!("{flag} is missing"));
    let id = args.id.or(file.id).ok_or_else(|| missing("--id"))?;
    let id = BrokerId::new(id)
        .ok_or_else(|| CliError::Usage(format!("--id {id}: a broker id must not be negative")))?;
    if file.coordinators.is_empty() {
        return Err(missing("--coordinators"));
    }
    // Deployment templates expand an unknown zone to an empty string, which means no rack.
    file.rack = args.rack.clone().or(file.rack).filter(|rack| !rack.is_empty());
    if args.serve.dir.is_none() && file.dir.is_none() {
        return Err(missing("--dir"));
    }
    let coordinators = std::mem::take(&mut file.coordinators);
    let membership =
        Membership { coordinators, has_embedded_coordinator: false, cluster_tls: None };
    let sections = serve::ServiceSections::of(&file);
    let mut config = serve::merge(&args.serve, file, id, membership)?;
    logs::starting(role, id.get().into(), &config.dir);
    check_not_replaced(&config)?;
    advertised::check(&config, true)?;
    let services = args.serve.bind_services(&sections, &config, false)?;
    before_start(&mut config)?;
    serve::run(config, services)
}

/// Runs before a coordinator in the same process starts, because that could take its id back too.
fn check_not_replaced(config: &BrokerConfig) -> Result<(), CliError> {
    let file = config.log_dirs()[0].join(broker::config::REPLACED_FILE);
    std::fs::read_to_string(file).map_or(Ok(()), |reason| Err(CliError::Unfinished(reason)))
}
