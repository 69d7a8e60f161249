//! `corelog bench run`: runs a workload of the OpenMessaging Benchmark (OMB) against any
//! Kafka-compatible cluster. `docs/user/workloads.md` is the reference for users.
//!
//! Worker threads run producers and consumers that send the same requests as Kafka's Java clients.
//! Ten times a second, each worker reports a status to the main thread, where the supervisor
//! derives the timeline that all workers follow. All times are microseconds since the Unix epoch.
//!
//! ```text
//! file, driver      OMB's workload file and Kafka driver file
//! plan              a validated run: names, payloads, and the clients of each thread
//! accumulator       a producer's schedule, partitioner and batches (pure)
//! producer          a producer's connections and requests
//! consumer, group   a consumer's fetch sessions; its group membership and commits
//! worker, meter     a thread of clients; its counts and histograms per interval
//! supervisor, rate  the phases of a run; the search for the highest rate (both pure)
//! exchange          statuses and the timeline between machines, through a topic
//! run, topics, monitor   the main thread; creation and deletion of topics; CPU and memory
//! result            OMB's result fields, and merging
//! ```

mod accumulator;
mod consumer;
mod driver;
mod exchange;
mod file;
mod group;
mod meter;
mod monitor;
mod plan;
mod producer;
mod rate;
mod result;
mod run;
mod supervisor;
mod topics;
mod worker;

pub use driver::Driver;
pub use file::Workload;
pub use monitor::{BrokerSample, Scraper};
pub use plan::{Options, Plan, Share};
pub use result::RunResult;
pub use run::{Progress, run};

/// A time in microseconds since the Unix epoch, or a span in microseconds.
type Micros = u64;

const MILLISECOND: Micros = 1_000;
const SECOND: Micros = 1_000_000;

fn seconds(span: Micros) -> f64 {
    span as f64 / SECOND as f64
}
