//! Creates the logs of replicas newly assigned to this broker.
//!
//! Creation can fail temporarily: the files of a previous replica are still being deleted, or the
//! shard is at its partition limit. Such a failure does not block other metadata changes. Creation
//! is retried until it succeeds or the replica is reassigned; meanwhile
//! `broker/src/partitions/scrub.rs` gets other replicas to take over.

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

/// Minimum interval between repeats of the same warning.
const TELL_EVERY: Duration = Duration::from_secs(10);

/// Rate-limits the warning about replicas without a log. The
/// [view](crate::shard::view::View::missing_logs) tracks the replicas themselves.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    told: Option<Nanos>,
}

impl Arrivals {
    /// Creates missing logs, then applies `next`, which results in `image`, on every shard.
    /// `owners` lists the logs found on disk.
    ///
    /// # Errors
    /// Same as [`apply::reconcile`]; the broker then shuts down.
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
            tracing::warn!(%partition, count, reason, "failed to create the log of a new replica; retrying");
        }
    }
}
