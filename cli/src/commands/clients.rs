//! `corelog clients`: lists the clients of all brokers, their connections, or closed connections.

use std::io::Write;

use clap::Args;
use client::{Admin, Cluster};
use inspect::clients::{ClientConnection, ClientsQuery, ClientsReport};
use serde::Serialize;

use crate::support::args::ClusterArgs;
use crate::support::client_summary::{ClientSummary, print_latency, summarize};
use crate::support::connect::{cluster_config, with_cluster};
use crate::support::error::CliError;
use crate::support::print::{new_table, note, print_json, print_line};
use crate::support::reports::{from_all, human_ms, print_aligned, printable};
use crate::support::size::{human_bytes, human_duration};

/// Arguments of `corelog clients`.
#[derive(Debug, Args)]
#[command(after_help = "\
Connections with the same client id and user are shown as one client. Totals cover the connections
that are open now. Needs the Describe permission on the cluster.

Examples:
  corelog clients
  corelog clients --topic orders
  corelog clients --client-id billing --connections
  corelog clients --closed")]
pub(crate) struct ClientsArgs {
    /// Only clients with this client id.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Only clients of this principal, such as User:alice.
    #[arg(long, value_name = "PRINCIPAL")]
    principal: Option<String>,
    /// Only clients that have recently produced to this topic or consumed from it.
    #[arg(long, short, value_name = "NAME")]
    topic: Option<String>,
    /// List each open connection.
    #[arg(long, conflicts_with = "closed")]
    connections: bool,
    /// List the last closed connections of each broker, and why they closed.
    #[arg(long)]
    closed: bool,
    /// Include the connections between brokers.
    #[arg(long)]
    brokers: bool,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// A connection with its broker.
#[derive(Serialize)]
struct ListedConnection<'a> {
    broker: i32,
    /// The time since the connection was opened or, if it has closed, since then.
    #[serde(skip)]
    age_ms: i64,
    #[serde(flatten)]
    connection: &'a ClientConnection,
}

/// Runs the command and writes its output to `out`.
pub(crate) fn run(args: &ClientsArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let query = ClientsQuery {
        client_id: args.client_id.clone(),
        user: args.principal.clone(),
        topic: args.topic.clone(),
        closed: args.closed,
        brokers: args.brokers,
        limit: args.closed.then_some(0),
    };
    let reports = with_cluster(cluster_config(&args.cluster)?, async |cluster: Cluster| {
        from_all(&Admin::new(&cluster), &query).await
    })?;
    for (broker, report) in reports.iter().filter(|_| !args.closed) {
        let (listed, matched) = (report.connections.len(), report.matched);
        if listed < matched {
            note!("corelog: broker {broker} lists only {listed} of its {matched} connections");
        }
    }
    if args.connections || args.closed {
        return print_connections(out, args, &reports);
    }
    let mut clients = summarize(&reports);
    // Pushed metrics have no topics, so the brokers do not filter them by topic.
    clients.retain(|it| args.topic.is_none() || it.connections > 0);
    match (args.json, clients.is_empty()) {
        (true, _) => clients.iter().try_for_each(|client| print_json(out, client)),
        (false, true) => print_line(out, "No connected client matches."),
        (false, false) => print_clients(out, &clients),
    }
}

fn print_clients(out: &mut dyn Write, clients: &[ClientSummary]) -> Result<(), CliError> {
    let mut table = new_table(&[
        "CLIENT ID",
        "USER",
        "SOFTWARE",
        "PRODUCES TO",
        "CONSUMES FROM",
        "CONNECTIONS",
        "IN",
        "OUT",
        "BATCH",
        "THROTTLED",
        "ERRORS",
    ]);
    for client in clients {
        let batch = client.produced_bytes.checked_div(client.produced_batches);
        table.add_row([
            printable(&client.client_id),
            printable(&client.user),
            list(client.software.iter()),
            list(client.produces_to.iter()),
            list(client.consumes_from.iter()),
            client.connections.to_string(),
            human_bytes(client.bytes_received),
            human_bytes(client.bytes_sent),
            batch.map_or_else(|| "-".to_owned(), human_bytes),
            human_ms(client.throttled_ms as f64),
            errors(client.errors, client.last_error.as_deref()),
        ]);
    }
    print_aligned(out, table, 5..10)?;
    print_latency(out, clients, usize::MAX)
}

fn print_connections(
    out: &mut dyn Write,
    args: &ClientsArgs,
    reports: &[(i32, ClientsReport)],
) -> Result<(), CliError> {
    let mut listed = Vec::new();
    for (broker, report) in reports {
        listed.extend(report.connections.iter().chain(&report.closed).map(|connection| {
            let since = connection.closed.as_ref().map_or(connection.opened_ms, |it| it.at_ms);
            let age_ms = report.now_ms.saturating_sub(since);
            ListedConnection { broker: *broker, age_ms, connection }
        }));
    }
    listed.sort_by_key(|it| it.age_ms);
    if args.json {
        return listed.iter().try_for_each(|it| print_json(out, it));
    }
    if listed.is_empty() {
        return print_line(out, "No connection matches.");
    }
    let (time, detail) = if args.closed { ("CLOSED", "REASON") } else { ("OPENED", "TOPICS") };
    let mut table = new_table(&[
        "BROKER",
        "ADDRESS",
        "CLIENT ID",
        "USER",
        "SOFTWARE",
        time,
        "REQUESTS",
        "ERRORS",
        detail,
    ]);
    for ListedConnection { broker, age_ms, connection: it } in listed {
        table.add_row([
            broker.to_string(),
            it.address.clone(),
            printable(&it.client_id),
            printable(&it.user),
            printable(format!("{} {}", it.software_name, it.software_version).trim()),
            format!("{} ago", human_duration(age_ms)),
            it.requests.to_string(),
            errors(it.errors, it.last_error.as_deref()),
            match &it.closed {
                Some(closed) => printable(&closed.reason),
                None => list(it.topics.iter().map(|topic| &topic.name)),
            },
        ]);
    }
    print_aligned(out, table, 5..7)
}

/// The first three names, and the number of the others.
fn list<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let more = names.len().saturating_sub(3);
    let first = printable(&names.take(3).cloned().collect::<Vec<_>>().join(", "));
    if more == 0 { first } else { format!("{first} and {more} more") }
}

fn errors(count: u64, last: Option<&str>) -> String {
    last.map_or_else(|| count.to_string(), |last| format!("{count}, last {last}"))
}
