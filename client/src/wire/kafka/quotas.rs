//! Kafka admin requests for client quotas (KIP-546).

use metadata::quota::{EntityName, QuotaEntity};
use protocol::kafka::alter_client_quotas::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};
use protocol::kafka::describe_client_quotas::DescribeClientQuotasRequest;

use super::super::ClientError;
use super::{KafkaConnection, Reply, check_error_code};
use crate::admin::quotas::ClientQuota;

impl KafkaConnection {
    pub(crate) async fn list_quotas(&self) -> Result<Vec<ClientQuota>, ClientError> {
        let reply = self.shared.call(&DescribeClientQuotasRequest::default()).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)?;
        // Entries with an entity type that this client does not support are skipped.
        let quotas = body.entries.iter().flatten().filter_map(|entry| {
            let mut entity = QuotaEntity::default();
            for component in &entry.entity {
                let name = component.entity_name.map(|it| EntityName::Exactly(it.to_owned()));
                *entity.component_mut(component.entity_type)? =
                    Some(name.unwrap_or(EntityName::Default));
            }
            let values = entry.values.iter().map(|it| (it.key.to_owned(), it.value));
            Some(ClientQuota { entity, values: values.collect() })
        });
        Ok(quotas.collect())
    }

    pub(crate) async fn alter_quotas(
        &self,
        entity: &QuotaEntity,
        changes: &[(String, Option<f64>)],
    ) -> Result<(), ClientError> {
        let entity = entity
            .names()
            .map(|(entity_type, name)| EntityData { entity_type, entity_name: name.name() });
        let ops = changes.iter().map(|(key, value)| OpData {
            key,
            value: value.unwrap_or_default(),
            remove: value.is_none(),
        });
        let entries = vec![EntryData { entity: entity.collect(), ops: ops.collect() }];
        let request = AlterClientQuotasRequest { entries, validate_only: false };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        body.entries.iter().try_for_each(|it| check_error_code(it.error_code, it.error_message))
    }
}
