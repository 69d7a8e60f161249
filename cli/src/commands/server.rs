//! `corelog server`: runs a broker and, if its id is in the quorum, a coordinator in one process,
//! like KRaft's combined mode.

use std::collections::BTreeMap;

use broker::config::BrokerConfig;
use clap::Args;
use coordinator::{CoordinatorConfig, EmbeddedCoordinator, Quorum};
use metadata::config::{Role, validate_startup_settings};
use security::nodes::Node;

use crate::commands::broker::{self as broker_command, NodeArgs};
use crate::support::error::CliError;
use crate::support::serve::socket_addr;

/// The coordinator's directory within the data directory.
pub(crate) const COORDINATOR_DIR: &str = "coordinator";

/// Arguments of `corelog server`.
#[derive(Debug, Args)]
#[command(after_help = "\
A new cluster forms once every node in the quorum has started. The process prints a line starting with 'ready' once
it is serving. A node whose id is not in the quorum runs only a broker.

Examples:
  corelog cluster init h1 h2 h3          writes the configuration and certificates of each host
  corelog server --config /etc/corelog/server.toml
  corelog server --id 1 --dir /data --quorum 1@h1:9292,2@h2:9292,3@h3:9292 \\
      --kafka 0.0.0.0:9092 --native 0.0.0.0:9192 --advertise h1:9092

The --config file is that of 'corelog broker', with 'quorum' instead of 'coordinators'. In a quorum of three or more,
default.replication.factor defaults to 3, and min.insync.replicas to 2 if that factor is at least 3.")]
pub(crate) struct ServerArgs {
    /// Ids and advertised addresses of the nodes that run a coordinator.
    #[arg(long, value_name = "N@HOST:PORT,...")]
    quorum: Option<String>,
    /// Listen address of the coordinator [default: this node's address in the quorum].
    #[arg(long, value_name = "HOST:PORT")]
    coordinator: Option<String>,
    /// Listen address for the coordinator's metrics and health checks [default: none].
    #[arg(long, value_name = "HOST:PORT")]
    coordinator_admin: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

/// Runs the node until it receives a stop signal.
pub(crate) fn run(args: &ServerArgs) -> Result<(), CliError> {
    args.node.serve.log.start()?;
    let mut file = args.node.serve.file()?;
    let quorum = args.quorum.as_ref().or(file.quorum.as_ref());
    let quorum = quorum.ok_or_else(|| CliError::Usage("--quorum is missing".to_owned()))?;
    let quorum = Quorum::parse(quorum).map_err(|error| CliError::Usage(error.to_string()))?;
    file.coordinators = quorum.addresses().map(str::to_owned).collect();
    let listen = args.coordinator.clone().or_else(|| file.coordinator.clone());
    let admin = args.coordinator_admin.as_deref().or(file.coordinator_admin.as_deref());
    let admin = admin.map(socket_addr).transpose()?;
    let mut embedded = None;
    let served = broker_command::serve(&args.node, file, "server", |config| {
        let id = config.broker_id.get().unsigned_abs();
        let Some(address) = quorum.address(id) else { return Ok(()) };
        let listen = socket_addr(listen.as_deref().unwrap_or(address))?;
        let dir = config.dir.join(COORDINATOR_DIR);
        let mut coordinator =
            configure(CoordinatorConfig::new(id, dir, listen, quorum.clone()), config)?;
        coordinator.admin = admin;
        config.membership.has_embedded_coordinator = true;
        embedded = Some(EmbeddedCoordinator::start(coordinator).map_err(CliError::Coordinator)?);
        Ok(())
    });
    // Stop the coordinator last: the broker needs the quorum during shutdown.
    let stopped = embedded.map_or(Ok(()), EmbeddedCoordinator::stop);
    served.and(stopped.map_err(CliError::Coordinator))
}

/// Gives the coordinator the settings and the certificate of the broker in the same process.
fn configure(
    mut coordinator: CoordinatorConfig,
    broker: &BrokerConfig,
) -> Result<CoordinatorConfig, CliError> {
    let validated = validate_startup_settings(&broker.kafka_settings, Role::Both);
    coordinator.settings = validated.map_err(CliError::Usage)?.settings;
    if coordinator.quorum.len() >= 3 {
        add_replication_defaults(&mut coordinator.settings);
    }
    coordinator.broker_id = Some(broker.broker_id.get());
    coordinator.io = broker.io;
    coordinator.any_file_system = broker.any_file_system;
    coordinator.initial_state.cluster_id.clone_from(&broker.cluster_id);
    coordinator.members.clone_from(&broker.membership.cluster_tls);
    if let Some(members) = &coordinator.members {
        members.nodes.check(Node::Coordinator(coordinator.id)).map_err(CliError::Usage)?;
    }
    Ok(coordinator)
}

/// Fills in the replication settings that are missing, so that setting one keeps the other.
fn add_replication_defaults(settings: &mut BTreeMap<String, String>) {
    let factor = settings.entry("default.replication.factor".to_owned());
    if factor.or_insert_with(|| "3".to_owned()).parse::<u32>().is_ok_and(|it| it >= 3) {
        settings.entry("min.insync.replicas".to_owned()).or_insert_with(|| "2".to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_one_replication_default_keeps_the_other() {
        let (factor, minimum) = ("default.replication.factor", "min.insync.replicas");
        for (name, value, expected) in [
            ("num.partitions", "1", [Some("3"), Some("2")]),
            (minimum, "2", [Some("3"), Some("2")]),
            (minimum, "1", [Some("3"), Some("1")]),
            (factor, "3", [Some("3"), Some("2")]),
            (factor, "2", [Some("2"), None]),
        ] {
            let mut settings = BTreeMap::from([(name.to_owned(), value.to_owned())]);
            add_replication_defaults(&mut settings);
            let found = [factor, minimum].map(|key| settings.get(key).map(String::as_str));
            assert_eq!(found, expected, "{name}={value}");
        }
    }
}
