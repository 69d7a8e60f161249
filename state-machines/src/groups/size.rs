//! Estimates how many bytes a member's settings and subscription take. The broker uses the
//! estimates to limit the memory of groups, and the size of their records and descriptions.

use std::rc::Rc;

use super::classic::Protocol;

/// What a topic name in a list costs besides its bytes.
const NAME_BYTES: usize = 16;

/// The total length of the texts that are present.
pub(super) fn texts<const N: usize>(texts: [Option<&str>; N]) -> usize {
    texts.into_iter().flatten().map(str::len).sum()
}

pub(super) fn names(names: &[Rc<str>]) -> usize {
    names.iter().map(|name| NAME_BYTES + name.len()).sum()
}

pub(super) fn tags(tags: &[(String, String)]) -> usize {
    tags.iter().map(|(key, value)| size_of::<(String, String)>() + key.len() + value.len()).sum()
}

pub(super) fn protocols(protocols: &[Protocol]) -> usize {
    let bytes = |(name, metadata): &Protocol| {
        // A ConsumerProtocolSubscription starts with an int16 version and an int32 topic count.
        let count = metadata.get(2..).and_then(<[u8]>::first_chunk);
        let count = count.map_or(0, |it| u32::from_be_bytes(*it) as usize);
        // Each name takes at least two bytes, so a larger number belongs to another format.
        let count = if count > metadata.len() / 2 { 0 } else { count };
        name.len() + metadata.len() + count * NAME_BYTES
    };
    protocols.iter().map(bytes).sum()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn only_the_names_of_a_consumer_subscription_add_to_its_length() {
        let bytes = |metadata| protocols(&[(Rc::from("r"), Bytes::from_static(metadata))]);
        assert_eq!(bytes(b"\0\x03\0\0\0\x02\0\x01b\0\x01a"), 1 + 12 + 2 * 16);
        assert_eq!(bytes(b"{\"url\": 1}"), 1 + 10);
        assert_eq!(bytes(b""), 1);
    }
}
