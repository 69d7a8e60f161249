//! Share group workloads.

use super::program::seconds;
use super::{
    BULK, CPU_PER_MILLION, Figure, Load, Produce, Program, ProgramParams, RECORDS, Workload,
    absolute, beside, faster, kafka,
};

const NUMBER: u8 = 17;

/// Records are small because these workloads measure per-record cost, not bandwidth.
const RECORD_BYTES: usize = 100;

/// A load in which the group members consume a single-partition backlog.
fn queue(params: ProgramParams, keys: u64) -> Load {
    let params = ProgramParams { record_bytes: RECORD_BYTES, ..params };
    // Kafka delivers whole batches, regardless of how many records a member requests.
    let batch_bytes = if params.synced { 4_096 } else { 16_384 };
    let backlog = Produce { partitions: 1, record_bytes: RECORD_BYTES, keys, batch_bytes, ..BULK };
    Load::Program(Program { backlog: Some(backlog), ..Program::new("Queue", params) })
}

pub(super) fn workloads() -> Vec<Workload> {
    let implicit = |name, text, members| {
        let params = ProgramParams { members, records: 7_000_000, ..ProgramParams::default() };
        let plain =
            absolute(("rate_per_consumer", "own records/s, this / one plain consumer"), 0.0);
        let figures = vec![faster(RECORDS, 2.0), Figure { limit: None, ..plain }];
        seconds(NUMBER, name, text, queue(params, 0), figures)
    };
    let synced = |name, text, members| {
        let params =
            ProgramParams { members, records: 500_000, synced: true, ..ProgramParams::default() };
        let figures = vec![faster(RECORDS, 3.0), kafka(CPU_PER_MILLION, 0.35)];
        seconds(NUMBER, name, text, queue(params, 0), figures)
    };
    vec![
        implicit("queue-1", "a share group on one partition, 1 member", 1),
        implicit("queue-4", "the same with 4 members", 4),
        implicit("queue-16", "the same with 16 members", 16),
        synced("queue-sync-1", "1 member waits for each record's acknowledgement", 1),
        synced("queue-sync-16", "the same with 16 members", 16),
        seconds(
            NUMBER,
            "queue-latency",
            "2,000 records/s for 4 members that wait",
            Load::Program(Program {
                measures_latency: true,
                ..Program::new(
                    "Deliveries",
                    ProgramParams {
                        record_bytes: 1_024,
                        rate: 2_000,
                        members: 4,
                        ..ProgramParams::default()
                    },
                )
            }),
            vec![
                kafka(("e2e_p99_us", "p99 us from due to delivered"), 0.33),
                beside(("e2e_p50_us", "p50 us")),
            ],
        ),
        seconds(
            NUMBER,
            "queue-ordered",
            "16 members, 10,000 keys in order (Kafka: without order)",
            queue(
                ProgramParams {
                    members: 16,
                    records: 7_000_000,
                    ordered: true,
                    ..ProgramParams::default()
                },
                10_000,
            ),
            vec![
                Figure {
                    more_is_better: true,
                    ..absolute(("rate_per_unordered", "own records/s, in order / without"), 0.7)
                },
                beside(RECORDS),
            ],
        ),
    ]
}
