//! Admin operations on client quotas (KIP-546).

use std::collections::BTreeMap;

use metadata::quota::QuotaEntity;

use super::Admin;
use crate::error::ClientError;

/// The quotas of one user, client id, combination of both, or IP address.
#[derive(Debug, Clone, PartialEq)]
pub struct ClientQuota {
    /// The clients that the quotas apply to.
    pub entity: QuotaEntity,
    /// The limits per broker, by Kafka's name such as `producer_byte_rate`.
    pub values: BTreeMap<String, f64>,
}

impl Admin {
    /// Lists all client quotas, sorted by entity (DescribeClientQuotas).
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the principal may not describe the cluster's configs.
    pub async fn list_quotas(&self) -> Result<Vec<ClientQuota>, ClientError> {
        let mut quotas = self.peer().await?.kafka()?.list_quotas().await?;
        quotas.sort_by(|one, other| one.entity.cmp(&other.entity));
        Ok(quotas)
    }

    /// Sets the named quotas of `entity`, or removes those whose value is `None`
    /// (AlterClientQuotas).
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the entity, a name or a value is invalid.
    pub async fn alter_quotas(
        &self,
        entity: &QuotaEntity,
        changes: &[(String, Option<f64>)],
    ) -> Result<(), ClientError> {
        self.peer().await?.kafka()?.alter_quotas(entity, changes).await
    }
}
