//! Subject names and contexts.
//!
//! A subject in the default context `.` is written `name`, and in any other `:.context:name`. With
//! an empty name, both forms denote the context itself, which can have a config and a mode.

/// The context of a subject without a qualifier.
pub const DEFAULT_CONTEXT: &str = ".";
/// The config and the mode of this context apply to all contexts that have none.
pub const GLOBAL_SCOPE: &str = ":.__GLOBAL:";

/// Splits a subject into its context, such as `.` or `.team`, and its unqualified name.
pub fn split(subject: &str) -> (&str, &str) {
    match subject.strip_prefix(':').filter(|rest| rest.starts_with('.')) {
        Some(rest) => rest.split_once(':').unwrap_or((rest, "")),
        None => (DEFAULT_CONTEXT, subject),
    }
}

/// The only spelling of `subject` that is stored and authorized. An unqualified name is placed in
/// `context`.
pub fn qualify<'a>(mut context: &'a str, mut subject: &'a str) -> String {
    while subject.starts_with(":.") {
        (context, subject) = split(subject);
        if context != DEFAULT_CONTEXT {
            break;
        }
    }
    if context == DEFAULT_CONTEXT { subject.to_owned() } else { format!(":{context}:{subject}") }
}

/// The context that contains `subject`, written as a subject with an empty name.
pub fn context_scope(subject: &str) -> String {
    qualify(split(subject).0, "")
}
