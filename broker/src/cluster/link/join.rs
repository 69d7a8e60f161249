//! Registers the broker with the controller.

use std::rc::Rc;

use metadata::control::{Command, Lost, Registration, Reply};
use metadata::record::BrokerRecord;
use protocol::{ErrorCode, Offset};

use super::tail::MetadataTail;
use super::{ControllerLink, RETRY_BACKOFF};
use crate::cluster::inventory;
use crate::controller_client::decide::{self, ChangeError};
use crate::shard::Shard;

const LOGS_PER_COMMAND: usize = 5_000;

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
        let unassigned =
            inventory::unassigned_logs(tail.image(), self.record.broker, &logs_on_disk);
        for logs in unassigned.chunks(LOGS_PER_COMMAND) {
            tracing::info!(
                count = logs.len(),
                "reporting logs that the recovered metadata does not assign to this broker"
            );
            let command = Command::RecoverReplicas(self.record.broker, logs.to_vec());
            let (version, _) = self.send_until_processed(shard, &command).await?;
            self.catch_up(shard, tail, Some(version)).await?;
        }
        self.persisted.update(shard, tail.image(), Some(self.record.broker)).await?;
        Ok(logs_on_disk)
    }

    async fn send_until_processed(
        &self,
        shard: &Shard,
        command: &Command,
    ) -> Result<(Offset, Reply), ChangeError> {
        loop {
            match self.send_command(command).await {
                Ok(response) => return Ok(response),
                Err(error) => self.requests.back_off(&shard.world, &error).await,
            }
            if shard.world.is_stopping() {
                return Err(ChangeError::Stopping);
            }
        }
    }

    pub(super) async fn register(&self, shard: &Shard, lost: Lost) -> Result<i64, ChangeError> {
        let broker = BrokerRecord { epoch: self.persisted.registration(), ..self.record.clone() };
        let registration = Registration { broker, lost };
        loop {
            let command = Command::RegisterBroker(registration.clone());
            let (_, reply) = self.send_until_processed(shard, &command).await?;
            match reply {
                Reply::Registered(Ok(epoch)) => {
                    tracing::info!(epoch, "registered with the controller");
                    self.epoch.set(epoch);
                    return Ok(epoch);
                }
                // The previous process with this broker id may have just died and not be fenced
                // yet.
                Reply::Registered(Err(api_error))
                    if api_error.code == ErrorCode::DuplicateBrokerRegistration =>
                {
                    tracing::warn!(%api_error, "broker id is still registered by another process; retrying registration");
                    shard.world.sleep(10 * RETRY_BACKOFF).await;
                    if shard.world.is_stopping() {
                        return Err(ChangeError::Stopping);
                    }
                }
                Reply::Registered(Err(api_error)) => return Err(ChangeError::Rejected(api_error)),
                _ => return Err(ChangeError::Rejected(decide::unexpected())),
            }
        }
    }
}
