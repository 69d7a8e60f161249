//! `corelog group describe` for a share group: lag, in-flight records and the dead-letter topic.

use client::{
    Admin, ClientError, Cluster, ConfigEntry, GroupOffset, GroupView, OffsetQuery, OldestUnread,
    ShareOffset,
};

use super::{expires_in, members_json, members_text};
use crate::support::error::CliError;
use crate::support::print::new_table;
use crate::support::size::human_duration;

/// The group setting that names the dead-letter topic.
pub(super) const DLQ_TOPIC_SETTING: &str = "errors.deadletterqueue.topic.name";
/// The topic setting that allows use as a dead-letter topic, and the name prefix that brokers
/// require by default.
const DLQ_ENABLE_SETTING: &str = "errors.deadletterqueue.group.enable";
const DLQ_DEFAULT_PREFIX: &str = "dlq.";

/// A share group's progress in one partition.
struct Progress {
    state: ShareOffset,
    end: Option<i64>,
    oldest: OldestUnread,
}

impl Progress {
    /// Returns the age of the oldest unfinished record in milliseconds, or 0 if there is no lag.
    fn time_lag_ms(&self, now_ms: i64) -> Option<i64> {
        let is_done = || (self.state.lag? == 0).then_some(0);
        self.oldest.age_ms(now_ms).or_else(is_done)
    }
}

/// A share group's dead-letter topic.
struct DeadLetterQueue {
    topic: String,
    /// Number of records in the topic, from all groups. `None` if the topic does not exist or
    /// access is denied.
    records: Option<i64>,
    warning: Option<String>,
}

/// Describes a share group whose settings are `configs`, both as JSON and as text.
pub(super) async fn describe(
    cluster: &Cluster,
    view: &GroupView,
    configs: &[ConfigEntry],
) -> Result<(serde_json::Value, String), CliError> {
    let admin = Admin::new(cluster);
    let progress = progress(&admin, &view.id).await?;
    let queue = describe_dead_letter_queue(&admin, configs).await?;
    let (queue, now_ms) = (queue.as_ref(), cluster.world().wall_ms());
    Ok((json(view, &progress, queue, now_ms), text(view, &progress, queue, now_ms)))
}

async fn progress(admin: &Admin, group: &str) -> Result<Vec<Progress>, CliError> {
    let offsets = admin.share_offsets(group).await?;
    let behind = offsets.iter().filter(|one| one.lag.is_some_and(|lag| lag > 0));
    let unread = behind.filter_map(|one| {
        Some(GroupOffset { topic: one.topic.clone(), partition: one.partition, offset: one.start? })
    });
    let oldest = admin.oldest_unread(&unread.collect::<Vec<_>>()).await;
    let mut progress = Vec::with_capacity(offsets.len());
    for state in offsets {
        let end = admin.list_offset(&state.topic, state.partition, OffsetQuery::Latest).await;
        let oldest = oldest.get(&(state.topic.clone(), state.partition)).copied();
        progress.push(Progress {
            end: end.ok().and_then(|end| end.offset),
            oldest: oldest.unwrap_or_default(),
            state,
        });
    }
    Ok(progress)
}

async fn describe_dead_letter_queue(
    admin: &Admin,
    configs: &[ConfigEntry],
) -> Result<Option<DeadLetterQueue>, CliError> {
    let named = configs
        .iter()
        .find(|entry| entry.name == DLQ_TOPIC_SETTING)
        .and_then(|it| it.value.clone());
    let Some(topic) = named.filter(|name| !name.is_empty()) else { return Ok(None) };
    let warning = dead_letter_warning(admin, &topic).await?;
    let view = match admin.describe_topic(&topic).await {
        Ok(view) => view,
        Err(ClientError::NoSuchTopic(_) | ClientError::Rejected { .. }) => {
            return Ok(Some(DeadLetterQueue { topic, records: None, warning }));
        }
        Err(error) => return Err(error.into()),
    };
    let mut records = 0;
    for partition in &view.partitions {
        let find = async |query| -> Result<i64, CliError> {
            let found = admin.list_offset(&topic, partition.index, query).await?;
            Ok(found.offset.unwrap_or(0))
        };
        records += find(OffsetQuery::Latest).await? - find(OffsetQuery::Earliest).await?;
    }
    Ok(Some(DeadLetterQueue { topic, records: Some(records), warning }))
}

/// Returns a warning if `topic` may not be usable as a dead-letter topic. As in Kafka, a group
/// accepts any topic name and its members receive no error.
pub(super) async fn dead_letter_warning(
    admin: &Admin,
    topic: &str,
) -> Result<Option<String>, CliError> {
    let allows = |entry: &ConfigEntry| {
        entry.name == DLQ_ENABLE_SETTING
            && entry.value.as_ref().is_some_and(|it| it.trim().eq_ignore_ascii_case("true"))
    };
    let unless = match admin.describe_configs(topic).await {
        Ok(configs) if !configs.iter().any(allows) => {
            format!(
                "the topic allows them: corelog topic alter {topic} --set \
                 {DLQ_ENABLE_SETTING}=true"
            )
        }
        Err(ClientError::NoSuchTopic(_)) => {
            format!(
                "the topic is auto-created or you create it: corelog topic create {topic} --set \
                 {DLQ_ENABLE_SETTING}=true"
            )
        }
        Ok(_) | Err(ClientError::Rejected { .. }) if topic.starts_with(DLQ_DEFAULT_PREFIX) => {
            return Ok(None);
        }
        Ok(_) | Err(ClientError::Rejected { .. }) => {
            format!(
                "the brokers' {DLQ_TOPIC_SETTING}.prefix matches the topic name; the default is \
                 {DLQ_DEFAULT_PREFIX}"
            )
        }
        Err(error) => return Err(error.into()),
    };
    Ok(Some(format!("warning: dead letters for {topic} are dropped unless {unless}")))
}

fn json(
    view: &GroupView,
    progress: &[Progress],
    queue: Option<&DeadLetterQueue>,
    now_ms: i64,
) -> serde_json::Value {
    let partitions = progress.iter().map(|one| {
        serde_json::json!({
            "topic": one.state.topic,
            "partition": one.state.partition,
            "start": one.state.start,
            "end": one.end,
            "lag": one.state.lag,
            "lag_seconds": one.time_lag_ms(now_ms).map(|ms| ms / 1000),
            "kept_until_ms": one.oldest.expires_at_ms(),
            "kept_by_size": one.oldest.retention.map(|it| it.by_size),
            "in_flight": one.state.acquired,
            "oldest_lock_seconds": one.state.acquired_for_ms.map(|ms| ms / 1000),
            "waiting_for_dead_letters": one.state.archiving,
        })
    });
    serde_json::json!({
        "group": view.id,
        "state": view.state,
        "protocol_type": view.protocol_type,
        "protocol": view.protocol,
        "members": members_json(view),
        "partitions": partitions.collect::<Vec<_>>(),
        "lag": sum(progress, |state| state.lag),
        "lag_seconds": max_time_lag_ms(progress, now_ms).map(|ms| ms / 1000),
        "in_flight": sum(progress, |state| state.acquired),
        "dead_letters": queue.map(|it| serde_json::json!({ "topic": it.topic, "records": it.records })),
    })
}

/// Sums a per-partition value. Returns `None` if no partition reports it.
fn sum(progress: &[Progress], of: impl Fn(&ShareOffset) -> Option<i64>) -> Option<i64> {
    progress.iter().filter_map(|one| of(&one.state)).reduce(|one, other| one + other)
}

/// Returns the largest time lag of any partition, in milliseconds.
fn max_time_lag_ms(progress: &[Progress], now_ms: i64) -> Option<i64> {
    progress.iter().filter_map(|one| one.time_lag_ms(now_ms)).max()
}

fn text(
    view: &GroupView,
    progress: &[Progress],
    queue: Option<&DeadLetterQueue>,
    now_ms: i64,
) -> String {
    let lag = sum(progress, |state| state.lag).unwrap_or(0);
    let members = view.members.len();
    let mut text =
        format!("share group {}  {}  {members} members  {lag} records left", view.id, view.state);
    if let Some(behind) = max_time_lag_ms(progress, now_ms).filter(|_| lag > 0) {
        text.push_str(&format!(", the oldest from {} ago", human_duration(behind)));
    }
    if let Some(in_flight) =
        sum(progress, |state| state.acquired).filter(|in_flight| *in_flight > 0)
    {
        text.push_str(&format!("  {in_flight} in flight"));
    }
    match queue {
        None => {}
        Some(DeadLetterQueue { topic, records: Some(records), .. }) => {
            text.push_str(&format!("\nDLQ topic {topic}: {records} records"));
        }
        Some(DeadLetterQueue { topic, records: None, .. }) => {
            text.push_str(&format!("\nDLQ topic {topic}: does not exist, or access is denied"));
        }
    }
    if let Some(warning) = queue.and_then(|it| it.warning.as_ref()) {
        text.push_str(&format!("\n{warning}"));
    }
    if !progress.is_empty() {
        text.push_str(&format!("\n{}", partitions_text(progress, now_ms)));
    }
    text.push_str(&members_text(view));
    text
}

fn partitions_text(progress: &[Progress], now_ms: i64) -> String {
    let number = |number: Option<i64>| number.map_or_else(|| "-".to_owned(), |it| it.to_string());
    let span = |ms: Option<i64>| ms.map_or_else(|| "-".to_owned(), human_duration);
    let mut table = new_table(&[
        "TOPIC",
        "PARTITION",
        "START",
        "END",
        "LAG",
        "TIME LAG",
        "EXPIRES IN",
        "IN FLIGHT",
        "OLDEST LOCK",
        "DLQ PENDING",
    ]);
    for one in progress {
        table.add_row([
            one.state.topic.clone(),
            one.state.partition.to_string(),
            number(one.state.start),
            number(one.end),
            number(one.state.lag),
            span(one.time_lag_ms(now_ms)),
            expires_in(&one.oldest, now_ms),
            number(one.state.acquired),
            span(one.state.acquired_for_ms),
            number(one.state.archiving),
        ]);
    }
    table.trim_fmt()
}
