//! `corelog dev`: runs a coordinator and a broker in one process. Other nodes can join later.

use broker::config::{BrokerConfig, Membership};
use clap::Args;
use coordinator::{CoordinatorConfig, EmbeddedCoordinator, InitialState, Quorum};
use metadata::config::{Role, validate_startup_settings};
use protocol::BrokerId;
use security::nodes::Node;

use crate::support::demo::Demo;
use crate::support::error::CliError;
use crate::support::serve::{self, ServeArgs, reachable, socket_addr};
use crate::support::{advertised, logs};

/// The id of both the broker and its embedded coordinator.
const NODE_ID: u32 = 1;

/// Arguments of `corelog dev`.
#[derive(Debug, Args)]
#[command(after_help = "\
The process prints a line starting with 'ready' once it is serving, logs to standard error, and stops cleanly on
Ctrl-C. Records are on disk before they are acknowledged, as with 'corelog broker'.

It runs a coordinator and a broker. More of both can join without interrupting clients: set --coordinator to
an address that they can reach, and see docs/user/grow-a-cluster.md.

Examples:
  corelog dev
  corelog dev --demo      then open the console at the address in the ready line
  corelog dev --dir /data/corelog --memory 4GiB
  corelog dev --kafka 0.0.0.0:9092 --advertise broker.example.com:9092
  corelog dev --config corelog.toml

The --config file is TOML with keys named like the flags; [defaults] holds Kafka's broker settings,
such as \"log.retention.hours\" = 72, and [limits] caps what clients may use.")]
pub(crate) struct DevArgs {
    /// Listen address of the embedded coordinator, for nodes that join [default: 127.0.0.1 and any
    /// free port].
    #[arg(long, value_name = "HOST:PORT")]
    coordinator: Option<String>,
    /// Run a small sample workload, so that the console has something to show. It creates topics
    /// whose names start with shop. and dlq.shop.
    #[arg(long)]
    demo: bool,
    #[command(flatten)]
    serve: ServeArgs,
}

/// Runs the coordinator and the broker until the process receives a stop signal.
pub(crate) fn run(args: &DevArgs) -> Result<(), CliError> {
    args.serve.log.start()?;
    let file = args.serve.file()?;
    let named = args.coordinator.clone().or_else(|| file.coordinator.clone());
    let id = i32::try_from(NODE_ID).ok().and_then(BrokerId::new).expect("1 is a valid broker id");
    let membership =
        Membership { coordinators: Vec::new(), has_embedded_coordinator: true, cluster_tls: None };
    if file.quorum.is_some() {
        return Err(CliError::Usage("the file sets 'quorum'; run it with 'corelog server'".into()));
    }
    let sections = serve::ServiceSections::of(&file);
    let mut config = serve::merge(&args.serve, file, id, membership)?;
    logs::starting("dev", NODE_ID.into(), &config.dir);
    advertised::check(&config, named.is_some())?;
    let mut services = args.serve.bind_services(&sections, &config, true)?;
    if args.demo {
        services.demo = Some(Demo::new(services.registry_url.as_deref(), config.io)?);
    }
    let companion = coordinator_config(&config, named.as_deref())?;
    let companion = EmbeddedCoordinator::start(companion).map_err(CliError::Coordinator)?;
    config.membership.coordinators = vec![reachable(companion.address).to_string()];
    config.cluster_id.get_or_insert_with(|| companion.cluster_id.clone());
    let served = serve::run(config, services);
    // Stop the coordinator last: the broker needs it during shutdown.
    let stopped = companion.stop().map_err(CliError::Coordinator);
    served.and(stopped)
}

/// Derives the embedded coordinator's configuration from the broker's.
fn coordinator_config(
    config: &BrokerConfig,
    named: Option<&str>,
) -> Result<CoordinatorConfig, CliError> {
    let dir = config.dir.join("coordinator");
    let known = coordinator::known_quorum(&dir).map_err(CliError::Coordinator)?;
    if named.is_none() && known.len() > 1 {
        return Err(CliError::Usage(format!(
            "--coordinator is missing: the quorum ({known}) has other coordinators, which need a fixed address for this one"
        )));
    }
    let named = named.unwrap_or("127.0.0.1:0");
    let listen = socket_addr(named)?;
    let address = match (&config.advertise, listen.ip().is_unspecified()) {
        (_, false) => named.to_owned(),
        (Some((host, _)), true) => format!("{host}:{}", listen.port()),
        (None, true) => {
            return Err(CliError::Usage(format!(
                "--coordinator {named}: other nodes cannot connect to a wildcard address; use a specific address or set --advertise"
            )));
        }
    };
    // The broker runs the same validation later, but the coordinator must not start with invalid
    // settings.
    let settings = validate_startup_settings(&config.kafka_settings, Role::Both)
        .map_err(CliError::Usage)?
        .settings;
    let mut coordinator =
        CoordinatorConfig::new(NODE_ID, &dir, listen, Quorum::alone(NODE_ID, address));
    coordinator.io = config.io;
    coordinator.settings = settings;
    coordinator.partitions_max = config.limits.partitions_max * config.storage_shards();
    coordinator.any_file_system = config.any_file_system;
    coordinator.members.clone_from(&config.membership.cluster_tls);
    if let Some(members) = &coordinator.members {
        members.nodes.check(Node::Coordinator(NODE_ID)).map_err(CliError::Usage)?;
    }
    if !coordinator::has_cluster(&dir).map_err(CliError::Coordinator)? {
        let own = broker::read_legacy_metadata(config)?;
        let cluster_id = own.cluster_id.or_else(|| config.cluster_id.clone());
        coordinator.initial_state =
            InitialState { cluster_id, version: own.version, records: own.records };
    }
    Ok(coordinator)
}
