//! The read-only part of the Iceberg REST catalog API. It returns no storage credentials.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use client::acl::{AclDecision, Operation};
use client::tables::{Phase, TableLog, by_name};
use client::{Admin, ClientError, Cluster};
use protocol::TopicId;
use runtime::ObjectStore;
use serde_json::json;
use service_http::{ApiError, Caller, Context, KeyedSemaphore, Permissions};

use crate::objects::{FileName, Objects};
use crate::table::metadata_name;

const NAMESPACE: &str = "kafka";
const NO_SUCH_NAMESPACE: u32 = 40401;
const NO_SUCH_TABLE: u32 = 40402;
/// Requests that read the cluster or the store at the same time, in all and for one caller.
const LOOKUPS_MAX: usize = 8;
const LOOKUPS_PER_CALLER: usize = 2;
const ENDPOINTS: [&str; 6] = [
    "GET /v1/{prefix}/namespaces",
    "GET /v1/{prefix}/namespaces/{namespace}",
    "HEAD /v1/{prefix}/namespaces/{namespace}",
    "GET /v1/{prefix}/namespaces/{namespace}/tables",
    "GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
    "HEAD /v1/{prefix}/namespaces/{namespace}/tables/{table}",
];

thread_local! {
    /// It belongs to the bridge thread, of which each catalog has its own.
    static LOG: OnceCell<Rc<TableLog>> = const { OnceCell::new() };
}

struct Catalog {
    context: Context,
    store: ObjectStore,
    lookups: KeyedSemaphore<String>,
}

struct Listed {
    id: TopicId,
    topic: String,
    metadata: FileName,
}

/// Builds the catalog's handler for the tables in `store`. Pass it to
/// [`service_http::Server::start`].
pub fn catalog(store: ObjectStore, context: Context) -> Router {
    let lookups = KeyedSemaphore::new(LOOKUPS_MAX, LOOKUPS_PER_CALLER);
    Router::new().fallback(handle).with_state(Arc::new(Catalog { context, store, lookups }))
}

async fn handle(
    State(catalog): State<Arc<Catalog>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Response {
    let (head, json) = (request.into_parts().0, [(CONTENT_TYPE, "application/json")]);
    match catalog.route(&caller, &head.method, &head.uri).await {
        Ok(_) if head.method == Method::HEAD => StatusCode::NO_CONTENT.into_response(),
        Ok(body) => (json, body).into_response(),
        Err(error) => {
            let status = error.status();
            let kind = match (error.code, status.as_u16()) {
                (NO_SUCH_NAMESPACE, _) => "NoSuchNamespaceException",
                (NO_SUCH_TABLE, _) => "NoSuchTableException",
                (_, 403) => "ForbiddenException",
                (_, 404) => "NotFoundException",
                (_, 405) => "UnsupportedOperationException",
                _ => "ServiceUnavailableException",
            };
            let body = json!({ "error": { "message": error.message, "type": kind, "code": status.as_u16() } });
            (status, json, Extension(error), body.to_string()).into_response()
        }
    }
}

impl Catalog {
    async fn route(&self, caller: &Caller, method: &Method, uri: &Uri) -> Result<String, ApiError> {
        if method != Method::GET && method != Method::HEAD {
            return Err(ApiError::new(
                405,
                "this catalog is read-only; the topic config iceberg.enable=true creates a table",
            ));
        }
        let has_parent = uri
            .query()
            .unwrap_or_default()
            .split('&')
            .any(|it| it.strip_prefix("parent=").is_some_and(|it| !it.is_empty()));
        let permissions = || self.context.authorizer.permissions(caller);
        let body = match Vec::from_iter(uri.path().split('/').filter(|it| !it.is_empty()))[..] {
            ["v1", "config"] => json!({ "defaults": {}, "overrides": {}, "endpoints": ENDPOINTS }),
            ["v1", "namespaces"] if has_parent => json!({ "namespaces": [] }),
            ["v1", "namespaces"] => json!({ "namespaces": [[NAMESPACE]] }),
            ["v1", "namespaces", NAMESPACE] => {
                json!({ "namespace": [NAMESPACE], "properties": {} })
            }
            ["v1", "namespaces", NAMESPACE, "tables"] => {
                let names = self.tables(&permissions().await?).await?.into_keys();
                json!({ "identifiers": Vec::from_iter(names.map(|name| json!({ "namespace": [NAMESPACE], "name": name }))) })
            }
            ["v1", "namespaces", NAMESPACE, "tables", name] => {
                return self.load(&permissions().await?, name, method == Method::HEAD).await;
            }
            // Spark requests `kafka.orders.files` as a table before it tries the metadata table.
            ["v1", "namespaces", _, "tables", _] => {
                return Err(ApiError::new(NO_SUCH_TABLE, "all tables are in the namespace kafka"));
            }
            ["v1", "namespaces", other, ..] if other != NAMESPACE => {
                return Err(ApiError::new(NO_SUCH_NAMESPACE, "the only namespace is kafka"));
            }
            _ => {
                return Err(ApiError::new(
                    404,
                    "this is an Iceberg REST catalog; /v1/config lists its endpoints",
                ));
            }
        };
        Ok(body.to_string())
    }

    /// The tables whose topics the caller may describe.
    async fn tables(
        &self,
        permissions: &Permissions,
    ) -> Result<BTreeMap<String, Listed>, ApiError> {
        let permit = self.lookups.acquire(permissions.limit_key().to_owned(), 1).await;
        let entries = self.context.bridge.run(async move |session| {
            let (_permit, new) = (permit, || {
                Rc::new(TableLog::new(&Cluster::unconnected(
                    &session.world,
                    session.config.clone(),
                )))
            });
            LOG.with(|it| Rc::clone(it.get_or_init(new))).read().await
        });
        let named = by_name(entries.await?.map_err(ApiError::unavailable)?).into_iter();
        let visible = named.filter(|(_, (_, it))| {
            it.phase != Phase::Dropping && permissions.allows(Operation::Describe, &it.topic)
        });
        Ok(visible
            .filter_map(|(name, (id, it))| {
                Some((name, Listed { id, metadata: metadata_name(&it)?, topic: it.topic }))
            })
            .collect())
    }

    /// Requires Read on the table's topic. If that is deleted, its name and the ACLs for the name
    /// may belong to another topic, so the table needs an ACL for `/iceberg/TOPIC/ID`.
    async fn authorize_read(
        &self,
        permissions: &Permissions,
        table: &Listed,
    ) -> Result<(), ApiError> {
        let (name, permit) = (
            table.topic.clone(),
            self.lookups.acquire(permissions.limit_key().to_owned(), 1).await,
        );
        let id = table.id;
        let found = self.context.bridge.run(async move |session| {
            let _permit = permit;
            let admin = Admin::new(&session.cluster().await?);
            match admin.describe_topic(&name).await {
                Ok(topic) if topic.id() == id => Ok(Some(name)),
                // The topic may have been restored under another name.
                Ok(_) | Err(ClientError::NoSuchTopic(_)) => {
                    let all = admin.describe_all_topics().await?;
                    Ok(all.iter().find(|it| it.id() == id).map(|it| it.name().to_owned()))
                }
                Err(error) => Err(error),
            }
        });
        match found.await? {
            Ok(Some(name)) => permissions.require(Operation::Read, &name),
            Ok(None) => {
                let own = format!("/iceberg/{}/{}", table.topic, table.id);
                match [&table.topic, &own].map(|it| permissions.decide(Operation::Read, it)) {
                    [Some(AclDecision::Denied(_)), _] => {
                        Err(permissions.deny(Operation::Read, &table.topic))
                    }
                    [_, Some(AclDecision::Allowed(_))] => Ok(()),
                    _ => Err(permissions.deny(Operation::Read, &own)),
                }
            }
            Err(error) => Err(ApiError::unavailable(error)),
        }
    }

    /// Needs Read, because the metadata leads to the bounds of the columns.
    async fn load(
        &self,
        permissions: &Permissions,
        name: &str,
        only_exists: bool,
    ) -> Result<String, ApiError> {
        let Some(table) = self.tables(permissions).await?.remove(name) else {
            permissions.require(Operation::Describe, name)?;
            return Err(ApiError::new(
                NO_SUCH_TABLE,
                format_args!("table {name:?} does not exist; its topic needs iceberg.enable=true"),
            ));
        };
        if only_exists {
            return Ok(String::new());
        }
        if !permissions.is_unrestricted() {
            self.authorize_read(permissions, &table).await?;
        }
        let (store, permit) =
            (self.store.clone(), self.lookups.acquire(permissions.limit_key().to_owned(), 1).await);
        let read = self.context.bridge.run(async move |session| {
            let (_permit, objects) = (permit, Objects::new(&session.world, &store, table.id));
            let location = json!(table.metadata.below(&objects.location));
            // With any storage setting in `config`, DuckDB ignores the user's own.
            let bytes = objects.read(table.metadata).await;
            bytes.map(|it| {
                format!(
                    r#"{{"metadata-location":{location},"metadata":{},"config":{{}}}}"#,
                    String::from_utf8_lossy(&it)
                )
            })
        });
        read.await?.map_err(|error| {
            // The store's message can name endpoints and accounts.
            tracing::warn!(table = name, %error, "the catalog cannot read the metadata of a table");
            ApiError::new(503, "the table's metadata cannot be read from the object store; the log of the service has the cause")
        })
    }
}
