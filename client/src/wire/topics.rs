//! Topic administration: create, delete, add partitions, describe and alter settings, delete
//! records. Both wire protocols use Kafka's messages for these.

use bytes::Bytes;
use protocol::error_code::ErrorCode;
use protocol::kafka::Request;
use protocol::kafka::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use protocol::kafka::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use protocol::kafka::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use protocol::kafka::delete_topics::DeleteTopicsRequest;
use protocol::kafka::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
};
use protocol::kafka::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use protocol::wire::{Version, Wire};

use super::sasl::{KafkaTransport, read};
use super::{ApiStatus, ClientError, Connection, OffsetPart, Peer};
use crate::admin::model::{ConfigChange, ConfigEntry, ConfigSource, NewTopic};

/// The owner of settings.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ConfigResource<'a> {
    Topic(&'a str),
    /// A broker by its id, or the cluster-wide defaults by the empty string.
    Broker(&'a str),
    Group(&'a str),
}

/// The last DeleteTopics version that identifies topics only by name.
const DELETE_BY_NAME: i16 = 5;

/// The operations of IncrementalAlterConfigs (KIP-339).
const SET: i8 = 0;
const DELETE: i8 = 1;

fn status(error: ErrorCode, message: Option<&str>) -> ApiStatus {
    ApiStatus { error, message: message.map(str::to_owned) }
}

impl Peer {
    fn timeout_ms(&self) -> i32 {
        each!(self, connection => connection.timeout_ms())
    }

    async fn send<'q, Q: Request + Wire<'q>>(
        &self,
        request: &Q,
        newest: i16,
    ) -> Result<(Bytes, Version), ClientError> {
        each!(self, connection => connection.send_kafka(request, newest).await)
    }

    /// Decodes the response to a request of type `Q`.
    fn response_to<'r, Q: Request>(
        &self,
        _request: &Q,
        (body, version): &'r (Bytes, Version),
    ) -> Result<Q::Response<'r>, ClientError> {
        Ok(each!(self, connection => read(connection, body, *version))?)
    }

    /// Closes the connection and returns the error for a response that omits the requested
    /// resource.
    fn missing_from_response(&self, about: &str) -> ClientError {
        let message = format!("the response has no entry for {about:?}");
        each!(self, connection => connection.channel().malformed(message)).into()
    }

    pub(crate) async fn create_topic(&self, topic: &NewTopic) -> Result<ApiStatus, ClientError> {
        let configs = topic.configs.iter();
        let request = CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: &topic.name,
                num_partitions: topic.partitions.unwrap_or(-1),
                replication_factor: topic.replication_factor.unwrap_or(-1),
                assignments: Vec::new(),
                configs: configs
                    .map(|(name, value)| CreatableTopicConfig { name, value: Some(value) })
                    .collect(),
            }],
            timeout_ms: self.timeout_ms(),
            validate_only: topic.validate_only,
        };
        let reply = self.send(&request, i16::MAX).await?;
        let body = self.response_to(&request, &reply)?;
        let result = body.topics.iter().find(|result| result.name == topic.name);
        let result = result.ok_or_else(|| self.missing_from_response(&topic.name))?;
        Ok(status(result.error_code, result.error_message))
    }

    pub(crate) async fn delete_topic(&self, name: &str) -> Result<ApiStatus, ClientError> {
        let request = DeleteTopicsRequest {
            topics: Vec::new(),
            topic_names: vec![name],
            timeout_ms: self.timeout_ms(),
        };
        let reply = self.send(&request, DELETE_BY_NAME).await?;
        let body = self.response_to(&request, &reply)?;
        let result = body.responses.iter().find(|result| result.name == Some(name));
        let result = result.ok_or_else(|| self.missing_from_response(name))?;
        Ok(status(result.error_code, result.error_message))
    }

    pub(crate) async fn create_partitions(
        &self,
        name: &str,
        count: i32,
    ) -> Result<ApiStatus, ClientError> {
        let request = CreatePartitionsRequest {
            topics: vec![CreatePartitionsTopic { name, count, assignments: None }],
            timeout_ms: self.timeout_ms(),
            validate_only: false,
        };
        let reply = self.send(&request, i16::MAX).await?;
        let body = self.response_to(&request, &reply)?;
        let result = body.results.iter().find(|result| result.name == name);
        let result = result.ok_or_else(|| self.missing_from_response(name))?;
        Ok(status(result.error_code, result.error_message))
    }

    pub(crate) async fn describe_configs(
        &self,
        resource: ConfigResource<'_>,
    ) -> Result<Result<Vec<ConfigEntry>, ApiStatus>, ClientError> {
        self.describe_configs_with(resource, false, None).await
    }

    /// With `is_detailed`, also requests the documentation and the synonyms.
    pub(crate) async fn describe_configs_with(
        &self,
        resource: ConfigResource<'_>,
        is_detailed: bool,
        keys: Option<&[&str]>,
    ) -> Result<Result<Vec<ConfigEntry>, ApiStatus>, ClientError> {
        let (resource_type, name) = wire_resource(resource);
        let request = DescribeConfigsRequest {
            resources: vec![DescribeConfigsResource {
                resource_type,
                resource_name: name,
                configuration_keys: keys.map(Vec::from),
            }],
            include_synonyms: is_detailed,
            include_documentation: is_detailed && keys.is_none(),
        };
        let reply = self.send(&request, i16::MAX).await?;
        let body = self.response_to(&request, &reply)?;
        let result = body.results.iter().find(|result| result.resource_name == name);
        let result = result.ok_or_else(|| self.missing_from_response(name))?;
        if result.error_code.is_error() {
            return Ok(Err(status(result.error_code, result.error_message)));
        }
        Ok(Ok(result.configs.iter().map(entry).collect()))
    }

    pub(crate) async fn alter_configs(
        &self,
        resource: ConfigResource<'_>,
        changes: &[ConfigChange],
    ) -> Result<ApiStatus, ClientError> {
        let (resource_type, name) = wire_resource(resource);
        let configs = changes.iter().map(|change| match change {
            ConfigChange::Set(name, value) => {
                AlterableConfig { name, config_operation: SET, value: Some(value) }
            }
            ConfigChange::Reset(name) => {
                AlterableConfig { name, config_operation: DELETE, value: None }
            }
        });
        let request = IncrementalAlterConfigsRequest {
            resources: vec![AlterConfigsResource {
                resource_type,
                resource_name: name,
                configs: configs.collect(),
            }],
            validate_only: false,
        };
        let reply = self.send(&request, i16::MAX).await?;
        let body = self.response_to(&request, &reply)?;
        let result = body.responses.iter().find(|result| result.resource_name == name);
        let result = result.ok_or_else(|| self.missing_from_response(name))?;
        Ok(status(result.error_code, result.error_message))
    }

    /// Advances a partition's log start offset to `offset` (-1 for the end) and returns the new
    /// value.
    pub(crate) async fn delete_records(
        &self,
        part: &OffsetPart,
        offset: i64,
    ) -> Result<Result<i64, ApiStatus>, ClientError> {
        let partition = DeleteRecordsPartition { partition_index: part.partition, offset };
        let request = DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic {
                name: &part.topic.name,
                partitions: vec![partition],
            }],
            timeout_ms: self.timeout_ms(),
        };
        let reply = self.send(&request, i16::MAX).await?;
        let body = self.response_to(&request, &reply)?;
        let mut results = body.topics.iter().flat_map(|topic| &topic.partitions);
        let result = results.find(|result| result.partition_index == part.partition);
        let result = result.ok_or_else(|| self.missing_from_response(&part.topic.name))?;
        if result.error_code.is_error() {
            return Ok(Err(status(result.error_code, None)));
        }
        Ok(Ok(result.low_watermark))
    }
}

/// Returns a resource's type code and name as sent on the wire.
fn wire_resource(resource: ConfigResource<'_>) -> (i8, &str) {
    match resource {
        ConfigResource::Topic(name) => (2, name),
        ConfigResource::Broker(id) => (4, id),
        ConfigResource::Group(name) => (32, name),
    }
}

fn entry(config: &DescribeConfigsResourceResult<'_>) -> ConfigEntry {
    let synonyms = config.synonyms.iter().filter_map(|it| {
        Some((it.name.to_owned(), ConfigSource::from_code(it.source.into()), it.value?.to_owned()))
    });
    ConfigEntry {
        documentation: config.documentation.map(str::to_owned),
        inherited: synonyms.filter(|it| it.1 != ConfigSource::Topic).collect(),
        name: config.name.to_owned(),
        value: config.value.map(str::to_owned),
        source: ConfigSource::from_code(config.config_source.into()),
        is_read_only: config.read_only,
        is_sensitive: config.is_sensitive,
    }
}
