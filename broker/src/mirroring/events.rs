//! Sends the events of a shard's mirrors to the controller in batches, and deletes the records that
//! their source has deleted.

use std::rc::Rc;
use std::time::Duration;

use metadata::control::CommandError;
use metadata::links::{LinkCommand, MirrorEvent, MirrorPartition, Promotion};
use protocol::Offset;

use super::send;
use crate::partitions::list_offsets::trim_to;
use crate::partitions::partition::Partition;
use crate::partitions::tiered;
use crate::shard::Shard;
use crate::shard::metrics::Count;

const INTERVAL: Duration = Duration::from_millis(500);
pub(super) const EVENTS_PER_COMMAND: usize = 2_000;
const ABORTED_MAX: usize = 100;
/// Progress is stored four times per `delete.retention.ms`, but within these bounds.
const PROGRESS_INTERVAL_MS: std::ops::Range<u64> = 10_000..3_600_000;
/// After this time without a response, the last one is stored for the report of a failover.
const SILENCE_MS: i64 = 5_000;

pub(super) async fn run(shard: &Rc<Shard>) {
    let mut is_failing = false;
    loop {
        while shard.view.image().links().all().is_empty() {
            shard.view.until_advanced().await;
        }
        let error = report(shard, None).await.err();
        if let Some(error) = &error {
            shard.metrics.add(Count::LinkErrors, 1);
            if !is_failing {
                tracing::warn!(%error, "failed to store the state of mirrors; retrying");
            }
        }
        is_failing = error.is_some();
        for partition in shard.partitions().into_iter().filter(|it| it.mirror().is_some()) {
            follow_log_start(shard, partition).await;
            shard.world.yield_if_needed().await;
        }
        shard.world.sleep(INTERVAL / 10).await;
        let _has_events =
            shard.world.timeout(INTERVAL, shard.replication.links.has_events.notified()).await;
    }
}

async fn follow_log_start(shard: &Rc<Shard>, partition: Rc<Partition>) {
    let Some(mirror) = partition.mirror() else { return };
    let follows = {
        let (image, id) = (shard.view.image(), partition.id);
        image.links().partition(id).is_some_and(|it| !it.is_adopted && it.stop.is_none())
            && image
                .links()
                .mirror(id.topic)
                .is_some_and(|it| !it.has_own_retention(partition.config().cleanup.delete))
    };
    // Beyond the log's end, the copier decides between a restart and a stop.
    let source = mirror
        .copier
        .borrow()
        .verified()
        .filter(|it| follows && it.start <= partition.log.log_end_offset().get());
    let start =
        source.map_or(mirror.first_start.get(), |it| it.start).min(partition.high_watermark());
    if start > 0
        && start > tiered::log_start(shard, &partition.log)
        && !partition.has_resigned()
        && let Err(code) =
            trim_to(Rc::clone(shard), Rc::clone(&partition), Offset::new(start).unwrap_or_default())
                .await
    {
        shard.metrics.add(Count::LinkErrors, 1);
        tracing::warn!(partition = %partition.id, %code, "failed to advance a mirror's log start offset; retrying");
    }
}

/// Sends the events that are due, and all progress of the link `flushed`.
pub(super) async fn report(shard: &Rc<Shard>, flushed: Option<&str>) -> Result<(), CommandError> {
    let (image, mut due) = (shard.view.image(), Vec::new());
    for (count, partition) in shard.partitions().into_iter().enumerate() {
        let event = image
            .links()
            .partition(partition.id)
            .and_then(|it| due_event(shard, &partition, it, flushed));
        due.extend(event.map(|it| (partition, it)));
        shard.world.yield_after(count).await;
    }
    for due in due.chunks(EVENTS_PER_COMMAND) {
        let events = due.iter().map(|(it, event)| (it.id, it.epoch(), event.clone()));
        send(shard, "", LinkCommand::Report(events.collect())).await?;
        for (led, event) in due {
            let Some(mirror) =
                led.mirror().filter(|it| it.event.borrow_mut().take_if(|it| it == event).is_some())
            else {
                continue;
            };
            let (link, topic, partition) =
                (&mirror.link, image.topic(led.id.topic).map(|it| &*it.name), led.id.index.get());
            match *event {
                MirrorEvent::Stop(Some(stop)) => tracing::error!(
                    link,
                    topic,
                    partition,
                    state = stop.name(),
                    "a mirror has stopped; see 'corelog link status'"
                ),
                MirrorEvent::Stop(None) => tracing::info!(
                    link,
                    topic,
                    partition,
                    "a stopped mirror agrees with its source again, and continues"
                ),
                MirrorEvent::Restart { start, skipped: skipped @ 1.. } => {
                    shard
                        .metrics
                        .add(Count::LinkSkipped, skipped.unsigned_abs().min(u32::MAX.into()));
                    tracing::warn!(
                        link,
                        topic,
                        partition,
                        start,
                        skipped,
                        "the source deleted records before they were copied; the mirror restarts after them"
                    );
                }
                _ => {}
            }
        }
    }
    Ok(())
}

fn due_event(
    shard: &Shard,
    partition: &Partition,
    stored: &MirrorPartition,
    flushed: Option<&str>,
) -> Option<MirrorEvent> {
    let Some(mirror) = partition.mirror() else {
        let promotion = stored.promotion.as_ref().filter(|it| it.end.is_none())?;
        let end = partition.copied_end(promotion);
        let aborted = partition
            .log
            .aborted_spans(end..end)
            .into_iter()
            .take(ABORTED_MAX)
            .map(|it| (it.producer, it.first));
        let promotion = Promotion {
            start: tiered::log_start(shard, &partition.log).min(end),
            end: Some(end),
            aborted: aborted.collect(),
            epoch: promotion.epoch,
        };
        return (partition.last_stable_offset() >= end).then_some(MirrorEvent::Promoted(promotion));
    };
    if mirror.is_draining {
        let is_drained = partition.last_stable_offset() == partition.log.log_end_offset().get()
            && partition.log.first_undecided(Offset::MAX).is_none();
        return is_drained.then_some(MirrorEvent::Drained);
    }
    let (now, before) =
        (mirror.copier.borrow_mut().progress(partition.high_watermark()), stored.progress);
    let interval_ms = (partition.config().delete_retention_ms / 4)
        .clamp(PROGRESS_INTERVAL_MS.start, PROGRESS_INTERVAL_MS.end);
    let is_due = flushed == Some(&mirror.link)
        || now.caught_up_end.is_some() && before.caught_up_end.is_none()
        || now.caught_up_ms.abs_diff(before.caught_up_ms) >= interval_ms
        || now.source_epoch > before.source_epoch.max(partition.epoch())
        || shard.world.wall_ms() - now.contact_ms > SILENCE_MS
            && (stored.stop.is_none() && now.source_end != before.source_end
                || now.caught_up_ms != before.caught_up_ms);
    mirror
        .event
        .borrow()
        .clone()
        .or((is_due && now != before).then_some(MirrorEvent::Progress(now)))
}
