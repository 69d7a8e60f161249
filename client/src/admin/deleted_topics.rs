//! Lists, restores and purges deleted topics. Only Corelog supports this.

use inspect::Query;
use inspect::disk::{DeletedTopicReport, DeletedTopicsQuery};
use protocol::kafka::purge_topic::PurgeTopicRequest;
use protocol::kafka::restore_topic::RestoreTopicRequest;
use protocol::{ErrorCode, TopicId};

use super::{Admin, check_topic_status};
use crate::error::ClientError;
use crate::wire::Peer;

impl Admin {
    /// Lists the deleted topics that can be restored, most recently deleted first (Inspect).
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the principal may not describe the cluster, or the broker does
    /// not support the query.
    pub async fn deleted_topics(&self) -> Result<Vec<DeletedTopicReport>, ClientError> {
        list_deleted(&self.peer().await?).await
    }

    /// Deletes a topic, and then lists the deleted topics on the same broker, because another
    /// broker may not have applied the deletion yet. Returns `None` if only the listing fails.
    ///
    /// # Errors
    /// Same as [`Self::delete_topic`].
    pub async fn delete_topic_and_list_deleted(
        &self,
        name: &str,
    ) -> Result<Option<Vec<DeletedTopicReport>>, ClientError> {
        let peer = self.peer().await?;
        let status = peer.delete_topic(name).await?;
        self.cluster.invalidate_topic(name);
        check_topic_status(name, status)?;
        Ok(list_deleted(&peer).await.ok())
    }

    /// Restores the deleted topic that was named `name`, and returns its id (RestoreTopic). Without
    /// `id`, the most recently deleted topic with that name is restored. With `new_name`, the topic
    /// gets that name. Committed offsets of groups are not restored.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if no such topic can be restored, a topic with the name exists, or
    /// the principal is not authorized.
    pub async fn restore_topic(
        &self,
        name: &str,
        id: Option<TopicId>,
        new_name: Option<&str>,
    ) -> Result<TopicId, ClientError> {
        let request = RestoreTopicRequest { name, topic_id: id.unwrap_or_default(), new_name };
        let restored = self.peer().await?.restore_topic(&request).await;
        self.cluster.invalidate_topic(new_name.unwrap_or(name));
        restored
    }

    /// Removes the records of the deleted topic that was named `name`, and returns its id
    /// (PurgeTopic). Without `id`, the most recently deleted topic with that name is purged.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if no such topic is kept, or the principal is not authorized.
    pub async fn purge_topic(
        &self,
        name: &str,
        id: Option<TopicId>,
    ) -> Result<TopicId, ClientError> {
        let request = PurgeTopicRequest { name, topic_id: id.unwrap_or_default() };
        self.peer().await?.purge_topic(&request).await
    }
}

async fn list_deleted(peer: &Peer) -> Result<Vec<DeletedTopicReport>, ClientError> {
    let report = peer.kafka()?.inspect(DeletedTopicsQuery::NAME, b"{}").await?;
    serde_json::from_slice(&report).map_err(|error| ClientError::Rejected {
        code: ErrorCode::UnknownServerError,
        message: Some(format!("invalid list of deleted topics: {error}")),
    })
}
