//! The state of the links and of the mirrors that this broker leads, for Inspect and `/metrics`.

use std::collections::BTreeMap;
use std::rc::Rc;

use inspect::links::{Lag, LinkStatus, MirrorStatus, PartitionState, PartitionStatus};
use metadata::Image;
use metadata::links::{MirrorState, Stop};
use openmetrics::Page;
use protocol::{TopicId, TopicPartition};
use runtime::ShardId;

use crate::partitions::partition::Partition;
use crate::partitions::tiered;
use crate::shard::Shard;

const fn name_of(state: MirrorState) -> &'static str {
    match state {
        MirrorState::Mirroring => "mirroring",
        MirrorState::Promoting => "promoting",
        MirrorState::Promoted { .. } => "promoted",
    }
}

const fn explain(stop: Stop) -> (PartitionState, &'static str) {
    match stop {
        Stop::Diverged(_) => (
            PartitionState::Diverged,
            "the source's log is shorter or has other records, so these may be the only copy",
        ),
        Stop::Replaced => {
            (PartitionState::Replaced, "the source has deleted the topic, or created it again")
        }
        Stop::Overtaken => {
            (PartitionState::Overtaken, "the source has deleted records that were not copied")
        }
        Stop::Incomplete => (
            PartitionState::Incomplete,
            "a shorter retention has deleted records here that the source keeps",
        ),
        Stop::Stale => (
            PartitionState::Stale,
            "the source has compacted records that were not copied, and the mirror has not caught up since its adoption or within delete.retention.ms, so tombstones may be missing",
        ),
    }
}

fn describe(shard: &Shard, image: &Image, partition: &Partition) -> Option<PartitionStatus> {
    let (topic, stored) =
        (image.links().mirror(partition.id.topic)?, image.links().partition(partition.id)?);
    let (link, mut end, mut progress) =
        (image.links().all().get(&topic.link)?, partition.high_watermark(), stored.progress);
    let mut status = PartitionStatus {
        partition: partition.id.index.get(),
        leader_epoch: partition.epoch().get(),
        skipped_records: stored.skipped,
        ..Default::default()
    };
    (status.state, status.reason) = if let Some(mirror) = partition.mirror() {
        progress = mirror.copier.borrow_mut().progress(end);
        if stored.stop.is_some() {
            // A new leader's high watermark may be too low, and the report of what a resync
            // discards must include all records that the previous leader may have committed.
            end = end.max(partition.epoch_start().map_or(0, protocol::Offset::get));
        }
        let waiting = |reason: &str| (PartitionState::Mirroring, Some(reason.to_owned()));
        match (stored.stop.map(explain), &*mirror.error.borrow()) {
            (Some((state, reason)), _) => (state, Some(reason.to_owned())),
            _ if mirror.is_draining => (
                PartitionState::Draining,
                Some("this cluster's transactions must end first".to_owned()),
            ),
            _ if link.is_paused => (PartitionState::Paused, None),
            (_, Some((error, _))) => (PartitionState::Failing, Some(error.to_string())),
            _ if !partition.is_verified_mirror(shard) => (PartitionState::Starting, None),
            _ if !partition.has_min_isr() => waiting("this cluster has too few in-sync replicas"),
            _ if topic.state == MirrorState::Promoting
                && progress.source_end > Some(end)
                && link.bytes_per_second > 0 =>
            {
                waiting("it is behind the source, and the link is throttled")
            }
            _ if topic.state != MirrorState::Promoting || progress.source_end > Some(end) => {
                (PartitionState::Mirroring, None)
            }
            _ if partition.last_stable_offset() < end => {
                waiting("a transaction is open on the source")
            }
            _ => match mirror.source_log_end.get() {
                None => waiting("the source's log end offset is being read"),
                Some(it) if it > end => waiting("the source has records above its high watermark"),
                Some(_) => (PartitionState::Mirroring, None),
            },
        }
    } else {
        let promotion = stored.promotion.as_ref()?;
        (end, status.aborted_transactions) = (
            promotion.end.unwrap_or_else(|| partition.copied_end(promotion)),
            promotion.aborted.clone(),
        );
        let state = if promotion.end.is_some() {
            PartitionState::Promoted
        } else {
            PartitionState::Starting
        };
        let is_unread = topic.state == MirrorState::Promoted { is_forced: true }
            && progress.contact_ms < topic.since_ms;
        let stopped =
            stored.stop.map(|it| format!("it was stopped when it was promoted: {}", explain(it).1));
        let unread = || "the source was not read since the promotion, so more may be lost".into();
        (state, stopped.or_else(|| is_unread.then(unread)))
    };
    let shared_end = match stored.stop {
        Some(Stop::Diverged(it)) => it.map(|it| it.offset),
        Some(Stop::Replaced) => None,
        _ => Some(end),
    };
    status.diverged_from = shared_end.filter(|_| status.state == PartitionState::Diverged);
    // Uploads continue while a mirror is stopped, and the remote tier cannot be truncated.
    let uploaded = shard.view.image().remote_log(partition.id).map_or(0, |it| it.next());
    let kept = shared_end
        .filter(|_| matches!(stored.stop, Some(Stop::Diverged(Some(it))) if it.can_truncate))
        .filter(|end| uploaded <= *end);
    let ago = |at_ms: i64| shard.world.wall_ms().saturating_sub(at_ms).max(0);
    Some(PartitionStatus {
        end_offset: end,
        source_end_offset: progress.source_end,
        contact_ms_ago: progress.source_end.map(|_| ago(progress.contact_ms)),
        lag: Lag {
            lag_records: progress
                .source_end
                .zip(shared_end)
                .map(|(source, end)| (source - end).max(0)),
            lag_ms: progress.caught_up_end.map(|_| ago(progress.caught_up_ms)),
        },
        discard_from: status
            .state
            .is_stopped()
            .then(|| kept.unwrap_or_else(|| tiered::log_start(shard, &partition.log))),
        ..status
    })
}

/// Describes the link with this name, or all, with the partitions that this broker leads.
pub(crate) async fn report(shard: &Rc<Shard>, only: Option<&str>) -> Vec<LinkStatus> {
    let image = shard.view.image();
    let (mut led, mut obstacles, mut links) =
        (BTreeMap::<TopicId, Vec<_>>::new(), Vec::new(), Vec::new());
    for id in ShardId::all(shard.count()).filter(|_| !image.links().all().is_empty()) {
        let found = shard.on(id, |it: Rc<Shard>| async move {
            let image = it.view.image();
            let described = it
                .partitions()
                .into_iter()
                .map(|led| Some((led.id.topic, describe(&it, &image, &led)?)));
            let described = it.world.collect(described).await;
            (described, it.replication.links.obstacles.borrow().clone())
        });
        let (described, noted) = found.await.unwrap_or_default();
        described
            .into_iter()
            .flatten()
            .for_each(|(topic, it)| led.entry(topic).or_default().push(it));
        obstacles.extend(noted);
    }
    for (name, link) in image.links().all().iter().filter(|it| only.is_none_or(|only| only == it.0))
    {
        let topics = image.links().mirrors_of(name).filter_map(|(id, mirror)| {
            let topic = image.topic(id)?;
            let is_mirrored = |(index, _): &(_, _)| {
                image.links().partition(TopicPartition { topic: id, index: *index }).is_some()
            };
            Some(MirrorStatus {
                name: topic.name.to_string(),
                phase: name_of(mirror.state).to_owned(),
                overrides: mirror.overrides.clone(),
                partition_count: topic.indexed().take_while(is_mirrored).count(),
                partitions: led.remove(&id).unwrap_or_default(),
                ..Default::default()
            })
        });
        let settings = [
            ("topics", link.topics.clone()),
            ("exclude", link.exclude.clone()),
            ("groups", link.groups.clone()),
            ("acls", link.copies_acls.to_string()),
            ("throttle", link.bytes_per_second.to_string()),
            ("replication-factor", link.replication_factor.to_string()),
        ];
        links.push(LinkStatus {
            name: name.clone(),
            state: if link.is_paused && !link.state.is_promoted() {
                "paused"
            } else {
                name_of(link.state)
            }
            .to_owned(),
            bootstrap: link.bootstrap.clone(),
            source_cluster_id: link.cluster_id.clone(),
            settings: settings
                .into_iter()
                .map(|(key, value)| (key.to_owned(), value))
                .chain(link.configs.clone())
                .collect(),
            obstacles: obstacles
                .iter()
                .filter(|it| it.0.0 == *name)
                .flat_map(|it| it.1.clone())
                .collect(),
            topics: shard.world.collect(topics).await,
            ..Default::default()
        });
    }
    links
}

/// Adds this broker's values for each link to the page.
pub(crate) async fn collect(shard: &Rc<Shard>, page: &mut Page) {
    for link in report(shard, None).await {
        let (promoted, mirrored): (Vec<_>, Vec<_>) = link
            .topics
            .iter()
            .flat_map(|it| &it.partitions)
            .partition(|it| it.state == PartitionState::Promoted);
        let records = |all: &[&PartitionStatus]| {
            all.iter().filter_map(|it| it.lag.lag_records).fold(0, i64::saturating_add) as f64
        };
        let count = |is_counted: fn(PartitionState) -> bool| {
            mirrored.iter().filter(|it| is_counted(it.state)).count() as f64
        };
        let lag_ms = mirrored
            .iter()
            .filter(|it| it.state != PartitionState::Replaced)
            .filter_map(|it| it.lag.lag_ms)
            .max()
            .unwrap_or(0);
        for (name, help, value) in [
            (
                "corelog_link_partitions",
                "Read-only partitions of the link that this broker leads.",
                count(|_| true),
            ),
            (
                "corelog_link_stopped_partitions",
                "Those that are diverged, replaced, overtaken, stale or incomplete.",
                count(PartitionState::is_stopped),
            ),
            (
                "corelog_link_failing_partitions",
                "Those whose last attempt to copy has failed.",
                count(|it| it == PartitionState::Failing),
            ),
            (
                "corelog_link_lag_records",
                "Offsets that the source had at the last contact and those partitions lack: what a failover would lose at least.",
                records(&mirrored),
            ),
            (
                "corelog_link_lag_seconds",
                "Those partitions have everything that the source had this long ago. First copies do not count.",
                lag_ms as f64 / 1e3,
            ),
            (
                "corelog_link_lost_records",
                "Offsets that the source has beyond the point at which this broker's partitions were promoted.",
                records(&promoted),
            ),
            (
                "corelog_link_obstacles",
                "Topics, ACLs and groups that this broker cannot copy.",
                link.obstacles.len() as f64,
            ),
        ] {
            page.gauge(name, help, &[("link", &link.name)], value);
        }
    }
}
