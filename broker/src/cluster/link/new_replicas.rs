//! Creates the logs of replicas newly assigned to this broker.
//!
//! Creation can fail temporarily: the files of a previous replica are still being deleted, or the
//! shard is at its partition limit. Such a failure does not block other metadata changes. Creation
//! is retried until it succeeds or the replica is reassigned; meanwhile
//! `broker/src/partitions/scrub.rs` gets other replicas to take over.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use metadata::{Image, Record};
use protocol::TopicPartition;
use runtime::Nanos;

use crate::cluster::apply::{self, PartitionOwner};
use crate::controller_client::decide::ChangeError;
use crate::shard::Shard;
use crate::shard::view::MetadataChange;

/// Minimum interval between repeats of the same warning.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Rate-limits the warning about replicas without a log. The
/// [view](crate::shard::view::View::missing_logs) tracks the replicas themselves.
#[derive(Debug, Default)]
pub(super) struct NewReplicas {
    last_logged: Option<Nanos>,
}

impl NewReplicas {
    /// Creates missing logs, then applies `next`, which results in `image`, on every shard.
    /// `owners` lists the logs found on disk.
    ///
    /// # Errors
    /// Same as [`apply::reconcile`]; the broker then shuts down.
    pub(super) async fn apply(
        &mut self,
        shard: &Rc<Shard>,
        image: &Image,
        next: MetadataChange,
        mut owners: Vec<PartitionOwner>,
    ) -> Result<(), ChangeError> {
        let own_id = shard.node.broker_id;
        let _lock = shard.view.moves.lock.acquire(1).await;
        let mut missing = apply::mentioned_replicas(shard, next.records());
        missing.append(&mut shard.view.missing_logs());
        // No log is created for a deleted topic, and after a quorum recovery its restore has no
        // partition records. The first election needs a log on every replica.
        for record in next.records() {
            let Record::TopicRestored { topic, .. } = record else { continue };
            let Some(restored) = image.topic(*topic) else { continue };
            let ids = restored.indexed().map(|(index, _)| TopicPartition { topic: *topic, index });
            missing.extend(ids);
        }
        let found: BTreeSet<TopicPartition> = owners.iter().map(|(id, _)| *id).collect();
        missing.retain(|id| {
            let assignment = image.partition(id.topic, id.index);
            let is_owned = shard.view.owner(*id).is_some_and(|it| shard.may_own(image, *id, it));
            !found.contains(id)
                && !is_owned
                && !image.is_offline(own_id, *id)
                && !shard.view.moves.is_handing_over(*id)
                && assignment.is_some_and(|assignment| assignment.replicas.contains(&own_id))
        });
        let created = apply::create_replica_logs(shard, image, missing).await?;
        owners.extend(created.owners);
        self.record_failures(shard, &created.failed);
        apply::reconcile(shard, next, owners).await
    }

    fn record_failures(&mut self, shard: &Shard, failed: &[(TopicPartition, String)]) {
        shard.view.set_missing_logs(failed.iter().map(|(partition, _)| *partition).collect());
        let Some((partition, reason)) = failed.first() else {
            self.last_logged = None;
            return;
        };
        let now = shard.world.now();
        if self.last_logged.is_none_or(|last_logged| now.since(last_logged) > LOG_INTERVAL) {
            self.last_logged = Some(now);
            let count = failed.len();
            tracing::warn!(%partition, count, reason, "failed to create the log of a new replica; retrying");
        }
    }
}
