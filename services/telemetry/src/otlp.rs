//! Exports a broker's slow requests as OpenTelemetry spans, by OTLP over HTTP with Protobuf.
//!
//! The exporter is an ordinary client on a thread of its own. It polls the broker's incidents, and
//! reads each slow batch back by its offset to find the producer's `traceparent`. The broker's
//! bounded list of incidents is the only queue, so a slow collector cannot delay a request.

use std::io;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use client::{
    Admin, ClientError, Cluster, ClusterConfig, Consumer, ConsumerConfig, OutOfRange, Secret, Seek,
};
use inspect::latency::{Incident, IncidentsQuery, RequestTrace};
use prost::Message;
use runtime::{IoBackend, ShardsConfig, World};

use self::spans::{Parents, TraceContext};

mod spans;

/// The exporter's client id. Its own requests are not exported.
pub const CLIENT_ID: &str = "corelog-otlp-exporter";

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The most incidents in one export. Each has at most three requests.
const INCIDENTS_MAX: usize = 100;
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time the remaining requests of an export get no parent.
const READ_BUDGET: Duration = Duration::from_secs(20);
/// The waits before the second and the third attempt to send an export.
const RETRY_BACKOFF: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];
/// The least time between two warnings about the same kind of failure.
const WARNING_INTERVAL: Duration = Duration::from_secs(300);
const POOL_BYTES: usize = 4 << 20;

/// What the exporter reports for the broker's metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExportEvent {
    /// The collector accepted this many spans.
    Exported(u64),
    /// This many spans were dropped, because the collector did not accept them.
    Dropped(u64),
    /// The incidents or a batch could not be read from the cluster.
    ReadFailed,
}

/// Settings of an [`Exporter`].
pub struct ExporterConfig {
    /// The broker whose requests are exported.
    pub broker: i32,
    /// The complete URL, including `/v1/traces`.
    pub url: String,
    /// Additional HTTP headers.
    pub headers: Vec<(String, Secret)>,
    /// The HTTP client. It must have a timeout, and must not treat a status as an error.
    pub agent: ureq::Agent,
    /// Incidents that are shorter are not exported.
    pub min_duration: Duration,
    pub io: Option<IoBackend>,
    /// Called on the exporter's thread.
    pub on_event: fn(ExportEvent),
}

/// The exporter's thread. It ends with the process.
pub struct Exporter {
    start: mpsc::SyncSender<ClusterConfig>,
}

impl Exporter {
    /// Starts the thread, which waits for [`Self::start`].
    ///
    /// # Errors
    /// The thread cannot be created.
    pub fn spawn(config: ExporterConfig) -> io::Result<Self> {
        let (start, cluster) = mpsc::sync_channel(1);
        let (masked, is_masked) = mpsc::sync_channel(1);
        std::thread::Builder::new().name("otlp-exporter".to_owned()).spawn(move || {
            // A stop signal that this thread received would end the process at once.
            if masked.send(runtime::block_stop_signals()).is_ok()
                && let Ok(cluster) = cluster.recv()
            {
                let engine =
                    ShardsConfig { io: config.io, pool_bytes: POOL_BYTES, ..Default::default() };
                let ended = runtime::block_on_with(&engine, |world| run(world, config, cluster));
                if let Err(error) = ended {
                    tracing::error!(%error, "failed to start the OTLP exporter");
                }
            }
        })?;
        is_masked.recv().map_err(io::Error::other)??;
        Ok(Self { start })
    }

    /// Starts to export, as a client of `cluster`. Only the first call has an effect.
    pub fn start(&self, cluster: ClusterConfig) {
        drop(self.start.try_send(ClusterConfig { client_id: CLIENT_ID.to_owned(), ..cluster }));
    }
}

/// The failures that are logged separately.
#[derive(Clone, Copy)]
enum Failure {
    Poll,
    ReadBatch,
    Send,
}

struct Session {
    world: World,
    config: ExporterConfig,
    cursor: u64,
    /// By [`Failure`].
    warned: [Option<runtime::Nanos>; 3],
}

async fn run(world: World, config: ExporterConfig, cluster: ClusterConfig) {
    let mut session = Session { world, config, cursor: 0, warned: [None; 3] };
    loop {
        let error = match Cluster::connect(&session.world, cluster.clone()).await {
            Ok(cluster) => session.export_until_error(&cluster).await,
            Err(error) => error,
        };
        session.fail(Failure::Poll, &error);
        session.world.sleep(POLL_INTERVAL).await;
    }
}

impl Session {
    async fn export_until_error(&mut self, cluster: &Cluster) -> ClientError {
        loop {
            let query = IncidentsQuery {
                cursor: Some(self.cursor),
                min_duration_ms: Some(self.config.min_duration.as_secs_f64() * 1000.0),
                limit: Some(INCIDENTS_MAX),
                ..IncidentsQuery::default()
            };
            match Admin::new(cluster).inspect(self.config.broker, &query).await {
                Ok(report) => {
                    self.cursor = report.cursor;
                    self.export(cluster, &report.incidents).await;
                }
                Err(error) => return error,
            }
            self.world.sleep(POLL_INTERVAL).await;
        }
    }

    async fn export(&mut self, cluster: &Cluster, incidents: &[Incident]) {
        let deadline = self.world.now() + READ_BUDGET;
        let mut all = Vec::new();
        for incident in incidents {
            for request in incident.slowest.iter().filter(|it| it.client_id != CLIENT_ID) {
                let mut parents = Parents::default();
                if self.world.now() < deadline {
                    let read = self.world.timeout(READ_TIMEOUT, read_parents(cluster, request));
                    match read.await.unwrap_or_else(|_elapsed| Err("timed out".into())) {
                        Ok(found) => parents = found,
                        Err(error) => self.fail(Failure::ReadBatch, &error),
                    }
                }
                all.extend(spans::of_request(incident, request, &parents, || self.world.random()));
            }
        }
        if all.is_empty() {
            return;
        }
        let count = all.len() as u64;
        let cluster_id = cluster.view().cluster_id.unwrap_or_default();
        let body = spans::export_request(&cluster_id, self.config.broker, all).encode_to_vec();
        match self.send(&body.into()).await {
            Ok(()) => (self.config.on_event)(ExportEvent::Exported(count)),
            Err(error) => {
                (self.config.on_event)(ExportEvent::Dropped(count));
                self.fail(Failure::Send, &error);
            }
        }
    }

    /// Retries the failures that the OTLP specification calls retryable.
    async fn send(&self, body: &Bytes) -> Result<(), String> {
        let mut backoffs = RETRY_BACKOFF.into_iter();
        loop {
            let mut request = self.config.agent.post(&self.config.url);
            for (name, value) in &self.config.headers {
                request = request.header(name, value.reveal());
            }
            // This blocks the thread, which has nothing else to do meanwhile.
            let error = match request.content_type("application/x-protobuf").send(&body[..]) {
                Ok(response) => match response.status().as_u16() {
                    200..300 => return Ok(()),
                    status @ (429 | 502..=504) => format!("HTTP status {status}"),
                    status => return Err(format!("HTTP status {status}")),
                },
                Err(error) => error.to_string(),
            };
            self.world.sleep(backoffs.next().ok_or(error)?).await;
        }
    }

    fn fail(&mut self, failure: Failure, error: &dyn std::fmt::Display) {
        if !matches!(failure, Failure::Send) {
            (self.config.on_event)(ExportEvent::ReadFailed);
        }
        let (now, warned) = (self.world.now(), &mut self.warned[failure as usize]);
        if warned.is_some_and(|at| now.since(at) < WARNING_INTERVAL) {
            return;
        }
        *warned = Some(now);
        match failure {
            Failure::Poll => tracing::warn!(
                %error,
                "the OTLP exporter cannot read incidents, so it exports nothing; with ACLs it \
                 needs Describe on the cluster"
            ),
            Failure::ReadBatch => tracing::warn!(
                %error,
                "the OTLP exporter cannot read a batch, so its span has no parent; with ACLs it \
                 needs Read on the topic"
            ),
            Failure::Send => tracing::warn!(
                %error,
                url = self.config.url,
                "the OTLP collector did not accept spans; they are dropped"
            ),
        }
    }
}

/// Returns the sampled trace contexts in the batch that `request` appended, if it appended one.
async fn read_parents(
    cluster: &Cluster,
    request: &RequestTrace,
) -> Result<Parents, Box<dyn std::error::Error>> {
    let (Some(topic), Some(partition), Some(offset @ 0..), "produce") =
        (&request.topic, request.partition, request.offset, request.api.as_str())
    else {
        return Ok(Parents::default());
    };
    // A broker returns the first batch even if it exceeds the limit (KIP-74), and then no other.
    let config = ConsumerConfig {
        fetch_wait_max: Duration::from_millis(100),
        fetch_bytes_max: 1,
        partition_bytes_max: 1,
        out_of_range: OutOfRange::Fail,
        ..ConsumerConfig::default()
    };
    let consumer = Consumer::new(cluster, config);
    consumer.assign(topic, partition, Seek::Offset(offset)).await?;
    let fetched = consumer.poll(READ_TIMEOUT).await?.ok_or("the batch is not committed")?;
    let headers = fetched.records().flat_map(|record| record.headers.iter());
    let values = headers.filter(|it| it.key == b"traceparent").filter_map(|it| it.value);
    Ok(Parents::of(values.filter_map(TraceContext::parse_sampled)))
}
