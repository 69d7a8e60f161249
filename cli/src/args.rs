//! The command line: what the user may say, and the help texts that explain it.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::acl::AclCommand;
use crate::bench::BenchCommand;
use crate::broker::BrokerArgs;
use crate::cluster::ClusterCommand;
use crate::consume::ConsumeArgs;
use crate::coordinator::CoordinatorArgs;
use crate::dev::DevArgs;
use crate::doctor::DoctorArgs;
use crate::group::GroupCommand;
use crate::health::HealthArgs;
use crate::log::LogCommand;
use crate::produce::ProduceArgs;
use crate::topic::TopicCommand;
use crate::transaction::TransactionCommand;
use crate::user::UserCommand;

/// A Kafka-compatible streaming broker that acknowledges a record only once it is on disk.
#[derive(Debug, Parser)]
#[command(name = "corelog", version, propagate_version = true, max_term_width = 100)]
#[command(arg_required_else_help = true, disable_help_subcommand = true)]
#[command(after_help = "\
Examples:
  corelog dev
  corelog topic create orders --partitions 8
  echo 'hello' | corelog produce orders
  corelog consume orders --exit")]
pub(crate) struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Every subcommand.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a broker for this machine: one process, no setup.
    Dev(DevArgs),
    /// Run a coordinator: a member of the Raft quorum that manages a cluster.
    Coordinator(CoordinatorArgs),
    /// Run a broker of a cluster.
    Broker(BrokerArgs),
    /// Check the health of a broker on this machine.
    Health(HealthArgs),
    /// Say what is slow or missing on this machine, and what to do.
    Doctor(DoctorArgs),
    /// Create, list, describe, change and delete topics.
    #[command(subcommand, arg_required_else_help = true)]
    Topic(TopicCommand),
    /// List, describe, reset and delete consumer groups.
    #[command(subcommand, arg_required_else_help = true)]
    Group(GroupCommand),
    /// Manage ACLs and explain authorization decisions.
    #[command(subcommand, arg_required_else_help = true)]
    Acl(AclCommand),
    /// List, describe and abort transactions, and find those that hang.
    #[command(subcommand, arg_required_else_help = true)]
    Transaction(TransactionCommand),
    /// Describe the cluster, move replicas, elect leaders.
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(ClusterCommand),
    /// Give users passwords, list and remove them.
    #[command(subcommand, arg_required_else_help = true)]
    User(UserCommand),
    /// Write records from standard input to a topic.
    Produce(ProduceArgs),
    /// Read records of a topic to standard output.
    Consume(ConsumeArgs),
    /// Inspect a data directory offline.
    #[command(subcommand, arg_required_else_help = true)]
    Log(LogCommand),
    /// Put a broker under load and measure it.
    #[command(subcommand, arg_required_else_help = true)]
    Bench(BenchCommand),
}

/// How to reach the cluster; part of every command that talks to one.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ClusterArgs {
    /// Brokers to ask first, separated by commas [default: 127.0.0.1:9092, or :9192 with --protocol native].
    #[arg(long, short = 'b', value_name = "HOST:PORT,...", env = "CORELOG_BOOTSTRAP")]
    pub(crate) bootstrap: Option<String>,
    /// Which protocol to speak [default: kafka].
    #[arg(long, value_enum, value_name = "PROTOCOL")]
    pub(crate) protocol: Option<Protocol>,
    /// Speak TLS with brokers whose certificates these authorities have signed; a file in PEM.
    #[arg(long, value_name = "FILE", env = "CORELOG_CA")]
    pub(crate) ca: Option<PathBuf>,
    /// Client certificate to authenticate with, a PEM file.
    #[arg(long, value_name = "FILE", requires_all = ["ca", "certificate_key"], env = "CORELOG_CERTIFICATE")]
    pub(crate) certificate: Option<PathBuf>,
    /// The certificate's private key.
    #[arg(
        id = "certificate_key",
        long = "certificate-key",
        value_name = "FILE",
        env = "CORELOG_CERTIFICATE_KEY"
    )]
    pub(crate) key: Option<PathBuf>,
    /// Log in as this user.
    #[arg(long, value_name = "NAME", env = "CORELOG_USER", requires = "password")]
    pub(crate) user: Option<String>,
    /// The file that the user's password is in.
    #[arg(
        id = "password",
        long = "user-password-file",
        value_name = "FILE",
        env = "CORELOG_USER_PASSWORD_FILE"
    )]
    pub(crate) user_password_file: Option<PathBuf>,
    /// Read bootstrap and protocol from this TOML file; flags win over it, unknown keys are errors.
    #[arg(long, value_name = "FILE", env = "CORELOG_CLIENT_CONFIG")]
    pub(crate) config: Option<PathBuf>,
}

/// The two protocols a broker serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Protocol {
    /// Kafka's own, as every Kafka client speaks it.
    Kafka,
    /// Corelog's native frames.
    Native,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::Cli;

    #[test]
    fn no_command_has_two_flags_of_one_name() {
        Cli::command().debug_assert();
    }
}
