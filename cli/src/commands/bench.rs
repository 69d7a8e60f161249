//! `corelog bench`: generates load and reports throughput, latency and the broker's resource usage.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ::bench::{
    BenchError, Compression, ConsumePlan, HdrLog, KeyDistribution, Outcome, Payload, Plan,
    ProducePlan, Progress, Watch,
};
use clap::{Args, Subcommand, ValueEnum};
use comfy_table::{ContentArrangement, Table, presets};

use crate::support::args::ClusterArgs;
use crate::support::error::CliError;
use crate::support::size::{self, Size};

mod explain;
mod report;
mod workload;

/// Subcommands of `corelog bench`.
#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Run a workload of the OpenMessaging Benchmark: producers and consumer groups together.
    #[command(after_help = "\
The run creates its own topics and deletes them afterwards. It fails if a record is lost or cannot be delivered.
Connection flags override the driver file. Workloads and drivers are in bench/workloads of the source tree.

Examples:
  corelog bench run bench/workloads/16-partitions-50k.yaml --warm-up 10s --duration 30s
  corelog bench run max-rate.yaml --driver drivers/three-replicas.yaml -b broker-1:9092 --json result.json
  corelog bench run 1000-partitions-1m.yaml --share 1/2 --run-id monday -b broker-1:9092 --json 1.json")]
    Run(workload::RunArgs),
    /// Merge the results of the machines that shared one `bench run`.
    #[command(after_help = "\
Counts and latency histograms are added; percentiles are computed from the sums.

Examples:
  corelog bench merge 1.json 2.json --json result.json")]
    Merge(workload::MergeArgs),
    /// Produce records at a fixed rate, or as fast as they are acknowledged.
    #[command(after_help = "\
At a fixed rate latency is measured from each record's scheduled send time, so a broker stall shows in
all records scheduled during it. Without a rate, latency is measured from the actual send time.
A broker on this machine is found by its port; its CPU, memory and disk writes are read from /proc.

Examples:
  corelog bench produce
  corelog bench produce --rate 5000 --explain
  corelog bench produce --partitions 16 --record-bytes 100 --batch-bytes 1MiB --linger 5ms
  corelog bench produce --rate 5000 --acks all --duration 60s --hdr-log latency.hlog --svg latency.svg
  corelog bench produce --producers 50 --keys 10000 --key-distribution zipf --partitions 100 --rate 5000
  corelog bench produce --transaction-records 100 --producers 10
  corelog bench produce --protocol native --partitions 1000 --request-batches 10 --json rows.jsonl")]
    Produce(ProduceArgs),
    /// Consume a topic from the earliest offset to the current end offset.
    #[command(after_help = "\
The reported latency is that of a Fetch request.

Examples:
  corelog bench consume --topic load --partitions 6
  corelog bench consume --topic load --partitions 6 --consumers 4 --json rows.jsonl")]
    Consume(ConsumeArgs),
    /// Produce and consume records, measuring latency from the scheduled send time to receipt.
    #[command(after_help = "\
Each record carries its scheduled send time. Producers and consumers run in this process and share one clock.

Examples:
  corelog bench end-to-end --rate 5000 --duration 60s
  corelog bench end-to-end --rate 20000 --partitions 6 --consumers 2 --linger 5ms --hdr-log e2e.hlog")]
    EndToEnd(EndToEndArgs),
    /// Compare Corelog with Apache Kafka on this machine, workload by workload.
    #[command(after_help = "\
Runs `ci/side-by-side` of the source tree, with its options: it installs Apache Kafka, builds what it needs,
and starts all brokers itself. The short mode takes an hour, --full several hours; keep the machine otherwise idle.

Examples:
  corelog bench matrix
  corelog bench matrix --list
  corelog bench matrix --pairs 2 --scale 0.1 bulk-1k
  corelog bench matrix --full --out rows.jsonl")]
    Matrix(MatrixArgs),
    /// Turn the results of workloads into one HTML page with charts.
    #[command(after_help = "\
Results of the same workload are shown side by side, up to eight, and are compared with the first of them.
The page needs no network and no scripts.

Examples:
  corelog bench report corelog.json
  corelog bench report kafka.json corelog.json -o comparison.html --title 'Three brokers on NVMe'")]
    Report(report::ReportArgs),
}

/// Arguments of `corelog bench matrix`, passed on to `ci/side-by-side`.
#[derive(Debug, Args)]
pub(crate) struct MatrixArgs {
    /// Workloads by name or number [default: all], and the options listed at the top of
    /// `ci/side-by-side`.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGUMENTS")]
    arguments: Vec<OsString>,
}

/// Flags shared by all benchmarks.
#[derive(Debug, Args)]
pub(crate) struct CommonArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Topic to use. Benchmarks that produce create it if it does not exist.
    #[arg(long, default_value = "bench")]
    topic: String,
    /// Number of partitions to use, starting at partition 0.
    #[arg(long, default_value_t = 6)]
    partitions: u32,
    /// Length of the measurement, e.g. 30s.
    #[arg(long, default_value = "10s", value_parser = size::duration)]
    duration: Duration,
    /// Random seed for payloads, keys and key order.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Process id of the broker, if it cannot be found by its port.
    #[arg(long, value_name = "PID")]
    broker_pid: Option<u32>,
    /// Append the result to this file as one line of JSON; '-' prints the JSON instead of the
    /// table.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write latencies to this file as an HdrHistogram log with one-second intervals.
    #[arg(long, value_name = "FILE")]
    hdr_log: Option<PathBuf>,
    /// Write charts of latency by percentile and throughput over time to this SVG file.
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Also print where the time went in the brokers, and the causes of the slow requests.
    #[arg(long)]
    explain: bool,
}

/// Producer settings of a benchmark.
#[derive(Debug, Args)]
pub(crate) struct LoadArgs {
    /// Size of each record value.
    #[arg(long, default_value = "1KiB", value_name = "SIZE")]
    record_bytes: Size,
    /// Maximum batch size, before compression.
    #[arg(long, default_value = "16KiB", value_name = "SIZE")]
    batch_bytes: Size,
    /// Maximum number of batches per request, each for a different partition.
    #[arg(long, default_value_t = 1, value_name = "N")]
    request_batches: u32,
    /// How long a partial batch waits for more records.
    #[arg(long, default_value = "0ms", value_parser = size::duration)]
    linger: Duration,
    /// Required acknowledgements: 0, 1 or all.
    #[arg(long, default_value = "all", value_parser = acks)]
    acks: i16,
    /// Compression codec: none, gzip, snappy, lz4 or zstd.
    #[arg(long, default_value = "none", value_parser = compression, value_name = "CODEC")]
    compression: Compression,
    /// Content of the record values.
    #[arg(long, value_enum, default_value_t = PayloadArg::Text)]
    payload: PayloadArg,
    /// Number of distinct keys. With 0, records have no key and fill one partition's batch at a
    /// time.
    #[arg(long, default_value_t = 0, value_name = "N")]
    keys: u32,
    /// Frequency distribution of the keys.
    #[arg(long, value_enum, default_value_t = KeyDistributionArg::Uniform)]
    key_distribution: KeyDistributionArg,
    /// Enable idempotence, as Kafka's producers do by default.
    #[arg(long)]
    idempotent: bool,
    /// Records per transaction; 0 disables transactions. Latency is then measured until the commit.
    #[arg(long, default_value_t = 0, value_name = "N")]
    transaction_records: u32,
    /// Number of producers, each with its own connection.
    #[arg(long, default_value_t = 1, value_name = "N")]
    producers: u32,
    /// Maximum number of in-flight requests per connection.
    #[arg(long, default_value_t = 5, value_name = "N")]
    in_flight: u32,
    /// Warm-up time before the measurement starts.
    #[arg(long, default_value = "2s", value_parser = size::duration)]
    warm_up: Duration,
}

/// Consumer settings of a benchmark.
#[derive(Debug, Args)]
pub(crate) struct ReadArgs {
    /// Number of consumers; the partitions are divided among them.
    #[arg(long, default_value_t = 1, value_name = "N")]
    consumers: u32,
    /// Maximum bytes per fetch response.
    #[arg(long, default_value = "50MiB", value_name = "SIZE")]
    fetch_bytes: Size,
    /// Maximum bytes per partition in a fetch response.
    #[arg(long, default_value = "1MiB", value_name = "SIZE")]
    partition_bytes: Size,
    /// Minimum bytes per fetch response.
    #[arg(long, default_value = "1", value_name = "SIZE")]
    fetch_bytes_min: Size,
    /// How long the broker may wait for --fetch-bytes-min.
    #[arg(long, default_value = "500ms", value_parser = size::duration)]
    fetch_wait: Duration,
}

/// Arguments of `corelog bench produce`.
#[derive(Debug, Args)]
pub(crate) struct ProduceArgs {
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    load: LoadArgs,
    /// Total records per second across all producers; 0 means as fast as they are acknowledged.
    #[arg(long, default_value_t = 0, value_name = "N")]
    rate: u64,
}

/// Arguments of `corelog bench consume`.
#[derive(Debug, Args)]
pub(crate) struct ConsumeArgs {
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    read: ReadArgs,
}

/// Arguments of `corelog bench end-to-end`.
#[derive(Debug, Args)]
pub(crate) struct EndToEndArgs {
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    read: ReadArgs,
    /// Total records per second across all producers; 0 means as fast as they are acknowledged.
    #[arg(long, default_value_t = 5_000, value_name = "N")]
    rate: u64,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum PayloadArg {
    /// Words, which compress about as well as natural text.
    Text,
    /// Random bytes, which do not compress.
    Random,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum KeyDistributionArg {
    /// All keys are equally likely.
    Uniform,
    /// The n-th key is 1/n as likely as the first.
    Zipf,
    /// Keys are used in rotation.
    RoundRobin,
}

fn acks(text: &str) -> Result<i16, String> {
    match text {
        "0" => Ok(0),
        "1" => Ok(1),
        "all" | "-1" => Ok(-1),
        _ => Err("acks must be 0, 1 or all".to_owned()),
    }
}

fn compression(text: &str) -> Result<Compression, String> {
    let unknown = || "valid codecs: none, gzip, snappy, lz4 and zstd".to_owned();
    Compression::from_name(text).ok_or_else(unknown)
}

/// Runs the benchmark and reports the results.
pub(crate) fn run(command: BenchCommand, out: &mut impl Write) -> Result<(), CliError> {
    let (common, produce, consume, warm_up) = match command {
        BenchCommand::Produce(args) => {
            let produce = produce_plan(&args.load, args.rate)?;
            (args.common, Some(produce), None, args.load.warm_up)
        }
        BenchCommand::Consume(args) => {
            (args.common, None, Some(consume_plan(&args.read)?), Duration::ZERO)
        }
        BenchCommand::EndToEnd(args) => {
            let produce = produce_plan(&args.load, args.rate)?;
            (args.common, Some(produce), Some(consume_plan(&args.read)?), args.load.warm_up)
        }
        BenchCommand::Run(args) => return workload::run(&args, out),
        BenchCommand::Merge(args) => return workload::merge(&args, out),
        BenchCommand::Matrix(args) => return Err(matrix(&args)),
        BenchCommand::Report(args) => return report::run(&args, out),
    };
    let cluster = crate::support::connect::cluster_config(&common.cluster)?;
    let explained = common.explain.then(|| cluster.clone());
    // Fail before the run if the brokers cannot explain it.
    explained.clone().map(|config| explain::query(config, None)).transpose()?;
    let plan = Plan {
        bootstrap: cluster.bootstrap,
        protocol: cluster.wire_protocol,
        trust: cluster.trust,
        credentials: cluster.credentials,
        mechanism: cluster.mechanism,
        token: cluster.token,
        topic: common.topic,
        partitions: common.partitions,
        produce,
        consume,
        warm_up,
        duration: common.duration,
        seed: common.seed,
    };
    crate::support::logs::to_stderr("warn");
    let watch = Watch { broker_pid: common.broker_pid };
    let outcome = run_plan(&plan, watch, common.hdr_log.as_deref())?;
    let row = outcome.row();
    let explanation = explained.map(|config| explain::query(config, Some(&row))).transpose()?;
    let line = serde_json::to_string(&explain::ExplainedRow { row: &row, explain: &explanation });
    let line = line.map_err(|error| CliError::Stdout(error.into()))?;
    if let Some(path) = &common.svg {
        std::fs::write(path, outcome.svg()).map_err(file_error(path))?;
    }
    match common.json.as_deref() {
        Some(path) if path == Path::new("-") => {
            return writeln!(out, "{line}").map_err(CliError::Stdout);
        }
        Some(path) => {
            let file = OpenOptions::new().create(true).append(true).open(path);
            file.and_then(|mut file| writeln!(file, "{line}")).map_err(file_error(path))?;
        }
        None => {}
    }
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Dynamic);
    for (name, value) in row.table() {
        table.add_row([name.to_owned(), value]);
    }
    writeln!(out, "{table}").map_err(CliError::Stdout)?;
    explanation.map_or(Ok(()), |summary| explain::print(out, &row, &summary))
}

/// Replaces this process with `ci/side-by-side`. Returns only if that fails.
fn matrix(args: &MatrixArgs) -> CliError {
    // Either path is enough to find the source tree. If both fail, the usage error below applies.
    let program = std::env::current_exe().ok();
    let here = std::env::current_dir().ok();
    let Some(harness) = program.iter().chain(&here).find_map(|path| find_harness(path)) else {
        return CliError::Usage(
            "bench matrix needs Corelog's source tree: run it inside a checkout, or use a binary \
             built there"
                .into(),
        );
    };
    let error = Command::new(&harness).args(&args.arguments).exec();
    CliError::File { path: harness, error }
}

/// Finds `ci/side-by-side` in the source tree that contains `path`.
fn find_harness(path: &Path) -> Option<PathBuf> {
    let roots = path.ancestors().filter(|root| root.join("bench/comparison/Cargo.toml").is_file());
    roots.map(|root| root.join("ci/side-by-side")).find(|harness| harness.is_file())
}

fn run_plan(plan: &Plan, watch: Watch, log: Option<&Path>) -> Result<Outcome, CliError> {
    let file = log.map(|path| File::create(path).map_err(file_error(path))).transpose()?;
    let outcome = ::bench::block_on(|world| async move {
        let mut log = file.map(|file| HdrLog::new(Box::new(file)));
        ::bench::run(&world, plan, watch, log.as_mut(), show_progress).await
    });
    if std::io::stderr().is_terminal() {
        _ = write!(std::io::stderr(), "\r\x1b[K");
    }
    outcome.map_err(CliError::Runtime)?.map_err(|error: BenchError| error.into())
}

fn file_error(path: &Path) -> impl Fn(std::io::Error) -> CliError {
    move |error| CliError::File { path: path.to_owned(), error }
}

fn produce_plan(args: &LoadArgs, rate: u64) -> Result<ProducePlan, CliError> {
    Ok(ProducePlan {
        record_bytes: wire_size("--record-bytes", args.record_bytes)?,
        batch_bytes: wire_size("--batch-bytes", args.batch_bytes)?,
        request_batches: args.request_batches,
        linger: args.linger,
        acks: args.acks,
        compression: args.compression,
        payload: match args.payload {
            PayloadArg::Text => Payload::Text,
            PayloadArg::Random => Payload::Random,
        },
        keys: args.keys,
        key_distribution: match args.key_distribution {
            KeyDistributionArg::Uniform => KeyDistribution::Uniform,
            KeyDistributionArg::Zipf => KeyDistribution::Zipf,
            KeyDistributionArg::RoundRobin => KeyDistribution::RoundRobin,
        },
        idempotent: args.idempotent,
        transaction_records: args.transaction_records,
        producers: args.producers,
        in_flight: args.in_flight,
        rate,
    })
}

fn consume_plan(args: &ReadArgs) -> Result<ConsumePlan, CliError> {
    Ok(ConsumePlan {
        consumers: args.consumers,
        fetch_bytes: wire_size("--fetch-bytes", args.fetch_bytes)?,
        partition_bytes: wire_size("--partition-bytes", args.partition_bytes)?,
        fetch_bytes_min: wire_size("--fetch-bytes-min", args.fetch_bytes_min)?,
        fetch_wait: args.fetch_wait,
    })
}

/// Checks that `size` fits in the signed 32-bit size fields of the wire protocols.
fn wire_size(flag: &str, size: Size) -> Result<u32, CliError> {
    let fits = i32::try_from(size.0).ok().map(i32::cast_unsigned);
    fits.ok_or_else(|| CliError::Usage(format!("{flag} must be less than 2 GiB")))
}

fn show_progress(progress: Progress) {
    if !std::io::stderr().is_terminal() {
        return;
    }
    let (elapsed, total) = (progress.elapsed.as_secs(), progress.total.as_secs());
    if progress.is_warm {
        let p99_ms = progress.p99 as f64 / 1e6;
        let rate = progress.records_per_second;
        _ = write!(
            std::io::stderr(),
            "\r\x1b[K{elapsed:>4} of {total} s  {rate:>12.0} records/s  p99 {p99_ms:.2} ms"
        );
    } else {
        _ = write!(std::io::stderr(), "\r\x1b[K{elapsed:>4} of {total} s  warming up");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn harness_is_found_only_inside_source_tree() {
        let source = Path::new(env!("CARGO_MANIFEST_DIR"));
        let root = source.parent().unwrap();
        assert_eq!(find_harness(&source.join("src")), Some(root.join("ci/side-by-side")));
        assert_eq!(find_harness(Path::new("/usr/bin/corelog")), None);
    }
}
