//! `corelog group`: lists, describes, alters, resets and deletes groups.

mod lag;
mod share;

use std::io::Write;

use clap::{Args, Subcommand};
use client::{
    Admin, ClientError, Cluster, ConfigEntry, ConfigSource, GroupKind, GroupView, OldestUnread,
    PartitionLag, ResetTarget,
};
use metadata::config::GROUP_CONFIGS;
use metadata::suggest::closest;
use serde_json::json;

use crate::support::args::ClusterArgs;
use crate::support::configs::{
    changed_names, changes, setting, settings_json, settings_text, suggest_setting,
};
use crate::support::connect::{cluster_config, with_cluster};
use crate::support::error::CliError;
use crate::support::instant::Moment;
use crate::support::print::{
    counted, new_table, print_json, print_line, print_result, text_output,
};
use crate::support::reports::printable;
use crate::support::size::human_duration;
use crate::support::start::Start;

/// Subcommands of `corelog group`, for consumer groups and share groups.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List groups with their lag.
    #[command(after_help = "\
Examples:
  corelog group list
  corelog group list --json | jq -r .group")]
    List(ListArgs),
    /// Show a group's members and, per partition, its offset, its lag, the age of the oldest unread
    /// record and when that record expires. If the group is behind, show why. For a share group,
    /// show in-flight records, lock ages and the dead-letter topic.
    #[command(after_help = "\
Examples:
  corelog group describe billing
  corelog group describe billing --all
  corelog group describe billing --json")]
    Describe(DescribeArgs),
    /// Change a group's settings. Works both before the first member joins and while the group is
    /// active.
    #[command(after_help = "\
Examples:
  corelog group alter workers --set share.auto.offset.reset=earliest
  corelog group alter workers --set errors.deadletterqueue.topic.name=dlq.jobs
  corelog group alter workers --set share.ordering=key --reset share.delivery.count.limit")]
    Alter(AlterArgs),
    /// Reset a group's offsets. The group must have no active members.
    #[command(after_help = "\
Examples:
  corelog group reset billing --topic orders --to earliest
  corelog group reset billing --topic orders --partition 3 --to 1200
  corelog group reset billing --topic orders --to -100 --dry-run
  corelog group reset billing --all-topics --since 2h")]
    Reset(ResetArgs),
    /// Delete groups and their offsets. The groups must have no active members.
    #[command(after_help = "\
Examples:
  corelog group delete billing")]
    Delete(DeleteArgs),
    /// Delete a group's offsets in topics that its members no longer subscribe to.
    #[command(after_help = "\
Examples:
  corelog group delete-offsets billing --topic old-orders")]
    DeleteOffsets(DeleteOffsetsArgs),
}

/// Arguments of `corelog group list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog group describe`.
#[derive(Debug, Args)]
pub(crate) struct DescribeArgs {
    /// Group ids.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Show all settings, including defaults.
    #[arg(long)]
    all: bool,
    /// If the cause of a lag needs a second sample, wait this long for it: 0, or at least 12s
    /// [default: 12s, or 0 with --json].
    #[arg(long, value_name = "TIME", value_parser = lag::observation_time)]
    observe: Option<std::time::Duration>,
    /// Print one line of JSON per group.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog group alter`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub(crate) struct AlterArgs {
    /// Group id.
    name: String,
    /// Set a group setting, using Kafka's name for it; may be given more than once.
    #[arg(long = "set", short = 's', value_name = "KEY=VALUE", value_parser = setting, group = "change")]
    settings: Vec<(String, String)>,
    /// Reset a setting to its default; may be given more than once.
    #[arg(long, value_name = "KEY", group = "change")]
    reset: Vec<String>,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog group reset`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("where").required(true))]
pub(crate) struct ResetArgs {
    /// Group id.
    name: String,
    /// Topic whose offsets are reset; may be given more than once.
    #[arg(long, short, value_name = "NAME", required_unless_present = "all_topics")]
    topic: Vec<String>,
    /// Reset every partition in which the group has an offset.
    #[arg(long, conflicts_with_all = ["topic", "partition", "create"])]
    all_topics: bool,
    /// Only this partition; may be given more than once [default: all].
    #[arg(long, short, value_name = "NUMBER", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Vec<i32>,
    /// New offset: earliest, latest, a number, or -N for the last N records of each partition.
    #[arg(long, value_name = "WHERE", allow_hyphen_values = true, group = "where")]
    to: Option<Start>,
    /// Reset to the first record at or after this time: 2026-03-01T12:00:00Z, or an age (15m).
    #[arg(long, value_name = "TIME", group = "where")]
    since: Option<Moment>,
    /// Only show the new offsets.
    #[arg(long)]
    dry_run: bool,
    /// Create the group if it does not exist, to choose where its first consumer starts.
    #[arg(long)]
    create: bool,
    /// Print one JSON object per topic.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog group delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Group ids.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog group delete-offsets`.
#[derive(Debug, Args)]
pub(crate) struct DeleteOffsetsArgs {
    /// Group id.
    name: String,
    /// Topic whose offsets are deleted; may be given more than once.
    #[arg(long, short, value_name = "NAME", required = true)]
    topic: Vec<String>,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl GroupCommand {
    fn cluster(&self) -> &ClusterArgs {
        match self {
            Self::List(args) => &args.cluster,
            Self::Describe(args) => &args.cluster,
            Self::Alter(args) => &args.cluster,
            Self::Reset(args) => &args.cluster,
            Self::DeleteOffsets(args) => &args.cluster,
            Self::Delete(args) => &args.cluster,
        }
    }
}

/// Runs the subcommand and writes its output to `out`.
pub(crate) fn run(command: GroupCommand, out: &mut dyn Write) -> Result<(), CliError> {
    let config = cluster_config(command.cluster())?;
    with_cluster(config, async |cluster: Cluster| match command {
        GroupCommand::List(args) => lag::list(&cluster, args.json, out).await,
        GroupCommand::Describe(args) => describe(&cluster, &args, out).await,
        GroupCommand::Alter(args) => alter(&cluster, args, out).await,
        GroupCommand::Reset(args) => reset(&cluster, &args, out).await,
        GroupCommand::DeleteOffsets(args) => delete_offsets(&cluster, &args, out).await,
        GroupCommand::Delete(args) => delete(&cluster, &args, out).await,
    })
}

async fn describe(
    cluster: &Cluster,
    args: &DescribeArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    for name in &args.names {
        let view = admin.describe_group(name).await?;
        let configs = settings(&admin, name, args.all).await?;
        let mut progress = Vec::new();
        let (mut json, text) = match view.kind {
            GroupKind::Share => share::describe(cluster, &view, &configs).await?,
            _ => {
                let now_ms = cluster.world().wall_ms();
                progress = admin.group_lag(&view).await?;
                (describe_json(&view, &progress, now_ms), describe_text(&view, &progress, now_ms))
            }
        };
        if args.json {
            json["configs"] = settings_json(&configs);
            json["causes"] = json!(
                lag::causes(cluster, &view, &progress, args.observe.unwrap_or_default()).await?
            );
            print_line(out, &json.to_string())?;
        } else {
            print_line(out, &(text + &settings_text(&configs)))?;
            let causes =
                lag::causes(cluster, &view, &progress, args.observe.unwrap_or(client::LAG_WINDOW))
                    .await?;
            causes.iter().try_for_each(|it| print_line(out, &lag::cause_text(it)))?;
        }
    }
    Ok(())
}

/// Fetches the group's own settings, or with `all` also the defaults.
async fn settings(admin: &Admin, group: &str, all: bool) -> Result<Vec<ConfigEntry>, CliError> {
    let mut configs = match admin.describe_group_configs(group).await {
        // DESCRIBE on a group does not imply DESCRIBE_CONFIGS.
        Err(ClientError::Rejected { .. }) if !all => Vec::new(),
        configs => configs?,
    };
    configs.retain(|config| all || config.source == ConfigSource::Group);
    Ok(configs)
}

async fn alter(cluster: &Cluster, args: AlterArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let queue = args
        .settings
        .iter()
        .rfind(|(key, _)| key == share::DLQ_TOPIC_SETTING)
        .map(|it| it.1.clone());
    let changes = changes(args.settings, args.reset);
    let altered = admin.alter_group_configs(&args.name, &changes).await;
    altered.map_err(|error| suggest_setting(error, changed_names(&changes), GROUP_CONFIGS))?;
    let result = json!({ "group": args.name, "changed": Vec::from_iter(changed_names(&changes)) });
    print_result(
        out,
        args.json,
        &result,
        &format!("changed {} of group {}", counted(changes.len(), "setting"), args.name),
    )?;
    match queue.filter(|topic| !topic.is_empty()) {
        Some(topic) => share::dead_letter_warning(&admin, &topic)
            .await?
            .map_or(Ok(()), |it| print_line(&mut text_output(args.json, out), &it)),
        None => Ok(()),
    }
}

/// Formats the time until a record may be deleted, for the `EXPIRES IN` column.
fn expires_in(oldest: &OldestUnread, now_ms: i64) -> String {
    let by_size = if oldest.retention.is_some_and(|it| it.by_size) { " or size" } else { "" };
    match oldest.expires_at_ms() {
        Some(until) => format!("{}{by_size}", human_duration(until - now_ms)),
        None if oldest.timestamp_ms.is_some() && !by_size.is_empty() => "by size".to_owned(),
        None => "-".to_owned(),
    }
}

fn describe_json(view: &GroupView, progress: &[PartitionLag], now_ms: i64) -> serde_json::Value {
    let partitions = progress.iter().map(|one| {
        json!({
            "topic": one.topic,
            "partition": one.partition,
            "committed": one.committed,
            "end": one.end,
            "lag": one.lag(),
            "lag_seconds": one.time_lag_ms(now_ms).map(|ms| ms / 1000),
            "kept_until_ms": one.oldest.expires_at_ms(),
            "kept_by_size": one.oldest.retention.map(|it| it.by_size),
            "deleted_unread": one.deleted(),
            "member": one.member,
        })
    });
    json!({
        "group": view.id,
        "state": view.state,
        "protocol_type": view.protocol_type,
        "protocol": view.protocol,
        "members": members_json(view),
        "partitions": partitions.collect::<Vec<_>>(),
        "lag": progress.iter().filter_map(PartitionLag::lag).sum::<i64>(),
        "lag_seconds": max_time_lag_ms(progress, now_ms).map(|ms| ms / 1000),
    })
}

fn members_json(view: &GroupView) -> Vec<serde_json::Value> {
    let members = view.members.iter().map(|member| {
        json!({
            "id": member.id,
            "instance_id": member.instance_id,
            "client_id": member.client_id,
            "host": member.host,
            "partitions": member.partitions.len(),
        })
    });
    members.collect()
}

/// Formats the members as a table. Returns an empty string if there are none.
fn members_text(view: &GroupView) -> String {
    if view.members.is_empty() {
        return String::new();
    }
    let mut table = new_table(&["MEMBER", "CLIENT", "HOST", "PARTITIONS"]);
    for member in &view.members {
        table.add_row([
            printable(&member.id),
            printable(&member.client_id),
            member.host.clone(),
            member.partitions.len().to_string(),
        ]);
    }
    format!("\n{}", table.trim_fmt())
}

/// Returns the largest time lag of any partition, in milliseconds.
fn max_time_lag_ms(progress: &[PartitionLag], now_ms: i64) -> Option<i64> {
    progress.iter().filter_map(|one| one.time_lag_ms(now_ms)).max()
}

fn describe_text(view: &GroupView, progress: &[PartitionLag], now_ms: i64) -> String {
    let number = |number: Option<i64>| number.map_or_else(|| "-".to_owned(), |it| it.to_string());
    let lag: i64 = progress.iter().filter_map(PartitionLag::lag).sum();
    let mut text = format!(
        "group {}  {}  {} members  {lag} records behind",
        view.id,
        view.state,
        view.members.len(),
    );
    if let Some(behind) = max_time_lag_ms(progress, now_ms).filter(|_| lag > 0) {
        text.push_str(&format!(", {}", human_duration(behind)));
    }
    let deleted: i64 = progress.iter().map(PartitionLag::deleted).sum();
    if deleted > 0 {
        text.push_str(&format!("  {deleted} were deleted unread"));
    }
    let count = |holds: fn(&&PartitionLag) -> bool| progress.iter().filter(holds).count();
    for (count, what) in [
        (count(|it| it.end.is_none()), "whose end offset is unknown"),
        (
            count(|it| it.committed.is_none() && it.start < it.end),
            "with records but no committed offset",
        ),
        (
            count(|it| it.end.is_some() && it.committed > it.end),
            "with a committed offset beyond the end",
        ),
    ] {
        text.extend(
            (count > 0).then(|| format!("\nthis omits {} {what}", counted(count, "partition"))),
        );
    }
    if progress.is_empty() {
        text.push_str("\nthe group has committed no offsets");
    } else {
        let mut table = new_table(&[
            "TOPIC",
            "PARTITION",
            "COMMITTED",
            "END",
            "LAG",
            "TIME LAG",
            "EXPIRES IN",
            "MEMBER",
        ]);
        for one in progress {
            table.add_row([
                one.topic.clone(),
                one.partition.to_string(),
                number(one.committed),
                number(one.end),
                number(one.lag()),
                one.time_lag_ms(now_ms).map_or_else(|| "-".to_owned(), human_duration),
                expires_in(&one.oldest, now_ms),
                printable(one.member.as_deref().unwrap_or_default()),
            ]);
        }
        text.push_str(&format!("\n{}", table.trim_fmt()));
    }
    text.push_str(&members_text(view));
    text
}

async fn reset(cluster: &Cluster, args: &ResetArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let target = match (args.since, args.to) {
        (Some(moment), _) => ResetTarget::Timestamp(moment.at(cluster.world().wall_ms())),
        (None, Some(Start::Earliest)) => ResetTarget::Earliest,
        (None, Some(Start::Latest) | None) => ResetTarget::Latest,
        (None, Some(Start::Offset(offset))) => ResetTarget::Offset(offset),
        (None, Some(Start::Last(count))) => ResetTarget::Last(count),
    };
    let name = &args.name;
    let plans = admin.plan_offset_resets(name, &args.topic, &args.partition, target).await?;
    if plans.iter().any(|it| !it.group_exists) && !args.create {
        let groups = admin.list_groups().await.unwrap_or_default();
        let hint = match closest(name, groups.iter().map(|it| it.id.as_str())) {
            Some(similar) => format!(" (did you mean '{similar}'?)"),
            None => String::new(),
        };
        return Err(CliError::Usage(format!(
            "group {name} does not exist{hint}; pass --create to create it with these offsets"
        )));
    }
    if !args.dry_run {
        admin.apply_offset_resets(&plans).await?;
    }
    if args.json {
        return plans.iter().try_for_each(|plan| print_json(out, plan));
    }
    let mut table = new_table(&["TOPIC", "PARTITION", "OFFSET", "PREVIOUS"]);
    for (topic, one) in
        plans.iter().flat_map(|plan| plan.partitions.iter().map(|it| (&plan.topic, it)))
    {
        let previous = one.current.map_or_else(|| "-".to_owned(), |it| it.to_string());
        table.add_row([topic.clone(), one.partition.to_string(), one.new.to_string(), previous]);
    }
    let done = if args.dry_run { "proposed offsets" } else { "new offsets" };
    print_line(out, &format!("{done} of group {name}\n{}", table.trim_fmt()))
}

async fn delete(cluster: &Cluster, args: &DeleteArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    for name in &args.names {
        admin.delete_group(name).await?;
        print_result(
            out,
            args.json,
            &json!({ "group": name, "deleted": true }),
            &format!("deleted group {name}"),
        )?;
    }
    Ok(())
}

async fn delete_offsets(
    cluster: &Cluster,
    args: &DeleteOffsetsArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let name = &args.name;
    for topic in &args.topic {
        let count = Admin::new(cluster).delete_group_offsets(name, topic).await?;
        let text = format!("deleted {} of group {name} in topic {topic}", counted(count, "offset"));
        print_result(
            out,
            args.json,
            &json!({ "group": name, "topic": topic, "deleted": count }),
            &text,
        )?;
    }
    Ok(())
}
