//! An external load generator for Kafka-compatible brokers.
//!
//! It does as little work per record as possible, so that the broker is what gets measured. Send
//! times are scheduled before the run starts, and latency is measured from the scheduled time
//! rather than the actual send, so a broker stall cannot be hidden (coordinated omission).
//!
//! ```text
//! packer        schedules records and assigns them to batches (pure)
//! template      prebuilt batches, patched where records carry timestamps or keys
//! produce, consume   the producer and consumer tasks
//! stage, run    a run, from the first connection to the last response
//! transactions  transactional producers, built on the client library
//! recorder      latencies and counts (the `usage` crate reads OS statistics)
//! report, hdr_log, svg   output: a JSON row and a table, an HdrHistogram log, a chart
//! html, chart   the page of `corelog bench report`, and the line charts of both outputs
//! workload      `bench run`: workloads of the OpenMessaging Benchmark, on several threads
//! ```

mod chart;
mod consume;
pub mod hdr_log;
pub mod html;
mod packer;
mod payload;
pub mod plan;
mod produce;
mod recorder;
pub mod report;
mod round;
pub mod run;
mod stage;
mod svg;
mod template;
mod transactions;
pub mod workload;

pub use client::{WireProtocol, block_on};
pub use hdr_log::HdrLog;
pub use plan::{ConsumePlan, KeyDistribution, Payload, Plan, ProducePlan};
pub use protocol::batch::Compression;
pub use recorder::{Point, Stream};
pub use report::{Outcome, Row};
pub use run::{Progress, Watch, run};

fn leader_hint(error: &client::ClientError) -> &'static str {
    match error {
        client::ClientError::Rejected {
            code: protocol::ErrorCode::NotLeaderOrFollower, ..
        } => {
            "; this benchmark needs fixed leaders: run 'corelog cluster balancer pause' first, or use 'corelog bench run'"
        }
        _ => "",
    }
}

/// An error that prevents a measurement.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// The broker's response is malformed or does not match the request.
    #[error("invalid response from the broker: {0}")]
    InvalidResponse(String),
    /// The benchmark parameters are invalid.
    #[error("{0}")]
    Plan(String),
    /// The cluster is unreachable or rejected a request.
    #[error("{0}{hint}", hint = leader_hint(.0))]
    Cluster(#[from] client::ClientError),
    /// A transactional record was rejected.
    #[error(transparent)]
    Send(#[from] client::SendError),
    /// A transaction could not be started or committed.
    #[error(transparent)]
    Transaction(#[from] client::TransactionError),
    /// The resource usage of the broker's process cannot be read.
    #[error("process {pid}: {error}")]
    Process { pid: u32, error: std::io::Error },
    /// The process received a stop signal.
    #[error("interrupted")]
    Interrupted,
    /// A local I/O or operating system error.
    #[error(transparent)]
    Machine(#[from] std::io::Error),
}
