//! `corelog consume`: writes the records of a topic to standard output.

mod decode;
mod group;
mod output;
mod share;

use std::collections::BTreeMap;
use std::io::{BufWriter, IsTerminal, Write};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use client::{
    Admin, Cluster, Consumer, ConsumerConfig, Fetched, Isolation, OffsetQuery, OutOfRange, Seek,
};
use futures_util::stream::{self, StreamExt, TryStreamExt};

use self::decode::{DecodeArgs, Decoder};
use crate::support::args::ClusterArgs;
use crate::support::connect::{cluster_config, with_cluster, with_cluster_until_stopped};
use crate::support::error::CliError;
use crate::support::instant::Moment;
use crate::support::output::{Format, separator, write, write_decoded};
use crate::support::print::note;
use crate::support::progress::Progress;
use crate::support::size::{Size, duration};
use crate::support::start::Start;

/// Poll timeout, which bounds how long it takes to notice a stop condition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Arguments of `corelog consume`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Formats:
  value       the value and a newline (with --key-separator the key first)
  raw         the value and nothing else, for files sent with 'produce --chunk'
  json        one object per line, readable by 'produce --format json'
  a template  %t topic, %p partition, %o offset, %T timestamp, %k key, %v value,
              %h headers, %K and %S length of key and value, %% a percent sign

Examples:
  corelog consume orders                          all records, then wait for more
  corelog consume orders --exit                   all current records, then exit
  corelog consume orders --offset latest          only new records
  corelog consume orders --offset -10 --exit      the last 10 of each partition
  corelog consume orders payments --since 2h --until 1h --json
  corelog consume orders --partition 3 --offset 1200 --count 5
  corelog consume orders --format '%p/%o %k: %v\\n'
  corelog consume files --partition 0 --format raw --exit > video.mp4

Schemas:
  Keys and values with a schema id are printed as JSON if you pass --decode, if you name a registry,
  or if the output is a terminal and the cluster is on this machine. Only --decode affects the raw
  format. The json format keeps the original bytes and adds decoded_key and decoded_value. Data that
  cannot be decoded is printed unchanged, with a warning.

  corelog consume orders --decode --exit | jq .price
  corelog consume counts -k = --key-format int64 --value-format count.proto

Groups:
  The members of a consumer group divide a topic's partitions, whichever client they use, and resume from
  the group's committed offsets. Offsets of printed records are committed every few seconds and on exit,
  so after a crash some records may be printed again, but none is skipped.
  Ctrl-C commits and leaves the group. The group uses the consumer protocol (KIP-848).

  corelog consume orders --group billing          consume as a member of 'billing'
  corelog consume orders --group billing --exit   consume the group's backlog, then exit
  corelog consume orders --group new --offset latest
  corelog group describe billing                  show offsets, lag and members

Queues:
  Each record is delivered to one member of a share group and is acknowledged once it is printed.
  Acquired records that were not printed are released on exit, on Ctrl-C, or when their lock expires.
  A new group starts at the end of the topic unless --offset earliest is given.

  corelog consume jobs --share workers --offset earliest
  corelog consume jobs --share workers --count 1  one job
  corelog consume jobs --share workers --count 1 --reject
                                                  send one job to the dead-letter queue
  corelog group describe workers                  show lag and in-flight records")]
pub(crate) struct ConsumeArgs {
    /// Topics to consume.
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Consume as a member of this consumer group, resuming from its committed offsets; see below.
    #[arg(long, short, value_name = "NAME", conflicts_with = "partition")]
    group: Option<String>,
    /// Consume as a member of this share group, which delivers each record to one member; see
    /// below.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["group", "partition", "since", "exit"])]
    share: Option<String>,
    /// With --share: reject the printed records instead of accepting them.
    #[arg(long, requires = "share")]
    reject: bool,
    /// Only this partition; may be given more than once [default: all].
    #[arg(long, short, value_name = "NUMBER", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Vec<i32>,
    /// Start position: earliest, latest, an offset, or -N for the last N records of each partition
    /// [default: earliest]. With --group or --share: earliest or latest, for partitions in which
    /// the group has no offset yet.
    #[arg(long, short, value_name = "WHERE", allow_hyphen_values = true)]
    offset: Option<Start>,
    /// Start at the first record at or after this time: 2026-03-01T12:00:00Z, Unix milliseconds, or
    /// an age (15m).
    #[arg(long, value_name = "TIME", conflicts_with = "offset")]
    since: Option<Moment>,
    /// Like --exit, but stop each partition before its first record at or after this time.
    #[arg(long, value_name = "TIME", conflicts_with_all = ["group", "share"])]
    until: Option<Moment>,
    /// Like --exit, but stop each partition before this offset.
    #[arg(long, value_name = "OFFSET", conflicts_with_all = ["group", "share"], value_parser = clap::value_parser!(i64).range(0..))]
    until_offset: Option<i64>,
    /// Stop after this many records.
    #[arg(long, short = 'n', value_name = "COUNT")]
    count: Option<u64>,
    /// Exit at the end offsets that the partitions had when the command started.
    #[arg(long, short)]
    exit: bool,
    /// Exit when no record has arrived for this long.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    idle_timeout: Option<Duration>,
    /// Output format; see below.
    #[arg(
        long,
        short,
        value_name = "FORMAT",
        default_value = "value",
        default_value_if("json", "true", "json")
    )]
    format: Format,
    /// The same as --format json.
    #[arg(long, conflicts_with = "format")]
    json: bool,
    /// Write the key and this separator before each value; \\t and \\n stand for tab and newline.
    #[arg(long, short, value_name = "TEXT", value_parser = separator)]
    key_separator: Option<String>,
    /// Whether to include records of open and aborted transactions. With read_committed, reading
    /// pauses at the first open transaction until it ends.
    #[arg(
        long,
        value_enum,
        value_name = "LEVEL",
        default_value = "read_uncommitted",
        conflicts_with = "share"
    )]
    isolation_level: IsolationArg,
    /// Maximum amount of data to prefetch.
    #[arg(long, value_name = "SIZE", default_value = "64MiB")]
    buffer: Size,
    /// Do not print progress or a summary.
    #[arg(long, short)]
    quiet: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    decoding: DecodeArgs,
}

/// Values of `--isolation-level`, named as in Kafka's `isolation.level`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
enum IsolationArg {
    /// All records.
    ReadUncommitted,
    /// Only non-transactional records and records of committed transactions.
    ReadCommitted,
}

impl ConsumeArgs {
    fn consumer_config(&self) -> ConsumerConfig {
        ConsumerConfig {
            isolation: match self.isolation_level {
                IsolationArg::ReadUncommitted => Isolation::Uncommitted,
                IsolationArg::ReadCommitted => Isolation::Committed,
            },
            buffered_bytes_max: usize::try_from(self.buffer.0).unwrap_or(usize::MAX),
            ..ConsumerConfig::default()
        }
    }

    /// Returns the query for a partition's end offset at the chosen isolation level.
    fn end(&self) -> OffsetQuery {
        match self.isolation_level {
            IsolationArg::ReadUncommitted => OffsetQuery::Latest,
            IsolationArg::ReadCommitted => OffsetQuery::LatestCommitted,
        }
    }

    fn has_end(&self) -> bool {
        self.exit || self.until.is_some() || self.until_offset.is_some()
    }

    fn topic_names(&self) -> Vec<&str> {
        std::collections::BTreeSet::from_iter(self.topics.iter().map(String::as_str))
            .into_iter()
            .collect()
    }

    /// Says once that the output can have records which the console does not show.
    fn note_transactions(&self, fetched: &Fetched) {
        static NOTED: std::sync::Once = std::sync::Once::new();
        if !self.quiet
            && self.isolation_level == IsolationArg::ReadUncommitted
            && fetched.is_transactional()
        {
            NOTED.call_once(|| {
                note!(
                    "corelog: records of aborted and open transactions are included; \
                     --isolation-level read_committed omits them"
                );
            });
        }
    }

    fn offset(&self) -> Start {
        self.offset.unwrap_or(Start::Earliest)
    }
}

/// Runs the command.
pub(crate) fn run(args: &ConsumeArgs) -> Result<(), CliError> {
    let config = cluster_config(&args.cluster)?;
    if let Some(group) = args.group.clone() {
        let args = args.clone();
        return with_cluster_until_stopped(config, move |cluster| {
            group::run(args.clone(), group.clone(), cluster)
        });
    }
    if let Some(group) = args.share.clone() {
        let args = args.clone();
        return with_cluster_until_stopped(config, move |cluster| {
            share::run(args.clone(), group.clone(), cluster)
        });
    }
    with_cluster(config, async |cluster: Cluster| Run::start(args, &cluster).await?.read().await)
}

/// Progress is hidden when records go to the terminal, where the two would be interleaved.
fn shows_progress(args: &ConsumeArgs) -> bool {
    !args.quiet && !std::io::stdout().is_terminal()
}

/// State of a `corelog consume` run without a group.
struct Run<'a> {
    args: &'a ConsumeArgs,
    consumer: Consumer,
    decoder: Option<Decoder>,
    /// With `--exit` or `--until`: the offset at which each partition stops.
    ends: BTreeMap<client::NamedPartition, i64>,
    out: BufWriter<std::io::StdoutLock<'static>>,
    records: u64,
    bytes: u64,
    started: Instant,
    progress: Progress,
}

impl<'a> Run<'a> {
    #[expect(clippy::disallowed_methods, reason = "reported throughput uses real time")]
    async fn start(args: &'a ConsumeArgs, cluster: &Cluster) -> Result<Self, CliError> {
        let mut partitions = Vec::new();
        for topic in args.topic_names() {
            let view = cluster.topic(topic).await?;
            let all =
                view.partitions.iter().map(|it| it.index).filter(|_| args.partition.is_empty());
            partitions.extend(all.chain(args.partition.iter().copied()).map(|it| (topic, it)));
        }
        let config = ConsumerConfig { out_of_range: OutOfRange::Fail, ..args.consumer_config() };
        let consumer = Consumer::new(cluster, config);
        let admin = Admin::new(cluster);
        let mut ends = BTreeMap::new();
        let now_ms = cluster.world().wall_ms();
        let ranges = stream::iter(partitions).map(async |(topic, partition)| {
            let offset = async |query| -> Result<i64, CliError> {
                Ok(admin.list_offset(topic, partition, query).await?.offset.unwrap_or(0))
            };
            let wants_end = args.has_end() || matches!(args.offset(), Start::Last(_));
            let end = if wants_end { offset(args.end()).await? } else { 0 };
            let seek = match (args.since, args.offset()) {
                (Some(moment), _) => Seek::Timestamp(moment.at(now_ms)),
                (None, Start::Earliest) => Seek::Earliest,
                // Use the end offset already fetched, so that the start and stop positions agree.
                (None, Start::Latest) if args.has_end() => Seek::Offset(end),
                (None, Start::Latest) => Seek::Latest,
                (None, Start::Offset(offset)) => Seek::Offset(offset),
                (None, Start::Last(count)) => {
                    let start = offset(OffsetQuery::Earliest).await?;
                    Seek::Offset(end.saturating_sub(count).max(start))
                }
            };
            let at_time = match args.until {
                Some(moment) => {
                    admin
                        .list_offset(topic, partition, OffsetQuery::Timestamp(moment.at(now_ms)))
                        .await?
                        .offset
                }
                None => None,
            };
            let end = [at_time, args.until_offset].into_iter().flatten().fold(end, i64::min);
            Ok::<_, CliError>((topic, partition, seek, end))
        });
        // Assign the partitions together, so that the first fetch covers all of them.
        for (topic, partition, seek, end) in ranges.buffered(32).try_collect::<Vec<_>>().await? {
            ends.extend(args.has_end().then(|| ((topic.to_owned(), partition), end)));
            consumer.assign(topic, partition, seek).await?;
        }
        Ok(Self {
            args,
            consumer,
            decoder: Decoder::new(args, cluster)?,
            ends,
            out: BufWriter::with_capacity(256 << 10, std::io::stdout().lock()),
            records: 0,
            bytes: 0,
            started: Instant::now(),
            progress: Progress::records("consuming", shows_progress(args)),
        })
    }

    async fn read(mut self) -> Result<(), CliError> {
        let mut idle = Duration::ZERO;
        while !self.is_done() {
            match self.consumer.poll(POLL_INTERVAL).await? {
                Some(fetched) => {
                    idle = Duration::ZERO;
                    self.write(&fetched).await?;
                }
                None => {
                    self.out.flush().map_err(CliError::Stdout)?;
                    idle += POLL_INTERVAL;
                    if self.args.idle_timeout.is_some_and(|limit| idle >= limit) {
                        break;
                    }
                }
            }
        }
        self.out.flush().map_err(CliError::Stdout)?;
        if !self.args.quiet {
            self.progress.finish("consumed", (self.records, self.bytes), self.started.elapsed());
        }
        Ok(())
    }

    async fn write(&mut self, fetched: &Fetched) -> Result<(), CliError> {
        self.args.note_transactions(fetched);
        let end = self.ends.get(&(fetched.topic().to_owned(), fetched.partition())).copied();
        for record in fetched.records() {
            let is_beyond = end.is_some_and(|end| record.offset >= end);
            if is_beyond || self.args.count.is_some_and(|count| self.records >= count) {
                break;
            }
            let separator = self.args.key_separator.as_deref();
            let (out, format) = (&mut self.out, &self.args.format);
            let written = match &mut self.decoder {
                Some(it) => {
                    write_decoded(out, &record, &it.decode(&record).await?, format, separator)
                }
                None => write(out, &record, format, separator),
            };
            written.map_err(CliError::Stdout)?;
            self.records += 1;
            let field = |field: Option<&[u8]>| field.map_or(0, <[u8]>::len) as u64;
            self.bytes += field(record.key) + field(record.value);
        }
        // When following the topic, flush so that a downstream process receives records
        // immediately.
        if self.ends.is_empty() {
            self.out.flush().map_err(CliError::Stdout)?;
        }
        self.progress.set(self.records, self.bytes);
        Ok(())
    }

    /// Returns whether the `--count` or `--exit` condition is met.
    fn is_done(&mut self) -> bool {
        if self.args.count.is_some_and(|count| self.records >= count) {
            return true;
        }
        if !self.args.has_end() {
            return false;
        }
        self.ends.retain(|(topic, partition), end| {
            let is_read = self.consumer.position(topic, *partition) >= Some(*end);
            if is_read {
                self.consumer.unassign(topic, *partition);
            }
            !is_read
        });
        self.ends.is_empty()
    }
}
