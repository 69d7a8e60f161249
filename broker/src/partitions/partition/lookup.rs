//! Lookups in a partition's log, by timestamp and by leader epoch.

use protocol::{ErrorCode, LeaderEpoch, Offset};
use storage::ReadError;

use super::Partition;
use crate::partitions::read::visible::read_code;

impl Partition {
    /// Returns the offset and timestamp of the first record with a timestamp at or after
    /// `timestamp`.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub(crate) async fn offset_for_time(
        &self,
        timestamp: i64,
    ) -> Result<Option<(Offset, i64)>, ErrorCode> {
        let found = self.log.offset_for_time(timestamp).await;
        let found = found.map_err(|error: ReadError| read_code(&error))?;
        Ok(found.map(|found| (found.offset, found.timestamp)))
    }

    /// Returns the offset and timestamp of the first record with the largest timestamp.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub(crate) async fn max_timestamp(&self) -> Result<Option<(Offset, i64)>, ErrorCode> {
        match self.log.max_timestamp() {
            Some((timestamp, _batch)) => self.offset_for_time(timestamp).await,
            None => Ok(None),
        }
    }

    /// Returns the largest leader epoch in the log that is at most `epoch`, and its end offset.
    /// Returns `None` for a future epoch or one older than the log's epoch history.
    pub(crate) fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        if epoch > self.epoch() {
            return None;
        }
        if epoch == self.epoch() {
            return Some((epoch, self.log.log_end_offset()));
        }
        self.log.epoch_end(epoch)
    }
}
