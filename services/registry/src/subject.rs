//! Subject names in requests, and their ACL resources.

pub(crate) use schema_records::subject::{
    DEFAULT_CONTEXT, GLOBAL_SCOPE, context_scope, qualify, split,
};

use crate::error::{Result, error};

/// At the start of a subject prefix, matches every context.
pub(crate) const ANY_CONTEXT: &str = ":*:";
/// The ACL resource of the registry as a whole.
pub(crate) const REGISTRY_RESOURCE: &str = "/registry";
const MAX_SUBJECT_BYTES: usize = 1000;

/// Like [`qualify`], for a name from a request. Fails with 42208.
pub(crate) fn parse(context: &str, subject: &str) -> Result<String> {
    let subject = qualify(context, subject);
    if subject.len() > MAX_SUBJECT_BYTES {
        return Err(error!(INVALID_SUBJECT, "The subject exceeds {MAX_SUBJECT_BYTES} bytes."));
    }
    let is_context_char = |it: char| it.is_alphanumeric() || matches!(it, '.' | '-' | '_');
    if subject.contains(char::is_control) || !split(&subject).0.chars().all(is_context_char) {
        return Err(error!(INVALID_SUBJECT, "The subject {subject:?} has an invalid character."));
    }
    Ok(subject)
}

/// Whether `subject` starts with `prefix` and is in the context that `prefix` selects.
pub(crate) fn has_prefix(subject: &str, prefix: &str) -> bool {
    let (context, name) = split(subject);
    match prefix.strip_prefix(ANY_CONTEXT) {
        Some(prefix) => name.starts_with(prefix),
        None => context == split(prefix).0 && name.starts_with(split(prefix).1),
    }
}

/// The name of the `topic` resource whose ACLs govern `subject`.
pub(crate) fn resource(subject: &str) -> String {
    match subject {
        "" | GLOBAL_SCOPE => REGISTRY_RESOURCE.to_owned(),
        _ => format!("/subjects/{subject}"),
    }
}
