//! AlterUserScramCredentials (key 51), version 0: creates, changes and deletes users' SCRAM
//! credentials.
//!
//! The client sends the salted password, which would be enough to authenticate; the stored
//! credential is not.

use std::collections::BTreeSet;

use metadata::acl::{Operation, ResourceType};
use metadata::control::{AlterScram, Command, Refusal, Reply};
use metadata::{ScramMechanism, SecretBytes};
use protocol::ErrorCode;
use protocol::kafka::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
};
use security::scram;

use super::{Broken, Request};
use crate::controller::decide::{decide, unexpected};
use crate::partitions::answer::Answer;
use crate::server::rights::{Rights, words};

/// Forwards the changes to the controller.
pub(super) async fn handle(request: &Request, rights: &Rights) -> Result<Answer, Broken> {
    let body = request.decode::<AlterUserScramCredentialsRequest<'_>>()?;
    if !rights.cluster(Operation::Alter) {
        let deleted = body.deletions.iter().map(|it| it.name);
        let names: BTreeSet<&str> =
            deleted.chain(body.upsertions.iter().map(|it| it.name)).collect();
        let refused = names.into_iter().map(|user| AlterUserScramCredentialsResult {
            user,
            error_code: ErrorCode::ClusterAuthorizationFailed,
            error_message: Some(words(ResourceType::Cluster)),
        });
        return request.answer(&AlterUserScramCredentialsResponse {
            results: refused.collect(),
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
        deletions: deletions.collect(),
        upsertions: upsertions.collect(),
        decoy_key: SecretBytes(scram::random::<32>().to_vec()),
    };
    let users: Vec<String> = {
        let upserted = alter.upsertions.iter().map(|(user, ..)| user);
        let mut users: Vec<_> =
            alter.deletions.iter().map(|(user, _)| user).chain(upserted).cloned().collect();
        users.sort_unstable();
        users.dedup();
        users
    };
    let for_all =
        |refusal: Refusal| users.iter().map(|user| (user.clone(), Err(refusal.clone()))).collect();
    let results: Vec<(String, Result<(), Refusal>)> =
        match decide(&request.shard, Command::AlterScram(alter)).await {
            Ok(Reply::AlteredScram(results)) => results,
            Ok(_) => for_all(unexpected()),
            Err(refusal) => for_all(refusal),
        };
    request.note(results.iter().map(|(user, _)| user.as_str()), results.iter().map(|(_, it)| it));
    let results = results.iter().map(|(user, result)| match result {
        Ok(()) => AlterUserScramCredentialsResult { user, ..Default::default() },
        Err(refusal) => AlterUserScramCredentialsResult {
            user,
            error_code: refusal.code,
            error_message: Some(&refusal.message),
        },
    });
    request.answer(&AlterUserScramCredentialsResponse {
        results: results.collect(),
        ..AlterUserScramCredentialsResponse::default()
    })
}
