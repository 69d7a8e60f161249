//! ListConfigResources (key 74), versions 0 and 1: lists the resources that have configs
//! (KIP-1142).

use metadata::Resource;
use metadata::acl::Operation;
use protocol::ErrorCode;
use protocol::kafka::list_config_resources::{
    ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse,
};

use super::{Request, RequestError};
use crate::controller_client::configs::resource;
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// The resource types listed if the request names none.
const ALL: [i8; 5] = [
    resource::TOPIC,
    resource::BROKER,
    resource::BROKER_LOGGER,
    resource::CLIENT_METRICS,
    resource::GROUP,
];

/// Lists the resources of the requested types.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<ListConfigResourcesRequest>()?;
    if !authorizer.authorize_cluster(Operation::DescribeConfigs) {
        return request.encode_response(&ListConfigResourcesResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed,
            ..ListConfigResourcesResponse::default()
        });
    }
    let requested = match (request.version.number, body.resource_types.as_slice()) {
        // Version 0 lists only client metrics subscriptions.
        (0, _) => &[resource::CLIENT_METRICS][..],
        (_, []) => &ALL,
        (_, types) => types,
    };
    if requested.iter().any(|kind| !ALL.contains(kind)) {
        return request.encode_response(&ListConfigResourcesResponse {
            error_code: ErrorCode::UnsupportedVersion,
            ..ListConfigResourcesResponse::default()
        });
    }
    let image = request.shard.view.image();
    let brokers: Vec<String> = image.brokers().map(|broker| broker.broker.to_string()).collect();
    let groups: Vec<&str> = image
        .configured()
        .filter_map(|resource| match resource {
            Resource::Group(name) => Some(name.as_str()),
            _ => None,
        })
        .collect();
    let mut resources = Vec::new();
    for kind in ALL.into_iter().filter(|kind| requested.contains(kind)) {
        let named = |resource_name| ConfigResource { resource_name, resource_type: kind };
        match kind {
            resource::TOPIC => resources.extend(image.topics().map(|topic| named(&topic.name))),
            resource::BROKER | resource::BROKER_LOGGER => {
                resources.extend(brokers.iter().map(|broker| named(broker)));
            }
            resource::GROUP => resources.extend(groups.iter().map(|group| named(group))),
            // Client metrics subscriptions cannot be configured yet.
            _ => {}
        }
    }
    request.encode_response(&ListConfigResourcesResponse {
        config_resources: resources,
        ..ListConfigResourcesResponse::default()
    })
}
