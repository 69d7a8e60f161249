//! The `corelog` binary: broker, coordinator and command-line tools.

/// One module for each subcommand.
mod commands {
    pub(crate) mod acl;
    pub(crate) mod bench;
    pub(crate) mod broker;
    pub(crate) mod clients;
    pub(crate) mod cluster;
    pub(crate) mod console;
    pub(crate) mod consume;
    pub(crate) mod coordinator;
    pub(crate) mod debug;
    pub(crate) mod dev;
    pub(crate) mod doctor;
    pub(crate) mod group;
    pub(crate) mod health;
    pub(crate) mod latency;
    pub(crate) mod link;
    pub(crate) mod log;
    pub(crate) mod manual;
    pub(crate) mod produce;
    pub(crate) mod profile;
    pub(crate) mod quota;
    pub(crate) mod schema;
    pub(crate) mod server;
    pub(crate) mod service;
    pub(crate) mod table;
    pub(crate) mod tier;
    pub(crate) mod token;
    pub(crate) mod topic;
    pub(crate) mod transaction;
    pub(crate) mod user;
}

/// Code that the subcommands share. It imports no subcommand (`ci/src/layers.rs`).
mod support {
    pub(crate) mod advertised;
    pub(crate) mod args;
    pub(crate) mod client_summary;
    pub(crate) mod command_line;
    pub(crate) mod configs;
    pub(crate) mod connect;
    pub(crate) mod console;
    pub(crate) mod demo;
    pub(crate) mod error;
    pub(crate) mod http_service;
    pub(crate) mod iceberg;
    pub(crate) mod input;
    pub(crate) mod instant;
    pub(crate) mod latency_summary;
    pub(crate) mod logs;
    pub(crate) mod members;
    pub(crate) mod notify;
    pub(crate) mod object_storage;
    pub(crate) mod ordinal;
    pub(crate) mod otlp;
    pub(crate) mod output;
    pub(crate) mod password;
    pub(crate) mod print;
    pub(crate) mod profiles;
    pub(crate) mod progress;
    pub(crate) mod reassignment;
    pub(crate) mod registry_client;
    pub(crate) mod reports;
    pub(crate) mod serve;
    pub(crate) mod services;
    pub(crate) mod settings;
    pub(crate) mod size;
    pub(crate) mod start;
    pub(crate) mod throttle;
}

mod verify;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

use crate::commands::acl::{self, AclCommand};
use crate::commands::bench::{self, BenchCommand};
use crate::commands::broker::{self, BrokerArgs};
use crate::commands::clients::{self, ClientsArgs};
use crate::commands::cluster::{self, ClusterCommand};
use crate::commands::console::{self, ConsoleCommandArgs};
use crate::commands::consume::{self, ConsumeArgs};
use crate::commands::coordinator::{self, CoordinatorArgs};
use crate::commands::debug::{self, DebugCommand};
use crate::commands::dev::{self, DevArgs};
use crate::commands::doctor::{self, DoctorArgs};
use crate::commands::group::{self, GroupCommand};
use crate::commands::health::{self, HealthArgs};
use crate::commands::latency::{self, LatencyArgs};
use crate::commands::link::{self, LinkCommand};
use crate::commands::log::{self, LogCommand};
use crate::commands::manual::{self, CompletionsArgs, ManArgs};
use crate::commands::produce::{self, ProduceArgs};
use crate::commands::profile::{self, ProfileCommand};
use crate::commands::quota::{self, QuotaCommand};
use crate::commands::schema::{self, SchemaArgs};
use crate::commands::server::{self, ServerArgs};
use crate::commands::service::{self, IcebergArgs, RegistryArgs};
use crate::commands::table::{self, TableCommand};
use crate::commands::tier::{self, TierCommand};
use crate::commands::token::{self, TokenCommand};
use crate::commands::topic::{self, TopicCommand};
use crate::commands::transaction::{self, TransactionCommand};
use crate::commands::user::{self, UserCommand};
use crate::support::command_line;
use crate::support::error::CliError;
use crate::support::print::UntilClosed;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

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
struct Cli {
    /// The subcommand to run.
    #[command(subcommand)]
    command: Command,
}

/// The subcommands of `corelog`.
#[derive(Debug, Subcommand)]
enum Command {
    /// Run a single-node cluster, without any setup.
    Dev(DevArgs),
    /// Run one node of a cluster: a broker and, in the quorum, a coordinator.
    Server(ServerArgs),
    /// Run a coordinator: a node of the Raft quorum that manages the cluster metadata.
    Coordinator(CoordinatorArgs),
    /// Run a broker that joins a cluster.
    Broker(BrokerArgs),
    /// Run a schema registry for a Corelog or Apache Kafka cluster.
    Registry(RegistryArgs),
    /// Run the service that writes topics to Iceberg tables and serves their catalog.
    Iceberg(IcebergArgs),
    /// Run the web console for one or several Corelog or Apache Kafka clusters.
    Console(ConsoleCommandArgs),
    /// Save connection settings under a name, and choose the default.
    #[command(subcommand, arg_required_else_help = true)]
    Profile(ProfileCommand),
    /// Check the health of a broker on this machine.
    Health(HealthArgs),
    /// Check this machine for problems that slow down a broker or prevent it from starting.
    Doctor(DoctorArgs),
    /// Create, list, describe, alter and delete topics.
    #[command(subcommand, arg_required_else_help = true)]
    Topic(TopicCommand),
    /// List, describe, reset and delete consumer groups.
    #[command(subcommand, arg_required_else_help = true)]
    Group(GroupCommand),
    /// Manage ACLs and explain authorization decisions.
    #[command(subcommand, arg_required_else_help = true)]
    Acl(AclCommand),
    /// List, describe and abort transactions, and find hanging transactions.
    #[command(subcommand, arg_required_else_help = true)]
    Transaction(TransactionCommand),
    /// Check and configure the cluster, move partitions, and add and remove nodes.
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(ClusterCommand),
    /// List the connected clients: their software, topics, errors and latency.
    Clients(ClientsArgs),
    /// Show where requests spend their time, and why the slow ones were slow.
    Latency(Box<LatencyArgs>),
    /// Collect diagnostics for a bug report.
    #[command(subcommand, arg_required_else_help = true)]
    Debug(DebugCommand),
    /// Create, list and delete users, and set their passwords.
    #[command(subcommand, arg_required_else_help = true)]
    User(UserCommand),
    /// Create, list, renew and expire delegation tokens.
    #[command(subcommand, arg_required_else_help = true)]
    Token(TokenCommand),
    /// List, set and delete client quotas.
    #[command(subcommand, arg_required_else_help = true)]
    Quota(QuotaCommand),
    /// List, register, check, compare and delete schemas in the schema registry.
    #[command(arg_required_else_help = true)]
    Schema(SchemaArgs),
    /// Write records from standard input to a topic.
    Produce(ProduceArgs),
    /// Write the records of a topic to standard output.
    Consume(ConsumeArgs),
    /// Inspect a data directory offline.
    #[command(subcommand, arg_required_else_help = true)]
    Log(LogCommand),
    /// Restore a lost cluster from its object store, and find missing or orphaned objects.
    #[command(subcommand, arg_required_else_help = true)]
    Tier(TierCommand),
    /// List, resume and drop the Iceberg tables of topics.
    #[command(subcommand, arg_required_else_help = true)]
    Table(TableCommand),
    /// Mirror the topics of another cluster with the same offsets, and promote the mirrors.
    #[command(subcommand, arg_required_else_help = true)]
    Link(Box<LinkCommand>),
    /// Generate load and measure throughput and latency.
    #[command(subcommand, arg_required_else_help = true)]
    Bench(BenchCommand),
    /// Print a completion script for a shell.
    Completions(CompletionsArgs),
    /// Print the manual page, or write the pages of all commands to a directory.
    Man(ManArgs),
    /// The child process in which a broker runs its schema registry and console.
    #[command(hide = true)]
    Services,
}

fn main() -> ExitCode {
    if std::env::var_os(command_line::COMPLETE_VARIABLE).is_some() {
        command_line::complete(Cli::command);
    }
    let arguments = command_line::move_global_flags(Cli::command, std::env::args_os().collect());
    let command = Cli::parse_from(arguments).command;
    let (code, error) = match run(command) {
        Ok(code) => (code, None),
        // Only commands that just read end at a closed pipe, as in `corelog consume orders | head`.
        Err(error) if error.is_broken_pipe() => (ExitCode::SUCCESS, None),
        Err(error) => (ExitCode::FAILURE, Some(error)),
    };
    support::logs::finish(error.as_ref());
    code
}

fn run(command: Command) -> Result<ExitCode, CliError> {
    let out = &mut UntilClosed(std::io::stdout());
    match command {
        Command::Dev(args) => dev::run(&args)?,
        Command::Server(args) => server::run(&args)?,
        Command::Coordinator(args) => coordinator::run(&args)?,
        Command::Broker(args) => broker::run(&args)?,
        Command::Registry(args) => service::run_registry(&args)?,
        Command::Iceberg(args) => service::run_iceberg(&args)?,
        Command::Table(command) => table::run(&command, out)?,
        Command::Console(args) => console::run(&args)?,
        Command::Profile(command) => profile::run(&command, out)?,
        Command::Services => support::services::child::run()?,
        Command::Health(args) => health::run(&args, out)?,
        Command::Doctor(args) => return doctor::run(&args, out),
        Command::Topic(command) => topic::run(command, out)?,
        Command::Acl(command) => acl::run(command, out)?,
        Command::Cluster(command) => cluster::run(command, out)?,
        Command::Clients(args) => clients::run(&args, out)?,
        Command::Latency(args) => latency::run(&args, out)?,
        Command::Debug(command) => debug::run(&command, out)?,
        Command::Group(command) => group::run(command, out)?,
        Command::Transaction(command) => {
            transaction::run(command, out)?;
        }
        Command::User(command) => user::run(command, out)?,
        Command::Token(command) => token::run(&command, out)?,
        Command::Quota(command) => quota::run(&command, out)?,
        Command::Completions(args) => {
            manual::completions(&args, out)?;
        }
        Command::Man(args) => manual::man(&args, Cli::command(), out)?,
        Command::Schema(args) => return schema::run(args, out),
        Command::Produce(args) => produce::run(&args)?,
        Command::Consume(args) => consume::run(&args)?,
        Command::Link(command) => link::run(&command, out)?,
        Command::Tier(command) => return tier::run(&command, out),
        Command::Log(command) => return log::run(&command),
        Command::Bench(command) => bench::run(command, out)?,
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::Cli;

    #[test]
    fn clap_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_with_a_result_has_json() {
        fn without_json(command: &clap::Command) -> Vec<&str> {
            let has_json = command.has_subcommands()
                || command.get_arguments().any(|it| it.get_long() == Some("json"));
            command
                .get_subcommands()
                .flat_map(without_json)
                .chain((!has_json).then(|| command.get_name()))
                .collect()
        }
        // These are servers, or their output is a document.
        let expected = "dev server coordinator broker registry iceberg console dump matrix \
                        report completions man services";
        assert_eq!(without_json(&Cli::command()).join(" "), expected);
    }

    #[test]
    fn global_flags_work_in_any_position() {
        for (given, expected) in [
            ("-b x topic --json list", "topic list -b x --json"),
            ("--profile=topic -bx user add topic", "user add --profile=topic -bx topic"),
            ("latency --user show show 1", "latency show --user show 1"),
            ("--json latency --since 1h", "latency --json --since 1h"),
        ] {
            let words = ["corelog"].into_iter().chain(given.split(' ')).map(Into::into);
            let moved = super::command_line::move_global_flags(Cli::command, words.collect());
            assert_eq!(moved[1..].join(" ".as_ref()), expected);
        }
    }
}
