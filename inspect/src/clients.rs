//! A broker's client connections, and the metrics that the clients pushed to it (KIP-714).
//!
//! Counters are totals since the connection was opened; two reports give a rate. Strings that come
//! from a client are cut to [`NAME_BYTES_MAX`] and may contain any character.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Query;

/// The most open connections, and the most client instances, in one report.
pub const LISTED_MAX: usize = 10_000;
/// How many closed connections a broker keeps.
pub const CLOSED_MAX: usize = 1_000;
/// How many topics a broker keeps for each connection.
pub const TOPICS_MAX: usize = 8;
/// The length to which a client id, a software name or a version is cut.
pub const NAME_BYTES_MAX: usize = 256;

/// Requests a [`ClientsReport`]. Needs `DESCRIBE` on the cluster. All filters must match.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientsQuery {
    /// Only connections and client instances with exactly this client id.
    pub client_id: Option<String>,
    /// Only connections and client instances of this principal, such as `User:alice`.
    pub user: Option<String>,
    /// Only connections that have this topic among their last topics.
    pub topic: Option<String>,
    /// Also list the recently closed connections.
    pub closed: bool,
    /// Also list the connections of other brokers.
    pub brokers: bool,
    /// The most open connections to list; [`LISTED_MAX`] if absent or larger.
    pub limit: Option<usize>,
}

impl Query for ClientsQuery {
    const NAME: &'static str = "clients";
    type Report = ClientsReport;
}

/// The clients of one broker.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientsReport {
    /// The broker's clock when it made the report, in milliseconds since the Unix epoch.
    pub now_ms: i64,
    /// How many open connections match the query, including those beyond the limit.
    pub matched: usize,
    /// The open connections, oldest first.
    pub connections: Vec<ClientConnection>,
    /// The last [`CLOSED_MAX`] closed connections, most recently closed first.
    pub closed: Vec<ClientConnection>,
    /// The last push of each client instance. An instance pushes to only one of its brokers.
    pub telemetry: Vec<ClientTelemetry>,
}

/// One connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientConnection {
    /// The shard that serves the connection.
    pub shard: usize,
    /// The connection's number, unique on its shard until the broker restarts.
    pub id: u64,
    /// The client's address and port.
    pub address: String,
    /// The name of the listener.
    pub listener: String,
    /// `kafka` or `native`.
    pub protocol: String,
    /// Whether the peer is a broker of the cluster.
    pub is_broker: bool,
    /// The principal, such as `User:alice`; empty until the client has authenticated.
    pub user: String,
    /// The client id of the latest request.
    pub client_id: String,
    /// The client library, such as `librdkafka` (KIP-511); empty if the client did not send it.
    pub software_name: String,
    /// The version of the client library.
    pub software_version: String,
    /// When the connection was opened, in milliseconds since the Unix epoch.
    pub opened_ms: i64,
    /// When bytes were last received or sent, in milliseconds since the Unix epoch.
    pub last_active_ms: i64,
    /// The number of requests.
    pub requests: u64,
    /// Bytes received from the client.
    pub bytes_received: u64,
    /// Bytes sent to the client.
    pub bytes_sent: u64,
    /// Record batches that the client sent to existing topics which it may write to.
    pub produced_batches: u64,
    /// The size of those batches; divided by their number it gives the mean batch size.
    pub produced_bytes: u64,
    /// Errors returned for a partition of a produce or fetch request, or for pushed metrics.
    pub errors: u64,
    /// The latest of those errors, such as `NOT_LEADER_OR_FOLLOWER`.
    pub last_error: Option<String>,
    /// How long quotas have muted the connection, in milliseconds.
    pub throttled_ms: u64,
    /// How long the broker took for produce requests.
    pub produce_latency: RequestLatency,
    /// How long the broker took for fetch requests, including the wait that the client requested.
    pub fetch_latency: RequestLatency,
    /// The Kafka APIs that the client has used, by name, with the version of the latest request.
    pub api_versions: BTreeMap<String, i16>,
    /// The last [`TOPICS_MAX`] topics, most recent first, without those that were deleted or that
    /// the caller may not describe.
    pub topics: Vec<ConnectionTopic>,
    /// Set if the connection has closed.
    pub closed: Option<ConnectionClosed>,
}

/// The time from the kernel's receive time of a request until its response was sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestLatency {
    /// The number of responses.
    pub count: u64,
    /// The sum of their times, in microseconds.
    pub total_us: u64,
    /// The longest time, in microseconds.
    pub max_us: u64,
}

/// A topic that a connection has used.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionTopic {
    /// The topic's name.
    pub name: String,
    /// Whether the client sent a produce request for the topic.
    pub produced: bool,
    /// Whether the client sent a fetch or share fetch request for the topic.
    pub consumed: bool,
}

/// When and why a connection closed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionClosed {
    /// Milliseconds since the Unix epoch.
    pub at_ms: i64,
    /// A phrase such as `closed by the client` or `idle for too long`.
    pub reason: String,
}

/// The last metrics that one client instance pushed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientTelemetry {
    /// The client instance id, as Kafka prints a UUID.
    pub instance_id: String,
    /// The principal of the connection that carried the push.
    pub user: String,
    /// The client id.
    pub client_id: String,
    /// The client library.
    pub software_name: String,
    /// The version of the client library.
    pub software_version: String,
    /// When the push arrived, in milliseconds since the Unix epoch.
    pub pushed_ms: i64,
    /// The values. Those without samples are omitted.
    pub metrics: Vec<ClientMetric>,
}

/// One value that a client measured. It must not be added to the broker's stages.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClientMetric {
    /// The name without `org.apache.kafka.`, such as `producer.node.request.latency.avg`. Names
    /// start with `producer.` or `consumer.`; a consumer's request latency includes its long polls.
    pub name: String,
    /// The broker that the value is about, if any.
    pub broker: Option<i32>,
    /// The value; times are in milliseconds.
    pub value: f64,
}
