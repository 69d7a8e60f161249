//! The subjects of the schema registry. The registry authorizes the signed-in user.

use axum::response::Response;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service_schemas::limits::MAX_REFERENCES;
use utoipa::ToSchema;

use super::Done;
use crate::error::{Error, Result};
use crate::records::json::{indent, is_json};
use crate::registry::RegistryRequest::{Delete, Get, Post, Put};
use crate::request::{ListParams, Request};

/// A longer page has only names, because the rest takes one request for each row.
const MAX_DESCRIBED_ROWS: usize = 100;

pub(crate) fn escape(subject: &str) -> String {
    utf8_percent_encode(subject, NON_ALPHANUMERIC).to_string()
}

fn strings(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn schema_type(version: &Value) -> String {
    version["schemaType"].as_str().unwrap_or("AVRO").to_owned()
}

#[derive(Serialize, ToSchema)]
struct SubjectList {
    subjects: Vec<SubjectRow>,
    total: usize,
}

/// A subject and its latest version.
#[derive(Serialize, ToSchema)]
struct SubjectRow {
    subject: String,
    version: Option<i64>,
    id: Option<i64>,
    schema_type: Option<String>,
}

/// Lists the subjects.
#[utoipa::path(get, path = "/subjects", params(ListParams),
    responses((status = 200, body = SubjectList)))]
pub(crate) async fn list_subjects(request: &Request) -> Result<Response> {
    let list = request.list()?;
    let mut names = strings(&request.registry(Get("/subjects".to_owned())).await?);
    names.retain(|name| list.matches(name));
    let (total, mut subjects) = (list.page(&mut names, &[])?, Vec::new());
    let is_described = names.len() <= MAX_DESCRIBED_ROWS;
    for subject in names {
        let path = format!("/subjects/{}/versions/latest", escape(&subject));
        let latest = if is_described { request.registry(Get(path)).await.ok() } else { None };
        let number = |name| latest.as_ref().and_then(|it| it.get(name)?.as_i64());
        let (version, id) = (number("version"), number("id"));
        subjects.push(SubjectRow {
            subject,
            version,
            id,
            schema_type: latest.as_ref().map(schema_type),
        });
    }
    request.reply(&SubjectList { subjects, total })
}

#[derive(Serialize, ToSchema)]
struct SubjectDetail {
    versions: Vec<i64>,
    /// The compatibility level, such as `BACKWARD`.
    compatibility: Option<String>,
}

/// Returns a subject's version numbers and compatibility level.
#[utoipa::path(get, path = "/subjects/{subject}", responses((status = 200, body = SubjectDetail)))]
pub(crate) async fn get_subject(request: &Request) -> Result<Response> {
    let subject = escape(request.path(0));
    let versions = request.registry(Get(format!("/subjects/{subject}/versions"))).await?;
    let config = request.registry(Get(format!("/config/{subject}?defaultToGlobal=true"))).await;
    let config = request.optional("the compatibility level", config).unwrap_or_default();
    request.reply(&SubjectDetail {
        versions: versions.as_array().into_iter().flatten().filter_map(Value::as_i64).collect(),
        compatibility: config["compatibilityLevel"].as_str().map(str::to_owned),
    })
}

#[derive(Serialize, ToSchema)]
struct SchemaVersion {
    id: Option<i64>,
    schema_type: String,
    /// The text, indented if it is JSON.
    schema: String,
    /// Each with `name`, `subject` and `version`.
    #[schema(value_type = Vec<Object>)]
    references: Vec<Value>,
}

/// Returns one version of a subject.
#[utoipa::path(get, path = "/subjects/{subject}/versions/{version}",
    params(("version" = i32, Path)), responses((status = 200, body = SchemaVersion)))]
pub(crate) async fn get_version(request: &Request) -> Result<Response> {
    let (subject, version) = (escape(request.path(0)), request.path_number::<i32>(1)?);
    let found = request.registry(Get(format!("/subjects/{subject}/versions/{version}"))).await?;
    let text = found["schema"].as_str().unwrap_or_default();
    request.reply(&SchemaVersion {
        id: found["id"].as_i64(),
        schema_type: schema_type(&found),
        schema: if is_json(text) { indent(text) } else { text.to_owned() },
        references: found["references"].as_array().cloned().unwrap_or_default(),
    })
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewSchema {
    schema: String,
    /// `AVRO` (the default), `PROTOBUF` or `JSON`.
    schema_type: Option<String>,
    /// Each with `name`, `subject` and `version`.
    #[serde(default)]
    #[schema(value_type = Vec<Object>)]
    references: Vec<NewReference>,
    /// Only checks the compatibility with the registered versions.
    #[serde(default)]
    dry_run: bool,
}

#[derive(Deserialize, Serialize)]
struct NewReference {
    name: String,
    subject: String,
    version: i32,
}

#[derive(Serialize, ToSchema)]
struct Registration {
    is_compatible: bool,
    /// Why the schema is not compatible.
    messages: Vec<String>,
    /// `null` in a dry run.
    id: Option<i64>,
}

/// Registers a schema, or checks its compatibility.
#[utoipa::path(post, path = "/subjects/{subject}/versions", request_body = NewSchema,
    responses((status = 200, body = Registration)))]
pub(crate) async fn register_version(request: &Request) -> Result<Response> {
    let NewSchema { schema, schema_type, references, dry_run } = request.body()?;
    if references.len() > MAX_REFERENCES {
        return Err(Error::invalid(format_args!("send at most {MAX_REFERENCES} references")));
    }
    let body = json!({ "schema": schema, "schemaType": schema_type, "references": references });
    let path = format!("/subjects/{}/versions", escape(request.path(0)));
    let path = if dry_run { format!("/compatibility{path}?verbose=true") } else { path };
    let result = request.registry(Post(path, body)).await?;
    if let Some(message) =
        result["messages"][0].as_str().filter(|it| it.starts_with("Invalid schema"))
    {
        return Err(Error::invalid(message));
    }
    request.reply(&Registration {
        is_compatible: result["is_compatible"] != false,
        messages: strings(&result["messages"]),
        id: result["id"].as_i64(),
    })
}

/// Soft-deletes a subject. Records that use its schemas stay readable.
#[utoipa::path(delete, path = "/subjects/{subject}", responses((status = 200, body = Done)))]
pub(crate) async fn delete_subject(request: &Request) -> Result<Response> {
    request.registry(Delete(format!("/subjects/{}", escape(request.path(0))))).await?;
    request.done()
}

#[derive(Serialize, ToSchema)]
struct SampleRecord {
    /// Indented JSON with placeholder values.
    text: String,
}

/// Returns a sample record for the latest schema of a subject.
#[utoipa::path(get, path = "/subjects/{subject}/sample", responses((status = 200, body = SampleRecord)))]
pub(crate) async fn get_sample(request: &Request) -> Result<Response> {
    request.acquire_reader_permit().await?;
    let (schema, _) = request.latest_schema(request.path(0)).await?;
    let text = request.blocking(move || schema.sample(None).map(|it| indent(&it))).await?;
    request.reply(&SampleRecord { text: text.map_err(|error| Error::new(422, error))? })
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewCompatibility {
    /// Such as `BACKWARD`, `FULL_TRANSITIVE` or `NONE`.
    level: String,
}

/// Sets the compatibility level of a subject.
#[utoipa::path(put, path = "/subjects/{subject}/compatibility", request_body = NewCompatibility,
    responses((status = 200, body = Done)))]
pub(crate) async fn set_compatibility(request: &Request) -> Result<Response> {
    let NewCompatibility { level } = request.body()?;
    request
        .registry(Put(
            format!("/config/{}", escape(request.path(0))),
            json!({ "compatibility": level }),
        ))
        .await?;
    request.done()
}
