//! Sums up connections by client id and user, next to the metrics that those clients pushed.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use inspect::clients::{ClientConnection, ClientsReport, RequestLatency};
use serde::Serialize;

use crate::support::error::CliError;
use crate::support::print::{new_table, print_line};
use crate::support::reports::{human_ms, print_aligned, printable};

/// The open connections and the pushed metrics of one client id and user, on all brokers.
#[derive(Debug, Default, Serialize)]
pub(crate) struct ClientSummary {
    pub(crate) client_id: String,
    pub(crate) user: String,
    /// Each library with its version.
    pub(crate) software: BTreeSet<String>,
    pub(crate) connections: usize,
    pub(crate) produces_to: BTreeSet<String>,
    pub(crate) consumes_from: BTreeSet<String>,
    pub(crate) bytes_received: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) produced_batches: u64,
    pub(crate) produced_bytes: u64,
    pub(crate) errors: u64,
    pub(crate) last_error: Option<String>,
    pub(crate) throttled_ms: u64,
    pub(crate) produce_latency: RequestLatency,
    pub(crate) fetch_latency: RequestLatency,
    /// By name, the highest value that any instance reported for any broker, in milliseconds.
    pub(crate) client_metrics: BTreeMap<String, f64>,
}

impl ClientSummary {
    fn add(&mut self, connection: &ClientConnection) {
        self.connections += 1;
        self.add_software(&connection.software_name, &connection.software_version);
        for topic in &connection.topics {
            self.produces_to.extend(topic.produced.then(|| topic.name.clone()));
            self.consumes_from.extend(topic.consumed.then(|| topic.name.clone()));
        }
        self.last_error = connection.last_error.clone().or(self.last_error.take());
        let add = |sum: &mut u64, more: u64| *sum = sum.saturating_add(more);
        add(&mut self.bytes_received, connection.bytes_received);
        add(&mut self.bytes_sent, connection.bytes_sent);
        add(&mut self.produced_batches, connection.produced_batches);
        add(&mut self.produced_bytes, connection.produced_bytes);
        add(&mut self.errors, connection.errors);
        add(&mut self.throttled_ms, connection.throttled_ms);
        for (sum, more) in [
            (&mut self.produce_latency, connection.produce_latency),
            (&mut self.fetch_latency, connection.fetch_latency),
        ] {
            add(&mut sum.count, more.count);
            add(&mut sum.total_us, more.total_us);
            sum.max_us = sum.max_us.max(more.max_us);
        }
    }

    fn add_software(&mut self, name: &str, version: &str) {
        self.software.extend((!name.is_empty()).then(|| format!("{name} {version}")));
    }

    /// The mean and the maximum of a pushed metric.
    fn pushed(&self, name: &str) -> String {
        let value = |statistic| self.client_metrics.get(&format!("{name}.{statistic}")).copied();
        mean_and_max(value("avg"), value("max"))
    }
}

/// Returns one summary for each client id and user, sorted by them.
pub(crate) fn summarize(reports: &[(i32, ClientsReport)]) -> Vec<ClientSummary> {
    let mut clients: BTreeMap<(&String, &String), ClientSummary> = BTreeMap::new();
    for (_, report) in reports {
        for connection in &report.connections {
            clients.entry((&connection.client_id, &connection.user)).or_default().add(connection);
        }
        for push in &report.telemetry {
            let client = clients.entry((&push.client_id, &push.user)).or_default();
            client.add_software(&push.software_name, &push.software_version);
            for metric in &push.metrics {
                let highest = client.client_metrics.entry(metric.name.clone()).or_default();
                *highest = highest.max(metric.value);
            }
        }
    }
    let named = clients.into_iter().map(|((client_id, user), summary)| ClientSummary {
        client_id: client_id.clone(),
        user: user.clone(),
        ..summary
    });
    named.collect()
}

fn mean_and_max(mean: Option<f64>, max: Option<f64>) -> String {
    let text = |ms: Option<f64>| ms.map_or_else(|| "-".to_owned(), human_ms);
    if mean.or(max).is_none() { text(None) } else { format!("{} / {}", text(mean), text(max)) }
}

fn measured(latency: RequestLatency) -> String {
    let ms = |us: u64| (latency.count > 0).then_some(us as f64 / 1000.0);
    mean_and_max(ms(latency.total_us).map(|ms| ms / latency.count as f64), ms(latency.max_us))
}

/// Prints the broker's figures next to each client's own, for at most `limit` producers and
/// consumers, the slowest producers first. Prints nothing if there are none.
pub(crate) fn print_latency(
    out: &mut dyn Write,
    clients: &[ClientSummary],
    limit: usize,
) -> Result<(), CliError> {
    let mut clients: Vec<_> = clients.iter().collect();
    clients.sort_by_key(|it| std::cmp::Reverse(it.produce_latency.max_us));
    let mut rows = Vec::new();
    for client in clients {
        let producer = [
            measured(client.produce_latency),
            client.pushed("producer.node.request.latency"),
            client.pushed("producer.record.queue.time"),
            client.pushed("producer.produce.throttle.time"),
        ];
        let consumer = [
            measured(client.fetch_latency),
            client.pushed("consumer.node.request.latency"),
            "-".to_owned(),
            client.pushed("consumer.fetch.manager.fetch.throttle.time"),
        ];
        for (api, figures) in [("produce", producer), ("fetch", consumer)] {
            if figures.iter().any(|it| it != "-") {
                rows.push(
                    [printable(&client.client_id), api.to_owned()].into_iter().chain(figures),
                );
            }
        }
    }
    if rows.is_empty() {
        return Ok(());
    }
    let omitted = rows.len().saturating_sub(limit);
    let mut table = new_table(&[
        "CLIENT ID",
        "API",
        "IN THE BROKER",
        "SEEN BY THE CLIENT",
        "QUEUED IN THE CLIENT",
        "THROTTLED",
    ]);
    table.add_rows(rows.into_iter().take(limit).map(Vec::from_iter));
    print_line(out, "\nLatency by client, mean / max")?;
    print_aligned(out, table, 2..6)?;
    if omitted > 0 {
        print_line(out, &format!("and {omitted} more; see `corelog clients`"))?;
    }
    print_line(
        out,
        "The broker's figures cover each connection's lifetime, and the client's its last push \
         (KIP-714).\nFor fetch, both include the time that the consumer chose to wait for records.",
    )
}
