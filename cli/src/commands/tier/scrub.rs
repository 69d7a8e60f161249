//! `corelog tier scrub`: compares the objects in the store with the segments in the metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use client::tiering::{ObjectReader, ReadError, StoreReader, complete_segments};
use client::{Admin, Cluster};
use inspect::tiering::{RemoteLogsQuery, StoreProblem, TieringQuery};
use metadata::Record;
use metadata::remote::backup::{BACKUP_BYTES_MAX, Backup, backup_key, replaced_directory};
use metadata::remote::objects::{Namespace, ObjectKey};
use metadata::remote::{RemoteLog, RemoteSegment, segments_from};
use protocol::{BrokerId, PartitionIndex, TopicId, TopicPartition, formats};
use runtime::{LIST_PAGE_OBJECTS, ObjectInfo, ObjectStore};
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
                Ok(Record::RemoteManifestAdded { partition, manifest }) => {
                    logs.entry(partition).or_default().add_manifest(manifest)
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

/// Fails unless the cluster's metadata is the authority on the store.
async fn check_ownership(admin: &Admin, store: StoreReader<'_>) -> Result<(), CliError> {
    let own_id = admin.describe_cluster().await?.cluster_id.unwrap_or_default();
    if let Some(marker) =
        list_all(store.world, store.store, &replaced_directory(&own_id)).await?.pop()
    {
        return Err(CliError::Unfinished(format!(
            "{}; scrub that cluster",
            StoreProblem::Replaced(marker.key)
        )));
    }
    let query = TieringQuery { topic: None, problems_only: true };
    for (_, report) in admin.inspect_all(&query, Duration::from_secs(10)).await? {
        let report = report?;
        if let Some(problem @ (StoreProblem::Copy | StoreProblem::TakingOver)) =
            report.store_problem
        {
            return Err(CliError::Unfinished(problem.to_string()));
        }
        if !report.recovering.is_empty() {
            let message = "partitions are being recovered from the object store; try again later";
            return Err(CliError::Unfinished(message.to_owned()));
        }
    }
    Ok(())
}

/// The findings so far.
struct Scrub<'a> {
    store: StoreReader<'a>,
    json: bool,
    out: &'a mut dyn Write,
    segments: u64,
    missing: u64,
    orphans: Vec<String>,
}

impl Scrub<'_> {
    fn report(&mut self, kind: &str, key: &str, detail: &str) -> Result<(), CliError> {
        self.missing += u64::from(!matches!(kind, "orphan" | "unknown"));
        match self.json {
            true => print_line(
                self.out,
                &json!({"kind": kind, "key": key, "detail": detail}).to_string(),
            ),
            false => print_line(self.out, &format!("{kind}: {key}: {detail}")),
        }
    }

    /// Checks one partition whose remote log was `log` before its objects were listed. Returns the
    /// kind and the key of each object that is missing or damaged.
    async fn check(
        &mut self,
        partition: TopicPartition,
        log: &RemoteLog,
        sizes: &BTreeMap<ObjectKey, u64>,
    ) -> Result<Vec<(&'static str, ObjectKey)>, CliError> {
        let (mut missing, mut loaded) = (Vec::new(), BTreeMap::new());
        for manifest in log.manifests() {
            match self.store.manifest(partition, manifest).await {
                Ok(segments) => drop(loaded.insert(manifest.name, segments)),
                Err(ReadError::Missing(_)) => missing.push(("missing", manifest.key(partition))),
                Err(ReadError::Corrupt(..)) => missing.push(("corrupt", manifest.key(partition))),
                Err(ReadError::Request(error)) => return Err(failed(self.store.store, &error)),
            }
        }
        let lists = loaded.values().map(Vec::as_slice).chain([log.tail()]);
        for segment in lists.flat_map(|it| segments_from(it, log.start())) {
            self.segments += 1;
            missing.extend(check_segment(partition, segment, sizes));
        }
        for key in sizes.keys() {
            let entry = log.entry_at(key.segment.end.saturating_sub(1));
            if log.is_garbage(key, entry.and_then(|it| loaded.get(&it.name())).map(Vec::as_slice)) {
                self.orphans.push(key.to_string());
                self.report(
                    "orphan",
                    &key.to_string(),
                    "expired, replaced, or left by an incomplete upload; a broker deletes it",
                )?;
            }
        }
        Ok(missing)
    }
}

impl Scrub<'_> {
    /// Checks that the store has the backups, checkpoints and snapshots that the brokers rely on.
    async fn check_recovery_objects(
        &mut self,
        admin: &Admin,
        logs: &RemoteLogs,
        names: &BTreeMap<TopicId, String>,
    ) -> Result<(), CliError> {
        let store = self.store;
        let unreadable = |error: ReadError| {
            CliError::Unfinished(format!("object storage {}: {error}", store.store.url()))
        };
        let own_id = admin.describe_cluster().await?.cluster_id.unwrap_or_default();
        let ids: BTreeMap<&String, TopicId> = names.iter().map(|(id, name)| (name, *id)).collect();
        let mut missing = Vec::new();
        for (broker, report) in
            admin.inspect_all(&TieringQuery::default(), Duration::from_secs(10)).await?
        {
            let report = report?;
            if let Some(broker) = BrokerId::new(broker).filter(|_| report.has_backup) {
                let key = backup_key(&own_id, broker);
                match store.read(&key, BACKUP_BYTES_MAX, Backup::decode).await {
                    Ok(_) => {}
                    Err(error @ ReadError::Request(_)) => return Err(unreadable(error)),
                    Err(_) => self.report(
                        "missing",
                        &key,
                        &format!("no intact backup; restart broker {broker}"),
                    )?,
                }
            }
            for it in report.compacted {
                let id = ids.get(&it.topic).zip(PartitionIndex::new(it.partition));
                let Some(((topic, index), end)) = id.zip(it.snapshot_end_offset) else { continue };
                let id = TopicPartition { topic: *topic, index };
                // The leader may replace the snapshot during the first reads.
                if snapshot_end(store, id).await.map_err(unreadable)? < end
                    && snapshot_end(store, id).await.map_err(unreadable)? < end
                {
                    missing.push((id, Namespace::Snapshots.segments_of(id), "complete snapshot"));
                }
            }
        }
        if admin.formats().await?.is_some_and(|it| it.level >= formats::REMOTE_MANIFESTS) {
            let stored = store
                .current_checkpoints(Namespace::Tiered)
                .await
                .map_err(|it| failed(store.store, &it))?;
            let lacking =
                logs.iter().filter(|(id, log)| log.last().is_some() && !stored.contains_key(id));
            missing.extend(
                lacking.map(|(id, _)| (*id, Namespace::Tiered.checkpoints_of(*id), "checkpoint")),
            );
        }
        let topics: BTreeSet<TopicId> = admin.list_topics().await?.iter().map(|it| it.id).collect();
        for (id, key, what) in missing.into_iter().filter(|it| topics.contains(&it.0.topic)) {
            let Some(name) = names.get(&id.topic) else { continue };
            let detail =
                format!("topic {name}, partition {} has no {what}; restart its leader", id.index);
            self.report("missing", &key, &detail)?;
        }
        Ok(())
    }
}

/// The offset up to which a restore could load a compacted partition.
async fn snapshot_end(store: StoreReader<'_>, id: TopicPartition) -> Result<i64, ReadError> {
    let log = match store.current_checkpoint(Namespace::Snapshots, id).await {
        Ok(Some((_, checkpoint))) => checkpoint.log,
        Err(error @ ReadError::Request(_)) => return Err(error),
        Ok(None) | Err(_) => return Ok(0),
    };
    let usable = complete_segments(&store, id, &log).await?;
    Ok(usable.last().map_or(log.start(), |it| it.name.end))
}

fn check_segment(
    partition: TopicPartition,
    segment: &RemoteSegment,
    sizes: &BTreeMap<ObjectKey, u64>,
) -> Vec<(&'static str, ObjectKey)> {
    let index = ObjectKey::index(Namespace::Tiered, partition, segment.name);
    let data = (0..segment.parts).map(|part| index.data(part));
    let absent = data.clone().chain([index]).filter(|key| !sizes.contains_key(key));
    let absent: Vec<_> = absent.map(|key| ("missing", key)).collect();
    let bytes: u64 = data.filter_map(|key| sizes.get(&key)).sum();
    if absent.is_empty() && bytes != segment.bytes { vec![("wrong size", index)] } else { absent }
}

pub(super) async fn run(
    cluster: &Cluster,
    store: &ObjectStore,
    args: &ScrubArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, CliError> {
    let (admin, reader) = (Admin::new(cluster), StoreReader { world: cluster.world(), store });
    check_ownership(&admin, reader).await?;
    let before = remote_logs(&admin).await?;
    let names: BTreeMap<TopicId, String> =
        admin.list_topics().await?.into_iter().map(|it| (it.id, it.name)).collect();
    let mut scrub = Scrub {
        store: reader,
        json: args.common.json,
        out,
        segments: 0,
        missing: 0,
        orphans: Vec::new(),
    };
    let (mut objects, mut bytes, mut unknown) = (0_u64, 0, BTreeMap::<String, u64>::new());
    let count = |object: ObjectInfo| {
        (objects, bytes) = (objects + 1, bytes + object.bytes);
        if ObjectKey::parse(&object.key).is_none_or(|key| !before.contains_key(&key.partition)) {
            let directory = object.key.rsplit_once('/').map_or(&*object.key, |it| it.0);
            *unknown.entry(directory.to_owned()).or_default() += 1;
        }
    };
    reader
        .for_each(Namespace::Tiered.segments(), count)
        .await
        .map_err(|error| failed(store, &error))?;
    // One partition at a time, because the keys of a petabyte take gigabytes of memory.
    let (mut suspects, mut pending) = (Vec::new(), 0);
    for (&partition, log) in &before {
        let listing =
            list_all(reader.world, store, &Namespace::Tiered.segments_of(partition)).await?;
        if names.contains_key(&partition.topic) {
            let sizes =
                listing.iter().filter_map(|it| Some((ObjectKey::parse(&it.key)?, it.bytes)));
            suspects.extend(scrub.check(partition, log, &sizes.collect()).await?);
            continue;
        }
        // Not deleted here: the topic may merely be hidden from this user.
        for object in listing {
            pending += 1;
            scrub.report("orphan", &object.key, "its topic was deleted; a broker deletes it")?;
        }
    }
    // Brokers may have deleted objects during the listing.
    let after = remote_logs(&admin).await?;
    let topics: BTreeSet<TopicId> = admin.list_topics().await?.iter().map(|it| it.id).collect();
    for (kind, key) in suspects {
        let TopicPartition { topic, index } = key.partition;
        if topics.contains(&topic)
            && after.get(&key.partition).is_some_and(|log| !log.is_garbage(&key, None))
        {
            let offsets = offsets_text(&(key.segment.base..key.segment.end));
            let detail = format!("topic {}, partition {index}, offsets {offsets}", names[&topic]);
            scrub.report(kind, &key.to_string(), &detail)?;
        }
    }
    scrub.check_recovery_objects(&admin, &before, &names).await?;
    let is_new = |directory: &String| {
        after.keys().any(|it| Namespace::Tiered.segments_of(*it) == *directory)
    };
    unknown.retain(|directory, _| before.len() == after.len() || !is_new(directory));
    for (directory, count) in &unknown {
        scrub.report(
            "unknown",
            directory,
            &format!("{count} objects of no topic of this cluster"),
        )?;
    }
    let Scrub { out, segments, missing, orphans, .. } = scrub;
    let (mut deleted, unknown) = (0, unknown.values().sum::<u64>());
    for keys in orphans.chunks(LIST_PAGE_OBJECTS).filter(|_| args.delete_orphans) {
        check_ownership(&admin, reader).await?;
        store.delete(reader.world, keys.to_vec()).await.map_err(|error| failed(store, &error))?;
        deleted += keys.len();
    }
    let orphaned = orphans.len() + pending;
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
