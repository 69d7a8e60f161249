//! Kafka requests for SCRAM credentials (KIP-554).

use std::collections::BTreeMap;

use metadata::ScramMechanism;
use protocol::error_code::ErrorCode;
use protocol::kafka::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use protocol::kafka::describe_user_scram_credentials::{
    DescribeUserScramCredentialsRequest, UserName,
};
use security::scram;

use super::{KafkaConnection, Reply, check_error_code};
use crate::admin::users::NewCredential;
use crate::error::ClientError;

impl KafkaConnection {
    /// Lists the users and their SCRAM mechanisms.
    pub(crate) async fn list_users(
        &self,
    ) -> Result<BTreeMap<String, Vec<&'static str>>, ClientError> {
        self.describe_users(None).await
    }

    async fn describe_users(
        &self,
        user: Option<&str>,
    ) -> Result<BTreeMap<String, Vec<&'static str>>, ClientError> {
        let users = user.map(|name| vec![UserName { name }]);
        let reply = self.shared.call(&DescribeUserScramCredentialsRequest { users }).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, body.error_message)?;
        let mut found = BTreeMap::new();
        for user in &body.results {
            check_error_code(user.error_code, user.error_message)?;
            let known = user.credential_infos.iter();
            let known = known.filter_map(|it| ScramMechanism::new(it.mechanism));
            found.insert(user.user.to_owned(), known.map(ScramMechanism::name).collect());
        }
        Ok(found)
    }

    /// Creates or replaces a user's SCRAM credentials.
    pub(crate) async fn set_credentials(
        &self,
        user: &str,
        new: &[NewCredential],
    ) -> Result<(), ClientError> {
        for it in new {
            let upsertion = ScramCredentialUpsertion {
                name: user,
                mechanism: it.mechanism.code(),
                iterations: scram::ITERATIONS,
                salt: &it.salt,
                salted_password: &it.salted,
            };
            self.alter_users(vec![], vec![upsertion]).await?;
        }
        Ok(())
    }

    /// Deletes a user's SCRAM credentials.
    pub(crate) async fn remove_user(&self, user: &str) -> Result<(), ClientError> {
        let found = self.describe_users(Some(user)).await?;
        let names = found.get(user).map(Vec::as_slice).unwrap_or_default();
        for mechanism in ScramMechanism::ALL.into_iter().filter(|it| names.contains(&it.name())) {
            let deletion = ScramCredentialDeletion { name: user, mechanism: mechanism.code() };
            self.alter_users(vec![deletion], vec![]).await?;
        }
        Ok(())
    }

    /// Pass only one change per call: Apache Kafka rejects a request that names a user twice, even
    /// with different mechanisms.
    async fn alter_users(
        &self,
        deletions: Vec<ScramCredentialDeletion<'_>>,
        upsertions: Vec<ScramCredentialUpsertion<'_>>,
    ) -> Result<(), ClientError> {
        let request = AlterUserScramCredentialsRequest { deletions, upsertions };
        let reply = self.shared.call(&request).await?;
        let body = self.shared.read(&reply, Reply::body)?;
        let failed = body.results.iter().find(|it| it.error_code != ErrorCode::None);
        failed.map_or(Ok(()), |it| check_error_code(it.error_code, it.error_message))
    }
}
