//! `corelog latency`: where requests spend their time, and why the slow ones were slow.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};
use client::{Admin, Cluster};
use inspect::clients::ClientsQuery;
use inspect::latency::{CAUSES, Incident, IncidentsQuery, SummaryQuery, broker_of_incident};

use crate::support::args::ClusterArgs;
use crate::support::client_summary::{print_latency, summarize};
use crate::support::connect::{cluster_config, with_cluster};
use crate::support::error::CliError;
use crate::support::latency_summary::{LatencySummary, recorded};
use crate::support::print::{note, print_json, print_line};
use crate::support::reports::from_all;
use crate::support::size::{duration, human_bytes, human_duration};

mod incident;

/// The most incidents that a broker returns.
const INCIDENTS_MAX: usize = 1_000;
const LISTED_INCIDENTS: usize = 20;
const SUMMARY_INCIDENTS: usize = 3;
const SUMMARY_CLIENTS: usize = 10;

/// Arguments of `corelog latency`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "\
Without a subcommand, prints percentiles by stage, the causes of the slow requests, and each
client's own measurements. The brokers always record this data. Needs the Describe permission on
the cluster.

Examples:
  corelog latency
  corelog latency --since 1h --api offset_commit
  corelog latency incidents
  corelog latency show 1-0-17
  corelog latency trace -o trace.json")]
pub(crate) struct LatencyArgs {
    #[command(subcommand)]
    command: Option<LatencyCommand>,
    #[command(flatten)]
    summary: SummaryArgs,
}

#[derive(Debug, Args)]
struct SummaryArgs {
    /// How far to look back, such as 30s or 1h.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5m")]
    since: Duration,
    /// Only the percentiles of this API, with its stages, such as offset_commit.
    #[arg(long, value_name = "API")]
    api: Option<String>,
    /// Only this broker.
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Subcommand)]
enum LatencyCommand {
    /// List incidents, the longest first. An incident is a set of slow requests with one cause.
    #[command(after_help = "\
Examples:
  corelog latency incidents --since 10m --longer-than 100ms
  corelog latency incidents --cause follower
  corelog latency incidents --json | jq '.[] | {cause, duration_ms}'")]
    Incidents(IncidentsArgs),
    /// Show an incident: its evidence, and the stages of its slowest request.
    #[command(after_help = "\
Examples:
  corelog latency show 1-0-17")]
    Show(ShowArgs),
    /// Record every request, journal write and disk operation for a few seconds, for Perfetto.
    #[command(after_help = "\
Open the file at https://ui.perfetto.dev. It contains topic names, but no records.

Examples:
  corelog latency trace -o trace.json
  corelog latency trace --seconds 30 -o trace.json")]
    Trace(TraceArgs),
}

#[derive(Debug, Args)]
struct IncidentsArgs {
    /// How far to look back, such as 30s or 1h [default: all that the brokers keep].
    #[arg(long, value_name = "TIME", value_parser = duration)]
    since: Option<Duration>,
    /// Only incidents with this cause.
    #[arg(long, value_name = "CAUSE", value_parser = PossibleValuesParser::new(CAUSES))]
    cause: Option<String>,
    /// Only incidents that affected this client id.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Only incidents that delayed a request by at least this long, such as 100ms.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    longer_than: Option<Duration>,
    /// Only this broker.
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// The most incidents to list [default: 20, or all with --json].
    #[arg(long, short = 'n', value_name = "COUNT")]
    limit: Option<usize>,
    /// Print a JSON array.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Args)]
struct ShowArgs {
    /// The id from `corelog latency incidents`, a log line, an exemplar or a span.
    id: String,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Args)]
struct TraceArgs {
    /// The file to write, in Chrome's JSON trace format.
    #[arg(long, short, value_name = "FILE")]
    output: PathBuf,
    /// How long to record.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    seconds: u16,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Runs the command and writes its output to `out`.
pub(crate) fn run(args: &LatencyArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let config = cluster_config(match &args.command {
        None => &args.summary.cluster,
        Some(LatencyCommand::Incidents(args)) => &args.cluster,
        Some(LatencyCommand::Show(args)) => &args.cluster,
        Some(LatencyCommand::Trace(args)) => &args.cluster,
    })?;
    with_cluster(config, async |cluster: Cluster| match &args.command {
        None => summary(&cluster, &args.summary, out).await,
        Some(LatencyCommand::Incidents(args)) => incidents(&cluster, args, out).await,
        Some(LatencyCommand::Show(args)) => show(&cluster, args, out).await,
        Some(LatencyCommand::Trace(args)) => trace(&cluster, args, out).await,
    })
}

/// The time `age` before the present, in microseconds since the Unix epoch.
fn unix_us_before(cluster: &Cluster, age: Duration) -> u64 {
    let now = Duration::from_millis(u64::try_from(cluster.world().wall_ms()).unwrap_or(0));
    now.saturating_sub(age).as_micros() as u64
}

/// Returns the matching incidents of all brokers or of `broker`, the longest first.
async fn longest_incidents(
    admin: &Admin,
    query: &IncidentsQuery,
    broker: Option<i32>,
) -> Result<Vec<Incident>, CliError> {
    let reports = match broker {
        Some(broker) => vec![(broker, admin.inspect(broker, query).await?)],
        None => from_all(admin, query).await?,
    };
    let reports = recorded(reports, |it| it.enabled)?;
    let mut all: Vec<_> = reports.into_iter().flat_map(|(_, report)| report.incidents).collect();
    all.sort_by(|a, b| b.duration_ms.total_cmp(&a.duration_ms));
    Ok(all)
}

async fn summary(
    cluster: &Cluster,
    args: &SummaryArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let admin = Admin::new(cluster);
    let from_unix_us = Some(unix_us_before(cluster, args.since));
    let query = SummaryQuery { from_unix_us, to_unix_us: None };
    let mut summary = LatencySummary::query(&admin, &query, args.broker).await?;
    summary.apis.retain(|it| args.api.as_ref().is_none_or(|api| *api == it.api));
    if args.json {
        return print_json(out, &summary);
    }
    let window_ms = summary.to_unix_us.saturating_sub(summary.from_unix_us) / 1000;
    let brokers = match summary.brokers[..] {
        [only] => format!("broker {only}"),
        _ => format!("{} brokers", summary.brokers.len()),
    };
    let window = human_duration(window_ms.cast_signed());
    print_line(out, &format!("Time in {brokers} during the last {window}"))?;
    summary
        .print_percentiles(out, |api| args.api.is_some() || matches!(api, "produce" | "fetch"))?;
    summary.print_causes(out)?;

    // Only the brokers that have just responded, so that a hung broker costs one timeout.
    let limit = Some(SUMMARY_INCIDENTS);
    let query = IncidentsQuery { from_unix_us, limit, ..IncidentsQuery::default() };
    let (mut longest, mut clients) = (Vec::new(), Vec::new());
    for &broker in &summary.brokers {
        longest.extend(admin.inspect(broker, &query).await?.incidents);
        clients.push((broker, admin.inspect(broker, &ClientsQuery::default()).await?));
    }
    longest.sort_by(|a, b| b.duration_ms.total_cmp(&a.duration_ms));
    longest.truncate(SUMMARY_INCIDENTS);
    if !longest.is_empty() {
        print_line(out, "\nThe longest incidents; `corelog latency show ID` explains one")?;
        incident::print_list(out, &longest, cluster.world().wall_ms())?;
    }
    print_latency(out, &summarize(&clients), SUMMARY_CLIENTS)
}

async fn incidents(
    cluster: &Cluster,
    args: &IncidentsArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let query = IncidentsQuery {
        from_unix_us: args.since.map(|age| unix_us_before(cluster, age)),
        client_id: args.client_id.clone(),
        min_duration_ms: args.longer_than.map(|it| it.as_secs_f64() * 1000.0),
        limit: Some(INCIDENTS_MAX),
        ..IncidentsQuery::default()
    };
    let mut all = longest_incidents(&Admin::new(cluster), &query, args.broker).await?;
    all.retain(|it| args.cause.as_ref().is_none_or(|cause| *cause == it.cause));
    let matched = all.len();
    all.truncate(args.limit.unwrap_or(if args.json { matched } else { LISTED_INCIDENTS }));
    if args.json {
        return print_json(out, &all);
    }
    if matched == 0 {
        return print_line(out, "No incident matches.");
    }
    incident::print_list(out, &all, cluster.world().wall_ms())?;
    let listed = all.len();
    let count = match listed < matched {
        true => format!("These are the {listed} longest of {matched}. "),
        false => String::new(),
    };
    print_line(out, &format!("\n{count}`corelog latency show ID` explains an incident."))
}

async fn show(cluster: &Cluster, args: &ShowArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let id = &args.id;
    let broker = broker_of_incident(id).ok_or_else(|| {
        CliError::Usage(format!("{id:?} is not an incident id; see `corelog latency incidents`"))
    })?;
    let query = IncidentsQuery { id: Some(id.clone()), ..IncidentsQuery::default() };
    let found = longest_incidents(&Admin::new(cluster), &query, Some(broker)).await?;
    let found = found.first().ok_or_else(|| {
        CliError::Unfinished(format!(
            "broker {broker} has no incident {id}; it keeps only the newest and the worst ones, \
             and none from before a restart"
        ))
    })?;
    if args.json { print_json(out, found) } else { incident::print(out, found) }
}

async fn trace(cluster: &Cluster, args: &TraceArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let file_error = |error| CliError::File { path: args.output.clone(), error };
    // Fail before the capture, but keep an existing file until the capture has succeeded.
    let mut options = std::fs::OpenOptions::new();
    options.create(true).append(true).open(&args.output).map_err(file_error)?;
    note!("Recording for {} s...", args.seconds);
    let duration = Duration::from_secs(args.seconds.into());
    let trace = service_telemetry::trace::capture(cluster, duration).await?;
    let json = trace.to_chrome_json();
    std::fs::write(&args.output, &json).map_err(file_error)?;
    for gap in trace.gaps() {
        note!("corelog: {gap}");
    }
    let requests: usize = trace.brokers.iter().map(|it| it.requests.len()).sum();
    let events: usize = trace.brokers.iter().map(|it| it.events.len()).sum();
    let (file, size) = (args.output.display(), human_bytes(json.len() as u64));
    if args.json {
        return print_json(
            out,
            &serde_json::json!({ "file": file.to_string(), "requests": requests, "events": events }),
        );
    }
    print_line(out, &format!("Wrote {requests} requests and {events} events to {file} ({size})."))?;
    print_line(out, "Open the file at https://ui.perfetto.dev")
}
