//! The replicas of a partition that is or was a mirror. `broker/src/mirroring.rs` does the copying.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use inspect::links::Obstacle;
use metadata::config::TopicConfig;
use metadata::links::{Mirror, MirrorEvent, MirrorState, Promotion, SCHEMAS_TOPIC};
use metadata::recovery::epoch_before_recovery;
use protocol::mutation::{self, Bug};
use protocol::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use runtime::sync::{Notify, Semaphore};
use runtime::{Nanos, TaskClass};
use state_machines::mirror::Copier;
use storage::{AppendError, Log, StoreError, TransactionEnd};

use super::{Partition, ProduceError};
use crate::shard::Shard;

const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// Twice the longest interval at which a link copies configs.
const COMPACTION_DELAY_MS: u64 = 60_000;

/// The configs of a read-only mirror arrive later than its records, so applying them at once could
/// delete what the source keeps. Its log start offset follows the source's instead. A link that a
/// quorum recovery has paused may have much older configs.
pub(crate) fn mirror_config(
    mut config: TopicConfig,
    mirror: &Mirror,
    is_paused: bool,
) -> TopicConfig {
    let applies = |key| {
        mirror.is_overridden(key)
            || mirror.has_own_limit() && mutation::on(Bug::MirrorAppliesCopiedLimit)
    };
    config.retention_ms = config.retention_ms.filter(|_| applies("retention.ms"));
    config.retention_bytes = config.retention_bytes.filter(|_| applies("retention.bytes"));
    if !mirror.is_overridden("cleanup.policy") {
        config.compaction_delay_ms = COMPACTION_DELAY_MS;
    }
    if is_paused && !mutation::on(Bug::StandbyCompactsWhilePaused) {
        config.compaction_delay_ms = u64::MAX;
    }
    config
}

/// The offset below which a replica knows its records to be committed. Only those are deleted or
/// compacted, and the high watermark may be older than that after a restart.
pub(crate) fn committed_offset(log: &Log) -> Offset {
    log.high_watermark().max(log.log_start_offset()).max(log.compaction_bounds().superseding)
}

/// What a shard keeps about links, besides its partitions.
pub(crate) struct LinkStates {
    /// Notified when a partition has an event for the controller.
    pub(crate) has_events: Notify,
    /// On shard 0: the result of the last attempt, by link and task.
    pub(crate) obstacles: RefCell<BTreeMap<(String, &'static str), Vec<Obstacle>>>,
    /// On shard 0: until when each link has used up its byte rate.
    pub(crate) throttled_until: RefCell<BTreeMap<String, Nanos>>,
    /// On shard 0: held from reading a link's group offsets to committing them, by link and task.
    pub(crate) group_locks: RefCell<BTreeMap<(String, &'static str), Rc<Semaphore>>>,
    /// The latest successful copies of group offsets, by the name of the link.
    pub(crate) groups_copied: RefCell<BTreeMap<String, GroupsCopied>>,
}

/// The start times of a link's latest successful copies of consumer group offsets and of share
/// group offsets, in Unix milliseconds. A time is 0 until a copy has succeeded on this broker.
#[derive(Clone, Copy, Default)]
pub(crate) struct GroupsCopied {
    pub(crate) offsets_ms: i64,
    pub(crate) share_offsets_ms: i64,
}

impl Default for LinkStates {
    fn default() -> Self {
        Self {
            has_events: Notify::new(),
            obstacles: RefCell::default(),
            throttled_until: RefCell::default(),
            group_locks: RefCell::default(),
            groups_copied: RefCell::default(),
        }
    }
}

/// The leader's state of a read-only mirror.
#[derive(Default)]
pub(crate) struct MirrorLeader {
    pub(crate) link: String,
    /// See [`metadata::links::MirrorPartition::is_draining`].
    pub(crate) is_draining: bool,
    pub(crate) copier: RefCell<Copier>,
    /// The source's leader epoch with which it is being fetched.
    pub(crate) assigned: Cell<Option<i32>>,
    /// Counts the assignments that have ended, so that their responses are ignored.
    pub(crate) generation: Cell<u64>,
    pub(crate) retry_at: Cell<Option<Nanos>>,
    /// Nothing is fetched until the controller has this event.
    pub(crate) event: RefCell<Option<MirrorEvent>>,
    /// Why the last attempt has failed, and how many have failed in a row.
    pub(crate) error: RefCell<Option<(Rc<str>, u32)>>,
    /// Since when the source has not had the partition.
    pub(crate) missing_since: Cell<Option<Nanos>>,
    /// During a promotion, the source's log end offset, which can be above its high watermark.
    pub(crate) source_log_end: Cell<Option<i64>>,
    /// The log's last batch, once it has been appended or read.
    pub(crate) last_batch: Cell<Option<protocol::batch::BatchHeader>>,
    /// The source's log start offset when the first batch was copied, which may begin below it.
    pub(crate) first_start: Cell<i64>,
}

impl Partition {
    pub(crate) fn mirror(&self) -> Option<&Rc<MirrorLeader>> {
        self.mirror.get()
    }

    /// Whether the log is known to be a prefix of the source's.
    pub(crate) fn is_verified_mirror(&self, shard: &Shard) -> bool {
        self.mirror().is_some_and(|it| it.copier.borrow().verified().is_some())
            && shard.view.image().links().partition(self.id).is_some_and(|it| it.stop.is_none())
    }

    /// Whether consumers that arrive from the source may have read records that are yet to be
    /// copied. They must not take that for a truncation. This holds throughout a promotion, because
    /// the source may have grown since its last response.
    pub(crate) fn is_completing_copy(&self, shard: &Shard) -> bool {
        let Some(mirror) = self.mirror() else { return false };
        let is_caught_up = || {
            let end = self.log.log_end_offset().get();
            mirror.copier.borrow().verified().is_some_and(|it| it.end <= end)
        };
        shard.view.image().links().is_promoting(self.id.topic)
            && !(mutation::on(Bug::MirrorSourceEndTrusted) && is_caught_up())
    }

    /// Whether the end offset is withheld until a promotion is complete. Kafka Streams restores its
    /// state up to that offset, and would miss the updates that are copied later. The schema
    /// registry keeps reading.
    pub(crate) fn withholds_end(&self, shard: &Shard) -> bool {
        self.is_completing_copy(shard)
            && self.config().cleanup.compact
            && shard.view.image().topic_id(SCHEMAS_TOPIC) != Some(self.id.topic)
    }

    /// The leader epoch for a consumer that starts at `offset`, or -1. Clients ignore offsets with
    /// a lower epoch, which all batches of a mirror have compared to its own.
    pub(crate) fn epoch_after(&self, offset: i64) -> i32 {
        match self.mirror() {
            Some(_) => self.log.epoch_at(offset - 1).map_or(-1, LeaderEpoch::get),
            None => self.epoch().get(),
        }
    }

    #[cold]
    pub(super) fn reject_write(&self, shard: &Shard, records: &[u8]) -> ProduceError {
        let (now, image) = (shard.world.now(), shard.view.image());
        // The promotion may have begun without this broker having received that.
        let is_uncertain = shard.replication.followers.may_have_stale_metadata(now);
        match image
            .links()
            .mirror(self.id.topic)
            .filter(|it| it.state == MirrorState::Mirroring && !is_uncertain)
        {
            Some(it) => ProduceError::new(
                ErrorCode::PolicyViolation,
                format!(
                    "the topic is a read-only mirror of link '{}' until it is promoted",
                    it.link
                ),
            ),
            None => ProduceError {
                message: Some(
                    "the topic is a mirror, and accepts records when its promotion is complete"
                        .to_owned(),
                ),
                ..self.reject_retriable(now, ErrorCode::NotEnoughReplicas, records)
            },
        }
    }

    /// Whether a read-only mirror appends a marker of this cluster's transaction coordinator.
    /// Usually it must not, because a producer of the source may have the same id. The exceptions
    /// are transactions that wrote here before an adoption, and commits of those that wrote after a
    /// promotion that a quorum recovery has lost.
    pub(super) fn accepts_marker_as_mirror(&self, shard: &Shard, end: &TransactionEnd) -> bool {
        if self.mirror().is_some_and(|it| it.is_draining) {
            return self.log.open_transaction(end.producer).is_some();
        }
        let before = epoch_before_recovery(&shard.view.image(), self.epoch());
        end.committed
            && !mutation::on(Bug::StandbyCommitIgnored)
            && !self.is_verified_mirror(shard)
            && before.is_some_and(|it| self.log.has_transaction_from(end.producer, it))
    }

    /// The offset after the last record that was copied before `promotion`.
    pub(crate) fn copied_end(&self, promotion: &Promotion) -> i64 {
        let before = LeaderEpoch::new(promotion.epoch.get() - 1).unwrap_or_default();
        let end = self.log.epoch_end(before).map_or(self.log.log_end_offset(), |it| it.1);
        // An epoch whose records were deleted seems to end at the log start offset.
        promotion
            .end
            .filter(|_| end <= self.log.log_start_offset())
            .map_or(end.get(), |it| it.min(end.get()))
    }

    /// Makes a new leader read-only, or completes a promotion, as the metadata says.
    pub(super) fn lead_mirror(self: &Rc<Self>, shard: &Rc<Shard>) {
        let image = shard.view.image();
        let Some((mirror, state)) =
            image.links().mirror(self.id.topic).zip(image.links().partition(self.id))
        else {
            return;
        };
        let Some(promotion) = state.promotion.as_ref().filter(|it| it.epoch <= self.epoch()) else {
            let copier = Copier::new(state.progress, self.log.log_end_offset().get()).into();
            self.mirror.get_or_init(|| {
                Rc::new(MirrorLeader {
                    link: mirror.link.clone(),
                    is_draining: state.is_draining,
                    copier,
                    ..Default::default()
                })
            });
            return;
        };
        let end = self.copied_end(promotion);
        let is_complete = mirror.state == MirrorState::Promoted { is_forced: false };
        if !is_complete && !mutation::on(Bug::MirrorSequenceGapRejected) {
            self.log.allow_sequence_gaps_below(Offset::new(end).unwrap_or_default());
        }
        // The previous epoch has made producers wait.
        self.record_rejection(shard.world.now(), ErrorCode::NotEnoughReplicas, None);
        if state.is_draining
            || mutation::on(Bug::MirrorTransactionsKept)
            || self.abort_transactions_below(shard, end).is_ok()
        {
            return;
        }
        let (this, shard) = (Rc::clone(self), Rc::clone(shard));
        shard.world.clone().spawn(TaskClass::Serve, async move {
            while !this.has_resigned() && !shard.is_stopping() && let Err(error) = this.abort_transactions_below(&shard, end) {
                tracing::warn!(partition = %this.id, %error, "failed to abort the transactions of a promoted mirror's source; retrying");
                shard.world.sleep(RETRY_BACKOFF).await;
            }
        });
    }

    /// The epochs stay unchanged, so that the source's producers can continue after a failback.
    fn abort_transactions_below(&self, shard: &Shard, end: i64) -> Result<(), AppendError> {
        if self.log.first_undecided(Offset::MAX).is_none() {
            return Ok(());
        }
        for it in self
            .log
            .producers()
            .into_iter()
            .filter(|it| (0..end).contains(&it.transaction_start_offset))
        {
            let Some(producer) = ProducerId::new(it.id) else { continue };
            let Some(epoch) = ProducerEpoch::new(it.epoch).max(self.log.open_transaction(producer))
            else {
                continue;
            };
            let abort = TransactionEnd {
                producer,
                epoch,
                committed: false,
                coordinator_epoch: it.coordinator_epoch.max(0),
                bumps_epoch: false,
            };
            self.log.end_transaction(&abort, self.marker_context(shard))?;
            tracing::warn!(partition = %self.id, producer = it.id, first_offset = it.transaction_start_offset, "aborted a transaction that was open when its mirror was promoted");
        }
        Ok(())
    }
}

impl Shard {
    /// Returns true if `log` must be truncated or restarted before it is led or replicated. The
    /// replica's role is updated again when that is done. `save` first makes this broker's copy of
    /// the truncation durable, and reports its own failure.
    pub(crate) fn begin_mirror_truncation(
        self: &Rc<Self>,
        log: &Log,
        assignment: &metadata::Partition,
        save: impl AsyncFnOnce(&Rc<Self>) -> bool + 'static,
    ) -> bool {
        let (id, image) = (log.partition(), self.view.image());
        let Some(state) = image.links().partition(id) else { return false };
        let begun = log.leader_epoch().unwrap_or_default();
        let is_ignored = mutation::on(Bug::MirrorTruncationMissed)
            && assignment.leader != Some(self.node.broker_id);
        let due = state
            .truncation
            .filter(|it| begun < it.epoch && it.epoch <= assignment.leader_epoch && !is_ignored);
        let due = due
            .filter(|it| log.log_end_offset() > Offset::ZERO || log.start_epoch(it.epoch).is_err());
        let start = Offset::new(state.start).unwrap_or_default();
        if due.is_none() && log.log_end_offset() >= start {
            return false;
        }
        // After the truncation, a quorum recovery takes this log to be as current as the leader's.
        // A replica that missed the previous epoch must therefore drop its uncommitted records too.
        let is_outdated = assignment.replicas.len() > 1
            && !assignment
                .in_sync
                .iter()
                .chain(&assignment.eligible)
                .any(|it| *it == self.node.broker_id)
            && due.is_some_and(|it| begun.next() < Some(it.epoch));
        let kept = if is_outdated { committed_offset(log) } else { Offset::MAX };
        // A damaged log that cannot be truncated is emptied, but not while it could be elected over
        // another replica. It can no longer be elected once the controller has learned of the
        // damage.
        let own_id = self.node.broker_id;
        let is_electable =
            assignment.in_sync.contains(&own_id) || assignment.eligible.contains(&own_id);
        let may_empty = log.has_lost_data() && (!is_electable || *assignment.in_sync == [own_id]);
        self.tiering.restarting.borrow_mut().insert(id);
        let (shard, log) = (Rc::clone(self), log.clone());
        self.world.spawn(TaskClass::Serve, async move {
            let truncated = async {
                let Some(due) = due else { return log.start_at(start).await };
                // A failure must not keep a full disk from being emptied.
                save(&shard).await;
                let end = due.end.and_then(Offset::new).map(|it| it.min(kept));
                let end = end.filter(|_| begun >= due.previous);
                let end = end.filter(|it| *it >= log.log_start_offset() && log.can_truncate_committed(*it));
                tracing::warn!(partition = %id, end = %log.log_end_offset(), to = end.map(Offset::get), "discarding records of a mirror to copy them again");
                match end {
                    Some(end) => match log.truncate(end).await {
                        Err(StoreError::Io(_)) if may_empty => log.start_at(start).await?,
                        truncated => truncated?,
                    },
                    None => log.start_at(start).await?,
                }
                log.start_epoch(due.epoch).map(drop)
            };
            if let Err(error) = truncated.await {
                tracing::error!(partition = %id, %error, "failed to truncate a mirror; retrying");
                shard.world.sleep(RETRY_BACKOFF).await;
            }
            shard.tiering.restarting.borrow_mut().remove(&id);
            if !shard.is_stopping() {
                shard.update_replica_roles(std::iter::once(id));
            }
        });
        true
    }
}
