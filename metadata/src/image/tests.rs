//! Tests that an image depends only on its records and can be rebuilt from a snapshot.

use proptest::prelude::*;

use super::*;
use crate::record::tests::any_record;
use crate::record::{BrokerState, Endpoint};

/// Applies `candidates` in order. Returns those that were accepted and the resulting image.
fn apply_valid(candidates: &[Record]) -> (Vec<Record>, Image) {
    let mut image = Image::new();
    let mut log = Vec::new();
    for record in candidates {
        let before = image.clone();
        match image.apply(record) {
            Ok(()) => log.push(record.clone()),
            Err(_) => assert_eq!(image, before, "a rejected record changed the image: {record:?}"),
        }
    }
    (log, image)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn a_snapshot_builds_the_same_image(candidates in prop::collection::vec(any_record(), 0..300)) {
        let (log, image) = apply_valid(&candidates);
        prop_assert_eq!(image.version().get(), i64::try_from(log.len()).unwrap());
        let records = image.snapshot();
        let restored = Image::restore(image.version(), &records).unwrap();
        prop_assert_eq!(&restored, &image);
        prop_assert_eq!(restored.snapshot(), records);
        prop_assert_eq!(image.partition_count(), image.topics().map(|topic| topic.partitions.len()).sum::<usize>());
    }

    #[test]
    fn applying_in_chunks_builds_the_same_image(candidates in prop::collection::vec(any_record(), 0..300), size in 1usize..40) {
        let (log, image) = apply_valid(&candidates);
        let mut chunked = Image::new();
        for chunk in log.chunks(size) {
            let mut next = chunked.clone();
            next.apply_all(chunk).unwrap();
            chunked = next;
        }
        prop_assert_eq!(chunked, image);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn advance_reports_every_difference_between_images(candidates in prop::collection::vec(any_record(), 0..300), from in any::<prop::sample::Index>()) {
        let (log, after) = apply_valid(&candidates);
        let (known, new_records) = log.split_at(from.index(log.len() + 1));
        let mut image = Image::new();
        image.apply_all(known).unwrap();
        let between = Changes::between(&image, &after);
        let noted = image.advance(new_records).unwrap();
        prop_assert_eq!(&image, &after);
        prop_assert!(between.partitions.is_subset(&noted.partitions), "{between:?} {noted:?}");
        prop_assert!(!between.broker_configs || noted.broker_configs);
        // A broker that was removed and registered again starts with a fresh state.
        let was_removed = |id: BrokerId| new_records.contains(&Record::BrokerRemoved { broker: id });
        let mut fenced = between.fenced.keys();
        prop_assert!(fenced.all(|id| noted.fenced.contains_key(id) || was_removed(*id)), "{between:?} {noted:?}");
        let is_gone = |id: TopicId| noted.deleted.iter().any(|topic| topic.id == id);
        prop_assert!(between.deleted.iter().all(|topic| is_gone(topic.id)), "{between:?} {noted:?}");
        // This test reuses topic ids.
        let mut configs = between.configs.iter();
        prop_assert!(configs.all(|id| noted.configs.contains(id) || is_gone(*id)), "{between:?} {noted:?}");
        let nothing = Changes::between(&image, &after);
        prop_assert_eq!(nothing, Changes::default());
    }
}

fn id(n: u8) -> TopicId {
    TopicId::new([n; 16])
}

fn broker(id: i32) -> BrokerId {
    BrokerId::new(id).unwrap()
}

fn created(n: u8, name: &str) -> Record {
    Record::TopicCreated { topic: id(n), name: name.to_owned() }
}

fn partition_record(n: u8, index: i32, epoch: i32, partition_epoch: i32) -> PartitionRecord {
    PartitionRecord {
        topic: id(n),
        index: PartitionIndex::new(index).unwrap(),
        replicas: vec![broker(1), broker(2)],
        in_sync: vec![broker(1)],
        leader: Some(broker(1)),
        leader_epoch: LeaderEpoch::new(epoch).unwrap(),
        partition_epoch,
        eligible: vec![],
        target: vec![],
        adding: vec![],
    }
}

fn partition(n: u8, index: i32, epoch: i32, partition_epoch: i32) -> Record {
    Record::Partition(partition_record(n, index, epoch, partition_epoch))
}

fn image(log: &[Record]) -> Image {
    Image::restore(Offset::ZERO, log).unwrap()
}

#[test]
fn a_topic_is_found_by_id_and_name_until_it_is_deleted() {
    let mut image = image(&[created(1, "one"), partition(1, 0, 0, 0), created(2, "two")]);
    assert_eq!(image.topic_by_name("one").unwrap().id, id(1));
    assert_eq!(image.topic(id(2)).unwrap().name.as_ref(), "two");
    assert_eq!(image.partition_count(), 1);

    image.apply(&Record::TopicDeleted { topic: id(1) }).unwrap();
    assert!(image.topic(id(1)).is_none() && image.topic_by_name("one").is_none());
    assert_eq!((image.topic_count(), image.partition_count()), (1, 0));

    image.apply(&created(3, "one")).unwrap();
    assert_eq!(image.topic_id("one"), Some(id(3)), "a name may be used again");
    let names: Vec<_> = image.topics().map(|topic| topic.name.as_ref()).collect();
    assert_eq!(names, ["one", "two"]);
    let rest: Vec<_> = image.topics_from(Bound::Excluded("one")).map(|topic| topic.id).collect();
    assert_eq!(rest, [id(2)]);
}

#[test]
fn inconsistent_records_are_rejected() {
    let log = [created(1, "one"), partition(1, 0, 3, 5)];
    let twice = PartitionRecord { replicas: vec![broker(1); 2], ..partition_record(1, 0, 4, 6) };
    let no_replicas = PartitionRecord {
        replicas: vec![],
        in_sync: vec![],
        leader: None,
        ..partition_record(1, 0, 4, 6)
    };
    let unknown_leader =
        PartitionRecord { leader: Some(broker(9)), ..partition_record(1, 0, 4, 6) };
    let no_epoch_bump = PartitionRecord { leader: None, ..partition_record(1, 0, 3, 6) };
    let both = PartitionRecord { eligible: vec![broker(1)], ..partition_record(1, 0, 4, 6) };
    let elsewhere = PartitionRecord { target: vec![broker(3)], ..partition_record(1, 0, 4, 6) };
    let stray = PartitionRecord { adding: vec![broker(2)], ..partition_record(1, 0, 4, 6) };
    let (topic, index) = (id(1), PartitionIndex::new(0).unwrap());
    let cases = [
        (created(1, "x"), ApplyReason::TopicIdTaken(id(1))),
        (created(0, "x"), ApplyReason::TopicIdTaken(TopicId::ZERO)),
        (created(2, "one"), ApplyReason::TopicNameTaken("one".to_owned())),
        (Record::TopicDeleted { topic: id(2) }, ApplyReason::UnknownTopic(id(2))),
        (partition(2, 0, 0, 0), ApplyReason::UnknownTopic(id(2))),
        (partition(1, 0, 3, 5), ApplyReason::StaleEpoch { topic, index }),
        (partition(1, 0, 2, 6), ApplyReason::StaleEpoch { topic, index }),
        (Record::Partition(no_epoch_bump), ApplyReason::StaleEpoch { topic, index }),
        (Record::Partition(twice), ApplyReason::InvalidReplicas { topic, index }),
        (Record::Partition(no_replicas), ApplyReason::InvalidReplicas { topic, index }),
        (Record::Partition(unknown_leader), ApplyReason::InvalidReplicas { topic, index }),
        (Record::Partition(both), ApplyReason::InvalidReplicas { topic, index }),
        (Record::Partition(elsewhere), ApplyReason::InvalidReplicas { topic, index }),
        (Record::Partition(stray), ApplyReason::InvalidReplicas { topic, index }),
        (
            partition(1, 2, 0, 0),
            ApplyReason::PartitionGap { topic, index: PartitionIndex::new(2).unwrap(), count: 1 },
        ),
    ];
    for (record, reason) in cases {
        let mut after = image(&log);
        let error = after.apply(&record).unwrap_err();
        assert_eq!(error, ApplyError { version: Offset::ZERO, reason }, "{record:?}");
        assert_eq!(after, image(&log));
    }
}

#[test]
fn producer_ids_never_decrease() {
    let block = |next| Record::ProducerIdsAllocated { broker: broker(1), next };
    let mut image = image(&[block(1_000)]);
    let back = ApplyReason::ProducerIdsGoBack { from: 1_000, to: 999 };
    assert_eq!(image.apply(&block(999)).unwrap_err().reason, back);
    image.apply(&block(2_000)).unwrap();
    assert_eq!(image.next_producer_id(), 2_000);
}

#[test]
fn configs_are_set_cleared_and_deleted_with_their_topic() {
    let set = |resource: Resource, key: &str, value: &str| Record::ConfigSet {
        resource,
        key: key.to_owned(),
        value: value.to_owned(),
    };
    let topic = Resource::Topic(id(1));
    let mut image = image(&[created(1, "one"), set(topic.clone(), "retention.ms", "1")]);
    image.apply(&set(Resource::BrokerDefault, "log.retention.ms", "2")).unwrap();
    assert_eq!(image.configs(&topic).unwrap()["retention.ms"], "1");
    assert_eq!(image.configured().collect::<Vec<_>>(), [&Resource::BrokerDefault]);

    let cleared =
        Record::ConfigCleared { resource: Resource::BrokerDefault, key: "log.retention.ms".into() };
    image.apply(&cleared).unwrap();
    assert_eq!(image.configs(&Resource::BrokerDefault), None);
    image.apply(&Record::TopicDeleted { topic: id(1) }).unwrap();
    assert_eq!(image.configs(&topic), None);
    assert!(image.apply(&set(topic, "a", "b")).is_err());
}

#[test]
fn features_and_brokers_are_kept() {
    let feature = |level| Record::FeatureLevel { name: "metadata.version".into(), level };
    let record = BrokerRecord {
        broker: broker(1),
        directory: [9; 16],
        endpoints: vec![Endpoint { listener: "PLAINTEXT".into(), host: "::1".into(), port: 9092 }],
        rack: Some("r1".into()),
        epoch: 5,
        state: BrokerState::Fenced,
        served: 0,
    };
    let mut image = image(&[feature(30), Record::BrokerRegistered(record.clone())]);
    assert_eq!(image.feature("metadata.version"), Some(30));
    assert_eq!(image.broker(broker(1)), Some(&record));
    image.apply(&feature(0)).unwrap();
    // Level 0 is stored, so that no starting broker re-enables the feature.
    assert_eq!(image.feature("metadata.version"), Some(0));
    assert_eq!(Image::restore(image.version(), &image.snapshot()), Ok(image.clone()));

    let older = BrokerRecord { epoch: 4, ..record };
    let stale = image.apply(&Record::BrokerRegistered(older)).unwrap_err().reason;
    assert_eq!(stale, ApplyReason::StaleBrokerEpoch(broker(1)));
    let removed = Record::BrokerRemoved { broker: broker(1) };
    image.apply(&removed).unwrap();
    assert_eq!(image.brokers().count(), 0);
    let unknown = ApplyReason::UnknownBroker(broker(1));
    assert_eq!(image.apply(&removed).unwrap_err().reason, unknown);
}

#[test]
fn removed_replicas_are_listed_until_their_broker_is_unfenced() {
    let registered = |epoch, state| {
        let (directory, endpoints) = ([9; 16], Vec::new());
        let (broker, rack, served) = (broker(2), None, 0);
        Record::BrokerRegistered(BrokerRecord {
            broker,
            directory,
            endpoints,
            rack,
            epoch,
            state,
            served,
        })
    };
    let moved = PartitionRecord { replicas: vec![broker(1)], ..partition_record(1, 0, 1, 1) };
    let log = [
        Record::FeatureLevel { name: formats::FORMATS.into(), level: formats::REMOVED_REPLICAS },
        registered(1, BrokerState::Serving),
        created(1, "moved"),
        partition(1, 0, 0, 0),
        created(2, "purged"),
        partition(2, 0, 0, 0),
        Record::Partition(moved),
        Record::TopicSoftDeleted { topic: id(2), deleted_ms: 0, expires_ms: 1 },
        Record::TopicDeleted { topic: id(2) },
        registered(20, BrokerState::Fenced),
    ];
    let removed = |image: &Image| image.removed_replicas(broker(2)).collect::<Vec<_>>();
    assert_eq!(removed(&image(&log[1..])), [], "an older release could not read the snapshot");
    assert_eq!(removed(&image(&log[..8])), [(id(1), Some(PartitionIndex::ZERO))]);
    let mut image = image(&image(&log).snapshot());
    assert_eq!(removed(&image), [(id(1), Some(PartitionIndex::ZERO)), (id(2), None)]);
    image.apply(&registered(20, BrokerState::Serving)).unwrap();
    assert_eq!(removed(&image), []);
}

#[test]
fn clone_is_unaffected_by_later_records() {
    let mut live = Image::new();
    for n in 1..=200u8 {
        live.apply(&created(n, &format!("topic-{n}"))).unwrap();
        live.apply(&partition(n, 0, 0, 0)).unwrap();
    }
    let snapshot = live.clone();
    live.apply(&Record::TopicDeleted { topic: id(77) }).unwrap();
    live.apply(&partition(78, 0, 1, 1)).unwrap();
    assert!(snapshot.topic(id(77)).is_some() && live.topic(id(77)).is_none());
    let epoch = |image: &Image| image.topic(id(78)).unwrap().partitions[0].leader_epoch.get();
    assert_eq!((epoch(&snapshot), epoch(&live)), (0, 1));
}

#[test]
fn ten_thousand_partitions_take_a_few_megabytes() {
    let mut log = Vec::new();
    for n in 0..10_000u32 {
        let mut bytes = [1; 16];
        bytes[..4].copy_from_slice(&n.to_be_bytes());
        let topic = TopicId::new(bytes);
        log.push(Record::TopicCreated { topic, name: format!("a-topic-of-ordinary-length-{n}") });
        log.push(Record::Partition(PartitionRecord { topic, ..partition_record(1, 0, 0, 0) }));
    }
    let image = image(&log);
    assert_eq!(image.partition_count(), 10_000);
    let topic = size_of::<Topic>() + 2 * size_of::<usize>();
    // Two boxed lists of at most two brokers, one entry in each map, and the name with its
    // reference counts.
    let per_topic = topic + size_of::<Partition>() + 2 * 16 + 24 + 32 + 32 + 16;
    assert!(per_topic * 10_000 < 5 << 20, "{per_topic} bytes for each topic of one partition");
    let snapshot: usize = image.snapshot().iter().map(|record| record.to_bytes().len()).sum();
    assert!(snapshot < 2 << 20, "{snapshot} bytes");
}
