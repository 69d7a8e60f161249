//! Tests changes to topic and broker configs.

use super::*;

#[test]
fn lists_are_appended_to_and_subtracted_from() {
    use OperationKind::{Append, Delete, Set, Subtract};
    let mut cluster = Cluster::of(1);
    cluster.create(named("t", 1, 1)).unwrap();
    // (operation, operand, resulting value); Kafka 4.3.1 gives the same results.
    let steps = [
        (Append, Some("compact"), Some("delete,compact")),
        (Append, Some("compact"), Some("delete,compact")),
        (Subtract, Some("compact"), Some("delete")),
        (Subtract, Some("delete"), Some("")),
        (Append, Some("delete"), Some("delete")),
        (Set, Some(" compact , delete "), Some("compact,delete")),
        (Set, Some("delete,delete"), Some("delete")),
        (Delete, None, None),
        (Subtract, Some("delete"), Some("")),
    ];
    for (kind, value, expected) in steps {
        cluster.alter(topic("t"), &[(kind, "cleanup.policy", value)]).unwrap();
        assert_eq!(cluster.topic_override("t", "cleanup.policy"), expected, "{kind:?} {value:?}");
    }
    let (code, message) =
        expect_error(cluster.alter(topic("t"), &[(Append, "retention.ms", Some("1"))]));
    assert_eq!(code, ErrorCode::InvalidConfig);
    assert_eq!(message, "Can't APPEND to key retention.ms because its type is not LIST.");
}

#[test]
fn invalid_config_changes_are_rejected_as_in_kafka() {
    use ErrorCode as E;
    use OperationKind::{Delete, Set};
    let mut cluster = Cluster::of(1);
    cluster.create(named("t", 1, 1)).unwrap();
    let on = |id: &str| ConfigTarget::Broker(id.into());
    let set = |key, value| (Set, key, value);
    let cases = [
        (
            topic("u"),
            set("retention.ms", Some("1")),
            E::UnknownTopicOrPartition,
            "The topic 'u' does not exist.",
        ),
        (
            topic(""),
            set("retention.ms", Some("1")),
            E::InvalidRequest,
            "Default topic resources are not allowed.",
        ),
        (
            topic("a b"),
            set("retention.ms", Some("1")),
            E::InvalidTopicException,
            "Topic name is invalid: 'a b' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'",
        ),
        (topic("t"), set("nope", Some("1")), E::InvalidConfig, "Unknown topic config name: nope"),
        (
            topic("t"),
            set("retention.ms", None),
            E::InvalidRequest,
            "Null value not supported for : retention.ms",
        ),
        (
            topic("t"),
            set("retention.ms", Some("x")),
            E::InvalidConfig,
            "Invalid value x for configuration retention.ms: Not a number of type LONG",
        ),
        (
            on("1"),
            set("num.partitions", Some("5")),
            E::InvalidRequest,
            "Cannot update these configs dynamically: [num.partitions]",
        ),
        (
            on(""),
            set("ssl.protocol", Some("TLSv1.3")),
            E::InvalidRequest,
            "Cannot update these configs at default cluster level, broker id must be specified: \
             [ssl.protocol]",
        ),
        (
            on(""),
            set("min.insync.replicas", Some("0")),
            E::InvalidRequest,
            "Invalid value 0 for configuration min.insync.replicas: Value must be at least 1",
        ),
        (
            on("7"),
            set("log.retention.ms", Some("5")),
            E::BrokerIdNotRegistered,
            "No broker with id 7 found.",
        ),
        (
            on("x"),
            set("log.retention.ms", Some("5")),
            E::InvalidRequest,
            "Node id must be an integer, but it is: x",
        ),
    ];
    let before = cluster.image.clone();
    for (target, operation, code, message) in cases {
        assert_eq!(expect_error(cluster.alter(target, &[operation])), (code, message.to_owned()));
    }
    let twice = [(Set, "retention.ms", Some("1")), (Delete, "retention.ms", None)];
    assert_eq!(
        expect_error(cluster.alter(topic("t"), &twice)).1,
        "Error due to duplicate config keys"
    );
    cluster.alter(topic("t"), &[(Delete, "nope", None)]).unwrap();
    assert_eq!(cluster.image, before);
}

#[test]
fn broker_configs_are_set_per_broker_and_cluster_wide() {
    use OperationKind::{Delete, Set};
    let mut cluster = Cluster::of(1);
    let one = ConfigTarget::Broker("1".into());
    cluster.alter(one.clone(), &[(Set, "log.retention.ms", Some("5000"))]).unwrap();
    cluster
        .alter(ConfigTarget::Broker(String::new()), &[(Set, "log.retention.ms", Some("6000"))])
        .unwrap();
    let image = &cluster.image;
    assert_eq!(image.configs(&Resource::Broker(broker(1))).unwrap()["log.retention.ms"], "5000");
    assert_eq!(image.configs(&Resource::BrokerDefault).unwrap()["log.retention.ms"], "6000");
    cluster.alter(one, &[(Delete, "log.retention.ms", None)]).unwrap();
    assert_eq!(cluster.image.configs(&Resource::Broker(broker(1))), None);
}

#[test]
fn configs_from_an_older_release_do_not_block_changes() {
    use OperationKind::{Delete, Set};
    let mut cluster = Cluster::of(1);
    let id = cluster.create(named("t", 1, 1)).unwrap().id;
    let old = "message.format.version";
    let (resource, key, value) = (Resource::Topic(id), old.to_owned(), "2.8".to_owned());
    cluster.image.apply(&Record::ConfigSet { resource, key, value }).unwrap();
    cluster.alter(topic("t"), &[(Set, "retention.ms", Some("5"))]).unwrap();
    assert_eq!(cluster.topic_override("t", old), Some("2.8"), "it is left alone");
    let again = expect_error(
        cluster.alter(topic("t"), &[(Set, "message.downconversion.enable", Some("true"))]),
    );
    assert_eq!(again.1, "Unknown topic config name: message.downconversion.enable");
    cluster.alter(topic("t"), &[(Delete, old, None)]).unwrap();
    assert_eq!(cluster.topic_override("t", old), None);
}

#[test]
fn alter_configs_replaces_all_overrides() {
    use OperationKind::Set;
    let mut cluster = Cluster::of(1);
    cluster.create(configured("t", "retention.ms", Some("5"))).unwrap();
    cluster.alter_as(topic("t"), &[(Set, "retention.bytes", Some("7"))], true).unwrap();
    assert_eq!(cluster.topic_override("t", "retention.ms"), None);
    assert_eq!(cluster.topic_override("t", "retention.bytes"), Some("7"));
}
