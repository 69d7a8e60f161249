//! DescribeCluster (key 60), versions 0 to 2: the cluster's id and its brokers.

use metadata::acl::{CLUSTER, ResourceType};
use metadata::record::BrokerState;
use protocol::ErrorCode;
use protocol::kafka::describe_cluster::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
};

use super::{Request, RequestError};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;
use crate::server::endpoints::{live, registered};

/// The endpoint type for brokers.
const BROKERS: i8 = 1;
/// The endpoint type for controllers, which are served only on their own addresses.
const CONTROLLERS: i8 = 2;

/// Describes the cluster.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DescribeClusterRequest>()?;
    let rejected = match body.endpoint_type {
        BROKERS => None,
        CONTROLLERS => Some((
            ErrorCode::MismatchedEndpointType,
            "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of type CONTROLLER",
        )),
        _ => Some((ErrorCode::UnsupportedEndpointType, "Unsupported endpoint type")),
    };
    if let Some((error_code, message)) = rejected {
        return request.encode_response(&DescribeClusterResponse {
            error_code,
            error_message: Some(message),
            endpoint_type: body.endpoint_type,
            ..DescribeClusterResponse::default()
        });
    }
    let shard = &request.shard;
    let image = shard.view.image();
    let select = if body.include_fenced_brokers { registered } else { live };
    let endpoints = select(shard, &image, &request.caller.listener.name);
    let is_fenced = |id| image.broker(id).is_some_and(|it| it.state == BrokerState::Fenced);
    request.encode_response(&DescribeClusterResponse {
        endpoint_type: BROKERS,
        cluster_id: &shard.node.cluster_id,
        controller_id: shard.node.broker_id.get(),
        brokers: endpoints
            .iter()
            .map(|broker| DescribeClusterBroker {
                broker_id: broker.id.get(),
                host: broker.host,
                port: broker.port.into(),
                rack: broker.rack,
                is_fenced: body.include_fenced_brokers && is_fenced(broker.id),
            })
            .collect(),
        cluster_authorized_operations: authorizer.authorized_operations(
            body.include_cluster_authorized_operations,
            ResourceType::Cluster,
            CLUSTER,
        ),
        ..DescribeClusterResponse::default()
    })
}
