//! AlterClientQuotas (key 49), versions 0 and 1: sets quotas for users, client ids and IP addresses
//! (KIP-546).

use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::{AlterQuotas, Command, Mode, Reply};
use metadata::quota::Amount;
use protocol::ErrorCode;
use protocol::kafka::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, EntryData, EntryResult,
};

use super::list_response::ListResponse;
use super::{Request, RequestError};
use crate::controller_client::decide::{decide, fail_all, run_valid, unexpected};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// Alters the quotas. Responds once they are in effect on every shard of this broker.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<AlterClientQuotasRequest<'_>>()?;
    let mode = if body.validate_only { Mode::Validate } else { Mode::Apply };
    let authorized = authorizer.check(Operation::AlterConfigs, ResourceType::Cluster, CLUSTER);
    let items = body.entries.iter().map(|entry| authorized.clone().map(|()| command(entry)));
    let alter = async |entries: Vec<AlterQuotas>| {
        let count = entries.len();
        match decide(&request.shard, Command::AlterQuotas(entries, mode)).await {
            Ok(Reply::AlteredQuotas(results)) => results,
            Ok(_) => fail_all(&request.shard, unexpected(), count).await,
            Err(api_error) => fail_all(&request.shard, api_error, count).await,
        }
    };
    let results = run_valid(&request.shard, items, alter).await;
    if !body.validate_only {
        let names: Vec<String> = request.shard.world.collect(body.entries.iter().map(name)).await;
        request.audit_many(names.iter().map(String::as_str), &results).await;
    }
    let entries = body.entries.iter().zip(&results).map(|(entry, result)| EntryResult {
        error_code: result.as_ref().err().map_or(ErrorCode::None, |api_error| api_error.code),
        error_message: result.as_ref().err().map(|api_error| api_error.message.as_str()),
        entity: entry.entity.clone(),
    });
    let mut response = ListResponse::new::<AlterClientQuotasResponse<'_>>(request, results.len())?;
    for entry in entries {
        response.push(&entry).await?;
    }
    Ok(response.finish())
}

/// Formats the quota entity for the audit log.
fn name(entry: &EntryData<'_>) -> String {
    let names = entry.entity.iter().map(|it| it.entity_name.unwrap_or("default"));
    names.collect::<Vec<_>>().join("+")
}

fn command(entry: &EntryData<'_>) -> AlterQuotas {
    let names = entry.entity.iter();
    let names = names.map(|it| (it.entity_type.to_owned(), it.entity_name.map(str::to_owned)));
    let changes = entry.ops.iter();
    let changes =
        changes.map(|it| (it.key.to_owned(), (!it.remove).then_some(Amount::new(it.value))));
    AlterQuotas { entity: names.collect(), changes: changes.collect() }
}
