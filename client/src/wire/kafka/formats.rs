//! Reads and raises the cluster's format level, which the Kafka protocol exposes as a feature
//! (KIP-584).

use protocol::formats::FORMATS;
use protocol::kafka::api_versions::ApiVersionsRequest;
use protocol::kafka::update_features::{FeatureUpdateKey, UpdateFeaturesRequest};

use super::super::ClientError;
use super::{KafkaConnection, Reply, check_error_code};
use crate::admin::formats::FormatLevels;

impl KafkaConnection {
    /// Returns the cluster's format level.
    pub(crate) async fn formats(&self) -> Result<Option<FormatLevels>, ClientError> {
        let request = ApiVersionsRequest {
            client_software_name: "corelog",
            client_software_version: env!("CARGO_PKG_VERSION"),
            ..ApiVersionsRequest::default()
        };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, None)?;
        let level = body.finalized_features.iter().find(|it| it.name == FORMATS);
        let known = body.supported_features.iter().find(|it| it.name == FORMATS);
        Ok(level.zip(known).map(|(level, known)| FormatLevels {
            level: level.max_version_level,
            supported: known.max_version,
        }))
    }

    /// Raises the format level or, with `dry_run`, only validates the change.
    pub(crate) async fn raise_formats(&self, level: i16, dry_run: bool) -> Result<(), ClientError> {
        let update =
            FeatureUpdateKey { feature: FORMATS, max_version_level: level, ..Default::default() };
        let request = UpdateFeaturesRequest {
            feature_updates: vec![update],
            validate_only: dry_run,
            ..Default::default()
        };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)
    }
}
