//! The leader's state machine: tracks follower progress, the high watermark and the ISR.
//!
//! The controller holds the *committed* ISR. While an ISR change is in flight, the leader cannot
//! determine whether the old or the new ISR is in effect, so a record is committed only when the
//! members of both have it: the *maximal* ISR.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::mutation::{self, Bug};
use protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset};
use runtime::Nanos;

use super::log_bounds::{FollowerPosition, LogBounds, LogMatch};
pub(crate) use super::progress::PeerIdentity;
use super::progress::Progress;

/// Backoff after the controller rejects an ISR change.
const REJECTION_BACKOFF: Duration = Duration::from_millis(500);

/// Maximum time that producers wait for a follower that sends no fetches. Only the network path
/// between that follower and this leader may be broken, which the controller cannot detect.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(3);
/// Replaces [`SILENCE_MAX`] if all in-sync followers are silent. The leader may then be
/// unreachable, and the followers need about 4 s to have it replaced, for which they must still be
/// in the ISR.
const ALL_SILENT_MAX: Duration = Duration::from_secs(7);

/// A partition's replicas and ISR as committed by the controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CommittedIsr {
    pub(crate) replicas: Vec<BrokerId>,
    pub(crate) in_sync: Vec<BrokerId>,
    /// The eligible leader replicas (KIP-966).
    pub(crate) eligible: Vec<BrokerId>,
    /// Incremented on every change.
    pub(crate) partition_epoch: i32,
    /// The minimum ISR size for committing records.
    pub(crate) in_sync_min: usize,
}

impl CommittedIsr {
    /// Whether `members` is a valid ISR for these replicas while `leader` leads.
    fn allows(&self, members: &[BrokerId], leader: BrokerId) -> bool {
        members.contains(&leader) && members.iter().all(|member| self.replicas.contains(member))
    }
}

/// An ISR change that a leader requests from the controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IsrRequest {
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) partition_epoch: i32,
    /// The proposed members with their broker epochs; -1 skips the epoch check.
    pub(crate) in_sync: Vec<(BrokerId, i64)>,
}

/// The leader of a partition in one leader epoch.
#[derive(Debug)]
pub(crate) struct Leader {
    own_id: BrokerId,
    epoch: LeaderEpoch,
    /// The log end offset when the epoch started.
    epoch_start: Offset,
    since: Nanos,
    committed_isr: CommittedIsr,
    /// The proposed ISR, until the outcome of the request is known.
    pending_isr: Option<Vec<BrokerId>>,
    backoff_until: Nanos,
    high_watermark: Offset,
    followers: BTreeMap<BrokerId, Progress>,
}

impl Leader {
    /// Starts leading in `epoch`, with the current `log` and its last known high watermark.
    pub(crate) fn new(
        now: Nanos,
        (own_id, epoch): (BrokerId, LeaderEpoch),
        committed_isr: CommittedIsr,
        log: &impl LogBounds,
        high_watermark: Offset,
    ) -> Self {
        debug_assert!(
            committed_isr.allows(&committed_isr.in_sync, own_id),
            "the ISR must contain the leader and only replicas: {committed_isr:?}"
        );
        Self {
            own_id,
            epoch,
            epoch_start: log.end(),
            since: now,
            committed_isr,
            pending_isr: None,
            backoff_until: Nanos::ZERO,
            high_watermark: high_watermark.min(log.end()),
            followers: BTreeMap::new(),
        }
    }

    /// The leader epoch.
    #[cfg(test)]
    pub(crate) fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The high watermark; every record below it is committed.
    pub(crate) fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// The log end offset when this broker became the leader.
    pub(crate) fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    /// Returns true if the high watermark is at least as high as any that a previous leader
    /// exposed. Until then, clients must not be given the latest offset (KIP-207).
    pub(crate) fn is_current(&self) -> bool {
        self.high_watermark >= self.epoch_start
    }

    /// Returns true if the ISR is large enough for records to be committed.
    pub(crate) fn has_min_isr(&self) -> bool {
        self.committed_isr.in_sync.len() >= self.committed_isr.in_sync_min
    }

    /// Returns true if committing requires another broker's acknowledgement.
    pub(crate) fn has_other_in_sync_replicas(&self) -> bool {
        self.committed_isr.in_sync.len() > 1
    }

    /// The other replicas that a clean election can make the leader (KIP-966). Some appear twice.
    pub(crate) fn successors(&self) -> impl Iterator<Item = BrokerId> {
        let electable = self.maximal_isr().chain(self.committed_isr.eligible.iter().copied());
        electable.filter(|it| *it != self.own_id)
    }

    /// Whether each of the [`Self::successors`] is known to have a prefix of this log.
    pub(crate) fn do_successors_match(&self) -> bool {
        self.successors().all(|it| self.followers.get(&it).is_some_and(|it| it.durable.is_some()))
    }

    /// The in-sync follower with the lowest durable offset.
    pub(crate) fn slowest_follower(&self) -> Option<BrokerId> {
        let others = self.committed_isr.in_sync.iter().filter(|member| **member != self.own_id);
        others.min_by_key(|member| self.followers.get(member).and_then(|it| it.durable)).copied()
    }

    /// The members of the committed ISR and of a proposed one. Some appear twice.
    pub(crate) fn maximal_isr(&self) -> impl Iterator<Item = BrokerId> {
        self.committed_isr.in_sync.iter().chain(self.pending_isr.iter().flatten()).copied()
    }

    /// The ISR as committed by the controller.
    pub(crate) fn committed_isr(&self) -> &CommittedIsr {
        &self.committed_isr
    }

    /// Applies the controller's partition state for this leader epoch, unless a newer partition
    /// epoch has already been applied.
    pub(crate) fn update_isr(&mut self, committed_isr: CommittedIsr) {
        if committed_isr.partition_epoch > self.committed_isr.partition_epoch {
            // A pending request for an older partition epoch either caused this change or can no
            // longer succeed.
            self.pending_isr = None;
        }
        if committed_isr.partition_epoch >= self.committed_isr.partition_epoch {
            debug_assert!(
                committed_isr.allows(&committed_isr.in_sync, self.own_id),
                "the ISR must contain the leader and only replicas: {committed_isr:?}"
            );
            self.followers.retain(|broker, _| committed_isr.replicas.contains(broker));
            self.committed_isr = committed_isr;
        }
    }

    /// Records a follower's position. Its durable offset is used only if its log matches the
    /// leader's.
    ///
    /// # Errors
    /// Fails if the leader epoch differs, the sender is not a replica, or a newer message from the
    /// same broker has already arrived.
    pub(crate) fn on_follower_fetch(
        &mut self,
        now: Nanos,
        peer: PeerIdentity,
        position: &FollowerPosition,
        log: &impl LogBounds,
    ) -> Result<LogMatch, ErrorCode> {
        if position.leader_epoch < self.epoch && !mutation::on(Bug::LeaderEpochNotChecked) {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if position.leader_epoch > self.epoch && !mutation::on(Bug::LeaderEpochNotChecked) {
            return Err(ErrorCode::UnknownLeaderEpoch);
        }
        if peer.broker == self.own_id || !self.committed_isr.replicas.contains(&peer.broker) {
            return Err(ErrorCode::ReplicaNotAvailable);
        }
        let since = self.since;
        let known = self.followers.entry(peer.broker);
        let progress = known.or_insert_with(|| Progress::new(peer, since));
        debug_assert!(
            self.high_watermark <= log.end(),
            "the high watermark is beyond the log end offset"
        );
        if peer.is_before(&progress.peer) {
            return Err(ErrorCode::StaleBrokerEpoch);
        }
        if peer.broker_epoch > progress.peer.broker_epoch {
            // The follower has restarted, so the previous process's progress no longer applies.
            progress.durable = None;
        }
        progress.peer = peer;
        progress.last_fetch = now;
        // Only committed records are deleted, and a replica that can be elected has all of those.
        let CommittedIsr { in_sync, eligible, .. } = &self.committed_isr;
        let mut electable = in_sync.iter().chain(eligible).chain(self.pending_isr.iter().flatten());
        let is_trusted = progress.durable.is_some() || electable.any(|it| *it == peer.broker);
        let can_continue =
            is_trusted || position.is_comparable(log) || mutation::on(Bug::TrimmedEpochsTrusted);
        let mut log_match =
            if can_continue { LogMatch::of(position, log) } else { LogMatch::OutOfRange };
        if log_match == LogMatch::Matches
            && !is_trusted
            && let Some((epoch, end)) = position.last_epoch.zip(position.uncommitted_from)
            && !mutation::on(Bug::MirrorUncommittedKept)
        {
            log_match = LogMatch::Diverges { epoch, end };
        }
        if log_match == LogMatch::Matches {
            progress.reached(now, position.durable.min(position.end), log.end());
        } else {
            progress.durable = None;
        }
        Ok(log_match)
    }

    /// Advances the high watermark to the lowest durable offset in the maximal ISR. `durable` is
    /// the leader's own durable offset. Returns true if it advanced.
    pub(crate) fn advance(&mut self, durable: Offset) -> bool {
        if !self.has_min_isr() {
            return false;
        }
        let pending_isr =
            self.pending_isr.iter().flatten().filter(|_| !mutation::on(Bug::PendingIsrIgnored));
        let others = self
            .committed_isr
            .in_sync
            .iter()
            .chain(pending_isr)
            .filter(|member| **member != self.own_id);
        let mut lowest = durable;
        for member in others {
            let has = self.followers.get(member).and_then(|progress| progress.durable);
            let Some(has) = has else { return false };
            lowest = lowest.min(has);
        }
        let advanced = lowest > self.high_watermark;
        self.high_watermark = self.high_watermark.max(lowest);
        advanced
    }

    /// Returns the ISR change to request, if one is needed.
    ///
    /// Removes followers that have lagged for longer than `lag_max`, and those silent for longer
    /// than [`SILENCE_MAX`] if enough members remain. Adds replicas that have reached both the high
    /// watermark and the start of this epoch, would not be removed again at once, and are eligible;
    /// an ineligible replica would get the whole request rejected.
    ///
    /// Only one request is in flight at a time. The caller must resend it until the outcome is
    /// known, and report that with [`Self::update_isr`] or [`Self::on_isr_request_rejected`].
    pub(crate) fn next_isr_request(
        &mut self,
        now: Nanos,
        end: Offset,
        lag_max: Duration,
        is_eligible: impl Fn(&PeerIdentity) -> bool,
    ) -> Option<IsrRequest> {
        if self.pending_isr.is_some() || now < self.backoff_until {
            return None;
        }
        let (own_id, since) = (self.own_id, self.since);
        let followers = &mut self.followers;
        let stays = |member: &BrokerId| {
            *member == own_id
                || match followers.get_mut(member) {
                    Some(progress) => !progress.lags(now, end, lag_max),
                    None => now.since(since) <= lag_max,
                }
        };
        let mut members: Vec<BrokerId> =
            self.committed_isr.in_sync.iter().copied().filter(stays).collect();
        let mut responsive_within = |limit: Duration| -> Vec<BrokerId> {
            let is_responsive = |member: &BrokerId| {
                *member == own_id
                    || match followers.get_mut(member) {
                        Some(progress) => !progress.is_silent(now, end, limit),
                        None => now.since(since) <= limit,
                    }
            };
            members.iter().copied().filter(is_responsive).collect()
        };
        let mut responsive = responsive_within(SILENCE_MAX);
        if responsive == [own_id] {
            responsive = responsive_within(ALL_SILENT_MAX);
        }
        if responsive.len() >= self.committed_isr.in_sync_min {
            members = responsive;
        }
        let floor = self.high_watermark.max(self.epoch_start);
        let joins = |replica: &&BrokerId| {
            let is_outside = !self.committed_isr.in_sync.contains(replica);
            let Some(progress) = followers.get_mut(replica).filter(|_| is_outside) else {
                return false;
            };
            // The high watermark is fixed while the ISR is too small, so a follower that was
            // just removed has reached it too.
            // It must also have caught up recently: its reports can arrive while it receives
            // nothing.
            let would_stay = !progress.lags(now, end, lag_max.min(SILENCE_MAX))
                || mutation::on(Bug::SilentFollowerJoinsIsr);
            would_stay
                && progress.durable.is_some_and(|durable| durable >= floor)
                && is_eligible(&progress.peer)
        };
        members.extend(self.committed_isr.replicas.iter().filter(joins));
        debug_assert!(
            self.committed_isr.allows(&members, own_id),
            "a proposed ISR must contain the leader and only replicas: {members:?}"
        );
        if members == self.committed_isr.in_sync {
            return None;
        }
        let epoch_of = |member: &BrokerId| {
            self.followers.get(member).map_or(-1, |progress| progress.peer.broker_epoch)
        };
        let in_sync = members.iter().map(|member| (*member, epoch_of(member))).collect();
        self.pending_isr = Some(members);
        let partition_epoch = self.committed_isr.partition_epoch;
        Some(IsrRequest { leader_epoch: self.epoch, partition_epoch, in_sync })
    }

    /// Returns true if the outcome of `request` is still unknown.
    pub(crate) fn is_pending(&self, request: &IsrRequest) -> bool {
        self.pending_isr.is_some()
            && (request.leader_epoch, request.partition_epoch)
                == (self.epoch, self.committed_isr.partition_epoch)
    }

    /// Handles the controller's rejection of an ISR change.
    ///
    /// If a member was ineligible, the request can never succeed, and a new one may follow after a
    /// backoff. Any other error means that the controller has newer partition state, possibly from
    /// a duplicate of this very request, so the proposed members stay in the maximal ISR until
    /// [`Self::update_isr`] is called.
    pub(crate) fn on_isr_request_rejected(&mut self, now: Nanos, code: ErrorCode) {
        if matches!(code, ErrorCode::IneligibleReplica | ErrorCode::InvalidRequest) {
            self.pending_isr = None;
            self.backoff_until = now + REJECTION_BACKOFF;
        }
    }
}

#[cfg(test)]
mod tests;
