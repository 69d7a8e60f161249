//! The client side of a share session (KIP-932): its partitions and the epoch of the next request.
//! It does no I/O.

use std::time::Duration;

use bytes::Bytes;
use protocol::error_code::ErrorCode;

use crate::group::member::PartitionSet;

/// The share session epoch that opens a session.
const FIRST: i32 = 0;
/// The share session epoch that closes a session.
pub(crate) const LAST: i32 = -1;

/// The group id, member id and share session epoch of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ShareSessionRef<'a> {
    pub(crate) group: &'a str,
    pub(crate) member_id: &'a str,
    pub(crate) epoch: i32,
}

/// The size limits and wait time of a ShareFetch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ShareLimits {
    pub(crate) wait: Duration,
    pub(crate) bytes_max: i32,
    /// Strict limit on the number of records; with `None`, the broker returns whole batches.
    pub(crate) records_max: Option<i32>,
}

/// The parameters of a ShareFetch request.
#[derive(Debug, Clone)]
pub(crate) struct ShareFetchParams<'a> {
    pub(crate) session: ShareSessionRef<'a>,
    pub(crate) limits: ShareLimits,
    /// Partitions to add to the session; `forgotten` lists those to remove.
    pub(crate) added: PartitionSet,
    pub(crate) forgotten: PartitionSet,
}

/// A contiguous range of acquired offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AcquiredRange {
    pub(crate) first: i64,
    pub(crate) last: i64,
    /// The delivery count, including this delivery.
    pub(crate) deliveries: i16,
}

/// The ShareFetch result for one partition.
#[derive(Debug, Clone)]
pub(crate) struct SharePart {
    pub(crate) partition_id: super::TopicIdPartition,
    pub(crate) error: ErrorCode,
    /// Whole batches, which may include records that this member did not acquire.
    pub(crate) records: Bytes,
    pub(crate) acquired: Vec<AcquiredRange>,
}

/// An acknowledgement of offset ranges in one partition.
#[derive(Debug, Clone)]
pub(crate) struct ShareAcknowledgement {
    pub(crate) partition_id: super::TopicIdPartition,
    /// Inclusive ranges, as (first offset, last offset).
    pub(crate) ranges: Vec<(i64, i64)>,
    /// The acknowledge type, as sent on the wire.
    pub(crate) kind: i8,
}

/// The state of a share session with one broker.
#[derive(Debug, Default)]
pub(crate) struct Session {
    next: i32,
    parts: PartitionSet,
}

impl Session {
    /// Prepares a ShareFetch for `wanted`. Returns its epoch and the partitions to add and to
    /// remove.
    pub(crate) fn next_fetch(
        &mut self,
        wanted: &PartitionSet,
    ) -> (i32, PartitionSet, PartitionSet) {
        let (added, forgotten) = (wanted - &self.parts, &self.parts - wanted);
        self.parts.clone_from(wanted);
        (self.step(), added, forgotten)
    }

    /// Returns the epoch for a ShareAcknowledge, or `None` if no session is open and so no records
    /// are acquired.
    pub(crate) fn next_acknowledge(&mut self) -> Option<i32> {
        self.is_open().then(|| self.step())
    }

    /// Returns whether the session has been opened.
    pub(crate) const fn is_open(&self) -> bool {
        self.next != FIRST
    }

    /// Discards the session, so that the next fetch opens a new one.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }

    fn step(&mut self) -> i32 {
        let epoch = self.next;
        self.next = epoch.checked_add(1).unwrap_or(1);
        epoch
    }
}

#[cfg(test)]
mod tests {
    use protocol::ids::TopicId;

    use super::*;

    #[test]
    fn session_sends_only_partition_changes_until_reset() {
        let part = |index| (TopicId::default(), index);
        let parts = |all: &[i32]| all.iter().copied().map(part).collect::<PartitionSet>();
        let mut session = Session::default();
        assert_eq!(session.next_acknowledge(), None, "no session is open yet");
        assert_eq!(session.next_fetch(&parts(&[0, 1])), (0, parts(&[0, 1]), parts(&[])));
        assert_eq!(session.next_acknowledge(), Some(1));
        assert_eq!(session.next_fetch(&parts(&[1, 2])), (2, parts(&[2]), parts(&[0])));
        session.next = i32::MAX;
        assert_eq!(session.next_fetch(&parts(&[1, 2])), (i32::MAX, parts(&[]), parts(&[])));
        assert_eq!(session.next_acknowledge(), Some(1), "0 would begin another session");
        session.reset();
        assert_eq!(session.next_fetch(&parts(&[1, 2])), (0, parts(&[1, 2]), parts(&[])));
    }
}
