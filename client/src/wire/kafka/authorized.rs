//! The operations that the principal may perform on a resource (KIP-430).

use protocol::kafka::consumer_group_describe::ConsumerGroupDescribeRequest;
use protocol::kafka::describe_cluster::DescribeClusterRequest;
use protocol::kafka::describe_groups::DescribeGroupsRequest;
use protocol::kafka::metadata::{MetadataRequest, MetadataRequestTopic};
use protocol::kafka::share_group_describe::ShareGroupDescribeRequest;
use protocol::kafka::streams_group_describe::StreamsGroupDescribeRequest;

use super::super::ClientError;
use super::{KafkaConnection, Reply};
use crate::admin::{AuthorizedResource, GroupKind};

impl KafkaConnection {
    /// Returns a bit field, indexed by the operation's code.
    pub(crate) async fn authorized_operations(
        &self,
        resource: AuthorizedResource<'_>,
    ) -> Result<i32, ClientError> {
        macro_rules! of_group {
            ($request:ident { $field:ident: $group:ident }) => {{
                let mut request = $request { $field: vec![$group], ..Default::default() };
                request.include_authorized_operations = true;
                let reply = self.shared.call(&request).await?;
                let body = self.shared.read(&reply, Reply::body)?;
                body.groups.first().map_or(0, |group| group.authorized_operations)
            }};
        }
        Ok(match resource {
            AuthorizedResource::Cluster => {
                let request = DescribeClusterRequest {
                    include_cluster_authorized_operations: true,
                    ..Default::default()
                };
                let reply = self.shared.call(&request).await?;
                self.shared.read(&reply, Reply::body)?.cluster_authorized_operations
            }
            AuthorizedResource::Topic(name) => {
                let topic = MetadataRequestTopic { name: Some(name), ..Default::default() };
                let request = MetadataRequest {
                    topics: Some(vec![topic]),
                    allow_auto_topic_creation: false,
                    include_topic_authorized_operations: true,
                    ..Default::default()
                };
                let reply = self.shared.call(&request).await?;
                let body = self.shared.read(&reply, Reply::body)?;
                body.topics.first().map_or(0, |topic| topic.topic_authorized_operations)
            }
            AuthorizedResource::Group(id, GroupKind::Classic) => {
                of_group!(DescribeGroupsRequest { groups: id })
            }
            AuthorizedResource::Group(id, GroupKind::Consumer) => {
                of_group!(ConsumerGroupDescribeRequest { group_ids: id })
            }
            AuthorizedResource::Group(id, GroupKind::Share) => {
                of_group!(ShareGroupDescribeRequest { group_ids: id })
            }
            AuthorizedResource::Group(id, GroupKind::Streams) => {
                of_group!(StreamsGroupDescribeRequest { group_ids: id })
            }
        })
    }
}
