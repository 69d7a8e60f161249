//! `corelog group`: lists, describes, alters, resets and deletes groups.

mod share;

use std::collections::BTreeMap;
use std::io::Write;

use clap::{Args, Subcommand};
use client::{
    Admin, ClientError, Cluster, ConfigEntry, ConfigSource, GroupKind, GroupOffset, GroupView,
    OffsetQuery,
};

use crate::support::args::ClusterArgs;
use crate::support::configs::{changes, key_value, settings_json, settings_text};
use crate::support::connect::{cluster_config, with_cluster};
use crate::support::error::CliError;
use crate::support::instant::Moment;
use crate::support::print::{new_table, print_line};
use crate::support::start::Start;
use crate::support::unread::{self, OldestUnread, human_duration};

/// Subcommands of `corelog group`, for consumer groups and share groups.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List groups.
    #[command(after_help = "\
Examples:
  corelog group list
  corelog group list --json | jq -r .group")]
    List(ListArgs),
    /// Show a group's members and, per partition, its offset, its lag, the age of the oldest unread
    /// record and when that record expires. For a share group, also show in-flight records, lock
    /// ages and the dead-letter topic.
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
  corelog group reset billing --topic orders --since 2h")]
    Reset(ResetArgs),
    /// Delete groups and their offsets. The groups must have no active members.
    #[command(after_help = "\
Examples:
  corelog group delete billing")]
    Delete(DeleteArgs),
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
    #[arg(long = "set", short = 's', value_name = "KEY=VALUE", value_parser = key_value, group = "change")]
    settings: Vec<(String, String)>,
    /// Reset a setting to its default; may be given more than once.
    #[arg(long, value_name = "KEY", group = "change")]
    reset: Vec<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog group reset`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("where").required(true))]
pub(crate) struct ResetArgs {
    /// Group id.
    name: String,
    /// Topic whose offsets are reset.
    #[arg(long, short, value_name = "NAME")]
    topic: String,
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
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog group delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Group ids.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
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
            Self::Delete(args) => &args.cluster,
        }
    }
}

/// Runs the subcommand and writes its output to `out`.
pub(crate) fn run(command: GroupCommand, out: &mut dyn Write) -> Result<(), CliError> {
    let config = cluster_config(command.cluster())?;
    with_cluster(config, async |cluster: Cluster| match command {
        GroupCommand::List(args) => list(&cluster, &args, out).await,
        GroupCommand::Describe(args) => describe(&cluster, &args, out).await,
        GroupCommand::Alter(args) => alter(&cluster, args, out).await,
        GroupCommand::Reset(args) => reset(&cluster, &args, out).await,
        GroupCommand::Delete(args) => delete(&cluster, &args, out).await,
    })
}

async fn list(cluster: &Cluster, args: &ListArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let groups = Admin::new(cluster).list_groups().await?;
    if args.json {
        for group in &groups {
            let line = serde_json::json!({
                "group": group.id,
                "state": group.state,
                "protocol_type": group.protocol_type,
                "type": group.kind,
            });
            print_line(out, &line.to_string())?;
        }
        return Ok(());
    }
    let mut table = new_table(&["GROUP", "STATE", "PROTOCOL TYPE", "TYPE"]);
    for group in groups {
        table.add_row([group.id, group.state, group.protocol_type, group.kind]);
    }
    print_line(out, &table.trim_fmt())
}

/// A consumer group's progress in one partition.
struct Progress {
    topic: String,
    partition: i32,
    /// The committed offset, or `None` if the group has not committed one.
    committed: Option<i64>,
    /// The log start offset.
    start: Option<i64>,
    end: Option<i64>,
    /// Id of the member that the partition is assigned to.
    member: Option<String>,
    oldest: OldestUnread,
}

impl Progress {
    /// Returns the number of records between the committed offset and the end offset.
    fn lag(&self) -> Option<i64> {
        Some((self.end? - self.committed?).max(0))
    }

    /// Returns the number of records that were deleted before the group read them.
    fn deleted(&self) -> i64 {
        self.start.zip(self.committed).map_or(0, |(start, committed)| (start - committed).max(0))
    }

    /// Returns the offset of the oldest unread record, if there is one.
    fn unread_from(&self) -> Option<i64> {
        let from = self.committed?.max(self.start?);
        (from < self.end?).then_some(from)
    }

    /// Returns the age of the oldest unread record in milliseconds, or 0 if there is no lag.
    fn time_lag_ms(&self, now_ms: i64) -> Option<i64> {
        let is_read = || (self.lag()? == 0).then_some(0);
        self.oldest.age_ms(now_ms).or_else(is_read)
    }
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
        let (mut json, text) = match view.kind {
            GroupKind::Share => share::describe(cluster, &view, &configs).await?,
            _ => {
                let mut progress = progress(&admin, &view, &admin.group_offsets(name).await?).await;
                fill_oldest_unread(cluster, &admin, &mut progress).await?;
                let now_ms = cluster.world().wall_ms();
                (describe_json(&view, &progress, now_ms), describe_text(&view, &progress, now_ms))
            }
        };
        if args.json {
            json["configs"] = settings_json(&configs);
            print_line(out, &json.to_string())?;
        } else {
            print_line(out, &(text + &settings_text(&configs)))?;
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
    admin.alter_group_configs(&args.name, &changes).await?;
    print_line(out, &format!("changed {} settings of group {}", changes.len(), args.name))?;
    match queue.filter(|topic| !topic.is_empty()) {
        Some(topic) => share::dead_letter_warning(&admin, &topic)
            .await?
            .map_or(Ok(()), |it| print_line(out, &it)),
        None => Ok(()),
    }
}

/// Collects the offsets of every partition that has a committed offset or is assigned to a member.
async fn progress(admin: &Admin, view: &GroupView, offsets: &[GroupOffset]) -> Vec<Progress> {
    let mut all: BTreeMap<(String, i32), (Option<i64>, Option<String>)> = BTreeMap::new();
    for offset in offsets {
        let key = (offset.topic.clone(), offset.partition);
        all.entry(key).or_default().0 = Some(offset.offset);
    }
    for member in &view.members {
        for key in &member.partitions {
            all.entry(key.clone()).or_default().1 = Some(member.id.clone());
        }
    }
    let mut found = Vec::with_capacity(all.len());
    for ((topic, partition), (committed, member)) in all {
        // A deleted topic has no start or end offset, but is still listed.
        let list_offset = async |query| {
            let found = admin.list_offset(&topic, partition, query).await;
            found.ok().and_then(|found| found.offset)
        };
        let (start, end) =
            (list_offset(OffsetQuery::Earliest).await, list_offset(OffsetQuery::Latest).await);
        let oldest = OldestUnread::default();
        found.push(Progress { topic, partition, committed, start, end, member, oldest });
    }
    found
}

/// Fills in the age and expiry of each partition's oldest unread record.
async fn fill_oldest_unread(
    cluster: &Cluster,
    admin: &Admin,
    progress: &mut [Progress],
) -> Result<(), CliError> {
    let unread = progress.iter().filter_map(|one| {
        let from = one.unread_from()?;
        Some((one.topic.clone(), one.partition, from))
    });
    let unread: Vec<unread::UnreadPosition> = unread.collect();
    let oldest = unread::fetch_oldest(cluster, admin, &unread).await?;
    for one in progress {
        let key = (one.topic.clone(), one.partition);
        one.oldest = oldest.get(&key).copied().unwrap_or_default();
    }
    Ok(())
}

fn describe_json(view: &GroupView, progress: &[Progress], now_ms: i64) -> serde_json::Value {
    let partitions = progress.iter().map(|one| {
        serde_json::json!({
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
    serde_json::json!({
        "group": view.id,
        "state": view.state,
        "protocol_type": view.protocol_type,
        "protocol": view.protocol,
        "members": members_json(view),
        "partitions": partitions.collect::<Vec<_>>(),
        "lag": progress.iter().filter_map(Progress::lag).sum::<i64>(),
        "lag_seconds": max_time_lag_ms(progress, now_ms).map(|ms| ms / 1000),
    })
}

fn members_json(view: &GroupView) -> Vec<serde_json::Value> {
    let members = view.members.iter().map(|member| {
        serde_json::json!({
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
            member.id.clone(),
            member.client_id.clone(),
            member.host.clone(),
            member.partitions.len().to_string(),
        ]);
    }
    format!("\n{}", table.trim_fmt())
}

/// Returns the largest time lag of any partition, in milliseconds.
fn max_time_lag_ms(progress: &[Progress], now_ms: i64) -> Option<i64> {
    progress.iter().filter_map(|one| one.time_lag_ms(now_ms)).max()
}

fn describe_text(view: &GroupView, progress: &[Progress], now_ms: i64) -> String {
    let number = |number: Option<i64>| number.map_or_else(|| "-".to_owned(), |it| it.to_string());
    let lag: i64 = progress.iter().filter_map(Progress::lag).sum();
    let mut text = format!(
        "group {}  {}  {} members  {lag} records behind",
        view.id,
        view.state,
        view.members.len(),
    );
    if let Some(behind) = max_time_lag_ms(progress, now_ms).filter(|_| lag > 0) {
        text.push_str(&format!(", {}", human_duration(behind)));
    }
    let deleted: i64 = progress.iter().map(Progress::deleted).sum();
    if deleted > 0 {
        text.push_str(&format!("  {deleted} were deleted unread"));
    }
    if !progress.is_empty() {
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
                one.oldest.expires_in(now_ms),
                one.member.clone().unwrap_or_else(|| "-".to_owned()),
            ]);
        }
        text.push_str(&format!("\n{}", table.trim_fmt()));
    }
    text.push_str(&members_text(view));
    text
}

async fn reset(cluster: &Cluster, args: &ResetArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let view = cluster.topic(&args.topic).await?;
    let partitions: Vec<i32> = if args.partition.is_empty() {
        view.partitions.iter().map(|partition| partition.index).collect()
    } else {
        args.partition.clone()
    };
    let now_ms = cluster.world().wall_ms();
    let mut offsets = Vec::with_capacity(partitions.len());
    for partition in partitions {
        let find = async |query| -> Result<Option<i64>, CliError> {
            Ok(admin.list_offset(&args.topic, partition, query).await?.offset)
        };
        let (start, end) = (find(OffsetQuery::Earliest).await?, find(OffsetQuery::Latest).await?);
        let (start, end) = (start.unwrap_or(0), end.unwrap_or(0));
        let offset = match (args.since, args.to) {
            (Some(moment), _) => {
                find(OffsetQuery::Timestamp(moment.at(now_ms))).await?.unwrap_or(end)
            }
            (None, Some(Start::Earliest)) => start,
            (None, Some(Start::Latest) | None) => end,
            (None, Some(Start::Offset(offset))) => offset.clamp(start, end),
            (None, Some(Start::Last(count))) => end.saturating_sub(count).max(start),
        };
        offsets.push(GroupOffset { topic: args.topic.clone(), partition, offset });
    }
    if !args.dry_run {
        // A group that does not exist yet is created as a consumer group.
        let kind = admin.describe_group(&args.name).await.map(|view| view.kind);
        if kind == Ok(GroupKind::Share) {
            admin.set_share_offsets(&args.name, &offsets).await?;
        } else {
            admin.set_group_offsets(&args.name, &offsets).await?;
        }
    }
    let mut table = new_table(&["TOPIC", "PARTITION", "OFFSET"]);
    for one in &offsets {
        table.add_row([one.topic.clone(), one.partition.to_string(), one.offset.to_string()]);
    }
    let done = if args.dry_run { "proposed offsets" } else { "new offsets" };
    print_line(out, &format!("{done} of group {}\n{}", args.name, table.trim_fmt()))
}

async fn delete(cluster: &Cluster, args: &DeleteArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    for name in &args.names {
        admin.delete_group(name).await?;
        print_line(out, &format!("deleted group {name}"))?;
    }
    Ok(())
}
