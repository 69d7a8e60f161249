//! Where requests spent their time, and why: the reports of the flight recorder.
//!
//! Every query needs `DESCRIBE` on the cluster, and covers all shards of one broker. A field whose
//! name ends in `_unix_us` is wall-clock time in microseconds since the Unix epoch. The names of
//! stages and causes are strings, so that a newer broker can add some. `docs/internals/latency.md`
//! defines them.

use serde::{Deserialize, Serialize};

use crate::Query;

/// The stages of a request, in the order in which they occur. A request has only some of them.
pub const STAGES: [&str; 16] = [
    "socket",
    "receive",
    "queue",
    "admission",
    "handle",
    "mesh",
    "append",
    "journal_queue",
    "journal_write",
    "replication",
    "poll",
    "wake",
    "memory",
    "read",
    "response_queue",
    "send",
];

/// The stage in which a request waits because the client asked for it. It is not part of a total.
pub const POLL_STAGE: &str = "poll";

/// The causes of slow requests.
pub const CAUSES: [&str; 19] = [
    "device",
    "device-shared",
    "journal-full",
    "memory",
    "interval",
    "core-held",
    "core-busy",
    "page-faults",
    "preempted",
    "cpu-limit",
    "paused",
    "follower",
    "quota",
    "transaction",
    "head-of-line",
    "client-slow",
    "network",
    "unknown",
    "validation",
];

/// Requests percentiles and the causes of slow requests for a time window.
///
/// The window is widened to whole intervals of the history; the report states the result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SummaryQuery {
    /// The start of the window. The default is one minute before its end.
    pub from_unix_us: Option<u64>,
    /// The end of the window. The default is the present.
    pub to_unix_us: Option<u64>,
}

impl Query for SummaryQuery {
    const NAME: &'static str = "latency-summary";
    type Report = SummaryReport;
}

/// The latency of one broker in a time window.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SummaryReport {
    /// False if the broker runs with `recorder = false`. The lists are then empty.
    pub enabled: bool,
    /// The start of the window that `apis` and `shards` cover.
    pub from_unix_us: u64,
    /// The end of that window.
    pub to_unix_us: u64,
    /// The APIs that were used, the most frequent first.
    pub apis: Vec<ApiLatency>,
    /// The causes of the slow requests, the largest first.
    pub causes: Vec<CauseTotal>,
    /// Slow requests that were only counted, because the analysis had used up its CPU budget.
    pub unexplained_requests: u64,
    /// What each shard spent its time on.
    pub shards: Vec<ShardBusy>,
    /// Causes that this broker has no evidence for. Their time is reported as `unknown`.
    pub unavailable: Vec<UnavailableCause>,
}

/// The latency of one API.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApiLatency {
    /// The API in snake case, such as `produce`, `fetch` or `offset_commit`.
    pub api: String,
    /// From the kernel's receive time to the send, without the stage `poll`.
    pub total: Distribution,
    /// The stages in which any time was spent, in the order of [`STAGES`].
    pub stages: Vec<StageLatency>,
}

/// The latency of one stage of one API.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StageLatency {
    /// One of [`STAGES`].
    pub stage: String,
    /// Over all requests of the API; a request without this stage counts as 0.
    pub latency: Distribution,
}

/// A log-scale histogram of durations. Histograms of several brokers can be merged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Distribution {
    /// The buckets that are not empty, ascending: upper bound in microseconds, and count.
    pub buckets: Vec<(u64, u64)>,
}

impl Distribution {
    /// The number of samples.
    pub fn count(&self) -> u64 {
        self.buckets.iter().fold(0, |sum, (_, count)| sum.saturating_add(*count))
    }

    /// The upper bound, in milliseconds, of the bucket that holds the quantile `q` (0 to 1).
    /// Returns 0 without samples.
    pub fn quantile_ms(&self, q: f64) -> f64 {
        let rank = (self.count() as f64 * q).ceil();
        let mut seen = 0.0;
        let bucket = self.buckets.iter().find(|(_, count)| {
            seen += *count as f64;
            seen >= rank
        });
        bucket.or(self.buckets.last()).map_or(0.0, |(bound_us, _)| *bound_us as f64 / 1000.0)
    }

    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: &Self) {
        for &(bound_us, count) in &other.buckets {
            match self.buckets.binary_search_by_key(&bound_us, |bucket| bucket.0) {
                Ok(at) => self.buckets[at].1 = self.buckets[at].1.saturating_add(count),
                Err(at) => self.buckets.insert(at, (bound_us, count)),
            }
        }
    }
}

/// One cause's part in the slow requests of a window.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CauseTotal {
    /// One of [`CAUSES`].
    pub cause: String,
    /// The slow requests in which this cause ranks first.
    pub requests: u64,
    /// The time attributed to this cause, summed over all slow requests.
    pub total_ms: f64,
}

/// The time for which a shard ran tasks.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardBusy {
    /// The shard's index.
    pub shard: usize,
    /// The time by task name, the largest first. It is an estimate from samples.
    pub tasks: Vec<TaskBusy>,
}

/// The time for which the tasks of one name ran.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskBusy {
    /// The name, such as `broker/server/connection`.
    pub name: String,
    /// The time within the window.
    pub busy_ms: f64,
}

/// A cause that cannot be detected on this broker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnavailableCause {
    /// One of [`CAUSES`].
    pub cause: String,
    /// The missing source of evidence.
    pub reason: String,
}

/// Requests incidents. All filters must match.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IncidentsQuery {
    /// Only the incident with this id. The list is empty if the broker does not have it.
    pub id: Option<String>,
    /// Only incidents that end at or after this time.
    pub from_unix_us: Option<u64>,
    /// Only incidents that start at or before this time.
    pub to_unix_us: Option<u64>,
    /// Only incidents that have this client id among [`Incident::client_ids`].
    pub client_id: Option<String>,
    /// Only incidents whose `duration_ms` is at least this.
    pub min_duration_ms: Option<f64>,
    /// Only incidents that can no longer change and that no report up to this cursor contained.
    /// Start with 0, then pass [`IncidentsReport::cursor`].
    pub cursor: Option<u64>,
    /// The most incidents to return: 100 by default, and never more than 1,000. With a cursor the
    /// oldest are returned, and otherwise the longest.
    pub limit: Option<usize>,
}

impl Query for IncidentsQuery {
    const NAME: &'static str = "latency-incidents";
    type Report = IncidentsReport;
}

/// The incidents that match an [`IncidentsQuery`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IncidentsReport {
    /// False if the broker runs with `recorder = false`.
    pub enabled: bool,
    /// The incidents, the newest first.
    pub incidents: Vec<Incident>,
    /// How many more incidents match than the limit allows.
    pub omitted: usize,
    /// The cursor for the next query. It stays valid when the broker restarts.
    pub cursor: u64,
}

/// Slow requests of one shard that overlap in time and have the same first cause.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Incident {
    /// Unique in the cluster: `BROKER-SHARD-SERIAL`. See [`broker_of_incident`].
    pub id: String,
    /// The broker's id.
    pub broker: i32,
    /// The shard that served the connections.
    pub shard: usize,
    /// One of [`CAUSES`].
    pub cause: String,
    /// The longest time that the cause cost one request.
    pub duration_ms: f64,
    /// When the first affected request arrived.
    pub start_unix_us: u64,
    /// When the response to the last affected request was sent.
    pub end_unix_us: u64,
    /// The evidence for the cause, from the slowest request.
    pub evidence: Evidence,
    /// The number of affected requests.
    pub victims: u64,
    /// The client ids of the affected requests, at most 8.
    pub client_ids: Vec<String>,
    /// The three slowest requests, the slowest first.
    pub slowest: Vec<RequestTrace>,
    /// What the shard and the disk did during the slowest request: the 16 longest events.
    pub events: Vec<Event>,
    /// One sentence that explains the slowest request.
    pub explanation: String,
}

/// Returns the id of the broker that recorded the incident `id`, or `None` if `id` is malformed.
pub fn broker_of_incident(id: &str) -> Option<i32> {
    id.split_once('-')?.0.parse().ok()
}

/// What was observed. Each cause sets only the fields that apply to it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Evidence {
    /// A phrase that follows a duration, such as `waiting for broker 3`. It has no topic names.
    pub text: String,
    /// The follower, or the broker of the transaction coordinator.
    pub broker: Option<i32>,
    /// The client that held the core or exceeded its quota.
    pub client_id: Option<String>,
    /// The topic of the request that held the core, if the caller may describe the topic.
    pub topic: Option<String>,
    /// The tasks that used the core, at most three.
    pub tasks: Vec<String>,
    /// The purpose of the overlapping disk I/O, such as `compaction` or `cold-read`.
    pub purpose: Option<String>,
    /// The size of the overlapping disk I/O.
    pub bytes: Option<u64>,
    /// The correlation id of the earlier request on the same connection.
    pub correlation_id: Option<i32>,
}

/// One request, with its stages.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestTrace {
    /// The request's number on its shard.
    pub id: u64,
    /// The shard that served the connection.
    pub shard: usize,
    /// The connection's number on its shard.
    pub connection: u64,
    /// As in [`ApiLatency::api`].
    pub api: String,
    /// The correlation id of the request.
    pub correlation_id: i32,
    /// The client id. It is empty if the client sent none, and in a trace.
    pub client_id: String,
    /// The error code of the partition in `partition`, or 0.
    pub error_code: i16,
    /// The size of the request.
    pub request_bytes: u64,
    /// The topic of the partition that finished last, if the caller may describe the topic.
    pub topic: Option<String>,
    /// The partition that finished last. Set for produce requests.
    pub partition: Option<i32>,
    /// The offset of the first record that the request appended to that partition.
    pub offset: Option<i64>,
    /// The shard and the sequence number of the journal group that the request waited for.
    pub journal_group: Option<(usize, u64)>,
    /// When the kernel received the request.
    pub start_unix_us: u64,
    /// The sum of the stages, without `poll`.
    pub total_ms: f64,
    /// The median of the API at the time. It is 0 in a trace.
    pub usual_ms: f64,
    /// Whether the request may have arrived earlier than `start_unix_us`.
    pub is_lower_bound: bool,
    /// Consecutive: each stage starts where the one before it ends. Empty stages are left out.
    pub stages: Vec<StageTime>,
    /// The causes, the largest first. Empty in a trace.
    pub causes: Vec<CauseTime>,
}

/// The time that one request spent in one stage.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StageTime {
    /// One of [`STAGES`].
    pub stage: String,
    /// The length of the stage.
    pub duration_ms: f64,
}

/// The time that one cause cost one request.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CauseTime {
    /// One of [`CAUSES`].
    pub cause: String,
    /// The time attributed to the cause.
    pub duration_ms: f64,
    /// What was observed.
    pub evidence: Evidence,
}

/// Something that a shard did or waited for. Events of one track can overlap.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    /// `core`, `device`, `journal` or `follower`.
    pub track: String,
    /// The shard that recorded the event.
    pub shard: usize,
    /// A task name or a stall, the purpose and kind of an I/O, `group`, or `broker N`.
    pub name: String,
    /// When the event began.
    pub start_unix_us: u64,
    /// The length of the event.
    pub duration_ms: f64,
    /// The size of an I/O or of a journal group, or 0.
    pub bytes: u64,
    /// The sequence number of a journal group, as in [`RequestTrace::journal_group`].
    pub journal_group: Option<u64>,
}

/// Requests the number of requests by time and latency.
///
/// The broker keeps one column per second for 15 minutes, and one per minute for 24 hours. It uses
/// seconds if the window starts within the last 15 minutes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeatmapQuery {
    /// The start of the window. The default is 15 minutes before its end.
    pub from_unix_us: Option<u64>,
    /// The end of the window. The default is the present.
    pub to_unix_us: Option<u64>,
    /// `produce`, `fetch` or `other`. The default is all requests of clients.
    pub api: Option<String>,
}

impl Query for HeatmapQuery {
    const NAME: &'static str = "latency-heatmap";
    type Report = HeatmapReport;
}

/// The number of requests by time and latency.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeatmapReport {
    /// False if the broker runs with `recorder = false`.
    pub enabled: bool,
    /// The width of a column: 1 or 60. Columns start at multiples of it on every broker.
    pub step_seconds: u64,
    /// The upper bound of each row in microseconds, ascending. The last row has no upper bound.
    pub bounds_us: Vec<u64>,
    /// The columns that have requests, the oldest first.
    pub columns: Vec<HeatmapColumn>,
}

/// The requests that ended in one interval.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeatmapColumn {
    /// The start of the interval.
    pub start_unix_us: u64,
    /// One count for each of [`HeatmapReport::bounds_us`].
    pub counts: Vec<u64>,
}

/// Requests what the rings of all shards have recorded since a cursor.
///
/// Under load the rings hold a fraction of a second, so repeat the query every 50 ms or so.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TraceQuery {
    /// [`TraceReport::cursor`] of the previous report. If it is empty, the report has no entries,
    /// only the cursor of the present.
    pub cursor: Vec<u64>,
}

impl Query for TraceQuery {
    const NAME: &'static str = "latency-trace";
    type Report = TraceReport;
}

/// The entries of the rings since a cursor.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TraceReport {
    /// False if the broker runs with `recorder = false`.
    pub enabled: bool,
    /// The cursor for the next query.
    pub cursor: Vec<u64>,
    /// The requests that ended, fast ones included.
    pub requests: Vec<RequestTrace>,
    /// The events that ended.
    pub events: Vec<Event>,
    /// Requests that were overwritten before this query read them.
    pub missed_requests: u64,
    /// Events that were overwritten before this query read them.
    pub missed_events: u64,
}
