//! `corelog clients`: the list of connections, and the metrics that clients push (KIP-714).

use std::process::Command;

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use protocol::kafka::get_telemetry_subscriptions::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
};
use protocol::kafka::produce::ProduceResponse;
use protocol::kafka::push_telemetry::{PushTelemetryRequest, PushTelemetryResponse};
use serde_json::{Value, json};

use crate::cli;
use crate::fixture::is_apache_kafka;
use crate::requests::produce_request;
use crate::wait::until;
use crate::wire::{Client, Server, batch};

fn listed(server: &Server, arguments: &[&str]) -> Vec<Value> {
    let output = cli::run(&server.plan, &[&["clients", "--json"], arguments].concat());
    output.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Names the client's software, and returns whether the broker offers it the telemetry APIs.
fn introduce(client: &mut Client, name: &str, version: &str) -> bool {
    let request = ApiVersionsRequest {
        client_software_name: name,
        client_software_version: version,
        ..ApiVersionsRequest::default()
    };
    let response = client.call(Api::ApiVersions, 3, &request);
    let offered = response.read::<ApiVersionsResponse<'_>>().api_keys;
    assert!(offered.iter().any(|it| it.api_key == Api::Produce.key()));
    offered.iter().any(|it| it.api_key == Api::GetTelemetrySubscriptions.key())
}

pub(crate) fn produce(client: &mut Client, name: &str, records: &[u8]) -> ErrorCode {
    let request = produce_request(name, 0, records);
    let response = client.call(Api::Produce, 9, &request);
    response.read::<ProduceResponse<'_>>().responses[0].partition_responses[0].error_code
}

#[test]
fn a_connection_is_listed_with_its_software_counters_and_last_topics() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "2"]);
    let mut client = server.connect().named("billing\x1b[2J");
    introduce(&mut client, "a-library", "1.2");
    let records = batch(&[1, 2, 3]);
    for number in [0, 1, 2, 3, 4, 5, 6, 7, 1, 8] {
        let name = format!("t{number}");
        client.create(&name, 1, &[]);
        assert_eq!(produce(&mut client, &name, &records), ErrorCode::None);
    }
    assert_eq!(produce(&mut client, "missing", &records), ErrorCode::UnknownTopicOrPartition);

    let found = listed(&server, &["--connections", "--topic", "t1"]);
    let [connection] = &found[..] else { panic!("{found:?}") };
    let expected = json!({
        "client_id": "billing\x1b[2J", "user": "User:ANONYMOUS", "software_name": "a-library",
        "software_version": "1.2", "requests": 22, "produced_batches": 10,
        "produced_bytes": 10 * records.len(), "errors": 1,
        "last_error": "UNKNOWN_TOPIC_OR_PARTITION",
        "api_versions": {"ApiVersions": 3, "CreateTopics": 7, "Produce": 9},
    });
    for (field, value) in expected.as_object().unwrap() {
        assert_eq!(connection[field], *value, "{field}");
    }
    assert_eq!(connection["produce_latency"]["count"], 11);
    assert!(connection["bytes_received"].as_u64() > connection["produced_bytes"].as_u64());
    let topics = connection["topics"].as_array().unwrap().iter().map(|it| &it["name"]);
    assert_eq!(Vec::from_iter(topics), ["t8", "t1", "t7", "t6", "t5", "t4", "t3", "t2"]);
    assert!(listed(&server, &["--topic", "t0"]).is_empty());
    let table = cli::run(&server.plan, &["clients"]);
    assert!(table.contains("billing\\u{1b}[2J") && !table.contains('\x1b'), "{table}");

    // The same for a consumer, over the native protocol.
    let native = format!("127.0.0.1:{}", server.plan.native);
    let mut consume = Command::new(tests::paths::corelog().unwrap());
    consume.args(["consume", "t0", "--exit", "--protocol", "native", "-b", &native]);
    assert!(consume.output().unwrap().status.success());
    until("the consumer's connection is listed as closed", || {
        listed(&server, &["--closed", "--topic", "t0"]).iter().any(|it| {
            it["protocol"] == "native"
                && it["client_id"] == "corelog-cli"
                && it["topics"] == json!([{"name": "t0", "produced": false, "consumed": true}])
        })
    });
}

#[test]
fn closed_connections_are_listed_with_the_reason() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start_with(&["--shards", "2"], "[limits]\nidle-ms = 3000\n");
    let mut clients = ["idle", "invalid", "leaves"].map(|id| server.connect().named(id));
    for client in &mut clients {
        introduce(client, "a-library", "1");
    }
    let [_idle, mut invalid, leaves] = clients;
    drop(leaves);
    invalid.send(Api::Produce, 9, &GetTelemetrySubscriptionsRequest::default());
    for (id, reason) in [
        ("leaves", "closed by the client"),
        ("invalid", "the produce request cannot be decoded"),
        ("idle", "idle for too long"),
    ] {
        let closed = || listed(&server, &["--closed", "--client-id", id]);
        until(id, || !closed().is_empty());
        assert_eq!(closed()[0]["closed"]["reason"], reason);
    }
}

/// OpenTelemetry's `MetricsData` with one gauge.
fn gauge(name: &str, value: f64) -> Vec<u8> {
    let field = |number: u8, body: &[u8]| [&[number << 3 | 2, body.len() as u8], body].concat();
    let point = [&[4 << 3 | 1][..], &value.to_le_bytes()].concat();
    let metric = [field(1, name.as_bytes()), field(5, &field(1, &point))].concat();
    field(1, &field(2, &field(2, &metric)))
}

#[test]
fn pushed_metrics_are_listed_and_invalid_pushes_are_rejected() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "2"]);
    let mut client = server.connect().named("billing");
    let first = client.call(
        Api::GetTelemetrySubscriptions,
        0,
        &GetTelemetrySubscriptionsRequest::default(),
    );
    let first = first.read::<GetTelemetrySubscriptionsResponse<'_>>();
    assert!(first.requested_metrics.is_empty(), "a short-lived client must not be subscribed");
    let client_instance_id = first.client_instance_id;
    let request = GetTelemetrySubscriptionsRequest { client_instance_id };
    let second = client.call(Api::GetTelemetrySubscriptions, 0, &request);
    let second = second.read::<GetTelemetrySubscriptionsResponse<'_>>();
    let name = "org.apache.kafka.producer.record.queue.time.max";
    assert!(second.requested_metrics.iter().any(|prefix| name.starts_with(prefix)));

    let push = |client: &mut Client, request: &PushTelemetryRequest<'_>| {
        client.call(Api::PushTelemetry, 0, request).read::<PushTelemetryResponse>().error_code
    };
    let metrics = [gauge(name, 520.0), gauge("org.apache.kafka.other.max", 1.0)].concat();
    let valid = || PushTelemetryRequest {
        client_instance_id,
        subscription_id: second.subscription_id,
        metrics: &metrics,
        ..PushTelemetryRequest::default()
    };
    assert_eq!(push(&mut client, &valid()), ErrorCode::None);
    let large = vec![0; second.telemetry_max_bytes as usize + 1];
    for (request, error) in [
        (PushTelemetryRequest { metrics: &metrics[..20], ..valid() }, ErrorCode::InvalidRecord),
        (PushTelemetryRequest { metrics: &large, ..valid() }, ErrorCode::TelemetryTooLarge),
        (PushTelemetryRequest { subscription_id: 77, ..valid() }, ErrorCode::UnknownSubscriptionId),
        (
            PushTelemetryRequest { compression_type: 4, ..valid() },
            ErrorCode::UnsupportedCompressionType,
        ),
    ] {
        assert_eq!(push(&mut server.connect(), &request), error);
    }
    assert_eq!(server.plan.metric("corelog_client_telemetry_rejected_total").unwrap(), 4.0);
    until("a frequent push is rejected", || {
        push(&mut client, &valid()) == ErrorCode::ThrottlingQuotaExceeded
    });
    let summary = &listed(&server, &["--client-id", "billing"])[0];
    assert_eq!(summary["client_metrics"], json!({"producer.record.queue.time.max": 520.0}));
    assert!(cli::run(&server.plan, &["clients"]).contains("- / 520 ms"));
}

#[test]
fn telemetry_is_not_offered_to_libraries_that_it_harms_or_when_it_is_off() {
    if is_apache_kafka() {
        return;
    }
    let server = Server::start(&["--shards", "1"]);
    for (name, version, is_offered) in [
        ("apache-kafka-java", "4.0.0", true),
        ("apache-kafka-java", "3.8.1", false),
        ("librdkafka", "2.15.0", true),
        ("librdkafka", "v2.5.0", false),
        ("confluent-kafka-python", "2.4.0-rdkafka-2.5.0", false),
        ("kgo", "v2.5.0", true),
    ] {
        assert_eq!(introduce(&mut server.connect(), name, version), is_offered, "{name} {version}");
    }
    let server = Server::start_with(&["--shards", "1"], "client-telemetry = false\n");
    assert!(!introduce(&mut server.connect(), "apache-kafka-java", "4.0.0"));
}
