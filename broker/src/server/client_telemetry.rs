//! The built-in subscription to client metrics (KIP-714), and the last push of each client.
//!
//! Every broker offers the same subscription and keeps no state about it, so a client may subscribe
//! on one broker and push to another.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use inspect::clients::{ClientMetric, ClientTelemetry, LISTED_MAX};
use protocol::TopicId;
use runtime::Nanos;
use runtime::sync::Semaphore;

use crate::server::connection::stats::{ClientIdentity, wall_ms};
use crate::shard::{Shard, ShardCore};

/// Identifies [`METRICS`] in pushes. Change it when the list changes.
pub(crate) const SUBSCRIPTION_ID: i32 = 1;

/// The subscribed metrics. Each has the values `.avg` and `.max`.
pub(crate) const METRICS: [&str; 7] = [
    "org.apache.kafka.producer.node.request.latency",
    "org.apache.kafka.producer.record.queue.time",
    "org.apache.kafka.producer.produce.throttle.time",
    "org.apache.kafka.consumer.node.request.latency",
    "org.apache.kafka.consumer.fetch.manager.fetch.latency",
    "org.apache.kafka.consumer.fetch.manager.fetch.throttle.time",
    "org.apache.kafka.consumer.coordinator.commit.latency",
];
const NAMESPACE: &str = "org.apache.kafka.";

/// The largest push. The subscribed metrics need about 300 bytes for each broker of the cluster.
pub(crate) const PUSH_BYTES_MAX: i32 = 128 * 1024;
/// The most values that are kept of one push.
const VALUES_MAX: usize = 64;
/// How long a push is reported: ten push intervals.
const RETENTION: Duration = Duration::from_secs(300);

/// Whether ApiVersions advertises the telemetry APIs to this client library.
///
/// A subscription harms two of them, which therefore never see the APIs. `close()` of a Java
/// consumer before 4.0 can wait 30 s for its last push (KAFKA-17731), and librdkafka 2.5.0 aborts
/// the process if it has no value to push (librdkafka issue 4833).
pub(crate) fn is_offered(shard: &ShardCore, software_name: &str, software_version: &str) -> bool {
    shard.config.client_metrics_decoder.is_some() && is_safe_for(software_name, software_version)
}

fn is_safe_for(name: &str, version: &str) -> bool {
    let version = version.trim_start_matches('v');
    let is_librdkafka = name.contains("rdkafka") || name.starts_with("confluent-kafka");
    let is_affected = (name == "apache-kafka-java" && version.starts_with("3."))
        || (is_librdkafka && version.starts_with("2.5."))
        || version.contains("rdkafka-2.5.");
    !is_affected
}

/// The pushes that one shard has received.
pub(crate) struct TelemetryStore {
    /// By principal and instance id, so that a user cannot replace another user's values.
    pushes: RefCell<BTreeMap<(String, [u8; 16]), Push>>,
    /// Limits decoding to one push at a time, because disk operations share the blocking pool.
    pub(crate) decoding: Semaphore,
}

struct Push {
    identity: ClientIdentity,
    at: Nanos,
    values: Vec<Value>,
}

/// A [`ClientMetric`] without its own copy of the name.
struct Value {
    metric: &'static str,
    is_max: bool,
    broker: Option<i32>,
    value: f64,
}

impl Value {
    /// Returns `None` for a metric that is not subscribed.
    fn of(pushed: &ClientMetric) -> Option<Self> {
        let (name, statistic) = pushed.name.rsplit_once('.')?;
        let mut subscribed = METRICS.iter().filter_map(|it| it.strip_prefix(NAMESPACE));
        let metric = subscribed.find(|it| *it == name)?;
        let is_max = statistic == "max";
        let value = Self { metric, is_max, broker: pushed.broker, value: pushed.value };
        (is_max || statistic == "avg").then_some(value)
    }

    fn report(&self) -> ClientMetric {
        let name = format!("{}.{}", self.metric, if self.is_max { "max" } else { "avg" });
        ClientMetric { name, broker: self.broker, value: self.value }
    }
}

impl TelemetryStore {
    pub(crate) fn new() -> Self {
        Self { pushes: RefCell::default(), decoding: Semaphore::new(1) }
    }

    /// Replaces the values of a client instance. A full store drops its oldest instance.
    pub(crate) fn insert(
        &self,
        shard: &Shard,
        identity: ClientIdentity,
        instance_id: [u8; 16],
        metrics: &[ClientMetric],
    ) {
        let mut values: Vec<_> = metrics.iter().filter_map(Value::of).collect();
        // In a large cluster, keep the values about the whole client and about the slowest brokers.
        values.sort_by(|a, b| {
            a.broker.is_some().cmp(&b.broker.is_some()).then(b.value.total_cmp(&a.value))
        });
        values.truncate(VALUES_MAX);
        values.shrink_to_fit();
        let mut pushes = self.pushes.borrow_mut();
        let key = (identity.user.clone(), instance_id);
        pushes.insert(key, Push { identity, at: shard.world.now(), values });
        if pushes.len() > (LISTED_MAX / shard.count()).max(1) {
            let oldest = pushes.iter().min_by_key(|(_, push)| push.at).map(|(key, _)| key.clone());
            pushes.remove(&oldest.unwrap_or_default());
        }
    }

    /// Returns the recent pushes of the clients that `matches` selects.
    pub(crate) fn report(
        &self,
        shard: &ShardCore,
        matches: impl Fn(&ClientIdentity) -> bool,
    ) -> Vec<ClientTelemetry> {
        let now = shard.world.now();
        let mut pushes = self.pushes.borrow_mut();
        pushes.retain(|_, push| now.since(push.at) < RETENTION);
        let selected = pushes.iter().filter(|(_, push)| matches(&push.identity));
        let report = selected.map(|((_, instance_id), push)| {
            let ClientIdentity { user, client_id, software_name, software_version } =
                push.identity.clone();
            ClientTelemetry {
                // Kafka prints every UUID like a topic id.
                instance_id: TopicId::new(*instance_id).to_string(),
                user,
                client_id,
                software_name,
                software_version,
                pushed_ms: wall_ms(shard, push.at),
                metrics: push.values.iter().map(Value::report).collect(),
            }
        });
        report.collect()
    }
}
