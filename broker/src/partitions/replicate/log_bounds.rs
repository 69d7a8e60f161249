//! The offsets and leader epochs of a log, which is all that replicas compare.

use protocol::mutation::{self, Bug};
use protocol::{LeaderEpoch, Offset};

use crate::partitions::commit_point::CommitPoint;

/// The properties of a log that replication needs.
pub(crate) trait LogBounds {
    /// The log start offset.
    fn start(&self) -> Offset;
    /// The log end offset: the offset after the last record.
    fn end(&self) -> Offset;
    /// The offset below which every record is on this broker's disk.
    fn durable(&self) -> Offset;
    /// The oldest leader epoch that has not been trimmed away.
    fn first_epoch(&self) -> Option<LeaderEpoch>;
    /// The leader epoch of the last record, or `None` if the log is empty.
    fn last_epoch(&self) -> Option<LeaderEpoch>;
    /// Returns the largest leader epoch in the log that is at most `epoch`, and its end offset
    /// (KIP-101). `None` if there is no such epoch.
    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)>;
}

impl LogBounds for storage::Log {
    fn start(&self) -> Offset {
        self.log_start_offset()
    }
    fn end(&self) -> Offset {
        self.log_end_offset()
    }
    fn durable(&self) -> Offset {
        CommitPoint::offset(self)
    }
    fn first_epoch(&self) -> Option<LeaderEpoch> {
        Self::first_epoch(self)
    }
    fn last_epoch(&self) -> Option<LeaderEpoch> {
        Self::last_epoch(self)
    }
    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        Self::epoch_end(self, epoch)
    }
}

/// A follower's position in its log, as reported to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FollowerPosition {
    /// The leader epoch in which the follower is fetching.
    pub(crate) leader_epoch: LeaderEpoch,
    /// The follower's log end offset, which is its fetch offset.
    pub(crate) end: Offset,
    /// The leader epoch of the follower's last record.
    pub(crate) last_epoch: Option<LeaderEpoch>,
    /// The offset below which the follower's log is durable.
    pub(crate) durable: Offset,
    /// From this offset on, the follower has uncommitted records of a mirror, which can differ from
    /// the leader's although their epochs are equal (see [`state_machines::mirror`]).
    pub(crate) uncommitted_from: Option<Offset>,
}

impl FollowerPosition {
    /// Whether leader epochs can show where this log diverges from the leader's `log`. They cannot
    /// if either side has deleted the records in question.
    pub(crate) fn is_comparable(&self, log: &impl LogBounds) -> bool {
        match self.last_epoch {
            // After an unclean election, the leader may have new records at the deleted offsets.
            None => self.end <= log.start(),
            // The follower may have other records where the leader had a transaction marker.
            Some(last) => log.start() == Offset::ZERO || Some(last) >= log.first_epoch(),
        }
    }
}

/// The result of comparing a follower's log with the leader's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogMatch {
    /// The logs are identical up to the follower's end offset.
    Matches,
    /// The logs diverge before the follower's end offset. `epoch` is the last epoch that they may
    /// share, and it ends at `end` in the leader's log.
    Diverges { epoch: LeaderEpoch, end: Offset },
    /// The follower's log does not overlap the leader's retained log, so the follower must restart
    /// from the leader's log start offset.
    OutOfRange,
}

impl LogMatch {
    /// Compares a follower's position with the leader's log (KIP-101, KIP-279, KIP-595).
    pub(crate) fn of(position: &FollowerPosition, log: &impl LogBounds) -> Self {
        if position.end < log.start() {
            return Self::OutOfRange;
        }
        let Some(last_epoch) = position.last_epoch else {
            return if position.end <= log.end() { Self::Matches } else { Self::OutOfRange };
        };
        if mutation::on(Bug::LeaderEpochNotChecked) && position.end <= log.end() {
            return Self::Matches;
        }
        match log.epoch_end(last_epoch) {
            Some((epoch, end)) if epoch == last_epoch && position.end <= end => Self::Matches,
            Some((epoch, end)) => Self::Diverges { epoch, end },
            // Only the log of a mirror's leader lacks its own epoch, so that a follower can have a
            // newer one.
            None => log
                .last_epoch()
                .map_or(Self::OutOfRange, |epoch| Self::Diverges { epoch, end: log.end() }),
        }
    }
}
