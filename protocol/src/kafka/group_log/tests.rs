//! Tests the `__consumer_offsets` formats against known bytes, in round trips and with random
//! input.

use super::*;
use crate::kafka::streams_group_heartbeat::StreamsTopology;
use crate::sample::Sampler;

#[test]
fn offset_commit_encoding_matches_kafka() {
    let mut key = Vec::new();
    let names = GroupKey::Offset { group: "g", topic: "orders", partition: 3 };
    names.encode(&mut key).expect("short names");
    // Kind 1, then the group, the topic and the partition, with plain lengths.
    assert_eq!(key, b"\x00\x01\x00\x01g\x00\x06orders\x00\x00\x00\x03");
    let mut value = Vec::new();
    let committed = OffsetCommitValue {
        offset: 258,
        leader_epoch: 7,
        metadata: "m",
        commit_timestamp: 1,
        ..OffsetCommitValue::default()
    };
    committed.write(&mut value).expect("short metadata");
    // Version 3, offset, leader epoch, metadata, time of the commit.
    assert_eq!(
        value,
        b"\x00\x03\0\0\0\0\0\0\x01\x02\0\0\0\x07\x00\x01m\0\0\0\0\0\0\0\x01".as_slice()
    );
}

#[test]
fn offset_with_expiration_is_written_in_version_1() {
    let committed = OffsetCommitValue { expire_timestamp: 9, ..OffsetCommitValue::default() };
    let mut value = Vec::new();
    committed.write_in(committed.version(), &mut value).expect("no metadata");
    assert_eq!(value[..2], *b"\0\x01");
    assert_eq!(OffsetCommitValue::read(&value), Ok(committed));
    assert_eq!(OffsetCommitValue::default().version(), OffsetCommitValue::WRITTEN);
}

#[test]
fn group_metadata_encoding_matches_kafka() {
    let mut value = Vec::new();
    GroupMetadataValue {
        protocol_type: "sr",
        generation: 2,
        protocol: Some("v0"),
        leader: None,
        current_state_timestamp: 5,
        members: vec![MemberMetadata {
            member_id: "m",
            group_instance_id: None,
            client_id: "c",
            client_host: "/h",
            rebalance_timeout: 9,
            session_timeout: 8,
            subscription: b"S",
            assignment: b"",
        }],
    }
    .write(&mut value)
    .expect("short names");
    let expected: &[u8] = b"\x00\x03\x00\x02sr\0\0\0\x02\x00\x02v0\xff\xff\0\0\0\0\0\0\0\x05\
        \0\0\0\x01\x00\x01m\xff\xff\x00\x01c\x00\x02/h\0\0\0\x09\0\0\0\x08\0\0\0\x01S\0\0\0\0";
    assert_eq!(value, expected);
}

/// The expected bytes are Kafka 4.4's, for members of both protocols.
#[test]
fn member_metadata_encoding_matches_kafka() {
    let member = |classic_member_metadata| ConsumerGroupMemberMetadataValue {
        client_id: "c",
        client_host: "h",
        subscribed_topic_names: vec!["t"],
        rebalance_timeout_ms: 5,
        classic_member_metadata,
        ..ConsumerGroupMemberMetadataValue::default()
    };
    let classic = ClassicMemberMetadata {
        session_timeout_ms: 9,
        supported_protocols: vec![ClassicProtocol { name: "r", metadata: &[1, 2] }],
    };
    let front = b"\0\0\0\0\x02c\x02h\x02\x02t\0\0\0\0\x05\0";
    for (member, tags) in [
        (member(None), &b"\x01\0\x01\0"[..]),
        (member(Some(classic)), b"\x01\0\x0d\x01\0\0\0\x09\x02\x02r\x03\x01\x02\0\0"),
        (member(Some(ClassicMemberMetadata::default())), b"\0"),
    ] {
        let mut value = Vec::new();
        member.write(&mut value).expect("short names");
        assert_eq!(value, [front, tags].concat());
        assert_eq!(ConsumerGroupMemberMetadataValue::read(&value), Ok(member));
    }
}

#[test]
fn every_key_type_round_trips() {
    let (group, member) = ("g", "m");
    let keys = [
        GroupKey::Offset { group, topic: "t", partition: 1 },
        GroupKey::Group { group },
        GroupKey::ConsumerGroup { group },
        GroupKey::PartitionMetadata { group },
        GroupKey::Member { group, member },
        GroupKey::Target { group },
        GroupKey::TargetMember { group, member },
        GroupKey::CurrentMember { group, member },
        GroupKey::RegularExpression { group, expression: "a.*" },
        GroupKey::ShareGroup { group },
        GroupKey::SharePartitions { group },
        GroupKey::Streams { group, about: StreamsKey::Group },
        GroupKey::Streams { group, about: StreamsKey::Member(member) },
        GroupKey::Streams { group, about: StreamsKey::Target },
        GroupKey::Streams { group, about: StreamsKey::TargetMember(member) },
        GroupKey::Streams { group, about: StreamsKey::CurrentMember(member) },
        GroupKey::Streams { group, about: StreamsKey::Topology },
    ];
    for key in keys {
        let mut bytes = Vec::new();
        key.encode(&mut bytes).expect("short names");
        assert_eq!(GroupKey::decode(&bytes), Ok(key));
        assert_eq!(key.group(), Some("g"));
        for end in 0..bytes.len() {
            assert!(GroupKey::decode(&bytes[..end]).is_err(), "{key:?} cut at {end}");
        }
    }
    // Type 0 decodes as an offset key, like type 1.
    assert_eq!(
        GroupKey::decode(b"\0\0\0\x01g\0\x01t\0\0\0\x01"),
        Ok(GroupKey::Offset { group, topic: "t", partition: 1 })
    );
    // An unknown type is not an error.
    assert_eq!(GroupKey::decode(b"\x00\x12\x00\x01g"), Ok(GroupKey::Unknown(18)));
}

/// Checks that a fully populated value round-trips in every version and is rejected when truncated.
fn check<T>()
where
    T: for<'a> GroupValue<'a> + PartialEq + std::fmt::Debug,
{
    check_as::<T>(|bytes| T::read(bytes));
}

fn check_as<T: GroupValue<'static> + PartialEq + std::fmt::Debug>(
    read: impl Fn(&'static [u8]) -> Result<T, DecodeError>,
) {
    for number in 0..=T::NEWEST {
        let version = Version { number, flexible: number >= T::FLEXIBLE_FROM };
        for sampler in [Sampler::new(true, false), Sampler::new(false, true)] {
            let mut sampler = sampler;
            let value = T::sample(&mut sampler, version);
            let mut bytes = number.to_be_bytes().to_vec();
            value.encode(&mut bytes, version).expect("a sample fits its version");
            let bytes: &'static [u8] = bytes.leak();
            assert_eq!(read(bytes), Ok(value), "version {number}");
            for end in 0..bytes.len() {
                assert!(read(&bytes[..end]).is_err(), "version {number} cut at {end}");
            }
        }
    }
    let newer: &'static [u8] = (T::NEWEST + 1).to_be_bytes().to_vec().leak();
    assert!(read(newer).is_err(), "a version that is not known");
}

#[test]
fn every_value_round_trips_in_every_version() {
    check_as(OffsetCommitValue::read);
    check_as(GroupMetadataValue::read);
    check_as(ConsumerGroupPartitionMetadataValue::read);
    check_as(ConsumerGroupMemberMetadataValue::read);
    check_as(ConsumerGroupRegularExpressionValue::read);
    check_as(StreamsGroupMetadataValue::read);
    check_as(StreamsGroupMemberMetadataValue::read);
    check_as(StreamsGroupTargetAssignmentMemberValue::read);
    check_as(StreamsGroupCurrentMemberAssignmentValue::read);
    check_as(StreamsTopology::read);
    check::<StreamsGroupTargetAssignmentMetadataValue>();
    check::<ConsumerGroupMetadataValue>();
    check::<ConsumerGroupTargetAssignmentMetadataValue>();
    check::<ConsumerGroupTargetAssignmentMemberValue>();
    check::<ConsumerGroupCurrentMemberAssignmentValue>();
}

#[test]
fn coordinator_partition_matches_java_hash_code() {
    // group │ Java's hashCode │ partition of 50
    let cases = [
        ("", 0),
        ("a", 97 % 50),
        ("test", 3_556_498 % 50),
        // This string hashes to `i32::MIN`, which Kafka's `abs` maps to 0.
        ("polygenelubricants", 0),
        // Hashes computed by hand for a non-ASCII character and a surrogate pair.
        ("é", 233 % 50),
        ("😀", (55_357 * 31 + 56_832) % 50),
    ];
    for (group, expected) in cases {
        assert_eq!(coordinator_partition_for(group, 50), expected, "{group:?}");
    }
}

proptest::proptest! {
    #[test]
    fn garbage_never_panics(bytes: Vec<u8>) {
        let _read = GroupKey::decode(&bytes);
        let _read = OffsetCommitValue::read(&bytes);
        let _read = GroupMetadataValue::read(&bytes);
        let _read = ConsumerGroupMemberMetadataValue::read(&bytes);
        let _read = ConsumerGroupCurrentMemberAssignmentValue::read(&bytes);
    }
}
