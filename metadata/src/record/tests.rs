//! Tests that metadata records round-trip, keep a stable encoding, and reject invalid input.

use proptest::prelude::*;

use super::*;
use crate::acl::tests::any_acl;
use crate::quota::tests::{any_entity, any_key};

/// Generates any encodable record, whether or not it could be applied to an image.
pub(crate) fn any_marker() -> impl Strategy<Value = DeferredMarker> {
    let numbers = any::<(u8, i64, i16, i32, bool, bool)>();
    (topic(), numbers).prop_map(|(topic, it)| DeferredMarker {
        partition: TopicPartition { topic, index: PartitionIndex::ZERO },
        leader_epoch: LeaderEpoch::new(it.0.into()).unwrap(),
        producer_id: it.1,
        producer_epoch: it.2,
        coordinator_epoch: it.3,
        committed: it.4,
        bumps_epoch: it.5,
    })
}

pub(crate) fn any_record() -> BoxedStrategy<Record> {
    let name = "[a-z._-]{0,8}";
    prop_oneof![
        1 => (topic(), name).prop_map(|(topic, name)| Record::TopicCreated { topic, name }),
        3 => partition().prop_map(Record::Partition),
        1 => topic().prop_map(|topic| Record::TopicDeleted { topic }),
        1 => (topic(), any::<i64>(), any::<i64>()).prop_map(|(topic, deleted_ms, expires_ms)| {
            Record::TopicSoftDeleted { topic, deleted_ms, expires_ms }
        }),
        1 => (topic(), name).prop_map(|(topic, name)| Record::TopicRestored { topic, name }),
        1 => (broker(), topic(), prop::option::of(0..3)).prop_map(|(broker, topic, index)| {
            Record::ReplicaRemoved { broker, topic, index: index.and_then(PartitionIndex::new) }
        }),
        1 => any_marker().prop_map(Record::MarkerDeferred),
        1 => any_marker().prop_map(|it| Record::LogBoundary(LogBoundary {
            partition: it.partition,
            kind: if it.committed { BoundaryKind::Deleted } else { BoundaryKind::Renamed },
            leader_epoch: it.leader_epoch,
            offset: it.producer_id,
        })),
        1 => any_marker().prop_map(|it| {
            Record::MarkersWritten { partition: it.partition, leader_epoch: it.leader_epoch }
        }),
        1 => (topic(), name, any::<i64>()).prop_map(|(topic, name, deleted_ms)| {
            Record::FormerTopicName { topic, name, deleted_ms, leader_epochs: vec![LeaderEpoch::ZERO; 2] }
        }),
        1 => (broker(), disk_state())
            .prop_map(|(broker, state)| Record::DiskStateChanged { broker, state }),
        1 => (broker(), proptest::collection::btree_map(name, ".{0,8}", 0..3))
            .prop_map(|(broker, defaults)| Record::RetentionDefaults { broker, defaults }),
        2 => (resource(), name, ".{0,8}")
            .prop_map(|(resource, key, value)| Record::ConfigSet { resource, key, value }),
        1 => (resource(), name).prop_map(|(resource, key)| Record::ConfigCleared { resource, key }),
        1 => broker_record().prop_map(Record::BrokerRegistered),
        1 => (broker(), any::<i64>())
            .prop_map(|(broker, next)| Record::ProducerIdsAllocated { broker, next }),
        1 => (name, any::<i16>()).prop_map(|(name, level)| Record::FeatureLevel { name, level }),
        1 => broker().prop_map(|broker| Record::BrokerRemoved { broker }),
        2 => any_acl().prop_map(Record::AclAdded),
        1 => any_acl().prop_map(Record::AclRemoved),
        2 => (any_entity(), any_key(), prop::option::of((1..4i32).prop_map(|it| Amount::new(it.into()))))
            .prop_map(|(entity, key, value)| Record::QuotaChanged { entity, key, value }),
        1 => any::<[u8; 32]>().prop_map(|key| Record::MemberKey(MemberKey(key))),
        1 => (name, mechanism(), credential()).prop_map(|(user, mechanism, credential)| {
            Record::ScramSet { user, mechanism, credential }
        }),
        1 => (name, mechanism())
            .prop_map(|(user, mechanism)| Record::ScramRemoved { user, mechanism }),
        1 => prop::collection::vec(any::<u8>(), 0..9)
            .prop_map(|key| Record::DecoyKey { key: SecretBytes(key) }),
    ]
    .boxed()
}

pub(crate) fn disk_state() -> BoxedStrategy<DiskState> {
    use DiskState::{Failed, Full, Healthy, Low, Stalled};
    prop::sample::select(vec![Healthy, Low, Full, Stalled, Failed]).boxed()
}

fn mechanism() -> BoxedStrategy<ScramMechanism> {
    prop::sample::select(&ScramMechanism::ALL[..]).boxed()
}

pub(crate) fn credential() -> BoxedStrategy<ScramCredential> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..9);
    (4000..17_000i32, bytes(), bytes(), bytes())
        .prop_map(|(iterations, salt, stored_key, server_key)| ScramCredential {
            iterations,
            salt,
            stored_key,
            server_key,
        })
        .boxed()
}

pub(crate) fn topic() -> BoxedStrategy<TopicId> {
    (1u8..6)
        .prop_map(|last| TopicId::new([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, last]))
        .boxed()
}

pub(crate) fn broker() -> BoxedStrategy<BrokerId> {
    (0..4i32).prop_map(|id| BrokerId::new(id).unwrap()).boxed()
}

fn partition() -> BoxedStrategy<PartitionRecord> {
    let brokers = |most: usize| prop::collection::vec(broker(), 0..most);
    // Usually empty, as when no reassignment is in progress.
    let few = move || prop_oneof![3 => Just(Vec::new()), 1 => brokers(3)];
    let sets = (brokers(4), brokers(4), few(), few(), few());
    let epochs = (0..4i32, 0..5i32);
    (topic(), 0..4i32, sets, prop::option::of(broker()), epochs)
        .prop_map(|(topic, index, sets, leader, (epoch, partition_epoch))| {
            let (replicas, in_sync, eligible, target, adding) = sets;
            PartitionRecord {
                topic,
                index: PartitionIndex::new(index).unwrap(),
                replicas,
                in_sync,
                leader,
                leader_epoch: LeaderEpoch::new(epoch).unwrap(),
                partition_epoch,
                eligible,
                target,
                adding,
            }
        })
        .boxed()
}

fn resource() -> BoxedStrategy<Resource> {
    prop_oneof![
        4 => topic().prop_map(Resource::Topic),
        1 => broker().prop_map(Resource::Broker),
        1 => Just(Resource::BrokerDefault),
        1 => "[a-z]{0,3}".prop_map(Resource::Group),
        1 => "[a-z]{0,3}".prop_map(Resource::ClientMetrics),
    ]
    .boxed()
}

pub(crate) fn broker_record() -> BoxedStrategy<BrokerRecord> {
    let endpoint = ("[A-Z]{0,5}", "[a-z.]{0,9}", any::<u16>())
        .prop_map(|(listener, host, port)| Endpoint { listener, host, port });
    let endpoints = prop::collection::vec(endpoint, 0..3);
    let states = vec![BrokerState::Fenced, BrokerState::Serving, BrokerState::Leaving];
    let cluster = (0..3i64, prop::sample::select(states), 0..2i64);
    (broker(), any::<[u8; 16]>(), endpoints, prop::option::of("[a-z]{0,4}"), cluster)
        .prop_map(|(broker, directory, endpoints, rack, (epoch, state, served))| BrokerRecord {
            broker,
            directory,
            endpoints,
            rack,
            epoch,
            state,
            served,
        })
        .boxed()
}

proptest! {
    #[test]
    fn record_round_trips(record in any_record()) {
        prop_assert_eq!(Record::decode(&record.to_bytes()), Ok(record));
    }

    #[test]
    fn truncated_or_extended_record_is_rejected(record in any_record(), extra in any::<u8>()) {
        let mut bytes = record.to_bytes();
        for cut in 0..bytes.len() {
            prop_assert!(matches!(Record::decode(&bytes[..cut]), Err(DecodeError::Truncated(_))));
        }
        bytes.push(extra);
        prop_assert_eq!(Record::decode(&bytes), Err(DecodeError::TrailingBytes(1)));
    }

    #[test]
    fn random_input_is_rejected_or_round_trips(bytes in prop::collection::vec(any::<u8>(), 0..200), kind in 0u8..17) {
        let mut bytes = bytes;
        for byte in bytes.iter_mut().take(2) {
            *byte = if *byte % 2 == 0 { kind } else { *byte / 2 % 2 };
        }
        if let Ok(record) = Record::decode(&bytes) {
            prop_assert_eq!(record.to_bytes(), bytes);
        }
    }

    #[test]
    fn a_flipped_byte_never_panics(record in any_record(), at in any::<prop::sample::Index>(), to in any::<u8>()) {
        let mut bytes = record.to_bytes();
        let at = at.index(bytes.len());
        bytes[at] = to;
        if let Ok(read) = Record::decode(&bytes) {
            prop_assert_eq!(read.to_bytes(), bytes);
        }
    }
}

#[test]
fn encoding_matches_the_first_release() {
    let record = Record::ConfigSet {
        resource: Resource::Topic(TopicId::new([7; 16])),
        key: "retention.ms".to_owned(),
        value: "-1".to_owned(),
    };
    let mut expected = vec![4, 0, 1];
    expected.extend([7; 16]);
    expected.extend(*b"\0\0\0\x0cretention.ms\0\0\0\x02-1");
    assert_eq!(record.to_bytes(), expected);
}

#[test]
fn debug_output_hides_the_inter_broker_key() {
    let record = Record::MemberKey(MemberKey([171; 32]));
    assert!(!format!("{record:?}").contains("171"), "{record:?}");
}

#[test]
fn unknown_kind_or_version_is_rejected() {
    assert_eq!(Record::decode(&[99, 0]), Err(DecodeError::UnknownKind(99)));
    assert_eq!(Record::decode(&[0, 0]), Err(DecodeError::UnknownKind(0)));
    let newer = DecodeError::NewerVersion { kind: 8, version: 1, known: 0 };
    assert_eq!(Record::decode(&[8, 1, 0, 0]), Err(newer));
    assert!(newer.to_string().contains("version 1"));
}

/// Version 0 is what a standalone broker wrote before cluster support, and still writes.
#[test]
fn a_record_without_cluster_fields_keeps_the_bytes_of_the_first_version() {
    let id = |id| BrokerId::new(id).unwrap();
    let partition = PartitionRecord {
        topic: TopicId::new([7; 16]),
        index: PartitionIndex::new(3).unwrap(),
        replicas: vec![id(1), id(2)],
        in_sync: vec![id(1)],
        leader: None,
        leader_epoch: LeaderEpoch::new(4).unwrap(),
        partition_epoch: 5,
        eligible: vec![],
        target: vec![],
        adding: vec![],
    };
    let mut first = vec![2, 0];
    first.extend([7; 16]);
    first.extend([0, 0, 0, 3, 0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0, 1]);
    first.extend([255, 255, 255, 255, 0, 0, 0, 4, 0, 0, 0, 5]);
    let broker = BrokerRecord {
        broker: id(1),
        directory: [9; 16],
        endpoints: vec![Endpoint { listener: "A".into(), host: "b".into(), port: 258 }],
        rack: Some("r".into()),
        epoch: 0,
        state: BrokerState::Serving,
        served: 0,
    };
    let mut second = vec![6, 0, 0, 0, 0, 1];
    second.extend([9; 16]);
    second.extend(*b"\0\0\0\x01\0\0\0\x01A\0\0\0\x01b\x01\x02\x01\0\0\0\x01r");

    let fenced = BrokerRecord { state: BrokerState::Fenced, ..broker.clone() };
    let moving = PartitionRecord { target: vec![id(2)], ..partition.clone() };
    let cases =
        [(Record::Partition(partition), first, 12), (Record::BrokerRegistered(broker), second, 9)];
    for (record, bytes, added) in cases {
        assert_eq!(record.to_bytes(), bytes);
        // The same record in a higher version is rejected, because it would be a second encoding.
        let mut later = [&bytes[..], &vec![0; added]].concat();
        later[1] = 1;
        if later[0] == 6 {
            later[bytes.len() + 8] = 1;
        }
        assert_eq!(Record::decode(&later), Err(DecodeError::Invalid("version")));
    }
    for record in [Record::Partition(moving), Record::BrokerRegistered(fenced)] {
        assert_eq!(record.to_bytes()[1], 1);
    }
}

#[test]
fn count_exceeding_the_input_is_rejected() {
    // A broker record that declares about two billion endpoints.
    let mut bytes = vec![6, 0, 0, 0, 0, 1];
    bytes.extend([1; 16]);
    bytes.extend([0x7f, 0xff, 0xff, 0xff]);
    assert_eq!(Record::decode(&bytes), Err(DecodeError::Truncated("endpoints")));
    assert_eq!(
        Record::decode(&vec![1; RECORD_BYTES_MAX + 1]),
        Err(DecodeError::TooLong(RECORD_BYTES_MAX + 1))
    );
}
