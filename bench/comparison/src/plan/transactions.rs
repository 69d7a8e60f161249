//! Transaction workloads.

use super::program::seconds;
use super::{Figure, Load, Program, ProgramParams, Workload, beside, faster, kafka};

const NUMBER: u8 = 16;

pub(super) fn workloads() -> Vec<Workload> {
    let rate = || -> Vec<Figure> {
        vec![
            faster(("requests_per_s", "transactions/s"), 2.0),
            kafka(("cpu_us_per_request", "broker CPU us/transaction"), 0.35),
        ]
    };
    let params = ProgramParams { record_bytes: 1_024, records: 1, ..ProgramParams::default() };
    let thousand = |name, text, record_bytes| {
        let program =
            Program::new("Transactions", ProgramParams { records: 1_000, record_bytes, ..params });
        let load = Load::Program(Program { partitions: 10, measures_latency: true, ..program });
        let figures = vec![
            kafka(("commit_p99_us", "p99 us of a commit"), 0.5),
            beside(("transaction_p99_us", "p99 us from begin to committed")),
        ];
        seconds(NUMBER, name, text, load, figures)
    };
    vec![
        seconds(
            NUMBER,
            "txn-1",
            "transactions of one record, by librdkafka",
            Load::Transactions,
            rate(),
        ),
        seconds(
            NUMBER,
            "txn-1-java",
            "the same by the Java client",
            Load::Program(Program::new("Transactions", params)),
            rate(),
        ),
        thousand(
            "txn-1000",
            "transactions of 1,000 records of 1 KB in 10 partitions, by the Java client",
            1_024,
        ),
        thousand("txn-1000-small", "the same with records of 100 B", 100),
        seconds(
            NUMBER,
            "txn-pipeline",
            "1,000 records/s read, changed and written with their offsets, a commit each 100 ms",
            Load::Program(Program {
                topics: 2,
                partitions: 6,
                measures_latency: true,
                ..Program::new("Pipeline", ProgramParams { rate: 1_000, commit_ms: 100, ..params })
            }),
            vec![
                kafka(("e2e_p99_us", "p99 us until a reader of committed records has it"), 0.5),
                // A record waits up to 100 ms for its commit, regardless of the broker.
                beside(("visible_p99_us", "p99 us of that from the commit on")),
            ],
        ),
    ]
}
