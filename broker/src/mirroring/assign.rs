//! Assigns the mirrors that a shard leads to a fetcher for their leader on the source.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::time::Duration;

use client::{SourceMetadata, SourcePartition};
use metadata::Image;
use metadata::links::{MirrorEvent, MirrorState, Stop, source_epoch_max};
use protocol::ErrorCode;
use protocol::native::PAYLOAD_BYTES_MAX;
use runtime::sync::Semaphore;

use super::copy::{CopyError, LedMirror};
use super::fetcher::{self, Fetcher};
use super::{LinkContext, LinkError};

const INTERVAL: Duration = Duration::from_millis(200);
/// A replaced leader of the source may go on responding, so its metadata is read this often.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
const PROMOTION_REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// A source broker with outdated metadata may not know a new topic for this long.
const MISSING_MAX: Duration = Duration::from_secs(3);
/// The limit for one request or fetcher, so that its work does not hold a shard for long.
const PARTITIONS_MAX: usize = 2_000;

pub(super) async fn run(context: Rc<LinkContext>) {
    let (shard, world) = (&context.shard, &context.shard.world);
    let (mut fetchers, mut refreshed) = (BTreeMap::<_, Vec<Weak<Fetcher>>>::new(), world.now());
    let turns = Rc::new(Semaphore::new(fetcher::CONCURRENT_MAX));
    loop {
        let (image, now) = (shard.view.image(), world.now());
        let is_promoting =
            image.links().mirrors_of(&context.name).any(|it| it.1.state == MirrorState::Promoting);
        let refreshes = now.since(refreshed)
            >= if is_promoting { PROMOTION_REFRESH_INTERVAL } else { REFRESH_INTERVAL };
        if refreshes {
            refreshed = now;
        }
        let mut due = Vec::from_iter(LedMirror::all(shard, &context.name).filter(|it| {
            match it.state.assigned.get() {
                Some(_) => refreshes,
                None => it.state.retry_at.get() <= Some(now) && it.state.event.borrow().is_none(),
            }
        }));
        due.sort_unstable_by_key(|it| it.partition.id);
        for due in due.chunks(PARTITIONS_MAX) {
            let names = BTreeSet::from_iter(
                due.iter().filter_map(|it| Some(&*image.topic(it.partition.id.topic)?.name)),
            );
            let found = context.source.metadata(Some(&Vec::from_iter(names))).await;
            let found = found.map_err(|error| Rc::from(LinkError::from(error).to_string()));
            for mirror in due.iter().filter(|it| it.is_current()) {
                let located = found.as_ref().map(|it| locate(&image, it, mirror, world.wall_ms()));
                match (mirror.state.assigned.get(), located) {
                    (Some(epoch), Ok(Ok((_, now)))) if now.leader_epoch > epoch => {
                        mirror.release(None);
                    }
                    (Some(_), Ok(Err(CopyError::Source(ErrorCode::UnknownTopicOrPartition)))) => {
                        mirror.release(None);
                    }
                    (Some(_), _) => {}
                    (None, Err(error)) => mirror.fail(error),
                    (None, Ok(Err(error))) => {
                        let is_missing =
                            matches!(error, CopyError::Source(ErrorCode::UnknownTopicOrPartition));
                        mirror
                            .state
                            .missing_since
                            .update(|since| since.or(Some(now)).filter(|_| is_missing));
                        let is_replaced = mirror
                            .state
                            .missing_since
                            .get()
                            .is_some_and(|it| now.since(it) >= MISSING_MAX);
                        mirror.conclude(if is_replaced {
                            Ok(Some(MirrorEvent::Stop(Some(Stop::Replaced))))
                        } else {
                            Err(error)
                        });
                    }
                    (None, Ok(Ok((address, partition)))) => {
                        // An oversized batch fails its whole connection.
                        let allows_oversized = mirror.partition.config().max_message_bytes as usize
                            > PAYLOAD_BYTES_MAX;
                        let running =
                            fetchers.entry((address.to_owned(), allows_oversized)).or_default();
                        let free = running
                            .iter()
                            .filter_map(Weak::upgrade)
                            .find(|it| it.len() < PARTITIONS_MAX);
                        let fetcher = free.unwrap_or_else(|| {
                            let new = Fetcher::start(&context, address, &turns);
                            running.push(Rc::downgrade(&new));
                            new
                        });
                        mirror.state.missing_since.set(None);
                        mirror.state.assigned.set(Some(partition.leader_epoch));
                        fetcher.add(mirror.clone(), partition);
                    }
                }
            }
        }
        fetchers.retain(|_, running| {
            running.retain(|it| it.strong_count() > 0);
            !running.is_empty()
        });
        drop((image, due));
        world.sleep(INTERVAL).await;
    }
}

/// Returns a mirror's partition on the source, with the address of its leader.
fn locate<'a>(
    image: &Image,
    found: &'a SourceMetadata,
    mirror: &LedMirror,
    now_ms: i64,
) -> Result<(&'a str, SourcePartition), CopyError> {
    let (id, missing) =
        (mirror.partition.id, CopyError::Source(ErrorCode::UnknownTopicOrPartition));
    let topic = image
        .topic(id.topic)
        .and_then(|it| found.topics.get(&it.name))
        .ok_or(CopyError::InvalidResponse)?;
    let topic = topic.clone().map_err(CopyError::Source)?;
    let is_same = image
        .links()
        .mirror(id.topic)
        .is_some_and(|it| it.source_id.is_zero() || it.source_id == topic.id());
    let partition = topic.partition(id.index.get()).filter(|_| is_same).ok_or(missing)?;
    let address = partition
        .leader
        .and_then(|it| found.brokers.get(&it))
        .ok_or(CopyError::Source(ErrorCode::LeaderNotAvailable))?;
    match partition.leader_epoch {
        leader_epoch @ 0.. if leader_epoch <= source_epoch_max(now_ms) => {
            Ok((address, SourcePartition { index: id.index.get(), leader_epoch, topic }))
        }
        _ => Err(CopyError::InvalidResponse),
    }
}
