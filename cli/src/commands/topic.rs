//! `corelog topic`: creates, lists, describes, alters, deletes and restores topics.

mod confirm;
mod deleted;
mod list;
mod records;

use std::io::Write;

use clap::{Args, Subcommand};
use client::{
    Admin, ClientError, Cluster, ConfigEntry, ConfigSource, ErrorCode, NewTopic, ReassignmentGoal,
};
use metadata::config::TOPIC_CONFIGS;
use serde_json::json;

use crate::support::args::ClusterArgs;
use crate::support::configs::{
    changed_names, changes, confirm_deletions, may_delete, setting, settings_json, settings_text,
    suggest_setting,
};
use crate::support::connect::{cluster_config, with_cluster};
use crate::support::error::CliError;
use crate::support::iceberg::tables_text;
use crate::support::print::{
    counted, new_table, print_json, print_line, print_result, text_output,
};
use crate::support::reassignment::{Reassignment, moves_json};
use crate::support::size::Size;

mod tiers;

/// Subcommands of `corelog topic`.
#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// Create a topic.
    #[command(after_help = "\
Examples:
  corelog topic create orders
  corelog topic create orders --partitions 16 --set retention.ms=1d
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
    /// Change a topic's settings or replication factor, or add partitions.
    #[command(after_help = "\
Examples:
  corelog topic alter orders --set retention.ms=1h --set retention.bytes=10GiB
  corelog topic alter orders --reset retention.ms
  corelog topic alter orders --partitions 32
  corelog topic alter orders --replication-factor 3")]
    Alter(AlterArgs),
    /// Delete topics with all their records. On a terminal, asks for confirmation.
    #[command(after_help = "\
Examples:
  corelog topic delete orders
  corelog topic delete orders payments --if-exists")]
    Delete(DeleteArgs),
    /// Restore a deleted topic with its records and settings.
    #[command(after_help = "\
A deleted topic is kept for delete.topic.retention.ms (6 hours by default), unless a disk needs its space.
The committed offsets of groups are not restored.

Examples:
  corelog topic list --deleted
  corelog topic restore orders
  corelog topic restore orders --as orders-old")]
    Restore(deleted::RestoreArgs),
    /// Remove the records of a deleted topic now. The topic then cannot be restored.
    #[command(after_help = "\
Examples:
  corelog topic purge orders")]
    Purge(deleted::DeletedTopicArgs),
    /// Delete the oldest records of a topic. On a terminal, asks for confirmation.
    #[command(after_help = "\
Examples:
  corelog topic delete-records orders --before 7d --dry-run
  corelog topic delete-records orders --partition 3 --before-offset 1200
  corelog topic delete-records orders --all")]
    DeleteRecords(records::DeleteRecordsArgs),
    /// Write the records of a dead-letter queue to their original topics again.
    #[command(after_help = "\
Every group of the original topic gets the records again. The dead letters stay in their queue, so a
second run repeats them. A dead letter is skipped unless its original still exists and has the same
contents; the exit code is then 1.

Examples:
  corelog topic redrive dlq.jobs --to jobs --all --dry-run
  corelog topic redrive dlq.jobs --to jobs --since 2h
  corelog topic redrive dlq.jobs --to jobs --partition 0 --offset 17 --count 1")]
    Redrive(records::RedriveArgs),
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
    #[arg(long = "set", short = 's', value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, String)>,
    /// Succeed if the topic already exists.
    #[arg(long)]
    if_not_exists: bool,
    /// The flag that other tools use for settings; always rejected with a hint.
    #[arg(short = 'c', hide = true, value_parser = use_set_instead)]
    misplaced_setting: Option<String>,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog topic list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Also list internal topics.
    #[arg(long)]
    internal: bool,
    /// List the deleted topics that can be restored instead.
    #[arg(long, conflicts_with = "internal")]
    deleted: bool,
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
    #[arg(long = "set", short = 's', value_name = "KEY=VALUE", value_parser = setting, group = "change")]
    settings: Vec<(String, String)>,
    /// Reset a setting to its default; may be given more than once.
    #[arg(long, value_name = "KEY", group = "change")]
    reset: Vec<String>,
    /// Increase the partition count to this number. This changes which partition a key maps to.
    #[arg(long, short, value_name = "COUNT", group = "change", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Give every partition this many replicas, and wait until the new ones are in sync.
    #[arg(long, short, value_name = "COUNT", group = "change")]
    replication_factor: Option<usize>,
    /// Limit the replication to new replicas to this many bytes per second and broker.
    #[arg(long, value_name = "SIZE", requires = "replication_factor")]
    throttle: Option<Size>,
    /// Do not ask before a change that deletes records.
    #[arg(long, short)]
    yes: bool,
    /// The flag that other tools use for settings; always rejected with a hint.
    #[arg(short = 'c', hide = true, value_parser = use_set_instead)]
    misplaced_setting: Option<String>,
    /// Print one JSON object at the end, and the progress to standard error.
    #[arg(long)]
    json: bool,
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
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
    /// Print one JSON object per topic.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

fn use_set_instead(text: &str) -> Result<String, String> {
    Err(format!("the flag for topic settings is --set, as in --set {text}"))
}

impl TopicCommand {
    fn cluster(&self) -> &ClusterArgs {
        match self {
            Self::Create(args) => &args.cluster,
            Self::List(args) => &args.cluster,
            Self::Describe(args) => &args.cluster,
            Self::Alter(args) => &args.cluster,
            Self::Delete(args) => &args.cluster,
            Self::Restore(args) => &args.topic.cluster,
            Self::DeleteRecords(args) => &args.common.cluster,
            Self::Redrive(args) => &args.common.cluster,
            Self::Purge(args) => &args.cluster,
        }
    }
}

/// Runs the subcommand and writes its output to `out`.
pub(crate) fn run(command: TopicCommand, out: &mut dyn Write) -> Result<(), CliError> {
    let config = cluster_config(command.cluster())?;
    with_cluster(config, async |cluster: Cluster| match command {
        TopicCommand::Create(args) => create(&cluster, args, out).await,
        TopicCommand::List(args) if args.deleted => deleted::list(&cluster, args.json, out).await,
        TopicCommand::List(args) => list::run(&cluster, &args, out).await,
        TopicCommand::Describe(args) => describe(&cluster, &args, out).await,
        TopicCommand::Alter(args) => alter(&cluster, args, out).await,
        TopicCommand::Delete(args) => delete(&cluster, &args, out).await,
        TopicCommand::Restore(args) => deleted::restore(&cluster, &args, out).await,
        TopicCommand::DeleteRecords(args) => records::delete(&cluster, &args, out).await,
        TopicCommand::Redrive(args) => records::redrive(&cluster, &args, out).await,
        TopicCommand::Purge(args) => deleted::purge(&cluster, &args, out).await,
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
    let result = |created: bool| json!({ "name": topic.name, "created": created });
    match Admin::new(cluster).create_topic(&topic).await {
        Ok(()) => {
            print_result(out, args.json, &result(true), &format!("created topic {}", topic.name))
        }
        Err(ClientError::Rejected { code: ErrorCode::TopicAlreadyExists, .. })
            if args.if_not_exists =>
        {
            print_result(
                out,
                args.json,
                &result(false),
                &format!("topic {} already exists", topic.name),
            )
        }
        Err(error @ ClientError::Rejected { code: ErrorCode::InvalidReplicationFactor, .. }) => {
            Err(too_few_brokers(cluster, topic.replication_factor).await.unwrap_or(error.into()))
        }
        Err(error) => {
            let names = topic.configs.iter().map(|(name, _)| name.as_str());
            Err(suggest_setting(error, names, TOPIC_CONFIGS))
        }
    }
}

/// Returns a short error if the cluster has fewer available brokers than `factor`. The broker's own
/// message has Kafka's wording, which other tools depend on.
async fn too_few_brokers(cluster: &Cluster, factor: Option<i16>) -> Option<CliError> {
    let factor = usize::try_from(factor?).ok()?;
    let (available, cordoned) = match Admin::new(cluster).cluster_report().await {
        Ok(report) => {
            let up = report.brokers.iter().filter(|it| it.is_up);
            let cordoned = up.clone().filter(|it| it.is_cordoned).count();
            (up.count() - cordoned, cordoned)
        }
        Err(_) => (cluster.view().brokers.len(), 0),
    };
    let verb = |count| if count == 1 { "is" } else { "are" };
    let needed = counted(factor, "broker");
    let mut message = format!(
        "replication factor {factor} needs {needed}; {available} {} available",
        verb(available)
    );
    if cordoned > 0 {
        message.push_str(&format!(", and {cordoned} {} cordoned", verb(cordoned)));
    }
    (available < factor).then_some(CliError::Usage(message))
}

async fn describe(
    cluster: &Cluster,
    args: &DescribeArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    for name in &args.names {
        let view = admin.describe_topic(name).await?;
        let find = |query| admin.topic_offsets(&view, query);
        let both = futures_util::future::join_all(
            [client::OffsetQuery::Earliest, client::OffsetQuery::Latest].map(find),
        )
        .await;
        let ends = Vec::from_iter(
            view.partitions.iter().map(|it| [0, 1].map(|at| *both[at].get(&it.index)?).into()),
        );
        let mut configs = admin.describe_configs(name).await?;
        let tiers = tiers::of(&admin, name, &configs).await;
        let tables = tiers::tables(cluster, name, &configs).await;
        configs.retain(|config| args.all || config.source == ConfigSource::Topic);
        if args.json {
            let mut json = describe_json(&view, &ends, &configs);
            if !tiers.is_empty() {
                json["tiers"] = json!(tiers);
            }
            if let Some(table) = tables.first() {
                json["iceberg"] = json!(table);
            }
            print_line(out, &json.to_string())?;
        } else {
            print_line(out, &(describe_text(&view, &ends, &configs) + &tiers::text(&tiers)))?;
            if !tables.is_empty() {
                print_line(out, &format!("\nIceberg\n{}", tables_text(&tables)))?;
            }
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
            json!({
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
    json!({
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
    let (admin, name) = (Admin::new(cluster), &args.name);
    let mut text = text_output(args.json, out);
    let changes = changes(args.settings, args.reset);
    if !args.yes && may_delete(&changes) {
        confirm_deletions(&admin, std::slice::from_ref(name), &changes, None).await?;
    }
    if !changes.is_empty() {
        let altered = admin.alter_configs(name, &changes).await;
        altered.map_err(|error| suggest_setting(error, changed_names(&changes), TOPIC_CONFIGS))?;
        print_line(
            &mut text,
            &format!("changed {} of topic {name}", counted(changes.len(), "setting")),
        )?;
    }
    let mut moves = Vec::new();
    // Before new partitions, which then get the new replication factor at once.
    if let Some(factor) = args.replication_factor {
        let goal = ReassignmentGoal {
            topics: vec![name.clone()],
            replication_factor: Some(factor),
            ..ReassignmentGoal::default()
        };
        let reassignment = Reassignment::prepare(&admin, &goal, args.throttle, &mut text).await?;
        reassignment.run(cluster, &mut text).await?;
        print_line(&mut text, &format!("topic {name} has replication factor {factor}"))?;
        moves = reassignment.moves;
    }
    if let Some(count) = args.partitions {
        admin.create_partitions(name, count).await?;
        print_line(&mut text, &format!("topic {name} has {count} partitions"))?;
    }
    drop(text);
    if args.json {
        let line = json!({
            "name": name, "changed": changed_names(&changes).collect::<Vec<_>>(),
            "partitions": args.partitions, "replication_factor": args.replication_factor,
            "moves": moves_json(&moves),
        });
        print_json(out, &line)?;
    }
    Ok(())
}

async fn delete(cluster: &Cluster, args: &DeleteArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    if !args.yes {
        confirm::deletion(cluster, &args.names).await?;
    }
    for name in &args.names {
        let outcome = match deleted::delete(&admin, name).await {
            Ok(outcome) => Some(outcome),
            Err(ClientError::NoSuchTopic(_)) if args.if_exists => None,
            Err(error) => return Err(error.into()),
        };
        if args.json {
            let until = outcome.as_ref().and_then(deleted::Deletion::restorable_until_ms);
            let deleted = outcome.is_some();
            let line = json!({ "name": name, "deleted": deleted, "restorable_until_ms": until });
            print_json(out, &line)?;
        } else if let Some(outcome) = outcome {
            print_line(out, &outcome.describe(name))?;
        } else {
            print_line(out, &format!("topic {name} does not exist"))?;
        }
    }
    Ok(())
}
