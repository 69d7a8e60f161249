//! Admin operations on SCRAM credentials (KIP-554).

use std::collections::BTreeMap;

use metadata::ScramMechanism;
use security::scram;
use security::secret::Secret;

use super::Admin;
use crate::error::ClientError;

/// A salted password to send to the broker. The plain password is never sent.
pub(crate) struct NewCredential {
    pub(crate) mechanism: ScramMechanism,
    pub(crate) salt: Vec<u8>,
    pub(crate) salted: Vec<u8>,
}

impl Admin {
    /// Returns each user's name and SCRAM mechanisms (DescribeUserScramCredentials).
    ///
    /// # Errors
    /// [`ClientError`] if no broker responds or the request is rejected.
    pub async fn list_users(&self) -> Result<BTreeMap<String, Vec<&'static str>>, ClientError> {
        self.peer().await?.kafka()?.list_users().await
    }

    /// Creates or replaces a user's SCRAM-SHA-256 and SCRAM-SHA-512 credentials
    /// (AlterUserScramCredentials). The password is salted and hashed locally.
    ///
    /// # Errors
    /// [`ClientError`] if no broker responds or the controller rejects the change.
    pub async fn set_password(&self, user: &str, password: &Secret) -> Result<(), ClientError> {
        let new = ScramMechanism::ALL.map(|mechanism| {
            let salt = scram::new_salt();
            let salted = scram::salted(mechanism, password, &salt, scram::ITERATIONS);
            NewCredential { mechanism, salt, salted }
        });
        self.peer().await?.kafka()?.set_credentials(user, &new).await
    }

    /// Deletes all credentials of a user (AlterUserScramCredentials). Corelog closes the user's
    /// connections shortly afterwards.
    ///
    /// # Errors
    /// [`ClientError`] if no broker responds, the user does not exist, or the controller rejects
    /// the change.
    pub async fn remove_user(&self, user: &str) -> Result<(), ClientError> {
        self.peer().await?.kafka()?.remove_user(user).await
    }
}
