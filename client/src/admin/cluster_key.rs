//! The key with which the brokers of a cluster with ACLs authenticate each other.

use super::Admin;
use crate::error::ClientError;

impl Admin {
    /// Replaces the key (RotateClusterKey). With `validate_only`, only checks that it could.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the cluster has no key or no controller, or the principal may
    /// not alter the cluster.
    pub async fn rotate_cluster_key(&self, validate_only: bool) -> Result<(), ClientError> {
        self.peer().await?.rotate_cluster_key(validate_only).await
    }
}
