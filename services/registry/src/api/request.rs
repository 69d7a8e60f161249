//! The path, the query parameters and the body of a request.

use std::sync::Arc;

use axum::body::{Bytes, to_bytes};
use axum::http::HeaderMap;
use axum::http::header::{CONTENT_TYPE, ORIGIN};
use client::acl::Operation;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde_json::Value;
use service_http::{ApiError, Caller, MAX_BODY_BYTES, Permissions};

use crate::Registry;
use crate::error::{Result, error, unsupported};
use crate::response::Format;
use crate::state::VersionSelector;
use crate::subject::{self, ANY_CONTEXT, DEFAULT_CONTEXT};

const ACCEPTED_MEDIA_TYPES: [&str; 4] = [
    super::MEDIA_TYPE,
    "application/vnd.schemaregistry+json",
    "application/json",
    "application/octet-stream",
];
/// Parameters of Confluent's API that are rejected, because ignoring them gives a wrong result.
const UNSUPPORTED_PARAMETERS: [&str; 5] =
    ["associationType", "findTags", "lifecycle", "resourceType", "ruleType"];
/// JSON values in a body. A parsed value can take a hundred times the memory of its text.
const MAX_BODY_VALUES: usize = 4096;

pub(super) struct Request {
    pub(super) registry: Arc<Registry>,
    pub(super) permissions: Permissions,
    /// The context from a `/contexts/{context}` prefix, with its leading dot.
    context: Option<String>,
    query: Vec<(String, String)>,
    headers: HeaderMap,
    body: Bytes,
}

/// Splits before decoding, because a subject can contain `%2F`.
pub(super) fn path_segments(path: &str) -> Result<Vec<String>> {
    let segments = path.split('/').filter(|segment| !segment.is_empty()).map(|segment| {
        let decoded = percent_decode_str(segment).decode_utf8();
        Ok(decoded
            .map_err(|cause| ApiError::new(400, format_args!("Invalid path: {cause}")))?
            .into())
    });
    segments.collect()
}

pub(super) fn parse_version(text: &str) -> Result<VersionSelector> {
    match text.parse() {
        Ok(-1) => Ok(VersionSelector::Latest),
        Ok(number @ 1..) => Ok(VersionSelector::Number(number)),
        _ if text.eq_ignore_ascii_case("latest") => Ok(VersionSelector::Latest),
        _ => Err(error!(INVALID_VERSION, "The version must be 1 to {}, or \"latest\".", i32::MAX)),
    }
}

/// About the number of values in `json`: its commas and opening brackets outside of strings.
fn count_values(json: &[u8]) -> usize {
    let (mut bytes, mut in_string, mut count) = (json.iter(), false, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => in_string = !in_string,
            b'\\' => _ = bytes.next(),
            b',' | b'[' | b'{' if !in_string => count += 1,
            _ => {}
        }
    }
    count
}

/// Checks the JSON text of a request.
///
/// # Errors
/// It has more values than the registry accepts.
pub fn validate_body_size(body: &[u8]) -> Result<()> {
    if count_values(body) > MAX_BODY_VALUES {
        return Err(error!(TOO_LARGE, "The body has more than {MAX_BODY_VALUES} JSON values."));
    }
    Ok(())
}

impl Request {
    pub(super) async fn new(
        registry: Arc<Registry>,
        caller: &Caller,
        context: Option<&str>,
        http: axum::extract::Request,
    ) -> Result<Self> {
        let (head, body) = http.into_parts();
        let query = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
        let query: Vec<(String, String)> = query.into_owned().collect();
        let mut used =
            query.iter().filter(|(_, it)| !it.is_empty() && !it.eq_ignore_ascii_case("false"));
        if let Some((name, _)) = used.find(|(name, _)| UNSUPPORTED_PARAMETERS.contains(&&**name)) {
            return Err(unsupported(format_args!("The parameter {name}")));
        }
        let context = context.map(|it| it.trim_matches(':'));
        if context.is_some_and(|it| it.contains(':')) {
            return Err(error!(INVALID_SUBJECT, "The name of a context cannot contain a colon."));
        }
        Ok(Self {
            permissions: registry.authorizer.permissions(caller).await?,
            registry,
            context: context.map(|it| format!(".{}", it.strip_prefix('.').unwrap_or(it))),
            query,
            headers: head.headers,
            body: to_bytes(body, MAX_BODY_BYTES).await.map_err(|it| ApiError::new(400, it))?,
        })
    }

    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|it| it.0 == name).map(|it| &*it.1)
    }

    /// All values of a parameter that can be repeated.
    pub(super) fn parameters<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.query.iter().filter(move |it| it.0 == name).map(|it| &*it.1)
    }

    /// A boolean parameter. Python clients send `True` and `False`.
    pub(super) fn flag(&self, name: &str) -> bool {
        self.parameter(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Parses the query parameter `format`. An unknown value fails with HTTP status 400.
    pub(super) fn schema_format(&self) -> Result<Option<Format>> {
        match self.parameter("format").unwrap_or_default().trim() {
            "" | "default" => Ok(None),
            "resolved" => Ok(Some(Format::Resolved)),
            "serialized" => Ok(Some(Format::Serialized)),
            _ => Err(ApiError::new(400, "The format must be default, resolved or serialized.")),
        }
    }

    /// The canonical form of a subject from the request.
    pub(super) fn subject(&self, name: &str) -> Result<String> {
        subject::parse(self.context.as_deref().unwrap_or(DEFAULT_CONTEXT), name)
    }

    /// Like [`Request::subject`], and requires `operation` on the subject.
    pub(super) fn authorize(&self, operation: Operation, name: &str) -> Result<String> {
        let subject = self.subject(name)?;
        self.permissions.require(operation, &subject::resource(&subject))?;
        Ok(subject)
    }

    /// Like [`Request::authorize`], but returns the target of an alias, on which it requires
    /// `operation` too. Afterwards the state includes all acknowledged writes.
    pub(super) async fn resolve(&self, operation: Operation, name: &str) -> Result<String> {
        let subject = self.authorize(operation, name)?;
        let Some(target) = self.synced().await?.state().alias_target(&subject) else {
            return Ok(subject);
        };
        self.permissions.require(operation, &subject::resource(&target))?;
        if self.registry.store.state().alias_target(&target).is_some() {
            return Err(error!(
                INVALID_SUBJECT,
                "'{subject}' is an alias of '{target}', which is an alias too."
            ));
        }
        Ok(target)
    }

    pub(super) fn allows(&self, operation: Operation, subject: &str) -> bool {
        self.permissions.is_unrestricted()
            || self.permissions.allows(operation, &subject::resource(subject))
    }

    /// The `subjectPrefix` of a listing. Without one, a listing covers all contexts.
    pub(super) fn subject_prefix(&self) -> Result<String> {
        match self.parameter("subjectPrefix") {
            None if self.context.is_none() => Ok(ANY_CONTEXT.to_owned()),
            prefix => self.subject(prefix.unwrap_or_default()),
        }
    }

    /// Applies `offset` and `limit`. A missing or negative limit, or a larger one, is `max`.
    pub(super) fn page<T>(
        &self,
        items: impl Iterator<Item = T>,
        max: usize,
    ) -> Result<impl Iterator<Item = T>> {
        let number = |name: &str| match self.parameter(name).map(str::parse::<i64>) {
            Some(Err(cause)) => Err(ApiError::new(400, format_args!("Invalid {name}: {cause}"))),
            Some(Ok(number)) => Ok(usize::try_from(number).ok()),
            None => Ok(None),
        };
        Ok(items
            .skip(number("offset")?.unwrap_or(0))
            .take(number("limit")?.unwrap_or(max).min(max)))
    }

    /// One page of `items` as a JSON array.
    pub(super) fn list<T: Into<Value>>(&self, items: impl Iterator<Item = T>) -> Result<Value> {
        Ok(self.page(items, usize::MAX)?.collect())
    }

    /// Decodes the body. Fails with 415, 42209 or 400.
    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T> {
        let is_accepted = match self.headers.get(CONTENT_TYPE) {
            Some(value) => {
                let media_type = value.to_str().unwrap_or_default().split(';').next();
                let media_type = media_type.unwrap_or_default().trim();
                ACCEPTED_MEDIA_TYPES.iter().any(|it| it.eq_ignore_ascii_case(media_type))
            }
            // A web page can send an untyped body to another origin without a preflight request.
            None => !self.headers.contains_key(ORIGIN),
        };
        if !is_accepted {
            return Err(ApiError::new(
                415,
                format_args!("Set Content-Type: {}", super::MEDIA_TYPE),
            ));
        }
        validate_body_size(&self.body)?;
        serde_json::from_slice(&self.body)
            .map_err(|cause| ApiError::new(400, format_args!("Invalid request body: {cause}")))
    }
}
