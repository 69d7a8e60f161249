//! The workloads, their metrics and their targets.

use std::time::Duration;

use crate::system::System;

mod epoll;
mod figure;
mod program;
mod queues;
mod security;
mod settings;
mod steady;
mod transactions;

pub(crate) use figure::{Against, Figure};
pub(crate) use program::{Program, ProgramParams};
pub(crate) use security::{Secured, WITHOUT_TLS};
pub(crate) use settings::{consumer, java_settings};

use figure::{
    BYTES, CPU_PER_GB, CPU_PER_MILLION, CPU_PER_REQUEST, RECORDS, WRITTEN, absolute, beside,
    faster, floor, kafka,
};

/// The load that a workload puts on a broker.
#[derive(Debug, Clone)]
pub(crate) enum Load {
    Produce(Produce),
    /// Consumes a fully cached topic with the given number of consumers.
    Consume {
        consumers: i32,
    },
    /// Produces at a fixed rate and measures acknowledgement and end-to-end latency.
    Latency(Steady),
    /// Produces at a fixed rate with `corelog bench produce` and measures acknowledgement latency.
    Bench {
        rate: u64,
        linger_ms: u32,
    },
    /// Produces at a fixed rate and, for comparison, at maximum speed.
    Paced(Produce),
    /// Produces to many partitions and, for Corelog only, also to 6 partitions for comparison.
    Partitions {
        partitions: i32,
        load: Produce,
    },
    /// Produces with `kafka-producer-perf-test`.
    Java(Produce),
    /// Consumes an uncached backlog while a producer keeps writing.
    Drain,
    /// Kills a broker with many partitions, then measures recovery and idle cost.
    Recover,
    /// Kills a leader and measures the time until a new leader acknowledges a record.
    Failover,
    /// Runs one of our Java programs, for features that librdkafka lacks.
    Program(Program),
    /// Runs single-record transactions sequentially.
    Transactions,
    /// Runs clients with TLS, SASL and ACLs.
    Secured(Secured),
}

impl Load {
    /// Whether the load is unthrottled, so that the broker's speed determines the run's length.
    pub(crate) const fn is_unthrottled(&self) -> bool {
        matches!(self, Self::Produce(Produce { rate: 0, .. }))
    }

    /// Whether the load measures latency rather than CPU cost.
    const fn measures_latency(&self) -> bool {
        match self {
            Self::Latency(_) | Self::Bench { .. } | Self::Recover | Self::Failover => true,
            Self::Program(program) => program.measures_latency,
            Self::Secured(load) => matches!(load, Secured::Stalled { .. }),
            _ => false,
        }
    }
}

/// Records produced one at a time at a fixed rate.
#[derive(Debug, Clone)]
pub(crate) struct Steady {
    /// Records per second.
    pub(crate) rate: u64,
    pub(crate) linger_ms: u32,
    /// Maximum in-flight requests per connection, or 0 for librdkafka's default.
    pub(crate) in_flight: u32,
    /// Whether a consumer reads the records as they arrive.
    pub(crate) consumed: bool,
}

/// A produce load.
#[derive(Debug, Clone)]
pub(crate) struct Produce {
    pub(crate) partitions: i32,
    pub(crate) record_bytes: usize,
    pub(crate) batch_bytes: usize,
    pub(crate) linger_ms: u32,
    pub(crate) acks: &'static str,
    pub(crate) producers: usize,
    pub(crate) keys: u64,
    /// Bytes per second, or 0 for unlimited.
    pub(crate) rate: u64,
    pub(crate) timed: bool,
    pub(crate) text: bool,
    pub(crate) codec: &'static str,
    /// Maximum in-flight requests per connection, or 0 for librdkafka's default.
    pub(crate) in_flight: u32,
}

/// The number and length of a workload's runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Size {
    pub(crate) pairs: usize,
    /// Bytes of record values per run, or seconds per run for latency workloads.
    pub(crate) amount: f64,
}

/// One workload of the benchmark matrix.
#[derive(Debug, Clone)]
pub(crate) struct Workload {
    pub(crate) number: u8,
    pub(crate) name: &'static str,
    pub(crate) text: &'static str,
    pub(crate) load: Load,
    /// Whether Kafka's topic has `flush.messages=1`, so that both systems sync before
    /// acknowledging.
    pub(crate) flush: bool,
    /// Whether to use three brokers with replication factor 3 instead of one broker.
    pub(crate) clustered: bool,
    pub(crate) figures: Vec<Figure>,
    pub(crate) short: Size,
    pub(crate) full: Size,
    /// Whether the short mode skips this workload.
    pub(crate) full_only: bool,
}

impl Workload {
    pub(crate) fn size(&self, full: bool) -> Size {
        if full { self.full } else { self.short }
    }

    /// The systems that run this workload, with Corelog last.
    pub(crate) fn systems(&self) -> Vec<System> {
        let both = |figure: &Figure| [figure.against.system(), Some(figure.ours)];
        let mut found: Vec<System> = self.figures.iter().flat_map(both).flatten().collect();
        found.sort_unstable_by_key(|system| std::cmp::Reverse(*system));
        found.dedup();
        found
    }

    /// Whether the broker and the client are each pinned to one CPU. Latency and cluster workloads
    /// use all CPUs.
    pub(crate) const fn is_pinned(&self) -> bool {
        !self.clustered && !self.load.measures_latency()
    }

    /// Describes what an acknowledgement guarantees: Corelog first, then the other system.
    pub(crate) fn durability(&self) -> &'static str {
        if self.flush { "synced / synced" } else { "synced / page cache" }
    }
}

const GB: f64 = 1e9;

/// The base produce load from which most workloads are derived.
pub(crate) const BULK: Produce = Produce {
    partitions: 6,
    record_bytes: 1_024,
    batch_bytes: 1_000_000,
    linger_ms: 5,
    acks: "1",
    producers: 1,
    keys: 0,
    rate: 0,
    timed: false,
    text: false,
    codec: "none",
    in_flight: 0,
};

const DEFAULT: Produce = Produce { batch_bytes: 16_384, ..BULK };

const SINGLE: Produce = Produce { batch_bytes: 1, linger_ms: 0, ..BULK };

const KEYED: Produce =
    Produce { partitions: 100, producers: 50, keys: 10_000, timed: true, ..DEFAULT };

/// Returns the sizes for the short mode and the full mode.
fn sizes(pairs: usize, short: f64, full: f64) -> (Size, Size) {
    (Size { pairs, amount: short }, Size { pairs: pairs.max(8), amount: full })
}

fn produce(
    number: u8,
    name: &'static str,
    text: &'static str,
    load: Produce,
    (short, full): (Size, Size),
    figures: Vec<Figure>,
) -> Workload {
    Workload {
        number,
        name,
        text,
        load: Load::Produce(load),
        flush: false,
        clustered: false,
        figures,
        short,
        full,
        full_only: false,
    }
}

/// All workloads, in execution order.
pub(crate) fn workloads() -> Vec<Workload> {
    let kafka = [bytes_and_requests(), durable(), many(), reading(), waiting(), replicated()];
    let features = [transactions::workloads(), queues::workloads(), security::workloads()];
    let ours = [epoll::workloads(), steady::workloads()];
    [kafka.concat(), features.concat(), ours.concat()].concat()
}

/// Produce-only workloads in which Kafka acknowledges from the page cache.
fn bytes_and_requests() -> Vec<Workload> {
    vec![
        produce(
            1,
            "bulk-1k",
            "1 KB records, 1 MB batches, acks=1",
            BULK,
            sizes(8, 0.4 * GB, 1.5 * GB),
            vec![kafka(CPU_PER_GB, 0.30).or_better(0.27), floor(CPU_PER_GB, Some(1.5))],
        ),
        produce(
            2,
            "default-1k",
            "1 KB records, 16 KB batches, acks=1",
            DEFAULT,
            sizes(8, 0.3 * GB, 0.6 * GB),
            vec![
                kafka(CPU_PER_REQUEST, 0.20).or_better(0.12),
                faster(RECORDS, 3.0),
                floor(CPU_PER_REQUEST, None),
            ],
        ),
        Workload {
            load: Load::Java(BULK),
            full_only: true,
            ..produce(
                1,
                "bulk-1k-java",
                "the same by kafka-producer-perf-test",
                BULK,
                sizes(3, 0.4 * GB, 1.0 * GB),
                vec![kafka(CPU_PER_GB, 0.30)],
            )
        },
        produce(
            3,
            "tiny-100",
            "100 B records, 1 MB batches",
            Produce { record_bytes: 100, ..BULK },
            sizes(3, 0.2 * GB, 0.5 * GB),
            vec![kafka(CPU_PER_MILLION, 0.30).or_better(0.18), floor(CPU_PER_MILLION, None)],
        ),
        produce(
            4,
            "big-10k",
            "10 KB records, 1 MB batches",
            Produce { record_bytes: 10_240, ..BULK },
            sizes(3, 0.6 * GB, 1.5 * GB),
            vec![kafka(CPU_PER_GB, 0.30), floor(CPU_PER_GB, None)],
        ),
        produce(
            5,
            "single-1",
            "one record per request, one in flight",
            Produce { in_flight: 1, ..SINGLE },
            sizes(3, 0.025 * GB, 0.06 * GB),
            vec![kafka(CPU_PER_REQUEST, 0.40), floor(CPU_PER_REQUEST, None)],
        ),
        produce(
            5,
            "single-1000",
            "one record per request, 1,000 in flight",
            Produce { in_flight: 1_000, ..SINGLE },
            sizes(3, 0.1 * GB, 0.2 * GB),
            vec![kafka(CPU_PER_REQUEST, 0.15), faster(RECORDS, 6.0), floor(CPU_PER_REQUEST, None)],
        ),
        produce(
            15,
            "lz4",
            "1 KB of text, lz4, 64 KB batches",
            Produce { text: true, codec: "lz4", batch_bytes: 65_536, ..BULK },
            sizes(3, 0.5 * GB, 1.6 * GB),
            vec![kafka(CPU_PER_GB, 0.20), floor(CPU_PER_GB, None)],
        ),
    ]
}

/// Workloads in which both systems sync before acknowledging.
fn durable() -> Vec<Workload> {
    vec![
        Workload {
            flush: true,
            ..produce(
                6,
                "durable-16k",
                "acks=all and synced on both sides, 16 KB batches",
                Produce { acks: "all", ..DEFAULT },
                sizes(8, 0.06 * GB, 0.2 * GB),
                vec![
                    kafka(CPU_PER_REQUEST, 0.10),
                    faster(RECORDS, 6.0),
                    absolute(WRITTEN, 2.2).or_better(1.3),
                    floor(CPU_PER_REQUEST, None),
                ],
            )
        },
        Workload {
            flush: true,
            ..produce(
                7,
                "durable-1m",
                "acks=all and synced on both sides, 1 MB batches",
                Produce { acks: "all", ..BULK },
                sizes(3, 0.4 * GB, 1.0 * GB),
                vec![
                    kafka(CPU_PER_GB, 0.30),
                    faster(BYTES, 1.5),
                    absolute(WRITTEN, 1.2),
                    floor(CPU_PER_GB, None),
                ],
            )
        },
    ]
}

/// Workloads with many producers or many partitions.
fn many() -> Vec<Workload> {
    const SOME_SECONDS: (Size, Size) =
        (Size { pairs: 3, amount: 0.6 * GB }, Size { pairs: 3, amount: 2.4 * GB });
    // These workloads report no latency. Their 50 producers share one CPU, so it would mostly
    // measure how long the client waits to be scheduled.
    let keyed = || vec![kafka(CPU_PER_REQUEST, 0.25)];
    let partitions = |name, text, partitions, figures, full_only| Workload {
        load: Load::Partitions {
            partitions,
            load: Produce { rate: 100_000_000, batch_bytes: 1_000_000, ..BULK },
        },
        full_only,
        ..produce(9, name, text, BULK, SOME_SECONDS, figures)
    };
    vec![
        produce(
            8,
            "keyed-5mb",
            "50 keyed producers, 100 partitions, 5 MB/s",
            Produce { rate: 5_000_000, ..KEYED },
            sizes(3, 0.03 * GB, 0.1 * GB),
            keyed(),
        ),
        produce(
            8,
            "keyed-max",
            "50 keyed producers, 100 partitions, at full rate",
            KEYED,
            sizes(3, 0.3 * GB, 0.6 * GB),
            keyed(),
        ),
        partitions(
            "partitions-1k",
            "1,000 partitions at 100 MB/s",
            1_000,
            vec![
                kafka(CPU_PER_GB, 0.15),
                absolute(("cost_per_6_partitions", "own CPU/GB, this / 6 partitions"), 1.5),
                absolute(WRITTEN, 2.2).or_better(1.3),
            ],
            false,
        ),
        Workload {
            // Kafka needs a minute to create this many partitions and another to delete them.
            full: Size { pairs: 3, amount: 0.6 * GB },
            ..partitions(
                "partitions-10k",
                "10,000 partitions at 100 MB/s",
                10_000,
                vec![
                    Figure { limit: None, ..kafka(CPU_PER_GB, 0.0) },
                    absolute(("cost_per_6_partitions", "own CPU/GB, this / 6 partitions"), 2.0),
                    absolute(WRITTEN, 2.2).or_better(1.3),
                ],
                true,
            )
        },
    ]
}

fn reading() -> Vec<Workload> {
    let reading = |number, name, text, load, sizes, figures| Workload {
        load,
        ..produce(number, name, text, BULK, sizes, figures)
    };
    let hot = |name, text, consumers| {
        reading(
            10,
            name,
            text,
            Load::Consume { consumers },
            sizes(8, 1.0 * GB, 2.0 * GB),
            vec![kafka(CPU_PER_GB, 1.0).or_better(0.85)],
        )
    };
    vec![
        hot("hot-consume-1", "1 KB records from the cache, 1 consumer", 1),
        hot("hot-consume-4", "1 KB records from the cache, 4 consumers", 4),
        reading(
            11,
            "cold-drain",
            "a backlog from disk while 50 MB/s are produced",
            Load::Drain,
            (Size { pairs: 3, amount: 2.0 * GB }, Size { pairs: 8, amount: 2.0 * GB }),
            vec![
                kafka(CPU_PER_GB, 0.60),
                faster(BYTES, 1.3),
                absolute(("p99_during_per_before", "producer p99, during / before"), 1.5)
                    .or_better(1.1),
            ],
        ),
    ]
}

fn waiting() -> Vec<Workload> {
    let latency = |name, text, rate, (short, full), flush| Workload {
        load: Load::Latency(Steady { rate, linger_ms: 0, in_flight: 0, consumed: true }),
        flush,
        full_only: flush,
        ..produce(
            12,
            name,
            text,
            BULK,
            sizes(8, short, full),
            vec![
                kafka(("e2e_p50_us", "p50 us"), if flush { 1.0 } else { 0.5 }),
                kafka(("e2e_p99_us", "p99 us"), if flush { 0.25 } else { 0.33 }),
                kafka(("e2e_p999_us", "p99.9 us"), 0.33),
                kafka(("e2e_p9999_us", "p99.99 us"), 0.33),
            ],
        )
    };
    vec![
        latency("latency-5k", "5,000 records/s, acks=all, linger 0", 5_000, (5.0, 12.0), false),
        latency("latency-20k", "20,000 records/s, acks=all, linger 0", 20_000, (4.0, 8.0), false),
        latency(
            "latency-5k-synced",
            "5,000 records/s, synced on both sides",
            5_000,
            (8.0, 10.0),
            true,
        ),
        Workload {
            load: Load::Recover,
            ..produce(
                14,
                "recover",
                "kill -9 with 5,000 partitions and 6 GB (short mode: 0.3), then idle",
                BULK,
                (Size { pairs: 3, amount: 0.3 * GB }, Size { pairs: 3, amount: 6.0 * GB }),
                vec![
                    kafka(("first_ack_s", "s to first ack"), 0.05),
                    absolute(("first_ack_s", "s to first ack"), 2.0),
                    kafka(("resident_mib", "resident MiB"), 0.20),
                    kafka(("idle_cpu_percent", "idle CPU %"), 0.10),
                ],
            )
        },
    ]
}

/// Workloads with replication factor 3.
fn replicated() -> Vec<Workload> {
    let replicated = |name, text, load, sizes, figures| Workload {
        clustered: true,
        full_only: true,
        ..produce(13, name, text, load, sizes, figures)
    };
    let all = |load| Produce { acks: "all", ..load };
    vec![
        replicated(
            "replicated-16k",
            "3 brokers, 3 replicas, acks=all, 16 KB batches",
            all(DEFAULT),
            sizes(3, 0.1 * GB, 0.2 * GB),
            vec![kafka(CPU_PER_GB, 0.30), faster(RECORDS, 1.0)],
        ),
        replicated(
            "replicated-1m",
            "3 brokers, 3 replicas, acks=all, 1 MB batches",
            all(BULK),
            sizes(3, 0.3 * GB, 0.6 * GB),
            vec![kafka(CPU_PER_GB, 0.30), faster(BYTES, 1.0)],
        ),
        Workload {
            load: Load::Failover,
            ..replicated(
                "failover",
                "kill -9 of the leader, until the next acknowledgement",
                BULK,
                sizes(3, 1.0, 1.0),
                vec![
                    kafka(("next_ack_s", "s to next ack"), 0.2),
                    absolute(("next_ack_s", "s to next ack"), 3.0).or_better(1.5),
                ],
            )
        },
    ]
}

/// How long latency workloads run before measurement starts.
pub(crate) const LATENCY_WARM_UP: Duration = Duration::from_secs(3);

/// Selects workloads by name or number. With no names, returns all workloads of the mode.
pub(crate) fn chosen(names: &[String], full: bool) -> Result<Vec<Workload>, String> {
    let all = workloads();
    if names.is_empty() {
        return Ok(all.into_iter().filter(|workload| full || !workload.full_only).collect());
    }
    let is = |workload: &Workload, name: &String| {
        workload.name == name || workload.number.to_string() == *name
    };
    if let Some(unknown) = names.iter().find(|name| !all.iter().any(|one| is(one, name))) {
        return Err(format!("unknown workload {unknown}; see `list`"));
    }
    Ok(all.into_iter().filter(|one| names.iter().any(|name| is(one, name))).collect())
}

#[cfg(test)]
mod tests;
