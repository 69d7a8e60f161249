//! The error codes of Confluent's REST API. The first three digits are the HTTP status.

use service_http::ApiError;

pub(crate) type Result<T> = std::result::Result<T, ApiError>;

pub(crate) const SUBJECT_NOT_FOUND: u32 = 40401;
pub(crate) const VERSION_NOT_FOUND: u32 = 40402;
pub(crate) const SCHEMA_NOT_FOUND: u32 = 40403;
pub(crate) const SUBJECT_SOFT_DELETED: u32 = 40404;
pub(crate) const SUBJECT_NOT_SOFT_DELETED: u32 = 40405;
pub(crate) const VERSION_SOFT_DELETED: u32 = 40406;
pub(crate) const VERSION_NOT_SOFT_DELETED: u32 = 40407;
pub(crate) const CONFIG_NOT_FOUND: u32 = 40408;
pub(crate) const MODE_NOT_FOUND: u32 = 40409;
pub(crate) const INCOMPATIBLE: u32 = 40901;
pub(crate) const INVALID_SCHEMA: u32 = 42201;
pub(crate) const INVALID_VERSION: u32 = 42202;
pub(crate) const INVALID_CONFIG: u32 = 42203;
pub(crate) const INVALID_MODE: u32 = 42204;
pub(crate) const NOT_PERMITTED: u32 = 42205;
pub(crate) const STILL_REFERENCED: u32 = 42206;
pub(crate) const INVALID_SUBJECT: u32 = 42208;
pub(crate) const TOO_LARGE: u32 = 42209;
pub(crate) const INVALID_RULE_SET: u32 = 42210;
pub(crate) const CONTEXT_NOT_EMPTY: u32 = 42211;
pub(crate) const STORE_ERROR: u32 = 50001;
pub(crate) const TIMEOUT: u32 = 50002;

/// Builds an [`ApiError`] from the name of a code in this module and a format string.
macro_rules! error {
    ($code:ident, $($message:tt)*) => {
        service_http::ApiError::new($crate::error::$code, format!($($message)*))
    };
}
pub(crate) use error;

pub(crate) fn subject_not_found(subject: &str) -> ApiError {
    error!(SUBJECT_NOT_FOUND, "Subject '{subject}' not found.")
}

pub(crate) fn schema_not_found() -> ApiError {
    error!(SCHEMA_NOT_FOUND, "Schema not found.")
}

pub(crate) fn invalid_schema(cause: impl std::fmt::Display) -> ApiError {
    ApiError::new(INVALID_SCHEMA, cause)
}

pub(crate) fn invalid_rule(cause: impl std::fmt::Display) -> ApiError {
    error!(INVALID_RULE_SET, "Invalid rule set: {cause}.")
}

/// The error for a part of Confluent's API that Corelog does not have.
pub(crate) fn unsupported(what: impl std::fmt::Display) -> ApiError {
    ApiError::new(400, format_args!("{what} is not supported."))
}
