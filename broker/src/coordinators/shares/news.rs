//! The events that wake a ShareFetch request which is waiting for records.
//!
//! Members whose partitions are all on one shard wait in a queue there, and a new record wakes only
//! the first, because most would otherwise wake for nothing. Other members must check their other
//! shards before they can acquire a record, so they do not join the queue.

use std::rc::Rc;
use std::sync::Arc;

use futures_lite::future::or;
use protocol::TopicPartition;
use runtime::Nanos;

use super::ask::Outcome;
use super::fetch::{Part, homes};
use super::partition::SharePartition;
use super::settings::GroupSettings;
use super::states::Key;
use super::window::{Window, Wrong};
use crate::partitions::read::away;
use crate::shard::{LocalFuture, Shard};

/// The state of a share-partition that a fetch observed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Seen {
    /// See [`Window::availability_version`].
    pub(super) openings: u64,
    /// The end offset visible to members, or `None` if the window is full until records are
    /// acknowledged.
    pub(super) end: Option<i64>,
    /// The value of [`SharePartition::is_drained`] after this fetch.
    pub(super) is_drained: bool,
    /// When to retry, if records are available but too few or reserved for another member.
    pub(super) again_at: Option<Nanos>,
    /// The member's session has ended. Records acquired now would not be released until their locks
    /// expire.
    pub(super) has_left: bool,
    /// Records are available, but their batch exceeds the request's size limit.
    pub(super) is_too_large: bool,
    /// The share state is not loaded, or the member is not registered in it yet.
    pub(super) needs_state: bool,
    /// How many bytes could be acquired, if the request has a minimum.
    pub(super) available_bytes: usize,
}

/// Acknowledgements that have been applied but must be persisted before the response: each
/// share-partition with the change number to wait for.
#[derive(Default)]
pub(super) struct Owed(pub(super) Vec<(Rc<SharePartition>, u64)>);

impl Owed {
    /// Requests an immediate write, because the response may be due at any moment.
    fn hurry(&self) {
        self.0.iter().for_each(|(share, change)| share.hurry(*change));
    }

    /// Waits until the acknowledgements are persisted, and appends their outcomes.
    pub(super) async fn settle(&self, outcomes: &mut Vec<Outcome>) {
        self.hurry();
        for (share, change) in &self.0 {
            let written = share.until_written_to(*change).await;
            outcomes.push((share.key.partition, written.map_err(Wrong::from)));
        }
    }
}

/// Returns futures that complete when records may have become available to a member whose last
/// fetch returned `parts`.
pub(super) fn news(
    shard: &Rc<Shard>,
    group: &Arc<str>,
    (partitions, parts): (&[TopicPartition], &[Part]),
    deadline: Nanos,
    owed: &Rc<Owed>,
) -> Vec<LocalFuture<()>> {
    let mut news = Vec::with_capacity(partitions.len() + 3);
    let homes = homes(shard, partitions);
    let in_line = (homes.len() == 1).then_some(owed);
    for (home, slots) in homes {
        let key = |slot: usize| Key { group: Arc::clone(group), partition: partitions[slot] };
        let awaited = slots.into_iter().map(|slot| (key(slot), parts[slot].seen));
        if home == shard.id {
            news.extend(awaited.map(|(key, seen)| opening(shard, &key, seen, in_line)));
        } else {
            let awaited: Vec<_> = awaited.collect();
            news.push(Box::pin(away::wait(Rc::clone(shard), home, deadline, move |there| {
                awaited.iter().map(|(key, seen)| opening(there, key, *seen, None)).collect()
            })));
        }
    }
    news
}

/// Returns a future that completes when records of one partition are released, finished or
/// appended.
fn opening(
    shard: &Rc<Shard>,
    key: &Key,
    seen: Seen,
    in_line: Option<&Rc<Owed>>,
) -> LocalFuture<()> {
    // The share-partition was evicted, so wake immediately.
    let Some(share) = shard.shares.known(key) else { return Box::pin(async {}) };
    let settings = share.settings(shard);
    let (shard, in_line) = (Rc::clone(shard), in_line.cloned());
    Box::pin(async move {
        // A member that is yielding to others must not queue ahead of them.
        let may_stand = seen.again_at.is_none() && !has_news(&share, &settings, seen);
        let _first = match &in_line {
            Some(_) if may_stand => Some(share.line.acquire(1).await),
            _ => None,
        };
        in_line.iter().for_each(|owed| owed.hurry());
        let is_altered = async {
            while share.settings(&shard) == settings {
                shard.view.until_advanced().await;
            }
        };
        or(until_has_news(&share, &settings, seen), is_altered).await;
    })
}

async fn until_has_news(share: &SharePartition, settings: &GroupSettings, seen: Seen) {
    while !has_news(share, settings, seen) {
        let has_room = share.look(|it| it.next(&settings.rules)).flatten().is_some();
        let changes = async {
            share.on_change().await;
            true
        };
        if !has_room {
            changes.await;
        } else if !or(changes, grows(share, settings)).await {
            return;
        }
    }
}

/// Whether records have become available since `seen`, or the share-partition has been closed.
fn has_news(share: &SharePartition, settings: &GroupSettings, seen: Seen) -> bool {
    let end = share.end(settings);
    let has_more = |window: &Window| {
        let has_changed = window.openings() != seen.openings || seen.end.is_some_and(|it| it < end);
        has_changed && window.next(&settings.rules).is_some_and(|next| next < end)
    };
    !share.goes_on() || share.look(has_more).unwrap_or(true)
}

/// Waits until the end offset visible to members advances. Returns `false` if the partition was
/// closed instead.
async fn grows(share: &SharePartition, settings: &GroupSettings) -> bool {
    let end = share.end(settings);
    match settings.committed {
        true => share.partition.on_stable(end).await,
        false => share.partition.on_high_watermark(end).await,
    }
    share.end(settings) > end
}
