//! `corelog tier scrub`: compares the objects in the store with the segments in the metadata.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::ExitCode;

use clap::Args;
use client::{Admin, Cluster};
use inspect::tiering::RemoteLogsQuery;
use metadata::Record;
use metadata::remote::RemoteLog;
use metadata::remote::backup::replaced_directory;
use metadata::remote::objects::{ObjectKey, TOPICS_DIRECTORY};
use protocol::{TopicId, TopicPartition};
use runtime::{LIST_PAGE_OBJECTS, ObjectStore};
use serde_json::json;

use super::{TierArgs, offsets_text};
use crate::support::error::CliError;
use crate::support::object_storage::{failed, list_all};
use crate::support::print::print_line;
use crate::support::size::human_bytes;

/// Arguments of `corelog tier scrub`.
#[derive(Debug, Args)]
pub(crate) struct ScrubArgs {
    /// Delete the orphans now, instead of leaving that to the brokers. Objects of topics that this
    /// cluster does not know are never deleted.
    #[arg(long)]
    delete_orphans: bool,
    #[command(flatten)]
    pub(super) common: TierArgs,
}

type RemoteLogs = BTreeMap<TopicPartition, RemoteLog>;

async fn remote_logs(admin: &Admin) -> Result<RemoteLogs, CliError> {
    let broker = admin.describe_cluster().await?.brokers.first().map_or(-1, |it| it.id);
    let (mut logs, mut query) = (RemoteLogs::new(), RemoteLogsQuery::default());
    loop {
        let page = admin.inspect(broker, &query).await?;
        for bytes in page.records {
            // A segment that expired between two pages is not added.
            let _changed = match Record::decode(&bytes) {
                Ok(Record::RemoteLogAdvanced { partition, generation, start }) => {
                    logs.entry(partition).or_default().advance(generation, start)
                }
                Ok(Record::RemoteSegmentAdded { partition, segment }) => {
                    logs.entry(partition).or_default().add(segment)
                }
                _ => return Err(CliError::Unfinished("the broker runs a newer release".into())),
            };
        }
        query.after = page.next;
        if query.after.is_none() {
            return Ok(logs);
        }
    }
}

pub(super) async fn run(
    cluster: &Cluster,
    store: &ObjectStore,
    args: &ScrubArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, CliError> {
    let (admin, world) = (Admin::new(cluster), cluster.world());
    let own_id = admin.describe_cluster().await?.cluster_id.unwrap_or_default();
    if let Some(marker) = list_all(world, store, &replaced_directory(&own_id)).await?.first() {
        return Err(CliError::Unfinished(format!(
            "another cluster was restored from this cluster's objects ({}); scrub that cluster",
            marker.key
        )));
    }
    // Only a segment that is listed both before and after the listing must be in the listing.
    let before = remote_logs(&admin).await?;
    let listing = list_all(world, store, TOPICS_DIRECTORY).await?;
    let after = remote_logs(&admin).await?;
    let names: BTreeMap<TopicId, String> =
        admin.list_topics().await?.into_iter().map(|it| (it.id, it.name)).collect();
    let sizes: BTreeMap<&str, u64> = listing.iter().map(|it| (&*it.key, it.bytes)).collect();
    let mut report = |kind: &str, key: &str, detail: &str| match args.common.json {
        true => print_line(out, &json!({"kind": kind, "key": key, "detail": detail}).to_string()),
        false => print_line(out, &format!("{kind}: {key}: {detail}")),
    };

    let (mut segments, mut missing) = (0, 0);
    for (&partition, log) in &before {
        let Some((name, now)) = names.get(&partition.topic).zip(after.get(&partition)) else {
            continue;
        };
        for segment in log.segments_from(0).filter(|it| now.lists(&it.name)) {
            segments += 1;
            let key = |part| ObjectKey { partition, segment: segment.name, part }.to_string();
            let offsets = offsets_text(&(segment.name.base..segment.name.end));
            let detail = format!("topic {name}, partition {}, offsets {offsets}", partition.index);
            let data: Vec<String> = (0..segment.parts).map(|part| key(Some(part))).collect();
            let (index, known) = (key(None), missing);
            for key in data.iter().chain([&index]).filter(|key| !sizes.contains_key(key.as_str())) {
                missing += 1;
                report("missing", key, &detail)?;
            }
            let bytes: u64 = data.iter().filter_map(|key| sizes.get(key.as_str())).sum();
            if missing == known && bytes != segment.bytes {
                missing += 1;
                report("wrong size", &index, &detail)?;
            }
        }
    }

    let (mut orphans, mut pending) = (Vec::new(), 0);
    let mut unknown: BTreeMap<&str, u64> = BTreeMap::new();
    for object in &listing {
        let key = ObjectKey::parse(&object.key);
        match key.and_then(|key| Some((key, after.get(&key.partition)?))) {
            None => {
                let directory = object.key.rsplit_once('/').map_or(&*object.key, |it| it.0);
                *unknown.entry(directory).or_default() += 1;
            }
            Some((key, _)) if !names.contains_key(&key.partition.topic) => {
                // Not deleted here: the topic may merely be hidden from this user.
                pending += 1;
                report("orphan", &object.key, "its topic was deleted; a broker deletes it")?;
            }
            Some((key, log)) if log.is_garbage(&key.segment) => {
                orphans.push(object.key.clone());
                report("orphan", &object.key, "expired, or left by an incomplete upload")?;
            }
            Some(_) => {}
        }
    }
    for (directory, count) in &unknown {
        report("unknown", directory, &format!("{count} objects of no topic of this cluster"))?;
    }
    let (mut deleted, unknown) = (0, unknown.values().sum::<u64>());
    for keys in orphans.chunks(LIST_PAGE_OBJECTS).filter(|_| args.delete_orphans) {
        store.delete(world, keys.to_vec()).await.map_err(|error| failed(store, &error))?;
        deleted += keys.len();
    }
    let orphaned = orphans.len() + pending;
    let (objects, bytes) = (listing.len(), sizes.values().sum::<u64>());
    let summary = match args.common.json {
        true => json!({
            "kind": "summary", "objects": objects, "bytes": bytes, "segments": segments,
            "missing": missing, "orphaned": orphaned, "deleted": deleted, "unknown": unknown,
        })
        .to_string(),
        false => format!(
            "{objects} objects, {}, {segments} segments: {missing} missing, {orphaned} orphaned \
             ({deleted} deleted), {unknown} unknown",
            human_bytes(bytes)
        ),
    };
    print_line(out, &summary)?;
    Ok(ExitCode::from(u8::from(missing > 0 || orphaned > deleted)))
}
