//! Admin operations on ACLs (KIP-140).

use metadata::acl::{Acl, AclFilter};

use super::Admin;
use crate::error::ClientError;

impl Admin {
    /// Returns the ACLs that match `filter`, sorted (DescribeAcls).
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with [`SecurityDisabled`](protocol::ErrorCode::SecurityDisabled)
    /// if authorization is not enabled.
    pub async fn list_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, ClientError> {
        let mut acls = self.peer().await?.kafka()?.list_acls(filter).await?;
        acls.sort_unstable();
        Ok(acls)
    }

    /// Creates ACLs (CreateAcls). Creating an existing ACL has no effect.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] for the first rejected ACL. The others are still created.
    pub async fn create_acls(&self, acls: &[Acl]) -> Result<(), ClientError> {
        self.peer().await?.kafka()?.create_acls(acls).await
    }

    /// Deletes the ACLs that match any of `filters` and returns them (DeleteAcls).
    ///
    /// # Errors
    /// [`ClientError::Rejected`] for the first rejected filter. The other filters still take
    /// effect.
    pub async fn delete_acls(&self, filters: &[AclFilter]) -> Result<Vec<Acl>, ClientError> {
        self.peer().await?.kafka()?.delete_acls(filters).await
    }
}
