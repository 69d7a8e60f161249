//! The handlers of `/api/v1`, one module for each page. `routes.rs` lists them.
#![expect(unused_qualifications, reason = "utoipa expands `params` to qualified paths")]

pub(crate) mod access;
pub(crate) mod brokers;
pub(crate) mod clients;
pub(crate) mod deleted;
pub(crate) mod diagnostics;
pub(crate) mod groups;
pub(crate) mod latency;
pub(crate) mod overview;
pub(crate) mod produce;
pub(crate) mod records;
pub(crate) mod session;
pub(crate) mod subjects;
pub(crate) mod topics;
pub(crate) mod transactions;

use std::collections::BTreeMap;

use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use client::{ClientError, ConfigChange, ConfigEntry, config_value};
use serde::Serialize;
use utoipa::ToSchema;

/// The response to a change that has no result.
#[derive(ToSchema)]
struct Done {}

/// A setting of a topic or group.
#[derive(Serialize, ToSchema)]
struct Setting {
    name: String,
    value: Option<String>,
    /// Where the value comes from, such as `topic`, `cluster` or `default`.
    source: &'static str,
    is_read_only: bool,
    /// The broker's description, which also says if the setting has no effect.
    description: Option<String>,
}

fn settings(entries: Vec<ConfigEntry>) -> Vec<Setting> {
    let settings = entries.into_iter().map(|it| Setting {
        name: it.name,
        value: it.value,
        source: it.source.name(),
        is_read_only: it.is_read_only,
        description: it.documentation,
    });
    settings.collect()
}

fn setting<'a>(entries: &'a [ConfigEntry], name: &str) -> Option<&'a str> {
    entries.iter().find(|it| it.name == name)?.value.as_deref()
}

fn config_changes(
    configs: BTreeMap<String, Option<String>>,
) -> Result<Vec<ConfigChange>, ClientError> {
    let changes = configs.into_iter().map(|(name, value)| match value {
        Some(value) => config_value(&name, &value).map(|it| ConfigChange::Set(name, it)),
        None => Ok(ConfigChange::Reset(name)),
    });
    changes.collect()
}

/// A response that a browser saves and never renders.
fn download(file_name: &str, bytes: Vec<u8>) -> Response {
    let name = file_name.replace(|it: char| !it.is_ascii_alphanumeric() && it != '.', "-");
    let disposition = format!("attachment; filename=\"{name}\"");
    ([(CONTENT_TYPE, "application/octet-stream"), (CONTENT_DISPOSITION, &disposition)], bytes)
        .into_response()
}
