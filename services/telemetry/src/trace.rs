//! Captures what the flight recorders of a cluster record, as a trace for Perfetto.

use std::time::Duration;

use client::{Admin, ClientError, Cluster};
use futures_util::future::join_all;
use inspect::latency::{Event, RequestTrace, TraceQuery};
use runtime::World;

mod chrome;

/// Under load the rings hold only a fraction of a second.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// A capture ends early at this many requests and events in all, which is about 200 MB of JSON.
const ENTRIES_MAX: usize = 250_000;

/// The requests and events of all brokers during a capture.
#[derive(Debug, Clone, Default)]
pub struct Trace {
    pub brokers: Vec<BrokerTrace>,
}

/// The requests and events of one broker.
#[derive(Debug, Clone, Default)]
pub struct BrokerTrace {
    /// The broker's id.
    pub broker: i32,
    pub requests: Vec<RequestTrace>,
    pub events: Vec<Event>,
    /// What the trace lacks, as sentences.
    pub gaps: Vec<String>,
}

/// Reads the flight recorder of every live broker for `duration`. A broker that fails meanwhile
/// has the error among its [`BrokerTrace::gaps`].
///
/// # Errors
/// No broker responds, or the principal may not describe the cluster.
pub async fn capture(cluster: &Cluster, duration: Duration) -> Result<Trace, ClientError> {
    let admin = Admin::new(cluster);
    let starts = admin.inspect_all(&TraceQuery::default(), POLL_TIMEOUT).await?;
    if starts.iter().all(|(_, start)| start.is_err())
        && let Some((_, Err(error))) = starts.first()
    {
        return Err(error.clone());
    }
    let entries_max = ENTRIES_MAX / starts.len().max(1);
    let capture = Capture { admin, world: cluster.world(), duration, entries_max };
    let brokers = starts.into_iter().map(async |(broker, start)| {
        let mut trace = BrokerTrace { broker, ..BrokerTrace::default() };
        match start {
            Ok(start) if start.enabled => capture.follow(&mut trace, start.cursor).await,
            Ok(_) => trace.gaps.push("runs with `recorder = false`".to_owned()),
            Err(error) => trace.gaps.push(format!("is missing: {error}")),
        }
        trace
    });
    Ok(Trace { brokers: join_all(brokers).await })
}

struct Capture<'a> {
    admin: Admin,
    world: &'a World,
    duration: Duration,
    /// For each broker.
    entries_max: usize,
}

impl Capture<'_> {
    async fn follow(&self, trace: &mut BrokerTrace, mut cursor: Vec<u64>) {
        let began = self.world.now();
        let (mut missed_requests, mut missed_events) = (0_u64, 0_u64);
        let early_end = loop {
            self.world.sleep(POLL_INTERVAL).await;
            let query = TraceQuery { cursor };
            let polled = self.admin.inspect(trace.broker, &query);
            let report = match self.world.timeout(POLL_TIMEOUT, polled).await {
                Ok(Ok(report)) => report,
                Ok(Err(error)) => break Some(error.to_string()),
                Err(_elapsed) => break Some("it did not respond".to_owned()),
            };
            cursor = report.cursor;
            trace.requests.extend(report.requests);
            trace.events.extend(report.events);
            missed_requests = missed_requests.saturating_add(report.missed_requests);
            missed_events = missed_events.saturating_add(report.missed_events);
            if self.world.now().since(began) >= self.duration {
                break None;
            }
            if trace.requests.len() + trace.events.len() >= self.entries_max {
                break Some("the trace is full".to_owned());
            }
        };
        let seconds = self.world.now().since(began).as_secs_f64();
        trace.gaps.extend(early_end.map(|why| format!("ends after {seconds:.1} s: {why}")));
        if missed_requests > 0 || missed_events > 0 {
            trace.gaps.push(format!(
                "overwrote {missed_requests} requests and {missed_events} events before they were read"
            ));
        }
    }
}

impl Trace {
    /// What the trace lacks, one sentence each.
    pub fn gaps(&self) -> Vec<String> {
        let of = |trace: &BrokerTrace, gap| format!("broker {} {gap}", trace.broker);
        self.brokers.iter().flat_map(|it| it.gaps.iter().map(move |gap| of(it, gap))).collect()
    }

    /// Encodes the trace in Chrome's JSON trace format, which Perfetto opens. Each broker is a
    /// process, and times are microseconds since the first entry.
    pub fn to_chrome_json(&self) -> Vec<u8> {
        chrome::encode(self)
    }
}
