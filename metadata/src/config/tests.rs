//! Tests the config tables, Kafka-compatible validation, and precedence.

use protocol::{BrokerId, Offset, PartitionIndex, TopicId};

use super::*;
use crate::image::{ConfigMap, Image};
use crate::record::{Record, Resource};

#[test]
fn tables_are_sorted_and_their_defaults_are_legal() {
    for (table, check) in [
        (TOPIC_CONFIGS, check_topic_value as fn(&str, &str) -> _),
        (BROKER_CONFIGS, check_broker_value),
        (GROUP_CONFIGS, |_, _| Ok(())),
    ] {
        assert!(table.is_sorted_by(|one, other| one.name < other.name));
        for key in table {
            if let Some(default) = key.default {
                assert_eq!(check(key.name, default), Ok(()), "{}", key.name);
            }
            assert!(key.doc.ends_with('.') && !key.doc.contains('\n'), "{}", key.name);
        }
    }
}

#[test]
fn configs_without_effect_take_their_defaults() {
    for key in UNUSED_BROKER_CONFIGS {
        if let Some(default) = key.default {
            assert_eq!(check_broker_value(key.name, default), Ok(()), "{}", key.name);
        }
        assert!(BROKER_CONFIGS.iter().all(|other| other.name != key.name), "{}", key.name);
    }
}

#[test]
fn synonyms_exist_and_have_matching_defaults() {
    for key in TOPIC_CONFIGS.iter().chain(GROUP_CONFIGS) {
        for synonym in key.synonyms {
            let broker_config =
                broker_key(synonym.name).unwrap_or_else(|| panic!("{}", synonym.name));
            let Some(default) = broker_config.default else { continue };
            let scaled = default.parse::<i64>().map_or(default.to_owned(), |number| {
                number.saturating_mul(synonym.scale).to_string()
            });
            assert_eq!(Some(scaled.as_str()), key.default, "{}", synonym.name);
        }
    }
}

#[test]
fn invalid_values_get_kafka_error_messages() {
    // config │ value │ reason as Kafka 4.3.1 gives it
    let cases = [
        ("segment.bytes", "1000", "Value must be at least 1048576"),
        ("segment.bytes", "abc", "Not a number of type INT"),
        ("segment.bytes", "", "Not a number of type INT"),
        ("segment.bytes", "99999999999", "Not a number of type INT"),
        ("retention.ms", "-2", "Value must be at least -1"),
        ("retention.ms", "9223372036854775808", "Not a number of type LONG"),
        ("retention.ms", "0x10", "Not a number of type LONG"),
        ("cleanup.policy", "foo", "String must be one of: compact, delete"),
        (
            "compression.type",
            "none",
            "String must be one of: uncompressed, zstd, lz4, snappy, gzip, producer",
        ),
        ("min.insync.replicas", "0", "Value must be at least 1"),
        ("message.timestamp.type", "Foo", "String must be one of: CreateTime, LogAppendTime"),
        ("min.cleanable.dirty.ratio", "1.5", "Value must be no more than 1"),
        ("min.cleanable.dirty.ratio", "-0.1", "Value must be at least 0"),
        ("min.cleanable.dirty.ratio", "NaN", "Not a number of type DOUBLE"),
        ("preallocate", "yes", "Expected value to be either true or false"),
        ("compression.gzip.level", "0", "Value must be between 1 and 9 or equal to -1"),
        ("compression.lz4.level", "18", "Value must be no more than 17"),
        ("compression.zstd.level", "-131073", "Value must be at least -131072"),
        ("flush.messages", "0", "Value must be at least 1"),
    ];
    for (name, value, reason) in cases {
        let error = check_topic_value(name, value).unwrap_err().to_string();
        assert_eq!(error, format!("Invalid value {value} for configuration {name}: {reason}"));
    }
    let message = |name, value| check_topic_value(name, value).unwrap_err().to_string();
    assert_eq!(message("nope", "1"), "Unknown topic config name: nope");
    assert_eq!(
        message("cleanup.policy", "delete,"),
        "Configuration 'cleanup.policy' values must not be empty."
    );
    assert_eq!(
        message("leader.replication.throttled.replicas", "x"),
        "Invalid value [x] for configuration leader.replication.throttled.replicas: \
         leader.replication.throttled.replicas must be the literal '*' or a list of replicas in the \
         following format: [partitionId]:[brokerId],[partitionId]:[brokerId],..."
    );
    let too_long = ["1".repeat(32_768), "é".repeat(16_384)];
    assert!(too_long.iter().all(|it| message("retention.ms", it).contains("32767 bytes")));
}

#[test]
fn values_valid_in_kafka_are_accepted() {
    for (name, value) in [
        ("segment.bytes", " 2097152 "),
        ("retention.ms", "-1"),
        ("retention.ms", "+5"),
        ("retention.bytes", "-5"),
        ("cleanup.policy", ""),
        ("cleanup.policy", "compact , delete"),
        ("cleanup.policy", "delete,delete"),
        ("compression.type", " uncompressed"),
        ("preallocate", "TRUE"),
        ("leader.replication.throttled.replicas", "*"),
        ("leader.replication.throttled.replicas", "0:1,1:1"),
        ("local.retention.ms", "999999999999"),
        ("compression.gzip.level", "-1"),
    ] {
        assert_eq!(check_topic_value(name, value), Ok(()), "{name}={value}");
    }
}

#[test]
fn min_compaction_lag_must_not_exceed_max() {
    let configs = |pairs: &[(&str, &str)]| -> ConfigMap {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    };
    let both = configs(&[("min.compaction.lag.ms", "100"), ("max.compaction.lag.ms", "50")]);
    assert_eq!(
        check_topic_configs(&both).unwrap_err().to_string(),
        "conflict topic config setting min.compaction.lag.ms (100) > max.compaction.lag.ms (50)"
    );
    assert_eq!(check_topic_configs(&configs(&[("min.compaction.lag.ms", "100")])), Ok(()));
}

#[test]
fn values_are_canonicalized_as_in_kafka() {
    let shown = |name: &str, value| canonical(topic_key(name), value);
    assert_eq!(shown("cleanup.policy", " compact , delete ,compact"), "compact,delete");
    assert_eq!(shown("preallocate", "TRUE"), "true");
    assert_eq!(shown("retention.ms", " +5 "), "5");
    assert_eq!(shown("compression.type", " gzip "), "gzip");
    assert_eq!(shown("min.cleanable.dirty.ratio", ".5"), "0.5");
    assert_eq!(shown("leader.replication.throttled.replicas", "0:1 , 0:1"), "0:1,0:1");
}

/// Builds an image with one topic and the `dynamic` configs, and a map of the startup settings.
fn layered(dynamic: &[(Resource, &str, &str)], at_start: &[(&str, &str)]) -> (Image, ConfigMap) {
    let created = Record::TopicCreated { topic: topic(), name: "t".to_owned() };
    let set = |(resource, key, value): &(Resource, &str, &str)| Record::ConfigSet {
        resource: resource.clone(),
        key: (*key).to_owned(),
        value: (*value).to_owned(),
    };
    let records: Vec<_> = std::iter::once(created).chain(dynamic.iter().map(set)).collect();
    let at_start = at_start.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    (Image::restore(Offset::ZERO, &records).unwrap(), at_start.collect())
}

fn topic() -> TopicId {
    TopicId::new([1; 16])
}

fn broker() -> BrokerId {
    BrokerId::new(1).unwrap()
}

#[test]
fn most_specific_setting_takes_precedence() {
    let own = (Resource::Topic(topic()), "retention.ms", "1");
    let on_broker = (Resource::Broker(broker()), "log.retention.ms", "2");
    let on_all = (Resource::BrokerDefault, "log.retention.ms", "3");
    let at_start = ("log.retention.hours", "4");
    // (dynamic configs, startup settings, expected value, expected source)
    let hours = "14400000";
    let cases: [(&[_], &[_], _, _); 6] = [
        (&[own, on_broker.clone(), on_all.clone()], &[at_start], "1", Source::DynamicTopic),
        (&[on_broker, on_all.clone()], &[at_start], "2", Source::DynamicBroker),
        (&[on_all], &[at_start], "3", Source::DynamicDefaultBroker),
        // As in Kafka, a synonym in another unit takes effect but is not reported as the source.
        (&[], &[at_start], hours, Source::Default),
        (&[], &[("log.retention.minutes", "-1"), at_start], "-1", Source::Default),
        (&[], &[], "604800000", Source::Default),
    ];
    for (dynamic, at_start, value, source) in cases {
        let (image, at_start) = layered(dynamic, at_start);
        let layers = Layers::new(&image, broker(), &at_start);
        let own = image.configs(&Resource::Topic(topic()));
        let key = topic_key("retention.ms").unwrap();
        assert_eq!(layers.topic_value(own, key), (value.into(), source));
        let described = layers.describe_topic(own);
        let retention = described.iter().find(|config| config.key.name == "retention.ms").unwrap();
        assert_eq!((retention.value.as_deref(), retention.source), (Some(value), source));
        let resolved = TopicConfig::resolve(&layers, own);
        assert_eq!(resolved.retention_ms, value.parse().ok());
    }
}

#[test]
fn every_config_is_described_with_its_synonyms() {
    let own = (Resource::Topic(topic()), "segment.bytes", "2097152");
    let on_all = (Resource::BrokerDefault, "log.segment.bytes", "3145728");
    let (image, at_start) = layered(&[own, on_all], &[]);
    let layers = Layers::new(&image, broker(), &at_start);
    let described = layers.describe_topic(image.configs(&Resource::Topic(topic())));
    assert_eq!(described.len(), 37, "as many as Kafka 4.4 lists");
    let segment = described.iter().find(|config| config.key.name == "segment.bytes").unwrap();
    let synonyms: Vec<_> = segment
        .synonyms
        .iter()
        .map(|synonym| (synonym.name, synonym.value.as_deref().unwrap(), synonym.source))
        .collect();
    assert_eq!(
        synonyms,
        [
            ("segment.bytes", "2097152", Source::DynamicTopic),
            ("log.segment.bytes", "3145728", Source::DynamicDefaultBroker),
            ("log.segment.bytes", "1073741824", Source::Default),
        ]
    );
    assert!(described.iter().all(|config| config.value.is_some()));
}

#[test]
fn scaled_synonyms_are_reported_only_if_the_first_synonym_is_set() {
    let on_all = (Resource::BrokerDefault, "log.retention.ms", "3");
    let hours = ("log.retention.hours", "4");
    // (dynamic configs, startup settings, expected synonyms of retention.ms)
    let cases: [(&[_], &[_], &[_]); 4] = [
        (&[], &[], &[]),
        (&[], &[hours], &[]),
        (
            std::slice::from_ref(&on_all),
            &[],
            &[
                ("log.retention.ms", "3", Source::DynamicDefaultBroker),
                ("log.retention.hours", "168", Source::Default),
            ],
        ),
        (
            std::slice::from_ref(&on_all),
            &[hours],
            &[
                ("log.retention.ms", "3", Source::DynamicDefaultBroker),
                ("log.retention.hours", "4", Source::StaticBroker),
                ("log.retention.hours", "168", Source::Default),
            ],
        ),
    ];
    for (dynamic, at_start, expected) in cases {
        let (image, at_start) = layered(dynamic, at_start);
        let described = Layers::new(&image, broker(), &at_start).describe_topic(None);
        let retention = described.iter().find(|config| config.key.name == "retention.ms").unwrap();
        let synonyms: Vec<_> = retention
            .synonyms
            .iter()
            .map(|synonym| (synonym.name, synonym.value.as_deref().unwrap(), synonym.source))
            .collect();
        assert_eq!(synonyms, expected);
    }
}

#[test]
fn configs_removed_from_kafka_are_not_listed() {
    let old = (Resource::Topic(topic()), "message.format.version", "2.8");
    let (image, at_start) = layered(&[old], &[]);
    let described = Layers::new(&image, broker(), &at_start)
        .describe_topic(image.configs(&Resource::Topic(topic())));
    assert_eq!(described.len(), 37);
    assert!(described.iter().all(|config| config.key.name != "message.format.version"));
}

#[test]
fn broker_description_includes_static_and_dynamic_configs() {
    let on_broker = (Resource::Broker(broker()), "message.max.bytes", "5");
    let on_all = (Resource::BrokerDefault, "message.max.bytes", "6");
    let (image, at_start) = layered(&[on_broker, on_all], &[("num.partitions", "3")]);
    let layers = Layers::new(&image, broker(), &at_start);
    let described = layers.describe_broker();
    let find = |name: &str| described.iter().find(|config| config.key.name == name).unwrap();

    let partitions = find("num.partitions");
    assert_eq!(partitions.value.as_deref(), Some("3"));
    assert_eq!((partitions.source, partitions.read_only), (Source::StaticBroker, true));
    let message = find("message.max.bytes");
    assert_eq!(message.value.as_deref(), Some("5"));
    assert_eq!((message.source, message.read_only), (Source::DynamicBroker, false));
    assert_eq!(message.synonyms.len(), 3);
    let throttled = |described: &[DescribedConfig]| {
        described.iter().any(|config| config.key.name == "leader.replication.throttled.rate")
    };
    assert!(!throttled(&described), "listed only where it is set");
    let set = (Resource::Broker(broker()), "leader.replication.throttled.rate", "7");
    let (image, at_start) = layered(&[set], &[]);
    assert!(throttled(&Layers::new(&image, broker(), &at_start).describe_broker()));
    let rack = find("broker.rack");
    assert_eq!((rack.value.as_deref(), rack.synonyms.len()), (None, 0));

    let cluster = layers.describe_cluster();
    assert_eq!(cluster.len(), 1);
    assert_eq!(cluster[0].value.as_deref(), Some("6"));
}

#[test]
fn a_topic_resolves_to_kafkas_defaults() {
    let (image, at_start) = layered(&[], &[]);
    let resolved = TopicConfig::resolve(&Layers::new(&image, broker(), &at_start), None);
    let expected = TopicConfig {
        cleanup: Cleanup { delete: true, compact: false },
        retention_ms: Some(604_800_000),
        retention_bytes: None,
        tiering: None,
        segment_bytes: 1 << 30,
        segment_ms: 604_800_000,
        segment_jitter_ms: 0,
        max_message_bytes: 1_048_588,
        dlq_enabled: false,
        decompressed_record_max: None,
        min_insync_replicas: 1,
        compression: CompressionType::Producer,
        gzip_level: None,
        zstd_level: 3,
        timestamp_type: TimestampType::CreateTime,
        timestamp_before_max_ms: i64::MAX.unsigned_abs(),
        timestamp_after_max_ms: 3_600_000,
        delete_retention_ms: 86_400_000,
        min_cleanable_dirty_ratio: 0.5,
        min_compaction_lag_ms: 0,
        compaction_delay_ms: 0,
        max_compaction_lag_ms: i64::MAX.unsigned_abs(),
        leader_throttled: ThrottledReplicas::Listed(vec![]),
        follower_throttled: ThrottledReplicas::Listed(vec![]),
    };
    assert_eq!(resolved, expected);
}

#[test]
fn replicas_are_throttled_one_by_one_or_all() {
    let is_throttled = |text: &str, partition, broker| {
        let partition = PartitionIndex::new(partition).unwrap();
        ThrottledReplicas::parse(text).contains(partition, BrokerId::new(broker).unwrap())
    };
    assert!(is_throttled("0:1, 3:2", 0, 1) && is_throttled("0:1, 3:2", 3, 2));
    assert!(
        !is_throttled("0:1, 3:2", 0, 2)
            && !is_throttled("", 0, 1)
            && !is_throttled("nonsense", 0, 1)
    );
    assert!(is_throttled("*", 7, 7));
}

#[test]
fn unparsable_stored_value_falls_back_to_the_default() {
    let damaged = (Resource::Topic(topic()), "segment.bytes", "a lot");
    let (image, at_start) = layered(&[damaged], &[]);
    let layers = Layers::new(&image, broker(), &at_start);
    let own = image.configs(&Resource::Topic(topic()));
    assert_eq!(TopicConfig::resolve(&layers, own).segment_bytes, 1 << 30);
}
