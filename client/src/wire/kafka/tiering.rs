//! Corelog's RestoreTieredTopic API.

use protocol::kafka::restore_tiered_topic::RestoreTieredTopicRequest;

use super::super::{ClientError, Peer};
use super::{Reply, check_error_code};

impl Peer {
    /// Sends an encoded controller command.
    pub(crate) async fn restore_tiered_topic(&self, command: &[u8]) -> Result<(), ClientError> {
        let shared = &self.kafka()?.shared;
        let reply = shared.call(&RestoreTieredTopicRequest { command }).await?;
        let body = shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)
    }
}
