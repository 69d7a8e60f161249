//! Users who log in by a password.

use std::collections::BTreeMap;

use metadata::ScramMechanism;
use security::scram;
use security::secret::Secret;

use super::Admin;
use crate::error::ClientError;

/// What a broker is told of a new password: enough to check it, hashed here.
pub(crate) struct NewCredential {
    pub(crate) mechanism: ScramMechanism,
    pub(crate) salt: Vec<u8>,
    pub(crate) salted: Vec<u8>,
}

impl Admin {
    /// The users by name, and the mechanisms that each has a credential for.
    ///
    /// # Errors
    /// [`ClientError`] if no broker answers, or this one does not say.
    pub async fn list_users(&self) -> Result<BTreeMap<String, Vec<&'static str>>, ClientError> {
        self.peer().await?.list_users().await
    }

    /// Gives a user this password, whether he had one or not. It is hashed here, for SCRAM with either hash.
    ///
    /// # Errors
    /// [`ClientError`] if no broker answers, or the controller refuses.
    pub async fn set_password(&self, user: &str, password: &Secret) -> Result<(), ClientError> {
        let new = ScramMechanism::ALL.map(|mechanism| {
            let salt = scram::new_salt();
            let salted = scram::salted(mechanism, password, &salt, scram::ITERATIONS);
            NewCredential { mechanism, salt, salted }
        });
        self.peer().await?.set_credentials(user, &new).await
    }

    /// Takes all credentials from a user. His connections end soon after.
    ///
    /// # Errors
    /// [`ClientError`] if no broker answers, the user does not exist, or the controller refuses.
    pub async fn remove_user(&self, user: &str) -> Result<(), ClientError> {
        self.peer().await?.remove_user(user).await
    }
}
