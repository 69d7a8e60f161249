//! Disaster recovery from an object store.

use metadata::control::{COMMAND_BYTES_MAX, Command};
use metadata::remote::RestoredTopic;
use protocol::error_code::ErrorCode;

use super::Admin;
use crate::error::ClientError;

impl Admin {
    /// Creates a topic of a lost cluster with its old id and its remote segments
    /// (RestoreTieredTopic). Needs `ALTER` on the cluster.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with [`ErrorCode::TopicAlreadyExists`] if the name is taken, or
    /// with [`ErrorCode::MessageTooLarge`] if the topic has more than about 60,000 segments.
    pub async fn restore_tiered_topic(&self, topic: RestoredTopic) -> Result<(), ClientError> {
        let (name, mut command) = (topic.name.clone(), Vec::new());
        Command::RestoreTieredTopic(topic).encode(&mut command);
        if command.len() > COMMAND_BYTES_MAX {
            let message = Some(format!("topic {name} has too many remote segments to restore"));
            return Err(ClientError::Rejected { code: ErrorCode::MessageTooLarge, message });
        }
        let restored = self.peer().await?.restore_tiered_topic(&command).await;
        self.cluster.invalidate_topic(&name);
        restored
    }
}
