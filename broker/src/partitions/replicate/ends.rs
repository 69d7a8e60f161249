//! Where a log begins, ends, and changed its leader: all that replicas compare.

use protocol::mutation::{self, Bug};
use protocol::{LeaderEpoch, Offset};

/// What copying needs to know of a log.
pub(crate) trait Ends {
    /// Its first offset.
    fn start(&self) -> Offset;
    /// The offset after its last record.
    fn end(&self) -> Offset;
    /// Everything below is on this disk.
    fn durable(&self) -> Offset;
    /// The epoch of its last record; `None` if it has none.
    fn last_epoch(&self) -> Option<LeaderEpoch>;
    /// The largest epoch not above `epoch` that wrote here, and where it ended (KIP-101); `None` if nothing is known
    /// of it.
    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)>;
}

impl Ends for storage::Log {
    fn start(&self) -> Offset {
        self.log_start_offset()
    }
    fn end(&self) -> Offset {
        self.log_end_offset()
    }
    fn durable(&self) -> Offset {
        self.durable_offset()
    }
    fn last_epoch(&self) -> Option<LeaderEpoch> {
        Self::last_epoch(self)
    }
    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        Self::epoch_end(self, epoch)
    }
}

/// Where a follower stands, as it tells its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Position {
    /// The epoch in which it follows.
    pub(crate) leader_epoch: LeaderEpoch,
    /// Where its log ends: it wants what comes from there on.
    pub(crate) end: Offset,
    /// The epoch of its last record.
    pub(crate) last_epoch: Option<LeaderEpoch>,
    /// What its own disk has.
    pub(crate) durable: Offset,
}

/// How a follower's log stands to its leader's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// Both are equal up to the follower's end.
    Meets,
    /// They part before it. In the leader's log the last epoch that they may share ended at `end`.
    Parts { epoch: LeaderEpoch, end: Offset },
    /// The follower's log has nothing to do with what the leader still has: it must begin anew.
    Outside,
}

impl Standing {
    /// Compares a follower's position with the leader's log (KIP-101, KIP-279, KIP-595).
    pub(crate) fn of(position: &Position, log: &impl Ends) -> Self {
        if position.end < log.start() {
            return Self::Outside;
        }
        let Some(last_epoch) = position.last_epoch else {
            return if position.end <= log.end() { Self::Meets } else { Self::Outside };
        };
        if mutation::on(Bug::LeaderEpochNotChecked) && position.end <= log.end() {
            return Self::Meets;
        }
        match log.epoch_end(last_epoch) {
            Some((epoch, end)) if epoch == last_epoch && position.end <= end => Self::Meets,
            Some((epoch, end)) => Self::Parts { epoch, end },
            // The leader knows its own epoch, so nobody follows it with a newer one.
            None => Self::Outside,
        }
    }
}
