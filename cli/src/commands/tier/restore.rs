//! `corelog tier restore`: rebuilds a lost cluster from its backups and its segments' indexes.

use std::collections::BTreeMap;
use std::io::Write;
use std::ops::Range;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use client::{Admin, Cluster, GroupOffset};
use futures_util::future::join_all;
use metadata::config::{REMOTE_STORAGE_ENABLE, is_set};
use metadata::remote::backup::{
    BACKUP_BYTES_MAX, Backup, CLUSTERS_DIRECTORY, OffsetBackup, TopicBackup, choose_segments,
    missing_offsets, replaced_directory,
};
use metadata::remote::objects::{INDEX_BYTES_MAX, ObjectKey, SegmentIndex, TOPICS_DIRECTORY};
use metadata::remote::{RemoteSegment, RestoredPartition, RestoredTopic};
use protocol::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition};
use runtime::{ObjectError, ObjectStore, World};
use serde_json::json;

use super::{TierArgs, offsets_text};
use crate::support::error::CliError;
use crate::support::object_storage::{failed, list_all};
use crate::support::print::{new_table, print_line};
use crate::support::progress::Progress;

/// Added to the highest leader epoch found. Clients may have seen epochs that no object records.
const EPOCH_MARGIN: i32 = 1_000;
const CONCURRENT_READS: usize = 32;

/// Arguments of `corelog tier restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The id of the lost cluster; needed only if the store holds backups of several.
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    from_cluster: Option<String>,
    /// Number of replicas of each partition [default: as in the lost cluster].
    #[arg(long, short, value_name = "COUNT", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Only print what would be restored.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pub(super) common: TierArgs,
}

/// The backups of each cluster, by cluster id.
type Backups = BTreeMap<String, Vec<Backup>>;
/// The complete segments of each partition.
type Segments = BTreeMap<TopicPartition, Vec<RemoteSegment>>;

/// What is restored of one partition.
struct Outcome {
    topic: String,
    partition: TopicPartition,
    offsets: Range<i64>,
    missing: Vec<Range<i64>>,
}

pub(super) async fn run(
    cluster: &Cluster,
    store: &ObjectStore,
    args: &RestoreArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, CliError> {
    let (admin, world) = (Admin::new(cluster), cluster.world());
    let own_id = admin.describe_cluster().await?.cluster_id.unwrap_or_default();
    let mut all = read_backups(world, store).await?;
    let source = choose_cluster(&all, &own_id, args.from_cluster.as_deref())?;
    if !args.dry_run {
        if source == own_id {
            // Its brokers would replace the backups as soon as the first topic is restored.
            return Err(CliError::Usage(format!(
                "the backup is of this cluster, {source}; restore it into a new cluster, without \
                 the old cluster-id"
            )));
        }
        for id in ensure_stopped(world, store, &all, &source, &own_id).await? {
            let key = format!("{}/by-{own_id}", replaced_directory(&id));
            let written = store.put(world, &key, vec![own_id.clone().into()]).await;
            written.map_err(|error| failed(store, &error))?;
        }
    }
    let mut backups = all.remove(&source).unwrap_or_default();
    backups.sort_by_key(|it| it.metadata_version);
    let Some(newest) = backups.last().cloned() else { return Ok(ExitCode::FAILURE) };
    backups.retain(|it| newest.brokers.contains(&it.broker));
    for broker in newest.brokers.iter().filter(|id| backups.iter().all(|it| it.broker != **id)) {
        eprintln!("corelog: broker {broker} has no backup: its groups' offsets are not restored");
    }
    let mut segments = read_segments(world, store, &newest).await?;
    let mut high_watermarks = BTreeMap::new();
    for &(partition, offset) in backups.iter().flat_map(|it| &it.high_watermarks) {
        let known = high_watermarks.entry(partition).or_insert(offset);
        *known = offset.max(*known);
    }

    let existing: BTreeMap<TopicId, String> =
        admin.list_topics().await?.into_iter().map(|it| (it.id, it.name)).collect();
    let (mut outcomes, mut failures) = (Vec::new(), 0);
    for topic in &newest.topics {
        if existing.contains_key(&topic.id) {
            eprintln!("corelog: topic {} is already restored", topic.name);
        }
        let (mut restored, planned) = plan(topic, &mut segments, &high_watermarks);
        restored.replication_factor = args.replication_factor.unwrap_or(topic.replication_factor);
        if !args.dry_run
            && !existing.contains_key(&topic.id)
            && let Err(error) = admin.restore_tiered_topic(restored).await
        {
            failures += 1;
            eprintln!("corelog: topic {} is not restored: {error}", topic.name);
            continue;
        }
        outcomes.extend(planned);
    }
    print_outcomes(&outcomes, args.common.json, out)?;
    let groups = restore_groups(&admin, &backups, &outcomes, args.dry_run).await?;

    let taken_ms = backups.iter().map(|it| it.taken_ms).min().unwrap_or(newest.taken_ms);
    let (topics, taken) = (newest.topics.len() - failures, time_text(taken_ms));
    let verb = if args.dry_run { "would restore" } else { "restored" };
    let summary = match args.common.json {
        true => json!({
            "cluster": source, "topics": topics, "failed_topics": failures, "groups": groups,
            "backup_ms": taken_ms,
        })
        .to_string(),
        false => format!(
            "{verb} {topics} topics and {groups} groups of cluster {source}\n\
             The backup is from {taken}. Later records that were not uploaded are missing too."
        ),
    };
    print_line(out, &summary)?;
    Ok(ExitCode::from(u8::from(failures > 0)))
}

fn time_text(millis: i64) -> String {
    jiff::Timestamp::from_second(millis / 1_000).unwrap_or_default().to_string()
}

async fn read_backups(world: &World, store: &ObjectStore) -> Result<Backups, CliError> {
    let mut all = Backups::new();
    for object in list_all(world, store, CLUSTERS_DIRECTORY).await? {
        let path = object.key.split_once('/').and_then(|(_, rest)| rest.rsplit_once('/'));
        let Some((cluster, _)) = path.filter(|_| object.bytes > 0) else { continue };
        let bytes = store.get_range(world, &object.key, 0..BACKUP_BYTES_MAX).await;
        match Backup::decode(&bytes.map_err(|error| failed(store, &error))?) {
            Ok(backup) => all.entry(cluster.to_owned()).or_default().push(backup),
            Err(error) => eprintln!("corelog: ignoring the backup {}: {error}", object.key),
        }
    }
    Ok(all)
}

fn latest_ms(backups: &[Backup]) -> i64 {
    backups.iter().map(|it| it.taken_ms).max().unwrap_or(0)
}

fn choose_cluster(all: &Backups, own_id: &str, named: Option<&str>) -> Result<String, CliError> {
    let is_candidate = |id: &&String| named.map_or(*id != own_id || all.len() == 1, |it| *id == it);
    if let [id] = all.keys().filter(is_candidate).collect::<Vec<_>>()[..] {
        return Ok(id.clone());
    }
    let listed =
        all.iter().map(|(id, backups)| format!("{id} ({})", time_text(latest_ms(backups))));
    Err(CliError::Usage(match listed.collect::<Vec<_>>().join(", ") {
        listed if listed.is_empty() => "the object store holds no backup of a cluster".to_owned(),
        listed => format!("choose one of these clusters with --from-cluster: {listed}"),
    }))
}

/// Fails if the lost cluster, or another one that was restored from it, still writes backups. Two
/// clusters with the same topics would delete each other's objects. Returns the clusters' ids.
async fn ensure_stopped(
    world: &World,
    store: &ObjectStore,
    all: &Backups,
    source: &str,
    own_id: &str,
) -> Result<Vec<String>, CliError> {
    let topics = |backups: &[Backup]| -> std::collections::BTreeSet<TopicId> {
        backups.iter().flat_map(|it| &it.topics).map(|it| it.id).collect()
    };
    let lost = all.get(source).map(|it| topics(it)).unwrap_or_default();
    let is_rival = |(id, backups): &(&String, &Vec<Backup>)| {
        *id == source || *id != own_id && !topics(backups).is_disjoint(&lost)
    };
    let rivals: Vec<_> = all.iter().filter(is_rival).collect();
    let ids: Vec<String> = rivals.iter().map(|&(id, _)| id.clone()).collect();
    let wait_ms = rivals.iter().flat_map(|(_, backups)| *backups).map(|backup| {
        let silence = backup.interval_ms.saturating_mul(2).saturating_add(2_000);
        silence.saturating_sub(world.wall_ms().saturating_sub(backup.taken_ms).max(0))
    });
    let Ok(wait_ms) = u64::try_from(wait_ms.max().unwrap_or(0)) else { return Ok(ids) };
    let seconds = wait_ms.div_ceil(1_000);
    eprintln!("corelog: waiting {seconds} s to make sure that cluster {source} has stopped");
    world.sleep(Duration::from_millis(wait_ms)).await;
    let again = read_backups(world, store).await?;
    for (id, backups) in rivals {
        if again.get(id).is_some_and(|now| latest_ms(now) != latest_ms(backups)) {
            return Err(CliError::Unfinished(format!(
                "cluster {id} is still running and uses these objects; stop it before restoring"
            )));
        }
    }
    Ok(ids)
}

/// Reads the index of every segment of the backup's topics whose objects are all there.
async fn read_segments(
    world: &World,
    store: &ObjectStore,
    backup: &Backup,
) -> Result<Segments, CliError> {
    let listing = list_all(world, store, TOPICS_DIRECTORY).await?;
    let sizes: BTreeMap<ObjectKey, u64> =
        listing.iter().filter_map(|it| Some((ObjectKey::parse(&it.key)?, it.bytes))).collect();
    let mut is_known: BTreeMap<TopicId, bool> =
        sizes.keys().map(|key| (key.partition.topic, false)).collect();
    is_known.extend(backup.topics.iter().map(|topic| (topic.id, true)));
    for (topic, _) in is_known.iter().filter(|(_, is_known)| !**is_known) {
        eprintln!("corelog: ignoring the objects of topic id {topic}, which the backup lacks");
    }
    let indexes = sizes.keys().filter(|key| key.part.is_none() && is_known[&key.partition.topic]);
    let indexes: Vec<&ObjectKey> = indexes.collect();
    let progress = Progress::steps("reading indexes", indexes.len() as u64);
    let mut segments = Segments::new();
    for (done, keys) in (0..).step_by(CONCURRENT_READS).zip(indexes.chunks(CONCURRENT_READS)) {
        progress.set_position(done);
        let read = async |key: &&ObjectKey| {
            store.get_range(world, &key.to_string(), 0..INDEX_BYTES_MAX).await
        };
        for (&&key, bytes) in keys.iter().zip(join_all(keys.iter().map(read)).await) {
            let bytes = match bytes {
                Err(ObjectError::NotFound) => continue,
                bytes => bytes.map_err(|error| failed(store, &error))?,
            };
            let is_complete = |index: &SegmentIndex| {
                (0..index.segment.parts).all(|part| {
                    let size = sizes.get(&ObjectKey { part: Some(part), ..key });
                    size == Some(&index.part_bytes(part))
                })
            };
            match SegmentIndex::decode(&key, &bytes).ok().filter(is_complete) {
                Some(index) => segments.entry(key.partition).or_default().push(index.segment),
                None => eprintln!("corelog: ignoring {key}: it is corrupt or lacks its data"),
            }
        }
    }
    progress.clear();
    Ok(segments)
}

fn plan(
    topic: &TopicBackup,
    segments: &mut Segments,
    high_watermarks: &BTreeMap<TopicPartition, i64>,
) -> (RestoredTopic, Vec<Outcome>) {
    let is_tiered = is_set(&topic.configs, REMOTE_STORAGE_ENABLE);
    let (mut partitions, mut outcomes) = (Vec::new(), Vec::new());
    for (index, known) in (0..=i32::MAX).filter_map(PartitionIndex::new).zip(&topic.partitions) {
        let partition = TopicPartition { topic: topic.id, index };
        let mut found = segments.remove(&partition).filter(|_| is_tiered).unwrap_or_default();
        let generation = found.iter().map(|it| it.name.generation).fold(known.generation, u32::max);
        let epochs = found.iter().map(|it| it.name.leader_epoch);
        let epoch = epochs.fold(known.leader_epoch, Ord::max).get().saturating_add(EPOCH_MARGIN);
        found.retain(|it| it.name.generation == generation);
        let start = if is_tiered { known.start } else { 0 };
        let chosen = choose_segments(found, start);
        let first = chosen.first().map_or(start, |it| it.name.base.max(start));
        let end = chosen.last().map_or(start, |it| it.name.end);
        let written = high_watermarks.get(&partition).copied().unwrap_or(0).max(known.next);
        let missing = missing_offsets(&chosen, start..written.max(end));
        outcomes.push(Outcome {
            topic: topic.name.clone(),
            partition,
            offsets: first..end,
            missing,
        });
        let leader_epoch = LeaderEpoch::new(epoch).unwrap_or(known.leader_epoch);
        partitions.push(RestoredPartition { leader_epoch, generation, start, segments: chosen });
    }
    let restored = RestoredTopic {
        id: topic.id,
        name: topic.name.clone(),
        replication_factor: topic.replication_factor,
        configs: topic.configs.clone(),
        partitions,
    };
    (restored, outcomes)
}

/// Commits the offsets that the groups do not have yet. Returns the number of groups.
async fn restore_groups(
    admin: &Admin,
    backups: &[Backup],
    outcomes: &[Outcome],
    dry_run: bool,
) -> Result<usize, CliError> {
    let restored: BTreeMap<_, _> = outcomes.iter().map(|it| (it.partition, it)).collect();
    let mut groups: BTreeMap<&str, BTreeMap<TopicPartition, OffsetBackup>> = BTreeMap::new();
    for group in backups.iter().flat_map(|it| &it.groups) {
        for offset in group.offsets.iter().filter(|it| restored.contains_key(&it.partition)) {
            let known = groups.entry(&group.id).or_default().entry(offset.partition);
            let known = known.or_insert(*offset);
            if offset.commit_ms > known.commit_ms {
                *known = *offset;
            }
        }
    }
    for (group, offsets) in groups.iter().filter(|_| !dry_run) {
        let committed = admin.group_offsets(group).await?;
        let offsets = offsets.values().map(|it| {
            let outcome = restored[&it.partition];
            // New records get the missing offsets, and the group must not skip them.
            let offset = it.offset.min(outcome.offsets.end);
            GroupOffset {
                topic: outcome.topic.clone(),
                partition: it.partition.index.get(),
                offset,
            }
        });
        let is_new = |new: &GroupOffset| {
            !committed.iter().any(|it| it.topic == new.topic && it.partition == new.partition)
        };
        let offsets: Vec<GroupOffset> = offsets.filter(is_new).collect();
        if !offsets.is_empty() {
            admin.set_group_offsets(group, &offsets).await.map_err(|error| {
                CliError::Unfinished(format!(
                    "cannot restore the offsets of group {group}: {error}; stop the group's \
                     consumers and run the command again"
                ))
            })?;
        }
    }
    Ok(groups.len())
}

fn print_outcomes(outcomes: &[Outcome], json: bool, out: &mut dyn Write) -> Result<(), CliError> {
    let mut table = new_table(&["TOPIC", "PARTITION", "RESTORED", "MISSING"]);
    for Outcome { topic, partition, offsets, missing } in outcomes {
        let partition = partition.index.get();
        if json {
            let missing: Vec<[i64; 2]> = missing.iter().map(|it| [it.start, it.end]).collect();
            let line = json!({
                "topic": topic, "partition": partition, "start_offset": offsets.start,
                "end_offset": offsets.end, "missing": missing,
            });
            print_line(out, &line.to_string())?;
        }
        let text = |ranges: &[Range<i64>]| {
            let all: Vec<_> = ranges.iter().filter(|it| !it.is_empty()).map(offsets_text).collect();
            if all.is_empty() { "none".to_owned() } else { all.join(", ") }
        };
        let restored = text(std::slice::from_ref(offsets));
        table.add_row([topic.clone(), partition.to_string(), restored, text(missing)]);
    }
    if json { Ok(()) } else { print_line(out, &table.trim_fmt()) }
}
