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
use crate::shard::Shard;

/// The time between attempts to send `SetRenameOffset` to the controller.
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

/// Stops retention at the offset of a topic's renaming while only the logs show that offset.
pub(crate) fn retain_rename_offsets(shard: &Rc<Shard>) {
    let image = shard.view.image();
    for log in shard.store.logs() {
        let id = log.partition();
        let unstored = image.renamed_after(id).filter(|_| image.rename_offset(id).is_none());
        log.retain_after_epoch(unstored);
        // A leader normally restarts the sequences when it is elected. After a quorum recovery, it
        // may learn only later that the topic was renamed.
        if let Some((renamed_after, partition)) = unstored.zip(shard.partition(id))
            && renamed_after < partition.epoch()
            && partition.boundary_due_after.get().is_none()
        {
            partition.restart_sequences(shard);
        }
    }
}

impl Partition {
    /// Ignores the sequence numbers from before the topic was renamed. Clients count them per topic
    /// name, so new batches would pass for retries.
    pub(super) fn restart_sequences(self: &Rc<Self>, shard: &Rc<Shard>) {
        let image = shard.view.image();
        let Some(leader_epoch) = image.renamed_after(self.id) else { return };
        let Some((_, end)) = self.log.epoch_end(leader_epoch) else { return };
        let stored = image.rename_offset(self.id);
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
        // Until a later record is committed, another leader may have more or fewer earlier records.
        // A wrong stored value is corrected at once.
        let due_after = if stored.is_none() { offset } else { -1 };
        self.boundary_due_after.set(Some(due_after));
        let (this, task_shard) = (Rc::clone(self), Rc::clone(shard));
        shard.world.spawn(TaskClass::Serve, async move {
            if stored.is_none() {
                this.on_high_watermark(offset).await;
            }
            while !this.has_resigned() && !task_shard.is_stopping() {
                match task_shard.decide(Command::SetRenameOffset(boundary, this.epoch())).await {
                    Ok(_) => return this.boundary_due_after.set(None),
                    Err(error) => tracing::warn!(partition = %this.id, %error, "failed to store the offset at which the topic was renamed; retrying"),
                }
                task_shard.world.sleep(RETRY_BACKOFF).await;
            }
        });
    }

    /// Whether deleting records now could lose the offset at which the topic was renamed.
    pub(crate) fn is_storing_boundary(&self) -> bool {
        self.boundary_due_after.get().is_some_and(|it| it < self.high_watermark())
    }
}
