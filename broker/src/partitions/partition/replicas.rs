//! Leader-side state of a partition with several replicas: the high watermark, its waiters, and the
//! followers' replication connections.
//!
//! A partition with one replica has none of this state: its high watermark is its log's durable
//! offset.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::time::Duration;

use metadata::image::{Image, Partition as PartitionMetadata};
use metadata::record::BrokerState;
use protocol::mutation::{self, Bug};
use protocol::native::replica::ReplicaFetchEntry;
use protocol::{BrokerId, ErrorCode, Offset, formats};
use runtime::Nanos;
use runtime::sync::Notify;
use storage::{CompactionBounds, LogObserver};

use super::Partition;
use crate::partitions::commit_point::CommitPoint;
use crate::partitions::replicate::compaction::FollowerCompaction;
use crate::partitions::replicate::feed::{CONFIRMS_LEADER_FOR, Feed};
use crate::partitions::replicate::leader::{CommittedIsr, IsrRequest, Leader, PeerIdentity};
use crate::partitions::replicate::log_bounds::{FollowerPosition, LogMatch};
use crate::shard::Shard;
use crate::shard::latency::Commit;
use crate::shard::latency::trace::LastFollower;
use crate::shard::metrics::Count;

/// How often [`Partition::was_leader_at`] looks for a heartbeat response.
const CONFIRMATION_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The maximum interval at which a waiting DeleteRecords request checks the followers.
const TRIM_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The minimum time that a follower must delay the removal of tombstones before that is logged.
const REMOVAL_WAIT_MIN: Duration = Duration::from_secs(60);

pub(super) struct ReplicationState {
    leader: RefCell<Leader>,
    compaction: RefCell<FollowerCompaction>,
    /// What each follower last reported: its durable log start offset and its log end offset.
    extents: RefCell<BTreeMap<BrokerId, Range<Offset>>>,
    /// A copy of the leader state machine's high watermark, for cheap reads.
    high_watermark: Cell<i64>,
    /// Notified when the high watermark advances or this broker stops leading.
    changed: Notify,
    /// The follower connections that replicate this partition.
    feeds: RefCell<Vec<Weak<Feed>>>,
    /// The position of the partition's latest entry in the flight recorder's ring of commits.
    last_commit: Cell<u64>,
}

/// Receives the log's notifications. Holds weak references, because the partition owns the log.
struct Watcher(Weak<Partition>, Weak<Shard>);

impl LogObserver for Watcher {
    fn appended(&self) {
        if let Some(partition) = self.0.upgrade() {
            partition.each_feed(|feed| feed.notify_records(partition.id));
        }
    }

    fn became_durable(&self) {
        if let Some(partition) = self.0.upgrade() {
            partition.advance();
        }
    }

    fn compacted(&self) {
        if let Some((partition, shard)) = self.0.upgrade().zip(self.1.upgrade()) {
            shard.replication.isr_manager.schedule_check(partition.id);
        }
    }
}

impl Partition {
    /// Applies the replica assignment and ISR that the controller decided for this leader epoch.
    pub(crate) fn update_assignment(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        assignment: &PartitionMetadata,
    ) {
        match (self.traffic.isr_size.replace(assignment.in_sync.len()), assignment.in_sync.len()) {
            (0, _) => shard.metrics.add(Count::Leaderships, 1),
            (before, now) if now < before => shard.metrics.add(Count::IsrShrinks, 1),
            (before, now) if now > before => shard.metrics.add(Count::IsrExpansions, 1),
            _ => {}
        }
        if assignment.replicas.len() <= 1 && self.replicas.get().is_none() {
            return self.log.set_unreplicated();
        }
        let agreed = CommittedIsr {
            replicas: assignment.replicas.to_vec(),
            in_sync: assignment.in_sync.to_vec(),
            eligible: assignment.eligible.to_vec(),
            partition_epoch: assignment.partition_epoch,
            in_sync_min: assignment.in_sync_min(self.config().min_insync_replicas),
        };
        if self.replicas.get().is_none() {
            // A new leader starts from the high watermark that it received as a follower. If this
            // was the only replica, it is the only ISR member and advances below.
            let known = self.log.high_watermark();
            let identity = (shard.node.broker_id, self.epoch());
            let now = shard.world.now();
            // Producers that arrived before this broker became leader were rejected.
            self.rejections.record(now, ErrorCode::NotLeaderOrFollower, None);
            let leader = Leader::new(now, identity, agreed.clone(), &self.log, known);
            self.log.update_high_watermark(known);
            let replicas = ReplicationState {
                high_watermark: Cell::new(leader.high_watermark().get()),
                leader: RefCell::new(leader),
                compaction: RefCell::default(),
                extents: RefCell::default(),
                changed: Notify::new(),
                feeds: RefCell::default(),
                last_commit: Cell::new(u64::MAX),
            };
            // Cannot fail: the cell is set only here.
            drop(self.replicas.set(replicas));
            self.log
                .set_observer(Some(Rc::new(Watcher(Rc::downgrade(self), Rc::downgrade(shard)))));
        }
        let (before, slowest) = (self.high_watermark(), self.slowest_follower());
        if let Some(replicas) = self.replicas.get() {
            replicas.leader.borrow_mut().update_isr(agreed);
        }
        self.advance();
        if let Some(broker) = slowest {
            // If the high watermark has advanced, this follower has left the ISR.
            self.record_commit(shard, before, shard.world.now(), LastFollower { broker, delay: 0 });
        }
    }

    /// The in-sync follower that has confirmed the least.
    pub(crate) fn slowest_follower(&self) -> Option<BrokerId> {
        self.replicas.get()?.leader.borrow().slowest_follower()
    }

    /// Reports to the flight recorder that the high watermark has waited for `follower`, if it has
    /// just advanced beyond `from`.
    pub(crate) fn record_commit(
        &self,
        shard: &Shard,
        from: i64,
        at: Nanos,
        follower: LastFollower,
    ) {
        let Some(replicas) = self.replicas.get() else { return };
        let (to, previous) = (replicas.high_watermark.get(), replicas.last_commit.get());
        if to > from && shard.latency.is_enabled() {
            let commit = Commit { from, to, at, follower, previous };
            replicas.last_commit.set(shard.latency.commits.borrow_mut().push(commit));
        }
    }

    /// The recorded advance with which the high watermark reached `offset`. `None` if the leader's
    /// own write was the last, or if the entry has been overwritten.
    pub(crate) fn find_commit(&self, shard: &Shard, offset: i64) -> Option<Commit> {
        let commits = shard.latency.commits.borrow();
        let mut commit = commits.get(self.replicas.get()?.last_commit.get())?;
        while commit.from >= offset {
            commit = commits.get(commit.previous)?;
        }
        (commit.to >= offset).then_some(*commit)
    }

    /// Advances the high watermark as far as the in-sync replicas allow.
    fn advance(&self) {
        let Some(replicas) = self.replicas.get() else { return };
        let durable = CommitPoint::offset(&self.log);
        let mut leader = replicas.leader.borrow_mut();
        if self.resigned.get() || !leader.advance(durable) {
            return;
        }
        let committed = leader.high_watermark();
        drop(leader);
        debug_assert!(
            committed.get() > replicas.high_watermark.get(),
            "the high watermark only increases"
        );
        debug_assert!(
            committed <= self.log.log_end_offset(),
            "the high watermark is beyond the log end offset"
        );
        replicas.high_watermark.set(committed.get());
        self.log.update_high_watermark(committed);
        replicas.changed.notify_all();
        self.each_feed(|feed| feed.notify_offsets(self.id));
    }

    fn each_feed(&self, notify: impl Fn(&Rc<Feed>)) {
        let Some(replicas) = self.replicas.get() else { return };
        replicas.feeds.borrow_mut().retain(|feed| {
            let feed = feed.upgrade();
            feed.iter().for_each(&notify);
            feed.is_some()
        });
    }

    /// Notifies the followers that the log start offset has advanced.
    pub(crate) fn was_trimmed(&self) {
        self.each_feed(|feed| feed.notify_offsets(self.id));
    }

    /// Records a follower's reported position and subscribes `feed` to this partition's changes.
    ///
    /// # Errors
    /// Returns the error code for the follower if it cannot replicate from this broker now.
    pub(crate) fn on_follower_fetch(
        &self,
        now: Nanos,
        peer: PeerIdentity,
        position: &FollowerPosition,
        feed: &Rc<Feed>,
    ) -> Result<LogMatch, ErrorCode> {
        let replicas = self.replicas.get().filter(|_| !self.resigned.get());
        let Some(replicas) = replicas else { return Err(ErrorCode::NotLeaderOrFollower) };
        let status =
            replicas.leader.borrow_mut().on_follower_fetch(now, peer, position, &self.log)?;
        let mut feeds = replicas.feeds.borrow_mut();
        if !feeds.iter().any(|known| std::ptr::eq(known.as_ptr(), Rc::as_ptr(feed))) {
            feeds.push(Rc::downgrade(feed));
        }
        drop(feeds);
        self.advance();
        Ok(status)
    }

    /// Records how far a follower has trimmed, copied and compacted its log.
    pub(crate) fn on_follower_report(&self, follower: BrokerId, entry: &ReplicaFetchEntry) {
        let Some(replicas) = self.replicas.get() else { return };
        replicas.compaction.borrow_mut().on_report(follower, entry.cleaned);
        let before = replicas.extents.borrow_mut().insert(follower, entry.log_start..entry.end);
        if before.is_none_or(|it| it.start < entry.log_start) {
            replicas.changed.notify_all();
        }
        if entry.end < self.log.compaction_bounds().removal {
            self.log.set_being_copied(true);
        }
    }

    /// Whether a follower has durably removed the records below `start`. Older releases do not
    /// report that, so it is assumed until the format level excludes them.
    fn has_trimmed(&self, image: &Image, follower: BrokerId, start: Offset) -> bool {
        let extent = self.replicas.get().and_then(|it| it.extents.borrow().get(&follower).cloned());
        extent.map_or(Offset::ZERO, |it| it.start) >= start
            || image.formats() < formats::REPLICATED_LOG_START
    }

    /// Waits until no replica that can be elected has records below `start` (KIP-107).
    ///
    /// # Errors
    /// Fails if this broker stops leading, or with `RequestTimedOut` at `deadline`.
    pub(crate) async fn until_trimmed(
        &self,
        shard: &Shard,
        start: Offset,
        deadline: Nanos,
    ) -> Result<(), ErrorCode> {
        let Some(replicas) = self.replicas.get() else { return Ok(()) };
        loop {
            let (changed, image) = (replicas.changed.notified(), shard.view.image());
            if !self.serves_clients() {
                return Err(ErrorCode::NotLeaderOrFollower);
            }
            if replicas.leader.borrow().successors().all(|it| self.has_trimmed(&image, it, start)) {
                return Ok(());
            }
            if shard.world.now() >= deadline {
                return Err(ErrorCode::RequestTimedOut);
            }
            // The timeout is needed because `changed` is not notified when the ISR shrinks.
            let _in_time = shard.world.timeout(TRIM_CHECK_INTERVAL, changed).await;
        }
    }

    /// Allows the removal of tombstones and transaction markers as far as all replicas are
    /// compacted, except those whose broker has been fenced for longer than `delete.retention.ms`.
    pub(crate) fn advance_removal_offset(&self, shard: &Shard) {
        let (bounds, cleaned) = (self.log.compaction_bounds(), self.log.cleaned_offset());
        let replicas = self.replicas.get().filter(|_| !self.resigned.get());
        let Some(replicas) = replicas else { return };
        if bounds.removal > Offset::ZERO {
            let (leader, extents) = (replicas.leader.borrow(), replicas.extents.borrow());
            let mut known = leader.committed_isr().replicas.iter().filter_map(|it| extents.get(it));
            self.log.set_being_copied(known.any(|it| it.end < bounds.removal));
        }
        if cleaned <= bounds.removal {
            return;
        }
        let Some(settings) = self.log.config().compaction else { return };
        let offline_max = Duration::from_millis(settings.delete_retention_ms.max(0).unsigned_abs());
        let (image, leader) = (shard.view.image(), replicas.leader.borrow());
        let (now, outages) = (shard.world.now(), shard.replication.isr_manager.outages.borrow());
        let is_awaited = |id: &BrokerId| match image.broker(*id).map(|it| it.state) {
            Some(BrokerState::Fenced) => !outages.exceeds(now, *id, offline_max),
            state => state.is_some() && *id != shard.node.broker_id,
        };
        let others = leader.committed_isr().replicas.iter().copied().filter(is_awaited);
        let mut compaction = replicas.compaction.borrow_mut();
        let slowest = compaction.slowest(others);
        let removal = slowest.map_or(cleaned, |(offset, _)| offset.min(cleaned));
        if let Some((offset, follower)) = slowest.filter(|_| removal <= bounds.removal)
            && compaction.on_waiting(now, bounds.removal, offline_max.max(REMOVAL_WAIT_MIN))
        {
            shard.metrics.add(Count::RemovalWaits, 1);
            let topic = image.topic(self.id.topic).map(|it| &*it.name);
            tracing::info!(topic, partition = %self.id.index, %follower, %offset, %cleaned, "tombstones stay beyond delete.retention.ms, because a follower has not compacted as far as the leader");
        }
        // A failure means that the store is fenced or the log is deleted, and has been logged.
        if removal > bounds.removal
            && self.log.set_compaction_bounds(CompactionBounds { removal, ..bounds }).is_ok()
        {
            // A follower that was left behind will start again, so its copy is not in progress.
            replicas.extents.borrow_mut().retain(|id, it| it.end >= removal || is_awaited(id));
            self.each_feed(|feed| feed.notify_offsets(self.id));
        }
    }

    /// Returns the ISR change to request from the controller, if one is needed. `timeout` is the
    /// maximum time that a follower may lag.
    pub(crate) fn next_isr_request(&self, shard: &Shard, timeout: Duration) -> Option<IsrRequest> {
        let replicas = self.replicas.get().filter(|_| !self.resigned.get())?;
        let (now, image) = (shard.world.now(), shard.view.image());
        let is_connected = |peer: &PeerIdentity| {
            let feeds = replicas.feeds.borrow();
            feeds.iter().filter_map(Weak::upgrade).any(|feed| feed.is_connected_to(peer, now))
                || mutation::on(Bug::SilentFollowerJoinsIsr)
        };
        // A replica joins the ISR only with the leader's log start offset, or its election would
        // bring back deleted records.
        let is_trimmed = |peer: &PeerIdentity| {
            let is_trimmed = self.has_trimmed(&image, peer.broker, self.log.log_start_offset());
            if !is_trimmed {
                // Retention moves the log start offset without notifying the followers.
                self.was_trimmed();
            }
            is_trimmed
        };
        let is_eligible = |peer: &PeerIdentity| {
            image.broker(peer.broker).is_some_and(|known| {
                known.epoch == peer.broker_epoch && known.state == BrokerState::Serving
            }) && image.replica_disk_state(peer.broker, self.id).is_writable()
                && is_connected(peer)
                && is_trimmed(peer)
        };
        replicas.leader.borrow_mut().next_isr_request(
            now,
            self.log.log_end_offset(),
            timeout,
            is_eligible,
        )
    }

    /// Returns true if the outcome of `request` is still unknown.
    pub(crate) fn is_pending(&self, request: &IsrRequest) -> bool {
        self.replicas.get().is_some_and(|replicas| replicas.leader.borrow().is_pending(request))
    }

    /// Handles the controller's rejection of `request`.
    pub(crate) fn on_isr_request_rejected(
        &self,
        now: Nanos,
        request: &IsrRequest,
        code: ErrorCode,
    ) {
        if self.is_pending(request)
            && let Some(replicas) = self.replicas.get()
        {
            replicas.leader.borrow_mut().on_isr_request_rejected(now, code);
            self.advance();
        }
    }

    /// Returns true if the ISR is large enough for records to be committed.
    pub(crate) fn has_min_isr(&self) -> bool {
        self.replicas.get().is_none_or(|replicas| replicas.leader.borrow().has_min_isr())
    }

    /// Returns true if the high watermark is at least as high as any that a previous leader exposed
    /// (KIP-207).
    pub(crate) fn is_current(&self) -> bool {
        self.replicas.get().is_none_or(|replicas| replicas.leader.borrow().is_current())
    }

    /// The log end offset when this broker became the leader; `None` without followers.
    pub(crate) fn epoch_start(&self) -> Option<Offset> {
        self.replicas.get().map(|replicas| replicas.leader.borrow().epoch_start())
    }

    /// Whether every replica that a clean election can choose has a prefix of this log.
    pub(crate) fn do_successors_match(&self) -> bool {
        self.replicas.get().is_none_or(|replicas| replicas.leader.borrow().do_successors_match())
    }

    /// The high watermark. Every in-sync replica has the records below it on disk, and consumers
    /// read only those.
    pub(crate) fn high_watermark(&self) -> i64 {
        match self.replicas.get() {
            None => CommitPoint::offset(&self.log).get(),
            Some(replicas) => replicas.high_watermark.get(),
        }
    }

    /// Waits until [`Self::is_current`] is true or this broker stops leading. Isolation does not
    /// end the wait: the broker may still be the leader afterwards, and the caller must not treat a
    /// partial log as complete.
    pub(crate) async fn until_current(&self) {
        let Some(replicas) = self.replicas.get() else { return };
        loop {
            let changed = replicas.changed.notified();
            if self.resigned.get() || self.is_current() {
                return;
            }
            changed.await;
        }
    }

    /// Returns true if the partition has followers.
    pub(crate) fn is_replicated(&self) -> bool {
        self.replicas.get().is_some()
    }

    /// Waits until the high watermark passes `offset` or this broker stops leading.
    pub(crate) async fn on_high_watermark(&self, offset: i64) {
        let Some(replicas) = self.replicas.get() else {
            // The log of a deleted topic outlives its partition while the topic can be restored.
            let resigning = self.resigning.notified();
            if !self.resigned.get() {
                let durable = self.log.on_durable(Offset::new(offset).unwrap_or(Offset::ZERO));
                let advanced = async {
                    durable.await;
                    // After a disk failure, that wait ends at once, and callers would loop.
                    if self.high_watermark() <= offset {
                        std::future::pending::<()>().await;
                    }
                };
                futures_lite::future::or(advanced, resigning).await;
            }
            return;
        };
        loop {
            let changed = replicas.changed.notified();
            if !self.serves_clients() || replicas.high_watermark.get() > offset {
                return;
            }
            changed.await;
        }
    }

    /// Gives up leadership and wakes all waiters.
    pub(crate) fn resign(&self) {
        self.resigned.set(true);
        self.resigning.notify_all();
        self.log.notify_watchers();
        if let Some(replicas) = self.replicas.get() {
            self.log.set_observer(None);
            self.log.set_being_copied(false);
            replicas.changed.notify_all();
            self.each_feed(|feed| feed.notify_records(self.id));
        }
    }

    /// Sets whether this broker is isolated from the cluster. If the controller can elect another
    /// replica, an isolated leader may have been replaced, so waiters are woken and their clients
    /// redirected.
    pub(crate) fn set_isolated(&self, shard: &Shard, is_isolated: bool) {
        let Some(replicas) = self.replicas.get() else { return };
        self.is_isolated.set(is_isolated && self.has_successor(shard));
        replicas.changed.notify_all();
        self.log.notify_watchers();
    }

    /// Whether the controller can elect another replica. The metadata covers unclean elections, but
    /// lacks a pending ISR expansion, which can complete a reassignment and elect the new member.
    fn has_successor(&self, shard: &Shard) -> bool {
        let image = shard.view.image();
        let assigned =
            image.topic(self.id.topic).zip(image.partition(self.id.topic, self.id.index));
        assigned.is_some_and(|(topic, it)| shard.has_successor(topic, it))
            || self
                .replicas
                .get()
                .is_some_and(|it| it.leader.borrow().successors().next().is_some())
                && !mutation::on(Bug::PendingSuccessorIgnored)
    }

    /// Like [`Self::is_leadership_uncertain`], but also true if a replica outside the ISR may have
    /// been elected. Only the controller can rule that out, so use this only to withhold responses
    /// that make a consumer reset its position.
    #[cold]
    pub(crate) fn may_have_been_replaced(&self, shard: &Shard) -> bool {
        self.is_leadership_uncertain(shard)
            || shard.replication.followers.may_have_stale_metadata(shard.world.now())
                && self.has_successor(shard)
    }

    /// Whether this broker still led the partition at `time`, as a later heartbeat shows. A
    /// reassignment can replace a leader that notices nothing until it receives the metadata.
    /// Usually waits for the next heartbeat, and at most until the metadata counts as stale.
    #[cold]
    pub(crate) async fn was_leader_at(&self, shard: &Shard, time: Nanos) -> bool {
        while self.serves_clients() && !self.may_have_been_replaced(shard) && !shard.is_stopping() {
            if shard.replication.followers.is_metadata_confirmed_since(time)
                || !self.has_successor(shard)
            {
                return true;
            }
            shard.world.sleep(CONFIRMATION_POLL_INTERVAL).await;
        }
        false
    }

    /// Whether a fetch from every replica that can be elected arrived after `time`. Unlike
    /// [`Self::was_leader_at`], this needs no controller, but cannot rule out an unclean election.
    #[cold]
    pub(super) async fn did_successors_follow_at(&self, shard: &Shard, time: Nanos) -> bool {
        let topic = shard.view.image().topic(self.id.topic).cloned();
        if topic.is_none_or(|it| shard.allows_unclean_election(&it)) {
            return false;
        }
        shard.world.sleep_until(time + CONFIRMS_LEADER_FOR).await;
        self.serves_clients() && self.do_successors_confirm(shard.world.now())
    }

    /// Whether every replica that a clean election can choose has just fetched this partition.
    fn do_successors_confirm(&self, now: Nanos) -> bool {
        self.replicas.get().is_none_or(|replicas| {
            let feeds = replicas.feeds.borrow();
            replicas.leader.borrow().successors().all(|broker| {
                let mut feeds = feeds.iter().filter_map(Weak::upgrade);
                feeds.any(|it| it.confirms_leader(broker, self.id, now))
            })
        })
    }

    /// Returns true if other replicas must acknowledge commits and could take over as leader.
    pub(crate) fn has_other_in_sync_replicas(&self) -> bool {
        self.replicas.get().is_some_and(|it| it.leader.borrow().has_other_in_sync_replicas())
    }

    /// Returns true if another broker may have become leader without this broker having received
    /// the change. Without a controller, only the possible successors can rule that out.
    pub(crate) fn is_leadership_uncertain(&self, shard: &Shard) -> bool {
        let Some(replicas) = self.replicas.get() else { return false };
        let (now, followers) = (shard.world.now(), &shard.replication.followers);
        self.is_isolated.get()
            || followers.is_lease_expired(now)
                && replicas.leader.borrow().successors().next().is_some()
            || followers.may_have_stale_metadata(now) && !self.do_successors_confirm(now)
    }

    /// Returns true if this broker leads the partition and is not isolated.
    pub(crate) fn serves_clients(&self) -> bool {
        !self.resigned.get() && !self.is_isolated.get()
    }

    /// Whether [`Self::resign`] was called.
    pub(crate) fn has_resigned(&self) -> bool {
        self.resigned.get()
    }
}
