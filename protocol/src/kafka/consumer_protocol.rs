//! The subscription and assignment formats that classic consumers exchange through their group,
//! byte-compatible with Kafka's clients.
//!
//! A classic group treats both as opaque bytes. A KIP-848 group with classic members decodes and
//! encodes them itself.

use crate::reader::{DecodeError, Limits, Reader};
use crate::wire::{EncodeError, Version, Wire};

/// The newest supported version. Later versions only append fields, which are ignored.
pub(super) const NEWEST: i16 = 3;

/// No version has compact lengths or tags.
const fn plain(number: i16) -> Version {
    Version { number, flexible: false }
}

crate::message! {
    /// A classic consumer's subscription.
    struct ConsumerProtocolSubscription<'a> {
        /// The topics that the member subscribes to.
        topics: Vec<&'a str>, in 0.., capped Topics;
        /// Opaque data from the member's assignor.
        user_data: Option<&'a [u8]>, in 0..;
        /// The partitions that the member owns; empty with eager rebalancing.
        owned_partitions: Vec<ConsumerProtocolPartitions<'a>>, in 1.., capped Topics, else ignored;
        /// The generation in which the member received `owned_partitions`.
        generation_id: i32 = -1, in 2.., else ignored;
        /// The rack id.
        rack_id: Option<&'a str>, in 3.., else ignored;
    }

    /// A classic consumer's assignment.
    struct ConsumerProtocolAssignment<'a> {
        /// The partition indexes.
        assigned_partitions: Vec<ConsumerProtocolPartitions<'a>>, in 0.., capped Topics;
        /// Opaque data from the leader's assignor.
        user_data: Option<&'a [u8]>, in 0..;
    }

    /// Partitions of one topic.
    struct ConsumerProtocolPartitions<'a> {
        /// The topic name.
        topic: &'a str, in 0..;
        /// The partition indexes.
        partitions: Vec<i32>, in 0.., capped Partitions;
    }
}

fn read<'a, T: Wire<'a>>(bytes: &'a [u8]) -> Result<(i16, T), DecodeError> {
    let mut from = Reader::new(bytes, Limits::REQUEST);
    let number = i16::decode(&mut from, plain(0))?;
    if number < 0 {
        return Err(DecodeError::BadLength(i64::from(number)));
    }
    let number = number.min(NEWEST);
    Ok((number, T::decode(&mut from, plain(number))?))
}

impl<'a> ConsumerProtocolSubscription<'a> {
    /// Decodes a subscription. Also returns its version, which the assignment must use.
    ///
    /// # Errors
    /// Fails if `bytes` is truncated or malformed.
    pub fn read(bytes: &'a [u8]) -> Result<(i16, Self), DecodeError> {
        read(bytes)
    }

    /// Appends the subscription, encoded in version `number`.
    ///
    /// # Errors
    /// Fails if a string or array exceeds the format's length limit.
    pub fn write(&self, number: i16, into: &mut Vec<u8>) -> Result<(), EncodeError> {
        number.encode(into, plain(0))?;
        self.encode(into, plain(number))
    }
}

impl<'a> ConsumerProtocolAssignment<'a> {
    /// Decodes an assignment written by a group leader.
    ///
    /// # Errors
    /// Fails if `bytes` is truncated or malformed.
    pub fn read(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        read(bytes).map(|(_version, assignment)| assignment)
    }

    /// Appends the assignment, encoded in version `number`.
    ///
    /// # Errors
    /// Fails if a string or array exceeds the format's length limit.
    pub fn write(&self, number: i16, into: &mut Vec<u8>) -> Result<(), EncodeError> {
        number.encode(into, plain(0))?;
        self.encode(into, plain(number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscription_is_decoded_in_every_version() {
        let topics = b"\0\0\0\x02\0\x01b\0\x01a\xff\xff\xff\xff";
        let owned = b"\0\0\0\x01\0\x01a\0\0\0\x02\0\0\0\x05\0\0\0\x07";
        let with = |version: u8, more: &[&[u8]]| {
            let mut bytes = vec![0, version];
            bytes.extend_from_slice(topics);
            bytes.extend(more.concat());
            bytes
        };
        let read = |bytes: &[u8]| {
            let (version, subscription) =
                ConsumerProtocolSubscription::read(bytes).expect("a subscription");
            assert_eq!(subscription.topics, ["b", "a"]);
            let owned: Vec<(String, Vec<i32>)> = subscription
                .owned_partitions
                .into_iter()
                .map(|one| (one.topic.to_owned(), one.partitions))
                .collect();
            (version, owned, subscription.generation_id, subscription.rack_id.map(str::to_owned))
        };
        let expected_owned = vec![("a".to_owned(), vec![5, 7])];
        assert_eq!(read(&with(0, &[])), (0, vec![], -1, None));
        assert_eq!(read(&with(1, &[owned])), (1, expected_owned.clone(), -1, None));
        assert_eq!(read(&with(2, &[owned, b"\0\0\0\x09"])), (2, expected_owned.clone(), 9, None));
        let mut written = Vec::new();
        ConsumerProtocolSubscription {
            topics: vec!["b", "a"],
            owned_partitions: vec![ConsumerProtocolPartitions {
                topic: "a",
                partitions: vec![5, 7],
            }],
            generation_id: 9,
            ..ConsumerProtocolSubscription::default()
        }
        .write(2, &mut written)
        .expect("short names");
        assert_eq!(written, with(2, &[owned, b"\0\0\0\x09"]));
        let newest: &[&[u8]] = &[owned, b"\0\0\0\x09", b"\0\x02r1"];
        let rack = Some("r1".to_owned());
        assert_eq!(read(&with(3, newest)), (3, expected_owned.clone(), 9, rack.clone()));
        // A future version: its extra fields are ignored.
        assert_eq!(read(&with(9, &[&newest.concat(), b"more"])), (3, expected_owned, 9, rack));
    }

    #[test]
    fn malformed_input_is_rejected() {
        let cut: &[&[u8]] =
            &[b"", b"\0", b"\0\0\x7f\xff\xff\xff", b"\0\0\0\0\0\x01\0\x05ab", b"\xff\xff\0\0\0\0"];
        for bad in cut {
            assert!(ConsumerProtocolSubscription::read(bad).is_err(), "{bad:?}");
            assert!(ConsumerProtocolAssignment::read(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn assignment_encoding_matches_kafka_clients() {
        let assignment = ConsumerProtocolAssignment {
            assigned_partitions: vec![ConsumerProtocolPartitions {
                topic: "a",
                partitions: vec![1, 2],
            }],
            user_data: None,
        };
        let mut bytes = Vec::new();
        assignment.write(1, &mut bytes).expect("short names");
        let expected = b"\0\x01\0\0\0\x01\0\x01a\0\0\0\x02\0\0\0\x01\0\0\0\x02\xff\xff\xff\xff";
        assert_eq!(bytes, expected);
        assert_eq!(ConsumerProtocolAssignment::read(&bytes), Ok(assignment));
    }
}
