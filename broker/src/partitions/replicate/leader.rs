//! A partition as its leader sees it: what each follower has, what is committed, who is in sync.
//!
//! The cluster's controller keeps the *agreed* in-sync set. While a request of this leader is under way nobody here can
//! know which of both counts, so a record is committed only when the members of both have it: the *maximal* set.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::mutation::{self, Bug};
use protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset};
use runtime::Nanos;

use super::ends::{Ends, Position, Standing};
use super::progress::Progress;
pub(crate) use super::progress::Speaker;

/// How long a request that was refused is not repeated.
const REST_AFTER_REFUSAL: Duration = Duration::from_millis(500);

/// Writers wait for a follower no longer than this if it does not say a word. It may serve others well: then only the way
/// between it and this leader is cut, and no controller knows.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// What the cluster has agreed on for a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Agreed {
    pub(crate) replicas: Vec<BrokerId>,
    pub(crate) in_sync: Vec<BrokerId>,
    /// Rises with every change.
    pub(crate) partition_epoch: i32,
    /// How many members the in-sync set must have for anything to be committed.
    pub(crate) in_sync_min: usize,
}

/// An in-sync set that a leader asks the controller for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IsrRequest {
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) partition_epoch: i32,
    /// The members with their registrations; -1 where it does not matter.
    pub(crate) in_sync: Vec<(BrokerId, i64)>,
}

/// The leader of a partition in one leader epoch.
#[derive(Debug)]
pub(crate) struct Leader {
    me: BrokerId,
    epoch: LeaderEpoch,
    /// Where the log ended when the epoch began.
    epoch_start: Offset,
    since: Nanos,
    agreed: Agreed,
    /// The in-sync set asked for, until it is known what became of the request.
    asked: Option<Vec<BrokerId>>,
    rests_until: Nanos,
    high_watermark: Offset,
    followers: BTreeMap<BrokerId, Progress>,
}

impl Leader {
    /// Begins `epoch` with `log` as it is and the high watermark that is known of it.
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

    /// The epoch it leads in.
    #[cfg(test)]
    pub(crate) fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Everything below is committed.
    pub(crate) fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Whether the high watermark is as high as any that an earlier leader told. Until then clients must not be told
    /// where the log ends (KIP-207).
    pub(crate) fn is_current(&self) -> bool {
        self.high_watermark >= self.epoch_start
    }

    /// Whether enough replicas are in sync for anything to be committed.
    pub(crate) fn has_enough(&self) -> bool {
        self.agreed.in_sync.len() >= self.agreed.in_sync_min
    }

    /// Whether nothing is committed before another broker has it.
    pub(crate) fn counts_on_others(&self) -> bool {
        self.agreed.in_sync.len() > 1
    }

    /// What counts in the cluster.
    #[cfg(test)]
    pub(crate) fn agreed(&self) -> &Agreed {
        &self.agreed
    }

    /// Takes in what the controller has decided for this epoch, unless something newer is known.
    pub(crate) fn agree(&mut self, agreed: Agreed) {
        if agreed.partition_epoch > self.agreed.partition_epoch {
            // A request for an older partition epoch was granted with this, or never will be.
            self.asked = None;
        }
        if agreed.partition_epoch >= self.agreed.partition_epoch {
            self.followers.retain(|broker, _| agreed.replicas.contains(broker));
            self.agreed = agreed;
        }
    }

    /// A follower says where it stands. What it has on disk counts if its log meets this one.
    ///
    /// # Errors
    /// It follows in another epoch, it is no replica, or a newer message of the same broker came first.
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
        debug_assert!(self.high_watermark <= log.end(), "committed before it came");
        if speaker.is_before(&progress.speaker) {
            return Err(ErrorCode::StaleBrokerEpoch);
        }
        if speaker.broker_epoch > progress.speaker.broker_epoch {
            // Another process: what the one before had is not said of this one.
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

    /// Raises the high watermark to what every member of the maximal set has on disk; `durable` is what this broker's
    /// own has. Returns whether it rose.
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

    /// The in-sync set to ask for, if it should be another one: without those that have been behind for longer than
    /// `patience`, or silent for longer than [`SILENCE_MAX`] if enough remain; with those that have everything that is
    /// committed and all that was there when the epoch began, if they still serve: one that does not would have the whole request
    /// refused. There is one request at a time: tell what becomes of it with [`Self::agree`] or [`Self::refused`], and repeat it
    /// until that is known.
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

    /// Whether it is still to be found out what became of `request`.
    pub(crate) fn awaits(&self, request: &IsrRequest) -> bool {
        self.asked.is_some()
            && (request.leader_epoch, request.partition_epoch)
                == (self.epoch, self.agreed.partition_epoch)
    }

    /// The controller refused a request. If that is because a member may not join, it never will be granted, and another
    /// may follow after a rest. Any other refusal says that the cluster has decided something that is not known here
    /// yet, perhaps this very request, sent twice: its members count until [`Self::agree`] brings the news.
    pub(crate) fn refused(&mut self, now: Nanos, code: ErrorCode) {
        if matches!(code, ErrorCode::IneligibleReplica | ErrorCode::InvalidRequest) {
            self.asked = None;
            self.rests_until = now + REST_AFTER_REFUSAL;
        }
    }
}
