//! Subject names, contexts, and their ACL resources.
//!
//! A subject in the default context `.` is written `name`, and in any other `:.context:name`. With
//! an empty name, both forms denote the context itself, which can have a config and a mode.

use crate::error::{Result, error};

pub(crate) const DEFAULT_CONTEXT: &str = ".";
/// The config and the mode of this context apply to all contexts that have none.
pub(crate) const GLOBAL_SCOPE: &str = ":.__GLOBAL:";
/// At the start of a subject prefix, matches every context.
pub(crate) const ANY_CONTEXT: &str = ":*:";
/// The ACL resource of the registry as a whole.
pub(crate) const REGISTRY_RESOURCE: &str = "/registry";
const MAX_SUBJECT_BYTES: usize = 1000;

/// Splits a subject into its context, such as `.` or `.team`, and its unqualified name.
pub(crate) fn split(subject: &str) -> (&str, &str) {
    match subject.strip_prefix(':').filter(|rest| rest.starts_with('.')) {
        Some(rest) => rest.split_once(':').unwrap_or((rest, "")),
        None => (DEFAULT_CONTEXT, subject),
    }
}

/// The only spelling of `subject` that is stored and authorized. An unqualified name is placed in
/// `context`.
pub(crate) fn qualify<'a>(mut context: &'a str, mut subject: &'a str) -> String {
    while subject.starts_with(":.") {
        (context, subject) = split(subject);
        if context != DEFAULT_CONTEXT {
            break;
        }
    }
    if context == DEFAULT_CONTEXT { subject.to_owned() } else { format!(":{context}:{subject}") }
}

/// The context that contains `subject`, written as a subject with an empty name.
pub(crate) fn context_scope(subject: &str) -> String {
    qualify(split(subject).0, "")
}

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
