//! UpdateFeatures (key 57), versions 0 to 2: changes the cluster's finalized feature levels.

use metadata::acl::{Operation, ResourceType};
use metadata::control::{Command, FeatureUpdate, Mode, Reply, UpgradeType};
use protocol::ErrorCode;
use protocol::kafka::update_features::{
    FeatureUpdateKey, UpdatableFeatureResult, UpdateFeaturesRequest, UpdateFeaturesResponse,
};

use super::{Request, RequestError};
use crate::controller_client::decide::{decide, unexpected};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, denied_message};

/// Forwards the updates to the controller, which applies all of them or none.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<UpdateFeaturesRequest<'_>>()?;
    if !authorizer.authorize_cluster(Operation::Alter) {
        return request.encode_response(&UpdateFeaturesResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed,
            error_message: Some(denied_message(ResourceType::Cluster)),
            ..UpdateFeaturesResponse::default()
        });
    }
    let update = |update: &FeatureUpdateKey<'_>| FeatureUpdate {
        name: update.feature.to_owned(),
        level: update.max_version_level,
        kind: match update.upgrade_type {
            _ if update.allow_downgrade => UpgradeType::SafeDowngrade,
            1 => UpgradeType::Upgrade,
            2 => UpgradeType::SafeDowngrade,
            3 => UpgradeType::UnsafeDowngrade,
            _ => UpgradeType::Unknown,
        },
    };
    let updates = request.shard.world.collect(body.feature_updates.iter().map(update)).await;
    let mode = if body.validate_only { Mode::Validate } else { Mode::Apply };
    let updated = match decide(&request.shard, Command::UpdateFeatures(updates, mode)).await {
        Ok(Reply::UpdatedFeatures(result)) => result,
        Ok(_) => Err(unexpected()),
        Err(api_error) => Err(api_error),
    };
    if !body.validate_only {
        request
            .audit_many(
                body.feature_updates.iter().map(|it| it.feature),
                std::iter::repeat(&updated),
            )
            .await;
    }
    match &updated {
        Ok(()) => {
            let done = body.feature_updates.iter().map(|update| UpdatableFeatureResult {
                feature: update.feature,
                ..UpdatableFeatureResult::default()
            });
            request.encode_response(&UpdateFeaturesResponse {
                results: done.collect(),
                ..UpdateFeaturesResponse::default()
            })
        }
        Err(api_error) => request.encode_response(&UpdateFeaturesResponse {
            error_code: api_error.code,
            error_message: Some(&api_error.message),
            ..UpdateFeaturesResponse::default()
        }),
    }
}
