//! `corelog cluster`: describe it, plan and carry out moves of replicas, elect leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use client::{Admin, Broker, Cluster, Place};
use serde::{Deserialize, Serialize};

use self::plan::{Held, Move, plan};
use self::reassign::reassign;
use self::throttle::Throttled;
use crate::support::args::ClusterArgs;
use crate::support::error::CliError;
use crate::support::members::{self, CertificatesArgs};
use crate::support::print::{new_table, say};
use crate::support::reach::{cluster_config, with_cluster};
use crate::support::size::{Size, human_bytes};

mod formats;
mod plan;
mod quorum;
mod reassign;
mod throttle;

/// What a copy is taken to reach, for an estimate of the time.
const COPY_BYTES_PER_SECOND: u64 = 100 << 20;

/// What to do with the cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show coordinators and brokers, and what each broker carries.
    #[command(after_help = "\
Examples:
  corelog cluster describe -b broker-1:9092
  corelog cluster describe --json")]
    Describe(DescribeArgs),
    /// Show which replicas would move to balance the brokers, and how many bytes that copies. Moves nothing.
    #[command(after_help = "\
Examples:
  corelog cluster plan                     after a broker was added
  corelog cluster plan --drain 3           before broker 3 is taken away
  corelog cluster plan --replication-factor 3
  corelog cluster plan --out moves.json    to look over, change, and give to 'cluster reassign --plan'")]
    Plan(PlanArgs),
    /// Move replicas as 'cluster plan' says, or as a file says, and wait until that is done.
    #[command(after_help = "\
Examples:
  corelog cluster reassign
  corelog cluster reassign --drain 3 --throttle 50MiB    copies leave room for clients
  corelog cluster reassign --plan moves.json --no-wait")]
    Reassign(ReassignArgs),
    /// Let all copies go as fast as they can, after a 'cluster reassign --throttle' that was interrupted.
    Unthrottle(UnthrottleArgs),
    /// Have a coordinator that runs join the quorum, and wait until it votes.
    #[command(after_help = "\
Start it first, with --quorum naming those that there are and itself.

Examples:
  corelog cluster add-coordinator 2@c2.example.com:9292")]
    AddCoordinator(AddCoordinatorArgs),
    /// Have a coordinator leave the quorum, and wait until it has.
    #[command(after_help = "\
Examples:
  corelog cluster remove-coordinator 1")]
    RemoveCoordinator(RemoveCoordinatorArgs),
    /// Allow the formats of a new release, on disk and between members, after an upgrade. There is no way back.
    #[command(after_help = "\
Until then every member can go back to the release before.

Examples:
  corelog cluster finalize --dry-run    what it allows, and whether every member is ready
  corelog cluster finalize")]
    Finalize(FinalizeArgs),
    /// Make certificates by which brokers and coordinators know each other.
    #[command(after_help = "\
Each member's configuration file then has, with its own name:
  [members]
  ca = \"members/ca.pem\"
  certificate = \"members/broker-1.pem\"
  key = \"members/broker-1.key\"

Examples:
  corelog cluster certificates coordinator-1 broker-1 broker-2 broker-3")]
    Certificates(CertificatesArgs),
    /// Have the preferred replicas lead again, or force an unclean election.
    #[command(after_help = "\
Examples:
  corelog cluster elect
  corelog cluster elect --unclean orders:3    loses committed records that the replica lacks")]
    Elect(ElectArgs),
}

/// `cluster describe`.
#[derive(Debug, Args)]
pub(crate) struct DescribeArgs {
    /// One JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// What to plan.
#[derive(Debug, Clone, Args)]
pub(crate) struct PlanOptions {
    /// Brokers to drain.
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    drain: Vec<i32>,
    /// Give every partition this many replicas.
    #[arg(long, value_name = "COUNT")]
    replication_factor: Option<usize>,
}

/// `cluster plan`.
#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    options: PlanOptions,
    /// Copy rate a second assumed for the time estimate [default: 100MiB].
    #[arg(long, value_name = "SIZE")]
    rate: Option<Size>,
    /// Write the moves to this file, in the format of kafka-reassign-partitions.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// `cluster reassign`.
#[derive(Debug, Args)]
pub(crate) struct ReassignArgs {
    #[command(flatten)]
    options: PlanOptions,
    /// Move what this file says instead.
    #[arg(long, value_name = "FILE", conflicts_with = "drain")]
    plan: Option<PathBuf>,
    /// Copy no more than this in a second, into and out of each broker, until all have moved.
    #[arg(long, value_name = "SIZE", conflicts_with = "no_wait")]
    throttle: Option<Size>,
    /// Return as soon as the moves have begun.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// `cluster unthrottle`.
#[derive(Debug, Args)]
pub(crate) struct UnthrottleArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// `cluster add-coordinator`.
#[derive(Debug, Args)]
pub(crate) struct AddCoordinatorArgs {
    /// Its number, and where the others reach it.
    #[arg(value_name = "N@HOST:PORT", value_parser = quorum::member)]
    member: quorum::Member,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// `cluster remove-coordinator`.
#[derive(Debug, Args)]
pub(crate) struct RemoveCoordinatorArgs {
    /// Its number.
    #[arg(value_name = "N")]
    id: i32,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// `cluster finalize`.
#[derive(Debug, Args)]
pub(crate) struct FinalizeArgs {
    /// Change nothing; say what would be allowed.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// `cluster elect`.
#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    /// Partitions without a leader, TOPIC:NUMBER: any live replica may lead them.
    #[arg(long, value_name = "TOPIC:NUMBER", value_parser = place)]
    unclean: Vec<Place>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The file of kafka-reassign-partitions.
#[derive(Debug, Serialize, Deserialize)]
struct MovesFile {
    version: u32,
    partitions: Vec<MovesPartition>,
}

#[derive(Debug, Serialize, Deserialize)]
struct MovesPartition {
    topic: String,
    partition: i32,
    replicas: Vec<i32>,
}

fn place(text: &str) -> Result<Place, String> {
    let wrong = || format!("{text:?} is not a partition; write for example orders:3");
    let (topic, number) = text.rsplit_once(':').ok_or_else(wrong)?;
    let number = number.parse().ok().filter(|number| *number >= 0).ok_or_else(wrong)?;
    Ok((topic.to_owned(), number))
}

impl ClusterCommand {
    /// How to reach the cluster; nothing if the command needs none.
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

/// Runs the command and writes what it says to `out`.
pub(crate) fn run(command: ClusterCommand, out: &mut dyn Write) -> Result<(), CliError> {
    let config = match (&command, command.cluster()) {
        (ClusterCommand::Certificates(args), _) => return members::certify(args, out),
        (_, args) => cluster_config(args.unwrap_or(&ClusterArgs::default()))?,
    };
    with_cluster(config, async |cluster: Cluster| match command {
        ClusterCommand::Certificates(args) => members::certify(&args, out),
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

/// Every partition with its replicas and size.
async fn held(admin: &Admin) -> Result<Vec<Held>, CliError> {
    let sizes = admin.partition_bytes().await?;
    let mut all = Vec::new();
    for topic in admin.list_topics().await? {
        for partition in &admin.describe_topic(&topic.name).await?.partitions {
            let place = (topic.name.clone(), partition.index);
            let bytes = sizes.get(&place).copied().unwrap_or_default();
            all.push(Held { place, replicas: partition.replicas.clone(), bytes });
        }
    }
    Ok(all)
}

/// What one broker carries.
#[derive(Debug, Default, Clone, Copy)]
struct Carried {
    leads: usize,
    replicas: usize,
    behind: usize,
    bytes: u64,
}

async fn describe(
    cluster: &Cluster,
    args: &DescribeArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let (view, quorum) = (admin.describe_cluster().await?, admin.describe_quorum().await?);
    let formats = formats::look(&admin).await?;
    let sizes = admin.partition_bytes().await?;
    let mut carried: BTreeMap<i32, Carried> = BTreeMap::new();
    let mut leaderless = 0;
    for topic in admin.list_topics().await? {
        for partition in &admin.describe_topic(&topic.name).await?.partitions {
            let bytes = sizes.get(&(topic.name.clone(), partition.index)).copied();
            leaderless += usize::from(partition.leader.is_none());
            for id in &partition.replicas {
                let broker = carried.entry(*id).or_default();
                broker.replicas += 1;
                broker.leads += usize::from(partition.leader == Some(*id));
                broker.behind += usize::from(!partition.in_sync.contains(id));
                broker.bytes += bytes.unwrap_or_default();
            }
        }
    }
    if args.json {
        // One that is away has no address, but is still to hold its replicas.
        let there = view.brokers.iter().map(|broker| broker.id);
        let all: BTreeSet<i32> = there.chain(carried.keys().copied()).collect();
        let brokers = all.into_iter().map(|id| {
            let it = carried.get(&id).copied().unwrap_or_default();
            let broker = view.brokers.iter().find(|broker| broker.id == id);
            let (address, rack) =
                (broker.map(Broker::address), broker.and_then(|it| it.rack.as_ref()));
            serde_json::json!({
                "id": id, "address": address, "rack": rack, "leads": it.leads,
                "replicas": it.replicas, "behind": it.behind, "bytes": it.bytes,
            })
        });
        let coordinators = quorum.iter().map(|member| {
            serde_json::json!({
                "id": member.id, "controller": member.leads, "votes": member.votes, "end": member.end,
            })
        });
        let line = serde_json::json!({
            "cluster": view.cluster_id, "leaderless": leaderless, "formats": formats.json(),
            "coordinators": coordinators.collect::<Vec<_>>(), "brokers": brokers.collect::<Vec<_>>(),
        });
        return say(out, &line.to_string());
    }
    say(out, &format!("cluster {}", view.cluster_id.as_deref().unwrap_or("without a name")))?;
    say(out, &formats.to_string())?;
    let mut table = new_table(&["COORDINATOR", "PART", "METADATA UP TO"]);
    for member in &quorum {
        let part = match (member.leads, member.votes) {
            (true, _) => "controller",
            (false, true) => "voter",
            (false, false) => "catching up",
        };
        table.add_row([member.id.to_string(), part.to_owned(), member.end.to_string()]);
    }
    say(out, &table.trim_fmt())?;
    let header = ["BROKER", "ADDRESS", "RACK", "LEADS", "REPLICAS", "NOT IN SYNC", "SIZE"];
    let mut table = new_table(&header);
    for broker in &view.brokers {
        let it = carried.remove(&broker.id).unwrap_or_default();
        table.add_row([
            broker.id.to_string(),
            broker.address(),
            broker.rack.clone().unwrap_or_default(),
            it.leads.to_string(),
            it.replicas.to_string(),
            it.behind.to_string(),
            human_bytes(it.bytes),
        ]);
    }
    for (id, it) in carried {
        let away = [id.to_string(), "away".to_owned(), String::new(), "0".to_owned()];
        let rest = [it.replicas.to_string(), it.behind.to_string(), human_bytes(it.bytes)];
        table.add_row(away.into_iter().chain(rest));
    }
    say(out, &table.trim_fmt())?;
    if leaderless > 0 {
        say(out, &format!("{leaderless} partitions have no leader"))?;
    }
    Ok(())
}

async fn make_plan(admin: &Admin, options: &PlanOptions) -> Result<Vec<Move>, CliError> {
    let brokers = admin.describe_cluster().await?.brokers;
    let draining: BTreeSet<i32> = options.drain.iter().copied().collect();
    let factor = options.replication_factor;
    plan(&held(admin).await?, &brokers, &draining, factor).map_err(CliError::Usage)
}

async fn show_plan(
    cluster: &Cluster,
    args: &PlanArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let moves = make_plan(&Admin::new(cluster), &args.options).await?;
    tell_moves(&moves, args.rate.map_or(COPY_BYTES_PER_SECOND, |rate| rate.0.max(1)), out)?;
    let Some(path) = &args.out else { return Ok(()) };
    let partitions = moves.iter().map(|it| MovesPartition {
        topic: it.held.place.0.clone(),
        partition: it.held.place.1,
        replicas: it.to.clone(),
    });
    let file = MovesFile { version: 1, partitions: partitions.collect() };
    let text = serde_json::to_string_pretty(&file).expect("names and numbers are JSON");
    std::fs::write(path, text).map_err(|error| CliError::File { path: path.clone(), error })
}

fn tell_moves(moves: &[Move], rate: u64, out: &mut dyn Write) -> Result<(), CliError> {
    if moves.is_empty() {
        return say(out, "nothing has to move");
    }
    let list =
        |brokers: &[i32]| brokers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let mut table = new_table(&["TOPIC", "PARTITION", "FROM", "TO", "COPIES"]);
    for it in moves {
        let (topic, partition) = it.held.place.clone();
        let (from, to) = (list(&it.held.replicas), list(&it.to));
        table.add_row([topic, partition.to_string(), from, to, human_bytes(it.copied_bytes())]);
    }
    say(out, &table.trim_fmt())?;
    let bytes: u64 = moves.iter().map(Move::copied_bytes).sum();
    let (count, size, seconds) = (moves.len(), human_bytes(bytes), bytes / rate);
    let rate = human_bytes(rate);
    say(out, &format!("{count} partitions move, {size} are copied: {seconds} s at {rate}/s"))
}

async fn unthrottle(cluster: &Cluster, out: &mut dyn Write) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    Throttled::everything(&admin).await?.lift(&admin).await?;
    say(out, "replication throttles removed")
}

async fn elect(cluster: &Cluster, args: &ElectArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let elected = if args.unclean.is_empty() {
        admin.elect_preferred().await?
    } else {
        admin.elect_unclean(&args.unclean).await?
    };
    say(out, &format!("{elected} partitions have a new leader"))
}
