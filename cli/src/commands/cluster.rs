//! `corelog cluster`: describes and checks the cluster, changes its settings, moves partitions and
//! elects leaders.

use std::io::Write;

use clap::{Args, Subcommand};
use client::{Admin, Cluster, NamedPartition};
use serde_json::json;

use crate::support::args::ClusterArgs;
use crate::support::connect::{cluster_config, with_cluster};
use crate::support::error::CliError;
use crate::support::members::{self, CertificatesArgs};
use crate::support::print::print_result;
use crate::support::throttle::ThrottleScope;

mod backup;
mod balancer;
mod config;
mod decommission;
mod describe;
mod formats;
mod health;
mod init;
mod log_dirs;
mod quorum;
mod reassign;
mod recover;

/// Subcommands of `corelog cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the coordinators, the brokers and the load on each broker.
    #[command(after_help = "\
Examples:
  corelog cluster describe -b broker-1:9092
  corelog cluster describe --json")]
    Describe(DescribeArgs),
    /// Check the whole cluster, or whether one node can be stopped safely.
    Health(health::HealthArgs),
    /// Show or change the settings of all brokers or of one, without a restart.
    Config(config::ConfigArgs),
    /// Show what the balancer is moving and why, or pause it.
    #[command(subcommand)]
    Balancer(balancer::BalancerCommand),
    /// Keep the balancer from rebuilding a broker's replicas while it is down for a planned time.
    Maintenance(balancer::MaintenanceArgs),
    /// Show the brokers' log directories, or move replicas between them.
    #[command(subcommand)]
    LogDirs(log_dirs::LogDirsCommand),
    /// Remove a broker for good: cordon it, move its replicas away and unregister it.
    Decommission(decommission::DecommissionArgs),
    /// Show which replicas would move to balance the brokers, and how many bytes would be copied.
    /// Changes nothing.
    #[command(after_help = "\
Examples:
  corelog cluster plan                     after a broker was added
  corelog cluster plan --drain 3           before broker 3 is removed
  corelog cluster plan --replication-factor 3
  corelog cluster plan --out moves.json    review it, then pass it to 'cluster reassign --plan'")]
    Plan(reassign::PlanArgs),
    /// Move replicas according to 'cluster plan' or a plan file and wait for completion, or show or
    /// cancel the moves in progress.
    #[command(after_help = "\
Examples:
  corelog cluster reassign
  corelog cluster reassign --drain 3 --throttle 50MiB    leaves bandwidth for clients
  corelog cluster reassign --plan moves.json --no-wait
  corelog cluster reassign --topic orders --replication-factor 3
  corelog cluster reassign --status                      what is moving, and what it waits for
  corelog cluster reassign --cancel")]
    Reassign(reassign::ReassignArgs),
    /// Remove all replication throttles, for example after an interrupted 'cluster reassign
    /// --throttle'.
    Unthrottle(UnthrottleArgs),
    /// Add a running coordinator to the quorum and wait until it is a voter.
    #[command(after_help = "\
Start the new coordinator first, with --quorum listing the existing coordinators and itself. With TLS between nodes,
it needs a coordinator's certificate. See docs/user/coordinators.md.

Examples:
  corelog cluster add-coordinator 2@c2.example.com:9292")]
    AddCoordinator(AddCoordinatorArgs),
    /// Remove a coordinator from the quorum and wait until it has left.
    #[command(after_help = "\
Examples:
  corelog cluster remove-coordinator 1")]
    RemoveCoordinator(RemoveCoordinatorArgs),
    /// Finalize an upgrade: enable the new release's on-disk and inter-node formats. This cannot be
    /// undone.
    #[command(after_help = "\
Until the upgrade is finalized, every node can be rolled back to the previous release.

Examples:
  corelog cluster finalize --dry-run    shows the changes, and whether all nodes are ready
  corelog cluster finalize")]
    Finalize(FinalizeArgs),
    /// Write the configuration files and certificates of a secure cluster.
    Init(init::InitArgs),
    /// Write the files of one more broker, or of a node's new host, for a cluster from 'cluster
    /// init'.
    AddHost(init::AddHostArgs),
    /// Renew the certificates or replace the CAs that 'cluster init' wrote.
    Rotate(init::RotateArgs),
    /// Replace the key with which brokers authenticate each other, while the cluster runs.
    #[command(after_help = "\
A cluster with ACLs has such a key, and every metadata backup contains it. Rotate it when a backup or a
coordinator's disk has been exposed, and after restoring a backup. The brokers reconnect to each other.

Examples:
  corelog cluster rotate-key")]
    RotateKey(RotateKeyArgs),
    /// Copy the metadata of the running cluster to a file.
    Backup(backup::BackupArgs),
    /// Form a new quorum from one surviving coordinator directory, or restore a metadata backup.
    Recover(recover::RecoverArgs),
    /// Generate certificates for mutual TLS between brokers and coordinators.
    #[command(after_help = "\
Then add this to each node's configuration file, using that node's name:
  [members]
  ca = \"members/ca.pem\"
  certificate = \"members/broker-1.pem\"
  key = \"members/broker-1.key\"

Examples:
  corelog cluster certificates coordinator-1 broker-1 broker-2 broker-3")]
    Certificates(CertificatesArgs),
    /// Run a preferred leader election, or force an unclean election.
    #[command(after_help = "\
Examples:
  corelog cluster elect
  corelog cluster elect --unclean orders:3    loses committed records that the replica lacks")]
    Elect(ElectArgs),
}

/// Arguments of `corelog cluster describe`.
#[derive(Debug, Args)]
pub(crate) struct DescribeArgs {
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog cluster rotate-key`.
#[derive(Debug, Args)]
pub(crate) struct RotateKeyArgs {
    /// Only check that the key can be rotated.
    #[arg(long)]
    dry_run: bool,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog cluster unthrottle`.
#[derive(Debug, Args)]
pub(crate) struct UnthrottleArgs {
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog cluster add-coordinator`.
#[derive(Debug, Args)]
pub(crate) struct AddCoordinatorArgs {
    /// Id of the coordinator and the address at which other nodes reach it.
    #[arg(value_name = "N@HOST:PORT", value_parser = quorum::parse_endpoint)]
    member: quorum::CoordinatorEndpoint,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog cluster remove-coordinator`.
#[derive(Debug, Args)]
pub(crate) struct RemoveCoordinatorArgs {
    /// Id of the coordinator.
    #[arg(value_name = "N")]
    id: i32,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog cluster finalize`.
#[derive(Debug, Args)]
pub(crate) struct FinalizeArgs {
    /// Only show what would be enabled.
    #[arg(long)]
    dry_run: bool,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog cluster elect`.
#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    /// Leaderless partitions, as TOPIC:NUMBER, for which any live replica may be elected.
    #[arg(long, value_name = "TOPIC:NUMBER", value_parser = parse_topic_partition)]
    unclean: Vec<NamedPartition>,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

fn parse_topic_partition(text: &str) -> Result<NamedPartition, String> {
    let wrong = || format!("{text:?} is not a partition; expected TOPIC:NUMBER, such as orders:3");
    let (topic, number) = text.rsplit_once(':').ok_or_else(wrong)?;
    let number = number.parse().ok().filter(|number| *number >= 0).ok_or_else(wrong)?;
    Ok((topic.to_owned(), number))
}

impl ClusterCommand {
    /// Returns the connection flags, or `None` for a subcommand that runs offline.
    fn cluster(&self) -> Option<&ClusterArgs> {
        match self {
            Self::Certificates(_)
            | Self::Init(_)
            | Self::AddHost(_)
            | Self::Rotate(_)
            | Self::Recover(_) => None,
            Self::Balancer(command) => Some(&command.common().cluster),
            Self::LogDirs(command) => Some(&command.common().cluster),
            Self::Maintenance(args) => Some(&args.common.cluster),
            Self::Backup(args) => Some(&args.cluster),
            Self::RotateKey(args) => Some(&args.cluster),
            Self::Describe(args) => Some(&args.cluster),
            Self::Health(args) => Some(&args.cluster),
            Self::Config(args) => Some(&args.cluster),
            Self::Decommission(args) => Some(&args.cluster),
            Self::Plan(args) => Some(&args.cluster),
            Self::Reassign(args) => Some(&args.cluster),
            Self::Unthrottle(args) => Some(&args.cluster),
            Self::Elect(args) => Some(&args.cluster),
            Self::Finalize(args) => Some(&args.cluster),
            Self::AddCoordinator(args) => Some(&args.cluster),
            Self::RemoveCoordinator(args) => Some(&args.cluster),
        }
    }
}

/// Runs the subcommand and writes its output to `out`.
pub(crate) fn run(command: ClusterCommand, out: &mut dyn Write) -> Result<(), CliError> {
    let config = match (&command, command.cluster()) {
        (ClusterCommand::Certificates(args), _) => {
            return members::generate_certificates(args, out);
        }
        (ClusterCommand::Init(args), _) => return init::init(args, out),
        (ClusterCommand::AddHost(args), _) => return init::add_host(args, out),
        (ClusterCommand::Rotate(args), _) => return init::rotate(args, out),
        (ClusterCommand::Backup(args), _) => return backup::run(args, out),
        (ClusterCommand::Recover(args), _) => return recover::run(args, out),
        (_, args) => cluster_config(args.unwrap_or(&ClusterArgs::default()))?,
    };
    with_cluster(config, async |cluster: Cluster| match command {
        ClusterCommand::Certificates(_)
        | ClusterCommand::Init(_)
        | ClusterCommand::AddHost(_)
        | ClusterCommand::Rotate(_)
        | ClusterCommand::Backup(_)
        | ClusterCommand::Recover(_) => unreachable!("these commands have returned above"),
        ClusterCommand::Describe(args) => describe::run(&cluster, args.json, out).await,
        ClusterCommand::Balancer(command) => {
            balancer::run(&Admin::new(&cluster), &command, out).await
        }
        ClusterCommand::LogDirs(command) => {
            log_dirs::run(&Admin::new(&cluster), &command, out).await
        }
        ClusterCommand::Maintenance(args) => {
            balancer::maintain(&Admin::new(&cluster), &args, out).await
        }
        ClusterCommand::Health(args) => health::run(&cluster, &args, out).await,
        ClusterCommand::Config(args) => config::run(&cluster, args, out).await,
        ClusterCommand::Decommission(args) => decommission::run(&cluster, &args, out).await,
        ClusterCommand::Plan(args) => reassign::plan(&cluster, &args, out).await,
        ClusterCommand::Reassign(args) => reassign::run(&cluster, &args, out).await,
        ClusterCommand::Unthrottle(args) => unthrottle(&cluster, args.json, out).await,
        ClusterCommand::RotateKey(RotateKeyArgs { dry_run, json, .. }) => {
            Admin::new(&cluster).rotate_cluster_key(dry_run).await?;
            let done = "rotated the cluster key; earlier backups contain the old key\n\
                        a broker that cannot reach the controller accepts the old key until it \
                        can; 'corelog cluster health' shows such a broker as down";
            let allowed = "the cluster has a key, and you may rotate it";
            print_result(
                out,
                json,
                &json!({ "rotated": !dry_run }),
                if dry_run { allowed } else { done },
            )
        }
        ClusterCommand::Elect(args) => elect(&cluster, &args, out).await,
        ClusterCommand::Finalize(args) => {
            formats::finalize(&Admin::new(&cluster), &args, out).await
        }
        ClusterCommand::AddCoordinator(args) => {
            quorum::add(&cluster, &args.member, args.json, out).await
        }
        ClusterCommand::RemoveCoordinator(args) => {
            quorum::remove(&cluster, args.id, args.json, out).await
        }
    })
}

async fn unthrottle(cluster: &Cluster, is_json: bool, out: &mut dyn Write) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    ThrottleScope::everything(&admin).await?.remove(&admin).await?;
    print_result(out, is_json, &json!({ "throttled": false }), "replication throttles removed")
}

async fn elect(cluster: &Cluster, args: &ElectArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let elected = if args.unclean.is_empty() {
        admin.elect_preferred().await?
    } else {
        admin.elect_unclean(&args.unclean).await?
    };
    print_result(
        out,
        args.json,
        &json!({ "elected": elected }),
        &format!("{elected} partitions have a new leader"),
    )
}
