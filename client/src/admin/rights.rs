//! Rules that say who may do what.

use metadata::acl::{Acl, AclFilter};

use super::Admin;
use crate::error::ClientError;

impl Admin {
    /// The rules that fit a filter.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with [`SecurityDisabled`](protocol::ErrorCode::SecurityDisabled) where there are none because
    /// everybody may do everything.
    pub async fn list_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, ClientError> {
        let mut acls = self.peer().await?.list_acls(filter).await?;
        acls.sort_unstable();
        Ok(acls)
    }

    /// Adds rules; those that are there stay as they are.
    ///
    /// # Errors
    /// The first rule that is refused; the others count all the same.
    pub async fn create_acls(&self, acls: &[Acl]) -> Result<(), ClientError> {
        self.peer().await?.create_acls(acls).await
    }

    /// Removes the rules that fit any of these filters, and answers which they were.
    ///
    /// # Errors
    /// The first filter that is refused; the others have removed theirs.
    pub async fn delete_acls(&self, filters: &[AclFilter]) -> Result<Vec<Acl>, ClientError> {
        self.peer().await?.delete_acls(filters).await
    }
}
