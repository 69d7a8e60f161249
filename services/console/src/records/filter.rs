//! The conditions of a search. They are data, never scripts, and run in linear time.

use regex::bytes::{Regex, RegexBuilder};
use utoipa::IntoParams;

use super::json::{PathFilter, is_json};
use super::reader::Entry;
use crate::error::{Error, Result};
use crate::request::Request;

const MAX_PATTERN_BYTES: usize = 1024;
const MAX_COMPILED_BYTES: usize = 1 << 20;

/// The query parameters of a search. A record must match all of them. A key or value that has a
/// registered schema is matched as JSON.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Filter {
    /// The whole key.
    key: Option<String>,
    /// Text that the key, the value or a header contains, in any case.
    #[param(value_type = Option<String>)]
    text: Option<Regex>,
    /// A regular expression that matches in the key, the value or a header.
    #[param(value_type = Option<String>)]
    regex: Option<Regex>,
    /// A header, as `NAME` or `NAME=VALUE`.
    header: Option<String>,
    /// A JSON path in the value with an optional comparison, such as `$.items[*].price >= 10`.
    #[param(value_type = Option<String>)]
    path: Option<PathFilter>,
}

impl Filter {
    pub(crate) fn parse(request: &Request) -> Result<Self> {
        let pattern = |name: &str, is_literal: bool| {
            let Some(text) = request.text(name) else { return Ok(None) };
            if text.len() > MAX_PATTERN_BYTES {
                let message = format!("{name} must have at most {MAX_PATTERN_BYTES} bytes");
                return Err(Error::invalid(message));
            }
            let pattern = if is_literal { regex::escape(text) } else { text.to_owned() };
            let mut builder = RegexBuilder::new(&pattern);
            let regex = builder.case_insensitive(is_literal).size_limit(MAX_COMPILED_BYTES).build();
            regex.map(Some).map_err(|error| Error::invalid(format_args!("invalid {name}: {error}")))
        };
        Ok(Self {
            key: request.text("key").map(str::to_owned),
            text: pattern("text", true)?,
            regex: pattern("regex", false)?,
            header: request.text("header").map(str::to_owned),
            path: request
                .text("path")
                .map(PathFilter::parse)
                .transpose()
                .map_err(Error::invalid)?,
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.key.is_none() && self.header.is_none() && !self.reads_values()
    }

    fn reads_values(&self) -> bool {
        self.text.is_some() || self.regex.is_some() || self.path.is_some()
    }

    pub(crate) fn matches(&self, entry: &Entry<'_>) -> bool {
        if self.is_empty() {
            return true;
        }
        let record = &entry.record;
        let has_header = self.header.as_deref().is_none_or(|header| {
            let (name, value) =
                header.split_once('=').map_or((header, None), |it| (it.0, Some(it.1)));
            record.headers.iter().any(|header| {
                header.key == name.as_bytes()
                    && value.is_none_or(|value| header.value == Some(value.as_bytes()))
            })
        });
        if entry.marker.is_some() || !has_header {
            return false;
        }
        let decoded_key = entry.decoded_key().and_then(|it| it.json.ok());
        let has_key = self.key.as_deref().is_none_or(|key| {
            let decoded = decoded_key.as_deref();
            record.key == Some(key.as_bytes())
                || decoded.is_some_and(|it| it == key || it.trim_matches('"') == key)
        });
        if !has_key || !self.reads_values() {
            return has_key;
        }
        let decoded_value = entry.decoded_value().and_then(|it| it.json.ok());
        let key = decoded_key.as_deref().map(str::as_bytes).or(record.key);
        let value = decoded_value.as_deref().map(str::as_bytes).or(record.value);
        let occurs = |pattern: &Regex| {
            let headers = record.headers.iter().flat_map(|it| [Some(it.key), it.value]);
            [key, value].into_iter().chain(headers).flatten().any(|it| pattern.is_match(it))
        };
        self.text.iter().chain(&self.regex).all(occurs)
            && self.path.as_ref().is_none_or(|path| {
                let text = value.and_then(|it| str::from_utf8(it).ok());
                text.is_some_and(|text| is_json(text) && path.matches(text))
            })
    }
}
