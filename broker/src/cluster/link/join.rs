//! The first registration of a starting broker.

use std::rc::Rc;

use metadata::control::Lost;
use protocol::Offset;

use super::ControllerLink;
use super::tail::MetadataTail;
use crate::cluster::inventory;
use crate::controller_client::decide::ChangeError;
use crate::shard::Shard;

impl ControllerLink {
    /// Registers the broker and fetches the metadata up to its registration. Returns the logs in
    /// the data directory.
    pub(super) async fn join(
        &self,
        shard: &Rc<Shard>,
        tail: &mut MetadataTail,
    ) -> Result<Vec<inventory::ShardInventory>, ChangeError> {
        self.catch_up(shard, tail, None).await?;
        self.persisted.update(shard, tail.image(), None).await?;
        let logs_on_disk = inventory::collect(shard).await?;
        if self.persisted.is_outdated(tail.image(), &self.record) {
            tracing::warn!(
                "the data directory is a copy from before this broker's last start; its logs will be replicated again from other replicas, where they exist"
            );
        }
        // The controller must be informed of replicas that lost data before it can elect them as
        // leaders.
        let lost = inventory::lost_replicas(shard, tail.image(), &logs_on_disk);
        for partition in &lost {
            tracing::warn!(%partition, "the log is missing or has lost records; it will be replicated again if other replicas exist");
        }
        let lost = if lost.is_empty() { Lost::Nothing } else { Lost::Logs(lost) };
        let epoch = self.register(shard, lost).await?;
        self.catch_up(shard, tail, Offset::new(epoch)).await?;
        self.persisted.update(shard, tail.image(), Some(self.record.broker)).await?;
        Ok(logs_on_disk)
    }
}
