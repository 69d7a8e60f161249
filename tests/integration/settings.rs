//! Kafka's dynamic configs either take effect, or are stored and documented as having no effect.

use std::time::{Duration, Instant};

use protocol::ErrorCode;
use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use protocol::kafka::Api;
use protocol::kafka::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
};
use protocol::kafka::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};
use tests::wire::Wire;

use crate::configs::{DELETE, SET, change, describe_one};
use crate::fixture::now_ms;
use crate::wire::{Client, Server};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const GROUP: i8 = 32;
/// Config resources for this broker and for the cluster-wide default.
const THIS: (i8, &str) = (BROKER, "1");
const ALL: (i8, &str) = (BROKER, "");

/// Attempts a config change that must fail, and returns the error message.
fn error_message_for(client: &mut Client, target: (i8, &str), name: &str, value: &str) -> String {
    let configs = vec![AlterableConfig { name, config_operation: SET, value: Some(value) }];
    let resource =
        AlterConfigsResource { resource_type: target.0, resource_name: target.1, configs };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: true };
    let response = client.call(Api::IncrementalAlterConfigs, 1, &request);
    let body = response.read::<IncrementalAlterConfigsResponse<'_>>();
    assert_ne!(body.responses[0].error_code, ErrorCode::None, "{name}={value} was accepted");
    body.responses[0].error_message.unwrap_or_default().to_owned()
}

fn set(client: &mut Client, target: (i8, &str), name: &str, value: &str) {
    assert_eq!(
        change(client, 1, target, &[(SET, name, Some(value))]),
        ErrorCode::None,
        "{name}={value}"
    );
}

#[test]
fn configs_without_effect_are_stored_and_documented() {
    let mut server = Server::start(&["--shards", "1"]);
    let mut client = server.connect();
    let relogin = "sasl.kerberos.min.time.before.relogin";
    set(&mut client, THIS, relogin, "58000");
    set(&mut client, THIS, "sasl.jaas.config", "hunter2");
    set(&mut client, ALL, "background.threads", " +007 ");
    set(&mut client, (GROUP, "g"), "share.auto.offset.reset", "earliest");
    // The broker writes its log asynchronously, so SIGKILL can lose the newest log lines.
    let log_before_kill = if server.is_kafka() { String::new() } else { server.log() };
    server.kill_and_restart();
    let mut client = server.connect();
    let resource = DescribeConfigsResource {
        resource_type: BROKER,
        resource_name: "1",
        configuration_keys: None,
    };
    let request = DescribeConfigsRequest {
        resources: vec![resource],
        include_synonyms: true,
        include_documentation: true,
    };
    let response = client.call(Api::DescribeConfigs, 4, &request);
    let body = response.read::<DescribeConfigsResponse<'_>>();
    let find = |name: &str| body.results[0].configs.iter().find(|it| it.name == name).unwrap();
    let kept = find(relogin);
    assert_eq!((kept.value, kept.config_source, kept.read_only), (Some("58000"), 2, false));
    let synonyms: Vec<_> = kept.synonyms.iter().map(|it| (it.value.unwrap(), it.source)).collect();
    assert_eq!(synonyms, [("58000", 2), ("60000", 5)]);
    let secret = find("sasl.jaas.config");
    assert_eq!((secret.value, secret.is_sensitive, secret.config_type), (None, true, 9));
    assert!(
        secret.synonyms.iter().all(|it| it.value.is_none()),
        "synonyms must hide the secret too"
    );
    assert_eq!(
        (find("background.threads").value, find("background.threads").config_source),
        (Some("7"), 3)
    );
    assert!(find("num.partitions").read_only);
    assert_eq!(
        describe_one(&mut client, GROUP, "g", "share.auto.offset.reset").0.as_deref(),
        Some("earliest")
    );
    if !server.is_kafka() {
        let why = kept.documentation.unwrap();
        assert_eq!(
            why,
            "Accepted for compatibility and without effect: authentication is configured per `[[listeners]]` entry in the configuration file."
        );
        let log = server.log();
        assert!(
            log_before_kill.contains(&format!("have no effect: {relogin} (authentication is configured per `[[listeners]]` entry in the configuration file)")),
            "{log}"
        );
        assert!(!log.contains("hunter2"), "a secret is in the log");
    }
}

#[test]
fn invalid_config_changes_return_kafka_error_messages() {
    let server = Server::start(&["--shards", "1"]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[]), ErrorCode::None);
    let fixed = "Cannot update these configs dynamically: [num.partitions]";
    let single = "Cannot update these configs at default cluster level, broker id must be specified: [ssl.protocol]";
    let prefixed = "These security configs can be dynamically updated only per-listener using the listener prefix: \
                    [ssl.keystore.password]";
    let zero = "requirement failed: max.connections.per.ip can be set to zero only if \
                max.connections.per.ip.overrides property is set.";
    let class = "Invalid value x.Y for configuration ssl.engine.factory.class: Class x.Y could not be found.";
    let twice = "Configuration 'log.cleanup.policy' values must not be duplicated.";
    let range = "consumer.session.timeout.ms must be in the range 45000 to 60000 inclusive.";
    for (target, name, value, message) in [
        (THIS, "num.partitions", "3", fixed),
        (ALL, "num.partitions", "3", fixed),
        (ALL, "ssl.protocol", "TLSv1.3", single),
        (THIS, "ssl.keystore.password", "x", prefixed),
        (THIS, "max.connections.per.ip", "0", zero),
        (THIS, "ssl.engine.factory.class", "x.Y", class),
        (THIS, "log.cleanup.policy", "delete,delete", twice),
        ((GROUP, "g"), "consumer.session.timeout.ms", "1", range),
        (
            (TOPIC, "t"),
            "message.format.version",
            "3.0",
            "Unknown topic config name: message.format.version",
        ),
        (
            (TOPIC, "t"),
            "message.downconversion.enable",
            "true",
            "Unknown topic config name: message.downconversion.enable",
        ),
    ] {
        assert_eq!(error_message_for(&mut client, target, name, value), message);
    }
    assert_eq!(
        client.create("u", 1, &[("message.format.version", "3.0")]),
        ErrorCode::InvalidConfig
    );
}

#[test]
fn config_values_are_normalized_like_kafka() {
    let server = Server::start(&["--shards", "1"]);
    let mut client = server.connect();
    assert_eq!(client.create("t", 1, &[("min.cleanable.dirty.ratio", ".5")]), ErrorCode::None);
    let topic = (TOPIC, "t");
    let ratio = "min.cleanable.dirty.ratio";
    assert_eq!(describe_one(&mut client, TOPIC, "t", ratio).0.as_deref(), Some("0.5"));
    for (target, name, given, shown) in [
        (topic, ratio, "1", "1.0"),
        (topic, ratio, " 1e-4 ", "1.0E-4"),
        (topic, "preallocate", " TRUE ", "true"),
        (topic, "retention.ms", " +007 ", "7"),
        (topic, "cleanup.policy", " compact , delete ,compact", "compact,delete"),
        (topic, "leader.replication.throttled.replicas", " 0:1 , 0:1 ", "0:1,0:1"),
        (topic, "compression.type", " gzip ", "gzip"),
        (THIS, "log.cleaner.io.max.bytes.per.second", "12345678.9", "1.23456789E7"),
        (THIS, "log.cleaner.min.cleanable.ratio", " .25 ", "0.25"),
        (THIS, "log.preallocate", "True", "true"),
        (THIS, "log.cleanup.policy", " compact , delete ", "compact,delete"),
        ((GROUP, "g"), "consumer.heartbeat.interval.ms", " +7000 ", "7000"),
    ] {
        set(&mut client, target, name, given);
        assert_eq!(
            describe_one(&mut client, target.0, target.1, name).0.as_deref(),
            Some(shown),
            "{name}={given}"
        );
    }
}

/// Whether a new connection is served.
fn serves(server: &Server) -> bool {
    Wire::connect(server.plan.kafka).is_ok_and(|mut wire| wire.ping().is_ok())
}

#[test]
fn connection_limits_can_be_changed_dynamically() {
    let server = Server::start(&["--shards", "1"]);
    let mut client = server.connect();
    if server.is_kafka() {
        // Apache Kafka makes excess connections wait instead of closing them.
        return;
    }
    for (name, value) in [
        ("max.connections", "1"),
        ("max.connections.per.ip", "1"),
        ("max.connections.per.ip.overrides", "10.0.0.1:9,127.0.0.1:1"),
    ] {
        assert!(serves(&server));
        set(&mut client, THIS, name, value);
        assert!(!serves(&server), "{name}={value} lets more than one in");
        assert_eq!(change(&mut client, 1, THIS, &[(DELETE, name, None)]), ErrorCode::None);
    }
    set(&mut client, ALL, "max.connection.creation.rate", "2");
    let started_at = Instant::now();
    // Two connections are accepted at once, then two more per second.
    assert!((0..5).all(|_| serves(&server)));
    assert!(started_at.elapsed() > Duration::from_secs(1), "{:?}", started_at.elapsed());
}

#[test]
fn decompressed_record_size_is_limited() {
    let server = Server::start(&["--shards", "1"]);
    let mut client = server.connect();
    let limit = "max.decompressed.message.bytes";
    assert_eq!(client.create("t", 1, &[(limit, "1000")]), ErrorCode::None);
    let mut wire = Wire::connect(server.plan.kafka).unwrap();
    let mut produce = |codec, value_bytes| {
        let mut batch = BatchBuilder::new(codec);
        batch.append(None, Some(b"small"), &[], now_ms()).unwrap();
        batch.append(None, Some(&vec![7; value_bytes]), &[], now_ms()).unwrap();
        let mut bytes = Vec::new();
        batch.build(&mut bytes).unwrap();
        wire.produce("t", 0, &bytes).unwrap().0
    };
    // Record overhead: attributes, two deltas, a null key, a two-byte value length and the header
    // count.
    let fits = 1000 - 7;
    for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
        assert_eq!(produce(codec, fits), 0, "{codec:?}");
        assert_eq!(produce(codec, fits + 1), 87, "{codec:?}");
    }
    assert_eq!(produce(Compression::None, 5_000), 0, "it was never compressed");
    assert_eq!(change(&mut client, 1, (TOPIC, "t"), &[(DELETE, limit, None)]), ErrorCode::None);
    assert_eq!(produce(Compression::Gzip, 5_000), 0);
    set(&mut client, ALL, limit, "1000");
    assert_eq!(produce(Compression::Gzip, 5_000), 87);
}
