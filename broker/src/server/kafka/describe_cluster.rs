//! DescribeCluster (key 60), versions 0 to 2: the cluster's id and its brokers.

use metadata::acl::{CLUSTER, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::describe_cluster::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
};

use super::{Broken, Request};
use crate::partitions::answer::Answer;
use crate::server::endpoints::seen;
use crate::server::rights::Rights;

/// The endpoint type for brokers.
const BROKERS: i8 = 1;
/// The endpoint type for controllers, which are served only on their own addresses.
const CONTROLLERS: i8 = 2;

/// Describes the cluster.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<DescribeClusterRequest>()?;
    let refused = match body.endpoint_type {
        BROKERS => None,
        CONTROLLERS => Some((
            ErrorCode::MismatchedEndpointType,
            "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of type CONTROLLER",
        )),
        _ => Some((ErrorCode::UnsupportedEndpointType, "Unsupported endpoint type")),
    };
    if let Some((error_code, message)) = refused {
        return request.answer(&DescribeClusterResponse {
            error_code,
            error_message: Some(message),
            endpoint_type: body.endpoint_type,
            ..DescribeClusterResponse::default()
        });
    }
    let shard = &request.shard;
    let image = shard.view.image();
    let seen = seen(shard, &image, &request.caller.listener.name);
    request.answer(&DescribeClusterResponse {
        endpoint_type: BROKERS,
        cluster_id: &shard.node.cluster_id,
        controller_id: shard.node.broker_id.get(),
        brokers: seen
            .iter()
            .map(|broker| DescribeClusterBroker {
                broker_id: broker.id.get(),
                host: broker.host,
                port: broker.port.into(),
                rack: broker.rack,
                is_fenced: false,
            })
            .collect(),
        cluster_authorized_operations: rights.operations(
            body.include_cluster_authorized_operations,
            ResourceType::Cluster,
            CLUSTER,
        ),
        ..DescribeClusterResponse::default()
    })
}
