//! Corelog's RestoreTopic and PurgeTopic APIs.

use protocol::TopicId;
use protocol::kafka::purge_topic::PurgeTopicRequest;
use protocol::kafka::restore_topic::RestoreTopicRequest;

use super::super::{ClientError, Peer};
use super::{Reply, check_error_code};

impl Peer {
    pub(crate) async fn restore_topic(
        &self,
        request: &RestoreTopicRequest<'_>,
    ) -> Result<TopicId, ClientError> {
        let shared = &self.kafka()?.shared;
        let reply = shared.call(request).await?;
        let body = shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)?;
        Ok(body.topic_id)
    }

    pub(crate) async fn purge_topic(
        &self,
        request: &PurgeTopicRequest<'_>,
    ) -> Result<TopicId, ClientError> {
        let shared = &self.kafka()?.shared;
        let reply = shared.call(request).await?;
        let body = shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)?;
        Ok(body.topic_id)
    }
}
