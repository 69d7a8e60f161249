//! The error type of the crate.

use std::fmt::Display;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Why a schema or a record was rejected. The messages are meant for the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The schema is malformed or breaks a rule of its language.
    #[error("invalid schema: {0}")]
    InvalidSchema(String),
    /// The schema uses a type or `$ref` that neither it nor its references define.
    #[error("{0} is not defined; define it or add a reference to the schema that does")]
    Undefined(String),
    /// The input exceeds one of the [`limits`](crate::limits).
    #[error("limit exceeded: more than {limit} {what}")]
    LimitExceeded {
        /// What was counted, such as "references".
        what: &'static str,
        /// The largest permitted count.
        limit: usize,
    },
    /// The result is no longer needed; see [`cancellable`](crate::limits::cancellable).
    #[error("the operation was cancelled")]
    Cancelled,
    /// The record does not match the schema.
    #[error("invalid record{}{path}: {reason}", if path.is_empty() { "" } else { " at " })]
    InvalidData {
        /// Location of the value, such as `/lines/0/price`; empty if unknown or the whole record.
        path: String,
        /// What is wrong with the value.
        reason: String,
    },
    /// The record is not in Confluent's wire format.
    #[error("the record does not start with the magic byte 0 and a schema id")]
    MissingSchemaId,
    /// The text is not the name of a [`SchemaType`](crate::SchemaType).
    #[error("unknown schema type {0}; use AVRO, PROTOBUF or JSON")]
    UnknownSchemaType(String),
    /// The text is not the name of a [`CompatibilityLevel`](crate::CompatibilityLevel).
    #[error(
        "unknown compatibility level {0}; use NONE, BACKWARD, BACKWARD_TRANSITIVE, FORWARD, \
         FORWARD_TRANSITIVE, FULL or FULL_TRANSITIVE"
    )]
    UnknownLevel(String),
}

impl Error {
    /// Prepends a segment to the path of an `InvalidData` error, as it propagates to the root.
    pub(crate) fn inside(mut self, segment: &str) -> Self {
        if let Self::InvalidData { path, .. } = &mut self {
            path.insert_str(0, &format!("/{}", shorten(segment, 80)));
        }
        self
    }
}

pub(crate) fn invalid(reason: impl Display) -> Error {
    Error::InvalidSchema(shorten(&reason.to_string(), 500))
}

#[cold]
#[inline(never)]
pub(crate) fn invalid_data(path: &str, reason: impl Display) -> Error {
    Error::InvalidData { path: shorten(path, 500), reason: shorten(&reason.to_string(), 500) }
}

/// Quotes, escapes and shortens client text for use in a message.
pub(crate) fn quote(text: &str) -> String {
    format!("{:?}", shorten(text, 80))
}

pub(crate) fn shorten(text: &str, chars: usize) -> String {
    match text.char_indices().nth(chars) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}
