//! The follower's state machine: decides how to act on the leader's responses.

use protocol::mutation::{self, Bug};
use protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset};

use super::log_bounds::{FollowerPosition, LogBounds};

/// The per-partition fields of a leader's response, without the batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaderResponse {
    /// [`ErrorCode::None`], or the reason that the response has no records.
    pub(crate) error: ErrorCode,
    pub(crate) high_watermark: Offset,
    pub(crate) log_start: Offset,
    /// If the logs diverge before the follower's end offset: the last epoch that they may share,
    /// and its end offset in the leader's log.
    pub(crate) diverging_epoch: Option<(LeaderEpoch, Offset)>,
}

/// The follower's next step after a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FollowerAction {
    /// Append the batches, if there are any.
    Append,
    /// Truncate the log to this offset, then fetch again.
    Truncate(Offset),
    /// Empty the log, restart it at this offset, then fetch again.
    RestartAt(Offset),
    /// Fetch again after a backoff: the leader or the follower has stale metadata.
    BackOff,
    /// Ignore the response, because it belongs to an outdated request.
    Ignore,
}

/// A follower of a partition in one leader epoch.
#[derive(Debug)]
pub(crate) struct Follower {
    pub(crate) leader: BrokerId,
    pub(crate) epoch: LeaderEpoch,
    high_watermark: Offset,
    /// Used only by [`Bug::TruncateToHighWatermark`].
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
    pub(crate) fn position(&self, log: &impl LogBounds) -> FollowerPosition {
        FollowerPosition {
            leader_epoch: self.epoch,
            end: log.end(),
            last_epoch: log.last_epoch(),
            durable: log.durable(),
            uncommitted_from: None,
        }
    }

    /// Decides how to handle the response to a fetch that was sent from `position`.
    pub(crate) fn on_response(
        &mut self,
        position: &FollowerPosition,
        response: &LeaderResponse,
        log: &impl LogBounds,
    ) -> FollowerAction {
        if position.leader_epoch != self.epoch || position.end != log.end() {
            return FollowerAction::Ignore;
        }
        if mutation::on(Bug::TruncateToHighWatermark)
            && !std::mem::replace(&mut self.begun, true)
            && self.high_watermark < log.end()
        {
            return FollowerAction::Truncate(self.high_watermark.max(log.start()));
        }
        match response.error {
            ErrorCode::None => {}
            ErrorCode::OffsetOutOfRange => return FollowerAction::RestartAt(response.log_start),
            _ => return FollowerAction::BackOff,
        }
        let Some((epoch, end)) = response.diverging_epoch else { return FollowerAction::Append };
        // The logs match only up to the smaller of the two end offsets of the shared epoch.
        let own_end = log.epoch_end(epoch).map_or(log.start(), |(_, end)| end);
        let to = end.min(own_end);
        debug_assert!(to <= log.end(), "a follower must not truncate beyond its log end offset");
        // Restart at offset 0; the leader's next response supplies its log start offset and
        // producer state.
        if to < log.start() {
            FollowerAction::RestartAt(Offset::ZERO)
        } else {
            FollowerAction::Truncate(to)
        }
    }

    /// Lowers the high watermark to the end of a log that was truncated or emptied.
    pub(crate) fn on_truncated(&mut self, log: &impl LogBounds) {
        self.high_watermark = self.high_watermark.min(log.end());
    }

    /// Adopts the leader's high watermark, capped at the log end offset. Returns true if it
    /// advanced.
    pub(crate) fn update_high_watermark(
        &mut self,
        response: &LeaderResponse,
        log: &impl LogBounds,
    ) -> bool {
        let known = response.high_watermark.min(log.end());
        let advanced = known > self.high_watermark;
        self.high_watermark = self.high_watermark.max(known);
        advanced
    }
}
