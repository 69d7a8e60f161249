//! The status and the controls of the balancer.

use inspect::balancer::{AlterBalancer, BalancerQuery, BalancerReport};
use protocol::error_code::ErrorCode;

use super::inspect::send;
use super::{Admin, NamedPartition};
use crate::error::ClientError;

/// Keeps a request within the size limit of Inspect, even with the longest topic names.
const PARTITIONS_PER_REQUEST: usize = 900;

impl Admin {
    /// Returns what the balancer is doing, or `None` if the cluster has none: it is Apache Kafka,
    /// or its format level is below 7.
    ///
    /// # Errors
    /// [`ClientError`] if there is no controller, or the principal may not describe the cluster.
    pub async fn balancer_status(
        &self,
        query: BalancerQuery,
    ) -> Result<Option<BalancerReport>, ClientError> {
        if !self.has_inspect().await? {
            return Ok(None);
        }
        match send(&self.peer().await?, &"any", &query).await {
            Err(ClientError::Rejected { code: ErrorCode::UnsupportedVersion, .. }) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Pauses or resumes the balancer, or changes what it leaves alone.
    ///
    /// # Errors
    /// [`ClientError`] if the cluster has no balancer or no controller, the principal may not alter
    /// the cluster, or the change names an unknown broker.
    pub async fn alter_balancer(&self, change: &AlterBalancer) -> Result<(), ClientError> {
        send(&self.peer().await?, &"any", change).await
    }

    /// Lets the balancer move these partitions again, if the cluster has a balancer.
    ///
    /// # Errors
    /// As [`Self::alter_balancer`].
    pub async fn unpin(&self, partitions: &[NamedPartition]) -> Result<(), ClientError> {
        if !partitions.is_empty() && self.balancer_status(BalancerQuery::default()).await?.is_some()
        {
            for part in partitions.chunks(PARTITIONS_PER_REQUEST) {
                self.alter_balancer(&AlterBalancer::Unpin(part.to_vec())).await?;
            }
        }
        Ok(())
    }
}
