//! The lag of the groups that this broker coordinates.
//!
//! Committed offsets are read at the time of the call. High watermarks come from the partitions'
//! leaders, and are looked up again if they are older than a second: see [`super::positions`].

use std::rc::Rc;
use std::time::Duration;

use inspect::groups::{GroupSummary, GroupsReport, TopicLag};
use metadata::Image;
use runtime::{ShardId, TaskClass};

use super::topics::fold_shards;
use super::{positions, timed};
use crate::coordinators::groups::{self, GroupPositions};
use crate::shard::Shard;

const REFRESH_AFTER: Duration = Duration::from_secs(1);

/// Returns all groups, in no particular order. Uses the previous high watermarks if new ones do not
/// arrive within `wait`. With a `wait` of zero, new ones are not requested.
pub(crate) async fn groups(shard: &Rc<Shard>, wait: Duration) -> GroupsReport {
    let deadline = shard.world.now() + wait;
    if !wait.is_zero() {
        for id in ShardId::all(shard.count()) {
            // A stopped shard has no groups to report.
            let _gone = shard.on(id, |shard| async move { begin_refresh(&shard) }).await;
        }
    }
    let step = move |shard: Rc<Shard>, mut report: GroupsReport| async move {
        let samples = &shard.metrics.samples;
        if samples.is_refreshing.get() {
            let left = deadline.max(shard.world.now()).since(shard.world.now());
            let _in_time = shard.world.timeout(left, samples.refreshed.notified()).await;
        }
        let image = shard.view.image();
        let add = |group| report.groups.push(summarize(&shard, &image, group));
        let is_complete = groups::for_each(&shard, add).await;
        report.is_loading |= !is_complete;
        report
    };
    fold_shards(shard, GroupsReport::default(), step).await
}

fn begin_refresh(shard: &Rc<Shard>) {
    let (samples, now) = (&shard.metrics.samples, shard.world.now());
    let is_fresh = samples.refreshed_at.get().is_some_and(|at| now.since(at) < REFRESH_AFTER);
    if is_fresh || samples.is_refreshing.replace(true) {
        return;
    }
    let owner = Rc::clone(shard);
    shard.world.spawn(TaskClass::Serve, async move {
        timed(&owner, positions::refresh(&owner)).await;
        let samples = &owner.metrics.samples;
        samples.refreshed_at.set(Some(owner.world.now()));
        samples.is_refreshing.set(false);
        samples.refreshed.notify_all();
    });
}

fn summarize(shard: &Shard, image: &Image, group: GroupPositions) -> GroupSummary {
    let GroupPositions { mut summary, committed, shared } = group;
    let samples = &shard.metrics.samples;
    let (timelines, shares) = (samples.timelines.borrow(), samples.share_progress.borrow());
    let progress = shares.get(&summary.id);
    let shared = shared.into_iter().filter_map(|id| match progress.and_then(|it| it.get(&id)) {
        Some(known) => known.position.map(|position| (id, Some(position))),
        None => Some((id, None)),
    });
    let committed = committed.into_iter().map(|(id, offset)| (id, Some((offset, 0))));
    let (now_ms, mut current) = (shard.world.wall_ms(), None);
    for (id, position) in committed.chain(shared) {
        if current != Some(id.topic) {
            let Some(topic) = image.topic(id.topic) else { continue };
            summary.topics.push(TopicLag { topic: topic.name.to_string(), ..TopicLag::default() });
            current = Some(id.topic);
        }
        let Some(topic) = summary.topics.last_mut() else { continue };
        let known = position.zip(timelines.get(&id));
        topic.unknown_partitions += u32::from(known.is_none_or(|(_, it)| !it.is_current));
        let Some(((offset, finished), timeline)) = known else { continue };
        let lag = timeline.end().unwrap_or(0).saturating_sub(offset).saturating_sub(finished);
        if lag > 0 {
            topic.lag = topic.lag.saturating_add(lag.unsigned_abs());
            topic.lag_seconds = topic.lag_seconds.max(timeline.age_seconds(now_ms, offset));
        }
    }
    summary.topics.sort_unstable_by(|a, b| a.topic.cmp(&b.topic));
    summary
}
