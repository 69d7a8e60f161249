//! Replicas that this broker is given, up to the moment when their logs are there.
//!
//! A log may not be possible yet: the files of an older replica are still being removed, or a shard has as many
//! partitions as it may. That holds up nothing else that was decided. It is tried again until it succeeds or the replica
//! is another broker's, and `broker/src/partitions/scrub.rs` has others take over meanwhile.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use metadata::Image;
use protocol::TopicPartition;
use runtime::Nanos;

use crate::cluster::apply::{self, Home};
use crate::controller::decide::ChangeError;
use crate::shard::Shard;
use crate::shard::view::Next;

/// How often the same trouble is told.
const TELL_EVERY: Duration = Duration::from_secs(10);

/// What was told of replicas without a log, which the [view](crate::shard::view::View::unmade) knows.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    told: Option<Nanos>,
}

impl Arrivals {
    /// Has the whole broker go over to `next`, which leads to `image`. `homes` are those of logs that were found.
    ///
    /// # Errors
    /// As [`apply::reconcile`]: the broker ends.
    pub(super) async fn take_in(
        &mut self,
        shard: &Rc<Shard>,
        image: &Image,
        next: Next,
        mut homes: Vec<Home>,
    ) -> Result<(), ChangeError> {
        let ours = shard.node.broker_id;
        let mut wanted = apply::arriving(shard, next.records());
        wanted.append(&mut shard.view.unmade());
        let found: BTreeSet<TopicPartition> = homes.iter().map(|(id, _)| *id).collect();
        wanted.retain(|id| {
            let placed = image.partition(id.topic, id.index);
            !found.contains(id) && placed.is_some_and(|placed| placed.replicas.contains(&ours))
        });
        let made = apply::make_logs(shard, wanted).await?;
        homes.extend(made.homes);
        self.note(shard, &made.failed);
        apply::reconcile(shard, next, homes).await
    }

    fn note(&mut self, shard: &Shard, failed: &[(TopicPartition, String)]) {
        shard.view.note_unmade(failed.iter().map(|(partition, _)| *partition).collect());
        let Some((partition, reason)) = failed.first() else {
            self.told = None;
            return;
        };
        let now = shard.world.now();
        if self.told.is_none_or(|told| now.since(told) > TELL_EVERY) {
            self.told = Some(now);
            let count = failed.len();
            tracing::warn!(%partition, count, reason, "no log for a new replica yet; trying again");
        }
    }
}
