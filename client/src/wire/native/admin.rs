//! Native admin requests for topics: create, delete, add partitions, describe and alter settings,
//! delete records.

use protocol::native::configs::{
    AlterConfigs, Change, Changes, ConfigQuery, DescribeConfigs, DescribeConfigsResponseView,
    Resource,
};
use protocol::native::offsets::{DeleteRecords, Deletion};
use protocol::native::topics::{CreatePartitions, CreateTopics, DeleteTopics, TopicRef};
use protocol::native::{Encoder, FrameError, Kind, outcomes, topics};

use super::super::{ApiStatus, ClientError, OffsetPart};
use super::{NativeConnection, non_empty, wire_partition};
use crate::admin::model::{ConfigChange, ConfigEntry, ConfigSource, NewTopic};

impl NativeConnection {
    pub(crate) async fn create_topic(&self, topic: &NewTopic) -> Result<ApiStatus, ClientError> {
        let configs: Vec<(&str, &str)> =
            topic.configs.iter().map(|(name, value)| (&**name, &**value)).collect();
        let topics = [topics::NewTopic {
            name: &topic.name,
            partitions: topic.partitions.unwrap_or(-1),
            replicas: topic.replication_factor.unwrap_or(-1),
            configs: &configs,
        }];
        let timeout_ms = self.timeout_ms();
        let request = CreateTopics { topics: &topics, timeout_ms, dry_run: topic.validate_only };
        self.call_single(Kind::CreateTopics, |correlation, encoder| {
            request.encode(correlation, encoder)
        })
        .await
        .map(|(status, _)| status)
    }

    pub(crate) async fn delete_topic(&self, name: &str) -> Result<ApiStatus, ClientError> {
        let topics = [TopicRef::Name(name)];
        let request = DeleteTopics { topics: &topics, timeout_ms: self.timeout_ms() };
        self.call_single(Kind::DeleteTopics, |correlation, encoder| {
            request.encode(correlation, encoder)
        })
        .await
        .map(|(status, _)| status)
    }

    pub(crate) async fn create_partitions(
        &self,
        name: &str,
        count: i32,
    ) -> Result<ApiStatus, ClientError> {
        let topics = [(name, count)];
        let timeout_ms = self.timeout_ms();
        let request = CreatePartitions { topics: &topics, timeout_ms, dry_run: false };
        let kind = Kind::CreatePartitions;
        self.call_single(kind, |correlation, encoder| request.encode(correlation, encoder))
            .await
            .map(|(status, _)| status)
    }

    pub(crate) async fn describe_configs(
        &self,
        resource: Resource<'_>,
    ) -> Result<Result<Vec<ConfigEntry>, ApiStatus>, ClientError> {
        let resources = [ConfigQuery { resource, keys: &[] }];
        let request = DescribeConfigs { resources: &resources };
        let response =
            self.call(|correlation, encoder| request.encode(correlation, encoder)).await?;
        let frame = self.frame(&response)?;
        let view = self.read(DescribeConfigsResponseView::read(&frame))?;
        let Some(described) = view.resources().next() else {
            return Err(self.channel().malformed("the response contains no resource").into());
        };
        if described.error().is_error() {
            let message = non_empty(described.message());
            return Ok(Err(ApiStatus { error: described.error(), message }));
        }
        let entries = described.entries().map(|entry| ConfigEntry {
            name: entry.name.to_owned(),
            value: entry.value.map(str::to_owned),
            source: ConfigSource::from_code(entry.source.into()),
            is_read_only: entry.read_only,
            is_sensitive: entry.sensitive,
        });
        Ok(Ok(entries.collect()))
    }

    pub(crate) async fn alter_configs(
        &self,
        resource: Resource<'_>,
        changes: &[ConfigChange],
    ) -> Result<ApiStatus, ClientError> {
        let changes: Vec<(&str, Change<'_>)> = changes
            .iter()
            .map(|change| match change {
                ConfigChange::Set(name, value) => (&**name, Change::Set(value)),
                ConfigChange::Reset(name) => (&**name, Change::Delete),
            })
            .collect();
        let resources = [Changes { resource, changes: &changes }];
        let request = AlterConfigs { resources: &resources, dry_run: false };
        self.call_single(Kind::AlterConfigs, |correlation, encoder| {
            request.encode(correlation, encoder)
        })
        .await
        .map(|(status, _)| status)
    }

    pub(crate) async fn delete_records(
        &self,
        part: &OffsetPart,
        offset: i64,
    ) -> Result<Result<i64, ApiStatus>, ClientError> {
        let partition = wire_partition(&part.topic, part.partition);
        let entries = [Deletion { partition, before: offset }];
        let request = DeleteRecords { entries: &entries, timeout_ms: self.timeout_ms() };
        let kind = Kind::DeleteRecords;
        let (status, start) = self
            .call_single(kind, |correlation, encoder| request.encode(correlation, encoder))
            .await?;
        Ok(if status.error.is_error() { Err(status) } else { Ok(start) })
    }

    /// Sends a request about a single resource. Returns its status and, for DeleteRecords, the new
    /// log start offset.
    async fn call_single(
        &self,
        kind: Kind,
        encode: impl for<'e> FnOnce(u64, &'e mut Encoder) -> Result<&'e [u8], FrameError>,
    ) -> Result<(ApiStatus, i64), ClientError> {
        let response = self.call(encode).await?;
        let frame = self.frame(&response)?;
        let view = self.read(outcomes::AdminResponseView::read(&frame, kind))?;
        let Some(outcome) = view.outcomes().next() else {
            return Err(self.channel().malformed("the response contains no result").into());
        };
        let status = ApiStatus { error: outcome.error, message: non_empty(outcome.message) };
        Ok((status, outcome.log_start_offset))
    }
}
