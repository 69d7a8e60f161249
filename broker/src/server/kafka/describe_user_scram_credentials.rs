//! DescribeUserScramCredentials (key 50), version 0: which users have SCRAM credentials, and for
//! which mechanisms.

use std::collections::BTreeMap;

use metadata::acl::{Operation, ResourceType};
use protocol::ErrorCode;
use protocol::kafka::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
};

use super::{Request, RequestError};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::{Authorizer, denied_message};

/// Describes the listed users, or all users if none are listed.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DescribeUserScramCredentialsRequest<'_>>()?;
    if !authorizer.authorize_cluster(Operation::Describe) {
        return request.encode_response(&DescribeUserScramCredentialsResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed,
            error_message: Some(denied_message(ResourceType::Cluster)),
            ..DescribeUserScramCredentialsResponse::default()
        });
    }
    let image = request.shard.view.image();
    let mut users: BTreeMap<&str, Vec<CredentialInfo>> = BTreeMap::new();
    let world = &request.shard.world;
    for (count, ((user, mechanism), credential)) in image.scram_credentials().iter().enumerate() {
        world.yield_after(count).await;
        let (mechanism, iterations) = (mechanism.code(), credential.iterations);
        users.entry(user).or_default().push(CredentialInfo { mechanism, iterations });
    }
    let mut named: BTreeMap<&str, usize> = BTreeMap::new();
    for (count, user) in body.users.iter().flatten().enumerate() {
        world.yield_after(count).await;
        *named.entry(user.name).or_default() += 1;
    }
    if named.is_empty() {
        named = users.keys().map(|user| (*user, 1)).collect();
    }
    let describe = |(user, times): (&&str, &usize)| match users.get(*user) {
        _ if *times > 1 => {
            let what =
                "Cannot describe SCRAM credentials for the same user twice in a single request";
            Err((ErrorCode::DuplicateResource, format!("{what}: {user}")))
        }
        Some(infos) => Ok(infos.clone()),
        None => {
            let what = "Attempt to describe a user credential that does not exist";
            Err((ErrorCode::ResourceNotFound, format!("{what}: {user}")))
        }
    };
    let found: Vec<Result<Vec<CredentialInfo>, _>> =
        world.collect(named.iter().map(describe)).await;
    let results = named.keys().zip(&found).map(|(user, found)| match found {
        Ok(infos) => DescribeUserScramCredentialsResult {
            user,
            credential_infos: infos.clone(),
            ..DescribeUserScramCredentialsResult::default()
        },
        Err((error_code, message)) => DescribeUserScramCredentialsResult {
            user,
            error_code: *error_code,
            error_message: Some(message),
            credential_infos: Vec::new(),
        },
    });
    request.encode_response(&DescribeUserScramCredentialsResponse {
        results: world.collect(results).await,
        ..DescribeUserScramCredentialsResponse::default()
    })
}
