//! Topic name validation, following Kafka's rules.

/// The maximum topic name length in bytes, so that a partition's directory name fits in 255.
pub const LENGTH_MAX: usize = 249;

/// The internal topics, which are flagged as such in metadata responses.
pub const INTERNAL: [&str; 4] =
    ["__consumer_offsets", "__transaction_state", "__share_group_state", AUDIT];

/// The audit log topic, if brokers are configured to write one. Specific to Corelog.
pub const AUDIT: &str = "__corelog_audit";

/// The name Kafka reserves for its own metadata log; no topic may have it.
pub const RESERVED: &str = "__cluster_metadata";

/// Why a topic name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidName {
    /// The name is empty.
    #[error("Topic name is invalid: the empty string is not allowed")]
    Empty,
    /// The name is `.` or `..`.
    #[error("Topic name is invalid: '{0}' is not allowed")]
    Dots(String),
    /// More than [`LENGTH_MAX`] bytes.
    #[error(
        "Topic name is invalid: the length of '{0}' is longer than the max allowed length {LENGTH_MAX}"
    )]
    TooLong(String),
    /// A character that is not allowed.
    #[error(
        "Topic name is invalid: '{0}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
    )]
    Character(String),
}

/// Validates a topic name.
///
/// # Errors
/// Fails if the name is empty, `.`, `..`, too long, or has characters other than ASCII
/// alphanumerics, `.`, `_` and `-`.
pub fn check(name: &str) -> Result<(), InvalidName> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    match name {
        "" => Err(InvalidName::Empty),
        "." | ".." => Err(InvalidName::Dots(name.to_owned())),
        _ if name.len() > LENGTH_MAX => Err(InvalidName::TooLong(name.to_owned())),
        _ if !name.bytes().all(allowed) => Err(InvalidName::Character(name.to_owned())),
        _ => Ok(()),
    }
}

/// Whether `name` is an internal topic.
pub fn is_internal(name: &str) -> bool {
    INTERNAL.contains(&name)
}

/// Names with the same key collide, because Kafka's metric names replace periods with underscores.
pub fn collision_key(name: &str) -> std::rc::Rc<str> {
    name.replace('.', "_").into()
}

/// Whether two names have the same [`collision_key`].
pub fn collide(one: &str, other: &str) -> bool {
    collision_key(one) == collision_key(other)
}

#[cfg(test)]
mod tests;
