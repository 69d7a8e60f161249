//! Scrubbing: verifies data that is not being read, so that corruption is found while other
//! replicas still have a copy.

use protocol::offset::Offset;

use crate::error::ReadError;
use crate::log::state::{LogState, SegmentState};
use crate::log::{Log, offset};

impl Log {
    /// Verifies about `bytes` of the log against its checksums, starting at `from`. Segments with
    /// no flushed data are skipped. Corrupt offsets are marked as lost (see [`Log::lost_ranges`]).
    /// Returns the offset at which to continue, or `None` at the end.
    ///
    /// # Errors
    /// Fails if the log was deleted or the disk read fails.
    pub async fn verify(&self, from: Offset, bytes: usize) -> Result<Option<Offset>, ReadError> {
        if self.is_being_deleted() {
            return Err(ReadError::Deleted);
        }
        self.check_files().await?;
        let from = from.get();
        let segment = self.with_state(|state| {
            let in_file = |it: &&SegmentState| it.flushed > 0 && it.length > 0;
            let mut ahead = state.segments.iter().filter(in_file).filter(|it| it.end > from);
            ahead.next().map(|it| (it.name(), it.end))
        });
        let Some((name, end)) = segment else { return Ok(None) };
        let at = from.max(name.base);
        let has_index = |state: &LogState| {
            state.segment(name.base).is_some_and(|it| it.pages > 0 || !it.pending.is_empty())
        };
        let next = match self.verified_regions(name, at, bytes).await {
            Ok(Some(regions)) => regions.end_offset,
            // The segment or its index was just replaced.
            Ok(None) if self.with_state(has_index) => at,
            Ok(None) => end,
            Err(_) if self.is_being_deleted() => return Err(ReadError::Deleted),
            Err(ReadError::Lost(lost)) => lost.end,
            Err(error) => return Err(error),
        };
        Ok(Some(offset(next.max(at + 1))))
    }

    /// Whether any offsets are marked as lost, recovery missed changes to the log, or a disk read
    /// failed since the store was opened.
    pub fn has_lost_data(&self) -> bool {
        self.0.unreadable.get()
            || self.with_state(|it| it.is_incomplete || !it.quarantined.is_empty())
    }
}
