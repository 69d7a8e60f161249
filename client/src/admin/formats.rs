//! Reads and raises the cluster's format level, which is exposed as a feature flag (KIP-584).

use std::time::Duration;

use futures_util::future::join_all;
use protocol::error_code::ErrorCode;

use super::Admin;
use crate::error::ClientError;
use crate::wire::Peer;

/// How long to wait for each broker when all are asked for their format levels.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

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

    /// Like [`Self::formats`], from the responding broker that supports the highest level. During a
    /// rolling upgrade, the brokers with the older release do not know that a higher level exists.
    ///
    /// # Errors
    /// [`ClientError::Channel`] if no broker responds.
    pub async fn highest_formats(&self) -> Result<Option<FormatLevels>, ClientError> {
        self.most_upgraded_broker().await?.kafka()?.formats().await
    }

    /// Connects to the broker that supports the highest format level, or to any broker if none
    /// reports a level.
    async fn most_upgraded_broker(&self) -> Result<Peer, ClientError> {
        let ask = async |id| {
            let peer = self.cluster.peer(id).await.ok()?;
            let formats = peer.kafka().ok()?.formats().await.ok()??;
            Some((formats.supported, peer))
        };
        let brokers = self.cluster.refresh_view().await.map(|it| it.brokers).unwrap_or_default();
        let asked =
            brokers.iter().map(|it| self.cluster.world().timeout(QUERY_TIMEOUT, ask(it.id)));
        match join_all(asked).await.into_iter().flatten().flatten().max_by_key(|it| it.0) {
            Some((_, peer)) => Ok(peer),
            None => self.peer().await,
        }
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
        match self.most_upgraded_broker().await?.kafka()?.raise_formats(level, true).await {
            Ok(()) => Ok(None),
            Err(ClientError::Rejected { code: ErrorCode::InvalidUpdateVersion, message }) => {
                Ok(Some(message.unwrap_or_default()))
            }
            Err(error) => Err(error),
        }
    }
}
