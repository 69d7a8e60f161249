//! Defines when a replica has a record, for acknowledgements and for the high watermark.

use protocol::Offset;
use storage::{Fenced, Log, Store, Ticket, VisibleEnd};

/// The commit point: a replica has a record once its journal group is synced to disk.
///
/// Kafka counts a record that is only in the page cache. Here, a replica that restarts after a
/// power failure keeps its place among the eligible leaders, which is safe only after a sync.
pub(crate) struct CommitPoint;

impl CommitPoint {
    /// The offset whose advance makes the records of a partition with one replica visible.
    pub(crate) const VISIBLE_END: VisibleEnd = VisibleEnd::Durable;

    /// The offset after the last record of `log` that has reached the commit point.
    pub(crate) fn offset(log: &Log) -> Offset {
        log.durable_offset()
    }

    /// Whether the appends up to `ticket` have reached the commit point.
    pub(crate) fn is_reached(store: &Store, ticket: Ticket) -> bool {
        store.is_durable(ticket)
    }

    /// Waits until [`Self::is_reached`].
    ///
    /// # Errors
    /// The store was fenced by a failed write, so the appends may be lost.
    pub(crate) fn reached(
        store: &Store,
        ticket: Ticket,
    ) -> impl Future<Output = Result<(), Fenced>> {
        store.durable(ticket)
    }
}
