//! TLS, logins and rules.

use super::{
    BULK, CPU_PER_GB, CPU_PER_REQUEST, DEFAULT, Figure, GB, Load, Produce, Workload, absolute,
    beside, faster, kafka, produce, program, sizes,
};

const NUMBER: u8 = 18;

/// What clients do that come through TLS.
#[derive(Debug, Clone)]
pub(crate) enum Secured {
    Produce(Produce),
    /// The same by Kafka's own tool. Its TLS records are full, where librdkafka makes one of each message.
    Java(Produce),
    /// What a topic in the caches holds.
    Consume,
    /// Connect, shake hands, log in, go; so many at a time.
    Logins {
        clients: usize,
    },
    /// Records at a steady rate, while so many others begin a handshake and say no more.
    Stalled {
        others: usize,
        rate: u64,
    },
}

/// The figure for which Corelog does the same without TLS, too.
pub(crate) const WITHOUT_TLS: &str = "cost_per_plain";

pub(super) fn workloads() -> Vec<Workload> {
    let bytes = |name, text, load, amount| Workload {
        load: Load::Secured(load),
        full_only: true,
        ..produce(
            NUMBER,
            name,
            text,
            BULK,
            sizes(8, amount * GB, 2.0 * amount * GB),
            vec![
                kafka(CPU_PER_GB, 0.30),
                absolute((WITHOUT_TLS, "own CPU/GB, with TLS / without"), 2.0),
            ],
        )
    };
    let seconds = |name, text, load, figures| {
        program::seconds(NUMBER, name, text, Load::Secured(load), figures)
    };
    let per_login: Vec<Figure> = vec![
        faster(("requests_per_cpu_s", "logins per CPU s"), 3.0),
        beside(("requests_per_s", "logins/s")),
    ];
    vec![
        bytes("tls-produce", "TLS, 1 MB batches", Secured::Produce(BULK), 0.4),
        bytes("tls-consume", "TLS, 1 KB records from the cache", Secured::Consume, 0.5),
        Workload {
            figures: vec![kafka(CPU_PER_REQUEST, 0.30)],
            ..bytes("tls-16k", "TLS, 16 KB batches", Secured::Produce(DEFAULT), 0.2)
        },
        bytes("tls-produce-java", "TLS, 1 MB batches, Java client", Secured::Java(BULK), 0.4),
        Workload {
            // With one partition a request is one batch on both sides.
            figures: vec![kafka(CPU_PER_GB, 0.30)],
            ..bytes(
                "tls-16k-java",
                "TLS, 16 KB requests, Java client",
                Secured::Java(Produce { partitions: 1, ..DEFAULT }),
                0.2,
            )
        },
        seconds(
            "tls-logins",
            "new connections with TLS and SCRAM-SHA-512",
            Secured::Logins { clients: 8 },
            per_login,
        ),
        seconds(
            "tls-stalled",
            "2,000 records/s while 5,000 others do not finish their handshakes",
            Secured::Stalled { others: 5_000, rate: 2_000 },
            vec![
                absolute(("p99_during_per_before", "producer p99, during / before"), 1.5),
                beside(("during_p99_us", "producer p99 us, during")),
                beside(("arriving_p99_us", "producer p99 us while 2,500 a second arrive")),
            ],
        ),
    ]
}
