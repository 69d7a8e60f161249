//! `corelog tier restore`: rebuilds a lost cluster from its object store.

use std::cell::OnceCell;
use std::io::Write;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use client::Cluster;
use client::tiering::restore::{
    ItemKind, RestoreError, RestoreEvent, RestoreOptions, RestoreReport, RestoredOffsets, restore,
};
use runtime::ObjectStore;
use serde_json::json;

use super::{TierArgs, offsets_text};
use crate::support::error::CliError;
use crate::support::object_storage::read_backup_key;
use crate::support::print::{new_table, note, print_line};
use crate::support::progress::Progress;
use crate::support::reports::printable;

/// Arguments of `corelog tier restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The id of the lost cluster; needed only if the store holds backups of several.
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    from_cluster: Option<String>,
    /// Restore only this topic and the groups' offsets in it. Can be repeated.
    #[arg(long = "topic", value_name = "NAME")]
    topics: Vec<String>,
    /// The lost cluster's backup-key-file, without which its users are left out.
    #[arg(long, value_name = "FILE", env = "CORELOG_BACKUP_KEY_FILE")]
    key_file: Option<PathBuf>,
    /// Number of replicas of each partition [default: as in the lost cluster].
    #[arg(long, short, value_name = "COUNT", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Restore a cluster although it was already restored into another one. Brings back the topics,
    /// offsets, settings, ACLs and users that the other one has deleted.
    #[arg(long)]
    allow_outdated: bool,
    /// Restore the items of this kind that an interrupted restore has left in doubt, although you
    /// may have deleted them since. Can be repeated.
    #[arg(long, value_name = "KIND", value_parser = item_kind())]
    restore_in_doubt: Vec<ItemKind>,
    /// Leave out the items of this kind that an interrupted restore has left in doubt, although
    /// they may never have been restored. Can be repeated.
    #[arg(long, value_name = "KIND", value_parser = item_kind())]
    skip_in_doubt: Vec<ItemKind>,
    /// Only print what would be restored.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pub(super) common: TierArgs,
}

fn item_kind() -> impl TypedValueParser<Value = ItemKind> {
    PossibleValuesParser::new(ItemKind::ALL.map(ItemKind::name)).try_map(|name| {
        ItemKind::ALL.into_iter().find(|it| it.name() == name).ok_or("no such kind")
    })
}

pub(super) async fn run(
    cluster: &Cluster,
    store: &ObjectStore,
    args: &RestoreArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, CliError> {
    if let Some(kind) = args.restore_in_doubt.iter().find(|it| args.skip_in_doubt.contains(it)) {
        let message = format!("pass either --restore-in-doubt {kind} or --skip-in-doubt {kind}");
        return Err(CliError::Usage(message));
    }
    let options = RestoreOptions {
        from_cluster: args.from_cluster.clone(),
        topics: args.topics.clone(),
        replication_factor: args.replication_factor,
        key: args.key_file.as_deref().map(read_backup_key).transpose()?,
        allow_outdated: args.allow_outdated,
        restore_in_doubt: args.restore_in_doubt.clone(),
        skip_in_doubt: args.skip_in_doubt.clone(),
        dry_run: args.dry_run,
    };
    let (examining, recovering) = (OnceCell::new(), OnceCell::new());
    let show = |event| match event {
        RestoreEvent::Waiting(wait) => {
            let seconds = wait.as_millis().div_ceil(1_000);
            note!("corelog: waiting {seconds} s to make sure that the old cluster has stopped");
        }
        RestoreEvent::Examined(done, total) => {
            let bar =
                examining.get_or_init(|| Progress::steps("examining partitions", total as u64));
            if done == total { bar.clear() } else { bar.set_position(done as u64) }
        }
        RestoreEvent::Retrying(error) => note!("corelog: {error}; the leader tries again"),
        RestoreEvent::Recovering(left) => {
            let new = || (Progress::steps("loading partitions", left as u64), left);
            let (bar, total) = recovering.get_or_init(new);
            bar.set_position(total.saturating_sub(left) as u64);
        }
    };
    let restored = restore(cluster, store, &options, &show).await;
    recovering.get().inspect(|(bar, _)| bar.clear());
    let report = restored.map_err(|error| match error {
        RestoreError::Options(message) => CliError::Usage(message),
        RestoreError::Cluster(error) => error.into(),
        RestoreError::InDoubt { kind, items } => {
            let items = items.iter().map(|it| printable(it)).collect();
            CliError::Unfinished(RestoreError::InDoubt { kind, items }.to_string())
        }
        RestoreError::Store(error) => {
            CliError::Unfinished(format!("object storage {}: {error}", store.url()))
        }
        RestoreError::StillRunning(_)
        | RestoreError::Concurrent(_)
        | RestoreError::TopicChanged(_) => CliError::Unfinished(error.to_string()),
    })?;
    report.notes.iter().for_each(|note| note!("corelog: {}", printable(note)));
    print_partitions(&report.partitions, args.common.json, out)?;
    print_line(out, &summary(&report, args))?;
    Ok(ExitCode::from(u8::from(!report.left_out.is_empty())))
}

fn summary(report: &RestoreReport, args: &RestoreArgs) -> String {
    let RestoreReport {
        cluster_id, topics, groups, users, acls, quotas, settings, left_out, ..
    } = report;
    if args.common.json {
        let line = json!({
            "cluster": cluster_id, "topics": topics, "failed_topics": report.failed_topics,
            "groups": groups, "users": users, "acls": acls, "quotas": quotas, "settings": settings,
            "backup_ms": report.backup_ms, "last_active_ms": report.last_active_ms,
            "left_out": left_out,
        });
        return line.to_string();
    }
    let verb = if args.dry_run { "would restore" } else { "restored" };
    let [taken, active] = [report.backup_ms, report.last_active_ms]
        .map(|millis| jiff::Timestamp::from_second(millis / 1_000).unwrap_or_default());
    let mut lines =
        vec![format!("{verb} {topics} topics and {groups} groups of cluster {cluster_id}")];
    if args.topics.is_empty() {
        lines.push(format!(
            "{verb} {users} users, {acls} ACLs, {quotas} quotas and {settings} settings"
        ));
    }
    lines.push(format!(
        "The backup is from {taken}, and the cluster was last active at {active}.\n\
         Later records that were not uploaded are missing too."
    ));
    lines.extend(left_out.iter().map(|it| format!("left out: {}", printable(it))));
    lines.join("\n")
}

fn print_partitions(
    all: &[RestoredOffsets],
    json: bool,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let mut table = new_table(&["TOPIC", "PARTITION", "RESTORED", "MISSING"]);
    for RestoredOffsets { topic, partition, offsets, missing, is_end_known } in all {
        let partition = partition.index.get();
        if json {
            let missing: Vec<[i64; 2]> = missing.iter().map(|it| [it.start, it.end]).collect();
            let line = json!({
                "topic": topic, "partition": partition, "start_offset": offsets.start,
                "end_offset": offsets.end, "missing": missing, "is_end_known": is_end_known,
            });
            print_line(out, &line.to_string())?;
        }
        let text = |ranges: &[Range<i64>]| {
            let all: Vec<_> = ranges.iter().filter(|it| !it.is_empty()).map(offsets_text).collect();
            if all.is_empty() { "none".to_owned() } else { all.join(", ") }
        };
        let restored = text(std::slice::from_ref(offsets));
        let missing = match (is_end_known, missing.is_empty()) {
            (true, _) => text(missing),
            (false, true) => format!("unknown from {} on", offsets.end),
            (false, false) => format!("{}, and perhaps later ones", text(missing)),
        };
        table.add_row([topic.clone(), partition.to_string(), restored, missing]);
    }
    if json { Ok(()) } else { print_line(out, &table.trim_fmt()) }
}
