//! Applies and stores a partition's [`LogBoundary`] records on its leader.

use std::rc::Rc;
use std::time::Duration;

use metadata::Image;
use metadata::control::Command;
use metadata::record::{BoundaryKind, LogBoundary};
use protocol::Offset;
use runtime::TaskClass;
use storage::{Log, StoreError};

use super::Partition;
use crate::controller_client::decide::ChangeError;
use crate::shard::Shard;

/// The time between attempts to store a boundary.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// Deletes the records that another replica had deleted before a quorum recovery.
///
/// # Errors
/// Fails if the store is fenced or the log was deleted.
pub(crate) fn repeat_deletions(image: &Image, log: &Log) -> Result<(), StoreError> {
    for deleted in image.log_boundaries(log.partition(), BoundaryKind::Deleted) {
        // Two logs are known to be equal only up to the end of an epoch that both have.
        let shared = log.epoch_end(deleted.leader_epoch).filter(|it| it.0 == deleted.leader_epoch);
        if let Some(((_, end), start)) = shared.zip(Offset::new(deleted.offset)) {
            log.trim(start.min(end).min(log.durable_offset()))?;
        }
    }
    Ok(())
}

impl Partition {
    /// Ignores the sequence numbers from before the topic was renamed. Clients count them per topic
    /// name, so new batches would pass for retries.
    pub(super) fn restart_sequences(self: &Rc<Self>, shard: &Rc<Shard>) {
        let image = shard.view.image();
        let Some(leader_epoch) = image.renamed_after(self.id) else { return };
        let Some((_, end)) = self.log.epoch_end(leader_epoch) else { return };
        let mut stored = image.log_boundaries(self.id, BoundaryKind::Renamed);
        let stored = stored.find(|it| it.leader_epoch == leader_epoch).map(|it| it.offset);
        let offset = match stored {
            // An epoch whose records were deleted seems to end at the log start offset.
            Some(stored) if end <= self.log.log_start_offset() => stored.min(end.get()),
            Some(_) | None => end.get(),
        };
        self.log.ignore_sequences_below(Offset::new(offset).unwrap_or_default());
        if stored == Some(offset) {
            return;
        }
        let kind = BoundaryKind::Renamed;
        let boundary = LogBoundary { partition: self.id, kind, leader_epoch, offset };
        self.unsaved_boundary.set(Some(boundary));
        let (this, task_shard) = (Rc::clone(self), Rc::clone(shard));
        shard.world.spawn(TaskClass::Serve, async move {
            while this.unsaved_boundary.get().is_some() {
                this.on_high_watermark(offset).await;
                if this.has_resigned() || task_shard.is_stopping() {
                    return;
                }
                if let Err(error) = this.save_boundary(&task_shard).await {
                    tracing::warn!(partition = %this.id, %error, "failed to store the offset at which the topic was renamed; retrying");
                }
                task_shard.world.sleep(RETRY_BACKOFF).await;
            }
        });
    }

    /// Stores the offset of the topic's renaming once a later record is committed. Until then,
    /// another leader may have more or fewer earlier records.
    ///
    /// # Errors
    /// Fails if no controller responds.
    pub(crate) async fn save_boundary(&self, shard: &Rc<Shard>) -> Result<(), ChangeError> {
        if let Some(it) = self.unsaved_boundary.get().filter(|it| it.offset < self.high_watermark())
        {
            shard.decide(Command::SetRenameOffset(it, self.epoch())).await?;
            self.unsaved_boundary.set(None);
        }
        Ok(())
    }
}
