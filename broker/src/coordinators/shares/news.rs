//! What a member waits for that has got no records.
//!
//! Members that read partitions of one shard only wait in line there, and a new record wakes the first of them: most would wake
//! for nothing. The others cannot take a record before they have asked their other shards, so they stand in nobody's way.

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

/// What a member has seen of a partition.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Seen {
    /// See [`Window::openings`].
    pub(super) openings: u64,
    /// The end of what readers may see; `None` if there is no room for more before somebody acknowledges.
    pub(super) end: Option<i64>,
    /// See [`SharePartition::is_drained`]; after what the member has got.
    pub(super) is_drained: bool,
    /// There are records, but too few, or it is another member's turn: they are looked at again then.
    pub(super) again_at: Option<Nanos>,
    /// The member's session has ended meanwhile. What it got now, nobody would give back before its locks run out.
    pub(super) has_left: bool,
    /// There are records, in a batch that is larger than the request may take.
    pub(super) is_too_large: bool,
    /// The share state is not loaded, or the member is not registered in it yet.
    pub(super) needs_state: bool,
    /// How many bytes could be acquired, if the request has a minimum.
    pub(super) available_bytes: usize,
}

/// Acknowledgements that count already, and must be written before their member is answered: up to which change of which window.
#[derive(Default)]
pub(super) struct Owed(pub(super) Vec<(Rc<SharePartition>, u64)>);

impl Owed {
    /// The answer may be due any moment.
    fn hurry(&self) {
        self.0.iter().for_each(|(share, change)| share.hurry(*change));
    }

    /// Waits until they are written, and tells what became of them.
    pub(super) async fn settle(&self, outcomes: &mut Vec<Outcome>) {
        self.hurry();
        for (share, change) in &self.0 {
            let written = share.until_written_to(*change).await;
            outcomes.push((share.key.partition, written.map_err(Wrong::from)));
        }
    }
}

/// What may bring records to a member that has got these parts of these partitions.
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

/// What may bring records of one partition: something is given back or finished, or something new is written.
fn opening(
    shard: &Rc<Shard>,
    key: &Key,
    seen: Seen,
    in_line: Option<&Rc<Owed>>,
) -> LocalFuture<()> {
    // One that is gone is news.
    let Some(share) = shard.shares.known(key) else { return Box::pin(async {}) };
    let settings = share.settings(shard);
    let (shard, in_line) = (Rc::clone(shard), in_line.cloned());
    Box::pin(async move {
        // Who leaves records to others for a moment must not stand before them.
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

/// Whether there is something to hand out that was not there when the member looked, or the window is not served any more.
fn has_news(share: &SharePartition, settings: &GroupSettings, seen: Seen) -> bool {
    let end = share.end(settings);
    let has_more = |window: &Window| {
        let has_changed = window.openings() != seen.openings || seen.end.is_some_and(|it| it < end);
        has_changed && window.next(&settings.rules).is_some_and(|next| next < end)
    };
    !share.goes_on() || share.look(has_more).unwrap_or(true)
}

/// Waits until members may get more of the log; false if it has ended instead.
async fn grows(share: &SharePartition, settings: &GroupSettings) -> bool {
    let end = share.end(settings);
    match settings.committed {
        true => share.partition.on_stable(end).await,
        false => share.partition.on_high_watermark(end).await,
    }
    share.end(settings) > end
}
