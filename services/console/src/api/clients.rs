//! Client connections, grouped by client id and user. They need `describe` on the cluster.

use std::collections::{BTreeMap, BTreeSet};

use axum::response::Response;
use inspect::clients::{ClientConnection, ClientTelemetry, ClientsQuery};
use serde::Serialize;
use utoipa::ToSchema;

use crate::error::Result;
use crate::request::{ListParams, Request, SortKey};

const MAX_CONNECTIONS: usize = 500;

/// The open connections with one client id and user. Counters are totals of these connections.
#[derive(Default, Serialize, ToSchema)]
struct ClientRow {
    client_id: String,
    user: String,
    /// The client libraries and their versions.
    software: BTreeSet<String>,
    connections: usize,
    produces_to: BTreeSet<String>,
    consumes_from: BTreeSet<String>,
    requests: u64,
    bytes_received: u64,
    bytes_sent: u64,
    produced_batches: u64,
    produced_bytes: u64,
    errors: u64,
    last_error: Option<String>,
    throttled_ms: u64,
    /// The mean request latency that the producer itself reported (KIP-714).
    client_latency_ms: Option<f64>,
}

#[derive(Serialize, ToSchema)]
struct ClientList {
    clients: Vec<ClientRow>,
    total: usize,
    /// The time of the counters. Two responses give a rate.
    now_ms: i64,
}

const SORT_KEYS: [SortKey<ClientRow>; 5] = [
    ("connections", |it| it.connections as f64),
    ("bytes_received", |it| it.bytes_received as f64),
    ("bytes_sent", |it| it.bytes_sent as f64),
    ("errors", |it| it.errors as f64),
    ("throttled_ms", |it| it.throttled_ms as f64),
];

impl ClientRow {
    fn add(&mut self, connection: ClientConnection) {
        if !connection.software_name.is_empty() {
            let (name, version) = (connection.software_name, connection.software_version);
            self.software.insert(format!("{name} {version}"));
        }
        for topic in connection.topics {
            self.produces_to.extend(topic.produced.then(|| topic.name.clone()));
            self.consumes_from.extend(topic.consumed.then_some(topic.name));
        }
        (self.client_id, self.user) = (connection.client_id, connection.user);
        self.connections += 1;
        self.requests += connection.requests;
        self.bytes_received += connection.bytes_received;
        self.bytes_sent += connection.bytes_sent;
        self.produced_batches += connection.produced_batches;
        self.produced_bytes += connection.produced_bytes;
        self.errors += connection.errors;
        self.throttled_ms += connection.throttled_ms;
        self.last_error = connection.last_error.or(self.last_error.take());
    }
}

/// Lists the connected clients.
#[utoipa::path(get, path = "/clients", params(ListParams, ("topic" = Option<String>, Query)),
    responses((status = 200, body = ClientList)))]
pub(crate) async fn list_clients(request: &Request) -> Result<Response> {
    let (list, topic) = (request.list()?, request.text("topic").map(str::to_owned));
    let mut rows: BTreeMap<(String, String), ClientRow> = BTreeMap::new();
    let mut telemetry = Vec::new();
    for (broker, report) in request.inspect(&ClientsQuery { topic, ..Default::default() }).await? {
        let (listed, matched) = (report.connections.len(), report.matched);
        if listed < matched {
            request.warn(format!("Broker {broker} listed {listed} of its {matched} connections."));
        }
        for it in report.connections {
            rows.entry((it.client_id.clone(), it.user.clone())).or_default().add(it);
        }
        telemetry.extend(report.telemetry);
    }
    for pushed in telemetry {
        let Some(row) = rows.get_mut(&(pushed.client_id, pushed.user)) else { continue };
        let latencies = pushed.metrics.iter().filter(|it| {
            it.name.starts_with("producer.") && it.name.ends_with("request.latency.avg")
        });
        row.client_latency_ms =
            latencies.map(|it| it.value).chain(row.client_latency_ms).reduce(f64::max);
    }
    let matching =
        rows.into_values().filter(|it| list.matches(&it.client_id) || list.matches(&it.user));
    let mut clients = matching.collect();
    let total = list.page(&mut clients, &SORT_KEYS)?;
    request.reply(&ClientList { clients, total, now_ms: request.now_ms() })
}

#[derive(Serialize)]
struct BrokerConnection {
    broker: i32,
    #[serde(flatten)]
    connection: ClientConnection,
}

#[derive(Default, Serialize, ToSchema)]
struct ConnectionList {
    /// At most 500 for each broker.
    #[schema(value_type = Vec<Object>)]
    open: Vec<BrokerConnection>,
    /// The last 500 that closed, with the reason.
    #[schema(value_type = Vec<Object>)]
    closed: Vec<BrokerConnection>,
    /// The metrics that the clients pushed (KIP-714).
    #[schema(value_type = Vec<Object>)]
    telemetry: Vec<ClientTelemetry>,
}

/// Lists single connections, open and recently closed.
#[utoipa::path(get, path = "/connections", responses((status = 200, body = ConnectionList)),
    params(("client_id" = Option<String>, Query), ("user" = Option<String>, Query)))]
pub(crate) async fn list_connections(request: &Request) -> Result<Response> {
    let query = ClientsQuery {
        client_id: request.exact_text("client_id").map(str::to_owned),
        user: request.text("user").map(str::to_owned),
        closed: true,
        limit: Some(MAX_CONNECTIONS),
        ..ClientsQuery::default()
    };
    let mut list = ConnectionList::default();
    for (broker, report) in request.inspect(&query).await? {
        let on_broker = |connection| BrokerConnection { broker, connection };
        list.open.extend(report.connections.into_iter().map(on_broker));
        list.closed.extend(report.closed.into_iter().map(on_broker));
        list.telemetry.extend(report.telemetry.into_iter().take(MAX_CONNECTIONS));
    }
    list.closed
        .sort_by_key(|it| std::cmp::Reverse(it.connection.closed.as_ref().map(|it| it.at_ms)));
    list.closed.truncate(MAX_CONNECTIONS);
    request.reply(&list)
}
