//! Requests for client quotas and broker registrations, which only the Kafka protocol has.

use metadata::quota::QuotaEntity;

use super::Peer;
use crate::admin::quotas::ClientQuota;
use crate::error::ClientError;

impl Peer {
    pub(crate) async fn list_quotas(&self) -> Result<Vec<ClientQuota>, ClientError> {
        self.kafka()?.list_quotas().await
    }

    pub(crate) async fn alter_quotas(
        &self,
        entity: &QuotaEntity,
        changes: &[(String, Option<f64>)],
    ) -> Result<(), ClientError> {
        self.kafka()?.alter_quotas(entity, changes).await
    }

    pub(crate) async fn unregister_broker(&self, broker: i32) -> Result<(), ClientError> {
        self.kafka()?.unregister_broker(broker).await
    }
}
