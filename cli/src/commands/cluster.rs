//! `corelog cluster`: describes the cluster, plans and runs partition reassignments, and elects
//! leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use client::{Admin, Broker, Cluster, NamedPartition};
use serde::{Deserialize, Serialize};

use self::plan::{Assignment, Move, plan};
use self::reassign::reassign;
use self::throttle::ThrottleScope;
use crate::support::args::ClusterArgs;
use crate::support::connect::{cluster_config, with_cluster};
use crate::support::error::CliError;
use crate::support::members::{self, CertificatesArgs};
use crate::support::print::{new_table, print_line};
use crate::support::size::{Size, human_bytes};

mod formats;
mod plan;
mod quorum;
mod reassign;
mod throttle;

/// Assumed replication rate, used to estimate how long a reassignment takes.
const COPY_BYTES_PER_SECOND: u64 = 100 << 20;

/// Subcommands of `corelog cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the coordinators, the brokers and the load on each broker.
    #[command(after_help = "\
Examples:
  corelog cluster describe -b broker-1:9092
  corelog cluster describe --json")]
    Describe(DescribeArgs),
    /// Show which replicas would move to balance the brokers, and how many bytes would be copied.
    /// Changes nothing.
    #[command(after_help = "\
Examples:
  corelog cluster plan                     after a broker was added
  corelog cluster plan --drain 3           before broker 3 is removed
  corelog cluster plan --replication-factor 3
  corelog cluster plan --out moves.json    review it, then pass it to 'cluster reassign --plan'")]
    Plan(PlanArgs),
    /// Move replicas according to 'cluster plan' or a plan file, and wait for completion.
    #[command(after_help = "\
Examples:
  corelog cluster reassign
  corelog cluster reassign --drain 3 --throttle 50MiB    leaves bandwidth for clients
  corelog cluster reassign --plan moves.json --no-wait")]
    Reassign(ReassignArgs),
    /// Remove all replication throttles, for example after an interrupted 'cluster reassign
    /// --throttle'.
    Unthrottle(UnthrottleArgs),
    /// Add a running coordinator to the quorum and wait until it is a voter.
    #[command(after_help = "\
Start the new coordinator first, with --quorum listing the existing coordinators and itself.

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

/// Goals of a reassignment plan.
#[derive(Debug, Clone, Args)]
pub(crate) struct PlanOptions {
    /// Move all replicas off these brokers.
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    drain: Vec<i32>,
    /// Give every partition this many replicas.
    #[arg(long, value_name = "COUNT")]
    replication_factor: Option<usize>,
}

/// Arguments of `corelog cluster plan`.
#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    options: PlanOptions,
    /// Replication rate per second to assume for the time estimate [default: 100MiB].
    #[arg(long, value_name = "SIZE")]
    rate: Option<Size>,
    /// Write the moves to this file, in the format of kafka-reassign-partitions.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog cluster reassign`.
#[derive(Debug, Args)]
pub(crate) struct ReassignArgs {
    #[command(flatten)]
    options: PlanOptions,
    /// Run the reassignments in this file instead of computing a plan.
    #[arg(long, value_name = "FILE", conflicts_with = "drain")]
    plan: Option<PathBuf>,
    /// Limit replication into and out of each broker to this many bytes per second until the
    /// reassignment completes.
    #[arg(long, value_name = "SIZE", conflicts_with = "no_wait")]
    throttle: Option<Size>,
    /// Return as soon as the reassignment has started.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog cluster unthrottle`.
#[derive(Debug, Args)]
pub(crate) struct UnthrottleArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog cluster add-coordinator`.
#[derive(Debug, Args)]
pub(crate) struct AddCoordinatorArgs {
    /// Id of the coordinator and the address at which other nodes reach it.
    #[arg(value_name = "N@HOST:PORT", value_parser = quorum::parse_endpoint)]
    member: quorum::CoordinatorEndpoint,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog cluster remove-coordinator`.
#[derive(Debug, Args)]
pub(crate) struct RemoveCoordinatorArgs {
    /// Id of the coordinator.
    #[arg(value_name = "N")]
    id: i32,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog cluster finalize`.
#[derive(Debug, Args)]
pub(crate) struct FinalizeArgs {
    /// Only show what would be enabled.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog cluster elect`.
#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    /// Leaderless partitions, as TOPIC:NUMBER, for which any live replica may be elected.
    #[arg(long, value_name = "TOPIC:NUMBER", value_parser = parse_topic_partition)]
    unclean: Vec<NamedPartition>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The JSON file format of `kafka-reassign-partitions`.
#[derive(Debug, Serialize, Deserialize)]
struct ReassignmentFile {
    version: u32,
    partitions: Vec<ReassignmentEntry>,
}

#[derive(Debug, Serialize, Deserialize)]
struct ReassignmentEntry {
    topic: String,
    partition: i32,
    replicas: Vec<i32>,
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
            Self::Certificates(_) => None,
            Self::Describe(args) => Some(&args.cluster),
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
        (_, args) => cluster_config(args.unwrap_or(&ClusterArgs::default()))?,
    };
    with_cluster(config, async |cluster: Cluster| match command {
        ClusterCommand::Certificates(args) => members::generate_certificates(&args, out),
        ClusterCommand::Describe(args) => describe(&cluster, &args, out).await,
        ClusterCommand::Plan(args) => show_plan(&cluster, &args, out).await,
        ClusterCommand::Reassign(args) => reassign(&cluster, &args, out).await,
        ClusterCommand::Unthrottle(_) => unthrottle(&cluster, out).await,
        ClusterCommand::Elect(args) => elect(&cluster, &args, out).await,
        ClusterCommand::Finalize(args) => {
            formats::finalize(&Admin::new(&cluster), args.dry_run, out).await
        }
        ClusterCommand::AddCoordinator(args) => quorum::add(&cluster, &args.member, out).await,
        ClusterCommand::RemoveCoordinator(args) => quorum::remove(&cluster, args.id, out).await,
    })
}

/// Fetches the replica assignment and size of every partition.
async fn current_assignments(admin: &Admin) -> Result<Vec<Assignment>, CliError> {
    let sizes = admin.partition_bytes().await?;
    let mut all = Vec::new();
    for topic in admin.list_topics().await? {
        for partition in &admin.describe_topic(&topic.name).await?.partitions {
            let topic_partition = (topic.name.clone(), partition.index);
            let bytes = sizes.get(&topic_partition).copied().unwrap_or_default();
            all.push(Assignment {
                partition: topic_partition,
                replicas: partition.replicas.clone(),
                bytes,
            });
        }
    }
    Ok(all)
}

/// Replica counts and data size of one broker.
#[derive(Debug, Default, Clone, Copy)]
struct BrokerLoad {
    leaders: usize,
    replicas: usize,
    out_of_sync: usize,
    bytes: u64,
}

async fn describe(
    cluster: &Cluster,
    args: &DescribeArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let (view, quorum) = (admin.describe_cluster().await?, admin.describe_quorum().await?);
    let formats = formats::status(&admin).await?;
    let sizes = admin.partition_bytes().await?;
    let mut loads: BTreeMap<i32, BrokerLoad> = BTreeMap::new();
    let mut leaderless = 0;
    for topic in admin.list_topics().await? {
        for partition in &admin.describe_topic(&topic.name).await?.partitions {
            let bytes = sizes.get(&(topic.name.clone(), partition.index)).copied();
            leaderless += usize::from(partition.leader.is_none());
            for id in &partition.replicas {
                let broker = loads.entry(*id).or_default();
                broker.replicas += 1;
                broker.leaders += usize::from(partition.leader == Some(*id));
                broker.out_of_sync += usize::from(!partition.in_sync.contains(id));
                broker.bytes += bytes.unwrap_or_default();
            }
        }
    }
    if args.json {
        // A broker that is down has no address, but it still has replicas assigned.
        let live = view.brokers.iter().map(|broker| broker.id);
        let all: BTreeSet<i32> = live.chain(loads.keys().copied()).collect();
        let brokers = all.into_iter().map(|id| {
            let it = loads.get(&id).copied().unwrap_or_default();
            let broker = view.brokers.iter().find(|broker| broker.id == id);
            let (address, rack) =
                (broker.map(Broker::address), broker.and_then(|it| it.rack.as_ref()));
            serde_json::json!({
                "id": id, "address": address, "rack": rack, "leads": it.leaders,
                "replicas": it.replicas, "behind": it.out_of_sync, "bytes": it.bytes,
            })
        });
        let coordinators = quorum.iter().map(|member| {
            serde_json::json!({
                "id": member.id, "controller": member.is_leader, "votes": member.is_voter, "end": member.log_end_offset,
            })
        });
        let line = serde_json::json!({
            "cluster": view.cluster_id, "leaderless": leaderless, "formats": formats.json(),
            "coordinators": coordinators.collect::<Vec<_>>(), "brokers": brokers.collect::<Vec<_>>(),
        });
        return print_line(out, &line.to_string());
    }
    print_line(out, &format!("cluster {}", view.cluster_id.as_deref().unwrap_or("(no id)")))?;
    print_line(out, &formats.to_string())?;
    let mut table = new_table(&["COORDINATOR", "ROLE", "OFFSET"]);
    for member in &quorum {
        let role = match (member.is_leader, member.is_voter) {
            (true, _) => "controller",
            (false, true) => "voter",
            (false, false) => "catching up",
        };
        table.add_row([member.id.to_string(), role.to_owned(), member.log_end_offset.to_string()]);
    }
    print_line(out, &table.trim_fmt())?;
    let header = ["BROKER", "ADDRESS", "RACK", "LEADERS", "REPLICAS", "OUT OF SYNC", "SIZE"];
    let mut table = new_table(&header);
    for broker in &view.brokers {
        let it = loads.remove(&broker.id).unwrap_or_default();
        table.add_row([
            broker.id.to_string(),
            broker.address(),
            broker.rack.clone().unwrap_or_default(),
            it.leaders.to_string(),
            it.replicas.to_string(),
            it.out_of_sync.to_string(),
            human_bytes(it.bytes),
        ]);
    }
    for (id, it) in loads {
        let down = [id.to_string(), "down".to_owned(), String::new(), "0".to_owned()];
        let rest = [it.replicas.to_string(), it.out_of_sync.to_string(), human_bytes(it.bytes)];
        table.add_row(down.into_iter().chain(rest));
    }
    print_line(out, &table.trim_fmt())?;
    if leaderless > 0 {
        print_line(out, &format!("{leaderless} partitions have no leader"))?;
    }
    Ok(())
}

async fn make_plan(admin: &Admin, options: &PlanOptions) -> Result<Vec<Move>, CliError> {
    let brokers = admin.describe_cluster().await?.brokers;
    let draining: BTreeSet<i32> = options.drain.iter().copied().collect();
    let factor = options.replication_factor;
    plan(&current_assignments(admin).await?, &brokers, &draining, factor).map_err(CliError::Usage)
}

async fn show_plan(
    cluster: &Cluster,
    args: &PlanArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let moves = make_plan(&Admin::new(cluster), &args.options).await?;
    print_moves(&moves, args.rate.map_or(COPY_BYTES_PER_SECOND, |rate| rate.0.max(1)), out)?;
    let Some(path) = &args.out else { return Ok(()) };
    let partitions = moves.iter().map(|it| ReassignmentEntry {
        topic: it.current.partition.0.clone(),
        partition: it.current.partition.1,
        replicas: it.to.clone(),
    });
    let file = ReassignmentFile { version: 1, partitions: partitions.collect() };
    let text = serde_json::to_string_pretty(&file).expect("strings and integers always serialize");
    std::fs::write(path, text).map_err(|error| CliError::File { path: path.clone(), error })
}

fn print_moves(moves: &[Move], rate: u64, out: &mut dyn Write) -> Result<(), CliError> {
    if moves.is_empty() {
        return print_line(out, "no partitions need to move");
    }
    let list =
        |brokers: &[i32]| brokers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let mut table = new_table(&["TOPIC", "PARTITION", "FROM", "TO", "TO COPY"]);
    for it in moves {
        let (topic, partition) = it.current.partition.clone();
        let (from, to) = (list(&it.current.replicas), list(&it.to));
        table.add_row([topic, partition.to_string(), from, to, human_bytes(it.copied_bytes())]);
    }
    print_line(out, &table.trim_fmt())?;
    let bytes: u64 = moves.iter().map(Move::copied_bytes).sum();
    let (count, size, seconds) = (moves.len(), human_bytes(bytes), bytes / rate);
    let rate = human_bytes(rate);
    print_line(
        out,
        &format!("{count} partitions to move, {size} to copy: about {seconds} s at {rate}/s"),
    )
}

async fn unthrottle(cluster: &Cluster, out: &mut dyn Write) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    ThrottleScope::everything(&admin).await?.remove(&admin).await?;
    print_line(out, "replication throttles removed")
}

async fn elect(cluster: &Cluster, args: &ElectArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let elected = if args.unclean.is_empty() {
        admin.elect_preferred().await?
    } else {
        admin.elect_unclean(&args.unclean).await?
    };
    print_line(out, &format!("{elected} partitions have a new leader"))
}
