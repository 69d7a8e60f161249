//! Disaster recovery from an object store.

use metadata::control::{COMMAND_BYTES_MAX, Command};
use metadata::remote::RestoredTopic;
use protocol::error_code::ErrorCode;

use super::Admin;
use crate::error::ClientError;

/// The most partitions that the controller creates for one command.
const PARTITIONS_PER_COMMAND: usize = 10_000;

impl Admin {
    /// Creates a topic of a lost cluster with its old id, or the partitions that such a topic still
    /// lacks (RestoreTieredTopic). Needs `ALTER` on the cluster.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with [`ErrorCode::TopicAlreadyExists`] if another topic has the
    /// name, or with [`ErrorCode::MessageTooLarge`] if `topic` takes more than 4 MiB.
    pub async fn restore_tiered_topic(&self, topic: RestoredTopic) -> Result<(), ClientError> {
        let (name, count) = (topic.name.clone(), topic.partitions.len());
        let command = Command::RestoreTieredTopic(topic);
        for _ in 0..count.div_ceil(PARTITIONS_PER_COMMAND).max(1) {
            let restored = self.send_restore_command(&command).await;
            self.cluster.invalidate_topic(&name);
            restored?;
        }
        Ok(())
    }

    /// Makes the cluster publish its claim on its object store.
    pub(crate) async fn claim_store(&self) -> Result<(), ClientError> {
        self.peer().await?.restore_tiered_topic(&[]).await
    }

    /// Sends one of the controller commands that a restore consists of.
    pub(crate) async fn send_restore_command(&self, command: &Command) -> Result<(), ClientError> {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        if bytes.len() > COMMAND_BYTES_MAX {
            let message = Some("it is too large to restore".to_owned());
            return Err(ClientError::Rejected { code: ErrorCode::MessageTooLarge, message });
        }
        self.peer().await?.restore_tiered_topic(&bytes).await
    }
}
