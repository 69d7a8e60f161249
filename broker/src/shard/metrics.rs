//! A shard's counters and latency histograms, and their Prometheus exposition.
//!
//! Each shard counts on its own, without atomics. A scrape collects a [`Snapshot`] from every shard
//! and writes the text exposition format (version 0.0.4).

use std::cell::{Cell, RefCell};
use std::fmt::Write as _;
use std::time::Duration;

use hdrhistogram::Histogram;
use runtime::ShardId;

use crate::shard::limits::{self, ShardLimits};

/// A stage of request processing. Each has its own latency histogram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Produce: from receiving the complete frame until its batches have offsets.
    ProduceOrdered,
    /// Produce: from assigning offsets until the batches are durable.
    ProduceDurable,
    /// Produce: from receiving the complete frame until the response is passed to the kernel.
    ProduceTotal,
    /// Fetch: reading records from memory or disk, excluding the wait for new records.
    FetchRead,
    /// Fetch: from receiving the complete frame until the response is passed to the kernel,
    /// including waits.
    FetchTotal,
    /// Any other request: from receiving the complete frame until the response is sent.
    OtherTotal,
}

impl Stage {
    const ALL: [Self; 6] = [
        Self::ProduceOrdered,
        Self::ProduceDurable,
        Self::ProduceTotal,
        Self::FetchRead,
        Self::FetchTotal,
        Self::OtherTotal,
    ];

    const fn labels(self) -> &'static str {
        match self {
            Self::ProduceOrdered => "api=\"produce\",stage=\"ordered\"",
            Self::ProduceDurable => "api=\"produce\",stage=\"durable\"",
            Self::ProduceTotal => "api=\"produce\",stage=\"total\"",
            Self::FetchRead => "api=\"fetch\",stage=\"read\"",
            Self::FetchTotal => "api=\"fetch\",stage=\"total\"",
            Self::OtherTotal => "api=\"other\",stage=\"total\"",
        }
    }
}

/// Declares the counters, one per row, with their Prometheus name and help text.
macro_rules! counters {
    ($($count:ident $name:literal $help:literal;)+) => {
        /// One counter of a shard.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Count {
            $(#[doc = $help] $count,)+
        }

        /// Names and help texts, in the order of [`Count`].
        const COUNTERS: &[(&str, &str)] = &[$(($name, $help),)+];
    };
}

counters! {
    Accepted "corelog_connections_accepted_total"
        "Connections accepted.";
    ConnectionsRejected "corelog_connections_rejected_total"
        "Connections closed at once because a limit was reached.";
    Unauthorized "corelog_unauthorized_total"
        "Operations denied by authorization.";
    AuditDropped "corelog_audit_dropped_total"
        "Denials, failed authentications and failed changes dropped from the audit log by rate limiting.";
    AuditLost "corelog_audit_lost_total"
        "Audit events dropped because the audit topic could not be written for too long.";
    Throttled "corelog_connections_throttled_total"
        "Times a connection was muted because its client exceeded a quota.";
    IdleClosed "corelog_connections_idle_closed_total"
        "Connections closed for being idle.";
    BadFrame "corelog_frames_bad_total"
        "Connections closed because of an invalid frame.";
    SlowFrame "corelog_frames_slow_total"
        "Connections closed because a frame did not arrive in time.";
    AuthenticationFailed "corelog_authentication_failures_total"
        "Connections closed because authentication failed.";
    Authenticated "corelog_authentications_total"
        "Successful SASL authentications.";
    SessionRevoked "corelog_sasl_sessions_revoked_total"
        "Connections closed because the user's credential was changed or removed.";
    AuthenticationTimedOut "corelog_authentication_timeouts_total"
        "Connections closed because authentication timed out.";
    Requests "corelog_requests_total"
        "Requests handled, of all types.";
    UnsupportedRequests "corelog_requests_unsupported_total"
        "Requests with an unsupported API or version, each of which closed its connection.";
    ProduceRequests "corelog_produce_requests_total"
        "Produce requests.";
    ProduceBatches "corelog_produce_batches_total"
        "Record batches appended.";
    ProduceRecords "corelog_produce_records_total"
        "Records appended.";
    ProduceBytes "corelog_produce_bytes_total"
        "Bytes of record batches appended.";
    ProduceErrors "corelog_produce_errors_total"
        "Partitions in produce requests that failed with an error.";
    SchemaRejections "corelog_schema_validation_rejected_total"
        "Record batches rejected by schema validation.";
    SchemaUnavailable "corelog_schema_validation_unavailable_total"
        "Record batches that got a retriable error because their schema ids could not be checked.";
    SchemaReadErrors "corelog_schema_validation_read_errors_total"
        "Failed reads of the topic _schemas, and malformed records in it.";
    ProduceConversions "corelog_produce_conversions_total"
        "Message sets of formats 0 and 1 that were converted to record batches.";
    AcksZeroFailed "corelog_produce_acks_zero_failed_total"
        "Produce requests with acks=0 that failed, each of which closed its connection.";
    FetchRequests "corelog_fetch_requests_total"
        "Fetch requests.";
    FetchBytes "corelog_fetch_bytes_total"
        "Bytes of records sent to consumers.";
    FollowerBytes "corelog_fetch_follower_bytes_total"
        "Bytes of records sent to consumers by this broker as a follower (KIP-392).";
    FetchWaits "corelog_fetch_waits_total"
        "Fetch requests that waited for records.";
    OffsetCommits "corelog_offset_commits_total"
        "OffsetCommit requests.";
    TransactionsCommitted "corelog_transactions_committed_total"
        "Transactions that their producers committed.";
    TransactionsAborted "corelog_transactions_aborted_total"
        "Transactions that their producers aborted.";
    TransactionsThrottled "corelog_transactions_throttled_total"
        "Times a transaction could not begin because too many were open.";
    StaleEndTxn "corelog_transactions_stale_end_total"
        "Connections closed because EndTxn arrived on an older connection than its transaction used.";
    TransactionsTimedOut "corelog_transactions_timed_out_total"
        "Transactions aborted because they took too long.";
    ShareRecords "corelog_share_records_total"
        "Records delivered to share consumers, including redeliveries.";
    ShareAccepted "corelog_share_accepted_total"
        "Records that members of share groups accepted.";
    ShareReleased "corelog_share_released_total"
        "Records that members of share groups released.";
    ShareRejected "corelog_share_rejected_total"
        "Records that members of share groups rejected.";
    ShareTimedOut "corelog_share_timed_out_total"
        "Records released because their acquisition lock expired.";
    ShareDeadLetters "corelog_share_dead_letters_total"
        "Archived share group records written to a dead-letter queue.";
    ShareDeadLettersFailed "corelog_share_dead_letters_failed_total"
        "Archived share group records that could not be written to a dead-letter queue, or only without their value.";
    ShareStateWrites "corelog_share_state_writes_total"
        "Share-partition state writes.";
    BytesReceived "corelog_bytes_received_total"
        "Bytes received from clients.";
    BytesSent "corelog_bytes_sent_total"
        "Bytes sent to clients.";
}

const COUNT: usize = COUNTERS.len();

/// One shard's counters and latency histograms.
pub(crate) struct ShardMetrics {
    shard: ShardId,
    pub(super) limits: ShardLimits,
    counts: [Cell<u64>; COUNT],
    stages: RefCell<Vec<Histogram<u64>>>,
}

impl ShardMetrics {
    /// Creates zeroed metrics.
    pub(crate) fn new(shard: ShardId) -> Self {
        let stages = Stage::ALL.iter().map(|_stage| empty()).collect();
        Self {
            shard,
            limits: ShardLimits::default(),
            counts: std::array::from_fn(|_| Cell::default()),
            stages: RefCell::new(stages),
        }
    }

    /// Adds to a counter.
    pub(crate) fn add(&self, what: Count, by: u64) {
        let cell = &self.counts[what as usize];
        cell.set(cell.get() + by);
    }

    /// Records how long a stage took.
    pub(crate) fn time(&self, stage: Stage, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        if let Some(histogram) = self.stages.borrow_mut().get_mut(stage as usize) {
            histogram.saturating_record(nanos);
        }
    }

    /// Copies the metrics for the shard that serves the scrape.
    pub(crate) fn snapshot(&self, gauges: Gauges) -> Snapshot {
        Snapshot {
            shard: self.shard,
            limits: self.limits.clone(),
            counts: std::array::from_fn(|at| self.counts[at].get()),
            stages: self.stages.borrow().clone(),
            gauges,
        }
    }
}

/// A histogram from 1 µs to 60 s with two significant digits.
fn empty() -> Histogram<u64> {
    Histogram::new_with_bounds(1_000, 60_000_000_000, 2).expect("the bounds are ordered")
}

/// A shard's sampled values, each with its name and help text.
#[derive(Debug, Clone, Default)]
pub(crate) struct Gauges(pub(crate) Vec<(&'static str, &'static str, f64)>);

/// One shard's metrics at one point in time.
pub(crate) struct Snapshot {
    shard: ShardId,
    limits: ShardLimits,
    counts: [u64; COUNT],
    stages: Vec<Histogram<u64>>,
    gauges: Gauges,
}

/// Formats the snapshots of all shards in the Prometheus text format.
pub(crate) fn exposition(shards: &[Snapshot]) -> String {
    let mut page = String::with_capacity(16 * 1024);
    counters(&mut page, shards);
    gauges(&mut page, shards);
    page += &limits::exposition(&Vec::from_iter(shards.iter().map(|shard| &shard.limits)));
    stages(&mut page, shards);
    page
}

fn counters(page: &mut String, shards: &[Snapshot]) {
    for (at, (name, help)) in COUNTERS.iter().enumerate() {
        line(page, format_args!("# HELP {name} {help}"));
        line(page, format_args!("# TYPE {name} counter"));
        for shard in shards {
            line(page, format_args!("{name}{{shard=\"{}\"}} {}", shard.shard, shard.counts[at]));
        }
    }
}

fn gauges(page: &mut String, shards: &[Snapshot]) {
    let Some(first) = shards.first() else { return };
    for (at, (name, help, _)) in first.gauges.0.iter().enumerate() {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        line(page, format_args!("# HELP {name} {help}"));
        line(page, format_args!("# TYPE {name} {kind}"));
        for shard in shards {
            if let Some((_, _, value)) = shard.gauges.0.get(at) {
                line(page, format_args!("{name}{{shard=\"{}\"}} {value}", shard.shard));
            }
        }
    }
}

/// Histogram bucket bounds, in nanoseconds and as the Prometheus label in seconds. They range from
/// a write to a fast device's cache up to a client timeout.
const BUCKETS: [(u64, &str); 18] = [
    (50_000, "0.00005"),
    (100_000, "0.0001"),
    (250_000, "0.00025"),
    (500_000, "0.0005"),
    (1_000_000, "0.001"),
    (2_500_000, "0.0025"),
    (5_000_000, "0.005"),
    (10_000_000, "0.01"),
    (25_000_000, "0.025"),
    (50_000_000, "0.05"),
    (100_000_000, "0.1"),
    (250_000_000, "0.25"),
    (500_000_000, "0.5"),
    (1_000_000_000, "1"),
    (2_500_000_000, "2.5"),
    (5_000_000_000, "5"),
    (10_000_000_000, "10"),
    (30_000_000_000, "30"),
];

/// Writes the stage latencies as histograms. Percentiles could not be aggregated across brokers,
/// and over the process's lifetime they would barely move after a week.
fn stages(page: &mut String, shards: &[Snapshot]) {
    const NAME: &str = "corelog_request_stage_seconds";
    line(page, format_args!("# HELP {NAME} Time per request and stage, over all shards."));
    line(page, format_args!("# TYPE {NAME} histogram"));
    for (at, stage) in Stage::ALL.iter().enumerate() {
        let mut all = empty();
        for shard in shards {
            if let Some(one) = shard.stages.get(at) {
                // Both have the same bounds, so nothing can be out of range.
                if all.add(one).is_err() {
                    tracing::warn!(stage = stage.labels(), "a stage histogram could not be added");
                }
            }
        }
        let labels = stage.labels();
        for (upto, text) in BUCKETS {
            let count = all.count_between(0, upto);
            line(page, format_args!("{NAME}_bucket{{{labels},le=\"{text}\"}} {count}"));
        }
        let count = all.len();
        line(page, format_args!("{NAME}_bucket{{{labels},le=\"+Inf\"}} {count}"));
        let sum = all.mean() * count as f64 / 1e9;
        line(page, format_args!("{NAME}_sum{{{labels}}} {sum}"));
        line(page, format_args!("{NAME}_count{{{labels}}} {count}"));
    }
}

fn line(page: &mut String, text: std::fmt::Arguments<'_>) {
    page.write_fmt(text).expect("writing to a String cannot fail");
    page.push('\n');
}

#[cfg(test)]
mod tests;
