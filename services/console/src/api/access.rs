//! Users, ACLs and quotas.

use std::collections::BTreeMap;
use std::fmt::Display;

use axum::response::Response;
use client::acl::{
    Acl, AclEntry, AclFilter, Operation, Pattern, PatternFilter, Permission, ResourceType,
};
use client::{AclQuestion, Secret};
use metadata::quota::{EntityName, QuotaEntity};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::Done;
use crate::error::{Error, Result};
use crate::request::{ListParams, Request};

/// The name of the default entity of a quota, as Kafka's tools print it.
const DEFAULT_ENTITY: &str = "<default>";

#[derive(Serialize, ToSchema)]
struct UserList {
    users: Vec<UserRow>,
    total: usize,
}

#[derive(Serialize, ToSchema)]
struct UserRow {
    name: String,
    mechanisms: Vec<&'static str>,
}

/// Lists the SCRAM users.
#[utoipa::path(get, path = "/users", params(ListParams), responses((status = 200, body = UserList)))]
pub(crate) async fn list_users(request: &Request) -> Result<Response> {
    let list = request.list()?;
    let users = request.admin.list_users().await?.into_iter().filter(|it| list.matches(&it.0));
    let mut users = users.map(|(name, mechanisms)| UserRow { name, mechanisms }).collect();
    let total = list.page(&mut users, &[])?;
    request.reply(&UserList { users, total })
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewPassword {
    #[schema(min_length = 1)]
    password: String,
}

/// Creates a user or changes a password. A change ends the user's sessions and connections.
#[utoipa::path(put, path = "/users/{user}", request_body = NewPassword,
    responses((status = 200, body = Done)))]
pub(crate) async fn set_user(request: &Request) -> Result<Response> {
    let password = Secret::new(request.body::<NewPassword>()?.password);
    if password.reveal().is_empty() {
        return Err(Error::invalid("the password must not be empty"));
    }
    request.admin.set_password(request.path(0), &password).await?;
    request.console.sessions.end_user(request.path(0));
    request.done()
}

/// Deletes a user. The user's ACLs remain.
#[utoipa::path(delete, path = "/users/{user}", responses((status = 200, body = Done)))]
pub(crate) async fn delete_user(request: &Request) -> Result<Response> {
    request.admin.remove_user(request.path(0)).await?;
    request.console.sessions.end_user(request.path(0));
    request.done()
}

#[derive(Serialize, Deserialize, ToSchema, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct AclRow {
    /// `allow` or `deny`.
    permission: String,
    /// Such as `User:alice` or `User:*`.
    principal: String,
    /// An IP address, or `*`.
    host: String,
    /// Such as `read`, `write` or `all`.
    operation: String,
    /// `topic`, `group`, `cluster` or `transactional-id`.
    resource: String,
    /// `literal` or `prefixed`.
    pattern: String,
    /// The resource's name, or `*`. The cluster's name is `kafka-cluster`.
    name: String,
}

/// The one of `choices` that is displayed as `text`.
fn choose<T: Copy + Display>(field: &str, text: &str, choices: &[T]) -> Result<T> {
    choices.iter().copied().find(|it| it.to_string() == text).ok_or_else(|| {
        let words: Vec<_> = choices.iter().map(T::to_string).collect();
        Error::invalid(format_args!("{field} must be one of {}", words.join(", ")))
    })
}

impl AclRow {
    fn new(Acl { resource, pattern, name, entry }: Acl) -> Self {
        Self {
            permission: entry.permission.to_string(),
            principal: entry.principal,
            host: entry.host,
            operation: entry.operation.to_string(),
            resource: resource.to_string(),
            pattern: pattern.to_string(),
            name,
        }
    }

    fn into_acl(self) -> Result<Acl> {
        Ok(Acl {
            resource: choose("resource", &self.resource, ResourceType::ALL)?,
            pattern: choose("pattern", &self.pattern, Pattern::ALL)?,
            name: self.name,
            entry: AclEntry {
                principal: self.principal,
                host: self.host,
                operation: choose("operation", &self.operation, Operation::ALL)?,
                permission: choose("permission", &self.permission, Permission::ALL)?,
            },
        })
    }
}

#[derive(Serialize, ToSchema)]
struct AclList {
    acls: Vec<AclRow>,
    total: usize,
}

/// Lists the ACLs. Fails with 409 if the cluster has no authorizer.
#[utoipa::path(get, path = "/acls", params(ListParams), responses((status = 200, body = AclList)))]
pub(crate) async fn list_acls(request: &Request) -> Result<Response> {
    let list = request.list()?;
    let mut acls = request.admin.list_acls(&AclFilter::default()).await?;
    acls.retain(|it| list.matches(&it.name) || list.matches(&it.entry.principal));
    let total = list.page(&mut acls, &[])?;
    request.reply(&AclList { acls: acls.into_iter().map(AclRow::new).collect(), total })
}

/// Creates an ACL.
#[utoipa::path(post, path = "/acls", request_body = AclRow, responses((status = 200, body = Done)))]
pub(crate) async fn create_acl(request: &Request) -> Result<Response> {
    request.admin.create_acls(&[request.body::<AclRow>()?.into_acl()?]).await?;
    request.done()
}

fn required(request: &Request, name: &str) -> Result<String> {
    let missing = || Error::invalid(format_args!("the parameter {name} is missing"));
    request.text(name).map(str::to_owned).ok_or_else(missing)
}

/// Deletes exactly one ACL.
#[utoipa::path(delete, path = "/acls", params(AclRow), responses((status = 200, body = Done)))]
pub(crate) async fn delete_acl(request: &Request) -> Result<Response> {
    let row = AclRow {
        permission: required(request, "permission")?,
        principal: required(request, "principal")?,
        host: required(request, "host")?,
        operation: required(request, "operation")?,
        resource: required(request, "resource")?,
        pattern: required(request, "pattern")?,
        name: required(request, "name")?,
    };
    let Acl { resource, pattern, name, entry } = row.into_acl()?;
    let filter = AclFilter {
        resource: Some(resource),
        pattern: PatternFilter::Only(pattern),
        name: Some(name),
        principal: Some(entry.principal),
        host: Some(entry.host),
        operation: Some(entry.operation),
        permission: Some(entry.permission),
    };
    if request.admin.delete_acls(&[filter]).await?.is_empty() {
        return Err(Error::new(404, "no such ACL"));
    }
    request.done()
}

#[derive(Serialize, ToSchema)]
struct AccessExplanation {
    is_allowed: bool,
    decision: String,
    reason: String,
    /// The command that would change the decision.
    remedy: String,
}

/// Explains whether a principal may perform an operation, and which ACL decides it.
#[utoipa::path(get, path = "/acls/explain", responses((status = 200, body = AccessExplanation)),
    params(("principal" = String, Query), ("operation" = String, Query),
        ("resource" = String, Query), ("name" = String, Query), ("host" = Option<String>, Query)))]
pub(crate) async fn explain_acl(request: &Request) -> Result<Response> {
    let question = AclQuestion {
        principal: required(request, "principal")?,
        host: request.text("host").map(str::to_owned),
        operation: choose("operation", &required(request, "operation")?, Operation::ALL)?,
        resource: choose("resource", &required(request, "resource")?, ResourceType::ALL)?,
        name: required(request, "name")?,
    };
    let it = request.admin.explain_acl(&question).await?;
    let (decision, reason, remedy) = (it.decision, it.reason, it.remedy);
    request.reply(&AccessExplanation { is_allowed: it.is_allowed, decision, reason, remedy })
}

/// The quotas of a user, a client id, both, or an IP address. `<default>` is the default entity.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct QuotaRow {
    user: Option<String>,
    client_id: Option<String>,
    ip: Option<String>,
    /// By Kafka's names, such as `producer_byte_rate`. In a request, `null` removes a quota.
    values: BTreeMap<String, Option<f64>>,
}

#[derive(Serialize, ToSchema)]
struct QuotaList {
    quotas: Vec<QuotaRow>,
    total: usize,
}

/// Lists the client quotas.
#[utoipa::path(get, path = "/quotas", params(ListParams),
    responses((status = 200, body = QuotaList)))]
pub(crate) async fn list_quotas(request: &Request) -> Result<Response> {
    let list = request.list()?;
    let text = |name: EntityName| name.name().unwrap_or(DEFAULT_ENTITY).to_owned();
    let quotas = request.admin.list_quotas().await?.into_iter().map(|it| QuotaRow {
        user: it.entity.user.map(text),
        client_id: it.entity.client_id.map(text),
        ip: it.entity.ip.map(text),
        values: it.values.into_iter().map(|(name, value)| (name, Some(value))).collect(),
    });
    let mut quotas: Vec<_> = quotas.collect();
    quotas
        .retain(|it| it.user.iter().chain(&it.client_id).chain(&it.ip).any(|it| list.matches(it)));
    let total = list.page(&mut quotas, &[])?;
    request.reply(&QuotaList { quotas, total })
}

/// Sets or removes quotas of one entity, and leaves its other quotas unchanged.
#[utoipa::path(patch, path = "/quotas", request_body = QuotaRow,
    responses((status = 200, body = Done)))]
pub(crate) async fn set_quota(request: &Request) -> Result<Response> {
    let QuotaRow { user, client_id, ip, values } = request.body()?;
    let name = |text: String| match &*text {
        DEFAULT_ENTITY => EntityName::Default,
        _ => EntityName::Exactly(text),
    };
    let entity =
        QuotaEntity { user: user.map(name), client_id: client_id.map(name), ip: ip.map(name) };
    request.admin.alter_quotas(&entity, &Vec::from_iter(values)).await?;
    request.done()
}
