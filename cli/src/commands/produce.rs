//! `corelog produce`: writes records from standard input to a topic.

mod encode;

use std::collections::VecDeque;
use std::io::{IsTerminal, Read};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use client::{
    Acks, Cluster, Compression, Header, Producer, ProducerConfig, Receipt, Record, TransactionError,
};
use futures_lite::future::or;
use protocol::schema_id::RecordPart;

use self::encode::{EncodeArgs, Encoder};
use crate::support::args::ClusterArgs;
use crate::support::configs::key_value;
use crate::support::connect::{cluster_config, with_cluster, with_cluster_until_stopped};
use crate::support::error::CliError;
use crate::support::input::{Framing, InputFormat, ParsedRecord, Splitter, parse_json, split_key};
use crate::support::output::separator;
use crate::support::print::{UntilClosed, note, print_json};
use crate::support::progress::Progress;
use crate::support::size::{Size, duration};

/// Size of each read from standard input.
const READ_BYTES: usize = 256 << 10;

/// Maximum number of receipts for undelivered records before the command waits.
const RECEIPTS_MAX: usize = 1 << 20;
/// A shorter `--timeout` does not shorten the timeouts of single requests any further.
const REQUEST_TIMEOUT_MIN: Duration = Duration::from_secs(3);
/// Time after `--timeout` for the producer to report the failure itself, with its cause.
const TIMEOUT_GRACE: Duration = Duration::from_millis(500);

/// Arguments of `corelog produce`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  echo 'hello' | corelog produce orders
  corelog produce orders --key-separator : < pairs.txt
  corelog produce orders --format json < records.jsonl
  corelog produce files --chunk 1MiB --compression zstd < video.mp4
  corelog produce orders --header source=cli --partition 3 --protocol native

Schemas:
  With --schema each line is JSON, and is validated and encoded with a schema from the registry. The
  command stops at the first invalid line; without a transaction, the lines before it are written.

  echo '{\"id\": 1}' | corelog produce orders --schema
  corelog produce orders --schema orders-value:2 --key-schema --key-separator '\\t' < orders.tsv

Transactions:
  With --transactional-id the records are written atomically: consumers with --isolation-level read_committed
  see them once the transaction commits. Any error aborts the transaction. Another producer that starts
  with the same id fences this command. Each transaction must finish within --transaction-timeout.

  corelog produce orders --transactional-id import < records.txt
  corelog produce orders --transactional-id import --transaction-records 1000 < endless")]
pub(crate) struct ProduceArgs {
    /// Topic to write to; created by the broker if auto-creation is enabled.
    topic: String,
    /// Split each line into key and value at this separator; \\t and \n stand for tab and newline.
    #[arg(long, short, value_name = "TEXT", value_parser = separator)]
    key_separator: Option<String>,
    /// Key for records that have none.
    #[arg(long, value_name = "TEXT", conflicts_with = "key_separator")]
    key: Option<String>,
    /// Add this header to every record; may be given more than once.
    #[arg(long, short = 'H', value_name = "KEY=VALUE", value_parser = key_value)]
    header: Vec<(String, String)>,
    /// Partition to write to [default: by key hash as in Kafka's Java client; records without a key
    /// are spread].
    #[arg(long, short, value_name = "NUMBER", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Input format.
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "value")]
    format: InputFormat,
    /// Split the input into records of this size instead of lines, for binary files.
    #[arg(long, value_name = "SIZE", conflicts_with_all = ["key_separator", "format"])]
    chunk: Option<Size>,
    /// Send empty values as tombstones (null values).
    #[arg(long)]
    empty_is_null: bool,
    /// Which replicas must have a record on disk before it is acknowledged.
    #[arg(long, value_enum, value_name = "ACKS", default_value = "all")]
    acks: AcksArg,
    /// Compression codec: none, gzip, snappy, lz4 or zstd.
    #[arg(long, short = 'z', value_name = "CODEC", default_value = "none", value_parser = codec)]
    compression: Compression,
    /// How long a batch waits for more records.
    #[arg(long, value_name = "TIME", default_value = "5ms", value_parser = duration)]
    linger: Duration,
    /// Maximum batch size, before compression.
    #[arg(long, value_name = "SIZE", default_value = "128KiB")]
    batch: Size,
    /// How long to try to deliver a record.
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = duration)]
    timeout: Duration,
    /// Disable idempotence; retries may then write a record twice.
    #[arg(long)]
    no_idempotence: bool,
    /// Write in transactions with this transactional id; see below.
    #[arg(long, value_name = "ID", conflicts_with = "no_idempotence")]
    transactional_id: Option<String>,
    /// Commit and start a new transaction after this many records [default: a single transaction].
    #[arg(long, value_name = "COUNT", requires = "transactional_id")]
    transaction_records: Option<NonZeroU64>,
    /// How long a transaction may be open before the broker aborts it.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = duration)]
    transaction_timeout: Duration,
    /// Do not print progress or a summary.
    #[arg(long, short)]
    quiet: bool,
    /// Print the summary to standard output, as one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    encoding: EncodeArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum AcksArg {
    /// No acknowledgement: losses go unnoticed.
    #[value(name = "0", alias = "none")]
    None,
    /// Only the leader.
    #[value(name = "1", alias = "leader")]
    Leader,
    /// All in-sync replicas.
    #[value(name = "all", alias = "-1")]
    All,
}

fn codec(text: &str) -> Result<Compression, String> {
    Compression::from_name(text).ok_or_else(|| "use none, gzip, snappy, lz4 or zstd".to_owned())
}

impl ProduceArgs {
    fn producer_config(&self) -> ProducerConfig {
        let bytes = |size: Size| usize::try_from(size.0).unwrap_or(usize::MAX);
        let defaults = ProducerConfig::default();
        let chunk = self.chunk.map_or(0, bytes);
        ProducerConfig {
            acks: match self.acks {
                AcksArg::None => Acks::None,
                AcksArg::Leader => Acks::Leader,
                AcksArg::All => Acks::All,
            },
            idempotent: !self.no_idempotence,
            compression: self.compression,
            linger: self.linger,
            batch_bytes: bytes(self.batch),
            // Allow for the batch header on top of a record of the full chunk size.
            record_bytes_max: defaults.record_bytes_max.max(chunk.saturating_add(1 << 10)),
            delivery_timeout: self.timeout,
            transactional_id: self.transactional_id.clone(),
            transaction_timeout: self.transaction_timeout,
            ..defaults
        }
    }
}

/// Runs the command.
pub(crate) fn run(args: &ProduceArgs) -> Result<(), CliError> {
    if args.chunk == Some(Size(0)) {
        return Err(CliError::Usage("--chunk must be more than 0".to_owned()));
    }
    let mut config = cluster_config(&args.cluster)?;
    // The delivery timeout does not interrupt a request that is in flight.
    let request_max = args.timeout.max(REQUEST_TIMEOUT_MIN);
    config.request_timeout = config.request_timeout.min(request_max);
    config.connect_timeout = config.connect_timeout.min(request_max);
    config.metadata_timeout = config.metadata_timeout.min(request_max);
    let encoder = Arc::new(Encoder::new(&args.encoding, &args.topic, &args.cluster)?);
    if args.transactional_id.is_some() {
        // On a stop signal, abort the open transaction first. Otherwise it would block
        // `read_committed` consumers until it times out.
        let args = args.clone();
        return with_cluster_until_stopped(config, move |cluster| {
            write(args.clone(), Arc::clone(&encoder), cluster)
        });
    }
    with_cluster(config, async |cluster: Cluster| write(args.clone(), encoder, cluster).await)
}

async fn write(args: ProduceArgs, encoder: Arc<Encoder>, cluster: Cluster) -> Result<(), CliError> {
    let producer = Producer::new(&cluster, args.producer_config())?;
    let mut run = Run::new(&args, &encoder, &cluster, &producer);
    if args.transactional_id.is_some() {
        let written = run.write_in_transactions().await;
        if let Err(CliError::Aborted { error, .. }) = &written
            && matches!(**error, CliError::Interrupted)
        {
            written.unwrap_or_else(|error| note!("corelog: {error}"));
            // The thread that reads standard input may be blocked and would prevent a normal exit.
            std::process::exit(1);
        }
        written?;
    } else {
        let read = run.read_all().await;
        // Deliver the records before an invalid one, so that the user can resume from there.
        if matches!(read, Ok(()) | Err(CliError::Input { .. } | CliError::Encode { .. })) {
            run.wait_for_all().await?;
        }
        read?;
    }
    run.report();
    if args.json {
        print_json(
            &mut UntilClosed(std::io::stdout()),
            &serde_json::json!({ "records": run.delivered, "bytes": run.bytes }),
        )?;
    }
    drop(run);
    producer.close().await?;
    Ok(())
}

/// State of a `corelog produce` run.
struct Run<'a> {
    args: &'a ProduceArgs,
    encoder: &'a Encoder,
    cluster: &'a Cluster,
    producer: &'a Producer,
    receipts: VecDeque<Receipt>,
    /// Number of records handed to the producer.
    sent: u64,
    /// Number of records acknowledged or, with transactions, committed.
    delivered: u64,
    /// Whether a transaction is open.
    is_open: bool,
    /// Whether a commit of the open transaction has been started.
    is_committing: bool,
    bytes: u64,
    started: Instant,
    progress: Progress,
}

impl<'a> Run<'a> {
    #[expect(clippy::disallowed_methods, reason = "reported throughput uses real time")]
    fn new(
        args: &'a ProduceArgs,
        encoder: &'a Encoder,
        cluster: &'a Cluster,
        producer: &'a Producer,
    ) -> Self {
        // Hide progress when the input is typed at a terminal.
        let shown = !args.quiet && !std::io::stdin().is_terminal();
        Self {
            args,
            encoder,
            cluster,
            producer,
            receipts: VecDeque::new(),
            sent: 0,
            delivered: 0,
            is_open: false,
            is_committing: false,
            bytes: 0,
            started: Instant::now(),
            progress: Progress::records("producing", shown),
        }
    }

    /// Writes all input in transactions and aborts the open transaction on any error. The first
    /// transaction begins immediately, to fence other producers with the same transactional id.
    async fn write_in_transactions(&mut self) -> Result<(), CliError> {
        let world = self.cluster.world();
        let written = async {
            self.begin().await?;
            self.read_all().await?;
            self.commit().await
        };
        let stopped = async {
            world.stopping().await;
            Err(CliError::Interrupted)
        };
        let outcome = or(written, stopped).await;
        if self.is_committing && matches!(outcome, Err(CliError::Interrupted)) {
            // The commit may already have taken effect, so finish it instead of aborting.
            self.commit().await?;
        }
        let error = match outcome {
            Ok(()) => return Ok(()),
            Err(error @ CliError::Transaction(TransactionError::Uncertain(_))) => {
                return Err(error);
            }
            // The commit may have succeeded, with its response lost, before another producer took
            // over the id.
            Err(error @ CliError::Transaction(TransactionError::Fenced)) if self.is_committing => {
                return Err(error);
            }
            Err(error) => error,
        };
        let aborted = if self.is_open { self.producer.abort().await } else { Ok(()) };
        let error = match aborted {
            Ok(()) => error,
            // Fencing is the root cause of the earlier error, so report that.
            Err(fenced @ TransactionError::Fenced) => fenced.into(),
            Err(left) => {
                tracing::debug!(error = %left, "abort failed; the transaction will time out");
                error
            }
        };
        Err(CliError::Aborted { committed: self.delivered, error: Box::new(error) })
    }

    async fn begin(&mut self) -> Result<(), CliError> {
        self.producer.begin().await?;
        self.is_open = true;
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), CliError> {
        if self.is_open {
            self.is_committing = true;
            self.producer.commit().await?;
            (self.is_open, self.is_committing) = (false, false);
            self.delivered = self.sent;
            self.progress.set(self.delivered, self.bytes);
        }
        Ok(())
    }

    async fn read_all(&mut self) -> Result<(), CliError> {
        let framing = self.args.chunk.map_or(Framing::Lines, |size| {
            Framing::Bytes(usize::try_from(size.0).unwrap_or(usize::MAX))
        });
        let mut splitter = Splitter::new(framing);
        let mut buffer = Vec::new();
        loop {
            // Read on another thread: standard input may block indefinitely, and batches must still
            // be sent.
            let read = self.cluster.world().blocking(move || read_some(buffer)).await;
            let read = read.map_err(|panic| CliError::Stdin(panic.into()))?;
            buffer = read.map_err(CliError::Stdin)?;
            if buffer.is_empty() {
                break;
            }
            splitter.push(&buffer);
            loop {
                let number = self.sent + 1;
                let input_error = |what| CliError::Input { number, what };
                let Some(record) = splitter.next().map_err(input_error)? else { break };
                self.send_input(record).await?;
            }
            self.collect_completed()?;
            self.cluster.world().yield_if_needed().await;
        }
        if let Some(record) = splitter.rest() {
            self.send_input(record).await?;
        }
        Ok(())
    }

    async fn send_input(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        let input_error = |what| CliError::Input { number: self.sent + 1, what };
        if self.args.format == InputFormat::Json && self.args.chunk.is_none() {
            let parsed = parse_json(bytes).map_err(input_error)?;
            return self.send_parsed(&parsed).await;
        }
        let (key, value) = match &self.args.key_separator {
            None => (None, bytes),
            Some(separator) => {
                let split = split_key(bytes, separator.as_bytes());
                let split = split.ok_or_else(|| {
                    input_error(format!("the separator {separator:?} is not in the line"))
                })?;
                (Some(split.0), split.1)
            }
        };
        let is_null = self.args.empty_is_null && value.is_empty();
        let encode = |part, input| {
            let encoded = self.encoder.encode(part, input);
            encoded.map_err(|what| CliError::Encode { number: self.sent + 1, what })
        };
        let key = encode(RecordPart::Key, key.or(self.args.key.as_deref().map(str::as_bytes)))?;
        let value = encode(RecordPart::Value, (!is_null).then_some(value))?;
        self.send(Record {
            key: key.as_deref(),
            value: value.as_deref(),
            partition: self.args.partition,
            ..Record::to(&self.args.topic)
        })
        .await
    }

    async fn send_parsed(&mut self, parsed: &ParsedRecord) -> Result<(), CliError> {
        let headers: Vec<Header<'_>> = parsed
            .headers
            .iter()
            .map(|(key, value)| Header { key, value: value.as_deref() })
            .collect();
        self.send(Record {
            key: parsed.key.as_deref().or(self.args.key.as_deref().map(str::as_bytes)),
            value: parsed.value.as_deref(),
            partition: self.args.partition.or(parsed.partition),
            timestamp_ms: parsed.timestamp_ms,
            headers: &headers,
            ..Record::to(&self.args.topic)
        })
        .await
    }

    async fn send(&mut self, record: Record<'_>) -> Result<(), CliError> {
        let mut headers: Vec<Header<'_>> = Vec::new();
        let mut record = record;
        if !self.args.header.is_empty() {
            headers.extend_from_slice(record.headers);
            let pairs = self.args.header.iter();
            headers.extend(
                pairs.map(|(key, value)| Header {
                    key: key.as_bytes(),
                    value: Some(value.as_bytes()),
                }),
            );
            record.headers = &headers;
        }
        self.sent += 1;
        self.bytes += record.key.map_or(0, <[u8]>::len) as u64;
        self.bytes += record.value.map_or(0, <[u8]>::len) as u64;
        let number = self.sent;
        let is_transactional = self.args.transactional_id.is_some();
        if is_transactional && !self.is_open {
            self.begin().await?;
        }
        let sent = self.producer.send(record).await;
        let receipt = sent.map_err(|error| CliError::Send { number, error })?;
        if is_transactional {
            // The commit reports the outcome of all records in the transaction.
            drop(receipt);
            let is_full = |records: NonZeroU64| self.sent - self.delivered >= records.get();
            if self.args.transaction_records.is_some_and(is_full) {
                self.commit().await?;
            }
            return Ok(());
        }
        self.receipts.push_back(receipt);
        if self.receipts.len() >= RECEIPTS_MAX {
            self.wait_for_oldest().await?;
        }
        Ok(())
    }

    /// Removes completed receipts from the front of the queue and returns the first delivery error.
    fn collect_completed(&mut self) -> Result<(), CliError> {
        while let Some(outcome) = self.receipts.front().and_then(Receipt::outcome) {
            self.receipts.pop_front();
            self.delivered += 1;
            let number = self.delivered;
            outcome.map_err(|error| CliError::Send { number, error })?;
        }
        self.progress.set(self.delivered, self.bytes);
        Ok(())
    }

    async fn wait_for_oldest(&mut self) -> Result<(), CliError> {
        if let Some(receipt) = self.receipts.pop_front() {
            self.delivered += 1;
            let number = self.delivered;
            receipt.await.map_err(|error| CliError::Send { number, error })?;
        }
        self.collect_completed()
    }

    async fn wait_for_all(&mut self) -> Result<(), CliError> {
        // A request that was sent shortly before the delivery timeout would outlast it.
        let limit = self.args.timeout.saturating_add(TIMEOUT_GRACE);
        if self.cluster.world().timeout(limit, self.producer.flush()).await.is_err() {
            self.collect_completed()?;
            return Err(CliError::Unfinished(format!(
                "record {}: not acknowledged in time (--timeout); it may or may not be in the log",
                self.delivered + 1
            )));
        }
        while !self.receipts.is_empty() {
            self.wait_for_oldest().await?;
        }
        Ok(())
    }

    fn report(&self) {
        if !self.args.quiet {
            self.progress.finish("produced", (self.delivered, self.bytes), self.started.elapsed());
        }
    }
}

/// Reads the available input, blocking for at least one byte. Returns an empty buffer at end of
/// input.
fn read_some(mut buffer: Vec<u8>) -> std::io::Result<Vec<u8>> {
    buffer.resize(READ_BYTES, 0);
    loop {
        match std::io::stdin().lock().read(&mut buffer) {
            Ok(count) => {
                buffer.truncate(count);
                return Ok(buffer);
            }
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
