//! `corelog bench run` and `corelog bench merge`: workloads of the OpenMessaging Benchmark.

use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io::{BufReader, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use ::bench::workload::{
    BrokerSample, Driver, Options, Plan, Progress, RunResult, Scraper, Share, Workload,
};
use clap::Args;
use comfy_table::{CellAlignment, Table, presets};
use serde_json::Value;

use super::file_error;
use crate::support::args::ClusterArgs;
use crate::support::connect::{cluster_config, with_cluster_until_stopped};
use crate::support::error::CliError;
use crate::support::print::note;
use crate::support::registry_client::http_agent;
use crate::support::settings::Settings;
use crate::support::size::{self, human_bytes};

/// A scrape must end well before the next one, which follows after 10 s.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);
const METRICS_BYTES_MAX: u64 = 256 << 20;

/// Arguments of `corelog bench run`.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Workload file in the format of the OpenMessaging Benchmark (OMB).
    #[arg(value_name = "WORKLOAD.yaml")]
    workload: PathBuf,
    /// OMB Kafka driver file with the replication factor and the topic, producer and consumer
    /// settings [default: acks=all, linger.ms=1, batch.size=131072, a commit after every poll].
    #[arg(long, value_name = "FILE")]
    driver: Option<PathBuf>,
    /// Length of the measurement, e.g. 30s or 5m; overrides testDurationMinutes.
    #[arg(long, value_parser = size::duration)]
    duration: Option<Duration>,
    /// Length of the warm-up, e.g. 0s; overrides warmupDurationMinutes.
    #[arg(long, value_parser = size::duration, value_name = "DURATION")]
    warm_up: Option<Duration>,
    /// Write the result to this file as one JSON object; '-' prints the JSON instead of the
    /// summary.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Number of threads, each with at least one producer or consumer [default: as many as the
    /// load needs, up to one per CPU].
    #[arg(long, value_name = "N")]
    threads: Option<usize>,
    /// Name of the result in reports.
    #[arg(long, value_name = "TEXT")]
    label: Option<String>,
    /// Record the CPU and memory of this local broker process; repeat it for several brokers
    /// [default: the processes that listen on the brokers' ports].
    #[arg(long, value_name = "PID")]
    broker_pid: Vec<u32>,
    /// Record a broker's CPU and memory from its Prometheus page, e.g.
    /// http://broker-1:9644/metrics; repeat it for several brokers.
    #[arg(long, value_name = "URL")]
    broker_metrics: Vec<String>,
    /// Run only share I of N of the producers and consumers. Start all N shares, one per machine.
    #[arg(long, value_name = "I/N", requires = "run_id")]
    share: Option<Share>,
    /// Part of the names of the topics and groups; the same for all shares [default: unique].
    #[arg(long, value_name = "NAME")]
    run_id: Option<String>,
    /// Do not delete the topics and groups after the run.
    #[arg(long)]
    keep_topics: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `corelog bench merge`.
#[derive(Debug, Args)]
pub(crate) struct MergeArgs {
    /// The JSON results of all shares of one run.
    #[arg(required = true, value_name = "SHARE.json")]
    results: Vec<PathBuf>,
    /// Write the merged result to this file; '-' prints the JSON instead of the summary.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// Runs a workload and reports its result.
pub(super) fn run(args: &RunArgs, out: &mut impl Write) -> Result<(), CliError> {
    let invalid = |path: &Path, what| CliError::Config { path: path.to_owned(), what };
    let mut workload = Workload::read(&args.workload).map_err(|it| invalid(&args.workload, it))?;
    workload.override_durations(args.duration, args.warm_up);
    let mut config = cluster_config(&args.cluster)?;
    let has_bootstrap = Settings::of(&args.cluster)?.bootstrap.is_some();
    let driver = match &args.driver {
        Some(path) => Driver::read(path).map_err(|what| invalid(path, what))?,
        None => Driver::default(),
    };
    driver.configure(&mut config, has_bootstrap).map_err(CliError::Usage)?;
    let scrapers = args.broker_metrics.iter().map(|url| scraper(url, &args.cluster));
    let unique = || format!("{:x}-{}", jiff::Timestamp::now().as_millisecond(), std::process::id());
    let options = Options {
        threads: args.threads,
        share: args.share,
        run_id: args.run_id.clone().unwrap_or_else(unique),
        label: args.label.clone(),
        keeps_topics: args.keep_topics,
        broker_pids: args.broker_pid.clone(),
        scrapers: scrapers.collect::<Result<_, _>>()?,
    };
    let plan = Arc::new(Plan::new(workload, driver, options, config.clone())?);
    if let Some(path) = args.json.as_deref().filter(|path| *path != Path::new("-")) {
        check_writable(path).map_err(file_error(path))?;
    }
    // Every client has its own connections.
    runtime::raise_open_files();
    let (sender, results) = mpsc::channel();
    with_cluster_until_stopped(config, move |cluster| {
        let (plan, sender) = (Arc::clone(&plan), sender.clone());
        async move {
            let states = Cell::new(0);
            let result = ::bench::workload::run(&cluster, plan, &|it| show(it, &states)).await;
            show(Progress::State(""), &Cell::new(0));
            sender.send(result?).map_err(|_closed| CliError::Interrupted)
        }
    })?;
    let result = results.try_recv().map_err(|_empty| CliError::Interrupted)?;
    report(&result, args.json.as_deref(), out)
}

/// Merges the results of the shares of a run and reports the result.
pub(super) fn merge(args: &MergeArgs, out: &mut impl Write) -> Result<(), CliError> {
    let read = |path: &PathBuf| {
        let file = BufReader::new(File::open(path).map_err(file_error(path))?);
        serde_json::from_reader(file).map_err(|error| CliError::Config {
            path: path.clone(),
            what: format!("not a result of `corelog bench run`: {error}"),
        })
    };
    let results = args.results.iter().map(read).collect::<Result<_, _>>()?;
    report(&RunResult::merge(results).map_err(CliError::Usage)?, args.json.as_deref(), out)
}

/// Fails now if the result could not be written after the run. An existing file is kept.
fn check_writable(path: &Path) -> std::io::Result<()> {
    let existed = path.symlink_metadata().is_ok();
    OpenOptions::new().create(true).append(true).open(path)?;
    if existed { Ok(()) } else { std::fs::remove_file(path) }
}

fn scraper(url: &str, cluster: &ClusterArgs) -> Result<Scraper, CliError> {
    let invalid = |error| CliError::Usage(format!("--broker-metrics needs a URL: {error}"));
    let address: ureq::http::Uri = url.parse().map_err(invalid)?;
    let agent = http_agent(&address, Settings::of(cluster)?.ca.as_deref())?;
    let sample = move || {
        let request = agent.get(&address).config().timeout_global(Some(SCRAPE_TIMEOUT)).build();
        let mut response = request.call().map_err(|error| error.to_string())?;
        if !response.status().is_success() {
            return Err(format!("the response has status {}", response.status()));
        }
        let page = response.body_mut().with_config().limit(METRICS_BYTES_MAX).read_to_string();
        BrokerSample::from_metrics(&page.map_err(|error| error.to_string())?)
    };
    // The URL may contain a password.
    let name = url.rsplit_once('@').map_or(url, |(_, after)| after);
    Ok(Scraper { name: name.to_owned(), sample: Arc::new(sample) })
}

/// Prints progress to standard error. A terminal shows every state, and a log every tenth.
fn show(progress: Progress<'_>, states: &Cell<u64>) {
    let mut stderr = std::io::stderr();
    let text = match (progress, stderr.is_terminal()) {
        (Progress::Event(line), true) => format!("\r\x1b[K{line}\n"),
        (Progress::State(line), true) => format!("\r\x1b[K{line}"),
        (Progress::Event(line), false) => format!("{line}\n"),
        (Progress::State(line), false) => {
            if states.replace(states.get() + 1) % 10 != 4 {
                return;
            }
            format!("{line}\n")
        }
    };
    // A closed standard error must not end the run.
    let _ignored = stderr.write_all(text.as_bytes()).is_err();
}

/// Writes the result, and then fails if the run did.
fn report(result: &RunResult, path: Option<&Path>, out: &mut impl Write) -> Result<(), CliError> {
    let json = result.to_json().map_err(CliError::Usage)?;
    let printed = match path {
        Some(path) if path == Path::new("-") => writeln!(out, "{json}"),
        Some(path) => {
            std::fs::write(path, format!("{json:#}\n")).map_err(file_error(path))?;
            print_summary(&json, out)
        }
        None => print_summary(&json, out),
    };
    for warning in json["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        note!("warning: {warning}");
    }
    match result.error() {
        Some(error) => Err(CliError::Unfinished(error.to_owned())),
        None => printed.map_err(CliError::Stdout),
    }
}

fn print_summary(json: &Value, out: &mut impl Write) -> std::io::Result<()> {
    let number = |name: &str| json[name].as_f64();
    let seconds = number("durationSeconds").unwrap_or(0.0);
    let name = json["workload"].as_str().unwrap_or_default();
    writeln!(out, "{name}: measured for {seconds:.1} s")?;
    if seconds == 0.0 {
        return Ok(());
    }
    let size = number("messageSize").unwrap_or(0.0);
    let rate = |it: f64| format!("{it:.0} records/s, {}/s", human_bytes((it * size) as u64));
    let cores = |it: f64| format!("{:.2} cores", it / seconds);
    let backlog = number("backlogBuildSeconds").zip(number("backlogDrainSeconds"));
    let memory = json["brokerMemoryBytes"].as_array().into_iter().flatten();
    let generator = number("generatorCpuSeconds").zip(number("generatorCpuMicrosPerRecord"));
    let rows = [
        ("published", number("aggregatedPublishRate").map(rate)),
        ("consumed", number("aggregatedConsumeRate").map(rate)),
        ("sustainable rate", number("sustainableRate").map(rate)),
        (
            "backlog",
            backlog.map(|(up, down)| format!("built in {up:.1} s, drained in {down:.1} s")),
        ),
        ("broker CPU", number("brokerCpuSeconds").map(cores)),
        ("broker memory", memory.filter_map(Value::as_u64).max().map(human_bytes)),
        (
            "generator CPU",
            generator.map(|(all, one)| format!("{}, {one:.2} µs/record", cores(all))),
        ),
        (
            "failed, lost",
            Some(format!("{}, {} records", json["failedRecords"], json["lostRecords"])),
        ),
    ];
    for (name, value) in rows {
        value.map_or(Ok(()), |value| writeln!(out, " {name:<18}{value}"))?;
    }
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(["latency in ms", "mean", "p50", "p95", "p99", "p99.9", "max"]);
    let latencies = [
        ("publish", "Publish", 1.0),
        ("publish delay", "PublishDelay", 1e-3),
        ("publish, from schedule", "ScheduledPublish", 1.0),
        ("end to end, from schedule", "EndToEnd", 1.0),
    ];
    for (label, name, to_ms) in latencies {
        let cells = ["Avg", "50pct", "95pct", "99pct", "999pct", "Max"].map(|statistic| {
            let value = number(&format!("aggregated{name}Latency{statistic}")).unwrap_or(0.0);
            format!("{:.2}", value * to_ms)
        });
        table.add_row([label.to_owned()].into_iter().chain(cells));
    }
    table.column_iter_mut().skip(1).for_each(|it| it.set_cell_alignment(CellAlignment::Right));
    writeln!(out, "\n{table}")
}
