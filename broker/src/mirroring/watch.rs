//! Reads the source after a promotion, to report what the promoted topics lack.

use std::collections::BTreeMap;
use std::rc::Rc;

use client::{SourceMetadata, SourcePartition};
use inspect::links::Obstacle;
use metadata::links::{LinkCommand, MirrorEvent, Progress};
use protocol::TopicPartition;

use super::events::EVENTS_PER_COMMAND;
use super::{LinkContext, LinkError, fetcher, obstacle, send, topics};

/// For how long after a promotion the source is checked for new records.
const WATCH_MS: i64 = 24 * 3_600_000;

/// Stores the source's end offsets for recently promoted topics. They show forgotten producers, and
/// the whole loss of a failover once the source is back.
/// Returns the topics that lack partitions here.
pub(super) async fn check(context: &LinkContext) -> Result<Vec<Obstacle>, LinkError> {
    let (image, contact_ms) = (context.shard.view.image(), context.shard.world.wall_ms());
    let recent = image
        .links()
        .mirrors_of(&context.name)
        .filter(|(_, it)| it.state.is_promoted() && contact_ms - it.since_ms < WATCH_MS);
    let recent = Vec::from_iter(recent.filter_map(|(id, it)| Some((image.topic(id)?, it))));
    if recent.is_empty() {
        return Ok(Vec::new());
    }
    let (found, mut by_leader) =
        (context.source.metadata(None).await?, BTreeMap::<_, Vec<_>>::new());
    for (local, mirror) in recent {
        let Some(Ok(topic)) = found.topics.get(&local.name) else { continue };
        for ((index, own), it) in
            local.indexed().zip(&topic.partitions).filter(|_| topic.id() == mirror.source_id)
        {
            let Some(address) = it.leader.and_then(|id| found.brokers.get(&id)) else { continue };
            let partition = SourcePartition {
                topic: Rc::clone(topic),
                index: index.get(),
                leader_epoch: it.leader_epoch,
            };
            by_leader.entry(address).or_default().push((
                TopicPartition { topic: local.id, index },
                own.leader_epoch,
                mirror.since_ms,
                partition,
            ));
        }
    }
    for (address, led) in by_leader
        .iter()
        .flat_map(|(address, all)| all.chunks(EVENTS_PER_COMMAND).map(move |it| (address, it)))
    {
        let ends = context
            .source
            .shared(address)
            .await?
            .offsets(fetcher::LATEST, led.iter().map(|it| &it.3))
            .await?;
        let events = Vec::from_iter(led.iter().zip(ends).filter_map(
            |((id, own_epoch, promoted_ms, source), end)| {
                let ((epoch, end), stored) = (end.ok()?, image.links().partition(*id)?);
                // After a failback has begun, the source is a mirror, and its records come from
                // here.
                let is_copy = epoch < source.leader_epoch
                    && !(0..stored.promotion.as_ref()?.epoch.get()).contains(&epoch);
                let is_new = Some(end) > stored.progress.source_end
                    || stored.progress.contact_ms < *promoted_ms;
                let progress = Progress {
                    source_end: stored.progress.source_end.max(Some(end.max(0))),
                    contact_ms,
                    ..stored.progress
                };
                (is_new && !is_copy).then_some((*id, *own_epoch, MirrorEvent::Progress(progress)))
            },
        ));
        if !events.is_empty() {
            send(&context.shard, &context.name, LinkCommand::Report(events)).await?;
        }
    }
    unmirrored(context, &found).await
}

async fn unmirrored(
    context: &LinkContext,
    found: &SourceMetadata,
) -> Result<Vec<Obstacle>, LinkError> {
    let (names, image) = (topics::selected(context, found).await?, context.shard.view.image());
    let check = |name: &String| {
        let theirs = found.topics[name.as_str()].as_ref().ok()?;
        let ours = image.topic_by_name(name).filter(|it| {
            it.id == theirs.id()
                || image.links().mirror(it.id).is_some_and(|it| it.source_id == theirs.id())
        });
        let (first, count) = (ours.map_or(0, |it| it.partitions.len()), theirs.partitions.len());
        (first < count && !image.links().is_excluded(&context.name, name)).then(|| {
            obstacle(
                name,
                &format_args!("The promotion lacks {name}:{first} and any later partitions."),
            )
        })
    };
    let checked = context.shard.world.collect(names.iter().map(check)).await;
    Ok(checked.into_iter().flatten().take(topics::OBSTACLES_MAX).collect())
}
