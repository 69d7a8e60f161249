//! `corelog topic delete-records` and `corelog topic redrive`.

use std::io::Write;
use std::ops::Range;

use clap::Args;
use client::{
    Admin, Cluster, DeadLetter, Fetched, OffsetQuery, Producer, ProducerConfig, RecordView,
    RedriveFilter,
};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde_json::json;

use crate::support::args::ClusterArgs;
use crate::support::error::CliError;
use crate::support::instant::Moment;
use crate::support::print::{confirm, counted, print_result};
use crate::support::reports::printable;

const FETCH_BYTES: i32 = 64 << 10;

/// The arguments of both subcommands.
#[derive(Debug, Args)]
pub(super) struct CommonArgs {
    /// Topic name.
    name: String,
    /// Only this partition; may be given more than once [default: all].
    #[arg(long, short, value_name = "NUMBER", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Vec<i32>,
    /// Select all current records.
    #[arg(long, group = "records")]
    all: bool,
    /// Only show what would be done.
    #[arg(long)]
    dry_run: bool,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

/// Arguments of `corelog topic delete-records`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("records").required(true))]
pub(crate) struct DeleteRecordsArgs {
    /// Delete the records below this offset.
    #[arg(long, value_name = "OFFSET", group = "records", value_parser = clap::value_parser!(i64).range(0..))]
    before_offset: Option<i64>,
    /// Delete up to the first record at or after this time: 2026-03-01T12:00:00Z, or an age (7d).
    #[arg(long, value_name = "TIME", group = "records")]
    before: Option<Moment>,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// Arguments of `corelog topic redrive`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("records").required(true))]
pub(crate) struct RedriveArgs {
    /// The topic to write to; may be given more than once. Other dead letters are skipped.
    #[arg(long, value_name = "TOPIC", required_unless_present = "dry_run")]
    to: Vec<String>,
    /// Start at this offset.
    #[arg(long, short, group = "records", value_parser = clap::value_parser!(i64).range(0..))]
    offset: Option<i64>,
    /// Start at the first dead letter at or after this time: 2026-03-01T12:00:00Z, or an age (2h).
    #[arg(long, value_name = "TIME", group = "records")]
    since: Option<Moment>,
    /// Stop after this many dead letters.
    #[arg(long, short = 'n')]
    count: Option<usize>,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

impl CommonArgs {
    /// Returns each selected partition, its offsets up to `end`, and the one at `offset` or `time`.
    async fn positions(
        &self,
        cluster: &Cluster,
        end: OffsetQuery,
        offset: Option<i64>,
        time: Option<Moment>,
    ) -> Result<Vec<(i32, Range<i64>, Option<i64>)>, CliError> {
        let (admin, now_ms) = (Admin::new(cluster), cluster.world().wall_ms());
        let mut partitions = std::collections::BTreeSet::from_iter(self.partition.iter().copied());
        if partitions.is_empty() {
            partitions
                .extend(cluster.topic(&self.name).await?.partitions.iter().map(|it| it.index));
        }
        if offset.is_some() && self.partition.is_empty() && partitions.len() > 1 {
            return Err(CliError::Usage(
                "each partition has its own offsets; pass --partition".to_owned(),
            ));
        }
        if time.is_some_and(|it| it.at(now_ms) > now_ms) {
            return Err(CliError::Usage("the time is in the future".to_owned()));
        }
        let time = time.map(|it| OffsetQuery::Timestamp(it.at(now_ms)));
        let positions = stream::iter(partitions).map(async |partition| {
            let find = async |query| {
                admin.list_offset(&self.name, partition, query).await.map(|it| it.offset)
            };
            let (start, end) =
                (find(OffsetQuery::Earliest).await?.unwrap_or(0), find(end).await?.unwrap_or(0));
            let is_dated = async |offset| {
                let last = admin
                    .oldest_unread(&[client::GroupOffset {
                        topic: self.name.clone(),
                        partition,
                        offset,
                    }])
                    .await;
                last.values().all(|it| it.timestamp_ms.is_some() || it.is_absent)
            };
            let position = match (time, offset) {
                (Some(time), _) => match find(time).await? {
                    None if start < end && !is_dated(end - 1).await => {
                        return Err(CliError::Usage(format!(
                            "the last record of partition {partition} has no readable timestamp; \
                             select by offset"
                        )));
                    }
                    found => Some(found.map_or(end, |it| it.min(end).max(start))),
                },
                (None, Some(offset)) if offset > end => {
                    return Err(CliError::Usage(format!(
                        "partition {partition} ends at offset {end}; nothing was changed"
                    )));
                }
                (None, offset) => offset,
            };
            Ok((partition, start..end, position))
        });
        positions.buffered(32).try_collect().await
    }
}

pub(super) async fn delete(
    cluster: &Cluster,
    args: &DeleteRecordsArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let CommonArgs { name, dry_run, json, .. } = &args.common;
    let (admin, id) = (Admin::new(cluster), cluster.topic(name).await?.id());
    let mut configs = admin.describe_configs(name).await.into_iter().flatten();
    if configs.any(|it| it.name == "cleanup.policy" && it.value.as_deref() == Some("compact")) {
        return Err(CliError::Usage(format!("the cleanup.policy of {name} must include delete")));
    }
    let positions = args
        .common
        .positions(cluster, OffsetQuery::Latest, args.before_offset, args.before)
        .await?;
    let ranges =
        Vec::from_iter(positions.into_iter().map(|(partition, all, at)| {
            (partition, all.start..at.unwrap_or(all.end).max(all.start))
        }));
    let total: i64 = ranges.iter().map(|(_, it)| it.end - it.start).sum();
    if total > 0 && !dry_run && !args.yes {
        confirm(
            &format!("Delete {total} offsets of {name}? This cannot be undone."),
            "nothing was deleted",
        )?;
    }
    if admin.describe_topic(name).await?.id() != id {
        return Err(CliError::Unfinished(format!(
            "{name} was replaced by another topic; nothing was deleted"
        )));
    }
    for (partition, Range { start, end }) in ranges {
        if !dry_run && start < end {
            admin.delete_records(name, partition, Some(end)).await?;
        }
        let (verb, count) = (if *dry_run { "would delete" } else { "deleted" }, end - start);
        let line = json!({ "topic": name, "partition": partition, "offsets": count, "start_offset": end, "dry_run": dry_run });
        print_result(
            out,
            *json,
            &line,
            &format!("{name}:{partition}: {verb} {count} offsets, below offset {end}"),
        )?;
    }
    Ok(())
}

/// Parses a dead letter and compares it with its original. The inner error is the reason to skip
/// it. The outer one may be temporary, so the command stops there and can be resumed.
async fn verified(
    admin: &Admin,
    to: &[String],
    filter: &mut RedriveFilter,
    record: &RecordView<'_>,
) -> Result<Result<DeadLetter, String>, CliError> {
    let copy = match DeadLetter::parse(record.key, record.value, &record.headers) {
        Ok(copy) if to.is_empty() || to.contains(&copy.topic) => copy,
        Ok(copy) => return Ok(Err(format!("--to does not name its topic, {}", copy.topic))),
        Err(reason) => return Ok(Err(reason.to_owned())),
    };
    if let Err(reason) = copy.verify(admin).await? {
        return Ok(Err(reason));
    }
    Ok(filter.reason_to_skip(admin, &copy).await?.map_or(Ok(copy), Err))
}

pub(super) async fn redrive(
    cluster: &Cluster,
    args: &RedriveArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let CommonArgs { name, dry_run, json, .. } = &args.common;
    let config = ProducerConfig {
        auto_create_topics: false,
        linger: std::time::Duration::ZERO,
        record_bytes_max: 64 << 20,
        ..ProducerConfig::default()
    };
    let (producer, mut filter) = (Producer::new(cluster, config)?, RedriveFilter::default());
    let admin = Admin::new(cluster);
    let (limit, mut seen, mut skipped) = (args.count.unwrap_or(usize::MAX), 0, 0);
    for (partition, all, from) in args
        .common
        .positions(cluster, OffsetQuery::LatestCommitted, args.offset, args.since)
        .await?
    {
        let mut position = from.unwrap_or(all.start);
        while position < all.end && seen < limit {
            let found = admin.fetch_committed((name, partition), position, FETCH_BYTES).await?;
            let truncated = || format!("{name}:{partition} now ends at offset {position}");
            let (fetched, next) = found.ok_or_else(|| CliError::Unfinished(truncated()))?;
            for record in fetched
                .iter()
                .flat_map(Fetched::records)
                .take_while(|it| it.offset < all.end)
                .take(limit - seen)
            {
                let (offset, copy) =
                    (record.offset, verified(&admin, &args.to, &mut filter, &record).await?);
                let outcome = match &copy {
                    Err(reason) => format!("skipped: {}", printable(reason)),
                    Ok(it) if *dry_run => {
                        format!("would be written to {}:{}", it.topic, it.partition)
                    }
                    Ok(it) => {
                        // Records are written one at a time, so that after a failure the
                        // output shows where to resume.
                        let failed = |error| {
                            CliError::Unfinished(format!(
                                "{name}:{partition} offset {offset}: {error}"
                            ))
                        };
                        it.redrive(&producer).await.map_err(failed)?;
                        format!("written to {}:{}", it.topic, it.partition)
                    }
                };
                (seen, skipped) = (seen + 1, skipped + usize::from(copy.is_err()));
                let (to, error) = (copy.as_ref().ok().map(|it| &it.topic), copy.as_ref().err());
                let line = json!({ "partition": partition, "offset": offset, "to": to, "error": error, "dry_run": dry_run });
                print_result(
                    out,
                    *json,
                    &line,
                    &format!("{name}:{partition} offset {offset}: {outcome}"),
                )?;
            }
            position = next;
        }
    }
    if skipped > 0 {
        return Err(CliError::Unfinished(format!(
            "skipped {skipped} of {}",
            counted(seen, "dead letter")
        )));
    }
    if seen == 0 {
        crate::support::print::note!("no dead letter is selected");
    }
    Ok(())
}
