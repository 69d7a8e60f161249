//! Decodes the subscribed topics from a classic consumer's protocol metadata.
//!
//! The broker needs them for two purposes only: offsets of subscribed topics do not expire, and a
//! static member that rejoins with different topics triggers a rebalance.

use std::collections::BTreeSet;

use protocol::reader::{Limits, Reader};
use protocol::wire::{Version, Wire};

const PLAIN: Version = Version { number: 0, flexible: false };

/// Returns the topics in a consumer's metadata, or `None` if it is not a valid subscription.
pub(crate) fn topics(metadata: &[u8]) -> Option<impl Iterator<Item = &str>> {
    let mut from = Reader::new(metadata, Limits::REQUEST);
    let _version = i16::decode(&mut from, PLAIN).ok()?;
    Vec::<&str>::decode(&mut from, PLAIN).ok().map(Vec::into_iter)
}

/// Returns the wanted topics of all subscriptions, or `None` if one is not valid.
pub(crate) fn all_topics<'a>(
    members: impl Iterator<Item = &'a [u8]>,
    is_wanted: impl Fn(&str) -> bool,
) -> Option<BTreeSet<&'a str>> {
    let mut all = BTreeSet::new();
    // The encoded list of the previous member. Most members have the same, and need no decoding.
    let mut previous: Option<&[u8]> = None;
    for metadata in members {
        let list = metadata.get(size_of::<i16>()..)?;
        if previous.is_some_and(|previous| list.starts_with(previous)) {
            continue;
        }
        let mut length = size_of::<i32>();
        let names = topics(metadata)?.inspect(|name| length += size_of::<i16>() + name.len());
        all.extend(names.filter(|name| is_wanted(name)));
        previous = list.get(..length);
    }
    Some(all)
}

/// Whether two subscriptions are valid and list the same topics.
pub(crate) fn same_topics(one: &[u8], other: &[u8]) -> bool {
    match (topics(one), topics(other)) {
        (Some(one), Some(other)) => {
            let (mut one, mut other): (Vec<_>, Vec<_>) = (one.collect(), other.collect());
            one.sort_unstable();
            other.sort_unstable();
            one == other
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_are_decoded_and_malformed_metadata_is_rejected() {
        let two = b"\0\x03\0\0\0\x02\0\x01b\0\x01aREST";
        assert_eq!(topics(two).map(Iterator::collect::<Vec<_>>), Some(vec!["b", "a"]));
        assert!(same_topics(two, b"\0\x01\0\0\0\x02\0\x01a\0\x01b"));
        assert!(!same_topics(two, b"\0\x01\0\0\0\x01\0\x01a"));
        let other = b"\0\x03\0\0\0\x02\0\x01b\0\x01c";
        let all = all_topics([&two[..], two, other].into_iter(), |name| name != "b");
        assert_eq!(all, Some(BTreeSet::from(["a", "c"])));
        for bad in [&b""[..], b"\0", b"\0\0\x7f\xff\xff\xff", b"\0\0\0\0\0\x01\0\x05ab"] {
            assert!(topics(bad).is_none(), "{bad:?}");
            assert!(!same_topics(bad, bad), "{bad:?}");
        }
    }
}
