//! The routes of the REST API. Every handler authorizes the caller before it reads the state.

mod read;
mod request;
mod write;

use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use service_http::{ApiError, Caller};

use self::read::{Form, SchemaKey};
pub use self::request::validate_body_size;
use self::request::{Request, path_segments};
use crate::Registry;
use crate::error::{Result, unsupported};

const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";

pub(crate) async fn handle(
    State(registry): State<Arc<Registry>>,
    Extension(caller): Extension<Caller>,
    request: axum::extract::Request,
) -> Response {
    let mut response = match route(registry, &caller, request).await {
        Ok(body) if body.is_empty() => return StatusCode::NO_CONTENT.into_response(),
        result => result.into_response(),
    };
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    response
}

// Slice patterns instead of axum's routes, because `/contexts/{context}` can precede every path.
async fn route(
    registry: Arc<Registry>,
    caller: &Caller,
    http: axum::extract::Request,
) -> Result<String> {
    let method = http.method().clone();
    let method = if method == "HEAD" { "GET" } else { method.as_str() };
    let segments = path_segments(http.uri().path())?;
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    let (context, path) = match segments.as_slice() {
        ["contexts", context, path @ ..] if !path.is_empty() => (Some(*context), path),
        path => (None, path),
    };
    if let Some(constant) = constant(method, path) {
        return Ok(constant.to_string());
    }
    let request = Request::new(registry, caller, context, http).await?;
    let response = match (method, path) {
        ("GET", ["v1", "metadata", "id"]) => request.cluster_id().await?,
        ("GET", ["contexts"]) => request.list_contexts().await?,
        ("DELETE", ["contexts", context]) => {
            return request.delete_context(context).await.map(|_| String::new());
        }
        ("GET", ["schemas"]) => return request.list_schemas().await,
        ("GET", ["schemas", "ids", id]) => {
            return request.get_schema(SchemaKey::id(id)?, Form::Object).await;
        }
        ("GET", ["schemas", "guids", guid]) => {
            return request.get_schema(SchemaKey::guid(guid)?, Form::Object).await;
        }
        ("GET", ["schemas", "ids", id, "schema"]) => {
            return request.get_schema(SchemaKey::id(id)?, Form::Text).await;
        }
        ("GET", ["schemas", "ids", id, "subjects"]) => {
            request.subjects_of(SchemaKey::id(id)?).await?
        }
        ("GET", ["schemas", "ids", id, "versions"]) => {
            request.versions_of(SchemaKey::id(id)?).await?
        }
        ("GET", ["schemas", "guids", guid, "ids"]) => {
            request.ids_of(SchemaKey::guid(guid)?).await?
        }
        ("GET", ["subjects", subject, "metadata"]) => {
            return request.get_by_metadata(subject).await;
        }
        ("GET", ["subjects"]) => request.list_subjects().await?,
        ("POST", ["subjects", subject]) => request.lookup(subject).await?,
        ("DELETE", ["subjects", subject]) => request.delete_subject(subject).await?,
        ("GET", ["subjects", subject, "versions"]) => request.list_versions(subject).await?,
        ("POST", ["subjects", subject, "versions"]) => request.register(subject).await?,
        ("GET", ["subjects", subject, "versions", version]) => {
            return request.get_version(subject, version, Form::Object).await;
        }
        ("DELETE", ["subjects", subject, "versions", version]) => {
            request.delete_version(subject, version).await?
        }
        ("GET", ["subjects", subject, "versions", version, "schema"]) => {
            return request.get_version(subject, version, Form::Text).await;
        }
        ("GET", ["subjects", subject, "versions", version, "referencedby"]) => {
            request.referenced_by(subject, version).await?
        }
        ("POST", ["compatibility", "subjects", subject, "versions"]) => {
            request.check(subject, None).await?
        }
        ("POST", ["compatibility", "subjects", subject, "versions", version]) => {
            request.check(subject, Some(version)).await?
        }
        (_, [setting @ ("config" | "mode"), scope @ ..]) if scope.len() <= 1 => {
            let scope = scope.first().copied().unwrap_or_default();
            match (method, *setting) {
                ("GET", "config") => request.get_config(scope).await?,
                ("PUT", "config") => request.set_config(scope).await?,
                ("DELETE", "config") => request.delete_config(scope).await?,
                ("GET", _) => request.get_mode(scope).await?,
                ("PUT", _) => request.set_mode(scope).await?,
                ("DELETE", _) => request.delete_mode(scope).await?,
                _ => return Err(method_not_allowed()),
            }
        }
        _ => return Err(no_route(path)),
    };
    Ok(response.to_string())
}

/// The responses that depend neither on the state nor on the caller.
fn constant(method: &str, path: &[&str]) -> Option<Value> {
    Some(match (method, path) {
        ("GET" | "POST", []) => json!({}),
        ("GET", ["schemas", "types"]) => json!(["JSON", "PROTOBUF", "AVRO"]),
        ("GET", ["v1", "metadata", "version"]) => {
            json!({ "version": env!("CARGO_PKG_VERSION"), "commitId": "corelog" })
        }
        ("GET", ["v1", "metadata", "deployment"]) => json!({ "attributes": [] }),
        // Serializers request the associations of a topic before they derive the subject name.
        ("GET", ["associations", "resources" | "subjects", ..]) => json!([]),
        _ => return None,
    })
}

fn no_route(path: &[&str]) -> ApiError {
    match path {
        []
        | ["contexts" | "schemas" | "subjects"]
        | ["subjects", _]
        | ["schemas", "ids", _]
        | ["subjects", _, "versions"]
        | ["subjects", _, "versions", _] => method_not_allowed(),
        ["subjects", _, "versions", _, "tags"] => {
            unsupported("Editing the tags in the text of a schema")
        }
        [first, ..] if first.starts_with("associations") => unsupported("The association API"),
        _ => not_found(),
    }
}

fn not_found() -> ApiError {
    ApiError::new(404, "HTTP 404 Not Found")
}

fn method_not_allowed() -> ApiError {
    ApiError::new(405, "HTTP 405 Method Not Allowed")
}
