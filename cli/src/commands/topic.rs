//! `corelog topic`: creates, lists, describes, alters and deletes topics.

use std::io::Write;

use clap::{Args, Subcommand};
use client::{
    Admin, ClientError, Cluster, ConfigEntry, ConfigSource, ErrorCode, NewTopic, OffsetQuery,
};

use crate::support::args::ClusterArgs;
use crate::support::configs::{changes, key_value, settings_json, settings_text};
use crate::support::connect::{cluster_config, with_cluster};
use crate::support::error::CliError;
use crate::support::print::{new_table, print_line};

/// Subcommands of `corelog topic`.
#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// Create a topic.
    #[command(after_help = "\
Examples:
  corelog topic create orders
  corelog topic create orders --partitions 16 --set retention.ms=86400000
  corelog topic create orders --if-not-exists")]
    Create(CreateArgs),
    /// List topics.
    #[command(after_help = "\
Examples:
  corelog topic list
  corelog topic list --json | jq -r .name")]
    List(ListArgs),
    /// Show a topic's partitions, offsets and settings.
    #[command(after_help = "\
Examples:
  corelog topic describe orders
  corelog topic describe orders --all")]
    Describe(DescribeArgs),
    /// Change a topic's settings or add partitions.
    #[command(after_help = "\
Examples:
  corelog topic alter orders --set retention.ms=3600000
  corelog topic alter orders --reset retention.ms
  corelog topic alter orders --partitions 32")]
    Alter(AlterArgs),
    /// Delete topics with all their records.
    #[command(after_help = "\
Examples:
  corelog topic delete orders
  corelog topic delete orders payments --if-exists")]
    Delete(DeleteArgs),
}

/// Arguments of `corelog topic create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Topic name, made of ASCII alphanumerics, '.', '_' and '-'.
    name: String,
    /// Number of partitions [default: the cluster's num.partitions].
    #[arg(long, short, value_name = "COUNT", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Number of replicas of each partition [default: the cluster's default.replication.factor].
    #[arg(long, short, value_name = "COUNT", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Set a topic setting, using Kafka's name for it; may be given more than once.
    #[arg(long = "set", short = 's', value_name = "KEY=VALUE", value_parser = key_value)]
    settings: Vec<(String, String)>,
    /// Succeed if the topic already exists.
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog topic list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Also list internal topics.
    #[arg(long)]
    internal: bool,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog topic describe`.
#[derive(Debug, Args)]
pub(crate) struct DescribeArgs {
    /// Topic names.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Show all settings, including defaults.
    #[arg(long)]
    all: bool,
    /// Print one line of JSON per topic.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog topic alter`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub(crate) struct AlterArgs {
    /// Topic name.
    name: String,
    /// Set a topic setting; may be given more than once.
    #[arg(long = "set", short = 's', value_name = "KEY=VALUE", value_parser = key_value, group = "change")]
    settings: Vec<(String, String)>,
    /// Reset a setting to its default; may be given more than once.
    #[arg(long, value_name = "KEY", group = "change")]
    reset: Vec<String>,
    /// Increase the partition count to this number. This changes which partition a key maps to.
    #[arg(long, short, value_name = "COUNT", group = "change", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog topic delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Topic names.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Succeed if a topic does not exist.
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl TopicCommand {
    fn cluster(&self) -> &ClusterArgs {
        match self {
            Self::Create(args) => &args.cluster,
            Self::List(args) => &args.cluster,
            Self::Describe(args) => &args.cluster,
            Self::Alter(args) => &args.cluster,
            Self::Delete(args) => &args.cluster,
        }
    }
}

/// Runs the subcommand and writes its output to `out`.
pub(crate) fn run(command: TopicCommand, out: &mut dyn Write) -> Result<(), CliError> {
    let config = cluster_config(command.cluster())?;
    with_cluster(config, async |cluster: Cluster| match command {
        TopicCommand::Create(args) => create(&cluster, args, out).await,
        TopicCommand::List(args) => list(&cluster, &args, out).await,
        TopicCommand::Describe(args) => describe(&cluster, &args, out).await,
        TopicCommand::Alter(args) => alter(&cluster, args, out).await,
        TopicCommand::Delete(args) => delete(&cluster, &args, out).await,
    })
}

async fn create(cluster: &Cluster, args: CreateArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let topic = NewTopic {
        name: args.name,
        partitions: args.partitions,
        replication_factor: args.replication_factor,
        configs: args.settings,
        validate_only: false,
    };
    match Admin::new(cluster).create_topic(&topic).await {
        Ok(()) => print_line(out, &format!("created topic {}", topic.name)),
        Err(ClientError::Rejected { code: ErrorCode::TopicAlreadyExists, .. })
            if args.if_not_exists =>
        {
            print_line(out, &format!("topic {} already exists", topic.name))
        }
        Err(error) => Err(error.into()),
    }
}

async fn list(cluster: &Cluster, args: &ListArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let mut topics = Admin::new(cluster).list_topics().await?;
    topics.retain(|topic| args.internal || !topic.is_internal);
    if args.json {
        for topic in &topics {
            let line = serde_json::json!({
                "name": topic.name,
                "id": topic.id.to_string(),
                "partitions": topic.partition_count,
                "internal": topic.is_internal,
            });
            print_line(out, &line.to_string())?;
        }
        return Ok(());
    }
    let mut table = new_table(&["TOPIC", "PARTITIONS", "ID"]);
    for topic in &topics {
        let cells = [topic.name.clone(), topic.partition_count.to_string(), topic.id.to_string()];
        table.add_row(cells);
    }
    print_line(out, &table.trim_fmt())
}

async fn describe(
    cluster: &Cluster,
    args: &DescribeArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    for name in &args.names {
        let view = admin.describe_topic(name).await?;
        let mut ends = Vec::new();
        for partition in &view.partitions {
            let offset = async |query| {
                let found = admin.list_offset(name, partition.index, query).await;
                // A partition without a leader has no offsets, but is still listed.
                found.ok().and_then(|found| found.offset)
            };
            ends.push((offset(OffsetQuery::Earliest).await, offset(OffsetQuery::Latest).await));
        }
        let mut configs = admin.describe_configs(name).await?;
        configs.retain(|config| args.all || config.source == ConfigSource::Topic);
        if args.json {
            print_line(out, &describe_json(&view, &ends, &configs).to_string())?;
        } else {
            print_line(out, &describe_text(&view, &ends, &configs))?;
        }
    }
    Ok(())
}

type OffsetRange = (Option<i64>, Option<i64>);

fn describe_json(
    view: &client::TopicView,
    ends: &[OffsetRange],
    configs: &[ConfigEntry],
) -> serde_json::Value {
    let partitions: Vec<serde_json::Value> = view
        .partitions
        .iter()
        .zip(ends)
        .map(|(partition, (start, end))| {
            serde_json::json!({
                "partition": partition.index,
                "leader": partition.leader,
                "leader_epoch": partition.leader_epoch,
                "replicas": partition.replicas,
                "in_sync": partition.in_sync,
                "start_offset": start,
                "end_offset": end,
            })
        })
        .collect();
    serde_json::json!({
        "name": view.name(),
        "id": view.id().to_string(),
        "internal": view.is_internal,
        "partitions": partitions,
        "configs": settings_json(configs),
    })
}

fn describe_text(
    view: &client::TopicView,
    ends: &[OffsetRange],
    configs: &[ConfigEntry],
) -> String {
    let number = |number: Option<i64>| number.map_or_else(|| "-".to_owned(), |it| it.to_string());
    let list = |ids: &[i32]| ids.iter().map(ToString::to_string).collect::<Vec<String>>().join(",");
    let mut table =
        new_table(&["PARTITION", "LEADER", "EPOCH", "REPLICAS", "IN SYNC", "START", "END"]);
    for (partition, (start, end)) in view.partitions.iter().zip(ends) {
        table.add_row([
            partition.index.to_string(),
            number(partition.leader.map(i64::from)),
            partition.leader_epoch.to_string(),
            list(&partition.replicas),
            list(&partition.in_sync),
            number(*start),
            number(*end),
        ]);
    }
    let mut text = format!("topic {}  id {}\n{}", view.name(), view.id(), table.trim_fmt());
    text.push_str(&settings_text(configs));
    text
}

async fn alter(cluster: &Cluster, args: AlterArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let changes = changes(args.settings, args.reset);
    if !changes.is_empty() {
        admin.alter_configs(&args.name, &changes).await?;
        print_line(out, &format!("changed {} settings of topic {}", changes.len(), args.name))?;
    }
    if let Some(count) = args.partitions {
        admin.create_partitions(&args.name, count).await?;
        print_line(out, &format!("topic {} has {count} partitions", args.name))?;
    }
    Ok(())
}

async fn delete(cluster: &Cluster, args: &DeleteArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    for name in &args.names {
        match admin.delete_topic(name).await {
            Ok(()) => print_line(out, &format!("deleted topic {name}"))?,
            Err(ClientError::NoSuchTopic(_)) if args.if_exists => {
                print_line(out, &format!("topic {name} does not exist"))?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
