//! Workloads at moderate load, a few thousand records per second, compared with the raw device.

use super::{
    Against, BULK, CPU_PER_REQUEST, Figure, GB, Load, Produce, SINGLE, Workload, absolute, beside,
    kafka, produce, sizes,
};

pub(super) fn workloads() -> Vec<Workload> {
    let against = |against, name, limit| Figure { against, ..kafka(name, limit) };
    let steady = |name, text, rate, linger_ms| Workload {
        load: Load::Bench { rate, linger_ms },
        full_only: true,
        ..produce(
            20,
            name,
            text,
            BULK,
            sizes(8, 6.0, 12.0),
            vec![
                beside(("ack_p50_us", "p50 ack us")),
                kafka(("ack_p99_us", "p99 ack us"), 1.0),
                against(Against::Device, ("ack_p99_us", "p99 ack us"), 2.0),
                against(Against::Device, ("ack_p999_us", "p99.9 ack us"), 1.5),
            ],
        )
    };
    vec![
        steady("steady-1k", "1,000 records/s, acks=all, linger 0", 1_000, 0),
        steady("steady-20k", "20,000 records/s, acks=all, linger 5 ms", 20_000, 5),
        Workload {
            clustered: true,
            figures: vec![
                beside(("ack_p50_us", "p50 ack us")),
                kafka(("ack_p99_us", "p99 ack us"), 1.0),
                absolute(("peak_mib", "peak resident MiB, all members"), 150.0),
            ],
            ..steady(
                "steady-replicated",
                "5,000 records/s, 3 replicas, acks=all, linger 5 ms",
                5_000,
                5,
            )
        },
        Workload {
            load: Load::Paced(Produce { rate: 100_000_000, ..BULK }),
            full_only: true,
            ..produce(
                20,
                "steady-100m",
                "100 MB/s to 6 partitions",
                BULK,
                sizes(8, 0.4 * GB, 1.0 * GB),
                vec![absolute(("cost_per_full_speed", "own CPU/GB, this / full speed"), 1.2)],
            )
        },
        Workload {
            full_only: true,
            ..produce(
                20,
                "single-before",
                "one record per request, one in flight, beside an older Corelog",
                Produce { in_flight: 1, ..SINGLE },
                sizes(8, 0.01 * GB, 0.02 * GB),
                vec![against(Against::Before, CPU_PER_REQUEST, 0.7)],
            )
        },
    ]
}
