//! Makes a log agree with the object store before it is led.

use std::rc::Rc;
use std::time::Duration;

use metadata::recovery::generation;
use protocol::mutation::{self, Bug};
use protocol::{LeaderEpoch, Offset, formats};
use runtime::TaskClass;
use storage::{Log, ReadLimit};

use super::load::batches;
use crate::shard::Shard;

const RESTART_RETRY_BACKOFF: Duration = Duration::from_secs(1);

impl Shard {
    /// Returns true if `log` cannot be led in `epoch` yet. The replica's role is updated again once
    /// it can.
    ///
    /// A log that ends before its remote tier does, or has diverged from it, is restarted at the
    /// end of that tier. This happens after a restore, the loss of an only replica's disk, or an
    /// unclean election.
    pub(crate) fn awaits_object_store(self: &Rc<Self>, log: &Log, epoch: LeaderEpoch) -> bool {
        let (id, image) = (log.partition(), self.view.image());
        if image.pending_recovery(id).is_some() {
            return true;
        }
        let Some(remote) = image.remote_log(id) else { return false };
        let (next, end) = (remote.next(), log.log_end_offset().get());
        // An older format level cannot mark the partitions whose metadata may be outdated.
        if image.formats() < formats::REMOTE_MANIFESTS
            && generation(image.version().get()) > 0
            && self.config.object_storage.is_some()
            && end < next.max(1)
            && !*self.tiering.searches.borrow_mut().entry(id).or_default()
        {
            return true;
        }
        let uploaded = remote.last().and_then(|it| LeaderEpoch::new(it.last_epoch()));
        let is_trusted = self.tiering.compared.borrow_mut().remove(&(id, epoch))
            || mutation::on(Bug::RemoteDivergenceIgnored) && log.high_watermark().get() >= next;
        // A log that starts after its remote tier has diverged if it starts in an earlier epoch.
        let offset = log.log_start_offset().get().max(next - 1);
        let differs =
            |(uploaded, cached): &(_, _)| cached < uploaded || cached > uploaded && offset < next;
        let epochs = uploaded.zip(log.epoch_at(offset)).filter(|it| differs(it) && !is_trusted);
        if end >= next && epochs.is_none() {
            return false;
        }
        self.tiering.restarting.borrow_mut().insert(id);
        let (shard, log) = (Rc::clone(self), log.clone());
        self.world.spawn(TaskClass::Serve, async move {
            match epochs {
                Some((uploaded, cached)) if !has_diverged(&log, offset, uploaded, cached).await => {
                    shard.tiering.compared.borrow_mut().insert((id, epoch));
                }
                _ => shard.restart_log(&log, next).await,
            }
            shard.tiering.restarting.borrow_mut().remove(&id);
            if !shard.is_stopping() {
                shard.update_replica_roles(std::iter::once(id));
            }
        });
        true
    }

    async fn restart_log(&self, log: &Log, next: i64) {
        let (id, end) = (log.partition(), log.log_end_offset().get());
        if end > 0 {
            tracing::warn!(partition = %id, end, next, "the log lacks records of its remote tier; continuing after them");
        }
        if let Err(error) = log.start_at(Offset::new(next).unwrap_or_default()).await {
            tracing::error!(partition = %id, %error, "failed to restart a log after its remote tier; retrying");
            self.world.sleep(RESTART_RETRY_BACKOFF).await;
        }
    }
}

/// Whether the local record at `offset` is not the one that was uploaded in the epoch `uploaded`.
///
/// The batch decides, because an epoch cache that an older release rebuilt (recovery rule R9) may
/// overstate its epoch, and the log then holds committed records that exist nowhere else.
async fn has_diverged(log: &Log, offset: i64, uploaded: LeaderEpoch, cached: LeaderEpoch) -> bool {
    let limit = ReadLimit { max_bytes: 1, end: Offset::MAX, at_least_one: true };
    let Ok(read) = log.read(Offset::new(offset).unwrap_or_default(), limit).await else {
        return cached < uploaded;
    };
    let bytes: Vec<u8> = read.slices.iter().flat_map(|it| it.iter().copied()).collect();
    // Compaction may have removed the batch before the topic was tiered.
    let batch = batches(&bytes, 0).next().filter(|it| it.base <= offset);
    batch.map_or(cached < uploaded, |it| it.leader_epoch != uploaded.get())
}
