//! Corelog's RestoreTieredTopic API.

use protocol::ErrorCode;
use protocol::kafka::offset_for_leader_epoch::OffsetForLeaderPartition;
use protocol::kafka::restore_tiered_topic::RestoreTieredTopicRequest;

use super::super::{ClientError, Peer};
use super::{Reply, check_error_code};

impl Peer {
    /// Returns the highest leader epoch up to `leader_epoch` in a partition that this broker leads,
    /// and the offset at which it ends (KIP-101). `None` if the partition has not reached it.
    pub(crate) async fn epoch_end(
        &self,
        (topic, partition): (&str, i32),
        leader_epoch: i32,
    ) -> Result<Option<(i32, i64)>, ClientError> {
        let query = OffsetForLeaderPartition { partition, current_leader_epoch: -1, leader_epoch };
        let found = crate::wire::epochs::epoch_ends(self.kafka()?, &[(topic, query)]).await?.pop();
        let (epoch, end) = found
            .unwrap_or(Err(ErrorCode::UnknownServerError))
            .map_err(|code| ClientError::Rejected { code, message: None })?;
        Ok((end >= 0).then_some((epoch, end)))
    }

    /// Sends an encoded controller command.
    pub(crate) async fn restore_tiered_topic(&self, command: &[u8]) -> Result<(), ClientError> {
        let shared = &self.kafka()?.shared;
        let reply = shared.call(&RestoreTieredTopicRequest { command }).await?;
        let body = shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)
    }
}
