//! A partition as a follower sees it: what to make of its leader's answers.

use protocol::mutation::{self, Bug};
use protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset};

use super::ends::{Ends, Position};

/// What a leader says of a partition, beside the batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Told {
    /// [`ErrorCode::None`], or why there is nothing.
    pub(crate) error: ErrorCode,
    pub(crate) high_watermark: Offset,
    pub(crate) log_start: Offset,
    /// Where the last epoch that both logs may share ended in the leader's, if they part before the follower's end.
    pub(crate) parts: Option<(LeaderEpoch, Offset)>,
}

/// What follows from an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    /// Append the batches, if there are any.
    Take,
    /// Cut the log back, then ask again.
    Truncate(Offset),
    /// Empty the log, let it begin there, then ask again.
    BeginAt(Offset),
    /// Ask again after a while: one of both does not know yet what the cluster has decided.
    Rest,
    /// The answer is to a question that is out of date.
    Nothing,
}

/// A follower of a partition in one leader epoch.
#[derive(Debug)]
pub(crate) struct Follower {
    pub(crate) leader: BrokerId,
    pub(crate) epoch: LeaderEpoch,
    high_watermark: Offset,
    /// For seeded bug 4 only.
    begun: bool,
}

impl Follower {
    /// Follows `leader` in `epoch`, with the high watermark that is known of the log.
    pub(crate) fn new(leader: BrokerId, epoch: LeaderEpoch, high_watermark: Offset) -> Self {
        Self { leader, epoch, high_watermark, begun: false }
    }

    /// Everything below is committed; more may be.
    pub(crate) fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// What to tell the leader.
    pub(crate) fn position(&self, log: &impl Ends) -> Position {
        Position {
            leader_epoch: self.epoch,
            end: log.end(),
            last_epoch: log.last_epoch(),
            durable: log.durable(),
        }
    }

    /// What to make of the answer to what `asked` said.
    pub(crate) fn judge(&mut self, asked: &Position, told: &Told, log: &impl Ends) -> Next {
        if asked.leader_epoch != self.epoch || asked.end != log.end() {
            return Next::Nothing;
        }
        if mutation::on(Bug::TruncateToHighWatermark)
            && !std::mem::replace(&mut self.begun, true)
            && self.high_watermark < log.end()
        {
            return Next::Truncate(self.high_watermark.max(log.start()));
        }
        match told.error {
            ErrorCode::None => {}
            ErrorCode::OffsetOutOfRange => return Next::BeginAt(told.log_start),
            _ => return Next::Rest,
        }
        let Some((epoch, end)) = told.parts else { return Next::Take };
        // Neither log has anything of the other's behind the end that the shared epoch has in either.
        let ours = log.epoch_end(epoch).map_or(log.start(), |(_, end)| end);
        let to = end.min(ours);
        // Where it begins then the leader says when it is asked for the beginning, and which producers it knows.
        if to < log.start() { Next::BeginAt(Offset::ZERO) } else { Next::Truncate(to) }
    }

    /// Takes over the leader's high watermark as far as the log goes. Returns whether it rose.
    pub(crate) fn take_over(&mut self, told: &Told, log: &impl Ends) -> bool {
        let known = told.high_watermark.min(log.end());
        let rises = known > self.high_watermark;
        self.high_watermark = self.high_watermark.max(known);
        rises
    }
}
