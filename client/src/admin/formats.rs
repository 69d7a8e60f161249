//! Reads and raises the cluster's format level, which is exposed as a feature flag (KIP-584).

use protocol::error_code::ErrorCode;

use super::Admin;
use crate::error::ClientError;

/// The version level of a cluster's on-disk and inter-node formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FormatLevels {
    /// The finalized level, which all nodes use.
    pub level: i16,
    /// The highest level that the queried broker supports.
    pub supported: i16,
}

impl Admin {
    /// Returns the cluster's format level (ApiVersions), or `None` if the broker's release has no
    /// format levels.
    ///
    /// # Errors
    /// [`ClientError::Channel`] if no broker responds.
    pub async fn formats(&self) -> Result<Option<FormatLevels>, ClientError> {
        self.peer().await?.kafka()?.formats().await
    }

    /// Raises the cluster's format level to `level` (UpdateFeatures, KIP-584). This cannot be
    /// undone.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if a node does not support `level` or the principal is not
    /// authorized.
    pub async fn finalize_formats(&self, level: i16) -> Result<(), ClientError> {
        self.peer().await?.kafka()?.raise_formats(level, false).await
    }

    /// Checks whether the format level can be raised to `level`, without changing it. Returns the
    /// reason if it cannot, or `None` if it can.
    ///
    /// # Errors
    /// [`ClientError::Channel`] if no broker responds; [`ClientError::Rejected`] if the principal
    /// is not authorized.
    pub async fn finalize_blocker(&self, level: i16) -> Result<Option<String>, ClientError> {
        match self.peer().await?.kafka()?.raise_formats(level, true).await {
            Ok(()) => Ok(None),
            Err(ClientError::Rejected { code: ErrorCode::InvalidUpdateVersion, message }) => {
                Ok(Some(message.unwrap_or_default()))
            }
            Err(error) => Err(error),
        }
    }
}
