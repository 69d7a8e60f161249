//! DescribeClientQuotas (key 48), versions 0 and 1: lists the quotas of users, client ids and IP
//! addresses (KIP-546).

use std::collections::BTreeMap;

use metadata::acl::{CLUSTER, Operation, ResourceType};
use metadata::control::CommandError;
use metadata::quota::{CLIENT_ID, EntityName, IP, QuotaEntity, USER, Values};
use protocol::ErrorCode;
use protocol::kafka::describe_client_quotas::{
    ComponentData, DescribeClientQuotasRequest, DescribeClientQuotasResponse, EntityData,
    EntryData, ValueData,
};

use super::{Request, RequestError};
use crate::partitions::response::EncodedResponse;
use crate::server::authorizer::Authorizer;

/// The match types of a filter component.
const EXACTLY: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

/// Lists the quotas that match the filter.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    let body = request.decode::<DescribeClientQuotasRequest<'_>>()?;
    let allowed = authorizer.check(Operation::DescribeConfigs, ResourceType::Cluster, CLUSTER);
    let filter = match allowed.and_then(|()| filter(&body.components)) {
        Ok(filter) => filter,
        Err(api_error) => {
            return request.encode_response(&DescribeClientQuotasResponse {
                error_code: api_error.code,
                error_message: Some(&api_error.message),
                ..DescribeClientQuotasResponse::default()
            });
        }
    };
    let is_match = |entity: &QuotaEntity| {
        let names: BTreeMap<&str, &EntityName> = entity.names().collect();
        let is_match = |(kind, expected): (&&str, &Option<EntityName>)| {
            let name = names.get(kind);
            name.is_some_and(|name| expected.as_ref().is_none_or(|expected| expected == *name))
        };
        (!body.strict || names.len() == filter.len()) && filter.iter().all(is_match)
    };
    let image = request.shard.view.image();
    let entries = image.quotas().iter().filter(|(entity, _)| is_match(entity));
    request.encode_response(&DescribeClientQuotasResponse {
        entries: Some(entries.map(|(entity, values)| entry(entity, values)).collect()),
        ..DescribeClientQuotasResponse::default()
    })
}

fn entry<'a>(entity: &'a QuotaEntity, values: &Values) -> EntryData<'a> {
    let names = entity.names();
    let names =
        names.map(|(entity_type, named)| EntityData { entity_type, entity_name: named.name() });
    let values =
        values.iter().map(|(key, value)| ValueData { key: key.name(), value: value.get() });
    EntryData { entity: names.collect(), values: values.collect() }
}

/// Parses the filter into the required name per entity type; `None` matches any name. Errors use
/// Kafka's messages.
fn filter<'a>(
    components: &[ComponentData<'a>],
) -> Result<BTreeMap<&'a str, Option<EntityName>>, CommandError> {
    let reject = |code, message: String| Err(CommandError { code, message });
    let bad = |message: &str| reject(ErrorCode::InvalidRequest, message.to_owned());
    let mut filter = BTreeMap::new();
    for component in components {
        let kind = component.entity_type;
        let expected = match (component.match_type, component.match_) {
            _ if kind.is_empty() => return bad("Invalid empty entity type."),
            _ if ![USER, CLIENT_ID, IP].contains(&kind) => {
                let message = format!("Unsupported entity type {kind}");
                return reject(ErrorCode::UnsupportedVersion, message);
            }
            (EXACTLY, Some(name)) => Some(EntityName::Exactly(name.to_owned())),
            (DEFAULT, None) => Some(EntityName::Default),
            (ANY, None) => None,
            (EXACTLY, None) => {
                return bad("Request specified MATCH_TYPE_EXACT, but set match string to null.");
            }
            (DEFAULT | ANY, Some(_)) => {
                return bad("Request specified no exact match, but also specified a match string.");
            }
            (unknown, _) => return bad(&format!("Unknown match type {unknown}")),
        };
        if filter.insert(kind, expected).is_some() {
            return bad(&format!("Entity type {kind} cannot appear more than once in the filter."));
        }
    }
    if filter.contains_key(IP) && filter.len() > 1 {
        return bad(
            "Invalid entity filter component combination, IP filter component should not be \
                    used with user or clientId filter component.",
        );
    }
    Ok(filter)
}
