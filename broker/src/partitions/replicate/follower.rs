//! The follower's state machine: decides how to act on the leader's responses.

use protocol::mutation::{self, Bug};
use protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset};

use super::ends::{Ends, Position};

/// The per-partition fields of a leader's response, without the batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Told {
    /// [`ErrorCode::None`], or the reason that the response has no records.
    pub(crate) error: ErrorCode,
    pub(crate) high_watermark: Offset,
    pub(crate) log_start: Offset,
    /// If the logs diverge before the follower's end offset: the last epoch that they may share,
    /// and its end offset in the leader's log.
    pub(crate) parts: Option<(LeaderEpoch, Offset)>,
}

/// The follower's next step after a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    /// Append the batches, if there are any.
    Take,
    /// Truncate the log to this offset, then fetch again.
    Truncate(Offset),
    /// Empty the log, restart it at this offset, then fetch again.
    BeginAt(Offset),
    /// Fetch again after a backoff: the leader or the follower has stale metadata.
    Rest,
    /// Ignore the response, because it belongs to an outdated request.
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
    /// Starts following `leader` in `epoch`, from the log's last known high watermark.
    pub(crate) fn new(leader: BrokerId, epoch: LeaderEpoch, high_watermark: Offset) -> Self {
        Self { leader, epoch, high_watermark, begun: false }
    }

    /// The follower's high watermark, which may trail the leader's.
    pub(crate) fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Returns the position to report to the leader.
    pub(crate) fn position(&self, log: &impl Ends) -> Position {
        Position {
            leader_epoch: self.epoch,
            end: log.end(),
            last_epoch: log.last_epoch(),
            durable: log.durable(),
        }
    }

    /// Decides how to handle the response to a fetch that was sent from `position`.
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
        // The logs match only up to the smaller of the two end offsets of the shared epoch.
        let ours = log.epoch_end(epoch).map_or(log.start(), |(_, end)| end);
        let to = end.min(ours);
        // Restart at offset 0; the leader's next response supplies its log start offset and
        // producer state.
        if to < log.start() { Next::BeginAt(Offset::ZERO) } else { Next::Truncate(to) }
    }

    /// Adopts the leader's high watermark, capped at the log end offset. Returns true if it
    /// advanced.
    pub(crate) fn take_over(&mut self, told: &Told, log: &impl Ends) -> bool {
        let known = told.high_watermark.min(log.end());
        let rises = known > self.high_watermark;
        self.high_watermark = self.high_watermark.max(known);
        rises
    }
}
