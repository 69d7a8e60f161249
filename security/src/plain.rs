//! SASL PLAIN (RFC 4616): the client sends a user name and password.

use crate::secret::Secret;

/// The maximum size of a SASL message, in bytes.
const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// Parses the user name and password from a client's message. Returns `None` if it is malformed or
/// its authorization id differs from the user name.
pub fn parse(message: &[u8]) -> Option<(String, Secret)> {
    if message.len() > MESSAGE_BYTES_MAX {
        return None;
    }
    let mut parts = std::str::from_utf8(message).ok()?.split('\0');
    let (authorization, user, password) = (parts.next()?, parts.next()?, parts.next()?);
    let is_self = authorization.is_empty() || authorization == user;
    let is_whole = parts.next().is_none() && !user.is_empty() && !password.is_empty();
    (is_self && is_whole).then(|| (user.to_owned(), Secret::new(password.to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authorization_id_must_be_empty_or_the_user() {
        for message in ["\0alice\0secret", "alice\0alice\0secret"] {
            let (user, password) = parse(message.as_bytes()).unwrap();
            assert_eq!((user.as_str(), password.reveal()), ("alice", "secret"));
            assert_eq!(format!("{password:?}"), "[secret]");
        }
        for message in
            ["", "alice", "\0alice", "\0alice\0", "\0\0secret", "bob\0alice\0secret", "\0a\0b\0c"]
        {
            assert!(parse(message.as_bytes()).is_none(), "{message:?}");
        }
    }
}
