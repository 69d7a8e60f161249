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

use super::ends::{Ends, Position, Standing};
use super::progress::Progress;
pub(crate) use super::progress::Speaker;

/// Backoff after the controller rejects an ISR change.
const REST_AFTER_REFUSAL: Duration = Duration::from_millis(500);

/// Maximum time that producers wait for a follower that sends no fetches. Only the network path
/// between that follower and this leader may be broken, which the controller cannot detect.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// A partition's replicas and ISR as committed by the controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Agreed {
    pub(crate) replicas: Vec<BrokerId>,
    pub(crate) in_sync: Vec<BrokerId>,
    /// Incremented on every change.
    pub(crate) partition_epoch: i32,
    /// The minimum ISR size for committing records.
    pub(crate) in_sync_min: usize,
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
    me: BrokerId,
    epoch: LeaderEpoch,
    /// The log end offset when the epoch started.
    epoch_start: Offset,
    since: Nanos,
    agreed: Agreed,
    /// The proposed ISR, until the outcome of the request is known.
    asked: Option<Vec<BrokerId>>,
    rests_until: Nanos,
    high_watermark: Offset,
    followers: BTreeMap<BrokerId, Progress>,
}

impl Leader {
    /// Starts leading in `epoch`, with the current `log` and its last known high watermark.
    pub(crate) fn new(
        now: Nanos,
        (me, epoch): (BrokerId, LeaderEpoch),
        agreed: Agreed,
        log: &impl Ends,
        high_watermark: Offset,
    ) -> Self {
        Self {
            me,
            epoch,
            epoch_start: log.end(),
            since: now,
            agreed,
            asked: None,
            rests_until: Nanos::ZERO,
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

    /// Returns true if the high watermark is at least as high as any that a previous leader
    /// exposed. Until then, clients must not be given the latest offset (KIP-207).
    pub(crate) fn is_current(&self) -> bool {
        self.high_watermark >= self.epoch_start
    }

    /// Returns true if the ISR is large enough for records to be committed.
    pub(crate) fn has_enough(&self) -> bool {
        self.agreed.in_sync.len() >= self.agreed.in_sync_min
    }

    /// Returns true if committing requires another broker's acknowledgement.
    pub(crate) fn counts_on_others(&self) -> bool {
        self.agreed.in_sync.len() > 1
    }

    /// The ISR as committed by the controller.
    #[cfg(test)]
    pub(crate) fn agreed(&self) -> &Agreed {
        &self.agreed
    }

    /// Applies the controller's partition state for this leader epoch, unless a newer partition
    /// epoch has already been applied.
    pub(crate) fn agree(&mut self, agreed: Agreed) {
        if agreed.partition_epoch > self.agreed.partition_epoch {
            // A pending request for an older partition epoch either caused this change or can no
            // longer succeed.
            self.asked = None;
        }
        if agreed.partition_epoch >= self.agreed.partition_epoch {
            self.followers.retain(|broker, _| agreed.replicas.contains(broker));
            self.agreed = agreed;
        }
    }

    /// Records a follower's position. Its durable offset is used only if its log matches the
    /// leader's.
    ///
    /// # Errors
    /// Fails if the leader epoch differs, the sender is not a replica, or a newer message from the
    /// same broker has already arrived.
    pub(crate) fn heard(
        &mut self,
        now: Nanos,
        speaker: Speaker,
        position: &Position,
        log: &impl Ends,
    ) -> Result<Standing, ErrorCode> {
        if position.leader_epoch < self.epoch && !mutation::on(Bug::LeaderEpochNotChecked) {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if position.leader_epoch > self.epoch && !mutation::on(Bug::LeaderEpochNotChecked) {
            return Err(ErrorCode::UnknownLeaderEpoch);
        }
        if speaker.broker == self.me || !self.agreed.replicas.contains(&speaker.broker) {
            return Err(ErrorCode::ReplicaNotAvailable);
        }
        let since = self.since;
        let known = self.followers.entry(speaker.broker);
        let progress = known.or_insert_with(|| Progress::new(speaker, since));
        debug_assert!(self.high_watermark <= log.end(), "the high watermark is beyond the log end offset");
        if speaker.is_before(&progress.speaker) {
            return Err(ErrorCode::StaleBrokerEpoch);
        }
        if speaker.broker_epoch > progress.speaker.broker_epoch {
            // The follower has restarted, so the previous process's progress no longer applies.
            progress.durable = None;
        }
        progress.speaker = speaker;
        progress.heard = now;
        let standing = Standing::of(position, log);
        if standing == Standing::Meets {
            progress.reached(now, position.durable.min(position.end), log.end());
        } else {
            progress.durable = None;
        }
        Ok(standing)
    }

    /// Advances the high watermark to the lowest durable offset in the maximal ISR. `durable` is
    /// the leader's own durable offset. Returns true if it advanced.
    pub(crate) fn advance(&mut self, durable: Offset) -> bool {
        if !self.has_enough() {
            return false;
        }
        let asked = self.asked.iter().flatten().filter(|_| !mutation::on(Bug::PendingIsrIgnored));
        let others = self.agreed.in_sync.iter().chain(asked).filter(|member| **member != self.me);
        let mut lowest = durable;
        for member in others {
            let has = self.followers.get(member).and_then(|progress| progress.durable);
            let Some(has) = has else { return false };
            lowest = lowest.min(has);
        }
        let rises = lowest > self.high_watermark;
        self.high_watermark = self.high_watermark.max(lowest);
        rises
    }

    /// Returns the ISR change to request, if one is needed.
    ///
    /// Removes followers that have lagged for longer than `lag_max`, and those silent for longer
    /// than [`SILENCE_MAX`] if enough members remain. Adds replicas that have reached both the high
    /// watermark and the start of this epoch and are eligible; an ineligible replica would get the
    /// whole request rejected.
    ///
    /// Only one request is in flight at a time. The caller must resend it until the outcome is
    /// known, and report that with [`Self::update_isr`] or [`Self::on_isr_request_rejected`].
    pub(crate) fn request(
        &mut self,
        now: Nanos,
        end: Offset,
        patience: Duration,
        serves: impl Fn(&Speaker) -> bool,
    ) -> Option<IsrRequest> {
        if self.asked.is_some() || now < self.rests_until {
            return None;
        }
        let (me, since) = (self.me, self.since);
        let followers = &mut self.followers;
        let stays = |member: &BrokerId| {
            *member == me
                || match followers.get_mut(member) {
                    Some(progress) => !progress.lags(now, end, patience),
                    None => now.since(since) <= patience,
                }
        };
        let mut members: Vec<BrokerId> =
            self.agreed.in_sync.iter().copied().filter(stays).collect();
        let speaks = |member: &BrokerId| {
            *member == me
                || match followers.get_mut(member) {
                    Some(progress) => !progress.is_silent(now, end, SILENCE_MAX),
                    None => now.since(since) <= SILENCE_MAX,
                }
        };
        let speaking: Vec<BrokerId> = members.iter().copied().filter(speaks).collect();
        if speaking.len() >= self.agreed.in_sync_min {
            members = speaking;
        }
        let floor = self.high_watermark.max(self.epoch_start);
        let joins = |replica: &&BrokerId| {
            let progress = self.followers.get(replica).filter(|it| serves(&it.speaker));
            !self.agreed.in_sync.contains(replica)
                && progress.is_some_and(|it| it.durable.is_some_and(|durable| durable >= floor))
        };
        members.extend(self.agreed.replicas.iter().filter(joins));
        if members == self.agreed.in_sync {
            return None;
        }
        let epoch_of = |member: &BrokerId| {
            self.followers.get(member).map_or(-1, |progress| progress.speaker.broker_epoch)
        };
        let in_sync = members.iter().map(|member| (*member, epoch_of(member))).collect();
        self.asked = Some(members);
        let partition_epoch = self.agreed.partition_epoch;
        Some(IsrRequest { leader_epoch: self.epoch, partition_epoch, in_sync })
    }

    /// Returns true if the outcome of `request` is still unknown.
    pub(crate) fn awaits(&self, request: &IsrRequest) -> bool {
        self.asked.is_some()
            && (request.leader_epoch, request.partition_epoch)
                == (self.epoch, self.agreed.partition_epoch)
    }

    /// Handles the controller's rejection of an ISR change.
    ///
    /// If a member was ineligible, the request can never succeed, and a new one may follow after a
    /// backoff. Any other error means that the controller has newer partition state, possibly from
    /// a duplicate of this very request, so the proposed members stay in the maximal ISR until
    /// [`Self::update_isr`] is called.
    pub(crate) fn refused(&mut self, now: Nanos, code: ErrorCode) {
        if matches!(code, ErrorCode::IneligibleReplica | ErrorCode::InvalidRequest) {
            self.asked = None;
            self.rests_until = now + REST_AFTER_REFUSAL;
        }
    }
}
