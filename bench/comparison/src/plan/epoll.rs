//! Workloads that measure the cost of the epoll and Linux AIO fallback, used where `io_uring` is
//! not allowed.

use super::{
    Against, BULK, CPU_PER_GB, CPU_PER_REQUEST, DEFAULT, Figure, GB, Load, Steady, Workload, kafka,
    produce, sizes,
};
use crate::system::System;

pub(super) fn workloads() -> Vec<Workload> {
    let by_epoll = |figure: Figure| Figure { ours: System::Epoll, ..figure };
    let to_uring =
        |name, limit| Figure { against: Against::Itself, ..by_epoll(kafka(name, limit)) };
    let apart = |workload: Workload| Workload { full_only: true, ..workload };
    vec![
        apart(produce(
            19,
            "epoll-16k",
            "by epoll: 1 KB records, 16 KB batches, acks=1",
            DEFAULT,
            sizes(8, 0.3 * GB, 0.6 * GB),
            vec![by_epoll(kafka(CPU_PER_REQUEST, 0.5)), to_uring(CPU_PER_REQUEST, 1.4)],
        )),
        apart(produce(
            19,
            "epoll-1m",
            "by epoll: 1 KB records, 1 MB batches, acks=1",
            BULK,
            sizes(8, 0.4 * GB, 1.5 * GB),
            vec![to_uring(CPU_PER_GB, 1.2)],
        )),
        apart(Workload {
            load: Load::Latency(Steady { rate: 500, linger_ms: 0, in_flight: 1, consumed: false }),
            ..produce(
                19,
                "epoll-single",
                "by epoll: 500 requests/s of a record each, acks=all, one in flight",
                BULK,
                sizes(8, 6.0, 12.0),
                vec![
                    to_uring(("ack_p50_us", "p50 ack us"), 1.5),
                    to_uring(("ack_p99_us", "p99 ack us"), 1.5),
                ],
            )
        }),
    ]
}
