//! AlterUserScramCredentials (key 51), version 0: creates, changes and deletes users' SCRAM
//! credentials.
//!
//! The client sends the salted password, which would be enough to authenticate; the stored
//! credential is not.

use std::collections::BTreeSet;

use metadata::acl::{Operation, ResourceType};
use metadata::control::{AlterScram, Command, CommandError, Reply};
use metadata::{ScramMechanism, SecretBytes};
use protocol::ErrorCode;
use protocol::kafka::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
};
use security::scram;

use super::{Request, RequestError};
use crate::controller_client::decide::{decide, unexpected};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, denied_message};

/// Forwards the changes to the controller.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<AlterUserScramCredentialsRequest<'_>>()?;
    if !authorizer.authorize_cluster(Operation::Alter) {
        let rejected =
            users(request, &body).await.into_iter().map(|user| AlterUserScramCredentialsResult {
                user,
                error_code: ErrorCode::ClusterAuthorizationFailed,
                error_message: Some(denied_message(ResourceType::Cluster)),
            });
        return request.encode_response(&AlterUserScramCredentialsResponse {
            results: rejected.collect(),
            ..AlterUserScramCredentialsResponse::default()
        });
    }
    let deletions = body.deletions.iter().map(|it| (it.name.to_owned(), it.mechanism));
    let upsertions = body.upsertions.iter().map(|it| {
        // The controller rejects unknown mechanisms, so this fallback is never stored.
        let mechanism = ScramMechanism::new(it.mechanism).unwrap_or(ScramMechanism::Sha256);
        let credential = scram::credential(mechanism, it.salted_password, it.salt, it.iterations);
        (it.name.to_owned(), it.mechanism, credential)
    });
    let alter = AlterScram {
        deletions: request.shard.world.collect(deletions).await,
        upsertions: request.shard.world.collect(upsertions).await,
        decoy_key: SecretBytes(scram::random::<32>().to_vec()),
    };
    let for_all = async |api_error: CommandError| {
        let users = users(request, &body).await.into_iter();
        request
            .shard
            .world
            .collect(users.map(|user| (user.to_owned(), Err(api_error.clone()))))
            .await
    };
    let results: Vec<(String, Result<(), CommandError>)> =
        match decide(&request.shard, Command::AlterScram(alter)).await {
            Ok(Reply::AlteredScram(results)) => results,
            Ok(_) => for_all(unexpected()).await,
            Err(api_error) => for_all(api_error).await,
        };
    request
        .audit_many(results.iter().map(|(user, _)| user.as_str()), results.iter().map(|(_, it)| it))
        .await;
    let results = results.iter().map(|(user, result)| match result {
        Ok(()) => AlterUserScramCredentialsResult { user, ..Default::default() },
        Err(api_error) => AlterUserScramCredentialsResult {
            user,
            error_code: api_error.code,
            error_message: Some(&api_error.message),
        },
    });
    request.encode_response(&AlterUserScramCredentialsResponse {
        results: results.collect(),
        ..AlterUserScramCredentialsResponse::default()
    })
}

/// Returns the distinct users that the request names.
async fn users<'a>(
    request: &Request,
    body: &AlterUserScramCredentialsRequest<'a>,
) -> BTreeSet<&'a str> {
    let deleted = body.deletions.iter().map(|it| it.name);
    let mut users = BTreeSet::new();
    for (count, user) in deleted.chain(body.upsertions.iter().map(|it| it.name)).enumerate() {
        users.insert(user);
        request.shard.world.yield_after(count).await;
    }
    users
}
